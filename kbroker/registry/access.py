"""Authentication and authorization. A broker login verifies the password or token, and the brokers' ACLs apply.

A user's rights on the subjects `T-key` and `T-value` are the user's rights on the topic T. Every user may read the
other subjects. Changing those subjects, the global config or the global mode needs rights on the cluster. As an
exception, every producer may register the first version of a Protobuf import, because serializers register imports
automatically.
"""

from __future__ import annotations

import asyncio
import hmac
import re
import secrets
import time
from base64 import b64decode
from collections.abc import AsyncIterator, Iterable
from contextlib import aclosing, asynccontextmanager
from dataclasses import dataclass, field
from enum import Enum
from typing import Any, Protocol, TypeVar

from kbroker.client.cluster import TOPIC_IDS_FROM, Cluster
from kbroker.client.connection import Connection
from kbroker.client.errors import Cause, ClientError, LoginRefused, raise_error
from kbroker.client.sasl import DEFAULT_MECHANISM, Credentials
from kbroker.config.login_modules import OAUTHBEARER
from kbroker.errors import ErrorCode, KafkaError
from kbroker.protocol.messages.cluster import DescribeClusterRequest
from kbroker.protocol.messages.metadata import MetadataRequest, MetadataRequestTopic
from kbroker.protocol.messages.producers import InitProducerIdRequest
from kbroker.registry.errors import Code, Refusal
from kbroker.security.acls import Operation
from kbroker.web.attempts import ATTEMPT_SECONDS, Attempts

T = TypeVar("T")

# The SASL mechanisms that use a password, in the order in which they are tried.
MECHANISMS = (DEFAULT_MECHANISM, "SCRAM-SHA-256", "PLAIN")
# How long a user's login and permissions are cached. Deleting a user or an ACL takes effect within this time.
SESSION_SECONDS = 60.0
# How long a rejected password is rejected again without asking the brokers.
REFUSAL_SECONDS = 2.0
# The maximum number of entries in each login cache, and of cached topic permissions per user. After an eviction, the
# brokers are asked again.
SESSIONS_MAX, TOPICS_MAX = 2000, 20_000
# The limit on concurrent broker logins, and the timeout of a login including its time in the queue. Previously accepted
# passwords, other passwords and tokens each have their own limit.
LOGINS_MAX, LOGIN_SECONDS_MAX = 8, 10.0

_OF_A_TOPIC = re.compile(r"([a-zA-Z0-9._-]{1,249})-(?:key|value)")


class Need(Enum):
    """A kind of request. Its value is the required ACL operation, as (on the topic, on the cluster).

    The topic operation applies to the subjects `T-key` and `T-value`, and the cluster operation to everything else.
    None means that no permission is required.
    """

    # Read and Write imply Describe, so requiring Describe lets both consumers and producers read a topic's schemas.
    READ = (Operation.DESCRIBE, None)
    REGISTER = (Operation.WRITE, Operation.ALTER)
    DELETE = (Operation.DELETE, Operation.ALTER)
    CONFIGURE = (Operation.ALTER_CONFIGS, Operation.ALTER_CONFIGS)


class Rights(Protocol):
    """The rights of one user. The subject None stands for the whole registry."""

    principal: str

    async def allowed(self, need: Need, subjects: Iterable[str | None]) -> set[str | None]:
        """Return the subjects on which the user has the permission `need`."""

    async def is_producer(self) -> bool:
        """Tell whether the user may write to some topic."""


class AllRights:
    """The unrestricted rights that every client has if the registry requires no login."""

    principal = "User:ANONYMOUS"

    async def allowed(self, need: Need, subjects: Iterable[str | None]) -> set[str | None]:
        """Return all subjects."""
        return set(subjects)

    async def is_producer(self) -> bool:
        """Return True."""
        return True


async def require(rights: Rights, need: Need, subject: str | None) -> None:
    """Raise Refusal unless the user has the permission `need` on the subject."""
    if not await rights.allowed(need, [subject]):
        raise denial(need, subject)


