"""`Authorizer` holds a broker's ACLs and audit log. `ApiAccess` applies them to one connection's requests of one API."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable
from sys import getsizeof
from typing import Any

from kbroker.cluster.features import NETWORK_ACLS
from kbroker.cluster.state import ClusterState
from kbroker.config import Settings
from kbroker.errors import ErrorCode
from kbroker.protocol.messages import APIS as NAMES
from kbroker.seams import Clock
from kbroker.security.acl_index import AclIndex
from kbroker.security.acls import CLUSTER_NAME, Acl, Operation, Resource
from kbroker.security.audit import AuditLog, writer_of
from kbroker.server.authorization.guards import guarded
from kbroker.server.authorization.options import super_users_of, warn_of_open_links
from kbroker.server.call import Caller
from kbroker.server.needs import DENIAL_CODES, Needs

# The memory for all connections' caches of allowed names, about 60,000 names. Above it, all the caches are cleared.
REMEMBERED_BYTES_MAX = 8 << 20
_ENTRY_BYTES = 64  # the overhead of one entry in a set

Names = set[str | bytes]

# The maximum number of keys that `ApiAccess.is_first_change` remembers. At the limit it forgets all keys, so a change that
# is normally audited once per connection may be audited again.
CHANGED_KEYS_MAX = 50_000


class Authorizer:
    """The authorization of one broker's clients. If only an audit log is configured, everything is allowed."""

    def __init__(self, settings: Settings, state: ClusterState, clock: Clock) -> None:
        self._enforces = bool(settings.authorizer_class_name)
        if self._enforces:
            warn_of_open_links(settings)
        self._state = state
        self.index = AclIndex(
            super_users_of(settings) if self._enforces else (),
            open_by_default=settings.allow_everyone_if_no_acl_found or not self._enforces,
        )
        self.audit = AuditLog(
            writer_of(settings.kbroker_audit_log or "stderr"), node_id=settings.node_id, clock=clock
        )
        self.denials: Counter[tuple[str, ...]] = Counter({(each.name.lower(),): 0 for each in DENIAL_CODES})
        self._remembered: list[Names] = []  # the non-empty name caches of all `ApiAccess` objects
        self._remembered_bytes = 0

    def follow(self, added: Iterable[Acl], removed: Iterable[Acl]) -> None:
        """Apply a change of the ACLs, or of the feature level that enables ALLOW ACLs whose host is a network.

        DENY ACLs for a network apply at every feature level. The change affects the next permission check, even in a
        request that is in progress.
        """
        if self._enforces:
            self.index.let_networks_allow(self._state.level_in_use >= NETWORK_ACLS)
            for acl in removed:
                self.index.remove(acl)
            for acl in added:
                self.index.add(acl)
            self._forget()

    def guard(self, handler: Callable[..., Any], needs: Needs) -> Callable[..., Any]:
        """Wrap a handler to check request-level permissions before it runs, and to audit its changes afterwards."""
        return guarded(handler, needs)

    def access(self, caller: Caller, api_key: int, needs: Needs) -> ApiAccess:
        """Return the object that authorizes one connection's requests of one API."""
        return ApiAccess(self, caller, NAMES[api_key][1], needs)

    def name_of(self, key: str | bytes) -> str | None:
        """Resolve a topic id to its name, or to None if it is unknown. Return a string unchanged."""
        if isinstance(key, str):
            return key
        topic = self._state.topics_by_wire_id.get(key)
        return None if topic is None else topic.name

    def remember(self, names: Names, key: str | bytes) -> None:
        """Add `key` to a cache of allowed names, and register the cache so that it is cleared when the ACLs change."""
        if self._remembered_bytes > REMEMBERED_BYTES_MAX:
            self._forget()
        if not names:
            self._remembered.append(names)
            self._remembered_bytes += getsizeof(names)
        names.add(key)
        self._remembered_bytes += getsizeof(key) + _ENTRY_BYTES

    def _forget(self) -> None:
        for names in self._remembered:
            names.clear()
        self._remembered.clear()
        self._remembered_bytes = 0


