"""`BatchSender`: sends a `Producer`'s batches to their leaders, and retries them.

With many partitions a batch has few records, and a request for each batch would cost far more than the records do. So
the batches of one leader share a request. Each batch ends as soon as a response acknowledges it or rejects it for good.
The other batches of that request are retried together, so a leader change costs one Metadata request and not one for each
partition. A retry groups them again, because they may now have different leaders.

A broker closes the connection without a response if a request exceeds its socket.request.max.bytes. If the same batches
lose their connection twice, the size limit for requests is therefore halved.

A broker that enforces a quota responds at once, and then stops reading the connection for the throttle time (KIP-219).
The sender waits for that time itself, so that the time does not count towards the next request's timeout.

With acks=0, a broker reports an error only by closing the connection. `confirm_connections` therefore sends one request on
each connection that carried a batch. A response shows that the broker has read those batches and kept the connection open.

Invariant: `on_ended` is called exactly once for each batch, unless the sender is closed first.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Iterator, Sequence

from kbroker.client.cluster import Cluster
from kbroker.client.connection import Address, Connection
from kbroker.client.errors import ClientError, Disconnected, Silent, code_of
from kbroker.client.producing.partition_queue import Batch
from kbroker.errors import ErrorCode, KafkaError
from kbroker.protocol.messages.metadata import MetadataRequest
from kbroker.protocol.messages.produce import (
    PartitionProduceData,
    PartitionProduceResponse,
    ProduceRequest,
    TopicProduceData,
)

TOPIC_NAMES = 12  # the last Produce version that uses topic names
TIMEOUT_MS = 30_000
# Lost connections do not lower the size limit for requests below this.
REQUEST_BYTES_MIN = 8 << 10

# These errors are retried, because the topic may have just been created.
COMING = frozenset({ErrorCode.UNKNOWN_TOPIC_OR_PARTITION})
TOO_LARGE = frozenset({ErrorCode.MESSAGE_TOO_LARGE, ErrorCode.RECORD_LIST_TOO_LARGE})
BAD_RECORD = frozenset({ErrorCode.INVALID_RECORD, ErrorCode.INVALID_TIMESTAMP})
_STORED = frozenset({ErrorCode.NONE, ErrorCode.DUPLICATE_SEQUENCE_NUMBER})
# These errors guarantee that the batch was not stored. After any other error, the broker may have appended it.
_NOT_STORED = (
    TOO_LARGE
    | BAD_RECORD
    | {ErrorCode.TOPIC_AUTHORIZATION_FAILED, ErrorCode.INVALID_TOPIC_EXCEPTION, ErrorCode.NOT_ENOUGH_REPLICAS}
)


class RecordRefused(KafkaError):
    """The broker rejected a record. `line` is the record's input line number."""

    def __init__(self, code: ErrorCode, message: str | None, line: int) -> None:
        super().__init__(code, message)
        self.line = line


class _Delivery:
    """Batches that were first sent in one request, and are retried together."""

    def __init__(self, batches: list[Batch], began: float) -> None:
        self.pending = {batch.partition: batch for batch in batches}
        self.began = began
        self.in_flight_bytes = _size_of(batches)  # 0 after the first attempt
        self.has_lost_connection = False


