"""Metadata and DescribeCluster, against what Kafka 4.3 answers."""

import sys

import pytest

from kbroker.cluster.commands import EpochFloor, FenceBroker, RaiseEpochs
from kbroker.errors import ErrorCode, KafkaError
from kbroker.model import Endpoint
from kbroker.protocol.codec import decode, encode_body
from kbroker.protocol.messages.cluster import DescribeClusterRequest
from kbroker.protocol.messages.metadata import MetadataRequest, MetadataRequestTopic, MetadataResponse
from kbroker.server.handlers.metadata import (
    handle_describe_cluster,
    handle_metadata,
)
from tests.support.in_memory_broker import CLUSTER_ID, NODE, PLAIN, TLS, InMemoryBroker

UNKNOWN_ID = bytes(range(16))
NOT_ASKED = -(2**31)


@pytest.fixture
def house():
    return InMemoryBroker()


@pytest.fixture
def fixed():
    """A broker that creates nothing by itself."""
    return InMemoryBroker({"auto.create.topics.enable": "false"})


def named(*names):
    return [MetadataRequestTopic(name=name) for name in names]


def by_id(*ids):
    return [MetadataRequestTopic(name=None, topic_id=topic_id) for topic_id in ids]


async def metadata(house, topics, *, version=13, listener="PLAINTEXT", **fields):
    request = MetadataRequest(topics=topics, **fields)
    return await house.ask(handle_metadata, request, version=version, listener=listener)


def names_of(response):
    return [topic.name for topic in response.topics]


def codes_of(response):
    return {topic.name: topic.error_code for topic in response.topics}


# Which topics


@pytest.mark.parametrize("version", range(14))
async def test_all_topics_are_asked_for_by_null_and_in_v0_by_none(house, version):
    house.create("a")
    house.create("b", partitions=2)

    everything = await metadata(house, [] if version == 0 else None, version=version)

    assert ["a", "b"] == names_of(everything)
    assert [1, 2] == [len(topic.partitions) for topic in everything.topics]


async def test_no_topics_are_asked_for_by_an_empty_list(house):
    house.create("a")

    assert [] == names_of(await metadata(house, [], version=1))


async def test_topics_come_in_the_order_asked_for_each_once(fixed):
    fixed.create("a")
    fixed.create("b")

    assert ["b", "x", "a"] == names_of(await metadata(fixed, named("b", "x", "a", "b")))


async def test_a_topic_lists_leader_and_replicas_of_each_partition(house):
    topic = house.create("t", partitions=2)

    [response] = (await metadata(house, named("t"))).topics

    assert (ErrorCode.NONE, "t", topic.id.bytes, False) == (
        response.error_code,
        response.name,
        response.topic_id,
        response.is_internal,
    )
    assert [(0, 0, 1, 0, [1], [1], []), (0, 1, 1, 0, [1], [1], [])] == [
        (
            each.error_code,
            each.partition_index,
            each.leader_id,
            each.leader_epoch,
            each.replica_nodes,
            each.isr_nodes,
            each.offline_replicas,
        )
        for each in response.partitions
    ]


async def test_ids_are_looked_up_and_names_beside_them_ignored(house):
    topic = house.create("a")
    house.create("b")

    response = await metadata(house, by_id(topic.id.bytes) + named("b"), version=12)

    assert ["a"] == names_of(response)


async def test_an_unknown_id_is_answered_without_a_name(house):
    [response] = (await metadata(house, by_id(UNKNOWN_ID))).topics

    assert (ErrorCode.UNKNOWN_TOPIC_ID, None, UNKNOWN_ID) == (
        response.error_code,
        response.name,
        response.topic_id,
    )


@pytest.mark.parametrize("version", [10, 11])
async def test_ids_before_v12_refuse_the_whole_request(house, version):
    topic = house.create("a")

    response = await metadata(house, by_id(topic.id.bytes), version=version)

    assert ([], None, -1) == (response.brokers, response.cluster_id, response.controller_id)
    assert {"": ErrorCode.INVALID_REQUEST} == codes_of(response)


