"""`Position` specifies a location in a partition by time, offset or distance from the end. `offsets_of` resolves it."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from kbroker.client.admin.isolation import READ_UNCOMMITTED
from kbroker.client.admin.topics_and_configs import EARLIEST, LATEST, offsets_at
from kbroker.client.cluster import Cluster
from kbroker.model import PartitionKey


class Position(NamedTuple):
    """A position in a partition: a timestamp for ListOffsets, an offset, or a number of records before the end."""

    time_ms: int | None = None
    offset: int | None = None
    last: int | None = None


BEGINNING, END = Position(time_ms=EARLIEST), Position(time_ms=LATEST)


async def offsets_of(
    cluster: Cluster, tps: Iterable[PartitionKey], where: Position, *, isolation: int = READ_UNCOMMITTED
) -> dict[PartitionKey, int]:
    """Resolve a position to an offset within each partition's log. A time after the last record resolves to the end.

    Under read_committed, END is the last stable offset, and `last` counts back from that offset.
    """
    tps = list(tps)
    if where == END:
        ends = await offsets_at(cluster, dict.fromkeys(tps, LATEST), isolation=isolation)
        return {tp: ends[tp].offset for tp in tps}
    if where.time_ms is not None:
        found = await offsets_at(cluster, dict.fromkeys(tps, where.time_ms))
        missing = [tp for tp in tps if found[tp].offset < 0]
        ends = await offsets_at(cluster, dict.fromkeys(missing, LATEST)) if missing else {}
        return {tp: (ends if tp in ends else found)[tp].offset for tp in tps}
    if where.last is None:
        return await within_logs(cluster, dict.fromkeys(tps, where.offset or 0))
    ends = await offsets_at(cluster, dict.fromkeys(tps, LATEST), isolation=isolation)
    return await within_logs(cluster, {tp: ends[tp].offset - where.last for tp in tps})


async def within_logs(cluster: Cluster, wanted: Mapping[PartitionKey, int]) -> dict[PartitionKey, int]:
    """Clamp each offset to the range from its partition's log start offset to its high watermark."""
    first = await offsets_at(cluster, dict.fromkeys(wanted, EARLIEST))
    last = await offsets_at(cluster, dict.fromkeys(wanted, LATEST))
    return {tp: min(max(offset, first[tp].offset), last[tp].offset) for tp, offset in wanted.items()}
