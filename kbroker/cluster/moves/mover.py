"""`Mover`: runs the rounds of the `Policy` on the controller, and proposes their commands."""

from __future__ import annotations

from math import inf
from typing import Any

from kbroker.cluster import features
from kbroker.cluster.decision import Decision, Proposer
from kbroker.cluster.log import ReplicatedLog
from kbroker.cluster.moves.policy import Policy
from kbroker.cluster.moves.room import Usage
from kbroker.cluster.moves.usage import Collected, UsageExchange
from kbroker.cluster.peers import Peers
from kbroker.cluster.state import Change
from kbroker.config.options import ResourceType
from kbroker.cooperative import Job, Queue, Work
from kbroker.observe import logs
from kbroker.seams import Clock, Timer

logger = logs.get_logger("cluster")

# A round follows a change of the state after this time. After a longer round the pause is as long as that round was.
PAUSE_SECONDS_MIN = 0.2
# Time between two rounds without such a change, while there is work or a broker is absent.
PAUSE_SECONDS_MAX = 5.0


class Mover:
    """Has no timer and sends nothing while all brokers serve and nothing is asked for."""

    def __init__(
        self,
        log: ReplicatedLog,
        peers: Peers,
        usage: UsageExchange,
        policy: Policy,
        clock: Clock,
        queue: Queue,
    ) -> None:
        self._log = log
        self._peers = peers
        self._usage = usage
        self.policy = policy
        self._clock = clock
        self._proposer = Proposer(log)
        self._queue = queue
        self._is_running = False
        self._is_current = False  # no command of an earlier round or controller can still be applied
        self._is_active = False  # the last round found work
        self._is_stale = False  # the state has changed since the last round began
        self._began_at: float | None = None  # of the round under way
        self._rested_at = -inf  # the next round begins no earlier
        self._timer: Timer | None = None
        self._timer_at = inf

    def start(self) -> None:
        """Begin to plan."""
        self._is_running = True
        self.look_again()

    def stop(self) -> None:
        """Plan no more."""
        self._is_running = False

    def collect_usage(self, done: Collected) -> None:
        """Call `done` with the disks of the brokers that serve."""
        self._usage.collect(self._log.state.unfenced, done)

    # -- when to plan

    def state_changed(self, change: Change) -> None:
        """Plan again if the change may bear on moves."""
        self.policy.absences.forget_returned()
        if (
            self._is_active
            or change.brokers_changed
            or change.intents_changed
            or any(kind == ResourceType.BROKER for kind, _ in change.configs_changed)  # a cordon
            or any(
                (view := topic.partitions[index]).is_moved_by_plan or view.is_crowded
                for topic, index in change.partitions_changed
            )
        ):
            self.look_again()

    def look_again(self) -> None:
        """Begin a round soon."""
        self._is_stale = True
        self._begin_in(PAUSE_SECONDS_MIN)

    def _begin_in(self, seconds: float) -> None:
        at = max(self._clock.monotonic() + seconds, self._rested_at)
        if self._is_running and self._began_at is None and at < self._timer_at:
            if self._timer is not None:
                self._timer.cancel()
            self._timer, self._timer_at = self._clock.call_at(at, self._begin), at

    # -- one round

    @property
    def _may_move(self) -> bool:
        return self._is_running and self._log.state.feature_level >= features.MOVES

    def _begin(self) -> None:
        self._timer, self._timer_at = None, inf
        if self._may_move:
            self._began_at, self._is_stale = self._clock.monotonic(), False
            self._start(self._survey())

    def _start(self, work: Work[None]) -> None:
        Job(work, self._queue, self._work_ended, expected=(Exception,)).start()

    def _survey(self) -> Work[None]:
        policy, now = self.policy, self._clock.monotonic()
        yield from policy.survey(now)
        self._is_active = policy.has_work(now)
        # A voter stays registered until its vote has passed on.
        if removal := policy.finished_removal({*self._peers.connected, *self._peers.voters}, now):
            self._carry_out([removal])
        elif not (self._is_active and self._is_running):
            self._end()
        elif self._is_current:
            self.collect_usage(lambda usage: self._start(self._decide(usage)))
        else:
            self._log.barrier(self._caught_up)

    def _caught_up(self, result: Any, error: BaseException | None) -> None:
        self._is_current, self._is_stale = error is None, True
        self._end()

    def _decide(self, usage: dict[int, Usage]) -> Work[None]:
        self._carry_out((yield from self.policy.decide(usage, self._clock.monotonic())))

    def _carry_out(self, decisions: list[Decision]) -> None:
        # An older broker may have registered while the plan was made.
        for decision in decisions if self._may_move else ():
            if decision.command is not None:
                return self._proposer.carry_out(decision, self._carried_out)
            decision.tell()
        return self._end()

    def _carried_out(self, is_applied: bool) -> None:
        self._is_current &= is_applied
        self._is_stale = True
        self._end()

    def _work_ended(self, error: BaseException | None) -> None:
        if error is not None:
            logger.exception("planning of moves broke", error)
            self._end()

    def _end(self) -> None:
        now = self._clock.monotonic()
        if self._began_at is not None:
            self._rested_at, self._began_at = now + min(now - self._began_at, PAUSE_SECONDS_MAX), None
        if self._is_stale:
            self._begin_in(PAUSE_SECONDS_MIN)
        elif self._is_active or self.policy.absences or self._log.state.intents.leaving:
            self._begin_in(PAUSE_SECONDS_MAX)
