"""Add entries to a `ChangeList`, and keep the list within its limits of size and age.

The list stores encoded entries by client, so that loading a snapshot decodes none of them.

A full list drops the oldest entry of the program that uses the most space, so that a test suite cannot displace an
operator's change. A program can use a new client id for each request. So programs are compared first by principal and
address, and then by family of client ids. The ids of a family differ only in parts with digits, as `adminclient-7` and
`adminclient-8` do.

The state has no clock, so entries expire by the times in commands. An entry is deleted only once two commands that are a
day apart both find it expired, so that a clock that is wrong for a while deletes nothing. Until then, readers hide it.
"""

from __future__ import annotations

import re
from bisect import insort
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from heapq import heappop, heappush, heapreplace
from operator import attrgetter
from struct import Struct
from typing import NamedTuple

from kbroker.cluster.changes import entries
from kbroker.cluster.changes.entries import Entry
from kbroker.cluster.commands import Client, Note, Origin
from kbroker.cluster.snapshot import ChangeList

DAY_MS = 86_400_000
KEEP_MS = 90 * DAY_MS
# The size limit, which includes the estimated overhead in memory. A full list has about 7,000 typical entries,
# or fewer than 2,000 if each has its own client id.
BYTES_MAX = 1 << 20
# A full list shrinks to this size, so that the clients need not be compared again for every new entry.
_BYTES_AFTER_DROP = BYTES_MAX - (16 << 10)
_ENTRY_OVERHEAD_BYTES, _CLIENT_OVERHEAD_BYTES = 48, 400
# A UUID, some of whose parts may have only letters, or a word with a digit. Only ASCII counts, because brokers must agree
# even if their versions of Unicode differ.
_NUMBERED_PART = re.compile(
    r"(?<![a-z0-9])(?:[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}|[a-z]*[0-9][a-z0-9]*)",
    re.ASCII | re.IGNORECASE,
)
# Repeated changes are merged only if they are at most this far apart.
MERGE_MS = 10 * 60_000
# An entry is held back for at most a minute. If it seems much later than that, a clock is wrong.
_LATE_MS_MAX = 2 * 60_000

# The number and the time that precede each encoded entry.
_HEADER = Struct(">qq")


class Stored(NamedTuple):
    """An entry of the list, which is not decoded yet."""

    number: int
    time_ms: int
    client: Client
    data: bytes

    def entry(self) -> Entry:
        return entries.decode(self.data[_HEADER.size :])


# The latest entry for each subject, name and connection.
_Latest = dict[tuple[str, str, int], tuple[Stored, Entry]]


def newest_first(changes: ChangeList, now_ms: int) -> list[Stored]:
    """Return the entries that have not expired.

    They are ordered by number, which does not depend on any clock. Only an entry that was held back for merging is
    placed by its time, because later changes have overtaken it.
    """
    found = (each for client, own in changes.by_client.items() for each in _with_headers(client, own))
    ordered: list[Stored] = []
    for each in sorted(each for each in found if each.time_ms >= now_ms - KEEP_MS):
        late_ms = ordered[-1].time_ms - each.time_ms if ordered else 0
        if 0 < late_ms <= _LATE_MS_MAX and entries.repeats(each.entry()):
            insort(ordered, each, key=attrgetter("time_ms"))
        else:
            ordered.append(each)
    return ordered[::-1]


def complete_since_ms(changes: ChangeList, now_ms: int) -> int:
    """Return the time from which the list has every recorded change."""
    return min(now_ms, max(changes.since_ms or now_ms, changes.dropped[1], now_ms - KEEP_MS))


def add(changes: ChangeList, origin: Origin, derived: list[Entry]) -> None:
    """Store the entries that were derived from a command, and those that its origin carries."""
    changes.since_ms = changes.since_ms or origin.time_ms
    _expire(changes, origin.time_ms)
    notes = _merge(changes, origin.client, origin.notes) if origin.notes else []
    _append(changes, origin.client, [(origin.time_ms, entries.encode(each)) for each in derived] + notes)
    if changes.size_bytes > BYTES_MAX:
        _drop_for_space(changes)


def _with_headers(client: Client, own: Iterable[bytes]) -> Iterator[Stored]:
    for data in own:
        number, time_ms = _HEADER.unpack_from(data)
        yield Stored(number, time_ms, client, data)


def _size_of(client: Client, own: list[bytes]) -> int:
    if not own:
        return 0
    return _CLIENT_OVERHEAD_BYTES + len("".join(client).encode()) + _size_of_entries(own)


def _size_of_entries(some: list[bytes]) -> int:
    return sum(map(len, some)) + _ENTRY_OVERHEAD_BYTES * len(some)


