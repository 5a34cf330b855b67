"""Segment files as the checks read them: from the disk, without the broker's help."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from functools import lru_cache
from struct import Struct

from kbroker.storage.journal import format
from tests.sim.broker import DATA_DIR, SimBroker
from tests.sim.world.disk import SimDisk

# Base offset, length of the rest, leader epoch, and last offset delta of a record batch.
BATCH_HEAD = Struct(">qii7xi")
LENGTH_END = 12
_IN_PARTITION = re.compile(r"([^/]+)-(\d+)/")

JournalFiles = tuple[tuple[str, bytes], ...]  # name and content


def partition_of(name: str) -> tuple[str, int] | None:
    """Return the partition in whose folder a file is."""
    found = _IN_PARTITION.match(name)
    return found and (found[1], int(found[2]))


def has_damaged_segment(broker: SimBroker, tp: tuple[str, int]) -> bool:
    return any(name.endswith(".log") and partition_of(name) == tp for name in broker.damaged)


def is_in_damaged_journal(broker: SimBroker, tp: tuple[str, int], batch: bytes) -> bool:
    """Tell whether a broker has synced a batch into a damaged journal, or written it while a file of that is removed."""
    names = [name for name in broker.damaged if name in format.FILES]
    if any(not broker.disk.exists(f"{DATA_DIR}/{name}") for name in names):
        return any(batch in data for data in segment_files(broker, tp))
    return bool(names) and any(
        batch in disk.synced_files(DATA_DIR).get(name, b"")
        for disk in (broker.disk, *broker.lost_disks)
        for name in format.FILES
    )


def segment_files(broker: SimBroker, tp: tuple[str, int]) -> list[bytes]:
    return broker.with_write_buffer(*tp, cached_segments(broker.disk, tp))


def replayed_segment_files(broker: SimBroker, tp: tuple[str, int], topic_id: bytes) -> list[bytes]:
    """Return a replica's segments. A broker that is down may have their newest batches only in its journal."""
    if broker.opened:
        return segment_files(broker, tp)
    segments = {
        int(path[-24:-4]): bytearray(broker.disk.read(path)) for path in _segment_paths(broker.disk, tp)
    }
    for group in _live_groups(_synced_journal(broker.disk)):
        for entry_topic_id, partition, base, position, _, batches in format.entries_in(group):
            of_this_partition = (entry_topic_id, partition) == (topic_id, tp[1])
            if of_this_partition and base in segments and position <= len(segments[base]):
                segments[base][position : position + len(batches)] = batches
    return [bytes(segments[base]) for base in sorted(segments)]


def stored_copies(broker: SimBroker, tp: tuple[str, int]) -> Iterator[bytes]:
    """Yield the data that counts as stored, on the broker's current disk and on those that it has lost.

    With fsync, that is what a power cut would leave. Without fsync, it is what a kill would leave.
    """
    for disk in (broker.disk, *broker.lost_disks):
        if broker.syncs_records:
            yield from disk.synced_files(f"{DATA_DIR}/{tp[0]}-{tp[1]}").values()
            yield synced_entries(disk)
        else:
            yield from cached_segments(disk, tp)


def cached_segments(disk: SimDisk, tp: tuple[str, int]) -> list[bytes]:
    """Return a replica's segment files as they are in the page cache."""
    return [disk.read(path) for path in _segment_paths(disk, tp)]


def _segment_paths(disk: SimDisk, tp: tuple[str, int]) -> list[str]:
    folder = f"{DATA_DIR}/{tp[0]}-{tp[1]}"
    names = disk.list(folder) if disk.exists(folder) else ()
    return [f"{folder}/{name}" for name in names if name.endswith(".log")]


def synced_entries(disk: SimDisk) -> bytes:
    """Return the live entries that a power cut would leave in the journal."""
    return _live_entries(_synced_journal(disk))


def _synced_journal(disk: SimDisk) -> JournalFiles:
    files = disk.synced_files(DATA_DIR)
    return tuple((name, files[name]) for name in format.FILES if name in files)


@lru_cache(maxsize=32)
def _live_entries(files: JournalFiles) -> bytes:
    return b"".join(group.entries for group in _live_groups(files))


def _live_groups(files: JournalFiles) -> list[format.Group]:
    header = next(filter(None, (format.decode_header(data) for _, data in files)), None)
    groups = {} if header is None else format.decode(dict(files), header.journal_id).groups
    return sorted((group for each in groups.values() for group in each), key=lambda group: group.sequence)


def batch_positions(data: bytes) -> list[int]:
    """Return where batches begin, up to the first one with an impossible length."""
    found, at = [], 0
    while at + BATCH_HEAD.size <= len(data) and (length := BATCH_HEAD.unpack_from(data, at)[1]) > 0:
        found.append(at)
        at += LENGTH_END + length
    return found


def batches_in(files: Iterable[bytes], start: int, end: int) -> Iterator[bytes]:
    """Yield the batches that hold offsets from `start` to `end`."""
    for data in files:
        for at in batch_positions(data):
            base, length, _, delta = BATCH_HEAD.unpack_from(data, at)
            if base >= end:
                return
            if base + delta >= start:
                yield data[at : at + LENGTH_END + length]
