"""The sending side of a connection, which sends responses in request order and limits the memory for unsent ones.

A queued response is an encoded frame, a list of parts that may include file regions, or a `Slot` that is filled later.
Ready responses are sent together at the end of the loop iteration (turn). Large responses are sent in limited portions
(shares), after the small responses of other connections.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Any, Final, Protocol

from kbroker.net.buffers import Buffers
from kbroker.net.regions import (
    REGION_MAP_MIN,
    needs_no_copy,
    next_piece,
    piece_in_memory,
    read_ahead,
    read_threads,
    send_piece,
)
from kbroker.net.send_limits import (
    GATHER_BYTES_MAX,
    GATHER_PIECES_MAX,
    JOINED_PIECE_BYTES_MAX,
    PLAIN_LIMITS,
    TLS_LIMITS,
    SendLimits,
)
from kbroker.net.streams import AGAIN, LOUD_BYTES_MIN, PORTION_BYTES, Stream, closed
from kbroker.observe.meters import RequestMeter
from kbroker.protocol.frames import encode_response
from kbroker.protocol.wire import Message
from kbroker.seams import Buffer, Threads
from kbroker.storage.segments.region import Region
from kbroker.turn import BulkConnection, Sender, Turn

# A connection is not read from while its unsent responses use more memory than this, which limits the cost of a slow
# reader. File regions do not count, because they are read only when they can be sent.
UNSENT_BYTES_MAX: Final = 4 << 20
# The most unanswered requests on one connection. Standard producers keep 5 in flight, and load generators hundreds.
PENDING_REQUESTS_MAX: Final = 256
# An encoded response of up to this size is not added to `unsent_bytes` when its `Slot` is filled, but only when it is
# about to be sent. That saves work for each Produce response. At most 256 KiB (PENDING_REQUESTS_MAX such responses) are
# uncounted.
SLOT_BYTES_UNCOUNTED_MAX: Final = 1 << 10
# When limiting how much a connection sends at a time, each send counts as at least this many bytes, because its system
# calls cost as much as copying that many bytes.
SEND_BYTES_COUNTED_MIN: Final = 4 << 10
# For the same limit, each buffer in a send counts as at least this many bytes. Even a small file region needs a read, and
# its file may have to be opened.
PIECE_BYTES_COUNTED: Final = 256
# An encoded response: either a complete frame, or a list of parts that may include file regions.
Encoded = bytes | list[Any]


class Owner(Protocol):
    """The part of a `Connection` that its `Receiver` and its `ResponseQueue` use."""

    def watch(self) -> None:
        """Update the socket events that the event loop watches for this connection."""

    def read_on(self) -> None:
        """Handle input that is already buffered and so causes no socket event. Do nothing while reading is paused."""

    def close(self, error: BaseException | None = None) -> None:
        """Close at once. Idempotent."""


class ResponseQueue(Sender, BulkConnection):
    """The responses that one connection has not sent yet, in the order of their requests."""

    __slots__ = (
        "_active",
        "_buffers",
        "_gather_bytes_max",
        "_is_bulk_queued",
        "_limits",
        "_loading",
        "_on_first",
        "_owner",
        "_send_one",
        "_stream",
        "_threads",
        "_tls",
        "_turn",
        "open",
        "scheduled",
        "sent_bytes",
        "socket_full",
        "stamp",
        "unsent_bytes",
        "waiting",
    )

    def __init__(
        self, owner: Owner, stream: Stream, *, tls: bool, turn: Turn, threads: Threads, buffers: Buffers
    ) -> None:
        self._owner: Owner | None = owner  # None once the connection is closed
        self._stream = stream
        self._tls = tls
        self._limits: SendLimits = TLS_LIMITS if tls else PLAIN_LIMITS
        self._turn = turn
        self._threads = threads
        self._buffers = buffers
        self._send_one: Callable[[bytes], int] = stream.send_one
        # A send stops gathering responses once it has more than this many bytes, not counting file regions.
        self._gather_bytes_max = GATHER_BYTES_MAX
        # Whether responses can still be sent.
        self.open = True
        # An optional callback that modifies each response before it is encoded, for example to set the throttle time.
        self.stamp: Callable[[Any], None] | None = None
        self.waiting: deque[Any] = deque()
        # The bytes in the queue, excluding file regions and small responses that are still in their slots.
        self.unsent_bytes = 0
        self.sent_bytes = 0  # all bytes sent on this socket, including file regions
        self.scheduled = False  # whether `send_out` will be called at the end of this loop iteration
        self.socket_full = False  # if true, nothing is sent until the socket is writable
        self._loading = False  # whether the next piece of a file region is being loaded
        self._active = True  # whether bytes were sent since the last `was_active`
        self._is_bulk_queued = False  # whether a call of `serve_bulk` is scheduled
        self._on_first: Callable[[None], None] | None = None  # the callback passed to `when_first`

    def are_many(self) -> bool:
        """Return whether so many responses are pending or unsent that no further request may be read."""
        return len(self.waiting) >= PENDING_REQUESTS_MAX or self.unsent_bytes > UNSENT_BYTES_MAX

    def is_awaited(self) -> bool:
        """Return whether the peer is waiting for a response, as opposed to not reading from a full socket."""
        return len(self.waiting) > 0 and not self.socket_full

    def has_open_slot(self) -> bool:
        """Return whether any request is still waiting for its handler's response."""
        return any(type(each) is Slot and each.encoded is None for each in self.waiting)

    def when_first(self, call: Callable[[None], None]) -> None:
        """Call `call` once, when all responses that are queued now have been sent, or the connection has closed.

        The caller must queue an unfilled `Slot` next, and must not read further requests until the call.
        """
        self._on_first = call

    def _tell_first(self) -> None:
        call, self._on_first = self._on_first, None
        if call is not None:
            call(None)

    def stamp_with(self, stamp: Callable[[Any], None] | None) -> None:
        """Set a callback that may modify each later response before it is encoded. None removes the callback."""
        self.stamp = stamp

    def was_active(self) -> bool:
        """Return whether bytes were sent since the last call."""
        active, self._active = self._active, False
        return active

    def end(self) -> None:
        """Discard all unsent responses, because the connection has closed."""
        self.open = False
        self._send_one = closed
        self.waiting.clear()
        self._owner = None
        self._tell_first()

    def close(self, error: BaseException | None) -> None:
        """Close the connection, if it is open."""
        if self._owner is not None:
            self._owner.close(error)

    def put(self, response: Encoded | Slot) -> None:
        """Queue the next response. It is sent at the end of this loop iteration, or later if it is an unfilled slot."""
        self.waiting.append(response)
        if type(response) is bytes:
            self.unsent_bytes += len(response)
        elif type(response) is Slot:
            if response.encoded is None:
                return
        else:
            self.count_unsent(response)
        if not self.scheduled:
            self.schedule_send()

    def put_pieces(self, pieces: list[Any]) -> None:
        """Queue a frame from a partition leader to its follower, given as a list of buffers and file regions.

        The buffers are joined if one copy is cheaper than sending them separately. From now on, the connection gathers
        `SendLimits.frame_bytes` per send.
        """
        self._gather_bytes_max = self._limits.frame_bytes
        size = 0
        for piece in pieces:
            if type(piece) is Region:
                return self.put(pieces)
            size += len(piece)
        is_joined = (
            self._tls
            or len(pieces) >= PENDING_REQUESTS_MAX
            or size < max(GATHER_BYTES_MAX, JOINED_PIECE_BYTES_MAX * len(pieces))
        )
        return self.put(b"".join(pieces) if is_joined else pieces)

    def count_unsent(self, parts: Any) -> None:
        """Add the in-memory parts of a response to `unsent_bytes`."""
        for part in parts:
            if type(part) is not Region:
                self.unsent_bytes += len(part)

    def schedule_send(self) -> None:
        """Schedule `send_out` for the end of this loop iteration, unless the socket is full."""
        if self.open and not self.socket_full:
            self.scheduled = True
            self._turn.send(self)
        elif self.unsent_bytes > UNSENT_BYTES_MAX and self.open:
            self._watch()  # stop reading requests until the peer reads its responses

    def _watch(self) -> None:
        if self._owner is not None:
            self._owner.watch()

    def on_writable(self) -> None:
        """Resume sending, because the socket is writable again. Called by the loop."""
        self.socket_full = False
        self.scheduled = True
        try:
            self._send_ready(was_full=True)
        except Exception as error:  # noqa: BLE001 - an error boundary: one connection must not end the event loop
            self.close(error)

    def send_out(self) -> None:
        """Send the responses that are ready. Called by the Turn."""
        waiting = self.waiting
        # The fast path for a queue with exactly one response, which is ready.
        if len(waiting) == 1 and not self.socket_full:
            first = waiting[0]
            if type(first) is Slot:
                first = first.encoded
            # Above UNSENT_BYTES_MAX, reading may be paused. Leave that case to `_send_ready`, which resumes reading.
            if type(first) is bytes and self.unsent_bytes <= UNSENT_BYTES_MAX:
                try:
                    sent = self._send_one(first)
                except AGAIN:
                    sent = 0
                except OSError as error:
                    return self.close(error)
                self._active = True
                self.sent_bytes += sent
                if sent == len(first):
                    self.scheduled = False
                    self.unsent_bytes = 0
                    waiting.clear()
                    return None
                waiting[0] = memoryview(first)[sent:]
                self.unsent_bytes = len(waiting[0])
                self.socket_full = True
        if self.open:
            self._send_ready()
        return None

    def serve_bulk(self) -> None:
        """Send the next part of large responses. Called by the Turn."""
        self._is_bulk_queued = False
        if self.open and not self.socket_full:
            self._send_ready(is_bulk=True)

    def failed(self, error: BaseException) -> None:
        """Close after a failure of `send_out` or `serve_bulk`. Called by the Turn."""
        self.close(error)

    def _send_ready(self, *, was_full: bool = False, is_bulk: bool = False) -> None:
        """Send until a response is not ready, the socket is full, or the remainder must wait for `serve_bulk`.

        `was_full` means that the socket has just become writable. `serve_bulk` sets `is_bulk`, which raises the number
        of bytes to send from LOUD_BYTES_MIN to PORTION_BYTES.
        """
        bytes_left = PORTION_BYTES if is_bulk else LOUD_BYTES_MIN
        waiting = self.waiting
        self.scheduled = False
        was_stopped = self.are_many()
        try:
            while waiting:
                first = waiting[0]
                kind = type(first)
                if kind is Slot:
                    first = first.encoded
                    if first is None:
                        if self._on_first is not None and len(waiting) == 1:
                            self._tell_first()
                        break
                    kind = type(first)
                    waiting[0] = first
                    if kind is bytes:
                        self.unsent_bytes += len(first)
                if kind is bytes and len(waiting) == 1:
                    sent = self._send_one(first)
                    self.unsent_bytes -= sent
                    self._active = True
                    self.sent_bytes += sent
                    if sent == len(first):
                        waiting.clear()
                        break
                    waiting[0] = memoryview(first)[sent:]
                    self.socket_full = True
                    break
                if kind is list:
                    self._unpack_first(first)
                    continue
                if bytes_left <= 0 or (not is_bulk and self._large_region_is_next()):
                    self._queue_bulk()
                    break
                pieces = len(waiting)
                sent = self._send_gathered(is_bulk)
                if sent < 0:
                    break
                bytes_left -= max(sent, SEND_BYTES_COUNTED_MIN, (pieces - len(waiting)) * PIECE_BYTES_COUNTED)
        except AGAIN:
            self.socket_full = True
        except OSError as error:
            return self.close(error)
        if self.socket_full or was_full or was_stopped:
            self._watch()
            if was_stopped and self._owner is not None:
                self._owner.read_on()

    def _large_region_is_next(self) -> bool:
        """Return whether a large file region is at the front of the queue, possibly after its header."""
        waiting = self.waiting
        item = waiting[0]
        if type(item) is not Region and len(waiting) > 1:
            item = waiting[1]
        return type(item) is Region and item.size >= LOUD_BYTES_MIN

    def _queue_bulk(self) -> None:
        if not self._is_bulk_queued:
            self._is_bulk_queued = True
            self._turn.queue_bulk(self)

    def _unpack_first(self, parts: list[Any]) -> None:
        """Replace the first response by its parts."""
        waiting = self.waiting
        waiting.popleft()
        waiting.extendleft([part for part in parts[::-1] if len(part)])

    def _send_gathered(self, is_bulk: bool) -> int:
        """Send the ready responses and file regions at the front of the queue with one system call.

        At most one large region is included. Return the number of bytes sent, or -1 if the remainder must wait.
        """
        waiting = self.waiting
        pieces: list[Buffer] = []
        size = taken = 0  # `size` counts in-memory bytes, and `taken` the bytes of small file regions
        has_large = may_be_mapped = must_load = False
        limits = self._limits
        small_max = limits.small_region_bytes
        taken_max = limits.portion_bytes if is_bulk else GATHER_BYTES_MAX
        for index in range(min(len(waiting), GATHER_PIECES_MAX)):
            item = waiting[index]
            if type(item) is Slot and type(item.encoded) is bytes:
                waiting[index] = item = item.encoded
                self.unsent_bytes += len(item)
            if type(item) is bytes or type(item) is memoryview:
                pieces.append(item)
                size += len(item)
            elif (
                type(item) is Region
                and not has_large
                and item.size < limits.unjoined_region_bytes
                and (batches := item.large_batches(GATHER_PIECES_MAX - len(pieces))) is not None
            ):
                pieces += batches
                taken += item.size
            elif type(item) is Region and not has_large and (item.size < small_max or not taken):
                data: Buffer | None = piece_in_memory(item)
                if data is None and needs_no_copy(item, self._stream):
                    if pieces:
                        break
                    if (sent := send_piece(item, self._stream)) >= 0:
                        self._active = True
                        self.sent_bytes += sent
                        item.skip(sent)
                        if not item.size:
                            waiting.popleft()
                        return sent
                if data is None and item.archived is None:
                    data = next_piece(item, self._stream, self._buffers, taken)
                if data is None:
                    self._load(item)
                    must_load = True
                    break
                pieces.append(data)
                has_large = item.size >= small_max
                may_be_mapped = may_be_mapped or item.size >= REGION_MAP_MIN
                if len(data) < item.size:
                    break
                if not has_large:
                    taken += item.size
            else:
                break
            if size > self._gather_bytes_max or taken > taken_max or len(pieces) >= GATHER_PIECES_MAX:
                break
        if not pieces:
            return -1
        # Never join pieces that may be memory-mapped, because reading a truncated page would kill the process.
        if taken and not may_be_mapped and size + taken < JOINED_PIECE_BYTES_MAX * len(pieces):
            sent = self._send_one(b"".join(pieces))
        else:
            sent = self._stream.send(pieces)
        self._active = True
        self.sent_bytes += sent
        return sent if self._remove_sent(pieces, sent) and not must_load else -1

    def _remove_sent(self, pieces: list[Buffer], sent: int) -> bool:
        """Remove the first `sent` bytes of `pieces` from the queue.

        Return False if bytes remain because the socket is full.
        """
        waiting = self.waiting
        for piece in pieces:
            length = len(piece)
            gone = length if length <= sent else sent
            sent -= gone
            first = waiting[0]
            if type(first) is Region:
                first.skip(gone)
                if not first.size:
                    waiting.popleft()
            else:
                self.unsent_bytes -= gone
                if gone == length:
                    waiting.popleft()
                else:
                    waiting[0] = memoryview(first)[gone:]
            if gone < length:
                self.socket_full = True
                return False
        assert not sent, f"the stream reported {sent} bytes more than it was given"
        return True

    def _load(self, region: Region) -> None:
        """Load the region's next piece from the disk or the bucket in the background, and then resume sending."""
        # This is called again when a later response becomes ready. Do not start a second load.
        if self._loading:
            return
        self._loading = True
        if region.archived is not None:
            region.archived.reload(self._on_loaded)
        else:
            read_threads(self._threads).run(read_ahead(region, self._stream), self._on_loaded)

    def _on_loaded(self, _: None, error: BaseException | None) -> None:
        self._loading = False
        if error is not None:
            self.close(error)
        elif not self.scheduled:
            self.schedule_send()


