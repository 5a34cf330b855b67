"""Decides whether a group is behind or stuck, and in which partitions, for the command line and the console.

A running group always has some lag, so the number of unread offsets proves nothing. `status_of` claims only what is known:

- One observation can show that a group is *behind*: its oldest unread record is at least a minute old. That record's
  timestamp may be an old event time, so a group that is behind may still be making progress.
- A partition that is behind is *inactive* if no member reads its topic. The group may have crashed, be between two runs
  or be abandoned, or it may have moved on to other topics. An added partition that the members have not noticed is
  *overlooked* instead. The group still needs its records, so it is behind there.
- A partition is *stuck* if it has had a member, the same unread record and no progress throughout a minute. That takes
  repeated observations, which a `GroupWatch` remembers, and a read of the record, because an offset may be a transaction
  marker.
- A group has *lost* the offsets that were deleted before it read them, and is then behind or inactive even if no unread
  record remains. A small gap may have had only markers, so it proves neither a loss nor that the group is ok.

*Unread* means at or after the committed offset, which is only where a restart resumes. The record on which a consumer
fails may be before or after it, depending on when the client commits, and the broker cannot know which record that is.

`lag.py` supplies the offsets, `unread.py` the records, and `gaps.py` the deleted offsets.
A status is None if the facts do not suffice.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Container, Iterable, Mapping, Sequence
from enum import StrEnum
from typing import NamedTuple

from kbroker.client.admin.group_kinds import SHARE, Description
from kbroker.client.cluster import Cluster
from kbroker.client.progress.gaps import Gaps, gaps_of
from kbroker.client.progress.group_offsets import assigned_partitions, has_member
from kbroker.client.progress.group_watch import GroupWatch, History
from kbroker.client.progress.lag import Alike, Progress, count_unknown, known_lag, own_partitions
from kbroker.client.progress.unread import Budget, Lookup, Unread, Wanted, look_up
from kbroker.model import PartitionKey
from kbroker.unread_losses import IDLE_OFFSETS_MAX, MARKER_OFFSETS_MAX

# A group counts as behind or stuck only after this time. Even a healthy group has lag between two commits, which are 5 s
# apart by default, and 30 s in Kafka Streams.
BEHIND_SECONDS = STUCK_SECONDS = 60
# The default limits for fetching the groups' oldest unread records. They are low, because the user waits for these fetches
# without having asked for the time lag.
LOOKUP_SECONDS, READS_PER_BROKER = 1.0, 300
# The maximum number of partitions or groups that the output explains individually.
EXPLAINED_MAX = 5
# The number of offsets on each side of the committed offset that help the user to find a failing record.
SURROUNDING_OFFSETS = 5
# The usual cause of an overlooked partition, and its remedy.
OVERLOOKED_ADVICE = (
    "The consumers have probably not noticed that partitions were added. Restart them, or wait for their next "
    "metadata refresh, which by default happens every 5 minutes"
)


class Status(StrEnum):
    """The status of a group, overall or in one partition. The values are ordered from most to least urgent."""

    STUCK = "stuck"
    BEHIND = "behind"
    INACTIVE = "inactive"
    OK = "ok"


class Doubt(StrEnum):
    """The reason why a group's status in a partition is unknown. A group is explained by the first one that applies."""

    HIDDEN = "you do not have the DESCRIBE permission on the topic"
    DENIED = "you are not authorized to read the topic"
    NO_LEADER = "the partition's leader did not report its lag"
    UNASSIGNED = "a partition has records, but no committed offset and no member"
    UNCOMMITTED = (
        "no offset has been committed for an assigned partition. The consumer may not commit offsets, may "
        "not have received a record yet, or may be blocked before its first commit"
    )
    DELETED = "uncommitted offsets were deleted, which were either records or only transaction markers and aborted records"
    FUTURE = "the oldest unread record's timestamp is in the future"
    UNDATED = "the oldest unread record has no timestamp"
    NOT_READ = "the records were not read within the time and size limits"


_RANKS = {status: rank for rank, status in enumerate([*Status, None])}
_MARKED = (Status.STUCK, Status.BEHIND, Status.INACTIVE)


