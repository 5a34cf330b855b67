"""Works out who may read a topic, from the ACLs and the brokers' options.

No Kafka API answers that question, so this module loads the ACLs into the broker's own `AclIndex`, and asks it about one
sample client for each case that the ACLs tell apart. A case is a principal and a host. `User:*` stands for the users that
have no row of their own, and a host stands for those of its addresses that no narrower row has. A row that only repeats
the next wider row is omitted.

`super.users` and `allow.everyone.if.no.acl.found` are options of each broker. A client may read if any broker lets it,
because a partition's leader can move there. If these options are hidden, the result says what is missing.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from ipaddress import IPv4Address, IPv6Address
from typing import NamedTuple

from kbroker.client.admin import acls as acl_calls
from kbroker.client.admin.topics_and_configs import BROKER, describe_configs
from kbroker.client.cluster import Cluster
from kbroker.errors import ErrorCode, KafkaError
from kbroker.protocol.messages import OWN_FEATURE
from kbroker.security.acl_hosts import IPV4_BITS, Network, address_of, network_of
from kbroker.security.acl_index import AclIndex
from kbroker.security.acls import (
    CLUSTER_NAME,
    EVERYBODY,
    WILDCARD,
    Acl,
    AclFilter,
    Operation,
    Pattern,
    Permission,
    Resource,
    super_users_in,
)

_AUTHORIZER, _SUPER_USERS = "authorizer.class.name", "super.users"
OPEN_BY_DEFAULT = "allow.everyone.if.no.acl.found"
OTHER_ADDRESS = ""  # a client address that matches only the host "*"
_NO_ADDRESS = "nowhere"  # an ACL host that matches no client


class Policy(NamedTuple):
    """The options with which a broker applies the ACLs. None means that an option is hidden."""

    super_users: frozenset[str] | None = None
    is_open_by_default: bool | None = None
    has_authorizer: bool = True


class Access(NamedTuple):
    """Whether a principal at a host may read a topic. `may_read` is None if a hidden option decides."""

    topic: str
    principal: str
    host: str
    may_read: bool | None
    reason: str


class Readers(NamedTuple):
    """The rows of some topics, and a sentence for each thing that the rows may be missing."""

    rows: list[Access]
    gaps: list[str]


def topics_among(resources: Iterable[tuple[Resource, str, Pattern]]) -> list[str]:
    """Return the single topics among resource patterns. A prefix or a wildcard covers topics with different readers."""
    return [
        name
        for kind, name, pattern in dict.fromkeys(resources)
        if kind is Resource.TOPIC and pattern is Pattern.LITERAL and name != WILDCARD
    ]


async def readers_of(
    cluster: Cluster, topics: Sequence[str], acls: Iterable[Acl], principal: str | None = None
) -> Readers:
    """Return who may read the topics, or only the rows of `principal`. `acls` has the topics' ACLs of all principals."""
    if not topics:
        return Readers([], [])
    found = await as_enforced(
        cluster, [*acls, *await acl_calls.describe(cluster, [AclFilter(Resource.CLUSTER)])]
    )
    policies, gaps = await policies_of(cluster)
    is_kafka = OWN_FEATURE not in (await cluster.any()).features
    rules = (
        TopicRules(topic, found, policies, serves_replicas=is_kafka, builds_principals=is_kafka)
        for topic in topics
    )
    return Readers([row for each in rules for row in each.rows(principal)], gaps)


async def as_enforced(cluster: Cluster, acls: Sequence[Acl]) -> list[Acl]:
    """Return the ACLs, with a host that matches no client in those that the cluster ignores."""
    # An ignored ACL still closes a resource that is open by default.
    ignored = set(await acl_calls.ignored(cluster, acls))
    return [acl._replace(host=_NO_ADDRESS) if acl in ignored else acl for acl in acls]


