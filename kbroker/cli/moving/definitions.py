"""`Definitions`: a cluster's topics, ACLs, quotas, user names and configs of groups, and their JSON file. Pure."""

from __future__ import annotations

import json
from collections.abc import Callable, Hashable
from dataclasses import dataclass, field
from enum import IntEnum
from typing import Annotated, Any, TypeVar

import msgspec

from kbroker.cli.output import did_you_mean, json_text
from kbroker.cluster.names import INTERNAL_TOPICS
from kbroker.config.text import decode_text
from kbroker.config.units import number_of, without_units
from kbroker.protocol.wire import STRING_BYTES_MAX
from kbroker.security.acl_hosts import why_invalid
from kbroker.security.acls import CLUSTER_NAME, Acl, Operation, Pattern, Permission, Resource

T = TypeVar("T")

FORMAT = 1
REPLICAS_MAX = 2**15 - 1

_Name = Annotated[str, msgspec.Meta(min_length=1)]


class WrongDefinition(Exception):
    """A fault of the file, with its place and its fix. The caller adds the file's name."""


class Topic(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """A topic, with the configs that were set on it."""

    name: _Name
    partitions: Annotated[int, msgspec.Meta(ge=1, lt=2**31)]
    replication_factor: Annotated[int, msgspec.Meta(ge=1, le=REPLICAS_MAX)]
    configs: dict[str, str] = {}

    def __str__(self) -> str:
        return f"topic {self.name}"


class Quota(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The limits of a user, a client id, both, or an address. None names the default entity of a type."""

    entity: dict[str, _Name | None]
    limits: dict[str, float]

    @property
    def key(self) -> Hashable:
        return frozenset(self.entity.items())

    def __str__(self) -> str:
        names = sorted(f"{kind} {name or '<default>'}" for kind, name in self.entity.items())
        return f"quota of {', '.join(names)}"


class Group(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The configs that were set for a group id, whether the group exists or not."""

    name: _Name
    configs: dict[str, str]

    def __str__(self) -> str:
        return f"group {self.name}"


class _AclEntry(msgspec.Struct, forbid_unknown_fields=True):
    """An ACL as `kbroker acl list -o json` prints it."""

    principal: _Name
    host: str
    permission: str
    operation: str
    resource_type: str
    pattern: str
    resource: _Name


@dataclass(frozen=True, slots=True)
class Definitions:
    """The content of a file, or of a cluster."""

    topics: list[Topic] = field(default_factory=list)
    acls: list[Acl] = field(default_factory=list)
    quotas: list[Quota] = field(default_factory=list)
    users: list[str] = field(default_factory=list)  # of SCRAM; no broker gives out their credentials
    groups: list[Group] = field(default_factory=list)


def encode(definitions: Definitions) -> str:
    """Return the file's text: one entry a line, for grep and diff."""
    sections = msgspec.to_builtins(definitions) | {"acls": [acl.in_words() for acl in definitions.acls]}
    if not definitions.groups:
        del sections["groups"]  # versions before 0.6.0 refuse a file with this section
    parts = [f'  "format": {FORMAT}']
    for name, entries in sections.items():
        lines = ",\n".join(f"    {json.dumps(entry, ensure_ascii=False)}" for entry in entries)
        parts.append(f'  "{name}": [\n{lines}\n  ]' if entries else f'  "{name}": []')
    return json_text("{\n" + ",\n".join(parts) + "\n}\n")


def decode(data: bytes) -> Definitions:
    """Read a file that a person may have edited. WrongDefinition names its first fault."""
    document = _parse(data)
    if not isinstance(document, dict) or "format" not in document:
        raise WrongDefinition('it has no "format": give a file that `kbroker export` wrote')
    if str(found := document.pop("format")).removesuffix(".0") != str(FORMAT):
        raise WrongDefinition(
            f"it has format {found!r}, not {FORMAT}: import it with the kbroker that wrote it"
        )
    sections = Definitions.__slots__
    for name in document:
        if name not in sections:
            raise WrongDefinition(
                f"{name!r} is no section{did_you_mean(name, sections, otherwise=', '.join(sections))}"
            )
    topics = _entries(document, "topics", _topic)
    quotas = _entries(document, "quotas", _quota)
    _check_distinct(topics, lambda topic: topic.name.replace(".", "_"))  # Kafka takes such names for one
    _check_distinct(quotas, lambda quota: quota.key)
    acls = list(dict.fromkeys(_entries(document, "acls", _acl)))
    users = _entries(document, "users", lambda name: msgspec.convert(name, str))
    groups = _entries(document, "groups", lambda entry: msgspec.convert(_with_plain_configs(entry), Group))
    _check_distinct(groups, lambda group: group.name)
    return Definitions(topics, acls, quotas, users, groups)


def _parse(data: bytes) -> Any:
    try:
        text = decode_text(data)
    except ValueError as error:
        raise WrongDefinition(f"it is {error}") from None
    if not text.strip():
        raise WrongDefinition("it is empty: check that `kbroker export` has succeeded")
    if text.lstrip().startswith("```") or text.rstrip().endswith("```"):
        raise WrongDefinition("it has a Markdown fence: remove the lines with ```")
    try:
        return json.loads(text, object_pairs_hook=_object)
    except json.JSONDecodeError as error:
        raise WrongDefinition(
            f"line {error.lineno}, column {error.colno} is not JSON ({error.msg}): "
            "check quotes and commas, and remove comments"
        ) from None
    except (RecursionError, ValueError):  # thousands of brackets or digits
        raise WrongDefinition("it holds a huge value: give a file that `kbroker export` wrote") from None


def _object(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    """Build a JSON object. A second "acls" must not hide the first, and each text must fit into a request."""
    found: dict[str, Any] = {}
    for key, value in pairs:
        if key in found:
            raise WrongDefinition(f"an object has {key!r} twice: merge the two")
        for text in (key, *(value if isinstance(value, list) else [value])):
            if (
                isinstance(text, str)
                and text.encode(errors="replace")[:STRING_BYTES_MAX].decode(errors="ignore") != text
            ):
                raise WrongDefinition(
                    f"{text[:40]!r} is no Unicode text of at most {STRING_BYTES_MAX:,} bytes: correct it"
                )
        found[key] = value
    return found


def _entries(document: dict[str, Any], section: str, read: Callable[[Any], T]) -> list[T]:
    given = document.get(section, [])
    if not isinstance(given, list):
        raise WrongDefinition(f'"{section}" is no list: put its entries between [ and ]')
    entries = []
    for number, entry in enumerate(given, 1):
        try:
            entries.append(read(entry))
        except (msgspec.ValidationError, WrongDefinition) as error:
            name = isinstance(entry, dict) and (entry.get("name") or entry.get("principal"))
            place = f'entry {number} of "{section}"' + (f" ({name!r})" if name else "")
            fix = "" if isinstance(error, WrongDefinition) else ": correct or remove the entry"
            raise WrongDefinition(f"{place}: {error}{fix}") from None
    return entries


def _with_plain_configs(entry: Any) -> Any:
    """Turn an entry's configs into texts that brokers take: people write units, and leave out the quotes around numbers."""
    if isinstance(entry, dict) and isinstance(configs := entry.get("configs"), dict):
        configs.update(
            without_units({name: value for name, value in configs.items() if isinstance(value, str)})
        )
        configs.update(
            {name: json.dumps(value) for name, value in configs.items() if isinstance(value, int | float)}
        )
    return entry


def _topic(entry: Any) -> Topic:
    topic = msgspec.convert(_with_plain_configs(entry), Topic, strict=False)
    if topic.name in INTERNAL_TOPICS:
        raise WrongDefinition("the brokers create this topic themselves: remove the entry")
    return topic


def _quota(entry: Any) -> Quota:
    if isinstance(entry, dict) and isinstance(limits := entry.get("limits"), dict):
        for key, text in limits.items():
            if isinstance(text, str) and (number := number_of(key, text)) is not None:
                limits[key] = number
    return msgspec.convert(entry, Quota, strict=False)


def _acl(entry: Any) -> Acl:
    words = msgspec.convert(entry, _AclEntry)
    resource = _code(Resource, words.resource_type), words.resource, _code(Pattern, words.pattern)
    effect = _code(Operation, words.operation), _code(Permission, words.permission)
    acl = Acl(*resource, words.principal, words.host, *effect)
    # CreateAcls has no trial run, so these are the broker's checks.
    if ":" not in acl.principal:
        raise WrongDefinition(f"the principal has no type: write User:{acl.principal}")
    if acl.resource == Resource.CLUSTER and acl.name != CLUSTER_NAME:
        raise WrongDefinition(f"the cluster has one name in ACLs: write {CLUSTER_NAME}")
    if why := why_invalid(acl.host):
        raise WrongDefinition(why)
    return acl


def _code(kind: type[IntEnum], word: str) -> int:
    names = kind.__members__
    if word.upper() not in names:
        raise WrongDefinition(f"{word!r} is no {kind.__name__.lower()}: choose among {', '.join(names)}")
    return names[word.upper()]


def _check_distinct(entries: list[T], key_of: Callable[[T], Hashable]) -> None:
    seen: dict[Hashable, T] = {}
    for entry in entries:
        if (first := seen.setdefault(key_of(entry), entry)) is not entry:
            raise WrongDefinition(f"{entry} collides with the earlier {first}: remove one of them")
