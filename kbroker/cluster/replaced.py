"""The file that keeps a broker stopped once it has met a recovery of its history (rule L4).

The file lies beside the Raft journal, so the cure removes it too. Its name alone counts: an empty file needs no free block.
"""

from __future__ import annotations

from kbroker.errors import StartError
from kbroker.seams import Disk

REPLACED_FILE = "replaced"


def mark(disk: Disk, folder: str) -> None:
    """Note durably that the log in `folder` was replaced. OSError."""
    if not disk.exists(f"{folder}/{REPLACED_FILE}"):
        disk.open(f"{folder}/{REPLACED_FILE}", create=True).close()
    disk.sync_dir(folder)


def check(disk: Disk, folder: str) -> None:
    """Raise StartError if the log in `folder` was replaced."""
    if disk.exists(f"{folder}/{REPLACED_FILE}"):
        raise StartError(sentence(folder))


def sentence(folder: str) -> str:
    """Say why a broker does not serve, and how it does again."""
    return (
        f"{folder} contains a log that `kbroker recover` has replaced. If a broker with this id has since "
        "been started on a new disk, do not use this disk again. Otherwise remove that folder so that this "
        "broker joins the recovered cluster with its partitions. If the recovery was a mistake, do not "
        "delete anything, and undo it as described in docs/recovery.md#undoing-a-mistaken-recovery"
    )
