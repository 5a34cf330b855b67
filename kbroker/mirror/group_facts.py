"""Describes a group's offsets in both clusters and classifies them by partition, as input for `offsets`. Does no I/O.

The *scope* is the set of partitions that exist in both clusters and belong to selected, copied topics. A mirror sets
offsets only in the scope. A group's other partitions matter too, because the group's output does not show which input
partition it came from.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from enum import Enum, auto
from typing import NamedTuple
from uuid import UUID

from kbroker.client.commands import DEFAULT_CLUSTER, ClusterCommands
from kbroker.mirror.promotion_record import MISSING, AtSource, Movement, Record, RecordedGroup, movement_in
from kbroker.mirror.reports import Extent
from kbroker.model import PartitionKey


class Kind(Enum):
    """A partition's role in a mirror command."""

    FOLLOWING = auto()
    PROMOTED = auto()
    NOT_SELECTED = auto()
    ONLY_AT_TARGET = auto()  # the topic is selected, but the source does not have the partition


class Position(Enum):
    """The position of a group's offset in the target cluster, relative to its offset in the source cluster.

    SKIPS, NO_SOURCE and SURVIVING can apply in addition to another value.
    """

    EQUAL = auto()
    OUTDATED = auto()  # missing, too low, or written by a mirror and changed at the source since
    CAPPED = auto()  # limited to the end offset of a lagging copy
    FURTHER = auto()
    # Ahead of the source in a promoted topic, with evidence that a consumer ran.
    CONSUMED = auto()
    # The topic does not exist at the target, or is hidden from this user.
    HIDDEN = auto()
    # The target lacks records that the group has yet to read at the source.
    SKIPS = auto()
    # The group is ahead in the target cluster, and has no offsets at all in the source cluster.
    NO_SOURCE = auto()
    # The group has an offset in a promoted topic, while another topic is being promoted for a second time. That other
    # topic was deleted in between, so the group's output may be gone.
    SURVIVING = auto()


class Choice(Enum):
    """The user's choice for a group: --rewind-group, --keep-group or neither."""

    NONE = ""
    REWIND = "rewound"
    KEEP = "kept"


class Offset(NamedTuple):
    """A group's offset and metadata.

    The leader epoch is not copied, because the target has different epochs, and a Java consumer would wait for the target
    cluster to reach the committed epoch.
    """

    offset: int
    metadata: str = ""


Offsets = Mapping[PartitionKey, Offset]


class Scope(NamedTuple):
    """The mirrored partitions in which group offsets are compared between the two clusters."""

    extents: Mapping[PartitionKey, Extent]
    source_ids: Mapping[str, UUID]
    promoted: Collection[str] = ()
    # Promoted topics that have been written to since their promotion.
    produced_to: Collection[str] = ()
    # For each promoted topic, the stored digests of the groups' source offsets at its promotion.
    records: Mapping[str, Record] = {}
    # For each promoted topic, an upper bound on the number of records that exist only in the target cluster.
    own_records: Mapping[str, int] = {}
    commands: ClusterCommands = DEFAULT_CLUSTER  # formats suggested commands for the target


class Outside(NamedTuple):
    """A group's offsets in a partition in which this command does not set offsets."""

    kind: Kind
    # The group's offset in the target cluster. For a share group, the number of records that it has finished beyond its
    # start offset is added.
    progress: int | None = None
    at_source: int | None = None
    # The partition's log start offset at the target, or None if it was not read.
    start: int | None = None
    # The partition's start and end offsets in both clusters, if the topic is or was mirrored. The records below
    # `source_end` are known to match.
    extent: Extent | None = None
    is_hidden: bool = False
    # A promotion does not store each partition's end offset, so `extent.source_end` is only a lower bound. This is the
    # number of copied records in the whole topic that may be beyond those bounds.
    uncertain_records: int = 0


