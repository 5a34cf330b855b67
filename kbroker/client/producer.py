"""`Producer`: sends records to one topic, and chooses partitions as Kafka's producers do.

A partition has one batch in flight, which keeps its records in order through retries. The size of that batch therefore
decides the speed on a distant link, but callers pass small sets of encoded records (a `Body`), such as one read of a
pipe. So each partition has a queue, and a task that joins the waiting bodies into the next batch. The task never waits for
more records.

The producer does not ask for the topic's max.message.bytes, which needs DESCRIBE_CONFIGS. A batch that is refused for
its size or for one of its records stays in the queue, and is rebuilt smaller. With acks=0 no refusal would be
reported and no round trip saved, so batches are small and nothing is joined.

Input is taken only while the queues hold less than the *read-ahead*, which grows with quick acknowledgements and shrinks
with slow ones. Otherwise the batches of many partitions would wait behind each other on a slow link until they time out.
No input is taken after a record that is larger than a batch, or that was refused in a joined batch: otherwise other
partitions would store later lines before the rejection is final. For the same reason, no input is taken while a batch
is being retried.

Partitions advance independently, so the number of acknowledged records does not say where to resume after a failure.
`first_unacknowledged_line` does, and `last_possibly_stored_line` bounds the lines that resuming could duplicate.

With acks=0, a broker reports an error only by closing the connection. `flush` therefore ends with one request on each
connection that carried a batch. A response shows that the broker has read those batches and kept the connection open.

Invariants
----------
- A retry sends identical bytes. With acks=all, a producer id makes a batch that was sent twice count once.
- A body stays in its queue until it is acknowledged, or its partition has failed.
- A refused record does not keep the bodies before its own from being stored.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Callable, Sequence
from itertools import chain, islice
from typing import TypeVar

from kbroker.client.bodies import Body, halves, join_first
from kbroker.client.cluster import Cluster
from kbroker.client.connection import Address, Connection
from kbroker.client.errors import BadLine, Cause, ClientError, CreationDenied, TooOld, TopicError, code_of
from kbroker.client.partitioners import MURMUR2, Evidence, partition_of
from kbroker.errors import ErrorCode, KafkaError
from kbroker.protocol import compression
from kbroker.protocol.messages.metadata import MetadataRequest, MetadataResponseTopic
from kbroker.protocol.messages.produce import (
    PartitionProduceData,
    PartitionProduceResponse,
    ProduceRequest,
    TopicProduceData,
)
from kbroker.protocol.messages.producers import InitProducerIdRequest
from kbroker.protocol.records import NO_PRODUCER_EPOCH, NO_PRODUCER_ID, NO_SEQUENCE

T = TypeVar("T")

ACKS_ALL = -1
TOPIC_NAMES = 12  # the last Produce version that uses topic names
TIMEOUT_MS = 30_000
# The approximate limit for a batch's encoded records. It stays below the default max.message.bytes of 1 MiB.
BATCH_BYTES = 900_000
# The batch size with acks=0, which is the Java producer's default batch.size.
ACKS_0_BATCH_BYTES = 16 << 10
# `send` waits while the queued records of all partitions use at least this much memory.
QUEUED_BYTES_MAX = 16 << 20
# The approximate memory overhead of each queued `Body`, and of each record's input line number.
BODY_OVERHEAD_BYTES, LINE_OVERHEAD_BYTES = 300, 40
# The bounds for the queued bytes above which no more input is read. The maximum exceeds BATCH_BYTES, so that input is
# still read while a full batch is in flight.
READ_AHEAD_BYTES_MIN, READ_AHEAD_BYTES_MAX = 64 << 10, 1 << 20
# If a batch takes longer than this to be acknowledged, the link is slow or a quota applies, so less input is read ahead.
# The value is a tenth of the time for which the client waits for a response (`connection.ANSWER_SECONDS_MAX`).
SLOW_BATCH_SECONDS = 4.0
# The size of the cache from keys to partitions. murmur2 is slow in Python, and keys often repeat.
KEYS_KEPT_MAX = 100_000
SEQUENCE_END = 1 << 31

# These errors are retried, because the topic may have just been created.
_COMING = frozenset({ErrorCode.UNKNOWN_TOPIC_OR_PARTITION})
TOO_LARGE = frozenset({ErrorCode.MESSAGE_TOO_LARGE, ErrorCode.RECORD_LIST_TOO_LARGE})
_BAD_RECORD = frozenset({ErrorCode.INVALID_RECORD, ErrorCode.INVALID_TIMESTAMP})
# These errors guarantee that the batch was not stored. After any other error, the broker may have appended it.
_NOT_STORED = (
    TOO_LARGE
    | _BAD_RECORD
    | {ErrorCode.TOPIC_AUTHORIZATION_FAILED, ErrorCode.INVALID_TOPIC_EXCEPTION, ErrorCode.NOT_ENOUGH_REPLICAS}
)


class RecordRefused(KafkaError):
    """The broker rejected a record. `line` is the record's input line number."""

    def __init__(self, code: ErrorCode, message: str | None, line: int) -> None:
        super().__init__(code, message)
        self.line = line


