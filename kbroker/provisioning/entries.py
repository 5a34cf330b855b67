"""Validates a parsed file and converts it to `Definitions`. `json_schema` describes the same format for editors."""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Hashable, Iterable, Mapping
from graphlib import CycleError, TopologicalSorter
from typing import Any, TypeVar

from kbroker.cluster.names import INTERNAL_TOPICS
from kbroker.config.groups import GROUP_OPTIONS
from kbroker.config.options import BOOLEAN, Option
from kbroker.config.topics import RETENTION_CONFIGS, TOPIC_OPTIONS
from kbroker.config.units import is_ambiguous, number_of, unit_of, without_units
from kbroker.provisioning.acl_entries import acls_in, principal_in
from kbroker.provisioning.budget import Budget
from kbroker.provisioning.definitions import (
    FORMAT,
    PARTITIONS_MAX,
    REPLICAS_MAX,
    SECTIONS,
    Definitions,
    Entry,
    Group,
    Import,
    Quota,
    Subject,
    Topic,
    User,
    ValuePath,
    WrongDefinition,
    label_of,
)
from kbroker.provisioning.values import BLANK, FLAGS, Value, hint_for_indentation
from kbroker.schemas.model import SCHEMA_TYPES
from kbroker.text.spelling import did_you_mean

E = TypeVar("E", bound=Entry)

# The maximum number of entries in a section, about as many as the largest export has. An ACL entry counts once for each
# ACL that it expands to.
ENTRIES_MAX = 500_000
LEVELS = ("NONE", *(each + how for each in ("BACKWARD", "FORWARD", "FULL") for how in ("", "_TRANSITIVE")))
KEYS = ("format", "prefixes", "principals", *SECTIONS)
FIELDS = {
    "topics": ("name", "partitions", "replication_factor", "configs", "inherited"),
    "groups": ("name", "configs"),
    "quotas": ("entity", "limits"),
    "users": ("name", "password_env", "password_file"),
    "schemas": ("subject", "file", "schema", "type", "references", "compatibility"),
}


def definitions_in(root: Any, budget: Budget, first: Definitions | None = None) -> Definitions:
    """Return a document's definitions. Raises WrongDefinition for the first error.

    `first` has the definitions of the run's first file if this document will be merged into them.
    """
    if not isinstance(root, dict):
        raise WrongDefinition(
            "it has no sections. Start it with a section such as `topics:`. The valid sections are "
            f"{', '.join(SECTIONS)}"
        )
    if (found := root.get("format", str(FORMAT))) not in (str(FORMAT), f"{FORMAT}.0"):
        raise WrongDefinition(
            f"it has format {str(found)[:20]}, but only format {FORMAT} is supported. Import it with the "
            "kbroker version that wrote it",
            ("format",),
        )
    for name in root:
        # Keys that start with x- are ignored, so that a file can define YAML anchors under them.
        if name not in KEYS and name != "$schema" and not name.startswith("x-"):
            hint = hint_for_indentation(name, ("configs", "limits")) or did_you_mean(
                name, KEYS, otherwise=", ".join(KEYS)
            )
            raise WrongDefinition(f"unknown section {name[:60]!r}{hint}", (name,))
    file = _Sections(root, budget, has_prefixes=bool(root.get("prefixes") or (first and first.prefixes)))
    is_later = first is not None
    return Definitions(
        topics=file.read("topics", lambda each: [_topic(each)], lambda topic: topic.key),
        acls=list(dict.fromkeys(file.read("acls", acls_in))),
        quotas=file.read("quotas", lambda each: [_quota(each)], lambda quota: quota.key),
        users=list(dict.fromkeys(file.read("users", lambda each: [_user(each)], _user_key))),
        groups=file.read("groups", lambda each: [_group(each)], str),
        schemas=referenced_first(file.read("schemas", lambda each: [_subject(each, is_later=is_later)], str)),
        prefixes=tuple(map(prefix_in, Value(root.get("prefixes"), ("prefixes",)).items())),
        principals=_principals(Value(root["principals"], ("principals",))) if "principals" in root else None,
        sections=frozenset(root.keys() & SECTIONS),
        value_paths=file.value_paths,
    )


