"""The replication factor of topics that are created without one."""

from uuid import UUID

import pytest

from kbroker.cluster import commands as c
from kbroker.cluster.features import GROWING_FACTORS
from kbroker.config.options import ResourceType
from kbroker.errors import ErrorCode, KafkaError
from kbroker.protocol.messages.cluster import UnregisterBrokerRequest
from kbroker.protocol.messages.configs import DescribeConfigsRequest, DescribeConfigsResource
from kbroker.protocol.messages.metadata import MetadataRequest, MetadataRequestTopic
from kbroker.protocol.messages.topics import CreatableReplicaAssignment, CreatableTopic, CreateTopicsRequest
from tests.sim.broker import PORT
from tests.sim.cluster import SimCluster

pytestmark = pytest.mark.quick

OPTION = "default.replication.factor"


def create(sim, name, factor=-1, **fields):
    """Ask for a topic with one partition, and return the error code."""
    topic = CreatableTopic(name=name, num_partitions=-1, replication_factor=factor, **fields)
    return sim.wait(sim.client.ask(sim[0], CreateTopicsRequest(topics=[topic]))).topics[0].error_code


def in_sync(sim, topic):
    return len(sim[0].state.topics[topic].partitions[0].isr)


def factor_of_new(sim, topic="t"):
    """Create a topic, and return its replication factor after comparing it with what DescribeConfigs reports."""
    factor = sim.wait(sim.client.create_topic(topic, 1, -1, at=sim[0])).replication_factor
    asked = DescribeConfigsResource(
        resource_type=ResourceType.BROKER, resource_name="0", configuration_keys=[OPTION]
    )
    request = DescribeConfigsRequest(resources=[asked], include_synonyms=True)
    [row] = sim.wait(sim.client.ask(sim[0], request)).results[0].configs
    assert [str(factor)] * 2 == [row.value, row.synonyms[0].value]
    return factor


@pytest.mark.parametrize(
    "brokers, options, factor",
    [
        (1, {}, 1),
        (2, {}, 1),
        (3, {}, 3),
        (5, {}, 3),
        (3, {OPTION: "1"}, 1),
        (3, {OPTION: "2"}, 2),
        (2, {"kbroker.default.replication.factor.max": "3"}, 2),
    ],
)
def test_a_topic_gets_three_replicas_from_three_brokers_on_unless_an_option_is_set(brokers, options, factor):
    with SimCluster(brokers, options=options) as sim:
        sim.start()

        assert factor == factor_of_new(sim)


@pytest.mark.parametrize("seed", range(4))
def test_the_first_broker_that_serves_in_a_new_cluster_creates_three_replicas(seed):
    with SimCluster(3, seed=seed) as sim:
        for broker in sim.brokers:
            broker.start()
        sim.until(lambda: any(each.serving for each in sim.brokers))
        first = next(each for each in sim.brokers if each.serving)

        assert 3 == sim.wait(sim.client.create_topic("t", 1, -1, at=first)).replication_factor


def test_a_topic_gets_no_single_replica_while_a_voter_has_not_registered():
    def elected():
        return [each for each in sim.brokers if each.opened and each.node.cluster.leader == each.id]

    with SimCluster(3) as sim:
        for broker in sim.brokers:
            broker.start()
        sim.until(elected)
        [first] = elected()
        late = sim.others(first)[-1]
        late.kill()
        sim.until(lambda: first.serving)

        with pytest.raises(KafkaError) as refused:
            sim.wait(sim.client.create_topic("t", 1, -1, at=first))

        assert late.id not in first.state.brokers
        assert ErrorCode.INVALID_REPLICATION_FACTOR is refused.value.code
        sim.start(late)
        assert 3 == factor_of_new(sim)


def test_an_automatically_created_topic_gets_three_replicas(sim):
    request = MetadataRequest(topics=[MetadataRequestTopic(name="t")], allow_auto_topic_creation=True)

    [topic] = sim.wait(sim.client.ask(sim[0], request)).topics

    assert [0, 1, 2] == sorted(topic.partitions[0].replica_nodes)


def test_a_stopped_broker_counts_until_it_is_unregistered(sim):
    sim.stop(sim[2])
    sim.until(lambda: 2 not in sim[0].state.unfenced)
    assert 3 == factor_of_new(sim)
    sim.wait(sim.client.produce("t", 0, b"accepted"))
    sim.wait(sim.client.delete_topic("t"))

    sim.wait(sim.client.call(UnregisterBrokerRequest(broker_id=2), lambda response: response, sim[0]))

    assert 1 == factor_of_new(sim, "later")