class GroupFacts(NamedTuple):
    """The state of one group in both clusters. `source` and `target` are its offsets in the partitions of the `Scope`."""

    source: Offsets
    target: Offsets
    # For each partition, the offsets that a mirror, rather than a consumer, may have committed in the target cluster.
    written: Mapping[PartitionKey, Collection[int]]
    # The partitions whose offset at the target has a leader epoch. Only consumers commit one, and mirrors do not.
    with_epoch: Collection[PartitionKey] = ()
    has_members: bool = False  # whether the group has members at the target
    had_members: bool = False  # whether the group has ever had members at the target
    at_target: Mapping[PartitionKey, int] = {}  # all offsets at the target, including those outside the scope
    # The group's offsets in the source cluster, whose digest is stored when a topic is promoted.
    at_source: AtSource = AtSource({})
    choice: Choice = Choice.NONE
    is_share: bool = False
    is_excluded: bool = False
    # The partitions of promoted topics in which a share group has finished records beyond its start offset in the target
    # cluster.
    finished_beyond: Collection[PartitionKey] = ()
    outside: Mapping[PartitionKey, Outside] = {}
    # Whether the group's source offsets have changed since the promotion of any topic, selected or not.
    movement: Movement = Movement.NONE
    # The partitions of promoted topics in which the group has offsets, set only while another topic is promoted a second
    # time.
    surviving: Collection[PartitionKey] = ()

    def source_offset(self, tp: PartitionKey) -> int | None:
        """Return the group's source offset in a partition inside or outside the scope, or None."""
        if tp in self.outside:
            return self.outside[tp].at_source
        return self.source[tp].offset if tp in self.source else None

    def target_offset(self, tp: PartitionKey) -> int | None:
        """Return the group's target offset in a partition inside or outside the scope, or None."""
        return self.target[tp].offset if tp in self.target else self.at_target.get(tp)


class Case(NamedTuple):
    """A comparison of a group's offsets in the two clusters for one partition, as input for the table in `offsets`."""

    tp: PartitionKey
    kind: Kind
    position: Position
    movement: Movement
    # The target offset that corresponds to the group's source offset, or None for no offset.
    wanted: Offset | None


def cases_of(group: str, facts: GroupFacts, scope: Scope) -> Iterator[Case]:
    """Yield a `Case` for each of a group's partitions. A partition in which several positions apply yields several."""
    tps, own = sorted({*facts.source, *facts.target}), owned(facts, scope)
    records = {name: scope.records.get(name, MISSING) for name, _ in tps if name in scope.promoted}
    movement = movement_in(records, group, facts.at_source)
    for tp in tps:
        at_source, extent = facts.source.get(tp), scope.extents[tp]
        if tp[0] in scope.promoted:
            for each in _in_promoted(group, facts, scope, tp):
                yield Case(tp, Kind.PROMOTED, each, movement, _rewound(at_source, extent))
        else:
            position = _in_copy(at_source, facts.target.get(tp), extent, is_own=tp in own)
            yield Case(tp, Kind.FOLLOWING, position, movement, at_source and within(at_source, extent))
    for tp, outside in sorted(facts.outside.items()):
        copied = min(outside.at_source or 0, outside.extent.source_end) if outside.extent else 0
        wanted = max(outside.start or 0, copied)
        for each in _outside(outside, wanted):
            yield Case(tp, outside.kind, each, facts.movement, Offset(wanted))
    for tp in sorted(facts.surviving):
        kind = facts.outside[tp].kind if tp in facts.outside else Kind.PROMOTED
        yield Case(tp, kind, Position.SURVIVING, movement, None)


def share_start(offset: int, lag: int | None, earlier_end: int) -> Offset:
    """Return the start offset to copy for a share group.

    Kafka's start offset can trail the acknowledgements. If the lag is 0, all records before `earlier_end`, an end offset
    that was read earlier, are finished.
    """
    return Offset(max(offset, earlier_end) if lag == 0 else offset)


def share_progress(offset: int, lag: int | None, earlier_end: int) -> int:
    """Return a share group's start offset plus the number of records that it has finished beyond that offset."""
    return offset if lag is None else max(offset, earlier_end - lag)


def within(at_source: Offset, extent: Extent) -> Offset:
    """Clamp a group's source offset to the target log, because a consumer would reset an offset that is out of range."""
    offset = extent.copy_start if _skips(at_source, extent) else min(at_source.offset, extent.copy_end)
    return Offset(offset, at_source.metadata)


def owned(facts: GroupFacts, scope: Scope) -> set[PartitionKey]:
    """Return the partitions in which the group's target offset counts as written by a mirror, and not by a consumer.

    An offset that equals the group's source offset also counts.
    """
    return {
        tp
        for tp, each in facts.target.items()
        if tp[0] not in scope.promoted
        and tp not in facts.with_epoch
        and (
            each.offset in facts.written.get(tp, ())
            or (
                tp in facts.source
                and each.offset
                in (facts.source[tp].offset, within(facts.source[tp], scope.extents[tp]).offset)
            )
        )
    }


