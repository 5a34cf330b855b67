"""`BrokerProcess`: the test's side of the process of brokers. It starts with the first broker and ends with this process.

Tests freeze the time, block sockets, fake files and make threads green. So this module uses nothing that they replace:
system calls are those of `posix` and `_socket`, and there is no clock and no thread. Python warns of a fork in a process
with a second thread.
"""

from __future__ import annotations

import _socket
import _thread
import atexit
import errno
import logging
import posix
import signal
import sys
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import kbroker
from kbroker.errors import StartError
from kbroker.testing.folders import absolute, remove_made_folders, said_by_system
from kbroker.testing.messages import (
    CALL_SECONDS_MAX,
    END_OF_ALL,
    FAILED,
    LINES,
    OTHER,
    OWNER,
    PART,
    READY,
    Line,
    receive,
    send,
    unpack_error,
)

# Beyond the time that the other end takes at most.
ANSWER_SECONDS_MAX = CALL_SECONDS_MAX + 5
TIMED_OUT = ("timed out",)  # of a socket; the handler of a signal may raise a TimeoutError of its own
# The end of this process waits so long for the other's.
GOODBYE_SECONDS_MAX = 5.0

_SIGNALS = signal.valid_signals() - {signal.SIGKILL, signal.SIGSTOP}
_PYTHON = sys.executable


def _paths() -> list[str]:
    """Return the folders from which this process imports kbroker and its dependencies."""
    home = kbroker.__path__[0].rpartition("/")[0]
    paths = [path for path in [home, *sys.path] if path and isinstance(path, str)]
    with suppress(OSError):
        return [absolute(path) for path in paths]
    # the working directory is gone, and what was in it
    return [path for path in paths if path.startswith("/")]


# The standard library stays before the rest: a folder of tests may hold a `queue.py`.
_CODE = f"import sys; sys.path += {_paths()!r}; from kbroker.testing.host import main; main()"


class Gone(RuntimeError):
    """The process has ended, and its brokers with it."""


def can_start() -> bool:
    """Tell whether there is a Python to start. A program that was packed into one file has none."""
    return bool(_PYTHON) and not getattr(sys, "frozen", False)


class BrokerProcess:
    """A process of brokers. Any thread and any forked child may use it: each request has a connection to itself."""

    def __init__(self) -> None:
        """Start the process."""
        self.owner = posix.getpid()
        self.ended = False
        self._idle: dict[int, list[_socket.socket]] = {}  # connections, by the process that opened them
        self._control, self.pid = _start()

    def ask(
        self,
        what: str,
        *arguments: Any,
        blob: bytes = b"",
        part: Callable[[Any, memoryview], None] | None = None,
    ) -> Any:
        """Send a request, with `blob` beside it, and return the last part of its answer. `part` is called with each part.

        Raises what the request raised in the process, and Gone when the process has ended.
        """
        if self.ended:
            raise self._gone()
        idle = self._idle.setdefault(posix.getpid(), [])
        last = None
        try:
            try:
                connection = idle.pop()
            except IndexError:  # other threads may have taken all of them
                connection = self._connect()
            try:
                send(connection, [what, *arguments], blob)
                while True:
                    message = receive(connection)
                    if message is None:
                        raise ConnectionResetError
                    (kind, value, lines), received = message
                    if kind != PART:
                        break
                    last = value
                    if part is not None:
                        part(value, received)
            except BaseException as error:
                if _is_lost(error):
                    connection.detach()
                connection.close()  # what comes next on it would be the answer to this
                raise
        except OSError as error:
            if _is_lost(error):
                self._forget()
            elif isinstance(error, ConnectionError):
                self.ended = True
                self.close()
            if self.ended:  # another thread may have seen that first
                raise self._gone() from None
            if error.args == TIMED_OUT:
                raise TimeoutError(f"the broker did not answer within {ANSWER_SECONDS_MAX:.0f} s") from None
            raise
        idle.append(connection)
        _log(lines)
        if kind == FAILED:
            raise unpack_error(value)
        return last

    def _forget(self) -> None:
        """Drop sockets that the test has closed. Their descriptors may belong to other files by now, and stay open."""
        self.ended = True
        self._control.detach()
        for connections in self._idle.values():
            while connections:
                connections.pop().detach()

    def _gone(self) -> Gone:
        return Gone(
            f"the broker is gone: its process {self.pid} was killed, by somebody or for lack of memory; "
            "start or restart brings it back, with its data"
        )

    def tell(self, what: str, *arguments: Any) -> None:
        """Send a request without waiting for its answer."""
        with suppress(ConnectionError):  # it has ended
            connection = self._connect()
            try:
                send(connection, [what, *arguments])
            finally:
                connection.close()

    def _connect(self) -> _socket.socket:
        ours, theirs = _socket.socketpair()
        theirs.settimeout(None)  # whatever the default is here
        ours.settimeout(ANSWER_SECONDS_MAX)
        try:
            who = OWNER if posix.getpid() == self.owner else OTHER
            passed = theirs.fileno().to_bytes(4, sys.byteorder)
            self._control.sendmsg(
                [who],
                [(_socket.SOL_SOCKET, _socket.SCM_RIGHTS, passed)],
                getattr(_socket, "MSG_NOSIGNAL", 0),
            )
            if receive(ours) is None:  # macOS loses what is closed before it has arrived
                raise ConnectionResetError
        except BaseException:
            ours.close()
            raise
        finally:
            theirs.close()
        return ours

    def close(self) -> None:
        """End the process, if this one has started it, and close all connections to it."""
        if self.owner == posix.getpid() and not self.ended:
            self.ended = True
            try:
                connection = self._connect()
                connection.settimeout(GOODBYE_SECONDS_MAX)
                send(connection, [END_OF_ALL, ""])
                receive(connection)
                connection.close()
            except OSError:
                pass  # the process has ended, or takes long to end and needs nothing more of this one
        for connections in self._idle.values():
            while connections:
                connections.pop().close()
        self._control.close()


