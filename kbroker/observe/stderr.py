"""The process's stderr, for log lines and audit lines. Inside `buffered`, a reader that stalls holds up no caller.

A line is written at once while the reader keeps up, so that a crash loses none. Otherwise it waits in memory for one
thread, which blocks in its place. That thread starts with the buffer: later the system may refuse one. The descriptor
stays a blocking one, because other processes share that mode.

When the buffer is full, ordinary lines are dropped and counted. Essential lines, which audit changes, are kept, and
`has_room` holds back further changes. At the end the reader gets a few seconds for all lines. The rest is lost, because a
process that waits for it would only be killed.

Invariant: `_changed` is never held while a write waits for the reader.
"""

from __future__ import annotations

import io
import os
import select
import stat
import sys
import threading
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any, TextIO

# Bytes of waiting lines. Further ordinary lines are dropped. Essential ones have as much again, and then `has_room` fails.
WAITING_BYTES_MAX = 1 << 20
# Time that an ending process gives its reader. The hand-over and the last syncs need most of a stop's grace period.
DRAIN_SECONDS = 2.0

# Raised by a standard stream that is missing, closed or without a descriptor.
_UNUSABLE = (AttributeError, OSError, ValueError)


class LineBuffer:
    """The lines that wait for one descriptor, in order. RuntimeError if its thread cannot be started."""

    def __init__(self, fd: int, report_dropped: Callable[[int], None]) -> None:
        self.dropped = 0
        self.fd = fd
        self._report_dropped = report_dropped
        self._reported = 0
        self._is_file = stat.S_ISREG(os.fstat(fd).st_mode)
        self._is_terminal = os.isatty(fd)
        self._changed = threading.Condition()  # guards all state, and is reentrant
        self._lines: deque[tuple[bytes, bool]] = deque()
        self._bytes = {False: 0, True: 0}  # by whether the lines are essential
        self._is_closed = False
        if not self._is_file:
            threading.Thread(target=self._write_waiting, name="stderr", daemon=True).start()  # noqa: TID251 - outlives the loop

    @property
    def has_room(self) -> bool:
        """Whether work may begin that leads to essential lines."""
        return self._bytes[True] < WAITING_BYTES_MAX

    @property
    def is_stalled(self) -> bool:
        """Whether a write would wait for the reader."""
        return bool(self._lines) or not _is_writable(self.fd)

    def write(self, line: bytes, *, essential: bool) -> None:
        """Write, queue or drop a line. An essential one is never dropped."""
        with self._changed:
            if not self._lines and self._takes_at_once(line):
                line = _write(self.fd, line)
            if not line:
                return
            if not essential and self._bytes[False] >= WAITING_BYTES_MAX:
                self.dropped += 1
            else:
                self._lines.append((line, essential))
                self._bytes[essential] += len(line)
                self._changed.notify_all()

    def close(self, seconds: float) -> int:
        """Give the reader so long for the waiting lines. Return the number of essential ones that it has not taken."""
        with self._changed:
            self._is_closed = True
            self._changed.notify_all()
            self._changed.wait_for(lambda: not self._lines, seconds)
            return sum(essential for _, essential in self._lines)

    def _takes_at_once(self, line: bytes) -> bool:
        if self._is_file:
            return True
        # A writable pipe or socket has room for PIPE_BUF bytes, but a terminal perhaps for one.
        return len(line) <= select.PIPE_BUF and not self._is_terminal and _is_writable(self.fd)

    def _write_waiting(self) -> None:
        while True:
            with self._changed:
                self._changed.wait_for(lambda: self._lines or self._is_closed)
                if not self._lines:
                    return
                line, essential = self._lines[0]
            rest = line
            while rest := _write(self.fd, rest):
                _is_writable(self.fd, timeout_ms=None)
            with self._changed:
                self._bytes[essential] -= len(line)
                if self.dropped > self._reported and self._bytes[False] < WAITING_BYTES_MAX // 2:
                    count, self._reported = self.dropped - self._reported, self.dropped
                    self._report_dropped(count)
                self._lines.popleft()
                self._changed.notify_all()


def _is_writable(fd: int, timeout_ms: int | None = 0) -> bool:
    poll = select.poll()
    poll.register(fd, select.POLLOUT)
    return bool(poll.poll(timeout_ms))


def _write(fd: int, line: bytes) -> bytes:
    """Write a line. Return what is left if another process has made the descriptor a non-blocking one."""
    try:
        while line:
            line = line[os.write(fd, line) :]
    except BlockingIOError:
        return line
    except (OSError, MemoryError):
        pass  # the reader is gone, or the disk is full: the broker serves on without a log
    return b""


class _ToBuffer(io.RawIOBase):
    """The bytes of a text stream, as ordinary lines of a buffer."""

    def __init__(self, buffer: LineBuffer) -> None:
        self._buffer = buffer

    def writable(self) -> bool:
        return True

    def fileno(self) -> int:
        return self._buffer.fd

    def write(self, data: Any) -> int:
        self._buffer.write(bytes(data), essential=False)
        return len(data)


_buffer: LineBuffer | None = None


@contextmanager
def buffered(report_dropped: Callable[[int], None]) -> Iterator[None]:
    """Let lines wait for a slow reader. `report_dropped(count)` is called in a thread when the reader is back.

    That includes what others print to `sys.stderr`, such as asyncio's warnings, and to `sys.stdout` if it is the same
    pipe. If the reader is stalled at the end, both streams stay buffered, so that a last message does not block the exit.
    """
    global _buffer
    with suppress(*_UNUSABLE, RuntimeError):
        _buffer = LineBuffer(sys.stderr.fileno(), report_dropped)
    if (buffer := _buffer) is None:
        yield
        return
    streams = sys.stdout, sys.stderr
    sys.stdout, sys.stderr = (_through(buffer, each) for each in streams)
    try:
        yield
    finally:
        drain()
        if not buffer.is_stalled:
            _buffer = None
            sys.stdout, sys.stderr = streams


def drain() -> None:
    """Give the reader a few seconds for the waiting lines: the process ends."""
    if _buffer is not None and (lost := _buffer.close(DRAIN_SECONDS)):
        _report_lost(lost, sys.__stdout__)


def _through(buffer: LineBuffer, stream: TextIO) -> TextIO:
    """Return a stream that writes to `buffer`, if `stream` has the same destination. Else return `stream`."""
    with suppress(*_UNUSABLE):
        if os.path.sameopenfile(stream.fileno(), buffer.fd):
            raw: Any = _ToBuffer(buffer)
            return io.TextIOWrapper(raw, "utf-8", "backslashreplace", line_buffering=True)
    return stream


def _report_lost(count: int, stdout: Any) -> None:
    """Name the loss of essential lines on stdout, unless that is stalled too."""
    with suppress(*_UNUSABLE):
        if _is_writable(stdout.fileno()) and not os.path.sameopenfile(stdout.fileno(), sys.stderr.fileno()):
            _write(stdout.fileno(), b"kbroker lost %d audit lines: its stderr is not read\n" % count)


def write(line: str, essential: bool = False) -> None:
    """Write a line. The caller of an essential one has asked `has_room` before its work."""
    if _buffer is not None:
        return _buffer.write(line.encode(errors="backslashreplace"), essential=essential)
    with suppress(*_UNUSABLE):
        sys.stderr.write(line)
        sys.stderr.flush()


def has_room() -> bool:
    """Tell whether work may begin that leads to essential lines."""
    return _buffer is None or _buffer.has_room


def dropped_lines() -> int:
    """Return the number of lines that were dropped since the start."""
    return 0 if _buffer is None else _buffer.dropped
