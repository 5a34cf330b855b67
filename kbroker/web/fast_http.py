"""`FastHttp`: uvicorn's protocol on httptools, with the limits that its protocol on h11 has. Needs httptools."""

from __future__ import annotations

from typing import Any

import httptools
from uvicorn.protocols.http.httptools_impl import HttpToolsProtocol

# Requests that wait behind the running one of a connection. A further one ends the connection.
PIPELINED_MAX = 32


class FastHttp(HttpToolsProtocol):
    """Limits a head and the pipelined requests, and ignores an Upgrade header."""

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self._head_bytes_max = self.config.h11_max_incomplete_event_size or 0
        self._unfinished_bytes = 0  # of a head or of trailers, which the parser collects without a limit

    def data_received(self, data: bytes) -> None:
        """Parse the next bytes."""
        super().data_received(b"")  # stops the timer of an idle connection
        self._unfinished_bytes += len(data)
        try:
            while data:
                data = self._feed(data)
            is_valid = self._unfinished_bytes <= self._head_bytes_max
        except httptools.HttpParserError:  # also for an error of a callback
            is_valid = False
        if not is_valid:
            self.send_400_response("Invalid HTTP request received.")

    def on_headers_complete(self) -> None:
        """Start a request, unless it is parsed again without its Upgrade header."""
        self._unfinished_bytes = 0
        if len(self.pipeline) >= PIPELINED_MAX or self.parser.get_method() == b"CONNECT":
            raise httptools.HttpParserError("the request uses CONNECT, or too many requests are pipelined")
        if not self.parser.should_upgrade():
            super().on_headers_complete()

    def on_body(self, body: bytes) -> None:
        """Pass a piece of a body on."""
        self._unfinished_bytes = 0
        super().on_body(body)

    def on_message_complete(self) -> None:
        """End a request's body."""
        if not self.parser.should_upgrade():
            super().on_message_complete()

    def _feed(self, data: bytes) -> bytes:
        """Parse bytes, and return those that are left.

        Java's HttpClient offers HTTP/2 by an Upgrade header, behind which httptools would skip the body.
        """
        try:
            self.parser.feed_data(data)
        except httptools.HttpParserUpgrade as upgrade:
            version = self.parser.get_http_version().encode()
            lines = [b"%s %s HTTP/%s" % (self.parser.get_method(), self.url, version)]
            lines += [b"%s: %s" % header for header in self.headers if header[0] != b"upgrade"]
            self.parser = httptools.HttpRequestParser(self)
            return b"\r\n".join([*lines, b"", data[upgrade.args[0] :]])
        return b""
