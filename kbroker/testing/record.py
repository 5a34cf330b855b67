"""`Record`: a record as tests get it from a broker. No I/O."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Self

from kbroker.protocol import record


class Record(record.Record):
    """The tuple (offset, timestamp, key, value, headers), with the attribute `partition` beside it.

    The partition is not an item of the tuple, since existing tests unpack and compare five items.
    """

    partition: int | None = None  # None: the record was not read from a broker

    def _replace(self, /, **changes: Any) -> Self:
        partition = changes.pop("partition", self.partition)
        changed = super()._replace(**changes)
        changed.partition = partition
        return changed

    __replace__ = _replace


def in_partition(partition: int, records: Iterable[record.Record]) -> list[Record]:
    """Return these records with their partition."""
    placed = list(map(Record._make, records))
    for each in placed:
        each.partition = partition
    return placed
