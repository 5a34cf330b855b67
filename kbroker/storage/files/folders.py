"""Creates folders that other processes may create at the same moment, such as the parent of several log directories."""

from __future__ import annotations

from contextlib import suppress

from kbroker.seams import Disk


def make_folders(disk: Disk, path: str) -> None:
    """Create the folder at an absolute path, and its missing parents. One that exists by then is no error."""
    missing = []
    while not disk.exists(path):
        missing.append(path)
        path = path.rpartition("/")[0] or "/"
    for folder in reversed(missing):
        with suppress(FileExistsError):
            disk.mkdir(folder)
