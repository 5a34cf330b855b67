"""Dump of a journal file: the entries that a start would replay, and what is wrong with the journal."""

from __future__ import annotations

import os
from collections.abc import Iterator
from io import BytesIO
from pathlib import Path
from uuid import UUID

from kbroker.cli.dumps.common import Damage, Depth, shown
from kbroker.cli.dumps.segments import dump_batches
from kbroker.model import uuid_text
from kbroker.storage.files.disk import RealDisk
from kbroker.storage.files.text_files import read_partition_metadata
from kbroker.storage.journal import format
from kbroker.storage.segments.segment import segment_name


def dump_journal(path: str, depth: Depth) -> Iterator[str]:
    """The live groups of one file. The other file is read too: only both tell which groups are void or missing."""
    folder, name = os.path.split(path)
    files = {each: Path(folder, each).read_bytes() for each in format.FILES if Path(folder, each).exists()}
    own = format.decode_header(files[name])
    if own is None:
        yield Damage("position=0: the header is torn or damaged; a start needs only that of the other file")
    header = own or next(filter(None, map(format.decode_header, files.values())), None)
    if header is None:
        return
    try:
        contents = format.decode(files, header.journal_id)
    except ValueError as error:
        yield Damage(f"position=0: the journal {error}")
        return
    for why in contents.damage:  # a missing group leaves no trace of the file that had it
        yield Damage(
            f"the journal, in this file or the other: {why}; keep both: a start replays what is whole"
        )
    folders, entries = _folders(folder or "."), 0
    for group in contents.groups[name]:
        yield f"position={group.position} group={group.sequence}"
        for topic_id, partition, base, position, _, batches in format.entries_in(group):
            entries += 1
            owner = folders.get((topic_id, partition)) or f"{uuid_text(UUID(bytes=topic_id))}-{partition}"
            yield f"  segment={shown(owner)}/{segment_name(base)}.log"
            for line in dump_batches(BytesIO(batches), len(batches), depth, at=position):
                yield line if isinstance(line, Damage) else f"    {line}"
    yield f"{len(contents.groups[name])} live groups, {entries} entries, {len(files[name])} bytes"


def _folders(directory: str) -> dict[tuple[bytes, int], str]:
    """Return the partitions' folders by topic id and number."""
    disk, found = RealDisk(), {}
    for name in disk.list(directory):
        number = name.rpartition("-")[2]
        if number.isdecimal() and (topic_id := read_partition_metadata(disk, f"{directory}/{name}")):
            found[topic_id.bytes, int(number)] = name
    return found
