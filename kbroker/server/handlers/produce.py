"""Produce: batches in, as they came."""

from __future__ import annotations

from functools import partial
from typing import Final, NamedTuple

from kbroker.cooperative import PAUSE, STEP_SECONDS, Awaited, Steps, Work, is_large, slices
from kbroker.errors import ErrorCode, KafkaError
from kbroker.net.responses import Slot
from kbroker.protocol.messages.produce import (
    BatchIndexAndErrorMessage,
    PartitionProduceData,
    PartitionProduceResponse,
    ProduceRequest,
    ProduceResponse,
    TopicProduceData,
    TopicProduceResponse,
)
from kbroker.protocol.validation import RecordsRejected
from kbroker.protocol.wire import compile_builder
from kbroker.replication.partition import (
    COMMITTED,
    WRITTEN,
    Appended,
    Partition,
)
from kbroker.security.acls import Resource
from kbroker.server.call import DECODED_TIMES, NO_RESPONSE, Call, NoResponse
from kbroker.server.handlers.leader_hints import LeaderHints
from kbroker.server.handlers.produce_permits import ProducePermits
from kbroker.server.services import Services

FIRST_WITH_TOPIC_IDS: Final = 13
ACKS_NONE: Final = 0
ACKS_LEADER: Final = WRITTEN
ACKS_ALL: Final = COMMITTED
# The client id that may write to internal topics, as in Kafka: that of its brokers' and tools' own clients.
ADMIN_CLIENT_ID: Final = "__admin_client"
# Bytes of batches after which the loop serves others, before it checks the next batch of a request.
STEP_BYTES: Final = 512 << 10
# Bytes that a batch counts for beside its own: its file is written at the end of the turn, where no clock ends a step.
WRITE_BYTES: Final = 2 << 10
# A request waits for a congested log for its time-out, but at least this long: clients with acks=0 may send none.
CONGESTED_MS_MIN: Final = 1000

Response = ProduceResponse | Slot | NoResponse


class Stored(NamedTuple):
    """A batch that the pass has appended, and its log's start offset at that moment."""

    partition: Partition
    appended: Appended
    log_start: int


def handle_produce(services: Services, call: Call, request: ProduceRequest) -> Response | Steps[Response]:
    """Produce: v3-13 (0-2 are advertised, as Kafka 4 does, and closed).

    Batches are appended in request order. acks=1 answers once they are in the leader's file, acks=-1 once every
    in-sync replica has flushed them, acks=0 not at all; an error then closes the connection, which is all it can say.
    A batch waits before its append while its log's writes are behind, until REQUEST_TIMED_OUT.
    The first batch of a transaction in a partition waits for the consent of its coordinator.
    v3 record batch v2 · v8 per-record errors (KIP-467) · v9 flexible · v10 the leader in errors (KIP-951) · v11
    TRANSACTION_ABORTABLE · v12 adds its partitions to the transaction (KIP-890) · v13 topic ids (KIP-516)
    """
    if services.quotas.active:
        services.quotas.produced(
            call, sum(len(_view(data)) for topic in request.topic_data for data in topic.partition_data)
        )
    return produce_all(services, call, request)


def produce_all(services: Services, call: Call, request: ProduceRequest) -> Response | Steps[Response]:
    """Serve a request that is counted for the quota."""
    acks = request.acks
    topics = request.topic_data
    produce = _Produce(services, call, request)
    if acks not in (ACKS_ALL, ACKS_NONE, ACKS_LEADER):
        produce.refused = KafkaError(ErrorCode.INVALID_REQUIRED_ACKS)
    elif request.transactional_id is not None:
        produce.permits = ProducePermits(call, request.transactional_id)
    items = 0
    for topic in topics:
        items += 1 + len(topic.partition_data)
    # Opening a log or checking its batch may take milliseconds. A step of one batch cannot be shortened.
    until = services.clock.monotonic() + STEP_SECONDS if items > 2 else 0.0
    found = produce.within_a_step(topics, items, until)
    if found is None:
        return _produce_slowly(call, request, produce, many=is_large(items))
    number, now_ms = 0, services.clock.wall_ms()
    for position, topic in enumerate(topics):
        answers = produce.answers_of(position, topic)
        for data in topic.partition_data:
            if produce.is_past(until):
                return _produce_slowly(call, request, produce, many=False)
            produce.append(topic, data, found[number], answers, now_ms)
            number += 1
    return produce.answer()


