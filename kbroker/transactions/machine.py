"""The state of one transactional id, and the transition for each request. Uses no clock, log or wire versions.

A `Decision` contains the state to write and the response to send once that state is committed. Each state is complete,
so a later record replaces all earlier ones.
"""

from __future__ import annotations

from collections.abc import Callable
from enum import IntEnum
from typing import NamedTuple

from kbroker.errors import ErrorCode
from kbroker.model import TopicPartition
from kbroker.replication.transaction_rules import EPOCH_MAX

# The highest epoch that a producer is given. The epoch above it is reserved for the transaction marker.
LAST_PRODUCER_EPOCH = EPOCH_MAX - 1

NO_PARTITIONS: frozenset[TopicPartition] = frozenset()

# Returns an unused producer id. Raises KafkaError while the broker has none available.
NewId = Callable[[], int]


class Status(IntEnum):
    """The states of a transactional id's newest transaction. The numbers are stored in the log."""

    EMPTY = 0
    ONGOING = 1
    PREPARE_COMMIT = 2
    PREPARE_ABORT = 3
    COMPLETE_COMMIT = 4
    COMPLETE_ABORT = 5

    @property
    def text(self) -> str:
        """Kafka's name for the state, such as PrepareCommit."""
        return self.name.title().replace("_", "")


PREPARED = (Status.PREPARE_COMMIT, Status.PREPARE_ABORT)
OPEN = (Status.ONGOING, *PREPARED)


class Transaction(NamedTuple):
    """The producer of a transactional id, and its newest transaction."""

    producer_id: int
    epoch: int
    timeout_ms: int
    status: Status
    partitions: frozenset[TopicPartition]
    updated_ms: int
    started_ms: int = -1
    # True with transaction.version 2, where ending a transaction bumps the producer epoch (KIP-890).
    raises_epoch: bool = False
    # The producer id that was replaced when its epochs were exhausted, or -1.
    previous_producer_id: int = -1
    # The producer id that replaces an exhausted `producer_id` once the markers are written, or -1.
    next_producer_id: int = -1
    # The epoch before `epoch`, with which the producer may still retry InitProducerId (KIP-360), or -1.
    last_epoch: int = -1

    @property
    def deadline_ms(self) -> int:
        """The wall-clock time at which an ongoing transaction times out and is aborted."""
        return self.started_ms + self.timeout_ms

    def follows(self, producer_id: int, epoch: int) -> bool:
        """Return whether the given producer id and epoch directly precede the current id and epoch."""
        if self.epoch == 0:
            return (producer_id, epoch) == (self.previous_producer_id, LAST_PRODUCER_EPOCH)
        return (producer_id, epoch) == (self.producer_id, self.epoch - 1)


class Init(NamedTuple):
    """An InitProducerId request. An existing producer passes its id and epoch, and a new producer passes -1."""

    timeout_ms: int
    producer_id: int
    epoch: int


class Add(NamedTuple):
    """A request to add partitions to a transaction."""

    producer_id: int
    epoch: int
    partitions: frozenset[TopicPartition]
    raises_epoch: bool = False
    # If true, only report which partitions are not in the transaction, and add none.
    verify_only: bool = False


class End(NamedTuple):
    """An EndTxn request."""

    producer_id: int
    epoch: int
    commit: bool
    raises_epoch: bool


Request = Init | Add | End


class TransactionResponse(NamedTuple):
    """The response to a request, with the producer id and epoch that the producer must use next."""

    error: ErrorCode
    producer_id: int = -1
    epoch: int = -1
    # For a `verify_only` request, the partitions that are not in the transaction.
    missing: frozenset[TopicPartition] = NO_PARTITIONS


class Decision(NamedTuple):
    """The outcome of a request. If `response` is None, the request is decided again after the transaction ends."""

    state: Transaction | None  # the state to write, or None to write nothing
    response: TransactionResponse | None


WAIT = Decision(None, None)
_FENCED = Decision(None, TransactionResponse(ErrorCode.PRODUCER_FENCED))
_UNKNOWN_PRODUCER = Decision(None, TransactionResponse(ErrorCode.INVALID_PRODUCER_ID_MAPPING))
_WRONG_STATE = Decision(None, TransactionResponse(ErrorCode.INVALID_TXN_STATE))
_OK = TransactionResponse(ErrorCode.NONE)


def decide(state: Transaction | None, request: Request, now_ms: int, new_id: NewId) -> Decision:
    """Decide a request. `state` is None for an unknown transactional id."""
    if isinstance(request, Init):
        return _init(state, request, now_ms, new_id)
    if state is None:
        return _UNKNOWN_PRODUCER
    if isinstance(request, Add):
        return _add(state, request, now_ms)
    if request.raises_epoch:
        return _end_and_raise_epoch(state, request, now_ms, new_id)
    return _end(state, request, now_ms)


def decide_restored(state: Transaction, request: Request, now_ms: int, new_id: NewId) -> Decision:
    """Decide a request for a transactional id that was restored from a backup.

    The old producer may have continued after the backup was taken, and would commit half a transaction. The old producer
    is therefore fenced, and only a new producer may use the id.
    """
    if not isinstance(request, Init) or request.producer_id >= 0:
        return _FENCED
    return _init(state if state.status in OPEN else None, request, now_ms, new_id)


def fenced(state: Transaction, now_ms: int, new_id: NewId) -> Transaction:
    """Return the PREPARE_ABORT state with a bumped epoch, which aborts the transaction and fences the producer."""
    return _prepared_in_next_epoch(state, Status.PREPARE_ABORT, now_ms, new_id)


