"""`OldPeers`: keeps this version from running next to brokers that are too old for a rolling upgrade.

This version has no fallbacks for brokers below `OLDEST_ROLLING_LEVEL`. The handshake between brokers contains no
version, so only a registration shows a broker's level. An old registration alone proves nothing, because it is stored
until its broker registers again, also when all brokers are stopped and upgraded together. A broker is known to be old
only if the connected process has the incarnation id of that registration.

Whichever side starts later gives way:

- A starting broker of this version stops before it registers. It has not opened a partition or changed the cluster
  state by then, so every version of the same feature level can open its data directory.
- A controller of this version disconnects an old broker that tries to register. The entry never reaches the metadata
  log, so a replay still accepts every stored registration.

A registered broker never stops for this. If an old controller admits an old broker, it only logs an error.
"""

from __future__ import annotations

from typing import Final

from kbroker import __version__
from kbroker.cluster import commands as c
from kbroker.cluster import features
from kbroker.cluster.raft.forming import brokers
from kbroker.cluster.raft.log import RaftLog
from kbroker.cluster.state import Change
from kbroker.errors import StartError
from kbroker.model import NO_BROKER, BrokerId
from kbroker.node import waiting
from kbroker.node.asking import Asking
from kbroker.observe import logs
from kbroker.peers.admission import Kind
from kbroker.peers.links import Links
from kbroker.peers.messages import Refusal
from kbroker.seams import Clock

logger = logs.get_logger("cluster")

# The last version that can run next to brokers of every earlier version.
BRIDGE_VERSION: Final = "0.24.1"
# How long startup tries to connect to the brokers with old registrations. One that takes longer counts as stopped.
CONNECT_SECONDS: Final = 2.0

_TOO_OLD: Final = f"a version before {features.OLDEST_ROLLING_VERSION}"
_PAGE: Final = "docs/upgrading.md#upgrading-from-a-version-before-023"


class OldPeers:
    """Detects the running brokers that are too old. Call `check` after catching up, and `watch` after it has passed."""

    def __init__(self, log: RaftLog, links: Links, asking: Asking, clock: Clock) -> None:
        self._log = log
        self._links = links
        self._asking = asking
        self._clock = clock
        self._reported: list[BrokerId] = []
        log.screen_forwarded(self._admits)

    async def check(self) -> None:
        """Raise StartError if an old broker is running."""
        if not self._registered():
            return
        self._log.on_leader(self._asking.wake)
        # If all brokers start at once, none has registered yet. The controller's registration then decides the matter,
        # because it either is old itself, or refuses the brokers that are.
        await self._asking.for_as_long_as_it_takes(
            lambda: bool(self._running()) or self._knows_controller(),
            lambda: f"the controller has not registered yet: {self._log.waiting_for()}",
        )
        # Brokers normally connect only to the voters, and some of those connections may not be open yet.
        self._links.look_for(self._registered())
        await waiting.until(self._clock, lambda: self._links.has_asked_all, CONNECT_SECONDS)
        if running := self._running():
            raise StartError(
                f"{_TOO_OLD} is running on {brokers(running)}, and a rolling upgrade to {__version__} needs "
                f"{features.OLDEST_ROLLING_VERSION} or later. Either upgrade all brokers to {BRIDGE_VERSION} first, "
                "one at a time and beginning with this one, or stop all brokers and then start them with "
                f"{__version__}. Keep the data directories in both cases, and do not start this broker's former "
                f"version again ({_PAGE})"
            )

    def watch(self) -> None:
        """Log an error whenever a connected old broker registers from now on."""
        self._log.on_change(self._changed)

    def _changed(self, change: Change) -> None:
        if change.brokers_changed:
            before, self._reported = self._reported, self._running()
            for broker in sorted(set(self._reported) - set(before)):
                logger.error(
                    "broker is too old for this cluster",
                    broker=broker,
                    why=f"it runs {_TOO_OLD}",
                    cure=f"stop it, and start it with {__version__} ({_PAGE})",
                )

    def _admits(self, sender: int, command: c.Command) -> bool:
        """Tell whether a forwarded command may be appended to the metadata log. Disconnect an old sender."""
        if not isinstance(command, c.RegisterBroker) or command.broker != sender:
            return True
        if command.feature_level >= features.OLDEST_ROLLING_LEVEL:
            return True
        why = (
            f"broker {sender} runs {_TOO_OLD}, which cannot join broker {self._links.node_id} ({__version__})"
        )
        cure = f"start broker {sender} with {__version__}, on the same data directory ({_PAGE})"
        self._links.refuse(BrokerId(sender), Refusal(Kind.VERSION, why, cure))
        # Append an entry that the old broker will not have. Otherwise it could win the next election, and register itself.
        self._log.barrier(lambda result, error: None)
        return False

    def _registered(self) -> list[BrokerId]:
        """Return the other brokers whose stored registration is old."""
        return [
            BrokerId(id)
            for id, broker in self._log.state.brokers.items()
            if id != self._links.node_id and broker.feature_level < features.OLDEST_ROLLING_LEVEL
        ]

    def _running(self) -> list[BrokerId]:
        """Return the brokers whose old registration belongs to a process that is connected now."""
        stored = self._log.state.brokers
        return [id for id in self._registered() if stored[id].incarnation == self._links.incarnation_of(id)]

    def _knows_controller(self) -> bool:
        """Tell whether the controller is this broker, or another broker that has no old registration."""
        return self._log.leader != NO_BROKER and self._log.leader not in self._registered()