class PartitionStatus(NamedTuple):
    """A group's lag, time lag and status in one partition."""

    progress: Progress
    unread: Unread | None = None  # the oldest unread record, or None if it was not fetched
    age_ms: int | None = None  # the age of the oldest unread record, or 0 if the group has caught up
    # Whether the committed offset is at or after a record younger than BEHIND_SECONDS, which bounds the time lag.
    is_recent: bool = False
    history: History = History()
    status: Status | None = None
    is_uncommitted: bool = False  # whether the partition may have records, but has no committed offset
    is_overlooked: bool = False  # whether members read the topic, but none is assigned this partition
    gap: range = range(0)  # the unread offsets that were deleted, unless that is known to be harmless
    has_consumer: bool = (
        False  # whether a member reads the partition and commits offsets, unlike in a share group
    )
    first: Unread | None = None  # the log's first record, if it was fetched because no offset is committed

    @property
    def tp(self) -> PartitionKey:
        """The topic and partition."""
        return self.progress.tp

    @property
    def lag(self) -> int | None:
        """The number of unread offsets, or 0 if they contain only transaction markers and aborted records."""
        is_exhausted = self.unread is not None and self.unread.offset is None
        return 0 if is_exhausted and not self.gap else self.progress.lag

    @property
    def lost(self) -> int:
        """The number of offsets that are known to have been deleted before the group read them."""
        is_idle = self.has_consumer and self.gap.stop >= (self.progress.end or 0)
        if len(self.gap) <= (IDLE_OFFSETS_MAX if is_idle else MARKER_OFFSETS_MAX):
            return 0
        # A share group may have finished some of the offsets in the gap, which its lag excludes.
        return min(len(self.gap), self.progress.lag or 0)

    @property
    def surroundings(self) -> range:
        """The offsets around the one at which a restart resumes."""
        resume = (self.unread and self.unread.offset) or self.progress.committed or 0
        return range(max(resume - SURROUNDING_OFFSETS, 0), resume + SURROUNDING_OFFSETS + 1)

    @property
    def is_beyond_end(self) -> bool:
        """Whether the committed offset is above the end offset."""
        return self.progress.is_beyond_end

    @property
    def is_caught_up(self) -> bool:
        """Whether the group is known to have read all of this partition."""
        return self.lag == 0 and not self.is_beyond_end

    @property
    def is_marked(self) -> bool:
        """Whether the group is stuck, behind or inactive in this partition."""
        return self.status in _MARKED

    @property
    def is_unchecked(self) -> bool:
        """Whether the status is unknown although the group may have unread records in this partition."""
        return self.status is None and (self.progress.committed is not None or self.is_uncommitted)


class GroupStatus(NamedTuple):
    """A group's lag, time lag and status across all its partitions."""

    described: Description
    partitions: list[PartitionStatus]
    lag: int | None
    unknown: int  # the number of partitions whose lag is unknown and missing from `lag`
    # The largest known time lag. If some partition's time lag is unknown, this is None unless it reaches BEHIND_SECONDS.
    age_ms: int | None
    is_recent: bool  # all unread records are younger than BEHIND_SECONDS
    status: Status | None
    unreadable: frozenset[str]  # topics for which the user has no READ permission

    @property
    def lost(self) -> int:
        """The number of offsets that are known to have been deleted before the group read them."""
        return sum(each.lost for each in self.partitions)

    @property
    def is_beyond_end(self) -> bool:
        """Whether a committed offset is above its partition's end offset."""
        return any(each.is_beyond_end for each in self.partitions)

    @property
    def is_caught_up(self) -> bool:
        """Whether the group is known to have read everything. A `lag` of 0 covers only the partitions with a known lag."""
        return self.lag == 0 and not any(each.is_unchecked or each.is_beyond_end for each in self.partitions)

    @property
    def is_marked(self) -> bool:
        """Whether the group is stuck, behind or inactive."""
        return self.status in _MARKED

    @property
    def is_unchecked(self) -> bool:
        """Whether a partition could not be checked, and the group may be behind in it without being marked as such."""
        return self.status in (None, Status.INACTIVE) and any(each.is_unchecked for each in self.partitions)

    @property
    def doubts(self) -> dict[Doubt, list[Progress]]:
        """The rows that could not be checked, by reason, in the order of `Doubt`."""
        found: dict[Doubt, list[Progress]] = {doubt: [] for doubt in Doubt}
        for each in self.partitions:
            if each.is_unchecked:
                found[_doubt_of(each, self.unreadable)].append(each.progress)
        return {doubt: rows for doubt, rows in found.items() if rows}

    @property
    def leftover_topics(self) -> list[str]:
        """The topics that no member reads, and in which the group is inactive although it has members."""
        inactive = {each.tp[0] for each in self.partitions if each.status is Status.INACTIVE}
        return sorted(inactive) if self.described.members else []

    @property
    def overlooked(self) -> list[PartitionKey]:
        """The partitions with waiting records that no member is assigned, although members read their topic."""
        return [
            each.tp for each in self.partitions if each.is_overlooked and (each.lag or each.is_uncommitted)
        ]

    @property
    def marked(self) -> list[PartitionStatus]:
        """The partitions in which the group is stuck, behind or inactive, the most urgent first."""
        return sorted((each for each in self.partitions if each.is_marked), key=urgency)

    @property
    def topics(self) -> list[str]:
        """The topics in which the group has offsets or assigned partitions."""
        return sorted({each.tp[0] for each in self.partitions})


