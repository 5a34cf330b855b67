"""The rights of a request: HTTP Basic is checked by a login at the brokers, and their ACLs decide the rest.

Rights on the subjects `T-key` and `T-value` are those on the topic T. Every user may read the other subjects. Changing
them, the global config or the global mode needs rights on the cluster.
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
from enum import Enum
from functools import partial
from typing import Protocol

from kbroker.client.cluster import TOPIC_IDS_FROM, Cluster
from kbroker.client.connection import Connection
from kbroker.client.errors import Cause, ClientError, LoginRefused, raise_error
from kbroker.client.sasl import DEFAULT_MECHANISM, Credentials
from kbroker.errors import KafkaError
from kbroker.protocol.messages.cluster import DescribeClusterRequest
from kbroker.protocol.messages.metadata import MetadataRequest, MetadataRequestTopic
from kbroker.registry.errors import Code, Refusal
from kbroker.security.acls import Operation

MECHANISMS = (DEFAULT_MECHANISM, "SCRAM-SHA-256", "PLAIN")  # those with a password, in the order of trying
# The brokers' answers about a user count for so long. A deleted user or ACL takes effect after this time.
SESSION_SECONDS = 60.0
# A refused password is refused again for so long without a login.
REFUSAL_SECONDS = 2.0
# Logins that are remembered, and topics for each. Beyond it the brokers are asked again.
SESSIONS_MAX, TOPICS_MAX = 2000, 20_000
# Logins at the brokers at one time, and the time for one with its wait.
LOGINS_MAX, LOGIN_SECONDS_MAX = 8, 10.0

_OF_A_TOPIC = re.compile(r"([a-zA-Z0-9._-]{1,249})-(?:key|value)")


class Need(Enum):
    """A kind of request, with the operation that it needs on a topic and the one that it needs on the cluster."""

    READ = (Operation.DESCRIBE, None)  # Read and Write imply Describe
    REGISTER = (Operation.WRITE, Operation.ALTER)
    DELETE = (Operation.DELETE, Operation.ALTER)
    CONFIGURE = (Operation.ALTER_CONFIGS, Operation.ALTER_CONFIGS)


class Rights(Protocol):
    """The rights of one user. The subject None stands for the whole registry."""

    async def allowed(self, need: Need, subjects: Iterable[str | None]) -> set[str | None]:
        """Return those of the subjects that the user has this right on."""


class AllRights:
    """The rights of everybody where the registry asks for no login."""

    async def allowed(self, need: Need, subjects: Iterable[str | None]) -> set[str | None]:
        """Return all subjects."""
        return set(subjects)


async def require(rights: Rights, need: Need, subject: str | None) -> None:
    """Refuse a request that lacks a right, and name the ACL that grants it."""
    if not await rights.allowed(need, [subject]):
        topic, (on_topic, on_cluster) = topic_of(subject), need.value
        operation = (on_topic if topic else on_cluster or on_topic).name.title().replace("_", "")
        place = f"the topic {topic}" if topic else "the cluster"
        if (
            need is Need.CONFIGURE
        ):  # brokers tell a user's operations only with Describe, which the others imply
            place += ", and Describe"
        raise Refusal(
            Code.NOT_AUTHORIZED, f"User is denied this operation: it needs the right {operation} on {place}"
        )


def topic_of(subject: str | None) -> str | None:
    """Return the topic that a subject is named after."""
    found = _OF_A_TOPIC.fullmatch(subject or "")
    return found[1] if found else None


class Logins:
    """Checks passwords at the brokers, and remembers the answers for a while."""

    def __init__(self, cluster: Cluster) -> None:
        """`cluster` is the registry's own: a login takes its addresses and its TLS settings."""
        self._own = cluster
        self._mechanisms: list[str] = []
        self._sessions: dict[
            bytes, tuple[asyncio.Task[_Session], float]
        ] = {}  # with the time until which each counts
        self._salt = secrets.token_bytes(16)
        self._room = asyncio.Semaphore(LOGINS_MAX)

    async def prepare(self) -> None:
        """Ask the brokers for their mechanisms. ClientError if none of them takes a password."""
        async with aclosing(self._cluster(None)) as cluster:
            offered = await (await cluster.any()).sasl_handshake(DEFAULT_MECHANISM)
        self._mechanisms = [mechanism for mechanism in MECHANISMS if mechanism in offered]
        if not self._mechanisms:
            raise ClientError(
                "beyond loopback, users log in with their passwords of the brokers: give -b a listener with SCRAM or "
                "PLAIN, or serve everybody with --insecure"
            )

    async def rights_of(self, authorization: str) -> Rights:
        """Return the rights that an Authorization header proves."""
        key, now = hmac.digest(self._salt, authorization.encode(), "sha256"), time.monotonic()
        login, until = self._sessions.get(key, (None, 0.0))
        if login is None or now > until:
            login = asyncio.create_task(self._log_in(*_user_and_password(authorization)), name="login")
            self._sessions.pop(key, None)
            self._make_room(now)
            self._sessions[key] = (login, now + SESSION_SECONDS)
            login.add_done_callback(partial(self._shorten_if_refused, key))
        return await asyncio.shield(login)

    def _make_room(self, now: float) -> None:
        while self._sessions:
            oldest = next(iter(self._sessions))
            if len(self._sessions) < SESSIONS_MAX and self._sessions[oldest][1] > now:
                return
            del self._sessions[oldest]

    def _shorten_if_refused(self, key: bytes, login: asyncio.Task[_Session]) -> None:
        if (login.cancelled() or login.exception() is not None) and key in self._sessions:
            self._sessions[key] = (login, time.monotonic() + REFUSAL_SECONDS)

    async def _log_in(self, user: str, password: str) -> _Session:
        for mechanism in self._mechanisms:
            credentials = Credentials(mechanism, user, password)
            try:
                async with self.connection(credentials) as connection:
                    answer = await connection.ask(
                        DescribeClusterRequest(include_cluster_authorized_operations=True)
                    )
                    raise_error(answer)
                return _Session(self, credentials, answer.cluster_authorized_operations)
            except Refusal as refusal:
                if refusal.code is not Code.NOT_AUTHENTICATED:
                    raise
        raise _wrong_password()

    @asynccontextmanager
    async def connection(self, credentials: Credentials) -> AsyncIterator[Connection]:
        """Lend a connection of a user. Errors become a Refusal."""
        try:
            async with (
                asyncio.timeout(LOGIN_SECONDS_MAX),
                self._room,
                aclosing(self._cluster(credentials)) as cluster,
            ):
                yield await cluster.any()
        except TimeoutError:
            raise Refusal(Code.TIMED_OUT, "No broker checked the password in time: try again") from None
        except (KafkaError, ClientError) as error:
            if isinstance(error, LoginRefused) and error.cause is Cause.PASSWORD_REFUSED:
                raise _wrong_password() from None
            raise Refusal(Code.STORE_FAILED, "No broker can check the password now: try again") from None

    def _cluster(self, credentials: Credentials | None) -> Cluster:
        addresses = list(dict.fromkeys([*self._own.bootstrap, *self._own.brokers.values()]))
        return Cluster(addresses, self._own.tls, sasl=credentials, client_id="kbroker-registry")


