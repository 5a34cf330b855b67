"""The messages between the test process and the broker process. Each consists of a JSON value and a binary payload.

Both processes run the same kbroker version, so the format has no version number. Functions from other modules are bound
at import time, because tests may patch those modules later.
"""

from __future__ import annotations

import _socket
from collections.abc import Iterable
from json import JSONDecoder, JSONEncoder
from traceback import format_exception
from typing import Any, TypedDict

from kbroker.errors import DiskFailed, ErrorCode, KafkaError, StartError, StartOption
from kbroker.protocol.record import Record

# The timeout of each call to a broker, so that a test fails instead of hanging.
CALL_SECONDS_MAX = 30.0
# The size limit of a message's JSON value. A million topic names fit, and records are read in chunks.
VALUE_BYTES_MAX = 64 << 20

# A request is [command, broker name, *arguments]. The commands LINES and END_OF_ALL ignore the broker name.
LINES, END_OF_ALL = "lines", "end of all"
# The arguments of this command are the name of a command in `faults.commands`, followed by that command's arguments.
FAULTS = "faults"
# The arguments of this command are the name of a `RegistryThread` method, followed by that method's arguments.
REGISTRY = "registry"
# The broker name for an operation on a `Cluster` or an `ExternalBroker`. The first argument is then its `Target`.
CLIENT = "client"
# A response is a series of [kind, value, log lines] messages: any number of PART messages, then DONE or FAILED.
PART, DONE, FAILED = 0, 1, 2
# The byte sent with a new connection: OWNER from the test process itself, or OTHER from a forked child.
OWNER, OTHER = b"o", b"c"
# The broker process sends this byte once it accepts connections. Python's own stderr output may precede it.
READY = b"\0"
Line = tuple[str, int, float, str]  # a log line: logger name, level, time and text

# The brokers that a client connects to. An external cluster has "bootstrap", a list of (host, port) pairs. A `Cluster`
# has "brokers", which pairs each id with its address, or with None if the broker does not serve, and "login".
Target = dict[str, Any]
NOW = -1  # a placeholder timestamp that is replaced with the current time when the record is sent
Stored = tuple[
    int, list[tuple[int, int]]
]  # the result of an append: the partition, and each offset and timestamp
Page = tuple[int, list[Record]]  # a partition, and some of its records
# A partition in which an open transaction hides records, with its last stable offset and its end offset.
Hidden = tuple[int, int, int]


class View(TypedDict):
    """The metadata of a `Cluster`, as one broker reports it."""

    brokers: list[int]
    controller: int
    topics: list[list[tuple[int, list[int]]]]  # the leader and the replicas of each partition


_encode = JSONEncoder(separators=(",", ":")).encode
_decode = JSONDecoder().decode
# Make `send` raise an error instead of SIGPIPE if the peer has exited, because command-line programs let SIGPIPE kill
# them.
_NO_SIGNAL = getattr(_socket, "MSG_NOSIGNAL", 0)
_SIZES = 4 + 8  # a message's header: the sizes of the JSON value and of the binary payload


def send(connection: _socket.socket, value: Any, blob: bytes = b"") -> None:
    """Send one message. Raises ValueError if the JSON value exceeds `VALUE_BYTES_MAX`."""
    text = _encode(value).encode()
    if len(text) > VALUE_BYTES_MAX:
        raise ValueError(f"a message of {len(text)} bytes: at most {VALUE_BYTES_MAX} are sent")
    head = len(text).to_bytes(4, "big") + len(blob).to_bytes(8, "big")
    connection.sendall(b"".join((head, text, blob)), _NO_SIGNAL)


def receive(connection: _socket.socket) -> tuple[Any, memoryview] | None:
    """Wait for the next message and return it. Return None if the peer has closed the connection."""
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


# -- records. The JSON value has the sizes of keys, values and headers, and the binary payload has their bytes.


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
    if isinstance(error, StartError) and error.option is not None:
        return ["StartError", error.message, error.option.value, error.details]
    for name, kind in _KINDS.items():
        if isinstance(error, kind):
            return [name, *(map(str, error.args) if type(error) is kind else [str(error)])]
    if isinstance(error, OSError) and error.errno is not None:
        return ["OSError", error.errno, error.strerror, error.filename and str(error.filename)]
    if isinstance(error, ConnectionError):
        return ["ConnectionError", str(error)]
    # Any other error is a bug in kbroker, so send the traceback too.
    return ["", f"{type(error).__name__}: {error}", "".join(format_exception(error))]


def unpack_error(told: list[Any]) -> Exception:
    """Rebuild the error that `pack_error` packed. An unexpected error becomes a RuntimeError with the remote traceback."""
    kind, *arguments = told
    if kind == "KafkaError":
        return KafkaError(ErrorCode(arguments[0]), arguments[1])
    if kind == "StartError" and len(arguments) > 1:
        return StartError(arguments[0], StartOption(arguments[1]), arguments[2])
    if kind == "OSError":
        return OSError(*arguments)
    if kind == "ConnectionError":
        return ConnectionError(*arguments)
    if kind:
        return _KINDS[kind](*arguments)
    broken = RuntimeError(arguments[0])
    broken.add_note(f"In the process of brokers:\n{arguments[1]}")
    return broken
