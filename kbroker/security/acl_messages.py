"""Read ACLs and filters from the structures of the three ACL APIs, which name the same fields differently."""

from __future__ import annotations

from typing import TYPE_CHECKING

from kbroker.protocol.messages.security import (
    AclCreation,
    DeleteAclsFilter,
    DeleteAclsMatchingAcl,
    DescribeAclsRequest,
)
from kbroker.security.acls import Acl, AclFilter

if TYPE_CHECKING:
    from kbroker.protocol.messages.changes import ChangedAcl


def acl_of(sent: AclCreation | DeleteAclsMatchingAcl | ChangedAcl) -> Acl:
    """Convert a protocol structure to an `Acl`, without validating it."""
    pattern = sent.resource_pattern_type if isinstance(sent, AclCreation) else sent.pattern_type
    return Acl(
        sent.resource_type,
        sent.resource_name,
        pattern,
        sent.principal,
        sent.host,
        sent.operation,
        sent.permission_type,
    )


def filter_of(sent: DescribeAclsRequest | DeleteAclsFilter) -> AclFilter:
    """Convert a protocol structure to an `AclFilter`, without validating it."""
    return AclFilter(
        sent.resource_type_filter,
        sent.resource_name_filter,
        sent.pattern_type_filter,
        sent.principal_filter,
        sent.host_filter,
        sent.operation,
        sent.permission_type,
    )
