"""`Replay`: turns the batches of `_schemas` into a `State`, and decides which batches count. Does no I/O.

A writer that has read to offset E sends its batch under the producer id `producer_id_at(E)`. So each batch records its
intended offset. A batch at any other offset is misplaced and ignored, because its writer had not seen all earlier records.
docs/decisions/0035-a-conditional-append.md has the whole argument.
"""

from __future__ import annotations

from enum import Enum, auto

from kbroker.client.consuming.batches import body_of, records_and_damage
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

# The first producer id that the registry uses. Brokers assign ids from 0 upwards, and never reach this value.
FIRST_PRODUCER_ID = 1 << 62
# The size of the registry's range of producer ids. Some other brokers assign random ids, and a narrow range makes it
# unlikely that such an id is mistaken for the registry's.
OFFSETS_MAX = 1 << 36
# The size limit of a batch of repair records. A batch always has at least one record, even if that is larger.
REPAIR_BYTES_MAX = 200_000


def producer_id_at(offset: int) -> int:
    """Return the producer id of the batch that is meant for an offset."""
    return FIRST_PRODUCER_ID + offset


class Origin(Enum):
    """The kinds of batches."""

    PLACED = auto()  # written by a kbroker registry, and stored at its intended offset
    MISPLACED = auto()
    FOREIGN = auto()  # written by any other producer, and always applied
    NO_DATA = auto()  # a transaction marker, or a batch of an aborted transaction


def origin_of(batch: RecordBatch, *, is_aborted: bool) -> Origin:
    """Tell the kind of a batch by its header, which compaction keeps."""
    if is_aborted or batch.is_control:
        return Origin.NO_DATA
    meant_for = batch.producer_id - FIRST_PRODUCER_ID
    if not 0 <= meant_for < OFFSETS_MAX:
        return Origin.FOREIGN
    return Origin.PLACED if meant_for == batch.base_offset else Origin.MISPLACED


class Replay:
    """The registry's `State` as of `offset` in the log, and the repair records that still have to be written.

    Repairs are needed after the topic has lost records, and after a batch was *misplaced*: stored at another offset
    than its writer intended.
    """

    def __init__(self, offset: int, former: Replay | None = None) -> None:
        """Begin to read the `_schemas` topic at `offset`, its log start offset.

        When the topic is reloaded, `former` is the previous `Replay`, which is used to detect lost records.
        """
        self.state = State()
        # Compaction never advances the log start offset, so a start above 0 means that records were deleted. They may
        # have had any schema id, so mark the lower bound for new ids (the id floor) as unknown.
        if offset > 0:
            self.state.apply(of_document(ID_FLOOR, {}))
        self.start = offset
        self.offset = offset  # the offset of the next batch
        self.write_backs: list[WriteBack] = []  # pending restorations of lost records, oldest first
        self._removals: Removals = {}
        # The tombstones that were read before the log was last reloaded. They are kept because an older copy of the log
        # may come back.
        self._earlier_removals: Removals = {}
        self._last: BatchRecord | None = None
        self._last_of_former = None if former is None else former._last
        self._differs_from_former = False
        self._is_deletion_expected = False
        self.last_base_offset = offset  # the base offset of the last batch, where the next read begins
        self._last_crc: int | None = None
        self._overwritten: dict[bytes, None] = {}
        self._skipped: list[tuple[int, str]] = []
        # The next producer epoch to use, for each producer id whose batch was stored at the wrong offset.
        self._epochs: dict[int, int] = {}

    def next_producer(self) -> tuple[int, int]:
        """Return the producer id and epoch for a batch that is to be appended at `offset`.

        The producer id may already have been used, by a batch that was meant for a since deleted topic and was stored
        at the wrong offset in this one. The broker would not append another first batch with the same epoch, so the
        next epoch is used.
        """
        producer_id = producer_id_at(self.offset)
        return producer_id, self._epochs.get(producer_id, 0)

    def expect_deletion(self) -> None:
        """Treat the next loss of records as a deliberate deletion of all schemas. Their ids are not reused."""
        self._is_deletion_expected = self.offset > 0

    def succeed(self, former: Replay) -> bool:
        """Take over from the `former` replay after the log was reloaded. Return whether the log has lost records.

        If the log has lost nothing, a key that only `former` has was deleted, and compaction has removed its tombstone.
        """
        # Keep the higher schema id, and schedule a HIGHEST_ID record so that all registry instances learn it.
        if former.state.highest_id > self.state.highest_id:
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
        """Return the new batches of a fetch from `last_base_offset`, or None if the log must be reloaded.

        The fetch repeats the last known batch, whose CRC shows whether the topic was replaced or truncated.
        """
        if self._last_crc is not None and batches:
            if (batches[0].base_offset, batches[0].crc) != (self.last_base_offset, self._last_crc):
                return None
            batches = batches[1:]
        return self.without_gaps(batches)

    def without_gaps(self, batches: list[RecordBatch]) -> list[RecordBatch] | None:
        """Return `batches` if they continue from `offset` without gaps, and None otherwise.

        A gap means that compaction may have removed a tombstone that was not read yet.
        """
        offset = self.offset
        for batch in batches:
            if batch.base_offset != offset or batch.next_offset != offset + batch.count:
                return None
            offset = batch.next_offset
        return batches

    def take(self, batch: RecordBatch, origin: Origin) -> list[Record]:
        """Apply the log's next batch and return its records. Misplaced, aborted and control batches return none."""
        found, damaged = ([], []) if origin is Origin.NO_DATA else records_and_damage(batch, body_of(batch))
        self._skipped += [(each.offsets.start, str(each)) for each in damaged]
        self.offset, self.last_base_offset, self._last_crc = batch.next_offset, batch.base_offset, batch.crc
        if (last := self._last_of_former) and batch.base_offset <= last.offset < batch.next_offset:
            # Compaction may remove a record but never replaces it, so a different record at this offset means that this
            # is a different log.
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
                # A tombstone that only undoes a batch that was stored at the wrong offset does not count as a deletion.
                if record.value is None and record.key not in self._overwritten:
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
        """Return the next repair records, which must be written before any change. The list is empty if none are needed."""
        repairs = self._restatements()
        while self.write_backs and not repairs:
            repairs = self.write_backs[0].next_batch(self.state, self._removals, REPAIR_BYTES_MAX)
            if not repairs:
                del self.write_backs[0]
        return repairs

    def _restatements(self) -> list[Record]:
        """Return records that rewrite the correct value of each key in a batch that was stored at the wrong offset.

        Such a batch is ignored, but compaction would otherwise keep its records as the last ones of their keys.
        """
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
