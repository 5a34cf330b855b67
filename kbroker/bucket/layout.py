"""The names and formats of the objects in a bucket. This module does no I/O.

    points/NUMBER.point        a restore point: its `Summary`, the cluster's state, and each partition's `PartitionEntry`
    data/NUMBER-RANDOM.chunk   record batches of one partition, exactly as they are in its log
    data/NUMBER-RANDOM.pack    the newest batches of several partitions, one after the other
    data/NUMBER-RANDOM.index   the extents of older chunks of one partition
    data/NUMBER-RANDOM.manifest   the blocks of a tiered partition's archive: see `archive/manifest.py`

Each object is written only once. Every reference to data includes its size and CRC-32C, so chunks and packs need no
header. Point n refers only to objects that point n-1 uses, and to new objects with the number n.

The structs are encoded as MessagePack arrays, so a new field must be added at the end and have a default.
"""

from __future__ import annotations

import re
import zlib
from collections.abc import Callable, Iterator
from struct import Struct as Packing
from typing import Annotated, Literal, Protocol, TypeVar
from uuid import UUID

import msgspec
from msgspec import Struct

from kbroker.bucket.store import ObjectDamaged
from kbroker.cluster.archive import Seal
from kbroker.protocol.crc import crc32c
from kbroker.seams import Buffer

T = TypeVar("T")

VERSION = 1
# The format version of a restore point that includes the archives of tiered partitions. Older brokers must reject such
# a point, because they would restore only the local logs (rule T25).
VERSION_WITH_ARCHIVES = 2
POINTS = "points"
DATA = "data"
# A restore point's summary fits into this many bytes at the start of its object.
SUMMARY_BYTES_MAX = 1024
# A restore point, index or manifest is rejected if it decompresses to more bytes than this. Writers enforce no limit,
# so lowering it could make stored objects unreadable.
UNPACKED_BYTES_MAX = 1 << 30

_POINT_NAME = re.compile(rf"{POINTS}/([0-9]{{12}})\.point")
_DATA_NAME = rf"\A{DATA}/([0-9]{{12}})-[0-9a-f]{{16}}\.(?:chunk|pack|index|manifest)\Z"
_POINT_MAGIC, _INDEX_MAGIC = b"KBPT", b"KBIX"
_HEAD = Packing(">4sH")  # magic, version
_SECTION = Packing(">II")  # the size and the CRC-32C of the bytes that follow

Key = tuple[UUID, int]  # identifies a partition by topic ID and partition index
DataName = Annotated[str, msgspec.Meta(pattern=_DATA_NAME)]
Size = Annotated[int, msgspec.Meta(ge=0)]


class Extent(Struct, frozen=True, array_like=True, gc=False):
    """A byte range of a chunk or pack object that contains complete batches of one partition.

    The batches cover the offsets from `base` up to, but not including, `end`. A log's first batch may begin below
    `base`.
    """

    name: DataName
    at: Size
    size: Size
    crc: int
    base: int
    end: int
    # Whether every offset in the range has its record, that is, compaction has removed none.
    is_dense: bool
    # The largest record timestamp, or -1 if the records have none or a version before 0.11 wrote the extent.
    max_timestamp: int = -1


class Index(Struct, frozen=True, array_like=True, gc=False):
    """A reference to an index object, which lists the extents for the offsets from `base` to `end` (exclusive)."""

    name: DataName
    size: Size
    crc: int
    base: int
    end: int
    data_bytes: Size  # the total size of the listed extents


class PartitionEntry(Struct, frozen=True, array_like=True, gc=False):
    """One partition's log in a restore point. A partition without an entry is empty, at offset 0.

    The log consists of the batches in `indexes`, followed by those in `extents`. The first batches may be below
    `start`.
    """

    topic_id: UUID
    partition: int
    # The log start offset.
    start: int = 0
    # The end offset of the backed-up log. It is the high watermark at the time of the backup, or lower if the upload
    # was incomplete.
    end: int = 0
    last_epoch: int = -1  # the leader epoch of the record before `end`
    indexes: tuple[Index, ...] = ()
    extents: tuple[Extent, ...] = ()
    # Why the entry does not contain the log up to the snapshot's high watermark, or empty if it does.
    lack: str = ""
    # Whether the topic is excluded from backups. Its log is then restored empty, with `end` as the next offset.
    is_left_out: bool = False
    leader_epoch: int = -1  # the epoch of the leader that last compared this entry with its log

    @property
    def key(self) -> Key:
        """The topic's id and the partition's number."""
        return self.topic_id, self.partition

    @property
    def data_bytes(self) -> int:
        """The total size of the entry's batches in bytes."""
        return sum(each.data_bytes for each in self.indexes) + sum(each.size for each in self.extents)


