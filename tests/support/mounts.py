"""`Mount`: a file system that a test has mounted. It is unmounted also if the test's process is killed."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

LIMIT_S = 60
# Waits on a pipe. A line says that the test has unmounted; the pipe's end without one, that its process is gone.
_JANITOR = 'read -r _ || umount --lazy "$0"'


class Mount:
    """Mounts at `path`, which it makes and removes. `arguments` are those of mount(8), up to the source."""

    def __init__(self, path: Path, *arguments: str | Path) -> None:
        self.path = path
        path.mkdir(exist_ok=True)
        run("mount", *arguments, path)
        self._janitor = subprocess.Popen(
            ["sh", "-c", _JANITOR, path], stdin=subprocess.PIPE, start_new_session=True
        )

    def unmount(self) -> None:
        """Unmount, unless that is done. A file system that is still in use goes with its last user, and this raises."""
        if self._janitor.returncode is not None:
            return
        done = b""
        try:
            run("umount", self.path)
            done = b"\n"
        finally:
            self._janitor.communicate(done, LIMIT_S)
        # A container that started meanwhile has a copy of the mount. Linux unmounts all copies when their folder goes.
        self.path.rmdir()


def require_file_system(kind: str) -> None:
    """Skip the test unless this process can mount a file system of this kind."""
    if sys.platform != "linux" or os.geteuid() != 0:
        pytest.skip(f"mounting {kind} needs root on Linux; to run this test: repeat the command with sudo")
    if kind not in Path("/proc/filesystems").read_text(encoding="ascii").split():
        try:
            run("modprobe", kind)
        except OSError:
            pytest.skip(f"this kernel has no {kind}; to run this test: install the module {kind}")


def run(*argv: str | Path, fine: tuple[int, ...] = (0,)) -> str:
    """Run a program and return its output. OSError if it fails."""
    done = subprocess.run(argv, capture_output=True, text=True, timeout=LIMIT_S, check=False)
    if done.returncode not in fine:
        raise OSError(f"{' '.join(map(str, argv))}: {done.stderr.strip()}")
    return done.stdout
