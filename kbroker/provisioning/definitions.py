"""`Definitions`: the entries of a file or of a cluster, and the JSON that `kbroker export` writes. Pure."""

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
Place = tuple[str | int, ...]


class WrongDefinition(Exception):
    """A fault of the file, with its fix. `at` is its place, its line, or the label of its entry."""

    def __init__(self, message: str, at: Place | int | str | None = None) -> None:
        super().__init__(message)
        self.at = at


class Topic(msgspec.Struct, frozen=True, omit_defaults=True):
    """A topic, with the configs that were set on it. None: the brokers' default at first, and any number later."""

    name: str
    partitions: int | None = None
    replication_factor: int | None = None
    configs: dict[str, str] = {}

    @property
    def key(self) -> str:
        """The name as Kafka compares it: two that differ only in . and _ collide."""
        return self.name.replace(".", "_")

    def __str__(self) -> str:
        return f"topic {self.name}"


class Quota(msgspec.Struct, frozen=True):
    """The limits of a user, a client id, both, or an address. None names the default entity of a type."""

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
    """A SCRAM user, with the source of its password. An export has none: no broker gives out credentials."""

    name: str
    password_env: str | None = None
    password_file: str | None = None

    @property
    def has_source(self) -> bool:
        """Whether the entry names a password."""
        return bool(self.password_env or self.password_file)

    def __str__(self) -> str:
        return f"user {self.name}"


class Import(msgspec.Struct, frozen=True):
    """A schema's reference to a subject. Without a version it means the file's schema, or else the latest."""

    name: str
    subject: str
    version: int | None = None


class Subject(msgspec.Struct, frozen=True):
    """A subject of the schema registry, with its latest schema. `files` reads a `file` into `schema`."""

    name: str
    schema: str = ""
    file: str | None = None
    type: str | None = None
    references: tuple[Import, ...] = ()
    compatibility: str | None = None
    # A later file's entry replaces only the fields that it has, also with an empty value.
    has_source: bool = True
    lists_references: bool = False

    def __str__(self) -> str:
        return f"schema {self.name}"


Entry = Topic | Acl | Quota | User | Group | Subject


class Prefixes:
    """A set of prefixes. A look-up takes about as long for thousands as for one."""

    def __init__(self, prefixes: Iterable[str]) -> None:
        self._shortest: list[str] = []  # sorted, and none begins with another
        for prefix in sorted(prefixes):
            if not (self._shortest and prefix.startswith(self._shortest[-1])):
                self._shortest.append(prefix)

    def of(self, name: str) -> str | None:
        """Return the shortest prefix with which a name begins, if there is one."""
        at = bisect_right(self._shortest, name) - 1
        return self._shortest[at] if at >= 0 and name.startswith(self._shortest[at]) else None


@dataclass(frozen=True)
class Definitions:
    """The content of a file, or of a cluster."""

    topics: list[Topic] = field(default_factory=list)
    acls: list[Acl] = field(default_factory=list)
    quotas: list[Quota] = field(default_factory=list)
    users: list[User] = field(default_factory=list)
    groups: list[Group] = field(default_factory=list)
    schemas: list[Subject] = field(default_factory=list)  # each behind those that it refers to
    prefixes: tuple[str, ...] = ()  # of the names that the file claims
    # The principals whose ACLs the file manages; one that ends with * is a prefix. None: all.
    principals: tuple[str, ...] | None = None
    # The sections that the file has, also empty ones. Only these are pruned.
    sections: frozenset[str] = field(default=frozenset(), compare=False)
    places: Mapping[str, Place] = field(default_factory=dict, compare=False)  # by the label of each entry

    def claims(self, name: str) -> bool:
        """Tell whether a name begins with one of the prefixes."""
        return self._claimed.of(name) is not None

    def manages(self, principal: str) -> bool:
        """Tell whether the file lists all ACLs that a principal has on the names with the prefixes."""
        names, prefixes = self._managed
        return self.principals is None or principal in names or prefixes.of(principal) is not None

    def prunes(self, section: str) -> bool:
        """Tell whether a section lists all entries with the prefixes."""
        return bool(self.prefixes) and section in self.sections

    @cached_property
    def user_names(self) -> frozenset[str]:
        """The names of a file's users. Not for a cluster's definitions, whose lists grow while it is read."""
        return frozenset(user.name for user in self.users)

    @cached_property
    def _claimed(self) -> Prefixes:
        return Prefixes(self.prefixes)

    @cached_property
    def _managed(self) -> tuple[frozenset[str], Prefixes]:
        principals = self.principals or ()
        return frozenset(principals), Prefixes(each[:-1] for each in principals if each.endswith("*"))


def label_of(entry: Entry) -> str:
    """Name an entry in a message."""
    return entry.in_a_line() if isinstance(entry, Acl) else str(entry)


def encode(definitions: Definitions) -> str:
    """Return the text of an export: one entry a line, for grep and diff."""
    sections = {
        "topics": msgspec.to_builtins(definitions.topics),
        "acls": [acl.in_words() for acl in definitions.acls],
        "quotas": msgspec.to_builtins(definitions.quotas),
        "users": [user.name for user in definitions.users],
    }
    if definitions.groups:  # versions before 0.6.0 refuse a file with this section
        sections["groups"] = msgspec.to_builtins(definitions.groups)
    parts = [f'  "format": {FORMAT}']
    for name, entries in sections.items():
        lines = ",\n".join(f"    {json.dumps(entry, ensure_ascii=False)}" for entry in entries)
        parts.append(f'  "{name}": [\n{lines}\n  ]' if entries else f'  "{name}": []')
    return "{\n" + ",\n".join(parts) + "\n}\n"
