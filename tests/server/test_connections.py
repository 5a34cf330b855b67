from __future__ import annotations

import gc
import logging
import ssl
from types import SimpleNamespace

import pytest

from kbroker.config import Settings
from kbroker.errors import ProtocolError
from kbroker.net.buffers import Budget, Buffers
from kbroker.net.connection import Connection
from kbroker.net.responses import PENDING_REQUESTS_MAX, Slot
from kbroker.net.split_frame import FRAME_BYTES_PER_SECOND_MIN, FRAME_CHECK_SECONDS, FRAME_SECONDS_MAX
from kbroker.protocol.codec import decode
from kbroker.protocol.messages.metadata import MetadataRequest
from kbroker.server.connection_warnings import TELL_SECONDS, TOLD_AT_ONCE_MAX
from kbroker.server.connections import IDLE_CHECKS, ConnectionLimits, Connections, sockets_of
from kbroker.server.recent_uses import GROUP, RecentUses
from kbroker.storage.files.disk import open_files_of
from kbroker.turn import Turn
from tests.support.fake_net import FakeNet, FakeSocket, frame
from tests.support.storage import ManualClock, ManualThreads

IDLE_SECONDS = 600.0


class House:
    """Connections on fake sockets and a clock that stands still."""

    def __init__(
        self,
        *,
        connections_max: int = 1000,
        per_ip_max: int = 1000,
        per_ip_overrides: str = "",
        sockets_max: int | None = None,
    ) -> None:
        self.refusal_delay = 0.0
        self.settings = Settings.load(
            {
                "max.connections": str(connections_max),
                "max.connections.per.ip": str(per_ip_max),
                "max.connections.per.ip.overrides": per_ip_overrides,
                "socket.request.max.bytes": "1000",
                "connections.max.idle.ms": str(int(IDLE_SECONDS * 1000)),
            }
        )
        self.clock = ManualClock()
        self.turn = Turn()
        self.net = FakeNet()
        self.response: object = None
        self.dispatcher = SimpleNamespace(on_frame=self._on_frame, on_close=lambda connection: None)
        self.buffers = Buffers(Budget(-1))
        self.connections = Connections(
            ConnectionLimits(self.settings, sockets_max=sockets_max),
            net=self.net,
            turn=self.turn,
            threads=ManualThreads(),
            buffers=self.buffers,
            clock=self.clock,
            refusal_delay=lambda ip: self.refusal_delay,
        )

    def _on_frame(self, connection: Connection, view: memoryview, start: int, end: int) -> None:
        if isinstance(self.response, Exception):
            raise self.response
        if self.response is not None:
            connection.responses.put(self.response)

    def connect(self, ip: str = "10.0.0.1", port: int = 1234, secure: object = None) -> FakeSocket:
        sock = FakeSocket()
        self.connections.add(sock, (ip, port), "PLAINTEXT", self.dispatcher, secure)
        return sock

    def arrive(self, sock: FakeSocket, data: bytes | BaseException) -> None:
        sock.arrive(data)
        self.net.watched[sock][0]()
        while self.turn.busy:  # a large frame is read in shares
            self.turn.run()

    def pass_time(self, seconds: float) -> None:
        for _ in range(int(seconds / 10)):
            self.clock.advance(10_000)


def test_a_connection_forgets_each_use_ten_minutes_after_its_last_time():
    house = House()
    sock = house.connect()
    [peer] = [each.context for each in house.connections]
    peer.uses = RecentUses(GROUP, "repeated")
    peer.uses.note(GROUP, "once")

    def names_after(minutes):
        house.arrive(sock, frame(b"still connected"))
        house.pass_time(60 * minutes)
        return peer.uses and [name for _, name in peer.uses.listed()[0]]

    assert ["repeated", "once"] == names_after(5)
    peer.uses.note(GROUP, "repeated")
    assert [["once", "repeated"], ["repeated"], ["repeated"], None] == list(map(names_after, (5, 1, 4, 1)))


# -- limits


def test_connections_beyond_the_maximum_are_closed_at_once():
    house = House(connections_max=2)

    sockets = [house.connect(ip) for ip in ("10.0.0.1", "10.0.0.2", "10.0.0.3")]

    assert [False, False, True] == [sock.closed for sock in sockets]
    assert 2 == len(house.connections)


def test_connections_beyond_what_the_descriptors_allow_are_closed_with_the_cure(caplog):
    house = House(sockets_max=2)

    sockets = [house.connect() for _ in range(3)]

    assert [False, False, True] == [sock.closed for sock in sockets]
    [line] = lines(caplog)
    assert "ulimit -n" in line


