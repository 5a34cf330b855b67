"""`ExpectedFiles`: tells a file that was removed from one that was never needed.

Most logs have no `aborted-checksums`, and a directory in which nothing was deleted may have no
`log-start-offset-checkpoint`. Startup therefore cannot treat their absence as a fault. But if such a file was removed,
consumers would get aborted or deleted records. So the file `expected-files` lists those that this directory relies on,
one name per line.

The list is only evidence. It is never synced, and a line that is lost or torn only leaves a removal unnoticed.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import closing, suppress
from typing import TYPE_CHECKING

from kbroker.storage.files.text_files import replace_file
from kbroker.storage.segments.segment import ABORTED_CHECKSUMS

if TYPE_CHECKING:
    from uuid import UUID

    from kbroker.model import TopicPartition
    from kbroker.seams import Disk

EXPECTED_FILE = "expected-files"


def checksums_of(topic_id: UUID, partition: int) -> str:
    """Return the name of a log's `aborted-checksums` in the list. A new topic of the same name does not inherit it."""
    return f"{topic_id.hex}-{partition}/{ABORTED_CHECKSUMS}"


class ExpectedFiles:
    """The list of one log directory. No method raises OSError."""

    def __init__(self, directory: str, disk: Disk) -> None:
        self._directory = directory
        self._path = f"{directory}/{EXPECTED_FILE}"
        self._disk = disk
        self._names: set[str] = set()

    def __contains__(self, name: str) -> bool:
        return name in self._names

    def is_missing(self, name: str) -> bool:
        """Return whether a file of the directory itself is in the list, but does not exist."""
        return name in self._names and not self._disk.exists(f"{self._directory}/{name}")

    def read(self) -> None:
        """Read the list at startup."""
        with suppress(OSError):
            self._names = set(self._disk.read(self._path).decode(errors="replace").split())

    def add(self, name: str) -> None:
        """Add a file that exists now. After a failed write, the next call tries again."""
        if name not in self._names:
            with suppress(OSError), closing(self._disk.open(self._path, create=True)) as file:
                # The line break comes first, so that a torn line does not swallow this one.
                file.append([f"\n{name}".encode()])
                self._names.add(name)

    def keep_only(self, partitions: Mapping[TopicPartition, UUID]) -> None:
        """Remove the files of all logs except `partitions` from the list, so that it does not grow forever."""
        gone = {name for name in self._names if "/" in name}
        if gone:
            gone -= {checksums_of(topic_id, tp.partition) for tp, topic_id in partitions.items()}
        if gone:
            self._names -= gone
            with suppress(OSError):
                replace_file(self._disk, self._path, "\n".join(sorted(self._names)).encode(), fsync=False)