async def test_neither_a_name_nor_an_id_refuses_the_whole_request(house):
    response = await metadata(house, [MetadataRequestTopic(name=None)])

    assert ErrorCode.INVALID_REQUEST == response.error_code
    assert {None: ErrorCode.INVALID_REQUEST} == codes_of(response)


async def test_internal_topics_are_marked(house):
    house.create("__consumer_offsets")

    assert [True] == [topic.is_internal for topic in (await metadata(house, None)).topics]


async def test_authorized_operations_are_answered_when_asked_for(house):
    """Without an authorizer: all that a topic and a cluster know, as Kafka's bits."""
    house.create("t")
    asked = await metadata(
        house,
        named("t"),
        version=8,
        include_topic_authorized_operations=True,
        include_cluster_authorized_operations=True,
    )
    plain = await metadata(house, named("t"), version=8)

    assert (8096, [3576]) == (
        asked.cluster_authorized_operations,
        [topic.topic_authorized_operations for topic in asked.topics],
    )
    assert (NOT_ASKED, [NOT_ASKED]) == (
        plain.cluster_authorized_operations,
        [topic.topic_authorized_operations for topic in plain.topics],
    )


# Brokers


async def test_brokers_are_told_with_the_address_of_the_listener(house):
    house.register(2, Endpoint("SSL", "broker-2.example", 9093, "SSL"), rack="b")

    plain = await metadata(house, [])
    tls = await metadata(house, [], listener="SSL")

    assert [(1, PLAIN.host, PLAIN.port, None)] == addresses(plain)
    assert [(1, TLS.host, TLS.port, None), (2, "broker-2.example", 9093, "b")] == addresses(tls)
    assert (CLUSTER_ID, NODE, ErrorCode.NONE) == (plain.cluster_id, plain.controller_id, plain.error_code)


def addresses(response):
    return [(each.node_id, each.host, each.port, each.rack) for each in response.brokers]


@pytest.mark.parametrize(
    "version, error",
    [
        (0, ErrorCode.LEADER_NOT_AVAILABLE),
        (5, ErrorCode.LEADER_NOT_AVAILABLE),
        (6, ErrorCode.LISTENER_NOT_FOUND),
        (13, ErrorCode.LISTENER_NOT_FOUND),
    ],
)
async def test_a_partition_whose_leader_lacks_this_listener_is_listed_without_a_leader(house, version, error):
    """The partition stays in the list, with an error and no leader: franz-go loops on missing ones."""
    house.register(2, Endpoint("SSL", "broker-2.example", 9093, "SSL"))
    house.create("t", replicas=(2, 1))

    [partition] = (await metadata(house, named("t"), version=version)).topics[0].partitions

    assert (error, -1, 0) == (partition.error_code, partition.leader_id, partition.leader_epoch)
    assert ([2, 1] if version else [1]) == partition.replica_nodes
    assert [2] == partition.offline_replicas


async def test_a_replica_out_of_reach_is_an_error_in_v0_alone(house):
    house.register(2, Endpoint("SSL", "broker-2.example", 9093, "SSL"))
    house.create("t", replicas=(1, 2))

    old, new = [
        (await metadata(house, named("t"), version=version)).topics[0].partitions[0] for version in (0, 1)
    ]

    assert (ErrorCode.REPLICA_NOT_AVAILABLE, [1], [1]) == (old.error_code, old.replica_nodes, old.isr_nodes)
    assert (ErrorCode.NONE, [1, 2], [1, 2], 1) == (
        new.error_code,
        new.replica_nodes,
        new.isr_nodes,
        new.leader_id,
    )


# What is kept


async def test_an_answer_is_built_once_and_again_when_something_moved(house):
    topic = house.create("t", partitions=3)

    async def partitions():
        return (await metadata(house, named("t"))).topics[0].partitions

    first = await partitions()
    assert first is await partitions()

    house.do(RaiseEpochs([EpochFloor(topic.id, 1, 7)]))
    second = await partitions()
    assert [0, 7, 0] == [each.leader_epoch for each in second]

    house.register(2, PLAIN)
    third = await partitions()
    assert third is not second


