"""Structured logging, with one line per state change in the form `event key=value ...`.

`logger = get_logger("storage")`, then `logger.info("leader changed", partition=tp, leader=3)`. Here "storage" is the
*component*, the part of the broker that logs.

`kbroker start` writes the log to stderr (`to_stderr`). An embedded broker logs to Python's `logging` under the name
`kbroker.<component>`. The application then decides what is shown, and its logging configuration is not changed.

Logging never raises an exception, because the caller is often in the middle of handling another error.
"""

from __future__ import annotations

import json
import logging
import re
import sys
import traceback
from collections.abc import Callable, Mapping
from contextlib import suppress
from datetime import UTC, datetime
from typing import Any, Protocol, TextIO

from kbroker.observe import stderr

DEBUG, INFO, WARNING, ERROR = logging.DEBUG, logging.INFO, logging.WARNING, logging.ERROR
LEVELS = {"debug": DEBUG, "info": INFO, "warning": WARNING, "error": ERROR}
# Names of Kafka's log levels: TRACE shows all lines, FATAL none.
KAFKA_LEVELS = {
    "TRACE": 5,
    "DEBUG": DEBUG,
    "INFO": INFO,
    "WARN": WARNING,
    "ERROR": ERROR,
    "FATAL": logging.CRITICAL,
}
ROOT = "root"  # the root level applies to all components without a level of their own

# The values that may be logged without quotes. All others are quoted and escaped, so that a client cannot forge a log
# line through a topic name or client id.
_PLAIN = re.compile(r"[\w.,:;/@+\-\[\]()<>|*%#~?!$&{}]+", re.ASCII)
# The fields that contain prose. `_message_line` prints them as text instead of key=value.
_PROSE = ("why", "reason", "error", "cost", "cure")


class Logger:
    """The logger of one component. The event says what happened; keywords carry the values."""

    __slots__ = ("_fields", "component")

    def __init__(self, component: str, fields: Mapping[str, Any] | None = None) -> None:
        self.component = component
        self._fields = dict(fields or {})

    def bind(self, **fields: Any) -> Logger:
        """Return a logger that adds `fields` to each line."""
        return Logger(self.component, self._fields | fields)

    def debug(self, event: str, **fields: Any) -> None:
        """Log a detail for developers."""
        self._log(DEBUG, event, fields)

    def info(self, event: str, **fields: Any) -> None:
        """Log a change of state."""
        self._log(INFO, event, fields)

    def warning(self, event: str, **fields: Any) -> None:
        """Log a problem that an operator should check, with its cause and fix."""
        self._log(WARNING, event, fields)

    def error(self, event: str, **fields: Any) -> None:
        """Log that something has stopped serving."""
        self._log(ERROR, event, fields)

    def exception(self, event: str, error: BaseException | None = None, **fields: Any) -> None:
        """Log a bug in kbroker, with the traceback of `error` (by default the one that is being handled)."""
        self._log(ERROR, event, fields, error or sys.exception())

    def _log(
        self, level: int, event: str, fields: dict[str, Any], error: BaseException | None = None
    ) -> None:
        if self._fields:
            fields = self._fields | fields
        try:
            _outlet(self.component, level, event, fields, error)
        except Exception:  # noqa: BLE001 - an error boundary: the line is written again, with its values as text
            with suppress(Exception):  # ignore a failing log destination, because it cannot be reported
                _outlet(self.component, level, event, {name: _text(fields[name]) for name in fields}, error)


def _text(value: object) -> str:
    try:
        return str(value)
    except Exception as error:  # noqa: BLE001 - an error boundary: the line shows the error instead of the value
        return f"<{type(value).__name__}:{type(error).__name__}>"


def get_logger(component: str) -> Logger:
    """Return the logger of a component. Needs no set-up."""
    _components.add(component)
    return Logger(component)


_components: set[str] = set()  # the names of all components that have a logger


def levels() -> dict[str, str]:
    """Return the log level of each component and of "root", by Kafka's names."""
    return {component: _name(_outlet.level(component)) for component in (ROOT, *sorted(_components))}


def set_level(component: str, name: str | None) -> None:
    """Set the log level of a component or of "root".

    None resets a component to the root level. Raises KeyError for an unknown component or level.
    """
    if component != ROOT and component not in _components:
        raise KeyError(component)
    _outlet.set_level(component, None if name is None else KAFKA_LEVELS[name])


def _name(level: int) -> str:
    return next((name for name, least in KAFKA_LEVELS.items() if level <= least), "FATAL")


