"""Combines the brokers' trashes into entries, and ranks the copies of each partition.

An *entry* is a deleted topic, or an existing topic that has deleted records early. Each replica of a partition keeps its
own *copy*, and may drop it at any time. A copy is chosen as a leader would be elected: a replica that was in sync has
every committed record, so a partition is complete only if such a replica still has its copy. Any other copy has only
committed records, but may end early.

A broker that found the deletion only at startup may have started from an older copy of its disk. Its copy counts as in sync
only if no other replica was in sync, or if another in-sync replica has a copy that does not end later.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple
from uuid import UUID

from kbroker.client.admin.topics_and_configs import NAMES_PER_REQUEST
from kbroker.client.cluster import Cluster
from kbroker.client.errors import TooOld, raise_error
from kbroker.client.tasks import portions
from kbroker.protocol.messages import OWN_FEATURE
from kbroker.protocol.messages.trash import (
    DescribeTrashRequest,
    DescribeTrashResponse,
    TrashEntry,
    TrashPartition,
)


class NoTrash(TooOld):
    """The cluster is Apache Kafka, or all of its running brokers are older than kbroker 0.26."""


class Copy(NamedTuple):
    """One broker's copy of a partition, with the offsets from `first` to below `end`."""

    broker: int
    first: int
    end: int
    size_bytes: int
    is_in_sync: bool


class Part(NamedTuple):
    """A partition of an entry. A restore copies the offsets from `start` to below `end`."""

    replicas: list[int]
    start: int
    # The log start offset. It is above `start` if records were deleted early.
    log_start: int
    end: int
    copies: list[Copy]  # best first
    # Whether records below `start` may have been deleted early too, because all running replicas are too new to know.
    is_unsure: bool = False

    @property
    def has_end(self) -> bool:
        """Whether `end` is known to be the partition's end, because an in-sync replica has reported it."""
        return any(each.is_in_sync for each in self.copies)

    @property
    def first(self) -> int:
        """The lowest offset that some copy still has. It is above `start` if the first records were dropped."""
        return max(self.start, min((each.first for each in self.copies if each.end > self.start), default=0))

    @property
    def size_bytes(self) -> int:
        """The size of the largest copy."""
        return max((each.size_bytes for each in self.copies), default=0)


class Entry(NamedTuple):
    """A deleted topic, or an existing topic with the records that it has deleted early."""

    name: str
    id: UUID
    is_deleted: bool
    deleted_ms: int
    until_ms: int  # when the last copy expires, or 0 without a copy
    epoch: int  # the highest leader epoch
    follows_cluster: bool
    # The topic's own configs, or None if ACLs hide them. Only a request for names returns the configs.
    configs: dict[str, str] | None
    parts: list[Part]
    absent: list[int]  # the brokers that have replicas, but did not respond

    @property
    def offsets(self) -> int:
        """The number of deleted offsets."""
        return sum((each.end if self.is_deleted else each.log_start) - each.start for each in self.parts)

    @property
    def has_early_records(self) -> bool:
        """Whether a restore brings back records from below the log start offset."""
        return any(each.start < each.log_start for each in self.parts)

    @property
    def size_bytes(self) -> int:
        """The bytes in the trash, counting each partition once."""
        return sum(each.size_bytes for each in self.parts)

    @property
    def incomplete(self) -> list[int]:
        """The partitions of which the running brokers have no complete copy."""
        return [
            at
            for at, each in enumerate(self.parts)
            if not each.has_end or each.first > each.start or each.is_unsure
        ]

    def without_early_records(self) -> Entry:
        """Return the entry with each partition beginning at its log start offset."""
        return self._replace(
            parts=[each._replace(start=each.log_start, is_unsure=False) for each in self.parts]
        )

    @property
    def is_restorable(self) -> bool:
        """Whether the trash has, or on an absent broker may have, something of the topic."""
        if self.is_deleted:
            return bool(self.absent) or any(each.copies for each in self.parts)
        return self.has_early_records


class Trash(NamedTuple):
    """The trash of some topic names."""

    # By name, newest first. These include the existing topic, and the deleted topics whose copies are all gone.
    entries: dict[str, list[Entry]]
    room_bytes: dict[int, int]  # for each broker, the bytes that a restore can write while its source is kept


async def restorable(cluster: Cluster) -> list[Entry]:
    """Return the entries that can be restored, newest first. Raises NoTrash."""
    found = _entries(await ask_brokers(cluster, None))
    # A broker lists an existing topic only if it has kept records, and its other partitions may be on other brokers.
    existing = [each.name for each in found if not each.is_deleted]
    found = [each for each in found if each.is_deleted]
    if existing:
        found += [each for each in _entries(await ask_brokers(cluster, existing)) if not each.is_deleted]
    return _newest_first(each for each in found if each.is_restorable)


