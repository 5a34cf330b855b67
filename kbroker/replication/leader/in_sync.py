"""`InSyncSet`: a leader's record of its followers' progress, which determines commits and in-sync set changes.

Any member of the in-sync set may be elected, so a record is committed only when every member has flushed it. The set is
stored in the metadata log, and the leader can only propose changes. This module does no I/O and reads no clock. Rule
numbers refer to docs/internals/rules.md.

A follower passes through these stages. A *review* is the periodic check that calls `InSyncSet.review`.

1. Outside the set. The follower copies records, and commits do not wait for it.
2. Awaited. The follower has reached the previous review's target, so commits wait for it until the next review. Under
   steady load it would otherwise always be slightly behind. A follower that has caught up skips this stage.
3. Proposed. The follower has flushed up to the high watermark and up to the start of the leader epoch (rules 5a and
   5b), so the leader proposes a set that includes it.
4. Member. The leader proposes to remove a member that is fenced, that lags for `replica.lag.time.max.ms`, or that is
   slow, which means that it delays records that enough other members have flushed.

Invariants:

- Only flushed offsets count, both for followers and for the leader.
- At most one proposal is undecided. Until it is decided, commits wait for the members of both sets (rule 3).
- No proposal shrinks the set below `InSyncView.floor`, and nothing is committed while the set has fewer than
  `InSyncView.needed` members (rules 4a and 4b).
- An `InSyncSet` lasts for one leader epoch, so positions from an earlier epoch never count.
"""

from __future__ import annotations

from collections.abc import Container, Mapping
from math import inf
from typing import Final, NamedTuple
from uuid import UUID

from kbroker.cluster.condition import SOUND, Condition

NOTHING: Final = -1

# The interval between reviews of in-sync sets. Follower delays are counted in reviews instead of seconds, so that a
# stalled leader does not blame its followers.
REVIEW_SECONDS: Final = 0.1
# A follower that is under load gets this multiple of `kbroker.replica.slow.ms` before it is removed as slow, because
# the other replicas may be under the same load.
BUSY_TIMES: Final = 10


class InSyncView(NamedTuple):
    """The cluster state's view of a partition that this broker leads."""

    version: int
    replicas: tuple[int, ...]
    members: tuple[int, ...]  # the in-sync set
    serving: int  # the number of in-sync replicas that are not fenced
    majority: int
    # The smallest in-sync set that the leader may propose: a majority, or `min.insync.replicas` if that is lower.
    floor: int
    # The number of in-sync replicas that a commit needs: `floor`, or `min.insync.replicas` if that is higher.
    needed: int
    condition: Condition = SOUND
    moved_in: tuple[int, ...] = ()  # the replicas that an automatic move by the controller is adding


class Proposal(NamedTuple):
    """A proposed in-sync set. The controller accepts it only if the partition is still at `version` (rule 6)."""

    version: int
    members: tuple[int, ...]
    joining: tuple[tuple[int, int], ...]  # the id and broker epoch of each new member (rule 7b)


class Review(NamedTuple):
    """The broker-level facts that one periodic review of in-sync sets uses for all partitions."""

    now: float
    unfenced: Container[int]
    # The broker epoch of each unfenced follower that is connected to this leader, keyed by broker id.
    connected: Mapping[int, int]
    # Followers that were recently removed for being slow, and may not rejoin yet unless commits need them.
    barred: Container[int]
    # A follower that delays commits for this many reviews is removed from the in-sync set.
    slow_reviews: int
    # A follower that stays behind the leader for this many reviews is removed from the in-sync set.
    lag_reviews: int
    # Followers that get extra time before they are removed as slow, because they are under load or have just made
    # progress in some partition.
    busy: Container[int] = ()


