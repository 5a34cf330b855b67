"""The broker's codec as the reader of the bench's frames."""

from __future__ import annotations

from kbroker.protocol import codec, messages
from kbroker.protocol.frames import decode_request_header


def decoded(frame: bytes):
    """The request in a frame, whole: a byte too many or too few is an error."""
    view = memoryview(frame)
    assert len(frame) == 4 + int.from_bytes(frame[:4], "big")
    header = decode_request_header(view, 4)
    return codec.decode(messages.REQUESTS[header.api_key], header.api_version, view, header.body)