def produce_rest(
    services: Services, call: Call, request: ProduceRequest, outcomes: list[Stored | KafkaError]
) -> Steps[Response]:
    """Serve a request that the pass has begun and counted for the quota. `outcomes` are those of its first batches."""
    produce = _Produce(services, call, request)
    number = 0
    for position, topic in enumerate(request.topic_data):
        answers = produce.answers_of(position, topic)
        for data in topic.partition_data[: len(outcomes) - number]:
            answers.append(produce.adopt(topic, data, outcomes[number]))
            data.records = None
            number += 1
    return _produce_slowly(call, request, produce, many=False)


def _is_slow(partition: Partition | None, records: memoryview) -> bool:
    """Tell whether the loop should serve others while a batch is appended."""
    return partition is not None and (partition.is_slow(records) or partition.is_congested(len(records)))


def _view(data: PartitionProduceData) -> memoryview:
    """The records of a decoded request: a view of the frame; nothing where they are null."""
    records = data.records
    return EMPTY if records is None else records  # type: ignore[return-value]  # decoded: never a Region


EMPTY: Final = memoryview(b"")
_accepted: Final = compile_builder(
    PartitionProduceResponse, "index", "base_offset", "log_append_time_ms", "log_start_offset"
)


def _produce_slowly(call: Call, request: ProduceRequest, produce: _Produce, *, many: bool) -> Steps[Response]:
    """Append the batches that have no answer yet, with pauses."""
    pause = call.pause(DECODED_TIMES if many else 1)
    if not pause.keeps_frame:  # its buffer is reused after this step
        for topic in request.topic_data:
            for data in topic.partition_data:
                if data.records is not None:
                    data.records = memoryview(bytearray(_view(data)))
    if produce.permits is not None:
        yield from _until_permitted(request, produce, produce.permits)
    yield from _append_rest(request, produce)
    if not is_large(produce.refusals):  # else their answers take the memory that is counted with the frame
        pause.drop_frame()
    return (yield from produce.answer_in_steps())


def _until_permitted(request: ProduceRequest, produce: _Produce, permits: ProducePermits) -> Steps[None]:
    """Wait for the coordinator of the transaction. Unless it has been asked, ask it about one slice after the other."""
    if permits.is_asked:
        return (yield from permits.answered)
    for some in slices([(topic, data) for topic in request.topic_data for data in topic.partition_data]):
        for topic, data in some:
            produce.want_permit(topic, data)
            yield 1
        if produce.refused is None and not produce.ask_for_permits():
            yield from permits.answered
        yield 0
    return None


def _append_rest(request: ProduceRequest, produce: _Produce) -> Steps[None]:
    step_bytes = 0
    for position, topic in enumerate(request.topic_data):
        answers = produce.answers_of(position, topic)
        yield 1
        for data in topic.partition_data[len(answers) :]:
            if step_bytes >= STEP_BYTES:
                step_bytes = 0
                yield PAUSE
            step_bytes += len(_view(data)) + WRITE_BYTES
            partition = produce.find(topic, data)
            if _is_slow(partition, _view(data)):
                yield from produce.until_room(topic, data)
                yield from produce.append_in_slices(topic, data, answers)
            else:
                produce.append(topic, data, partition, answers)
            data.records = None  # a view of the frame, which must be let go before it is given back
            yield 1