def _is_lost(error: BaseException) -> bool:
    """Tell whether the test has closed the socket's descriptor. It may belong to another file by now."""
    return isinstance(error, OSError) and error.errno in (errno.EBADF, errno.ENOTSOCK)


def _start() -> tuple[_socket.socket, int]:
    """Start the process and wait until it serves. Returns the control socket, which takes connections, and the pid."""
    ours, theirs = _socket.socketpair()
    try:
        theirs.settimeout(None)
        ours.settimeout(CALL_SECONDS_MAX)
        launcher = _spawn(_above_standard(theirs.detach()))
        try:
            posix.waitpid(launcher, 0)
        except ChildProcessError:
            pass  # another thread waits for all children
        return ours, _greeting(ours)
    except BaseException:
        ours.close()
        raise


def _spawn(fd: int) -> int:
    # No `site`: it costs as much as Python itself, and runs hooks of coverage and others.
    options = ["-I", "-S"]
    if sys.dont_write_bytecode:
        options.append("-B")
    if sys.pycache_prefix:
        options += ["-X", f"pycache_prefix={sys.pycache_prefix}"]
    try:
        return posix.posix_spawn(
            _PYTHON,
            [_PYTHON, *options, "-c", _CODE, str(posix.getpid()), "brokers of that process"],
            posix.environ,  # as it was when Python started
            file_actions=[
                (posix.POSIX_SPAWN_OPEN, 1, "/dev/null", posix.O_WRONLY, 0),
                (posix.POSIX_SPAWN_DUP2, fd, 0),
                (posix.POSIX_SPAWN_DUP2, fd, 2),
            ],
            setsigmask=(),
            setsigdef=_SIGNALS,
        )
    except OSError as error:
        raise StartError(f"the process for brokers cannot be started: {_PYTHON}: {error.strerror}") from None
    finally:
        posix.close(fd)


def _above_standard(fd: int) -> int:
    """Move a descriptor above those of stdin, stdout and stderr, which the new process gets anew."""
    low = []
    while fd < 3:
        low.append(fd)
        fd = posix.dup(fd)
    for each in low:
        posix.close(each)
    return fd


def _greeting(control: _socket.socket) -> int:
    said = b""
    while not said.endswith(b"\n") or READY not in said:
        try:
            more = control.recv(4096)
        except TimeoutError:
            raise TimeoutError(f"the broker did not start within {CALL_SECONDS_MAX:.0f} s") from None
        if not more:
            why = said.decode(errors="replace").strip().rpartition("\n")[2]
            raise StartError(f"the process for brokers does not start: {why or 'it was killed'}")
        said += more
    return int(said.rpartition(READY)[2])


def _log(lines: list[Line]) -> None:
    """Log the brokers' lines through `logging`, each with the time when it was written."""
    for name, level, created, text in lines:
        logger = logging.getLogger(name)
        if logger.isEnabledFor(level):
            record = logging.LogRecord.__new__(logging.LogRecord)  # whose __init__ asks for the time
            record.__dict__ |= _A_LINE.__dict__
            record.name, record.levelno, record.levelname = name, level, logging.getLevelName(level)
            record.msg, record.created, record.msecs = text, created, created % 1 * 1000
            logger.handle(record)


_A_LINE = logging.LogRecord("kbroker", logging.INFO, "kbroker", 0, "", (), None)


# -- the broker process of this process


class _Slot:
    """The broker process of one process: forked children have slots of their own."""

    def __init__(self) -> None:
        self.lock = _thread.RLock()
        self.process: BrokerProcess | None = None


_slots: dict[
    int, _Slot
] = {}  # by pid: a forked child uses its parent's brokers, and starts others in a process of its own


def own_process() -> BrokerProcess:
    """Return the process for brokers that this process starts. The first call starts it, and the first after its end."""
    slot = _slots.setdefault(posix.getpid(), _Slot())
    with slot.lock:
        if slot.process is None or slot.process.ended:
            slot.process = BrokerProcess()
        return slot.process


def hand_over_lines() -> None:
    """Log what the brokers have written by now."""
    slot = _slots.get(posix.getpid())
    if slot is not None and slot.process is not None and not slot.process.ended:
        try:
            slot.process.ask(LINES, "")
        except (Gone, OSError) as error:
            if isinstance(error, OSError) and not said_by_system(error):
                raise


@atexit.register
def _close_all() -> None:
    for slot in _slots.values():
        if slot.process is not None:
            slot.process.close()
    remove_made_folders()
