"""List, create and delete ACLs."""

from __future__ import annotations

import re
from collections.abc import Sequence
from contextlib import suppress
from typing import Any, Unpack

from kbroker.client.cluster import Cluster
from kbroker.client.errors import ClientError, raise_error, raise_first
from kbroker.client.sending import Options
from kbroker.client.tasks import in_portions
from kbroker.errors import ErrorCode, KafkaError
from kbroker.protocol.messages import OWN_FEATURE
from kbroker.protocol.messages.security import (
    AclCreation,
    CreateAclsRequest,
    DeleteAclsFilter,
    DeleteAclsRequest,
    DescribeAclsRequest,
)
from kbroker.security.acl_hosts import KAFKA_MATCHES_FROM, address_of, network_of
from kbroker.security.acls import (
    EVERYBODY,
    MATCH,
    WILDCARD,
    Acl,
    AclFilter,
    Operation,
    Pattern,
    Permission,
    Resource,
)

UPGRADE = "upgrade all brokers to kbroker 0.6.0 or Kafka 4.4 (metadata.version 4.4-IV1)"


async def describe(cluster: Cluster, filters: Sequence[AclFilter]) -> list[Acl]:
    """Return the ACLs that match any of the filters, sorted by resource."""
    requests = [DescribeAclsRequest(**_fields(wanted)) for wanted in filters]
    found: set[Acl] = set()
    for response in await in_portions(cluster.send, requests):
        raise_error(response)
        found.update(
            Acl(
                of.resource_type,
                of.resource_name,
                of.pattern_type,
                each.principal,
                each.host,
                each.operation,
                each.permission_type,
            )
            for of in response.resources
            for each in of.acls
        )
    return sorted(found)


def principal_of(user: str) -> str:
    """Return the principal for a user's name, which may already begin with "User:"."""
    return f"User:{re.sub('(?i)^user:', '', user)}"


async def applying_to(
    cluster: Cluster, principal: str | None, resources: Sequence[tuple[Resource, str, Pattern]]
) -> list[Acl]:
    """Return the ACLs that apply to a principal and to any of the resources, including wildcard and prefixed ACLs.

    Without a principal or without resources, ACLs are not selected by that criterion.
    """
    filters = [
        AclFilter(kind, name, MATCH if pattern is Pattern.LITERAL else pattern)
        for kind, name, pattern in resources
    ]
    return of_principal(await describe(cluster, filters or [AclFilter()]), principal)


def of_principal(acls: Sequence[Acl], principal: str | None) -> list[Acl]:
    """Return the ACLs that apply to a principal, or all of them if it is None."""
    return [each for each in acls if principal is None or each.principal in (principal, EVERYBODY)]


async def ignored(cluster: Cluster, acls: Sequence[Acl]) -> list[Acl]:
    """Return the ACLs whose host is a network range, if the cluster would store such ACLs without enforcing them."""
    networks = [acl for acl in acls if network_of(acl.host)]
    if networks:
        features = (await cluster.any()).features
        if OWN_FEATURE in features or features.get("metadata.version", 0) >= KAFKA_MATCHES_FROM:
            return []
    return networks


async def overriding_denials(cluster: Cluster, new: Sequence[Acl]) -> list[Acl]:
    """Return the existing DENY ACLs that make one of the new ALLOW ACLs useless, or none if the lookup fails.

    A DENY for only some of an ALLOW's users, resources, hosts or operations is an ordinary exception, and is omitted.
    """
    grants = [acl for acl in new if acl.permission == Permission.ALLOW]
    with suppress(KafkaError, ClientError):
        denials = await describe(cluster, [AclFilter(permission=Permission.DENY)]) if grants else []
        return [denial for denial in denials if any(_overrides(denial, grant) for grant in grants)]
    return []


def _overrides(denial: Acl, grant: Acl) -> bool:
    needed = {Operation.ALL, grant.operation}
    if grant.operation in (Operation.READ, Operation.WRITE):
        needed.add(Operation.DESCRIBE)  # clients look up a resource before they use it
    is_one_name = denial.pattern == Pattern.LITERAL and denial.name != WILDCARD
    return (
        denial.resource == grant.resource
        and denial.principal in (grant.principal, EVERYBODY)
        and denial.operation in needed
        and denial.applies_to(grant.name)
        and not (is_one_name and grant.pattern == Pattern.PREFIXED)
        and _covers_host(denial.host, grant.host)
    )


def _covers_host(host: str, other: str) -> bool:
    outer, inner = (network_of(each) or address_of(each) for each in (host, other))
    if outer is None or inner is None:
        return host in (other, WILDCARD)
    return outer.contains(inner)


async def create(cluster: Cluster, acls: Sequence[Acl]) -> None:
    """Create ACLs, and raise KafkaError for the first rejected ACL."""
    raise_first(await create_each(cluster, acls))


async def delete(cluster: Cluster, acls: Sequence[Acl]) -> None:
    """Delete exactly these ACLs, and raise KafkaError for the first rejected ACL."""
    raise_first(await delete_each(cluster, acls))


async def create_each(cluster: Cluster, acls: Sequence[Acl]) -> list[KafkaError | None]:
    """Create ACLs with one request, and return the error of each ACL.

    Raises KafkaError, and creates nothing, if the cluster would ignore any of the ACLs.
    """
    for acl in await ignored(cluster, acls):
        why = f"this cluster does not support ACLs for networks such as {acl.host}. To use them, {UPGRADE}"
        raise KafkaError(ErrorCode.UNSUPPORTED_VERSION, why)
    results = await cluster.send_each(
        acls,
        lambda some: CreateAclsRequest(creations=list(map(_creation, some))),
        lambda response, some: dict(zip(some, response.results, strict=False)),
    )
    return [results[acl].error for acl in acls]


async def delete_each(
    cluster: Cluster, acls: Sequence[Acl], **options: Unpack[Options]
) -> list[KafkaError | None]:
    """Delete exactly these ACLs with one request, and return the error of each ACL."""
    results = await cluster.send_each(
        acls,
        lambda some: DeleteAclsRequest(filters=[DeleteAclsFilter(**_fields(acl)) for acl in some]),
        lambda response, some: dict(zip(some, response.filter_results, strict=False)),
        **options,
    )
    return [results[acl].error for acl in acls]


def _creation(acl: Acl) -> AclCreation:
    return AclCreation(
        resource_type=acl.resource,
        resource_name=acl.name,
        resource_pattern_type=acl.pattern,
        principal=acl.principal,
        host=acl.host,
        operation=acl.operation,
        permission_type=acl.permission,
    )


def _fields(wanted: Acl | AclFilter) -> dict[str, Any]:
    return {
        "resource_type_filter": wanted.resource,
        "resource_name_filter": wanted.name,
        "pattern_type_filter": wanted.pattern,
        "principal_filter": wanted.principal,
        "host_filter": wanted.host,
        "operation": wanted.operation,
        "permission_type": wanted.permission,
    }