def denial(need: Need, subject: str | None) -> Refusal:
    """Return an authorization error whose message names the required ACL."""
    topic, (on_topic, on_cluster) = topic_of(subject), need.value
    operation = (on_topic if topic else on_cluster or on_topic).name.title().replace("_", "")
    place = f"the topic {topic}" if topic else "the cluster"
    # Brokers report a user's permitted operations only if the user has Describe. The other operations that the registry
    # checks imply Describe, but AlterConfigs does not.
    if need is Need.CONFIGURE:
        place += ", and Describe"
    return Refusal(
        Code.NOT_AUTHORIZED,
        f"User is denied this operation. It requires the {operation} permission on {place}",
    )


def topic_of(subject: str | None) -> str | None:
    """Return the topic that a subject is named after."""
    found = _OF_A_TOPIC.fullmatch(subject or "")
    return found[1] if found else None


class Logins:
    """Verifies passwords and tokens by logging in to the brokers, and caches the results.

    Previously accepted passwords have their own limit, cache and queue, so that a flood of wrong passwords cannot lock
    out valid users.
    """

    def __init__(self, cluster: Cluster) -> None:
        """Use the addresses and TLS settings of `cluster`, the registry's own client, for users' logins."""
        self._own = cluster
        self._mechanisms: list[str] = []  # the offered mechanisms that use a password
        self._takes_tokens = False
        # These dicts are keyed by the digest of an Authorization header. A float is the entry's expiry time.
        self._sessions: dict[bytes, tuple[_Session, float]] = {}
        # Headers whose password the brokers have accepted. An entry outlives its session, and contains no password.
        self._proven: dict[bytes, None] = {}
        self._refusals: dict[bytes, tuple[tuple[Code, str], float]] = {}
        self._checking: dict[bytes, asyncio.Task[_Session | Refusal]] = {}
        self._salt = secrets.token_bytes(16)
        self._attempts = Attempts()
        self._room_of_proven = asyncio.Semaphore(LOGINS_MAX)
        self._room_of_others = asyncio.Semaphore(LOGINS_MAX)
        self._room_of_tokens = asyncio.Semaphore(LOGINS_MAX)

    async def prepare(self) -> None:
        """Ask the brokers for their SASL mechanisms. Raises ClientError if none accepts a password or a token."""
        async with aclosing(self._cluster(None)) as cluster:
            offered = await (await cluster.contact()).sasl_handshake(DEFAULT_MECHANISM)
        self._mechanisms = [mechanism for mechanism in MECHANISMS if mechanism in offered]
        self._takes_tokens = OAUTHBEARER in offered
        if not (self._mechanisms or self._takes_tokens):
            raise ClientError(
                "on a non-loopback address, the registry requires users to log in with their broker "
                "credentials, but the broker listener offers no supported SASL mechanism. Point -b at a "
                "listener with SCRAM, PLAIN or OAUTHBEARER, or pass --insecure to allow access without a "
                "login"
            )

    @property
    def schemes(self) -> list[str]:
        """The schemes of an Authorization header that the brokers can check."""
        return ["Basic"] * bool(self._mechanisms) + ["Bearer"] * self._takes_tokens

    async def rights_of(self, authorization: str, source: str) -> Rights:
        """Return the rights that an Authorization header proves. `source` is the client's address."""
        digest, now = hmac.digest(self._salt, authorization.encode(), "sha256"), time.monotonic()
        while self._sessions and self._sessions[oldest := next(iter(self._sessions))][1] < now:
            del self._sessions[oldest]
        if (known := self._sessions.get(digest)) and now <= known[1]:
            return known[0]
        if (refused := self._refusals.get(digest)) and now <= refused[1]:
            raise Refusal(*refused[0])
        if digest not in self._checking:
            logins = self._logins_in(authorization)
            # Do not rate-limit tokens. A signed token cannot be guessed, and every renewed token looks like a new
            # attempt, so a limit would only lock users out.
            is_counted = digest not in self._proven and logins[0].tokens is None
            if is_counted and not self._attempts.admit(logins[0].user, now, source=source, digest=digest):
                raise Refusal(
                    Code.TOO_MANY_LOGINS, f"Too many logins have failed. Try again in {ATTEMPT_SECONDS} s"
                )
            self._checking[digest] = asyncio.create_task(self._check(digest, logins, source), name="login")
        result = await asyncio.shield(self._checking[digest])
        if isinstance(result, Refusal):
            raise Refusal(result.code, result.message)
        return result

    def _logins_in(self, authorization: str) -> list[Credentials]:
        """Return the logins to try for a header, at least one."""
        scheme, _, value = authorization.partition(" ")
        logins = []
        if scheme.lower() == "bearer" and self._takes_tokens:
            from kbroker.client.tokens import TOKEN

            if TOKEN.fullmatch(value.strip()):
                logins = [Credentials(OAUTHBEARER, tokens=_SentToken(value.strip()))]
        elif scheme.lower() == "basic" and (found := _user_and_password(value)):
            logins = [Credentials(mechanism, *found) for mechanism in self._mechanisms]
        if not logins:
            ways = {
                "Basic": "broker credentials with HTTP Basic authentication",
                "Bearer": "a bearer token that the brokers accept",
            }
            raise Refusal(
                Code.NOT_AUTHENTICATED,
                f"Unauthorized: send {', or '.join(map(ways.__getitem__, self.schemes))}",
            )
        return logins

    async def _check(self, digest: bytes, logins: list[Credentials], source: str) -> _Session | Refusal:
        is_proven = digest in self._proven
        try:
            session = await self._log_in(logins, is_proven=is_proven)
        except Refusal as refusal:
            _keep(
                self._refusals, digest, ((refusal.code, refusal.message), time.monotonic() + REFUSAL_SECONDS)
            )
            if refusal.code is Code.NOT_AUTHENTICATED:
                self._proven.pop(digest, None)
            return refusal
        finally:
            del self._checking[digest]
        seconds = SESSION_SECONDS
        if isinstance(token := logins[0].tokens, _SentToken):
            seconds = min(seconds, token.seconds_left())
        elif (
            not is_proven
            # Reset the failure count only for a newly accepted password. If each session renewal reset it, someone guessing
            # passwords behind the same proxy would keep getting new attempts.
        ):
            self._attempts.forgive(logins[0].user, source=source)
        # Tokens change often, so remembering them would evict the accepted passwords.
        if token is None:
            _keep(self._proven, digest, None)
        _keep(self._sessions, digest, (session, time.monotonic() + seconds))
        return session

    async def _log_in(self, logins: list[Credentials], *, is_proven: bool) -> _Session:
        for credentials in logins:
            try:
                async with self.connection(credentials, is_proven=is_proven) as connection:
                    response = await connection.ask(
                        DescribeClusterRequest(include_cluster_authorized_operations=True)
                    )
                    raise_error(response)
                return _Session(self, credentials, response.cluster_authorized_operations)
            except Refusal as refusal:
                if refusal.code is not Code.NOT_AUTHENTICATED:
                    raise
        raise _refused(logins[0])

    @asynccontextmanager
    async def connection(self, credentials: Credentials, *, is_proven: bool) -> AsyncIterator[Connection]:
        """Yield a broker connection that is logged in with `credentials`. Errors are raised as Refusal.

        `is_proven` selects the concurrency limit for credentials that the brokers have accepted before.
        """
        room = self._room_of_others if credentials.tokens is None else self._room_of_tokens
        try:
            async with (
                asyncio.timeout(LOGIN_SECONDS_MAX),
                self._room_of_proven if is_proven else room,
                aclosing(self._cluster(credentials)) as cluster,
            ):
                yield await cluster.any()
        except TimeoutError:
            raise Refusal(
                Code.TIMED_OUT, "Timed out waiting for a broker to verify the login. Try again"
            ) from None
        except (KafkaError, ClientError) as error:
            if isinstance(error, LoginRefused) and error.cause in (
                Cause.PASSWORD_REFUSED,
                Cause.TOKEN_REFUSED,
            ):
                raise _refused(credentials) from None
            raise Refusal(Code.STORE_FAILED, "No broker can check the login now. Try again") from None

    def _cluster(self, credentials: Credentials | None) -> Cluster:
        addresses = list(dict.fromkeys([*self._own.bootstrap, *self._own.brokers.values()]))
        # Check the cluster's identity, so that another cluster at the same address cannot authenticate a user. Skip the
        # check without credentials, because a broker reveals its cluster id only after a login.
        named = None if credentials is None else self._own.named
        return Cluster(addresses, self._own.tls, sasl=credentials, client_id="kbroker-registry", named=named)


