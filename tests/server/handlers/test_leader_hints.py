"""A partition that is led elsewhere, or by no broker: NOT_LEADER_OR_FOLLOWER with the leader named, never unknown."""

from __future__ import annotations

import pytest

from kbroker.cluster.commands import FenceBroker, UnfenceBroker
from kbroker.errors import ErrorCode
from kbroker.model import Endpoint
from kbroker.protocol.frames import decode_response
from kbroker.protocol.messages import fetch, list_offsets, produce, topics
from kbroker.server.handlers.delete_records import handle_delete_records
from kbroker.server.handlers.fetch import handle_fetch
from kbroker.server.handlers.leader_epochs import handle_offset_for_leader_epoch
from kbroker.server.handlers.list_offsets import handle_list_offsets
from kbroker.server.handlers.produce import handle_produce
from tests.support.in_memory_broker import NODE, PLAIN, InMemoryBroker
from tests.support.raw_client import produce_request
from tests.support.served import Stand, passed, pieces
from tests.support.storage import batch

MOVED = ErrorCode.NOT_LEADER_OR_FOLLOWER
SECOND = [(2, "second", 9292, "b")]


@pytest.fixture
def house():
    house = InMemoryBroker(fsync=True)
    house.register(2, Endpoint(PLAIN.listener, "second", 9292, PLAIN.protocol), rack="b")
    house.create("t", replicas=[2])
    return house


def producing(house: InMemoryBroker, name: str, version: int = 12, acks: int = 1) -> produce.ProduceRequest:
    topic = house.state.topics[name].id.bytes if version >= 13 else name
    return produce_request(topic, bytearray(batch(b"v").view), acks=acks, timeout_ms=1000)


def addresses(response) -> list[tuple]:
    return [(each.node_id, each.host, each.port, each.rack) for each in response.node_endpoints]


def fence(house: InMemoryBroker, broker: int) -> None:
    house.do(FenceBroker(broker, house.state.brokers[broker].epoch))


@pytest.mark.parametrize("version", [10, 13])
async def test_produce_names_the_leader_and_its_address(house, version):
    response = await house.ask(handle_produce, producing(house, "t", version), version=version)

    [partition_response] = response.responses[0].partition_responses
    assert (MOVED, 2, SECOND) == (
        partition_response.error_code,
        partition_response.current_leader.leader_id,
        addresses(response),
    )
    assert 0 == len(house.partitions)


def test_produce_of_a_version_without_the_field_is_answered_with_the_error_alone(house):
    wire = Stand(house).wire()
    wire.arrive(*pieces(producing(house, "t"), 9))

    response = decode_response(produce.ProduceResponse, 9, memoryview(wire.responses()[0]))[1]
    assert MOVED == response.responses[0].partition_responses[0].error_code


async def test_fetch_names_the_leader_and_its_address_without_waiting(house):
    asked = [fetch.FetchPartition(partition=index, partition_max_bytes=100) for index in (0, 1)]
    topic = fetch.FetchTopic(topic_id=house.state.topics["t"].id.bytes, partitions=asked)
    request = fetch.FetchRequest(max_wait_ms=500, min_bytes=1, topics=[topic])

    response = await house.ask(handle_fetch, request, version=16)

    there, nowhere = response.responses[0].partitions
    assert (MOVED, 2, SECOND) == (there.error_code, there.current_leader.leader_id, addresses(response))
    assert (ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, None) == (nowhere.error_code, nowhere.current_leader)


async def test_list_offsets_is_refused_as_not_led_here(house):
    asked = list_offsets.ListOffsetsPartition(partition_index=0, timestamp=-1)
    request = list_offsets.ListOffsetsRequest(
        topics=[list_offsets.ListOffsetsTopic(name="t", partitions=[asked])]
    )
    assert (
        MOVED == (await house.ask(handle_list_offsets, request, version=7)).topics[0].partitions[0].error_code
    )


async def test_offset_for_leader_epoch_is_refused_as_not_led_here(house):
    topic = list_offsets.OffsetForLeaderTopic(topic="t", partitions=[list_offsets.OffsetForLeaderPartition()])
    request = list_offsets.OffsetForLeaderEpochRequest(topics=[topic])
    response = await house.ask(handle_offset_for_leader_epoch, request, version=4)
    assert MOVED == response.topics[0].partitions[0].error_code


async def test_delete_records_is_refused_as_not_led_here(house):
    topic = topics.DeleteRecordsTopic(name="t", partitions=[topics.DeleteRecordsPartition(offset=-1)])
    response = await house.ask(handle_delete_records, topics.DeleteRecordsRequest(topics=[topic]), version=2)
    assert MOVED == response.topics[0].partitions[0].error_code


async def test_a_replica_that_another_broker_leads_takes_no_records(house):
    house.create("shared", replicas=[2, NODE])

    response = await house.ask(handle_produce, producing(house, "shared"), version=12)

    assert MOVED == response.responses[0].partition_responses[0].error_code
    assert 0 == house.partitions.get("shared", 0).log.end


async def test_a_fenced_broker_takes_no_records_and_names_no_leader_until_it_is_unfenced(house):
    house.create("own")
    house.produce("own", b"a")
    fence(house, NODE)

    response = await house.ask(handle_produce, producing(house, "own"), version=12)
    [partition_response] = response.responses[0].partition_responses
    assert (MOVED, None, []) == (
        partition_response.error_code,
        partition_response.current_leader,
        addresses(response),
    )

    house.do(UnfenceBroker(NODE, house.state.brokers[NODE].epoch))
    response = await house.ask(handle_produce, producing(house, "own"), version=12)
    assert 1 == response.responses[0].partition_responses[0].base_offset


def test_waiting_and_later_requests_name_the_new_leader(house):
    house.create("shared", replicas=[NODE, 2])
    wire = Stand(house).wire()
    request = pieces(producing(house, "shared", acks=-1), 12)
    wire.arrive(*request, *request)
    assert 2 == passed(wire.connection)

    fence(house, NODE)
    wire.arrive(*request)

    responses = [
        decode_response(produce.ProduceResponse, 12, memoryview(each))[1] for each in wire.responses()
    ]
    assert [(MOVED, SECOND)] * 3 == [
        (each.responses[0].partition_responses[0].error_code, addresses(each)) for each in responses
    ]
