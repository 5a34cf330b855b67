"""The receiving side of a connection, which splits the byte stream into frames and applies backpressure.

A frame's bytes are valid only during the `on_frame` callback, because the buffer is then reused. The callback can call
`hold_frame` to keep a frame that has a buffer of its own.
"""

from __future__ import annotations

from collections.abc import Callable
from struct import Struct
from typing import Any, Final

from kbroker.errors import ProtocolError
from kbroker.net.buffers import DECODED_SIZE_MIN, SHARED_SIZE, Buffers
from kbroker.net.foreign_protocols import HEAD_BYTES, explain_head
from kbroker.net.responses import PENDING_REQUESTS_MAX, ResponseQueue
from kbroker.net.split_frame import HeldRequest, SplitFrame
from kbroker.net.streams import AGAIN, LOUD_BYTES_MIN, PORTION_BYTES, Stream, closed
from kbroker.protocol.frames import FRAME_SIZE_MIN, SIZE_BYTES
from kbroker.turn import Turn

# Once the requests from one read have produced this many response bytes, other connections are served first. A small
# request with a large response (all configs, all topics) takes a millisecond, and a connection may send 256 at once.
TURN_RESPONSE_BYTES_MAX = 1 << 16
# Once the requests from one read have taken this long, other connections are served first, because a read may contain
# thousands of requests.
TURN_SECONDS_MAX: Final = 0.002
# The size of the first read after a large frame. It is small, so that most of the next large frame is read directly
# into that frame's own buffer.
AFTER_LARGE_READ = 16 << 10

WHOLE_FRAME_MIN: Final[int] = SIZE_BYTES + FRAME_SIZE_MIN

# A local copy, because compiled code looks up a name from an uncompiled module on every use.
_SIZE_BYTES: Final[int] = SIZE_BYTES
_size_at: Final = Struct(">i").unpack_from  # twice as fast as int.from_bytes of a slice


