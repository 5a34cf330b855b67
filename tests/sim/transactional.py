"""`SimProducer`: a transactional producer on the simulated network, and the reading of committed records."""

from __future__ import annotations

from collections import Counter
from collections.abc import Coroutine
from functools import partial
from typing import Any

from kbroker.errors import ErrorCode, KafkaError
from kbroker.protocol.markers import ABORT, marker_in
from kbroker.protocol.messages import fetch, groups, offsets, producers
from kbroker.protocol.messages import transactions as messages
from kbroker.protocol.records import Record, build_batch, decode_records, record, split_batches
from kbroker.protocol.wire import Message
from tests.sim.broker import SimBroker
from tests.sim.client import At, SimClient, checked
from tests.sim.cluster import SimCluster
from tests.support.raw_client import produce_request

READ_COMMITTED = 1
# The versions of Produce, TxnOffsetCommit and EndTxn that Java uses at each transaction.version.
VERSIONS = {1: (11, 4, 4), 2: (12, 5, 5)}


class SimProducer:
    """Retries as stock clients do, unless `retries` is off. Every call raises KafkaError for an error code."""

    def __init__(self, client: SimClient, name: str, *, version: int = 2, timeout_ms: int = 60_000) -> None:
        self.client = client
        self.name = name
        self.version = version
        self.timeout_ms = timeout_ms
        self.retries = True
        self.producer_id = self.epoch = -1
        self.sequences: Counter[tuple[str, int]] = Counter()
        self._coordinator: SimBroker | None = None

    async def coordinator(self) -> SimBroker:
        request = groups.FindCoordinatorRequest(key=self.name, key_type=1)
        return self.client.brokers[(await self.client.call(request)).node_id]

    def forget_coordinator(self) -> None:
        self._coordinator = None

    async def call(self, request: Message, result_of=lambda each: each, *, version=None, route=None) -> Any:
        """Send a request to the broker that `route` finds (default: the coordinator); return its checked result."""

        async def attempt() -> Any:
            known, self._coordinator = self._coordinator, None
            broker = await route() if route else known or await self.coordinator()
            result = checked(result_of(await self.client.ask(broker, request, version)))
            self._coordinator = known if route else broker
            return result

        return await (self.client.retry(attempt) if self.retries else attempt())

    def _identity(self) -> dict[str, Any]:
        return {"transactional_id": self.name, "producer_id": self.producer_id, "producer_epoch": self.epoch}

    def _go_on_as(self, response: Any) -> None:
        self.producer_id, self.epoch = response.producer_id, response.producer_epoch
        self.sequences.clear()

    async def init(self, *, resumes: bool = False, version: int | None = None) -> SimProducer:
        """Begin as a new instance, or with `resumes` as one that names its producer id and epoch."""
        named = self._identity() if resumes else {"transactional_id": self.name}
        request = producers.InitProducerIdRequest(transaction_timeout_ms=self.timeout_ms, **named)
        self._go_on_as(await self.call(request, version=version))
        return self

    async def add(self, topic: str, partition: int = 0, *, version: int = 3) -> None:
        request = messages.AddPartitionsToTxnRequest(
            v3_and_below_topics=[messages.AddPartitionsToTxnTopic(name=topic, partitions=[partition])],
            **{f"v3_and_below_{name}": value for name, value in self._identity().items()},
        )

        def result_of(response: messages.AddPartitionsToTxnResponse) -> messages.AddPartitionsToTxnResponse:
            [[result]] = [each.results_by_partition for each in response.results_by_topic_v3_and_below]
            return messages.AddPartitionsToTxnResponse(error_code=result.partition_error_code)

        await self.call(request, result_of, version=version)

    async def send(self, topic: str, partition: int, value: bytes, *, key: bytes | None = None) -> int:
        """Write a record in the transaction, and return its offset."""
        if self.version == 1:
            await self.add(topic, partition)
        offset = await self.produce(topic, partition, self.batch(topic, partition, value, key))
        self.sequences[topic, partition] += 1
        return offset

    def batch(
        self, topic: str, partition: int, value: bytes, key: bytes | None = None, **fields: Any
    ) -> bytes:
        usual = {
            "producer_id": self.producer_id,
            "producer_epoch": self.epoch,
            "base_sequence": self.sequences[topic, partition],
            "transactional": True,
        }
        return build_batch([record(value, key=key, timestamp=self.client.now_ms)], **usual | fields)

    async def produce(self, topic: str, partition: int, batch: bytes, *, version: int | None = None) -> int:
        timeout_ms = int(self.client.timeout_seconds * 750)
        request = produce_request(
            topic, batch, partition=partition, timeout_ms=timeout_ms, transactional_id=self.name
        )
        result = await self.call(
            request,
            lambda response: response.responses[0].partition_responses[0],
            version=version or VERSIONS[self.version][0],
            route=partial(self.client.leader, topic, partition),
        )
        return result.base_offset

    async def send_offset(
        self, group: str, topic: str, offset: int, *, adds: bool = True, **member: Any
    ) -> None:
        """Commit an offset of partition 0 in the transaction."""
        if self.version == 1 and adds:
            await self.call(messages.AddOffsetsToTxnRequest(group_id=group, **self._identity()))
        wanted = messages.TxnOffsetCommitRequestPartition(committed_offset=offset)
        request = messages.TxnOffsetCommitRequest(
            group_id=group,
            topics=[messages.TxnOffsetCommitRequestTopic(name=topic, partitions=[wanted])],
            **self._identity() | member,
        )
        await self.call(
            request,
            lambda response: response.topics[0].partitions[0],
            version=VERSIONS[self.version][1],
            route=partial(self.client.coordinator, group),
        )

    async def end(self, *, commit: bool, version: int | None = None) -> None:
        request = messages.EndTxnRequest(committed=commit, **self._identity())
        response = await self.call(request, version=version or VERSIONS[self.version][2])
        if response.producer_id >= 0:
            self._go_on_as(response)

    async def describe(self) -> messages.TransactionState:
        request = messages.DescribeTransactionsRequest(transactional_ids=[self.name])
        return await self.call(request, lambda response: response.transaction_states[0])


