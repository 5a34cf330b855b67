"""`TransactionalProducer`: writes to several partitions in one transaction, one batch at a time in each.

The producer registers its partitions with AddPartitionsToTxn, which works with both versions of the transaction
protocol (KIP-890).
"""

from __future__ import annotations

import asyncio
from collections import Counter, defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence
from contextlib import asynccontextmanager, suppress
from typing import Any, TypeVar

from kbroker.client.admin.transactions import ONE_PHASE
from kbroker.client.cluster import Cluster
from kbroker.client.errors import ClientError, code_of, error_about, naming_denial
from kbroker.client.producing.batch_sender import TIMEOUT_MS, TOO_LARGE
from kbroker.client.producing.bodies import Body, body_of, halves
from kbroker.client.producing.partition_queue import SEQUENCE_END
from kbroker.client.producing.producer import ACKS_ALL
from kbroker.errors import ErrorCode, KafkaError
from kbroker.model import PartitionKey
from kbroker.protocol import compression
from kbroker.protocol.messages.produce import PartitionProduceData, ProduceRequest, TopicProduceData
from kbroker.protocol.messages.producers import InitProducerIdRequest
from kbroker.protocol.messages.transactions import (
    AddPartitionsToTxnRequest,
    AddPartitionsToTxnTopic,
    EndTxnRequest,
)
from kbroker.protocol.records import NO_PRODUCER_EPOCH, NO_PRODUCER_ID, Record
from kbroker.protocol.wire import Message

T = TypeVar("T")

# The last API versions in which the client sends AddPartitionsToTxn itself, and keeps its producer epoch after a commit.
PRODUCE_VERSION, ADD_PARTITIONS_VERSION, END_VERSION = 11, 3, 4
# The coordinator aborts the transaction of a killed process after this time. Until then read_committed consumers wait.
TRANSACTION_MS = 60_000
# The time limit for aborting a failed transaction. After it, the abort is left to the transaction timeout.
ABORT_SECONDS = 2.0

# These errors are retried, because the topic may have just been created.
_COMING = frozenset({ErrorCode.UNKNOWN_TOPIC_OR_PARTITION})
_REFUSALS = TOO_LARGE | {ErrorCode.INVALID_RECORD, ErrorCode.INVALID_TIMESTAMP}
_FENCED = (ErrorCode.PRODUCER_FENCED, ErrorCode.INVALID_PRODUCER_EPOCH, ErrorCode.INVALID_TXN_STATE)


class Fenced(ClientError):
    """Another producer has taken the transactional id, or the transaction has timed out."""