def completed(state: Transaction) -> Transaction:
    """Return the completed state that follows a prepared state once every partition has its marker."""
    status = Status.COMPLETE_COMMIT if state.status is Status.PREPARE_COMMIT else Status.COMPLETE_ABORT
    state = state._replace(status=status, partitions=NO_PARTITIONS)
    if state.next_producer_id < 0:
        return state
    return state._replace(
        producer_id=state.next_producer_id,
        epoch=0,
        previous_producer_id=state.producer_id,
        next_producer_id=-1,
    )


def _init(state: Transaction | None, request: Init, now_ms: int, new_id: NewId) -> Decision:
    if state is None:
        return _go_on_with(Transaction(new_id(), 0, request.timeout_ms, Status.EMPTY, NO_PARTITIONS, now_ms))
    if state.status in PREPARED:
        return WAIT
    asked = (request.producer_id, request.epoch)
    is_retry = (
        state.follows(*asked) and request.epoch == state.last_epoch and state.status is not Status.ONGOING
    )
    if request.producer_id >= 0 and asked != (state.producer_id, state.epoch) and not is_retry:
        return _FENCED
    if state.status is Status.ONGOING:
        return Decision(fenced(state, now_ms, new_id), None)
    empty = state._replace(
        timeout_ms=request.timeout_ms,
        status=Status.EMPTY,
        updated_ms=now_ms,
        started_ms=-1,
        raises_epoch=False,
    )
    if is_retry:
        return _go_on_with(empty)
    empty = empty._replace(last_epoch=request.epoch)
    if state.epoch < LAST_PRODUCER_EPOCH:
        return _go_on_with(empty._replace(epoch=state.epoch + 1))
    return _go_on_with(empty._replace(producer_id=new_id(), epoch=0, previous_producer_id=state.producer_id))


def _go_on_with(state: Transaction) -> Decision:
    return Decision(state, _current(state))


def _current(state: Transaction) -> TransactionResponse:
    if state.next_producer_id >= 0:
        return TransactionResponse(ErrorCode.NONE, state.next_producer_id, 0)
    return TransactionResponse(ErrorCode.NONE, state.producer_id, state.epoch)


def _refusal(state: Transaction, producer_id: int, epoch: int) -> Decision | None:
    """Return an error for a wrong producer id or epoch, WAIT while the transaction is ending, and otherwise None."""
    if producer_id == state.next_producer_id >= 0:
        return WAIT
    if producer_id != state.producer_id:
        return _UNKNOWN_PRODUCER
    if epoch != state.epoch:
        return _FENCED
    return WAIT if state.status in PREPARED else None


def _add(state: Transaction, request: Add, now_ms: int) -> Decision:
    if (refusal := _refusal(state, request.producer_id, request.epoch)) is not None:
        return refusal
    missing = request.partitions - state.partitions
    if not missing:
        return Decision(None, _OK)
    if request.verify_only:
        return Decision(None, TransactionResponse(ErrorCode.NONE, missing=missing))
    ongoing = state._replace(
        status=Status.ONGOING,
        partitions=state.partitions | missing,
        updated_ms=now_ms,
        started_ms=state.started_ms if state.status is Status.ONGOING else now_ms,
        raises_epoch=request.raises_epoch,
    )
    return Decision(ongoing, _OK)


def _end(state: Transaction, request: End, now_ms: int) -> Decision:
    if (refusal := _refusal(state, request.producer_id, request.epoch)) is not None:
        return refusal
    if state.status is Status.ONGOING:
        status = Status.PREPARE_COMMIT if request.commit else Status.PREPARE_ABORT
        return _go_on_with(state._replace(status=status, updated_ms=now_ms, raises_epoch=False))
    return Decision(None, _current(state)) if _has_ended_so(state, request) else _WRONG_STATE


def _end_and_raise_epoch(state: Transaction, request: End, now_ms: int, new_id: NewId) -> Decision:
    if state.status in PREPARED:
        return WAIT
    is_complete = state.status in (Status.COMPLETE_COMMIT, Status.COMPLETE_ABORT)
    if is_complete and state.raises_epoch and state.follows(request.producer_id, request.epoch):
        if _has_ended_so(state, request):
            return Decision(None, _current(state))
        # Return PRODUCER_FENCED for the commit of a timed-out transaction, because INVALID_TXN_STATE is fatal to a Java
        # application (KAFKA-20785).
        return _FENCED if request.commit and state.updated_ms >= state.deadline_ms else _WRONG_STATE
    if (refusal := _refusal(state, request.producer_id, request.epoch)) is not None:
        return refusal
    if state.status is not Status.ONGOING:
        if request.commit:
            return _WRONG_STATE
        # Allow an abort without an ongoing transaction, because the producer cannot know whether a partition was added.
        state = state._replace(started_ms=now_ms)
    status = Status.PREPARE_COMMIT if request.commit else Status.PREPARE_ABORT
    return _go_on_with(_prepared_in_next_epoch(state, status, now_ms, new_id))


def _has_ended_so(state: Transaction, request: End) -> bool:
    return state.status is (Status.COMPLETE_COMMIT if request.commit else Status.COMPLETE_ABORT)


def _prepared_in_next_epoch(state: Transaction, status: Status, now_ms: int, new_id: NewId) -> Transaction:
    return state._replace(
        epoch=min(state.epoch + 1, EPOCH_MAX),
        status=status,
        updated_ms=now_ms,
        raises_epoch=True,
        next_producer_id=new_id() if state.epoch >= LAST_PRODUCER_EPOCH else -1,
        last_epoch=state.epoch,
    )