class _Session:
    """The operations that the brokers allow one user, each set as a bit field (KIP-430)."""

    def __init__(self, logins: Logins, credentials: Credentials, on_cluster: int) -> None:
        self._logins, self._credentials, self._on_cluster = logins, credentials, on_cluster
        self._on_topics: dict[str, int] = {}

    async def allowed(self, need: Need, subjects: Iterable[str | None]) -> set[str | None]:
        """Return those of the subjects that the user has this right on."""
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

    async def _ask(self, topics: set[str]) -> dict[str, int]:
        """Ask for the operations on topics. Brokers tell them for a topic that does not exist yet, too."""
        request = MetadataRequest(
            topics=[MetadataRequestTopic(name=name) for name in topics],
            allow_auto_topic_creation=False,
            include_topic_authorized_operations=True,
        )
        async with self._logins.connection(self._credentials) as connection:
            answer = await connection.ask(request, oldest=8, newest=TOPIC_IDS_FROM)
        return {topic.name: topic.topic_authorized_operations for topic in answer.topics}


def _user_and_password(authorization: str) -> tuple[str, str]:
    scheme, _, encoded = authorization.partition(" ")
    try:
        user, _, password = b64decode(encoded.strip(), validate=True).decode().partition(":")
    except ValueError:
        user = password = ""
    if scheme.lower() != "basic" or not user or not password or "\0" in user + password:
        raise Refusal(Code.NOT_AUTHENTICATED, "Unauthorized: send a user of the brokers by HTTP Basic")
    return user, password


def _wrong_password() -> Refusal:
    return Refusal(Code.NOT_AUTHENTICATED, "Unauthorized: the brokers refuse this user and password")
