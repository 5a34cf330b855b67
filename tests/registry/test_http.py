"""HTTP at the registry's port, as bytes: the limits and the habits of clients that httptools alone would not handle."""

import socket
from contextlib import suppress
from urllib.parse import urlsplit

import pytest

from tests.support.registry import LIMIT_S

pytest.importorskip("httptools", reason="pip install '.[registry]'")

GET = b"GET /schemas/types HTTP/1.1\r\nHost: localhost\r\n"
POST = b"POST /subjects/a/versions HTTP/1.1\r\nHost: localhost\r\n"
LAST = GET + b"Connection: close\r\n\r\n"
BODY = b'{"schema": "\\"int\\""}'


def exchange(registry, *pieces):
    """Send bytes, and return all that comes until the registry closes the connection."""
    received = b""
    with socket.create_connection(("127.0.0.1", urlsplit(registry.url).port), LIMIT_S) as connection:
        with suppress(ConnectionError):
            for piece in pieces:
                connection.sendall(piece)
        with suppress(ConnectionError):
            while data := connection.recv(65536):
                received += data
    return received


@pytest.mark.parametrize(
    "rest",
    [
        b"Content-Length: %d\r\n\r\n%s" % (len(BODY), BODY),
        b"Transfer-Encoding: chunked\r\n\r\n%x\r\n%s\r\n0\r\n\r\n" % (len(BODY), BODY),
    ],
    ids=["length", "chunked"],
)
def test_a_request_that_offers_http_2_keeps_its_body_and_its_connection(registry, rest):
    offer = b"Connection: Upgrade, HTTP2-Settings\r\nUpgrade: h2c\r\nHTTP2-Settings: AA\r\n"

    received = exchange(registry, GET + offer + b"\r\n" + POST + offer + rest + LAST)

    assert (3, True) == (received.count(b"HTTP/1.1 200"), b'"subject":"a"' in received)


@pytest.mark.parametrize(
    "start", [b"GET /", GET + b"Long: ", POST + b"Transfer-Encoding: chunked\r\n\r\n0\r\nLong: "], ids=len
)
def test_a_path_a_header_or_a_trailer_without_an_end_ends_the_connection(registry, start):
    assert exchange(registry, start, b"x" * (1 << 20))[:12] in (
        b"HTTP/1.1 400",
        b"",
    )  # a reset may drop the answer


@pytest.mark.parametrize(
    "data",
    [
        (GET + b"\r\n") * 100,
        b"CONNECT localhost:1 HTTP/1.1\r\nHost: localhost\r\n\r\n",
        POST + b"Content-Length: 5\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n",
    ],
    ids=["pipelined", "connect", "two lengths"],
)
def test_too_many_pipelined_requests_a_tunnel_and_two_lengths_are_refused(registry, data):
    assert exchange(registry, data).startswith(b"HTTP/1.1 400")
