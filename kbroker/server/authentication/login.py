"""`Login`: the SASL state of one connection, from its first request to the end of its session (KIP-43, KIP-152, KIP-368).

Until the client has authenticated, and again after its session has expired, the connection's frames are routed to
`Login`, which passes on only the requests that belong to a login. While the session is valid, frames go directly to the
dispatcher.
"""

from __future__ import annotations

from collections.abc import Callable
from enum import Enum, auto
from functools import partial
from math import inf
from typing import NamedTuple

from kbroker.config import Settings
from kbroker.config.login_modules import OAUTHBEARER
from kbroker.errors import ErrorCode, ProtocolError
from kbroker.net.connection import Connection
from kbroker.net.responses import Slot
from kbroker.protocol.frames import API_VERSIONS, FRAME_SIZE_MIN, SIZE_BYTES
from kbroker.protocol.messages import APIS
from kbroker.protocol.messages.security import SaslAuthenticateResponse, SaslHandshakeResponse
from kbroker.seams import Clock, Timer
from kbroker.security.sasl.exchange import Accepted, Challenge, Deferred, Exchange, Outcome, Refused
from kbroker.security.sasl.users import PasswordId, PasswordSource
from kbroker.server.authentication.mechanisms import Mechanisms
from kbroker.server.authentication.pending import PendingConnections
from kbroker.server.authentication.reports import LoginReports
from kbroker.server.authentication.step_queue import StepQueue

SASL_HANDSHAKE, SASL_AUTHENTICATE = SaslHandshakeResponse.API_KEY, SaslAuthenticateResponse.API_KEY

# The maximum frame size before a login, except with OAUTHBEARER. It fits the longest client id, a name and a password.
SMALL_FRAME_BYTES_MAX = 40 << 10
# The maximum number of ApiVersions requests before a login. It lets a client try each version once, but keeps an
# unauthenticated client from piling up responses.
VERSION_REQUESTS_MAX = 8
# The minimum interval between re-authentications, as in Kafka. An earlier attempt gets ILLEGAL_SASL_STATE.
RENEWAL_SECONDS_MIN = 1.0


class State(Enum):
    """The state of a login, which determines the frames that the client may send next."""

    HANDSHAKE = auto()  # expects ApiVersions or SaslHandshake
    EXCHANGE = auto()  # expects SaslAuthenticate, or a raw SASL message after SaslHandshake v0
    WAITING = auto()  # accepts no frame, because a credential check or a delayed refusal is pending
    AUTHENTICATED = auto()  # accepts any request
    EXPIRED = auto()  # accepts only SaslHandshake, to re-authenticate


_ALLOWED = {
    State.HANDSHAKE: (API_VERSIONS, SASL_HANDSHAKE),
    State.EXCHANGE: (SASL_AUTHENTICATE,),
    State.EXPIRED: (SASL_HANDSHAKE,),
}


class LoginContext(NamedTuple):
    """The objects that all logins of a broker share."""

    settings: Settings
    clock: Clock
    mechanisms: Mechanisms
    pending: PendingConnections
    reports: LoginReports
    checks: StepQueue  # the queue of CPU-intensive password checks


