"""The client's errors. Each has a message for the user, and the caller decides how to display it."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from enum import Enum, auto
from typing import Any

from kbroker.errors import ErrorCode, KafkaError


class Cause(Enum):
    """A cause of a failure whose fix depends on how the caller is configured."""

    TLS_EXPECTED = auto()
    TLS_UNEXPECTED = auto()
    SILENT_WITHOUT_TLS = auto()
    CLOSED_AFTER_HANDSHAKE = auto()
    BROKER_CERTIFICATE_UNTRUSTED = auto()
    BROKER_CERTIFICATE_EXPIRED = auto()
    BROKER_CERTIFICATE_NOT_YET_VALID = auto()
    BROKER_CERTIFICATE_FOR_OTHER_NAMES = auto()
    BROKER_CERTIFICATE_REVOKED = auto()
    BROKER_CERTIFICATE_FAULTY = auto()
    CLIENT_CERTIFICATE_MISSING = auto()
    CLIENT_CERTIFICATE_UNTRUSTED = auto()
    CLIENT_CERTIFICATE_EXPIRED = auto()
    CLIENT_CERTIFICATE_REVOKED = auto()
    CLIENT_CERTIFICATE_REFUSED = auto()
    SASL_EXPECTED = auto()
    SASL_UNEXPECTED = auto()
    MECHANISM_NOT_OFFERED = auto()  # `ClientError.detail` lists the offered mechanisms
    CREDENTIALS_MISSING = auto()
    TOKEN_ENDPOINT_MISSING = auto()
    PASSWORD_REFUSED = auto()
    TOKEN_REFUSED = auto()
    BROKER_NOT_AUTHENTICATED = auto()
    PARTITION_MISSING = auto()  # `ClientError.detail` is the topic
    OTHER_ASSIGNOR = auto()
    REGISTRY_MISSING = auto()
    REGISTRY_UNREACHABLE = auto()
    REGISTRY_CERTIFICATE_REFUSED = auto()
    REGISTRY_LOGIN_REFUSED = auto()
    SUBJECT_MISSING = auto()
    SUBJECT_VERSION_MISSING = auto()  # `ClientError.detail` is the subject


class ClientError(Exception):
    """An error with a message for the user. The message includes the fix, unless the caller derives it from `cause`."""

    def __init__(self, message: str, cause: Cause | None = None, detail: str = "") -> None:
        super().__init__(message)
        self.cause, self.detail = cause, detail


class Unreachable(ClientError):
    """No broker answers at the address, or the answer is not in Kafka's protocol."""


class TlsRefused(Unreachable):
    """One side rejected the TLS handshake. A retry would fail in the same way."""


class GivenUp(Unreachable):
    """A connection to a broker timed out after `Cluster.short_wait_seconds`. The broker is not tried again."""


class OtherCluster(Unreachable):
    """An address belongs to a different cluster than the user specified, so the request was not sent.

    `detail` is the other cluster's id, if known.
    """


class LoginRefused(ClientError):
    """SASL authentication failed, or the listener requires it. A retry would fail in the same way."""


class StaleToken(LoginRefused):
    """A broker rejected an OAuth token that was kept from an earlier login. A new token may be accepted."""


class Disconnected(ClientError):
    """The connection closed before the response arrived."""


class Silent(Disconnected):
    """The response did not arrive in time, so the connection was closed."""


class NotArrived(ClientError):
    """Records in tiered storage were not fetched in time."""


class TooOld(ClientError):
    """The broker does not support a required API or version."""


class ApiMissing(TooOld):
    """The broker does not support any version of an API."""


class ReadOnly(ClientError):
    """A request would change something, but the client's settings are read-only. The request was not sent."""


class BadLine(ClientError):
    """An input line cannot be produced as a record."""

    def __init__(self, line: int, words: str, cause: Cause | None = None, detail: str = "") -> None:
        super().__init__(f"line {line} {words}", cause, detail)
        self.line = line


class RegistryDown(ClientError):
    """No schema registry is reachable, or it rejected the login. Every other request would fail in the same way."""


class RegistryRefusal(ClientError):
    """A schema registry returned an error. `code` is the registry's error code, which begins with the HTTP status."""

    def __init__(
        self, message: str, status: int, code: int, cause: Cause | None = None, detail: str = ""
    ) -> None:
        super().__init__(message, cause, detail)
        self.status, self.code = status, code


class NotEncodable(ClientError):
    """A key or value cannot be encoded as `goal`, such as "the schema 7".

    `words` is the message in a form that can follow "line N".
    """

    def __init__(self, part: str, goal: str, reason: str) -> None:
        super().__init__(f"the {part} does not match {goal}: {reason}")
        self.words = f"has a {part} that does not match {goal}: {reason}"


class TopicError(KafkaError):
    """The error of one topic in a Metadata response."""

    def __init__(self, code: ErrorCode, message: str, topic: str) -> None:
        super().__init__(code, message)
        self.topic = topic


