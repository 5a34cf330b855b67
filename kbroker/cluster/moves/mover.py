"""`Mover`: runs the rounds of the `Policy` on the controller, and proposes their commands. Every broker has one."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from math import inf
from typing import Any

from kbroker.cluster import features
from kbroker.cluster.controller import Decision
from kbroker.cluster.log import ReplicatedLog
from kbroker.cluster.moves.layout import Usage
from kbroker.cluster.moves.policy import Elections, Policy
from kbroker.cluster.moves.usage import Collected, UsageExchange
from kbroker.cluster.peers import Peers
from kbroker.cluster.state import Change
from kbroker.config import Settings
from kbroker.cooperative import RoundRobin, Work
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
        *,
        settings: Settings,
        clock: Clock,
        elections: Elections,
    ) -> None:
        self._log = log
        self._peers = peers
        self._settings = settings
        self._clock = clock
        self._elections = elections
        self._work = RoundRobin(clock, self._broken)
        self._usage: UsageExchange | None = None  # None before the start and after the stop
        self.policy: Policy | None = None  # while this broker is the controller
        self._is_current = False  # no command of an earlier round or controller can still be applied
        self._is_active = False  # the last round found work
        self._is_stale = False  # the state has changed since the last round began
        self._began_at: float | None = None  # of the round under way
        self._rested_at = -inf  # the next round begins no earlier
        self._timer: Timer | None = None
        self._timer_at = inf

    def start(self, measure: Callable[[], Work[Usage | None]]) -> None:
        """Answer the controller with `measure`, and plan whenever this broker is the controller."""
        self._usage = UsageExchange(self._peers, self._clock, self._work, measure)
        self._log.on_change(self._changed)
        self._peers.on_disconnected(lambda peer: self._look_again())
        self.leader_changed()

    def stop(self) -> None:
        """Plan no more."""
        self._usage = self.policy = None

    def leader_changed(self) -> None:
        """Begin or cease to plan."""
        self.policy, self._is_current = None, False
        if self._usage is not None and self._log.leader == self._peers.node_id:
            self.policy = Policy(self._log.state, self._settings, self._elections)
            self._look_again()

    def collect_usage(self, done: Collected) -> None:
        """Call `done` with the disks of the brokers that serve."""
        if self._usage is None:
            return done({})
        return self._usage.collect(self._log.state.unfenced, done)

    # -- when to plan

    def _changed(self, change: Change) -> None:
        if self.policy is None:
            return
        self.policy.absences.forget_returned()
        if (
            self._is_active
            or change.brokers_changed
            or change.intents_changed
            or any(topic.partitions[index].is_moved_by_plan for topic, index in change.partitions_changed)
        ):
            self._look_again()

    def _look_again(self) -> None:
        self._is_stale = True
        self._begin_in(PAUSE_SECONDS_MIN)

    def _begin_in(self, seconds: float) -> None:
        at = max(self._clock.monotonic() + seconds, self._rested_at)
        if self.policy is not None and self._began_at is None and at < self._timer_at:
            if self._timer is not None:
                self._timer.cancel()
            self._timer, self._timer_at = self._clock.call_at(at, self._begin), at

    # -- one round

    def _begin(self) -> None:
        self._timer, self._timer_at = None, inf
        if self.policy is not None and self._log.state.feature_level >= features.MOVES:
            self._began_at, self._is_stale = self._clock.monotonic(), False
            self._work.add_last(self._survey(self.policy))

    def _survey(self, policy: Policy) -> Work[None]:
        now = self._clock.monotonic()
        yield from policy.survey(now)
        self._is_active = policy.has_work(now)
        if removal := policy.finished_removal(self._peers.connected, now):
            self._carry_out(policy, [removal])
        elif not self._is_active or policy is not self.policy:
            self._end()
        elif self._is_current:
            self.collect_usage(lambda usage: self._work.add_last(self._decide(policy, usage)))
        else:
            self._log.barrier(partial(self._caught_up, policy))

    def _caught_up(self, policy: Policy, result: Any, error: BaseException | None) -> None:
        self._is_current, self._is_stale = error is None and policy is self.policy, True
        self._end()

    def _decide(self, policy: Policy, usage: dict[int, Usage]) -> Work[None]:
        self._carry_out(policy, (yield from policy.decide(usage, self._clock.monotonic())))

    def _carry_out(self, policy: Policy, decisions: list[Decision]) -> None:
        # An older broker may have registered while the plan was made.
        is_current = policy is self.policy and self._log.state.feature_level >= features.MOVES
        for decision in decisions if is_current else ():
            if decision.command is not None:
                return self._log.propose_as_leader(decision.command, partial(self._decided, decision))
            logger.warning(decision.event, **decision.facts)
        return self._end()

    def _decided(self, decision: Decision, result: Any, error: BaseException | None) -> None:
        if error is not None:
            self._is_current = False
        elif result is not False:
            logger.info(decision.event, **decision.facts)
        self._is_stale = True
        self._end()

    def _broken(self, error: Exception) -> None:
        logger.exception("planning of moves broke", error)
        self._end()

    def _end(self) -> None:
        now = self._clock.monotonic()
        if self._began_at is not None:
            self._rested_at, self._began_at = now + min(now - self._began_at, PAUSE_SECONDS_MAX), None
        if self._is_stale:
            self._begin_in(PAUSE_SECONDS_MIN)
        elif self.policy is not None and (
            self._is_active or self.policy.absences or self._log.state.intents.leaving
        ):
            self._begin_in(PAUSE_SECONDS_MAX)