@pytest.mark.parametrize("options", [{}, {OPTION: "3"}, {"kbroker.default.replication.factor.max": "3"}])
def test_a_cordoned_broker_gets_the_third_replica_unless_the_client_specifies_the_factor(options):
    with SimCluster(3, options=options) as sim:
        sim[2].options["cordoned.log.dirs"] = "*"
        sim.start()

        assert 3 == factor_of_new(sim)
        assert 0 == create(sim, "of-a-tool", 3, follows_cluster=True)
        assert ErrorCode.INVALID_REPLICATION_FACTOR == create(sim, "specified", 3)


def test_no_topic_is_created_while_all_brokers_are_cordoned():
    with SimCluster(1, options={"cordoned.log.dirs": "*"}) as sim:
        sim.start()

        assert ErrorCode.INVALID_REPLICATION_FACTOR == create(sim, "t")


def test_a_broker_that_is_being_removed_counts_only_once_the_removal_is_cancelled(sim):
    sim.propose(sim[0], c.SetLeaving((2,), True))

    assert 1 == factor_of_new(sim)
    sim.propose(sim[0], c.SetLeaving((2,), False))
    sim.until(lambda: in_sync(sim, "t") == 3)


def test_topics_get_three_replicas_once_the_third_broker_has_joined():
    with SimCluster(1, voters=0, options={"kbroker.cluster.open": "true"}) as sim:
        sim.start()
        factors = []
        for topic in ("two", "three"):
            sim.start(sim.add_broker({"kbroker.cluster.seed": f"{sim[0].ip}:{PORT}"}))
            factors.append(factor_of_new(sim, topic))

        assert [1, 3] == factors


def test_topics_of_a_single_broker_grow_during_writes_unless_their_factor_was_specified():
    async def write():
        while not is_grown:
            acknowledged.append(await sim.client.produce("default", 0, b"record"))

    with SimCluster(1, voters=0, options={"kbroker.cluster.open": "true"}) as sim:
        sim.start()
        create(sim, "default")
        create(sim, "of-a-tool", 1, follows_cluster=True)
        create(sim, "specified", 1)
        create(sim, "assigned", assignments=[CreatableReplicaAssignment(partition_index=0, broker_ids=[0])])
        sim.wait(sim.client.ask(sim[0], MetadataRequest(topics=[MetadataRequestTopic(name="automatic")])))
        sim.stop(sim[0])
        sim.start(sim[0])
        acknowledged, is_grown = [], False
        sim.wait(sim.client.produce("default", 0, b"first"))
        epoch = sim[0].state.topics["default"].partitions[0].leader_epoch
        writing = sim.spawn(write())

        for _ in range(2):
            sim.start(sim.add_broker({"kbroker.cluster.seed": f"{sim[0].ip}:{PORT}"}))
        sim.until(lambda: in_sync(sim, "default") == 3)
        is_grown = True
        sim.wait(writing)
        sim.run(2)

        expected = {"default": 3, "of-a-tool": 3, "specified": 1, "assigned": 1, "automatic": 3}
        assert expected == {name: in_sync(sim, name) for name in expected}
        assert list(range(1, len(acknowledged) + 1)) == acknowledged
        assert epoch == sim[0].state.topics["default"].partitions[0].leader_epoch


def test_a_tool_s_topic_with_too_few_replicas_grows_in_a_quiet_cluster(sim):
    sim.run(2)

    create(sim, "t", 1, follows_cluster=True)

    sim.until(lambda: in_sync(sim, "t") == 3)


@pytest.mark.parametrize(
    "options, follows",
    [({OPTION: "1"}, False), ({OPTION: "1", "kbroker.default.replication.factor.max": "3"}, True)],
)
def test_a_default_that_the_operator_has_fixed_counts_as_specified(options, follows):
    with SimCluster(1, options=options) as sim:
        sim.start()

        create(sim, "t")

        assert follows == sim[0].state.topics["t"].follows_cluster


def test_no_topic_is_marked_while_a_broker_has_an_older_version(sim):
    older = c.RegisterBroker(7, UUID(int=7), UUID(int=7), [], feature_level=GROWING_FACTORS - 1, fenced=True)
    sim.propose(sim[0], older)

    create(sim, "t")

    assert not sim[0].state.topics["t"].follows_cluster
