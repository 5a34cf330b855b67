"""An S3 mock on loopback that delays each response as a cloud does, and counts what is read.

The mock has a process of its own, keeps its objects in memory, and checks no signature. A real server behind a delaying
proxy would take much of the CPU that the broker is measured on.
"""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import NamedTuple
from unittest import mock
from urllib.parse import parse_qsl, urlsplit

from bench.brokers import ROOT
from tests.support.no_cloud import KEYS, endpoints

DELAY_S = 0.030
URL = "s3://kbroker/bench"
COUNTS = "/counts"


class Reads(NamedTuple):
    """The GETs of objects that have been answered."""

    bytes: int = 0
    in_sequence: int = 0  # the longest chain in which each began after the one before had ended


class SlowS3(NamedTuple):
    port: int

    def take_reads(self) -> Reads:
        """Return the reads since the last call."""
        with closing(HTTPConnection("127.0.0.1", self.port, timeout=60)) as connection:
            connection.request("GET", COUNTS)
            return Reads(*json.load(connection.getresponse()))


@contextmanager
def slow_s3() -> Iterator[SlowS3]:
    """Run the mock, as the only store of this process and of those that it starts."""
    with subprocess.Popen([sys.executable, "-m", __name__], cwd=ROOT, stdout=subprocess.PIPE) as process:
        try:
            port = int(process.stdout.readline())
            with mock.patch.dict(os.environ, KEYS | endpoints(f"http://127.0.0.1:{port}")):
                yield SlowS3(port)
        finally:
            process.kill()


class _Server(ThreadingHTTPServer):
    request_queue_size = 128

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.lock = threading.Lock()
        self.objects: dict[str, bytes] = {}
        self.reads = Reads()


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: _Server

    def handle(self) -> None:
        with suppress(ConnectionError):  # a broker was killed
            super().handle()

    def do_GET(self) -> None:
        server = self.server
        if self.path == COUNTS:
            with server.lock:
                reads, server.reads = server.reads, Reads()
            return self._respond(200, json.dumps(reads).encode())
        place = server.reads.in_sequence + 1
        name, _ = self._delayed()
        if not name:
            return self._list(dict(parse_qsl(urlsplit(self.path).query)).get("prefix", ""))
        if (data := server.objects.get(name)) is None:
            return self._respond(404, b"<Error><Code>NoSuchKey</Code></Error>")
        first, last = self.headers.get("Range", "bytes=0-").removeprefix("bytes=").split("-")
        part = memoryview(data)[int(first) : int(last) + 1 if last else None]
        with server.lock:
            server.reads = Reads(server.reads.bytes + len(part), max(server.reads.in_sequence, place))
        if "Range" not in self.headers:
            return self._respond(200, part)
        self._respond(206, part, f"bytes {first}-{int(first) + len(part) - 1}/{len(data)}")

    def do_PUT(self) -> None:
        name, body = self._delayed()
        with self.server.lock:
            is_taken = "If-None-Match" in self.headers and name in self.server.objects
            if not is_taken:
                self.server.objects[name] = body
        self._respond(412 if is_taken else 200)

    def do_DELETE(self) -> None:
        self.server.objects.pop(self._delayed()[0], None)
        self._respond(204)

    def do_POST(self) -> None:
        names = re.findall("<Key>(.*?)</Key>", self._delayed()[1].decode())
        for name in names:
            self.server.objects.pop(name, None)
        deleted = "".join(f"<Deleted><Key>{name}</Key></Deleted>" for name in names)
        self._respond(200, f"<DeleteResult>{deleted}</DeleteResult>".encode())

    def _delayed(self) -> tuple[str, bytes]:
        """Return the object's name and the request's body, after the delay."""
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        time.sleep(DELAY_S)
        return urlsplit(self.path).path[1:].partition("/")[2], body

    def _list(self, prefix: str) -> None:
        rows = "".join(
            f"<Contents><Key>{name}</Key><Size>{len(data)}</Size>"
            "<LastModified>2026-01-01T00:00:00Z</LastModified></Contents>"
            for name, data in sorted(self.server.objects.copy().items())
            if name.startswith(prefix)
        )
        self._respond(200, f"<ListBucketResult>{rows}</ListBucketResult>".encode())

    def _respond(self, status: int, body: bytes | memoryview = b"", content_range: str = "") -> None:
        self.send_response_only(status)
        self.send_header("Content-Length", str(len(body)))
        self.send_header("ETag", '"1"')
        if content_range:
            self.send_header("Content-Range", content_range)
        self.end_headers()
        self.wfile.write(body)


if __name__ == "__main__":
    os.nice(10)  # a real store has machines of its own
    with _Server() as running:
        print(running.server_port, flush=True)
        running.serve_forever()
