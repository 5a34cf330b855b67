"""The small text files next to the data: offset checkpoints, leader epochs, meta.properties and partition.metadata.

The formats are Kafka's. A file is replaced atomically, so that a crash leaves either the old or the new content.
"""

from __future__ import annotations

import errno
import itertools
import re
import zlib
from collections.abc import Iterable, Mapping
from functools import lru_cache
from uuid import UUID

from kbroker.model import TopicPartition, uuid_of, uuid_text
from kbroker.seams import Buffer, Disk, File

EPOCHS_FILE = "leader-epoch-checkpoint"
METADATA_FILE = "partition.metadata"

_VERSION = "0"  # first line of every checkpoint

# The pseudo topic name of the checksum entry, which ends each offset checkpoint in a cluster. Apache Kafka and earlier
# kbroker releases read the entry as an empty partition. If such a release rewrites the file, the entry's offset changes
# from "00" to "0", which shows that the checksum is no longer valid.
_CHECKSUM = "#crc32"
_CHECKSUM_LINE = re.compile(_CHECKSUM + r" \d+ 00")


TEMPORARY = ".tmp"


def replace_file(disk: Disk, path: str, content: Buffer, *, fsync: bool) -> None:
    """Replace the file at `path` atomically, so that a crash leaves the old or the new content. Durable if `fsync`."""
    prepare_file(disk, path, content, fsync=fsync)
    put_in_place(disk, path)
    if fsync:
        disk.sync_dir(path.rpartition("/")[0])


def prepare_file(disk: Disk, path: str, content: Buffer, *, fsync: bool, suffix: str = TEMPORARY) -> str:
    """Write `content` to a temporary file next to `path`, and return its path. This is the first half of `replace_file`."""
    file = write_beside(disk, path, content, suffix=suffix)
    if fsync:
        file.sync()
        file.close()
    return path + suffix


def write_beside(disk: Disk, path: str, content: Buffer, *, suffix: str = TEMPORARY) -> File:
    """Write `content` to the file `path + suffix`, and return that file without syncing it."""
    file = disk.open(path + suffix, create=True)
    try:
        if file.size:  # a crash has left an old temporary file
            file.truncate(0)
        file.append([content])
    finally:
        file.close()
    return file


def put_in_place(disk: Disk, path: str) -> None:
    """Rename the temporary file to `path`, the second half of `replace_file`."""
    disk.rename(path + TEMPORARY, path)


def read_checked_offsets(disk: Disk, path: str) -> tuple[dict[TopicPartition, int], bool]:
    """Read an offset checkpoint, and tell whether it has a checksum.

    A missing file counts as empty. Raises ValueError if the file is malformed.
    """
    offsets, lines = {}, _lines(disk, path)
    checked = bool(lines and _CHECKSUM_LINE.fullmatch(lines[-1]))
    if checked and lines[-1] != _checksum_line(lines[:-1]):
        raise ValueError(f"{path} has a wrong checksum")
    for line in lines:
        topic, partition, offset = line.split(" ")
        if topic != _CHECKSUM:
            offsets[TopicPartition(topic, int(partition))] = int(offset)
    return offsets, checked


def encode_offsets(offsets: Mapping[TopicPartition, int], *, checksum: bool = False) -> bytes:
    """Return the content of an offset checkpoint."""
    lines = [f"{topic} {partition} {offset}" for (topic, partition), offset in offsets.items()]
    return _checkpoint([*lines, _checksum_line(lines)] if checksum else lines)


def _checksum_line(lines: list[str]) -> str:
    # Drop one bit of the CRC, because Kafka parses this field as a signed 32-bit number.
    return f"{_CHECKSUM} {zlib.crc32(' '.join(lines).encode()) >> 1} 00"


def read_epochs(disk: Disk, path: str) -> list[tuple[int, int]]:
    """Read `leader-epoch-checkpoint`: (epoch, start offset) pairs, oldest first. Raises ValueError when it is malformed."""
    pairs: list[tuple[int, int]] = []
    for line in _lines(disk, path):
        epoch, start = line.split(" ")
        pairs.append((int(epoch), int(start)))
    for before, after in itertools.pairwise(pairs):
        if before[0] >= after[0] or before[1] > after[1]:
            raise ValueError(
                f"{path}: epoch {after[0]} at offset {after[1]} is out of order after epoch {before[0]} at "
                f"offset {before[1]}"
            )
    return pairs


def encode_epochs(pairs: Iterable[tuple[int, int]]) -> bytes:
    """Return the content of `leader-epoch-checkpoint`."""
    return _checkpoint([f"{epoch} {start}" for epoch, start in pairs])


def read_properties(disk: Disk, path: str) -> dict[str, str]:
    """Read a Java properties file of plain `name=value` lines."""
    values = {}
    for line in disk.read(path).decode().splitlines():
        line = line.strip()
        if line and line[0] not in "#!":
            name, separator, value = line.partition("=")
            if not separator:
                raise ValueError(f"{path}: no '=' in {line!r}")
            values[name.strip()] = value.strip()
    return values


def write_properties(disk: Disk, path: str, values: Mapping[str, str], *, fsync: bool) -> None:
    """Replace a properties file."""
    lines = "".join(f"{name}={value}\n" for name, value in values.items())
    replace_file(disk, path, lines.encode(), fsync=fsync)


def partition_metadata(topic_id: UUID) -> bytes:
    """Return the content of `partition.metadata`."""
    return f"version: 0\ntopic_id: {uuid_text(topic_id)}\n".encode()


def read_partition_metadata(disk: Disk, folder: str) -> UUID | None:
    """Return the topic id of a partition's folder.

    Return None if its `partition.metadata` is missing or torn, or if `folder` is not a folder.
    """
    try:
        return _topic_id(disk.read(f"{folder}/{METADATA_FILE}"))
    except (FileNotFoundError, NotADirectoryError, KeyError, ValueError):
        return None


def check_metadata(file: File, first: int, after: int) -> None:
    """Raise OSError if a newly written `partition.metadata` is shorter than `after` bytes or contains zero bytes.

    This is a callback for `File.sync`, which detects a write that the disk has lost.
    """
    content = bytearray(after)
    if file.read_into(memoryview(content), 0) < after or 0 in content:
        raise OSError(errno.EIO, "the disk has lost a write", file.path)


@lru_cache(maxsize=1024)
def _topic_id(metadata: bytes) -> UUID | None:
    """Parse the content of `partition.metadata`. Cached, since it is the same in all partitions of a topic."""
    fields = dict(line.split(": ", 1) for line in metadata.decode().splitlines() if line)
    return uuid_of(fields["topic_id"]) if fields.get("version") == "0" else None


def _checkpoint(lines: list[str]) -> bytes:
    return "\n".join([_VERSION, str(len(lines)), *lines, ""]).encode()


def _lines(disk: Disk, path: str) -> list[str]:
    try:
        raw = disk.read(path)
    except FileNotFoundError:
        return []
    lines = raw.decode().splitlines()
    if not lines:  # Kafka creates the file empty, before it has any entries
        return []
    if len(lines) < 2 or lines[0] != _VERSION or int(lines[1]) != len(lines) - 2:
        raise ValueError(f"{path} is not a version {_VERSION} checkpoint, or is incomplete")
    return lines[2:]
