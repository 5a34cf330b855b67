"""Decides which part of a log is uploaded, and which extents of its row stay. Pure.

A row is a series of chunks and then a tail of small extents, most of them in packs. The tail is uploaded again together
with newer batches, so a row has few extents however many rounds have added to it.
"""

from __future__ import annotations

from typing import NamedTuple

from msgspec.structs import replace

from kbroker.bucket.layout import Extent, Row, is_chunk
from kbroker.bucket.methods import Mark

# Batches of one request. A larger batch is a chunk by itself.
CHUNK_BYTES_MAX = 8 << 20
# Fewer bytes go into a pack: requests cost money, and bytes cost none.
CHUNK_BYTES_MIN = 2 << 20
# Extents of one row in packs. Beyond it the newest are merged.
PACKED_MAX = 8
# So many chunks move from a row into an index.
INDEX_EXTENTS = 32
# A row up to this size is uploaded anew to get rid of records below its start. A larger one keeps its first chunk.
REWRITE_BYTES_MAX = 32 << 20
# That limit for records that compaction has removed. A larger row stays until it is twice the log.
COMPACTED_REWRITE_BYTES_MAX = 1 << 30


class Local(NamedTuple):
    """The leader's log, as seen from a row's end."""

    last_epoch: int  # of the record before that offset
    bytes_below: int
    bytes_beyond: int
    may_have_gaps: bool


def is_current(row: Row, mark: Mark) -> bool:
    """Tell whether a row stands for the log at this mark. New records of a topic that has opted out are no change."""
    if mark.is_left_out or row.is_left_out:
        return mark.is_left_out == row.is_left_out
    if row.lack or row.end != mark.end or row.start < mark.start:
        return False
    return row.leader_epoch == mark.leader_epoch or row.start == row.end


def without_records(mark: Mark) -> Row | None:
    """Return the row of a log that has nothing to upload; None for any other."""
    if mark.is_left_out or mark.start >= mark.end:
        return Row(mark.topic_id, mark.partition, mark.end, mark.end, is_left_out=mark.is_left_out)
    return None


def anew(mark: Mark, start: int) -> Row:
    """Return the row from which a whole log is uploaded."""
    return Row(mark.topic_id, mark.partition, start, start)


def may_go_on(row: Row, mark: Mark) -> bool:
    """Tell whether a row ends within the log."""
    return row.start < row.end and mark.start < row.end <= mark.end


def kept(row: Row, mark: Mark, local: Local, *, tidies: bool) -> Row:
    """Return the part of a row that stays, if it `may_go_on`. The log is uploaded from that part's end on."""
    start = max(row.start, mark.start)
    row = replace(
        row,
        start=start,
        indexes=tuple(each for each in row.indexes if each.end > start),
        extents=tuple(each for each in row.extents if each.end > start),
    )
    # Rule B5: equal epochs at one offset mean equal logs up to there.
    if local.last_epoch != row.last_epoch or _holds_deleted_records(row, local, tidies=tidies):
        return anew(mark, start)
    staying = len(row.extents) - _merged(_tail(row), local.bytes_beyond if row.end < mark.end else 0, tidies)
    if staying == len(row.extents):
        return row
    return replace(row, extents=row.extents[:staying], end=max(start, row.extents[staying].base))


def _holds_deleted_records(row: Row, local: Local, *, tidies: bool) -> bool:
    """Tell whether the records that the log has lost are worth a new upload."""
    size = row.data_bytes
    allowed = (
        local.bytes_below
        if tidies and size <= COMPACTED_REWRITE_BYTES_MAX
        else 2 * local.bytes_below + CHUNK_BYTES_MIN
    )
    if local.may_have_gaps and size > allowed:
        return True
    first = row.indexes[0].base if row.indexes else row.extents[0].base if row.extents else row.start
    return tidies and first < row.start and size <= REWRITE_BYTES_MAX


def _tail(row: Row) -> list[Extent]:
    """Return the small extents at a row's end, the newest first. Those with gaps cannot be read again (rule B4)."""
    tail, end = [], row.end
    for extent in reversed(row.extents):
        if not extent.is_dense or extent.end != end or (is_chunk(extent) and extent.size >= CHUNK_BYTES_MIN):
            break
        tail.append(extent)
        end = extent.base
    return tail


def _merged(tail: list[Extent], new_bytes: int, tidies: bool) -> int:
    """Return how many extents of a tail are uploaded again, together with the new bytes."""
    packed = [each for each in tail if not is_chunk(each)]
    if not new_bytes and not (tidies and packed):
        return 0
    if tidies or new_bytes + sum(each.size for each in tail) >= CHUNK_BYTES_MIN:
        return len(tail)
    if len(packed) < PACKED_MAX:
        return 0
    count, size = 1, new_bytes + packed[0].size
    while count < len(packed) and packed[count].size <= size:
        size += packed[count].size
        count += 1
    return count