def urgency(each: PartitionStatus | GroupStatus) -> tuple[int, int, int, int]:
    """Return a key that sorts by status, and then puts the largest loss and the oldest unread record first."""
    return _RANKS[each.status], -each.lost, -(each.age_ms or 0), -(each.lag or 0)


def _doubt_of(each: PartitionStatus, unreadable: frozenset[str]) -> Doubt:
    if each.progress.is_hidden:
        return Doubt.HIDDEN
    if each.is_uncommitted and each.progress.end is not None:
        return Doubt.UNCOMMITTED if each.progress.member else Doubt.UNASSIGNED
    if each.lag is None:
        return Doubt.NO_LEADER
    if each.gap:
        return Doubt.DELETED
    if each.unread:
        return Doubt.FUTURE if each.unread.timestamp >= 0 else Doubt.UNDATED
    return Doubt.DENIED if each.tp[0] in unreadable else Doubt.NOT_READ


def status_of(each: PartitionStatus, *, is_assigned: bool) -> Status | None:
    """Return the status of a group in one partition. `is_assigned` is False if no member reads the partition."""
    behind = Status.BEHIND if is_assigned or each.is_overlooked else Status.INACTIVE
    ok = None if each.gap else Status.OK
    if each.lag == 0:
        return Status.OK
    if each.lag is None:
        return None
    if each.history.waiting_seconds >= STUCK_SECONDS:
        return Status.STUCK
    if each.lost:
        return behind
    if each.history.keeps_up:
        return ok
    if each.age_ms is not None:
        return behind if each.age_ms >= 1000 * BEHIND_SECONDS else ok
    # Require a lag above 1, because a lag of 1 may be only a transaction marker, which many consumers never commit.
    if each.history.still_seconds >= BEHIND_SECONDS and each.lag > 1:
        return behind
    return Status.OK if each.is_recent else None


async def group_statuses_of(
    cluster: Cluster,
    groups: Iterable[tuple[Description, Sequence[Progress]]],
    *,
    budget: Budget | None = None,
    watches: Mapping[str, GroupWatch] | None = None,
    keep_records: bool = False,
    clock: Callable[[], float] = time.monotonic,
) -> dict[str, GroupStatus]:
    """Look up each group's oldest unread records, and return its time lag and status by group id.

    `watches` has the earlier observations by group id, which are needed to detect a stuck group. This observation is added
    to them. With `keep_records`, the result includes the oldest unread records themselves, truncated, and the
    first records of a few assigned partitions that have no committed offset.
    """
    groups, now, now_ms = list(groups), clock(), time.time_ns() // 1_000_000
    assigned = {described.group_id: assigned_partitions(described) for described, _ in groups}
    wanted = [
        Wanted(name, has_member(row.tp, assigned[name]), (row.tp, row.committed), row.end)
        for name, rows in ((described.group_id, rows) for described, rows in groups)
        for row in rows
        if row.lag and row.committed is not None and row.end is not None
    ]
    if keep_records:
        wanted += _first_records(groups)
    uncommitted = {row.tp: row.end for _, rows in groups for row in rows if row.committed is None and row.end}
    folded = {row.alike for _, rows in groups for row in rows if row.alike and row.end}
    uncommitted |= {(each.topic, index): end for each in folded for index, end in each.ends.items() if end}
    budget = budget or Budget(LOOKUP_SECONDS, READS_PER_BROKER)
    recent_ms = range(now_ms - 1000 * BEHIND_SECONDS, now_ms + 1000 * BEHIND_SECONDS)
    lookup = await look_up(
        cluster, wanted, budget, recent_ms, uncommitted=uncommitted, keep_records=keep_records
    )
    gaps = await gaps_of(cluster, groups, lookup.starts, budget.seconds / 2)
    if lookup.empty:
        parts = {each: _split(each, lookup.empty) for each in folded}
        groups = [(described, _refolded(rows, parts)) for described, rows in groups]
    return {
        described.group_id: judge(
            described,
            rows,
            lookup,
            (watches or {}).get(described.group_id),
            now,
            now_ms,
            gaps.get(described.group_id),
        )
        for described, rows in groups
    }


