"""`ProvidedTopics`: the state of the `kafka_topic` fixture's topic on a broker that belongs to one test.

A *provided* topic is created before the test starts. An *expected* topic is not created in advance, because the manual
lets tests create it with their own clients or rely on its absence. The broker's helper methods treat an
expected topic as empty until it exists.
"""

from __future__ import annotations

from typing import Protocol

from kbroker.testing.record import Record

# A partition count or replication factor that selects the broker's default (KIP-464).
AS_CONFIGURED = -1


class Host(Protocol):
    """A test broker."""

    def create_topic(self, name: str, partitions: int) -> str: ...

    def delete_topic(self, name: str) -> None: ...

    def topics(self) -> list[str]: ...

    def records(self, topic: str, *, isolation: str) -> list[Record]: ...


class ProvidedTopics:
    """The topics of the `kafka_topic` fixture on one broker or cluster.

    `provide` creates a topic in advance. A topic in `expected` is not created in advance, and counts as empty until it
    exists.
    """

    def __init__(self) -> None:
        self._names: set[str] = set()
        self.expected: set[str] = set()

    def provide(self, host: Host, name: str) -> None:
        """Create a topic unless it exists, and remember that the test may replace it."""
        if name not in host.topics():
            host.create_topic(name, AS_CONFIGURED)
            self._names.add(name)

    def make_way(self, host: Host, name: str) -> None:
        """Prepare for the test to create this topic itself, by deleting the fixture's topic if it is still empty."""
        self.expected.discard(name)
        if name in self._names:
            self._names.remove(name)
            if name in host.topics() and not host.records(name, isolation="read_uncommitted"):
                host.delete_topic(name)
