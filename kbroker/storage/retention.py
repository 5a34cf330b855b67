"""Which of a log's segments may be deleted. Decides; deletes nothing."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from kbroker.storage.segments.lookup import check_last_crc
from kbroker.storage.segments.segment import count_below

if TYPE_CHECKING:
    from kbroker.config import TopicConfig
    from kbroker.seams import Disk
    from kbroker.storage.segment_list import Segments


class Offsets(NamedTuple):
    """The offsets of a log. Only records that are both committed and flushed may go."""

    start: int
    committed: int
    flushed: int
    end: int


def decide(
    segments: Segments,
    config: TopicConfig,
    now_ms: int,
    offsets: Offsets,
    *,
    urgent: bool,
    check_on: Disk | None,
) -> tuple[int, int]:
    """Return how many of the oldest segments go, and an offset that the log start must reach at least. Raises Damaged.

    If all go, the log rolls first. `urgent`: a replica's disk may be full. Then the last segment goes too if all its
    records are deleted, and the start moves into an expired segment whose end is not committed: full followers make
    room to copy that end. `check_on`: followers delete what their leader does, so no damaged timestamp may decide.
    """
    start, limit = offsets.start, min(offsets.committed, offsets.flushed)
    count = _deletable(segments, config, now_ms, offsets, limit)
    if check_on is not None:
        for segment in segments.all[count_below(segments.all, start) : count]:
            check_last_crc(check_on, segment)
    if urgent and start == offsets.end and segments.all[-1].size:
        return len(segments.all), start
    if (
        urgent
        and limit < offsets.flushed
        and _deletable(segments, config, now_ms, offsets, offsets.flushed) > count
    ):
        return count, limit
    return count, start


def _deletable(segments: Segments, config: TopicConfig, now_ms: int, offsets: Offsets, limit: int) -> int:
    """Count the oldest segments below `limit` that may go: by `retention.ms`, `retention.bytes`, or the log's start."""
    each = segments.all
    by_start = count_below(each, offsets.start)
    if "delete" not in config.cleanup_policy or config.kbroker_retention_suspended:
        return by_start
    complete = 0
    while complete < len(each) and segments.end_of(complete, offsets.end) <= limit and each[complete].size:
        complete += 1
    by_time = 0
    if config.retention_ms >= 0:
        for number in range(complete):
            age_ms = segments.age_ms(number, now_ms)
            if age_ms is None:
                continue  # it goes with one that follows it
            if age_ms <= config.retention_ms:
                break
            by_time = number + 1
    by_size = 0
    if config.retention_bytes >= 0:
        spare = segments.size - config.retention_bytes
        while by_size < complete and spare - each[by_size].size >= 0:
            spare -= each[by_size].size
            by_size += 1
    return max(by_start, by_time, by_size)