def _first_records(groups: Iterable[tuple[Description, Sequence[Progress]]]) -> list[Wanted]:
    """Return the reads that show the record on which a consumer may be blocked before its first commit."""
    return [
        Wanted(described.group_id, False, (row.tp, 0), row.end)
        for described, rows in groups
        for row in rows
        if row.committed is None and row.member and row.end and described.kind != SHARE
    ][:EXPLAINED_MAX]


def _split(alike: Alike, empty: Container[PartitionKey]) -> list[Alike]:
    """Separate the partitions that have records from those whose records have all been deleted."""
    parts: tuple[dict[int, int | None], ...] = {}, {}
    for index, end in alike.ends.items():
        parts[(alike.topic, index) in empty][index] = end
    return [Alike(alike.topic, ends) for ends in parts]


def _refolded(rows: Sequence[Progress], parts: Mapping[Alike, Sequence[Alike]]) -> list[Progress]:
    """Return the rows, with each folded row replaced by one row for each of its `parts`."""
    own, found = own_partitions(rows), []
    for row in rows:
        if row.alike and row.alike in parts:
            found += [new for part in parts[row.alike] for new in part.fold(own[row.topic])]
        else:
            found.append(row)
    return found


def judge(
    described: Description,
    rows: Sequence[Progress],
    lookup: Lookup,
    watch: GroupWatch | None,
    now: float,
    now_ms: int,
    gaps: Gaps | None = None,
) -> GroupStatus:
    """Compute a group's time lag and status from a lookup. `now` is monotonic time, and `now_ms` is wall clock time."""
    read = [(row, lookup.unread.get((row.tp, row.committed or 0)) if row.lag else None) for row in rows]
    histories = watch.add(now, described, read) if watch else [History()] * len(rows)
    assigned, partitions = assigned_partitions(described), []
    topics_read = {topic for topic, _ in assigned or ()}
    for (row, unread), history in zip(read, histories, strict=True):
        is_recent = (row.tp, row.committed) in lookup.recent
        is_empty = row.end == 0 or row.tp in lookup.empty
        # A share group without members has no start offset in the partitions that it has never fetched.
        is_expected = bool(described.members) or described.kind != SHARE
        is_uncommitted = row.committed is None and is_expected and not is_empty
        is_assigned = has_member(row.tp, assigned)
        is_overlooked = not is_assigned and row.topic in topics_read
        has_consumer = is_assigned and described.kind != SHARE
        gap = gaps.get(row.tp, range(0)) if gaps else range(0)
        age_ms = _age_ms(row, unread, gap, now_ms)
        facts = PartitionStatus(
            row, unread, age_ms, is_recent, history, None, is_uncommitted, is_overlooked, gap, has_consumer
        )
        first = lookup.unread.get((row.tp, 0)) if is_uncommitted else None
        partitions.append(facts._replace(status=status_of(facts, is_assigned=is_assigned), first=first))
    unreadable = frozenset(row.tp[0] for row in rows if row.tp[0] in lookup.unreadable)
    return _in_total(described, partitions, unreadable)


def _age_ms(row: Progress, unread: Unread | None, gap: range, now_ms: int) -> int | None:
    if row.lag == 0:
        return 0
    if unread and unread.offset is None:
        return None if gap else 0  # the age of deleted records is unknown
    # Clocks differ a little, but a timestamp far in the future says nothing about the record's age.
    if unread is None or not 0 <= unread.timestamp <= now_ms + 1000 * BEHIND_SECONDS:
        return None
    return max(now_ms - unread.timestamp, 0)


def _in_total(
    described: Description, partitions: list[PartitionStatus], unreadable: frozenset[str]
) -> GroupStatus:
    status = min((each.status for each in partitions), key=_RANKS.__getitem__, default=None)
    if status is Status.OK and any(each.is_unchecked for each in partitions):
        status = None
    # Old offsets in another topic must not inflate the time lag of a group whose members are behind.
    ignored = Status.INACTIVE if status in (Status.STUCK, Status.BEHIND) else ""
    age_ms = max(
        (each.age_ms for each in partitions if each.age_ms is not None and each.status != ignored),
        default=None,
    )
    ageless = [
        each
        for each in partitions
        if each.age_ms is None and (each.progress.committed is not None or each.is_uncommitted)
    ]
    is_old = age_ms is not None and age_ms >= 1000 * BEHIND_SECONDS
    return GroupStatus(
        described,
        partitions,
        known_lag(each.lag for each in partitions),
        count_unknown(each.progress for each in partitions),
        age_ms if is_old or not ageless else None,
        status is Status.OK and not is_old and all(each.is_recent for each in ageless),
        status,
        unreadable,
    )
