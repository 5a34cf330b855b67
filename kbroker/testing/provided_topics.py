"""`ProvidedTopics`: topics that the fixture `kafka_topic` has put on a broker, and that a test may still create itself."""

from __future__ import annotations

from typing import Protocol

from kbroker.protocol.record import Record

# As a number of partitions: the broker's `num.partitions`, as for a topic that is created automatically (KIP-464).
AS_CONFIGURED = -1


class Host(Protocol):
    """A `Broker` or a `Cluster`."""

    def create_topic(self, name: str, partitions: int) -> str: ...

    def delete_topic(self, name: str) -> None: ...

    def topics(self) -> list[str]: ...

    def records(self, topic: str) -> list[Record]: ...


class ProvidedTopics:
    """The provided topics of one broker or cluster."""

    def __init__(self) -> None:
        self._names: set[str] = set()

    def provide(self, host: Host, name: str) -> None:
        """Create a topic, unless it is there."""
        if name not in host.topics():
            host.create_topic(name, AS_CONFIGURED)
            self._names.add(name)

    def make_way(self, host: Host, name: str) -> None:
        """Delete a provided topic that is still empty, for the one that the test creates under its name."""
        if name in self._names:
            self._names.remove(name)
            if name in host.topics() and not host.records(name):
                host.delete_topic(name)
