"""`DamageMark`: records that damage was found in a log, so that its batches are checked before a consumer gets them.

A Fetch normally sends the bytes of a segment without reading them. That must stop once the log is known to be damaged,
and must not resume at a restart. The mark is therefore stored as the empty file `check-crcs` in the partition's folder.

The mark only turns on the checks of `segments.read_check`. Repairs and elections never read it, because the damage may be
gone after a restart, for example if an operator has restored the segment file. A mark that is no longer needed thus
costs only CPU time. That is why creating the file is synced, and removing it is not.

The mark ends when a check of the entire log finds no damage. A repair or a deletion renames the folder, so the next log
of that name has no mark. Apache Kafka and kbroker releases before 0.25 ignore the file.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

from kbroker.observe import logs

if TYPE_CHECKING:
    from kbroker.seams import Disk
    from kbroker.storage.health import DirectoryHealth

logger = logs.get_logger("storage")

MARK_FILE = "check-crcs"


class DamageMark:
    """The mark of one log. A log without known damage has no such object."""

    __slots__ = ("_is_saved", "refused", "reports")

    def __init__(self, *, is_saved: bool) -> None:
        self._is_saved = is_saved
        # The number of times that damage was reported. A check of the log proves nothing if this changes while it runs.
        self.reports = 0
        # The (segment base offset, file position) of the batches whose refusal was logged.
        self.refused: set[tuple[int, int]] = set()

    def save(self, disk: Disk, health: DirectoryHealth, folder: str, *, fsync: bool) -> None:
        """Count a report of damage, and create the file unless it exists. After a failure, the next report retries."""
        self.reports += 1
        if self._is_saved or health.failed is not None:
            return
        try:
            health.reserve.spend(lambda: disk.open(f"{folder}/{MARK_FILE}", create=True).close())
            if fsync:
                disk.sync_dir(folder)
        except OSError as error:
            health.check_sync(error)
            # A log that has lost its folder has no batches to check.
            if self.reports == 1 and not isinstance(error, FileNotFoundError):
                logger.warning("damage mark not written", folder=folder, error=str(error))
        else:
            self._is_saved = True

    def remove(self, disk: Disk, folder: str) -> None:
        """Remove the file. Errors are ignored, because a check after the next startup removes a leftover file."""
        with suppress(OSError):
            disk.remove(f"{folder}/{MARK_FILE}")
