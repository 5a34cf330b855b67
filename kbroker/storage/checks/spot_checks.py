"""Checks of the few batch headers that a replication decision depends on.

The checks are needed because no CRC covers offsets, leader epochs or indexes. Each check reports any damage to its log,
and raises the log's KafkaError.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing, contextmanager
from itertools import islice

from kbroker.storage.checks.log_check import segment_number
from kbroker.storage.log import PartitionLog
from kbroker.storage.segments import scan
from kbroker.storage.segments.lookup import last_batches_in
from kbroker.storage.segments.offset_rules import check_place
from kbroker.storage.segments.region import Region, base_offset_at
from kbroker.storage.segments.segment import Segment


def check_edges(log: PartitionLog, region: Region, offset: int, *, gaps: bool) -> None:
    """Check that a reader at `offset` would skip no batch just before or after `region`.

    `gaps` means that compaction may have left gaps between the log's offsets.
    """
    with _reporting(log):
        number = segment_number(log, offset)
        if (base := base_offset_at(region.file, region.at)) > offset:
            if not gaps:
                raise scan.Damaged(region.at, f"offsets {offset} to {base - 1} are missing")
            _check_gap(log.segments[number], offset)
        while log.segments[number].file is not region.file:
            number += 1
        behind = list(islice(_headers(log.segments[number], region.at + region.size), 2))
        end = log.segments[number + 1].base if number + 1 < len(log.segments) else log.end
        if behind:
            batch, end = behind[0], behind[1].base if behind[1:] else end
            check_place(batch.position, batch.base, batch.last, batch.epoch, end=end)


def check_epochs(log: PartitionLog, *offsets: int) -> None:
    """Check that the batches at these offsets have the leader epochs that `leader-epoch-checkpoint` lists for them."""
    with _reporting(log):
        for offset in offsets:
            region = log.read(offset, up_to=log.readable, max_bytes=0) if offset >= log.start else None
            if region is not None:
                _check_epoch(log, next(scan.walk(region.file, region.at, region.at + region.size)))


def check_recovery_point(log: PartitionLog) -> None:
    """Check that `leader-epoch-checkpoint` has the epoch of the last batch before the recovery point.

    This detects an outdated file, which a check of the log's last batch would miss. Recovery rebuilds the epochs above
    the recovery point from the batches, so those epochs always match.
    """
    point = log.saved_to
    if log.start < point < log.end and log.epochs.epoch_at(point - 1) != log.epochs.epoch_at(point):
        check_epochs(log, point - 1)


def check_last_batch(log: PartitionLog, leader_epoch: int) -> int | None:
    """Check the leader epoch of a recovered log's last batch, which must not exceed the current `leader_epoch`.

    If offsets are missing just before that batch, return the first missing offset. Otherwise return None.
    """
    segment = next((each for each in reversed(log.segments) if each.size), None)
    if segment is None or log.start == log.end:
        return None
    with _reporting(log), closing(segment.file) as file:
        *before, last = last_batches_in(file, log.context.disk, segment.paths[1])
        if last.last >= log.start:
            _check_epoch(log, last)
        if last.epoch > leader_epoch:
            raise scan.Damaged(
                last.position,
                f"a batch has leader epoch {last.epoch}, which is higher than the partition's current epoch",
            )
    expected = before[0].last + 1 if before else segment.base
    return expected if last.base > expected else None


def _check_epoch(log: PartitionLog, batch: scan.BatchHeader) -> None:
    for offset in (max(batch.base, log.start), batch.last):
        noted = log.epochs.epoch_at(offset)
        check_place(batch.position, offset, batch.last, batch.epoch, epoch_noted=noted)


def _check_gap(segment: Segment, offset: int) -> None:
    """Check that the batches around a gap at `offset` have increasing offsets.

    This tells a real gap from a batch whose base offset was corrupted to a lower value, which also leaves a gap.
    """
    expected = segment.base
    for number, batch in enumerate(_headers(segment, segment.indexed_position(offset - 1))):
        check_place(batch.position, batch.base, batch.last, batch.epoch, expected=expected)
        if number and batch.last >= offset:
            return
        expected = batch.last + 1


def _headers(segment: Segment, position: int) -> Iterator[scan.BatchHeader]:
    return scan.walk(segment.file, position, min(segment.size, segment.file.size))


@contextmanager
def _reporting(log: PartitionLog) -> Iterator[None]:
    try:
        yield
    except scan.Damaged as error:
        raise log.damaged(error) from error
    except OSError as error:
        raise log.unreadable(error) from error
