"""The schema registry's start, memory and look-ups, on one broker: python -m bench.registry. Needs Linux."""

from __future__ import annotations

import json
import re
import selectors
import socket
import statistics
import subprocess
import sys
import threading
import time
from pathlib import Path
from urllib.parse import urlsplit

from confluent_kafka import Producer

from bench.machine import cpu_s
from kbroker.testing import Broker
from tests.support.registry import RegistryProcess, optional, record

SCHEMAS, FIELDS, ROUNDS = 10_000, 20, 5
SECONDS, CONNECTIONS = 2.0, 8

# A new Python does what the fixtures do, and prints the times of the broker's start and of the rest.
FIXTURE = """
import http.client, sys, time
began = time.monotonic()
from kbroker.testing import Broker, SchemaRegistry
with Broker() as broker:
    started = time.monotonic()
    with SchemaRegistry(broker) as registry:
        connection = http.client.HTTPConnection(registry.url.removeprefix("http://"))
        connection.request("POST", "/subjects/a/versions", sys.argv[1])
        assert 200 == connection.getresponse().status
        print(started - began, time.monotonic() - started)
"""


def schema(number: int, fields: int = FIELDS) -> str:
    return record(*(optional(f"field_{number}_{each}") for each in range(fields)))


def memory(registry: RegistryProcess) -> str:
    status = Path(f"/proc/{registry.process.pid}/status").read_text()
    return f"{int(re.search(r'VmRSS:[^0-9]*([0-9]+)', status)[1]) * 1024 / 1e6:.0f} MB"


def time_fixture() -> None:
    command = [sys.executable, "-c", FIXTURE, json.dumps({"schema": schema(0)})]
    times = [map(float, subprocess.check_output(command, timeout=60).split()) for _ in range(ROUNDS)]
    broker, registry = map(statistics.median, zip(*times, strict=True))
    print(
        f"fixture, from its start to a first Avro schema: {registry:.2f} s, after {broker:.2f} s for the broker"
    )


def fill(broker: Broker) -> None:
    """Write a batch for each schema, as registries do."""
    producer = Producer({"bootstrap.servers": broker.bootstrap_servers, "batch.num.messages": 1})
    for number in range(SCHEMAS):
        place = {"subject": f"topic-{number // 5}-value", "version": number % 5 + 1}
        key = json.dumps({"keytype": "SCHEMA", **place, "magic": 1}, separators=(",", ":"))
        producer.produce("_schemas", json.dumps({**place, "id": number + 1, "schema": schema(number)}), key)
    assert 0 == producer.flush(60)


def look_ups(url: str, connections: int, seconds: float) -> list[float]:
    """Ask for known ids, one request at a time on each connection, and return the delay of each."""
    address, delays = urlsplit(url), []
    with selectors.DefaultSelector() as selector:

        def ask(connection: socket.socket) -> None:
            selector.modify(connection, selectors.EVENT_READ, (time.monotonic(), bytearray()))
            connection.sendall(
                b"GET /schemas/ids/%d HTTP/1.1\r\nHost: localhost\r\n\r\n" % (len(delays) % SCHEMAS + 1)
            )

        sockets = [socket.create_connection((address.hostname, address.port), 60) for _ in range(connections)]
        for connection in sockets:
            selector.register(connection, selectors.EVENT_READ)
            ask(connection)
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            for key, _ in selector.select(seconds):
                asked_at, received = key.data
                received += key.fileobj.recv(65536)
                if received.endswith(b'"}'):
                    assert received.startswith(b"HTTP/1.1 200")
                    delays.append(time.monotonic() - asked_at)
                    ask(key.fileobj)
        for connection in sockets:
            connection.close()
    return delays


def spread(delays: list[float]) -> str:
    return f"median {1000 * statistics.median(delays):.1f} ms, slowest {1000 * max(delays):.0f} ms"


def beside_comparisons(registry: RegistryProcess) -> None:
    registry.api.register("wide", schema(0, 15_000))
    ended, seconds = threading.Event(), []

    def compare() -> None:
        body = {"schema": schema(0, 15_001)}
        while not ended.is_set():
            began = time.monotonic()
            assert registry.api.ok("POST", "/compatibility/subjects/wide/versions", body)["is_compatible"]
            seconds.append(time.monotonic() - began)

    thread = threading.Thread(target=compare)
    thread.start()
    delays = look_ups(registry.url, 1, SECONDS)
    ended.set()
    thread.join()
    print(f"a look-up beside comparisons of {statistics.median(seconds):.2f} s each: {spread(delays)}")


def main() -> None:
    time_fixture()
    with Broker() as broker:
        began = time.monotonic()
        with RegistryProcess(broker.bootstrap_servers) as registry:
            print(
                f"kbroker registry, empty: serves after {time.monotonic() - began:.2f} s; {memory(registry)}"
            )
        fill(broker)
        began = time.monotonic()
        with RegistryProcess(broker.bootstrap_servers) as registry:
            size = len(schema(SCHEMAS))
            print(
                f"{SCHEMAS:,} schemas of {size} bytes: after {time.monotonic() - began:.2f} s; {memory(registry)}"
            )
            cpu_before = cpu_s(registry.process.pid)
            count = len(look_ups(registry.url, CONNECTIONS, SECONDS))
            each_us = (cpu_s(registry.process.pid) - cpu_before) / count * 1e6
            print(
                f"look-ups by id on {CONNECTIONS} connections: {count / SECONDS:,.0f}/s, {each_us:.0f} µs of CPU each"
            )
            print(f"a look-up alone: {spread(look_ups(registry.url, 1, SECONDS / 2))}")
            began = time.monotonic()
            for number in range(200):
                registry.api.register(f"new-{number}", schema(SCHEMAS + number))
            print(
                f"new schemas, one after the other: {200 / (time.monotonic() - began):.0f}/s; {memory(registry)}"
            )
            beside_comparisons(registry)


if __name__ == "__main__":
    main()
