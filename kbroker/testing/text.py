"""Config values as Kafka writes them, error codes as exceptions: for the embedded and the external broker. No I/O."""

from __future__ import annotations

from typing import Any

from kbroker.errors import ErrorCode, KafkaError

NOT_RUNNING = "the broker is not running: start it, or use it in a with block"


def config_name(name: str) -> str:
    """Return an option's name with dots for its underscores, but for those in a listener's name, such as sasl_ssl."""
    parts = name.split(".", 3)
    if len(parts) == 4 and parts[:2] == ["listener", "name"]:
        return ".".join([*parts[:3], parts[3].replace("_", ".")])
    return name.replace("_", ".")


def config_text(value: Any) -> str:
    """Write a config's value as Kafka does: true, 3, a,b."""
    if isinstance(value, bool):
        return str(value).lower()
    return ",".join(map(str, value)) if isinstance(value, list | tuple | set | frozenset) else str(value)


def raise_if_refused(result: Any) -> None:
    """Raise KafkaError for a result with an error code."""
    if result.error_code:
        try:
            code = ErrorCode(result.error_code)
        except ValueError:
            code = ErrorCode.UNKNOWN_SERVER_ERROR  # of a newer Kafka
        raise KafkaError(code, getattr(result, "error_message", None))
