"""`MarkerFile`: the file that records which deleted topics this broker has handled.

Each topic has a line with its id, the time, a bit for each partition that was empty, and a question mark if the deletion
was found only at startup. One file serves all topics, because creating a file can take milliseconds. A line is appended as
the topic is deleted, so it survives a kill. A line that a power cut has torn is ignored.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator
from contextlib import closing, suppress
from typing import TYPE_CHECKING, NamedTuple
from uuid import UUID

from kbroker.storage.files.text_files import replace_file
from kbroker.storage.trash.folder import MARKERS_FILE

if TYPE_CHECKING:
    from kbroker.storage.trash.folder import TrashFolder

_LINE = rb"\n([0-9a-f]{32}) (\d{1,19}) ([0-9a-f]+)(\??);"


class Marker(NamedTuple):
    """The line of one topic."""

    topic_id: UUID
    since_ms: int
    empty_bits: int
    # Whether the deletion was found at startup, when the disk may have been replaced by an older copy of itself.
    may_be_outdated: bool

    def __bytes__(self) -> bytes:
        return (
            f"\n{self.topic_id.hex} {self.since_ms} {self.empty_bits:x}{'?' * self.may_be_outdated};".encode()
        )


class MarkerFile:
    """Reads and writes the markers. The caller keeps them in memory."""

    def __init__(self, folder: TrashFolder) -> None:
        self._folder = folder
        self.path = f"{folder.path}/{MARKERS_FILE}"
        self._lines = 0

    def read(self) -> Iterator[Marker]:
        """Yield the markers in the file. May raise OSError."""
        for topic_id, since_ms, bits, mark in re.findall(_LINE, self._folder.disk.read(self.path)):
            self._lines += 1
            yield Marker(UUID(topic_id.decode()), int(since_ms), int(bits, 16), bool(mark))

    def append(self, markers: Collection[Marker]) -> None:
        """Add markers, without syncing them. May raise OSError."""
        if not self._lines:
            self._folder.create()
        with closing(self._folder.disk.open(self.path, create=True)) as file:
            file.append([b"".join(map(bytes, markers))])
        self._lines += len(markers)

    def is_mostly_obsolete(self, count: int) -> bool:
        """Return whether the file should be rewritten, if only `count` markers are still needed."""
        return self._lines > 2 * count

    def rewrite(self, markers: Collection[Marker]) -> None:
        """Replace the file's content, or remove the file if there are no markers. After a failure, it stays as it is."""
        with suppress(OSError):
            if markers:
                replace_file(self._folder.disk, self.path, b"".join(map(bytes, markers)), fsync=False)
            else:
                self._folder.disk.remove(self.path)
            self._lines = len(markers)