class TransactionalProducer:
    """The producer of one transactional id. After an error it cannot be used again."""

    def __init__(self, cluster: Cluster, transactional_id: str) -> None:
        self.id, self.epoch = NO_PRODUCER_ID, NO_PRODUCER_EPOCH
        self._cluster, self._name = cluster, transactional_id
        self._sequences: Counter[PartitionKey] = Counter()

    async def start(self) -> None:
        """Get a new producer epoch, which fences the id's previous producer and aborts its open transaction."""
        request = InitProducerIdRequest(
            transactional_id=self._name,
            transaction_timeout_ms=TRANSACTION_MS,
            producer_id=self.id,
            producer_epoch=self.epoch,
        )
        response = await self._retry(lambda: self._ask_coordinator(request, ONE_PHASE))
        self.id, self.epoch = response.producer_id, response.producer_epoch

    @asynccontextmanager
    async def transaction(self, tps: Iterable[PartitionKey]) -> AsyncIterator[None]:
        """Commit what the block sends to these partitions, or abort it if the block fails or is cancelled."""
        end = EndTxnRequest(
            transactional_id=self._name, producer_id=self.id, producer_epoch=self.epoch, committed=True
        )
        try:
            await self._add(tps)
            yield
            await self._retry(lambda: self._ask_coordinator(end, END_VERSION))
        except BaseException:
            # Abort by bumping the epoch, which unlike EndTxn also stops batches in flight. The request includes the old
            # epoch, so it cannot fence a later producer.
            with suppress(KafkaError, ClientError, TimeoutError):
                async with asyncio.timeout(ABORT_SECONDS):
                    await self.start()
            raise

    async def send(
        self, tp: PartitionKey, records: Sequence[Record], codec: int = compression.NONE
    ) -> dict[int, KafkaError]:
        """Append records in order.

        Return, by index, the errors of the records that are rejected as too large or invalid.
        """
        return await self._deliver(tp, body_of(records, range(len(records))), codec)

    async def _deliver(self, tp: PartitionKey, body: Body, codec: int) -> dict[int, KafkaError]:
        batch = body.sealed(codec, (self.id, self.epoch), self._sequences[tp], transactional=True)
        try:
            await self._retry(lambda: self._produce(tp, batch))
        except KafkaError as error:
            if error.code not in _REFUSALS:
                raise
            if body.records == 1:
                return {body.lines[0]: error}
            first, second = halves(body)
            return await self._deliver(tp, first, codec) | await self._deliver(tp, second, codec)
        self._sequences[tp] = (self._sequences[tp] + body.records) % SEQUENCE_END
        return {}

    async def _produce(self, tp: PartitionKey, batch: bytes) -> None:
        topic, partition = tp
        data = PartitionProduceData(index=partition, records=batch)
        request = ProduceRequest(
            transactional_id=self._name,
            acks=ACKS_ALL,
            timeout_ms=TIMEOUT_MS,
            topic_data=[TopicProduceData(name=topic, partition_data=[data])],
        )
        response = await (await self._cluster.route(request)).ask(request, newest=PRODUCE_VERSION)
        part = response.responses[0].partition_responses[0]
        if part.error_code in (ErrorCode.NONE, ErrorCode.DUPLICATE_SEQUENCE_NUMBER):
            return
        if part.error_message:
            raise KafkaError(code_of(part.error_code), f"{topic}-{partition}: {part.error_message}")
        raise error_about(f"{topic}-{partition} cannot be written", part.error_code)

    async def _add(self, tps: Iterable[PartitionKey]) -> None:
        topics: dict[str, list[int]] = defaultdict(list)
        for topic, partition in tps:
            topics[topic].append(partition)
        request = AddPartitionsToTxnRequest(
            v3_and_below_transactional_id=self._name,
            v3_and_below_producer_id=self.id,
            v3_and_below_producer_epoch=self.epoch,
            v3_and_below_topics=[
                AddPartitionsToTxnTopic(name=name, partitions=each) for name, each in topics.items()
            ],
        )

        async def add() -> None:
            response = await self._ask_coordinator(request, ADD_PARTITIONS_VERSION)
            for topic in response.results_by_topic_v3_and_below:
                for part in topic.results_by_partition:
                    if part.partition_error_code not in (ErrorCode.NONE, ErrorCode.OPERATION_NOT_ATTEMPTED):
                        error = error_about(f"{topic.name} cannot be written", part.partition_error_code)
                        raise naming_denial(error, topic.name, "write")

        await self._retry(add)

    async def _ask_coordinator(self, request: Message, newest: int) -> Any:
        response = await (await self._cluster.route(request)).ask(request, newest=newest)
        if response.error_code:
            raise error_about(f"transactional id {self._name!r}", response.error_code)
        return response

    async def _retry(self, act: Callable[[], Awaitable[T]]) -> T:
        try:
            return await self._cluster.retry(act, also=_COMING)
        except KafkaError as error:
            if error.code in _FENCED:
                raise Fenced(f"the producer of {self._name!r} is fenced") from error
            # Add the transactional id to the message, because FindCoordinator's error omits it.
            if error.code is ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED:
                named = error_about(f"transactional id {self._name!r}", error.code)
                raise naming_denial(named, self._name, "write") from error
            raise
