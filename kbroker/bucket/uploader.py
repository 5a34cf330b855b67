"""`PartitionUploader`: uploads the logs that one broker leads, up to the offsets of one snapshot.

For one partition after the other, `planner` decides how much of the previous entry stays. The log is read from there in
pieces, which the `Sender` stores in the background, and its pin is released. If compaction has removed records that the
bucket lacks, the log is uploaded from its start instead (rule B4). Knows no other broker and no point.

Invariant: a returned entry names only objects that are stored.
"""

from __future__ import annotations

from itertools import takewhile

from msgspec.structs import replace

from kbroker.bucket import planner
from kbroker.bucket.damage import DamageBypass
from kbroker.bucket.layout import Key, PartitionEntry, is_chunk
from kbroker.bucket.methods import OffsetRange
from kbroker.bucket.pieces import Deleted, LogDamaged, LogReader, Piece, Unreadable
from kbroker.bucket.pins import PinnedLogs
from kbroker.bucket.sender import Sender
from kbroker.bucket.store import BucketError, ObjectDamaged, ObjectMissing
from kbroker.cooperative import Steps, sleep
from kbroker.seams import Clock, Threads

# The pause between two polls of a log into which a compacted segment is being put.
INSTALLATION_SECONDS = 0.02
# A partition without new batches takes as long as so many usual items of a step.
PARTITION_WEIGHT = 20

# The uploads from a log's start that have not ended, and whose log compaction has not changed since they began.
# Each has its leader epoch, and the last object that was stored. Only these may go on across gaps (rule B4).
Unfinished = dict[Key, tuple[int, str]]