async def test_the_encoded_response_follows_an_election_in_every_version(house):
    house.register(2, PLAIN)
    house.create("t", partitions=2)
    house.create("u", partitions=2, replicas=(2, 1))

    async def leaders():
        found = set()
        for version in range(1, 14):
            sent = encode_body(await metadata(house, None, version=version), version)
            topics = decode(MetadataResponse, version, sent).topics
            found.add(tuple(each.leader_id for topic in topics for each in topic.partitions))
        return found

    assert {(1, 1, 2, 2)} == await leaders()

    house.do(FenceBroker(2, house.state.brokers[2].epoch))

    assert {(1, 1, 1, 1)} == await leaders()


async def test_encoded_partitions_are_kept_until_their_topic_changes(house):
    topic = house.create("t", partitions=3)
    encode_body(await metadata(house, None), 13)
    kept = (await metadata(house, None)).topics[0].partitions
    assert 1 == len(kept.encodings)

    house.do(RaiseEpochs([EpochFloor(topic.id, 1, 7)]))
    sent = encode_body(await metadata(house, None), 13)

    assert [0, 7, 0] == [
        each.leader_epoch for each in decode(MetadataResponse, 13, sent).topics[0].partitions
    ]
    assert 2 == sys.getrefcount(kept), "only this test refers to the old encoding"


async def test_a_topic_made_again_is_not_answered_from_memory(house):
    house.create("t", partitions=3)
    await metadata(house, named("t"))
    house.delete_topic("t")
    again = house.create("t", partitions=2)

    [response] = (await metadata(house, named("t"))).topics

    assert (again.id.bytes, 2) == (response.topic_id, len(response.partitions))


async def test_answers_of_deleted_topics_are_forgotten(house):
    for number in range(20):
        house.create(f"t{number}")
        await metadata(house, named(f"t{number}"))
        house.delete_topic(f"t{number}")

    assert 1 >= len(house.services.metadata_cache)


async def test_asking_for_one_topic_looks_at_that_topic_alone(house):
    for number in range(50):
        house.create(f"t{number}")

    await metadata(house, named("t7"))

    assert 1 == len(house.services.metadata_cache)


# Missing topics


@pytest.mark.parametrize("version", [0, 1, 3, 4, 13])
async def test_a_missing_topic_is_created_and_answered_at_once(version):
    house = InMemoryBroker({"num.partitions": "3"})

    response = await metadata(house, named("new"), version=version)

    assert {"new": ErrorCode.NONE} == codes_of(response)
    assert 3 == len(response.topics[0].partitions)
    assert ["new"] == list(house.state.topics)


async def test_many_missing_topics_are_created_by_one_command(house):
    house.create("there")

    response = await metadata(house, named("a", "there", "b", "a"))

    assert {"a": 0, "there": 0, "b": 0} == codes_of(response)
    assert 1 == len(house.proposed)


async def test_a_client_can_refuse_that_a_topic_is_created(house):
    response = await metadata(house, named("new"), allow_auto_topic_creation=False)

    assert {"new": ErrorCode.UNKNOWN_TOPIC_OR_PARTITION} == codes_of(response)
    assert [] == house.proposed


async def test_a_broker_can_refuse_that_topics_are_created(fixed):
    response = await metadata(fixed, named("new"), version=1)

    assert {"new": ErrorCode.UNKNOWN_TOPIC_OR_PARTITION} == codes_of(response)
    assert [] == fixed.proposed


@pytest.mark.parametrize("name", ["", ".", "..", "a b", "a/b", "x" * 250, "é"])
async def test_a_bad_name_is_no_topic_and_creates_none(house, name):
    response = await metadata(house, named(name, "good"))

    assert {name: ErrorCode.INVALID_TOPIC_EXCEPTION, "good": ErrorCode.NONE} == codes_of(response)


