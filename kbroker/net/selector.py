"""The `Net` for Linux, which handles the broker's sockets directly inside asyncio's selector.

A ready socket costs one Python call, with no Handle, `call_soon` or Task. After all ready sockets have been handled, the
work that was deferred to the end of the loop iteration (`Turn`) runs, followed by the due `Timers`. Tasks and other
callbacks run as ordinary asyncio on the same loop.
"""

from __future__ import annotations

import asyncio
import select
import selectors
import socket
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, Final, cast

from kbroker.net.connecting import ConnectAttempt, resolve
from kbroker.net.listening import OnReady, accept_all, broke, listen
from kbroker.net.timers import Timers
from kbroker.observe import logs
from kbroker.seams import SYSTEMS_CHOICE, OnConnected, SocketBuffers, Timer
from kbroker.turn import Turn

assert sys.platform == "linux"

logger = logs.get_logger("net")

# The most ready sockets handled per wake-up. The others wait for the next wake-up, so that timers can run in between.
EVENTS_PER_WAKE_MAX: Final = 512
# The most consecutive wake-ups before `select` returns to asyncio unconditionally.
ROUNDS_MAX: Final = 64
# The longest wait, as in asyncio. epoll rejects a timeout of more than 24 days.
WAIT_SECONDS_MAX: Final = 24 * 3600.0
# The epoll events that mean that the peer has closed its side or the connection is broken.
ENDS = select.EPOLLRDHUP | select.EPOLLHUP | select.EPOLLERR
# The mask of a descriptor that is not in epoll's set.
OUT_OF_SET = -1
# Local copies of names that are used on every wake-up, to avoid looking them up in another module each time.
_WRITABLE: Final[int] = select.EPOLLOUT
_monotonic: Final[Callable[[], float]] = time.monotonic


class _Watched:
    """A watched socket: the events that epoll reports, and the callbacks for them."""

    __slots__ = ("ended", "mask", "read", "write")

    def __init__(self, mask: int, read: OnReady | None, write: OnReady | None, ended: OnReady | None) -> None:
        self.mask = mask
        self.read = read
        self.write = write
        self.ended = ended


