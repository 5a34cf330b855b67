"""`BrokerProcess`: the client of the broker process, which starts with the first broker and exits with the test process.

Tests may freeze the time, block sockets, fake the file system or switch to green threads. This module therefore makes
its system calls through `posix` and `_socket`, and uses no clock. It also starts no thread, because Python warns when a
process with several threads forks.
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

# The socket timeout. It is longer than the broker process's own timeout, so that the more specific error arrives first.
RESPONSE_SECONDS_MAX = CALL_SECONDS_MAX + 5
# The `args` of a socket timeout, which distinguish it from a TimeoutError that a signal handler raises.
TIMED_OUT = ("timed out",)
# At exit, the test process waits this long for the broker process to exit.
GOODBYE_SECONDS_MAX = 5.0

_SIGNALS = signal.valid_signals() - {signal.SIGKILL, signal.SIGSTOP}
_PYTHON = sys.executable


def _paths() -> list[str]:
    """Return the folders from which this process imports kbroker and its dependencies."""
    home = kbroker.__path__[0].rpartition("/")[0]
    paths = [path for path in [home, *sys.path] if path and isinstance(path, str)]
    with suppress(OSError):
        return [absolute(path) for path in paths]
    # The working directory has been deleted, so the relative paths no longer exist.
    return [path for path in paths if path.startswith("/")]


# Append the paths after the standard library, because a test folder may contain a module such as `queue.py`.
_CODE = f"import sys; sys.path += {_paths()!r}; from kbroker.testing.host import main; main()"


class Gone(RuntimeError):
    """The broker process has exited, and its brokers with it."""


def can_start() -> bool:
    """Return whether there is a Python interpreter for the broker process. A frozen executable has none."""
    return bool(_PYTHON) and not getattr(sys, "frozen", False)


class BrokerProcess:
    """A handle for a broker process.

    Threads and forked children can share the handle, because concurrent requests use separate connections.
    """

    def __init__(self, *, preloads_broker: bool = True) -> None:
        """Start the process. Without `preloads_broker`, it imports the broker's modules only if a broker is started."""
        self.owner = posix.getpid()
        self.ended = False
        # Idle connections, by the pid of the process that opened them.
        self._idle: dict[int, list[_socket.socket]] = {}
        self._control, self.pid = _start(preloads_broker)

    def ask(
        self,
        what: str,
        *arguments: Any,
        blob: bytes = b"",
        part: Callable[[Any, memoryview], None] | None = None,
    ) -> Any:
        """Send a request with the binary payload `blob`, and return the value of the last part of its response.

        The callback `part` receives each part. Raises the error that the request raised in the broker process, or Gone
        if that process has exited.
        """
        if self.ended:
            raise self._gone()
        idle = self._idle.setdefault(posix.getpid(), [])
        last = None
        try:
            try:
                connection = idle.pop()
            except IndexError:  # there is no idle connection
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
                connection.close()  # the next request would otherwise read this request's response
                raise
        except OSError as error:
            if _is_lost(error):
                self._forget()
            elif isinstance(error, ConnectionError):
                self.ended = True
                self.close()
            if self.ended:  # another thread may also have set this flag
                raise self._gone() from None
            if error.args == TIMED_OUT:
                raise TimeoutError(f"the broker did not answer within {RESPONSE_SECONDS_MAX:.0f} s") from None
            raise
        idle.append(connection)
        _log(lines)
        if kind == FAILED:
            raise unpack_error(value)
        return last

    def _forget(self) -> None:
        """Abandon the sockets without closing them, because the test has closed and possibly reused their descriptors."""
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
        """Send a request without waiting for its response."""
        with suppress(ConnectionError):  # the broker process has exited
            connection = self._connect()
            try:
                send(connection, [what, *arguments])
            finally:
                connection.close()

    def _connect(self) -> _socket.socket:
        ours, theirs = _socket.socketpair()
        theirs.settimeout(None)  # regardless of the test's `socket.setdefaulttimeout`
        ours.settimeout(RESPONSE_SECONDS_MAX)
        try:
            who = OWNER if posix.getpid() == self.owner else OTHER
            passed = theirs.fileno().to_bytes(4, sys.byteorder)
            self._control.sendmsg(
                [who],
                [(_socket.SOL_SOCKET, _socket.SCM_RIGHTS, passed)],
                getattr(_socket, "MSG_NOSIGNAL", 0),
            )
            # Wait for the acknowledgement, because macOS loses a passed descriptor that is closed before it arrives.
            if receive(ours) is None:
                raise ConnectionResetError
        except BaseException:
            ours.close()
            raise
        finally:
            theirs.close()
        return ours

    def close(self) -> None:
        """Close all connections to the broker process. If this process started the broker process, make it exit too."""
        if self.owner == posix.getpid() and not self.ended:
            self.ended = True
            try:
                connection = self._connect()
                connection.settimeout(GOODBYE_SECONDS_MAX)
                send(connection, [END_OF_ALL, ""])
                receive(connection)
                connection.close()
            except OSError:
                pass  # the broker process has exited, or will finish exiting by itself
        for connections in self._idle.values():
            while connections:
                connections.pop().close()
        self._control.close()


