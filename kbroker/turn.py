"""Work that is deferred to the end of an event loop iteration (a turn), so that it can be batched.

Logs, partitions and connections register work with the `Turn` while the loop handles events. At the end of the turn,
the work runs in four phases: write the logs, start the fsyncs, settle the partitions (advance their high watermarks),
and send the responses. The first three phases repeat until they have no work left. If an object raises an error, its
`failed` method is called, and the turn continues.

Bulk connections, which transfer many bytes, are served last. Each gets one bounded portion of I/O, in
round-robin order and for a limited time per turn. A small request therefore waits for about one portion, however many
large requests are in progress.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final, Protocol

# The bounds of the time per loop iteration for serving bulk connections, which have many bytes to transfer. Within these
# bounds, bulk connections get as much time as all other work has used since they were last served, so that many small
# requests cannot starve large ones. After that time no further connection is served, but the last one may exceed it.
BULK_SECONDS_MIN: Final = 0.0005
BULK_SECONDS_MAX: Final = 0.002


class Writer(Protocol):
    """An object that has buffered bytes to write to a file, such as a partition's log."""

    __slots__ = ()

    def write_out(self) -> None: ...

    def failed(self, error: BaseException) -> None: ...


class BufferHolder(Protocol):
    """An object that holds views of the reusable receive buffer, such as a log with unwritten batches."""

    __slots__ = ()

    def return_views(self) -> None: ...

    def failed(self, error: BaseException) -> None: ...


class Syncer(Protocol):
    """An object that starts a group of fsyncs, such as a log directory's flusher."""

    __slots__ = ()

    def begin(self) -> None: ...

    def failed(self, error: BaseException) -> None: ...


class Settler(Protocol):
    """A partition whose log was written or flushed, or whose role changed. Only `settle` advances its high watermark."""

    __slots__ = ()

    def settle(self) -> None: ...

    def failed(self, error: BaseException) -> None: ...


class Sender(Protocol):
    """An object that has responses to send, such as a connection."""

    __slots__ = ()

    def send_out(self) -> None: ...

    def failed(self, error: BaseException) -> None: ...


class BulkConnection(Protocol):
    """A connection that has too many bytes to transfer in one loop iteration. Each `serve_bulk` transfers a portion."""

    __slots__ = ()

    def serve_bulk(self) -> None: ...

    def failed(self, error: BaseException) -> None: ...


def _no_time() -> float:
    return 0.0


