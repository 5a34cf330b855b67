"""Names of groups, users and topics that a cluster accepts although it does not know them, and that may be mistyped.

A commit creates its group, and an ACL may name anybody and anything. The checks only advise: what the caller may not
see is not reported, and a refused request is no error.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from contextlib import suppress
from difflib import SequenceMatcher
from typing import NamedTuple

from kbroker.client import acls
from kbroker.client.cluster import Cluster
from kbroker.client.errors import ClientError
from kbroker.client.groups import list_groups
from kbroker.client.users import describe_users
from kbroker.errors import ErrorCode, KafkaError
from kbroker.security.acls import WILDCARD, Acl, AclFilter, Pattern, Resource

_USER = "User:"
_WITHOUT_CREDENTIALS = (WILDCARD, "ANONYMOUS")


class Unknown(NamedTuple):
    """A name that the cluster does not know."""

    name: str
    finding: str  # a sentence without its full stop
    known: Collection[str]  # names that may have been meant


async def group_ids(cluster: Cluster) -> list[str]:
    """Return the groups that an unknown one may have meant."""
    with suppress(KafkaError, ClientError):
        return [each.group_id for each in await list_groups(cluster)]
    return []


async def unknown_in_acls(cluster: Cluster, new: Sequence[Acl]) -> list[Unknown]:
    """Return the users and topics of ACLs that the cluster does not know. Groups mostly come after their ACLs."""
    users = {each.principal.removeprefix(_USER) for each in new}.difference(_WITHOUT_CREDENTIALS)
    topics = {
        (each.name, each.pattern) for each in new if each.resource == Resource.TOPIC and each.name != WILDCARD
    }
    found = []
    with suppress(KafkaError, ClientError):
        found += await _unknown_users(cluster, users) if users else []
    with suppress(KafkaError, ClientError):
        found += await _unknown_topics(cluster, topics) if topics else []
    return found


async def _unknown_users(cluster: Cluster, users: Iterable[str]) -> list[Unknown]:
    """Look among SCRAM users. Those of certificates, tokens and PLAIN are in no list, so only their ACLs tell of them."""
    scram = await describe_users(cluster)
    found, unlisted = [], []
    for user in sorted(set(users) - scram.keys()):
        if scram and "=" not in user:  # a certificate's subject has one
            finding = f"there is no SCRAM user {user!r}, so only a login of another kind can have this name"
            found.append(Unknown(user, finding, scram))
        else:
            unlisted.append(user)
    if unlisted:
        named = {each.principal.removeprefix(_USER) for each in await acls.describe(cluster, [AclFilter()])}
        alike = {
            user: [each for each in named if _is_typo(user, each)] for user in unlisted if user not in named
        }
        found += [
            Unknown(user, f"no other ACL names the user {user!r}", some)
            for user, some in alike.items()
            if some
        ]
    return found


def _is_typo(name: str, other: str) -> bool:
    """Tell whether two names differ only in case, and in one character or one swap."""
    blocks = SequenceMatcher(None, name.lower(), other.lower(), autojunk=False).get_matching_blocks()
    return max(len(name), len(other)) - sum(block.size for block in blocks) <= 1


async def _unknown_topics(cluster: Cluster, topics: Collection[tuple[str, int]]) -> list[Unknown]:
    # Of a topic that the caller may not describe, a broker does not tell whether it exists.
    asked = (await cluster.metadata(sorted({name for name, _ in topics}))).topics
    missing = {each.name for each in asked if each.error_code == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION}
    if not missing:
        return []
    known = [each.name or "" for each in (await cluster.metadata(None)).topics]
    found = []
    for name, pattern in sorted(each for each in topics if each[0] in missing):
        if pattern == Pattern.LITERAL:
            found.append(Unknown(name, f"there is no topic {name!r} yet", known))
        elif not any(each.startswith(name) for each in known):
            found.append(
                Unknown(name, f"no topic begins with {name!r} yet", {each[: len(name)] for each in known})
            )
    return found