class OutcomeUnknown(KafkaError):
    """A change failed with `error`, but this attempt or an earlier one may have taken effect."""

    def __init__(self, error: KafkaError) -> None:
        words = (error.message or SENTENCES.get(error.code, "the request failed")).rstrip(".")
        super().__init__(
            error.code,
            f"{words}. The cluster did not confirm the change, but may have made it. Check the result before "
            "you try again",
        )
        self.error = error


class Denied(KafkaError):
    """The user lacks a permission on the resources in `names`. `operation` is set if the subcommand does not imply it."""

    def __init__(
        self, code: ErrorCode, message: str | None, names: Sequence[str], operation: str = ""
    ) -> None:
        super().__init__(code, message)
        self.names, self.operation = names, operation


class CreationDenied(TopicError):
    """A topic does not exist, and the user may describe it but may not create it automatically."""

    def __init__(self, topic: str) -> None:
        message = f"the topic {topic!r} does not exist, and you are not authorized to create it"
        super().__init__(ErrorCode.TOPIC_AUTHORIZATION_FAILED, message, topic)


# Messages for the error codes whose names do not explain the problem to a user.
SENTENCES = {
    ErrorCode.UNKNOWN_TOPIC_OR_PARTITION: "there is no such topic or partition",
    ErrorCode.TOPIC_ALREADY_EXISTS: "the topic already exists",
    ErrorCode.LEADER_NOT_AVAILABLE: "the partition currently has no leader",
    ErrorCode.GROUP_SUBSCRIBED_TO_TOPIC: "a member of the group is subscribed to the topic. Stop that member first",
    ErrorCode.NON_EMPTY_GROUP: "the group has members. Stop them first",
    ErrorCode.GROUP_ID_NOT_FOUND: "there is no such group",
    ErrorCode.MESSAGE_TOO_LARGE: "the batch is larger than the broker allows",
    ErrorCode.OFFSET_OUT_OF_RANGE: "the partition has no record at this offset",
    ErrorCode.TOPIC_AUTHORIZATION_FAILED: "you are not authorized to perform this operation on the topic",
    ErrorCode.GROUP_AUTHORIZATION_FAILED: "you are not authorized to perform this operation on the group",
    ErrorCode.CLUSTER_AUTHORIZATION_FAILED: "you are not authorized to perform this operation on the cluster",
    ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED: (
        "you are not authorized to perform this operation on the transactional id"
    ),
    ErrorCode.NOT_ENOUGH_REPLICAS: "fewer replicas are in sync than min.insync.replicas",
    ErrorCode.COORDINATOR_NOT_AVAILABLE: "no group coordinator is available",
    ErrorCode.REQUEST_TIMED_OUT: "the request timed out on the broker",
}


_NAMED_DENIALS = (ErrorCode.TOPIC_AUTHORIZATION_FAILED, ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED)


def code_of(number: int) -> ErrorCode:
    """Return the ErrorCode for a number, or UNKNOWN_SERVER_ERROR for a code that this version does not know."""
    try:
        return ErrorCode(number)
    except ValueError:
        return ErrorCode.UNKNOWN_SERVER_ERROR


def error_of(result: Any) -> KafkaError | None:
    """Return the KafkaError for the `error_code` of a response or one of its entries, or None if the code is 0."""
    if not result.error_code:
        return None
    message = getattr(result, "error_message", None)
    if not message and code_of(result.error_code) != result.error_code:
        message = f"error {result.error_code}, which this version of kbroker does not recognize"
    return KafkaError(code_of(result.error_code), message)


def raise_error(result: Any) -> None:
    """Raise KafkaError if a response or one of its entries has a nonzero `error_code`."""
    error = error_of(result)
    if error is not None:
        raise error


def raise_first(errors: Iterable[KafkaError | None]) -> None:
    """Raise the first error among the results of a change to several items."""
    for error in filter(None, errors):
        raise error


def with_subject(subject: str, error: KafkaError) -> KafkaError:
    """Return an error whose message begins with `subject`, such as "orders-0". An OutcomeUnknown stays one."""
    if isinstance(error, OutcomeUnknown):
        return OutcomeUnknown(with_subject(subject, error.error))
    return (
        KafkaError(error.code, f"{subject}: {error.message}")
        if error.message
        else error_about(subject, error.code)
    )


def naming_denial(error: KafkaError, name: str, operation: str = "") -> KafkaError:
    """Return an authorization error as `Denied`, so that a fix can name the missing ACL. Other errors stay as they are."""
    return Denied(error.code, error.message, [name], operation) if error.code in _NAMED_DENIALS else error


def error_about(subject: str, number: int) -> KafkaError:
    """Return the KafkaError for an error code without a message, with `subject` (such as "orders-0") as the prefix."""
    code = code_of(number)
    return KafkaError(code, f"{subject}: {SENTENCES[code]}" if code in SENTENCES else subject)
