"""`Entry`: one change of one resource, and how entries are encoded and merged."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import TypeVar

import msgspec
from msgspec.structs import astuple, replace

from kbroker.cluster.commands import QuotaEntity
from kbroker.protocol.messages.changes import HIDDEN, Action
from kbroker.security.acls import Acl

# The size limit of an encoded entry, because one request can change thousands of partitions or ACLs.
ENTRY_BYTES_MAX = 4096
# Longer names are cut. This is above the limit for topic names, but a group id can have 32,767 bytes.
NAME_CHARS_MAX = 255
# The room that is reserved for the count of omitted values, and for the lengths of the arrays.
_COUNTS_BYTES = 12
# Only this many values are tried, which is more than an entry can hold.
_CANDIDATES_MAX = 700
NO_PARTITION = -1
ANY_CONNECTION = 0

# None means that a value is not set, and True that it is set but secret.
Setting = str | int | bool | None
# A `Kind`, a name, a partition, and the old and the new value.
Value = tuple[str, str, int, Setting, Setting]

T = TypeVar("T")


class Entry(msgspec.Struct, array_like=True, omit_defaults=True, gc=False):
    """One change of one resource. `ChangeEntry` describes the fields. Add a new field at the end and with a default."""

    subject: str
    name: str
    action: str
    values: list[Value] = []
    topic_id: bytes = b""
    acls: list[Acl] = []
    entity: QuotaEntity = ()
    omitted: int = 0
    is_name_cut: bool = False
    requests: int = 1
    earlier_ms: int = 0  # the time from the first merged request to the last
    # Identifies the connection that made a reset, because only the resets of one connection are merged.
    connection: int = ANY_CONNECTION


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(Entry).decode


def differences(kind: str, before: Mapping[str, Setting], after: Mapping[str, Setting]) -> list[Value]:
    """Return a value for each name whose setting differs, sorted by name."""
    pairs = ((name, before.get(name), after.get(name)) for name in sorted(before.keys() | after.keys()))
    return [(kind, name, NO_PARTITION, old, new) for name, old, new in pairs if old != new]


def hidden(value: Value) -> Value:
    """Return a value that shows only whether it was set, and whether it is set now."""
    kind, name, partition, old, new = value
    return kind, name, partition, None if old is None else True, None if new is None else True


def text_of(setting: Setting) -> str | None:
    """Return an old or new value as DescribeChanges and the audit log show it."""
    return None if setting is None else HIDDEN if setting is True else str(setting)


def encode(entry: Entry) -> bytes:
    """Encode an entry in at most ENTRY_BYTES_MAX. A value is never shortened, because a user may restore it."""
    count = len(entry.values) + len(entry.acls)
    is_small = count < 8 and len(entry.name) <= NAME_CHARS_MAX
    if is_small and len(encoded := _packed(entry)) <= ENTRY_BYTES_MAX:
        return encoded
    short = replace(entry, values=[], acls=[])
    if len(entry.name) > NAME_CHARS_MAX:
        short.name, short.entity, short.is_name_cut = entry.name[:NAME_CHARS_MAX], (), True
    room = ENTRY_BYTES_MAX - _COUNTS_BYTES - len(_packed(replace(short, earlier_ms=short.earlier_ms or 1)))
    short.values, short.acls = _fitting_values(entry.values, room), _fitting(entry.acls, room)
    short.omitted += count - len(short.values) - len(short.acls)
    return _packed(short)


def _packed(entry: Entry) -> bytes:
    """Encode an entry. The last field is omitted if it is not set, so that older commands still give the same bytes."""
    return _encode(astuple(entry)[:-1] if entry.connection == ANY_CONNECTION else entry)


def _fitting_values(values: list[Value], room: int) -> list[Value]:
    """Return the values that fit into `room`. The kind and the name are empty where they repeat the previous value's."""
    kept: list[Value] = []
    previous = None
    for value in values[:_CANDIDATES_MAX]:
        short = ("", "", *value[2:]) if value[:2] == previous else value
        if (size := len(_encode(short))) <= room:
            kept.append(short)
            room, previous = room - size, value[:2]
    return kept


def _fitting(items: list[T], room: int) -> list[T]:
    kept = []
    for item in items[:_CANDIDATES_MAX]:
        if (size := len(_encode(item))) <= room:
            kept.append(item)
            room -= size
    return kept


def decode(encoded: bytes) -> Entry:
    """Return the entry that `encode` has encoded."""
    entry = _decode(encoded)
    values = entry.values
    for at, value in enumerate(values):
        if not value[0]:
            values[at] = (*values[at - 1][:2], *value[2:])
    return entry


def repeats(entry: Entry) -> bool:
    """Return whether an application may make changes of this kind all the time, so that they must be merged."""
    return entry.action in (Action.RESET_OFFSETS, Action.DELETE_RECORDS)


def continues(earlier: Entry, later: Entry) -> bool:
    """Return whether one entry can stand for two consecutive changes that a client has made to a resource.

    That is not so if an offset has moved in between, or if the later change brings back the first offset. The merged
    entry would then hide a reset.
    """
    if earlier.action != later.action or earlier.omitted or later.omitted:
        return False
    if earlier.is_name_cut or later.is_name_cut:
        return False
    if later.action == Action.DELETE_RECORDS:
        return True
    before = _by_place(earlier.values)
    pairs = ((before[value[:3]], value) for value in later.values if value[:3] in before)
    return all(first[4] == second[3] and first[3] != second[4] for first, second in pairs)


def merged(earlier: Entry, later: Entry, ms_between: int) -> Entry:
    """Return one entry with the old values of `earlier` and the new values of `later`."""
    values = _by_place(earlier.values)
    for value in later.values:
        place = value[:3]
        values[place] = (*values.get(place, value)[:4], value[4])
    return replace(
        later,
        values=list(values.values()),
        omitted=max(earlier.omitted, later.omitted),
        requests=earlier.requests + later.requests,
        earlier_ms=earlier.earlier_ms + max(ms_between, 0),
    )


def _by_place(values: Iterable[Value]) -> dict[tuple[str, str, int], Value]:
    return {value[:3]: value for value in values}