class ApiAccess:
    """The permission checks for one connection's requests of one API. Implements `Access`."""

    __slots__ = ("_api", "_authorizer", "_caller", "_changed", "_needs", "groups", "principal", "topics")

    def __init__(self, authorizer: Authorizer, caller: Caller, api: str, needs: Needs) -> None:
        self._authorizer = authorizer
        self._caller = caller
        self._api = api
        self._needs = needs
        self.principal = caller.principal
        self.topics: Names = set()
        self.groups: Names = set()
        self._changed: set[object] | None = None

    def allows(self, resource: Resource, key: str | bytes, report: bool, remember: bool = True) -> bool:
        """Return whether the API's operation is allowed on the resource `key`, which is a name or a topic id.

        Return True for an unknown topic id, because the handler rejects it. With `report`, a denial is counted and
        audited. With `remember`, an allowed topic or group is cached for later requests.
        """
        known = (
            self.topics if resource is Resource.TOPIC else self.groups if resource is Resource.GROUP else None
        )
        if known is not None and key in known:
            return True
        name = self._authorizer.name_of(key)
        if name is None:
            return True
        allowed = self._has_cluster_wide() or self.holds(
            self._needs.operations[resource], resource, name, report
        )
        if allowed and remember and known is not None:
            self._authorizer.remember(known, key)
        return allowed

    def allows_some(self, resource: Resource, report: bool) -> bool:
        """Return whether the API's operation is allowed on any resource of a type, or by a cluster-wide permission."""
        index, needs = self._authorizer.index, self._needs
        if index.allows_some(self.principal, self._caller.ip, needs.operations[resource], resource):
            return True
        return self._has_cluster_wide(report=report)

    def holds(self, operation: Operation, resource: Resource, name: str, report: bool) -> bool:
        """Return whether an operation is allowed. With `report`, a denial is counted and audited."""
        if self.operations(resource, name) >> operation & 1:
            return True
        if report:
            self._authorizer.denials[(resource.name.lower(),)] += 1
            self._authorizer.audit.record_refusal(
                "denied",
                self._caller,
                api=self._api,
                operation=operation.name,
                resource_type=resource.name,
                resource=name,
                allowed=False,
            )
        return False

    def operations(self, resource: Resource, name: str) -> int:
        """Return the bit set of the operations that the client may perform on a resource."""
        return self._authorizer.index.operations(self.principal, self._caller.ip, resource, name)

    def changed(self, kind: str, name: str | None, code: int, details: object, values: object = None) -> None:
        """Audit the outcome of an administrative change.

        A rejected change's details are omitted, as they are not validated. `values` lists any old and new values.
        """
        audit = self._authorizer.audit
        fields = {"api": self._api, "resource_type": kind, "resource": name, "allowed": True}
        if code == ErrorCode.NONE:
            audit.record(
                "changed", self._caller, **fields, details=details, **({"values": values} if values else {})
            )
        elif code == ErrorCode.REQUEST_TIMED_OUT:
            audit.record("perhaps changed", self._caller, **fields, details=details)
        elif code not in DENIAL_CODES.values():
            audit.record_refusal("not changed", self._caller, **fields, error=ErrorCode(code).name)

    def is_first_change(self, key: object) -> bool:
        """Remember that the resource `key` was changed. Return whether that is new for this connection and API."""
        if self._changed is None or len(self._changed) >= CHANGED_KEYS_MAX:
            self._changed = set()
        is_first = key not in self._changed
        self._changed.add(key)
        return is_first

    def _has_cluster_wide(self, *, report: bool = False) -> bool:
        operation = self._needs.or_cluster
        return operation is not None and self.holds(operation, Resource.CLUSTER, CLUSTER_NAME, report)
