"""HTTP of the admin port, by h11: one request, whose body is ignored, one response, the connection's end.

Bytes in, bytes out: knows no sockets.
"""

from __future__ import annotations

from collections.abc import Iterator
from http import HTTPStatus
from typing import NamedTuple

import h11

# Longest request line and headers together. Browsers send 1 to 2 KiB, Prometheus 300 bytes.
HEAD_BYTES_MAX = 8192

TEXT = "text/plain; charset=utf-8"

# The bytes of a page, and between them the counts of the `Work` that makes them.
Parts = Iterator[bytes | int]


class BadRequest(Exception):
    """A request that is refused: its status, and a sentence that says why."""

    def __init__(self, status: HTTPStatus, why: str) -> None:
        super().__init__(why)
        self.status = status


class Request(NamedTuple):
    """A request without its body."""

    method: str
    path: str  # without the query
    header_names: frozenset[str]  # in lower case


class Response(NamedTuple):
    """A response: a text, or parts that are made while they are sent."""

    status: HTTPStatus
    content: str | Parts
    type: str = TEXT
    headers: tuple[tuple[str, str], ...] = ()


class Conversation:
    """The request and the response of one connection."""

    def __init__(self) -> None:
        self._http = h11.Connection(h11.SERVER, max_incomplete_event_size=HEAD_BYTES_MAX - 1)
        self._wants_body = True

    def receive(self, data: bytes) -> Request | None:
        """Return the request once its head has arrived; None until then. BadRequest if it never will be one."""
        self._http.receive_data(data)
        try:
            event = self._http.next_event()
        except h11.RemoteProtocolError as error:
            status = HTTPStatus(error.error_status_hint)
            if status is HTTPStatus.REQUEST_HEADER_FIELDS_TOO_LARGE:
                raise BadRequest(status, f"the request headers exceed {HEAD_BYTES_MAX} bytes") from None
            why = str(error).partition(": bytearray")[0]  # without the client's own bytes
            raise BadRequest(status, f"{why}. This port serves HTTP/1.1 without TLS") from None
        if not isinstance(event, h11.Request):
            return None
        self._wants_body = event.method != b"HEAD"
        path, _, _ = event.target.decode("latin-1").partition("?")
        return Request(event.method.decode(), path, frozenset(name.decode() for name, _ in event.headers))

    def send(self, response: Response) -> Parts:
        """Yield the bytes of the response in parts, and the counts of its content."""
        status, content = response.status, response.content
        headers = [
            ("Content-Type", response.type),
            ("X-Content-Type-Options", "nosniff"),
            ("Connection", "close"),
            *response.headers,
        ]
        if isinstance(content, str):
            body = content.encode()
            headers.append(("Content-Length", str(len(body))))
            content = iter((body,))
        yield self._http.send(h11.Response(status_code=status, reason=status.phrase, headers=headers))
        if self._wants_body:
            for part in content:
                if isinstance(part, int):
                    yield part
                elif part:  # an empty chunk would end the body
                    yield self._http.send(h11.Data(part))
        yield self._http.send(h11.EndOfMessage())
