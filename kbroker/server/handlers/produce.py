"""Handles Produce: checks and appends a request's batches, and responds once they are as durable as `acks` requires.

`handle_produce` takes the batches from a decoded request, and `server/produce_fast_path.py` takes them from the
request's bytes. Both then use one `Produce` object per request, which works in these stages:

1. Verify. For a transactional request, ask the transaction coordinator whether the partitions may be written.
2. Append. Check and append the batches in *steps* of limited bytes and time, and serve other clients between steps. A
   typical request needs one step. A batch that must wait for the disk, or that is slow to check or recompress, suspends
   the loop and goes through `_append_slowly`.
3. Wait. Each appended batch waits until the leader has written it (acks=1) or until it is committed (acks=all).
4. Respond when the last wait ends. With acks=0, the request ends after stage 2, without a response.

Invariants:

- Batches are appended in request order. The first `_done` batches have been appended or refused, and no others.
- Once `_refusal` is set, every remaining batch is refused with that error.
- Leadership is checked again after every pause, before a batch is appended.
- A batch's bytes are a view of the receive buffer. Before a pause, the request either keeps that buffer or copies the
  remaining batches.
- No response is sent before all waits have begun, because `_waiting` counts the caller as one extra wait.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final, Protocol, cast

from kbroker.cooperative import (
    PAUSE,
    STEP_SECONDS,
    Awaited,
    Steps,
    Work,
    as_long_as,
    is_large,
    run_now,
    wait_for_value,
    with_timeout,
)
from kbroker.errors import ErrorCode, KafkaError
from kbroker.net.responses import Slot
from kbroker.protocol.messages.produce import (
    BatchIndexAndErrorMessage,
    PartitionProduceResponse,
    ProduceRequest,
    ProduceResponse,
    TopicProduceResponse,
)
from kbroker.protocol.plain_walk import RecordsRejected
from kbroker.protocol.records import RecordBatch
from kbroker.protocol.validation import NeedsPauses, has_many_records
from kbroker.protocol.wire import compile_builder
from kbroker.replication.append_waiters import COMMITTED, WRITTEN, Appended
from kbroker.replication.lookup import PartitionLookup
from kbroker.replication.partition import Partition
from kbroker.replication.transaction_rules import Permit
from kbroker.security.acls import Resource
from kbroker.server.call import DECODED_TIMES, NO_RESPONSE, Call
from kbroker.server.handlers.admitted import disk_is_behind, until_granted
from kbroker.server.handlers.leader_hints import LeaderHints
from kbroker.server.handlers.produce_permits import ProducePermits
from kbroker.server.large_requests import Filler, HandlerResult
from kbroker.server.recent_uses import WRITTEN_TOPIC
from kbroker.server.services import Services
from kbroker.storage.pacing.admission import Admission
from kbroker.storage.pacing.fair_queue import Ticket

FIRST_WITH_TOPIC_IDS: Final = 13
ACKS_NONE: Final = 0
# The only client id that may produce to internal topics. Kafka's brokers and tools use the same id.
ADMIN_CLIENT_ID: Final = "__admin_client"
# After this many bytes of batches, a request yields the event loop to other clients before its next batch.
STEP_BYTES: Final = 512 << 10
# Each batch counts as this many extra bytes towards STEP_BYTES. Its file write happens at the end of the event loop
# iteration, so the time limit of a step does not cover that cost.
WRITE_BYTES: Final = 2 << 10
# A request waits for a congested log until its timeout, but at least this long, because clients with acks=0 may send a
# timeout of 0.
CONGESTED_MS_MIN: Final = 1000

_EMPTY: Final = memoryview(b"")
_accepted: Final = compile_builder(
    PartitionProduceResponse, "index", "base_offset", "log_append_time_ms", "log_start_offset"
)


def handle_produce(
    services: Services, call: Call, request: ProduceRequest
) -> HandlerResult | Steps[HandlerResult | Filler]:
    """Produce: v3-13 (0-2 are advertised, as Kafka 4 does, and closed).

    Batches are appended in request order. acks=1 responds once they are in the leader's file, and acks=-1 once every
    in-sync replica has flushed them. acks=0 has no response, so an error closes the connection instead.
    A batch waits before its append while the disk or its log's writes are behind, until REQUEST_TIMED_OUT.
    The first batch of a transaction in a partition waits for verification by the transaction coordinator.
    v3 record batch v2 · v8 per-record errors (KIP-467) · v9 flexible · v10 the leader in errors (KIP-951) · v11
    TRANSACTION_ABORTABLE · v12 adds its partitions to the transaction (KIP-890) · v13 topic ids (KIP-516)
    """
    context = ProduceContext(services)
    produce = Produce(context, call, request.acks, request.timeout_ms, [], request.transactional_id)
    listing = _list_batches(request, produce, call.version)
    if is_large(sum(1 + len(topic.partition_data) for topic in request.topic_data)):
        return produce.serve_large(listing)
    run_now(listing)
    return produce.serve()


def _list_batches(request: ProduceRequest, produce: Produce, version: int) -> Work[None]:
    for topic in request.topic_data:
        key: str | bytes = topic.topic_id if version >= FIRST_WITH_TOPIC_IDS else topic.name
        produce.topics.append(Topic(key, len(topic.partition_data)))
        for data in topic.partition_data:
            produce.batches.append(Batch(key, data.index, cast(memoryview, data.records or _EMPTY)))
            # Release this view of the request frame, because the frame's buffer cannot be reused while views of it
            # exist.
            data.records = None
            yield 1
        yield 1


class Topic:
    """One topic of a Produce request. Its batches are the next `count` entries of `Produce.batches`."""

    __slots__ = ("count", "heading", "key")

    def __init__(self, key: str | bytes, count: int, heading: bytes = b"") -> None:
        self.key = key  # the topic's name or id
        self.count = count
        # For the fast path's `Encoder`: the response bytes that precede this topic's first partition result.
        self.heading = heading


class Batch:
    """One batch of a request, and its outcome. The object is also the callback that ends the wait for durability."""

    __slots__ = (
        "appended",
        "failure",
        "index",
        "log_start",
        "needs_pauses",
        "partition",
        "records",
        "request",
        "topic",
    )

    # These two fields are set only once the batch has been appended.
    partition: Partition
    appended: Appended

    def __init__(self, topic: str | bytes, index: int, records: memoryview) -> None:
        self.topic = topic
        self.index = index
        self.records = records  # a view of the request frame, released once the batch is appended or refused
        self.needs_pauses = False  # whether validation proved too slow to run without yielding
        self.log_start = -1
        self.failure: PartitionProduceResponse | None = None
        self.request: Produce | None = None  # set only while the batch waits to become durable

    def __call__(self, error: ErrorCode) -> None:
        # Break the reference cycle, so that the request is freed without the garbage collector.
        request, self.request = self.request, None
        assert request is not None
        if error:
            request.fail(self, error)
        request.wait_ended()


class Encoder(Protocol):
    """The fast path, which encodes a response without message objects."""

    __slots__ = ()

    def encode(self, topics: list[Topic], batches: list[Batch], correlation_id: int) -> bytes:
        """Encode a response that has no error and no throttle time, and return its frame."""


class ProduceContext:
    """The services that Produce requests use, cached here because `Services` is not compiled and is slow to access."""

    __slots__ = (
        "admission",
        "encoder",
        "monotonic",
        "partitions",
        "quotas",
        "services",
        "turn",
        "wall_ms",
    )

    def __init__(self, services: Services, encoder: Encoder | None = None) -> None:
        self.services = services
        self.encoder = encoder
        self.partitions: PartitionLookup = services.partitions.lookup
        self.admission: Admission = services.directory.admission
        self.quotas = services.quotas
        self.turn = services.turn
        self.monotonic: Callable[[], float] = services.clock.monotonic
        self.wall_ms: Callable[[], int] = services.clock.wall_ms


class Produce:
    """One Produce request. Fill `topics` and `batches`, and then call `serve`."""

    __slots__ = (
        "_admitted",
        "_asked",
        "_call",
        "_congestion_deadline",
        "_context",
        "_done",
        "_done_before_pause",
        "_durable",
        "_failures",
        "_noted_topic",
        "_permits",
        "_refusal",
        "_slot",
        "_slow",
        "_step_bytes",
        "_waiting",
        "acks",
        "batches",
        "timeout_ms",
        "topics",
    )

    _slot: Slot  # receives the response when the last batch has finished waiting

    def __init__(
        self,
        context: ProduceContext,
        call: Call,
        acks: int,
        timeout_ms: int,
        topics: list[Topic],
        transactional_id: str | None = None,
    ) -> None:
        self._context = context
        self._call = call
        self.acks = acks
        self.timeout_ms = timeout_ms
        self.topics = topics
        self.batches: list[Batch] = []
        self._refusal: KafkaError | None = None  # once set, all remaining batches are refused with this error
        self._permits: ProducePermits | None = None
        if not COMMITTED <= acks <= WRITTEN:
            self._refusal = KafkaError(ErrorCode.INVALID_REQUIRED_ACKS)
        elif transactional_id is not None:
            self._permits = ProducePermits(call, transactional_id)
        # The number of batches that the transaction coordinator has been asked about.
        self._asked = 0
        # The batches before this index are covered by a ticket from the disk's write queue, and need not queue again.
        self._admitted = 0
        # The number of batches that have been appended or refused.
        self._done = 0
        # The value of `_done` when the request last yielded between steps.
        self._done_before_pause = 0
        # The number of batches that have an error.
        self._failures = 0
        # The number of batches that are not yet as durable as `acks` requires.
        self._waiting = 0
        # The partition of the next batch, if that batch must go through `_append_slowly`.
        self._slow: Partition | None = None
        # A large request waits on this for its batches to become durable, instead of using `_slot`.
        self._durable: Awaited[None] | None = None
        self._step_bytes = 0
        # The topic last recorded as written for DescribeClients, so that it is not recorded again for every batch.
        self._noted_topic: object = None
        # The deadline for waits before an append. It is 0 until the first wait for the disk or for decompression.
        self._congestion_deadline = 0.0

    def serve(self) -> HandlerResult | Steps[HandlerResult | Filler]:
        """Append the batches, and return the handler's result, or a generator if the request must yield first."""
        self._count_for_quota()
        self._step()
        return self._result() if self._done == len(self.batches) else self._serve_rest()

    def _serve_rest(self) -> Steps[HandlerResult | Filler]:
        yield from self._append_rest()
        if self._context.encoder is not None and self._done_before_pause and self.acks != ACKS_NONE:
            # Return a callback, because a pre-encoded response must be put into the connection's own response slot.
            return self._respond_in
        return self._result()

    def serve_large(self, listing: Work[None]) -> Steps[HandlerResult | Filler]:
        """Serve a request with so many batches that even listing them, waiting for them and responding must yield.

        `listing` is the generator that fills `topics` and `batches`.
        """
        if self._call.pause(DECODED_TIMES).keeps_frame:
            yield from listing
        else:
            run_now(listing)
        self._count_for_quota()
        yield from self._append_rest()
        if self.acks == ACKS_NONE:
            return self._result()
        durable = self._durable = Awaited()
        deadline = self._begin_waits()
        for number in range(len(self.batches)):
            self._wait_for(number, deadline)
            yield 1
        self.wait_ended()
        yield from durable
        return (yield from self._response())

    def _count_for_quota(self) -> None:
        quotas = self._context.quotas
        if quotas.active:
            quotas.produced(self._call, sum(len(batch.records) for batch in self.batches))

    # -- the loop

    def _append_rest(self) -> Steps[None]:
        """Append the remaining batches in steps. Between steps, wait for whatever stopped the previous step."""
        pause, permits = self._call.pause(1), self._permits
        # Copy the remaining batches if the receive buffer will be reused during the pause.
        if not pause.keeps_frame:
            for batch in self.batches[self._done :]:
                batch.records = memoryview(bytearray(batch.records))
        while self._done < len(self.batches):
            if self._slow is not None:
                yield from self._append_slowly(self.batches[self._done], self._slow)
            elif permits is not None and permits.is_waiting:
                yield from permits.decided
            else:
                yield PAUSE
                self._step_bytes, self._done_before_pause = 0, self._done
            self._step()
        # With many failures, keep the frame's memory reserved, because their error responses need that memory.
        if not is_large(self._failures):
            pause.drop_frame()

    def _step(self) -> None:
        """Append batches until the byte or time limit of one step is reached, or until the next batch must wait."""
        turn, is_single = self._context.turn, len(self.batches) == 1
        # Limit the step's time, because opening a log or validating a batch may take milliseconds. A request with one
        # batch needs no limit, because it cannot be split.
        until = 0.0 if is_single else self._context.monotonic() + STEP_SECONDS
        if self._permits is not None and not self._has_permits(self._permits, until):
            return
        if is_single or turn.buffer_holders is not None:
            return self._append_some(until)
        # Defer the file writes until all batches are appended, because interleaving them would evict the CPU caches.
        turn.lend()
        try:
            self._append_some(until)
        finally:
            turn.take_back()

    def _append_some(self, until: float) -> None:
        context, batches = self._context, self.batches
        now_ms = context.wall_ms()
        while self._done < len(batches) and self._step_bytes < STEP_BYTES:
            batch = batches[self._done]
            size = len(batch.records)
            self._step_bytes += size + WRITE_BYTES
            try:
                partition = self._partition_of(batch, True)
                is_slow = (
                    batch.needs_pauses or partition.is_slow(batch.records) or partition.is_congested(size)
                )
                if is_slow or (context.admission.is_contended and not self._is_admitted(size)):
                    self._slow = partition
                    return
                permit = self._begin_append(batch, partition)
                self._accept(batch, partition, partition.append(batch.records, self.acks, permit, now_ms))
            except NeedsPauses:
                batch.needs_pauses = True
                return
            except KafkaError as error:
                self._refuse(batch, error)
            if self._done < len(batches) and context.monotonic() > until:
                return

    def _is_admitted(self, size: int) -> bool:
        return self._done < self._admitted or self._context.admission.try_admit(self._call.connection, size)

    def _append_slowly(self, batch: Batch, partition: Partition) -> Steps[None]:
        """Append a batch that must wait for the disk or for its log, or whose validation must yield to other clients.

        Slow validation runs before the wait for the disk, so that the batch does not hold a place in the disk's write queue
        while it waits for decompression. If the batch is neither appended nor refused here, the caller tries it again.
        """
        self._slow = None
        ticket: Ticket | None = None
        checked: RecordBatch | None = None
        config = partition.config
        try:
            if batch.needs_pauses or has_many_records(batch.records):
                in_turn = partial(self._check_in_turn, partition)
                checked = yield from partition.check_in_slices(batch.records, self.acks, in_turn)
            if self._done >= self._admitted:
                ticket = self._ask_for_room()
            yield from self._until_room(partition, len(batch.records), ticket)
            # ACLs and leaders may have changed meanwhile.
            partition = self._partition_of(batch, True)
            # If the topic's config changed during the wait, return so that the batch is validated again.
            if checked is not None and partition.config is not config:
                return
            permit, threads = self._begin_append(batch, partition), self._context.services.background
            if checked is None:
                checked = partition.check(batch.records, self.acks)
            appended = yield from partition.append_in_slices(checked, self.acks, threads, permit)
            self._accept(batch, partition, appended)
        except NeedsPauses:
            batch.needs_pauses = True
            # The admission ticket is about to be closed unused, so the next attempt must request a new ticket.
            if ticket is not None:
                self._admitted = 0
        except KafkaError as error:
            self._refuse(batch, error)
        finally:
            if ticket is not None:
                ticket.close()

    def _check_in_turn(self, partition: Partition, check: Work[None]) -> Steps[None]:
        """Run a validation that holds a large decompressed batch in memory, after all earlier such validations."""
        ticket = self._context.services.decompression.ask()
        try:
            is_checked = yield from as_long_as(
                self._is_wanted, self._check_when_granted(ticket, partition, check)
            )
        finally:
            ticket.close()
        if not is_checked:
            why = (
                f"The batch for {partition.tp} timed out while the broker was processing other large "
                "compressed batches. Send it again."
            )
            self._refusal = KafkaError(ErrorCode.REQUEST_TIMED_OUT, why)
            raise KafkaError(ErrorCode.REQUEST_TIMED_OUT, why)

    def _check_when_granted(self, ticket: Ticket, partition: Partition, check: Work[None]) -> Steps[bool]:
        """Wait until `ticket` allows decompression, and then run `check`. Return False if the request times out first."""
        if not ticket.is_granted:
            # Forget any earlier disk admission, because the disk may have no room after this wait.
            self._admitted = 0
            if not (
                yield from until_granted(ticket, partition, self._context.services.clock, self._deadline())
            ):
                return False
            if not ticket.is_granted:
                raise KafkaError(partition.gone or ErrorCode.NOT_LEADER_OR_FOLLOWER)
            yield PAUSE  # other clients are served between two decompressions
        yield from check
        return True

    def _is_wanted(self) -> bool:
        """Return whether the producer still relies on this request. An acks=0 producer may disconnect after sending."""
        connection = self._call.connection
        return connection is None or connection.open or self.acks == ACKS_NONE

    def _deadline(self) -> float:
        """Return the time until which the request's batches may wait before their append."""
        if not self._congestion_deadline:
            self._congestion_deadline = (
                self._context.monotonic() + max(self.timeout_ms, CONGESTED_MS_MIN) / 1000
            )
        return self._congestion_deadline

    def _ask_for_room(self) -> Ticket:
        """Request one disk admission ticket for a whole step's batches, because a request may have hundreds of them."""
        size, self._admitted = 0, self._done
        write_bytes = 0
        while self._admitted < len(self.batches) and size + write_bytes < STEP_BYTES:
            size += len(self.batches[self._admitted].records)
            write_bytes += WRITE_BYTES
            self._admitted += 1
        return self._context.admission.ask(self._call.connection, size)

    def _until_room(self, partition: Partition, size: int, ticket: Ticket | None) -> Steps[None]:
        """Wait until `ticket` is granted and the log is not congested. On timeout, refuse all remaining batches."""
        clock, timeout_ms = self._context.services.clock, max(self.timeout_ms, CONGESTED_MS_MIN)
        deadline = self._deadline()
        if ticket is not None and not ticket.is_granted:
            if not (yield from until_granted(ticket, partition, clock, deadline)):
                self._refusal = disk_is_behind(partition)
                return
            # The wait ended without admission, so this batch will be refused and the next batch needs a new ticket.
            if not ticket.is_granted:
                self._admitted = 0
        while partition.is_congested(size):
            if clock.monotonic() >= deadline:
                self._refusal = disk_is_behind(partition)
                return
            less_congested = wait_for_value(partition.when_less_congested, timeout_ms)
            yield with_timeout(clock, deadline - clock.monotonic(), less_congested)

    def _has_permits(self, permits: ProducePermits, until: float) -> bool:
        """Ask the transaction coordinator to verify the next batches. Return whether appending may begin.

        Batches are added to the verification only until the monotonic time `until`.
        """
        first, count = self._asked, len(self.batches)
        if first == count or self._refusal is not None:
            return True
        while self._asked < count and not is_large(self._asked + 1 - first):
            batch = self.batches[self._asked]
            self._asked += 1
            try:
                permits.want(self._partition_of(batch, False), batch.records)
            except KafkaError:
                # The append will hit the same error and report it.
                permits.want(None, batch.records)
            if self._asked < count and self._context.monotonic() > until:
                break
        try:
            return permits.ask(self._context.services) and self._asked == count
        except KafkaError as denial:
            self._refusal = denial.with_traceback(None)
            return True

    # -- one batch

    def _partition_of(self, batch: Batch, report: bool) -> Partition:
        """Return the batch's partition, or raise KafkaError if the batch may not be appended.

        If `report` is true, an ACL denial is written to the audit log.
        """
        if self._refusal is not None:
            raise KafkaError(self._refusal.code, self._refusal.message)
        topic, access = batch.topic, self._call.access
        if (
            access is not None
            and topic not in access.topics
            and not access.allows(Resource.TOPIC, topic, report)
        ):
            raise KafkaError(ErrorCode.TOPIC_AUTHORIZATION_FAILED)
        partition = self._context.partitions.hosted(topic, batch.index)
        if partition.internal and self._call.client_id != ADMIN_CLIENT_ID:
            raise KafkaError(ErrorCode.INVALID_TOPIC_EXCEPTION)
        return partition

    def _begin_append(self, batch: Batch, partition: Partition) -> Permit | None:
        """Start the append's tracing span, and return the `Permit` that a transactional batch needs."""
        if self._call.trace is not None:
            self._call.trace.append_begins()
        return None if self._permits is None else self._permits.of(partition, batch.records)

    def _accept(self, batch: Batch, partition: Partition, appended: Appended) -> None:
        batch.partition, batch.appended, batch.log_start = partition, appended, partition.start
        batch.records = _EMPTY
        self._done += 1
        if batch.topic is not self._noted_topic:
            self._noted_topic = batch.topic
            self._call.note_use(WRITTEN_TOPIC, partition.tp.topic)
        if self._call.trace is not None:
            self._call.trace.appended(partition, appended)

    def _refuse(self, batch: Batch, error: KafkaError) -> None:
        refused = self._context.services.partitions.refused_batches
        refused.note(batch.topic, batch.index, batch.records, error.code, self._call.software_name)
        refused.log_decompression_refusal(error, self._call.client_id)
        batch.records = _EMPTY
        self._done += 1
        failure = self.fail(batch, error.code)
        failure.error_message = error.message
        if isinstance(error, RecordsRejected):
            failure.record_errors = [
                BatchIndexAndErrorMessage(batch_index=index, batch_index_error_message=why)
                for index, why in error.record_errors
            ]

    def fail(self, batch: Batch, error: ErrorCode) -> PartitionProduceResponse:
        """Record `error` as the result of a batch that was refused or whose wait for durability failed."""
        self._failures += 1
        batch.failure = PartitionProduceResponse(index=batch.index, error_code=error, base_offset=-1)
        return batch.failure

    # -- the response

    def _result(self) -> HandlerResult:
        """Return NO_RESPONSE for acks=0, the response if all batches failed, or else a slot that is filled later."""
        if self.acks == ACKS_NONE:
            for batch in self.batches:
                if batch.failure is not None:
                    why = batch.failure.error_message or f"partition {batch.index}, acks=0"
                    raise KafkaError(ErrorCode(batch.failure.error_code), why)
            self._call.note_acks_0()
            return NO_RESPONSE
        if self._failures == len(self.batches):
            return run_now(self._response())
        slot = Slot()
        self._respond_in(slot)
        return slot

    def _respond_in(self, slot: Slot) -> None:
        self._slot = slot
        deadline = self._begin_waits()
        for number in range(len(self.batches)):
            self._wait_for(number, deadline)
        self.wait_ended()

    def _begin_waits(self) -> float:
        """Start counting the batches' waits for durability, and return their deadline.

        The caller counts as one wait until it calls `wait_ended`, so that no response is sent before all waits begin.
        """
        self._waiting = 1
        return self._context.monotonic() + self.timeout_ms * 0.001

    def _wait_for(self, number: int, deadline: float) -> None:
        batch = self.batches[number]
        if batch.failure is None and not (
            number < self._done_before_pause and batch.partition.has_reached(batch.appended, self.acks)
        ):
            self._waiting += 1
            batch.request = self
            batch.partition.when_stored_by(batch.appended, self.acks, deadline, batch)

    def wait_ended(self) -> None:
        """Count one wait for durability as finished, and send the response after the last wait."""
        self._waiting -= 1
        if self._waiting:
            return
        if self._durable is not None:
            return self._durable(None)
        slot, encoder = self._slot, self._context.encoder
        if encoder is not None and not self._failures and slot.takes_encoded():
            slot.fill_encoded(encoder.encode(self.topics, self.batches, slot.correlation_id))
        else:
            slot.fill(run_now(self._response()))

    def _response(self) -> Work[ProduceResponse]:
        """Build the response as a message object, which unlike the fast path's encoding supports errors and throttling."""
        response, first = ProduceResponse(responses=[]), 0
        for topic in self.topics:
            partition_responses: list[PartitionProduceResponse] = []
            for batch in self.batches[first : first + topic.count]:
                partition_responses.append(
                    batch.failure
                    or _accepted(
                        batch.index, batch.appended.base, batch.appended.append_time_ms, batch.log_start
                    )
                )
                yield 1
            first += topic.count
            response.responses.append(
                TopicProduceResponse(name=topic.key, partition_responses=partition_responses)
                if isinstance(topic.key, str)
                else TopicProduceResponse(topic_id=topic.key, partition_responses=partition_responses)
            )
            yield 1
        if self._failures:
            LeaderHints(self._context.services, self._call.listener).add_to_produce(
                response, self._call.version
            )
        return response
