"""Finds the users that new ACLs would lock out, before the ACLs are created.

A new ACL takes access away in two ways. A DENY overrides ALLOW ACLs, and the first ACL of a resource ends the access that
`allow.everyone.if.no.acl.found` gave to everybody. Both are found by asking the brokers' `AclIndex` about sample clients
before and after the change, with the brokers' options as `topic_access` reads them.

A caller that loses ALTER on the cluster cannot undo the change, so that case is reported separately. No API tells a
client its principal after a login by certificate or token, so such a caller gets only the warnings. No API tells it the
address that the brokers see either. Its socket's address is used, unless the ACLs show that the brokers see another.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from typing import NamedTuple

from kbroker.client.admin import acls as acl_calls
from kbroker.client.admin.topic_access import (
    OPEN_BY_DEFAULT,
    OTHER_ADDRESS,
    Policy,
    as_enforced,
    policies_of,
    sample_addresses,
)
from kbroker.client.cluster import Cluster
from kbroker.client.preview.deletions import named
from kbroker.client.settings import login_principal
from kbroker.errors import ErrorCode, KafkaError
from kbroker.security.acl_index import AclIndex
from kbroker.security.acls import (
    CLUSTER_NAME,
    EVERYBODY,
    OPERATIONS_OF,
    WILDCARD,
    Acl,
    AclFilter,
    Operation,
    Pattern,
    Permission,
    Resource,
)

_ALTER = 1 << Operation.ALTER
_THE_CLUSTER = Resource.CLUSTER, CLUSTER_NAME, Pattern.LITERAL
_UNUSED_TOPIC = "-any-topic-without-acls-"
_UNNAMED = "\0"  # appended to a prefix, to make a sample name that no narrower ACL matches


class Lockouts(NamedTuple):
    """The access that new ACLs take away."""

    warnings: list[str]
    caller: str | None = None  # the caller's principal, if it loses ALTER on the cluster
    is_denied: bool = False  # whether a DENY takes ALTER from the caller, so that no ALLOW would keep it


async def lockouts_by(cluster: Cluster, new: Sequence[Acl]) -> Lockouts:
    """Return who loses access if the `new` ACLs are created."""
    filters = [AclFilter(kind) for kind in sorted({acl.resource for acl in new})]
    try:
        present = await as_enforced(cluster, await acl_calls.describe(cluster, filters))
    except KafkaError as error:
        if (
            error.code is ErrorCode.SECURITY_DISABLED
        ):  # creating the ACLs reports this, or an earlier obstacle
            return Lockouts([])
        if error.code is not ErrorCode.CLUSTER_AUTHORIZATION_FAILED:
            raise
        return Lockouts(
            ["The ACLs were not checked for lockouts, because that needs DESCRIBE on the cluster"]
        )
    policies = set((await policies_of(cluster))[0].values()) or {Policy()}
    if any(each.is_open_by_default is None for each in policies) and await _is_closed_by_default(cluster):
        policies = {each._replace(is_open_by_default=False) for each in policies}
    change = AclChange(present, new, policies)
    caller = login_principal(cluster.sasl, has_tls=cluster.tls is not None)
    return change.lockouts(caller, (await cluster.any()).local_host)


async def _is_closed_by_default(cluster: Cluster) -> bool:
    """Return True if the caller is denied a topic without ACLs, which reveals the hidden option."""
    if await acl_calls.applying_to(cluster, None, [(Resource.TOPIC, _UNUSED_TOPIC, Pattern.LITERAL)]):
        return False
    [topic] = (await cluster.metadata([_UNUSED_TOPIC])).topics
    return topic.error_code == ErrorCode.TOPIC_AUTHORIZATION_FAILED


class AclChange:
    """The permissions before and after ACLs are added, under the policies of all brokers. Does no I/O."""

    def __init__(self, present: Sequence[Acl], new: Sequence[Acl], policies: Collection[Policy]) -> None:
        self._present, self._new, self._policies = present, sorted(set(new).difference(present)), policies
        self._on_cluster = [acl for acl in present if acl.resource == Resource.CLUSTER]
        super_users = {user for each in policies for user in each.super_users or ()}
        # A hidden option is assumed to be true, and the warnings say so.
        is_open = any(each.is_open_by_default is not False for each in policies)
        self._before, self._after = (AclIndex(super_users, open_by_default=is_open) for _ in range(2))
        for acl in present:
            self._before.add(acl)
        for acl in (*present, *new):
            self._after.add(acl)

    def lockouts(self, caller: str | None, address: str) -> Lockouts:
        """Return who loses access. `caller` and `address` are the client's principal, if known, and its own address."""
        warnings = [*self._closed_resources(), *self._overridden_users()]
        if caller is None or not self._loses_alter(caller, address):
            return Lockouts(warnings)
        own = Acl(*_THE_CLUSTER, caller, WILDCARD, Operation.ALL, Permission.ALLOW)
        with_own = AclChange(self._present, [*self._new, own], self._policies)
        return Lockouts(warnings, caller, is_denied=with_own._loses_alter(caller, address))

    def _lost(self, principal: str, address: str, resource: int, name: str) -> int:
        """Return the bit set of the operations that a client loses."""
        client = principal, address, resource, name
        lost = self._before.operations(*client) & ~self._after.operations(*client)
        return lost & OPERATIONS_OF[Resource(resource)]

    def _loses_alter(self, caller: str, address: str) -> bool:
        if not self._on_cluster and any(each.super_users is None for each in self._policies):
            return False  # the caller may be a hidden super user, which needs no ACL
        had = [
            each
            for each in (address, *sample_addresses(self._on_cluster))
            if self._before.operations(caller, each, Resource.CLUSTER, CLUSTER_NAME) & _ALTER
        ]
        # If the ACLs do not allow the socket's address, the brokers see one of the addresses that they do allow.
        seen = [address] if address in had else had
        return bool(seen) and all(
            self._lost(caller, each, Resource.CLUSTER, CLUSTER_NAME) & _ALTER for each in seen
        )

    def _closed_resources(self) -> Iterator[str]:
        """Yield a warning for each resource that was open to everybody because it had no ACLs."""
        closed = AclIndex()  # allows an operation exactly on the resources that have an ACL
        for acl in self._present:
            closed.add(
                acl._replace(
                    principal=EVERYBODY, host=WILDCARD, operation=Operation.ALL, permission=Permission.ALLOW
                )
            )
        is_certain = any(each.is_open_by_default for each in self._policies)
        for acl in {acl[:3]: acl for acl in self._new}.values():
            client = EVERYBODY, OTHER_ADDRESS, acl.resource, _sample_name(acl)
            if self._lost(*client) and not closed.operations(*client):
                yield (
                    f"This is the first ACL for {_resource_words(acl)}. "
                    f"{'Because' if is_certain else 'If'} {OPEN_BY_DEFAULT} is true, all users had access while "
                    "there was no ACL. Users without an ALLOW ACL lose that access, except for super users"
                )

    def _overridden_users(self) -> Iterator[str]:
        """Yield a warning for each DENY that overrides the ALLOW ACLs of users that it does not name, or of an admin."""
        grants = [
            acl for acl in self._present if acl.permission == Permission.ALLOW and acl.principal != EVERYBODY
        ]
        for denial in self._new:
            if denial.permission != Permission.DENY:
                continue
            if denial.principal == EVERYBODY:
                if users := {grant.principal for grant in grants if self._overrides(denial, grant)}:
                    yield f"The {denial.in_a_line()} also overrides the ALLOW ACLs of {named('user', users)}"
            elif self._takes_alter(denial):
                yield f"{denial.principal} loses ALTER on the cluster, and so cannot remove this ACL"

    def _takes_alter(self, denial: Acl) -> bool:
        """Return whether a DENY takes ALTER on the cluster from its user, at any address."""
        if denial.resource != Resource.CLUSTER or denial.operation not in (Operation.ALL, Operation.ALTER):
            return False
        addresses = sample_addresses([denial, *self._on_cluster])
        return any(
            self._lost(denial.principal, each, Resource.CLUSTER, CLUSTER_NAME) & _ALTER for each in addresses
        )

    def _overrides(self, denial: Acl, grant: Acl) -> bool:
        """Return whether a DENY for all users takes away an operation that `grant` allows."""
        # A DENY for some hosts is meant to be an exception to the ALLOW ACLs for all hosts.
        if denial.resource != grant.resource or (denial.host != WILDCARD and grant.host == WILDCARD):
            return False
        (allowing := AclIndex()).add(grant)
        (denying := AclIndex()).add(denial._replace(permission=Permission.ALLOW))
        clients = [
            (grant.principal, address, grant.resource, _sample_name(each))
            for address in sample_addresses([denial, grant])
            for each in (denial, grant)
        ]
        return any(
            self._lost(*each) & allowing.operations(*each) & denying.operations(*each) for each in clients
        )


def _sample_name(acl: Acl) -> str:
    """Return a name that the ACL applies to, and that no narrower ACL does."""
    if acl.pattern == Pattern.PREFIXED:
        return acl.name + _UNNAMED
    return _UNNAMED if acl.name == WILDCARD else acl.name


def _resource_words(acl: Acl) -> str:
    kind = Resource(acl.resource).name.lower().replace("_", " ")
    if acl.resource == Resource.CLUSTER:
        return "the cluster"
    if acl.pattern == Pattern.PREFIXED:
        return f"{kind}s with the prefix {acl.name}"
    return f"all {kind}s" if acl.name == WILDCARD else f"{kind} {acl.name}"
