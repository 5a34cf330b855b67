"""`ErrorCheck`: in a healthy cluster with stable leaders, a correct client gets no error that Kafka would not return.

Retriable errors count too, because some clients retry them incorrectly. The check looks at every error code in every
response, so it also sees the errors that a simulated client hides by retrying. A request that times out or loses its
connection counts as NETWORK_EXCEPTION. `ALLOWED` lists the only exceptions.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from functools import partial
from math import inf
from typing import Any, NamedTuple

from kbroker.errors import ErrorCode, KafkaError
from kbroker.protocol.wire import Message, Struct
from tests.sim.broker import SimBroker
from tests.sim.checks.cluster_log import StateCheck
from tests.sim.checks.history import History
from tests.sim.checks.replicas import ReplicaCheck
from tests.sim.client import SimClient
from tests.sim.cluster import SimCluster
from tests.sim.world.scheduler import Violation

# A little less than the shortest time after which the brokers of a random run give up on a client.
SILENT_SECONDS_MIN = 1.5


class Exchange(NamedTuple):
    request: Any
    # Since the broker last answered this client's request of the same API. Infinite for the first checked request.
    silent_seconds: float
    histories: dict[tuple[str, int], History]


def _is_first(exchange: Exchange) -> bool:
    return exchange.silent_seconds == inf


def _follows_silence(exchange: Exchange) -> bool:
    return exchange.silent_seconds >= SILENT_SECONDS_MIN


def _may_read_deleted_records(exchange: Exchange) -> bool:
    is_incremental = exchange.request.session_epoch > 0  # the request then omits unchanged offsets
    return is_incremental or any(
        each.fetch_offset < history.deleted_before or history.forfeited
        for topic in exchange.request.topics
        for each in topic.partitions
        if (history := exchange.histories.get((topic.topic, each.partition)))
    )


class Allowed(NamedTuple):
    code: ErrorCode
    apis: tuple[str, ...]
    reason: str
    applies: Callable[[Exchange], bool] = lambda exchange: True


ALLOWED = [
    Allowed(
        ErrorCode.OFFSET_OUT_OF_RANGE,
        ("Fetch",),
        "The consumer's position was deleted by retention or DeleteRecords, or lost with an only replica.",
        _may_read_deleted_records,
    ),
    Allowed(
        ErrorCode.FETCH_SESSION_ID_NOT_FOUND,
        ("Fetch",),
        "The idle session was evicted. Kafka evicts one only when it needs the slot, but clients must expect that.",
        _follows_silence,
    ),
    Allowed(
        ErrorCode.SHARE_SESSION_NOT_FOUND,
        ("ShareFetch",),
        "A share session ends with its connection, which was closed in the idle period.",
        _is_first,
    ),
    Allowed(
        ErrorCode.INVALID_PRODUCER_ID_MAPPING,
        ("AddPartitionsToTxn", "Produce"),
        "The transactional id has expired in the idle period.",
        _is_first,
    ),
    Allowed(
        ErrorCode.UNSTABLE_OFFSET_COMMIT,
        ("OffsetFetch",),
        "The offset belongs to a transaction that is open, or whose marker has not been written yet.",
    ),
    Allowed(
        ErrorCode.UNKNOWN_MEMBER_ID,
        ("Heartbeat", "ConsumerGroupHeartbeat", "ShareGroupHeartbeat"),
        "The member has missed its session timeout or its rebalance timeout.",
        _follows_silence,
    ),
    Allowed(
        ErrorCode.UNKNOWN_MEMBER_ID,
        ("JoinGroup",),
        "The member has paused for so long before it joined that its member id has expired.",
        _follows_silence,
    ),
    Allowed(
        ErrorCode.MEMBER_ID_REQUIRED,
        ("JoinGroup",),
        "A new member of a classic group gets its id with this error (KIP-394).",
        lambda exchange: not exchange.request.member_id,
    ),
    Allowed(
        ErrorCode.REBALANCE_IN_PROGRESS,
        ("Heartbeat", "SyncGroup", "OffsetCommit"),
        "Another member has joined or left the classic group.",
    ),
]


class ErrorCheck:
    """Checks responses until a partition's leader or leader epoch changes, after which errors are legitimate."""

    def __init__(
        self, sim: SimCluster, states: StateCheck, replicas: ReplicaCheck, counts: Counter[str]
    ) -> None:
        self._sim = sim
        self._states = states
        self._histories = replicas.histories
        self._counts = counts
        self._leaders = self._current_leaders()
        self._responded_at: dict[tuple[SimClient, SimBroker, str], float] = {}

    def watch(self, client: SimClient) -> None:
        """Check a client's responses from now on. It must have no metadata or connection from before this check."""
        client.on_response = partial(self._check, client)

    def _current_leaders(self) -> list[tuple[str, int, int, int]]:
        partitions = self._states.state.partitions()
        return sorted(
            (topic.name, index, view.leader, view.leader_epoch) for topic, index, view in partitions
        )

    def _check(
        self, client: SimClient, broker: SimBroker, request: Message, response: Message | KafkaError
    ) -> None:
        if self._leaders != self._current_leaders():
            return
        api, now = type(request).__name__.removesuffix("Request"), self._sim.now
        exchange = Exchange(
            request, now - self._responded_at.get((client, broker, api), -inf), self._histories
        )
        self._responded_at[client, broker, api] = now
        self._counts["responses checked for needless errors"] += 1
        for code in [response.code] if isinstance(response, KafkaError) else errors_in(response):
            if not any(each.code == code and api in each.apis and each.applies(exchange) for each in ALLOWED):
                details = f"{broker} answers {api} of {client.name} with {code.name}: {response}"
                self._sim.scheduler.fail(Violation(f"needless error: {details}"))


def errors_in(part: object) -> Iterator[ErrorCode]:
    """Yield the errors at all levels of a response."""
    if isinstance(part, list):
        for each in part:
            yield from errors_in(each)
    elif isinstance(part, Struct):
        for field in part.FIELDS:
            value = getattr(part, field.name)
            if not field.name.endswith("error_code"):
                yield from errors_in(value)
            elif value:
                yield ErrorCode(value)