class Producer:
    """Sends records to one topic. Leaving the `async with` block waits until all records are sent."""

    def __init__(
        self,
        cluster: Cluster,
        topic: str,
        *,
        acks: int = ACKS_ALL,
        codec: int = compression.NONE,
        turn: int = 0,
        partitioner: str | None = MURMUR2,
        on_partitioner_chosen: Callable[[Evidence], None] | None = None,
        on_retry: Callable[[str], None] | None = None,
        on_topic_created: Callable[[], None] | None = None,
        on_possible_loss: Callable[[Address], None] | None = None,
    ) -> None:
        """Records without keys go to the partitions in rotation, beginning after partition `turn`.

        If `partitioner` is None, `choose_partitioner` must be called before the first key is hashed, and passes its
        evidence to `on_partitioner_chosen`. `on_retry` gets the first message with which a broker reports
        a retriable error. `on_possible_loss` gets the address of the first connection that is lost after a batch with
        acks=0.
        """
        self.topic = topic
        self.partitioner = partitioner
        self.partitions = 0
        # The number of acknowledged records, or with acks=0 of sent records.
        self.sent = 0
        # The size limit for a batch's encoded records. It is lowered when the broker rejects a batch as too large.
        self.batch_bytes = BATCH_BYTES if acks else ACKS_0_BATCH_BYTES
        self._cluster = cluster
        self._acks, self._codec = acks, codec
        self._producer = (NO_PRODUCER_ID, NO_PRODUCER_EPOCH)
        self._failed = asyncio.Event()  # set when a batch has failed permanently
        self._queues: dict[int, _PartitionQueue] = {}
        self._queued_bytes = 0  # the sum of `_memory_of` over all queues
        self._read_ahead_bytes = READ_AHEAD_BYTES_MIN
        # A queued record will probably be rejected, so no input is read until the queues are empty.
        self._expects_refusal = False
        self._retrying: set[int] = set()  # partitions whose batch in flight has failed at least once
        self._chunk_first_line = 1
        # The input line numbers of each `Body` that was queued since `begin_chunk`.
        self._chunk_queued_lines: list[Sequence[int]] = []
        # Connections that carried an acks=0 batch since the last flush.
        self._unconfirmed: set[Connection] = set()
        self._dequeued = asyncio.Event()
        self._next = turn
        self._by_key: dict[bytes, int] = {}
        self._on_partitioner_chosen = on_partitioner_chosen
        self._on_retry = on_retry  # None once it was called
        self._on_possible_loss = on_possible_loss  # None once it was called
        self._on_topic_created = on_topic_created

    async def __aenter__(self) -> Producer:
        # The first request does not allow automatic creation, because a Metadata response would not say whether it
        # created the topic, or which permission was missing.
        try:
            topic = await self._cluster.retry(lambda: self._cluster.topic(self.topic))
        except TopicError as error:
            if error.code != ErrorCode.UNKNOWN_TOPIC_OR_PARTITION:
                raise
            topic = await self._create_topic()
        self.partitions = len(topic.partitions)
        if self._acks == ACKS_ALL:
            self._producer = await self._identity()
        return self

    async def _create_topic(self) -> MetadataResponseTopic:
        """Create the missing topic. A broker reports a topic as missing only to a user who may describe it."""
        try:
            topic = await self._cluster.retry(
                lambda: self._cluster.topic(self.topic, create=True), also=_COMING
            )
        except TopicError as error:
            if error.code == ErrorCode.TOPIC_AUTHORIZATION_FAILED:
                raise CreationDenied(self.topic) from None
            raise
        if self._on_topic_created is not None:
            self._on_topic_created()
        return topic

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        try:
            if kind is None:
                await self.flush()
        finally:
            for queue in self._queues.values():
                queue.task.cancel()
            await asyncio.gather(*(queue.task for queue in self._queues.values()), return_exceptions=True)

    def any_partition(self) -> int:
        """Return the next partition in the rotation for records without keys."""
        self._next = (self._next + 1) % self.partitions
        return self._next

    async def choose_partitioner(self) -> None:
        """Follow the partitioner of the topic's newest keys."""
        evidence = Evidence()
        if self.partitions > 1:
            from kbroker.client.newest_keys import evidence_of

            evidence = await evidence_of(self._cluster, self.topic)
        self.partitioner = evidence.partitioner
        if self._on_partitioner_chosen is not None:
            self._on_partitioner_chosen(evidence)

    def partition_of(self, key: bytes) -> int:
        """Return the partition that the partitioner chooses for a key."""
        found = self._by_key.get(key)
        if found is None:
            assert self.partitioner is not None, "`choose_partitioner` was not called"
            if len(self._by_key) >= KEYS_KEPT_MAX:
                self._by_key.clear()
            found = self._by_key[key] = partition_of(key, self.partitions, self.partitioner)
        return found

    async def send(self, partition: int, body: Body) -> None:
        """Queue encoded records for a partition, once there is room. An earlier failure is raised here or by `flush`."""
        queue = self._queues.get(partition)
        if queue is None:
            if not 0 <= partition < self.partitions:
                words = (
                    f"cannot be sent: topic {self.topic} has no partition {partition} (its partition count is "
                    f"{self.partitions})"
                )
                raise BadLine(body.lines[0], words, Cause.PARTITION_MISSING, self.topic)
            queue = self._queues[partition] = _PartitionQueue(partition, joined_max=None if self._acks else 1)
            queue.task = asyncio.create_task(
                self._deliver_all(queue), name=f"records for partition {partition}"
            )
        await self._until(lambda: self._queued_bytes < QUEUED_BYTES_MAX or queue.task.done())
        if queue.task.done():
            await queue.task  # raises the error that ended the partition's task
        queue.bodies.append(body)
        self._chunk_queued_lines.append(body.lines)
        self._queued_bytes += _memory_of(body)
        self._expects_refusal |= body.records == 1 and len(body.encoded) > self.batch_bytes
        queue.filled.set()

    async def until_failed(self, chunks: AsyncIterator[T]) -> AsyncIterator[T]:
        """Yield the input chunks. If a batch fails, raise its error immediately, even while waiting for the next chunk."""
        failed = asyncio.create_task(self._failed.wait())
        coming: asyncio.Task[T | None] | None = None
        try:
            while True:
                coming = asyncio.create_task(self._next_chunk(chunks))
                await asyncio.wait([coming, failed], return_when=asyncio.FIRST_COMPLETED)
                if self._failed.is_set():
                    raise self.failures()[0]
                chunk = coming.result()
                if chunk is None:
                    return
                yield chunk
        finally:
            failed.cancel()
            if coming is not None:
                coming.cancel()

    async def flush(self) -> None:
        """Wait until all records are delivered. If batches failed, raise the error with the earliest input line."""
        await self.settle()
        failures = self.failures()
        if failures:
            raise failures[0]
        await self._confirm_connections()

    async def settle(self) -> None:
        """Wait until every queued record has been delivered or has failed."""
        await self._until(lambda: not self._queued_bytes)

    def sent_to(self, partition: int) -> int:
        """Return the number of acknowledged records of a partition.

        These are always the earliest records passed to `send`.
        """
        return self._queues[partition].sent if partition in self._queues else 0

    def begin_chunk(self, first_line: int) -> None:
        """Note that every input line before `first_line` has been passed to `send` or has no record."""
        self._chunk_first_line, self._chunk_queued_lines = first_line, []

    def first_unacknowledged_line(self) -> int | None:
        """Return the first input line that is queued, has failed, or was never queued. None with acks=0."""
        if not self._acks:
            return None
        line, queued = self._chunk_first_line, set(chain.from_iterable(self._chunk_queued_lines))
        while line in queued:
            line += 1
        pending = (queue.first_unacknowledged_line for queue in self._queues.values())
        return min([line, *(each for each in pending if each is not None)])

    def last_possibly_stored_line(self) -> int:
        """Return the last input line that was sent and not clearly rejected, or 0 if there is none."""
        return max((queue.last_possibly_stored_line for queue in self._queues.values()), default=0)

    def last_possibly_stored_line_in(self, partition: int) -> int:
        """Return `last_possibly_stored_line` for one partition."""
        return self._queues[partition].last_possibly_stored_line if partition in self._queues else 0

    def failures(self) -> list[BaseException]:
        """Return the errors that stopped sending to partitions, in the order of the input lines that caused them."""
        ended = [
            queue.task.exception()
            for queue in self._queues.values()
            if queue.task.done() and not queue.task.cancelled()
        ]
        return sorted(filter(None, ended), key=lambda error: getattr(error, "line", 0))

    async def _next_chunk(self, chunks: AsyncIterator[T]) -> T | None:
        await self._until(
            lambda: self._queued_bytes <= (0 if self._expects_refusal else self._read_ahead_bytes)
        )
        self._expects_refusal = False
        chunk = await anext(chunks, None)
        # Wait for retries after reading the chunk, and not before, because a retry can begin while the input is idle.
        await self._until(lambda: not self._retrying)
        return chunk

    async def _until(self, holds: Callable[[], bool]) -> None:
        while not holds():
            self._dequeued.clear()
            await self._dequeued.wait()

    async def _deliver_all(self, queue: _PartitionQueue) -> None:
        try:
            while True:
                await queue.filled.wait()
                while queue.bodies:
                    await self._deliver_next(queue)
                queue.filled.clear()
        except Exception:
            self._failed.set()
            raise
        finally:
            queue.first_dropped_line = queue.first_unacknowledged_line
            self._dequeue(queue, len(queue.bodies))

    async def _deliver_next(self, queue: _PartitionQueue) -> None:
        """Send as many of a partition's queued records as fit in one batch.

        After a rejection that a smaller batch may avoid, shrink the next batch.
        """
        body, joined = join_first(islice(queue.bodies, queue.joined_max), self.batch_bytes)
        try:
            await self._deliver(queue, body)
        except KafkaError as error:
            if error.code in TOO_LARGE and body.records > 1:
                self.batch_bytes = min(self.batch_bytes, len(body.encoded) // 2)
                if joined == 1:
                    self._split_first(queue)
            elif error.code in _BAD_RECORD and joined > 1:
                queue.joined_max = joined // 2
                self._expects_refusal = True
            else:
                raise
        else:
            self._dequeue(queue, joined)

    def _split_first(self, queue: _PartitionQueue) -> None:
        parts = halves(queue.bodies[0])
        self._dequeue(queue, 1)
        queue.bodies.extendleft(reversed(parts))
        self._queued_bytes += sum(map(_memory_of, parts))

    def _dequeue(self, queue: _PartitionQueue, count: int) -> None:
        for _ in range(count):
            self._queued_bytes -= _memory_of(queue.bodies.popleft())
        self._dequeued.set()

    async def _deliver(self, queue: _PartitionQueue, body: Body) -> None:
        """Send one batch, and retry retriable errors until the batch is acknowledged."""
        with_identity = self._producer[0] != NO_PRODUCER_ID
        batch = body.sealed(self._codec, self._producer, queue.sequence if with_identity else NO_SEQUENCE)

        async def attempt() -> None:
            try:
                await self._send_one(queue, batch, body)
            except (KafkaError, ClientError):
                self._retrying.add(queue.partition)
                raise

        now = asyncio.get_running_loop().time
        began = now()
        try:
            await self._cluster.retry(attempt, also=_COMING)
        finally:
            self._retrying.discard(queue.partition)
        self._read_ahead_bytes = _next_read_ahead(
            self._read_ahead_bytes, batch_bytes=len(body.encoded), seconds=now() - began
        )
        queue.sequence = (queue.sequence + body.records) % SEQUENCE_END
        queue.sent += body.records
        self.sent += body.records

    async def _send_one(self, queue: _PartitionQueue, batch: bytes, body: Body) -> None:
        data = PartitionProduceData(index=queue.partition, records=batch)
        request = ProduceRequest(
            acks=self._acks,
            timeout_ms=TIMEOUT_MS,
            topic_data=[TopicProduceData(name=self.topic, partition_data=[data])],
        )
        leader = await self._cluster.leader(self.topic, queue.partition)
        before_attempt = queue.last_possibly_stored_line
        queue.last_possibly_stored_line = max(before_attempt, body.lines[-1])
        if self._acks == 0:
            self._report_lost_connections()
            self._unconfirmed.add(leader)
            await leader.tell(request, newest=TOPIC_NAMES)
            return
        answer = await leader.ask(request, newest=TOPIC_NAMES)
        part = answer.responses[0].partition_responses[0]
        code = code_of(part.error_code)
        if code in _NOT_STORED:
            queue.last_possibly_stored_line = before_attempt
        if code not in (ErrorCode.NONE, ErrorCode.DUPLICATE_SEQUENCE_NUMBER):
            if code.retriable and part.error_message and self._on_retry is not None:
                self._on_retry(part.error_message)
                self._on_retry = None
            raise _refusal(code, part, body.lines)

    async def _confirm_connections(self) -> None:
        """Wait until the brokers have read all batches with acks=0, or have closed their connections."""

        async def confirm(connection: Connection) -> None:
            try:
                await connection.ask(MetadataRequest(topics=[]), oldest=4)
            except ClientError:
                self._report_possible_loss(connection)

        connections, self._unconfirmed = self._unconfirmed, set()
        await asyncio.gather(*map(confirm, connections))

    def _report_lost_connections(self) -> None:
        for connection in [each for each in self._unconfirmed if not each.open]:
            self._unconfirmed.remove(connection)
            self._report_possible_loss(connection)

    def _report_possible_loss(self, connection: Connection) -> None:
        if self._on_possible_loss is not None:
            self._on_possible_loss(connection.address)
            self._on_possible_loss = None

    async def _identity(self) -> tuple[int, int]:
        request = InitProducerIdRequest(transactional_id=None, transaction_timeout_ms=TIMEOUT_MS)

        async def ask() -> tuple[int, int]:
            answer = await (await self._cluster.any()).ask(request, newest=5)
            if answer.error_code:
                raise KafkaError(code_of(answer.error_code), "no producer id")
            return answer.producer_id, answer.producer_epoch

        try:
            return await self._cluster.retry(ask)
        except TooOld:
            return NO_PRODUCER_ID, NO_PRODUCER_EPOCH
        except KafkaError as error:
            if error.code != ErrorCode.CLUSTER_AUTHORIZATION_FAILED:
                raise
            # The user may lack IDEMPOTENT_WRITE, so produce without idempotence.
            return NO_PRODUCER_ID, NO_PRODUCER_EPOCH


def _next_read_ahead(read_ahead_bytes: int, *, batch_bytes: int, seconds: float) -> int:
    """Return the new limit on queued input, after a batch of `batch_bytes` was acknowledged in `seconds`."""
    if seconds > SLOW_BATCH_SECONDS:
        return max(read_ahead_bytes // 2, READ_AHEAD_BYTES_MIN)
    return min(read_ahead_bytes + batch_bytes, READ_AHEAD_BYTES_MAX)


def _memory_of(body: Body) -> int:
    return len(body.encoded) + BODY_OVERHEAD_BYTES + LINE_OVERHEAD_BYTES * body.records


def _refusal(code: ErrorCode, part: PartitionProduceResponse, lines: Sequence[int]) -> KafkaError:
    """Return the error for a rejected batch. If one record caused it, return RecordRefused with that record's line."""
    refused = part.record_errors[0] if part.record_errors else None
    at = 0 if len(lines) == 1 else refused.batch_index if refused is not None else -1
    message = (refused.batch_index_error_message if refused is not None else None) or part.error_message
    if not code.retriable and 0 <= at < len(lines):
        return RecordRefused(code, message, lines[at])
    return KafkaError(code, message)


class _PartitionQueue:
    """One partition's unacknowledged records, in order."""

    def __init__(self, partition: int, *, joined_max: int | None) -> None:
        self.partition = partition
        self.joined_max = joined_max  # the maximum number of `Body` items per batch, or None for all that fit
        self.bodies: deque[Body] = deque()
        self.filled = asyncio.Event()
        self.sequence = 0
        self.sent = 0
        # The first input line that was still queued when the partition's sending task ended.
        self.first_dropped_line: int | None = None
        self.last_possibly_stored_line = 0
        self.task: asyncio.Task[None]

    @property
    def first_unacknowledged_line(self) -> int | None:
        return self.bodies[0].lines[0] if self.bodies else self.first_dropped_line
