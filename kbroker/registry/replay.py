"""`Replay`: turns the batches of `_schemas` into a `State`, and decides which batches count. Does no I/O.

A writer that has read to offset E sends its batch under the producer id `producer_id_at(E)`. So each batch of ours says
where it was meant to be. One that is elsewhere is misplaced: its writer had not seen all records before it.
docs/decisions/0035-a-conditional-append.md has the whole argument.
"""

from __future__ import annotations

from enum import Enum, auto

from kbroker.client.batches import body_of, records_and_damage
from kbroker.protocol.record import Record as BatchRecord
from kbroker.protocol.records import RecordBatch
from kbroker.registry.records import (
    CONFIG,
    HIGHEST_ID,
    ID_FLOOR,
    MODE,
    SCHEMA,
    Key,
    Record,
    Unreadable,
    decode_key,
    of_document,
)
from kbroker.registry.state import State
from kbroker.registry.write_back import NO_ID, Removals, WriteBack

# Brokers hand out producer ids from 0 upwards, and never get here.
FIRST_PRODUCER_ID = 1 << 62
# Some other brokers hand out random ids. So narrow a range makes it unlikely that one of those is taken for ours.
OFFSETS_MAX = 1 << 36
# The bytes of one batch of repairs, beyond its first record. The next batch takes the rest.
REPAIR_BYTES_MAX = 200_000


def producer_id_at(offset: int) -> int:
    """Return the producer id of the batch that is meant for an offset."""
    return FIRST_PRODUCER_ID + offset


class Origin(Enum):
    """The kinds of batches."""

    PLACED = auto()  # of a kbroker registry, at the offset that it was meant for
    MISPLACED = auto()
    FOREIGN = auto()  # of any other producer; it always counts
    NO_DATA = auto()  # a marker, or a batch of an aborted transaction


def origin_of(batch: RecordBatch, *, is_aborted: bool) -> Origin:
    """Tell the kind of a batch by its header, which compaction keeps."""
    if is_aborted or batch.is_control:
        return Origin.NO_DATA
    meant_for = batch.producer_id - FIRST_PRODUCER_ID
    if not 0 <= meant_for < OFFSETS_MAX:
        return Origin.FOREIGN
    return Origin.PLACED if meant_for == batch.base_offset else Origin.MISPLACED


