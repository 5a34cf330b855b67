"""The two isolation levels, and the logic that finds the aborted batches in a Fetch response."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from kbroker.protocol.records import RecordBatch

READ_UNCOMMITTED, READ_COMMITTED = 0, 1  # as Fetch and ListOffsets carry them
LEVELS = {"read_uncommitted": READ_UNCOMMITTED, "read_committed": READ_COMMITTED}


def level_of(name: str) -> int:
    """Return the isolation level for a value of `isolation.level`. Raises ValueError for an invalid value."""
    if name not in LEVELS:
        raise ValueError(f"isolation must be {' or '.join(LEVELS)}, not {name!r}")
    return LEVELS[name]


def aborted_batches(batches: Iterable[RecordBatch], aborted: Iterable[tuple[int, int]]) -> set[int]:
    """Return the base offsets of the batches that belong to aborted transactions.

    `aborted` has the producer id and first offset of each aborted transaction, from the same Fetch response as `batches`.
    A transaction lasts from its first offset, which may be before the first batch, to its producer's next marker.
    """
    waiting = sorted(aborted, key=lambda transaction: transaction[1], reverse=True)
    aborting: set[int] = set()
    found: set[int] = set()
    for batch in batches if waiting else ():
        while waiting and waiting[-1][1] < batch.next_offset:
            aborting.add(waiting.pop()[0])
        if batch.is_control:
            aborting.discard(batch.producer_id)
        elif batch.is_transactional and batch.producer_id in aborting:
            found.add(batch.base_offset)
    return found
