"""The command lines for single ACLs, configs and limits, for the advice in messages. Pure."""

from __future__ import annotations

import shlex
from collections.abc import Iterable

from kbroker.provisioning.definitions import Group, Quota, Topic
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


def command_to_unset(entry: Topic | Group | Quota, names: Iterable[str]) -> str:
    """Return, in backticks, the command that unsets these configs or limits."""
    if isinstance(entry, Quota):
        words = ["quota", "remove", *names]
        for kind, name in entry.entity.items():
            words += [f"--default-{kind}"] if name is None else [f"--{kind}", name]
    else:
        words = ["config", "set", "topic" if isinstance(entry, Topic) else "group", entry.name]
        words += [f"--unset={name}" for name in names]
    return f"`kbroker {shlex.join(words)}`"
