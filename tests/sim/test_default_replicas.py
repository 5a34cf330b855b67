"""The replication factor of topics that are created without one."""

import pytest

from kbroker.cluster import commands as c
from kbroker.config.options import ResourceType
from kbroker.protocol.messages.cluster import UnregisterBrokerRequest
from kbroker.protocol.messages.configs import DescribeConfigsRequest, DescribeConfigsResource
from kbroker.protocol.messages.metadata import MetadataRequest, MetadataRequestTopic
from tests.sim.broker import PORT
from tests.sim.cluster import SimCluster

pytestmark = pytest.mark.quick

OPTION = "default.replication.factor"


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


def test_a_cordoned_broker_does_not_count():
    with SimCluster(3) as sim:
        sim[2].options["cordoned.log.dirs"] = "*"
        sim.start()

        assert 1 == factor_of_new(sim)


def test_a_broker_that_is_being_removed_does_not_count(sim):
    sim.propose(sim[0], c.SetLeaving((2,), True))

    assert 1 == factor_of_new(sim)


def test_topics_get_three_replicas_once_the_third_broker_has_joined():
    with SimCluster(1, voters=0, options={"kbroker.cluster.open": "true"}) as sim:
        sim.start()
        factors = []
        for topic in ("two", "three"):
            sim.start(sim.add_broker({"kbroker.cluster.seed": f"{sim[0].ip}:{PORT}"}))
            factors.append(factor_of_new(sim, topic))

        assert [1, 3] == factors
