"""The broker process, which runs all brokers and registries of one test process, and the clients of its clusters.

`main` is the entry point, and `kbroker.testing.process` is the client. The broker process is isolated from the test: it
is not a child of the test process, and has its own session, working directory and environment. When the test process
exits or is killed, the broker process removes the brokers' temporary folders and exits too.
"""

from __future__ import annotations

import _socket
import gc
import logging
import os
import posix
import resource
import select
import signal
import sys
import threading
import time
import traceback
from collections import deque
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import TYPE_CHECKING, Any, NoReturn

from kbroker.testing.folders import remove_folder
from kbroker.testing.messages import (
    CLIENT,
    DONE,
    END_OF_ALL,
    FAILED,
    FAULTS,
    LINES,
    OWNER,
    PART,
    READY,
    REGISTRY,
    Line,
    pack_error,
    pack_records,
    receive,
    send,
    unpack_records,
)
from kbroker.testing.text import NOT_RUNNING

if TYPE_CHECKING:
    from kbroker.testing.broker_thread import BrokerThread
    from kbroker.testing.client_thread import ClientThread
    from kbroker.testing.faults.script import Script
    from kbroker.testing.registry_thread import RegistryThread

# The Unix socket over which the test process passes new connections.
CONTROL_FD = 0
# The number of log lines buffered until the test process's next request. Beyond this limit, the oldest are dropped.
LINES_MAX = 1000
# The interval for checking whether the test process is alive, on systems without pidfd.
LOOK_SECONDS = 0.2
# Resource limits that a test may have lowered. The broker process raises each soft limit to its hard limit.
LIMITS = ("NOFILE", "FSIZE", "AS", "DATA", "CPU")


def main() -> None:
    """Serve the test process that started this process, until the test process exits."""
    gc.disable()  # imported objects are never freed, so collecting would only slow down startup
    owner = Owner(posix.getppid(), int(sys.argv[1]))
    if posix.fork():
        # Detach by forking, so that a test that waits for any child process does not wait for this one.
        posix._exit(0)
    _own_surroundings(keep=owner.fd)
    try:
        if sys.argv[2].startswith("brokers"):
            import kbroker.testing.broker_thread
        else:
            import kbroker.testing.client_thread  # noqa: F401

        host = Host()
    except BaseException:  # noqa: BLE001 - the test process reads the traceback and raises an error
        os.write(CONTROL_FD, traceback.format_exc().encode())
        posix._exit(1)
    signal.signal(signal.SIGTERM, signal.SIG_IGN)  # exit only when the test process has exited
    threading.Thread(target=_end_with, args=(owner, host), daemon=True).start()
    host.serve()


def _own_surroundings(*, keep: int) -> None:
    os.setsid()  # Ctrl-C must reach only the test process
    os.chdir("/")
    os.umask(os.umask(0) & 0o077)
    for fd in _descriptors():
        if fd > 2 and fd != keep:
            with suppress(OSError):  # the descriptor that listed /dev/fd is already closed
                os.close(fd)
    for name in LIMITS:
        kind = getattr(resource, f"RLIMIT_{name}")
        _, hard = resource.getrlimit(kind)
        try:
            resource.setrlimit(kind, (hard, hard))
        except (ValueError, OSError):
            continue  # macOS rejects values above kern.maxfilesperproc, so keep the soft limit


def _descriptors() -> Iterable[int]:
    """Return the open file descriptors. Without /dev/fd, return at most the first 65,536, because the limit can be huge."""
    try:
        return [int(name) for name in os.listdir("/dev/fd")]
    except OSError:
        return range(min(os.sysconf("SC_OPEN_MAX"), 65_536))


def _end_with(owner: Owner, host: Host) -> None:
    owner.wait()
    host.end()