@dataclass(frozen=True, slots=True)
class _SentToken:
    """The token in a request."""

    text: str = field(repr=False)

    def get(self) -> str:
        """Return the token."""
        return self.text

    def reject(self, token: str) -> bool:
        """Return False, because only the request's sender can get another token."""
        return False

    def seconds_left(self) -> float:
        """Return the time until a JWT expires."""
        from kbroker.client.tokens import seconds_left

        seconds = seconds_left(self.text)
        return SESSION_SECONDS if seconds is None else seconds

    def claim(self, name: str) -> Any:
        """Return a claim of the JWT, or None if it is missing. The brokers have already verified the signature."""
        from kbroker.client.tokens import claim

        return claim(self.text, name)


class _Session:
    """One user's login, with the ACL operations that the brokers allow the user, cached as bit fields (KIP-430)."""

    def __init__(self, logins: Logins, credentials: Credentials, on_cluster: int) -> None:
        self._logins, self._credentials, self._on_cluster = logins, credentials, on_cluster
        token = credentials.tokens
        user = token.claim("sub") if isinstance(token, _SentToken) else credentials.user
        self.principal = f"User:{user or ''}"
        self._on_topics: dict[str, int] = {}
        self._is_producer: bool | None = None

    async def allowed(self, need: Need, subjects: Iterable[str | None]) -> set[str | None]:
        """Return the subjects on which the user has the permission `need`."""
        topics = {subject: topic_of(subject) for subject in subjects}
        known = self._on_topics
        if unknown := {topic for topic in topics.values() if topic and topic not in known}:
            known |= await self._ask(unknown)
            if len(known) > TOPICS_MAX:
                self._on_topics = {}
        on_topic, on_cluster = need.value
        has_others = on_cluster is None or self._on_cluster >> on_cluster & 1
        return {
            subject
            for subject, topic in topics.items()
            if (known.get(topic, 0) >> on_topic & 1 if topic else has_others)
        }

    async def is_producer(self) -> bool:
        """Return whether the user may write to any topic, existing or not.

        Brokers grant a producer id only to such users, so this method requests one.
        """
        if self._is_producer is None:
            request = InitProducerIdRequest(transactional_id=None, transaction_timeout_ms=60_000)
            async with self._logins.connection(self._credentials, is_proven=True) as connection:
                response = await connection.ask(request, newest=4)
                is_denied = response.error_code == ErrorCode.CLUSTER_AUTHORIZATION_FAILED
                # COORDINATOR_LOAD_IN_PROGRESS means that the user is authorized, because the broker checks the
                # permission before it waits for a block of producer ids.
                if not is_denied and response.error_code != ErrorCode.COORDINATOR_LOAD_IN_PROGRESS:
                    raise_error(response)
            self._is_producer = not is_denied
        return self._is_producer

    async def _ask(self, topics: set[str]) -> dict[str, int]:
        """Return the user's permitted operations on each topic. Brokers also report them for nonexistent topics."""
        request = MetadataRequest(
            topics=[MetadataRequestTopic(name=name) for name in topics],
            allow_auto_topic_creation=False,
            include_topic_authorized_operations=True,
        )
        async with self._logins.connection(self._credentials, is_proven=True) as connection:
            response = await connection.ask(request, oldest=8, newest=TOPIC_IDS_FROM)
        return {topic.name: topic.topic_authorized_operations for topic in response.topics}


def _keep(recent: dict[bytes, T], digest: bytes, value: T) -> None:
    recent.pop(digest, None)
    recent[digest] = value
    if len(recent) > SESSIONS_MAX:
        del recent[next(iter(recent))]


def _user_and_password(encoded: str) -> tuple[str, str] | None:
    try:
        user, _, password = b64decode(encoded.strip(), validate=True).decode().partition(":")
    except ValueError:
        return None
    return (user, password) if user and password and "\0" not in user + password else None


def _refused(credentials: Credentials) -> Refusal:
    what = "user and password" if credentials.tokens is None else "token"
    return Refusal(Code.NOT_AUTHENTICATED, f"Unauthorized: the brokers rejected this {what}")