class Turn:
    """The work that is deferred to the end of the current event loop iteration.

    Requests are not deduplicated, so each object must remember that it has already registered.
    """

    __slots__ = (
        "_bulk_connections",
        "_bulk_ended_at",
        "buffer_holders",
        "busy",
        "monotonic",
        "on_broken",
        "sends",
        "settles",
        "syncs",
        "wake",
        "writes",
    )

    def __init__(self) -> None:
        # Whether any work is waiting for `run`.
        self.busy = False
        # Called when `busy` becomes true, to make the loop call `run`. None if the loop checks `busy` itself.
        self.wake: Callable[[], None] | None = None
        # Called with the error if an object's `failed` method itself raises. If None, the error is dropped.
        self.on_broken: Callable[[BaseException], None] | None = None
        self.writes: list[Writer] = []
        self.syncs: list[Syncer] = []
        self.settles: list[Settler] = []
        self.sends: list[Sender] = []
        # The objects that keep views of the receive buffer in order to write several batches with one call. None while
        # views are not allowed.
        self.buffer_holders: list[BufferHolder] | None = None
        self.monotonic: Callable[[], float] = _no_time  # the loop's clock
        self._bulk_connections: deque[BulkConnection] = deque()
        # The time at which `_serve_bulk` last finished with bulk connections still waiting, or 0 if none were.
        self._bulk_ended_at = 0.0

    def attach(
        self,
        on_broken: Callable[[BaseException], None],
        wake: Callable[[], None] | None = None,
        *,
        monotonic: Callable[[], float],
    ) -> None:
        """Connect this object to an event loop.

        `wake` asks the loop to call `run`. `on_broken` receives errors that `failed` methods raise.
        """
        self.on_broken = on_broken
        self.wake = wake
        self.monotonic = monotonic

    def lend(self) -> None:
        """Allow views of the receive buffer to be kept. The caller must not change the buffer until `take_back`."""
        assert self.buffer_holders is None, "a buffer was lent and not taken back"
        self.buffer_holders = []

    def take_back(self) -> None:
        """Make all holders release their views of the receive buffer, so that it can be reused."""
        holders, self.buffer_holders = self.buffer_holders, None
        for holder in holders or ():
            try:
                holder.return_views()
            except Exception as error:
                self._fail(holder, error)

    def write(self, item: Writer) -> None:
        """Call `item.write_out()` at the end of this loop iteration."""
        self.writes.append(item)
        if not self.busy:
            self._work()

    def sync(self, item: Syncer) -> None:
        """Call `item.begin()` at the end of this loop iteration, after the log writes."""
        self.syncs.append(item)
        if not self.busy:
            self._work()

    def settle(self, item: Settler) -> None:
        """Call `item.settle()` at the end of this loop iteration, after the fsyncs have been started."""
        self.settles.append(item)
        if not self.busy:
            self._work()

    def send(self, item: Sender) -> None:
        """Call `item.send_out()` at the end of this loop iteration, after the write, sync and settle phases."""
        self.sends.append(item)
        if not self.busy:
            self._work()

    def queue_bulk(self, item: BulkConnection) -> None:
        """Call `item.serve_bulk()` after the responses are sent, in this loop iteration or a later one."""
        self._bulk_connections.append(item)
        if not self.busy:
            self._work()

    def _work(self) -> None:
        self.busy = True
        if self.wake is not None:
            self.wake()

    def _fail(
        self, item: Writer | BufferHolder | Syncer | Settler | Sender | BulkConnection, error: BaseException
    ) -> None:
        try:
            item.failed(error)
        except Exception as raised:  # an error boundary: the other objects must still run
            if self.on_broken is not None:
                self.on_broken(raised)

    def run(self, *, bulk: bool = True) -> None:
        """Run the deferred work. The loop calls this at the end of each iteration in which `busy` is set.

        `bulk=False` skips the bulk connections. The loop passes False if it has not polled its sockets since the last
        call.
        """
        self._write_and_send()
        if bulk and self._bulk_connections:
            self._serve_bulk()
            self._write_and_send()
        # If work remains, the loop polls its sockets without blocking and then calls `run` again.
        self.busy = bool(self.writes or self.syncs or self.settles or self.sends or self._bulk_connections)
        if self.busy and self.wake is not None:
            self.wake()

    def _serve_bulk(self) -> None:
        waiting = self._bulk_connections
        now = self.monotonic()
        others_seconds = now - self._bulk_ended_at if self._bulk_ended_at else 0.0
        until = now + min(max(others_seconds, BULK_SECONDS_MIN), BULK_SECONDS_MAX)
        # A connection that registers again during this loop waits for the next call.
        for _ in range(len(waiting)):
            connection = waiting.popleft()
            try:
                connection.serve_bulk()
            except Exception as error:
                self._fail(connection, error)
            now = self.monotonic()
            if now >= until:
                break
        self._bulk_ended_at = now if waiting else 0.0

    def _write_and_send(self) -> None:
        """Write the logs, start the fsyncs, advance the high watermarks, and send the responses.

        Consumers that waited for a high watermark get their responses before the producers that advanced it. Each send
        takes time, and a producer has other requests in flight meanwhile, whereas a waiting consumer is idle.
        """
        woken = 0  # the index in `sends` of the first consumer woken by an advanced high watermark
        while self.writes or self.syncs or self.settles:
            if self.writes:
                writes, self.writes = self.writes, []
                for writer in writes:
                    try:
                        writer.write_out()
                    except Exception as error:
                        self._fail(writer, error)
            if self.syncs:
                syncs, self.syncs = self.syncs, []
                for syncer in syncs:
                    try:
                        syncer.begin()
                    except Exception as error:
                        self._fail(syncer, error)
            if self.settles:
                settles, self.settles = self.settles, []
                for settler in settles:
                    try:
                        settler.settle()
                    except Exception as error:
                        self._fail(settler, error)
                if self.settles and not woken:
                    woken = len(self.sends)
        sends, self.sends = self.sends, []
        if woken:
            sends = sends[woken:] + sends[:woken]
        for sender in sends:
            try:
                sender.send_out()
            except Exception as error:
                self._fail(sender, error)
