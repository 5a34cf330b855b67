"""The names and formats of the objects in a bucket. Pure: knows no store and no broker.

    points/NUMBER.point        a restore point: its `Summary`, the cluster's state, and each partition's `PartitionEntry`
    data/NUMBER-RANDOM.chunk   record batches of one partition, as they lie in its log
    data/NUMBER-RANDOM.pack    the newest batches of several partitions, one after the other
    data/NUMBER-RANDOM.index   the extents of older chunks of one partition
    data/NUMBER-RANDOM.manifest   the blocks of a tiered partition's archive: see `archive/manifest.py`

Each object is written once. Whoever names data also holds its size and its CRC-32C, so chunks and packs have no header.
Point n names only objects that point n-1 reaches, and objects with the number n.
The structs are MessagePack arrays: a new field goes to the end with a default.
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
# Of a point with archives, which also has its seals. An older version would restore only the local logs (rule T25).
VERSION_WITH_ARCHIVES = 2
POINTS = "points"
DATA = "data"
# The first so many bytes of a point hold its summary.
SUMMARY_BYTES_MAX = 1024
# A point, an index or a manifest that unpacks to more is refused. Their writers have no limit, so never lower this.
UNPACKED_BYTES_MAX = 1 << 30

_POINT_NAME = re.compile(rf"{POINTS}/([0-9]{{12}})\.point")
_DATA_NAME = rf"\A{DATA}/([0-9]{{12}})-[0-9a-f]{{16}}\.(?:chunk|pack|index|manifest)\Z"
_POINT_MAGIC, _INDEX_MAGIC = b"KBPT", b"KBIX"
_HEAD = Packing(">4sH")  # magic, version
_SECTION = Packing(">II")  # the size and the CRC-32C of the bytes that follow

Key = tuple[UUID, int]  # of a partition: its topic's id and its number
DataName = Annotated[str, msgspec.Meta(pattern=_DATA_NAME)]
Size = Annotated[int, msgspec.Meta(ge=0)]


class Extent(Struct, frozen=True, array_like=True, gc=False):
    """Whole batches of one partition in a chunk or a pack. They cover the offsets from `base` to below `end`.

    The first batch of a log may begin below `base`.
    """

    name: DataName
    at: Size
    size: Size
    crc: int
    base: int
    end: int
    is_dense: bool  # each of these offsets has its record: compaction has removed none
    max_timestamp: int = -1  # of its records. -1: they have none, or a version before 0.11 has noted none


class Index(Struct, frozen=True, array_like=True, gc=False):
    """An object that lists extents, which reach from offset `base` to below `end`."""

    name: DataName
    size: Size
    crc: int
    base: int
    end: int
    data_bytes: Size  # of the extents


class PartitionEntry(Struct, frozen=True, array_like=True, gc=False):
    """One partition's log in a point. A partition without an entry is empty, at offset 0.

    The batches are those of `indexes`, then those of `extents`. The first ones may lie below `start`.
    """

    topic_id: UUID
    partition: int
    start: int = 0  # the log start offset
    end: int = 0  # the high watermark in the offset snapshot; lower in an entry that lacks records
    last_epoch: int = -1  # the leader epoch of the record before `end`
    indexes: tuple[Index, ...] = ()
    extents: tuple[Extent, ...] = ()
    lack: str = ""  # why the entry is not the log up to that offset; empty if it is
    is_left_out: bool = False  # the topic has opted out: the log is empty, and goes on at `end`
    leader_epoch: int = -1  # of the leader that has compared the entry with its log

    @property
    def key(self) -> Key:
        """The topic's id and the partition's number."""
        return self.topic_id, self.partition

    @property
    def data_bytes(self) -> int:
        """The bytes of all batches."""
        return sum(each.data_bytes for each in self.indexes) + sum(each.size for each in self.extents)


class Summary(Struct, frozen=True, array_like=True):
    """The facts of a point that a listing shows."""

    number: int
    token: bytes  # random; the writer's cluster has committed it before
    cluster_id: str
    # The controller's clock when the offset snapshot began. A whole point has all that was committed before.
    time_ms: int
    flaw: str  # why the point is partial; empty if it is whole
    topics: int
    partitions: int
    lacking: int  # entries that lack records
    data_bytes: int
    brokers: int
    kbroker_version: str
    # Versions before 0.12 have noted neither of these.
    running_ms: int = -1  # the `RunningTime` when the offset snapshot began
    is_consistent: bool = False  # the end offsets fit together, even if some entries lack records
    archived_bytes: int = 0  # of archives. Those still on the disks are in `data_bytes` too

    @property
    def ages_from_ms(self) -> int:
        """The point's `RunningTime`. That of earlier versions was the wall clock."""
        return self.time_ms if self.running_ms < 0 else self.running_ms

    @property
    def is_whole(self) -> bool:
        """Whether the point has consistent end offsets, and all records below them."""
        return not self.flaw


