"""`Load`: what stock clients write between power cuts, and the check of their history.

One idempotent producer lives through all cuts, so it repeats the batches that a cut left without an answer.
"""

from __future__ import annotations

import json
import random
import subprocess
import sys
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from confluent_kafka import KafkaException, Producer

from kbroker.protocol.record import Record
from tests.faults.clusters import eventually
from tests.faults.history import Event, Stored, violations
from tests.faults.power_cuts import coordinated_clients
from tests.faults.power_cuts.machines import Machines

KEYED, LARGE, TRANSACTIONS = "keyed", "large", coordinated_clients.TOPIC
KEYED_PARTITIONS = 24
# Too large for the journal. Every fifth of these rolls a segment of the smallest size.
LARGE_BYTES = 200_000
SMALL_BYTES = 100
# One for each partition. The journal writes so large a group past the page cache.
MIDDLE_BYTES = 10_000
# Transactions and offsets are numbered. Each process of `coordinated_clients` gets so many numbers.
NUMBERS_PER_PROCESS = 1_000_000
# The config of all topics if the brokers have a bucket. Segments are rolled, sealed and offloaded all the time.
TIERED = {"remote.storage.enable": "true", "local.retention.ms": 100, "segment.ms": 300}
# The clients come back as soon as the brokers do.
OPTIONS = {
    "log_level": 0,
    "linger.ms": 1,
    "reconnect.backoff.ms": 20,
    "reconnect.backoff.max.ms": 100,
    "retry.backoff.ms": 20,
    "retry.backoff.max.ms": 100,
    "metadata.recovery.strategy": "none",
}


