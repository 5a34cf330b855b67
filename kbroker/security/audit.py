"""`AuditLog` writes one JSON line for each denial, failed login and administrative change.

Log levels do not apply to the audit log, so a client cannot turn it off by changing a log level.
"""

from __future__ import annotations

import json
import os
from collections import Counter
from collections.abc import Callable
from datetime import UTC, datetime
from typing import Protocol

from kbroker.errors import StartError
from kbroker.observe import logs, stderr
from kbroker.seams import Clock

logger = logs.get_logger("security")

# The maximum number of refusal lines per second for one principal at one address, because a single request can name a
# million topics. One extra line counts the omitted refusals. Lines about changes are not limited.
REFUSALS_PER_SECOND_MAX = 100
# Longer strings are truncated to this many characters, because clients can choose names of up to 32,767 bytes.
TEXT_MAX = 512

_CURE = "Specify a file in a directory that this process can write to, such as /var/log/kbroker under the systemd unit"
_OPTION = "kbroker.audit.log"

# A function that writes one audit line. Its second argument is whether the line records a change.
Write = Callable[[str, bool], None]


class Client(Protocol):
    """The client whose action an audit log line records."""

    listener: str
    principal: str
    client_id: str | None
    ip: str


class AuditLog:
    """The audit log of one broker, or of a schema registry, in which case `node_id` is None."""

    def __init__(self, write: Write, *, node_id: int | None, clock: Clock) -> None:
        self._write = write
        self._node_id = node_id
        self._clock = clock
        # The number of refusals in the current second, by principal and address.
        self._refusals: Counter[tuple[str, str]] = Counter()

    def record(self, event: str, client: Client, **fields: object) -> None:
        """Write an audit log line for an administrative change. The line is kept even if stderr's reader has stalled."""
        self._client_line(event, True, client, fields)

    def _client_line(self, event: str, is_change: bool, client: Client, fields: dict[str, object]) -> None:
        self._line(
            event,
            is_change,
            principal=client.principal,
            host=client.ip,
            listener=client.listener,
            client_id=client.client_id,
            **fields,
        )

    def record_refusal(self, event: str, client: Client, **fields: object) -> None:
        """Write an audit log line for a refused action. Above `REFUSALS_PER_SECOND_MAX`, only count the refusal."""
        if not self._refusals:
            self._clock.call_at(self._clock.monotonic() + 1.0, self._end_second)
        key = client.principal, client.ip
        self._refusals[key] += 1
        if self._refusals[key] <= REFUSALS_PER_SECOND_MAX:
            self._client_line(event, False, client, fields)

    def _end_second(self) -> None:
        for (principal, ip), count in self._refusals.items():
            if count > REFUSALS_PER_SECOND_MAX:
                self._line(
                    "more refusals",
                    False,
                    principal=principal,
                    host=ip,
                    count=count - REFUSALS_PER_SECOND_MAX,
                )
        self._refusals.clear()

    def _line(self, event: str, is_change: bool, **fields: object) -> None:
        now = datetime.fromtimestamp(self._clock.wall_ms() / 1000, UTC).isoformat(timespec="milliseconds")
        row: dict[str, object] = {"time": now.replace("+00:00", "Z"), "audit": event, "broker": self._node_id}
        for name, value in fields.items():
            row[name] = (
                f"{value[:TEXT_MAX]}..." if isinstance(value, str) and len(value) > TEXT_MAX else value
            )
        self._write(json.dumps(row, default=str) + "\n", is_change)


def writer_of(destination: str, option: str = _OPTION) -> Write:
    """Return a function that writes audit lines to `destination`, which is "off", "stderr" or a file path.

    Raises StartError, naming `option`, if the destination is invalid or cannot be written.
    """
    if destination.lower() == "off":
        return lambda line, is_change: None
    if destination.lower() == "stderr":
        return stderr.write
    return _AuditFile(_path_of(destination, option), option).write


def check_destination(destination: str, *, data_folder: str) -> None:
    """Raise StartError if `writer_of` would, but without creating the file.

    `data_folder` and its parents may be missing, because startup creates them before it opens the audit log.
    """
    if destination.lower() in ("off", "stderr"):
        return
    path = _path_of(destination, _OPTION)
    folder = os.path.dirname(path)
    if os.path.exists(path):
        is_writable = not os.path.isdir(path) and os.access(path, os.W_OK)
    elif os.path.exists(folder):
        is_writable = os.path.isdir(folder) and os.access(folder, os.W_OK | os.X_OK)
    else:
        is_writable = f"{os.path.abspath(data_folder)}/".startswith(f"{folder}/")
    if not is_writable:
        raise StartError(f"{_OPTION}={path} cannot be written. {_CURE}")


def _path_of(destination: str, option: str) -> str:
    path = os.path.expanduser(destination)
    if not os.path.isabs(path):
        raise StartError(f"{option}={destination}: expected stderr, off, or the absolute path of a file")
    return path


class _AuditFile:
    """A file that is opened for each line, so that it can be rotated by renaming it."""

    def __init__(self, path: str, option: str) -> None:
        self._path = path
        self._failing = False
        try:
            self._append("")
        except OSError as error:
            raise StartError(f"{option}={path}: {error.strerror}. {_CURE}") from None

    def write(self, line: str, is_change: bool) -> None:
        """Append a line to the file, or write it to stderr if the file cannot be written."""
        try:
            self._append(line)
            self._failing = False
        except OSError as error:
            if not self._failing:
                logger.error(
                    "audit lines go to stderr",
                    path=self._path,
                    why=error.strerror,
                    cure="make the file writable",
                )
            self._failing = True
            stderr.write(line, is_change)

    def _append(self, line: str) -> None:
        flags = os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_NONBLOCK
        with open(os.open(self._path, flags, 0o640), "wb") as file:
            file.write(line.encode())
