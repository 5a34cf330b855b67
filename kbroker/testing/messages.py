"""Messages between a test's process and the process of its brokers: a JSON value, and bytes beside it.

Both ends have the same version. Functions of other modules are bound at the import: tests replace them in their modules.
"""

from __future__ import annotations

import _socket
from collections.abc import Iterable
from json import JSONDecoder, JSONEncoder
from traceback import format_exception
from typing import Any

from kbroker.errors import DiskFailed, ErrorCode, KafkaError, StartError
from kbroker.protocol.record import Record

# Every call of a test ends within this time, or raises: a test must fail, not hang.
CALL_SECONDS_MAX = 30.0
# A value larger than this is not sent. The names of a million topics take less; records go in pages.
VALUE_BYTES_MAX = 64 << 20

# A request is [what, broker, *arguments]. These two concern no broker.
LINES, END_OF_ALL = "lines", "end of all"
FAULTS = "faults"  # its arguments are a command of `faults.commands` and that one's arguments
REGISTRY = "registry"  # its arguments are a method of `RegistryThread` and that one's arguments
# An answer is one or more messages [kind, value, log lines]: any number of parts, then DONE or FAILED.
PART, DONE, FAILED = 0, 1, 2
# A new connection is announced by one of these: it comes from the test's process, or from a forked child.
OWNER, OTHER = b"o", b"c"
READY = b"\0"  # sent when connections are taken; Python's own messages may come before it
Line = tuple[str, int, float, str]  # of a log: the logger's name, level, time, text

_encode = JSONEncoder(separators=(",", ":")).encode
_decode = JSONDecoder().decode
# A peer that has ended is an error of `send`, not a signal: command lines let SIGPIPE end their process.
_NO_SIGNAL = getattr(_socket, "MSG_NOSIGNAL", 0)
_SIZES = 4 + 8  # the value's and the bytes'


def send(connection: _socket.socket, value: Any, blob: bytes = b"") -> None:
    """Send one message. ValueError where the value is too large."""
    text = _encode(value).encode()
    if len(text) > VALUE_BYTES_MAX:
        raise ValueError(f"a message of {len(text)} bytes: at most {VALUE_BYTES_MAX} are sent")
    head = len(text).to_bytes(4, "big") + len(blob).to_bytes(8, "big")
    connection.sendall(b"".join((head, text, blob)), _NO_SIGNAL)


def receive(connection: _socket.socket) -> tuple[Any, memoryview] | None:
    """Wait for the next message. None when the other end has closed."""
    head = _take(connection, _SIZES)
    if head is None:
        return None
    size = int.from_bytes(head[:4], "big")
    body = _take(connection, size + int.from_bytes(head[4:], "big"))
    return None if body is None else (_decode(str(body[:size], "utf-8")), body[size:])


def _take(connection: _socket.socket, size: int) -> memoryview | None:
    taken = memoryview(bytearray(size))
    at = 0
    while at < size:
        count = connection.recv_into(taken[at:])
        if count == 0:
            return None
        at += count
    return taken


# -- records: their sizes in the value, their bytes beside it


def pack_records(records: Iterable[Record]) -> tuple[list[Any], bytes]:
    """Pack records as a JSON value and bytes."""
    rows: list[Any] = []
    parts: list[bytes] = []

    def size(part: bytes | None) -> int | None:
        if part is None:
            return None
        parts.append(part)
        return len(part)

    for offset, timestamp, key, value, headers in records:
        rows.append(
            (offset, timestamp, size(key), size(value), [(name, size(text)) for name, text in headers])
        )
    return rows, b"".join(parts)


def unpack_records(rows: Iterable[Any], blob: memoryview) -> list[Record]:
    """Return the records that `pack_records` was given."""
    at = 0

    def part(size: int | None) -> bytes | None:
        nonlocal at
        if size is None:
            return None
        at += size
        return bytes(blob[at - size : at])

    return [
        Record(
            offset, timestamp, part(key), part(value), tuple([(name, part(size)) for name, size in headers])
        )
        for offset, timestamp, key, value, headers in rows
    ]


# -- errors

_KINDS: dict[str, type[Exception]] = {
    kind.__name__: kind for kind in (StartError, DiskFailed, KeyError, ValueError, TimeoutError, RuntimeError)
}


def pack_error(error: BaseException) -> list[Any]:
    """Pack an error as a JSON value."""
    if isinstance(error, KafkaError):
        return ["KafkaError", int(error.code), error.message]
    for name, kind in _KINDS.items():
        if isinstance(error, kind):
            return [name, *(map(str, error.args) if type(error) is kind else [str(error)])]
    if isinstance(error, OSError) and error.errno is not None:
        return ["OSError", error.errno, error.strerror, error.filename and str(error.filename)]
    # a fault of kbroker: only this traceback shows where
    return ["", f"{type(error).__name__}: {error}", "".join(format_exception(error))]


def unpack_error(told: list[Any]) -> Exception:
    """Return the error that `pack_error` was given: same type, same words."""
    kind, *arguments = told
    if kind == "KafkaError":
        return KafkaError(ErrorCode(arguments[0]), arguments[1])
    if kind == "OSError":
        return OSError(*arguments)
    if kind:
        return _KINDS[kind](*arguments)
    broken = RuntimeError(arguments[0])
    broken.add_note(f"In the process of brokers:\n{arguments[1]}")
    return broken
