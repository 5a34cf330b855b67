"""Detects possibly mistyped names of groups, users and topics, which a cluster accepts even if they do not exist.

A commit creates its group, and an ACL may refer to any user or resource. The checks are only advisory. They do not
report anything that the caller may not see, and they ignore denied requests.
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

from kbroker.client.admin import acls
from kbroker.client.admin.groups import list_groups
from kbroker.client.admin.users import describe_users
from kbroker.client.cluster import Cluster
from kbroker.client.errors import ClientError
from kbroker.client.resending import receipts
from kbroker.errors import ErrorCode, KafkaError
from kbroker.security.acls import WILDCARD, Acl, AclFilter, Pattern, Resource
from kbroker.text.spelling import WORD_CHARACTERS_MAX

_USER = "User:"
_WITHOUT_CREDENTIALS = (WILDCARD, "ANONYMOUS")
# The maximum number of candidates for a "did you mean" hint. difflib takes a second for 10,000 similar names.
NEAREST_MAX = 100
# The maximum number of users that are checked for typos. Each user needs one variant in memory per character.
MISTYPED_MAX = 1000


class Unknown(NamedTuple):
    """A name that the cluster does not know."""

    name: str
    finding: str  # the warning about the name, without a final period
    known: Collection[str]  # names that may have been meant


class Expected(NamedTuple):
    """The names that count as known, because the caller is about to create them."""

    users: Collection[str] = ()
    topics: Collection[str] = ()
    principals: Collection[str] = ()  # the principals of other planned ACLs


_NOTHING = Expected()


async def group_ids(cluster: Cluster) -> list[str]:
    """Return all group ids as candidates for a mistyped id, or an empty list if the lookup fails."""
    with suppress(KafkaError, ClientError):
        return [each.group_id for each in await list_groups(cluster)]
    return []


async def unknown_in_acls(
    cluster: Cluster, new: Sequence[Acl], expected: Expected = _NOTHING, *, at_most: int | None = None
) -> list[Unknown]:
    """Return the unknown users and topics in ACLs.

    Groups are not checked, because they are usually created after their ACLs.
    """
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
    """Return the users that appear to be unknown.

    Only SCRAM users can be listed, not users of certificates, tokens and PLAIN. So if there are no SCRAM users, or a name
    looks like a certificate's subject, the name is compared with the principals of other ACLs instead.
    """
    scram = {*await describe_users(cluster), *expected.users}
    found, unlisted = [], []
    for user in sorted(set(users) - scram):
        if scram and "=" not in user:  # a name with "=" is probably a certificate's subject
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
    """Yield the users that look like a typo of a name in `named`.

    Two names are compared only if they share a variant from `_shortened`.
    """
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
    """Return the lowercased name and all its variants with one character removed."""
    if len(name) > WORD_CHARACTERS_MAX:
        return set()
    lower = name.lower()
    return {lower[:at] + lower[at + 1 :] for at in range(len(lower) + 1)}


def _is_typo(name: str, other: str) -> bool:
    """Return whether two names differ by at most one character or one swap, ignoring case."""
    blocks = SequenceMatcher(None, name.lower(), other.lower(), autojunk=False).get_matching_blocks()
    return max(len(name), len(other)) - sum(block.size for block in blocks) <= 1


async def _unknown_topics(
    cluster: Cluster, topics: Collection[tuple[str, int]], expected: Expected
) -> Iterator[Unknown]:
    # Request the topics by name, so that a topic the caller may not describe is not mistaken for a missing topic.
    asked = (await cluster.metadata(sorted({name for name, _ in topics}.difference(expected.topics)))).topics
    missing = {each.name for each in asked if each.error_code == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION}
    listed = (await cluster.metadata(None)).topics if missing else []
    known = sorted({*expected.topics, *(each.name or "" for each in listed)})
    # It is normal that the topic in which `group resend` tracks resent records is missing, because the command needs the
    # ACLs before it can create that topic.
    of_receipts = {name for name, _ in topics if name in missing and name.startswith(receipts.PREFIX)}
    groups = await group_ids(cluster) if of_receipts else []
    others = sorted(each for each in topics if each[0] in missing and each[0] not in of_receipts)
    return chain(_without_hash(topics, groups), _unmatched(others, known))


def _without_hash(patterns: Collection[tuple[str, int]], groups: Iterable[str]) -> Iterator[Unknown]:
    """Yield the ACL topic names that are meant for a group's `group resend` topic, but omit that topic's hash suffix."""
    for group in groups:
        name, topic = receipts.PREFIX + group, receipts.topic_of(group)
        if name != topic and (name, Pattern.LITERAL) in patterns:
            yield Unknown(name, f"the receipts of the group {group!r} go to {topic}", ())


def _unmatched(patterns: Iterable[tuple[str, int]], known: Sequence[str]) -> Iterator[Unknown]:
    """Yield the literal names and prefixes that match no topic. `known` must be the sorted topic names."""
    for name, pattern in patterns:
        if pattern == Pattern.LITERAL:
            yield Unknown(name, f"there is no topic {name!r} yet", known)
        elif (at := bisect_left(known, name)) == len(known) or not known[at].startswith(name):
            yield Unknown(name, f"no topic begins with {name!r} yet", {each[: len(name)] for each in known})
