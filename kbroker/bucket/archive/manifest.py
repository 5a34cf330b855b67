"""The format of an archive's metadata in the bucket, and how it grows. Pure.

An `Archive` names one `Manifest`. That lists the newest blocks itself, and older ones through a `BlockIndex` for each
1,024 of them. An index's object is a manifest with only blocks. So any record is two objects and one ranged read away.

Blocks are in the order of their offsets, and may leave gaps. Those that end at or below the archive's start are *trimmed*:
a manifest lists them until the next seal, but the sweep may have deleted their objects.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Sequence
from operator import attrgetter
from struct import Struct as Packing
from typing import TypeVar

import msgspec
from msgspec import Struct

from kbroker.bucket import layout
from kbroker.bucket.layout import DataName, Extent, Size
from kbroker.cluster.archive import NO_CRC, ObjectRef
from kbroker.protocol.crc import crc32c
from kbroker.protocol.records import DELETE_HORIZON
from kbroker.seams import Buffer

# The bytes of one ranged read: a usual Fetch takes as many of a partition. A larger batch is a block by itself.
BLOCK_BYTES_MAX = 1 << 20
# An index is full with so many blocks, or with so many aborted transactions, which are about 256 KiB.
INDEX_BLOCKS = 1024
INDEX_ABORTED = 12_000

# Of a batch's header: base offset, length, last offset delta, max timestamp.
BATCH_HEAD = Packing(">qi11xi8xq")
# The bytes of a batch that its length does not count.
BATCH_PREFIX_BYTES = 12

# Of a batch's header: CRC, attributes, last offset delta, record count.
_BATCH_CONTENT = Packing(">17xIhi30xi")

_MAGIC = b"KBMF"

Span = tuple[int, int, int]  # of a transaction: producer id, first offset, and an offset after its records


class Block(Struct, frozen=True, array_like=True, gc=False):
    """Complete batches within a chunk, from offset `base` to below `end`."""

    name: DataName
    at: Size
    size: Size
    crc: int
    base: int
    end: int
    max_timestamp: int  # of its records; the time of the seal if they have none
    end_position: int = 0  # see `Archive`
    aborted: tuple[Span, ...] = ()  # overlapping transactions, each up to its marker


class BlockIndex(Struct, frozen=True, array_like=True, gc=False):
    """An object that lists the blocks from offset `base` to below `end`."""

    ref: ObjectRef
    base: int
    end: int
    max_timestamp: int
    end_position: int


class Manifest(Struct, frozen=True, array_like=True, gc=False):
    """The blocks of `indexes`, and then `blocks`."""

    indexes: tuple[BlockIndex, ...] = ()
    blocks: tuple[Block, ...] = ()
    epochs: tuple[tuple[int, int], ...] = ()  # each leader epoch with its first offset
    open: tuple[Span, ...] = ()  # see `transactions`
    severed: tuple[Span, ...] = ()


Part = TypeVar("Part", Block, BlockIndex)
_decoder = msgspec.msgpack.Decoder(Manifest)


def encode(name: str, manifest: Manifest) -> tuple[ObjectRef, bytes]:
    """Return the reference to a manifest of this name, and its object."""
    data = layout.encode_object(_MAGIC, manifest)
    return ObjectRef(name, len(data), crc32c(data)), data


def decode(name: str, data: Buffer) -> Manifest:
    """Return the manifest in an object. Raise ObjectDamaged."""
    return layout.decode_object(name, data, _MAGIC, _decoder)


def extent_of(block: Block) -> Extent:
    """Return a block as an extent. It may have gaps, so nothing is salvaged from a damaged one."""
    return Extent(block.name, block.at, block.size, block.crc, block.base, block.end, is_dense=False)


def count_below(parts: Sequence[Part], offset: int) -> int:
    """Return how many blocks or indexes end at or below `offset`."""
    return bisect_right(parts, offset, key=attrgetter("end"))


def beyond(parts: tuple[Part, ...], offset: int) -> tuple[Part, ...]:
    """Return the blocks or indexes that have `offset` or higher ones."""
    return parts[count_below(parts, offset) :]


def split(extent: Extent, data: Buffer, start: int, end: int) -> list[Block]:
    """Return the blocks of an extent's batches that have offsets from `start` to below `end`."""
    view, blocks = memoryview(data), []
    first = at = base = after = 0  # the open block's bytes and offsets
    newest = -1

    def close() -> None:
        crc = crc32c(view[first:at])
        blocks.append(Block(extent.name, extent.at + first, at - first, crc, base, after, newest))

    while at < len(view):
        offset, length, delta, timestamp = BATCH_HEAD.unpack_from(view, at)
        if offset >= end:
            break
        behind = at + BATCH_PREFIX_BYTES + length
        if offset + delta < start:
            first = behind
        elif first < at and behind - first > BLOCK_BYTES_MAX:
            close()
            first = at
        if first == at:
            base, newest = offset, timestamp
        elif timestamp > newest:
            newest = timestamp
        at, after = behind, offset + delta + 1
    if first < at:
        close()
    return blocks


def crc_before(batches: Buffer, end: int) -> int:
    """Return the CRC of the batch that has the offset before `end`. NO_CRC where replicas may differ by compaction."""
    at = 0
    while at + _BATCH_CONTENT.size <= len(batches):
        offset, length, delta, _ = BATCH_HEAD.unpack_from(batches, at)
        if offset + delta + 1 >= end:
            crc, attributes, _, count = _BATCH_CONTENT.unpack_from(batches, at)
            is_as_written = count == delta + 1 and not attributes & DELETE_HORIZON
            return int(crc) if offset < end and is_as_written else NO_CRC
        at += BATCH_PREFIX_BYTES + length
    return NO_CRC


def count_for_index(blocks: Sequence[Block]) -> int:
    """Return how many of a manifest's first blocks move into a new index; 0 if they do not fill one."""
    aborted = 0
    for count, block in enumerate(blocks, 1):
        aborted += len(block.aborted)
        if count == INDEX_BLOCKS or aborted >= INDEX_ABORTED:
            return count
    return 0


def index_of(ref: ObjectRef, blocks: Sequence[Block]) -> BlockIndex:
    """Return the index of some blocks, whose object is stored."""
    newest = max(each.max_timestamp for each in blocks)
    return BlockIndex(ref, blocks[0].base, blocks[-1].end, newest, blocks[-1].end_position)
