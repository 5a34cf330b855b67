from __future__ import annotations

import errno
import os
import socket
import sys
from types import SimpleNamespace
from unittest import mock

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kbroker.errors import ProtocolError
from kbroker.net import regions
from kbroker.net.buffers import READ_SIZE, SHARED_SIZE, Budget, Buffers
from kbroker.net.receiver import TURN_RESPONSE_BYTES_MAX
from kbroker.net.responses import PENDING_REQUESTS_MAX, UNSENT_BYTES_MAX, Slot
from kbroker.net.split_frame import BUDGET_STEP, HeldRequest
from kbroker.protocol.messages.api_versions import ApiVersionsResponse
from kbroker.storage.files.disk import RealDisk
from kbroker.storage.segments.region import Region
from kbroker.storage.segments.segment_file import SegmentFile
from tests.support.fake_net import FakeSocket, Wire, frame
from tests.support.memory_disk import MemoryDisk
from tests.support.processes import resident_kb

ONE = b"request one"
TWO = b"another request"


def echo(_: Wire, body: bytes) -> bytes:
    return b"<" + body + b">"


# -- frames in


def test_a_frame_is_handed_over_and_its_answer_sent_at_the_end_of_the_turn():
    wire = Wire(echo)

    wire.arrive(frame(ONE))

    assert [ONE] == wire.frames
    assert b"<request one>" == wire.sent


def test_several_frames_of_one_read_are_handed_over_in_order_and_answered_by_one_send():
    wire = Wire(echo)

    wire.arrive(frame(ONE) + frame(TWO) + frame(ONE))

    assert [ONE, TWO, ONE] == wire.frames
    assert b"<request one><another request><request one>" == wire.sent
    assert 1 == wire.sock.sends


class BufferHolder:
    """An item that keeps views of the receive buffer until `return_views` is called."""

    def __init__(self) -> None:
        self.returned = 0

    def return_views(self) -> None:
        self.returned += 1


def holding(holder, results):
    def serve(wire, body):
        holders = wire.turn.buffer_holders
        results.append(holders is not None)
        if holders is not None:
            holders.append(holder)
        assert not holder.returned
        if body == TWO:
            raise ProtocolError("a frame that is refused")
        return body

    return serve


@pytest.mark.parametrize("frames", [[ONE, ONE], [ONE, TWO, ONE]])
def test_views_of_several_frames_are_allowed_until_the_last_one_is_handled_or_one_fails(frames):
    holder, lent = BufferHolder(), []
    wire = Wire(holding(holder, lent))

    wire.arrive(b"".join(map(frame, frames)))

    assert [True, True] == lent
    assert 2 == holder.returned
    assert wire.turn.buffer_holders is None


def test_views_of_a_single_frame_are_not_allowed_after_its_handler():
    lent = []
    wire = Wire(holding(BufferHolder(), lent))

    wire.arrive(frame(ONE))

    assert [False] == lent


@pytest.mark.parametrize("at", range(1, len(frame(ONE) + frame(TWO))))
def test_frames_may_be_split_at_every_byte(at):
    stream = frame(ONE) + frame(TWO)
    wire = Wire(echo)

    wire.arrive(stream[:at], stream[at:])

    assert [ONE, TWO] == wire.frames


def test_frames_may_come_byte_by_byte():
    wire = Wire()

    wire.arrive(*(bytes([byte]) for byte in frame(ONE) + frame(TWO)))

    assert [ONE, TWO] == wire.frames


@given(
    st.lists(st.integers(10, 400) | st.integers(SHARED_SIZE - 20, SHARED_SIZE + 20), min_size=1, max_size=6),
    st.data(),
)
def test_frames_of_any_size_in_pieces_of_any_size_arrive_whole(sizes, data):
    bodies = [bytes([number + 1]) * size for number, size in enumerate(sizes)]
    stream = b"".join(map(frame, bodies))
    cuts = sorted(data.draw(st.lists(st.integers(0, len(stream)), max_size=8)))
    wire = Wire()

    wire.arrive(*filter(None, (stream[a:b] for a, b in zip([0, *cuts], [*cuts, len(stream)], strict=True))))

    assert bodies == wire.frames
    assert [] == wire.ends