class _Produce:
    """One request while its batches are appended."""

    __slots__ = (
        "_access",
        "_acks",
        "_call",
        "_clock",
        "_deadline",
        "_failed",
        "_internal",
        "_partitions",
        "_services",
        "_timeout_ms",
        "_topics",
        "_trace",
        "_waiting",
        "_with_ids",
        "permits",
        "refusals",
        "refused",
    )

    def __init__(self, services: Services, call: Call, request: ProduceRequest) -> None:
        self._services = services
        self._call = call
        self._access = call.access
        self._partitions = services.partitions
        self._timeout_ms = request.timeout_ms
        self._clock = services.clock
        self._deadline = 0.0  # of the waits for congested logs, from the first one on
        self._acks = request.acks
        self._with_ids = call.version >= FIRST_WITH_TOPIC_IDS
        self._trace = call.trace
        self._internal = call.client_id == ADMIN_CLIENT_ID  # may write to internal topics
        self._topics: list[TopicProduceResponse] = []
        self._waiting: list[_Wait] = []
        self._failed: PartitionProduceResponse | None = None  # the first that was refused
        self.refusals = 0  # batches
        self.refused: KafkaError | None = None  # why nothing more of the request is appended
        self.permits: ProducePermits | None = None  # None: the request names no transactional id

    def within_a_step(
        self, topics: list[TopicProduceData], items: int, until: float
    ) -> list[Partition | None] | None:
        """Return what `find` does for each batch, or None if the request needs pauses or has to wait.

        `until` is the end of the step, or 0 for a request that is not timed.
        """
        if is_large(items) or items * WRITE_BYTES > STEP_BYTES or not self._is_permitted(topics, until):
            return None
        size_before = 0
        found: list[Partition | None] = []
        for topic in topics:
            for data in topic.partition_data:
                partition, records = self.find(topic, data), _view(data)
                if size_before >= STEP_BYTES or _is_slow(partition, records) or self.is_past(until):
                    return None
                size_before += len(records)
                found.append(partition)
        return found

    def _is_permitted(self, topics: list[TopicProduceData], until: float) -> bool:
        """Tell whether the request needs no answer of a transaction's coordinator, or has it within the step."""
        if self.permits is None:
            return True
        for topic in topics:
            for data in topic.partition_data:
                if self.is_past(until):
                    return False
                self.want_permit(topic, data)
        return self.ask_for_permits()

    def is_past(self, until: float) -> bool:
        """Tell whether the time of a step is over."""
        return until > 0.0 and self._clock.monotonic() > until

    def want_permit(self, topic: TopicProduceData, data: PartitionProduceData) -> None:
        """Take note of a batch that the transaction's coordinator may have to be asked about."""
        assert self.permits is not None
        self.permits.want(self.find(topic, data), _view(data))

    def ask_for_permits(self) -> bool:
        """Ask the transaction's coordinator. Return whether the answer is there."""
        assert self.permits is not None
        try:
            return self.permits.ask(self._services)
        except KafkaError as denial:
            self.refused = denial
            return True

    def answers_of(self, position: int, topic: TopicProduceData) -> list[PartitionProduceResponse]:
        """The list that the answers for a topic of the request go to, one for each batch."""
        if position < len(self._topics):
            return self._topics[position].partition_responses
        answers: list[PartitionProduceResponse] = []
        self._topics.append(
            TopicProduceResponse(topic_id=topic.topic_id, partition_responses=answers)
            if self._with_ids
            else TopicProduceResponse(name=topic.name, partition_responses=answers)
        )
        return answers

    def find(self, topic: TopicProduceData, data: PartitionProduceData) -> Partition | None:
        """Return the partition that a batch goes to. None: `append` will say why there is none."""
        try:
            return self._partition(topic, data)
        except KafkaError:
            return None

    def append(
        self,
        topic: TopicProduceData,
        data: PartitionProduceData,
        partition: Partition | None,
        answers: list[PartitionProduceResponse],
        now_ms: int = 0,
    ) -> None:
        """Append one partition's batch, or note why not. `partition` is what `find` has returned in this step.

        `now_ms`: the time, if the caller has read it for all batches.
        """
        try:
            if partition is None:
                partition = self._partition(topic, data, True)
            if self._trace is not None:
                self._trace.append_begins()
            records = _view(data)
            permit = None if self.permits is None else self.permits.of(partition, records)
            appended = partition.append(records, self._acks, permit, now_ms)
            answers.append(self._accept(data, partition, appended, partition.log.start))
        except KafkaError as error:
            answers.append(self._refuse(topic, data, error))

    def adopt(
        self, topic: TopicProduceData, data: PartitionProduceData, outcome: Stored | KafkaError
    ) -> PartitionProduceResponse:
        """Return the answer for a batch that the pass has appended, or tried to."""
        if isinstance(outcome, KafkaError):
            return self._refuse(topic, data, outcome)
        return self._accept(data, outcome.partition, outcome.appended, outcome.log_start)

    def append_in_slices(
        self, topic: TopicProduceData, data: PartitionProduceData, answers: list[PartitionProduceResponse]
    ) -> Steps[None]:
        """Append one partition's batch as `append` does, with pauses."""
        partition = self.find(topic, data)
        if partition is None or not _is_slow(partition, _view(data)):
            return self.append(topic, data, partition, answers)
        try:
            if self._trace is not None:
                self._trace.append_begins()
            permit = None if self.permits is None else self.permits.of(partition, _view(data))
            appended = yield from partition.append_in_slices(
                _view(data), self._acks, self._services.background, permit
            )
            answers.append(self._accept(data, partition, appended, partition.log.start))
        except KafkaError as error:
            answers.append(self._refuse(topic, data, error))

    def until_room(self, topic: TopicProduceData, data: PartitionProduceData) -> Steps[None]:
        """Wait while the batch's log is congested. When the request's time is over, the rest of it is refused."""
        partition = self.find(topic, data)
        if partition is None:
            return
        while partition.is_congested(len(_view(data))):
            now = self._clock.monotonic()
            timeout_ms = max(self._timeout_ms, CONGESTED_MS_MIN)
            self._deadline = self._deadline or now + timeout_ms / 1000
            if now >= self._deadline:
                why = f"the broker's disk is behind with the writes of {partition.tp}: send the batch again"
                self.refused = KafkaError(ErrorCode.REQUEST_TIMED_OUT, why)
                return
            moved: Awaited[ErrorCode] = Awaited()
            timer = self._clock.call_at(self._deadline, partial(moved, ErrorCode.REQUEST_TIMED_OUT))
            partition.when_less_congested(timeout_ms, moved)
            yield from moved
            timer.cancel()

    def _partition(
        self, topic: TopicProduceData, data: PartitionProduceData, report: bool = False
    ) -> Partition:
        """Return the partition to append to; KafkaError where nothing may be appended. `report`: audit a denial."""
        if self.refused is not None:
            raise self.refused
        index = data.index
        access = self._access
        if access is not None:
            named: str | bytes = topic.topic_id if self._with_ids else topic.name
            if named not in access.topics and not access.allows(Resource.TOPIC, named, report):
                raise KafkaError(ErrorCode.TOPIC_AUTHORIZATION_FAILED)
        if self._with_ids:
            found = self._partitions.by_id(topic.topic_id, index)
        else:
            found = self._partitions.get(topic.name, index)
        if found is None:
            key = topic.topic_id if self._with_ids else topic.name
            raise KafkaError(self._partitions.why_not_hosted(key, index))
        if found.internal and not self._internal:
            raise KafkaError(ErrorCode.INVALID_TOPIC_EXCEPTION)
        return found

    def _accept(
        self, data: PartitionProduceData, partition: Partition, appended: Appended, log_start: int
    ) -> PartitionProduceResponse:
        answer = _accepted(data.index, appended.base, appended.append_time_ms, log_start)
        self._waiting.append(_Wait(partition, appended, answer))
        if self._trace is not None:
            self._trace.appended(partition, appended)
        return answer

    def _refuse(
        self, topic: TopicProduceData, data: PartitionProduceData, error: KafkaError
    ) -> PartitionProduceResponse:
        self._partitions.refused_batches.note(
            topic.name or topic.topic_id, data.index, _view(data), error.code
        )
        self.refusals += 1
        answer = PartitionProduceResponse(index=data.index)
        if self._failed is None:
            self._failed = answer
        _fill_refusal(answer, error)
        return answer

    def answer(self) -> Response:
        """Return what leaves: nothing, the response, or the response once the batches are durable."""
        acks = self._acks
        if acks == ACKS_NONE:
            if self._failed is not None:
                code = ErrorCode(self._failed.error_code)
                raise KafkaError(
                    code, self._failed.error_message or f"partition {self._failed.index}, acks=0"
                )
            return NO_RESPONSE
        response = self._response()
        if not self._waiting:
            return response
        later = Slot()
        self._wait(_Answer(self, later, response, len(self._waiting)), self._waiting)
        return later

    def _response(self) -> ProduceResponse:
        response = ProduceResponse(responses=self._topics)
        if self._failed is not None:
            self.name_leaders(response)
        return response

    def name_leaders(self, response: ProduceResponse) -> None:
        """Name the leaders of the partitions that are led elsewhere."""
        LeaderHints(self._services, self._call.listener).add_to_produce(response, self._call.version)

    def _wait(self, whole: _Answer, waits: list[_Wait]) -> None:
        """Fill in the response when these batches are as durable as the request wants them."""
        durability = COMMITTED if self._acks == ACKS_ALL else WRITTEN
        timeout_ms = self._timeout_ms
        for wait in waits:
            wait.begin(whole, durability, timeout_ms)

    def answer_in_steps(self) -> Work[Response]:
        """Return what `answer` does, with pauses."""
        if self._acks == ACKS_NONE or not self._waiting:
            return self.answer()
        later = Slot()
        whole = _Answer(self, later, self._response(), len(self._waiting))
        for wait in self._waiting:
            self._wait(whole, [wait])
            yield 0
        return later


