"""Kafka Streams counts words, mostly exactly once, while a producer feeds it. Knows no fault and no scenario."""

from __future__ import annotations

import asyncio
import random
import struct
import threading
from collections import Counter, defaultdict
from contextlib import ExitStack
from pathlib import Path

from confluent_kafka import Producer

from kbroker.client.admin import groups
from kbroker.client.cluster import Cluster
from kbroker.client.connection import Address
from kbroker.testing import ExternalBroker
from tests.compat import registry
from tests.compat.application import PROGRAMS, WAIT_S, Application, java_application
from tests.support.raw_client import address_of

PARTITIONS = 2
WORDS = [f"word{number}" for number in range(20)]
WORDS_PER_LINE = 3
LINE_EVERY_S = 0.02  # often enough that an instance nearly always has a transaction open


class ExactCounts:
    """Two topics, the producer, and instances by name. All of them end with `stack`."""

    def __init__(
        self,
        stack: ExitStack,
        servers: str,
        name: str,
        folder: Path,
        *,
        protocol: str = "classic",
        exactly: bool = True,
    ) -> None:
        self.protocol, self._exactly = protocol, exactly
        self._stack, self._name, self._folder = stack, name, folder
        self._classes = registry.java_classes("streams", [PROGRAMS / "WordCount.java"])
        self._lines, self._counts = f"{name}-lines", f"{name}-counts"
        self.instances: dict[str, Application] = {}
        with ExternalBroker(servers) as broker:
            for topic in (self._lines, self._counts):
                broker.create_topic(topic, PARTITIONS)
        self.feed(servers)
        stack.callback(self.stop_feeding)

    def feed(self, servers: str) -> None:
        """Start the producer. It and all later instances use this cluster."""
        self._servers, self._enough = servers, threading.Event()
        self._feeder = threading.Thread(target=self._feed, name="feeder")
        self._feeder.start()

    def start(self, name: str, *settings: str) -> None:
        """Start an instance, without any local state. One of the same name is killed first."""
        if name in self.instances:
            assert self.instances[name].alive, self.instances[name].log_tail()
            self.instances[name].kill()
        settings += (f"group.protocol={self.protocol}",)
        if self._exactly:
            settings += ("processing.guarantee=exactly_once_v2",)
        if self.protocol == "classic":  # a successor takes a killed instance's place at once
            settings += (f"group.instance.id={name}",)
        arguments = (
            self._servers,
            self._name,
            self._lines,
            self._counts,
            str(self._folder / name),
            *settings,
        )
        started = java_application(name, "WordCount", *arguments, folder=self._folder, classes=self._classes)
        self._stack.callback(started.kill)
        self.instances[name] = started

    def end(self, name: str) -> None:
        """Let an instance close."""
        self.instances.pop(name).end()

    def wait_for_commits(self) -> None:
        """Wait for a new committed offset in each partition of the input and of the repartition topic."""
        before = asyncio.run(self._committed())

        def advanced() -> int:
            return sum(offset > before.get(tp, 0) for tp, offset in asyncio.run(self._committed()).items())

        for instance in self.instances.values():
            instance.until("partitions with new commits", advanced, 2 * PARTITIONS)

    def check(self) -> tuple[int, int]:
        """Stop the producer, and assert that each word's committed counts are 1, 2, 3 and so on, up to its number.

        Counted at least once, they may repeat and go beyond it.

        Return the number of words, and that of the counts in aborted transactions.
        """
        self.stop_feeding()
        with ExternalBroker(self._servers) as broker:
            written = Counter(
                word for line in broker.records(self._lines) for word in (line.value or b"").split()
            )

            def counts() -> dict[bytes | None, list[int]]:
                found = defaultdict(list)
                for record in broker.records(self._counts, isolation="read_committed"):
                    found[record.key].append(struct.unpack(">q", record.value or b"")[0])
                return found

            def lagging() -> list[bytes]:
                now = counts()
                return [word for word, count in written.items() if max(now[word], default=0) < count]

            for instance in self.instances.values():
                instance.until("words that are not counted to the end", lagging, [])
            if self._exactly:
                assert {word: list(range(1, count + 1)) for word, count in written.items()} == counts()
            return written.total(), len(
                broker.records(self._counts, isolation="read_uncommitted")
            ) - written.total()

    async def _committed(self) -> dict[tuple[str, int], int]:
        addresses = [Address(*address_of(each)) for each in self._servers.split(",")]
        async with Cluster(addresses, retry_seconds=WAIT_S) as cluster:
            return {tp: each.offset for tp, each in (await groups.committed(cluster, self._name)).items()}

    def _feed(self) -> None:
        chance = random.Random(1)
        producer = Producer({"bootstrap.servers": self._servers, "enable.idempotence": True, "log_level": 0})
        while not self._enough.wait(LINE_EVERY_S):
            line = " ".join(chance.choices(WORDS, k=WORDS_PER_LINE))
            producer.produce(self._lines, line.encode(), partition=chance.randrange(PARTITIONS))
        producer.flush(WAIT_S)

    def stop_feeding(self) -> None:
        self._enough.set()
        self._feeder.join(2 * WAIT_S)
