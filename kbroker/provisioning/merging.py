"""Merges several definitions files, such as a base file and the overrides for one environment.

A later file adds entries. For an entry that already exists, it overrides only the fields, configs and limits that it
specifies. A later file cannot remove anything, so ACLs accumulate.

Invariant: the result has exactly the first file's prefixes. If a shell glob passes two teams' files together, they are
therefore never pruned as one.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Sequence
from typing import TypeVar

from msgspec.structs import replace

from kbroker.provisioning.definitions import Definitions, Group, Quota, Subject, Topic, User, WrongDefinition
from kbroker.security.acls import Acl

E = TypeVar("E")


class Merger:
    """Accumulates the merged definitions. Adding a file takes time proportional to that file's size only."""

    def __init__(self, first: Definitions) -> None:
        self._prefixes = first.prefixes
        self._topics: dict[Hashable, Topic] = {}
        self._acls: dict[Acl, None] = {}
        self._quotas: dict[Hashable, Quota] = {}
        self._users: dict[Hashable, User] = {}
        self._groups: dict[Hashable, Group] = {}
        self._schemas: dict[Hashable, Subject] = {}
        self._principals: list[tuple[str, ...]] = []
        self._sections: set[str] = set()
        self.add(first)

    def add(self, later: Definitions) -> None:
        """Merge in the next file's definitions. The location in a WrongDefinition refers to that file."""
        self._check(later)
        _by_key(self._topics, later.topics, lambda topic: topic.key, _topic)
        self._acls.update(dict.fromkeys(later.acls))
        _by_key(self._quotas, later.quotas, lambda quota: quota.key, _quota)
        _by_key(self._users, later.users, str, _user)
        _by_key(self._groups, later.groups, str, _group)
        _by_key(self._schemas, later.schemas, str, _subject)
        if later.principals is not None:
            self._principals.append(later.principals)
        self._sections |= later.sections

    def result(self) -> Definitions:
        """Return the definitions of all files."""
        return Definitions(
            topics=list(self._topics.values()),
            acls=list(self._acls),
            quotas=list(self._quotas.values()),
            users=list(self._users.values()),
            groups=list(self._groups.values()),
            schemas=list(self._schemas.values()),
            prefixes=self._prefixes,
            principals=tuple(each for some in self._principals for each in some)
            if self._principals
            else None,
            sections=frozenset(self._sections),
        )

    def _check(self, later: Definitions) -> None:
        if later.prefixes and set(later.prefixes) != set(self._prefixes):
            raise WrongDefinition(
                f"it has the prefixes [{', '.join(later.prefixes)}], but the first file has "
                f"[{', '.join(self._prefixes)}]. Apply each team's files in a separate run, and set "
                "`prefixes` in the first file of each run",
                ("prefixes",),
            )
        for subject in later.schemas:
            if not subject.has_source and str(subject) not in self._schemas:
                raise WrongDefinition(
                    f"{subject} has no schema text, and no preceding file defines it. Correct the name, or "
                    "add `file` or `schema`",
                    later.value_paths[str(subject)],
                )
        for topic in later.topics:
            if (first := self._topics.get(topic.key, topic)).name != topic.name:
                raise WrongDefinition(
                    f"{topic} collides with {first}, which is defined in a preceding file. Correct the name",
                    later.value_paths[str(topic)],
                )


def _by_key(
    entries: dict[Hashable, E],
    later: Sequence[E],
    key_of: Callable[[E], Hashable],
    merge: Callable[[E, E], E],
) -> None:
    for entry in later:
        key = key_of(entry)
        entries[key] = merge(entries[key], entry) if key in entries else entry


def _topic(earlier: Topic, later: Topic) -> Topic:
    return Topic(
        later.name,
        later.partitions or earlier.partitions,
        later.replication_factor or earlier.replication_factor,
        earlier.configs | later.configs,
        earlier.inherited | later.inherited,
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
