"""The history of what stock clients were told, and its comparison with the records that the cluster holds in the end.

A value is "producer:number". Each producer numbers the records of a partition from 0, in the order of sending.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping
from typing import NamedTuple

Stored = Mapping[tuple[int, int], str]  # values by partition and offset


class Event(NamedTuple):
    kind: str  # of producers: acked, error; of the consumer: assigned, read, committed, error
    partition: int = -1
    offset: int = -1  # acked: -1 where the client does not know it; committed: the next one to read
    value: str = ""  # error: its text
    sent_at: float = 0.0
    at: float = 0.0


def violations(events: list[Event], stored: Stored) -> list[str]:
    """Return every broken promise. Each begins with its kind."""
    return [*_of_log(stored), *_of_responses(events, stored), *_of_positions(events, stored)]


def _of_log(stored: Stored) -> Iterator[str]:
    seen: set[tuple[int, str]] = set()
    highest: dict[tuple[int, str], int] = defaultdict(lambda: -1)
    for (partition, offset), value in sorted(stored.items()):
        producer, _, number = value.partition(":")
        if offset and (partition, offset - 1) not in stored:
            yield f"gap: partition {partition} has no offset {offset - 1}"
        if (partition, value) in seen:
            yield f"doubled: {value} is again at {partition}/{offset}"
        elif int(number) < highest[partition, producer]:
            yield f"reordered: {value} at {partition}/{offset} is behind a later record"
        seen.add((partition, value))
        highest[partition, producer] = max(highest[partition, producer], int(number))


def _of_responses(events: list[Event], stored: Stored) -> Iterator[str]:
    held = {(partition, value) for (partition, _), value in stored.items()}
    for kind, partition, offset, value, *_ in events:
        there = stored.get((partition, offset))
        if kind == "error":
            yield f"error: {value}"
        elif kind == "acked" and (partition, value) not in held:
            yield f"lost: {value} was acknowledged at {partition}/{offset}"
        elif kind == "acked" and offset >= 0 and there != value:
            yield f"moved: {value} was acknowledged at {partition}/{offset}, which holds {there}"
        elif kind == "read" and there != value:
            yield f"vanished: {value} was read at {partition}/{offset}, which holds {there}"


def _of_positions(events: list[Event], stored: Stored) -> Iterator[str]:
    """A consumer reads offset after offset. With a new assignment it may go back, but not behind its last commit."""
    committed: Counter[int] = Counter()
    lowest: Counter[int] = Counter()  # the next read is between `lowest` and `unread`
    unread: Counter[int] = Counter()
    for kind, partition, offset, *_ in events:
        if kind == "committed":
            committed[partition] = offset
        elif kind == "assigned":
            lowest[partition] = committed[partition]
        elif kind == "read":
            if offset < lowest[partition]:
                yield f"re-read: {partition}/{offset} came where {lowest[partition]} was due"
            elif offset > unread[partition]:
                yield f"skipped: {partition}/{offset} came before {unread[partition]}"
            lowest[partition] = offset + 1
            unread[partition] = max(unread[partition], offset + 1)
    for partition, offset in unread.items() | {(p, 0) for p, _ in stored if p not in unread}:
        if (partition, offset) in stored:
            yield f"skipped: partition {partition} was not read from {offset} on"
