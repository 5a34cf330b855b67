"""`Divergence`: finds out that a broker's committed entries are not the cluster's, and can never be. Knows no timers.

Voters that were put back to old copies can elect a controller with former voters, and commit entries of their own. Raft
never takes a committed entry back, so these brokers cannot follow the cluster's leader any more. The cluster's own members
see the same conflict from the other side. They keep a majority, and that tells the two sides apart.
"""

from __future__ import annotations

from collections.abc import Iterable

from kbroker.cluster.voters import Voters
from kbroker.errors import ProtocolError

# A broker ends only when the conflict has lasted so long: the peers on its side learn meanwhile that it does not vote.
LASTING_SECONDS = 3.0


class Conflict(ProtocolError):
    """A leader's log cannot be that of this broker. `holders` have the leader's."""

    def __init__(self, why: str, holders: Iterable[int]) -> None:
        super().__init__(f"{why}: voters were restored from old copies of their data directories")
        self.holders = frozenset(holders)


class Divergence:
    """The conflicts since this broker has last applied an entry."""

    def __init__(self) -> None:
        self._since: float | None = None
        self._holders: set[int] = set()  # of the other log
        self._learners: set[int] = set()

    def clear(self) -> None:
        """Note that this broker's log has gone on."""
        self._since = None
        self._holders.clear()
        self._learners.clear()

    def note(self, conflict: Conflict, learners: Iterable[int], voters: Voters, now: float) -> bool:
        """Count a conflict. Return whether the voters that are left to this log can never elect a controller."""
        self._since = now if self._since is None else self._since
        self._holders |= conflict.holders
        self._learners.update(learners)
        left = voters.without(*self._holders, *self._learners)
        return now - self._since >= LASTING_SECONDS and not voters.is_majority(left)

    @property
    def holders(self) -> frozenset[int]:
        """The brokers that are known to have the other log."""
        return frozenset(self._holders)
