"""The rules that judge a batch's offsets, and that say where reading resumes after a damaged batch. Does no I/O.

The CRC does not cover a batch's base offset, so only its neighbors can show that it is wrong. In a log without *gaps*, a
batch must continue the previous one. In a compacted log, a base offset that is too high looks like a gap, and shows only
when the next batch overlaps. Each kind of reader knows different neighbors, and so has its own rule:

    reader                              rule               if two batches do not fit together
    a scan that stops at damage         `check_place`      the second is damaged, because the first has passed
    the search for damaged ranges       `blames_previous`  with gaps, an overlap makes both damaged
    a consumer's read of a damaged log  `fits_neighbors`   with gaps, the same; without, each may fit its other neighbor

A damaged batch may have a wrong length, so the next batch that is sure to be found is that of the next index entry.
`resume_after_position` and `resume_after_offset` return it, and `check_resumed_place` judges it. `read_check` lets a
consumer resume earlier if the damaged header still leads to the next batch.
"""

from __future__ import annotations

from bisect import bisect_right
from typing import TYPE_CHECKING, NamedTuple

from kbroker.storage.segments.scan import Damaged

if TYPE_CHECKING:
    from kbroker.storage.segments.index import OffsetIndex


def check_place(
    at: int,
    base: int,
    last: int,
    epoch: int,
    *,
    expected: int = 0,
    end: int = 1 << 63,
    gaps: bool = True,
    epoch_before: int | None = None,
    epoch_noted: int | None = None,
) -> None:
    """Check the offsets and leader epoch of the batch at file position `at`. Raises Damaged.

    The CRC covers neither the base offset nor the epoch. The batch must begin at offset `expected`, or above it in a
    log with `gaps`, and must end below `end`. Its epoch must be at least `epoch_before`, that of the previous batch,
    and must equal `epoch_noted`, which comes from the leader epoch checkpoint.
    """
    if base < expected or (base > expected and not gaps):
        raise Damaged(at, f"a batch has offset {base} where {expected} was expected")
    if not base <= last < end:
        raise Damaged(at, f"a batch has offsets {base} to {last}, but must end below {end}")
    if epoch_before is not None and epoch < epoch_before:
        raise Damaged(at, f"epoch {epoch} is out of order after epoch {epoch_before}")
    if epoch_noted is not None and epoch != epoch_noted:
        why = f"offset {base} has leader epoch {epoch}, but leader-epoch-checkpoint says {epoch_noted}"
        raise Damaged(at, why)


def check_resumed_place(at: int, base: int, last: int, *, expected: int, indexed_last: int, end: int) -> None:
    """Check the first batch after a damaged range, which begins at offset `expected`. Raises Damaged."""
    if last != indexed_last:
        raise Damaged(at, f"a batch ends at offset {last}, but the index expects it to end at {indexed_last}")
    check_place(at, base, last, -1, expected=expected, end=end)


def blames_previous(base: int, expected: int, *, gaps: bool) -> bool:
    """Return whether a batch's base offset shows that the previous batch, which ends before `expected`, may be damaged."""
    return gaps and base < expected


def fits_neighbors(
    base: int, last: int, *, expected: int, next_base: int | None, end: int, gaps: bool
) -> bool:
    """Return whether a consumer may get a batch.

    The previous batch ends before `expected`, and the segment before `end`. `next_base` is None if the next header is
    invalid.
    """
    if gaps:
        return expected <= base and last < (end if next_base is None else next_base)
    return base == expected or last + 1 == next_base


class Resumption(NamedTuple):
    """The point at which reading resumes after damage: the batch of an index entry, or the segment's end."""

    position: int | None  # None at the segment's end
    offset: int  # the batch's last offset, because a search for an earlier one begins at an earlier entry


def resume_after_position(index: OffsetIndex, position: int, *, base: int, end: int) -> Resumption:
    """Return the resumption after damage at a file position, in a segment with the offsets from `base` to below `end`."""
    return _resume_at(index, bisect_right(index.positions, position), base, end)


def resume_after_offset(index: OffsetIndex, offset: int, *, base: int, end: int) -> Resumption:
    """Return the resumption after the search for `offset` has met a broken header."""
    return _resume_at(index, bisect_right(index.offsets, offset - base), base, end)


def _resume_at(index: OffsetIndex, number: int, base: int, end: int) -> Resumption:
    if number == len(index):
        return Resumption(None, end)
    return Resumption(index.positions[number], min(base + index.offsets[number], end))
