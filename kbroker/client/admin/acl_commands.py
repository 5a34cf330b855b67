"""Writes the `kbroker acl` command that creates or removes exactly the given ACLs."""

from __future__ import annotations

import re
from collections.abc import Sequence

from kbroker.client.commands import ClusterCommands
from kbroker.security.acl_hosts import as_stored
from kbroker.security.acls import OPERATIONS_OF, WILDCARD, Acl, Operation, Pattern, Permission, Resource

_OPTIONS = {
    Resource.TOPIC: "--topic",
    Resource.GROUP: "--group",
    Resource.TRANSACTIONAL_ID: "--transactional-id",
}


def acl_command(acls: Sequence[Acl], commands: ClusterCommands, *, removes: bool) -> str | None:
    """Return the command for ACLs that differ only in their operation, or None if `kbroker acl` would refuse it."""
    acl = acls[0]
    if not (_can_be_typed(acl) and (removes or all(map(_can_be_created, acls)))):
        return None
    denies = acl.permission == Permission.DENY
    subcommand = "acl remove" if removes else "acl deny" if denies else "acl allow"
    operations = [each.in_words()["operation"].lower().replace("_", "-") for each in acls]
    words = [_OPTIONS[Resource(acl.resource)], acl.name] if acl.resource in _OPTIONS else ["--cluster"]
    words += ["--prefixed"] * (acl.pattern == Pattern.PREFIXED)
    # Without --host, `acl remove` would remove the matching ACLs of every host.
    words += ["--host", acl.host] * (removes or acl.host != WILDCARD)
    words += ["--deny"] * (removes and denies)
    return commands.line(subcommand, acl.principal, *operations, options=words)


def _can_be_typed(acl: Acl) -> bool:
    kind, _, user = acl.principal.partition(":")
    is_cluster = acl.resource == Resource.CLUSTER and acl.pattern == Pattern.LITERAL
    return (
        (is_cluster or acl.resource in _OPTIONS)
        and kind == "User"
        and user == user.strip() != ""
        and f"{user}{acl.name}{acl.host}".isprintable()
    )


def _can_be_created(acl: Acl) -> bool:
    """Return False for an ACL that brokers accept, but that the command line takes for a mistake."""
    try:
        as_stored(acl.host)
    except ValueError:
        return False
    is_for_all = acl.name == WILDCARD and acl.pattern == Pattern.LITERAL
    valid_name = "[A-Za-z0-9._-]+" if acl.resource == Resource.TOPIC else "[^*]+"
    return bool(is_for_all or re.fullmatch(valid_name, acl.name)) and bool(
        acl.operation == Operation.ALL or OPERATIONS_OF[acl.resource] >> acl.operation & 1
    )