@pytest.mark.parametrize(
    "name, internal",
    [("__share_group_state", True), ("__transaction_state", True), ("__cluster_metadata", False)],
)
async def test_topics_of_the_broker_itself_are_not_created_by_asking(house, name, internal):
    [topic] = (await metadata(house, named(name))).topics

    assert (ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, internal) == (topic.error_code, topic.is_internal)


async def test_the_topic_of_the_groups_is_created_with_configs_of_its_own(house):
    [topic] = (await metadata(house, named("__consumer_offsets"))).topics

    assert (ErrorCode.NONE, True, 50) == (topic.error_code, topic.is_internal, len(topic.partitions))
    assert "compact" == house.state.topic_config("__consumer_offsets")["cleanup.policy"]


async def test_a_name_that_collides_is_refused_for_good(house):
    house.create("a.b")

    response = await metadata(house, named("a_b"))

    assert {"a_b": ErrorCode.INVALID_TOPIC_EXCEPTION} == codes_of(response)


async def test_a_replication_factor_that_cannot_be_had_is_named():
    house = InMemoryBroker({"default.replication.factor": "3"})

    assert {"t": ErrorCode.INVALID_REPLICATION_FACTOR} == codes_of(await metadata(house, named("t")))


async def test_a_topic_that_somebody_else_creates_meanwhile_is_answered(house):
    async def overtaken(command):
        house.create("t", partitions=5)
        return house.do(command)

    house.services = house.services_with(propose=overtaken)

    response = await metadata(house, named("t"))

    assert [(ErrorCode.NONE, 5)] == [(topic.error_code, len(topic.partitions)) for topic in response.topics]


async def test_a_creation_that_is_not_decided_tells_the_client_to_retry(house):
    async def late(command):
        raise KafkaError(ErrorCode.REQUEST_TIMED_OUT)

    house.services = house.services_with(propose=late)

    assert {"t": ErrorCode.LEADER_NOT_AVAILABLE} == codes_of(await metadata(house, named("t")))


async def test_an_unknown_name_is_answered_with_its_operations(fixed):
    response = await metadata(fixed, named("no"), include_topic_authorized_operations=True)

    assert [3576] == [topic.topic_authorized_operations for topic in response.topics]


# DescribeCluster


async def describe_cluster(house, *, version=2, listener="PLAINTEXT", **fields):
    request = DescribeClusterRequest(**fields)
    return await house.ask(handle_describe_cluster, request, version=version, listener=listener)


@pytest.mark.parametrize("version", range(3))
async def test_the_cluster_is_described(house, version):
    response = await describe_cluster(house, version=version, include_cluster_authorized_operations=True)

    assert (ErrorCode.NONE, None, CLUSTER_ID, NODE, 8096) == (
        response.error_code,
        response.error_message,
        response.cluster_id,
        response.controller_id,
        response.cluster_authorized_operations,
    )
    assert [(1, PLAIN.host, PLAIN.port, None)] == [
        (each.broker_id, each.host, each.port, each.rack) for each in response.brokers
    ]


async def test_the_cluster_is_described_by_the_listener_asked(house):
    [broker] = (await describe_cluster(house, listener="SSL")).brokers

    assert (TLS.host, TLS.port) == (broker.host, broker.port)


@pytest.mark.parametrize(
    "endpoint_type, error",
    [
        (2, ErrorCode.MISMATCHED_ENDPOINT_TYPE),
        (0, ErrorCode.UNSUPPORTED_ENDPOINT_TYPE),
        (3, ErrorCode.UNSUPPORTED_ENDPOINT_TYPE),
    ],
)
async def test_there_are_endpoints_of_brokers_only(house, endpoint_type, error):
    response = await describe_cluster(house, endpoint_type=endpoint_type)

    assert (error, 1, "", -1, []) == (
        response.error_code,
        response.endpoint_type,
        response.cluster_id,
        response.controller_id,
        response.brokers,
    )
    assert response.error_message
