"""`Fencing`: decides which brokers are fenced.

Pure: heartbeats and the time come in, commands go out. Heartbeats stay in its memory; only their consequences are logged.
"""

from __future__ import annotations

from collections.abc import Mapping

from kbroker.cluster import commands as c
from kbroker.cluster.decision import Decision
from kbroker.cluster.sessions import Sessions
from kbroker.cluster.state import Broker, ClusterState

# The share of its session that a former controller may have used up. In the rest it can reach its successor.
EARLIER_SILENCE_SHARE_MAX = 2 / 3


class Fencing:
    """The sessions of all brokers. A new controller gives each a full session, except its silent predecessor."""

    def __init__(self, state: ClusterState, sessions: Sessions, *, tick_seconds: float, now: float) -> None:
        self._state = state
        self._sessions = sessions
        self._older_leases_end = sessions.older_leases_end(now)
        self._tick_seconds = tick_seconds
        self._ticked_at = now
        self._silence: dict[int, float] = {}  # seconds since the last heartbeat, by broker epoch
        self._ready: set[int] = set()  # broker epochs whose last heartbeat asked to serve
        self._behind: set[int] = (
            set()
        )  # broker epochs whose last heartbeat said that they cannot apply the log

    def count_earlier_silence(self, broker_id: int, seconds: float) -> None:
        """Count the time before the election in which the former controller could renew no lease (rule F6)."""
        if (broker := self._state.brokers.get(broker_id)) is None:
            return
        session = self._sessions.silence_seconds_max(broker)
        # A longer time without a leader was an outage of the majority, whose links return one by one.
        if seconds < session:
            seconds += self._tick_seconds  # cancels the tick that `_why_absent` allows after a heartbeat
            self._silence[broker.epoch] = min(seconds, EARLIER_SILENCE_SHARE_MAX * session)

    def heard(self, broker_id: int, epoch: int, *, ready: bool, current: bool = True) -> bool:
        """Take a heartbeat. Return whether it renews the broker's lease."""
        broker = self._state.brokers.get(broker_id)
        if broker is None or broker.epoch != epoch:
            return False
        if not current:
            self._behind.add(epoch)
            return False
        self._behind.discard(epoch)
        self._silence[epoch] = 0.0
        if ready:
            self._ready.add(epoch)
        return not broker.fenced and not self._sessions.unrecorded_ms(broker)

    def tick(self, now: float) -> None:
        """Count the time since the last tick as silence.

        A late tick counts as two at most: a controller that was paused or starved of CPU could not listen meanwhile.
        """
        listened = min(now - self._ticked_at, 2 * self._tick_seconds)
        self._ticked_at = now
        epochs = [broker.epoch for broker in self._state.brokers.values()]
        self._silence = {epoch: self._silence.get(epoch, 0.0) + listened for epoch in epochs}
        self._ready.intersection_update(epochs)
        self._behind.intersection_update(epochs)

    def decide(self, ended: Mapping[int, int]) -> Decision | None:
        """Return the next command, if one is due. `ended` has the epochs of brokers whose process is known to be gone."""
        for broker in self._state.brokers.values():
            why = self._why_absent(broker, ended)
            if why is not None and not broker.fenced:
                facts = {"broker": broker.id, "why": why}
                return Decision(c.FenceBroker(broker.id, broker.epoch), "broker fenced", facts, warning=True)
            if why is None and not broker.stopping and broker.epoch in self._ready:
                session_ms = self._sessions.unrecorded_ms(broker)
                if broker.fenced or session_ms:
                    command = c.UnfenceBroker(broker.id, broker.epoch, session_ms)
                    event = "broker is back" if broker.fenced else "session recorded"
                    return Decision(command, event, {"broker": broker.id})
        return None

    def _why_absent(self, broker: Broker, ended: Mapping[int, int]) -> str | None:
        if ended.get(broker.id) == broker.epoch:
            return "its process has exited"
        if self._ticked_at <= self._older_leases_end:
            return None
        seconds = self._sessions.silence_seconds_max(broker)
        # one tick more: the first after a heartbeat also counts time from before it
        if self._silence.get(broker.epoch, 0.0) > seconds + self._tick_seconds:
            if broker.epoch in self._behind:
                return "it cannot apply the metadata log. Check its disk"
            return f"no heartbeat for {seconds:g} s"
        return None
