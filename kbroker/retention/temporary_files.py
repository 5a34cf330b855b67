"""`TemporaryFiles`: keeps the journal and the write buffers' reserved disk space from causing deletions of records.

These files grow under load, and shrink at a checkpoint. Like another program's files, they count toward the disk
usage limit only after 40 s. So they must fit into the space above the limit for those 40 s. If the load has ended,
they must also shrink within that time.
"""

from __future__ import annotations

import sys

from kbroker.cluster.moves.room import Usage
from kbroker.retention.reading import Reading
from kbroker.retention.survey import offload_percent
from kbroker.storage.directory import LogDirectory

# The journal and the write buffers' disk reserve may use 1/BEYOND_THRESHOLD_PARTS of the space above the disk usage
# limit. The rest is for the records that arrive while old ones are being deleted.
BEYOND_THRESHOLD_PARTS = 3
# Even with a usage limit near 100 %, the journal and the write buffers' disk reserve may use 1/DISK_PARTS_MAX of the
# disk. A smaller journal would fill up, and each partition would then have to fsync its own files.
DISK_PARTS_MAX = 32
# The broker counts as idle if it writes less than IDLE_BYTES in IDLE_SECONDS. An idle broker starts checkpoints to
# shrink its temporary files. Releasing the write buffers' reserved disk space takes two checkpoints.
IDLE_SECONDS, IDLE_BYTES = 5.0, 1 << 20
# Temporary files smaller than 1/NEGLIGIBLE_PARTS of the disk, or than IDLE_BYTES, do not justify an early checkpoint.
NEGLIGIBLE_PARTS = 256


class TemporaryFiles:
    """Limits one log directory's journal and write buffer reserve, and starts early checkpoints to shrink them."""

    def __init__(self, directory: LogDirectory) -> None:
        self._directory = directory
        self._last: Reading | None = None

    def limit(self, space: Usage, *, offloads: bool) -> None:
        """Set the size limit of the journal and the write buffers' disk reserve, based on the disk's usage limit.

        Without a configured usage limit, they are limited only if `offloads` says that the broker uses tiering.
        """
        percent = offload_percent(space)
        beyond_bytes = space.total_bytes * (100 - percent) // 100
        size_bytes = max(beyond_bytes // BEYOND_THRESHOLD_PARTS, space.total_bytes // DISK_PARTS_MAX)
        self._directory.limit_journal(size_bytes if space.has_threshold or offloads else sys.maxsize)

    def shrink_if_idle(self, reading: Reading) -> None:
        """Start a checkpoint if writes have stopped. Call this with each reading that is above the disk usage limit."""
        last = self._last
        if last is None or reading.at >= last.at + IDLE_SECONDS:
            self._last = reading
            size_bytes = reading.journal_bytes + self._directory.write_buffers.reserve.size_bytes
            is_idle = last is not None and reading.written_since(last) < IDLE_BYTES
            if is_idle and size_bytes > max(IDLE_BYTES, reading.total_bytes // NEGLIGIBLE_PARTS):
                self._directory.checkpoint()
