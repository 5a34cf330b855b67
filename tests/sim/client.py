"""`SimClient`: a Kafka client on the simulated network. Finds leaders and coordinators and retries, as stock clients do.

A call with `at=broker` is sent once to that broker instead. Every call raises KafkaError for an error code.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Any, TypeVar

from kbroker.config import ResourceType
from kbroker.errors import ErrorCode, KafkaError
from kbroker.protocol.messages import (
    cluster,
    configs,
    fetch,
    groups,
    list_offsets,
    metadata,
    offsets,
    produce,
    quotas,
    topics,
)
from kbroker.protocol.records import Record, build_batch, decode_records, record, split_batches
from kbroker.protocol.wire import Message
from kbroker.server.apis import APIS, OWN_APIS
from tests.sim.broker import SimBroker
from tests.sim.connection import ClientConnection
from tests.sim.world.network import SimNet
from tests.sim.world.scheduler import WALL_MS_AT_START
from tests.support.raw_client import produce_request

T = TypeVar("T")
At = SimBroker | None

# The last versions that name topics by name and one group at a time. Other requests go in their newest version.
VERSIONS = {
    produce.ProduceRequest: 12,
    fetch.FetchRequest: 12,
    offsets.OffsetCommitRequest: 9,
    offsets.OffsetFetchRequest: 7,
    groups.FindCoordinatorRequest: 3,
    topics.DeleteTopicsRequest: 5,
}
LATEST, EARLIEST = -1, -2
BACKOFF_SECONDS_MIN, BACKOFF_SECONDS_MAX = 0.05, 0.8


def checked(result: T) -> T:
    """Return a response or a part of one, or raise its error code."""
    if result.error_code:
        raise KafkaError(ErrorCode(result.error_code), getattr(result, "error_message", None))
    return result


def records_in(data: bytes | memoryview | None, from_offset: int = 0) -> list[Record]:
    batches = split_batches(memoryview(data), cut_tail=True) if data else []
    assert all(batch.crc_ok for batch in batches), "a batch with a wrong CRC was served"
    return [each for batch in batches for each in decode_records(batch) if each.offset >= from_offset]


class SimClient:
    def __init__(self, name: str, net: SimNet, brokers: Sequence[SimBroker]) -> None:
        self.name = name
        self.timeout_seconds = 10.0  # of one request
        self.retry_seconds = 45.0  # of one call
        self.takes_turns = False  # asks no broker for metadata twice in a row, as a client that backs off
        self.wall_skew_ms = 0
        # Called with each request and its response, or the KafkaError of a connection that has failed.
        self.on_response: Callable[[SimBroker, Message, Any], None] = lambda broker, request, response: None
        self._last_asked: SimBroker | None = None
        self._net = net
        self._scheduler = net.network.scheduler
        self.brokers = brokers
        self._connections: dict[SimBroker, ClientConnection] = {}
        self._routes: dict[object, SimBroker] = {}  # leaders by (topic, partition), coordinators by group
        self._epochs: dict[tuple[object, int], int] = {}  # the newest seen, by topic id and partition

    @property
    def in_flight(self) -> int:
        return sum(len(each.in_flight) for each in self._connections.values())

    @property
    def now_ms(self) -> int:
        return WALL_MS_AT_START + int(self._scheduler.now * 1000) + self.wall_skew_ms

    @property
    def _timeout_ms(self) -> int:
        """The time-out that requests name: the broker's answer comes before the client gives up."""
        return int(self.timeout_seconds * 750)

    # -- any request

    async def ask(self, broker: SimBroker, request: Message, version: int | None = None) -> Any:
        """Send one request and return its response, whatever error codes it has."""
        connection = self._connections.get(broker)
        if connection is None or connection.closed:
            connection = self._connections[broker] = ClientConnection(
                self._net, (broker.ip, broker.port), self.name
            )
        if version is None:
            version = VERSIONS.get(type(request)) or (APIS | OWN_APIS)[request.API_KEY].served[1]
        try:
            response = await connection.send(request, version, self.timeout_seconds)
        except KafkaError as error:
            self.on_response(broker, request, error)
            raise
        self.on_response(broker, request, response)
        return response

    async def call(
        self,
        request: Message,
        result_of: Callable[[Any], T] = lambda response: response,
        at: At = None,
        route: Callable[[], Awaitable[SimBroker]] | None = None,
    ) -> T:
        """Send a request to the broker that `route` finds (default: any), and return the checked part of its response."""

        async def attempt() -> T:
            broker = at or (await route() if route else self.any_broker())
            return checked(result_of(await self.ask(broker, request)))

        return await (attempt() if at else self.retry(attempt))

    async def ask_controller(self, request: Message) -> Any:
        """Send a request to the broker that Metadata names as the controller, and return its checked response."""

        async def controller() -> SimBroker:
            return self.brokers[(await self.metadata()).controller_id]

        return await self.call(request, route=controller)

    async def retry(self, attempt: Callable[[], Awaitable[T]]) -> T:
        """Repeat `attempt`, with fresh metadata, while it raises a retriable error."""
        deadline, backoff = self._scheduler.now + self.retry_seconds, BACKOFF_SECONDS_MIN
        while True:
            try:
                return await attempt()
            except KafkaError as error:
                self.forget_routes()
                if not error.code.retriable or self._scheduler.now > deadline:
                    raise
            await asyncio.sleep(backoff)
            backoff = min(2 * backoff, BACKOFF_SECONDS_MAX)

    def disconnect(self) -> None:
        for connection in self._connections.values():
            connection.close("closed by the client")

    # -- routes

    def any_broker(self) -> SimBroker:
        """Return a broker whose process responds. Spares a run the time-outs by which a stock client finds one."""
        awake = [each for each in self.brokers if each.running and not each.paused]
        if self.takes_turns and self._last_asked in awake and len(awake) > 1:
            awake.remove(self._last_asked)
        self._last_asked = self._scheduler.random.choice(awake or self.brokers)
        return self._last_asked

    def forget_routes(self) -> None:
        self._routes.clear()

    async def metadata(self, *names: str, at: At = None) -> metadata.MetadataResponse:
        """Return the metadata of some topics, or of all."""
        wanted = [metadata.MetadataRequestTopic(name=name) for name in names] or None
        return await self.call(
            metadata.MetadataRequest(topics=wanted, allow_auto_topic_creation=False), at=at
        )

    async def leader(self, topic: str, partition: int) -> SimBroker:
        if (topic, partition) not in self._routes:
            found = checked((await self.metadata(topic, at=self.any_broker())).topics[0])
            for each in found.partitions:
                key = (found.topic_id, each.partition_index)
                if each.leader_id >= 0 and each.leader_epoch >= self._epochs.get(key, -1):  # KIP-320
                    self._epochs[key] = each.leader_epoch
                    self._routes[topic, each.partition_index] = self.brokers[each.leader_id]
        if (topic, partition) not in self._routes:
            raise KafkaError(ErrorCode.LEADER_NOT_AVAILABLE)
        return self._routes[topic, partition]

    async def coordinator(self, group: str) -> SimBroker:
        if group not in self._routes:
            found = await self.call(groups.FindCoordinatorRequest(key=group), at=self.any_broker())
            self._routes[group] = self.brokers[found.node_id]
        return self._routes[group]

    # -- topics, configs, quotas

    async def create_topic(
        self,
        name: str,
        partitions: int = 1,
        replication_factor: int = 1,
        *,
        replicas: Sequence[Sequence[int]] = (),
        config: dict[str, str] | None = None,
        at: At = None,
    ) -> topics.CreatableTopicResult:
        """Create a topic. `replicas` names the brokers of each partition, the leader first."""
        topic = topics.CreatableTopic(
            name=name,
            num_partitions=-1 if replicas else partitions,
            replication_factor=-1 if replicas else replication_factor,
            assignments=[
                topics.CreatableReplicaAssignment(partition_index=index, broker_ids=list(ids))
                for index, ids in enumerate(replicas)
            ],
            configs=[topics.CreatableTopicConfig(name=k, value=v) for k, v in (config or {}).items()],
        )
        request = topics.CreateTopicsRequest(topics=[topic], timeout_ms=self._timeout_ms)
        return await self.call(request, lambda response: response.topics[0], at)

    async def delete_topic(self, name: str, *, at: At = None) -> None:
        request = topics.DeleteTopicsRequest(topic_names=[name], timeout_ms=self._timeout_ms)
        await self.call(request, lambda response: response.responses[0], at)

    async def set_config(
        self, topic: str, name: str, value: str, *, kind: int = ResourceType.TOPIC, at: At = None
    ) -> None:
        change = configs.IncrementalAlterableConfig(name=name, config_operation=0, value=value)
        resource = configs.IncrementalAlterConfigsResource(
            resource_type=kind, resource_name=topic, configs=[change]
        )
        request = configs.IncrementalAlterConfigsRequest(resources=[resource])
        await self.call(request, lambda response: response.responses[0], at)

    async def config(self, topic: str, name: str, *, at: At = None) -> str:
        resource = configs.DescribeConfigsResource(
            resource_type=ResourceType.TOPIC, resource_name=topic, configuration_keys=[name]
        )
        request = configs.DescribeConfigsRequest(resources=[resource])
        return (await self.call(request, lambda response: response.results[0], at)).configs[0].value

    async def set_quota(self, client_id: str, key: str, value: float, *, at: At = None) -> None:
        entry = quotas.AlterClientQuotasEntryData(
            entity=[quotas.EntityData(entity_type="client-id", entity_name=client_id)],
            ops=[quotas.OpData(key=key, value=value)],
        )
        await self.call(
            quotas.AlterClientQuotasRequest(entries=[entry]), lambda response: response.entries[0], at
        )

    async def quota(self, client_id: str, key: str, *, at: At = None) -> float | None:
        wanted = quotas.ComponentData(entity_type="client-id", match_type=0, match=client_id)
        found = await self.call(quotas.DescribeClientQuotasRequest(components=[wanted]), at=at)
        return next((each.value for entry in found.entries for each in entry.values if each.key == key), None)

    async def reassign(
        self, topic: str, partition: int, replicas: list[int] | None, *, at: At = None
    ) -> None:
        """Begin to move a partition to `replicas`; None cancels a move."""
        wanted = cluster.ReassignablePartition(partition_index=partition, replicas=replicas)
        request = cluster.AlterPartitionReassignmentsRequest(
            timeout_ms=self._timeout_ms, topics=[cluster.ReassignableTopic(name=topic, partitions=[wanted])]
        )
        await self.call(request, lambda response: checked(response).responses[0].partitions[0], at)

    async def elect_preferred(self, topic: str, partition: int, *, at: At = None) -> None:
        wanted = cluster.TopicPartitions(topic=topic, partitions=[partition])
        request = cluster.ElectLeadersRequest(topic_partitions=[wanted], timeout_ms=self._timeout_ms)
        await self.call(
            request, lambda response: checked(response).replica_election_results[0].partition_result[0], at
        )

    # -- records

    async def produce(
        self,
        topic: str,
        partition: int,
        *values: bytes,
        key: bytes | None = None,
        acks: int = -1,
        at: At = None,
    ) -> int:
        """Write one batch without a producer id, and return its offset. A retry may write it twice."""
        batch = build_batch([record(value, key=key, timestamp=self.now_ms) for value in values])
        return await self.produce_batch(topic, partition, batch, acks=acks, at=at)

    async def produce_batch(
        self, topic: str, partition: int, batch: bytes, *, acks: int = -1, at: At = None
    ) -> int:
        request = produce_request(topic, batch, partition=partition, acks=acks, timeout_ms=self._timeout_ms)
        leader = partial(self.leader, topic, partition)
        result = await self.call(
            request, lambda response: response.responses[0].partition_responses[0], at, leader
        )
        return result.base_offset

    async def fetch(
        self,
        topic: str,
        partition: int,
        offset: int,
        *,
        wait_ms: int = 0,
        min_bytes: int = 1,
        rack: str = "",
        at: At = None,
    ) -> fetch.PartitionData:
        wanted = fetch.FetchPartition(partition=partition, fetch_offset=offset, partition_max_bytes=1 << 20)
        request = fetch.FetchRequest(
            max_wait_ms=wait_ms,
            min_bytes=min_bytes,
            rack_id=rack,
            topics=[fetch.FetchTopic(topic=topic, partitions=[wanted])],
        )
        leader = partial(self.leader, topic, partition)
        return await self.call(
            request, lambda response: checked(response).responses[0].partitions[0], at, leader
        )

    async def list_offset(
        self, topic: str, partition: int, timestamp: int = LATEST, *, epoch: int = -1, at: At = None
    ) -> int:
        wanted = list_offsets.ListOffsetsPartition(
            partition_index=partition, current_leader_epoch=epoch, timestamp=timestamp
        )
        request = list_offsets.ListOffsetsRequest(
            replica_id=-1, topics=[list_offsets.ListOffsetsTopic(name=topic, partitions=[wanted])]
        )
        leader = partial(self.leader, topic, partition)
        return (
            await self.call(request, lambda response: response.topics[0].partitions[0], at, leader)
        ).offset

    async def read(self, topic: str, partition: int = 0) -> list[Record]:
        """Return a partition's records from its earliest to its latest offset."""
        offset = await self.list_offset(topic, partition, EARLIEST)
        end = await self.list_offset(topic, partition)
        found: list[Record] = []
        while offset < end:
            if data := (await self.fetch(topic, partition, offset, wait_ms=500)).records:
                found += records_in(data, offset)
                offset = split_batches(memoryview(data), cut_tail=True)[-1].next_offset
        return found

    async def values(self, topic: str, partition: int = 0) -> list[bytes | None]:
        return [each.value for each in await self.read(topic, partition)]

    async def delete_records(self, topic: str, partition: int, before: int, *, at: At = None) -> None:
        wanted = topics.DeleteRecordsPartition(partition_index=partition, offset=before)
        request = topics.DeleteRecordsRequest(
            topics=[topics.DeleteRecordsTopic(name=topic, partitions=[wanted])], timeout_ms=self._timeout_ms
        )
        leader = partial(self.leader, topic, partition)
        await self.call(request, lambda response: response.topics[0].partitions[0], at, leader)

    # -- committed offsets

    async def commit(
        self,
        group: str,
        topic: str,
        partition: int,
        offset: int,
        *,
        member: str = "",
        generation: int = -1,
        at: At = None,
    ) -> None:
        wanted = offsets.OffsetCommitRequestPartition(partition_index=partition, committed_offset=offset)
        request = offsets.OffsetCommitRequest(
            group_id=group,
            member_id=member,
            generation_id_or_member_epoch=generation,
            topics=[offsets.OffsetCommitRequestTopic(name=topic, partitions=[wanted])],
        )
        coordinator = partial(self.coordinator, group)
        await self.call(request, lambda response: response.topics[0].partitions[0], at, coordinator)

    async def committed(self, group: str, topic: str, partition: int, *, at: At = None) -> int:
        wanted = offsets.OffsetFetchRequestTopic(name=topic, partition_indexes=[partition])
        request = offsets.OffsetFetchRequest(group_id=group, topics=[wanted])
        coordinator = partial(self.coordinator, group)
        result = await self.call(
            request, lambda response: checked(response).topics[0].partitions[0], at, coordinator
        )
        return result.committed_offset
