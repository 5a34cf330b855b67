from __future__ import annotations

import random
import socket
import ssl
from collections.abc import Iterator
from contextlib import suppress
from types import SimpleNamespace

import pytest
import trustme

from kbroker.net import responses
from kbroker.net.send_limits import PLAIN_LIMITS, SendLimits
from kbroker.net.tls_stream import TlsStream
from kbroker.storage.segments.region import Region
from tests.support.fake_net import Wire, frame

MIB = 1 << 20


@pytest.fixture(scope="module")
def contexts() -> tuple[ssl.SSLContext, ssl.SSLContext]:
    """Return a server's context, and a client's that trusts it."""
    authority = trustme.CA()
    server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.issue_cert("localhost").configure_cert(server)
    client = ssl.create_default_context()
    authority.configure_trust(client)
    return server, client


class Pair:
    """A `Connection` over TLS, and a client in memory whose bytes the test carries over."""

    def __init__(self, contexts, serve=None, version=ssl.TLSVersion.MAXIMUM_SUPPORTED) -> None:
        ours, theirs = socket.socketpair()
        ours.setblocking(False)
        theirs.setblocking(False)
        for sock in (ours, theirs):
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 16384)
        self.their_socket = theirs
        server, client = contexts
        server.maximum_version = version
        self.socket = server.wrap_socket(ours, server_side=True, do_handshake_on_connect=False)
        self.incoming, self.outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self.client = client.wrap_bio(self.incoming, self.outgoing, server_hostname="localhost")
        self.wire = Wire(serve, frame_size_max=8 * MIB, sock=self.socket, stream=TlsStream(self.socket))
        self.unsent = b""
        self.received = bytearray()

    def turn(self, step: int = 1 << 20) -> None:
        """Carry up to `step` bytes each way, and let the connection handle them."""
        self.unsent += self.outgoing.read()
        if self.unsent:
            try:
                self.unsent = self.unsent[self.their_socket.send(self.unsent[:step]) :]
            except BlockingIOError:
                pass
        read, write = self.wire.net.watched.get(self.socket, (None, None))
        if read is not None:
            read()
        read, write = self.wire.net.watched.get(self.socket, (None, None))
        if write is not None:
            write()
        if self.wire.turn.busy:
            self.wire.turn.run()
        try:
            got = self.their_socket.recv(min(step, 50_000))
            if got:
                self.incoming.write(got)
            else:
                self.incoming.write_eof()
        except BlockingIOError:
            pass

    def shake_hands(self, step: int = 1 << 20) -> None:
        for _ in range(20_000):
            try:
                return self.client.do_handshake()
            except ssl.SSLWantReadError:
                self.turn(step)
        raise AssertionError("no handshake")

    def read_until(self, size: int, step: int = 1 << 20) -> bytes:
        for _ in range(200_000):
            self.turn(step)
            try:
                while len(self.received) < size:
                    self.received += self.client.read(1 << 20)
            except ssl.SSLWantReadError:
                continue
            return bytes(self.received)
        raise AssertionError(f"{len(self.received)} of {size} bytes came")

    def until_frames(self, count: int, step: int = 1 << 20) -> list[bytes]:
        for _ in range(200_000):
            if len(self.wire.frames) >= count:
                return self.wire.frames
            self.turn(step)
        raise AssertionError(f"{len(self.wire.frames)} of {count} frames came")

    def close(self) -> None:
        self.wire.connection.close(None)
        self.their_socket.close()


@pytest.fixture
def pair_of(contexts) -> Iterator[object]:
    pairs: list[Pair] = []

    def make(serve=None, **options) -> Pair:
        pairs.append(Pair(contexts, serve, **options))
        return pairs[-1]

    yield make
    for pair in pairs:
        pair.close()


@pytest.mark.parametrize("step", [1, 7, 1 << 20])
def test_a_handshake_and_a_request_may_arrive_in_pieces_of_any_size(pair_of, step):
    pair = pair_of(lambda wire, body: b"answer")
    pair.shake_hands(step)

    pair.client.write(frame(b"0123456789"))

    assert b"answer" == pair.read_until(6, step)


def test_frames_and_their_sizes_may_be_in_any_tls_records(pair_of):
    """Bytes that OpenSSL has decrypted are not announced by the socket: they must be read all the same."""
    pair = pair_of()
    pair.shake_hands()
    bodies = [bytes([n]) * (10 + n * 37) for n in range(40)]
    stream = b"".join(map(frame, bodies))
    cuts = sorted(random.Random(3).sample(range(1, len(stream)), 60))

    for start, end in zip([0, *cuts], [*cuts, len(stream)], strict=True):
        pair.client.write(stream[start:end])

    assert bodies == pair.until_frames(len(bodies))


@pytest.mark.parametrize("at", [1, 2, 3, 4, 5])
def test_the_rest_of_a_frame_is_read_when_its_size_came_in_a_tls_record_of_its_own(pair_of, at):
    pair = pair_of()
    pair.shake_hands()
    data = frame(b"0123456789")
    pair.client.write(data[:at])
    for _ in range(5):
        pair.turn()

    pair.client.write(data[at:] + frame(b"next one in the same record"))
    pair.unsent += pair.outgoing.read()
    pair.their_socket.send(pair.unsent)
    pair.unsent = b""
    pair.wire.net.watched[pair.socket][0]()  # the socket announces it once
    assert not pair.wire.ends

    assert [b"0123456789", b"next one in the same record"] == pair.wire.frames


