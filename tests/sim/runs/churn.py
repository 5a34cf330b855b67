"""A load of short lives: in each round a new topic, transactional id, group and client come, and go again."""

from __future__ import annotations

import asyncio
from functools import partial

from kbroker.errors import ErrorCode, KafkaError
from kbroker.protocol.messages import consumer_groups, groups
from tests.sim.client import SimClient, checked
from tests.sim.cluster import SimCluster
from tests.sim.runs.sharers import SimSharer
from tests.sim.transactional import SimProducer
from tests.support import raw_share, raw_streams

PARTITIONS = 6
LASTING = "lasting"
OPTIONS = {
    "offsets.retention.minutes": "1",
    "offsets.retention.check.interval.ms": "5000",
    "transactional.id.expiration.ms": "20000",
    "transaction.remove.expired.transaction.cleanup.interval.ms": "5000",
    "offsets.topic.num.partitions": "1",
    "transaction.state.log.num.partitions": "1",
    "share.coordinator.state.topic.num.partitions": "1",
    "producer.id.expiration.ms": "20000",
    "log.retention.check.interval.ms": "5000",
    "log.segment.delete.delay.ms": "5000",
    "kbroker.trash.keep.ms": "10000",
    "group.streams.initial.rebalance.delay.ms": "0",
}
# After this time all that a round has left behind has expired.
EXPIRY_SECONDS = 80


async def begin(sim: SimCluster) -> None:
    await sim.client.create_topic(LASTING, 1, len(sim.brokers), config={"cleanup.policy": "compact"})


async def one_round(sim: SimCluster, number: int) -> None:
    """Write to a new topic and to the lasting one, let a group of the next kind read, and delete the topic."""
    name = f"short-{number}"
    client = SimClient(name, sim.clients_net, sim.brokers)
    await client.create_topic(name, PARTITIONS, len(sim.brokers), config={"internal.segment.bytes": "100"})
    await asyncio.sleep(0.1)  # all brokers know it
    producer = await SimProducer(client, name, version=1 + number % 2).init()
    for partition in range(PARTITIONS - 1):  # the last one stays without a folder
        await producer.send(name, partition, b"value")
    await producer.send(LASTING, 0, b"value", key=b"key")
    await producer.end(commit=number % 3 > 0)
    await client.produce(name, 0, b"plain")
    await READERS[number % len(READERS)](client, name)
    for partition in range(PARTITIONS):
        await client.fetch(name, partition, 0, wait_ms=20)
    await client.delete_topic(name)
    client.disconnect()


async def _ask(client: SimClient, request: object) -> object:
    return await client.call(request, route=partial(client.coordinator, request.group_id))


async def _classic(client: SimClient, name: str) -> None:
    request = groups.JoinGroupRequest(
        group_id=name,
        session_timeout_ms=6000,
        rebalance_timeout_ms=2000,
        protocol_type="simulation",
        protocols=[groups.JoinGroupRequestProtocol(name="any", metadata=b"")],
    )

    async def join() -> groups.JoinGroupResponse:
        for _ in range(2):  # the first response gives the member its id
            response = await client.ask(await client.coordinator(name), request)
            request.member_id = response.member_id
        return checked(response)

    joined = await client.retry(join)
    member = {"group_id": name, "generation_id": joined.generation_id, "member_id": joined.member_id}
    await _ask(client, groups.SyncGroupRequest(protocol_type="simulation", protocol_name="any", **member))
    await client.commit(name, name, 0, 1, member=joined.member_id, generation=joined.generation_id)


async def _consumer(client: SimClient, name: str) -> None:
    beat = partial(consumer_groups.ConsumerGroupHeartbeatRequest, group_id=name, member_id="member")
    joining = beat(rebalance_timeout_ms=2000, subscribed_topic_names=[name], topic_partitions=[])
    joined = await _ask(client, joining)
    await client.commit(name, name, 0, 1, member="member", generation=joined.member_epoch)
    await _ask(client, beat(member_epoch=-1))


async def _streams(client: SimClient, name: str) -> None:
    joined = await _ask(
        client, raw_streams.join_request(name, "member", [raw_streams.subtopology("0", [name])])
    )
    await client.commit(name, name, 0, 1, member="member", generation=joined.member_epoch)


async def _share(client: SimClient, name: str) -> None:
    member = SimSharer(client, "member", name)

    async def take() -> None:
        await member.heartbeat(name)
        await client.produce(name, 0, b"job")
        if not await member.fetch((name, 0), await client.leader(name, 0)):
            raise KafkaError(ErrorCode.REQUEST_TIMED_OUT)

    await client.retry(take)
    await _ask(client, raw_share.heartbeat_request(name, "member", -1))
    await client.call(  # a share group does not expire
        groups.DeleteGroupsRequest(groups_names=[name]),
        lambda response: response.results[0],
        route=partial(client.coordinator, name),
    )


READERS = (_classic, _consumer, _streams, _share)
