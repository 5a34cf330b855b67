"""Runs a round of compaction in a separate, low-priority process, so that it does not take the GIL from the event loop.

The broker sends the job to the process's stdin as one line of JSON, and reads each outcome from its stdout as another
line. After a `Written` outcome, the process waits for a byte on stdin. The broker keeps stdin open during the round, so
the process exits when the broker does, whatever the reason.

Before the process notices the closed stdin, it could still create a file in a folder that a restarted broker has
already opened. On Linux, the kernel therefore kills the process as the broker exits.
"""

from __future__ import annotations

import fcntl
import gc
import os
import signal
import subprocess
import sys
import threading
import time
from contextlib import ExitStack, suppress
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


class Task(msgspec.Struct, frozen=True):
    """The input of the compaction process."""

    job: Job
    per_second: float  # rate limit in bytes per second


class Failed(msgspec.Struct, frozen=True, tag="failed"):
    """The error that ended the round."""

    why: str
    errno: int  # 0 if the error did not come from the operating system
    uncleanable: bool


_RESPONSE_DECODER = msgspec.json.Decoder(Written | Cleaned | Finished | Failed)


class ProcessRound:
    """The broker's handle on a round of compaction that runs in another process."""

    def __init__(self, job: Job, per_second: float) -> None:
        self._task = msgspec.json.encode(Task(job, per_second)) + b"\n"
        self._process: subprocess.Popen[bytes] | None = None
        self._open_until_reaped = ExitStack()
        self._stopped = False
        self._is_paused = False

    def next(self) -> Outcome:
        if self._stopped:
            raise Stopped
        process = self._process
        if process is None:
            process = self._process = self._start()
        assert process.stdout is not None
        if self._is_paused and process.stdin is not None:
            # Let the paused process continue. Ignore a broken pipe, because the read below detects that the process has
            # exited.
            with suppress(BrokenPipeError):
                os.write(process.stdin.fileno(), b"\n")
        line = process.stdout.readline()
        if not line:
            status = self._reap(process)
            if self._stopped:
                raise Stopped
            raise OSError(f"the compaction process exited with status {status}")
        response = _RESPONSE_DECODER.decode(line)
        self._is_paused = isinstance(response, Written)
        if isinstance(response, Written | Cleaned):
            return response
        self._reap(process)
        if isinstance(response, Finished):
            return response
        if response.uncleanable:
            raise Uncleanable(response.why)
        raise OSError(response.errno, response.why)

    def stop(self) -> None:
        self._stopped = True
        process = self._process
        if process is not None:
            process.kill()

    def close(self) -> None:
        self.stop()
        if self._process is not None:
            self._reap(self._process)

    def _start(self) -> subprocess.Popen[bytes]:
        theirs, ours = os.pipe()
        self._open_until_reaped.callback(os.close, ours)
        try:
            process = subprocess.Popen(
                command(),
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                pass_fds=[theirs],
                start_new_session=True,  # so that Ctrl-C reaches only the broker
            )
            _kill_when_closed(theirs, process.pid)
        except OSError:
            self._open_until_reaped.close()
            raise
        finally:
            os.close(theirs)
        assert process.stdin is not None
        try:
            process.stdin.write(self._task)
            process.stdin.flush()
        except BrokenPipeError:
            pass  # the process has exited, which `next` detects when it reads stdout
        if self._stopped:
            process.kill()
        return process

    def _reap(self, process: subprocess.Popen[bytes]) -> int:
        assert process.stdin is not None
        assert process.stdout is not None
        process.stdout.close()
        try:
            process.stdin.close()
        except BrokenPipeError:
            pass
        with self._open_until_reaped:
            return process.wait()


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


def main() -> None:
    """Run the process: read the task, write the outcomes."""
    os.nice(NICENESS)
    # Disable the garbage collector. Compaction creates no reference cycles, so it would scan millions of keys for
    # nothing.
    gc.disable()
    task = msgspec.json.decode(_read_line(), type=Task)
    go_on = threading.Semaphore(0)
    threading.Thread(target=_end_with_the_broker, args=[go_on], daemon=True).start()
    pacer = Pacer(task.per_second, time.monotonic, time.sleep)
    try:
        disk = RealDisk(ownership=kept_by_root(task.job.folder))
        for outcome in clean(disk, task.job, pacer.count_bytes):
            _write_response(outcome)
            if isinstance(outcome, Written):
                go_on.acquire()
    except Uncleanable as error:
        _write_response(Failed(str(error), 0, True))
    except OSError as error:
        _write_response(Failed(error.strerror or str(error), error.errno or 0, False))


def _read_line() -> bytes:
    """Read a line from stdin without buffering.

    A thread that is blocked in a buffered read holds the buffer's lock, which would prevent the process from exiting.
    """
    line = bytearray()
    while not line.endswith(b"\n"):
        part = os.read(0, 1 << 16)
        if not part:
            sys.exit("the broker is gone")
        line += part
    return bytes(line)


def _write_response(response: Outcome | Failed) -> None:
    try:
        sys.stdout.buffer.write(msgspec.json.encode(response) + b"\n")
        sys.stdout.buffer.flush()
    except BrokenPipeError:
        # Exit, because the broker is gone. `_end_with_the_broker` has not noticed that yet.
        os._exit(0)


def _end_with_the_broker(go_on: threading.Semaphore) -> NoReturn:
    while os.read(0, 1):
        go_on.release()
    # Exit at once, even if the main thread is in the middle of a write. The broker's next startup removes the
    # unfinished files.
    os._exit(0)
