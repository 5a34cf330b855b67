"""The console's sessions. A `Visitor` is either a logged-in user or the shared session of everyone who has the token."""

from __future__ import annotations

import hmac
import secrets
import time
from dataclasses import dataclass, field
from typing import NamedTuple

from kbroker.client.sasl import Credentials
from kbroker.web.attempts import Attempts

# A session expires after this time, and its password is removed from the console's memory.
LOGIN_SECONDS = 12 * 3600
# The maximum number of sessions, in total and per user. At either limit, the oldest session is ended. The per-user
# limit applies first, so one user cannot evict the others.
LOGINS_MAX, LOGINS_OF_A_USER_MAX = 500, 10
# The maximum number of unread notices per visitor. Above this limit, the oldest is dropped.
NOTICES_MAX = 20


class Earlier(NamedTuple):
    """The change that a form repeated, if that form was held back."""

    id: str
    time_ms: int
    is_unfinished: bool


class Notice(NamedTuple):
    """The message that is shown after a change, with the equivalent CLI command."""

    sentence: str
    command: str
    first: Earlier | None = None
    undo: str = ""  # the command that restores what the change has deleted


@dataclass(slots=True, eq=False, weakref_slot=True)
class Visitor:
    """One session: its broker credentials and the state that the console keeps for it. Visitors share no state."""

    cookie: str = field(repr=False)
    # None for the token's session, which uses the credentials that the console was started with.
    login: Credentials | None = None
    since: float = field(default_factory=time.monotonic)
    _notices: dict[str, Notice] = field(default_factory=dict)

    @property
    def form_token(self) -> str:
        """The CSRF token that this visitor's forms must include."""
        return _derived(self.cookie, "form")

    @property
    def tag(self) -> str:
        """A public id of this session, by which an open page notices that the browser has another session now."""
        return _derived(self.cookie, "tag")[:16]

    def keep_notice(self, notice: Notice) -> str:
        """Keep a notice for the next page, and return its id."""
        self._notices[id := secrets.token_hex(8)] = notice
        if len(self._notices) > NOTICES_MAX:
            del self._notices[next(iter(self._notices))]
        return id

    def take_notice(self, id: str) -> Notice | None:
        """Remove and return a notice, so that it is shown only once."""
        return self._notices.pop(id, None)


class Visitors:
    """All sessions, looked up by cookie value."""

    def __init__(self, token: str) -> None:
        self._token = token
        # Derive the cookie from the token, so that it stays valid after a restart with the same token.
        self._holder = Visitor(_derived(token, "cookie"))
        self._logins: dict[str, Visitor] = {}
        self._attempts = Attempts()

    def by_token(self, token: str) -> Visitor | None:
        """Return the session shared by token holders if `token` is correct, otherwise None."""
        return self._holder if same(self._token, token.strip()) else None

    def by_token_cookie(self, cookie: str) -> Visitor | None:
        """Return the session shared by token holders if `cookie` is its cookie, otherwise None."""
        return self._holder if same(self._holder.cookie, cookie) else None

    def by_login_cookie(self, cookie: str) -> Visitor | None:
        """Return the logged-in user with this cookie, or None if the session is unknown or has expired."""
        self.expire()
        return self._logins.get(cookie)

    def expire(self) -> None:
        """End the sessions that are older than `LOGIN_SECONDS`."""
        oldest = time.monotonic() - LOGIN_SECONDS
        self._logins = {cookie: each for cookie, each in self._logins.items() if each.since > oldest}

    @property
    def credentials(self) -> set[Credentials | None]:
        """The credentials of all logged-in users."""
        return {each.login for each in self._logins.values()}

    def may_attempt(self, user: str) -> bool:
        """Count a login attempt for `user`, or return False if there have been too many attempts."""
        return self._attempts.admit(user, time.monotonic())

    def log_in(self, login: Credentials) -> Visitor:
        """Create a session for credentials that the broker has already accepted."""
        self._attempts.forgive(login.user)
        own = [each for each in self._logins.values() if each.login and each.login.user == login.user]
        if len(own) >= LOGINS_OF_A_USER_MAX:
            self.log_out(own[0])
        elif len(self._logins) >= LOGINS_MAX:
            self.log_out(next(iter(self._logins.values())))
        visitor = Visitor(secrets.token_urlsafe(32), login)
        self._logins[visitor.cookie] = visitor
        return visitor

    def log_out(self, visitor: Visitor) -> None:
        self._logins.pop(visitor.cookie, None)


def same(secret: str, given: str) -> bool:
    """Compare a secret in constant time, to prevent timing attacks."""
    return hmac.compare_digest(secret.encode(), given.encode(errors="replace"))


def _derived(secret: str, purpose: str) -> str:
    return hmac.new(secret.encode(), purpose.encode(), "sha256").hexdigest()
