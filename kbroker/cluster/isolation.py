"""`Isolation`: notices that a broker is cut off from a majority that may go on without it.

Such a broker never learns of its own fencing. It would name itself as the leader, and hold its clients, for ever.
"""

from __future__ import annotations

from collections.abc import Callable

from kbroker.cluster.peers import Peers
from kbroker.model import BrokerId
from kbroker.observe import logs
from kbroker.seams import Clock

logger = logs.get_logger("cluster")

CHECK_SECONDS = 0.5
CHECKS_MIN = 3  # in a row: after a pause of its own, a broker needs a moment to renew its links and its lease


class Isolation:
    """Calls `on_change(True)` when the broker is cut off, and `on_change(False)` when that is over."""

    def __init__(
        self,
        peers: Peers,
        clock: Clock,
        *,
        leased: Callable[[], bool],
        others_have_controller: Callable[[], bool],
        has_ended: Callable[[BrokerId], bool],
        on_change: Callable[[bool], None],
    ) -> None:
        self._peers = peers
        self._clock = clock
        self._leased = leased
        self._others_have_controller = others_have_controller
        self._has_ended = has_ended
        self._on_change = on_change
        self._checks = 0
        self._timer = clock.call_at(clock.monotonic() + CHECK_SECONDS, self._check)

    def stop(self) -> None:
        """Check no more."""
        self._timer.cancel()

    def _check(self) -> None:
        self._timer = self._clock.call_at(self._clock.monotonic() + CHECK_SECONDS, self._check)
        before, self._checks = self._checks, self._checks + 1 if self._is_cut_off() else 0
        if self._checks == CHECKS_MIN:
            logger.warning(
                "cut off from the controller: clients are disconnected, so that they ask other brokers",
                cure="check this broker's disk, the other voters, and the network to them",
            )
            self._on_change(True)
        elif before >= CHECKS_MIN and not self._checks:
            logger.info("clients are served again")
            self._on_change(False)

    def _is_cut_off(self) -> bool:
        """Tell whether the lease is over while a majority may run out of sight. Without one, clients do best to stay."""
        if self._leased():
            return False
        if self._others_have_controller():
            return True
        peers = self._peers
        others = [voter for voter in peers.voters.without(peers.node_id) if not self._has_ended(voter)]
        return peers.voters.is_majority(others) and any(voter not in peers.connected for voter in others)
