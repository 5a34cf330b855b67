"""Exports the cluster's entries that match some prefixes, as a YAML file that a team can use with `kbroker apply`.

The exported file declares those prefixes, so `--prune` deletes any matching entry that is missing from one of its
sections. A section that cannot be read completely is therefore omitted, because an omitted section is never pruned.

Invariant: applying a fresh export changes nothing, so every value is written in a form that parses back exactly.
"""

from __future__ import annotations

import json
import re
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any

from kbroker.client.cluster import Cluster
from kbroker.client.errors import ClientError
from kbroker.config.units import is_ambiguous, number_of, unit_of
from kbroker.provisioning import pruning
from kbroker.provisioning.acl_entries import acls_in
from kbroker.provisioning.definitions import Definitions, WrongDefinition
from kbroker.provisioning.reading import SectionRefused, differs_from_default, read_cluster
from kbroker.provisioning.values import FLAGS, Value
from kbroker.security.acls import WILDCARD, Acl, Operation, Pattern, Permission, Resource

_WORD = re.compile(r"[A-Za-z][A-Za-z0-9._-]*")
_NUMBER = re.compile(r"-?(0|[1-9][0-9]*)(\.[0-9]+)?")
_TYPED_BY_YAML = {*FLAGS, "null", "y", "n"}
_DURATIONS, _SIZES = ("d", "h", "min", "s"), ("TiB", "GiB", "MiB", "KiB")


async def read_claimed(
    cluster: Cluster, prefixes: Sequence[str], sections: Sequence[str]
) -> tuple[Definitions, list[str]]:
    """Return the entries that match `prefixes`, and warnings. A section that cannot be read completely is omitted.

    Raises ClientError if no section can be read, because a file without sections would match every cluster.
    """
    claimed, warnings = Definitions(prefixes=tuple(prefixes)), []
    for section in sections:
        try:
            state = await read_cluster(cluster, [section], replace(claimed, sections=frozenset([section])))
        except SectionRefused as error:
            warnings.append(f"the section {section} is omitted: {error.why}")
            continue
        why = "the cluster has no authorizer" if state.lacks_authorizer else state.missing_groups
        if why := why or state.missing_topics:
            warnings.append(f"the section {section} is omitted: {why}")
            continue
        if state.unseen_topics:
            warnings.append(
                "the exported file may be incomplete, because a DENY ACL may hide topics from this user: "
                f"{state.unseen_topics}"
            )
        entries = [each for each in getattr(state.definitions, section) if pruning.claims(claimed, each)]
        claimed = replace(claimed, sections=claimed.sections | {section}, **{section: entries})  # type: ignore[arg-type]
    if sections and not claimed.sections:
        raise ClientError(f"nothing was exported: {'; '.join(warnings)}")
    names = [
        pruning.claimable_name(each) or ""
        for section in claimed.sections
        for each in getattr(claimed, section)
    ]
    warnings += [
        f"nothing in the file has the prefix {prefix}. Check its spelling, and the cluster's address"
        for prefix in prefixes
        if not any(name.startswith(prefix) for name in names)
    ]
    return claimed, warnings


def yaml_of(definitions: Definitions) -> str:
    """Return the definitions as YAML for `kbroker apply`. Schemas are not included."""
    sections: dict[str, list[dict[str, str]]] = {
        "topics": [
            {
                "name": _text(topic.name),
                "partitions": str(topic.partitions),
                "replication_factor": str(topic.replication_factor),
                **_block("configs", topic.configs),
                # People maintain this file, so it omits the values that nearly every cluster has.
                **_block(
                    "inherited",
                    {
                        name: value
                        for name, value in topic.inherited.items()
                        if differs_from_default(name, value)
                    },
                ),
            }
            for topic in definitions.topics
        ],
        "groups": [
            {"name": _text(each.name), **_block("configs", each.configs)} for each in definitions.groups
        ],
        "users": [{"name": _text(user.name)} for user in definitions.users],
        "acls": [
            {key: _flow(value) for key, value in each.items()} for each in _acl_entries(definitions.acls)
        ],
        "quotas": [
            {
                "entity": _flow(quota.entity),
                **_block("limits", {key: _limit(limit) for key, limit in quota.limits.items()}),
            }
            for quota in definitions.quotas
        ],
    }
    lines = [f"prefixes: {_flow(list(definitions.prefixes))}"]
    for section, entries in sections.items():
        # Omit an empty `quotas` section. With `quotas: []`, --prune alone would delete any quota that an operator sets
        # later.
        if section in definitions.sections and (entries or section != "quotas"):
            lines += ["", f"{section}:" if entries else f"{section}: []"]
            lines += map(_entry, entries)
    return "\n".join(lines) + "\n"


