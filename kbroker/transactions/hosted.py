"""`HostedId`: one transactional id in a shard. Passes requests to the pure state machine, and executes its decisions.

A new state takes effect once its record is committed. Only then are the response and the markers sent. A request that
arrives during a write, or while a transaction is ending, waits in the broker. If the request were rejected instead,
clients would back off for 20 to 100 ms, or fail.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable
from functools import partial
from math import inf
from typing import NamedTuple

from kbroker.coordination.alarms import Alarms
from kbroker.coordination.failures import client_error_of
from kbroker.coordination.state_machine_log import StateMachineLog
from kbroker.errors import ErrorCode, KafkaError
from kbroker.model import TopicPartition
from kbroker.observe import logs
from kbroker.replication.transaction_rules import EndMarker
from kbroker.seams import Clock
from kbroker.transactions import machine
from kbroker.transactions.machine import (
    PREPARED,
    WAIT,
    Add,
    Decision,
    NewId,
    Request,
    Status,
    Transaction,
    TransactionResponse,
)
from kbroker.transactions.marker_sender import Delivery, MarkerSender
from kbroker.transactions.records import state_key, state_value

logger = logs.get_logger("transactions")

# How long a request waits for an earlier request of its transactional id before it gets CONCURRENT_TRANSACTIONS.
WAIT_SECONDS = 3.0
# The pause before the abort of a timed-out transaction is tried again.
RETRY_SECONDS = 1.0
# The delay before a CompleteCommit or CompleteAbort record is written. The write is skipped if the next transaction
# begins first. If the record is missing, the next coordinator sends the markers again, which is harmless.
COMPLETE_SECONDS = 0.05
# The record of an ongoing transaction must leave this many bytes of a batch free, because the record that ends the
# transaction is longer.
SPARE_BYTES = 64


class Host(NamedTuple):
    """The services of the shard and the broker that a transactional id uses."""

    log: StateMachineLog
    coordinator_epoch: int
    clock: Clock
    alarms: Alarms
    markers: MarkerSender
    new_id: NewId
    # The number of transactions that this broker has completed, by outcome.
    outcomes: Counter[str]
    forget: Callable[[str], None]
    # Sends a response after checking that no other coordinator has taken over the shard.
    confirm: Callable[[Callable[[TransactionResponse], None], TransactionResponse], None]
    # Producer ids below `first_producer_id` belong to transactional ids that were restored from a backup.
    first_producer_id: int = 0


class _Waiting(NamedTuple):
    request: Request
    to: Callable[[TransactionResponse], None]
    deadline: float


class HostedId:
    """One transactional id: its state, its waiting requests, and the delivery of its markers."""

    __slots__ = (
        "_advancing",
        "_began_at",
        "_delivery",
        "_host",
        "_key",
        "_proposed",
        "_refused_epoch",
        "_retry_at",
        "_save_at",
        "_waiting",
        "_writes",
        "armed_at",
        "state",
        "transactional_id",
    )

    def __init__(self, transactional_id: str, state: Transaction | None, host: Host) -> None:
        self.transactional_id = transactional_id
        # The last state that was committed to the log, or the CompleteCommit or CompleteAbort state that follows it. None
        # if the id is new or has been deleted.
        self.state = state
        # The time of this id's alarm, which `Alarms` maintains.
        self.armed_at = inf
        self._host = host
        # The key of this id's log records, encoded at the first write.
        self._key = b""
        # The number of state records that are not committed yet.
        self._writes = 0
        # The state in the newest uncommitted record.
        self._proposed: Transaction | None = None
        self._waiting: deque[_Waiting] | None = None
        self._delivery: Delivery | None = None
        # When to write the CompleteCommit or CompleteAbort state to the log, or inf if no such write is pending.
        self._save_at = inf
        self._retry_at = 0.0
        # The last producer epoch for which an oversized transaction was logged.
        self._refused_epoch = -1
        # When the transaction began or was loaded. Used only while the state is ONGOING.
        self._began_at = host.clock.monotonic()
        self._advancing = False

    @property
    def is_busy(self) -> bool:
        """Whether a state record or the transaction's markers are still being written."""
        return bool(self._writes) or (self.state is not None and self.state.status in PREPARED)

    def partitions(self) -> frozenset[TopicPartition]:
        """Return the transaction's partitions. While markers are being sent, return only those that still need a marker."""
        if self._delivery is not None:
            return frozenset(self._delivery.remaining)
        return machine.NO_PARTITIONS if self.state is None else self.state.partitions

    def handle(self, request: Request, to: Callable[[TransactionResponse], None]) -> None:
        """Process a request after all earlier requests. `to` gets the response once, possibly immediately."""
        if self._waiting is None:
            self._waiting = deque()
        self._waiting.append(_Waiting(request, to, self._host.clock.monotonic() + WAIT_SECONDS))
        self.advance()

    def expire(self, before_ms: int) -> None:
        """Delete the transactional id if it has no open transaction and was last updated no later than `before_ms`."""
        state = self.state
        if (
            state is not None
            and state.status not in machine.OPEN
            and state.updated_ms <= before_ms
            and not self._writes
        ):
            self._write(None, None, None)

    def close(self) -> None:
        """Stop all work and fail waiting requests with NOT_COORDINATOR. The next coordinator continues from the log."""
        self.state, self._save_at = None, inf
        self._host.alarms.cancel(self)
        if self._delivery is not None:
            self._host.markers.cancel(self._delivery)
        waiting, self._waiting = self._waiting, None
        for each in waiting or ():
            _reply(each.to, TransactionResponse(ErrorCode.NOT_COORDINATOR))

    def advance(self) -> None:
        """Process the requests, timeouts and markers that are ready now, and set an alarm for the next deadline."""
        # A response callback has submitted another request. The loop that is already running will process it.
        if self._advancing:
            return
        self._advancing = True
        try:
            while self._host.log.is_serving and self._step():
                pass
        finally:
            self._advancing = False

    def _step(self) -> bool:
        """Perform the next action that is ready, and return False if there is none."""
        state, now = self.state, self._host.clock.monotonic()
        if state is not None and not self._writes:
            if state.status in PREPARED and self._delivery is None:
                self._send_markers(state)
                return True
            if self._times_out_at(now) <= now:
                self._time_out(state)
                return True
        if self._waiting and self._serve(self._waiting, now):
            return True
        if self._save_at <= now:
            self.save()
        self._rest(now)
        return False

    def _rest(self, now: float) -> None:
        if not self._waiting:
            self._waiting = None
            if self.state is None and not self._writes:
                self._host.alarms.cancel(self)
                return self._host.forget(self.transactional_id)
        due = min(self._waiting[0].deadline if self._waiting else inf, self._save_at, self._times_out_at(now))
        if due < self.armed_at:
            self._host.alarms.set(self, due)

    # -- Processing requests

    def _serve(self, waiting: deque[_Waiting], now: float) -> bool:
        """Process the oldest waiting request. Return False if it must keep waiting."""
        first = waiting[0]
        try:
            state, response = self._decide(first.request)
        except KafkaError as error:
            state, response = None, TransactionResponse(error.code)
        if state is None and response is None and now < first.deadline:
            return False
        waiting.popleft()
        if state is not None:
            self._write(state, first, response)
        elif response is None or response.error.retriable or _is_consent(first.request, response):
            _reply(first.to, response or TransactionResponse(ErrorCode.CONCURRENT_TRANSACTIONS))
        else:
            self._host.confirm(partial(_reply, first.to), response)
        return True

    def _decide(self, request: Request) -> Decision:
        now_ms, new_id = self._host.clock.wall_ms(), self._host.new_id
        if not self._writes:
            if self.state is not None and self._is_restored(self.state):
                return machine.decide_restored(self.state, request, now_ms, new_id)
            return machine.decide(self.state, request, now_ms, new_id)
        # Requests to add partitions need not wait for each other's writes, because each new record also lists the
        # partitions of the uncommitted records before it.
        proposed = self._proposed
        if not isinstance(request, Add) or proposed is None or proposed.status is not Status.ONGOING:
            return WAIT
        decision = machine.decide(proposed, request, now_ms, new_id)
        has_joined = (
            self.state is not None
            and self.state.status is Status.ONGOING
            and request.partitions <= self.state.partitions
        )
        return decision if decision.state is not None or has_joined else WAIT

    def _is_restored(self, state: Transaction) -> bool:
        return state.producer_id < self._host.first_producer_id

    # -- Writing states to the log

    def _write(
        self, state: Transaction | None, waiting: _Waiting | None, response: TransactionResponse | None
    ) -> None:
        """Write a state to the log, and send `response` to the `waiting` request once the state is committed.

        If `response` is None, the request is queued again instead. A `state` of None deletes the transactional id.
        """
        self._writes += 1
        self._proposed, self._save_at = state, inf
        if self.state is None or self.state.status is not Status.ONGOING:
            self._began_at = self._host.clock.monotonic()

        def committed() -> None:
            nonlocal waiting
            self._writes -= 1
            self.state = state
            if not self._writes:
                self._proposed = None
            if waiting is not None and response is None:
                self._waiting = deque([waiting, *(self._waiting or ())])
                waiting = None
            self.advance()

        def done(error: ErrorCode) -> None:
            nonlocal waiting
            asked, waiting = waiting, None
            if asked is not None:
                _reply(
                    asked.to,
                    response
                    if response is not None and not error
                    else TransactionResponse(client_error_of(error)),
                )
            # A write that timed out still counts as pending, because it may be committed later.
            if error and error != ErrorCode.REQUEST_TIMED_OUT:
                self._writes -= 1
                self._retry_at = self._host.clock.monotonic() + RETRY_SECONDS
                self.advance()

        self._append(state, done, committed)

    def save(self) -> None:
        """Write the CompleteCommit or CompleteAbort state if it is not in the log yet. Requests do not wait for this."""
        if self._save_at != inf:
            self._save_at = inf
            self._append(self.state, lambda _: None, lambda: None)

    def _append(
        self, state: Transaction | None, done: Callable[[ErrorCode], None], committed: Callable[[], None]
    ) -> None:
        self._key = self._key or state_key(self.transactional_id)
        value = None if state is None else state_value(state)
        is_ongoing = state is not None and state.status is Status.ONGOING
        if is_ongoing and len(self._key) + len(value or b"") + SPARE_BYTES > self._host.log.room:
            self._log_too_large()
            return done(ErrorCode.MESSAGE_TOO_LARGE)
        # Skip the size limit for an existing id. Otherwise a lowered limit could keep its transaction from ending,
        # which would block read_committed consumers.
        self._host.log.append([(self._key, value)], done, committed, admitted=self.state is not None)

    def _log_too_large(self) -> None:
        """Log once per producer epoch that a transaction is too large, because the response cannot carry the reason."""
        epoch = -1 if self.state is None else self.state.epoch
        if epoch != self._refused_epoch:
            self._refused_epoch = epoch
            logger.warning(
                "transaction too large: its list of partitions fits no batch",
                transactional_id=self.transactional_id,
                cure="write to fewer topics in one transaction, or raise max.message.bytes of __transaction_state",
            )

    # -- Ending a transaction

    def _times_out_at(self, now: float) -> float:
        state = self.state
        if state is None or state.status is not Status.ONGOING or self._writes:
            return inf
        if self._is_restored(state):
            return max(now, self._retry_at)
        by_stored_start = now + (state.deadline_ms - self._host.clock.wall_ms()) * 0.001
        # Also limit the timeout by the monotonic clock. Otherwise a wall clock that is set back, or is behind the
        # previous coordinator's, would delay the abort.
        at_the_latest = self._began_at + state.timeout_ms * 0.001
        return max(min(by_stored_start, at_the_latest), self._retry_at)

    def _time_out(self, state: Transaction) -> None:
        host, is_first_try = self._host, not self._retry_at
        # Store an end time no earlier than the deadline, because that is how a timeout is later distinguished from an
        # abort by the producer.
        ended_ms = max(host.clock.wall_ms(), state.deadline_ms)
        try:
            self._write(machine.fenced(state, ended_ms, host.new_id), None, None)
        # The producer's epochs are exhausted and no new producer id is available yet, so retry the abort later.
        except KafkaError:
            self._retry_at = host.clock.monotonic() + RETRY_SECONDS
        if is_first_try and self._is_restored(state):
            logger.info(
                "transaction aborted: it was open at the restore point",
                transactional_id=self.transactional_id,
            )
        elif is_first_try:
            logger.warning(
                "transaction timed out, and is aborted",
                transactional_id=self.transactional_id,
                timeout_ms=state.timeout_ms,
                cure="if its producer is still running, commit sooner or raise its transaction.timeout.ms",
            )

    def _send_markers(self, state: Transaction) -> None:
        host, commit = self._host, state.status is Status.PREPARE_COMMIT
        marker = EndMarker(state.producer_id, state.epoch, commit, host.coordinator_epoch, state.raises_epoch)
        self._delivery = Delivery(marker, state.partitions, self._complete)
        host.markers.start(self._delivery)

    def _complete(self) -> None:
        state = self.state
        assert state is not None
        timed_out = state.updated_ms >= state.deadline_ms
        committed = state.status is Status.PREPARE_COMMIT
        self._host.outcomes["committed" if committed else "timed_out" if timed_out else "aborted"] += 1
        self.state, self._delivery, self._retry_at = machine.completed(state), None, 0.0
        self._save_at = self._host.clock.monotonic() + COMPLETE_SECONDS
        self.advance()


def _is_consent(request: Request, response: TransactionResponse) -> bool:
    """Return whether the response confirms to a partition leader that its partitions are in the transaction.

    Such a response needs no check that this coordinator is current, because the leader itself detects a stale coordinator
    by its epoch.
    """
    is_leaders = isinstance(request, Add) and (request.verify_only or request.raises_epoch)
    return is_leaders and not response.error and not response.missing


def _reply(to: Callable[[TransactionResponse], None], response: TransactionResponse) -> None:
    try:
        to(response)
    # An error boundary: a failing callback must not stop the transaction or other requests.
    except Exception as error:
        logger.exception("an answer of the transaction coordinator was not taken", error)
