"""The Raft logs that a broker has ended as their last member, to run alone. Its state has all their entries.

A removed broker's disk still holds such a log. Each is noted as the name of an empty file beside the journal.
"""

from __future__ import annotations

import re

from kbroker.seams import Disk

_PREFIX = "raft.ended"
_NAME = re.compile(re.escape(_PREFIX) + r"-([0-9]+)-([0-9]+)")


def mark(disk: Disk, folder: str, *, log_id: int, last_index: int) -> None:
    """Note the end of a log. The caller syncs the folder."""
    disk.open(f"{folder}/{_PREFIX}-{log_id}-{last_index}", create=True).close()


def last_indexes(disk: Disk, folder: str) -> dict[int, int]:
    """Return the last entry of each ended log, by the log's id."""
    names = filter(None, map(_NAME.fullmatch, disk.list(folder)))
    return dict(sorted((int(name[1]), int(name[2])) for name in names))
