"""`Departure`: a broker's reports to the controller on its way to a stop, and the advice that it gets.

A broker of a cluster reports all the time, so that its connection is open when the stop comes: the deletion of a
Kubernetes namespace may remove the brokers' names from DNS before it ends their pods.
"""

from __future__ import annotations

from functools import partial

from msgspec.structs import replace

from kbroker.bucket.methods import REPORT, Advice, Phase, Report, Step
from kbroker.cluster import features
from kbroker.cluster.log import ReplicatedLog
from kbroker.config import Settings
from kbroker.coordination.calls import Calls
from kbroker.model import BrokerId
from kbroker.observe.health import Health
from kbroker.seams import Clock, Timer

# The time between two reports, before the stop and during it.
SERVING_SECONDS, STOPPING_SECONDS = 0.5, 0.02


class Departure:
    """Reports from `start` until `stop`."""

    def __init__(
        self, *, settings: Settings, cluster: ReplicatedLog, calls: Calls, health: Health, clock: Clock
    ) -> None:
        self._settings = settings
        self._cluster = cluster
        self._calls = calls
        self._health = health
        self._clock = clock
        self._phase = Phase.SERVING
        self._timer: Timer | None = None
        self._asked: set[BrokerId] = set()  # whose answer has not come
        self.advice = Advice("no controller answers", Step.WAIT)

    @property
    def may_leave(self) -> bool:
        """Whether the backup needs this broker no longer."""
        return self.advice.step is Step.LEAVE

    @property
    def must_drop_clients(self) -> bool:
        """Whether the last round waits for `note_quiet`."""
        return self.advice.step is Step.DROP_CLIENTS

    def start(self) -> None:
        """Begin to report, unless the broker runs alone."""
        if self._settings.cluster is not None:
            self._report()

    def note_stopping(self) -> None:
        """Ask whether the broker may leave."""
        self._phase = Phase.STOPPING
        self._report()

    def note_quiet(self) -> None:
        """Tell that the broker acknowledges nothing more."""
        self._phase = Phase.QUIET
        self._report()

    def stop(self) -> None:
        """Send no further report."""
        if self._timer is not None:
            self._timer.cancel()

    def _report(self) -> None:
        self.stop()
        seconds = SERVING_SECONDS if self._phase is Phase.SERVING else STOPPING_SECONDS
        self._timer = self._clock.call_at(self._clock.monotonic() + seconds, self._report)
        brokers, leader = self._cluster.state.brokers, self._cluster.leader
        own, controller = brokers.get(self._settings.node_id), brokers.get(leader)
        if own is None or controller is None or leader in self._asked:
            return
        phase = max(self._phase, Phase.DRAINING) if self._health.is_draining else self._phase
        if controller.feature_level < features.POINTS_ON_DEMAND:
            return self._advised(leader, phase, Advice("the controller runs an earlier version"))
        self._asked.add(leader)
        self._calls.call(
            leader, REPORT, Report(own.id, own.epoch, phase), partial(self._advised, leader, phase)
        )

    def _advised(self, controller: BrokerId, phase: Phase, advice: Advice | None) -> None:
        self._asked.discard(controller)
        if advice is not None and phase >= Phase.STOPPING and not self.may_leave:
            # After the last point the controller may be gone, and no other need make one.
            self.advice = (
                replace(self.advice, step=Step.LEAVE) if self.advice.point and not advice.point else advice
            )
