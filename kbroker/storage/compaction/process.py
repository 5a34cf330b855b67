"""Runs rounds of compaction in a separate, low-priority process, so that they do not take the GIL from the event loop.

The broker sends a job to the process's stdin as one line of JSON, and reads each outcome from its stdout as another
line. After a `Written` outcome, the process waits for an empty line on stdin. After a completed round, it waits for the
next job, because starting a process costs several times more than compacting a small log. The broker ends the process
after a round that failed or needed much memory, because Python does not reliably return freed memory to the system.

The broker keeps stdin open while it needs the process, so the process exits when the broker does, whatever the reason.
Before the process notices the closed stdin, it could still create a file in a folder that a restarted broker has
already opened. On Linux, the kernel therefore kills the process as the broker exits.
"""

from __future__ import annotations

import fcntl
import gc
import os
import resource
import signal
import subprocess
import sys
import threading
import time
from contextlib import ExitStack, suppress
from queue import SimpleQueue
from typing import NoReturn

import msgspec

from kbroker.storage.compaction.cleaner import (
    Cleaned,
    Finished,
    Job,
    Outcome,
    Stopped,
    Uncleanable,
    Written,
    clean,
)
from kbroker.storage.compaction.thread import Pacer
from kbroker.storage.files.disk import RealDisk
from kbroker.storage.files.ownership import kept_by_root

# Added to the compaction process's niceness, so that the broker, which serves clients, has priority.
NICENESS = 5
# A process whose peak memory has grown by more than this since its start runs no further round.
GROWTH_BYTES_MAX = 16 << 20


class Task(msgspec.Struct, frozen=True):
    """The compaction process's input for one round."""

    job: Job
    per_second: float  # rate limit in bytes per second


class Failed(msgspec.Struct, frozen=True, tag="failed"):
    """The error that ended the round."""

    why: str
    errno: int  # 0 if the error did not come from the operating system
    uncleanable: bool


class Completed(msgspec.Struct, frozen=True, tag="completed"):
    """The end of a round that did not fail."""

    finished: Finished
    growth_bytes: int  # of the process's peak memory, in all of its rounds


_Response = Written | Cleaned | Completed | Failed
_RESPONSE_DECODER = msgspec.json.Decoder(_Response)


class ProcessRound:
    """The broker's handle on a round of compaction that runs in another process.

    The process may outlive the round. So either call `close`, or pass the finished round as `after` to a new round, which
    takes the process over.
    """

    def __init__(self, job: Job, per_second: float, after: ProcessRound | None = None) -> None:
        self._input = msgspec.json.encode(Task(job, per_second)) + b"\n"  # what the process waits for
        self._process: _Process | None = None
        if after is not None:
            self._process, after._process = after._process, None
        self._has_begun = self._stopped = False

    def next(self) -> Outcome:
        if self._stopped:
            raise Stopped
        process = self._process if self._has_begun else self._begin()
        assert process is not None
        response = process.exchange(self._input)
        self._input = b"\n" if isinstance(response, Written) else b""
        if isinstance(response, Written | Cleaned):
            return response
        if isinstance(response, Completed):
            if response.growth_bytes > GROWTH_BYTES_MAX:
                process.reap()
            return response.finished
        status = process.reap()
        if response is None:
            raise Stopped if self._stopped else OSError(f"the compaction process exited with status {status}")
        raise Uncleanable(response.why) if response.uncleanable else OSError(response.errno, response.why)

    def stop(self) -> None:
        self._stopped = True
        process = self._process
        if process is not None:
            process.kill()

    def close(self) -> None:
        self.stop()
        if self._process is not None:
            self._process.reap()

    def _begin(self) -> _Process:
        """Return the previous round's process if it still runs, or else a new process."""
        self._has_begun = True
        process = self._process
        if process is None or not process.is_running:
            if process is not None:
                process.reap()
            process = self._process = _Process()
        # `stop` runs in another thread, and may have missed the new process.
        if self._stopped:
            process.kill()
        return process