def test_a_frame_larger_than_the_shared_buffer_gets_its_own():
    body = bytes(range(256)) * (READ_SIZE // 256 + 1)
    wire = Wire()

    wire.arrive(frame(ONE) + frame(body) + frame(TWO))

    assert [ONE, body, TWO] == wire.frames


@pytest.mark.parametrize("size", [-1, -(2**31), 0, 1, 9, 101, 2**31 - 1])
@pytest.mark.parametrize("pieces", [1, 2, 4])
def test_an_impossible_frame_size_closes_the_connection_with_one_reason(size, pieces):
    head = (size & 0xFFFFFFFF).to_bytes(4, "big") + bytes(12)
    wire = Wire(frame_size_max=100)

    step = 16 // pieces
    wire.arrive(*(head[at : at + step] for at in range(0, 16, step)))

    assert [] == wire.frames
    [error] = wire.ends
    assert isinstance(error, ProtocolError)
    assert f"a frame of {size} bytes" in str(error)
    assert wire.sock.closed


@pytest.mark.parametrize("size", [7, 8, 9])
def test_a_frame_too_small_for_a_header_that_comes_whole_is_refused_too(size):
    wire = Wire()

    wire.arrive(frame(bytes(size)))

    assert [] == wire.frames
    assert isinstance(wire.ends[0], ProtocolError)


def test_frames_before_a_bad_one_are_served():
    wire = Wire(echo)

    wire.arrive(frame(ONE) + b"\xff\xff\xff\xff" + bytes(20))

    assert [ONE] == wire.frames
    assert 1 == len(wire.ends)


@pytest.mark.parametrize(
    ("head", "what"),
    [
        (b"\x16\x03\x01\x02\x00\x01\x00", "TLS on a plaintext port"),
        (b"\x15\x03\x01\x00\x02\x02\x0a", "TLS on a plaintext port"),
        (b"GET / HTTP/1.1\r\n", "HTTP"),
        (b"PROXY UNKNOWN\r\n", "PROXY protocol header"),
        (b"\r\n\r\n\x00\r\nQUIT\n\x20\x00\x00\x00", "PROXY protocol header"),
    ],
)
def test_the_error_names_the_protocol_of_a_peer_that_does_not_speak_kafkas(head, what):
    wire = Wire()

    wire.arrive(head)

    assert what in str(wire.ends[0])


def test_a_peer_that_closes_even_inside_a_frame_is_no_error():
    for rest in (b"", frame(ONE)[:7]):
        wire = Wire()

        wire.arrive(*filter(None, [rest]), b"")

        assert [None] == wire.ends


def test_a_reset_closes_once():
    wire = Wire()
    reset = ConnectionResetError(104, "Connection reset by peer")

    wire.arrive(reset)
    wire.connection.close(None)

    assert [reset] == wire.ends


def test_closing_while_a_frame_is_served_leaves_the_rest_unserved():
    wire = Wire(lambda wire, _: wire.connection.close(None))

    wire.arrive(frame(ONE) + frame(TWO))

    assert [ONE] == wire.frames
    assert [None] == wire.ends
    assert b"" == wire.sent


def test_a_failure_while_serving_closes_that_connection_and_nothing_else():
    """The event loop calls connections directly: no exception may reach it."""

    def fail(*_: object) -> None:
        raise ValueError("a mistake of ours")

    wire = Wire(fail)

    wire.arrive(frame(ONE))

    assert ["a mistake of ours"] == [str(error) for error in wire.ends]


# -- answers out


def test_responses_are_sent_in_request_order_whichever_is_ready_first():
    slots = {body: Slot() for body in (b"a" * 10, b"b" * 10, b"c" * 10)}
    wire = Wire(lambda wire, body: slots[body])
    for slot in slots.values():
        slot.bind(wire.connection.responses, 0, 0)
    wire.arrive(*map(frame, slots))

    slots[b"c" * 10].fill_encoded(b"third")
    wire.run()
    assert b"" == wire.sent
    slots[b"a" * 10].fill_encoded(b"first ")
    wire.run()
    assert b"first " == wire.sent
    slots[b"b" * 10].fill_encoded(b"second ")
    wire.run()

    assert b"first second third" == wire.sent


def test_an_empty_response_sends_nothing():
    slot = Slot()
    wire = Wire(lambda wire, body: slot if body == ONE else b"second")
    slot.bind(wire.connection.responses, 0, 0)

    wire.arrive(frame(ONE) + frame(TWO))
    slot.fill_encoded(b"")
    wire.run()

    assert b"second" == wire.sent


def test_a_slot_filled_after_the_connection_closed_sends_nothing():
    slot = Slot()
    wire = Wire(lambda wire, body: slot)
    slot.bind(wire.connection.responses, 0, 0)

    wire.arrive(frame(ONE), b"")
    slot.fill_encoded(b"too late")
    wire.run()

    assert b"" == wire.sent


@pytest.mark.parametrize("value", [1 << 40, None, "x"], ids=["too large", "null", "text"])
def test_a_response_that_cannot_be_encoded_closes_its_connection_and_raises_nothing(value):
    slot = Slot()
    wire = Wire(lambda wire, body: slot)
    slot.bind(wire.connection.responses, 4, 7)
    wire.arrive(frame(ONE))

    slot.fill(ApiVersionsResponse(throttle_time_ms=value, api_keys=[]))

    assert [False, 1] == [wire.connection.open, len(wire.ends)]
    assert wire.ends[0] is not None


@pytest.mark.parametrize("send_max", [1, 2, 7, 1000])
def test_a_slow_reader_gets_every_byte(send_max):
    parts = [b"head", memoryview(b"x" * 300), b"tail"]
    wire = Wire(
        lambda wire, body: list(parts) if body == ONE else b"plain", sock=FakeSocket(send_max=send_max)
    )

    wire.arrive(frame(ONE) + frame(TWO) + frame(ONE))

    whole = b"".join(parts)
    assert whole + b"plain" + whole == wire.sent


def test_sending_goes_on_when_the_socket_takes_bytes_again():
    wire = Wire(echo, sock=FakeSocket(room=5))

    wire.arrive(frame(ONE) + frame(TWO))
    assert b"<requ" == wire.sent
    assert wire.net.writes(wire.sock)
    wire.sock.room = 1000
    wire.run()

    assert b"<request one><another request>" == wire.sent
    assert not wire.net.writes(wire.sock)


def test_an_error_while_sending_closes_the_connection():
    broken = BrokenPipeError(32, "Broken pipe")
    wire = Wire(echo)
    wire.sock.send_error = broken

    wire.arrive(frame(ONE))

    assert [broken] == wire.ends


# -- back-pressure


def test_a_peer_that_takes_no_responses_is_not_read_from_until_it_does():
    big = bytes(1 << 20)
    wire = Wire(lambda *_: big, sock=FakeSocket(room=0))

    wire.arrive(*[frame(ONE)] * 20)
    held = len(wire.frames)
    assert UNSENT_BYTES_MAX // len(big) + 1 == held
    assert not wire.net.reads(wire.sock)

    wire.sock.room = 1 << 40
    wire.run()
    assert 20 == len(wire.frames)
    assert 20 * len(big) == len(wire.sent)


def test_many_requests_of_one_read_do_not_fill_memory_with_responses():
    """256 KiB hold 13,000 small requests, whose responses must not all be in memory at once."""
    big = bytes(1 << 20)
    wire = Wire(lambda *_: big, sock=FakeSocket(room=0))

    wire.arrive(frame(ONE) * 40 + frame(TWO)[:9])
    assert UNSENT_BYTES_MAX // len(big) + 1 == len(wire.frames)

    wire.sock.room = 1 << 40
    wire.arrive(frame(TWO)[9:])
    assert [ONE] * 40 + [TWO] == wire.frames
    assert 41 * len(big) == len(wire.sent)


def test_small_requests_with_large_responses_are_handled_over_several_turns():
    response = bytes(TURN_RESPONSE_BYTES_MAX // 2)
    wire = Wire(lambda *_: response)

    wire.sock.arrive(frame(ONE) * 20 + frame(TWO)[:9])
    wire.net.watched[wire.sock][0]()
    assert 3 == len(wire.frames)
    wire.turn.run()
    assert 6 == len(wire.frames)

    wire.arrive(frame(TWO)[9:])
    assert [ONE] * 20 + [TWO] == wire.frames
    assert 21 * len(response) == len(wire.sent)


@pytest.mark.parametrize("later", [False, True], ids=["at once", "by a slot"])
@pytest.mark.parametrize("parts", [1, 100])
def test_responses_of_any_shape_count_as_unsent_while_the_peer_takes_none(parts, later):
    """Otherwise 256 responses of megabytes could wait behind the first one without being counted."""
    response = [b"x" * (1_000_000 // parts)] * parts
    slots: list[Slot] = []

    def serve(wire: Wire, _: bytes) -> object:
        if not later:
            return response
        slots.append(Slot())
        slots[-1].bind(wire.connection.responses, 0, 0)
        return slots[-1]

    wire = Wire(serve)
    wire.sock.room = 0
    for _ in range(50):
        wire.arrive(frame(ONE))
        for slot in slots:
            if slot.encoded is None:
                wire.step(lambda slot=slot: slot.fill_encoded(response if parts > 1 else response[0]))

    assert UNSENT_BYTES_MAX // 1_000_000 + 1 == len(wire.frames)
    assert not wire.net.reads(wire.sock)

    wire.sock.room = 1 << 40
    wire.run()

    assert 50 == len(wire.frames)
    assert 0 == wire.connection.responses.unsent_bytes
    assert wire.net.reads(wire.sock)


def test_many_unanswered_requests_stop_reading_until_some_are_answered():
    slots: list[Slot] = []

    def later(wire: Wire, _: bytes) -> Slot:
        slots.append(slot := Slot())
        slot.bind(wire.connection.responses, 0, 0)
        return slot

    wire = Wire(later)
    wire.arrive(*[frame(ONE)] * (PENDING_REQUESTS_MAX + 10))
    assert PENDING_REQUESTS_MAX == len(wire.frames)
    assert not wire.net.reads(wire.sock)

    slots[0].fill_encoded(b"1")
    wire.run()

    assert b"1" == wire.sent
    assert PENDING_REQUESTS_MAX + 1 == len(wire.frames)


def test_many_unanswered_requests_that_came_in_one_read_stop_reading_too():
    slots: list[Slot] = []

    def later(wire: Wire, _: bytes) -> Slot:
        slots.append(slot := Slot())
        slot.bind(wire.connection.responses, 0, 0)
        return slot

    wire = Wire(later)
    wire.arrive(frame(ONE) * (3 * PENDING_REQUESTS_MAX))
    assert PENDING_REQUESTS_MAX == len(wire.frames)

    done = 0
    while done < len(slots):
        slots[done].fill_encoded(b".")
        done += 1
        wire.run()

    assert 3 * PENDING_REQUESTS_MAX == len(wire.frames) == len(wire.sent)


def test_frames_that_have_arrived_before_a_pause_are_handled_after_it():
    wire = Wire(lambda wire, body: wire.connection.pause() if body == ONE else None)

    wire.arrive(frame(ONE) + frame(TWO) + frame(b"third frame")[:8])
    assert [ONE] == wire.frames
    assert not wire.net.reads(wire.sock)

    wire.connection.resume()
    wire.run()
    assert [ONE, TWO] == wire.frames
    wire.arrive(frame(b"third frame")[8:])

    assert [ONE, TWO, b"third frame"] == wire.frames


def test_reading_resumes_after_the_last_of_several_pauses():
    """A stop pauses all; a handler that ends its own pause meanwhile must not bring new requests in."""
    wire = Wire(echo)
    wire.connection.pause()
    wire.connection.pause()
    wire.arrive(frame(ONE))

    wire.step(wire.connection.resume)
    assert ([], False) == (wire.frames, wire.net.reads(wire.sock))

    wire.step(wire.connection.resume)
    assert [ONE] == wire.frames


def test_resumed_frames_are_not_handled_in_the_middle_of_another_connections_frames():
    """The other frames are in the shared buffer, and logs may still have views of them."""
    holder = BufferHolder()
    first = Wire(lambda wire, body: wire.connection.pause() if body == ONE else None)
    first.arrive(frame(ONE) + frame(TWO))

    def serve(wire, body):
        if body == ONE:
            wire.turn.buffer_holders.append(holder)
        else:
            first.connection.resume()

    second = Wire(serve, turn=first.turn)
    second.sock.arrive(frame(ONE) + frame(TWO))
    read, _ = second.net.watched[second.sock]
    read()

    assert (1, [ONE]) == (holder.returned, first.frames)
    first.run()
    assert [ONE, TWO] == first.frames


def test_pause_in_the_middle_of_a_large_frame_loses_nothing():
    body = bytes(range(256)) * 4096
    wire = Wire()
    wire.arrive(frame(body)[:500_000])

    wire.connection.pause()
    wire.sock.arrive(frame(body)[500_000:] + frame(ONE))
    wire.run()
    assert [] == wire.frames
    wire.connection.resume()
    wire.run()

    assert [body, ONE] == wire.frames


def test_pause_while_the_socket_is_full_still_sends():
    wire = Wire(echo, sock=FakeSocket(room=3))
    wire.arrive(frame(ONE))

    wire.connection.pause()
    wire.sock.room = 100
    wire.run()

    assert b"<request one>" == wire.sent


# -- the budget


BUDGET = BUDGET_STEP
LARGE = SHARED_SIZE + 2 * BUDGET_STEP


def large(number: int) -> bytes:
    return bytes([number]) * LARGE


def pieces_of(number: int) -> list[bytes]:
    """A large frame in reads of 64 KiB."""
    data = frame(large(number))
    return [data[at : at + (1 << 16)] for at in range(0, len(data), 1 << 16)]


def test_a_large_frame_waits_for_the_budget_and_arrives_when_memory_is_released():
    buffers = Buffers(Budget(BUDGET))
    first, second, third = (Wire(buffers=buffers, frame_size_max=10 << 20) for _ in range(3))

    half = len(pieces_of(1)) // 2
    for number, wire in enumerate((first, second, third)):
        wire.arrive(*pieces_of(number)[:half])
    second.arrive(*pieces_of(1)[half:])
    third.arrive(*pieces_of(2)[half:])
    assert [large(1)] == second.frames  # the one that nothing stops
    assert [large(2)] == third.frames  # and the next one
    assert 0 == buffers.budget.left

    first.arrive(*pieces_of(0)[half:])

    assert [large(0)] == first.frames
    assert BUDGET == buffers.budget.left


def test_a_connection_is_not_read_from_while_its_frame_waits_for_the_budget():
    buffers = Buffers(Budget(BUDGET))
    first, second, third = (Wire(buffers=buffers, frame_size_max=10 << 20) for _ in range(3))
    for number, wire in enumerate((first, second, third)):
        wire.arrive(*pieces_of(number)[:-1])

    waiting = [wire for wire in (first, second, third) if not wire.net.reads(wire.sock)]

    assert waiting
    assert all(
        wire.connection._receiver._split_frame.received <= SHARED_SIZE + BUDGET_STEP for wire in waiting
    )
    for number, wire in enumerate((first, second, third)):
        wire.arrive(pieces_of(number)[-1])
    for wire in (first, second, third):
        wire.run()
    assert [[large(0)], [large(1)], [large(2)]] == [wire.frames for wire in (first, second, third)]
    assert BUDGET == buffers.budget.left


def test_small_frames_do_not_wait_for_a_peer_that_holds_the_whole_budget():
    buffers = Buffers(Budget(BUDGET))
    hog, other = Wire(buffers=buffers, frame_size_max=10 << 20), Wire(buffers=buffers)
    hog.arrive(*pieces_of(0)[:-1])
    assert buffers.budget.left <= 0

    other.arrive(frame(ONE)[:10], frame(ONE)[10:])

    assert [ONE] == other.frames


def test_a_frame_larger_than_the_whole_budget_arrives_alone():
    wire = Wire(budget=100, frame_size_max=10 << 20)

    wire.arrive(*pieces_of(1))

    assert [large(1)] == wire.frames
    assert 100 == wire.buffers.budget.left


def test_a_connection_that_closes_releases_its_share_of_the_budget():
    buffers = Buffers(Budget(100))
    first, second, third = (Wire(buffers=buffers, frame_size_max=10 << 20) for _ in range(3))
    first.arrive(*pieces_of(1)[:-1])
    second.arrive(*pieces_of(2))
    third.arrive(*pieces_of(3))
    assert [[], []] == [second.frames, third.frames]

    second.connection.close(None)  # while it waits
    first.arrive(b"")
    third.run()

    assert [large(3)] == third.frames
    assert 100 == buffers.budget.left


def test_a_frame_whose_handler_fails_releases_its_share_of_the_budget():
    def refuse(*_: object) -> None:
        raise ProtocolError("no")

    wire = Wire(refuse, budget=BUDGET, frame_size_max=10 << 20)

    wire.arrive(*pieces_of(1))

    assert 1 == len(wire.ends)
    assert BUDGET == wire.buffers.budget.left


def test_a_held_frame_stays_valid_and_counts_in_the_budget_until_its_release():
    kept: list[HeldRequest | None] = []
    frames: list[memoryview] = []

    def keep(connection, view, start, end) -> None:
        connection.pause()
        frames.append(view[start:end])
        kept.append(connection.hold_frame())

    buffers = Buffers(Budget(LARGE))
    first, second = (Wire(buffers=buffers, frame_size_max=10 << 20, on_frame=keep) for _ in range(2))
    first.arrive(*pieces_of(1))
    second.arrive(*pieces_of(2))
    taken = 2 * (LARGE + 4 - SHARED_SIZE)
    assert LARGE - taken == buffers.budget.left
    assert first.connection.open
    assert second.connection.open

    second.connection.close()  # whoever keeps it looks at it all the same
    assert LARGE - taken == buffers.budget.left
    assert [large(1), large(2)] == frames

    for each in kept:
        each.release()
        each.release()
    assert LARGE == buffers.budget.left


def test_a_held_frame_counts_several_times_for_what_was_decoded_from_it():
    kept: list[HeldRequest | None] = []

    def keep(connection, view, start, end) -> None:
        connection.pause()
        kept.append(connection.hold_frame(10))

    buffers = Buffers(Budget(2 * LARGE))
    first, second, third = (Wire(buffers=buffers, frame_size_max=10 << 20, on_frame=keep) for _ in range(3))
    taken = LARGE + 4 - SHARED_SIZE
    first.arrive(*pieces_of(1))
    assert 2 * LARGE - taken - 9 * (LARGE + 4) == buffers.budget.left

    second.arrive(*pieces_of(2))  # one that the limit does not stop
    third.arrive(*pieces_of(3))
    assert 2 == len(kept)

    kept[1].release()
    third.run()
    assert 3 == len(kept)
    for each in kept:
        each.release()
    assert 2 * LARGE == buffers.budget.left


def test_a_frame_in_the_shared_buffer_cannot_be_held():
    kept: list[HeldRequest | None] = []
    wire = Wire(lambda wire, body: kept.append(wire.connection.hold_frame()))

    wire.arrive(frame(ONE), frame(ONE) + frame(TWO))
    wire.arrive(frame(ONE)[:10], frame(ONE)[10:])  # but this one has one of its own

    assert [True, True, True, False] == [each is None for each in kept]


class Pending(FakeSocket):
    """A socket that, like a TLS stream, does not announce what has arrived while reading was stopped."""

    piece_max = 1 << 20

    def send_one(self, piece: bytes) -> int:
        return self.send(piece)

    def pending(self) -> bool:
        return bool(self.arriving)

    def wants_write(self) -> bool:
        return False


def test_bytes_that_a_tls_stream_has_decrypted_are_read_when_the_budget_grants_memory():
    buffers = Buffers(Budget(100))
    first = Wire(buffers=buffers, frame_size_max=10 << 20)
    sock = Pending()
    second = Wire(buffers=buffers, frame_size_max=10 << 20, sock=sock, stream=sock)
    first.arrive(*pieces_of(1)[:-1])
    second.arrive(*pieces_of(2))
    assert [] == second.frames

    first.arrive(pieces_of(1)[-1])
    for _ in range(100):  # a share in each turn, and no call from the socket
        second.turn.run()

    assert [large(2)] == second.frames


def test_the_declared_size_of_a_frame_takes_no_memory_until_its_bytes_arrive():
    """A size costs a peer four bytes: 100 MB of it must not cost the broker 100 MB."""
    wire = Wire(frame_size_max=100 << 20)
    before = resident_kb()

    wire.arrive((100 << 20).to_bytes(4, "big") + bytes(1000))

    assert resident_kb() - before < 8 << 10


# -- regions of files


class FakeFile:
    """A file in memory; `cold` pages must be read by a thread first."""

    path = "/data/segment.log"

    def __init__(self, data: bytes, *, cold: bool = False, mapped: bool = True) -> None:
        self.data = data
        self.size = len(data)
        self.cold = cold
        self.mapped = mapped
        self.maps = 0

    def from_memory(self, at: int, size: int) -> bytes | None:
        return None

    def read_into(self, view: memoryview, at: int, *, wait: bool = True) -> int:
        if self.cold and not wait:
            raise BlockingIOError
        self.cold = False
        piece = self.data[at : at + len(view)]
        view[: len(piece)] = piece
        return len(piece)

    def is_cached(self, at: int, size: int) -> bool:
        return not self.cold

    def map(self, size: int) -> memoryview | None:
        if not self.mapped or size > len(self.data):
            return None
        self.maps += 1
        return memoryview(self.data)


def region_of(file: FakeFile, at: int, size: int) -> Region:
    return Region(SimpleNamespace(truncations=0), file, at, size)


DATA = (bytes(n * 7 % 251 for n in range(251)) * 12_533)[: 3 << 20]


@pytest.mark.parametrize("mapped", [True, False])
@pytest.mark.parametrize("send_max", [1 << 40, 50_001])
@pytest.mark.parametrize("size", [1, 5000, 40_000, (2 << 20) + 17])
def test_a_region_is_sent_between_the_bytes_before_and_behind_it(size, send_max, mapped):
    file = FakeFile(DATA, mapped=mapped)
    response = [b"header", region_of(file, 100, size), b"more", region_of(file, 7, 3), b"end"]
    wire = Wire(lambda wire, body: response if body == ONE else b"next", sock=FakeSocket(send_max=send_max))

    wire.arrive(frame(ONE) + frame(TWO))

    assert b"header" + DATA[100 : 100 + size] + b"more" + DATA[7:10] + b"endnext" == wire.sent
    assert (size >= regions.REGION_MAP_MIN and mapped) == bool(file.maps)


@pytest.mark.parametrize("size", [100, 40_000])
def test_a_region_is_sent_together_with_the_bytes_around_it(size):
    """What comes behind the records would be a packet of its own, and a round of the peer's loop."""
    response = [b"header", region_of(FakeFile(DATA), 0, size), b"end"]
    wire = Wire(lambda wire, body: response if body == ONE else b"next")

    wire.arrive(frame(ONE) + frame(TWO))

    assert b"header" + DATA[:size] + b"endnext" == wire.sent
    assert 1 == wire.sock.sends


def many_regions(file: FakeFile, sizes: list[int]) -> tuple[list, bytes]:
    """Return a response with a header before each region, and its bytes."""
    parts, whole = [], b""
    for number, size in enumerate(sizes):
        parts += [b"<%d>" % number, region_of(file, 13 * number, size)]
        whole += b"<%d>" % number + DATA[13 * number : 13 * number + size]
    return parts, whole


@pytest.mark.parametrize("size", [100, 40_000, 1 << 20])
@pytest.mark.parametrize("send_max", [1 << 40, 30_001])
def test_a_region_that_its_file_keeps_in_memory_is_neither_read_nor_mapped(size, send_max):
    file = SimpleNamespace(from_memory=lambda at, size: DATA[at : at + size])
    region = region_of(file, 5, size)
    region.mark_final()
    wire = Wire(lambda *_: [b"header", region, b"end"], sock=FakeSocket(send_max=send_max))

    wire.arrive(frame(ONE))

    assert b"header" + DATA[5 : 5 + size] + b"end" == wire.sent


def test_the_end_of_a_file_is_sent_without_a_map_which_the_next_append_would_outdate():
    file = FakeFile(DATA)
    wire = Wire(lambda *_: [region_of(file, len(DATA) - 100_000, 100_000)])

    wire.arrive(frame(ONE))

    assert (DATA[-100_000:], 0) == (wire.sent, file.maps)


@pytest.mark.parametrize(
    "is_final, refusal", [(True, None), (False, None), (True, OSError(errno.EINVAL, "Invalid argument"))]
)
def test_a_large_region_arrives_through_a_real_socket_and_only_a_final_one_by_sendfile(
    tmp_path, is_final, refusal
):
    (tmp_path / "segment.log").write_bytes(DATA)
    region = region_of(RealDisk().open(str(tmp_path / "segment.log")), 5, len(DATA) - 10)
    region.is_final = is_final
    ours, theirs = socket.socketpair()
    ours.setblocking(False)
    theirs.settimeout(10)
    wire, expected, arrived = Wire(sock=ours), b"header" + DATA[5:-5] + b"end", b""

    with ours, theirs, mock.patch("os.sendfile", wraps=os.sendfile, side_effect=refusal) as sendfile:
        wire.connection.responses.put([b"header", region, b"end"])
        while len(arrived) < len(expected):
            wire.connection.responses.on_writable()
            wire.turn.run()
            arrived += theirs.recv(1 << 20)
    region.file.close()

    assert expected == arrived
    assert (is_final and sys.platform == "linux") == sendfile.called


def test_the_small_regions_of_many_partitions_are_sent_with_one_call():
    response, whole = many_regions(FakeFile(DATA), [500] * 100)
    wire = Wire(lambda *_: response)

    wire.arrive(frame(ONE))

    assert (whole, 1) == (wire.sent, wire.sock.sends)


@pytest.mark.parametrize("mapped", [True, False])
@pytest.mark.parametrize("send_max", [1 << 40, 1_001])
def test_small_and_large_regions_arrive_in_order_however_little_the_socket_takes(send_max, mapped):
    sizes = [
        1,
        700,
        40_000,
        3,
        32_767,
        32_767,
        32_767,
        32_768,
        131_071,
        131_072,
        9,
        *[10] * 1_200,
        *[5_000] * 30,
    ]
    response, whole = many_regions(FakeFile(DATA, mapped=mapped), sizes)
    wire = Wire(lambda *_: response, sock=FakeSocket(send_max=send_max))

    wire.arrive(frame(ONE))

    assert whole == wire.sent


def test_a_share_sends_the_full_batches_of_many_partitions_with_one_call():
    response, whole = many_regions(FakeFile(DATA), [40_000] * 16)
    wire = Wire(lambda *_: response)

    wire.arrive(frame(ONE))

    assert (whole, 3) == (wire.sent, wire.sock.sends)  # two regions at once, and seven in each share


def test_a_mapped_region_among_tiny_ones_is_not_copied_since_its_file_may_be_truncated():
    response, whole = many_regions(FakeFile(DATA), [*[10] * 100, 40_000])
    wire = Wire(lambda *_: response)

    with mock.patch.object(wire.sock, "sendmsg", wraps=wire.sock.sendmsg) as sendmsg:
        wire.arrive(frame(ONE))

    assert whole == wire.sent
    assert sendmsg.call_args.args[0][-1].obj is DATA


def in_tail(batches: list[bytes]) -> Region:
    file = SegmentFile(MemoryDisk().open("/segment.log", create=True))
    file.hold(batches, lambda write: write())
    return region_of(file, 0, file.size)


BATCHES = [DATA[at : at + 16_000] for at in range(5)]


@pytest.mark.parametrize("send_max", [1 << 40, 1_001])
@pytest.mark.parametrize("is_for_follower", [False, True])
def test_large_batches_in_memory_reach_the_socket_without_a_copy(send_max, is_for_follower):
    wire = Wire(sock=FakeSocket(send_max=send_max))

    with mock.patch.object(wire.sock, "sendmsg", wraps=wire.sock.sendmsg) as sendmsg:
        if is_for_follower:
            wire.connection.responses.put_pieces([b"header", *BATCHES])
        else:
            wire.connection.responses.put([b"header", in_tail(BATCHES)])
        wire.run()

    assert b"header" + b"".join(BATCHES) == wire.sent
    assert list(map(id, BATCHES)) == list(map(id, sendmsg.call_args_list[0].args[0][1:]))


def test_large_batches_of_a_truncated_log_are_not_sent():
    region = in_tail(BATCHES)
    region.log.truncations += 1
    wire = Wire(lambda *_: [b"header", region])

    wire.arrive(frame(ONE))

    assert (b"", [OSError]) == (wire.sent, list(map(type, wire.ends)))


def test_small_regions_before_a_cold_one_are_sent_and_the_rest_follows():
    warm, cold = FakeFile(DATA), FakeFile(DATA, cold=True)
    response = [b"a", region_of(warm, 0, 9), b"b", region_of(cold, 9, 9), b"c", region_of(warm, 18, 9)]
    wire = Wire(lambda *_: response)

    wire.arrive(frame(ONE))
    assert b"a" + DATA[:9] + b"b" == wire.sent
    while wire.threads.step():
        wire.run()

    assert b"a" + DATA[:9] + b"b" + DATA[9:18] + b"c" + DATA[18:27] == wire.sent


@pytest.mark.parametrize("size", [5000, 40_000])
def test_cold_pages_are_read_by_a_thread_while_later_responses_wait(size):
    file = FakeFile(DATA, cold=True)
    response = [b"header", region_of(file, 0, size)]
    wire = Wire(lambda wire, body: response if body == ONE else b"next")

    wire.arrive(frame(ONE) + frame(TWO))
    assert b"header" == wire.sent
    while wire.threads.step():
        wire.run()

    assert b"header" + DATA[:size] + b"next" == wire.sent


def test_cold_pages_are_read_once_however_many_responses_wait_behind_them():
    wire = Wire(lambda wire, body: [b"header", region_of(FakeFile(DATA, cold=True), 0, 5000)])
    for _ in range(10):
        wire.arrive(frame(ONE))
    assert 1 == len(wire.threads.waiting)

    while wire.threads.step():
        wire.run()
        assert 1 >= len(wire.threads.waiting)

    assert (b"header" + DATA[:5000]) * 10 == wire.sent


def test_a_failed_read_of_cold_pages_closes_the_connection():
    file = FakeFile(DATA, cold=True)
    wire = Wire(lambda *_: [b"header", region_of(file, 0, 5000)])
    wire.arrive(frame(ONE))

    error = OSError(5, "Input/output error")

    def broken(*_: object, **__: object) -> int:
        raise error

    file.read_into = broken
    wire.threads.step()

    assert [error] == wire.ends


def test_a_read_of_cold_pages_that_ends_after_the_connection_changes_nothing():
    wire = Wire(lambda *_: [b"header", region_of(FakeFile(DATA, cold=True), 0, 5000)])
    wire.arrive(frame(ONE), b"")

    wire.threads.step()
    wire.run()

    assert [None] == wire.ends


def test_a_region_of_a_log_that_was_truncated_closes_the_connection():
    log = SimpleNamespace(truncations=0)
    region = Region(log, FakeFile(DATA), 0, 5000)
    slot = Slot()
    wire = Wire(lambda *_: slot)
    slot.bind(wire.connection.responses, 0, 0)
    wire.arrive(frame(ONE))

    log.truncations += 1
    slot.fill_encoded([b"header", region])
    wire.run()

    assert ["the file was truncated before the response was sent"] == [str(error) for error in wire.ends]
    assert b"" == wire.sent


@pytest.mark.parametrize("mapped", [True, False])
def test_a_file_that_is_shorter_than_its_region_closes_the_connection(mapped):
    wire = Wire(lambda *_: [b"header", region_of(FakeFile(DATA[:1000], mapped=mapped), 0, 50_000)])

    wire.arrive(frame(ONE))

    [error] = wire.ends
    assert isinstance(error, OSError)


def test_a_large_frame_is_read_over_many_turns():
    wire = Wire(frame_size_max=8 << 20)
    wire.sock.arrive(frame(DATA))
    turns = 0
    while not wire.frames and turns < 100:
        wire.net.watched[wire.sock][0]()
        wire.turn.run()
        turns += 1

    assert [DATA] == wire.frames
    assert turns >= 10


def test_a_large_response_leaves_in_shares_and_none_of_it_with_the_small_responses():
    wire = Wire()
    wire.connection.responses.put([b"header", region_of(FakeFile(DATA), 0, len(DATA))])

    wire.turn.run(bulk=False)
    assert b"" == wire.sent
    wire.turn.run()
    assert 0 < len(wire.sent) < len(DATA) / 2
    wire.run()
    assert b"header" + DATA == wire.sent


def test_the_requests_of_one_read_wait_for_a_share_when_their_time_is_over():
    wire = Wire()
    wire.turn.monotonic = lambda: len(wire.frames) * 0.0015
    wire.sock.arrive(frame(ONE) * 10)

    wire.net.watched[wire.sock][0]()
    assert [ONE] * 2 == wire.frames
    wire.run()
    assert [ONE] * 10 == wire.frames