class Slot:
    """A placeholder in a connection's response queue for a response that is supplied later.

    A handler creates the slot, and the dispatcher binds it to a request. `fill` is called once, before or after the
    binding. `on_lost` is called if the connection closes first.
    """

    __slots__ = (
        "_relay",
        "began",
        "correlation_id",
        "encoded",
        "meter",
        "on_lost",
        "queue",
        "response",
        "version",
    )

    def __init__(self, on_lost: Callable[[], None] | None = None) -> None:
        self.encoded: Encoded | None = None  # the response, ready to be sent
        self.response: Message | None = None  # set if `fill` was called before the slot was bound
        self.queue: ResponseQueue | None = None
        self.on_lost = on_lost
        self.version = self.correlation_id = 0
        self.meter: RequestMeter | None = None  # None if requests are not measured
        self.began = 0.0
        self._relay: Callable[[Message | BaseException], None] | None = None

    def measure(self, meter: RequestMeter | None, began: float) -> None:
        """Make `meter` record the response's errors, and the time from `began` until the slot is filled."""
        self.meter = meter
        self.began = began

    def bind(self, queue: ResponseQueue, version: int, correlation_id: int) -> None:
        """Attach the slot to its connection's queue, with the version and correlation id of its request."""
        self.queue, self.version, self.correlation_id = queue, version, correlation_id
        if self.response is not None:
            self.fill(self.response)

    def drop_on_lost(self) -> None:
        """Clear `on_lost`, which may refer to this slot, to avoid a reference cycle."""
        self.on_lost = None

    def relay_to(self, relay: Callable[[Message | BaseException], None]) -> None:
        """Pass the response or the failure to `relay` instead of a connection. Call this instead of `bind`."""
        self._relay = relay
        if self.response is not None:
            relay(self.response)

    def fill(self, response: Message) -> None:
        """Supply the response. It is sent at the end of this loop iteration if all earlier responses are ready."""
        queue = self.queue
        if queue is None:
            self.response = response
            if self._relay is not None:
                self._relay(response)
        elif queue.open:
            if queue.stamp is not None:
                queue.stamp(response)
            try:
                if self.meter is not None:
                    self.meter.count_errors(response)
                encoded = encode_response(response, self.version, self.correlation_id)
            except Exception as error:  # noqa: BLE001 - a handler's mistake: whoever fills slots must not stop for it
                return queue.close(error)
            self.fill_encoded(encoded)

    def takes_encoded(self) -> bool:
        """Return whether the response may be supplied with `fill_encoded` instead of `fill`.

        This requires an open connection without a `stamp` callback, which could not set the throttle time in encoded
        bytes.
        """
        queue = self.queue
        return queue is not None and queue.open and queue.stamp is None

    def fill_encoded(self, encoded: Encoded) -> None:
        """Supply the response as an already encoded frame. The slot must be bound."""
        queue = self.queue
        assert queue is not None
        if type(encoded) is bytes and len(encoded) > SLOT_BYTES_UNCOUNTED_MAX:
            # Wrap a large response in a list, so that the next lines add it to `unsent_bytes` immediately.
            encoded = [encoded]
        if type(encoded) is list:
            queue.count_unsent(encoded)
        self.encoded = encoded
        if self.meter is not None:
            self.meter.ended(self.began)
        if not queue.scheduled:
            queue.schedule_send()

    def fail(self, error: BaseException) -> None:
        """Report that there will be no response. Close the connection, or pass `error` to the `relay_to` callback."""
        if self.queue is not None:
            self.queue.close(error)
        elif self._relay is not None:
            self._relay(error)