class Owner:
    """The test process. The broker process waits for it to exit, and then exits too."""

    def __init__(self, parent: int, pid: int) -> None:
        self.fd = -1
        self._pid = pid
        if sys.platform == "linux":
            try:
                self.fd = os.pidfd_open(pid)
            except (AttributeError, OSError):
                pass  # a kernel before 5.3, or a Python that was built for one
        if parent != pid or posix.getppid() != pid:
            posix._exit(0)  # the test process has already exited

    def wait(self) -> None:
        """Wait for the test process to exit. EOF on its sockets is not enough, because forked children keep them open."""
        if self.fd >= 0:
            poll = select.poll()
            poll.register(self.fd, select.POLLIN)
            poll.poll()
            return
        while True:
            try:
                os.kill(self._pid, 0)
            except ProcessLookupError:
                return
            except PermissionError:
                pass  # the process is alive, but has changed its user
            time.sleep(LOOK_SECONDS)


class Host:
    """The server in the broker process. It owns the brokers and registries, by the names that the test process chose."""

    def __init__(self) -> None:
        self._control = _socket.socket(fileno=CONTROL_FD)
        self._brokers: dict[str, HostedBroker] = {}
        self._registries: dict[str, RegistryThread] = {}
        self._clients: ClientThread | None = None
        self._starting_clients = threading.Lock()
        self._lines = Lines()
        self._ending = threading.Lock()

    def serve(self) -> None:
        """Accept connections until the test process closes the control socket."""
        self._control.sendall(READY + str(posix.getpid()).encode() + b"\n")
        null = os.open(os.devnull, os.O_RDWR)
        os.dup2(null, 2)
        os.close(null)
        gc.freeze()
        gc.enable()
        room = _socket.CMSG_SPACE(4)
        while True:
            who, ancillary, _, _ = self._control.recvmsg(1, room)
            if not who:
                self.end()
            for _, _, passed in ancillary:
                connection = _socket.socket(fileno=int.from_bytes(passed[:4], sys.byteorder))
                threading.Thread(target=self._respond, args=(connection, who == OWNER), daemon=True).start()

    def _respond(self, connection: _socket.socket, owned: bool) -> None:
        """Serve one connection's requests in order.

        If `owned`, the connection is from the test process and not from a forked child, and responses include the log
        lines.
        """
        try:
            send(connection, None)
            while (message := receive(connection)) is not None:
                (what, name, *arguments), given = message
                try:
                    for value, blob in self._handle(what, name, arguments, given):
                        send(connection, [PART, value, []], blob)
                    response: list[Any] = [DONE, None]
                except BaseException as error:  # noqa: BLE001 - error boundary: the caller raises it again
                    response = [FAILED, pack_error(error)]
                send(connection, [*response, self._lines.take() if owned else []])
        except OSError:
            pass  # the client has closed the connection
        finally:
            connection.close()

    def _handle(
        self, what: str, name: str, arguments: list[Any], given: memoryview
    ) -> Iterator[tuple[Any, bytes]]:
        """Execute a request, and yield the parts of its response as (JSON value, bytes) pairs."""
        if what == LINES:
            for each in list(self._brokers.values()):
                each.finish_turn()
            return
        if what == END_OF_ALL:
            self.end()
        if what == REGISTRY:
            from kbroker.testing.registry_thread import RegistryThread

            method, *rest = arguments
            yield getattr(self._registries.setdefault(name, RegistryThread()), method)(*rest), b""
            return
        if name == CLIENT:
            yield from _operate(self._client_thread(), what, arguments, given)
            return
        broker = self._brokers.setdefault(name, HostedBroker())
        if what in ACTS:
            getattr(broker, what)(*arguments)
        elif what == FAULTS:
            yield None, broker.perform(*arguments)
        else:
            yield from _operate(broker.running(), what, arguments, given)

    def _client_thread(self) -> ClientThread:
        from kbroker.testing.client_thread import ClientThread

        with self._starting_clients:
            self._clients = self._clients or ClientThread()
            return self._clients

    def end(self) -> NoReturn:
        """Remove the brokers' temporary folders, and exit without a clean shutdown of the brokers."""
        with self._ending:  # never released, because the process exits
            for broker in list(self._brokers.values()):
                broker.abandon()
            posix._exit(0)


# The commands that are methods of `HostedBroker`. Other commands for a broker are operations.
ACTS = frozenset({"start", "cancel_start", "end", "make_script", "drop_script"})


