"""The rules for a log that is restored without some offsets. Knows no bucket.

Lost offsets may have held the marker of a transaction that was open before them. The producer's next marker could then
commit aborted records. So such a transaction is in doubt, and is aborted: by that marker, or at the log's end.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

from kbroker.cluster.commands import Loss
from kbroker.protocol.markers import ABORT, COMMIT, Marker, build_marker, marker_in, stamped
from kbroker.protocol.records import RecordBatch
from kbroker.replication.transaction_rules import producer_in
from kbroker.storage.log import PartitionLog


class Gap(NamedTuple):
    """Lost offsets from `base` to below `end`, and the stretch in which transactions were aborted for them."""

    base: int
    end: int
    aborted_base: int  # both are 0 if none was
    aborted_end: int


def offsets_text(base: int, end: int) -> str:
    """Return the first and the last of some offsets."""
    return f"{base}-{end - 1}"


def joined(ranges: Iterable[tuple[int, int]]) -> list[tuple[int, int]]:
    """Return ranges of offsets in order, with those as one that touch each other."""
    found: list[tuple[int, int]] = []
    for base, end in sorted(ranges):
        if found and base <= found[-1][1]:
            found[-1] = found[-1][0], max(end, found[-1][1])
        else:
            found.append((base, end))
    return found


def is_noted(loss: Loss, noted: Sequence[Loss]) -> bool:
    """Tell whether the noted losses of a partition cover another one."""
    return any(base <= loss.base and loss.end <= end for base, end in joined(each[2:] for each in noted))


def without_lost(batches: Iterator[RecordBatch], losses: Sequence[Loss]) -> Iterator[RecordBatch]:
    """Yield the batches that lie in no loss."""
    if not losses:
        return batches
    lost = joined(each[2:] for each in losses)
    return (each for each in batches if not any(base < each.next_offset <= end for base, end in lost))


def open_producers(log: PartitionLog) -> list[int]:
    """Return the producers that have a transaction open in a log."""
    return [] if log.transactions is None else list(log.transactions.open)


def is_in_doubt(
    log: PartitionLog, producer_id: int, losses: Sequence[Loss], before: int | None = None
) -> bool:
    """Tell whether offsets are lost between the begin of a producer's open transaction and `before`, or the log's end."""
    first = None if log.transactions is None else log.transactions.open.get(producer_id)
    limit = log.end if before is None else before
    return first is not None and any(first < loss.base < limit for loss in losses)


def with_safe_marker(batch: RecordBatch, log: PartitionLog, losses: Sequence[Loss]) -> RecordBatch:
    """Return a log's next batch, or an abort marker in its place if it ends a transaction in doubt."""
    if not (batch.is_control and is_in_doubt(log, batch.producer_id, losses, batch.base_offset)):
        return batch
    found = marker_in(batch.view)
    marker = Marker(ABORT, 0 if found is None else found.coordinator_epoch)
    data = build_marker(
        marker, producer_id=batch.producer_id, producer_epoch=batch.producer_epoch, now_ms=batch.max_timestamp
    )
    return stamped(data, batch.base_offset, batch.epoch)


def last_marker(
    log: PartitionLog, producer_id: int, *, commit: bool, epoch: int, time_ms: int
) -> RecordBatch:
    """Return the marker that ends a producer's open transaction at the log's end."""
    known = producer_in(log, producer_id)
    assert known is not None
    marker = Marker(COMMIT if commit else ABORT, max(known.coordinator_epoch, 0))
    data = build_marker(marker, producer_id=producer_id, producer_epoch=known.epoch, now_ms=time_ms)
    return stamped(data, log.end, epoch)


def gaps_of(log: PartitionLog, losses: Sequence[Loss]) -> list[Gap]:
    """Return what a filled log lacks. KafkaError if its aborted transactions cannot be read."""
    gaps = []
    for base, end in joined(each[2:] for each in losses):
        across = log.aborted_within(base, base)
        first = min((each.first for each in across), default=0)
        gaps.append(Gap(base, end, first, max((each.marker + 1 for each in across), default=0)))
    return gaps
