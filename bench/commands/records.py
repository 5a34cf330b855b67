"""The operations `produce` and `consume`: with keys next to kcat, and with Avro next to a confluent-kafka script.

All tools use the same broker, of the current build and without fsync, so only the commands differ.
"""

from __future__ import annotations

import contextlib
import io
import json
import subprocess
from collections.abc import Iterable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

import fastavro
from confluent_kafka import Consumer, TopicPartition
from confluent_kafka.schema_registry import Schema, SchemaRegistryClient

from bench import client
from bench.brokers import Peer
from bench.clusters import until
from bench.commands import confluent_avro
from bench.commands.operation import (
    CONFLUENT,
    KBROKER,
    KCAT,
    Finished,
    Measure,
    bootstrap,
    environment,
    expect,
    run,
    run_kbroker,
)
from bench.common import PARTITIONS, Bench, running
from tools.kafka import free_port

TOPIC = "orders"
SUBJECT = f"{TOPIC}-value"
# kcat gets kbroker's guarantees and partitioner, and time to fill its batches.
KCAT_PRODUCE = ("-P", "-Xenable.idempotence=true", "-Xpartitioner=murmur2_random", "-Xlinger.ms=50")
# With its defaults, kcat pauses when its queue is full and at the end of a partition.
KCAT_CONSUME = ("-C", "-e", "-q", "-Xfetch.wait.max.ms=10", "-Xqueued.min.messages=1000000")
# Enough keys to reach every partition, whose files the broker creates at the first record.
FIRST_RECORDS_PER_PARTITION = 20

ITEM = {
    "type": "record",
    "name": "Item",
    "fields": [{"name": "sku", "type": "string"}, {"name": "quantity", "type": "int"}],
}
ORDER: dict[str, Any] = {
    "type": "record",
    "name": "Order",
    "fields": [
        {"name": "id", "type": "long"},
        {"name": "customer", "type": "string"},
        {"name": "amount", "type": "double"},
        {"name": "express", "type": "boolean"},
        {"name": "comment", "type": ["null", "string"]},
        {"name": "items", "type": {"type": "array", "items": ITEM}},
    ],
}


@contextlib.contextmanager
def keyed_produce(bench: Bench, count: int, *, partitions: int) -> Iterator[Measure]:
    """Each run must add all records. All runs must agree on the partitions' sizes and the content of partition 0."""
    lines = _keyed_file(bench, count)
    with _broker_with_topic(bench, partitions) as broker:
        run(_kcat(broker, *KCAT_PRODUCE), _keyed_file(bench, FIRST_RECORDS_PER_PARTITION * partitions))
        first_run: dict[str, object] = {}

        def measure(tool: str) -> float:
            starts = client.ends(broker.plain, TOPIC, partitions)
            if tool == KCAT:
                finished = run(_kcat(broker, *KCAT_PRODUCE), lines)
            else:
                finished = run_kbroker(bench, tool, "produce", *_keyed_arguments(broker), stdin=lines)
            ends = client.ends(broker.plain, TOPIC, partitions)
            added = [end - start for start, end in zip(starts, ends, strict=True)]
            expect("number of records", count, sum(added))
            sample = run(_kcat(broker, *KCAT_CONSUME, "-p0", f"-o{starts[0]}")).output
            for what, found in (("records per partition", added), ("content of partition 0", sample)):
                expect(what, first_run.setdefault(what, found), found)
            return finished.cpu_s

        yield measure


@contextlib.contextmanager
def keyed_consume(bench: Bench, count: int) -> Iterator[Measure]:
    """Each run must print the lines that were produced."""
    lines = _keyed_file(bench, count)
    expected = _digest(lines.read_bytes())
    with _broker_with_topic(bench, PARTITIONS) as broker:
        run(_kcat(broker, *KCAT_PRODUCE), lines)

        def measure(tool: str) -> float:
            if tool == KCAT:
                finished = run(_kcat(broker, *KCAT_CONSUME))
            else:
                finished = run_kbroker(bench, tool, "consume", "-e", *_keyed_arguments(broker))
            expect("number and checksum of lines", expected, _digest(finished.output))
            return finished.cpu_s

        yield measure


@contextlib.contextmanager
def avro_produce(bench: Bench, count: int) -> Iterator[Measure]:
    """Each run must write the bytes that fastavro makes of the input."""
    lines = _file(bench.folder / f"orders-{count}", map(_order, range(count)))
    with _broker_with_topic(bench, 1) as broker, _registry(bench, broker) as (url, schema_id):
        expected = list(_encoded(lines, schema_id))

        def measure(tool: str) -> float:
            (start,) = client.ends(broker.plain, TOPIC, 1)
            if tool == CONFLUENT:
                finished = _confluent(bench, "produce", broker, url, lines)
            else:
                arguments = (*_avro_arguments(broker, url), "--value-schema", SUBJECT)
                finished = run_kbroker(bench, tool, "produce", *arguments, stdin=lines)
            expect("end offset", [start + count], client.ends(broker.plain, TOPIC, 1))
            expect("values", expected, _values(broker, start, count))
            return finished.cpu_s

        yield measure


