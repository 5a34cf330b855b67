"""The command line for a single ACL, for the advice in messages. Pure."""

from __future__ import annotations

import shlex

from kbroker.security.acls import WILDCARD, Acl, Pattern, Permission, Resource

_OPTIONS = {
    Resource.TOPIC: "--topic",
    Resource.GROUP: "--group",
    Resource.TRANSACTIONAL_ID: "--transactional-id",
}


def command_for(acl: Acl, *, removes: bool) -> str:
    """Return, in backticks, the command that creates or removes this ACL and no other."""
    kind, _, user = acl.principal.partition(":")
    is_prefixed, denies = acl.pattern == Pattern.PREFIXED, acl.permission == Permission.DENY
    is_cluster = acl.resource == Resource.CLUSTER and not is_prefixed
    can_be_typed = (
        kind == "User" and user and user == user.strip() and f"{user}{acl.name}{acl.host}".isprintable()
    )
    if not (can_be_typed and (is_cluster or acl.resource in _OPTIONS)):
        return f"`kafka-acls --{'remove' if removes else 'add'}` for it"
    words = ["kbroker", "acl", "remove" if removes else "deny" if denies else "allow", acl.principal]
    words.append(acl.in_words()["operation"].lower().replace("_", "-"))
    words += ["--cluster"] if is_cluster else [_OPTIONS[Resource(acl.resource)], acl.name]
    words += ["--prefixed"] * is_prefixed
    words += ["--host", acl.host] * (removes or acl.host != WILDCARD)  # `remove` takes all hosts without it
    words += ["--deny"] * (removes and denies)
    return f"`{shlex.join(words)}`"