class Receiver:
    """The receiving half of a connection.

    on_frame(owner, buffer, start, end) gets each frame's body (after the 4-byte size) in order.
    """

    __slots__ = (
        "_active",
        "_admit",
        "_after_large",
        "_buffers",
        "_frame_size_max",
        "_handled_frame",
        "_handled_size",
        "_is_bulk_queued",
        "_loud",
        "_on_frame",
        "_owner",
        "_pauses",
        "_recv_into",
        "_responses",
        "_split_frame",
        "_stream",
        "_tls",
        "_turn",
        "_unhandled",
    )

    def __init__(
        self,
        owner: Any,
        stream: Stream,
        responses: ResponseQueue,
        *,
        tls: bool,
        turn: Turn,
        buffers: Buffers,
        frame_size_max: int,
        on_frame: Callable[[Any, memoryview, int, int], None],
    ) -> None:
        # The connection (an `Owner`), which is passed to `on_frame`. None once the connection is closed.
        self._owner = owner
        self._stream = stream
        self._responses = responses
        self._tls = tls
        self._turn = turn
        self._buffers = buffers
        self._frame_size_max = frame_size_max
        self._on_frame = on_frame
        self._admit: Callable[[int], None] | None = None
        self._recv_into: Callable[[memoryview], int] = stream.recv_into
        # Whether bytes were received since the last `was_active`.
        self._active = True
        # The number of `pause` calls that have not been resumed.
        self._pauses = 0
        # The frame that is arriving in several reads, or a complete frame that `defer_frame` has postponed.
        self._split_frame: SplitFrame | None = None
        # The completed `_split_frame`, while `on_frame` is handling it.
        self._handled_frame: SplitFrame | None = None
        # The size of the last frame passed to `on_frame`.
        self._handled_size = 0
        # Whether the last frame was larger than SHARED_SIZE.
        self._after_large = False
        # Received bytes that have not been handled yet, because reading was paused.
        self._unhandled: bytes | None = None
        # Whether the last read was large or slow. If so, the next read waits until other connections have been served.
        self._loud = False
        self._is_bulk_queued = False  # whether a call of `serve_bulk` is scheduled

    def route(
        self, on_frame: Callable[[Any, memoryview, int, int], None], admit: Callable[[int], None] | None
    ) -> None:
        """Pass all later frames to `on_frame`. See `Connection.route`."""
        self._on_frame = on_frame
        self._admit = admit

    def is_stopped(self) -> bool:
        """Return whether reading is suspended by `pause`, by the memory budget or by too many pending responses."""
        frame = self._split_frame
        return (
            self._pauses > 0 or (frame is not None and frame.waits_for_budget) or self._responses.are_many()
        )

    def is_over(self) -> bool:
        """Return whether the peer has closed the connection and left no requests to handle."""
        return not self._has_frames() and self._stream.is_over()

    def _has_frames(self) -> bool:
        """Return whether requests have arrived that are not handled yet."""
        frame = self._split_frame
        return self._unhandled is not None or (frame is not None and frame.is_whole())

    def was_active(self) -> bool:
        """Return whether bytes were received since the last call."""
        active, self._active = self._active, False
        return active

    def end(self) -> None:
        """Discard all received data, because the connection has closed."""
        self._recv_into = closed
        self._unhandled = None
        frame, self._split_frame = self._split_frame, None
        if frame is not None:
            frame.release()
        self._owner = None

    def _watch(self) -> None:
        if self._owner is not None:
            self._owner.watch()

    def close(self, error: BaseException | None) -> None:
        """Close the connection, if it is open."""
        if self._owner is not None:
            self._owner.close(error)

    def pause(self) -> None:
        """Stop reading until every caller of `pause` has called `resume`."""
        self._pauses += 1
        self._watch()

    def resume(self) -> None:
        """Undo one call of `pause`."""
        self._pauses -= 1
        if self._responses.open and not self._pauses:
            self._resume_reading()

    def _resume_reading(self) -> None:
        """Watch the socket again, and schedule a read of any buffered input, which would cause no socket event."""
        self._watch()
        if self._has_frames() or self._stream.pending():
            self._read_later()

    def _read_later(self) -> None:
        """Schedule the next read for after other connections have been served.

        Reading now would be unsafe, because the caller may be handling another connection's frames in the shared
        buffer.
        """
        if not self._is_bulk_queued:
            self._is_bulk_queued = True
            self._turn.queue_bulk(self)

    def serve_bulk(self) -> None:
        """Do the read that `_read_later` scheduled, unless reading has been suspended since. Called by the `Turn`."""
        self._is_bulk_queued = self._loud = False
        if self._responses.open and not self.is_stopped():
            self.on_readable()

    def failed(self, error: BaseException) -> None:
        """Close after a failure of `serve_bulk`. Called by the Turn."""
        self.close(error)

    def read_on(self) -> None:
        """Handle input that is already buffered and so causes no socket event. Do nothing while reading is paused."""
        if not self.is_stopped() and (self._has_frames() or self._stream.pending()):
            self.on_readable()

    def on_readable(self) -> None:
        """Read from the socket, and handle the complete frames. Called by the loop."""
        if self._loud:
            return self._read_later()
        self._active = True
        try:
            if self._split_frame is not None:
                self._receive_split_frame(self._split_frame)
            elif self._unhandled is not None:
                self._handle_unhandled(self._unhandled)
            elif self._after_large:
                self._receive()
            else:  # the fast path for the usual case of exactly one complete frame
                buffers = self._buffers
                view = buffers.view
                got = self._recv_into(view)
                size: int = _size_at(view)[0]
                if got >= WHOLE_FRAME_MIN and size + _SIZE_BYTES == got <= self._frame_size_max:
                    self._loud = got >= LOUD_BYTES_MIN
                    self._handled_size = got
                    self._on_frame(self._owner, view, 4, got)
                else:
                    self._handle_received(got)
            if self._tls:
                self._receive_decrypted()
        except AGAIN:
            if self._tls and self._stream.wants_write():
                self._watch()
        except Exception as error:  # noqa: BLE001 - an error boundary: one connection must not end the event loop
            return self.close(error)
        if len(self._responses.waiting) >= PENDING_REQUESTS_MAX and self._responses.open:
            self._watch()

    def _receive_decrypted(self) -> None:
        """Read the bytes that the TLS stream has already decrypted, because they cause no socket event."""
        while self._responses.open and not self.is_stopped() and self._stream.pending():
            if self._loud:
                self._read_later()
                break
            if self._split_frame is None:
                self._receive()
            else:
                self._receive_split_frame(self._split_frame)
        if self._responses.open and self._stream.wants_write():
            self._watch()

    def _receive(self) -> None:
        """Read once into the shared buffer, and handle every complete frame in place."""
        view = self._buffers.view
        got = self._recv_into(view[:AFTER_LARGE_READ] if self._after_large else view)
        self._after_large = False
        self._handle_received(got)

    def _handle_received(self, size: int) -> None:
        """Handle the first `size` bytes of the shared buffer. A size of 0 means that the peer has closed its side."""
        if not size:
            return self.close(None)
        self._loud = size >= LOUD_BYTES_MIN
        view = self._buffers.view
        at = self._handle_frames(view, self._buffers.shared, size)
        if at < size and self._responses.open:
            self._store_rest(view[at:size])

    def _handle_unhandled(self, received: bytes) -> None:
        """Handle the frames that had arrived when reading stopped."""
        self._unhandled = None
        data = bytearray(received)
        view = memoryview(data)
        at = self._handle_frames(view, data, len(data))
        if at < len(data) and self._responses.open:
            self._store_rest(view[at:])

    def _handle_frames(self, view: memoryview, data: bytearray, size: int) -> int:
        """Handle the complete frames in `view[:size]` until reading is paused.

        Return the position after the last handled frame.
        """
        turn = self._turn
        turn.lend()
        try:
            return self._handle_each(view, data, size)
        finally:
            turn.take_back()

    def _handle_each(self, view: memoryview, data: bytearray, size: int) -> int:
        at = 0
        responses = self._responses
        unsent_bytes_max = responses.unsent_bytes + TURN_RESPONSE_BYTES_MAX
        monotonic = self._turn.monotonic
        until = monotonic() + TURN_SECONDS_MAX
        while size - at >= 4:
            end = at + 4 + _size_at(data, at)[0]
            if end > size:
                break
            if end - at < FRAME_SIZE_MIN + 4 or end - at - 4 > self._frame_size_max:
                self._check_size(end - at - 4)
            if self._pauses or self._split_frame is not None or responses.are_many():
                break
            if responses.unsent_bytes > unsent_bytes_max or (at and monotonic() > until):
                self._loud = True
                self._read_later()
                break
            self._handled_size = end - at
            self._on_frame(self._owner, view, at + 4, end)
            if not responses.open:
                return size
            at = end
        return at

    def _check_size(self, size: int) -> None:
        if self._admit is not None and _foreign_protocol(size) is None:
            self._admit(size)
        elif self._admit is not None or not FRAME_SIZE_MIN <= size <= self._frame_size_max:
            raise ProtocolError(
                _foreign_protocol(size)
                or f"a frame of {size} bytes is outside the allowed range of {FRAME_SIZE_MIN} to "
                f"{self._frame_size_max} (socket.request.max.bytes)"
            )

    def _store_rest(self, rest: memoryview) -> None:
        """Copy unhandled bytes out of the shared buffer. They are either a partial frame or frames that must wait."""
        if self._pauses or self._split_frame is not None:
            self._unhandled = bytes(rest)
        elif len(rest) < SIZE_BYTES:
            self._split_frame = SplitFrame(self._buffers, SIZE_BYTES, rest, self._resume_reading)
        else:
            size = _size_at(rest)[0]
            self._check_size(size)
            # The frame is complete, but must wait because of backpressure or to let other connections run.
            if size + SIZE_BYTES <= len(rest):
                self._unhandled = bytes(rest)
            else:
                self._split_frame = SplitFrame(self._buffers, size + SIZE_BYTES, rest, self._resume_reading)

    def _receive_split_frame(self, frame: SplitFrame) -> None:
        """Read about PORTION_BYTES more of the frame, and handle the frame if it is then complete."""
        self._loud = frame.size >= LOUD_BYTES_MIN
        if frame.waits_for_budget:
            return self._watch()
        portion_ends = frame.received + PORTION_BYTES
        while not frame.is_whole():
            if frame.received >= portion_ends:
                return self._read_later()
            if not frame.reserve():
                return self._watch()
            if not frame.receive(self._recv_into):
                return self.close(None)
        self._split_frame = None
        if frame.size == SIZE_BYTES:  # only the size prefix was being read, so now start the frame itself
            return self._store_rest(frame.view)
        # After a smaller frame, keep using full reads of the shared buffer, because one read can fetch several frames.
        self._after_large = frame.size > SHARED_SIZE
        self._handled_frame, self._handled_size = frame, frame.size
        try:
            self._on_frame(self._owner, frame.view, SIZE_BYTES, frame.size)
        finally:
            self._release_handled_frame()
        # Schedule the handling of the requests that were received behind a frame that `defer_frame` postponed.
        if self._unhandled is not None:
            self._loud = True
            self._read_later()

    def _release_handled_frame(self) -> None:
        # This is a separate method because, right after the assignment, mypy assumes that `_handled_frame` is not None,
        # and compiled code would enforce that assumption.
        frame, self._handled_frame = self._handled_frame, None
        if frame is not None:  # None if the handler took the frame with `hold_frame` or `defer_frame`
            frame.release()

    def hold_frame(self, times: int = 1) -> HeldRequest | None:
        """Keep the current frame valid, and counted in the memory budget, until the result's `release` is called.

        The caller must have paused the connection. A frame in the shared receive buffer cannot be kept (see
        `HeldRequest.keeps_frame`). `times` is the request's memory use, including its decoded objects, as a multiple of
        the frame size. It is ignored for a frame below DECODED_SIZE_MIN. Return None if nothing is kept or counted.
        """
        frame, self._handled_frame = self._handled_frame, None
        size = self._handled_size
        decoded_bytes = size * (times - 1) if size >= DECODED_SIZE_MIN else 0
        if frame is None and not decoded_bytes:
            return None
        return HeldRequest(self._buffers.budget, frame, decoded_bytes)

    def may_decode(self) -> bool:
        """Return whether the current frame may be decoded, because it is small or the memory budget has room."""
        return self._handled_size < DECODED_SIZE_MIN or self._buffers.budget.may_decode()

    def defer_frame(self, buffer: memoryview, start: int, end: int) -> None:
        """Pass the current frame to `on_frame` again once the memory budget has room. Later frames wait until then."""
        frame, self._handled_frame = self._handled_frame, None
        if frame is None:
            whole = buffer[start - SIZE_BYTES : end]
            frame = SplitFrame(self._buffers, len(whole), whole, self._resume_reading)
        self._split_frame = frame
        frame.wait_until_decodable()
        self._watch()

    def is_too_slow(self) -> bool:
        """Return whether a partly received frame is arriving below the minimum rate. Called every FRAME_CHECK_SECONDS."""
        frame = self._split_frame
        if frame is None or self._pauses or frame.waits_for_budget or frame.is_whole():
            return False
        # Do not blame the peer if reading is paused because the broker's responses are not ready. A peer that does not
        # read its responses is still checked.
        if len(self._responses.waiting) >= PENDING_REQUESTS_MAX and not self._responses.socket_full:
            return False
        return frame.is_too_slow()


def _foreign_protocol(size: int) -> str | None:
    """Return an error message if `size` is really the first four bytes of another protocol such as TLS, or else None."""
    return explain_head((size & 0xFFFFFFFF).to_bytes(HEAD_BYTES, "big"))
