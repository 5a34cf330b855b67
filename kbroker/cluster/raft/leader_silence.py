"""`LeaderSilence`: the time for which no earlier leader can have been confirmed, as an election shows it (rule F6). Pure.

A controller's leases count from its last Append that a majority has taken. That majority shares a voter with the one
that elects the successor, so every lease is at least as old as the shortest silence among the votes.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple


class Predecessor(NamedTuple):
    """The last leader that a new one has followed."""

    broker: int
    silence_seconds: float  # at least


class LeaderSilence:
    """The last Append that this broker has taken, and the last that its voters have. `now` may leave out pauses."""

    def __init__(self, now: Callable[[], float]) -> None:
        self._now = now
        self._leader: int | None = None  # None: this broker may have confirmed a leader just now
        self._heard_at = 0.0
        self._any_heard_at = 0.0  # by this broker or by one that has voted for it

    @property
    def own_seconds(self) -> float:
        """The time for which this broker has neither followed a leader nor led. 0 if that is unknown."""
        return 0.0 if self._leader is None else self._now() - self._heard_at

    def heard(self, leader: int) -> None:
        """Note a leader's Append."""
        self._leader = leader
        self._heard_at = self._any_heard_at = self._now()

    def voted(self, silence_seconds: float) -> None:
        """Note the silence that a vote for this broker names."""
        self._any_heard_at = max(self._any_heard_at, self._now() - silence_seconds)

    def elected(self) -> Predecessor | None:
        """Return the predecessor, if it is known. From now on this broker confirms itself."""
        leader, self._leader = self._leader, None
        return None if leader is None else Predecessor(leader, self._now() - self._any_heard_at)

    def forget(self) -> None:
        """Drop the last Append: a snapshot may bring voters who have never known its leader."""
        self._leader = None
