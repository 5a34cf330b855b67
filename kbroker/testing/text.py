"""Converts config names and values to Kafka's format, and error codes to exceptions. This module does no I/O."""

from __future__ import annotations

from typing import Any

from kbroker.errors import ErrorCode, KafkaError

NOT_RUNNING = "the broker is not running: start it, or use it in a with block"
CLIENT_ID = "kbroker.testing"  # of the requests that the test brokers' own methods send

# Errors from a broker that is not the partition's leader. Metadata can list a new leader before that broker knows it
# leads, or still list the old leader.
NOT_THERE = frozenset(
    {
        ErrorCode.NOT_LEADER_OR_FOLLOWER,
        ErrorCode.LEADER_NOT_AVAILABLE,
        ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
    }
)
# Retriable errors. A new leader returns OFFSET_NOT_AVAILABLE until its high watermark has caught up (KIP-207).
PASSING = NOT_THERE | {ErrorCode.OFFSET_NOT_AVAILABLE}
NO_COORDINATOR_YET = frozenset(
    {ErrorCode.COORDINATOR_NOT_AVAILABLE, ErrorCode.COORDINATOR_LOAD_IN_PROGRESS, ErrorCode.NOT_COORDINATOR}
)


def config_name(name: str) -> str:
    """Replace the underscores in an option's name with dots, except within a listener name such as `sasl_ssl`."""
    parts = name.split(".", 3)
    if len(parts) == 4 and parts[:2] == ["listener", "name"]:
        return ".".join([*parts[:3], parts[3].replace("_", ".")])
    return name.replace("_", ".")


def config_text(value: Any) -> str:
    """Format a config value as Kafka does, for example `true`, `3` or `a,b`."""
    if isinstance(value, bool):
        return str(value).lower()
    return ",".join(map(str, value)) if isinstance(value, list | tuple | set | frozenset) else str(value)


def raise_if_refused(result: Any) -> None:
    """Raise KafkaError for a result with an error code."""
    if result.error_code:
        try:
            code = ErrorCode(result.error_code)
        except ValueError:
            code = ErrorCode.UNKNOWN_SERVER_ERROR  # the code is from a newer Kafka version
        raise KafkaError(code, getattr(result, "error_message", None))
