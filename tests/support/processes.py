"""Facts about processes, on Linux and on macOS. A small Linux has no `ps`, and macOS has no /proc."""

import fcntl
import mmap
import os
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

from tests.support.waiting import LIMIT_S

PATH_BYTES_MAX = 1024  # of macOS


def resident_kb():
    """Return the resident memory of this process."""
    if sys.platform == "linux":
        return int(Path("/proc/self/statm").read_text().split()[1]) * mmap.PAGESIZE // 1024
    return int(_ps("rss", os.getpid()))


def runs(pid):
    """Tell whether a process runs. One that has ended is listed as a zombie until its parent waits for it."""
    if sys.platform != "linux":
        return _ps("stat", pid)[:1] not in ("", "Z")
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
    except (FileNotFoundError, ProcessLookupError):
        return False


def open_files():
    """Return the path of each open file of this process, and a name for each socket and pipe."""
    files = []
    for fd in os.listdir("/dev/fd"):
        with suppress(OSError):  # the listing's own descriptor is closed
            files.append(_name_of(int(fd)))
    return sorted(files)


def _name_of(fd):
    if sys.platform == "linux":
        return os.readlink(f"/proc/self/fd/{fd}")
    try:
        return os.fsdecode(fcntl.fcntl(fd, fcntl.F_GETPATH, bytes(PATH_BYTES_MAX)).partition(b"\0")[0])
    except OSError:
        return f"descriptor {fd} with inode {os.fstat(fd).st_ino}"


def _ps(column, pid):
    command = ["ps", "-o", f"{column}=", "-p", str(pid)]
    return subprocess.run(command, capture_output=True, text=True, timeout=LIMIT_S).stdout.strip()
