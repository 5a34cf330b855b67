"""A partition's producer snapshots (`<offset>.snapshot`): when taken, which is used, what is scanned behind it.

A snapshot is a shortcut: unfit, missing or newer than the log, the state is read from the batches again. It holds
each producer's newest batch, as Kafka's does; the ones before it are read from the log when a retry asks for them.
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

SNAPSHOTS_KEPT: Final = 2  # the newest, and one more should the newest be damaged
# How far before a snapshot retries are looked for, in steps: wider while few batches were found. Small batches lie
# close together; five requests of a megabyte, the most that stock producers have in flight, are in the widest.
RECALL_BYTES: tuple[int, ...] = (128 * 1024, 1024 * 1024, 8 * 1024 * 1024)
RECALL_BATCHES = 512
RECALL_BATCHES_EACH = 10  # of every producer there is: its last five may lie among later ones of others

_CONTROL: Final = 0x20
_TRANSACTIONAL: Final = 0x10


class Snapshots:
    """The producer snapshot files of one partition, by offset."""

    __slots__ = ("_disk", "_folder", "_fsync", "_owner", "_went", "offsets")

    def __init__(self, owner: LogFolder, found: Sequence[int] | None = None) -> None:
        """List the snapshots, unless the caller has just `found` them."""
        disk, folder, fsync = owner.context.disk, owner.path, owner.context.fsync
        self._owner = owner
        self._disk = disk
        self._folder = folder
        self._fsync = fsync
        self._went = False  # older ones were removed; whether for good is not known
        self.offsets: list[int] = [] if found is None else list(found)  # rising
        if found is None and not owner.absent and disk.exists(folder):
            names = [name.removesuffix(SNAPSHOT) for name in disk.list(folder) if name.endswith(SNAPSHOT)]
            self.offsets = sorted(int(name) for name in names if name.isdigit())

    def take(self, states: ProducerStates, offset: int, *, flushed: int) -> File:
        """Write the state at log end `offset`. Returns the file, not synced; older ones go.

        The newest one below `flushed` stays: should the power go, the others may lie beyond what is left of the log,
        and the batches below them may have been deleted.
        """
        if offset in self.offsets:  # to write it again could, for a moment, leave none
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
        """Load the producers' state at log end `end`: from the newest valid snapshot, and the batches behind it."""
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
        """Return the transactions in the snapshot at `offset`, as `transactions_in` does. None where it is damaged."""
        try:
            return transactions_in(self._disk.read(self._path(offset)))
        except ValueError:
            return None

    def replace_lost(self, states: ProducerStates, last_base: int, end: int, *, flushed: int) -> list[File]:
        """Take a snapshot at log end `end` where a power cut took the one of the last closed segment.

        The segment may be deleted only after a snapshot behind it is saved: until then, its batches are the only place
        that has the state of their producers.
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
        """Return the open transactions (producer id -> first offset) of the newest valid snapshot up to `offset`.

        Returns the snapshot's offset, too; none at 0 where there is no such snapshot.
        """
        for at in reversed(self.offsets):
            if at <= offset:
                try:
                    return transactions_in(self._disk.read(self._path(at)))[0], at
                except ValueError:
                    continue
        return {}, 0

    def truncate_to(self, end: int) -> None:
        """Remove the snapshots beyond log end `end`. Durable when this returns.

        What is written behind `end` is another history, and a power cut must not bring back a snapshot of the former
        one. If no snapshot is left, producers whose batches were all deleted are forgotten, as if they had expired.
        """
        self.remove_beyond(end)
        if self._went and self._fsync:
            self._disk.sync_dir(self._folder)
            self.removals_synced()

    def remove_all(self, folder: HeldFolder) -> None:
        """Remove all snapshots, as `truncate_to` does, and need no descriptor for it."""
        self.remove_beyond(-1)
        if self._went and self._fsync:
            folder.sync()
            self.removals_synced()

    def remove_beyond(self, end: int) -> None:
        """Remove the snapshots beyond `end`. The folder must be synced before the log is cut there."""
        while self.offsets and self.offsets[-1] > end:
            self._disk.remove(self._path(self.offsets[-1]))
            self.offsets.pop()
            self._went = True

    def removals_synced(self) -> None:
        """Take note that the folder was synced."""
        self._went = False

    def _path(self, offset: int) -> str:
        return f"{self._folder}/{segment_name(offset)}{SNAPSHOT}"


def took_batch(states: ProducerStates, batch: RecordBatch, base: int) -> None:
    """Bring `states` up to date with a batch of a producer."""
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
    """Bring `states` up to date with a producer's batch that lies in `file`."""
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
    """Bring `states` up to date with the producers' batches from `offset` to below `end`.

    Damage is reported: a leader with wrong sequence numbers would end its producers, or store their retries twice.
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
            folder.context.health.damage_found(folder.tp, error.position, f"{segment.file.path}: {error.why}")


def _recall(segments: list[Segment], offset: int, states: ProducerStates) -> None:
    """Add to `states` the batches right before the snapshot at `offset`. Raises OSError when they cannot be read now."""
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
