"""`Target`: the planner of a group whose assignment the broker computes. Knows no member's state and no assignor.

The group epoch rises with each change that needs a new target. A `Plan` for that epoch is computed in slices while the
group goes on changing, and is then installed. A kind of group supplies the assignor, its input, and the record types.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable, Mapping, Sequence
from functools import partial
from typing import Generic, NamedTuple

from kbroker.cooperative import Work
from kbroker.groups.changes import Changes
from kbroker.groups.records import Record
from kbroker.groups.target_records import A, StoredTarget, TargetRecords
from kbroker.groups.topic_catalog import TopicCatalog

# Partitions by topic id. No set is empty, and an assignment is never changed in place.
Assignment = Mapping[bytes, frozenset[int]]
NOTHING: Assignment = {}

# A member whose group awaits a new target asks again this long after it can be computed.
TARGET_MARGIN_MS = 50

# Items that encoding a member's record counts for, beside its size.
_RECORD_ITEMS = 4


class Subscriber(NamedTuple):
    """A member as an assignor sees it."""

    member_id: str
    instance_id: str | None
    topics: frozenset[bytes]  # ids of subscribed topics that exist
    previous: Assignment  # its part of the last target, which may name deleted topics


# From the members and the partition counts by topic id to each member's assignment, in slices.
Assignor = Callable[[Sequence[Subscriber], Mapping[bytes, int]], Work[dict[str, Assignment]]]


class Plan(NamedTuple, Generic[A]):
    """One computation of a target, from the state at its beginning."""

    epoch: int
    previous: Mapping[str, A]  # by member id
    record_of: Callable[[str, A], Record]  # of a member's part

    def outcome(self, assignments: Mapping[str, A]) -> Work[Planned[A]]:
        """Compare an assignor's result with the previous target, and encode what has changed."""
        planned = Planned(self, {}, {})
        for member_id, part in assignments.items():
            size = 0
            if part != self.previous.get(member_id):
                planned.changed[member_id] = part
                _, value = planned.records[member_id] = self.record_of(member_id, part)
                size = len(value or b"")
            yield _RECORD_ITEMS + size // 20
        return planned


class Planned(NamedTuple, Generic[A]):
    """Event: a target is computed. Names the members whose part of it has changed."""

    plan: Plan[A]
    changed: dict[str, A]
    records: dict[str, Record]
    too_large: Sequence[str] = ()  # members whose records would fit no batch: the target is not installed


class Target(Generic[A]):
    """A group's epochs, its subscribed topics, the assignment that its members move towards, and the plan under way."""

    __slots__ = (
        "_changes",
        "_group_id",
        "_plan",
        "_records",
        "_seen_version",
        "_subscribers",
        "_topics",
        "assigned_ms",
        "assignments",
        "epoch",
        "group_epoch",
        "metadata_hash",
    )

    def __init__(
        self,
        group_id: str,
        stored: StoredTarget[A],
        records: TargetRecords[A],
        topics: TopicCatalog,
        changes: Changes,
    ) -> None:
        self.group_epoch = max(stored.group_epoch, stored.epoch)
        self.metadata_hash = stored.metadata_hash  # of the subscribed topics at the group epoch
        self.epoch = stored.epoch
        self.assigned_ms = stored.assigned_ms  # wall clock, also of `postpone`; 0: never
        self.assignments = stored.assignments  # by member id
        self._group_id = group_id
        self._records = records
        self._topics = topics
        self._changes = changes
        self._plan: Plan[A] | None = None
        self._subscribers: dict[str, int] = {}  # by topic name; no count is 0
        self._seen_version = -1  # of the catalog, when the hash was compared last

    @property
    def is_outdated(self) -> bool:
        """Whether the group epoch is ahead of the target."""
        return self.group_epoch > self.epoch

    def subscribed(self) -> frozenset[str]:
        """Return the names of all subscribed topics."""
        return frozenset(self._subscribers)

    def resubscribe(self, before: Iterable[str], after: Iterable[str]) -> None:
        """Count the change of one subscription."""
        counts = self._subscribers
        for name in after:
            counts[name] = count = counts.get(name, 0) + 1
            if count == 1:
                self._seen_version = -1
        for name in before:
            counts[name] = count = counts.get(name, 0) - 1
            if not count:
                del counts[name]
                self._seen_version = -1

    def follow_topics(self) -> bool:
        """Take the present hash of the subscribed topics. Tell whether it has changed: then the epoch must rise."""
        if self._seen_version == self._topics.version:
            return False
        self._seen_version = self._topics.version
        before, self.metadata_hash = self.metadata_hash, self._topics.hash_of(self._subscribers)
        return before != self.metadata_hash

    def advance(self, *, changed: bool, is_empty: bool) -> bool:
        """Raise the group epoch if the members have `changed`, or the subscribed topics have. Tell whether it rose."""
        changed = self.follow_topics() or changed
        self.group_epoch += changed
        if changed and is_empty:  # KAFKA-20442: a group without members has its target, which is empty
            self.abandon()
            self.epoch = self.group_epoch
            self._changes.save(self._records.epoch(self._group_id, self.epoch, self.assigned_ms))
        return changed

    # -- members

    def drop(self, member_id: str) -> None:
        """Remove a member's part, and all of its records."""
        self.assignments.pop(member_id, None)
        self._changes.save(*self._records.member_tombstones(self._group_id, member_id))

    def give(self, member_id: str, part: A) -> None:
        """Give the part of a static member to its successor. The plan under way knows the old id, and is abandoned."""
        self.assignments[member_id] = part
        self._changes.save(self._records.part(self._group_id, member_id, part))
        self.abandon()

    # -- plans

    def wait_ms(self, now_ms: int, interval_ms: int) -> int:
        """Return the time until the next target may be computed. A clock that was set back delays nothing."""
        passed_ms = now_ms - self.assigned_ms
        return interval_ms - passed_ms if 0 <= passed_ms < interval_ms else 0

    def postpone(self, now_ms: int) -> None:
        """Let the next target wait for a whole interval from now on."""
        self.assigned_ms = now_ms

    def plan(self, now_ms: int, interval_ms: int) -> Plan[A] | None:
        """Begin a plan if the target is outdated, none is under way, and the last target is old enough."""
        if not self.is_outdated or self._plan is not None or self.wait_ms(now_ms, interval_ms):
            return None
        self._plan = Plan(
            self.group_epoch, dict(self.assignments), partial(self._records.part, self._group_id)
        )
        return self._plan

    def abandon(self) -> None:
        """Forget the plan under way: its outcome will not count."""
        self._plan = None

    def finish(self, plan: Plan[A]) -> bool:
        """End a plan. Tell whether its outcome counts."""
        if plan is not self._plan:
            return False
        self._plan = None
        return True

    def install(self, planned: Planned[A], members: Container[str], now_ms: int) -> None:
        """Take and save the target of a finished plan, without the members that have left meanwhile."""
        self.epoch, self.assigned_ms = planned.plan.epoch, now_ms
        for member_id, part in planned.changed.items():
            if member_id in members:
                self.assignments[member_id] = part
                self._changes.save(planned.records[member_id])
        self._changes.save(self._records.epoch(self._group_id, self.epoch, now_ms))

    def all_records(self) -> list[Record]:
        """Return the records of the whole target."""
        parts = [self._records.part(self._group_id, *each) for each in self.assignments.items()]
        return [*parts, self._records.epoch(self._group_id, self.epoch, self.assigned_ms)]
