"""A SCRAM login in steps, so that one thread can keep many logins under way.

Each connection asks ApiVersions first, as clients do. The client derives its SCRAM key once, or it would measure itself.
"""

from __future__ import annotations

import socket
import ssl
import struct
from collections.abc import Callable, Generator
from contextlib import closing
from functools import partial
from typing import Any

from bench import frames
from bench.generator import AGAIN
from bench.secured import USER
from kbroker.protocol.frames import decode_response, encode_request
from kbroker.protocol.messages import RESPONSES, security
from kbroker.security.sasl.scram import SHA_512, ScramClient

# Pauses until the descriptor that it yields is readable.
Steps = Generator[int, None, Any]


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
    response = yield from _exchange(sock, _frame(message, 1))
    return decode_response(RESPONSES[message.API_KEY], 1, memoryview(response)[4:])[1]


def _exchange(sock: socket.socket, frame: bytes) -> Steps:
    sock.sendall(frame)
    response = b""
    while len(response) < 4 + int.from_bytes(response[:4], "big"):
        yield sock.fileno()
        part = yield from _when_ready(sock, partial(sock.recv, 1 << 14))
        if not part:
            raise ConnectionError("the broker closed the connection")
        response += part
    return response


def _when_ready(sock: socket.socket, act: Callable[[], Any]) -> Steps:
    while True:
        try:
            return act()
        except (*AGAIN, ssl.SSLWantReadError, ssl.SSLWantWriteError):
            yield sock.fileno()
