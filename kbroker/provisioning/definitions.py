"""`Definitions`: the topics, ACLs and other entries of a file or a cluster, and their JSON form for `kbroker export`."""

from __future__ import annotations

import json
from bisect import bisect_right
from collections.abc import Hashable, Iterable, Mapping
from dataclasses import dataclass, field
from functools import cached_property

import msgspec

from kbroker.security.acls import Acl

FORMAT = 1
REPLICAS_MAX, PARTITIONS_MAX = 2**15 - 1, 2**31 - 1
EXPORTED_SECTIONS = ("topics", "acls", "quotas", "users", "groups")
SECTIONS = (*EXPORTED_SECTIONS, "schemas")
ENTITY_TYPES = ("user", "client-id", "ip")
LIMITS = {
    "producer_byte_rate": "Bytes per second, such as 10MiB.",
    "consumer_byte_rate": "Bytes per second, such as 10MiB.",
    "request_percentage": "Percent of one thread's time.",
    "controller_mutation_rate": "Partitions created or deleted per second.",
    "connection_creation_rate": "Connections per second. Applies only to IP addresses.",
}

# The keys and indexes that lead from the top of a file to a value.
ValuePath = tuple[str | int, ...]


class WrongDefinition(Exception):
    """An error in a definitions file. `at` locates it by a `ValuePath`, a line number or an entry's label."""

    def __init__(self, message: str, at: ValuePath | int | str | None = None) -> None:
        super().__init__(message)
        self.at = at


class Topic(msgspec.Struct, frozen=True, omit_defaults=True):
    """A topic and its config overrides.

    If `partitions` or `replication_factor` is None, a new topic gets the brokers' default and an existing topic is left
    as is.

    `inherited` has the retention configs that the topic inherits from its brokers. In a file, these are the values of the
    exported cluster, and a plan sets each of them only if the topic would otherwise get a different value.
    """

    name: str
    partitions: int | None = None
    replication_factor: int | None = None
    configs: dict[str, str] = {}
    inherited: dict[str, str] = {}

    @property
    def key(self) -> str:
        """The key for detecting collisions. Kafka rejects two topic names that differ only in "." versus "_"."""
        return self.name.replace(".", "_")

    def __str__(self) -> str:
        return f"topic {self.name}"


class Quota(msgspec.Struct, frozen=True):
    """The quota of a user, a client id, both, or an IP address. In `entity`, None means the default entity of that type."""

    entity: dict[str, str | None]
    limits: dict[str, float]

    @property
    def key(self) -> Hashable:
        return frozenset(self.entity.items())

    @property
    def name(self) -> str:
        return ", ".join(sorted(f"{kind} {name or '<default>'}" for kind, name in self.entity.items()))

    def __str__(self) -> str:
        return f"quota of {self.name}"


class Group(msgspec.Struct, frozen=True):
    """The configs that were set for a group id, whether the group exists or not."""

    name: str
    configs: dict[str, str]

    def __str__(self) -> str:
        return f"group {self.name}"


class User(msgspec.Struct, frozen=True):
    """A SCRAM user, and where to read its password. Exported users have no password, because brokers never return one."""

    name: str
    password_env: str | None = None
    password_file: str | None = None

    @property
    def has_source(self) -> bool:
        """Whether the entry specifies a variable or a file to read the password from."""
        return bool(self.password_env or self.password_file)

    def __str__(self) -> str:
        return f"user {self.name}"


class Import(msgspec.Struct, frozen=True):
    """A schema reference. Without `version`, it means the schema declared in the file, or else the latest version."""

    name: str
    subject: str
    version: int | None = None


class Subject(msgspec.Struct, frozen=True):
    """A schema registry subject and its latest schema. If `file` is set, `Files` loads its content into `schema`."""

    name: str
    schema: str = ""
    file: str | None = None
    type: str | None = None
    references: tuple[Import, ...] = ()
    compatibility: str | None = None
    # Whether the entry sets `file` or `schema`, and whether it sets `references`. Merging needs these flags to tell an
    # omitted field from an empty one.
    has_source: bool = True
    lists_references: bool = False

    def __str__(self) -> str:
        return f"schema {self.name}"