class _Sections:
    """Reads a file's sections, and records each entry's location for error messages."""

    def __init__(self, root: Mapping[str, Any], budget: Budget, *, has_prefixes: bool) -> None:
        self._root, self._budget, self._has_prefixes = root, budget, has_prefixes
        self.value_paths: dict[str, ValuePath] = {}

    def read(
        self,
        section: str,
        entries_in: Callable[[Value], Iterable[E]],
        key_of: Callable[[E], Hashable] | None = None,
    ) -> list[E]:
        """Return a section's entries. With `key_of`, two entries with the same key are an error."""
        if self._root.get(section, []) in (None, ""):
            raise WrongDefinition(
                f"`{section}` has no entries. Use `{section}: []` for an empty section, or remove the line",
                (section,),
            )
        entries: list[E] = []
        seen: dict[Hashable, E] = {}
        for number, value in enumerate(Value(self._root.get(section), (section,)).items(), 1):
            try:
                self._refuse_bare_keys(value)
                for entry in entries_in(value):
                    if key_of and (first := seen.setdefault(key_of(entry), entry)) is not entry:
                        raise value.wrong(
                            f"{entry} collides with {first}, which appears earlier in the file. Remove one "
                            "of them"
                        )
                    if len(entries) == ENTRIES_MAX:
                        raise value.wrong(
                            f"the section has more than {ENTRIES_MAX:,} entries. Split the file"
                        )
                    entries.append(entry)
                    self._budget.spend(len(label := label_of(entry)), value.value_path)
                    self.value_paths.setdefault(label, value.value_path)
            except WrongDefinition as error:
                raise WrongDefinition(
                    f'entry {number} of "{section}"{_named(value)}: {error}', error.at
                ) from None
        return entries

    def _refuse_bare_keys(self, entry: Value) -> None:
        """Reject `configs:` or `limits:` with no value in a file with prefixes.

        The file may have been truncated, and pruning would then unset all of the entry's values.
        """
        if self._has_prefixes and isinstance(entry.raw, dict):
            for key in ("configs", "limits"):
                if entry.raw.get(key, {}) in (None, ""):
                    raise entry.mapping()[key].wrong(
                        f"`{key}` has no values. Use `{key}: {{}}` to leave it empty, or indent the values "
                        "below it"
                    )


def _named(value: Value) -> str:
    fields = value.raw if isinstance(value.raw, dict) else {}
    name = fields.get("name") or fields.get("principal") or fields.get("subject")
    return f" ({name[:60]!r})" if isinstance(name, str) else ""


def prefix_in(value: Value) -> str:
    """Validate and return one item of the file's `prefixes` list."""
    prefix = value.text()
    if re.search(r"[*,\s]", prefix):
        raise value.wrong(
            f"the prefix {prefix[:60]!r} contains *, a comma or a space. Use a list such as [shop., pay.]"
        )
    if prefix.startswith("_"):
        raise value.wrong(f"the prefix {prefix[:60]!r} would match internal topics. Remove it")
    return prefix


def _principals(value: Value) -> tuple[str, ...]:
    if value.raw in (None, ""):
        raise value.wrong(
            "`principals` has no entries. Use `principals: []` to match no principals, or remove the line "
            "to match all"
        )
    for each in value.items():
        kind, _, name = principal_in(each).partition(":")
        if kind != "User" and kind.lower() == "user":
            raise each.wrong(f"the principal's type must be spelled User, not {kind}. Use User:{name}")
        if name == "*":
            raise each.wrong(f"{kind}:* would match every team's ACLs. Specify a prefix, as in User:shop.*")
        if "*" in name[:-1] or not name or name != name.strip() or re.search(r"[,\s]User:", name):
            raise each.wrong(
                f"{each.text()[:60]!r} is not a valid principal or prefix. Use a list such as [User:ann, "
                "User:shop.*]"
            )
    return tuple(each.text() for each in value.items())


def _topic(value: Value) -> Topic:
    fields = value.fields(FIELDS["topics"], "name")
    if (name := fields["name"].text()) in INTERNAL_TOPICS:
        raise value.wrong("the brokers create this topic themselves. Remove the entry")
    partitions, replicas = fields.get("partitions"), fields.get("replication_factor")
    return Topic(
        name,
        partitions.count(PARTITIONS_MAX) if partitions else None,
        replicas.count(REPLICAS_MAX) if replicas else None,
        _configs(fields["configs"], TOPIC_OPTIONS) if "configs" in fields else {},
        _inherited(fields["inherited"]) if "inherited" in fields else {},
    )


def _inherited(value: Value) -> dict[str, str]:
    if value.mapping():
        value.fields(RETENTION_CONFIGS)  # rejects any other config
    return _configs(value, TOPIC_OPTIONS)


def _group(value: Value) -> Group:
    fields = value.fields(FIELDS["groups"], "name", "configs")
    return Group(fields["name"].text(), _configs(fields["configs"], GROUP_OPTIONS))