async def policies_of(cluster: Cluster) -> tuple[dict[int, Policy], list[str]]:
    """Return the policy of each broker, and the reasons why some are unknown."""

    async def ask(node: int) -> Policy:
        described = await describe_configs(
            cluster, BROKER, str(node), [_AUTHORIZER, _SUPER_USERS, OPEN_BY_DEFAULT]
        )
        # Apache Kafka lists the last two options only if they are set, and then hides their values.
        values = {each.name: None if each.is_sensitive else each.value or "" for each in described}
        users, is_open = values.get(_SUPER_USERS, ""), values.get(OPEN_BY_DEFAULT, "")
        return Policy(
            None if users is None else frozenset(super_users_in(users)),
            None if is_open is None else is_open.lower() == "true",
            values.get(_AUTHORIZER) != "",
        )

    missing = "super users may read too, and are not listed"
    await cluster.metadata([])
    try:
        policies = await cluster.ask_each(cluster.brokers, ask)
    except KafkaError as error:
        if error.code is not ErrorCode.CLUSTER_AUTHORIZATION_FAILED:
            raise
        return {}, [f"{missing}. To see them, you need DESCRIBE_CONFIGS on the cluster"]
    gaps = [
        f"the super users of broker {node} are not listed, because it did not respond"
        for node in sorted(cluster.brokers.keys() - policies.keys())
    ]
    if any(each.super_users is None for each in policies.values()):
        gaps.append(f"{missing}. The brokers hide {_SUPER_USERS}, so look it up in their properties files")
    return policies, gaps


class TopicRules:
    """The ACLs and the brokers' policies that decide who may read one topic. Does no I/O.

    With `serves_replicas`, a client with CLUSTER_ACTION may fetch as a follower, as in Apache Kafka. With
    `builds_principals`, a plugin of the brokers may give clients principals whose type is not `User`.
    """

    def __init__(
        self,
        topic: str,
        acls: Iterable[Acl],
        policies: Mapping[int, Policy],
        *,
        serves_replicas: bool = False,
        builds_principals: bool = False,
    ) -> None:
        self._builds_principals = builds_principals
        self._topic, self._serves_replicas = topic, serves_replicas
        self._names = {Resource.TOPIC: topic, Resource.CLUSTER: CLUSTER_NAME}
        self._acls: defaultdict[str, list[Acl]] = defaultdict(list)  # by principal
        self._closed, self._open = AclIndex(), AclIndex(open_by_default=True)
        for acl in acls:
            if acl.resource in self._names and acl.applies_to(self._names[Resource(acl.resource)]):
                self._acls[acl.principal].append(acl)
                self._closed.add(acl)
                self._open.add(acl)
        self._policies = policies or {-1: Policy()}

    def rows(self, principal: str | None = None) -> list[Access]:
        """Return the rows of `principal`, or those of all principals, with the readers first and `User:*` last."""
        if principal is not None:
            return list(self._rows_of(principal))
        super_users = {user for each in self._policies.values() for user in each.super_users or ()}
        others = list(self._rows_of(EVERYBODY))
        named = [list(self._rows_of(each)) for each in sorted({*super_users, *self._acls} - {EVERYBODY})]
        named = [rows for rows in named if [row._replace(principal=EVERYBODY) for row in rows] != others]
        named.sort(key=lambda rows: not any(row.may_read for row in rows))
        return [row for rows in [*named, others] for row in rows]

    def _acls_of(self, principal: str) -> list[Acl]:
        return [acl for each in dict.fromkeys((principal, EVERYBODY)) for acl in self._acls.get(each, ())]

    def _rows_of(self, principal: str) -> Iterator[Access]:
        if not principal.startswith("User:") and not self._builds_principals:
            reason = "this principal matches nobody, because only User: principals can log in"
            yield Access(self._topic, principal, WILDCARD, False, reason)
            return
        elsewhere = self._verdict(principal, OTHER_ADDRESS)
        yield Access(self._topic, principal, WILDCARD, *elsewhere)
        enclosing: list[tuple[Network, tuple[bool | None, str]]] = []
        for network, address in _sampled_hosts(self._acls_of(principal)):
            enclosing = [each for each in enclosing if each[0].contains(network)]
            verdict = self._verdict(principal, address)
            if verdict != (enclosing[-1][1] if enclosing else elsewhere):
                enclosing.append((network, verdict))
                yield Access(self._topic, principal, _host_text(network), *verdict)

    def _verdict(self, principal: str, address: str) -> tuple[bool | None, str]:
        """Return whether a client may read, and why. If the brokers disagree, return the most permissive answer."""
        nodes: defaultdict[tuple[bool | None, str], list[int]] = defaultdict(list)
        by_policy = {
            each: self._verdict_at(each, principal, address) for each in set(self._policies.values())
        }
        for node, policy in self._policies.items():
            nodes[by_policy[policy]].append(node)
        may_read, reason = min(nodes, key=lambda each: (True, None, False).index(each[0]))
        if may_read is not False and not principal.startswith("User:"):
            may_read, reason = (
                None,
                f"{reason}, but only if principal.builder.class gives a client this principal",
            )
        if len(nodes) > 1:
            some = nodes[may_read, reason]
            reason += f" (on broker{'s' * (len(some) > 1)} {', '.join(map(str, some))})"
        return may_read, reason

    def _verdict_at(self, policy: Policy, principal: str, address: str) -> tuple[bool | None, str]:
        if not policy.has_authorizer:
            return True, "no authorizer"
        if principal in (policy.super_users or ()):
            return True, "super user"

        def allows(index: AclIndex, resource: Resource, operation: Operation) -> bool:
            return bool(
                index.operations(principal, address, resource, self._names[resource]) >> operation & 1
            )

        index = self._open if policy.is_open_by_default else self._closed
        grants, denials = self._deciding(principal, address)
        if allows(index, Resource.TOPIC, Operation.READ):
            reason = grants or f"the topic has no ACLs, and {OPEN_BY_DEFAULT} is true"
            if not allows(index, Resource.TOPIC, Operation.DESCRIBE):
                reason += ", but DESCRIBE is denied, so ordinary consumers cannot find the topic"
            return True, reason
        if self._serves_replicas and allows(index, Resource.CLUSTER, Operation.CLUSTER_ACTION):
            return True, "may fetch as a broker, with CLUSTER_ACTION on the cluster"
        if policy.is_open_by_default is None and allows(self._open, Resource.TOPIC, Operation.READ):
            return None, f"the topic has no ACLs, so {OPEN_BY_DEFAULT} decides"
        reason = f"{denials} overrides {grants}" if denials and grants else denials or "no ACL allows READ"
        if allows(index, Resource.CLUSTER, Operation.ALTER):
            reason += ", but may change the ACLs, with ALTER on the cluster"
        if policy.super_users is None:
            reason += " (this does not apply to a super user)"
        return False, reason

    def _deciding(self, principal: str, address: str) -> tuple[str, str]:
        """Describe the ACLs that allow a client to read, and those that deny it."""
        found: defaultdict[int, list[str]] = defaultdict(list)
        for acl in self._acls_of(principal):
            # A DENY matches the same READ requests as the ALLOW with the same fields.
            (index := AclIndex()).add(acl._replace(permission=Permission.ALLOW))
            if index.operations(principal, address, Resource.TOPIC, self._topic) >> Operation.READ & 1:
                found[acl.permission].append(_in_short(acl))
        return " and ".join(found[Permission.ALLOW]), " and ".join(found[Permission.DENY])