class PartitionUploader:
    """One upload. An entry that does not reach its end offset says why, and has the batches that are stored."""

    def __init__(
        self,
        pins: PinnedLogs,
        sender: Sender,
        unfinished: Unfinished,
        bypass: DamageBypass,
        *,
        repacks: bool,
        clock: Clock,
        threads: Threads,
    ) -> None:
        self._pins = pins
        self._sender = sender
        self._unfinished = unfinished
        self._bypass = bypass
        self._repacks = repacks
        self._clock = clock
        self._threads = threads  # for the disk
        self._reached: dict[Key, PartitionEntry] = {}  # with objects that may still be on their way
        self._readers: dict[Key, LogReader] = {}

    def run(self, before: list[PartitionEntry]) -> Steps[list[PartitionEntry]]:
        """Return the new entries, in the same order."""
        failure = ""
        try:
            for entry in sorted(before, key=self._is_left_alone):
                yield from self._partition(entry)
                self._pins.release(entry.key)
                yield PARTITION_WEIGHT
            yield from self._sender.finish()
        except BucketError as error:
            failure = str(error)
            self._pins.keep_only(set())
            yield from self._sender.drain()
        return [self._stored(entry, failure) for entry in before]

    def _is_left_alone(self, entry: PartitionEntry) -> bool:
        """Tell whether no compaction will wait for this log. The others go first."""
        found = self._pins.get(entry.key)
        return found is None or not found[0].config.compacted

    def _partition(self, before: PartitionEntry) -> Steps[None]:
        key = before.key
        try:
            reader = self._readers[key] = LogReader(self._pins, key, self._threads)
            partition, offsets = reader.partition, reader.offsets
            while partition.log.installation is not None and partition.gone is None:
                yield sleep(self._clock, INSTALLATION_SECONDS)
            lack, entry = "", None
            while True:
                try:
                    entry = entry or (yield from self._kept(before, offsets, reader))
                    yield from self._extend(before, entry, reader)
                    break
                except Deleted as error:
                    entry = planner.anew(offsets, min(partition.log.start, offsets.end))
                    lack = "" if entry.start <= offsets.sealed_to else str(error)  # the archive has them
            self._reached[key] = replace(self._reached[key], lack=lack, leader_epoch=offsets.leader_epoch)
        except Unreadable as error:
            self._reached[key] = replace(self._reached.get(key, before), lack=str(error))

    def _kept(self, before: PartitionEntry, offsets: OffsetRange, reader: LogReader) -> Steps[PartitionEntry]:
        if not planner.may_go_on(before, offsets):
            return planner.anew(offsets, offsets.start)
        return planner.kept(before, offsets, (yield from reader.seen_from(before.end)), repacks=self._repacks)

    def _extend(self, before: PartitionEntry, entry: PartitionEntry, reader: LogReader) -> Steps[None]:
        """Upload the log from the end of `entry`, the part of `before` that stays, to its end offset."""
        offsets = reader.offsets
        continues = self._unfinished.get(entry.key) == (offsets.leader_epoch, _last_name(before))
        is_anew = entry.start == entry.end or continues
        if entry.start == entry.end:
            self._unfinished[entry.key] = offsets.leader_epoch, ""
        elif not is_anew:
            self._unfinished.pop(entry.key, None)
        self._reach(entry)
        staying = entry
        while entry.end < offsets.end:
            try:
                piece = yield from reader.read(entry.end)
            except LogDamaged as damage:
                # A stored batch may have values whose tombstones are gone.
                if reader.partition.config.compacted:
                    raise
                piece = yield from self._bypass.next_piece(reader, before, entry.end, damage)
                entry = staying = yield from self._with_piece(entry, piece, may_pack=False)
                self._reach(entry)
                continue
            if not (piece.is_dense or is_anew) and entry.end < before.end:
                entry = staying
                piece = (yield from self._with_stored_tail(before, entry.end, reader)) or piece
            if piece.is_dense or is_anew:
                # An archive would keep a pack for good, with the records of other partitions.
                may_pack = piece.end == offsets.end and not offsets.seal_to
                entry = yield from self._with_piece(entry, piece, may_pack=may_pack)
            else:  # rule B4: the tombstone of an uploaded value may be gone
                entry, is_anew = planner.anew(offsets, entry.start), True
                self._unfinished[entry.key] = offsets.leader_epoch, ""
            del piece
            self._reach(entry)

    def _with_stored_tail(
        self, before: PartitionEntry, offset: int, reader: LogReader
    ) -> Steps[Piece | None]:
        """Return an entry's tail from the bucket, since compaction has changed it in the log, and the batches after it.

        None if the tail is lost, or if the whole log is not much larger.
        """
        tail = [each for each in before.extents if each.base >= offset]
        if reader.log_bytes <= 2 * sum(each.size for each in tail):
            return None
        try:
            head = yield from self._sender.read_back(tail)
        except (ObjectDamaged, ObjectMissing):
            return None
        return (yield from reader.read(before.end, head))

    def _reach(self, entry: PartitionEntry) -> None:
        self._reached[entry.key] = replace(entry, lack="its upload has not ended")

    def _with_piece(self, entry: PartitionEntry, piece: Piece, *, may_pack: bool) -> Steps[PartitionEntry]:
        extents, indexes = entry.extents, entry.indexes
        if may_pack and piece.is_dense and len(piece.data) < planner.CHUNK_BYTES_MIN and not self._repacks:
            extents += ((yield from self._sender.pack(piece)),)
        elif piece.data:
            extents += ((yield from self._sender.chunk(piece)),)
        older = extents[: planner.INDEX_EXTENTS]
        if len(extents) > len(older) + 1 and all(map(is_chunk, older)):  # the last two may be the tail
            extents, indexes = extents[len(older) :], (*indexes, (yield from self._sender.index(older)))
        return replace(entry, end=piece.end, extents=extents, indexes=indexes)

    def _stored(self, before: PartitionEntry, failure: str) -> PartitionEntry:
        """Return the entry of the objects that are in the bucket."""
        entry, reader = self._reached.get(before.key), self._readers.get(before.key)
        if entry is None or reader is None:
            return entry or replace(before, lack=failure)
        extents = tuple(takewhile(lambda each: each.name not in self._sender.unstored, entry.extents))
        if len(extents) < len(entry.extents):
            entry = replace(entry, extents=extents, end=entry.extents[len(extents)].base, lack=failure)
        goes_on = bool(entry.lack and failure and entry.extents and entry.key in self._unfinished)
        if goes_on:
            self._unfinished[entry.key] = reader.offsets.leader_epoch, entry.extents[-1].name
        else:
            self._unfinished.pop(entry.key, None)
        if entry.lack and entry.end <= before.end and not goes_on:
            return replace(before, lack=failure or entry.lack)
        return replace(
            entry,
            last_epoch=reader.epochs.epoch_at(entry.end - 1),
            lack=entry.lack and (failure or entry.lack),
        )


def _last_name(entry: PartitionEntry) -> str | None:
    return entry.extents[-1].name if entry.extents else None