def test_sockets_that_wait_to_be_refused_count_as_connections():
    house = House(sockets_max=2)
    house.refusal_delay = 1.0
    held = house.connect()
    house.refusal_delay = 0.0

    sockets = [house.connect() for _ in range(2)]

    assert [False, False, True] == [sock.closed for sock in (held, *sockets)]


@pytest.mark.parametrize(
    "descriptors, files, sockets",
    [(1024, 256, 704), (20_000, 4096, 15_840), (65_536, 4096, 61_376), (64, 16, 1)],
)
def test_descriptors_are_shared_by_files_and_connections(descriptors, files, sockets):
    assert files == open_files_of(descriptors)
    assert sockets == sockets_of(descriptors, files)


def test_an_address_at_its_maximum_may_connect_again_after_a_close():
    house = House(per_ip_max=2)
    first, second, third = (house.connect() for _ in range(3))
    assert [False, False, True] == [first.closed, second.closed, third.closed]
    assert not house.connect("10.0.0.2").closed

    house.arrive(first, b"")

    assert not house.connect().closed
    assert house.connect().closed


def test_an_override_sets_the_maximum_of_one_address():
    house = House(per_ip_max=0, per_ip_overrides="10.0.0.2:1")

    assert house.connect().closed
    assert [False, True] == [house.connect("10.0.0.2").closed for _ in range(2)]


def test_closed_connections_leave_no_memory_behind():
    house = House()
    sockets = [house.connect(f"10.0.{n // 250}.{n % 250}") for n in range(1000)]
    assert 1000 == alive(house)

    for sock in sockets:
        house.arrive(sock, b"")

    assert 0 == len(house.connections)
    assert {} == house.net.watched
    assert not house.connections._per_ip
    assert 0 == alive(house)


def alive(house: House) -> int:
    """Connections of the house that somebody still holds; brokers that run beside this test have some too."""
    gc.collect()
    return sum(type(found) is Connection and found._net is house.net for found in gc.get_objects())


def test_close_all_closes_every_connection():
    house = House()
    sockets = [house.connect() for _ in range(5)]

    house.connections.close_all()

    assert all(sock.closed for sock in sockets)
    assert [] == house.clock.timers


def test_a_socket_that_the_system_does_not_watch_is_refused_and_not_counted(monkeypatch, caplog):
    house = House(per_ip_max=1)

    def watch(*_: object) -> None:
        raise OSError(28, "No space left on device")

    with monkeypatch.context() as full:
        full.setattr(house.net, "watch", watch)
        assert house.connect().closed

    assert not house.connect().closed
    assert 1 == len(lines(caplog))


def test_a_socket_whose_tls_cannot_begin_is_closed_and_others_are_served():
    """The client is gone before the broker wraps its socket: Python asks for the peer's name, and there is none."""
    house = House()

    def secure(sock: object) -> None:
        raise OSError(107, "Transport endpoint is not connected")

    assert house.connect(secure=secure).closed
    assert 0 == len(house.connections)
    assert not house.connect().closed


# -- idle


@pytest.mark.parametrize("connected", [True, False])
def test_memory_for_large_requests_goes_back_when_there_are_none(connected):
    house = House()
    sock = house.connect()
    buffer = house.buffers.allocate(10 << 20)
    house.buffers.release(buffer)

    if not connected:
        house.arrive(sock, b"")
    house.pass_time(2 * FRAME_CHECK_SECONDS + 10)

    assert buffer.closed


def test_a_silent_connection_is_closed_after_its_time():
    house = House()
    sock = house.connect()

    house.pass_time(IDLE_SECONDS - 10)
    assert not sock.closed
    house.pass_time(IDLE_SECONDS / IDLE_CHECKS + 20)

    assert sock.closed


def test_a_connection_that_sends_now_and_then_is_not_idle():
    house = House()
    house.response = b"answer"
    sock = house.connect()

    for _ in range(10):
        house.pass_time(IDLE_SECONDS * 0.7)
        house.arrive(sock, frame(b"0123456789"))

    assert not sock.closed


def test_a_client_that_waits_for_a_response_is_not_idle():
    house = House()
    house.response = Slot()
    sock = house.connect()
    house.arrive(sock, frame(b"0123456789"))

    house.pass_time(5 * IDLE_SECONDS)

    assert not sock.closed


def test_a_client_that_does_not_read_its_response_is_idle():
    house = House()
    house.response = b"answer"
    sock = house.connect()
    sock.room = 0
    house.arrive(sock, frame(b"0123456789"))

    house.pass_time(2 * IDLE_SECONDS)

    assert sock.closed


@pytest.mark.parametrize("sent", [2, 50])
def test_a_request_that_stays_half_sent_ends_its_connection_with_one_line(sent, caplog):
    house = House()
    sock, other = house.connect(), house.connect()
    house.arrive(sock, frame(bytes(100))[:sent])

    house.pass_time(FRAME_SECONDS_MAX - 10)
    assert not sock.closed
    house.pass_time(4 * FRAME_CHECK_SECONDS)

    assert sock.closed
    assert not other.closed
    [line] = lines(caplog)
    assert "too slow" in line