class Outlet(Protocol):
    """A destination of log lines, with a level for each component."""

    def __call__(
        self, component: str, level: int, event: str, fields: Mapping[str, Any], error: BaseException | None
    ) -> None: ...

    def level(self, component: str) -> int: ...

    def set_level(self, component: str, level: int | None) -> None: ...


class _ToLogging:
    """Python's logging as the destination, until `to_stderr` is called."""

    def __call__(
        self, component: str, level: int, event: str, fields: Mapping[str, Any], error: BaseException | None
    ) -> None:
        logger = self._logger(component)
        if logger.isEnabledFor(level):
            logger.log(level, "%s", sentence(event, fields), exc_info=error)

    def level(self, component: str) -> int:
        return self._logger(component).getEffectiveLevel()

    def set_level(self, component: str, level: int | None) -> None:
        self._logger(component).setLevel(logging.NOTSET if level is None else level)

    @staticmethod
    def _logger(component: str) -> logging.Logger:
        return logging.getLogger("kbroker" if component == ROOT else f"kbroker.{component}")


to_logging = _ToLogging()
_outlet: Outlet = to_logging


class _ToStream:
    """A stream as the destination."""

    def __init__(self, write: Callable[[str], object], line_of: Callable[..., str], least: int) -> None:
        self._write = write
        self._line_of = line_of
        self._root = least
        self._levels: dict[str, int] = {}  # the components that have their own level

    def __call__(
        self, component: str, level: int, event: str, fields: Mapping[str, Any], error: BaseException | None
    ) -> None:
        if level < self.level(component):
            return
        self._write(self._line_of(_now(), component, level, event, fields, error))

    def level(self, component: str) -> int:
        return self._levels.get(component, self._root)

    def set_level(self, component: str, level: int | None) -> None:
        if level is None:
            self._levels.pop(component, None)
        elif component == ROOT:
            self._root = level
        else:
            self._levels[component] = level


def to_stderr(*, style: str = "text", level: str = "info", stream: TextIO | None = None) -> None:
    """Write this process's log to stderr, as text or as JSON objects, from `level` up. For the command line."""
    global _outlet
    line_of = json_line if style.lower() == "json" else text_line
    _outlet = _ToStream(
        stderr.write if stream is None else stream.write, line_of, LEVELS.get(level.lower(), INFO)
    )


def to_stderr_as_messages() -> None:
    """Write this process's log to stderr in the style of command-line messages, without time and component."""
    global _outlet
    _outlet = _ToStream(stderr.write, _message_line, INFO)


def sentence(event: str, fields: Mapping[str, Any]) -> str:
    """Return `event key=value ...`; values with special characters are quoted."""
    return " ".join([event, *(f"{name}={_value(value)}" for name, value in fields.items())])


def text_line(
    now: str, component: str, level: int, event: str, fields: Mapping[str, Any], error: BaseException | None
) -> str:
    """Return a human-readable log line, followed by the traceback of `error`."""
    line = f"{now} {logging.getLevelName(level).lower():<7} {component}: {sentence(event, fields)}\n"
    return line + _traceback(error) if error is not None else line


def json_line(
    now: str, component: str, level: int, event: str, fields: Mapping[str, Any], error: BaseException | None
) -> str:
    """Return a log line as one JSON object."""
    row = {"time": now, "level": logging.getLevelName(level).lower(), "room": component, "event": event}
    row |= {name: value for name, value in fields.items() if name not in row}
    if error is not None:
        row["traceback"] = _traceback(error)
    return json.dumps(row, default=str) + "\n"


def _message_line(
    now: str, component: str, level: int, event: str, fields: Mapping[str, Any], error: BaseException | None
) -> str:
    prose = [str(fields[name]) for name in _PROSE if name in fields]
    values = sentence("", {name: each for name, each in fields.items() if name not in _PROSE}).strip()
    label = f"{logging.getLevelName(level).lower()}: " if level > INFO else ""
    text = label + event + f" ({values})" * bool(values) + f": {'; '.join(prose)}" * bool(prose)
    line = "".join(each if each.isprintable() else ascii(each)[1:-1] for each in text) + "\n"
    return line + _traceback(error) if error is not None else line


def _value(value: object) -> str:
    text = f"{value:.6g}" if isinstance(value, float) else str(value)
    return text if _PLAIN.fullmatch(text) else json.dumps(text)


def _traceback(error: BaseException) -> str:
    return "".join(traceback.format_exception(error))


def _now() -> str:
    return datetime.now(UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")
