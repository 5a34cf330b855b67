"""`AddedPartitions`: commits offset 0 in the partitions that are added to a topic, for the groups of one shard.

A consumer may notice a new partition minutes after the producers have. Without a committed offset,
`auto.offset.reset=latest` would skip the records in between, as it does in Kafka. A stored offset needs no special
handling afterwards: it is deleted, expired, backed up and mirrored like any other.

Only a *reader* of the topic gets offsets, which is a group that has had members and has an offset in the topic. A group
that never had members belongs to a tool or to consumers that choose their own partitions, and would show lag in
partitions that nobody reads. A group that never commits would return to offset 0 at every restart.

Invariants
----------
- No committed or pending offset from which a consumer could resume is replaced.
- A new offset has the commit time of the group's newest offset in the topic, so it does not outlive the others.
- Until the offsets are committed, `first_offset` provides them, because a member may ask for them first.
- A failed write is retried until the addition's deadline. Then `auto.offset.reset` applies, and a warning is logged.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple, Protocol

from kbroker.config.groups import SUBSCRIBING, stopped_groups_max
from kbroker.cooperative import Awaited, JobGroup, Steps, Work, sleep, slices
from kbroker.groups.committed_offsets import is_of_other_topic, resume_offset
from kbroker.groups.context import Addition, GroupContext
from kbroker.groups.events import CommitResult, Offset
from kbroker.groups.group import Group
from kbroker.groups.group_offsets import GroupOffsets
from kbroker.observe import logs

logger = logs.get_logger("groups")

RETRY_SECONDS = 1.0


class Hosted(Protocol):
    """A group of the shard, with its offsets."""

    group: Group
    offsets: GroupOffsets
    gone: bool


class _Reader(NamedTuple):
    hosted: Hosted
    first: Offset  # the offset to commit in each added partition


class AddedPartitions:
    """The additions whose offsets one loaded shard has yet to commit. A reload of the shard needs a new object."""

    def __init__(self, groups: Mapping[str, Hosted], context: GroupContext) -> None:
        self.unfinished: list[Addition] = []
        self._groups = groups
        self._context = context
        self._jobs = JobGroup(context.queue)

    def start(self, addition: Addition) -> None:
        """Begin to commit the offsets of an addition, in the background."""
        self.unfinished.append(addition)
        self._jobs.start(self._apply(addition))

    def stop(self) -> None:
        """Stop writing, because the shard is closed or reloaded."""
        self._jobs.cancel()

    def first_offset(self, hosted: Hosted, topic: str, partition: int) -> Offset | None:
        """Return the offset that is about to be committed in an added partition, or None."""
        for addition in self.unfinished:
            if addition.topic == topic and partition in addition.partitions:
                return _first_offset(hosted, addition)
        return None

    def _apply(self, addition: Addition) -> Steps[None]:
        clock = self._context.clock
        try:
            readers = yield from self._readers(addition)
            while readers := (yield from self._write(addition, readers)):
                if clock.monotonic() >= addition.retry_until:
                    return _warn(addition, readers, "their offsets could not be written")
                yield sleep(clock, RETRY_SECONDS)
        finally:
            self.unfinished.remove(addition)

    def _readers(self, addition: Addition) -> Work[list[_Reader]]:
        """Return the readers that have members, and as many others as the limit allows, by their last commit."""
        running: list[_Reader] = []
        stopped: list[_Reader] = []
        for hosted in list(self._groups.values()):
            if (first := _first_offset(hosted, addition)) is not None:
                (stopped if hosted.group.is_empty else running).append(_Reader(hosted, first))
                yield hosted.offsets.committed.count(addition.topic)
            yield 1
        stopped.sort(key=lambda each: each.first.commit_ms, reverse=True)
        count = stopped_groups_max(len(addition.partitions))
        if stopped[count:]:
            _warn(addition, stopped[count:], "too many stopped groups have offsets in the topic")
        return running + stopped[:count]

    def _write(self, addition: Addition, readers: list[_Reader]) -> Steps[list[_Reader]]:
        """Write the missing offsets, wait for the outcomes, and return the readers that still have offsets missing."""
        topic, partitions = addition.topic, list(addition.partitions)
        writes: list[Awaited[CommitResult]] = []
        for hosted, first in readers:
            for some in slices(partitions):
                if self._is_current(addition, hosted):
                    writes.append(Awaited())
                    offsets = [(topic, at, first) for at in some]
                    hosted.offsets.commit_where_missing(offsets, writes[-1], despite_transactions=False)
                yield len(some)
        for write in writes:
            yield from write
        left = []
        for reader in readers:
            committed = reader.hosted.offsets.committed
            has_gaps = any(
                resume_offset(committed.get(topic, at), addition.topic_id) < 0 for at in partitions
            )
            if has_gaps and self._is_current(addition, reader.hosted):
                left.append(reader)
            yield len(partitions)
        return left

    def _is_current(self, addition: Addition, hosted: Hosted) -> bool:
        """Return whether the topic still exists, and the group is still one of its readers."""
        return (
            not hosted.gone
            and self._context.id_of(addition.topic) == addition.topic_id
            and hosted.offsets.committed.count(addition.topic) > 0
        )


def _first_offset(hosted: Hosted, addition: Addition) -> Offset | None:
    """Return the offset that a group gets in the added partitions, or None if it is not a reader of the topic."""
    if hosted.group.protocol_type not in SUBSCRIBING:
        return None
    newest = hosted.offsets.committed.newest(addition.topic)
    if newest is None or is_of_other_topic(newest.topic_id, addition.topic_id):
        return None
    return Offset(0, -1, "", newest.commit_ms, newest.expire_ms, addition.topic_id)


def _warn(addition: Addition, readers: list[_Reader], why: str) -> None:
    logger.warning(
        "groups may skip records in added partitions",
        topic=addition.topic,
        groups=len(readers),
        first=readers[0].hosted.group.group_id,
        why=why,
        cure="reset their offsets in the new partitions to 0, or use auto.offset.reset=earliest",
    )