def _configs(value: Value, options: Mapping[str, Option]) -> dict[str, str]:
    """Return configs in the form that brokers expect, converting units, YAML lists, and booleans such as `yes`."""
    configs = {}
    for name, each in value.mapping().items():
        option = options.get(Value(name, each.value_path).text())
        if isinstance(each.raw, list):
            configs[name] = Value(",".join(part.text() for part in each.items()), each.value_path).text(
                may_be_empty=True
            )
        elif option is None:
            if each.raw is BLANK and name in ("delete", "compact"):
                raise each.wrong('a comma inside { } starts a new entry. Write "compact,delete" in quotes')
            configs[name] = each.text(may_be_empty=True)
        elif option.type is BOOLEAN and each.text().lower() in FLAGS:
            configs[name] = str(each.flag()).lower()
        else:
            configs[name] = each.unambiguous(may_be_empty=True)
    return without_units(configs)


def _quota(value: Value) -> Quota:
    fields = value.fields(FIELDS["quotas"], "entity", "limits")
    entity = {
        Value(kind, name.value_path).text(): None if name.raw is None else name.text()
        for kind, name in fields["entity"].mapping().items()
    }
    if not entity:
        raise fields["entity"].wrong(
            "`entity` is empty. Use {user: NAME}, {client-id: NAME} or {ip: ADDRESS}"
        )
    limits = {
        Value(key, each.value_path).text(): _limit(key, each)
        for key, each in fields["limits"].mapping().items()
    }
    return Quota(entity, limits)


def _limit(key: str, value: Value) -> float:
    text, unit = value.unambiguous(), unit_of(key)
    if unit and is_ambiguous(text):
        raise value.wrong(
            f"`{key}` is {text[:40]}, which is ambiguous. Write it without a thousands separator"
        )
    try:
        limit = float(text if (number := number_of(key, text)) is None else number)
    except ValueError:
        limit = math.nan
    if not math.isfinite(limit):
        raise value.wrong(f"`{key}` is {text[:40]!r}. Use a number{f', or {unit.example}' if unit else ''}")
    return limit


def _user(value: Value) -> User:
    if not isinstance(value.raw, dict):
        return User(value.text())
    if "password" in value.raw:
        raise value.mapping()["password"].wrong(
            "a password does not belong in this file. Use password_env: VARIABLE, or password_file: PATH"
        )
    texts = {name: each.text() for name, each in value.fields(FIELDS["users"], "name").items()}
    user = User(**texts)
    if user.password_env and user.password_file:
        raise value.wrong("the entry has both password_env and password_file. Remove one of them")
    if user.password_env and not re.fullmatch(r"[A-Za-z_]\w*", user.password_env, re.ASCII):
        raise value.wrong(
            "`password_env` is not a valid variable name. Use a name such as SHOP_PASSWORD, without $"
        )
    return user


def _user_key(user: User) -> Hashable:
    """Return the key for detecting duplicate users.

    An entry without a password variable or file gets a unique key, so its name may appear more than once. Files for
    `kbroker import` have always been allowed to repeat a name.
    """
    return user.name if user.has_source else object()


def _subject(value: Value, *, is_later: bool) -> Subject:
    fields = value.fields(FIELDS["schemas"], "subject")
    sources = len(fields.keys() & {"file", "schema"})
    if sources > 1 or not (sources or is_later):
        raise value.wrong("the entry needs either `file` with a path, or `schema` with the text")
    if "schema" in fields and not isinstance(fields["schema"].raw, str):
        raise fields["schema"].wrong(
            "`schema` must be a string. Write `schema: |`, and put the schema on the following lines"
        )
    return Subject(
        fields["subject"].text(),
        schema=fields["schema"].raw if "schema" in fields else "",
        file=fields["file"].text() if "file" in fields else None,
        type=fields["type"].choice("type", SCHEMA_TYPES) if "type" in fields else None,
        references=tuple(map(_import, fields["references"].items())) if "references" in fields else (),
        compatibility=fields["compatibility"].choice("level", LEVELS) if "compatibility" in fields else None,
        has_source=bool(sources),
        lists_references="references" in fields,
    )


def _import(value: Value) -> Import:
    fields = value.fields(Import.__struct_fields__, "name", "subject")
    version = fields["version"].count(PARTITIONS_MAX) if "version" in fields else None
    return Import(fields["name"].text(), fields["subject"].text(), version)


def referenced_first(subjects: list[Subject]) -> list[Subject]:
    """Return the subjects in dependency order, with referenced subjects first. Raises WrongDefinition for a cycle."""
    by_name = {subject.name: subject for subject in subjects}
    needs = {
        name: [
            each.subject for each in subject.references if each.subject in by_name and each.subject != name
        ]
        for name, subject in by_name.items()
    }
    try:
        return [by_name[name] for name in TopologicalSorter(needs).static_order()]
    except CycleError as error:
        raise WrongDefinition(
            f"the references of {' and '.join(error.args[1][1:])} form a cycle. Remove one of them",
            ("schemas",),
        ) from None