def _operate(
    runner: BrokerThread | ClientThread, method: str, arguments: list[Any], given: memoryview
) -> Iterator[tuple[Any, bytes]]:
    """Run an operation, and yield the parts of its response. Records travel as bytes."""
    if method == "append":
        arguments[-1] = unpack_records(arguments[-1], given)
    result = runner.perform(method, *arguments)
    if method != "records":
        yield result, b""
        return
    for partition, page in result:
        rows, blob = pack_records(page)
        yield [partition, rows], blob


class HostedBroker:
    """The state of one `Broker` in the broker process, which is kept across restarts."""

    def __init__(self) -> None:
        self._lock = threading.Lock()  # held while the broker starts or stops
        self._running: BrokerThread | None = None
        self._script: Script | None = None  # the faults of a `FaultyBroker`, kept across restarts
        self._start = ""  # the id of the latest start request, for `cancel_start`
        self._cancelled: set[str] = set()
        # Temporary data directories to remove when this process exits. Old ones are kept in the set, because a
        # cancelled startup may still write to a directory after the test process has removed it.
        self._folders: set[str] = set()

    def running(self) -> BrokerThread:
        """Return the running broker. Raises RuntimeError if it is not running."""
        if self._running is None:
            raise RuntimeError(NOT_RUNNING)
        return self._running

    def finish_turn(self) -> None:
        """Wait for the broker's current event loop iteration, so that all requests answered so far have been logged."""
        running = self._running
        if running is not None:
            running.finish_turn()

    def start(self, start: str, config: dict[str, str], given: list[str], folder: str) -> None:
        """Start the broker, and kill its previous instance first if there is one.

        `start` is the request's id for `cancel_start`. `folder` is a temporary directory to remove at exit, or "".
        """
        from kbroker.testing.broker_thread import BrokerThread

        with self._lock:
            if start in self._cancelled:
                return
            # Ignore the previous instance's error here, because every call since the failure has already raised it.
            with suppress(Exception):
                self._end(killed=True)
            if folder:
                self._folders.add(folder)
            self._running = BrokerThread(config, given, self._script)
            self._start = start

    def cancel_start(self, start: str) -> None:
        """Prevent the start request with this id, or kill the broker that it started. Later starts are not affected."""
        self._cancelled.add(start)
        with self._lock:
            if self._start == start:
                self._end(killed=True)

    def end(self, killed: bool) -> None:
        """Stop the broker, or end it as if its process were killed. Idempotent."""
        with self._lock:
            self._end(killed=killed)

    def _end(self, *, killed: bool) -> None:
        running, self._running = self._running, None
        if running is not None:
            running.end(killed=killed)

    def make_script(self) -> None:
        """Create an empty fault script, which the broker uses from its next startup."""
        from kbroker.testing.faults.script import Script

        self._script = Script()

    def drop_script(self) -> None:
        """Discard the fault script and its recorded requests, to free their memory."""
        self._script = None

    def perform(self, command: str, arguments: list[Any]) -> bytes:
        """Carry out a command of a `FaultyBroker`."""
        from kbroker.testing.faults.commands import perform

        if self._script is None:
            raise RuntimeError(NOT_RUNNING)
        return perform(self._script, lambda work: self.running().call(work), command, arguments)

    def abandon(self) -> None:
        """Remove the broker's temporary folders, because the broker process is exiting."""
        with suppress(Exception):  # the test process is exiting, so nobody could see the error
            # Kill the broker first, because a running broker would keep creating files in the folders.
            if self._folders:
                self.end(killed=True)
        for folder in self._folders:
            remove_folder(folder)


class Lines(logging.Handler):
    """A log handler that buffers the log lines of all brokers until the test process sends its next request."""

    def __init__(self) -> None:
        super().__init__()
        self._kept: deque[Line] = deque(maxlen=LINES_MAX)
        logger = logging.getLogger("kbroker")
        logger.propagate = False
        logger.setLevel(logging.INFO)
        logger.addHandler(self)
        self.setFormatter(logging.Formatter())

    def emit(self, record: logging.LogRecord) -> None:
        """Keep a line, with its traceback."""
        self._kept.append((record.name, record.levelno, record.created, self.format(record)))

    def take(self) -> list[Line]:
        """Return the lines since the last call."""
        self.acquire()
        try:
            taken = list(self._kept)
            self._kept.clear()
        finally:
            self.release()
        return taken