def test_megabytes_go_both_ways_through_small_socket_buffers(pair_of):
    rng = random.Random(5)
    response = rng.randbytes(3 * MIB)
    body = rng.randbytes(2 * MIB)
    pair = pair_of(lambda wire, body: [b"head", memoryview(response), b"tail"])
    pair.shake_hands()

    pair.client.write(frame(body) + frame(body))

    whole = b"head" + response + b"tail"
    assert whole * 2 == pair.read_until(2 * len(whole))
    assert [body, body] == pair.wire.frames


@pytest.mark.parametrize("size", [3_000, 40_000, 131_071, 200_000])
def test_the_regions_of_many_partitions_arrive_once_although_sends_are_repeated(pair_of, size):
    data = random.Random(1).randbytes(size * ((2 << 20) // size))
    file = SimpleNamespace(from_memory=lambda at, size: data[at : at + size])
    regions = [Region(SimpleNamespace(truncations=0), file, at, size) for at in range(0, len(data), size)]
    pair = pair_of(lambda *_: [*regions, b"end"])
    pair.shake_hands()

    pair.client.write(frame(bytes(20)))

    assert data + b"end" == pair.read_until(len(data) + 3)


def file_of(data: bytes, cached_bytes=lambda: MIB) -> SimpleNamespace:
    """Return a file. `cached_bytes` tells each read how much of its range is in the page cache."""

    def read_into(view: memoryview, at: int, *, wait: bool) -> int:
        size_max = len(view) if wait else cached_bytes()
        if not size_max:
            raise BlockingIOError
        size = min(len(view), size_max)
        view[:size] = data[at : at + size]
        return size

    return SimpleNamespace(path="file", from_memory=lambda at, size: None, read_into=read_into)


def read_slowly(pair_of, file: SimpleNamespace, size: int, region_bytes: int) -> bytes:
    """Return all that a slow client gets of a response with the file's first `size` bytes, in regions."""
    log = SimpleNamespace(truncations=0)
    pair = pair_of(lambda *_: [Region(log, file, at, region_bytes) for at in range(0, size, region_bytes)])
    pair.shake_hands()
    pair.socket.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 80_000)
    pair.client.write(frame(bytes(20)))
    for _ in range(1000):
        if len(pair.received) >= size or pair.wire.ends:
            break
        pair.turn()
        pair.wire.threads.step()
        with suppress(BlockingIOError):
            pair.incoming.write(pair.their_socket.recv(MIB))
        with suppress(ssl.SSLWantReadError):
            while True:
                pair.received += pair.client.read(MIB)
    assert [] == pair.wire.ends
    return bytes(pair.received)


def limits_of(size: int) -> SendLimits:
    return SendLimits(
        small_region_bytes=size, unjoined_region_bytes=size, portion_bytes=size, frame_bytes=size
    )


@pytest.mark.parametrize(
    "limits", [limits_of(0), PLAIN_LIMITS, limits_of(8 * MIB)], ids=["least", "plain", "huge"]
)
def test_a_slow_reader_gets_each_byte_once_whatever_the_send_limits_are(pair_of, monkeypatch, limits):
    monkeypatch.setattr(responses, "TLS_LIMITS", limits)
    data = random.Random(1).randbytes(2 * MIB)

    assert data == read_slowly(pair_of, file_of(data), len(data), 8192)


def test_a_slow_reader_gets_each_byte_once_although_pages_are_evicted_between_two_sends(pair_of):
    rng = random.Random(1)
    data = rng.randbytes(2 * MIB)
    file = file_of(data, lambda: rng.choice([0, 4096, MIB]))

    assert data == read_slowly(pair_of, file, len(data), MIB)


def test_plain_text_closes_the_connection_with_an_ssl_error(pair_of):
    pair = pair_of()
    pair.their_socket.send(frame(b"0123456789" * 3))

    pair.wire.net.watched[pair.socket][0]()

    [error] = pair.wire.ends
    assert isinstance(error, ssl.SSLError)


@pytest.mark.parametrize("polite", [True, False])
def test_a_peer_that_closes_is_no_error(pair_of, polite):
    pair = pair_of()
    pair.shake_hands()
    pair.turn()
    if polite:
        with pytest.raises(ssl.SSLWantReadError):
            pair.client.unwrap()
        pair.turn()
    else:
        pair.their_socket.shutdown(socket.SHUT_WR)
        pair.wire.net.watched[pair.socket][0]()

    assert [None] == pair.wire.ends


@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
@pytest.mark.parametrize("left", [b"", frame(b"0123456789")], ids=["nothing", "a request"])
@pytest.mark.parametrize("polite", [True, False], ids=["with close_notify", "without"])
def test_is_over_is_true_when_the_client_has_closed_and_left_no_request(pair_of, version, left, polite):
    pair = pair_of(version=version)
    stream = pair.wire.connection._stream
    pair.shake_hands()
    for _ in range(3):
        pair.turn()
    assert version.name.removeprefix("TLSv") == pair.client.version().removeprefix("TLSv").replace(".", "_")
    assert not stream.is_over()

    if left:
        pair.client.write(left)
    if polite:
        with pytest.raises(ssl.SSLWantReadError):
            pair.client.unwrap()
    pair.their_socket.send(pair.outgoing.read())
    pair.their_socket.close()

    assert (not left) == stream.is_over()


@pytest.mark.parametrize("count", [1, 2, 5])
def test_one_read_takes_all_requests_that_have_arrived_in_separate_records(pair_of, count):
    pair = pair_of(lambda wire, body: b"answer")
    pair.shake_hands()
    pair.turn()
    for _ in range(count):
        pair.client.write(frame(b"0123456789"))

    pair.turn()

    assert count == len(pair.wire.frames)
