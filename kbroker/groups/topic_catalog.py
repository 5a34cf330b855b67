"""`TopicCatalog`: the topics of the cluster as groups need them to assign partitions. Knows no group."""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple
from weakref import WeakValueDictionary

from kbroker.cluster.state import Change, ClusterState
from kbroker.cooperative import Work, slices


class TopicShape(NamedTuple):
    """A topic's id and its number of partitions."""

    id: bytes
    partitions: int
    digest: int  # of both


class TopicCatalog:
    """Reads `ClusterState`. A group compares the versions with those that it has seen, at each heartbeat."""

    def __init__(self, state: ClusterState) -> None:
        self.version = 0  # rises when topics come or go, or when one that `get` has returned grows
        self.names_version = 0  # rises when topics come or go
        self._state = state
        self._shapes: dict[str, TopicShape] = {}
        self._names: dict[bytes, str] = {}  # by topic id: making a UUID costs microseconds
        self._subscriptions: WeakValueDictionary[int, frozenset[str]] = WeakValueDictionary()  # by hash

    def apply(self, change: Change) -> None:
        """Follow a change of the cluster state."""
        if change.topics_created or change.topics_deleted:
            self.version += 1
            self.names_version += 1
        for topic in change.topics_deleted:
            self._shapes.pop(topic.name, None)
            self._names.pop(topic.id.bytes, None)
        for topic, index in change.partitions_changed:
            shape = self._shapes.get(topic.name)
            if shape is not None and index >= shape.partitions:
                del self._shapes[topic.name]
                self.version += 1

    def get(self, name: str) -> TopicShape | None:
        """Return the topic that has this name now."""
        shape = self._shapes.get(name)
        if shape is None and (topic := self._state.topics.get(name)) is not None:
            count = len(topic.partitions)
            shape = self._shapes[name] = TopicShape(topic.id.bytes, count, _digest(topic.id.int, count))
            self._names[shape.id] = topic.name
        return shape

    def look_up(self, names: Iterable[str]) -> Work[None]:
        """Read topics with pauses, so that a group's step finds them at once. The first `get` costs the most."""
        for some in slices([name for name in names if name not in self._shapes]):
            for name in some:
                self.get(name)
            yield len(some)

    def name_of(self, topic_id: bytes) -> str | None:
        """Return the name of a topic; None if it was deleted."""
        name = self._names.get(topic_id)
        if name is None and (topic := self._state.topics_by_wire_id.get(topic_id)) is not None:
            name = self._names[topic_id] = topic.name
        return name

    def names(self) -> list[str]:
        """Return the names of all topics."""
        return list(self._state.topics)

    def missing(self, names: frozenset[str]) -> frozenset[str]:
        """Return those of these names that no topic has."""
        return names.difference(self._state.topics)

    def shared(self, names: frozenset[str]) -> frozenset[str]:
        """Return one object for equal subscriptions. A full garbage collection visits each name of each copy."""
        known = self._subscriptions.setdefault(hash(names), names)
        return known if known == names else names

    def hash_of(self, names: Iterable[str]) -> int:
        """Return an int64 that changes when one of these topics is created, deleted or grown; 0 if none exists.

        Kafka's MetadataHash is another function, so a group that Kafka wrote gets one new epoch.
        """
        return sum(shape.digest for shape in map(self.get, names) if shape is not None) % _PRIME


_PRIME = 2**61 - 1


def _digest(topic_id: int, partitions: int) -> int:
    return (topic_id % (_PRIME - 1) + 1) * partitions % _PRIME  # ids are random
