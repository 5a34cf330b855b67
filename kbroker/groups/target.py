"""`Target`: the target assignment of a group whose assignment the broker computes.

The group epoch is bumped by each change that needs a new target assignment. The assignment for that epoch is computed in
steps while the group continues to change, and is then installed. A `Plan` stands for one such computation. Each kind of
group supplies the assignor, its input, and the record types.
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

# While a group waits for a new target assignment, its members are told to send their next heartbeat this long after the
# assignment can be computed.
TARGET_MARGIN_MS = 50

# The fixed cost of encoding a member's record, in the scheduler's work items. The record's size adds to this cost.
_RECORD_ITEMS = 4


class Subscriber(NamedTuple):
    """A member as an assignor sees it."""

    member_id: str
    instance_id: str | None
    # Ids of subscribed topics that exist.
    topics: frozenset[bytes]
    # The member's previous target assignment, which may include deleted topics.
    previous: Assignment


# Computes each member's assignment from the members and the partition counts by topic id, yielding in between.
Assignor = Callable[[Sequence[Subscriber], Mapping[bytes, int]], Work[dict[str, Assignment]]]


class Plan(NamedTuple, Generic[A]):
    """One computation of a target assignment, based on the group's state when the computation began."""

    epoch: int
    previous: Mapping[str, A]  # the previous target assignment of each member id
    record_of: Callable[[str, A], Record]  # encodes a member's target assignment

    def outcome(self, assignments: Mapping[str, A]) -> Work[Planned[A]]:
        """Compare an assignor's result with the previous target assignment, and encode the members' changed assignments."""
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
    """Event: a target assignment has been computed. `changed` has only the members whose assignment changed."""

    plan: Plan[A]
    changed: dict[str, A]
    records: dict[str, Record]
    # The members whose records do not fit in a batch. If there are any, the target assignment is not installed.
    too_large: Sequence[str] = ()


class Target(Generic[A]):
    """A group's epochs, subscribed topics and target assignment, and the computation of the next assignment."""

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
        "emptied_ms",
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
        # The hash of the subscribed topics' metadata at the current group epoch.
        self.metadata_hash = stored.metadata_hash
        self.epoch = stored.epoch
        # The wall-clock time of the last assignment or `postpone` call, or 0 if there was none.
        self.assigned_ms = stored.assigned_ms
        # The wall-clock time at which the group became empty, if it has no members. It is stored as the time of the empty
        # target assignment. Kafka and versions before 0.25 stored the time of the last assignment there, which is earlier.
        self.emptied_ms = stored.assigned_ms
        self.assignments = stored.assignments  # the target assignment of each member id
        self._group_id = group_id
        self._records = records
        self._topics = topics
        self._changes = changes
        self._plan: Plan[A] | None = None
        # The number of subscribers by topic name. Topics without subscribers have no entry.
        self._subscribers: dict[str, int] = {}
        # The `TopicCatalog.version` at which `metadata_hash` was last computed.
        self._seen_version = -1

    @property
    def is_outdated(self) -> bool:
        """Whether the group epoch is ahead of the assignment epoch, so that a new assignment is needed."""
        return self.group_epoch > self.epoch

    def subscribed(self) -> frozenset[str]:
        """Return the names of all subscribed topics."""
        return frozenset(self._subscribers)

    def resubscribe(self, before: Iterable[str], after: Iterable[str]) -> None:
        """Update the subscriber counts for a member whose topics change from `before` to `after`."""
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
        """Update the hash of the subscribed topics, and return whether it changed. A change requires a new group epoch."""
        if self._seen_version == self._topics.version:
            return False
        self._seen_version = self._topics.version
        before, self.metadata_hash = self.metadata_hash, self._topics.hash_of(self._subscribers)
        return before != self.metadata_hash

    def advance(self, now_ms: int, *, changed: bool, is_empty: bool) -> bool:
        """Bump the group epoch if the members have `changed` or the subscribed topics have.

        Return whether it was bumped.
        """
        changed = self.follow_topics() or changed
        self.group_epoch += changed
        # An empty group needs no computation, so advance its assignment epoch immediately (KAFKA-20442).
        if changed and is_empty:
            self.abandon()
            self.epoch, self.emptied_ms = self.group_epoch, now_ms
            self._changes.save(self._records.epoch(self._group_id, self.epoch, now_ms))
        return changed

    # -- The target assignments of individual members

    def drop(self, member_id: str) -> None:
        """Remove a member's target assignment, and queue tombstones for all of its records."""
        self.assignments.pop(member_id, None)
        self._changes.save(*self._records.member_tombstones(self._group_id, member_id))

    def give(self, member_id: str, part: A) -> None:
        """Give a static member's target assignment to its successor `member_id`.

        Any running computation is abandoned, because it uses the old member id.
        """
        self.assignments[member_id] = part
        self._changes.save(self._records.part(self._group_id, member_id, part))
        self.abandon()

    # -- Computing a new target assignment

    def wait_ms(self, now_ms: int, interval_ms: int) -> int:
        """Return the time until the next assignment may be computed.

        Return 0 if the wall clock was set back to before the last assignment.
        """
        passed_ms = now_ms - self.assigned_ms
        return interval_ms - passed_ms if 0 <= passed_ms < interval_ms else 0

    def postpone(self, now_ms: int) -> None:
        """Delay the next assignment by a full assignment interval from `now_ms`."""
        self.assigned_ms = now_ms

    def plan(self, now_ms: int, interval_ms: int) -> Plan[A] | None:
        """Begin a computation of the target assignment, and return its `Plan`.

        Return None if the assignment is up to date, another computation is running, or `interval_ms` has not passed yet.
        """
        if not self.is_outdated or self._plan is not None or self.wait_ms(now_ms, interval_ms):
            return None
        self._plan = Plan(
            self.group_epoch, dict(self.assignments), partial(self._records.part, self._group_id)
        )
        return self._plan

    def abandon(self) -> None:
        """Abandon the running computation of a target assignment, so that its result is ignored."""
        self._plan = None

    def finish(self, plan: Plan[A]) -> bool:
        """Mark a computation as finished. Return False if it was abandoned and its result must be ignored."""
        if plan is not self._plan:
            return False
        self._plan = None
        return True

    def install(self, planned: Planned[A], members: Container[str], now_ms: int) -> None:
        """Apply and save a computed target assignment, skipping the members that have left meanwhile."""
        self.epoch, self.assigned_ms = planned.plan.epoch, now_ms
        for member_id, part in planned.changed.items():
            if member_id in members:
                self.assignments[member_id] = part
                self._changes.save(planned.records[member_id])
        self._changes.save(self._records.epoch(self._group_id, self.epoch, now_ms))

    def all_records(self) -> list[Record]:
        """Return the records of every member's target assignment and of the assignment epoch."""
        parts = [self._records.part(self._group_id, *each) for each in self.assignments.items()]
        return [*parts, self._records.epoch(self._group_id, self.epoch, self.assigned_ms)]