def _is_lost(error: BaseException) -> bool:
    """Return whether the error shows that the test has closed the socket's descriptor, which may have been reused since."""
    return isinstance(error, OSError) and error.errno in (errno.EBADF, errno.ENOTSOCK)


def _start(preloads_broker: bool) -> tuple[_socket.socket, int]:
    """Start the broker process and wait until it is ready. Return the control socket and the process's pid."""
    ours, theirs = _socket.socketpair()
    try:
        theirs.settimeout(None)
        ours.settimeout(CALL_SECONDS_MAX)
        launcher = _spawn(_above_standard(theirs.detach()), preloads_broker)
        try:
            posix.waitpid(launcher, 0)
        except ChildProcessError:
            pass  # another thread has already reaped the child
        return ours, _greeting(ours)
    except BaseException:
        ours.close()
        raise


def _spawn(fd: int, preloads_broker: bool) -> int:
    # Skip `site`, because it takes as long as the interpreter's own startup, and runs hooks such as coverage's.
    options = ["-I", "-S"]
    if sys.dont_write_bytecode:
        options.append("-B")
    if sys.pycache_prefix:
        options += ["-X", f"pycache_prefix={sys.pycache_prefix}"]
    role = "brokers" if preloads_broker else "clients"
    try:
        return posix.posix_spawn(
            _PYTHON,
            [_PYTHON, *options, "-c", _CODE, str(posix.getpid()), f"{role} of that process"],
            posix.environ,  # the environment at interpreter startup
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
    """Move a descriptor to a number above 2, because spawning replaces descriptors 0 to 2 in the new process."""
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
            record = logging.LogRecord.__new__(logging.LogRecord)  # skip __init__, which reads the clock
            record.__dict__ |= _A_LINE.__dict__
            record.name, record.levelno, record.levelname = name, level, logging.getLevelName(level)
            record.msg, record.created, record.msecs = text, created, created % 1 * 1000
            logger.handle(record)


_A_LINE = logging.LogRecord("kbroker", logging.INFO, "kbroker", 0, "", (), None)


# -- the broker process of this process


class _Slot:
    """The broker process that one test process has started, and the lock for starting it."""

    def __init__(self) -> None:
        self.lock = _thread.RLock()
        self.process: BrokerProcess | None = None


# The `BrokerProcess` that hosts the test brokers, by the pid of its owner and by network namespace. A forked child can use
# its parent's brokers, but gets its own `BrokerProcess` for the brokers that it starts. So does a thread in another
# network namespace, where the same addresses lead elsewhere.
_slots: dict[tuple[int, int], _Slot] = {}


def _slot_key() -> tuple[int, int]:
    path = "/proc/thread-self/ns/net"
    return posix.getpid(), posix.stat(path).st_ino if posix.access(path, posix.F_OK) else 0


def own_process(*, preloads_broker: bool = True) -> BrokerProcess:
    """Return this process's broker process. Start a new one if there is none yet, or if the previous one has exited."""
    slot = _slots.setdefault(_slot_key(), _Slot())
    with slot.lock:
        if slot.process is None or slot.process.ended:
            slot.process = BrokerProcess(preloads_broker=preloads_broker)
        return slot.process


def hand_over_lines() -> None:
    """Fetch the buffered log lines from the broker process, and pass them to `logging`."""
    slot = _slots.get(_slot_key())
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
