"""The epochs and the target assignment of a group whose partitions the broker assigns, and the input of an assignor.

The group epoch rises with each change that needs a new target. The target has the epoch for which it was computed.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import NamedTuple

from kbroker.cooperative import Work
from kbroker.groups.topic_catalog import TopicCatalog

# Partitions by topic id. No set is empty, and an assignment is never changed in place.
Assignment = Mapping[bytes, frozenset[int]]
NOTHING: Assignment = {}

FIRST_EPOCH = 1  # of a new group, so that its first member gets 2, as in Kafka


class Subscriber(NamedTuple):
    """A member as an assignor sees it."""

    member_id: str
    instance_id: str | None
    topics: frozenset[bytes]  # ids of subscribed topics that exist
    previous: Assignment  # its part of the last target, which may name deleted topics


# From the members and the partition counts by topic id to each member's assignment, in slices.
Assignor = Callable[[Sequence[Subscriber], Mapping[bytes, int]], Work[dict[str, Assignment]]]


class Target:
    """A group's epochs, its subscribed topics, and the assignment that its members move towards."""

    __slots__ = (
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
        topics: TopicCatalog,
        *,
        group_epoch: int = FIRST_EPOCH,
        metadata_hash: int = 0,
        epoch: int = FIRST_EPOCH,
        assigned_ms: int = 0,
        assignments: dict[str, Assignment] | None = None,
    ) -> None:
        self.group_epoch = max(group_epoch, epoch)
        self.metadata_hash = metadata_hash  # of the subscribed topics at the group epoch
        self.epoch = epoch
        self.assigned_ms = assigned_ms  # wall clock, also of `postpone`; 0: never
        self.assignments = assignments or {}  # by member id
        self._topics = topics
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

    def advance(self, *, changed: bool) -> bool:
        """Raise the group epoch if the members have `changed`, or the subscribed topics have. Tell whether it rose."""
        if self._seen_version != self._topics.version:
            self._seen_version = self._topics.version
            before, self.metadata_hash = self.metadata_hash, self._topics.hash_of(self._subscribers)
            changed = changed or before != self.metadata_hash
        self.group_epoch += changed
        return changed

    def wait_ms(self, now_ms: int, interval_ms: int) -> int:
        """Return the time until the next target may be computed. A clock that was set back delays nothing."""
        passed_ms = now_ms - self.assigned_ms
        return interval_ms - passed_ms if 0 <= passed_ms < interval_ms else 0

    def postpone(self, now_ms: int) -> None:
        """Let the next target wait for a whole interval from now on."""
        self.assigned_ms = now_ms

    def install(self, epoch: int, changed: Mapping[str, Assignment], now_ms: int) -> None:
        """Take the assignments that differ in the target for `epoch`."""
        self.epoch, self.assigned_ms = epoch, now_ms
        self.assignments.update(changed)