class Replay:
    """The state at `offset`, the keys whose last record is a misplaced one, and what the log has lost."""

    def __init__(self, offset: int, former: Replay | None = None) -> None:
        """Begin at the log's start. `former` is the replay that this one is to succeed."""
        self.state = State()
        if offset > 0:  # compaction never moves the start, so records were deleted
            self.state.apply(of_document(ID_FLOOR, {}))
        self.start = offset
        self.offset = offset  # of the next batch
        self.write_backs: list[WriteBack] = []  # the oldest first
        self._removals: Removals = {}
        self._earlier_removals: Removals = {}  # of former replays: an older copy of the log may return
        self._last: BatchRecord | None = None
        self._last_of_former = None if former is None else former._last
        self._differs_from_former = False
        self._is_deletion_expected = False
        self.last_base_offset = offset  # of the last batch, where the next read begins
        self._last_crc: int | None = None
        self._overwritten: dict[bytes, None] = {}
        self._skipped: list[tuple[int, str]] = []
        self._epochs: dict[int, int] = {}  # the next one of each producer id that a misplaced batch has used

    def next_producer(self) -> tuple[int, int]:
        """Return the producer id and epoch of a batch for `offset`.

        A batch that was meant for a deleted topic may have used the id. Under its epoch, the broker takes no other.
        """
        producer_id = producer_id_at(self.offset)
        return producer_id, self._epochs.get(producer_id, 0)

    def expect_deletion(self) -> None:
        """Have the next loss count as the deletion of all schemas. Their ids stay taken."""
        self._is_deletion_expected = self.offset > 0

    def succeed(self, former: Replay) -> bool:
        """Take over from the former replay, once the log is read. Return whether the log has lost records of that one.

        Keys that are missing without a loss were deleted, and compaction has removed their tombstones.
        """
        if former.state.highest_id > self.state.highest_id:  # a repair tells all instances
            record = of_document(HIGHEST_ID, {"id": former.state.highest_id})
            self.state.apply(record)
            self._overwritten[record.key] = None
        self.write_backs = former.write_backs
        self._earlier_removals = {
            key: former._earlier_removals.get(key, set()) | former._removals.get(key, set())
            for key in former._earlier_removals | former._removals
        }
        is_other_log = self._differs_from_former or self.offset < former.offset
        if not is_other_log and self.start <= former.start:
            self._is_deletion_expected = former._is_deletion_expected
            return False
        if former._is_deletion_expected:
            self.write_backs, self._earlier_removals = [], {}
            return False
        self.write_backs.append(WriteBack(former.state, self._earlier_removals))
        if self.start > (former.start if is_other_log else former.offset):
            for write_back in self.write_backs:
                write_back.miss_records()
        return True

    def unread(self, batches: list[RecordBatch]) -> list[RecordBatch] | None:
        """Return the new batches of a read from `last_base_offset`; None if the log is no longer the one that was read.

        The last batch comes again, and shows whether the topic was replaced or truncated.
        """
        if self._last_crc is not None and batches:
            if (batches[0].base_offset, batches[0].crc) != (self.last_base_offset, self._last_crc):
                return None
            batches = batches[1:]
        return self.without_gaps(batches)

    def without_gaps(self, batches: list[RecordBatch]) -> list[RecordBatch] | None:
        """Return batches that follow `offset`; None if compaction was there first, and may have removed a tombstone."""
        offset = self.offset
        for batch in batches:
            if batch.base_offset != offset or batch.next_offset != offset + batch.count:
                return None
            offset = batch.next_offset
        return batches

    def take(self, batch: RecordBatch, origin: Origin) -> list[Record]:
        """Take the log's next batch, and return the records that count."""
        found, damaged = ([], []) if origin is Origin.NO_DATA else records_and_damage(batch, body_of(batch))
        self._skipped += [(each.offsets.start, str(each)) for each in damaged]
        self.offset, self.last_base_offset, self._last_crc = batch.next_offset, batch.base_offset, batch.crc
        if (last := self._last_of_former) and batch.base_offset <= last.offset < batch.next_offset:
            # Compaction may remove the record at an offset, and never puts another one there.
            self._differs_from_former = origin is Origin.NO_DATA or any(
                each.offset == last.offset and each != last for each in found
            )
        self._last = found[-1] if found else self._last
        records = [Record(each.key or b"", each.value) for each in found]
        if origin is Origin.MISPLACED:
            self._overwritten |= dict.fromkeys(record.key for record in records)
            self._epochs[batch.producer_id] = batch.producer_epoch + 1
            return []
        for each, record in zip(found, records, strict=True):
            try:
                if record.value is None and record.key not in self._overwritten:  # a repair deletes nothing
                    self._note_removal(decode_key(record.key))
                self.state.apply(record)
            except Unreadable as error:
                self._skipped.append((each.offset, str(error)))
            self._overwritten.pop(record.key, None)
        return records

    def _note_removal(self, key: Key) -> None:
        if key.kind in (SCHEMA, CONFIG, MODE):
            version = self.state.find(key.subject or "", key.version) if key.kind == SCHEMA else None
            self._removals.setdefault(key, set()).add(NO_ID if version is None else version.id)

    def take_skipped(self) -> list[tuple[int, str]]:
        """Return the offset of each record that could not be read since the last call, with the reason."""
        skipped, self._skipped = self._skipped, []
        return skipped

    def repairs(self) -> list[Record]:
        """Return the next batch that the topic needs before any change; none if it is whole."""
        repairs = self._restatements()
        while self.write_backs and not repairs:
            repairs = self.write_backs[0].next_batch(self.state, self._removals, REPAIR_BYTES_MAX)
            if not repairs:
                del self.write_backs[0]
        return repairs

    def _restatements(self) -> list[Record]:
        """Return records that restate what misplaced batches overwrote. Compaction keeps only a key's last record."""
        repairs: list[Record] = []
        size = 0
        for key in list(self._overwritten):
            try:
                record = self.state.restating(key)
            except Unreadable:
                del self._overwritten[key]
                continue
            size += len(key) + len(record.value or b"")
            if repairs and size > REPAIR_BYTES_MAX:
                break
            repairs.append(record)
        return repairs
