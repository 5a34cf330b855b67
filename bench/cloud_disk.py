"""A disk like a cloud's: ext4 on a loop device whose reads and writes wait in one queue. Knows no broker and no case.

The device's file lies in the memory of a process that serves it through FUSE, and answers each request when its turn has
come. A control group would limit the rates too, but lets bursts through. Flushes take no time. Needs root.
"""

from __future__ import annotations

import contextlib
import ctypes
import errno
import mmap
import os
import select
import stat
import struct
import subprocess
import sys
import time
from collections import deque
from collections.abc import Iterator
from pathlib import Path

WRITES_PER_SECOND = 3_000
BYTES_PER_SECOND = 140_000_000
ROUND_TRIP_S = 0.0005
TITLE = (
    f"a simulated cloud disk with {WRITES_PER_SECOND:,} writes and {BYTES_PER_SECOND / 1e6:g} MB per second"
)
COMMAND_S_MAX = 120

# From <linux/fuse.h>, version 7.31.
_GETATTR, _SETATTR, _OPEN, _READ, _WRITE, _STATFS, _RELEASE, _INIT = 3, 4, 14, 15, 16, 17, 18, 26
_WITHOUT_RESPONSE = frozenset({2, 36, 42})  # FORGET, INTERRUPT, BATCH_FORGET
_FEATURES = 1 << 0 | 1 << 5 | 1 << 15 | 1 << 22  # ASYNC_READ, BIG_WRITES, ASYNC_DIO, MAX_PAGES
_REQUEST = struct.Struct("=4xIQ24xQQI20x")  # opcode and id; of a read or write also handle, offset and size
_RESPONSE_HEADER = struct.Struct("=IiQ")  # length, error, id
_WRITE_BYTES_MAX = 1 << 20
_REQUESTS_MAX = 1_000


class DiskQueue:
    """Decides when each read or write is done. Idle time earns no credit."""

    def __init__(self) -> None:
        self._free_at = 0.0

    def done_at(self, now: float, size: int) -> float:
        """Queue a request, and return the time of its answer."""
        self._free_at = max(self._free_at, now) + max(size / BYTES_PER_SECOND, 1 / WRITES_PER_SECOND)
        return self._free_at + ROUND_TRIP_S


def is_possible() -> bool:
    """Tell whether this process may make the disk."""
    return os.geteuid() == 0 and all(os.path.exists(f"/dev/{name}") for name in ("fuse", "loop-control"))


@contextlib.contextmanager
def mounted(folder: Path, size: int) -> Iterator[Path]:
    """Make a disk of `size` bytes of memory, and yield the place in `folder` where it is mounted."""
    image, place = folder / "image", folder / "mounted"
    image.touch()
    place.mkdir()
    with contextlib.ExitStack() as undo:
        # In its own session, the server outlasts Ctrl-C: the unmount still needs it.
        server = subprocess.Popen(
            [sys.executable, "-I", __file__, image, str(size)], stdout=subprocess.PIPE, start_new_session=True
        )
        undo.enter_context(server)
        undo.callback(server.kill)
        assert server.stdout is not None
        if not server.stdout.readline():
            raise OSError("the server of the cloud disk failed; its output is above")
        undo.callback(_run, "umount", "--lazy", image)
        device = _run("losetup", "--find", "--show", "--direct-io=on", image)
        undo.callback(_run, "losetup", "--detach", device)
        # New memory is zeroed, so neither mkfs nor the kernel has to write the journal and the inode tables.
        _run("mkfs.ext4", "-q", "-m0", "-b4096", "-Enodiscard,lazy_itable_init,lazy_journal_init", device)
        _run("mount", "-o", "noinit_itable", device, place)
        undo.callback(_run, "umount", "--lazy", place)
        yield place


def _run(*command: str | Path) -> str:
    done = subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True, timeout=COMMAND_S_MAX)
    return done.stdout.strip()


class _Server:
    """One file in memory, mounted over the file `path`."""

    def __init__(self, path: str, size: int) -> None:
        memory = mmap.mmap(-1, size, flags=mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS | mmap.MAP_POPULATE)
        self._bytes = memoryview(memory)
        self._request = memoryview(bytearray(_WRITE_BYTES_MAX + mmap.PAGESIZE))
        self._queue = DiskQueue()
        self._queued: deque[tuple[float, int, bytes | memoryview]] = deque()  # time, id and body of answers
        self._fixed_responses = _fixed_responses(size)
        self._fd = os.open("/dev/fuse", os.O_RDWR)
        options = f"fd={self._fd},rootmode={stat.S_IFREG:o},user_id=0,group_id=0".encode()
        if ctypes.CDLL(None, use_errno=True).mount(b"cloud-disk", os.fsencode(path), b"fuse", 0, options):
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()), path)

    def serve(self) -> None:
        """Answer requests until the file is unmounted."""
        queued = self._queued
        try:
            while True:
                now = time.monotonic()
                if queued and queued[0][0] <= now:
                    self._respond(*queued.popleft()[1:])
                elif not queued or select.select([self._fd], [], [], queued[0][0] - now)[0]:
                    self._take_request()
        except OSError as error:
            if error.errno != errno.ENODEV:
                raise

    def _take_request(self) -> None:
        length = os.readv(self._fd, [self._request])
        opcode, request_id, _, at, size = _REQUEST.unpack_from(self._request)
        if opcode in (_READ, _WRITE):
            body = self._bytes[at : at + size] if opcode == _READ else struct.pack("=I4x", size)
            self._queued.append((self._queue.done_at(time.monotonic(), size), request_id, body))
            if opcode == _WRITE:
                self._bytes[at : at + size] = self._request[_REQUEST.size : length]
        elif opcode in self._fixed_responses:
            self._respond(request_id, self._fixed_responses[opcode])
        elif opcode not in _WITHOUT_RESPONSE:
            self._respond(request_id, b"", errno.ENOSYS)

    def _respond(self, request_id: int, body: bytes | memoryview, error: int = 0) -> None:
        os.writev(
            self._fd, [_RESPONSE_HEADER.pack(_RESPONSE_HEADER.size + len(body), -error, request_id), body]
        )


def _fixed_responses(size: int) -> dict[int, bytes]:
    valid_s, inode, links, block = 1 << 20, 1, 1, 4096
    attributes = struct.pack("=Q8xQQ44xII12xI4x", valid_s, inode, size, stat.S_IFREG | 0o600, links, block)
    limits = (_REQUESTS_MAX, _REQUESTS_MAX, _WRITE_BYTES_MAX, _WRITE_BYTES_MAX // mmap.PAGESIZE)
    return {
        _INIT: struct.pack("=II4xIHHI4xH34x", 7, 31, _FEATURES, *limits),
        _GETATTR: attributes,
        _SETATTR: attributes,
        _OPEN: bytes(16),
        _STATFS: struct.pack("=40xI36x", block),
        _RELEASE: b"",
    }


if __name__ == "__main__":
    _server = _Server(sys.argv[1], int(sys.argv[2]))
    os.nice(-10)  # a real disk does not wait for a core
    print("mounted", flush=True)
    _server.serve()