def sample_addresses(acls: Iterable[Acl]) -> list[str]:
    """Return one client address for each set of addresses that the hosts of the ACLs tell apart."""
    return [OTHER_ADDRESS, *(address for _, address in _sampled_hosts(acls))]


def _sampled_hosts(acls: Iterable[Acl]) -> Iterator[tuple[Network, str]]:
    """Yield the hosts of the ACLs, each with an address that no narrower host has."""
    hosts = {network_of(acl.host) or address_of(acl.host) for acl in acls}
    # In this order, a network is followed by the networks and addresses that it contains.
    networks = sorted(filter(None, hosts), key=lambda each: (each.bits, _span(each).start, each.length))
    for at, network in enumerate(networks):
        if (address := _address_in(network, networks[at + 1 :])) is not None:
            yield network, address


def _in_short(acl: Acl) -> str:
    words = acl.in_words()
    name = f"prefix {acl.name}" if acl.pattern == Pattern.PREFIXED else acl.name
    return (
        f"{words['permission']} {words['operation']} on {'all topics' if name == WILDCARD else name}"
        + f" for {EVERYBODY}" * (acl.principal == EVERYBODY)
        + f" from {acl.host}" * (acl.host != WILDCARD)
    )


def _span(network: Network) -> range:
    free_bits = network.bits - network.length
    return range(network.prefix << free_bits, network.prefix + 1 << free_bits)


def _address_in(network: Network, later: Iterable[Network]) -> str | None:
    """Return an address of `network` that is in none of the sorted networks `later`, or None if they cover it."""
    number = _span(network).start
    for each in later:
        if each.bits != network.bits or _span(each).start > number:
            break
        number = max(number, _span(each).stop)
    return _address_text(network.bits, number) if number in _span(network) else None


def _address_text(bits: int, number: int) -> str:
    return str(IPv4Address(number) if bits == IPV4_BITS else IPv6Address(number))


def _host_text(network: Network) -> str:
    address = _address_text(network.bits, _span(network).start)
    return address if network.length == network.bits else f"{address}/{network.length}"
