"""Value types for ACLs and ACL filters, with the codes of Kafka's protocol. `acl_index` evaluates the ACLs."""

from __future__ import annotations

from enum import IntEnum
from typing import NamedTuple

ANY = 1  # in a filter: any resource type, pattern type, operation or permission
MATCH = 2  # in a filter: the patterns of any type that apply to the resource's name
WILDCARD = "*"  # as a literal name: all resources of the type; as a host: all hosts
EVERYBODY = "User:*"
CLUSTER_NAME = "kafka-cluster"


class Resource(IntEnum):
    """The types of resources."""

    TOPIC = 2
    GROUP = 3
    CLUSTER = 4
    TRANSACTIONAL_ID = 5
    DELEGATION_TOKEN = 6
    USER = 7


class Pattern(IntEnum):
    """The resource pattern types, which determine how an ACL's name is matched."""

    LITERAL = 3
    PREFIXED = 4


class Operation(IntEnum):
    """The ACL operations. A set of operations is an integer with the bit `1 << operation` set for each (KIP-430)."""

    ALL = 2
    READ = 3
    WRITE = 4
    CREATE = 5
    DELETE = 6
    ALTER = 7
    DESCRIBE = 8
    CLUSTER_ACTION = 9
    DESCRIBE_CONFIGS = 10
    ALTER_CONFIGS = 11
    IDEMPOTENT_WRITE = 12
    CREATE_TOKENS = 13
    DESCRIBE_TOKENS = 14
    TWO_PHASE_COMMIT = 15


class Permission(IntEnum):
    """The effects of an ACL."""

    DENY = 2
    ALLOW = 3


def _set_of(names: str) -> int:
    return sum(1 << Operation[name] for name in names.split())


EVERY_OPERATION = -1
# The operations that have a meaning for a type of resource.
OPERATIONS_OF: dict[int, int] = {
    Resource.TOPIC: _set_of("READ WRITE CREATE DELETE ALTER DESCRIBE DESCRIBE_CONFIGS ALTER_CONFIGS"),
    Resource.GROUP: _set_of("READ DELETE DESCRIBE DESCRIBE_CONFIGS ALTER_CONFIGS"),
    Resource.CLUSTER: _set_of(
        "CREATE ALTER DESCRIBE CLUSTER_ACTION DESCRIBE_CONFIGS ALTER_CONFIGS IDEMPOTENT_WRITE"
    ),
    Resource.TRANSACTIONAL_ID: _set_of("WRITE DESCRIBE TWO_PHASE_COMMIT"),
}


def super_users_in(option: str) -> list[str]:
    """Return the principals in a value of `super.users`."""
    return [user for part in option.split(";") if (user := part.strip())]


class Acl(NamedTuple):
    """One rule: a principal on a host is allowed or denied an operation on the resources that a pattern names."""

    resource: int
    name: str
    pattern: int
    principal: str
    host: str
    operation: int
    permission: int

    def applies_to(self, name: str) -> bool:
        """Tell whether the pattern covers a resource of this name."""
        return (
            name.startswith(self.name) if self.pattern == Pattern.PREFIXED else self.name in (name, WILDCARD)
        )

    def in_words(self) -> dict[str, str]:
        """Return the fields with names in place of codes."""
        return {
            "principal": self.principal,
            "host": self.host,
            "permission": Permission(self.permission).name,
            "operation": Operation(self.operation).name,
            "resource_type": Resource(self.resource).name,
            "pattern": Pattern(self.pattern).name,
            "resource": self.name,
        }

    def in_a_line(self) -> str:
        """Return a one-line description of the ACL, for use in messages."""
        words = "ACL {permission} {principal} from {host} {operation} on {pattern} {resource_type} {resource}"
        return words.format_map(self.in_words())


class AclFilter(NamedTuple):
    """A filter that selects ACLs. A field that is `ANY` or None matches every value."""

    resource: int = ANY
    name: str | None = None
    pattern: int = ANY
    principal: str | None = None
    host: str | None = None
    operation: int = ANY
    permission: int = ANY

    def matches(self, acl: Acl) -> bool:
        """Return whether the filter selects `acl`."""
        return (
            self.principal in (None, acl.principal)
            and self.resource in (ANY, acl.resource)
            and self.pattern in (ANY, MATCH, acl.pattern)
            and self.host in (None, acl.host)
            and self.operation in (ANY, acl.operation)
            and self.permission in (ANY, acl.permission)
            and (
                self.name is None
                or self.name == acl.name
                or (self.pattern == MATCH and acl.applies_to(self.name))
            )
        )
