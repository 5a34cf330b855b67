"""The state of one transactional id, and what each request makes of it. Pure: no clock, no log, no wire versions.

A decision names the state to write and the answer to give once that state is committed. Each state is complete, so a
later record replaces all earlier ones.
"""

from __future__ import annotations

from collections.abc import Callable
from enum import IntEnum
from typing import NamedTuple

from kbroker.errors import ErrorCode
from kbroker.model import TopicPartition
from kbroker.replication.transaction_rules import EPOCH_MAX

# The last epoch that a producer gets. The one above it is left for the marker.
LAST_PRODUCER_EPOCH = EPOCH_MAX - 1

NO_PARTITIONS: frozenset[TopicPartition] = frozenset()

NewId = Callable[[], int]  # returns an unused producer id; KafkaError while the broker has none


class Status(IntEnum):
    """The states of a transactional id's newest transaction. The numbers are in the log."""

    EMPTY = 0
    ONGOING = 1
    PREPARE_COMMIT = 2
    PREPARE_ABORT = 3
    COMPLETE_COMMIT = 4
    COMPLETE_ABORT = 5

    @property
    def text(self) -> str:
        """Kafka's name, such as PrepareCommit."""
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
    raises_epoch: bool = False  # transaction.version 2: the end of the transaction raises the epoch (KIP-890)
    previous_producer_id: int = -1  # whose epochs were used up
    next_producer_id: int = -1  # takes over once the markers are written
    last_epoch: int = -1  # the one before `epoch`, if its producer may still ask for `epoch` (KIP-360)

    @property
    def deadline_ms(self) -> int:
        """The time at which an ongoing transaction is aborted."""
        return self.started_ms + self.timeout_ms

    def follows(self, producer_id: int, epoch: int) -> bool:
        """Tell whether this producer id and epoch came directly before the present ones."""
        if self.epoch == 0:
            return (producer_id, epoch) == (self.previous_producer_id, LAST_PRODUCER_EPOCH)
        return (producer_id, epoch) == (self.producer_id, self.epoch - 1)


class Init(NamedTuple):
    """InitProducerId. A producer that has run before names its id and epoch; a new one names -1."""

    timeout_ms: int
    producer_id: int
    epoch: int


class Add(NamedTuple):
    """Partitions that join a transaction."""

    producer_id: int
    epoch: int
    partitions: frozenset[TopicPartition]
    raises_epoch: bool = False
    verify_only: bool = False  # only tell which of them have joined


class End(NamedTuple):
    """EndTxn."""

    producer_id: int
    epoch: int
    commit: bool
    raises_epoch: bool


Request = Init | Add | End


class Answer(NamedTuple):
    """The answer to a request, with the producer id and epoch to go on with."""

    error: ErrorCode
    producer_id: int = -1
    epoch: int = -1
    missing: frozenset[TopicPartition] = NO_PARTITIONS  # of `verify_only`: not in the transaction


class Decision(NamedTuple):
    """The outcome of a request. Without an answer the request is decided again once the transaction has ended."""

    state: Transaction | None  # None: nothing is written
    answer: Answer | None


WAIT = Decision(None, None)
_FENCED = Decision(None, Answer(ErrorCode.PRODUCER_FENCED))
_UNKNOWN_PRODUCER = Decision(None, Answer(ErrorCode.INVALID_PRODUCER_ID_MAPPING))
_WRONG_STATE = Decision(None, Answer(ErrorCode.INVALID_TXN_STATE))
_OK = Answer(ErrorCode.NONE)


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
    """Decide a request for an id whose producer is of the cluster that a backup was made of.

    That producer may have gone on after the point, and would commit half a transaction. Only a new one gets the id.
    """
    if not isinstance(request, Init) or request.producer_id >= 0:
        return _FENCED
    return _init(state if state.status in OPEN else None, request, now_ms, new_id)


def fenced(state: Transaction, now_ms: int, new_id: NewId) -> Transaction:
    """Return the state in which the coordinator aborts a transaction by itself."""
    return _prepared_in_next_epoch(state, Status.PREPARE_ABORT, now_ms, new_id)


def completed(state: Transaction) -> Transaction:
    """Return the state after a prepared one, once every partition has its marker."""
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


def _current(state: Transaction) -> Answer:
    if state.next_producer_id >= 0:
        return Answer(ErrorCode.NONE, state.next_producer_id, 0)
    return Answer(ErrorCode.NONE, state.producer_id, state.epoch)


def _refusal(state: Transaction, producer_id: int, epoch: int) -> Decision | None:
    """Return the decision for a request that is not the present producer's, or that meets the end of a transaction."""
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
        return Decision(None, Answer(ErrorCode.NONE, missing=missing))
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
        # KAFKA-20785: INVALID_TXN_STATE would end a Java application whose transaction has only timed out
        return _FENCED if request.commit and state.updated_ms >= state.deadline_ms else _WRONG_STATE
    if (refusal := _refusal(state, request.producer_id, request.epoch)) is not None:
        return refusal
    if state.status is not Status.ONGOING:
        if request.commit:
            return _WRONG_STATE
        state = state._replace(started_ms=now_ms)  # the producer cannot know whether a partition was added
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