def _entry(fields: Mapping[str, str]) -> str:
    """Format a YAML list item. The field values must already be formatted, and a nested block starts with a newline."""
    lines = (f"{key}:{text}" if text.startswith("\n") else f"{key}: {text}" for key, text in fields.items())
    return "  - " + "\n    ".join(lines)


def _block(key: str, values: Mapping[str, str]) -> dict[str, str]:
    """Return {key: a nested YAML block with one config or limit per line}, or {} if `values` is empty."""
    lines = "".join(f"\n      {_text(name)}: {_value(name, text)}" for name, text in values.items())
    return {key: lines} if values else {}


def _value(name: str, text: str) -> str:
    """Format a config or limit for YAML. A duration or a size uses the largest unit that represents it exactly."""
    if not re.fullmatch(r"-?[1-9][0-9]{0,18}", text):
        return text if text in ("true", "false") or _NUMBER.fullmatch(text) else _text(text)
    number, unit = int(text), unit_of(name)
    for word in () if unit is None or number <= 0 else _DURATIONS if unit.is_duration else _SIZES:
        if (size := number_of(name, f"1{word}")) and number % size == 0:
            return f"{number // size}{word}"
    return str(number)


def _limit(limit: float) -> str:
    text = repr(limit).removesuffix(".0")
    # Append a zero to a number such as 1.125, whose point could be mistaken for a thousands separator.
    return f"{text}0" if is_ambiguous(text) else text


def _acl_entries(acls: Sequence[Acl]) -> Iterator[dict[str, Any]]:
    """Yield the `acls` entries. ACLs that differ only in operation share a short-form entry, if it parses back exactly."""
    alike: dict[Acl, list[Acl]] = defaultdict(list)
    for acl in sorted(acls, key=lambda acl: (acl.principal, acl)):
        alike[acl._replace(operation=Operation.ALL)].append(acl)
    for first, some in alike.items():
        entry: dict[str, Any] = {
            "principal": first.principal,
            "operations": [Operation(acl.operation).name.lower() for acl in some],
            Resource(first.resource).name.lower(): first.name,
        }
        entry |= {"host": first.host} if first.host != WILDCARD else {}
        flags = ["prefixed"] if first.pattern == Pattern.PREFIXED else []
        flags += ["deny"] if first.permission == Permission.DENY else []
        is_exact = False
        with suppress(WrongDefinition):
            is_exact = set(acls_in(Value(entry | dict.fromkeys(flags, "true")))) == set(some)
        yield from [entry | dict.fromkeys(flags, True)] if is_exact else map(Acl.in_words, some)


def _flow(value: Any) -> str:
    """Format a string, a boolean, None, a list or a mapping in YAML's single-line flow style."""
    if isinstance(value, list):
        return f"[{', '.join(map(_flow, value))}]"
    if isinstance(value, dict):
        return "{" + ", ".join(f"{_text(key)}: {_flow(each)}" for key, each in value.items()) + "}"
    return _text(value) if isinstance(value, str) else json.dumps(value)


def _text(text: str) -> str:
    """Format a YAML string, with quotes unless every YAML parser would read it as the same string without them."""
    if _WORD.fullmatch(text) and text.lower() not in _TYPED_BY_YAML:
        return text
    quoted = json.dumps(text, ensure_ascii=False)
    return "".join(each if each.isprintable() else f"\\U{ord(each):08x}" for each in quoted)
