"""The process's stderr, for log lines and audit lines. Inside `buffered`, a reader that stalls holds up no caller.

A line is written at once while the reader keeps up, so that a crash loses none. The descriptor stays a blocking one,
because other processes share that mode.
"""

from __future__ import annotations

import os
import select
import stat
import sys
import threading
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

# Bytes of waiting lines. Further ordinary lines are dropped. Essential ones have as much again, and then `has_room` fails.
WAITING_BYTES_MAX = 1 << 20
# Time that an ending process gives its reader for ordinary lines. It waits for essential ones until it is killed.
DRAIN_SECONDS = 2.0


class LineBuffer:
    """The lines that wait for one descriptor, in order. A thread runs while there are any."""

    def __init__(self, fd: int, report_dropped: Callable[[int], None]) -> None:
        self.dropped = 0
        self._fd = fd
        self._report_dropped = report_dropped
        self._reported = 0
        self._is_file = stat.S_ISREG(os.fstat(fd).st_mode)
        self._is_terminal = os.isatty(fd)
        self._changed = threading.Condition()  # guards all state, and is reentrant
        self._lines: deque[tuple[bytes, bool]] = deque()
        self._bytes = {False: 0, True: 0}  # by whether the lines are essential

    @property
    def has_room(self) -> bool:
        """Whether work may begin that leads to essential lines."""
        return self._bytes[True] < WAITING_BYTES_MAX

    def write(self, line: bytes, *, essential: bool) -> None:
        """Write, queue or drop a line. An essential one is never dropped."""
        with self._changed:
            if not self._lines and self._takes_at_once(line):
                self._write_all(line)
            elif not essential and self._bytes[False] >= WAITING_BYTES_MAX:
                self.dropped += 1
            else:
                if not self._lines:
                    threading.Thread(target=self._write_waiting, name="stderr", daemon=True).start()  # noqa: TID251 - outlives the loop
                self._lines.append((line, essential))
                self._bytes[essential] += len(line)

    def drain(self) -> None:
        """Wait until the reader has taken the lines."""
        with self._changed:
            self._changed.wait_for(lambda: not self._bytes[True])
            self._changed.wait_for(lambda: not self._lines, DRAIN_SECONDS)

    def _takes_at_once(self, line: bytes) -> bool:
        if self._is_file:
            return True
        # A writable pipe or socket has room for PIPE_BUF bytes, but a terminal perhaps for one.
        fits = len(line) <= select.PIPE_BUF and not self._is_terminal
        return fits and self._is_writable(0)

    def _is_writable(self, timeout_ms: int | None) -> bool:
        poll = select.poll()
        poll.register(self._fd, select.POLLOUT)
        return bool(poll.poll(timeout_ms))

    def _write_waiting(self) -> None:
        has_more = True
        while has_more:
            with self._changed:
                line, essential = self._lines[0]
            self._write_all(line)
            with self._changed:
                self._bytes[essential] -= len(line)
                if self.dropped > self._reported and self._bytes[False] < WAITING_BYTES_MAX // 2:
                    count, self._reported = self.dropped - self._reported, self.dropped
                    self._report_dropped(count)
                self._lines.popleft()
                has_more = bool(self._lines)
                self._changed.notify_all()

    def _write_all(self, line: bytes) -> None:
        with suppress(OSError):  # the reader is gone: the broker serves on without a log
            while line:
                try:
                    line = line[os.write(self._fd, line) :]
                except BlockingIOError:  # another process has changed the mode
                    self._is_writable(None)


_buffer: LineBuffer | None = None


@contextmanager
def buffered(report_dropped: Callable[[int], None]) -> Iterator[None]:
    """Let lines wait for a slow reader. `report_dropped(count)` is called in a thread when the reader is back."""
    global _buffer
    with suppress(AttributeError, OSError, ValueError):  # stderr is closed, or has no descriptor
        _buffer = LineBuffer(sys.stderr.fileno(), report_dropped)
    try:
        yield
    finally:
        if _buffer is not None:
            _buffer.drain()
        _buffer = None


def write(line: str, essential: bool = False) -> None:
    """Write a line. The caller of an essential one has asked `has_room` before its work."""
    if _buffer is not None:
        return _buffer.write(line.encode(errors="backslashreplace"), essential=essential)
    with suppress(AttributeError, OSError, ValueError):
        sys.stderr.write(line)
        sys.stderr.flush()


def has_room() -> bool:
    """Tell whether work may begin that leads to essential lines."""
    return _buffer is None or _buffer.has_room


def dropped_lines() -> int:
    """Return the number of lines that were dropped since the start."""
    return 0 if _buffer is None else _buffer.dropped