def fill_late_error(answer: PartitionProduceResponse, error: ErrorCode) -> None:
    """Say in `answer` why the wait for an appended batch has ended."""
    answer.error_code = error
    answer.base_offset = answer.log_append_time_ms = answer.log_start_offset = -1


def _fill_refusal(answer: PartitionProduceResponse, error: KafkaError) -> None:
    """Say in `answer` why nothing was appended."""
    answer.error_code = error.code
    answer.error_message = error.message
    answer.base_offset = -1
    if isinstance(error, RecordsRejected):
        answer.record_errors = [
            BatchIndexAndErrorMessage(batch_index=index, batch_index_error_message=why)
            for index, why in error.record_errors
        ]


class _Answer:
    """A response that waits for its partitions."""

    __slots__ = ("failed", "later", "left", "produce", "response")

    def __init__(self, produce: _Produce, later: Slot, response: ProduceResponse, left: int) -> None:
        self.produce = produce
        self.failed = False  # a wait has ended with an error
        self.later = later
        self.response = response
        self.left = left

    def one_less(self) -> None:
        """Count one partition as answered, and fill the slot after the last."""
        self.left -= 1
        if not self.left:
            if self.failed:
                self.produce.name_leaders(self.response)
            self.later.fill(self.response)


class _Wait:
    """One partition's part of a response, while it is open; called once with NONE or the error that ended the wait."""

    __slots__ = ("_answer", "_appended", "_partition", "_whole")

    def __init__(self, partition: Partition, appended: Appended, answer: PartitionProduceResponse) -> None:
        self._partition = partition
        self._appended = appended
        self._answer = answer
        self._whole: _Answer | None = None

    def begin(self, whole: _Answer, durability: int, timeout_ms: int) -> None:
        """Wait until the batch is that durable."""
        self._whole = whole
        self._partition.when(self._appended, durability, timeout_ms, self)

    def __call__(self, error: ErrorCode) -> None:
        whole, self._whole = self._whole, None  # no cycle stays for the garbage collector
        assert whole is not None
        if error:
            fill_late_error(self._answer, error)
            whole.failed = True
        whole.one_less()
