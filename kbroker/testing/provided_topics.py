"""`ProvidedTopics`: the topics that the fixture `kafka_topic` gives a broker of one test.

A provided topic is there from the start. An expected one is only a name: tests of version 0.1.0 create it with their own
clients, or rely on its absence. Methods of the fixture treat it as an empty topic until then.
"""

from __future__ import annotations

from typing import Protocol

from kbroker.errors import ErrorCode, KafkaError
from kbroker.testing.record import Record

# As a number of partitions: the broker's `num.partitions`, as for a topic that is created automatically (KIP-464).
AS_CONFIGURED = -1


class Host(Protocol):
    """A `Broker` or a `Cluster`."""

    def create_topic(self, name: str, partitions: int) -> str: ...

    def delete_topic(self, name: str) -> None: ...

    def topics(self) -> list[str]: ...

    def records(self, topic: str) -> list[Record]: ...


class ProvidedTopics:
    """The provided and the expected topics of one broker or cluster."""

    def __init__(self) -> None:
        self._names: set[str] = set()
        self.expected: set[str] = set()

    def provide(self, host: Host, name: str) -> None:
        """Create a topic, unless it is there."""
        if name not in host.topics():
            host.create_topic(name, AS_CONFIGURED)
            self._names.add(name)

    def create_if_expected(self, host: Host, name: str) -> None:
        """Create an expected topic, unless a client has done so."""
        if name in self.expected:
            self.expected.remove(name)
            try:
                host.create_topic(name, AS_CONFIGURED)
            except KafkaError as error:
                if error.code != ErrorCode.TOPIC_ALREADY_EXISTS:
                    raise

    def make_way(self, host: Host, name: str) -> None:
        """Delete a provided topic that is still empty, for the one that the test creates under its name."""
        self.expected.discard(name)
        if name in self._names:
            self._names.remove(name)
            if name in host.topics() and not host.records(name):
                host.delete_topic(name)