async def stable_offset(client: SimClient, group: str, topic: str, *, at: At = None) -> int:
    """Return the committed offset of partition 0, as a consumer does that waits for open transactions."""
    wanted = offsets.OffsetFetchRequestTopic(name=topic, partition_indexes=[0])
    request = offsets.OffsetFetchRequest(group_id=group, topics=[wanted], require_stable=True)
    coordinator = partial(client.coordinator, group)
    found = await client.call(request, lambda each: checked(each).topics[0].partitions[0], at, coordinator)
    return found.committed_offset


async def read_committed(
    client: SimClient, topic: str, partition: int = 0, *, at: At = None, start: int = 0
) -> list[Record]:
    """Return what a read_committed consumer gets from offset `start` on, from the leader or from any in-sync replica."""
    found: list[Record] = []
    offset = start
    while True:
        wanted = fetch.FetchPartition(partition=partition, fetch_offset=offset, partition_max_bytes=1 << 20)
        request = fetch.FetchRequest(
            isolation_level=READ_COMMITTED,
            rack_id="any",
            topics=[fetch.FetchTopic(topic=topic, partitions=[wanted])],
        )
        leader = partial(client.leader, topic, partition)
        data = await client.call(request, lambda each: checked(each).responses[0].partitions[0], at, leader)
        batches = split_batches(memoryview(data.records or b""), cut_tail=True)
        if not batches:
            return found
        assert all(batch.crc_ok for batch in batches), "a batch with a wrong CRC was served"
        assert batches[-1].next_offset > offset, "a fetch does not advance"
        found += [
            each for each in _not_aborted(batches, data.aborted_transactions or []) if each.offset >= offset
        ]
        offset = batches[-1].next_offset


def _not_aborted(batches: list[Any], aborted: list[Any]) -> list[Record]:
    """Filter as the Java consumer does."""
    ahead, aborting, found = sorted(aborted, key=lambda each: each.first_offset), set(), []
    for batch in batches:
        while ahead and ahead[0].first_offset < batch.next_offset:
            aborting.add(ahead.pop(0).producer_id)
        if batch.is_control:
            if (marker := marker_in(batch.view)) is not None and marker.kind == ABORT:
                aborting.discard(batch.producer_id)
        elif not (batch.is_transactional and batch.producer_id in aborting):
            found += decode_records(batch)
    return found


# The errors by which a producer learns that its transaction was aborted.
FENCED = (ErrorCode.PRODUCER_FENCED, ErrorCode.INVALID_PRODUCER_EPOCH)


class Scene:
    """Short calls for aimed tests. Each lets the simulation run until its requests are answered."""

    def __init__(self, sim: SimCluster) -> None:
        self.sim = sim
        self.wait = sim.wait

    def producer(self, name: str = "id", **options: Any) -> SimProducer:
        """Return a new instance of a producer, with a client of its own."""
        return self.wait(SimProducer(self.sim.new_client(name), name, **options).init())

    def error_of(self, call: Coroutine[Any, Any, Any]) -> ErrorCode:
        try:
            self.wait(call)
        except KafkaError as error:
            return error.code
        return ErrorCode.NONE

    def committed(self, topic: str = "t", *, at: At = None) -> list[bytes | None]:
        """Return what a read_committed consumer gets once the markers under way have arrived."""
        self.sim.run(0.5)
        return [each.value for each in self.wait(read_committed(self.sim.client, topic, at=at))]

    def end_of(self, topic: str = "t") -> int:
        self.sim.run(0.5)
        return self.sim.leader_of(topic).node.partitions.get(topic, 0).log.end

    def offset(self, group: str = "g") -> int | ErrorCode:
        """Return the group's stable offset of "t", or the error."""
        self.sim.run(0.5)
        coordinator = self.wait(self.sim.client.retry(partial(self.sim.client.coordinator, group)))
        try:
            return self.wait(stable_offset(self.sim.client, group, "t", at=coordinator))
        except KafkaError as error:
            return error.code

    def write_marker(self, producer: SimProducer, topic: str = "t", **fields: Any) -> ErrorCode:
        """Send WriteTxnMarkers for partition 0, as a tool does."""
        usual = {
            "producer_id": producer.producer_id,
            "producer_epoch": producer.epoch,
            "coordinator_epoch": 0,
        }
        marker = messages.WritableTxnMarker(
            topics=[messages.WritableTxnMarkerTopic(name=topic, partition_indexes=[0])], **usual | fields
        )
        request = messages.WriteTxnMarkersRequest(markers=[marker])
        response = self.wait(self.sim.client.ask(self.sim.leader_of(topic), request))
        return ErrorCode(response.markers[0].topics[0].partitions[0].error_code)

    def restart(self, *, clean: bool = False) -> None:
        """Stop all brokers, by a power cut unless `clean`, and start them."""
        if clean:
            self.sim.stop()
        for broker in self.sim.brokers if not clean else ():
            broker.power_cut("none")
        for client in self.sim.clients:
            client.disconnect()
        self.sim.start()
