"""The console's own errors, and what an error means for the response and for a change."""

from __future__ import annotations

from kbroker.client.admin.partial_changes import PartlyApplied
from kbroker.client.errors import (
    ClientError,
    Disconnected,
    LoginRefused,
    OutcomeUnknown,
    ReadOnly,
    RegistryDown,
    RegistryRefusal,
    Unreachable,
)
from kbroker.errors import ErrorCode, KafkaError

_MISSING = (ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, ErrorCode.GROUP_ID_NOT_FOUND)
# After any other retriable error, such as a timeout or a change of leader, the broker may have made the change.
_RETRIABLE_REJECTIONS = (
    ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
    ErrorCode.UNKNOWN_TOPIC_ID,
    ErrorCode.NOT_ENOUGH_REPLICAS,
    ErrorCode.THROTTLING_QUOTA_EXCEEDED,
)


class Missing(ClientError):
    """The requested topic, group or other resource does not exist. Results in status 404."""


class Leaderless(Unreachable):
    """A partition that the page needs has no reachable leader, although other brokers respond."""


def is_denial(error: BaseException) -> bool:
    """Return whether an error is a Kafka authorization failure."""
    return isinstance(error, KafkaError) and error.code.name.endswith("AUTHORIZATION_FAILED")


def status_of(error: BaseException) -> int:
    """Return the HTTP status for an error."""
    if isinstance(error, RegistryRefusal) and error.status in (403, 404):
        return error.status
    if is_denial(error) or isinstance(error, LoginRefused | ReadOnly):
        return 403
    if isinstance(error, Missing) or (isinstance(error, KafkaError) and error.code in _MISSING):
        return 404
    if isinstance(error, Unreachable | Disconnected | RegistryDown) or (
        isinstance(error, KafkaError) and error.code.retriable
    ):
        return 503
    return 400


def is_rejection(error: BaseException) -> bool:
    """Return whether an error shows that a change was not made, not even in part."""
    if isinstance(error, PartlyApplied | OutcomeUnknown | Unreachable | Disconnected | TimeoutError):
        return False
    if not isinstance(error, KafkaError) or error.code in _RETRIABLE_REJECTIONS:
        return True
    return not error.code.retriable and error.code is not ErrorCode.UNKNOWN_SERVER_ERROR
