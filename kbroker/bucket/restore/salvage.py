"""Find the sound batches of a read whose object is missing or damaged."""

from __future__ import annotations

from kbroker.bucket import layout
from kbroker.bucket.layout import Extent
from kbroker.bucket.restore.reads import Fetched, Read, faults_of
from kbroker.bucket.store import Bucket, ObjectDamaged, ObjectMissing
from kbroker.protocol.records import HEADER_BYTES, RecordBatch


def salvage(bucket: Bucket, read: Read) -> Fetched:
    """Return all that a read still has, and the offsets of the rest. Blocks."""
    missing: ObjectMissing | None = None
    try:
        data = memoryview(bucket.get(read.name, read.at, read.size))
    except ObjectMissing as error:
        data, missing = memoryview(b""), error.with_traceback(None)
    fetched = Fetched(read, [], [])
    for entry, extent in read.parts:
        view = data[extent.at - read.at :][: extent.size]
        try:
            layout.check(extent, view)
        except ObjectDamaged as damage:
            batches = _sound_batches(extent, view, entry.last_epoch)
            bases = [extent.base, *(each.next_offset for each in batches)]
            ends = [*(each.base_offset for each in batches), extent.end]
            fetched.faults.extend(faults_of(entry, zip(bases, ends, strict=True), missing or damage))
            view = memoryview(b"".join(each.view for each in batches))
        fetched.views.append(view)
    return fetched


def _sound_batches(extent: Extent, data: memoryview, last_epoch: int) -> list[RecordBatch]:
    """Return the batches of a damaged extent that have their CRC, and whose offsets are certain.

    No CRC covers a batch's offset. It is certain if the batch joins a neighbour or an end of the extent, which says
    nothing where compaction has left gaps.
    """
    batches = _with_right_crc(data) if extent.is_dense else []
    ends = [extent.base, *(each.next_offset for each in batches)]
    bases = [*(each.base_offset for each in batches), extent.end]
    sound, reached = [], extent.base
    for number, batch in enumerate(batches):
        joins = batch.base_offset == ends[number] or batch.next_offset == bases[number + 1]
        follows = batch.base_offset >= reached or number == 0  # a log may start within its first batch
        if joins and follows and reached < batch.next_offset <= extent.end and 0 <= batch.epoch <= last_epoch:
            sound.append(batch)
            reached = batch.next_offset
    return sound


def _with_right_crc(data: memoryview) -> list[RecordBatch]:
    """Follow the batches' lengths as far as they lead. A search for the next header could find one inside a record."""
    batches, at = [], 0
    while at + HEADER_BYTES <= len(data):
        size = RecordBatch(data[at:]).size
        if not HEADER_BYTES <= size <= len(data) - at:
            break
        batch = RecordBatch(data[at : at + size])
        if batch.magic == 2 and batch.crc_ok:
            batches.append(batch)
        at += size
    return batches