async def trash_of(cluster: Cluster, names: Sequence[str]) -> Trash:
    """Describe the deleted and existing topics of these names. Raises NoTrash."""
    responses = await ask_brokers(cluster, names)
    entries: dict[str, list[Entry]] = {name: [] for name in names}
    for entry in _newest_first(_entries(responses)):
        entries[entry.name].append(entry)
    return Trash(entries, {node: each.room_bytes for node, each in responses.items()})


async def ask_brokers(
    cluster: Cluster, names: Sequence[str] | None, *, waits: bool = True
) -> dict[int, DescribeTrashResponse]:
    """Return the response of each running broker that has a trash, for these names or for all. Raises NoTrash.

    With `waits`, a broker that is still moving replicas into its trash is asked again, within the retry time limit.
    """

    async def ask_once(node: int, some: Sequence[str]) -> DescribeTrashResponse:
        request, pause = DescribeTrashRequest(topics=list(some), with_existing=bool(some)), cluster.backoff()
        while True:
            response: DescribeTrashResponse = await cluster.send(request, node)
            raise_error(response)
            if not (waits and response.is_busy and await pause()):
                return response

    async def ask(node: int) -> DescribeTrashResponse | None:
        if not (await cluster.broker(node)).offers(DescribeTrashRequest):
            return None
        first, *others = portions(list(dict.fromkeys(names)), NAMES_PER_REQUEST) if names else [()]
        response = await ask_once(node, first)
        for some in others:
            response.entries += (await ask_once(node, some)).entries
        return response

    await cluster.metadata([])
    responses = await cluster.ask_each(list(cluster.brokers), ask)
    if found := {node: each for node, each in responses.items() if each is not None}:
        return found
    if not responses:
        raise next(iter(cluster.silent.values()))
    if OWN_FEATURE in (await cluster.any()).features:
        raise NoTrash("this cluster has no trash, because its brokers are older than kbroker 0.26")
    raise NoTrash("this cluster has no trash, because its brokers are not kbroker")


def by_topic_id(responses: Mapping[int, DescribeTrashResponse]) -> list[dict[int, TrashEntry]]:
    """Return each topic's descriptions, by broker."""
    found: dict[bytes, dict[int, TrashEntry]] = {}
    for node, response in responses.items():
        for entry in response.entries:
            found.setdefault(bytes(entry.topic_id), {})[node] = entry
    return list(found.values())


def _newest_first(entries: Iterable[Entry]) -> list[Entry]:
    return sorted(entries, key=lambda each: -each.deleted_ms)


def _entries(responses: Mapping[int, DescribeTrashResponse]) -> list[Entry]:
    return [_entry(told, responses) for told in by_topic_id(responses)]


def _entry(told: dict[int, TrashEntry], responses: Mapping[int, DescribeTrashResponse]) -> Entry:
    # A topic may be deleted or grown between two brokers' responses. Only the brokers with the later state count.
    one = max(told.values(), key=lambda each: (each.is_deleted, len(each.partitions)))
    told = {node: each for node, each in told.items() if each.is_deleted == one.is_deleted}
    parts = [
        _part(
            view,
            {
                node: each.partitions[at]
                for node, each in told.items()
                if at < len(each.partitions) and each.partitions[at].has_copy
            },
        )
        for at, view in enumerate(one.partitions)
    ]
    if one.is_deleted:
        # The topic itself is complete without such records, so they count only if a stopped broker may have them.
        parts = [
            each._replace(is_unsure=False) if responses.keys() >= set(each.replicas) else each
            for each in parts
        ]
    return Entry(
        one.topic,
        UUID(bytes=one.topic_id),
        one.is_deleted,
        min((each.deleted_ms for each in told.values() if each.deleted_ms), default=0),
        max(each.until_ms for each in told.values()),
        one.epoch,
        one.follows_cluster,
        None if one.are_configs_hidden else {each.name: each.value for each in one.configs},
        parts,
        sorted(
            {node for each in one.partitions for node in (*each.replicas, *each.in_sync)} - responses.keys()
        ),
    )


def _part(view: TrashPartition, told: dict[int, TrashPartition]) -> Part:
    # The longest in-sync copy also has the records that were acknowledged with acks=1.
    ranked = sorted(told, key=lambda node: (node not in view.in_sync, -told[node].end, node != view.leader))
    ends = [each.end for node, each in told.items() if node in view.in_sync]

    def is_in_sync(node: int) -> bool:
        is_confirmed = len(ends) >= min(len(view.in_sync), 2) and told[node].end >= max(ends, default=0)
        return node in view.in_sync and (is_confirmed or not told[node].may_be_outdated)

    copies = [
        Copy(node, told[node].first, told[node].end, told[node].size_bytes, is_in_sync(node))
        for node in ranked
    ]
    end = max((each.end for each in copies), default=0)
    # A follower may not have learned the last log start offset.
    log_start = max((each.deleted_end for each in told.values()), default=0)
    early = [each.start for each in told.values() if each.start < each.deleted_end]
    is_unsure = bool(told) and all(each.is_unsure and each.start for each in told.values())
    return Part(view.replicas, min(early, default=log_start), log_start, end, copies, is_unsure)