Entry = Topic | Acl | Quota | User | Group | Subject


class Prefixes:
    """A set of name prefixes, matched by binary search so that lookups stay fast with thousands of them."""

    def __init__(self, prefixes: Iterable[str]) -> None:
        self._shortest: list[str] = []  # sorted, without prefixes that a shorter prefix already covers
        for prefix in sorted(prefixes):
            if not (self._shortest and prefix.startswith(self._shortest[-1])):
                self._shortest.append(prefix)

    def of(self, name: str) -> str | None:
        """Return the shortest prefix with which a name begins, if there is one."""
        at = bisect_right(self._shortest, name) - 1
        return self._shortest[at] if at >= 0 and name.startswith(self._shortest[at]) else None


@dataclass(frozen=True)
class Definitions:
    """The topics, ACLs, quotas, users, groups and schemas that a file declares or that a cluster has."""

    topics: list[Topic] = field(default_factory=list)
    acls: list[Acl] = field(default_factory=list)
    quotas: list[Quota] = field(default_factory=list)
    users: list[User] = field(default_factory=list)
    groups: list[Group] = field(default_factory=list)
    schemas: list[Subject] = field(default_factory=list)  # in dependency order, referenced subjects first
    # The file manages ("claims") the names that start with one of these prefixes.
    prefixes: tuple[str, ...] = ()
    # The principals whose ACLs the file manages, or None for all principals. A trailing * matches a prefix.
    principals: tuple[str, ...] | None = None
    # The sections that are present in the file, including empty ones. Only these sections are pruned.
    sections: frozenset[str] = field(default=frozenset(), compare=False)
    # The location of each entry in the file, by the entry's label (see `label_of`).
    value_paths: Mapping[str, ValuePath] = field(default_factory=dict, compare=False)

    def claims(self, name: str) -> bool:
        """Return whether `name` starts with one of the file's `prefixes`, which means that the file manages it."""
        return self._claimed.of(name) is not None

    def manages(self, principal: str) -> bool:
        """Return whether the file's `principals` list covers `principal`. A file without the list covers all principals."""
        names, prefixes = self._managed
        return self.principals is None or principal in names or prefixes.of(principal) is not None

    def prunes(self, section: str) -> bool:
        """Return whether --prune applies to `section`. The file must have prefixes and contain that section."""
        return bool(self.prefixes) and section in self.sections

    @cached_property
    def user_names(self) -> frozenset[str]:
        """The declared users' names. The result is cached, so do not use it before `users` is complete."""
        return frozenset(user.name for user in self.users)

    @cached_property
    def _claimed(self) -> Prefixes:
        return Prefixes(self.prefixes)

    @cached_property
    def _managed(self) -> tuple[frozenset[str], Prefixes]:
        principals = self.principals or ()
        return frozenset(principals), Prefixes(each[:-1] for each in principals if each.endswith("*"))


def label_of(entry: Entry) -> str:
    """Return the label that identifies an entry in messages, such as "topic orders"."""
    return entry.in_a_line() if isinstance(entry, Acl) else str(entry)


def encode(definitions: Definitions) -> str:
    """Return the JSON for `kbroker export`, with one entry per line so that it works well with grep and diff."""
    sections = {
        "topics": msgspec.to_builtins(definitions.topics),
        "acls": [acl.in_words() for acl in definitions.acls],
        "quotas": msgspec.to_builtins(definitions.quotas),
        "users": [user.name for user in definitions.users],
    }
    # Omit an empty `groups` section, which would let --prune delete the group configs of the file's prefixes.
    if definitions.groups:
        sections["groups"] = msgspec.to_builtins(definitions.groups)
    parts = [f'  "format": {FORMAT}']
    for name, entries in sections.items():
        lines = ",\n".join(f"    {json.dumps(entry, ensure_ascii=False)}" for entry in entries)
        parts.append(f'  "{name}": [\n{lines}\n  ]' if entries else f'  "{name}": []')
    return "{\n" + ",\n".join(parts) + "\n}\n"
