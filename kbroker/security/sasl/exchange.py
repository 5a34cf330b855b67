"""`Exchange`: the server's side of one SASL login, and the outcomes of its steps."""

from __future__ import annotations

from collections.abc import Callable
from typing import Literal, NamedTuple, Protocol

Reason = Literal["credentials", "token", "mechanism", "protocol"]


class Challenge(NamedTuple):
    """A message to the client, which must answer it."""

    data: bytes


class Accepted(NamedTuple):
    """The end of a successful login."""

    user: str
    data: bytes = b""  # the last message to the client
    expires_ms: int | None = None  # the end of the credential, since 1970


class Refused(NamedTuple):
    """The end of a failed login. `why`, `cure` and `user` are for the broker's log and hold no secret."""

    reason: Reason
    why: str
    cure: str
    user: str = ""
    message: str = ""  # for the client; empty: Kafka's general sentence
    as_challenge: bool = False  # the client gets `message` as a challenge first (RFC 7628 3.2.2)


class Deferred(NamedTuple):
    """A step that takes too long for the event loop. `start` begins it, and its argument gets the outcome."""

    start: Callable[[Callable[[Accepted | Refused], None]], None]
    is_costly: bool = False  # it takes CPU time for this client alone, so it waits for its turn


Outcome = Challenge | Accepted | Refused | Deferred


class Exchange(Protocol):
    """One login by one mechanism."""

    def step(self, message: bytes) -> Outcome:
        """Take the client's next message. Raises nothing, whatever the bytes are. Only a Challenge has a next step."""


def malformed(why: str) -> Refused:
    """Return the refusal of a message that breaks the mechanism's rules."""
    return Refused("protocol", why, "check the client's sasl.mechanism, user name and password")


def wrong_password(user: str, *, known: bool, message: str = "") -> Refused:
    """Return the refusal of a password. An unknown name is not logged: it may be a password in the wrong field."""
    if known:
        return Refused("credentials", "wrong password", "check the client's password", user, message)
    cure = "check the client's user name and sasl.mechanism against `kbroker user list`"
    return Refused("credentials", "no such user for this mechanism", cure, message=message)


OTHER_AUTHZID = Refused(
    "credentials",
    "the client requested to act as another user (authzid)",
    "leave the client's authorization id empty",
    message="Authentication failed: Client requested an authorization id that is different from username",
)

# A name in the header of SCRAM and OAUTHBEARER (RFC 5801 4).
SASLNAME = r"(?:[^\0=,]|=2C|=3D){1,1024}"


def unescape_name(saslname: str) -> str:
    """Return the name that a match of SASLNAME stands for."""
    return saslname.replace("=2C", ",").replace("=3D", "=")