class Load:
    """Creates its topics on brokers that serve. After each start of the brokers, call `connect`."""

    def __init__(self, stack: ExitStack, folder: Path, machines: Machines, chance: random.Random) -> None:
        self._machines, self._chance = machines, chance
        self._options = OPTIONS | {"bootstrap.servers": machines.cluster.bootstrap_servers}
        self._partitions: dict[str, int] = {}  # of the topics whose creation was acknowledged
        self._events: dict[str, list[Event]] = defaultdict(list)  # by topic
        self._read: dict[str, Stored] = {}  # by topic: what the last check has read
        self._sent = 0
        self._failure: str | None = None  # why the producer has given up
        self._producer = Producer(self._options | {"enable.idempotence": True})
        stack.callback(self._drop_producer)
        self._told = folder / "coordinated.jsonl"
        self._told_bytes = 0  # of that file, those that are in `_events`
        self._process: subprocess.Popen[bytes] | None = None
        self._processes = 0
        stack.callback(self.disconnect)
        self.create_topic(KEYED, KEYED_PARTITIONS)
        self.create_topic(LARGE, 1)
        self.create_topic(TRANSACTIONS, coordinated_clients.PARTITIONS)

    # -- writing

    def create_topic(self, name: str | None = None, partitions: int = 2) -> str:
        name = name or f"new{len(self._partitions)}"
        cluster = self._machines.cluster
        tiered = TIERED if "kbroker.bucket.url" in cluster.config else {}
        cluster.create_topic(name, partitions, {"segment.bytes": 1 << 20} | tiered)
        self._partitions[name] = partitions
        return name

    def send_to_each_partition(self, topic: str, size: int = SMALL_BYTES) -> None:
        """Send one record to each partition, without waiting for the answers."""
        for partition in range(self._partitions[topic]):
            self._send(topic, size, partition=partition)

    def write(self) -> None:
        """Write until something of each kind is acknowledged, and return while further writes are under way.

        The topics that earlier calls have created get no more records, so only a start makes their files durable.
        """
        assert self._process is not None
        assert self._process.stdin is not None
        known = len(self._events[TRANSACTIONS])
        self._process.stdin.write(b"\n")
        self.send_to_each_partition(self.create_topic())
        for _ in range(self._chance.randint(2, 3)):
            self.send_burst()
            self.flush()
        self._wait_to_be_told({"acked", "committed"}, known)
        self.send_burst()
        time.sleep(self._chance.uniform(0, 0.01))

    def flush(self) -> None:
        """Wait for an answer to every record that was sent."""
        eventually(lambda: not self._flush(0.5) or self._failure, "every record is answered")
        assert self._failure is None, self._failure

    def send_burst(self) -> None:
        """Send small records and a large one, without waiting for the answers."""
        for _ in range(2 * KEYED_PARTITIONS):
            self._send(KEYED, SMALL_BYTES)
        for partition in range(KEYED_PARTITIONS * (self._chance.random() < 0.4)):
            self._send(KEYED, MIDDLE_BYTES, partition=partition)
        self._send(LARGE, LARGE_BYTES)

    def _send(self, topic: str, size: int, **where: int) -> None:
        value = f"producer:{self._sent}"
        self._sent += 1
        padding = [("padding", value.encode() * (size // len(value)))]
        told = partial(self._delivered, topic, value)
        self._producer.produce(topic, value, key=value, headers=padding, on_delivery=told, **where)

    def _delivered(self, topic, value, error, message) -> None:
        if error is not None:
            self._events[topic].append(Event("error", value=f"{value}: {error}"))
        else:
            offset = -1 if message.offset() is None else message.offset()
            self._events[topic].append(Event("acked", message.partition(), offset, value))

    def _flush(self, seconds: float) -> int:
        """Take the answers that come in this time. Return the number of records without one."""
        try:
            return self._producer.flush(seconds)
        except KafkaException as error:
            self._failure = f"the producer has given up: {error}"
            return len(self._producer)

    def _drop_producer(self) -> None:
        self._producer.purge()
        self._flush(1)
        del self._producer  # ends its threads, which else go on calling the brokers' ports

    # -- the process with transactions and offset commits

    def connect(self) -> None:
        """Start new clients of the coordinators, and wait until they have ended the open transaction of the last ones."""
        self.disconnect()
        known = len(self._events[TRANSACTIONS])
        first = self._processes * NUMBERS_PER_PROCESS
        self._processes += 1
        command = [sys.executable, "-P", coordinated_clients.__file__, str(first), json.dumps(self._options)]
        with self._told.open("ab") as told:
            self._process = subprocess.Popen(command, bufsize=0, stdin=subprocess.PIPE, stdout=told)
        self._wait_to_be_told({"found"}, known)

    def disconnect(self) -> None:
        """Kill the clients of the coordinators, whatever they are doing."""
        process, self._process = self._process, None
        if process is not None:
            with process:
                process.kill()
            self._take_told()

    def _wait_to_be_told(self, kinds: set[str], known: int) -> None:
        def is_told() -> bool:
            assert self._process is not None
            assert self._process.poll() is None, "the clients of the coordinators have failed"
            self._take_told()
            return kinds <= {event.kind for event in self._events[TRANSACTIONS][known:]}

        eventually(is_told, "the clients of the coordinators tell", explain=lambda: kinds)

    def _take_told(self) -> None:
        with self._told.open("rb") as file:
            file.seek(self._told_bytes)
            lines = [line for line in file if line.endswith(b"\n")]
        self._told_bytes += sum(map(len, lines))
        self._events[TRANSACTIONS] += (Event(*json.loads(line)) for line in lines)

    # -- checking

    def violations(self) -> list[str]:
        """Read all topics, and return every broken promise. Each begins with its kind.

        An offset that was given twice shows as "lost" or "moved": only one of its two records is there.
        """
        self._flush(0)
        found = list(offset_violations(self._events[TRANSACTIONS]))
        with self._machines.admin() as admin:
            there = admin.topics()
            for topic in self._partitions:
                if topic not in there:
                    found.append(f"lost: the topic {topic}")
                    continue
                read = partial(admin.records, topic, isolation="read_committed")
                found += (f"{line} ({topic})" for line in self._violations_of(topic, read))
        return found

    def _violations_of(self, topic: str, read: Callable[[int], list[Record]]) -> Iterator[str]:
        stored = {
            (partition, each.offset): _value_of(each)
            for partition in range(self._partitions[topic])
            for each in read(partition)
        }
        read_before = [Event("read", *at, value) for at, value in self._read.get(topic, {}).items()]
        self._read[topic] = stored
        responses = [event for event in self._events[topic] if event.kind in ("acked", "error")]
        # No consumer follows the topic, and markers and aborted records take offsets.
        expected = ("skipped", "gap") if topic == TRANSACTIONS else ("skipped",)
        yield from (
            line for line in violations(responses + read_before, stored) if not line.startswith(expected)
        )
        if topic == TRANSACTIONS:
            yield from transaction_violations(self._events[topic], stored)

    def acknowledged(self) -> dict[str, int]:
        """Return how much of each kind the brokers have acknowledged."""
        kinds = Counter(event.kind for event in self._events[TRANSACTIONS])
        acked = {
            topic: sum(each.kind == "acked" for each in self._events[topic]) for topic in self._partitions
        }
        return {
            "records": sum(acked.values()),
            "large batches": acked[LARGE],
            "topics": len(self._partitions),
            "offset commits": kinds["committed"],
            "committed transactions": kinds["acked"] // coordinated_clients.PARTITIONS,
            "aborted transactions": kinds["aborted"],
        }


def offset_violations(events: list[Event]) -> Iterator[str]:
    """Commits only raise the group's offset, so a new consumer finds at least what any consumer was told before."""
    least = -1
    for event in events:
        if event.kind == "found" and event.offset < least:
            yield f"uncommitted: the group is at {event.offset} after a commit of {least}"
        if event.kind in ("found", "committed"):
            least = event.offset


def transaction_violations(events: list[Event], stored: Stored) -> Iterator[str]:
    """A `read_committed` consumer gets a transaction in all partitions or in none, and never an aborted one."""
    copies = Counter(stored.values())
    for value, count in copies.items():
        if count < coordinated_clients.PARTITIONS:
            yield f"split: {value} is in {count} of its partitions"
    for event in events:
        if event.kind == "aborting" and event.value in copies:
            yield f"published: {event.value} was aborted"


def _value_of(record: Record) -> str:
    """Return a record's value. Its padding must be whole: repetitions of the value."""
    assert record.value is not None
    for _, padding in record.headers:
        assert padding is not None
        assert not padding.replace(record.value, b""), f"the record at {record.offset} is damaged"
    return record.value.decode()
