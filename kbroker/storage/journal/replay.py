"""Writes the live entries of a journal into their segments, at a start and before any log is recovered (rule 3).

A replay creates and shortens no segment, and the journal stays as it is meanwhile: it can be interrupted and repeated.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from contextlib import closing
from dataclasses import dataclass, field
from functools import partial
from uuid import UUID

from kbroker.cooperative import ITEM_BYTES, Work, run_now
from kbroker.errors import StartError
from kbroker.model import TopicPartition
from kbroker.observe import logs
from kbroker.protocol.records import RecordBatch
from kbroker.seams import Disk, File
from kbroker.storage.files.durable import cache_shows, drop_unwritten
from kbroker.storage.files.failures import OF_DAMAGE
from kbroker.storage.files.reserve import Reserve
from kbroker.storage.journal import format
from kbroker.storage.segments.segment import STRAY, segment_name

logger = logs.get_logger("storage")


@dataclass(slots=True)
class _Run:
    """Entries that follow each other in one segment."""

    position: int
    end_position: int
    end: int = 0  # the offset behind the batches
    batches: list[memoryview] = field(default_factory=list)


@dataclass(frozen=True, slots=True)
class Replayed:
    """The outcome of a replay."""

    journal_id: int
    next_sequence: int
    ends: dict[tuple[UUID, int], int]  # by topic id and partition: these logs were flushed at least so far
    compared: dict[str, int]  # by a segment's path: rule S2 holds from this position on


_Runs = dict[tuple[bytes, int, int], list[_Run]]  # by topic id, partition and the segment's base


def replay(
    disk: Disk,
    path: str,
    journal_id: int,
    *,
    partitions: Mapping[TopicPartition, UUID],
    starts: Mapping[TopicPartition, int],
    deleted: Collection[tuple[UUID, int]],
    reserve: Reserve,
    alone: bool,
) -> Work[Replayed | None]:
    """Replay the journal of the directory `path`, and sync its segments. None: there is no journal.

    `journal_id` is the one in meta.properties, or 0. Where no file has it, the files' own id counts: it is more
    likely that the one small file is wrong. `deleted`: the topic ids and numbers of folders that wait for removal.
    """
    contents = _read(disk, path, journal_id)
    if contents is None:
        return None
    if contents.damage and journal_id:
        _tell_of_damage(path, contents.damage, alone=alone)
    runs: _Runs = {}
    groups = sorted(
        (group for each in contents.groups.values() for group in each), key=lambda each: each.sequence
    )
    for group in groups:
        _collect(group, runs)
        yield len(group.entries) // ITEM_BYTES
    names = {(topic_id.bytes, tp.partition): tp for tp, topic_id in partitions.items()}
    same = f"{contents.journal_id:016x}{contents.next_sequence:016x}"  # for a replay that is repeated
    ends: dict[tuple[UUID, int], int] = {}
    written: list[str] = []
    compared: dict[str, int] = {}
    for (topic_id, partition, base), left in runs.items():
        tp, key = names.get((topic_id, partition)), (UUID(bytes=topic_id), partition)
        if tp is None and key in deleted:
            continue
        ends[key] = max(ends.get(key, 0), left[-1].end)
        if tp is not None:
            if disk.exists(file := f"{path}/{tp}/{segment_name(base)}.log"):
                left = reserve.spend(partial(_write, disk, file, left, written, compared))
            left = [run for run in left if run.end > starts.get(tp, 0)]  # retention has deleted the others
        if left:  # rule 5: neither a folder nor a segment is made again
            reserve.spend(
                partial(_put_aside, disk, f"{path}/{topic_id.hex()}-{partition}.{same}{STRAY}", left)
            )
        yield 0
    yield from _sync(disk, written)
    if groups:
        logger.info("journal replayed", path=path, groups=len(groups), segments=len(written))
    return Replayed(contents.journal_id, contents.next_sequence, ends, compared)


def _read(disk: Disk, path: str, journal_id: int) -> format.Contents | None:
    names = [name for name in format.FILES if disk.exists(f"{path}/{name}")]
    bad_blocks: list[str] = []
    files = {name: _readable(disk, f"{path}/{name}", bad_blocks) for name in names}
    ids = [header.journal_id for header in map(format.decode_header, files.values()) if header is not None]
    if ids and journal_id not in ids:
        journal_id = ids[0]
    if not journal_id:
        return None
    try:
        contents = format.decode(files, journal_id)
    except ValueError as error:
        raise StartError(f"the journal in {path} {error}: start the version that wrote it") from error
    return contents._replace(damage=contents.damage + bad_blocks[:1])


def _readable(disk: Disk, path: str, bad_blocks: list[str]) -> bytes:
    """Read a file. Blocks that the disk cannot read become zeros, and are described in `bad_blocks`."""
    try:
        return disk.read(path)
    except OSError as error:
        if error.errno not in OF_DAMAGE:
            raise
    blocks = []
    for at in range(0, disk.size(path), format.BLOCK_BYTES):
        try:
            blocks.append(disk.read_uncached(path, at, format.BLOCK_BYTES))
        except OSError as error:
            blocks.append(bytes(format.BLOCK_BYTES))
            bad_blocks.append(f"{path} cannot be read at byte {at} ({error.strerror})")
    return b"".join(blocks)


def _tell_of_damage(path: str, damage: list[str], *, alone: bool) -> None:
    logger.error(
        "journal damaged: after a power cut, records acknowledged since the last checkpoint may be lost",
        path=path,
        why="; ".join(damage),
        cure="send the records of the last minutes again, if the machine lost power"
        if alone
        else "none is needed for partitions with other replicas: their logs are compared",
    )


def _collect(group: format.Group, runs: _Runs) -> None:
    for topic_id, partition, base, position, end, batches in format.entries_in(group):
        of_segment = runs.setdefault((topic_id, partition, base), [])
        if not of_segment or of_segment[-1].end_position != position:
            of_segment.append(_Run(position, position))
        run = of_segment[-1]
        run.batches.append(batches)
        run.end_position += len(batches)
        run.end = end


def _write(
    disk: Disk, path: str, runs: list[_Run], written: list[str], compared: dict[str, int]
) -> list[_Run]:
    """Write the runs that the disk lacks, and add the path to `written` then. Return those that the file does not reach.

    Where a file system copies on write, equal bytes would need room too. A file that lacks nothing at its end is
    added to `compared`.
    """
    with closing(disk.open(path)) as file:
        for number, run in enumerate(runs):
            if run.position > file.size:
                return runs[number:]
            at = run.position - run.position % format.BLOCK_BYTES  # the disk reads whole blocks anyway
            on_disk = _from_disk(disk, file, at, run.end_position)
            if on_disk[run.position - at :] != b"".join(run.batches):
                if path not in written[-1:]:
                    written.append(path)
                    run_now(drop_unwritten(disk, path, run.position))
                file.write_at(run.batches, run.position)
            elif run is runs[-1] and path not in written[-1:] and cache_shows(file, at, on_disk):
                compared[path] = at
    if path in written[-1:]:
        disk.write_back(path)  # the disk works on all files at once, and the syncs find little left
    return []


def _from_disk(disk: Disk, file: File, at: int, end: int) -> bytes:
    """Read past the page cache. Return nothing where the file is too short or cannot be read."""
    if file.size < end:
        return b""
    try:
        return disk.read_uncached(file.path, at, end - at)
    except OSError as error:
        if error.errno not in OF_DAMAGE:
            raise
        return b""


def _put_aside(disk: Disk, folder: str, runs: list[_Run]) -> None:
    """Keep the entries that have no place: their folder or segment is gone or too short, or has lost its topic id."""
    first = RecordBatch(runs[0].batches[0]).base_offset
    if not disk.exists(folder):
        disk.mkdir(folder)
    with closing(disk.open(f"{folder}/{segment_name(first)}.log", create=True)) as file:
        file.write_at([batches for run in runs for batches in run.batches], 0)
        file.sync()
    disk.sync_dir(folder)
    disk.sync_dir(folder.rpartition("/")[0])
    logger.error(
        "records of a lost folder put aside",
        folder=folder,
        offsets=f"{first}-{runs[-1].end - 1}",
        cure="if the partition has no other replica, read them with kbroker dump-log and produce them again",
    )


def _sync(disk: Disk, paths: list[str]) -> Work[None]:
    for path in paths:
        with closing(disk.open(path)) as file:
            file.sync()
        yield 0
