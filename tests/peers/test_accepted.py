"""Connections that only claim to be a broker's keep neither a real broker out nor the loop busy."""

import socket
import ssl
from contextlib import ExitStack, suppress

import pytest

from kbroker.peers import handshakes
from kbroker.peers.messages import TLS_PREAMBLE
from tests.support.broker_certificates import BrokerCertificates

BROKER, STRANGER = "127.0.0.2", "127.0.0.3"


@pytest.fixture
def connect(stage, tmp_path, monkeypatch):
    """Hand a broker one end of a socket pair, as if it came from an address; return the other end."""
    monkeypatch.setattr(handshakes, "HANDSHAKE_SECONDS", 600)
    member = stage.start(0, BrokerCertificates(tmp_path).of_broker(0), protocol="SSL")

    def connect(ip, sent=b""):
        ours, theirs = map(stack.enter_context, socket.socketpair())
        ours.sendall(TLS_PREAMBLE + sent)
        ours.setblocking(False)
        theirs.setblocking(False)
        member.links.accept(theirs, (ip, 1), "SSL", pytest.fail)
        return ours

    with ExitStack() as stack:
        yield connect


def state_of(sock):
    try:
        return "answered" if sock.recv(1, socket.MSG_PEEK) else "closed"
    except BlockingIOError:
        return "waits"


def client_hello():
    sent = ssl.MemoryBIO()
    client = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).wrap_bio(
        ssl.MemoryBIO(), sent, server_hostname="localhost"
    )
    with suppress(ssl.SSLWantReadError):
        client.do_handshake()
    return sent.read()


@pytest.mark.parametrize(("addresses", "kept"), [(1, 32), (5, 63)])
def test_addresses_with_many_handshakes_push_out_only_their_own(connect, addresses, kept):
    real = connect(BROKER)

    flood = [connect(f"127.0.1.{number % addresses}") for number in range(100)]

    assert "waits" == state_of(real)
    assert kept == [state_of(each) for each in flood].count("waits")


@pytest.mark.slow
def test_addresses_take_turns_at_tls_and_the_loop_runs_between_the_steps(stage, connect):
    socks = [connect(ip, client_hello()) for ip in [STRANGER] * 20 + [BROKER]]
    rounds = []  # the sockets that each round of the loop has answered

    def look():
        waiting = [each for each in socks if not any(each in responded for responded in rounds)]
        if responded := [each for each in waiting if state_of(each) == "answered"]:
            rounds.append(responded)
        if waiting:
            stage.loop.call_soon(look)

    look()
    stage.until(lambda: sum(map(len, rounds)) == len(socks))

    assert {1} == set(map(len, rounds))
    assert [socks[-1]] in rounds[:2]
