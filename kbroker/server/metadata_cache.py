"""`MetadataCache` caches the partition lists of Metadata responses, because every client requests them and they can be
long.

A topic's list depends on its partitions' state, on the brokers that are reachable through the client's listener, and on
the Metadata version. The cache has one list for each topic, and checks these values whenever the list is used. The list
keeps its encoded bytes, about 30 per partition for each of the four layouts that clients have asked for. Nothing that
depends on ACLs is cached.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from kbroker.cluster.state import ClusterState, PartitionState, Topic
from kbroker.errors import ErrorCode
from kbroker.model import NO_BROKER
from kbroker.protocol.arrays import FrozenArray
from kbroker.protocol.messages.metadata import MetadataResponsePartition

# How Metadata versions report an unreachable broker. v0 omits it from the replicas. v1-5 report such a leader as
# LEADER_NOT_AVAILABLE, and v6+ can report LISTENER_NOT_FOUND (KIP-302).
_LEAVES_OUT, _LISTENER_UNKNOWN, _LISTENER_KNOWN = range(3)


class View(NamedTuple):
    """The brokers that a client can reach. `MetadataCache.view` returns one object for equal views."""

    reachable: frozenset[int]  # brokers that have the client's listener
    known: frozenset[int]  # all unfenced brokers
    kind: int


class _CachedTopic:
    """The response's partitions of one topic, and the values that they were built from."""

    __slots__ = ("partitions", "plain", "topic", "versions", "view")

    def __init__(
        self, topic: Topic, versions: list[int], view: View, partitions: list[MetadataResponsePartition]
    ) -> None:
        self.topic = topic
        self.versions = versions  # the version of each partition's state, which grows with every change
        self.view = view
        self.partitions = partitions
        self.plain = not any(each.error_code or each.offline_replicas for each in partitions)

    def is_valid_for(self, topic: Topic, versions: list[int], view: View) -> bool:
        """Return whether the cached list is still valid.

        A list without errors or offline replicas is valid for every Metadata version.
        """
        return (
            self.topic is topic
            and self.versions == versions
            and (self.view is view or (self.plain and self.view[:2] == view[:2]))
        )


class MetadataCache:
    """The partition entries of the latest Metadata response for each topic, by topic name."""

    __slots__ = ("_lists", "_topics", "_views")

    def __init__(self) -> None:
        self._topics: dict[str, _CachedTopic] = {}
        # Interned broker id lists, shared between partitions.
        self._lists: dict[tuple[int, ...], list[int]] = {}
        self._views: dict[View, View] = {}

    def __len__(self) -> int:
        return len(self._topics)

    def view(self, state: ClusterState, reachable: Iterable[int], version: int) -> View:
        """Return the view of a client that reaches these brokers and speaks this version of Metadata."""
        kind = _LEAVES_OUT if version == 0 else _LISTENER_UNKNOWN if version < 6 else _LISTENER_KNOWN
        view = View(frozenset(reachable), frozenset(state.unfenced), kind)
        if len(self._views) > _VIEWS_MAX:
            self._views.clear()
        return self._views.setdefault(view, view)

    def partitions(self, topic: Topic, state: ClusterState, view: View) -> list[MetadataResponsePartition]:
        """Return the partition entries of `topic` for a response. They are shared, so do not modify them."""
        versions = [partition.version for partition in topic.partitions]
        kept = self._topics.get(topic.name)
        if kept is None or not kept.is_valid_for(topic, versions, view):
            partitions = FrozenArray(self._build(topic, view))
            kept = _CachedTopic(topic, versions, view, partitions)
            self._store(kept, state)
        return kept.partitions

    def _build(self, topic: Topic, view: View) -> list[MetadataResponsePartition]:
        """Build a topic's partition entries. Partitions with the same leader, replicas and in-sync set reuse a result."""
        seen: dict[tuple[object, ...], MetadataResponsePartition] = {}
        made = []
        for index, partition in enumerate(topic.partitions):
            alike = partition.leader, partition.replicas, partition.isr
            first = seen.get(alike)
            if first is None:
                first = seen[alike] = self._partition(index, partition, view)
                made.append(first)
                continue
            made.append(
                MetadataResponsePartition(
                    error_code=first.error_code,
                    partition_index=index,
                    leader_id=first.leader_id,
                    leader_epoch=partition.leader_epoch,
                    replica_nodes=first.replica_nodes,
                    isr_nodes=first.isr_nodes,
                    offline_replicas=first.offline_replicas,
                )
            )
        return made

    def _store(self, kept: _CachedTopic, state: ClusterState) -> None:
        self._topics[kept.topic.name] = kept
        if len(self._topics) > len(state.topics):  # some cached topics have been deleted
            self._topics = {name: each for name, each in self._topics.items() if name in state.topics}

    def _partition(self, index: int, partition: PartitionState, view: View) -> MetadataResponsePartition:
        reachable, known, kind = view
        replicas = partition.replicas
        if partition.is_lost:  # report a lost replica as if its broker were down
            known, reachable = known.difference(partition.isr), reachable.difference(partition.isr)
        isr = tuple(member for member in partition.isr if member in known)  # as in `ClusterState.shown_isr`
        error = ErrorCode.NONE
        leader = partition.leader
        offline = [replica for replica in replicas if replica not in reachable]
        if offline and kind == _LEAVES_OUT:
            error = ErrorCode.REPLICA_NOT_AVAILABLE
            replicas = tuple(replica for replica in replicas if replica in reachable)
            isr = tuple(replica for replica in isr if replica in reachable)
        if leader not in reachable:
            listens_not = kind == _LISTENER_KNOWN and leader in known
            error = ErrorCode.LISTENER_NOT_FOUND if listens_not else ErrorCode.LEADER_NOT_AVAILABLE
            leader = NO_BROKER
        return MetadataResponsePartition(
            error_code=error,
            partition_index=index,
            leader_id=leader,
            leader_epoch=partition.leader_epoch,
            replica_nodes=self._shared_list(replicas),
            isr_nodes=self._shared_list(isr),
            offline_replicas=self._shared_list(tuple(offline)),
        )

    def _shared_list(self, members: tuple[int, ...]) -> list[int]:
        found = self._lists.get(members)
        if found is None:
            if len(self._lists) > _LISTS_MAX:
                self._lists.clear()
            found = self._lists[members] = list(members)
        return found


# The maximum number of interned `View` objects. They accumulate, because each change of the live brokers creates new ones.
_VIEWS_MAX = 100
# The maximum number of interned broker id lists. Assignments usually repeat, and above this number interning saves little.
_LISTS_MAX = 10_000
