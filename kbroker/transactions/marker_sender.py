"""`MarkerSender`: sends commit and abort markers to partition leaders, and retries until every partition has its marker."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from kbroker.cluster.state import ClusterState
from kbroker.config.topic_state import state_of
from kbroker.coordination.calls import Calls
from kbroker.errors import ErrorCode
from kbroker.model import NO_BROKER, BrokerId, TopicPartition
from kbroker.observe import logs
from kbroker.replication.transaction_rules import EndMarker
from kbroker.seams import Clock, Timer
from kbroker.transactions.methods import WRITE_MARKERS, WriteMarkers

logger = logs.get_logger("transactions")

# The retry backoff doubles from the minimum to the maximum. The error is logged when the maximum is reached.
BACKOFF_SECONDS_MIN = 0.005
BACKOFF_SECONDS_MAX = 1.0

_NOT_SENT = -1
# The results that complete a marker. INVALID_PRODUCER_EPOCH means that the partition has a higher producer epoch or a
# later transaction, so this transaction has already ended there.
_DONE = (ErrorCode.NONE, ErrorCode.INVALID_PRODUCER_EPOCH)


class Delivery:
    """The progress of sending one transaction's marker to all of its partitions."""

    __slots__ = ("backoff", "done", "logged", "marker", "remaining", "timer")

    def __init__(
        self, marker: EndMarker, partitions: frozenset[TopicPartition], done: Callable[[], None]
    ) -> None:
        self.marker = marker
        self.done = done
        # The partitions that still need the marker, each with the leader epoch of the call in flight, or `_NOT_SENT`.
        self.remaining = dict.fromkeys(sorted(partitions), _NOT_SENT)
        self.backoff = BACKOFF_SECONDS_MIN
        self.logged = False
        self.timer: Timer | None = None


class MarkerSender:
    """Sends the transaction markers of all coordinator shards on this broker."""

    def __init__(self, calls: Calls, state: ClusterState, clock: Clock) -> None:
        self._calls = calls
        self._state = state
        self._clock = clock
        self._deliveries: dict[Delivery, None] = {}

    def start(self, delivery: Delivery) -> None:
        """Send a marker. `delivery.done` is called, possibly immediately, when it is committed in all partitions."""
        self._deliveries[delivery] = None
        self._send(delivery)

    def cancel(self, delivery: Delivery) -> None:
        """Stop sending a marker. If the transaction is unfinished, the next coordinator sends the marker again."""
        self._deliveries.pop(delivery, None)
        if delivery.timer is not None:
            delivery.timer.cancel()

    def leaders_changed(self) -> None:
        """Resend pending markers to the partitions whose leader has changed."""
        for delivery in list(self._deliveries):
            self._send(delivery)

    def _send(self, delivery: Delivery) -> None:
        if delivery not in self._deliveries:
            return
        by_leader: dict[BrokerId, list[tuple[TopicPartition, int]]] = {}
        for tp, sent_in in list(delivery.remaining.items()):
            topic = self._state.topics.get(tp.topic)
            # Skip a partition that no longer exists. It existed when it was added to the transaction, so its topic was
            # deleted.
            if topic is None or tp.partition >= len(topic.partitions):
                del delivery.remaining[tp]
            elif (view := topic.partitions[tp.partition]).leader == NO_BROKER:
                delivery.remaining[tp] = _NOT_SENT
            elif view.leader_epoch != sent_in:
                delivery.remaining[tp] = view.leader_epoch
                by_leader.setdefault(view.leader, []).append((tp, view.leader_epoch))
        for leader, partitions in by_leader.items():
            request = WriteMarkers(delivery.marker, partitions)
            self._calls.call(leader, WRITE_MARKERS, request, partial(self._on_response, delivery, partitions))
        self._end_if_done(delivery)

    def _on_response(
        self, delivery: Delivery, partitions: list[tuple[TopicPartition, int]], errors: list[ErrorCode] | None
    ) -> None:
        if delivery not in self._deliveries:
            return
        errors = errors or [ErrorCode.NETWORK_EXCEPTION] * len(partitions)
        for (tp, leader_epoch), error in zip(partitions, errors, strict=True):
            # Ignore the response to a call that was superseded after a leader change. Otherwise the transaction could
            # complete while the newer call is still in flight, and that call's marker could end the producer's next
            # transaction.
            if delivery.remaining.get(tp) != leader_epoch:
                continue
            if error in _DONE:
                del delivery.remaining[tp]
            else:
                delivery.remaining[tp] = _NOT_SENT
                self._retry_later(delivery, tp, error)
        self._end_if_done(delivery)

    def _retry_later(self, delivery: Delivery, tp: TopicPartition, error: ErrorCode) -> None:
        if delivery.timer is not None:
            return
        if delivery.backoff == BACKOFF_SECONDS_MAX and not delivery.logged:
            delivery.logged = True
            is_copy = state_of(self._state.topic_config(tp.topic)).is_mirrored
            cure = (
                "the topic is a read-only mirror copy. Make it writable with `kbroker mirror promote --from SOURCE`"
                if is_copy
                else "bring the partition's replicas back"
            )
            logger.warning(
                "marker of a transaction not written yet: read_committed consumers wait for it",
                partition=str(tp),
                producer_id=delivery.marker.producer_id,
                error=error.name,
                cure=f"{cure}. The marker is retried until it is accepted",
            )
        when = self._clock.monotonic() + delivery.backoff
        delivery.timer = self._clock.call_at(when, partial(self._retry, delivery))
        delivery.backoff = min(2 * delivery.backoff, BACKOFF_SECONDS_MAX)

    def _retry(self, delivery: Delivery) -> None:
        delivery.timer = None
        self._send(delivery)

    def _end_if_done(self, delivery: Delivery) -> None:
        if not delivery.remaining and delivery in self._deliveries:
            self.cancel(delivery)
            delivery.done()
