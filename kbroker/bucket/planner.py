"""Decides which part of a log is uploaded, and which extents of its entry stay. Pure.

An entry is a series of chunks and then a tail of small extents, most of them in packs. The tail is uploaded again
together with newer batches, so an entry has few extents however many backups have added to it.
An archive keeps the chunks that it names, so these are not uploaded again to save space (rule T21).
"""

from __future__ import annotations

from typing import NamedTuple

from msgspec.structs import replace

from kbroker.bucket.layout import Extent, PartitionEntry, is_chunk
from kbroker.bucket.methods import OffsetRange

# Batches of one request. A larger batch is a chunk by itself.
CHUNK_BYTES_MAX = 8 << 20
# Fewer bytes go into a pack, and are uploaded again later. A lower limit saves such bytes, which the store bills until its
# soft delete ends, and costs requests: each chunk is written, read back for its seal, and looked for before its offload.
CHUNK_BYTES_MIN = 3 << 19
# Extents of one entry in packs. Beyond it the newest are merged.
PACKED_MAX = 8
# So many chunks move from an entry into an index.
INDEX_EXTENTS = 32
# An entry up to this size is uploaded anew to get rid of records below its start. A larger one keeps its first chunk.
REWRITE_BYTES_MAX = 32 << 20
# That limit for records that compaction has removed. A larger entry stays until it is twice the log.
COMPACTED_REWRITE_BYTES_MAX = 1 << 30


class Local(NamedTuple):
    """The leader's log, as seen from an entry's end."""

    last_epoch: int  # of the record before that offset
    bytes_below: int
    bytes_beyond: int
    may_have_gaps: bool


def is_current(entry: PartitionEntry, offsets: OffsetRange) -> bool:
    """Tell whether an entry stands for the log at these offsets. New records of a left-out topic are no change."""
    if offsets.is_left_out or entry.is_left_out:
        return offsets.is_left_out == entry.is_left_out
    if offsets.seal_to or entry.lack or entry.end != offsets.end or entry.start < offsets.start:
        return False
    return entry.leader_epoch == offsets.leader_epoch or offsets.start == offsets.end


def without_records(offsets: OffsetRange) -> PartitionEntry | None:
    """Return the entry of a log that has nothing to upload; None for any other."""
    if offsets.is_left_out or offsets.start >= offsets.end:
        return PartitionEntry(*offsets.key, offsets.end, offsets.end, is_left_out=offsets.is_left_out)
    return None


def anew(offsets: OffsetRange, start: int) -> PartitionEntry:
    """Return the entry from which a whole log is uploaded."""
    return PartitionEntry(*offsets.key, start, start)


def may_go_on(entry: PartitionEntry, offsets: OffsetRange) -> bool:
    """Tell whether an entry ends within the log."""
    return entry.start < entry.end and offsets.start < entry.end <= offsets.end


def kept(entry: PartitionEntry, offsets: OffsetRange, local: Local, *, repacks: bool) -> PartitionEntry:
    """Return the part of an entry that stays, if it `may_go_on`. The log is uploaded from that part's end on."""
    start = max(entry.start, offsets.start)
    entry = replace(
        entry,
        start=start,
        indexes=tuple(each for each in entry.indexes if each.end > start),
        extents=tuple(each for each in entry.extents if each.end > start),
    )
    # Rule B5: equal epochs at one offset mean equal logs up to there, but the log may have got older records back.
    if local.last_epoch != entry.last_epoch or max(offsets.start, offsets.sealed_to) < start:
        return anew(offsets, offsets.start)
    if _holds_deleted_records(entry, offsets, local, repacks=repacks):
        return anew(offsets, start)
    new_bytes = local.bytes_beyond if entry.end < offsets.end else 0
    tail = [each for each in _tail(entry) if each.base >= offsets.sealed_to]
    staying = len(entry.extents) - _merged(tail, new_bytes, repacks or offsets.seal_to > 0)
    if staying == len(entry.extents):
        return entry
    return replace(entry, extents=entry.extents[:staying], end=max(start, entry.extents[staying].base))


def _holds_deleted_records(
    entry: PartitionEntry, offsets: OffsetRange, local: Local, *, repacks: bool
) -> bool:
    """Tell whether the records that the log has lost are worth a new upload."""
    if offsets.sealed_to:
        return False
    size = entry.data_bytes
    # Rule T12: a first seal must not bring back what compaction has removed.
    is_exact = offsets.seal_to or (repacks and size <= COMPACTED_REWRITE_BYTES_MAX)
    allowed = local.bytes_below if is_exact else 2 * local.bytes_below + CHUNK_BYTES_MIN
    if local.may_have_gaps and size > allowed:
        return True
    parts = entry.indexes or entry.extents
    first = parts[0].base if parts else entry.start
    return repacks and first < entry.start and size <= REWRITE_BYTES_MAX


def _tail(entry: PartitionEntry) -> list[Extent]:
    """Return the small extents at an entry's end, the newest first. Those with gaps cannot be read again (rule B4)."""
    tail, end = [], entry.end
    for extent in reversed(entry.extents):
        if not extent.is_dense or extent.end != end or (is_chunk(extent) and extent.size >= CHUNK_BYTES_MIN):
            break
        tail.append(extent)
        end = extent.base
    return tail


def _merged(tail: list[Extent], new_bytes: int, repacks: bool) -> int:
    """Return how many extents of a tail are uploaded again, together with the new bytes."""
    packed = [each for each in tail if not is_chunk(each)]
    if not new_bytes and not (repacks and packed):
        return 0
    if repacks or new_bytes + sum(each.size for each in tail) >= CHUNK_BYTES_MIN:
        return len(tail)
    if len(packed) < PACKED_MAX:
        return 0
    count, size = 1, new_bytes + packed[0].size
    while count < len(packed) and packed[count].size <= size:
        size += packed[count].size
        count += 1
    return count
