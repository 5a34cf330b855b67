"""`StateClient`: sends requests about stored share partition states to share coordinators, and retries transient errors.

All requests to one broker in one event loop turn are combined into a single call.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from functools import partial
from math import inf
from uuid import UUID

from kbroker.cluster.names import SHARE_STATE_TOPIC
from kbroker.cluster.state import ClusterState
from kbroker.coordination.calls import Calls
from kbroker.coordination.shards import spread
from kbroker.errors import ErrorCode
from kbroker.model import NO_BROKER, BrokerId, uuid_text
from kbroker.observe import logs
from kbroker.seams import Clock
from kbroker.share.methods import ASK_STATES, StateRequest, StateResponse
from kbroker.share.stored import ShareKey
from kbroker.turn import Turn

logger = logs.get_logger("groups")

# A request is retried for `RETRY_SECONDS`, with a backoff that doubles from the minimum to the maximum.
RETRY_SECONDS = 5.0
BACKOFF_SECONDS_MIN = 0.005
BACKOFF_SECONDS_MAX = 0.2
# The maximum number of requests that are sent in one event loop turn. Coordinators need a few milliseconds to process
# this many.
REQUESTS_PER_TURN = 200
# The minimum time between warnings about failed requests, because thousands of share partitions may fail for the same
# reason.
WARNING_SECONDS = 60.0

_PASSING = (
    ErrorCode.COORDINATOR_LOAD_IN_PROGRESS,
    ErrorCode.COORDINATOR_NOT_AVAILABLE,
    ErrorCode.NOT_COORDINATOR,
    ErrorCode.UNKNOWN_LEADER_EPOCH,
    ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,  # transient, because the coordinator may not know the topic yet
)
# Error codes that are not logged, because they are normal after a first fetch, a leader change, a reset or a topic
# deletion.
_EXPECTED = (
    ErrorCode.NONE,
    ErrorCode.GROUP_ID_NOT_FOUND,
    ErrorCode.FENCED_LEADER_EPOCH,
    ErrorCode.FENCED_STATE_EPOCH,
    ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
)
_UNAVAILABLE = StateResponse(ErrorCode.COORDINATOR_NOT_AVAILABLE)


def spread_of(key: ShareKey) -> int:
    """Return the hash that maps a share partition to its partition of `__share_group_state`, as in Kafka."""
    return spread(f"{key.group_id}:{uuid_text(UUID(bytes=key.topic_id))}:{key.partition}")


class _Asked:
    """A request to a share coordinator that has no response yet, with its retry state."""

    __slots__ = ("backoff", "deadline", "done", "request")

    def __init__(self, request: StateRequest, done: Callable[[StateResponse], None], deadline: float) -> None:
        self.request = request
        self.done = done
        self.deadline = deadline
        self.backoff = BACKOFF_SECONDS_MIN


class StateClient:
    """Sends one broker's requests to share coordinators, with batching and retries."""

    def __init__(self, calls: Calls, cluster: ClusterState, turn: Turn, clock: Clock) -> None:
        self._calls = calls
        self._cluster = cluster
        self._turn = turn
        self._clock = clock
        self._unsent: deque[_Asked] = deque()
        self._send_requested = False
        self._stopped = False
        self._warned_at = -inf

    def ask(self, request: StateRequest, done: Callable[[StateResponse], None]) -> None:
        """Send a request, and call `done` once with the response, but never before this method returns.

        COORDINATOR_NOT_AVAILABLE means that the outcome is unknown.
        """
        self._enqueue(_Asked(request, done, self._clock.monotonic() + RETRY_SECONDS))

    def stop(self) -> None:
        """Stop sending and retrying requests."""
        self._stopped = True

    def _enqueue(self, asked: _Asked) -> None:
        self._unsent.append(asked)
        if not self._send_requested:
            self._send_requested = True
            self._turn.write(self)

    def write_out(self) -> None:
        """Send up to `REQUESTS_PER_TURN` queued requests, and leave the rest for the next event loop turn."""
        unsent = self._unsent
        some = [unsent.popleft() for _ in range(min(len(unsent), REQUESTS_PER_TURN))]
        self._send_requested = bool(unsent)
        if unsent:
            self._clock.call_at(self._clock.monotonic(), partial(self._turn.write, self))
        by_broker: dict[BrokerId, list[tuple[int, _Asked]]] = {}
        for asked in some:
            broker, shard = self._coordinator_of(asked.request.key)
            by_broker.setdefault(broker, []).append((shard, asked))
        for broker, sent in by_broker.items():
            if broker == NO_BROKER:
                self._on_response(sent, None)
            else:
                requests = [(shard, asked.request) for shard, asked in sent]
                self._calls.call(broker, ASK_STATES, requests, partial(self._on_response, sent))

    def failed(self, error: BaseException) -> None:
        """Log an error of `write_out`."""
        logger.exception("requests to share coordinators not sent", error)

    def _coordinator_of(self, key: ShareKey) -> tuple[BrokerId, int]:
        count = self._cluster.shard_counts.get(SHARE_STATE_TOPIC)
        if not count or self._stopped:
            return NO_BROKER, -1
        shard = spread_of(key) % count
        return self._cluster.topics[SHARE_STATE_TOPIC].partitions[shard].leader, shard

    def _on_response(self, sent: list[tuple[int, _Asked]], responses: list[StateResponse] | None) -> None:
        for (shard, asked), response in zip(sent, responses or [_UNAVAILABLE] * len(sent), strict=True):
            if response.error in _PASSING:
                when = self._clock.monotonic() + asked.backoff
                if when < asked.deadline and not self._stopped:
                    asked.backoff = min(2 * asked.backoff, BACKOFF_SECONDS_MAX)
                    self._clock.call_at(when, partial(self._enqueue, asked))
                    continue
            if response.error not in _EXPECTED:
                self._warn(shard, asked.request.key, response.error)
            if response.error in _PASSING:
                response = _UNAVAILABLE
            try:
                asked.done(response)
            # An error boundary: one failing callback must not keep the remaining callbacks from being called.
            except Exception as error:
                logger.exception("the caller of a share coordinator failed", error)

    def _warn(self, shard: int, key: ShareKey, error: ErrorCode) -> None:
        """Log a failed request, because share consumers see no error, only empty fetches."""
        now = self._clock.monotonic()
        if self._stopped or shard < 0 or now < self._warned_at + WARNING_SECONDS:
            return
        self._warned_at = now
        logger.warning(
            "share coordinator failed",
            group=key.group_id,
            partition=f"{SHARE_STATE_TOPIC}-{shard}",
            error=error.name,
            cure="check that this partition has a leader and enough in-sync replicas, and that its topic's "
            "max.message.bytes is at least 1 MB",
        )