class Position:
    """The leader's record of one follower's progress in one partition."""

    __slots__ = (
        "_lag_offset",
        "_near_at",
        "_near_offset",
        "_repeats",
        "_slow_offset",
        "admitted",
        "broker",
        "broker_epoch",
        "fetched_from",
        "flushed",
        "lag_reviews",
        "lags",
        "slow_reviews",
        "start",
    )

    def __init__(self, broker: int) -> None:
        self.broker = broker
        # The id of the follower's log directory, while compaction must keep tombstones until this follower has copied
        # them (rule 31e). None if compaction does not wait for this follower.
        self.admitted: UUID | None = None
        # The broker epoch of the follower's current fetch, or NOTHING if the leader has not accepted a fetch.
        self.broker_epoch = NOTHING
        self.flushed = 0
        # The offset at which the follower's last fetch began.
        self.fetched_from = NOTHING
        # The number of consecutive fetches that repeated `fetched_from`.
        self._repeats = 0
        # Whether the follower is unfenced and has lagged for replica.lag.time.max.ms.
        self.lags = False
        # The log start offset that the follower has saved to disk.
        self.start = 0
        # How long the follower has been behind, counted in periodic checks of the in-sync set. `lag_reviews` measures the
        # delay behind the leader's flushed offset, and `slow_reviews` the delay behind a majority of the replicas.
        self.lag_reviews = self.slow_reviews = 0
        self._lag_offset = self._slow_offset = 0
        # The offset that the follower had to reach to join the in-sync set, as saved by `advance_target`, and the time at
        # which it was saved.
        self._near_offset, self._near_at = (0, -inf)

    def report(self, broker_epoch: int, flushed: int, start: int) -> None:
        """Record a follower's progress report. Only flushed records count, not merely appended records (rule 1a)."""
        self.broker_epoch = broker_epoch
        self.flushed = flushed
        self.start = start
        self.lags = self.lags and flushed < self._lag_offset

    def admit(self, directory: UUID | None) -> None:
        """Make compaction keep tombstones until this follower has copied them, or stop that if `directory` is None.

        `directory` is the id of the follower's log directory.
        """
        self.admitted = directory

    def fetch_began(self, offset: int) -> bool:
        """Record a new fetch from `offset`, and return whether to check the leader's log for damage there.

        Repeated fetches from one offset may mean that the follower rejects a batch. To limit the checks, the result is
        True only on the 1st, 2nd, 4th, 8th... consecutive repeat.
        """
        self._repeats = self._repeats + 1 if offset == self.fetched_from else 0
        self.fetched_from = offset
        return self._repeats.bit_count() == 1

    def fetch_ended(self) -> None:
        """Record that the follower's fetch has ended. `flushed` stays valid, because those records remain on its disk."""
        self.broker_epoch = NOTHING

    def cut(self, end: int) -> None:
        """Limit the follower's position to `end`, the leader's log end after a failed write was rolled back."""
        self.flushed = min(self.flushed, end)

    def measure_delay(self, facts: Review, leader_flushed: int, majority_flushed: int) -> None:
        """Count one more in-sync set review in which the follower may be behind. Call this once per review.

        `lag_reviews` counts the reviews until the follower reaches a saved value of `leader_flushed`, and
        `slow_reviews` does the same for `majority_flushed`. When the follower reaches a saved value, that count is
        reset and the current value is saved.
        """
        self.lag_reviews += 1
        if self.flushed >= self._lag_offset:
            self._lag_offset, self.lag_reviews = leader_flushed, 0
        self.lags = self.lag_reviews >= facts.lag_reviews and self.broker in facts.unfenced
        self.slow_reviews += 1
        if self.flushed >= self._slow_offset:
            self._slow_offset, self.slow_reviews = majority_flushed, 0

    def advance_target(self, target: int, now: float) -> bool:
        """Return whether the follower has nearly caught up.

        `target` is the offset that the follower now needs to join the in-sync set, and is saved for the next call. The
        follower has nearly caught up if it has flushed up to the offset that the previous call saved, and that call was
        at most 3 * REVIEW_SECONDS ago.
        """
        near = self.flushed >= self._near_offset and now - self._near_at <= 3 * REVIEW_SECONDS
        self._near_offset, self._near_at = target, now
        return near


