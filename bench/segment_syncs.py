"""Run kbroker's command line, and count its syncs of segment files. Knows nothing of the code, so any build will do.

`python segment_syncs.py ARGS...`, in the folder of a build. Counting adds no system call: after each of those, a thread
would wait for the interpreter's lock.
"""

from __future__ import annotations

import contextlib
import mmap
import os
import runpy
import sys
from pathlib import Path
from typing import Any

PROBE = "segment-syncs"


def count_of(pid: int) -> int:
    """Return the syncs so far of a broker that runs under this program."""
    for link in Path(f"/proc/{pid}/fd").iterdir():
        with contextlib.suppress(FileNotFoundError):  # closed meanwhile
            if link.readlink().name.startswith(f"memfd:{PROBE}"):
                return int.from_bytes(link.read_bytes(), sys.byteorder)
    raise RuntimeError(f"process {pid} does not count its segment syncs")


def _count_syncs() -> None:
    shared = os.memfd_create(PROBE)
    os.ftruncate(shared, 8)
    count = memoryview(mmap.mmap(shared, 8)).cast("Q")
    is_segment: dict[int, bool] = {}
    plain_open, plain_sync = os.open, os.fdatasync

    def open_and_note(path: Any, *more: Any, **named: Any) -> int:
        fd = plain_open(path, *more, **named)
        is_segment[fd] = str(path).endswith(".log")
        return fd

    def count_and_sync(fd: Any) -> None:
        if is_segment.get(fd):
            count[0] += 1
        plain_sync(fd)

    os.open, os.fdatasync = open_and_note, count_and_sync


if __name__ == "__main__":
    sys.path[0] = str(Path.cwd())
    _count_syncs()
    runpy.run_module("kbroker", run_name="__main__", alter_sys=True)
