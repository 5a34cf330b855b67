"""`TemporaryFiles`: keeps the journal and the tails' reserve from costing records on a disk with a share.

These files grow under load, and shrink at a checkpoint. Like another program's files, they count against the share only
after 40 s. So they must fit beyond the share meanwhile, and must be gone by then if the load has ended.
"""

from __future__ import annotations

import sys

from kbroker.cluster.moves.room import Usage
from kbroker.retention.feedback import Reading
from kbroker.retention.survey import offload_percent
from kbroker.storage.directory import LogDirectory

# They get this part of the space beyond the share. The rest is for the records that arrive during a step.
BEYOND_SHARE_PARTS = 3
# A share near 100 % still leaves them this part of the disk, since partitions would else sync their own files.
DISK_PARTS_MAX = 32
# A load has ended if it writes fewer bytes in this time. The reserve goes with the second checkpoint after that.
IDLE_SECONDS, IDLE_BYTES = 5.0, 1 << 20
# Files below this part of the disk, or below IDLE_BYTES, are not worth an early checkpoint.
NEGLIGIBLE_PARTS = 256


class TemporaryFiles:
    """Limits the files of one log directory, and begins early checkpoints."""

    def __init__(self, directory: LogDirectory) -> None:
        self._directory = directory
        self._last: Reading | None = None

    def limit(self, space: Usage, *, offloads: bool) -> None:
        """Fit the files' largest size to a disk and its share. A disk that `offloads` always has a share."""
        percent = offload_percent(space)
        beyond_bytes = space.total_bytes * (100 - percent) // 100
        size_bytes = max(beyond_bytes // BEYOND_SHARE_PARTS, space.total_bytes // DISK_PARTS_MAX)
        self._directory.limit_journal(size_bytes if space.has_share or offloads else sys.maxsize)

    def shrink_if_idle(self, reading: Reading) -> None:
        """Begin a checkpoint if the load has ended. Call it with each reading above the share."""
        last = self._last
        if last is None or reading.at >= last.at + IDLE_SECONDS:
            self._last = reading
            size_bytes = reading.journal_bytes + self._directory.tails.reserve.size_bytes
            is_idle = last is not None and reading.written_since(last) < IDLE_BYTES
            if is_idle and size_bytes > max(IDLE_BYTES, reading.total_bytes // NEGLIGIBLE_PARTS):
                self._directory.checkpoint()