@contextlib.contextmanager
def avro_consume(bench: Bench, count: int) -> Iterator[Measure]:
    """Each run must print the JSON documents that were produced."""
    lines = _file(bench.folder / f"orders-{count}", map(_order, range(count)))
    expected = list(map(json.loads, lines.read_bytes().splitlines()))
    with _broker_with_topic(bench, 1) as broker, _registry(bench, broker) as (url, _):
        _confluent(bench, "produce", broker, url, lines)

        def measure(tool: str) -> float:
            if tool == CONFLUENT:
                finished = _confluent(bench, "consume", broker, url)
            else:
                finished = run_kbroker(bench, tool, "consume", "-e", *_avro_arguments(broker, url))
            expect("documents", expected, list(map(json.loads, finished.output.splitlines())))
            return finished.cpu_s

        yield measure


# -- input


def _order(number: int) -> str:
    """Return about 200 bytes of JSON."""
    return (
        f'{{"id":{number},"customer":"customer-{number % 4999}","amount":{number % 9973}.25,"express":true,'
        f'"comment":"ring twice","items":[{{"sku":"sku-{number % 991}","quantity":1}},'
        f'{{"sku":"sku-{number % 983}","quantity":2}},{{"sku":"sku-{number % 971}","quantity":3}}]}}'
    )


def _keyed_file(bench: Bench, count: int) -> Path:
    """Return a file of orders with unique keys of 36 bytes."""
    return _file(bench.folder / f"keyed-{count}", (f"order-{n:030}|{_order(n)}" for n in range(count)))


def _file(path: Path, lines: Iterable[str]) -> Path:
    """Write the file, unless an earlier operation has."""
    if not path.exists():
        with path.open("w") as file:
            file.writelines(f"{line}\n" for line in lines)
    return path


# -- servers and commands


@contextlib.contextmanager
def _broker_with_topic(bench: Bench, partitions: int) -> Iterator[Peer]:
    with running(bench.new_peer(KBROKER)) as broker:
        client.create_topic(broker.plain, TOPIC, partitions)
        yield broker


@contextlib.contextmanager
def _registry(bench: Bench, broker: Peer) -> Iterator[tuple[str, int]]:
    """Run a schema registry, and yield its URL and the id of the orders' schema."""
    address, build = client.Address(free_port()), bench.builds[KBROKER]
    command = [bench.kbroker_python, "-m", "kbroker", "registry", "-b", bootstrap(broker)]
    command += ["--port", str(address.port)]
    with subprocess.Popen(command, cwd=build, env=environment(build), stdout=subprocess.DEVNULL) as process:
        try:
            until(partial(_accepts, address))
            url = f"http://127.0.0.1:{address.port}"
            with SchemaRegistryClient({"url": url}) as registry:
                schema_id = registry.register_schema(SUBJECT, Schema(json.dumps(ORDER), "AVRO"))
            yield url, schema_id
        finally:
            process.kill()


def _accepts(address: client.Address) -> bool:
    address.connect().close()
    return True


def _kcat(broker: Peer, *options: str) -> list[str]:
    return ["kcat", "-b", bootstrap(broker), "-t", TOPIC, "-K|", *options]


def _keyed_arguments(broker: Peer) -> tuple[str, ...]:
    return TOPIC, "-b", bootstrap(broker), "-K", "|"


def _avro_arguments(broker: Peer, url: str) -> tuple[str, ...]:
    return TOPIC, "-b", bootstrap(broker), "--schema-registry", url


def _confluent(bench: Bench, action: str, broker: Peer, url: str, stdin: Path | None = None) -> Finished:
    return run([bench.kbroker_python, confluent_avro.__file__, action, bootstrap(broker), url, TOPIC], stdin)


# -- results


def _digest(text: bytes) -> tuple[int, int]:
    """Return the number of lines, and a checksum that does not depend on their order."""
    return text.count(b"\n"), sum(map(hash, io.BytesIO(text)))


def _encoded(lines: Path, schema_id: int) -> Iterator[bytes]:
    schema = fastavro.parse_schema(ORDER)
    for line in lines.read_bytes().splitlines():
        body = io.BytesIO()
        fastavro.schemaless_writer(body, schema, json.loads(line))
        yield b"\0" + schema_id.to_bytes(4, "big") + body.getvalue()


def _values(broker: Peer, start: int, count: int) -> list[bytes | None]:
    config = {"bootstrap.servers": bootstrap(broker), "group.id": "check", "enable.auto.commit": False}
    with contextlib.closing(Consumer({**config, "fetch.wait.max.ms": 10})) as consumer:
        consumer.assign([TopicPartition(TOPIC, 0, start)])
        return [message.value() for message in consumer.consume(count, client.RESPONSE_S_MAX)]
