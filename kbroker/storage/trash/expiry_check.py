"""Finds out which of the records that a log has just deleted had expired, and which were deleted early.

Every replica checks by its own clock, so followers also keep what a leader with a wrong clock has deleted. A follower's
segments need not end where its leader's do, so the deleted part of a segment is checked like a segment of its own.

A leader applies the delays of `ExpiryDelay`, as its retention does. A follower does not, because its write times and its
stops differ from the leader's, and would make ordinary deletions look early.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, NamedTuple

from kbroker.cooperative import Steps, as_long_as, in_thread
from kbroker.storage.expiry import Limits, count_expired, limits_of
from kbroker.storage.segments import lookup, scan
from kbroker.storage.segments.segment import Segment, count_below

if TYPE_CHECKING:
    from collections.abc import Callable

    from kbroker.storage.trash.deleting_log import DeletingLog

# A follower's clock differs a little from its leader's, and its log is a little shorter. So a follower shortens the limits
# by this part, but the time by at most MARGIN_MS_MAX.
MARGIN_PARTS = 10
MARGIN_MS_MAX = 60_000


class Expired(NamedTuple):
    """The offsets below which the deleted records had expired."""

    always: int  # by the current limits, and by all longer recent ones
    now: int  # by the current limits


class _Piece(NamedTuple):
    end: int
    size: int
    age_ms: int | None
    segment: Segment


def check(
    log: DeletingLog, start: int, end: int, longer: list[Limits], *, is_follower: bool
) -> Steps[Expired]:
    """Check the offsets from `start` to below `end`. Records that cannot be read count as not expired."""
    limits = [limits_of(log.config), *longer]
    if is_follower:
        limits = [_with_margin(each) for each in limits]
    pieces = None
    while pieces is None:  # repeat if compaction or a truncation has changed the segments
        if log.deleted or not log.segments:
            return Expired(start, start)
        is_unchanged = partial(_is_unchanged, log, log.truncations, log.segments[:])
        try:
            pieces = yield from as_long_as(is_unchanged, _pieces(log, start, end))
        except (OSError, scan.Damaged):
            return Expired(start, start)
    total_bytes = sum(each.size for each in log.segments[count_below(log.segments, start) :])
    sizes, ends = [each.size for each in pieces], [start, *(each.end for each in pieces)]
    offsets = []
    for each in limits:
        ages = (
            piece.age_ms
            if is_follower
            else log.context.expiry_delay.age_ms(piece.age_ms, piece.segment, log.config, each.ms)
            for piece in pieces
        )
        offsets.append(ends[count_expired(each, sizes, ages, total_bytes)])
    return Expired(min(offsets), offsets[0])


def _with_margin(limits: Limits) -> Limits:
    ms, size = limits
    return Limits(ms - min(max(ms, 0) // MARGIN_PARTS, MARGIN_MS_MAX), size - max(size, 0) // MARGIN_PARTS)


def _is_unchanged(log: DeletingLog, truncations: int, segments: list[Segment]) -> bool:
    return not log.deleted and truncations == log.truncations and segments == log.segments[: len(segments)]


def _pieces(log: DeletingLog, start: int, end: int) -> Steps[list[_Piece]]:
    """Return the deleted batches of each segment. Retention never deletes a part of a batch, so that is omitted."""

    def blocking(work: Callable[[], lookup.T]) -> Steps[lookup.T]:
        result: lookup.T = yield in_thread(log.context.threads, work)
        return result

    pieces, now_ms = [], log.context.clock.wall_ms()
    for number in range(count_below(log.segments, start), len(log.segments)):
        segment = log.segments[number]
        if segment.base >= end:
            break
        if not segment.timestamps_known:
            yield from lookup.load_indexes(log, segment, blocking)
        if (after := log.segment_list.end_of(number, log.end)) <= end:
            pieces.append(_Piece(after, segment.size, log.segment_list.age_ms(number, now_ms), segment))
            continue
        newest_ms, _ = yield from lookup.newest_below(log, segment, end, blocking)
        after, size = segment.boundary_of(end)  # the search has just loaded these headers
        if after > start:
            age_ms = now_ms - newest_ms if newest_ms >= 0 else log.segment_list.age_ms(number, now_ms)
            pieces.append(_Piece(min(after, end), size, age_ms, segment))
    return pieces
