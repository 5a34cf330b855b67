"""The format of a recording: metadata logs, with the state that one release derived after each entry.

The state and the command's result are flattened into facts, such as `topics.a.partitions.0.leader = 2`, so that a
failure can name what differs. An entry stores the encoded command and the facts that changed. A recording is a
compressed JSON file that maps the names of logs to their entries.

Error messages are not recorded, because they are not part of the state and may be reworded.
"""

from __future__ import annotations

import lzma
from collections.abc import Iterator, Sequence
from functools import cache
from pathlib import Path
from typing import Any, NamedTuple

import msgspec

from kbroker.cluster import commands
from kbroker.cluster.state import ClusterState, Topic
from kbroker.errors import KafkaError

DATA = Path(__file__).parent / "data"
ABSENT = "<absent>"
PARTITION_FIELDS = ("leader", "leader_epoch", "version", "replicas", "isr")
SCALARS = (int, float, str, type(None))


class Entry(msgspec.Struct):
    command: bytes
    changed: dict[str, Any]  # a fact that was removed has the value ABSENT


class Difference(NamedTuple):
    entry: int
    fact: str
    recorded: Any
    derived: Any


class Facts:
    """The flattened state and result. `at_default` has the facts of fields that have their declared default."""

    def __init__(self, state: ClusterState, result: Any) -> None:
        self.values: dict[str, Any] = {}
        self.at_default: set[str] = set()
        saved = state.saved()
        topics = {
            name: {"id": id, "partitions": [dict(zip(PARTITION_FIELDS, row, strict=True)) for row in rows]}
            for name, id, rows in saved.topics
        }
        self._add_fields("", msgspec.structs.replace(saved, topics=topics), False)
        self._add("result", result, False)

    def _add_fields(self, prefix: str, value: Any, is_default: bool) -> None:
        for name, default in _defaults_of(type(value)).items():
            field = getattr(value, name)
            self._add(prefix + name, field, is_default or field == default)

    def _add(self, path: str, value: Any, is_default: bool) -> None:
        if isinstance(value, SCALARS):
            self.values[path] = value
            if is_default:
                self.at_default.add(path)
        elif _defaults_of(type(value)):
            self._add_fields(f"{path}.", value, is_default)
        elif isinstance(value, dict):
            for key, each in value.items():
                self._add(f"{path}.{key}", each, is_default)
        elif isinstance(value, list | tuple):
            if value and all(type(each) is int for each in value):
                self._add(path, str(list(value)), is_default)
            else:
                self._add(path, dict(enumerate(value)), is_default)
        elif isinstance(value, KafkaError):
            self.values[path] = value.code.name
        elif isinstance(value, Topic):
            self.values[path] = value.name
        else:
            self._add(path, msgspec.to_builtins(value), is_default)


@cache
def _defaults_of(kind: type) -> dict[str, Any]:
    """Return the default of each field of a struct or a named tuple. Other types have no fields."""
    if issubclass(kind, msgspec.Struct):
        return {field.name: field.default for field in msgspec.structs.fields(kind)}
    return {name: kind._field_defaults.get(name, msgspec.NODEFAULT) for name in getattr(kind, "_fields", ())}


def changes(before: dict[str, Any], after: dict[str, Any]) -> dict[str, Any]:
    """Return the new value of each fact that differs."""
    return {fact: after.get(fact, ABSENT) for fact in sorted(dict(before.items() ^ after.items()))}


def replay(log: Sequence[Entry]) -> Iterator[Difference]:
    """Apply a recorded log, and yield the differences after each entry.

    A field that the recording release did not have counts as a difference only once it leaves its default.
    """
    state, recorded = ClusterState(), {}
    for index, entry in enumerate(log):
        recorded = {fact: value for fact, value in (recorded | entry.changed).items() if value != ABSENT}
        result, _ = state.apply(commands.decode(entry.command))
        facts = Facts(state, result)
        for fact, value in changes(recorded, facts.values).items():
            if fact in recorded or fact not in facts.at_default:
                yield Difference(index, fact, recorded.get(fact, ABSENT), value)


def save(release: str, logs: dict[str, list[Entry]]) -> None:
    (DATA / f"{release}.json.xz").write_bytes(lzma.compress(msgspec.json.encode(logs)))


def load_all() -> dict[str, list[Entry]]:
    """Return the logs of all recordings, with names such as "0.21.0/replicas-1"."""
    logs = {}
    for path in sorted(DATA.glob("*.json.xz")):
        recorded = msgspec.json.decode(lzma.decompress(path.read_bytes()), type=dict[str, list[Entry]])
        logs |= {f"{path.name.removesuffix('.json.xz')}/{name}": log for name, log in recorded.items()}
    return logs
