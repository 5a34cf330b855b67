"""Merges the definitions of a later file, such as an environment's, into those of the earlier ones. Pure.

A later file adds entries. In an entry that an earlier file has too, it replaces the single fields, configs and limits
that it names, and all others stay. It cannot remove anything, so ACLs are only added.

Invariant: the result claims the prefixes of the first file, and no others. So files of two teams, which a shell's `*`
may list together, never become one list for `--prune`.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Sequence
from typing import TypeVar

from msgspec.structs import replace

from kbroker.provisioning.definitions import Definitions, Group, Quota, Subject, Topic, User, WrongDefinition

E = TypeVar("E")


def merged(earlier: Definitions, later: Definitions) -> Definitions:
    """Return the definitions of both. WrongDefinition is about the later file."""
    if later.prefixes and set(later.prefixes) != set(earlier.prefixes):
        raise WrongDefinition(
            f"it has the prefixes [{', '.join(later.prefixes)}], and the first file [{', '.join(earlier.prefixes)}]: "
            "apply each team's files in a run of their own, and write `prefixes` into the first of them",
            ("prefixes",),
        )
    known = {subject.name for subject in earlier.schemas}
    for subject in later.schemas:
        if not subject.has_source and subject.name not in known:
            raise WrongDefinition(
                f"no earlier file has {subject}: correct the name, or add `file` or `schema`",
                later.places[str(subject)],
            )
    _refuse_collisions(earlier.topics, later)
    principals = [each.principals for each in (earlier, later) if each.principals is not None]
    return Definitions(
        topics=_by_key(earlier.topics, later.topics, str, _topic),
        acls=list(dict.fromkeys([*earlier.acls, *later.acls])),
        quotas=_by_key(earlier.quotas, later.quotas, lambda quota: quota.key, _quota),
        users=_by_key(earlier.users, later.users, str, _user),
        groups=_by_key(earlier.groups, later.groups, str, _group),
        schemas=_by_key(earlier.schemas, later.schemas, str, _subject),
        prefixes=earlier.prefixes,
        principals=tuple(each for some in principals for each in some) if principals else None,
        sections=earlier.sections | later.sections,
    )


def _refuse_collisions(earlier: Sequence[Topic], later: Definitions) -> None:
    by_key = {topic.key: topic for topic in earlier}
    for topic in later.topics:
        if (first := by_key.get(topic.key, topic)).name != topic.name:
            raise WrongDefinition(
                f"{topic} collides with an earlier file's {first}: correct the name", later.places[str(topic)]
            )


def _by_key(
    earlier: Sequence[E], later: Sequence[E], key_of: Callable[[E], Hashable], merge: Callable[[E, E], E]
) -> list[E]:
    entries: dict[Hashable, E] = {}
    for entry in (*earlier, *later):
        key = key_of(entry)
        entries[key] = merge(entries[key], entry) if key in entries else entry
    return list(entries.values())


def _topic(earlier: Topic, later: Topic) -> Topic:
    return Topic(
        later.name,
        later.partitions or earlier.partitions,
        later.replication_factor or earlier.replication_factor,
        earlier.configs | later.configs,
    )


def _quota(earlier: Quota, later: Quota) -> Quota:
    return Quota(earlier.entity, earlier.limits | later.limits)


def _user(earlier: User, later: User) -> User:
    return later if later.has_source else earlier


def _group(earlier: Group, later: Group) -> Group:
    return Group(later.name, earlier.configs | later.configs)


def _subject(earlier: Subject, later: Subject) -> Subject:
    return replace(
        later if later.has_source else earlier,
        type=later.type or earlier.type,
        references=(later if later.lists_references else earlier).references,
        compatibility=later.compatibility or earlier.compatibility,
    )