def test_a_request_that_comes_slowly_but_fast_enough_may_take_its_time():
    house = House()
    house.settings.socket_request_max_bytes = 100 << 20
    sock = house.connect()
    size = FRAME_BYTES_PER_SECOND_MIN * 200
    house.arrive(sock, size.to_bytes(4, "big"))

    for _ in range(19):
        house.arrive(sock, bytes(size // 20))
        house.pass_time(10)

    assert not sock.closed
    house.pass_time(4 * FRAME_SECONDS_MAX)
    assert sock.closed


@pytest.mark.parametrize("takes", [True, False])
def test_a_request_that_we_do_not_read_is_not_slow_unless_its_client_takes_no_answers(takes):
    house = House()
    sock = house.connect()
    sock.room = 1 << 20 if takes else 0
    for number in range(PENDING_REQUESTS_MAX):
        house.response = b"answer" if number == 0 and not takes else Slot()
        half = frame(bytes(100))[:50] if number == PENDING_REQUESTS_MAX - 1 else b""
        house.arrive(sock, frame(b"0123456789") + half)
    assert not house.net.reads(sock)

    house.pass_time(FRAME_SECONDS_MAX + 4 * FRAME_CHECK_SECONDS)

    assert takes != sock.closed


# -- what is told


def lines(caplog: pytest.LogCaptureFixture) -> list[str]:
    return [record.getMessage() for record in caplog.records if record.levelno >= logging.WARNING]


def test_a_client_that_breaks_the_protocol_is_logged_once(caplog):
    house = House()
    house.response = ProtocolError("not what we speak")

    house.arrive(house.connect(), frame(b"0123456789"))

    [line] = lines(caplog)
    assert "10.0.0.1:1234" in line
    assert "not what we speak" in line


def test_a_client_that_disconnects_is_not_logged(caplog):
    house = House()

    house.arrive(house.connect(), b"")
    house.arrive(house.connect(), ConnectionResetError(104, "reset"))
    for looked_only in (
        ssl.SSLEOFError(8, "EOF"),
        ssl.SSLZeroReturnError(6, "closed"),
    ):  # whether the port is open
        house.arrive(house.connect(), looked_only)

    assert [] == lines(caplog)


@pytest.mark.parametrize(
    ("reason", "cure"),
    [
        ("WRONG_VERSION_NUMBER", "security.protocol=SSL"),
        ("HTTP_REQUEST", "security.protocol=SSL"),
        ("PEER_DID_NOT_RETURN_A_CERTIFICATE", "ssl.keystore.*"),
        ("TLSV1_ALERT_UNKNOWN_CA", "ssl.ca.location"),
        ("SSLV3_ALERT_BAD_CERTIFICATE", "subjectAltName"),
        ("SSLV3_ALERT_CERTIFICATE_UNKNOWN", "ssl.ca.location"),
        ("NO_SHARED_CIPHER", None),
    ],
)
def test_a_tls_handshake_that_failed_names_the_cure_for_its_reason_alone(reason, cure, caplog):
    house = House()
    error = ssl.SSLError(1, "failed")
    error.reason = reason

    house.arrive(house.connect(), error)

    [line] = lines(caplog)
    assert f"why={reason}" in line
    assert (cure is not None) == ("cure=" in line)
    assert (cure or "") in line


def test_a_request_with_too_many_elements_is_logged_with_its_limit(caplog):
    with pytest.raises(ProtocolError) as refused:
        decode(MetadataRequest, 1, (1_000_001).to_bytes(4) + bytes(2_000_002))
    house = House()
    house.response = refused.value

    house.arrive(house.connect(), frame(b"0123456789"))

    [line] = lines(caplog)
    assert "request too large" in line
    assert "per-message limit of 1000000" in line


def test_log_lines_of_many_broken_clients_are_limited(caplog):
    house = House()
    house.response = ProtocolError("no")

    for _ in range(500):
        house.arrive(house.connect(), frame(b"0123456789"))
    assert TOLD_AT_ONCE_MAX + 1 == len(lines(caplog))

    house.clock.advance(int(TELL_SECONDS * 1000) + 1)
    house.arrive(house.connect(), frame(b"0123456789"))
    assert any("479" in line for line in lines(caplog))


def test_an_ipv6_peer_is_written_in_brackets(caplog):
    house = House()
    house.response = ProtocolError("no")

    house.arrive(house.connect("fe80::1"), frame(b"0123456789"))

    assert "[fe80::1]:1234" in lines(caplog)[0]
