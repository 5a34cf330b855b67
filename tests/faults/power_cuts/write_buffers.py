"""Tells from a broker's files whether it has unwritten tails or retires, and whether enough cuts of a run met tails."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from uuid import UUID

from kbroker.storage.files.disk import RealDisk
from kbroker.storage.files.text_files import read_partition_metadata
from kbroker.storage.journal import format
from kbroker.storage.segments.segment import segment_name

# A shorter run has too few histories: most of them may have options that allow no tails.
LONG_RUN_CUTS_MIN = 24


def are_too_rare(cuts: int, with_buffers: int) -> bool:
    """Tell whether a long run has met unwritten tails in less than a quarter of its cuts."""
    return cuts >= LONG_RUN_CUTS_MIN and 4 * with_buffers < cuts


def has_unwritten_buffer(data: Path) -> bool:
    """Tell whether the journal in a data directory has a batch that its segment lacks even in the page cache.

    The segments are looked at last, so a broker that writes meanwhile cannot make this true by mistake.
    """
    ends = {
        (UUID(bytes=topic_id), partition, base): position + len(batches)
        for topic_id, partition, base, position, _, batches in _live_entries(data)
    }
    disk = RealDisk()
    for (topic_id, partition, base), end in ends.items():
        for segment in data.glob(f"*-{partition}/{segment_name(base)}.log"):
            with suppress(FileNotFoundError):
                if segment.stat().st_size < end and topic_id == read_partition_metadata(
                    disk, str(segment.parent)
                ):
                    return True
    return False


def is_retiring(data: Path) -> bool:
    """Tell whether one journal file is being retired while the other takes groups."""
    return sum(map(bool, _live_groups(data))) == len(format.FILES)


def _live_groups(data: Path) -> list[list[format.Group]]:
    files = {name: (data / name).read_bytes() for name in format.FILES if (data / name).exists()}
    header = next(filter(None, map(format.decode_header, files.values())), None)
    return [] if header is None else list(format.decode(files, header.journal_id).groups.values())


def _live_entries(data: Path) -> Iterator[format.Entry]:
    """Yield the journal's entries, oldest first."""
    for group in sorted(group for groups in _live_groups(data) for group in groups):
        yield from format.entries_in(group)