class Summary(Struct, frozen=True, array_like=True):
    """The metadata of a restore point that is shown when points are listed."""

    number: int
    # A random value that identifies the cluster that wrote this restore point. The cluster commits the value to its
    # metadata log before the write, so it can recognize its own points.
    token: bytes
    cluster_id: str
    # The controller's wall time when it began to collect the end offsets. Unless the restore point is partial, it
    # contains all records that were committed before this time.
    time_ms: int
    flaw: str  # why the restore point is partial, or empty if it is whole
    topics: int
    partitions: int
    # The number of partitions that were not backed up all the way to their high watermark, except lost partitions.
    lacking: int
    data_bytes: int
    brokers: int
    kbroker_version: str
    # The time at which the backup began to collect end offsets, by the `RunningTime` clock, which ignores jumps of the
    # wall clock. Restore points from versions before 0.12 have neither this field nor `is_consistent`.
    running_ms: int = -1
    # Whether the end offsets form a consistent snapshot, even if some partitions are missing records.
    is_consistent: bool = False
    # The total size of the archives. Archived records that are still on local disk also count in `data_bytes`.
    archived_bytes: int = 0

    @property
    def ages_from_ms(self) -> int:
        """The `RunningTime` from which the point's age is measured. Points that did not record it use their wall time."""
        return self.time_ms if self.running_ms < 0 else self.running_ms

    @property
    def is_whole(self) -> bool:
        """Whether the point has consistent end offsets, and all records below them."""
        return not self.flaw


class Point(Struct, frozen=True):
    """A restore point."""

    summary: Summary
    state: bytes  # a snapshot of the cluster's state, as returned by `restored_state.for_point`
    entries: list[PartitionEntry]
    # The changes that this backup made to the archives of tiered partitions. `state` does not include them yet.
    seals: tuple[Seal, ...] = ()
    has_archives: bool = False  # whether `state` or `seals` contains the archive of a tiered partition


class Checked(Protocol):
    """Stored bytes whose size and CRC-32C are known."""

    @property
    def name(self) -> str: ...

    @property
    def size(self) -> int: ...

    @property
    def crc(self) -> int: ...


def point_name(number: int) -> str:
    """Return the object name of a restore point."""
    return f"{POINTS}/{number:012}.point"


def data_name(number: int, random_bits: int, kind: Literal["chunk", "pack", "index", "manifest"]) -> str:
    """Return a name for an object that is uploaded for point `number`, from 64 random bits."""
    return f"{DATA}/{number:012}-{random_bits:016x}.{kind}"


def point_number(name: str) -> int | None:
    """Return the number of the restore point with this object name, or None if the name is not that of a point."""
    found = _POINT_NAME.fullmatch(name)
    return None if found is None else int(found[1])


def data_number(name: str) -> int | None:
    """Return the number of the restore point that a data object was uploaded for, or None for any other name."""
    found = re.match(_DATA_NAME, name)
    return None if found is None else int(found[1])


def is_chunk(extent: Extent) -> bool:
    """Return whether an extent is a chunk, which is an object of its own, rather than part of a shared pack."""
    return extent.name.endswith(".chunk")


def encode_point(point: Point) -> bytes:
    """Serialize a restore point to the bytes that are stored in the bucket."""
    version = VERSION_WITH_ARCHIVES if point.has_archives else VERSION
    body = (point.state, point.entries, point.seals) if point.has_archives else (point.state, point.entries)
    head = _HEAD.pack(_POINT_MAGIC, version) + _section(_encoder.encode(point.summary))
    assert len(head) <= SUMMARY_BYTES_MAX, f"a summary of {len(head)} bytes"
    return head + _section(zlib.compress(_encoder.encode(body), 1))


def decode_summary(name: str, data: Buffer) -> Summary:
    """Decode a restore point's summary, which needs only the first SUMMARY_BYTES_MAX bytes of its object.

    Raises ObjectDamaged if the data is invalid.
    """
    return _summary_in(name, memoryview(data))[0]


def decode_point(name: str, data: Buffer) -> Point:
    """Decode the restore point that was read from the object `name`. Raises ObjectDamaged if the data is invalid."""
    summary, rest = _summary_in(name, memoryview(data))
    body = _unpacked(name, rest)
    if _HEAD.unpack_from(data)[1] == VERSION:
        return Point(summary, *_decode(name, body, _body_decoder))
    return Point(summary, *_decode(name, body, _sealed_body_decoder), has_archives=True)


def encode_object(magic: bytes, content: object) -> bytes:
    """Serialize and compress the content of an index or a manifest, with a header and a checksum."""
    return _HEAD.pack(magic, VERSION) + _section(zlib.compress(_encoder.encode(content), 1))


