"""The sync of one file of a log, with the check that its kind of file needs. Runs in a thread."""

from __future__ import annotations

from typing import TYPE_CHECKING

from kbroker.storage.files.text_files import METADATA_FILE, check_metadata
from kbroker.storage.segments.scan import check_written

if TYPE_CHECKING:
    from kbroker.seams import File


def sync_and_close(file: File) -> None:
    """Sync a file, and close it unless it is a `.log`: no owner keeps the handle of another file."""
    if file.path.endswith(".log"):
        file.sync(check_written)
    else:
        file.sync(check_metadata if file.path.endswith(METADATA_FILE) else None)
        file.close()


def close_synced(file: File) -> None:
    """Close a file as `sync_and_close` does, after a sync of its whole file system."""
    if not file.path.endswith(".log"):
        file.close()
