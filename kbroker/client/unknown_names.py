"""Names of groups, users and topics that a cluster accepts although it does not know them, and that may be mistyped.

A commit creates its group, and an ACL may name anybody and anything. The checks only advise: what the caller may not
see is not reported, and a refused request is no error.
"""

from __future__ import annotations

import heapq
from bisect import bisect_left
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import suppress
from difflib import SequenceMatcher
from itertools import chain, islice
from typing import NamedTuple

from kbroker.client import acls
from kbroker.client.cluster import Cluster
from kbroker.client.errors import ClientError
from kbroker.client.groups import list_groups
from kbroker.client.resending import receipts
from kbroker.client.users import describe_users
from kbroker.errors import ErrorCode, KafkaError
from kbroker.security.acls import WILDCARD, Acl, AclFilter, Pattern, Resource
from kbroker.spelling import WORD_CHARACTERS_MAX

_USER = "User:"
_WITHOUT_CREDENTIALS = (WILDCARD, "ANONYMOUS")
# The names among which a hint is sought. difflib takes a second for 10,000 similar ones.
NEAREST_MAX = 100
# The users for which a slip is sought. Each is kept in as many forms as it has characters.
MISTYPED_MAX = 1000


class Unknown(NamedTuple):
    """A name that the cluster does not know."""

    name: str
    finding: str  # a sentence without its full stop
    known: Collection[str]  # names that may have been meant


class Expected(NamedTuple):
    """The names that count as known, because the caller is about to create them."""

    users: Collection[str] = ()
    topics: Collection[str] = ()
    principals: Collection[str] = ()  # of other ACLs


_NOTHING = Expected()


async def group_ids(cluster: Cluster) -> list[str]:
    """Return the groups that an unknown one may have meant."""
    with suppress(KafkaError, ClientError):
        return [each.group_id for each in await list_groups(cluster)]
    return []


async def unknown_in_acls(
    cluster: Cluster, new: Sequence[Acl], expected: Expected = _NOTHING, *, at_most: int | None = None
) -> list[Unknown]:
    """Return the users and topics of ACLs that the cluster does not know. Groups mostly come after their ACLs."""
    users = {each.principal.removeprefix(_USER) for each in new}.difference(_WITHOUT_CREDENTIALS)
    topics = {
        (each.name, each.pattern) for each in new if each.resource == Resource.TOPIC and each.name != WILDCARD
    }
    found: list[Unknown] = []
    with suppress(KafkaError, ClientError):
        found += islice(await _unknown_users(cluster, users, expected), at_most) if users else []
    with suppress(KafkaError, ClientError):
        found += islice(await _unknown_topics(cluster, topics, expected), at_most) if topics else []
    return found[:at_most]


def nearest(name: str, known: Iterable[str]) -> list[str]:
    """Return the known names that share the most pairs of adjacent characters with a name."""
    pairs = {name[at : at + 2].lower() for at in range(min(len(name), WORD_CHARACTERS_MAX) - 1)}

    def likeness(other: str) -> int:
        return sum(map(other.lower().__contains__, pairs)) - abs(len(other) - len(name))

    return heapq.nlargest(NEAREST_MAX, known, key=likeness)


async def _unknown_users(cluster: Cluster, users: Iterable[str], expected: Expected) -> Iterator[Unknown]:
    """Look among SCRAM users. Those of certificates, tokens and PLAIN are in no list, so only their ACLs tell of them."""
    scram = {*await describe_users(cluster), *expected.users}
    found, unlisted = [], []
    for user in sorted(set(users) - scram):
        if scram and "=" not in user:  # a certificate's subject has one
            finding = f"there is no SCRAM user {user!r}, so this name can only match a non-SCRAM login"
            found.append(Unknown(user, finding, scram))
        else:
            unlisted.append(user)
    if not unlisted:
        return iter(found)
    principals = {
        *expected.principals,
        *(each.principal for each in await acls.describe(cluster, [AclFilter()])),
    }
    return chain(found, _mistyped(unlisted, {each.removeprefix(_USER) for each in principals}))


def _mistyped(users: Iterable[str], named: Collection[str]) -> Iterator[Unknown]:
    """Yield the users that are nearly one of `named`. Such a pair has a shortened form in common."""
    if not (others := [user for user in users if user not in named][:MISTYPED_MAX]):
        return
    by_form, wanted = defaultdict(list), {form for user in others for form in _shortened(user)}
    for name in named:
        for form in _shortened(name) & wanted:
            by_form[form].append(name)
    for user in others:
        candidates = {name for form in _shortened(user) for name in by_form.get(form, ())}
        if alike := [name for name in sorted(candidates) if _is_typo(user, name)]:
            yield Unknown(user, f"no other ACL refers to the user {user!r}", alike)


def _shortened(name: str) -> set[str]:
    """Return a name in lower case, complete and without each one of its characters."""
    if len(name) > WORD_CHARACTERS_MAX:
        return set()
    lower = name.lower()
    return {lower[:at] + lower[at + 1 :] for at in range(len(lower) + 1)}


def _is_typo(name: str, other: str) -> bool:
    """Tell whether two names differ only in case, and in one character or one swap."""
    blocks = SequenceMatcher(None, name.lower(), other.lower(), autojunk=False).get_matching_blocks()
    return max(len(name), len(other)) - sum(block.size for block in blocks) <= 1


async def _unknown_topics(
    cluster: Cluster, topics: Collection[tuple[str, int]], expected: Expected
) -> Iterator[Unknown]:
    # Of a topic that the caller may not describe, a broker does not tell whether it exists.
    asked = (await cluster.metadata(sorted({name for name, _ in topics}.difference(expected.topics)))).topics
    missing = {each.name for each in asked if each.error_code == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION}
    listed = (await cluster.metadata(None)).topics if missing else []
    known = sorted({*expected.topics, *(each.name or "" for each in listed)})
    # `group resend` creates its topic of receipts, and needs the ACLs for that.
    of_receipts = {name for name, _ in topics if name in missing and name.startswith(receipts.PREFIX)}
    groups = await group_ids(cluster) if of_receipts else []
    others = sorted(each for each in topics if each[0] in missing and each[0] not in of_receipts)
    return chain(_without_hash(topics, groups), _unmatched(others, known))


def _without_hash(patterns: Collection[tuple[str, int]], groups: Iterable[str]) -> Iterator[Unknown]:
    """Yield the names that lack the hash in their group's topic of receipts."""
    for group in groups:
        name, topic = receipts.PREFIX + group, receipts.topic_of(group)
        if name != topic and (name, Pattern.LITERAL) in patterns:
            yield Unknown(name, f"the receipts of the group {group!r} go to {topic}", ())


def _unmatched(patterns: Iterable[tuple[str, int]], known: Sequence[str]) -> Iterator[Unknown]:
    """Yield the names and prefixes that no topic has. `known` is sorted."""
    for name, pattern in patterns:
        if pattern == Pattern.LITERAL:
            yield Unknown(name, f"there is no topic {name!r} yet", known)
        elif (at := bisect_left(known, name)) == len(known) or not known[at].startswith(name):
            yield Unknown(name, f"no topic begins with {name!r} yet", {each[: len(name)] for each in known})