class Point(Struct, frozen=True):
    """A restore point."""

    summary: Summary
    state: bytes  # a snapshot of the cluster's state, as `restored_state.for_point` leaves it
    entries: list[PartitionEntry]
    seals: tuple[Seal, ...] = ()  # extend the archives of `state`
    has_archives: bool = False  # in its state or its seals


class Checked(Protocol):
    """Stored bytes whose size and CRC-32C are known."""

    @property
    def name(self) -> str: ...

    @property
    def size(self) -> int: ...

    @property
    def crc(self) -> int: ...


def point_name(number: int) -> str:
    """Return the name of a point."""
    return f"{POINTS}/{number:012}.point"


def data_name(number: int, random_bits: int, kind: Literal["chunk", "pack", "index", "manifest"]) -> str:
    """Return a name for an object that is uploaded for point `number`, from 64 random bits."""
    return f"{DATA}/{number:012}-{random_bits:016x}.{kind}"


def point_number(name: str) -> int | None:
    """Return the number of the point with this name; None for any other name."""
    found = _POINT_NAME.fullmatch(name)
    return None if found is None else int(found[1])


def data_number(name: str) -> int | None:
    """Return the number of the point that a data object was uploaded for; None for any other name."""
    found = re.match(_DATA_NAME, name)
    return None if found is None else int(found[1])


def is_chunk(extent: Extent) -> bool:
    """Tell whether an extent has its object to itself."""
    return extent.name.endswith(".chunk")


def encode_point(point: Point) -> bytes:
    """Return a point's object."""
    version = VERSION_WITH_ARCHIVES if point.has_archives else VERSION
    body = (point.state, point.entries, point.seals) if point.has_archives else (point.state, point.entries)
    head = _HEAD.pack(_POINT_MAGIC, version) + _section(_encoder.encode(point.summary))
    assert len(head) <= SUMMARY_BYTES_MAX, f"a summary of {len(head)} bytes"
    return head + _section(zlib.compress(_encoder.encode(body), 1))


def decode_summary(name: str, data: Buffer) -> Summary:
    """Return the summary in a point's object, or in its first SUMMARY_BYTES_MAX bytes. Raise ObjectDamaged."""
    return _summary_in(name, memoryview(data))[0]


def decode_point(name: str, data: Buffer) -> Point:
    """Return the point in the object of this name. Raise ObjectDamaged."""
    summary, rest = _summary_in(name, memoryview(data))
    body = _unpacked(name, rest)
    if _HEAD.unpack_from(data)[1] == VERSION:
        return Point(summary, *_decode(name, body, _body_decoder))
    return Point(summary, *_decode(name, body, _sealed_body_decoder), has_archives=True)


def encode_object(magic: bytes, content: object) -> bytes:
    """Return the object of an index or a manifest."""
    return _HEAD.pack(magic, VERSION) + _section(zlib.compress(_encoder.encode(content), 1))


def decode_object(name: str, data: Buffer, magic: bytes, decoder: msgspec.msgpack.Decoder[T]) -> T:
    """Return the content of `encode_object`. Raise ObjectDamaged."""
    return _decode(name, _unpacked(name, _after_head(name, memoryview(data), magic)), decoder)


def encode_index(name: str, extents: tuple[Extent, ...]) -> tuple[Index, bytes]:
    """Return the index of these extents, and its object."""
    data = encode_object(_INDEX_MAGIC, extents)
    data_bytes = sum(each.size for each in extents)
    return Index(name, len(data), crc32c(data), extents[0].base, extents[-1].end, data_bytes), data


def decode_index(index: Index, data: Buffer) -> tuple[Extent, ...]:
    """Return the extents in the object of an index. Raise ObjectDamaged."""
    check(index, data)
    return decode_object(index.name, data, _INDEX_MAGIC, _extents_decoder)


def check(part: Checked, data: Buffer) -> None:
    """Raise ObjectDamaged unless `data` is what was uploaded for `part`."""
    if len(data) != part.size:
        raise ObjectDamaged(f"{part.name} is damaged: {len(data)} bytes were read instead of {part.size}")
    if crc32c(data) != part.crc:
        raise ObjectDamaged(f"{part.name} is damaged: its checksum is wrong")


def extents_of(entry: PartitionEntry, get: Callable[[str], Buffer]) -> Iterator[Extent]:
    """Yield an entry's extents that reach beyond its start, by offset. `get` returns the object of an index."""
    for index in entry.indexes:
        yield from (each for each in decode_index(index, get(index.name)) if each.end > entry.start)
    yield from (each for each in entry.extents if each.end > entry.start)


_encoder = msgspec.msgpack.Encoder(uuid_format="bytes")
# Made at the import: msgspec can crash the process if several threads are the first to decode a type.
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
    """Return the content of an object's last section."""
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
