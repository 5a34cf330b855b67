"""`StockLoad`: idempotent producers and a group's consumer in processes, and the check of their history."""

from __future__ import annotations

import json
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from tests.compat.registry import java_classes
from tests.faults.clusters import WAIT_SECONDS, eventually
from tests.faults.history import Event, Stored, violations
from tools import kafka

PARTITIONS = 3
CLIENTS = Path(__file__).with_name("stock_clients.py")


def _java_producer() -> list[str]:
    classes = java_classes("stock-producer", [CLIENTS.with_name("StockProducer.java")])
    return kafka.java("StockProducer", classes=classes)


class StockLoad:
    """Creates the topic, with three replicas, and starts the clients. `options` are librdkafka's.

    `files` has, for java or librdkafka, a file of further settings as `kbroker init` writes it.
    """

    def __init__(
        self,
        stack: ExitStack,
        folder: Path,
        options: Mapping[str, str],
        *,
        topic: str = "t",
        producers: Sequence[str] = ("librdkafka", "kafka-python"),
        replicas: int = 3,
        files: Mapping[str, Path] | None = None,
    ) -> None:
        self._files = files or {}
        self._stack, self._folder, self._topic, self._producers = stack, folder, topic, producers
        self._options = {**options, "log_level": 3}
        self._events: list[Event] = []
        self._processes: dict[str, subprocess.Popen] = {}
        self._unread: dict[str, int] = Counter()  # position in each client's file
        admin = AdminClient(self._options)
        created = NewTopic(topic, PARTITIONS, replicas, config={"segment.bytes": "1048576"})
        admin.create_topics([created])[topic].result(WAIT_SECONDS)
        self.wait_until_in_sync()
        for role in (*producers, "consumer"):
            self._start(role)
        self.wait_for_writes()
        self.wait_for_reads()

    def use(self, servers: str) -> None:
        """Bootstrap the checks and later clients at these brokers."""
        self._options["bootstrap.servers"] = servers

    def _start(self, role: str) -> None:
        if role == "java":
            command = [*_java_producer(), self._topic, str(PARTITIONS), self._options["bootstrap.servers"]]
        else:
            command = [
                sys.executable,
                "-P",
                CLIENTS,
                role,
                self._topic,
                str(PARTITIONS),
                json.dumps(self._options),
            ]
        if role in self._files:
            command.append(self._files[role])
        with self._file(role).open("ab") as events:
            process = self._processes[role] = subprocess.Popen(command, stdout=events)
        self._stack.enter_context(process)
        self._stack.callback(process.kill)

    def _stop(self, role: str) -> None:
        process = self._processes.pop(role)
        process.terminate()
        assert 0 == process.wait(WAIT_SECONDS), f"{role} has failed"

    def _file(self, role: str) -> Path:
        return self._folder / f"{self._topic}-{role}.jsonl"

    def events(self) -> list[Event]:
        """Return all that the clients have told so far; those of one client are in order."""
        for role in (*self._producers, "consumer"):
            assert role not in self._processes or self._processes[role].poll() is None, f"{role} has failed"
            with self._file(role).open("rb") as file:
                file.seek(self._unread[role])
                lines = [line for line in file.read().splitlines(keepends=True) if line.endswith(b"\n")]
            self._unread[role] += sum(map(len, lines))
            self._events += (Event(*json.loads(line)) for line in lines)
        return self._events

    def wait_for_writes(
        self, since: float | None = None, *, limit_s: float = WAIT_SECONDS
    ) -> dict[tuple[str, int], float]:
        """Wait until each producer has an answer, for each partition, to a record sent from now on.

        Return the seconds from `since` until each of these answers.
        """
        now, known = time.monotonic(), len(self._events)
        took: dict[tuple[str, int], float] = {}

        def written() -> bool:
            for event in self.events()[known:]:
                if event.kind == "acked" and event.sent_at > now:
                    took.setdefault(
                        (event.value.partition(":")[0], event.partition), event.at - (since or now)
                    )
            return len(took) == PARTITIONS * len(self._producers)

        eventually(
            written, "every producer writes to every partition; so far", explain=lambda: took, limit_s=limit_s
        )
        return took

    def wait_for_reads(self) -> None:
        """Wait until the consumer has read all that is acknowledged by now."""
        acked = self._ends("acked")
        eventually(lambda: self._ends("read") >= acked, f"the consumer reads up to {dict(acked)}")

    def _ends(self, kind: str) -> Counter[int]:
        ends: Counter[int] = Counter()
        for event in self.events():
            if event.kind == kind:
                ends[event.partition] = max(ends[event.partition], event.offset + 1)
        return ends

    def wait_until_in_sync(self) -> None:
        """Wait until every replica of every topic is in sync, for a client of each broker."""

        def in_sync(admin: AdminClient) -> bool:
            topics = admin.list_topics(timeout=WAIT_SECONDS).topics
            parts = [part for topic in topics.values() for part in topic.partitions.values()]
            return self._topic in topics and all(
                p.leader >= 0 and set(p.isrs) == set(p.replicas) for p in parts
            )

        for server in self._options["bootstrap.servers"].split(","):
            admin = AdminClient(self._options | {"bootstrap.servers": server})
            eventually(lambda admin=admin: in_sync(admin), "all replicas are in sync")

    def stop_consumer(self) -> None:
        """End the consumer, which commits. The next one must go on exactly there."""
        self._stop("consumer")
        assert self._ends("committed"), "nothing was committed"

    def start_consumer(self) -> None:
        self._start("consumer")

    def check(self) -> int:
        """End the clients, and compare their history with the topic. Return the number of records."""
        self.wait_for_writes()
        for role in self._producers:
            self._stop(role)
        stored = self._stored()
        ends = Counter(partition for partition, _ in stored)
        eventually(lambda: self._ends("read") >= ends, f"the consumer reads up to {dict(ends)}")
        found = violations(self.events(), stored)
        self._processes.pop("consumer").kill()
        assert not found, f"{dict(Counter(line.partition(':')[0] for line in found))}: {found[:10]}"
        return len(stored)

    def _stored(self) -> Stored:
        checked = {"enable.partition.eof": True, "check.crcs": True, "fetch.wait.max.ms": 10}
        reader = Consumer(self._options | checked | {"group.id": "check", "enable.auto.commit": False})
        reader.assign([TopicPartition(self._topic, p, OFFSET_BEGINNING) for p in range(PARTITIONS)])
        stored, ended = {}, set()
        try:
            while len(ended) < PARTITIONS:
                message = reader.poll(WAIT_SECONDS)
                assert message is not None, "the topic cannot be read"
                if message.error():
                    assert KafkaError._PARTITION_EOF == message.error().code(), message.error()
                    ended.add(message.partition())
                else:
                    stored[message.partition(), message.offset()] = message.value().decode()
        finally:
            reader.close()
        return stored
