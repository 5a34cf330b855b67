"""Looks now and then whether the files are still there: something may remove them below the running broker.

An open file takes writes when it has no name any more, and they would be acknowledged and lost. Knows paths only; the
directory says which are needed.
"""

from __future__ import annotations

import errno
from collections.abc import Sequence

from kbroker.seams import Disk

# Between two looks: about the time for which records may be written to a file that was removed.
LOOK_SECONDS = 10.0


def missing(disk: Disk, paths: Sequence[str]) -> list[str]:
    """Return the files that do not exist any more. Other errors do not count."""
    return [path for path in paths if is_missing(disk, path)]


def is_missing(disk: Disk, path: str) -> bool:
    """Return whether no file or folder has this path."""
    try:
        disk.size(path)
    except OSError as error:
        return error.errno in (errno.ENOENT, errno.ENOTDIR)
    return False
