"""`DelayMeter`: measures the time that this broker loses to its disk, to process pauses and to its network.

The controller decides whether a broker is too slow. Heartbeats carry the measurements, so a new controller has them at
once.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from math import inf

import msgspec

from kbroker.cluster.peers import Channel, Peers
from kbroker.model import BrokerId
from kbroker.seams import Clock
from kbroker.storage.pacing.admission import Admission

WINDOW_SECONDS = 30.0
# A flush, a timer or a round trip counts as late after this time, which matches TCP's retransmission timeout.
LATE_SECONDS = 0.2
# The most that one stall adds to a broker's delays, so that only repeated stalls mark the broker as slow.
STALL_SECONDS_MAX = 3.0
PROBE_SECONDS = 0.5
PROBED_PEERS_MAX = 3

_PING, _PONG = b"\x00", b"\x01"


class Delays(msgspec.Struct, frozen=True, array_like=True):
    """The seconds that a broker lost to its disk, to process pauses and to its network in the last WINDOW_SECONDS."""

    disk: float = 0.0
    pauses: float = 0.0
    network: float = 0.0
    # Whether the broker is replicating a backlog, which loads its disk and its network.
    catching_up: bool = False
    # The throughput of the broker's recent flushes. It is 0 if unknown.
    disk_bytes_per_second: float = 0.0
    # Whether writers are waiting for the disk, in which case `disk_bytes_per_second` is the disk's limit.
    is_saturated: bool = False

    @property
    def worst(self) -> float:
        """The largest of the three delays, in seconds."""
        return max(self.disk, self.pauses, self.network)


class _Window:
    """The stalls with one cause (disk, pauses or network) during the last WINDOW_SECONDS."""

    def __init__(self) -> None:
        self._stalls: deque[tuple[float, float]] = deque()  # the end time and duration of each stall

    def add(self, now: float, seconds: float) -> None:
        self._expire(now)
        self._stalls.append((now, min(seconds, STALL_SECONDS_MAX)))

    def seconds(self, now: float) -> float:
        self._expire(now)
        return min(sum(seconds for _, seconds in self._stalls), WINDOW_SECONDS)

    def _expire(self, now: float) -> None:
        while self._stalls and self._stalls[0][0] <= now - WINDOW_SECONDS:
            self._stalls.popleft()


@dataclass(slots=True)
class _Path:
    """The state of the pings to one peer. Only one ping is in flight at a time."""

    late: _Window = field(default_factory=_Window)
    sent_at: float = -inf
    responded_at: float = -inf
    is_waiting: bool = False


class DelayMeter:
    """Measures this broker's delays, and sends and answers pings on the PROBES channel."""

    def __init__(
        self,
        peers: Peers,
        clock: Clock,
        admission: Admission,
        *,
        flush_exceeds: Callable[[float], bool],  # returns whether a flush has run for the given seconds
        catching_up: Callable[[float], bool],  # returns whether the broker is catching up at the given time
    ) -> None:
        self._peers = peers
        self._clock = clock
        self._admission = admission
        self._flush_exceeds = flush_exceeds
        self._catching_up = catching_up
        self._is_catching_up = True
        self._ticked_at = inf
        self._disk, self._pauses = _Window(), _Window()
        self._paths: dict[BrokerId, _Path] = {}
        peers.on_message(Channel.PROBES, self._received)
        peers.on_disconnected(self._disconnected)

    def delays(self) -> Delays:
        """Return the current delays.

        The network delay is the lowest delay to any peer, because a single slow link may be that peer's fault.
        """
        now = self._clock.monotonic()
        paths = [each for each in self._paths.values() if each.responded_at > now - WINDOW_SECONDS]
        network = min((each.late.seconds(now) for each in paths), default=0.0)
        disk, pauses = self._disk.seconds(now), self._pauses.seconds(now)
        speed, is_saturated = self._admission.bytes_per_second, self._admission.is_saturated
        return Delays(disk, pauses, network, self._is_catching_up, speed, is_saturated)

    def tick(self, interval_seconds: float) -> None:
        """Sample the delays.

        `interval_seconds` is the intended time since the last call, and a late call counts as a pause.
        """
        now = self._clock.monotonic()
        late, self._ticked_at = now - self._ticked_at - interval_seconds, now
        if late >= LATE_SECONDS:
            self._pauses.add(now, late)
        elif self._is_disk_late(now):
            self._disk.add(now, interval_seconds)
        was_catching_up, self._is_catching_up = self._is_catching_up, self._catching_up(now)
        if was_catching_up and not self._is_catching_up:
            self._disk = _Window()
            for path in self._paths.values():
                path.late = _Window()
        self._probe(now)

    def _is_disk_late(self, now: float) -> bool:
        """Return whether a flush is late or writers are waiting for the disk.

        A single stall stops counting once it has lasted for STALL_SECONDS_MAX.
        """
        has_advanced = now - self._admission.flush_ended_at < STALL_SECONDS_MAX
        if self._flush_exceeds(STALL_SECONDS_MAX):
            return has_advanced
        return self._flush_exceeds(LATE_SECONDS) or (self._admission.is_full and has_advanced)

    def _probe(self, now: float) -> None:
        for peer in sorted(self._peers.connected)[:PROBED_PEERS_MAX]:
            path = self._paths.get(peer) or self._paths.setdefault(peer, _Path())
            if not path.is_waiting and now >= path.sent_at + PROBE_SECONDS:
                path.sent_at, path.is_waiting = now, self._peers.send(peer, Channel.PROBES, _PING)

    def _received(self, sender: BrokerId, payload: bytes) -> None:
        if payload == _PING:
            self._peers.send(sender, Channel.PROBES, _PONG)
        elif (path := self._paths.get(sender)) is not None and path.is_waiting:
            now = self._clock.monotonic()
            path.responded_at, path.is_waiting = now, False
            # Pings are sent only every PROBE_SECONDS, so one late ping counts as a delay for at least that whole
            # interval.
            if now - path.sent_at >= LATE_SECONDS:
                path.late.add(now, max(now - path.sent_at, PROBE_SECONDS))

    def _disconnected(self, peer: BrokerId) -> None:
        if peer in self._paths:
            self._paths[peer].is_waiting = False