def as_recorded(facts: GroupFacts, scope: Scope) -> RecordedGroup:
    """Return what a promotion stores about a group: its source offsets, and the topics in which it is kept ahead."""
    kept = facts.target if facts.choice is Choice.KEEP else ()
    return RecordedGroup(
        facts.at_source, {at[0] for at in kept if at[0] in scope.promoted and _is_further(facts, scope, at)}
    )


def missed_count(offset: int, extent: Extent) -> int:
    """Return how many offsets from `offset` on exist in the source partition, but are below the copy's log start offset."""
    return max(0, min(extent.copy_start, extent.source_end) - max(offset, extent.source_start))


def _in_copy(at_source: Offset | None, present: Offset | None, extent: Extent, *, is_own: bool) -> Position:
    if present is None:
        return Position.OUTDATED
    if at_source is None:
        if is_own:
            return Position.OUTDATED
        # Offset 0 skips nothing. The target's coordinator commits it when the mirror adds a partition.
        return Position.FURTHER if present.offset else Position.EQUAL
    wanted = within(at_source, extent)
    # An offset between `wanted` and the source offset is up to date too, because another mirror may have committed it
    # after more records were copied.
    is_current = present == wanted or wanted.offset < present.offset <= at_source.offset
    if not is_current and (is_own or present.offset < wanted.offset):
        return Position.OUTDATED
    if present.offset > max(at_source.offset, wanted.offset):
        return Position.FURTHER
    if _skips(at_source, extent):
        return Position.SKIPS
    return Position.CAPPED if present.offset < min(at_source.offset, extent.source_end) else Position.EQUAL


def _in_promoted(group: str, facts: GroupFacts, scope: Scope, tp: PartitionKey) -> Iterator[Position]:
    at_source, present, extent = facts.source.get(tp), facts.target.get(tp), scope.extents[tp]
    is_rewound = facts.choice is Choice.REWIND
    if (at_source or is_rewound) and missed_count(at_source.offset if at_source else 0, extent):
        yield Position.SKIPS
    has_arrived = is_rewound and present == _rewound(at_source, extent) and tp not in facts.finished_beyond
    if present is None or (at_source and present.offset < min(at_source.offset, extent.source_end)):
        yield Position.OUTDATED
    elif has_arrived or not _is_further(facts, scope, tp):
        yield Position.EQUAL
    else:
        # Look for evidence that a consumer ran in the target cluster. A consumer that neither joins the group nor commits
        # a leader epoch may leave no evidence.
        has_traces = facts.had_members or tp in facts.with_epoch or tp[0] in scope.produced_to
        was_kept = scope.records.get(tp[0], MISSING).keeps(group)
        yield Position.CONSUMED if has_traces or was_kept else Position.FURTHER
        if not facts.at_source.offsets:
            yield Position.NO_SOURCE


def _outside(outside: Outside, wanted: int) -> Iterator[Position]:
    if outside.is_hidden:
        yield Position.HIDDEN
    if outside.start is None:
        return
    if outside.extent and missed_count(outside.at_source or 0, outside.extent):
        yield Position.SKIPS
    if outside.progress is None:
        yield Position.OUTDATED
    elif outside.progress > wanted:
        yield Position.FURTHER


def _rewound(at_source: Offset | None, extent: Extent) -> Offset:
    """Return the offset that --rewind-group sets in a partition of a promoted topic.

    If the group has no offset in the source cluster, return the log start offset, because most consumers would otherwise
    begin at the end.
    """
    if at_source is None:
        return Offset(extent.copy_start)
    return within(at_source, extent._replace(copy_end=extent.source_end))


def _is_further(facts: GroupFacts, scope: Scope, tp: PartitionKey) -> bool:
    at_source, extent, present = facts.source.get(tp), scope.extents[tp], facts.target[tp].offset
    if tp in facts.finished_beyond and (at_source is None or present >= at_source.offset):
        return True
    # An offset at the copy's log start is ambiguous. A mirror puts a group there after --since, but retention can also
    # advance the log start to a consumer's offset. So check whether a consumer has run.
    has_run = facts.had_members or tp in facts.with_epoch
    if at_source is None:
        return present > extent.copy_start or (has_run and missed_count(0, extent) > 0)
    start = min(extent.copy_start, extent.source_start) if has_run else extent.copy_start
    return present > max(at_source.offset, start)


def _skips(at_source: Offset, extent: Extent) -> bool:
    return max(at_source.offset, extent.source_start) < extent.copy_start
