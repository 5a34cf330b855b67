"""List, create and delete ACLs. Knows no terminal."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from kbroker.client.cluster import Cluster
from kbroker.client.errors import raise_error
from kbroker.protocol.messages.security import (
    AclCreation,
    CreateAclsRequest,
    DeleteAclsFilter,
    DeleteAclsRequest,
    DescribeAclsRequest,
)
from kbroker.security.acls import Acl, AclFilter


async def describe(cluster: Cluster, filters: Sequence[AclFilter]) -> list[Acl]:
    """Return the ACLs that match any of the filters, sorted by resource."""
    found: set[Acl] = set()
    for wanted in filters:
        answer = await (await cluster.any()).ask(DescribeAclsRequest(**_fields(wanted)))
        raise_error(answer)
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
            for of in answer.resources
            for each in of.acls
        )
    return sorted(found)


async def create(cluster: Cluster, acls: Sequence[Acl]) -> None:
    """Create ACLs; KafkaError for the first that is refused."""
    creations = [
        AclCreation(
            resource_type=acl.resource,
            resource_name=acl.name,
            resource_pattern_type=acl.pattern,
            principal=acl.principal,
            host=acl.host,
            operation=acl.operation,
            permission_type=acl.permission,
        )
        for acl in acls
    ]

    async def send() -> None:
        for result in (
            await (await cluster.controller()).ask(CreateAclsRequest(creations=creations))
        ).results:
            raise_error(result)

    await cluster.retry(send)


async def delete(cluster: Cluster, acls: Sequence[Acl]) -> None:
    """Delete exactly these ACLs."""
    request = DeleteAclsRequest(filters=[DeleteAclsFilter(**_fields(acl)) for acl in acls])

    async def send() -> None:
        for result in (await (await cluster.controller()).ask(request)).filter_results:
            for each in (result, *result.matching_acls):
                raise_error(each)

    await cluster.retry(send)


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
