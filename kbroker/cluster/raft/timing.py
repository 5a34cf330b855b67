"""Raft's time-outs, and `RaftTime`, the time by which they are measured."""

from __future__ import annotations

from collections.abc import Callable

from kbroker.seams import Clock

HEARTBEAT_SECONDS = 0.25
# A voter that has heard its leader within this time helps nobody to replace it.
LEASE_SECONDS = 1.0
# Silence of a connected leader after which a voter asks for pre-votes; up to half as much is added at random.
ELECTION_SECONDS = 1.25
# A leader that no majority has answered for this time steps down.
QUORUM_SECONDS = 2.5
# The longest time between two steps of the log. A longer one means that this process stood still.
TICK_SECONDS = 0.5
# A write of the journal that takes longer has stalled. Records that a broker admits delay it for a fraction of this.
STALL_SECONDS = 2.0
# The most that a slow disk adds to a time-out.
SLACK_SECONDS_MAX = 20.0


class RaftTime:
    """A clock that leaves out the time in which the process stood still.

    After a pause or a long callback the peers' messages wait unread in the sockets: the silence was not theirs.
    """

    def __init__(self, clock: Clock, write_seconds: Callable[[], float]) -> None:
        self._clock = clock
        self._write_seconds = write_seconds
        self._read_at = clock.monotonic()
        self._now = 0.0

    def now(self) -> float:
        """Return the seconds since the start."""
        real = self._clock.monotonic()
        self._now += min(real - self._read_at, TICK_SECONDS)
        self._read_at = real
        return self._now

    def real(self) -> float:
        """Return the monotonic time, pauses included."""
        return self._clock.monotonic()

    def slack(self) -> float:
        """Return the seconds to add to a time-out: a request and its answer each wait for up to two writes."""
        return min(4 * self._write_seconds(), SLACK_SECONDS_MAX)
