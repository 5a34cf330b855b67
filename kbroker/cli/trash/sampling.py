"""Estimates how much of an entry has expired, by reading a few of its batches.

The trash cannot be searched by time, and reading a large topic twice would delay its restore. So the samples are spread
evenly over the entry's offsets. Each one is also at a different depth of its partition. Otherwise, in a topic with many
equal partitions, all samples could be the oldest record of a partition.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Mapping, Sequence
from contextlib import aclosing
from itertools import accumulate

from kbroker.cli.restore import expiry
from kbroker.cli.trash.copying import PARTITIONS_AT_ONCE, sources_required
from kbroker.client.cluster import Cluster
from kbroker.client.tasks import in_portions
from kbroker.client.trash.entries import Entry
from kbroker.client.trash.reading import Piece, TrashReader
from kbroker.protocol.records import split_batches

# Each sample costs at most one response of about a megabyte.
SAMPLES = 21
# The step from one sample's depth to the next. It has no common divisor with SAMPLES, so every depth occurs once.
_DEPTH_STEP = 8


def spread(ranges: Sequence[range]) -> dict[int, list[int]]:
    """Return the offsets to sample by partition, in ascending order. `ranges` has the offsets of each partition."""
    ends, chosen = list(accumulate(map(len, ranges), initial=0))[1:], defaultdict(list)
    for number in range(SAMPLES if any(ranges) else 0):
        at = bisect_right(ends, _middle(number, ends[-1]))
        chosen[at].append(ranges[at][_middle(number * _DEPTH_STEP % SAMPLES, len(ranges[at]))])
    return {at: sorted(offsets) for at, offsets in chosen.items()}


def _middle(number: int, length: int) -> int:
    """Return the middle of one of SAMPLES equal parts of `length`."""
    return (2 * number + 1) * length // (2 * SAMPLES)


async def has_mostly_expired(cluster: Cluster, entry: Entry, configs: Mapping[str, str]) -> bool:
    """Return whether retention would delete most of an entry after its restore into a topic with these configs."""
    oldest_ms, (segment_ms, segment_bytes) = expiry.expired_before_ms(configs), expiry.segment_limits(configs)

    def is_most(times: Mapping[int, list[int]]) -> bool:
        found = [time_ms for each in times.values() for time_ms in each]
        return expiry.is_most(sum(0 <= each < oldest_ms for each in found), len(found))

    times = await _times(cluster, entry, spread([range(each.first, each.end) for each in entry.parts]))
    if not is_most(times):
        return False
    # A record expires with the newest record of its segment, which can be much later if the segment does not fill up.
    small = {at: [entry.parts[at].end - 1] for at in times if entry.parts[at].size_bytes <= segment_bytes}
    for at, last in (await _times(cluster, entry, small)).items():
        times[at] = [max(each, min(each + segment_ms, max(last, default=each))) for each in times[at]]
    return is_most(times)


async def _times(cluster: Cluster, entry: Entry, chosen: Mapping[int, list[int]]) -> dict[int, list[int]]:
    """Return the newest timestamp of the batch at each chosen offset. Lost offsets are omitted."""
    reader = TrashReader(cluster, entry.id)

    async def times_in(at: int) -> list[int]:
        end, times, batches = 0, [], []
        for offset in chosen[at]:
            if offset >= end:
                async with aclosing(reader.pieces(at, entry.parts[at], offset)) as pieces:
                    if (piece := await anext(pieces, None)) is None:
                        break
                end, batches = piece.end, split_batches(piece.records) if isinstance(piece, Piece) else []
            times += [each.max_timestamp for each in batches if each.next_offset > offset][:1]
        return times

    with sources_required():
        found = await in_portions(times_in, list(chosen), at_once=PARTITIONS_AT_ONCE)
    return dict(zip(chosen, found, strict=True))
