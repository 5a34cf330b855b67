"""The format of `trash/group-offsets`, and the blocking functions that read and write it.

The file is a series of frames, each with a size, a CRC and one `Batch`. It is created and rewritten atomically, and
otherwise only appended to. An empty frame, the *seal*, is appended after each fsync. A bad frame is therefore damage if it
is the first one or if the file ends with a seal. Any other bad frame is an append that a crash has interrupted.
"""

from __future__ import annotations

import errno
from contextlib import closing, suppress
from struct import Struct
from typing import TYPE_CHECKING, NamedTuple
from zlib import crc32

import msgspec

from kbroker.storage.files.text_files import TEMPORARY, replace_file

if TYPE_CHECKING:
    from kbroker.seams import Disk

_HEADER = Struct(">BII")  # the format's version, and the size and CRC of the payload
_VERSION = 1
_SEAL = _HEADER.pack(_VERSION, 0, 0)


class Saved(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One group's offsets in a deleted topic, or all offsets of a deleted group."""

    topic_id: bytes  # empty for a deleted group
    # None if `content` instead lists the partitions of a deleted `__consumer_offsets` whose offsets `origin` has saved.
    group: str | None
    # Distinguishes entries of the same topic and group. A higher version is newer. For a deleted topic it is the
    # coordinator's leader epoch, and for a deleted group the time of the deletion.
    version: int
    deleted_ms: int
    since_ms: int  # when the offsets were saved, by the clock of the broker that has this entry
    origin: int  # the broker that saved the offsets, and sends them to the others
    content: bytes  # an encoded list of `TopicOffsets`, which needs far less memory than its objects


class TopicOffsets(msgspec.Struct, array_like=True):
    """A group's offsets in one topic."""

    name: str
    id: bytes
    # Each partition's index, committed offset, metadata, and offset in an open transaction. A missing offset is -1.
    partitions: list[tuple[int, int, str, int]]


class Batch(msgspec.Struct, array_like=True):
    """The content of a frame, or of the whole file."""

    entries: list[Saved]
    # For each topic that is still in the trash: its `since_ms`, and how many of its entries were dropped.
    dropped: dict[bytes, tuple[int, int]] = {}
    damaged_ms: int = 0  # when the file was last found damaged


_decoder = msgspec.msgpack.Decoder(Batch)
content_decoder = msgspec.msgpack.Decoder(list[TopicOffsets])  # for `Saved.content`


class Found(NamedTuple):
    """The result of `read`."""

    batch: Batch
    is_damaged: bool
    is_appendable: bool


def read(disk: Disk, path: str) -> Found:
    """Read the file up to its first bad frame."""
    with suppress(FileNotFoundError):
        disk.remove(path + TEMPORARY)
    whole, at = Batch([]), 0
    try:
        data = disk.read(path)
    except FileNotFoundError:
        return Found(whole, is_damaged=False, is_appendable=False)
    while at + _HEADER.size <= len(data):
        version, size, crc = _HEADER.unpack_from(data, at)
        payload = data[at + _HEADER.size : at + _HEADER.size + size]
        if (version, size, crc) != (_VERSION, len(payload), crc32(payload)):
            break
        at += _HEADER.size + size
        if payload:
            batch = _decoder.decode(payload)
            whole.entries += batch.entries
            whole.dropped |= batch.dropped
            whole.damaged_ms = max(whole.damaged_ms, batch.damaged_ms)
    is_whole = 0 < at == len(data)
    return Found(whole, not is_whole and (not at or data.endswith(_SEAL)), is_whole)


def append(disk: Disk, path: str, batch: Batch) -> None:
    """Add a batch to the file, durably."""
    with closing(disk.open(path)) as file:
        file.append([_frame(batch)])
        file.sync()
        file.append([_SEAL])


def rewrite(disk: Disk, path: str, batch: Batch) -> None:
    """Replace the file durably, or remove it if there is nothing to keep."""
    if not (batch.entries or batch.dropped or batch.damaged_ms):
        with suppress(FileNotFoundError):
            disk.remove(path)
        return
    folder = path.rpartition("/")[0]
    with suppress(FileExistsError):
        disk.mkdir(folder)
    try:
        replace_file(disk, path, _frame(batch) + _SEAL, fsync=True)
    except OSError as error:
        # The trash must give up its space even if the disk has no room for a second file. An empty file counts as damaged.
        if error.errno in (errno.ENOSPC, errno.EDQUOT) and disk.exists(path):
            with closing(disk.open(path)) as file:
                file.truncate(0)
        raise
    disk.sync_dir(folder.rpartition("/")[0])


def _frame(batch: Batch) -> bytes:
    payload = msgspec.msgpack.encode(batch)
    return _HEADER.pack(_VERSION, len(payload), crc32(payload)) + payload
