"""`OtherSource`: a single broker behind a proxy that changes its responses, to stand in for another product."""

import socket
import socketserver
import threading
from contextlib import suppress

from kbroker.protocol.codec import decode
from kbroker.protocol.frames import decode_request_header, decode_response, encode_response
from kbroker.protocol.messages import REQUESTS, RESPONSES
from tests.support.raw_client import address_of
from tests.support.waiting import LIMIT_S


class OtherSource(socketserver.ThreadingTCPServer):
    """Each of `changes` is named after a request's class, and gets the request and its response."""

    daemon_threads = True

    def __init__(self, broker, **changes):
        super().__init__(("127.0.0.1", 0), _Connection)
        self.broker, self.changes = address_of(broker.bootstrap_servers), changes
        self.bootstrap_servers = f"127.0.0.1:{self.server_address[1]}"
        threading.Thread(target=self.serve_forever, args=(0.01,), daemon=True).start()

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()

    def changed(self, asked, response_frame):
        """Return the frame that the client gets."""
        header = decode_request_header(asked)
        request = decode(REQUESTS[header.api_key], header.api_version, asked, header.body)
        number, response = decode_response(RESPONSES[header.api_key], header.api_version, response_frame)
        for each in (response, *getattr(response, "brokers", ())):
            if hasattr(each, "port"):
                each.port = self.server_address[1]
        if change := self.changes.get(type(request).__name__):
            change(request, response)
        frame = encode_response(response, header.api_version, number)
        return frame if isinstance(frame, bytes) else b"".join(frame)


class _Connection(socketserver.StreamRequestHandler):
    def handle(self):
        with (
            suppress(OSError),
            socket.create_connection(self.server.broker, LIMIT_S) as broker,
            broker.makefile("rb") as responses,
        ):
            while asked := _frame(self.rfile):
                broker.sendall(len(asked).to_bytes(4) + asked)
                self.wfile.write(self.server.changed(asked, _frame(responses)))


def _frame(stream):
    return memoryview(stream.read(int.from_bytes(stream.read(4))))
