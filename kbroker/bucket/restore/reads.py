"""Plan the requests that fetch the batches of some partitions of a point, and make one. Shared by restore and verify."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import NamedTuple

from kbroker.bucket import layout
from kbroker.bucket.layout import Extent, Index, PartitionEntry
from kbroker.bucket.store import Bucket, BucketError, ObjectDamaged, ObjectMissing
from kbroker.cluster.commands import Loss
from kbroker.errors import ProtocolError
from kbroker.protocol.records import RecordBatch, split_batches

DAMAGED_TRIES = 3  # the damage may have happened on the way


class Part(NamedTuple):
    """An extent, and the entry that it belongs to."""

    entry: PartitionEntry
    extent: Extent


class Read(NamedTuple):
    """One request: the stretch of an object that holds all of `parts`."""

    name: str
    at: int
    size: int
    parts: list[Part]


class Fault(NamedTuple):
    """Offsets that the backup lacks, and the error that names their object."""

    loss: Loss
    why: str


class Plan(NamedTuple):
    """The reads, in whose order each entry's extents come by offset, and the offsets of lost indexes."""

    reads: list[Read]
    faults: list[Fault]

    @property
    def data_bytes(self) -> int:
        """The bytes of all extents."""
        return sum(part.extent.size for read in self.reads for part in read.parts)


class Fetched(NamedTuple):
    """The sound batches of each part of a read, and the offsets of the others."""

    read: Read
    views: list[memoryview]
    faults: list[Fault]


def plan(
    bucket: Bucket,
    wanted: Iterable[tuple[PartitionEntry, int]],
    indexes: dict[str, tuple[Extent, ...]] | None = None,
    *,
    exact: bool = False,
    index_faults: tuple[type[BucketError], ...] = (ObjectMissing, ObjectDamaged),
) -> Plan:
    """Plan the reads of entries, each from an offset on. Blocks while it reads the entries' indexes.

    Extents of one pack share a read where the order allows it; with `exact`, only if no other bytes lie between them.
    `indexes` keeps those for the next try: a large log has thousands, and any request may fail.
    An index whose error is one of `index_faults` becomes a fault of the plan. Any other error is raised.
    """
    ranked, faults, known = [], [], {} if indexes is None else indexes
    for entry, offset in wanted:
        if offset >= entry.end:
            continue
        first, extents = max(offset, entry.start), list[Extent]()
        for index in (each for each in entry.indexes if each.end > first):
            try:
                if index.name not in known:
                    known[index.name] = _read_index(bucket, index)
                extents += known[index.name]
            except index_faults as error:
                faults += faults_of(entry, [(index.base, index.end)], error)
        point = turn = 0
        for extent in (each for each in (*extents, *entry.extents) if each.end > first):
            number = layout.data_number(extent.name) or 0
            point, turn = (number, 0) if number > point else (point, turn + 1)
            ranked.append(((point, turn, extent.name, extent.at), Part(entry, extent)))
    ranked.sort(key=lambda each: each[0])
    return Plan([read_of(parts) for parts in _shared((part for _, part in ranked), exact=exact)], faults)


def _read_index(bucket: Bucket, index: Index) -> tuple[Extent, ...]:
    for _ in range(DAMAGED_TRIES - 1):
        with suppress(ObjectDamaged):
            return layout.decode_index(index, bucket.get(index.name))
    return layout.decode_index(index, bucket.get(index.name))


def _shared(parts: Iterable[Part], *, exact: bool) -> list[list[Part]]:
    """Return the parts in groups that share a request."""
    groups: list[list[Part]] = []
    for part in parts:
        last = groups[-1][-1].extent if groups else None
        if last and last.name == part.extent.name and (not exact or last.at + last.size == part.extent.at):
            groups[-1].append(part)
        else:
            groups.append([part])
    return groups


def read_of(parts: list[Part]) -> Read:
    """Return the one request for parts of the same object."""
    at = min(part.extent.at for part in parts)
    return Read(
        parts[0].extent.name, at, max(part.extent.at + part.extent.size for part in parts) - at, parts
    )


def faults_of(entry: PartitionEntry, ranges: Iterable[tuple[int, int]], error: BucketError) -> list[Fault]:
    """Return a fault for each range of offsets that reaches into an entry's log."""
    within = ((max(base, entry.start), min(end, entry.end)) for base, end in ranges)
    return [Fault(Loss(*entry.key, base, end), str(error)) for base, end in within if base < end]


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
                raise ProtocolError(
                    f"the batch after offset {end} starts at offset {batch.base_offset}, and is out of "
                    "order or outside the expected offset range"
                )
            end = batch.next_offset
            yield batch
    except ProtocolError as error:
        raise ObjectDamaged(f"{extent.name} is damaged: {error}") from None


def count_records(extent: Extent, data: memoryview, start: int, end: int) -> int:
    """Return the records of an extent's batches that end above `start`, and up to `end`. Raise ObjectDamaged."""
    count = 0
    for batch in batches_of(extent, data):
        if not batch.crc_ok:
            raise ObjectDamaged(
                f"{extent.name} is damaged: the batch at offset {batch.base_offset} has an invalid CRC"
            )
        if start < batch.next_offset <= end and not batch.is_control:
            count += batch.count
    return count
