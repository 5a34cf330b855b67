"""`NetworkAcls`: brings the ACLs for networks that an earlier version stored into full effect, and names the permissions.

Such a version matched none of them. Their denials hold on each upgraded broker at once. Their permissions hold only from
the feature level on, when no broker that ignores a denial can serve any more.
"""

from __future__ import annotations

from kbroker.cluster.features import NETWORK_ACLS
from kbroker.cluster.state import Change
from kbroker.errors import ErrorCode, KafkaError
from kbroker.node import waiting
from kbroker.observe import logs
from kbroker.seams import Timer
from kbroker.security.acl_hosts import network_of
from kbroker.security.acls import Acl, Permission
from kbroker.server.services import Services

logger = logs.get_logger("security")

# Permissions that get a log line each. One more line counts the others.
NAMED_MAX = 100
# Longest wait of the start for the level. Without it, the permissions begin while clients are served.
START_SECONDS = 5.0
RETRY_SECONDS = 1.0  # without a majority


class NetworkAcls:
    """Begins to use the feature level as soon as all brokers know it and an ACL names a network."""

    def __init__(self, services: Services) -> None:
        self._services = services
        self._state = services.cluster.state
        self._waits = False  # the level is not in use, and this broker would begin to use it
        self._timer: Timer | None = None
        self._requiring = False

    async def start(self) -> None:
        """Look at the stored ACLs, now and after each change. Call it once the broker has registered."""
        services = self._services
        if not services.settings.authorizer_class_name or services.gate.is_in_use(NETWORK_ACLS):
            return
        self._waits = True
        services.cluster.on_change(self._changed)
        self._require()
        await waiting.until(services.clock, lambda: not self._requiring, START_SECONDS)
        if self._waits:
            self._name_permissions("stored permission for a network will let clients in after the upgrade")

    def stop(self) -> None:
        """Propose nothing more."""
        self._waits = False
        if self._timer is not None:
            self._timer.cancel()

    def _changed(self, change: Change) -> None:
        if not self._waits:
            return
        if self._services.gate.is_in_use(NETWORK_ACLS):
            self.stop()
            self._name_permissions("stored permission for a network lets clients in from now on")
        elif change.brokers_changed or any(network_of(acl.host) for acl in change.acls_added):
            self._require_in(0.0)  # not while a command is applied

    def _require_in(self, seconds: float) -> None:
        if self._waits and self._timer is None:
            clock = self._services.clock
            self._timer = clock.call_at(clock.monotonic() + seconds, self._require)

    def _require(self) -> None:
        self._timer = None
        if not self._requiring and self._state.feature_level >= NETWORK_ACLS and self._stored():
            self._requiring = True
            self._services.gate.require(NETWORK_ACLS, self._required)

    def _required(self, error: KafkaError | None) -> None:
        self._requiring = False
        if error is not None and error.code is not ErrorCode.UNSUPPORTED_VERSION:
            self._require_in(RETRY_SECONDS)

    def _stored(self) -> list[Acl]:
        return [acl for acl in self._state.acls if network_of(acl.host)]

    def _name_permissions(self, event: str) -> None:
        permissions = [acl for acl in self._stored() if acl.permission == Permission.ALLOW]
        for acl in permissions[:NAMED_MAX]:
            cure = "if that is not wanted: kbroker acl remove USER --host NETWORK"
            logger.warning(event, **acl.in_words(), cure=cure)
        if len(permissions) > NAMED_MAX:
            logger.warning(event, more=len(permissions) - NAMED_MAX, cure="kbroker acl list shows them all")