def decode_object(name: str, data: Buffer, magic: bytes, decoder: msgspec.msgpack.Decoder[T]) -> T:
    """Decode an object that `encode_object` produced. Raises ObjectDamaged if the data is invalid."""
    return _decode(name, _unpacked(name, _after_head(name, memoryview(data), magic)), decoder)


def encode_index(name: str, extents: tuple[Extent, ...]) -> tuple[Index, bytes]:
    """Serialize extents as an index object. Return the reference to that object, and its bytes."""
    data = encode_object(_INDEX_MAGIC, extents)
    data_bytes = sum(each.size for each in extents)
    return Index(name, len(data), crc32c(data), extents[0].base, extents[-1].end, data_bytes), data


def decode_index(index: Index, data: Buffer) -> tuple[Extent, ...]:
    """Decode the extents in an index object. Raises ObjectDamaged if the data is invalid."""
    check(index, data)
    return decode_object(index.name, data, _INDEX_MAGIC, _extents_decoder)


def check(part: Checked, data: Buffer) -> None:
    """Raise ObjectDamaged unless `data` has the size and the checksum that `part` records."""
    if len(data) != part.size:
        raise ObjectDamaged(f"{part.name} is damaged: {len(data)} bytes were read instead of {part.size}")
    if crc32c(data) != part.crc:
        raise ObjectDamaged(f"{part.name} is damaged: its checksum is wrong")


def extents_of(entry: PartitionEntry, get: Callable[[str], Buffer]) -> Iterator[Extent]:
    """Yield an entry's extents in offset order, except those that are entirely below its log start offset.

    `get` is called with the name of each index object, and must return its bytes.
    """
    for index in entry.indexes:
        yield from (each for each in decode_index(index, get(index.name)) if each.end > entry.start)
    yield from (each for each in entry.extents if each.end > entry.start)


_encoder = msgspec.msgpack.Encoder(uuid_format="bytes")
# Create the decoders at import time, because msgspec can crash if several threads first decode a type concurrently.
_summary_decoder = msgspec.msgpack.Decoder(Summary)
_body_decoder = msgspec.msgpack.Decoder(tuple[bytes, list[PartitionEntry]])
_sealed_body_decoder = msgspec.msgpack.Decoder(tuple[bytes, list[PartitionEntry], tuple[Seal, ...]])
_extents_decoder = msgspec.msgpack.Decoder(tuple[Extent, ...])


def _section(data: bytes) -> bytes:
    return _SECTION.pack(len(data), crc32c(data)) + data


def _summary_in(name: str, data: memoryview) -> tuple[Summary, memoryview]:
    section, rest = _next_section(name, _after_head(name, data, _POINT_MAGIC))
    summary = _decode(name, section, _summary_decoder)
    if summary.number != point_number(name):
        raise ObjectDamaged(
            f"{name} contains restore point {summary.number}, which does not match its name. It may have "
            "been renamed"
        )
    return summary, rest


def _after_head(name: str, data: memoryview, magic: bytes) -> memoryview:
    if len(data) < _HEAD.size or data[: len(magic)] != magic:
        raise ObjectDamaged(f"{name} is damaged, or was not written by kbroker")
    version = _HEAD.unpack_from(data)[1]
    if version != VERSION and (magic, version) != (_POINT_MAGIC, VERSION_WITH_ARCHIVES):
        raise ObjectDamaged(
            f"{name} has format {version}, which is not supported. It is damaged, or needs a newer "
            "version of kbroker"
        )
    return data[_HEAD.size :]


def _next_section(name: str, data: memoryview) -> tuple[memoryview, memoryview]:
    size, crc = _SECTION.unpack_from(data) if len(data) >= _SECTION.size else (0, 0)
    end = _SECTION.size + size
    if len(data) < end:
        raise ObjectDamaged(f"{name} is damaged: it is truncated")
    if crc32c(data[_SECTION.size : end]) != crc:
        raise ObjectDamaged(f"{name} is damaged: its checksum is wrong")
    return data[_SECTION.size : end], data[end:]


def _unpacked(name: str, data: memoryview) -> bytes:
    """Verify and decompress the last section of an object."""
    section, rest = _next_section(name, data)
    unpacker = zlib.decompressobj()
    try:
        unpacked = unpacker.decompress(section, UNPACKED_BYTES_MAX)
    except zlib.error as error:
        raise ObjectDamaged(f"{name} is damaged: {error}") from None
    if rest or not unpacker.eof:
        raise ObjectDamaged(f"{name} is damaged: its length is wrong")
    return unpacked


def _decode(name: str, data: Buffer, decoder: msgspec.msgpack.Decoder[T]) -> T:
    try:
        return decoder.decode(data)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise ObjectDamaged(f"{name} is damaged: {error}") from None