class InSyncSet:
    """A leader's knowledge of one partition's followers, for one leader epoch."""

    __slots__ = ("_awaited", "_leader", "counted", "epoch_start", "is_short", "positions", "proposal", "view")

    def __init__(
        self, leader: int, view: InSyncView, *, epoch_start: int, proposal: Proposal | None = None
    ) -> None:
        self._leader = leader
        self.epoch_start = epoch_start  # every record that an earlier leader committed is below this offset
        self.view = view
        # The in-sync set change that awaits the controller's decision. It is kept until the partition's version
        # changes.
        self.proposal = proposal
        self.positions: dict[int, Position] = {}
        self.counted: list[Position] = []  # the followers that the high watermark waits for
        self.is_short = False
        # Followers outside the in-sync set that have nearly caught up. Commits wait for them until the next review.
        self._awaited: tuple[int, ...] = ()
        self.update(view)

    def update(self, view: InSyncView) -> None:
        """Apply the partition's new cluster state, and discard any proposed in-sync set for an earlier version."""
        self.view = view
        # Nothing may be committed while the in-sync set is too small. Commits also wait while the cluster state lists a
        # replica as "unproven", which means that the replica left the set after a crash (rule 25b).
        self.is_short = len(view.members) < view.needed or bool(view.condition.unproven)
        if self.proposal is not None and self.proposal.version != view.version:
            self.proposal = None
        known = self.positions
        self.positions = {
            each: known.get(each) or Position(each) for each in view.replicas if each != self._leader
        }
        self._count()

    def _count(self) -> None:
        # Commits also wait for proposed members (rule 3). The controller may already have accepted the proposal, and
        # could elect a new member before this broker learns of that.
        proposed = () if self.proposal is None else self.proposal.members
        brokers = self.view.members + proposed + self._awaited
        self.counted = [each for each in self.positions.values() if each.broker in brokers]

    def committed(self, leader_flushed: int) -> int:
        """Return the offset up to which the high watermark may rise."""
        if self.is_short:  # too few reliable members to commit (rule 4b)
            return NOTHING
        lowest = leader_flushed
        # Wait for every in-sync replica, because any of them may be elected (rule 2).
        for position in self.counted:
            if position.flushed < lowest:
                lowest = position.flushed
        return lowest

    def start_for(self, follower: int, start: int) -> int:
        """Return the log start offset to send to `follower`, which is normally the leader's `start`.

        A damaged leader sends 0 to an undamaged follower, so that the intact copy deletes nothing.
        """
        condition = self.view.condition
        if condition is SOUND or not condition.is_damaged(self._leader) or condition.is_damaged(follower):
            return start
        return 0

    def cut(self, end: int) -> None:
        """Record that a failed write rolled the leader's log back to `end`."""
        self.epoch_start = min(self.epoch_start, end)
        for position in self.positions.values():
            position.cut(end)

    # -- Deciding when to expand or shrink the in-sync set

    @property
    def keeping_up(self) -> int:
        """The number of in-sync set members that are neither fenced nor lagging.

        Fenced and lagging members remain in the set when it is too small to shrink.
        """
        return self.view.serving - sum(each.lags for each in self.counted if each.broker in self.view.members)

    def needs_review(self, written: int) -> bool:
        """Return whether the in-sync set needs another review even if no follower reports progress.

        A review is needed while a follower is about to join. It is also needed while a member has not flushed up to the
        leader's `written` offset, if that lag could shrink the set or make acks=all requests fail.
        """
        if self._awaited:
            return True
        if all(each.flushed >= written for each in self.counted):
            return False
        return len(self.view.members) > self.view.floor or self.keeping_up >= self.view.needed

    def review(self, facts: Review, *, start: int, watermark: int, flushed: int) -> Proposal | None:
        """Return a proposal if the in-sync set should change and no earlier proposal is undecided.

        `start`, `watermark` and `flushed` are offsets of the leader's log.
        """
        view = self.view
        joining: tuple[tuple[int, int], ...] = ()
        self._awaited = ()
        proposal = None
        if self.proposal is None:
            if len(view.members) < len(view.replicas):
                joining = self._joining(facts, start, self._offset_to_join(watermark))
            members = self._staying(facts, [*view.members, *[broker for broker, _ in joining]], flushed)
            if members != view.members or (view.condition.unproven and view.serving >= view.floor):
                proposal = self.proposal = Proposal(view.version, members, joining)
        self._count()
        return proposal

    def _offset_to_join(self, watermark: int) -> int:
        # A follower must reach the high watermark (rule 5a). It must also reach the start of the leader epoch, because
        # a new leader's high watermark may be below records that are already committed (rule 5b).
        return max(watermark, self.epoch_start)

    def _joining(self, facts: Review, start: int, target: int) -> tuple[tuple[int, int], ...]:
        view = self.view
        joining = []
        for broker, position in self.positions.items():
            epoch = facts.connected.get(broker)
            if (
                epoch is None
                or broker in view.members
                or not view.condition.may_join(broker, self._leader)
                or (broker in facts.barred and view.serving >= view.needed)
            ):
                continue
            # If nothing is committed, a follower can join without having opened the partition.
            if not target:
                # Discard any offsets that the follower reported before its broker registered again, because they may
                # describe another disk (rule 7b).
                if position.broker_epoch != epoch:
                    position.report(NOTHING, 0, 0)
                joining.append((broker, epoch))
            # Ignore a position from an earlier broker epoch, because it may describe another disk (rule 7b).
            elif position.broker_epoch == epoch:
                if position.flushed >= target and position.start >= self.start_for(broker, start):
                    joining.append((broker, epoch))
                elif position.advance_target(target, facts.now):
                    # The follower has nearly caught up, but under steady load it would never reach the moving high
                    # watermark. So make the high watermark wait for this follower until the next check of the in-sync
                    # set.
                    self._awaited += (broker,)
        return tuple(joining)

    def _staying(self, facts: Review, members: list[int], flushed: int) -> tuple[int, ...]:
        view = self.view
        followers = [self.positions[each] for each in members if each in self.positions]
        enough = max(view.majority, view.needed)
        ends = sorted([flushed, *[min(each.flushed, flushed) for each in followers]], reverse=True)
        majority_flushed = ends[enough - 1] if len(ends) > enough else 0
        for position in sorted(followers, key=lambda each: (each.broker in facts.unfenced, each.flushed)):
            position.measure_delay(facts, flushed, majority_flushed)
            lost = position.broker not in facts.unfenced or position.lags
            patience = facts.slow_reviews * (BUSY_TIMES if position.broker in facts.busy else 1)
            slow = position.slow_reviews >= patience and len(members) > enough
            # Never shrink the in-sync set below its minimum size (rule 4a).
            if (lost or slow) and position.broker in view.members and len(members) > view.floor:
                members.remove(position.broker)
        return tuple(members)
