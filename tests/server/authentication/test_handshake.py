"""TLS handshakes in threads that the test runs by hand."""

import socket
import ssl
from contextlib import suppress

import pytest
import trustme

from kbroker.net.tls_stream import TlsStream
from kbroker.server.authentication.handshake import FIRST_STEPS_MAX, Handshakes, ThreadedHandshake
from tests.support.fake_net import Wire, frame


class Pair:
    """A client and a connection on two ends of a socket pair."""

    def __init__(self):
        authority, server = trustme.CA(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        client = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        authority.issue_cert("localhost").configure_cert(server)
        authority.configure_trust(client)
        ours, theirs = socket.socketpair()
        ours.setblocking(False)
        theirs.setblocking(False)
        self.sock = server.wrap_socket(ours, server_side=True, do_handshake_on_connect=False)
        self.client = client.wrap_socket(theirs, server_hostname="localhost", do_handshake_on_connect=False)
        stream, self.certificates = TlsStream(self.sock), []
        self.wire = wire = Wire(sock=self.sock, stream=stream)
        self.handshakes = Handshakes(wire.threads)
        stream.shake_hands_by(
            ThreadedHandshake(
                wire.connection, stream, self.handshakes, lambda _, der: self.certificates.append(der)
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
        pair.handshakes.enter(other, lambda other=other: begun.append(other))

    pair.wire.threads.step()
    pair.let_client_go_on()
    pair.wire.threads.step()

    assert ([None], list(range(FIRST_STEPS_MAX))) == (pair.certificates, begun)
