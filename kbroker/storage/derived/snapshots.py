"""Writes and loads a partition's producer snapshots (`<offset>.snapshot`), and replays the batches after them.

A snapshot is only a shortcut. If it is damaged, missing or beyond the log's end, the state is rebuilt from an older
snapshot or from the batches. As in Kafka, a snapshot holds only each producer's newest batch. Earlier batches are read
from the log when a possible retry arrives.
"""

from __future__ import annotations

from bisect import bisect_left
from functools import partial
from typing import TYPE_CHECKING, Final

from kbroker.cooperative import ITEM_BYTES, Work
from kbroker.observe import logs
from kbroker.protocol.markers import marker_in
from kbroker.storage.derived.producers import SEQUENCES, ProducerBatch, ProducerStates, transactions_in
from kbroker.storage.segments import scan
from kbroker.storage.segments.scan import SLICE_BYTES
from kbroker.storage.segments.segment import SNAPSHOT, segment_name

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from kbroker.protocol.records import RecordBatch
    from kbroker.seams import File, HeldFolder
    from kbroker.storage.log_folder import LogFolder
    from kbroker.storage.segments.segment import Segment

logger = logs.get_logger("storage")

SNAPSHOTS_KEPT: Final = 2  # the newest snapshot, and a fallback in case it is damaged

# How many bytes before a snapshot are searched for batches that producers may retry. The next size is tried while too
# few batches were found. The smallest suits small batches, and the largest covers five requests of a megabyte, which is
# the most that producers have in flight by default.
RECALL_BYTES: tuple[int, ...] = (128 * 1024, 1024 * 1024, 8 * 1024 * 1024)
RECALL_BATCHES = 512
# The search stops widening once it has found RECALL_BATCHES, and this many batches per producer. This is more than five,
# because one producer's last five batches may be mixed with later batches of other producers.
RECALL_BATCHES_EACH = 10

_CONTROL: Final = 0x20
_TRANSACTIONAL: Final = 0x10


class Snapshots:
    """The producer snapshot files of one partition, by offset."""

    __slots__ = ("_disk", "_folder", "_fsync", "_owner", "_went", "offsets")

    def __init__(self, owner: LogFolder, found: Sequence[int] | None = None) -> None:
        """List the snapshot files in the log's folder, unless the caller passes their offsets as `found`."""
        disk, folder, fsync = owner.context.disk, owner.path, owner.context.fsync
        self._owner = owner
        self._disk = disk
        self._folder = folder
        self._fsync = fsync
        self._went = False  # snapshots were removed since the last known sync of the folder
        self.offsets: list[int] = [] if found is None else list(found)  # in increasing order
        if found is None and not owner.absent and disk.exists(folder):
            names = [name.removesuffix(SNAPSHOT) for name in disk.list(folder) if name.endswith(SNAPSHOT)]
            self.offsets = sorted(int(name) for name in names if name.isdigit())

    def take(self, states: ProducerStates, offset: int, *, flushed: int) -> File:
        """Write a snapshot for log end offset `offset`, and remove old snapshots. Return the file, which is not synced.

        The newest snapshot below the flushed offset `flushed` is always kept, because a power cut may leave the later
        snapshots beyond the log's end. The state could then not be rebuilt from the log, whose older batches may have
        been deleted.
        """
        # Do not rewrite an existing snapshot, because that could briefly leave the log without a valid one.
        if offset in self.offsets:
            return self._disk.open(self._path(offset))
        file = self._disk.open(self._path(offset), create=True)
        try:
            if file.size:
                file.truncate(0)
            states.write_to(file)
        finally:
            file.close()
        self.offsets.append(offset)
        needless = min(len(self.offsets) - SNAPSHOTS_KEPT, bisect_left(self.offsets, flushed) - 1)
        for _ in range(needless):
            self._disk.remove(self._path(self.offsets[0]))
            del self.offsets[0]
            self._went = True
        return file

    def load(self, segments: list[Segment], end: int) -> Work[ProducerStates]:
        """Load the producer state at log end offset `end` from the newest valid snapshot and the batches after it."""
        self.truncate_to(end)
        states, offset = ProducerStates(), 0
        while self.offsets:
            offset = self.offsets[-1]
            try:
                states = ProducerStates.decode(self._disk.read(self._path(offset)))
                break
            except ValueError as error:
                logger.warning("producer snapshot dropped", file=self._path(offset), why=str(error))
                self.truncate_to(offset - 1)
                states, offset = ProducerStates(), 0
        if states.producers:
            states.recall_with(partial(_recall, segments, offset))
        if offset < end:
            yield from _scan(states, segments, offset, end, self._owner)
        states.mark_written()
        return states

    def transactions_at(self, offset: int) -> tuple[dict[int, int], bool] | None:
        """Return the result of `transactions_in` for the snapshot at `offset`, or None if the snapshot is damaged."""
        try:
            return transactions_in(self._disk.read(self._path(offset)))
        except ValueError:
            return None

    def replace_lost(self, states: ProducerStates, last_base: int, end: int, *, flushed: int) -> list[File]:
        """Write a snapshot at log end offset `end` if a power cut has lost the snapshot of the last segment roll.

        `last_base` is the base offset of the last segment. A closed segment may be deleted only after a later snapshot
        is saved. Until then, its batches are the only record of their producers' state. Return the files to sync.
        """
        if not states.producers or not last_base or self.offsets[-1:] >= [last_base]:
            return []
        try:
            return [self.take(states, end, flushed=flushed)]
        except OSError as error:
            logger.warning(
                "producer snapshot not made anew", partition=self._folder.rpartition("/")[2], why=str(error)
            )
            return []

    def begun_at(self, offset: int) -> tuple[dict[int, int], int]:
        """Return the open transactions of the newest valid snapshot at or below `offset`, and that snapshot's offset.

        The transactions map producer ids to first offsets. Return ({}, 0) if there is no such snapshot.
        """
        for at in reversed(self.offsets):
            if at <= offset:
                try:
                    return transactions_in(self._disk.read(self._path(at)))[0], at
                except ValueError:
                    continue
        return {}, 0

    def truncate_to(self, end: int) -> None:
        """Durably remove the snapshots beyond log end offset `end`.

        Different records will be written after `end`, so a power cut must not bring back a snapshot of the old ones. If
        no snapshot remains, producers whose batches were all deleted are forgotten, as if they had expired.
        """
        self.remove_beyond(end)
        if self._went and self._fsync:
            self._disk.sync_dir(self._folder)
            self.removals_synced()

    def remove_all(self, folder: HeldFolder) -> None:
        """Durably remove all snapshots. The sync uses the open `folder`, so it needs no new file descriptor."""
        self.remove_beyond(-1)
        if self._went and self._fsync:
            folder.sync()
            self.removals_synced()

    def remove_beyond(self, end: int) -> None:
        """Remove the snapshots beyond offset `end`. The caller must sync the folder before truncating the log there."""
        while self.offsets and self.offsets[-1] > end:
            self._disk.remove(self._path(self.offsets[-1]))
            self.offsets.pop()
            self._went = True

    def removals_synced(self) -> None:
        """Record that the folder was synced, which makes the earlier removals of snapshots durable."""
        self._went = False

    def _path(self, offset: int) -> str:
        return f"{self._folder}/{segment_name(offset)}{SNAPSHOT}"