class _Process:
    """A compaction process and its pipes. Only `kill` may be called on the event loop, because the rest blocks."""

    def __init__(self) -> None:
        theirs, ours = os.pipe()
        with ExitStack() as stack:
            stack.callback(os.close, ours)
            try:
                self._popen = subprocess.Popen(
                    command(),
                    stdin=subprocess.PIPE,
                    stdout=subprocess.PIPE,
                    pass_fds=[theirs],
                    start_new_session=True,  # so that Ctrl-C reaches only the broker
                )
                _kill_when_closed(theirs, self._popen.pid)
            finally:
                os.close(theirs)
            self._open_until_reaped = stack.pop_all()
        self._is_killed = False

    @property
    def is_running(self) -> bool:
        return not self._is_killed and self._popen.poll() is None

    def exchange(self, line: bytes) -> _Response | None:
        """Send `line`, which may be empty, and return the next response. Return None if the process has exited."""
        stdin, stdout = self._popen.stdin, self._popen.stdout
        assert stdin is not None
        assert stdout is not None
        with suppress(BrokenPipeError):  # the process has exited, which the read below detects
            stdin.write(line)
            stdin.flush()
        response = stdout.readline()
        return _RESPONSE_DECODER.decode(response) if response.endswith(b"\n") else None

    def kill(self) -> None:
        self._is_killed = True
        self._popen.kill()

    def reap(self) -> int:
        """Close the pipes, which ends the process, and return its exit status. This method is idempotent."""
        assert self._popen.stdin is not None
        assert self._popen.stdout is not None
        self._popen.stdout.close()
        with suppress(BrokenPipeError):
            self._popen.stdin.close()
        with self._open_until_reaped:
            return self._popen.wait()


def _kill_when_closed(read_fd: int, pid: int) -> None:
    """Have Linux kill the process `pid` when the write end of the pipe `read_fd` is closed.

    PR_SET_PDEATHSIG is not used, because it fires when the parent thread exits, and because it needs `ctypes`.
    """
    if sys.platform == "linux":
        with suppress(OSError):  # a sandbox may not support these calls
            fcntl.fcntl(read_fd, fcntl.F_SETOWN, pid)
            fcntl.fcntl(read_fd, fcntl.F_SETSIG, signal.SIGKILL)
            fcntl.fcntl(read_fd, fcntl.F_SETFL, os.O_ASYNC)


def command() -> list[str]:
    """Return the command that starts the compaction process.

    The command passes on this process's `sys.path`, because `-m` would put the working directory first.
    """
    code = f"import sys; sys.path[:] = {sys.path!r}; from {__name__} import main; main()"
    # The last argument only labels the process in the system's process list.
    return [
        sys.executable,
        "-c",
        code,
        "kbroker compaction",
    ]


def main() -> NoReturn:
    """Run the process: read each task, and write its outcomes."""
    os.nice(NICENESS)
    # Disable the garbage collector. Compaction creates no reference cycles, so it would scan millions of keys for
    # nothing.
    gc.disable()
    lines: SimpleQueue[bytes] = SimpleQueue()
    threading.Thread(target=_read_until_closed, args=[lines], daemon=True).start()
    initial_bytes = _peak_memory_bytes()
    while True:
        try:
            finished = _run(msgspec.json.decode(lines.get(), type=Task), lines)
        except Uncleanable as error:
            _write_response(Failed(str(error), 0, True))
        except OSError as error:
            _write_response(Failed(error.strerror or str(error), error.errno or 0, False))
        else:
            _write_response(Completed(finished, _peak_memory_bytes() - initial_bytes))


def _run(task: Task, lines: SimpleQueue[bytes]) -> Finished:
    pacer = Pacer(task.per_second, time.monotonic, time.sleep)
    outcomes = clean(RealDisk(ownership=kept_by_root(task.job.folder)), task.job, pacer.count_bytes)
    while not isinstance(outcome := next(outcomes), Finished):
        _write_response(outcome)
        if isinstance(outcome, Written):
            lines.get()
    return outcome


def _peak_memory_bytes() -> int:
    """Return the largest resident size that this process has had."""
    # On Linux, `ru_maxrss` starts at the broker's size, so it would hide any growth below that size.
    with suppress(OSError, IndexError):
        return int(RealDisk().read("/proc/self/status").split(b"VmHWM:")[1].split()[0]) * 1024
    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * (1 if sys.platform == "darwin" else 1024)


def _write_response(response: _Response) -> None:
    try:
        sys.stdout.buffer.write(msgspec.json.encode(response) + b"\n")
        sys.stdout.buffer.flush()
    except BrokenPipeError:
        # Exit, because the broker is gone. `_read_until_closed` has not noticed that yet.
        os._exit(0)


def _read_until_closed(lines: SimpleQueue[bytes]) -> NoReturn:
    # A blocked read of `sys.stdin` would hold a lock that Python needs when an error ends the main thread.
    line = bytearray()
    while part := os.read(0, 1 << 16):
        line += part
        if line.endswith(b"\n"):  # the broker sends the next line only after a response
            lines.put(bytes(line))
            line.clear()
    # Exit at once, even if the main thread is in the middle of a write. The broker's next startup removes the
    # unfinished files.
    os._exit(0)
