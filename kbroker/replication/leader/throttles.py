"""`Throttles`: the rates that bound what a leader sends to one follower outside the in-sync set."""

from __future__ import annotations

from typing import Final

from kbroker.replication.context import ReplicationContext
from kbroker.replication.frames import RECORDS, THROTTLED_RECORDS
from kbroker.replication.leader.role import Feed
from kbroker.replication.throttle import PORTION_BYTES_MAX, Throttle, names

# A move gets as many records beyond its throttle as producers add, so that it ends at any rate. It gets them in portions
# of this size, and so is ahead of the throttle by one portion at most.
KEEP_UP_BYTES: Final = 256 << 10


class Throttles:
    """Gives a feed its allowance before a read, and is charged after it."""

    def __init__(self, context: ReplicationContext) -> None:
        self._context = context
        self._follower_portion = 0
        self._rates: list[Throttle] = []  # of this broker, that bound the last allowance
        self._by_follower = False  # the follower's own throttle bounds it too

    def grant(self, portion: int) -> None:
        """Take the bytes that the follower's own throttle allows in the next answer."""
        self._follower_portion = portion

    def allowance(self, feed: Feed) -> int:
        """Return the bytes of a partition that may be sent now; none if not positive."""
        context, leading, follower = self._context, feed.leading, feed.position.broker
        config, index = leading.partition.config, leading.partition.tp.partition
        self._by_follower = names(config.follower_replication_throttled_replicas, index, follower)
        allowed = self._follower_portion if self._by_follower else PORTION_BYTES_MAX
        self._rates = rates = []
        if names(config.leader_replication_throttled_replicas, index, leading.partition.leader):
            rates.append(context.leader_throttle)
        is_repaired = follower in leading.in_sync.view.condition.repairs
        # Only old records of a repair are throttled, and only while no producer waits for it.
        if is_repaired and feed.next_offset < leading.epoch_start and leading.shortage is None:
            rates.append(context.repair_throttle)
        if feed.is_move and feed.loses_ground:
            allowed = min(allowed, KEEP_UP_BYTES)
        elif feed.is_move:
            rates.append(context.move_throttle)
        return min([allowed, *(rate.portion(context.clock.monotonic()) for rate in rates)])

    def charge(self, feed: Feed, size: int, offset: int) -> int:
        """Count the bytes up to `offset` that were read for the last allowance. Return the kind of their PART."""
        for rate in self._rates if size else ():
            rate.take(size, self._context.clock.monotonic())
            if rate is self._context.move_throttle:
                feed.gain_ground(offset)
        self._follower_portion -= size if self._by_follower else 0
        return THROTTLED_RECORDS if self._by_follower else RECORDS
