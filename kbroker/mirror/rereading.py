"""Reads a compacted source partition again, to verify that its copy has missed no tombstone or transaction marker.

The source removes tombstones and markers after delete.retention.ms. A copy that is behind for longer cannot tell what a
gap in the source's offsets once contained. With a short retention, that applies to every initial copy.

However, compaction removes a tombstone only after the older values of its key, and a marker only after its transaction's
records. So a gap is harmless if the source, when read again afterwards, still has every value that the copy has below the
gap.
"""

from __future__ import annotations

from kbroker.client.admin import topics_and_configs
from kbroker.mirror import batches
from kbroker.mirror.batches import Diverged
from kbroker.mirror.side import Side
from kbroker.mirror.topics import Topic
from kbroker.protocol.records import RecordBatch

# The size limit for a Fetch response from either cluster. A larger batch is still returned in full.
READ_BYTES = 1 << 20


async def check_some(
    source: Side, original: Topic, target: Side, copy: Topic, index: int, *, start: int, end: int
) -> tuple[int, int]:
    """Check the copy's records from `start` against one Fetch response from the source.

    Return the next offset to check and the bytes read. Raises Diverged if the source has removed a value that the copy
    has.
    """
    theirs, reached = await _read(source, original, index, start)
    offset, end = start, min(end, reached)
    while theirs and offset < end:
        ours, following = await _read(target, copy, index, offset)
        if (dropped := batches.first_dropped(ours, theirs, offset, end)) is not None:
            retention = original.config("delete.retention.ms")
            raise Diverged(
                f"the copy was behind for longer than delete.retention.ms={retention}, and may have missed why the source "
                f"has dropped offset {dropped}. First raise that config at the source, above the time that a copy takes"
            )
        offset = following
    return end, sum(each.size for each in theirs)


async def _read(side: Side, topic: Topic, index: int, offset: int) -> tuple[list[RecordBatch], int]:
    """Return some batches from `offset` on, and the offset after them.

    If `offset` is below the log start offset, return no batches and the log start offset.
    """
    tp = topic.name, index
    fetched = await side.read(topic, index, offset, READ_BYTES)
    if found := batches.batches_in(fetched.records):
        return found, found[-1].next_offset
    if (start := (await side.offsets([tp], topics_and_configs.EARLIEST))[tp]) <= offset:
        raise side.no_records_at(tp, offset)
    return [], start
