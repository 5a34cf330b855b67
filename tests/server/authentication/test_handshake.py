"""TLS handshakes in threads that the test runs by hand."""

import socket
import ssl
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress

import pytest
import trustme

from kbroker.net.tls_stream import TlsStream
from kbroker.server.authentication.handshake import ThreadedHandshake
from kbroker.server.authentication.step_queue import STEPS_MAX, StepQueue
from tests.support.fake_net import Wire, frame
from tests.support.logins import SaslListener

LIMIT_S = 30


def contexts():
    authority, server = trustme.CA(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    client = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    authority.issue_cert("localhost").configure_cert(server)
    authority.configure_trust(client)
    return server, client


def tls_sockets(server, client):
    """Return the broker's and the client's end of a socket pair, before their handshake."""
    ours, theirs = socket.socketpair()
    ours.setblocking(False)
    theirs.setblocking(False)
    return (
        server.wrap_socket(ours, server_side=True, do_handshake_on_connect=False),
        client.wrap_socket(theirs, server_hostname="localhost", do_handshake_on_connect=False),
    )


class Pair:
    """A client and a connection on two ends of a socket pair."""

    def __init__(self):
        self.server, client = contexts()
        self.sock, self.client = tls_sockets(self.server, client)
        stream, self.certificates = TlsStream(self.sock), []
        self.wire = wire = Wire(sock=self.sock, stream=stream)
        self.first_steps = StepQueue(has_time=lambda _: True)
        stream.shake_hands_by(
            ThreadedHandshake(
                wire.connection,
                stream,
                lambda _, der: self.certificates.append(der),
                first_steps=self.first_steps,
                threads=wire.threads,
            )
        )

    def let_client_go_on(self):
        with suppress(ssl.SSLWantReadError):
            self.client.do_handshake()
        self.wire.net.watched[self.sock][0]()


@pytest.fixture
def pair():
    made = Pair()
    with made.client, made.sock:
        yield made


def test_nothing_is_read_while_a_thread_has_the_socket_and_no_request_is_lost(pair):
    pair.let_client_go_on()
    pair.wire.threads.step()
    pair.let_client_go_on()
    pair.client.send(frame(b"first request"))
    assert (False, []) == (pair.wire.net.reads(pair.sock), pair.certificates)

    pair.wire.threads.step()
    pair.let_client_go_on()

    assert ([None], [b"first request"]) == (pair.certificates, pair.wire.frames)


def test_a_connection_that_closes_while_its_step_waits_is_not_established(pair):
    pair.let_client_go_on()

    pair.wire.connection.close()

    assert pair.wire.threads.step()
    assert ([], [None], -1) == (pair.certificates, pair.wire.ends, pair.sock.fileno())


def test_a_begun_handshake_ends_before_those_of_a_storm_begin(pair):
    pair.let_client_go_on()
    begun = []
    for other in range(100):
        pair.first_steps.add(other, lambda other=other: begun.append(other))

    pair.wire.threads.step()
    pair.let_client_go_on()
    pair.wire.threads.step()

    assert ([None], [*range(STEPS_MAX - 1), 99]) == (pair.certificates, begun)


def test_a_close_does_not_wait_for_a_running_step_and_leaves_it_the_descriptor(pair):
    runs, may_end = threading.Event(), threading.Event()

    def hang(*_):
        runs.set()
        may_end.wait(2 * LIMIT_S)

    pair.server.sni_callback = hang
    pair.let_client_go_on()
    with ThreadPoolExecutor() as threads:
        step = threads.submit(pair.wire.threads.step)
        try:
            assert runs.wait(LIMIT_S)

            threads.submit(pair.wire.connection.close).result(LIMIT_S)

            assert ([None], True) == (pair.wire.ends, pair.sock.fileno() >= 0)
        finally:
            may_end.set()
        assert step.result(LIMIT_S)
    assert ([], -1) == (pair.certificates, pair.sock.fileno())


def test_a_client_that_hangs_up_while_its_first_step_is_queued_is_closed_without_it(pair):
    for other in range(STEPS_MAX):
        pair.first_steps.add(other, lambda: None)
    pair.let_client_go_on()
    pair.client.close()

    pair.wire.connection._on_hang_up()
    pair.first_steps.step_ended()

    assert ([None], []) == (pair.wire.ends, pair.wire.threads.waiting)


class Storm:
    """Clients that have sent their ClientHello to a listener. `greeted` has those for which a first step ran."""

    def __init__(self, stack, options=None):
        self.listener, self.greeted = SaslListener(options), []
        self.listener.authenticator.stop()  # so the threads get nothing but handshakes
        self._stack = stack
        self._server, self._client = contexts()
        self._server.sni_callback = lambda sock, *_: self.greeted.append(self.socks.index(sock))
        self.socks = []

    def connect(self, count):
        listener = self.listener
        for _ in range(count):
            sock, client = map(self._stack.enter_context, tls_sockets(self._server, self._client))
            self.socks.append(sock)
            with suppress(ssl.SSLWantReadError):
                client.do_handshake()
            address = ("10.0.0.1", len(self.socks))
            listener.connections.add(
                sock, address, listener.NAME, listener.dispatcher, lambda sock: (sock, TlsStream(sock))
            )
            listener.net.watched[sock][0]()


@pytest.mark.parametrize(
    "end, greeted",
    [
        (lambda listener: listener.house.clock.advance(28_000), STEPS_MAX),
        (lambda listener: listener.house.clock.advance(30_001), 0),
        (lambda listener: listener.connections.disconnect_all(), 0),
        (lambda listener: listener.connections.pause_all(), STEPS_MAX),
    ],
    ids=["about to expire", "expired", "disconnected", "stopping"],
)
def test_no_handshake_begins_for_clients_that_are_being_dropped(end, greeted):
    with ExitStack() as stack:
        storm = Storm(stack)
        storm.connect(3 * STEPS_MAX)

        end(storm.listener)

        assert STEPS_MAX == len(storm.listener.threads.waiting)
        storm.listener.wait(0)
        assert list(range(greeted)) == storm.greeted
        storm.connect(1)
        storm.listener.wait(0)
        assert [3 * STEPS_MAX] == storm.greeted[greeted:]


def test_at_the_limit_of_pending_connections_handshakes_begin_for_those_that_stay_longest():
    with ExitStack() as stack:
        storm = Storm(stack, {"kbroker.max.unauthenticated.connections": str(2 * STEPS_MAX)})

        storm.connect(4 * STEPS_MAX)
        storm.listener.wait(0)

        assert list(reversed(range(2 * STEPS_MAX, 4 * STEPS_MAX))) == storm.greeted