class SelectorNet:
    """A `Net` that runs the callbacks of the broker's sockets inside the `select` method of asyncio's selector."""

    def __init__(self, turn: Turn) -> None:
        # A compiled class cannot inherit from EpollSelector, so this replaces the method of one instance.
        self.selector = cast(Any, selectors.EpollSelector())
        self.selector.select = self.select
        self.timers = Timers()
        self._turn = turn
        self._epoll: select.epoll = self.selector._selector
        self._poll: Callable[[float, int], list[tuple[int, int]]] = self._epoll.poll
        self._loop: _Rounds | None = None
        self._calls: dict[int, _Watched] = {}  # the watched sockets, by descriptor
        turn.attach(broke, monotonic=time.monotonic)

    def attach(self, loop: asyncio.AbstractEventLoop) -> None:
        """Record the asyncio loop that uses this selector, so that `select` can check whether asyncio has work."""
        if hasattr(loop, "_ready") and isinstance(getattr(loop, "_scheduled", None), list):
            self._loop = _Rounds(loop)

    def watch(
        self, sock: Any, read: OnReady | None, write: OnReady | None = None, ended: OnReady | None = None
    ) -> None:
        """Call `read` when `sock` is readable, and `write` when it is writable. None disables that event.

        If both are None, `ended` is called once when the peer closes its side or the connection breaks.
        """
        fd = sock.fileno()
        mask = (select.EPOLLIN if read else 0) | (select.EPOLLOUT if write else 0)
        if not mask and ended is not None:
            mask = select.EPOLLRDHUP
        old = self._calls.get(fd)
        if old is None or old.mask == OUT_OF_SET:
            self._epoll.register(fd, mask)
        elif old.mask != mask:
            self._epoll.modify(fd, mask)
        self._calls[fd] = _Watched(mask, read, write, ended)

    def forget(self, sock: Any) -> None:
        """Stop watching `sock`. Called before it is closed."""
        watched = self._calls.pop(sock.fileno(), None)
        if watched is not None and watched.mask != OUT_OF_SET:
            self._epoll.unregister(sock.fileno())

    def accept(self, listening: socket.socket, on_socket: Callable[[Any, Any], None]) -> None:
        """Call `on_socket` with each connection to a socket from `bind`."""
        accept_all(self, listening, on_socket, _call_later)

    def listen(
        self, host: str, port: int, buffers: SocketBuffers = SYSTEMS_CHOICE, *, later: bool = False
    ) -> list[Any]:
        """Return the listening sockets for a host."""
        return listen(host, port, buffers, later=later)

    def connect(self, ip: str, port: int, done: OnConnected) -> Timer:
        """Begin to connect to an IP address; `done` gets the socket or the error."""
        attempt = ConnectAttempt(self, done)
        attempt.begin(ip, port, partial(_call_later, 0))
        return attempt

    def resolve(self, host: str) -> list[str]:
        """Return the IP addresses of a host. Blocks."""
        return resolve(host)

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        """Handle the broker's ready sockets, deferred work and due timers. Return the events for asyncio's descriptors.

        While only the broker's sockets and timers have work, this method polls again without returning. Returning to an
        idle asyncio loop would cost a fifth of the time needed to serve a small request.
        """
        turn, loop, timers = self._turn, self._loop, self.timers
        now = _monotonic()
        deadline = now + (WAIT_SECONDS_MAX if timeout is None else timeout)
        next_timer = loop.next_timer() if loop is not None else None
        # Run the work that asyncio's callbacks have deferred. That work may use `call_soon`, so the first poll must not
        # block.
        at_once = turn.busy
        if at_once:
            turn.run(bulk=False)
        for _ in range(ROUNDS_MAX):
            # epoll rounds the time up to whole milliseconds.
            wait = 0.0 if at_once else max(min(deadline, timers.next_at) - now, 0.0)
            try:
                events = self._poll(wait, EVENTS_PER_WAKE_MAX)
            except InterruptedError:
                return []
            theirs = self._serve(events)
            if turn.busy:
                turn.run()
            now = _monotonic()
            if timers.next_at <= now:
                timers.run_due(now)
                if turn.busy:
                    turn.run(bulk=False)
                now = _monotonic()
            at_once = turn.busy  # do not block while deferred work remains
            if theirs or now >= deadline or loop is None or loop.ready or loop.next_timer() is not next_timer:
                return theirs
        return []

    def _serve(self, events: list[tuple[int, int]]) -> list[tuple[selectors.SelectorKey, int]]:
        """Run the callbacks of the broker's ready sockets. Return the events for the descriptors that asyncio watches."""
        calls = self._calls
        theirs: list[tuple[selectors.SelectorKey, int]] = []
        for fd, event in events:
            ours = calls.get(fd)
            if ours is None:
                key = self.selector._fd_to_key.get(fd)
                if key is not None:
                    ready = (event & ~select.EPOLLIN and selectors.EVENT_WRITE) | (
                        event & ~select.EPOLLOUT and selectors.EVENT_READ
                    )
                    if ready & key.events:
                        theirs.append((key, ready & key.events))
                continue
            read, write = ours.read, ours.write
            try:
                if event & ~_WRITABLE:
                    if read is not None:
                        read()
                    # An error or hang-up on a socket that is watched only for writing.
                    elif write is not None:
                        write()
                    elif event & ENDS:
                        # Only a hang-up counts here. A plain read event is stale, because reading was paused after the
                        # poll.
                        self._hung_up(fd, ours)
                if event & _WRITABLE and write is not None and calls.get(fd) is ours:
                    write()
            except Exception as error:  # noqa: BLE001 - an error boundary: one socket's failure is its own
                self._broke_at(fd, error)
        return theirs

    def _hung_up(self, fd: int, ours: _Watched) -> None:
        """Report a hang-up on a socket that is watched for neither reading nor writing.

        epoll reports a hang-up repeatedly, regardless of the mask. The descriptor is therefore unregistered until the
        socket is watched again, and the next read or write then detects the hang-up.
        """
        self._epoll.unregister(fd)
        ours.mask = OUT_OF_SET
        if ours.ended is not None:
            ours.ended()

    def _broke_at(self, fd: int, error: BaseException) -> None:
        logger.exception("socket callback failed", error, fd=fd)
        if self._calls.pop(fd, None) is not None:
            with suppress(OSError):  # the descriptor may already be closed
                self._epoll.unregister(fd)


def _call_later(seconds: float, call: OnReady) -> object:
    return asyncio.get_running_loop().call_later(seconds, call)


class _Rounds:
    """The asyncio loop's own work: callbacks that are ready, and the next timer.

    Both queues are private parts of BaseEventLoop, unchanged since Python 3.4. On a loop without them, `select` returns
    to asyncio after each round.
    """

    __slots__ = ("_loop", "ready")

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = cast(Any, loop)
        self.ready: Any = self._loop._ready

    def next_timer(self) -> object:
        """Return the timer that is due next, or None."""
        timers = self._loop._scheduled  # asyncio replaces the list when many timers were cancelled
        return timers[0] if timers else None