class Login:
    """The authentication of one connection of a SASL listener."""

    __slots__ = (
        "_bare",
        "_connection",
        "_context",
        "_dispatch",
        "_exchange",
        "_expiry",
        "_mechanism",
        "_options",
        "_refusal",
        "_renewed_at",
        "_state",
        "_user",
        "_version_requests",
        "password_id",
        "password_source",
        "password_user",
    )

    def __init__(self, context: LoginContext, connection: Connection) -> None:
        self._context = context
        self._connection = connection
        self._dispatch = connection.context.dispatcher.on_frame
        self._options = context.mechanisms.options[connection.context.listener]
        self._mechanism = ""
        self._user = ""  # set by the first successful exchange
        # The user whose password the client has presented or is presenting. Empty for a token.
        self.password_user = ""
        self.password_source: PasswordSource | None = None  # where `password_user` was looked up
        self.password_id: PasswordId = None  # the password that `password_user` had when it was looked up
        self._bare = False  # whether SASL messages are sent without Kafka headers (SaslHandshake v0)
        self._exchange: Exchange | None = None
        # The login's refusal, if any. If the refusal was sent as a SASL challenge, the client's next message ends the
        # login.
        self._refusal: Refused | None = None
        self._expiry: Timer | None = None  # the session's timer, or None if the session never expires
        self._renewed_at = -inf
        self._version_requests = 0
        self._state = State.HANDSHAKE
        connection.route(self._on_frame, self._admit_frame)

    # -- frames

    def _admit_frame(self, size: int) -> None:
        """Check the size of a frame, and count its memory, before it is received."""
        self._check_size(size)
        if not self._context.pending.charge(self._connection, size):
            raise ProtocolError(
                f"a request of {size} bytes does not fit in the memory that is left for unauthenticated "
                "connections. Try again"
            )

    def _check_size(self, size: int) -> None:
        least, most = 1 if self._bare else FRAME_SIZE_MIN, self._options.frame_size_max
        limit = " (sasl.server.max.receive.size)"
        if self._mechanism != OAUTHBEARER and most > SMALL_FRAME_BYTES_MAX:
            most, limit = SMALL_FRAME_BYTES_MAX, ""
        if not least <= size <= most:
            raise ProtocolError(
                f"received a frame of {size} bytes before the SASL login, but the allowed size is {least} "
                f"to {most}{limit}"
            )

    def _on_frame(self, connection: Connection, buffer: memoryview, start: int, end: int) -> None:
        state = self._state
        if state is not State.EXPIRED:
            self._check_size(end - start)
            self._context.pending.charge(connection, 0)
        if self._bare and state is State.EXCHANGE:
            self.authenticate(bytes(buffer[start:end]))
            return
        key = int.from_bytes(buffer[start : start + 2], "big")
        self._version_requests += key == API_VERSIONS
        if key in _ALLOWED.get(state, ()) and self._version_requests <= VERSION_REQUESTS_MAX:
            self._dispatch(connection, buffer, start, end)
        else:
            self._close_for(APIS[key][1] if key in APIS else "an unknown request")

    def _close_for(self, request: str) -> None:
        """Close the connection, because `request` is not allowed in the current login state."""
        if self._state is State.EXPIRED:
            reason, why = "expired", f"{request} after the session expired"
            cure = "the client must re-authenticate in time (KIP-368), or connect again"
        else:
            reason, why = "protocol", f"unexpected {request} before the SASL login is complete"
            cure = "configure the client with security.protocol=SASL_SSL or SASL_PLAINTEXT, a sasl.mechanism and a user"
        if self._refusal is None:  # otherwise the failure was reported when the login was refused
            self._report(reason, why, cure, self._user)
        self._connection.close(None)

    # -- requests

    def handshake(self, mechanism: str, version: int) -> SaslHandshakeResponse | Slot:
        """Handle SaslHandshake, which starts a login or a re-authentication."""
        if self._user and not self._begin_renewal(version):
            return SaslHandshakeResponse(error_code=ErrorCode.ILLEGAL_SASL_STATE)
        mechanisms, listener = self._context.mechanisms, self._connection.context.listener
        self._options = mechanisms.options[listener]
        offered = [name for name in self._options.mechanisms if self._mechanism in ("", name)]
        if mechanism not in offered:
            cure = f"set the client's sasl.mechanism to one of {', '.join(offered)}"
            self._report("mechanism", f"the client requested {mechanism!r:.40}", cure, self._user)
            slot = Slot()
            refusal = SaslHandshakeResponse(
                error_code=ErrorCode.UNSUPPORTED_SASL_MECHANISM, mechanisms=offered
            )
            self._delay(partial(self._close_with, slot, refusal))
            return slot
        self._mechanism, self._bare, self._state = mechanism, version == 0, State.EXCHANGE
        self._exchange = mechanisms.exchange(listener, mechanism, self._looked_up)
        return SaslHandshakeResponse(mechanisms=offered)

    def _looked_up(self, source: PasswordSource, user: str) -> None:
        self.password_user = self._user or user  # a re-authentication cannot change the user
        if user == self.password_user:
            self.password_source, self.password_id = source, source.password_id(user)

    def _begin_renewal(self, version: int) -> bool:
        now = self._context.clock.monotonic()
        if self._expiry is None or version == 0 or now - self._renewed_at < RENEWAL_SECONDS_MIN:
            return False
        self._renewed_at = now
        self._expiry.cancel()
        self._context.pending.add(self._connection, self._connection.context.ip)
        self._connection.route(self._on_frame, self._admit_frame)
        return True

    def authenticate(self, message: bytes) -> Slot | None:
        """Process the client's next SASL message. Return the response's slot, or None if no exchange is in progress."""
        if self._exchange is None:
            return None
        slot = Slot()
        if self._refusal is not None:
            self._close_with(slot, self._error(self._refusal))
        else:
            self._follow(slot, self._exchange.step(message))
        return slot

    # -- outcomes

    def _follow(self, slot: Slot, outcome: Outcome) -> None:
        if isinstance(outcome, Challenge):
            self._challenge(slot, outcome.data)
        elif isinstance(outcome, Deferred):
            self._state = State.WAITING
            if outcome.is_costly:
                self._context.checks.add(self._connection, partial(self._start, slot, outcome))
            else:
                self._start(slot, outcome)
        elif isinstance(outcome, Refused):
            self._refuse(slot, outcome)
        elif self._user not in ("", outcome.user):
            why = f"Cannot change principals during re-authentication from User.{self._user}: User.{outcome.user}"
            self._refuse(slot, Refused("credentials", why, "open a new connection", self._user, why))
        else:
            self._accept(slot, outcome)

    def _start(self, slot: Slot, step: Deferred) -> None:
        self._context.pending.hold(self._connection)
        step.start(partial(self._follow_deferred, slot, step))

    def _follow_deferred(self, slot: Slot, step: Deferred, outcome: Accepted | Refused) -> None:
        if step.is_costly:
            self._context.checks.step_ended()
        # Report a refusal even if the client has disconnected. The connection still counts as pending during the delay.
        if isinstance(outcome, Refused):
            self._refuse(slot, outcome)
        else:
            self._resume(partial(self._follow, slot, outcome))

    def _challenge(self, slot: Slot, data: bytes) -> None:
        self._state = State.EXCHANGE
        self._respond(slot, data)

    def _accept(self, slot: Slot, accepted: Accepted) -> None:
        context, connection = self._context, self._connection
        context.reports.succeeded(connection.context.listener, self._mechanism, renewal=bool(self._user))
        context.pending.remove(connection)
        self._user, self._state, self._exchange = accepted.user, State.AUTHENTICATED, None
        lifetime_ms = self._lifetime_ms(accepted)
        if lifetime_ms:
            self._expiry = context.clock.call_at(context.clock.monotonic() + lifetime_ms / 1000, self._expire)
        connection.context.authenticated_as(f"User:{accepted.user}")
        connection.route(self._dispatch)
        self._respond(slot, accepted.data, lifetime_ms)
        self._bare = False

    def _lifetime_ms(self, accepted: Accepted) -> int:
        """Return the session lifetime in milliseconds, or 0 if the session never expires."""
        limit_ms = max(self._options.session_ms[self._mechanism], 0)
        if accepted.expires_ms is None:
            return limit_ms
        left_ms = max(accepted.expires_ms - self._context.clock.wall_ms(), 1)
        return min(left_ms, limit_ms or left_ms)

    def _expire(self) -> None:
        self._state = State.EXPIRED
        self._connection.route(self._on_frame)

    def _refuse(self, slot: Slot, refusal: Refused) -> None:
        self._refusal = refusal
        self._report(refusal.reason, refusal.why, refusal.cure, refusal.user)
        if refusal.as_challenge:
            self._delay(partial(self._challenge, slot, refusal.message.encode()))
        else:
            self._delay(partial(self._close_with, slot, self._error(refusal)))

    def _error(self, refusal: Refused) -> SaslAuthenticateResponse:
        phase = "re-authentication" if self._user else "authentication"
        general = f"Authentication failed during {phase} due to invalid credentials with SASL mechanism {self._mechanism}"
        return SaslAuthenticateResponse(
            error_code=ErrorCode.SASL_AUTHENTICATION_FAILED, error_message=refusal.message or general
        )

    def _report(self, reason: str, why: str, cure: str, user: str) -> None:
        self._context.reports.failed(
            self._connection, reason, why, cure, mechanism=self._mechanism, user=user
        )

    def _respond(self, slot: Slot, data: bytes, lifetime_ms: int = 0) -> None:
        if self._bare:
            self._connection.responses.put(len(data).to_bytes(SIZE_BYTES, "big") + data)
        else:
            slot.fill(
                SaslAuthenticateResponse(error_message="", auth_bytes=data, session_lifetime_ms=lifetime_ms)
            )

    def _delay(self, then: Callable[[], None]) -> None:
        """Call `then` after connection.failed.authentication.delay.ms, unless the connection has closed by then."""
        context = self._context
        self._state = State.WAITING
        context.pending.hold(self._connection)
        seconds = context.settings.connection_failed_authentication_delay_ms / 1000
        context.clock.call_at(context.clock.monotonic() + seconds, partial(self._resume, then))

    def _resume(self, then: Callable[[], None]) -> None:
        self._context.pending.release(self._connection)
        if self._connection.open:
            then()

    def _close_with(self, slot: Slot, response: SaslAuthenticateResponse | SaslHandshakeResponse) -> None:
        """Send an error response, except in a raw SASL exchange, and close the connection.

        The close is scheduled on a timer, because the dispatcher may not have queued `slot` yet.
        """
        self._state = State.WAITING
        slot.fill(response)
        self._context.clock.call_at(self._context.clock.monotonic(), self._send_and_close)

    def _send_and_close(self) -> None:
        self._connection.responses.send_out()
        self._connection.close(None)

    def end(self) -> None:
        """Cancel a closed connection's queued password check and session timer, and break its reference cycles."""
        self._context.checks.remove(self._connection)
        if self._expiry is not None:
            self._expiry.cancel()
        self._exchange = None
        self._connection.route(_drop)


def _drop(connection: Connection, buffer: memoryview, start: int, end: int) -> None:
    """Ignore a frame of a closed connection."""
