"""The test process's proxies for what runs in the broker process: `RemoteBroker` and `RemoteClient`."""

from __future__ import annotations

import posix
from collections.abc import Iterable, Mapping
from contextlib import suppress
from functools import cache
from itertools import count
from typing import TYPE_CHECKING, Any

from kbroker.errors import DiskFailed
from kbroker.testing.messages import CLIENT, Page, Target, pack_records, unpack_records
from kbroker.testing.process import BrokerProcess, Gone, can_start, own_process

if TYPE_CHECKING:
    from kbroker.testing.client_thread import ClientThread

_starts = count(1)


def _perform(process: BrokerProcess, name: str, method: str, *arguments: Any) -> Any:
    """Run an operation in the broker process. Records travel as bytes, and those to append are the last argument."""
    if method == "append":
        rows, blob = pack_records(arguments[-1])
        return process.ask(method, name, *arguments[:-1], rows, blob=blob)
    if method != "records":
        return process.ask(method, name, *arguments)
    pages: list[Page] = []
    process.ask(
        method,
        name,
        *arguments,
        part=lambda page, blob: pages.append((page[0], unpack_records(page[1], blob))),
    )
    return pages


class RemoteBroker:
    """A proxy for a `BrokerThread`. `name` identifies the broker in the broker process."""

    def __init__(
        self, process: BrokerProcess, name: str, config: Mapping[str, str], given: Iterable[str], folder: str
    ) -> None:
        """Start the broker. `folder` is a temporary directory that the broker process removes at exit, or "" for none."""
        self._process = process
        self._name = name
        start = f"{posix.getpid()}-{next(_starts)}"
        try:
            process.ask("start", name, start, dict(config), list(given), folder)
        except Gone:
            raise
        # A signal handler may have interrupted the wait, so cancel the startup to avoid leaking a broker.
        except BaseException:
            process.tell("cancel_start", name, start)
            raise

    @property
    def serves(self) -> bool:
        """Whether the broker is running. False if the broker process has exited or a forked child killed the broker."""
        try:
            self.address()
        except (RuntimeError, DiskFailed):
            return False
        return True

    def end(self, *, killed: bool) -> None:
        """Stop the broker, or end it as if its process were killed. Idempotent."""
        try:
            self._process.ask("end", self._name, killed)
        except Gone:
            return

    def address(self) -> tuple[str, int]:
        """Return the `host:port` address for clients, and the port as a number."""
        at, port = self._process.ask("address", self._name)
        return at, port

    def perform(self, method: str, *arguments: Any) -> Any:
        """Run an operation, as `BrokerThread.perform` does."""
        return _perform(self._process, self._name, method, *arguments)


class RemoteClient:
    """A proxy for the `ClientThread`, through which a `Cluster` or an `ExternalBroker` reaches its brokers."""

    def __init__(self) -> None:
        self._process: BrokerProcess | None = None
        self._target: Target | None = None  # that of the last operation, until its connections are closed

    def perform(self, target: Target, method: str, *arguments: Any) -> Any:
        """Run an operation. If the target differs from the last one, close the connections to the last one first."""
        if target != self._target:
            self.close()
        self._target = target
        if not can_start():
            return _thread_of(posix.getpid()).perform(method, target, *arguments)
        if self._process is None or self._process.ended:
            self._process = own_process(preloads_broker=False)
        try:
            return _perform(self._process, CLIENT, method, target, *arguments)
        except Gone:
            raise ConnectionError("The broker process, which has the connections, was killed.") from None

    def close(self) -> None:
        """Close the connections. The next operation opens new ones."""
        target, self._target = self._target, None
        if target is not None and self._process is not None:
            with suppress(Gone):
                self._process.ask("close", CLIENT, target)
        elif target is not None and not can_start():
            _thread_of(posix.getpid()).perform("close", target)


@cache
def _thread_of(pid: int) -> ClientThread:
    """Return the thread for a process that cannot start a broker process. A forked child needs its own thread."""
    from kbroker.testing.client_thread import ClientThread

    return ClientThread()
