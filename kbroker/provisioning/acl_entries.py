"""Parses the entries of a file's `acls` section, which have a long and a short form.

The long form is a single ACL, as written by `kbroker export`. The short form expands to several ACLs, like the arguments
of `kbroker acl allow`. CreateAcls has no validate-only mode, so the broker's checks are repeated here.
"""

from __future__ import annotations

import re
from collections.abc import Iterator

from kbroker.provisioning.values import Value
from kbroker.security.acl_hosts import as_stored, why_invalid
from kbroker.security.acls import (
    CLUSTER_NAME,
    OPERATIONS_OF,
    WILDCARD,
    Acl,
    Operation,
    Pattern,
    Permission,
    Resource,
)

LONG_FIELDS = ("principal", "host", "permission", "operation", "resource_type", "pattern", "resource")
NAMED_RESOURCES = ("topic", "group", "transactional_id")
SHORT_FIELDS = ("principal", "operations", *NAMED_RESOURCES, "cluster", "prefixed", "deny", "host")
OPERATIONS = {"PRODUCE": Operation.WRITE, "CONSUME": Operation.READ, **Operation.__members__}


def acls_in(value: Value) -> Iterator[Acl]:
    """Yield the ACLs of an entry."""
    if isinstance(value.raw, dict) and value.raw.keys() & {"resource_type", "resource"}:
        yield _long(value.fields(LONG_FIELDS, *LONG_FIELDS))
    else:
        yield from _short(value, value.fields(SHORT_FIELDS, "principal", "operations"))


def _long(fields: dict[str, Value]) -> Acl:
    acl = Acl(
        Resource[fields["resource_type"].choice("resource", Resource.__members__)],
        fields["resource"].text(),
        Pattern[fields["pattern"].choice("pattern", Pattern.__members__)],
        principal_in(fields["principal"]),
        fields["host"].text(may_be_empty=True),
        Operation[fields["operation"].choice("operation", Operation.__members__)],
        Permission[fields["permission"].choice("permission", Permission.__members__)],
    )
    if acl.resource == Resource.CLUSTER and acl.name != CLUSTER_NAME:
        raise fields["resource"].wrong(f"the cluster resource has a fixed name in ACLs. Use {CLUSTER_NAME}")
    if why := why_invalid(acl.host):
        raise fields["host"].wrong(why)
    return acl


def _short(value: Value, fields: dict[str, Value]) -> Iterator[Acl]:
    flags = {name for name in ("cluster", "prefixed", "deny") if name in fields and fields[name].flag()}
    pattern = Pattern.PREFIXED if "prefixed" in flags else Pattern.LITERAL
    resources = [
        (Resource[kind.upper()], _name(each, kind, pattern), pattern)
        for kind in NAMED_RESOURCES
        if kind in fields
        for each in _some(fields[kind])
    ]
    if "cluster" in flags:
        resources.append((Resource.CLUSTER, CLUSTER_NAME, Pattern.LITERAL))
    if not resources:
        raise value.wrong("the entry has no resource. Add topic, group, transactional_id, or cluster: true")
    operations = _operations(fields["operations"], {kind for kind, _, _ in resources})
    hosts = [_host(each) for each in _some(fields["host"])] if "host" in fields else [WILDCARD]
    principal = principal_in(fields["principal"])
    permission = Permission.DENY if "deny" in flags else Permission.ALLOW
    for resource in resources:
        for operation in operations[resource[0]]:
            yield from (Acl(*resource, principal, host, operation, permission) for host in hosts)


def _some(value: Value) -> list[Value]:
    if not (found := list(value.items())):
        raise value.wrong(f"`{value.key}` is empty. Set a value")
    return found


def principal_in(value: Value) -> str:
    """Return the value as a principal, which must have the form TYPE:NAME."""
    if ":" not in (principal := value.text()):
        raise value.wrong(f"the principal has no type. Use User:{principal}")
    return principal


def _name(value: Value, kind: str, pattern: Pattern) -> str:
    name = value.text()
    if name == WILDCARD and pattern is Pattern.LITERAL:
        return name
    if WILDCARD in name:
        raise value.wrong(
            f'{name[:60]!r} is not a valid pattern. Use "*" by itself to match all names, or a prefix '
            "without * together with prefixed: true"
        )
    if kind == "topic" and not re.fullmatch(r"[A-Za-z0-9._-]+", name):
        raise value.wrong(
            f"{name[:60]!r} is not a valid topic name. For several topics, use a list such as [a, b]"
        )
    return name


def _host(value: Value) -> str:
    try:
        return as_stored(value.text())
    except ValueError as error:
        raise value.wrong(f"host {error}") from None


def _operations(value: Value, kinds: set[Resource]) -> dict[Resource, list[Operation]]:
    """Return the listed operations that are valid for each resource type in `kinds`.

    Raises WrongDefinition if a type has no valid operation, or an operation is valid for none of the types. Such an ACL
    would never apply.
    """
    given = dict.fromkeys(
        OPERATIONS[Value(word, each.value_path).choice("operation", OPERATIONS)]
        for each in _some(value)
        for word in dict.fromkeys(each.text().replace(",", " ").split())
    )
    found = {
        kind: [each for each in given if each is Operation.ALL or OPERATIONS_OF[kind] >> each & 1]
        for kind in kinds
    }
    for kind in sorted(kinds):
        if not found[kind]:
            has = ", ".join(each.name.lower() for each in Operation if OPERATIONS_OF[kind] >> each & 1)
            raise value.wrong(f"the valid operations for a {kind.name.lower()} are {has}")
    for operation in given:
        if not any(operation in each for each in found.values()):
            raise value.wrong(
                f"{operation.name.lower()} is not a valid operation for these resources. Remove it"
            )
    return found
