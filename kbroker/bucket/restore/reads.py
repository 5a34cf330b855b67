"""Plan the requests that fetch the batches of some partitions of a point, and make one. Shared by restore and verify."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import groupby
from typing import NamedTuple

from kbroker.bucket import layout
from kbroker.bucket.layout import Extent, Row
from kbroker.bucket.store import Bucket, ObjectDamaged
from kbroker.errors import ProtocolError
from kbroker.protocol.records import RecordBatch, split_batches


class Part(NamedTuple):
    """An extent, and the row that it belongs to."""

    row: Row
    extent: Extent


class Read(NamedTuple):
    """One request: the stretch of an object that holds all of `parts`."""

    name: str
    at: int
    size: int
    parts: list[Part]


def plan(
    bucket: Bucket, wanted: Iterable[tuple[Row, int]], indexes: dict[str, bytes] | None = None
) -> list[Read]:
    """Return the reads for rows, each from an offset on. In this order each row's extents come by offset.

    Extents of one pack share a read where that order allows it. Blocks while it reads the rows' indexes.
    `indexes` keeps those for the next try: a large log has thousands, and any request may fail.
    """
    ranked, known = [], {} if indexes is None else indexes
    for row, offset in wanted:
        for index in row.indexes if offset < row.end else ():
            if index.name not in known:
                layout.check(index, data := bucket.get(index.name))
                known[index.name] = data
        point = turn = 0
        for extent in layout.extents_of(row, known.__getitem__) if offset < row.end else ():
            number = layout.data_number(extent.name) or 0
            point, turn = (number, 0) if number > point else (point, turn + 1)
            if extent.end > offset:
                ranked.append(((point, turn, extent.name, extent.at), Part(row, extent)))
    ranked.sort(key=lambda each: each[0])
    reads = []
    for name, group in groupby((part for _, part in ranked), key=lambda part: part.extent.name):
        parts = list(group)
        at = min(part.extent.at for part in parts)
        reads.append(Read(name, at, max(part.extent.at + part.extent.size for part in parts) - at, parts))
    return reads


def fetch(bucket: Bucket, read: Read) -> list[memoryview]:
    """Return the bytes of each part, checked against its checksum. Blocks."""
    data = memoryview(bucket.get(read.name, read.at, read.size))
    views = [data[extent.at - read.at :][: extent.size] for _, extent in read.parts]
    for (_, extent), view in zip(read.parts, views, strict=True):
        layout.check(extent, view)
    return views


def batches_of(extent: Extent, data: memoryview) -> Iterator[RecordBatch]:
    """Yield an extent's batches. Raise ObjectDamaged unless they follow each other within its offsets."""
    end = 0  # the first batch holds the log's start, and may begin below the extent
    try:
        for batch in split_batches(data):
            if batch.base_offset < end or not extent.base < batch.next_offset <= extent.end:
                raise ProtocolError(f"the batch after offset {end} has the offset {batch.base_offset}")
            end = batch.next_offset
            yield batch
    except ProtocolError as error:
        raise ObjectDamaged(f"{extent.name} is damaged: {error}") from None