class BatchSender:
    """Delivers batches of one topic. The caller passes at most one batch of a partition at a time."""

    def __init__(
        self,
        cluster: Cluster,
        topic: str,
        *,
        acks: int,
        request_bytes_max: int,
        on_ended: Callable[[Batch, Exception | None, float], None],
        on_room: Callable[[], None],
        on_retry: Callable[[str], None] | None,
        on_possible_loss: Callable[[Address], None] | None,
    ) -> None:
        """`on_ended` gets a batch, its error or None, and the seconds that it took.

        `on_room` is called when `in_flight_bytes` has decreased. A batch above `request_bytes_max` is sent alone.
        """
        # The size of the batches in their first attempt. Retries do not count, so that they hold up no other partition.
        self.in_flight_bytes = 0
        self._cluster, self._topic, self._acks = cluster, topic, acks
        self._request_bytes_max = request_bytes_max
        self._on_ended, self._on_room = on_ended, on_room
        self._on_retry = on_retry  # None once it was called
        self._on_possible_loss = on_possible_loss  # None once it was called
        self._tasks: set[asyncio.Task[None]] = set()
        self._retried: set[_Delivery] = set()
        self._throttled_until: dict[Address, float] = {}
        # Connections that carried an acks=0 batch since the last `confirm_connections`.
        self._unconfirmed: set[Connection] = set()

    @property
    def is_retrying(self) -> bool:
        """Whether a batch that has failed at least once is still being delivered."""
        return any(each.pending for each in self._retried)

    def start(self, batches: Iterable[Batch]) -> None:
        """Begin to deliver the batches."""
        for some in self._by_request(batches):
            delivery = _Delivery(some, _now())
            self.in_flight_bytes += delivery.in_flight_bytes
            task = asyncio.create_task(self._deliver(delivery), name=f"records for {self._topic}")
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)

    async def close(self) -> None:
        """Abandon the batches in flight."""
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    async def confirm_connections(self) -> None:
        """Wait until the brokers have read all batches with acks=0, or have closed their connections."""

        async def confirm(connection: Connection) -> None:
            try:
                await connection.ask(MetadataRequest(topics=[]), oldest=4)
            except ClientError:
                self._report_possible_loss(connection)

        connections, self._unconfirmed = self._unconfirmed, set()
        await asyncio.gather(*map(confirm, connections))

    def _by_request(self, batches: Iterable[Batch]) -> Iterator[list[Batch]]:
        """Group batches by their cached leader, up to the size limit. Those without one are grouped together."""
        by_leader: dict[int | None, list[Batch]] = {}
        for batch in batches:
            by_leader.setdefault(self._cluster.known_leader((self._topic, batch.partition)), []).append(batch)
        for led in by_leader.values():
            some: list[Batch] = []
            size_bytes = 0
            for batch in led:
                if some and size_bytes + len(batch.data) > self._request_bytes_max:
                    yield some
                    some, size_bytes = [], 0
                some.append(batch)
                size_bytes += len(batch.data)
            yield some

    async def _deliver(self, delivery: _Delivery) -> None:
        try:
            await self._cluster.retry(lambda: self._attempt(delivery), also=COMING)
        except Exception as error:  # noqa: BLE001 - the producer raises it, and would otherwise wait forever
            for batch in list(delivery.pending.values()):
                self._end(delivery, batch, error)
        finally:
            self._retried.discard(delivery)

    async def _attempt(self, delivery: _Delivery) -> None:
        """Send each pending batch once. If any is still pending afterwards, raise the reason."""
        try:
            if not all(
                self._cluster.known_leader((self._topic, each)) is not None for each in delivery.pending
            ):
                await self._cluster.topic(self._topic)
            requests = [self._send(delivery, some) for some in self._by_request(delivery.pending.values())]
            if len(requests) == 1:
                return await requests[0]
            for error in await asyncio.gather(*requests, return_exceptions=True):
                if error is not None:
                    raise error
        except (KafkaError, ClientError):
            self._retried.add(delivery)
            raise
        finally:
            self.in_flight_bytes -= delivery.in_flight_bytes
            delivery.in_flight_bytes = 0
            self._on_room()

    async def _send(self, delivery: _Delivery, batches: list[Batch]) -> None:
        """Send one request, and end the batches that its response decides. Raise the first retriable error."""
        leader = await self._leader_of(batches[0])
        parts = [PartitionProduceData(index=batch.partition, records=batch.data) for batch in batches]
        request = ProduceRequest(
            acks=self._acks,
            timeout_ms=TIMEOUT_MS,
            topic_data=[TopicProduceData(name=self._topic, partition_data=parts)],
        )
        before_attempt = [batch.may_be_stored for batch in batches]
        for batch in batches:
            batch.may_be_stored = True
        if self._acks == 0:
            self._report_lost_connections()
            self._unconfirmed.add(leader)
            await leader.tell(request, newest=TOPIC_NAMES)
            for batch in batches:
                self._end(delivery, batch, None)
            return
        try:
            response = await leader.ask(request, newest=TOPIC_NAMES)
        except Disconnected as error:
            if not isinstance(error, Silent):
                self._note_lost_connection(delivery, batches)
            raise
        if response.throttle_time_ms > 0:
            self._throttled_until[leader.address] = _now() + response.throttle_time_ms / 1000
        responses = {part.index: part for topic in response.responses for part in topic.partition_responses}
        errors = [
            self._conclude(delivery, batch, responses.get(batch.partition), may_be_stored=before)
            for batch, before in zip(batches, before_attempt, strict=True)
        ]
        if retriable := next(filter(None, errors), None):
            self._retried.add(delivery)
            raise retriable

    async def _leader_of(self, batch: Batch) -> Connection:
        """Return the connection to a batch's leader, once that broker no longer throttles this client."""
        leader = await self._cluster.leader(self._topic, batch.partition)
        while (seconds := self._throttled_until.get(leader.address, 0.0) - _now()) > 0:
            await asyncio.sleep(seconds)
        return leader

    def _conclude(
        self, delivery: _Delivery, batch: Batch, part: PartitionProduceResponse | None, *, may_be_stored: bool
    ) -> Exception | None:
        """End a batch, or return its retriable error. `may_be_stored` is its state before this attempt."""
        if part is None:
            self._end(
                delivery, batch, ClientError(f"the broker's response omits partition {batch.partition}")
            )
            return None
        if part.error_code in _STORED:
            self._end(delivery, batch, None)
            return None
        code = code_of(part.error_code)
        if code in _NOT_STORED:
            batch.may_be_stored = may_be_stored
        error = _refusal(code, part, batch.body.lines)
        if not code.retriable:
            self._end(delivery, batch, error)
            return None
        if part.error_message and self._on_retry is not None:
            self._on_retry(part.error_message)
            self._on_retry = None
        return error

    def _end(self, delivery: _Delivery, batch: Batch, error: Exception | None) -> None:
        del delivery.pending[batch.partition]
        self._on_ended(batch, error, _now() - delivery.began)

    def _note_lost_connection(self, delivery: _Delivery, batches: list[Batch]) -> None:
        if delivery.has_lost_connection and len(batches) > 1:
            half_bytes = max(_size_of(batches) // 2, REQUEST_BYTES_MIN)
            self._request_bytes_max = min(self._request_bytes_max, half_bytes)
        delivery.has_lost_connection = True

    def _report_lost_connections(self) -> None:
        for connection in [each for each in self._unconfirmed if not each.open]:
            self._unconfirmed.remove(connection)
            self._report_possible_loss(connection)

    def _report_possible_loss(self, connection: Connection) -> None:
        if self._on_possible_loss is not None:
            self._on_possible_loss(connection.address)
            self._on_possible_loss = None


def _now() -> float:
    return asyncio.get_running_loop().time()


def _size_of(batches: list[Batch]) -> int:
    return sum([len(batch.data) for batch in batches])


def _refusal(code: ErrorCode, part: PartitionProduceResponse, lines: Sequence[int]) -> KafkaError:
    """Return the error for a rejected batch. If one record caused it, return RecordRefused with that record's line."""
    refused = part.record_errors[0] if part.record_errors else None
    at = 0 if len(lines) == 1 else refused.batch_index if refused is not None else -1
    message = (refused.batch_index_error_message if refused is not None else None) or part.error_message
    if not code.retriable and 0 <= at < len(lines):
        return RecordRefused(code, message, lines[at])
    return KafkaError(code, message)
