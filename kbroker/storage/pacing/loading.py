"""Brings old records into the page cache in steps: reads wait in the same queue of the disk as a producer's fsync."""

from __future__ import annotations

from typing import TYPE_CHECKING

from kbroker.cooperative import Steps, in_thread
from kbroker.storage.pacing.pace import BULK_STEP_BYTES

if TYPE_CHECKING:
    from kbroker.seams import Disk, File, Threads
    from kbroker.storage.pacing.pacer import Pacer


def load_paced(file: File, at: int, size: int, *, disk: Disk, threads: Threads, pacer: Pacer) -> Steps[None]:
    """Load a range that is large and not cached, as long as bulk work is paced. OSError."""
    if (
        size <= BULK_STEP_BYTES
        or not pacer.paces_bulk()
        or (yield in_thread(threads, file.is_cached, at, size))
    ):
        return
    for first in range(at, at + size, BULK_STEP_BYTES):
        if not (yield from pacer.bulk_step(in_thread(threads, disk.load, file.path, first, BULK_STEP_BYTES))):
            return
