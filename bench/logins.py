"""New connections a second: with a full mutual TLS handshake, and with a SCRAM login over TLS and without.

Each connection asks ApiVersions first, as clients do. The client derives its SCRAM key once, or it would measure itself.
"""

from __future__ import annotations

import select
import socket
import ssl
import struct
import time
from collections.abc import Callable, Generator, Iterator
from contextlib import closing
from functools import partial
from typing import Any

from bench import client, frames, secured
from bench.brokers import Certificate, Meter
from bench.client import Address
from bench.common import Bench, running
from bench.generator import AGAIN, SILENCE_S_MAX, Run, Stopwatch
from bench.secured import ITERATIONS, PASSWORD, SALT, USER
from kbroker.protocol.frames import decode_response, encode_request
from kbroker.protocol.messages import RESPONSES, security
from kbroker.security.sasl.scram import SHA_512, ScramClient
from tools.kafka import free_port

AT_ONCE = 16
# Rounds of each kind before those that count: Kafka's compiler needs them.
WARM_ROUNDS = {"kafka": 3.0, "kbroker": 0.2}
ROUND_SHARE = 2 / 3  # of the usual length of a round
PROTOCOLS = {
    "mtls": "SSL",
    "scram_tls": "SASL_SSL",
    "scram": "SASL_PLAINTEXT",
}  # by metric, which names the listener

# Pauses until the descriptor that it yields is readable.
Steps = Generator[int, None, Any]


def logins(bench: Bench, name: str) -> None:
    assert bench.certificate is not None
    ports = {key: free_port() for key in PROTOCOLS}
    peer = bench.new_peer(name, tls=True, config=_options(bench.certificate))
    for key, port in ports.items():
        peer.add_listener(key.upper(), PROTOCOLS[key], port)
    salted = SHA_512.salted_password(PASSWORD, SALT, ITERATIONS)
    tls = client.trusting(str(bench.certificate.chain))
    tls.load_cert_chain(bench.certificate.chain, bench.certificate.key)
    loads = {
        "mtls": partial(log_in, ports["mtls"], tls, None),
        "scram_tls": partial(log_in, ports["scram_tls"], tls, salted),
        "scram": partial(log_in, ports["scram"], None, salted),
    }
    with running(peer):
        secured.create_user(peer.plain)
        client.create_topic(peer.plain, "after-the-user", 1)  # a broker that leads it knows the user, too
        bench.notes.append(f"TLS of logins at {name}: {client.tls_of(Address(ports['mtls'], tls))}, RSA 2048")
        for load in loads.values():
            _repeat(load, WARM_ROUNDS[name] * bench.seconds)
        for key, load in loads.items():
            for _ in range(bench.rounds):
                meter = Meter(peer)
                run = _repeat(load, ROUND_SHARE * bench.seconds)
                bench.put(name, key, run.requests / run.seconds)
                bench.put(name, f"{key}_cpu", meter.cpu_s() / run.requests * 1e6)
                bench.put_run(name, key, run)
            bench.told(name, key, f"{key}_cpu")


def _options(certificate: Certificate) -> dict[str, str]:
    return secured.login_options(certificate) | {
        "listener.name.scram.scram-sha-512.sasl.jaas.config": secured.JAAS,
        "listener.name.mtls.ssl.client.auth": "required",
    }


def _repeat(begin: Callable[[], Iterator[int]], seconds: float) -> Run:
    """Keep AT_ONCE connections under way until the time is over."""
    waiting: dict[int, Iterator[int]] = {}
    poll, watch, done = select.poll(), Stopwatch(), 0
    while (more := time.perf_counter() < watch.wall + seconds) or waiting:
        if more and len(waiting) < AT_ONCE:
            ready = [begin()]
        else:
            descriptors = [fd for fd, _ in poll.poll(SILENCE_S_MAX * 1000)]
            if not descriptors:
                raise TimeoutError(f"no answer for {SILENCE_S_MAX} s")
            ready = [waiting.pop(fd) for fd in descriptors]
            for fd in descriptors:
                poll.unregister(fd)
        for steps in ready:
            if (fd := next(steps, None)) is None:
                done += 1
            else:
                waiting[fd] = steps
                poll.register(fd, select.POLLIN)
    return watch.run(done, 0)


def log_in(port: int, tls: ssl.SSLContext | None, salted: bytes | None) -> Steps:
    """Open a connection, log in and close it."""
    sock = socket.socket()
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    # no TIME_WAIT: tens of thousands of connections would use up the local ports
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    sock.connect(("127.0.0.1", port))
    sock.setblocking(False)
    if tls is not None:
        sock = tls.wrap_socket(sock, server_hostname="localhost", do_handshake_on_connect=False)
    with closing(sock):
        if tls is not None:
            yield from _when_ready(sock, sock.do_handshake)
        yield from _exchange(sock, frames.api_versions())
        if salted is not None:
            ours = ScramClient(SHA_512, USER, "nonce")
            yield from _ask(sock, security.SaslHandshakeRequest(mechanism=SHA_512.name))
            first = yield from _ask(sock, security.SaslAuthenticateRequest(auth_bytes=ours.first()))
            proof = ours.final(first.auth_bytes, lambda salt, iterations: salted)
            final = yield from _ask(sock, security.SaslAuthenticateRequest(auth_bytes=proof))
            ours.verify(final.auth_bytes)


def _frame(message: Any, version: int) -> bytes:
    return b"".join(encode_request(message, version, 1, "bench"))


def _ask(sock: socket.socket, message: Any) -> Steps:
    answer = yield from _exchange(sock, _frame(message, 1))
    return decode_response(RESPONSES[message.API_KEY], 1, memoryview(answer)[4:])[1]


def _exchange(sock: socket.socket, frame: bytes) -> Steps:
    sock.sendall(frame)
    answer = b""
    while len(answer) < 4 + int.from_bytes(answer[:4], "big"):
        yield sock.fileno()
        part = yield from _when_ready(sock, partial(sock.recv, 1 << 14))
        if not part:
            raise ConnectionError("the broker closed the connection")
        answer += part
    return answer


def _when_ready(sock: socket.socket, act: Callable[[], Any]) -> Steps:
    while True:
        try:
            return act()
        except AGAIN:
            yield sock.fileno()
