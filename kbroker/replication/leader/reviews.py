"""`Reviews`: periodically checks the in-sync sets that may need to change, and proposes the changes in batches.

A review runs only while some partition needs one. A partition that was never opened has no records, so followers join
its in-sync set as soon as they connect, and no broker has to open it.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from functools import partial
from itertools import islice
from math import ceil
from typing import NamedTuple
from uuid import UUID

from kbroker.cluster.commands import AlterInSync, InSyncChange
from kbroker.cluster.condition import SOUND
from kbroker.cluster.log import ReplicatedLog
from kbroker.cluster.state import PartitionState, Topic
from kbroker.cooperative import PAUSE, Work, slices
from kbroker.observe import logs
from kbroker.replication.context import ReplicationContext
from kbroker.replication.leader.in_sync import REVIEW_SECONDS, InSyncSet, InSyncView, Proposal, Review
from kbroker.replication.leader.role import Leading, role_of
from kbroker.replication.leader.session import FollowerSession
from kbroker.replication.leader.slowdown import Slowdown
from kbroker.seams import Timer

logger = logs.get_logger("replication")

# A follower that was removed from in-sync sets for being slow may not rejoin for a time between these bounds. The time
# doubles if the follower is removed again within FORGIVEN_SECONDS.
BARRED_SECONDS_MIN = 1.0
BARRED_SECONDS_MAX = 8.0
FORGIVEN_SECONDS = 60.0
# The cost of checking one partition's in-sync set, as a multiple of a typical item's cost in `cooperative.slices`. A
# higher value means that fewer partitions are checked before yielding to the event loop.
REVIEW_WEIGHT = 3
# The most in-sync set changes in one command, because every broker applies a command without yielding. Further changes
# are sent after the command is decided.
CHANGES_MAX = 500

_Key = tuple[UUID, int]


class _Bar(NamedTuple):
    broker_epoch: int
    until: float
    seconds: float


class Reviews:
    """Runs one leader's periodic checks of its in-sync sets, and tracks the proposed changes until they are decided."""

    def __init__(
        self,
        context: ReplicationContext,
        log: ReplicatedLog,
        sessions: Mapping[int, FollowerSession],
        slowdown: Slowdown,
    ) -> None:
        self._context = context
        self._log = log
        self._sessions = sessions
        self._slowdown = slowdown
        self._open: dict[Leading, None] = {}
        self._unopened: dict[_Key, None] = {}
        self._undecided: dict[_Key, Proposal] = {}
        self._unsent: dict[_Key, Proposal] = {}
        # Each follower's latest ban from in-sync sets, even if it has expired.
        self._bars: dict[int, _Bar] = {}
        self._barred: list[int] = []
        self._timer: Timer | None = None  # set from the scheduling of a review until that review has ended
        self._stopped = False

    def stop(self) -> None:
        """Stop reviewing in-sync sets and proposing changes."""
        self._stopped = True
        if self._timer is not None:
            self._timer.cancel()

    def membership(self, topic: Topic, view: PartitionState) -> InSyncView:
        """Return a partition's in-sync set and its size limits, according to the cluster state."""
        state = self._context.state
        floor = state.in_sync_floor(topic.name, view)
        # Cap min.insync.replicas at the replication factor (KIP-966).
        wanted = min(state.min_insync_replicas(topic.name, view), len(view.replicas) - len(view.adding))
        serving = len(state.shown_isr(view))
        return InSyncView(
            view.version,
            view.replicas,
            view.isr,
            serving,
            view.majority,
            floor,
            max(floor, wanted),
            view.condition or SOUND,
            view.adding if view.is_moved_by_plan else (),
        )

    def new_set(self, topic: Topic, index: int, *, epoch_start: int) -> InSyncSet:
        """Create a partition's `InSyncSet`, including any undecided proposal from before it was opened (rule 3)."""
        view = self.membership(topic, topic.partitions[index])
        proposal = self._undecided.get((topic.id, index))
        return InSyncSet(self._context.node_id, view, epoch_start=epoch_start, proposal=proposal)

    # -- Scheduling partitions for the next check of in-sync sets

    def add(self, leading: Leading) -> None:
        """Include an open partition in the next review of in-sync sets."""
        self._open[leading] = None
        self._schedule()

    def add_if_incomplete(self, topic: Topic, index: int) -> None:
        """Schedule a review of a partition, open or not, if this broker leads it and a replica is out of sync."""
        view = topic.partitions[index]
        if view.leader == self._context.node_id and len(view.isr) < len(view.replicas):
            partition = self._context.replicas.if_open(topic.name, index)
            if partition is None:
                self._unopened[topic.id, index] = None
                self._schedule()
            elif (leading := role_of(partition)) is not None:
                leading.ask_for_review()

    def add_all_incomplete(self) -> None:
        """Schedule a review of every incomplete in-sync set. Call this when a follower may have become able to join."""
        self._context.queue.add(self._add_incomplete())

    def _add_incomplete(self) -> Work[None]:
        state = self._context.state
        for name in list(state.topics):
            index = 0
            while (topic := state.topics.get(name)) is not None and index < len(topic.partitions):
                self.add_if_incomplete(topic, index)
                index += 1
                yield 1

    def _schedule(self) -> None:
        if self._timer is None and not self._stopped:
            clock = self._context.clock
            self._timer = clock.call_at(clock.monotonic() + REVIEW_SECONDS, self._review)

    # -- Running one check of the in-sync sets

    def _review(self) -> None:
        self._context.queue.add(self._review_in_steps())

    def _review_in_steps(self) -> Work[None]:
        try:
            self._lift_bars()
            quiet = {each.broker: each.count_review() for each in self._registered_sessions()}
            leaving: Counter[int] = Counter()
            waiting: list[Leading | _Key] = [*self._open, *self._unopened]
            self._open, self._unopened = {}, {}
            for number, some in enumerate(slices(waiting, REVIEW_WEIGHT)):
                if number:
                    yield PAUSE
                if self._stopped:
                    return
                facts = self._facts(quiet)
                for each in some:
                    if not isinstance(each, Leading):
                        self._review_unopened(each, facts)
                    elif each.partition.leading is each:
                        self._review_open(each, facts, leaving)
            for broker, count in leaving.items():
                self._bar(broker, count, self._context.clock.monotonic())
            self._send()
        finally:
            self._timer = None
        if self._open or self._unopened or self._barred or self._unsent:
            self._schedule()

    def _registered_sessions(self) -> list[FollowerSession]:
        unfenced = self._context.state.unfenced
        return [each for each in self._sessions.values() if each.broker in unfenced and each.is_registered]

    def _facts(self, quiet: Mapping[int, int]) -> Review:
        """Return the broker states and limits that one review of in-sync sets applies to all partitions.

        `quiet` maps each follower to the number of reviews since its last progress.
        """
        context = self._context
        slow_reviews = _reviews_in(context.settings.kbroker_replica_slow_ms)
        return Review(
            context.clock.monotonic(),
            context.state.unfenced,
            {each.broker: each.broker_epoch for each in self._registered_sessions()},
            self._barred,
            slow_reviews=slow_reviews,
            busy=self._busy_followers(quiet, slow_reviews),
            lag_reviews=_reviews_in(context.settings.replica_lag_time_max_ms),
        )

    def _busy_followers(self, quiet: Mapping[int, int], slow_reviews: int) -> list[int]:
        """Return the followers that get extra time before removal, because they are under load or are making progress."""
        admission = self._context.replicas.directory.admission
        # If the leader's disk is saturated, the followers' disks may be too. A follower with a saturated disk reports its
        # progress only about twice a second, so give all followers extra time.
        if admission.is_saturated:
            return list(quiet)
        catching_up = self._slowdown.saturated_followers
        # Give a follower the time that two of the leader's own flushes take, because the follower may have to finish its
        # current flush before it can flush the new records.
        flush_reviews = int(2 * admission.flush_seconds / REVIEW_SECONDS)

        def is_busy(broker: int, reviews: int) -> bool:
            # A follower that is catching up on a saturated disk gets no extra time for its flushes, because every
            # commit would wait behind its backlog.
            if broker in catching_up:
                return reviews <= slow_reviews
            return bool(catching_up) or reviews <= slow_reviews + flush_reviews

        return [broker for broker, reviews in quiet.items() if is_busy(broker, reviews)]

    def _review_open(self, leading: Leading, facts: Review, leaving: Counter[int]) -> None:
        partition, in_sync = leading.partition, leading.in_sync
        log, view = partition.log, in_sync.view
        if partition.high_watermark < log.flushed or view.serving < len(view.replicas):
            counted = in_sync.counted
            proposal = in_sync.review(
                facts, start=log.start, watermark=partition.high_watermark, flushed=log.flushed
            )
            if proposal is not None:
                self._add_proposal((partition.topic_id, partition.tp.partition), proposal)
                leaving.update(
                    each for each in view.members if each not in proposal.members and each in facts.unfenced
                )
            if in_sync.counted != counted:
                partition.log_moved()
        leading.reviewed(facts.now)

    def _review_unopened(self, key: _Key, facts: Review) -> None:
        context, (topic_id, index) = self._context, key
        topic = context.state.topics_by_id.get(topic_id)
        if topic is None or topic.partitions[index].leader != context.node_id:
            return
        if context.replicas.if_open(topic.name, index) is None:
            proposal = self.new_set(topic, index, epoch_start=0).review(
                facts, start=0, watermark=0, flushed=0
            )
            if proposal is not None:
                self._add_proposal(key, proposal)

    # -- Keeping slow followers out of the in-sync sets for a while

    def _lift_bars(self) -> None:
        before, now = self._barred, self._context.clock.monotonic()
        self._barred = [broker for broker in before if self._is_barred(broker, now)]
        if self._barred != before:
            self.add_all_incomplete()

    def _is_barred(self, broker: int, now: float) -> bool:
        bar, registered = self._bars[broker], self._context.state.brokers.get(broker)
        return now < bar.until and registered is not None and registered.epoch == bar.broker_epoch

    def _bar(self, broker: int, partitions: int, now: float) -> None:
        if broker in self._barred or broker not in self._context.state.brokers:
            return
        last = self._bars.get(broker)
        seconds = BARRED_SECONDS_MIN
        if last is not None and now < last.until + FORGIVEN_SECONDS:
            seconds = min(2 * last.seconds, BARRED_SECONDS_MAX)
        self._bars[broker] = _Bar(self._context.state.brokers[broker].epoch, now + seconds, seconds)
        self._barred.append(broker)
        logger.warning(
            "slow follower leaves in-sync sets until it has caught up",
            follower=broker,
            partitions=partitions,
            cure="if this repeats, check its disk, CPU and network, or raise kbroker.replica.slow.ms",
        )

    # -- Proposing in-sync set changes to the controller

    def _add_proposal(self, key: _Key, proposal: Proposal) -> None:
        """Queue a proposed in-sync set, and record it as undecided before it is sent (rule 3).

        The partition may be opened while the review yields, and its commits must then wait for the proposed members.
        """
        self._unsent[key] = self._undecided[key] = proposal

    def _send(self) -> None:
        self._undecided |= self._unsent
        proposals = dict(islice(self._unsent.items(), CHANGES_MAX))
        for key in proposals:
            del self._unsent[key]
        if proposals:
            changes = [
                InSyncChange(*key, each.version, each.members, each.joining)
                for key, each in proposals.items()
            ]
            self._log.propose(AlterInSync(self._context.node_id, changes), partial(self._ended, proposals))

    def _ended(self, proposals: dict[_Key, Proposal], result: object, error: BaseException | None) -> None:
        """Handle the outcome of an AlterInSync command, and resend the proposals that are still undecided.

        An undecided proposal cannot be dropped, because commits wait for its members until the partition's version
        changes (rule 21).
        """
        if error is None and not self._stopped:
            self._send()
        joined: Counter[int] = Counter()
        for key, proposal in proposals.items():
            view = self._context.replicas.view_of(key[0].bytes, key[1])
            if view is not None and view.version == proposal.version:
                self._unsent[key] = proposal
                self._schedule()
            elif self._undecided.get(key) is proposal:
                del self._undecided[key]
                joined.update(
                    broker for broker, _ in proposal.joining if view is not None and broker in view.isr
                )
        for broker, count in joined.items():
            logger.info("follower joined in-sync sets", follower=broker, partitions=count)


def _reviews_in(ms: int) -> int:
    return max(1, ceil(ms / (1000 * REVIEW_SECONDS)))