def _append(changes: ChangeList, client: Client, notes: list[Note]) -> None:
    numbered = enumerate(notes, changes.last_number + 1)
    new = [_HEADER.pack(number, time_ms) + encoded for number, (time_ms, encoded) in numbered]
    changes.last_number += len(new)
    if client in changes.by_client:
        changes.by_client[client] += new
        changes.size_bytes += _size_of_entries(new)
    else:
        _replace(changes, client, new)


def _replace(changes: ChangeList, client: Client, own: list[bytes]) -> None:
    changes.size_bytes += _size_of(client, own) - _size_of(client, changes.by_client.get(client, []))
    if own:
        changes.by_client[client] = own
    else:
        changes.by_client.pop(client, None)


def _merge(changes: ChangeList, client: Client, notes: Iterable[Note]) -> list[Note]:
    """Remove the client's entries that these notes continue, and return the notes with those entries merged in."""
    result: list[Note] = []
    removed: set[bytes] = set()
    latest: _Latest | None = None
    for time_ms, encoded in notes:
        entry = entries.decode(encoded)
        if entries.repeats(entry):
            latest = _mergeable(changes, client, time_ms) if latest is None else latest
            before, earlier = latest.pop((entry.subject, entry.name, entry.connection), (None, entry))
            if before and abs(time_ms - before.time_ms) <= MERGE_MS and entries.continues(earlier, entry):
                removed.add(before.data)
                result.append(
                    (time_ms, entries.encode(entries.merged(earlier, entry, time_ms - before.time_ms)))
                )
                continue
        result.append((time_ms, encoded))
    if removed:
        _replace(changes, client, [data for data in changes.by_client[client] if data not in removed])
    return result


def _mergeable(changes: ChangeList, client: Client, time_ms: int) -> _Latest:
    """Return the client's repeatable entries from shortly before `time_ms` that no other kind of change has followed."""
    latest: _Latest = {}
    closed: set[tuple[str, str]] = set()
    for each in _with_headers(client, reversed(changes.by_client.get(client, []))):
        if each.time_ms < time_ms - 2 * MERGE_MS:
            break
        entry = each.entry()
        if not entries.repeats(entry):
            closed.add((entry.subject, entry.name))
        elif (entry.subject, entry.name) not in closed:
            latest.setdefault((entry.subject, entry.name, entry.connection), (each, entry))
    return latest


def _expire(changes: ChangeList, time_ms: int) -> None:
    if abs(time_ms - changes.checked_ms) < DAY_MS:
        return
    oldest_ms = min(time_ms, changes.checked_ms) - KEEP_MS
    changes.checked_ms = time_ms
    for client, own in list(changes.by_client.items()):
        if expired := [data for data in own if _HEADER.unpack_from(data)[1] < oldest_ms]:
            _replace(changes, client, [data for data in own if _HEADER.unpack_from(data)[1] >= oldest_ms])
            _note_drop(changes, expired[-1])


def _note_drop(changes: ChangeList, data: bytes) -> None:
    # The number decides which entry is the newest, so that one wrong time does not last.
    changes.dropped = max(changes.dropped, _HEADER.unpack_from(data))


def _drop_for_space(changes: ChangeList) -> None:
    """Drop entries until the list has room. Sizes are negative in the heaps, so that the largest comes first."""
    # Each client's oldest entry, by principal, address and family. An entry begins with its number, so it sorts by age.
    oldest: defaultdict[Client, list[tuple[bytes, Client]]] = defaultdict(list)
    sizes: Counter[Client] = Counter()
    for client, own in changes.by_client.items():
        family = (*client[:2], _NUMBERED_PART.sub("0", client[2]))
        heappush(oldest[family], (own[0], client))
        sizes[family] -= _size_of(client, own)
    families: defaultdict[tuple[str, str], list[tuple[int, bytes, Client]]] = defaultdict(list)
    for family, size in sizes.items():
        # Of two families with the same size, the one with the older entry comes first.
        heappush(families[family[:2]], (size, oldest[family][0][0], family))
    sources = sorted((sum(each[0] for each in some), source) for source, some in families.items())
    while changes.size_bytes > _BYTES_AFTER_DROP:
        source_size, source = sources[0]
        size, _, family = heappop(families[source])
        freed = _drop_oldest(changes, oldest[family])
        heapreplace(sources, (source_size + freed, source))
        if oldest[family]:
            heappush(families[source], (size + freed, oldest[family][0][0], family))


def _drop_oldest(changes: ChangeList, oldest: list[tuple[bytes, Client]]) -> int:
    """Drop the first entry in a family's heap, and return the number of bytes that this frees."""
    data, client = heappop(oldest)
    own = changes.by_client[client]
    _note_drop(changes, own.pop(0))
    if own:
        heappush(oldest, (own[0], client))
    else:
        del changes.by_client[client]
    freed = _size_of_entries([data]) if own else _size_of(client, [data])
    changes.size_bytes -= freed
    return freed
