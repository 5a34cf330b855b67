"""`Record`: a record as the methods of a test broker return it."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, Any, Self

from kbroker.protocol import record

Headers = tuple[tuple[str, bytes | None], ...]


class Record(record.Record):
    """A Kafka record, as the named tuple `(offset, timestamp, key, value, headers)` with an extra `partition` attribute.

    `timestamp` is in milliseconds since the epoch. `key` and `value` are bytes or `None` unless they were decoded, and
    `headers` contains (name, value) pairs. `partition` is not an item of the tuple, so unpacking and `==` ignore it. This
    keeps existing tests working that unpack or compare five items.
    """

    if TYPE_CHECKING:  # `decode=True` returns any JSON data
        key: Any
        value: Any

    partition: int | None = None  # None if the record did not come from a broker

    def _replace(self, /, **changes: Any) -> Self:
        partition = changes.pop("partition", self.partition)
        changed = super()._replace(**changes)
        changed.partition = partition
        return changed

    __replace__ = _replace


def in_partition(partition: int, records: Iterable[record.Record]) -> list[Record]:
    """Return copies of the records with their `partition` attribute set."""
    placed = list(map(Record._make, records))
    for each in placed:
        each.partition = partition
    return placed