def took_batch(states: ProducerStates, batch: RecordBatch, base: int) -> None:
    """Update `states` with a producer's data batch or transaction marker at offset `base`."""
    attributes = batch.attributes
    if attributes & _CONTROL:
        marker = marker_in(batch.view)
        epoch = -1 if marker is None else marker.coordinator_epoch
        states.took_marker(batch.producer_id, batch.producer_epoch, batch.max_timestamp, epoch)
        return
    states.note_batch(
        batch.producer_id,
        batch.producer_epoch,
        batch.base_sequence,
        base,
        batch.last_offset_delta,
        batch.max_timestamp,
        attributes & _TRANSACTIONAL,
    )


def took_header(states: ProducerStates, batch: scan.BatchHeader, file: File) -> None:
    """Update `states` from the header of a producer's batch. A transaction marker's record is read from `file`."""
    if batch.attributes & _CONTROL:
        marker = marker_in(scan.read_batch(file, batch))
        epoch = -1 if marker is None else marker.coordinator_epoch
        states.took_marker(batch.producer_id, batch.producer_epoch, batch.max_timestamp, epoch)
        return
    states.note_batch(
        batch.producer_id,
        batch.producer_epoch,
        batch.base_sequence,
        batch.base,
        batch.last_offset_delta,
        batch.max_timestamp,
        batch.attributes & _TRANSACTIONAL,
    )


def _scan(
    states: ProducerStates, segments: list[Segment], offset: int, end: int, folder: LogFolder
) -> Work[None]:
    """Update `states` with the producers' batches from `offset` to below `end`.

    Damage is reported to the directory's health, because a leader with wrong sequence numbers would fail its producers
    or store their retries twice.
    """
    for number, segment in enumerate(segments):
        next_base = segments[number + 1].base if number + 1 < len(segments) else end
        if next_base <= offset or segment.base >= end:
            continue
        size = segment.file.size
        at = segment.indexed_position(offset) if offset > segment.base and segment.index is not None else 0
        newest: dict[int, scan.BatchHeader] = {}  # by producer id
        try:
            for batch in scan.walk_produced_in_slices(segment.file, at, size, strict=True):
                if batch is None:
                    yield SLICE_BYTES // ITEM_BYTES
                elif offset <= batch.base < end:
                    took_header(states, batch, segment.file)
                    newest[batch.producer_id] = batch
            for batch in newest.values():
                next(scan.check(segment.file, batch.position, batch.position + batch.size))
                yield batch.size // ITEM_BYTES
        except scan.Damaged as error:
            folder.report_damage(error.position, f"{segment.file.path}: {error.why}")


def _recall(segments: list[Segment], offset: int, states: ProducerStates) -> None:
    """Add the batches just before the snapshot at `offset` to `states`. Raises OSError if they cannot be read now."""
    found: list[scan.BatchHeader] = []
    enough = max(RECALL_BATCHES, RECALL_BATCHES_EACH * len(states.producers))
    for reach in RECALL_BYTES:
        try:
            found = list(_before(segments, offset, reach))
        except scan.Damaged as error:
            logger.warning("earlier batches of producers not read", below=offset, why=str(error))
            return
        if len(found) >= enough:
            break
    states.recalled([(batch.producer_id, batch.producer_epoch, _sent(batch)) for batch in found])


def _before(segments: list[Segment], offset: int, reach: int) -> Iterator[scan.BatchHeader]:
    """Yield the headers of producers' data batches in the last `reach` bytes before `offset`, oldest first."""
    spans: list[tuple[Segment, int, int]] = []
    for segment in reversed(segments):
        if segment.base < offset and reach > 0:
            start, end = segment.span_before(offset, reach)
            spans.append((segment, start, end))
            reach -= end - start
    for segment, start, end in reversed(spans):
        for batch in scan.walk_produced(segment.file, start, end):
            if not batch.attributes & _CONTROL:
                yield batch


def _sent(batch: scan.BatchHeader) -> ProducerBatch:
    last_sequence = (batch.base_sequence + batch.last_offset_delta) % SEQUENCES
    return ProducerBatch(
        batch.base_sequence, last_sequence, batch.last, batch.last_offset_delta, batch.max_timestamp
    )
