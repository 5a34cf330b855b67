"""`RealRemovedFile`: the blocks of a file without a name, which a descriptor keeps until they are freed in steps."""

from __future__ import annotations

import fcntl
import os
import signal
import sys
import threading
from contextlib import suppress
from io import FileIO
from mmap import PAGESIZE

# Freed in one step. With pages of 4 KiB no folio spans a multiple of this, so none that a socket still sends is zeroed.
FREED_BYTES = 8 << 20


def remove_and_hold(path: str) -> RealRemovedFile | None:
    """Remove a large file's name. See `seams.Disk`."""
    try:
        if os.lstat(path).st_size <= FREED_BYTES or PAGESIZE != 4096:
            return None
        file = FileIO(path, "r+")
    except OSError:
        return None
    with suppress(OSError):
        os.unlink(path)
        if _is_last_user(file.fileno()):
            return RealRemovedFile(file)
    file.close()
    return None


def _is_last_user(fd: int) -> bool:
    """Tell whether a truncation would harm no hard link and no reader. OSError if another has the file open or mapped."""
    if sys.platform == "linux" and not os.fstat(fd).st_nlink:
        fcntl.fcntl(fd, fcntl.F_SETSIG, signal.SIGURG)  # a broken lease would else end the process by SIGIO
        fcntl.fcntl(fd, fcntl.F_SETLEASE, fcntl.F_WRLCK)
        fcntl.fcntl(fd, fcntl.F_SETLEASE, fcntl.F_UNLCK)
        return True
    return False


class RealRemovedFile:
    """The only descriptor of a removed file. After a crash the system frees what is left."""

    def __init__(self, file: FileIO) -> None:
        self._file = file
        self._in_use = threading.Lock()  # nothing waits for it, and the closer keeps it
        self._must_close = False
        self.size = os.fstat(file.fileno()).st_size

    def shrink(self) -> None:
        """Free the last blocks. The sync has the file system discard them now, and not together with later ones."""
        if not self._in_use.acquire(blocking=False):
            return
        try:
            if self.size:
                self.size = (self.size - 1) // FREED_BYTES * FREED_BYTES
                self._file.truncate(self.size)
                os.fsync(self._file)
        finally:
            self._in_use.release()
            if self._must_close:
                self.close()

    def close(self) -> None:
        """Free the rest. During a `shrink` its thread does that, so that a stop does not wait for its sync."""
        self._must_close = True
        if self._in_use.acquire(blocking=False):
            self.size = 0
            with suppress(OSError):
                self._file.close()
