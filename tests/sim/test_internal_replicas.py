"""A cluster whose options ask for two replicas of the internal topics."""

import pytest

from kbroker.cluster.names import GROUPS_TOPIC, TRANSACTIONS_TOPIC
from kbroker.errors import KafkaError
from kbroker.protocol.messages.cluster import UnregisterBrokerRequest
from kbroker.protocol.messages.own import AlterMovesRequest
from tests.sim.cluster import SimCluster
from tests.sim.replicated import create
from tests.sim.transactional import SimProducer

NAMES = "abcdef"  # of groups and transactional ids, in all three partitions


@pytest.fixture
def sim():
    with SimCluster(3) as sim:
        for broker in sim.brokers:
            for topic in ("offsets.topic", "transaction.state.log"):
                broker.options |= {f"{topic}.replication.factor": "2", f"{topic}.num.partitions": "3"}
        sim.start()
        create(sim, replicas=[0, 1])
        use_coordinators(sim, 1)
        yield sim


def use_coordinators(sim, offset):
    for name in NAMES:
        sim.wait(sim.client.commit(name, "t", 0, offset))
        sim.wait(SimProducer(sim.client, name).init())


def committed(sim):
    return {sim.wait(sim.client.committed(name, "t", 0)) for name in NAMES}


def holders(sim):
    topics = (sim.newest.state.topics[name] for name in (GROUPS_TOPIC, TRANSACTIONS_TOPIC))
    return {tuple(sorted(each.replicas)) for topic in topics for each in topic.partitions}


def test_groups_and_transactions_survive_the_loss_of_a_broker(sim):
    sim[2].kill()

    use_coordinators(sim, 2)

    assert ({(0, 1, 2)}, {2}) == (holders(sim), committed(sim))


def test_the_cluster_shrinks_to_two_brokers_and_grows_again(sim):
    sim.wait(sim.client.ask_controller(AlterMovesRequest(remove=[2])))
    sim.until(lambda: holders(sim) == {(0, 1)})
    sim.run(5)
    assert ({(0, 1)}, {1}) == (holders(sim), committed(sim))

    sim.wait(sim.client.ask_controller(AlterMovesRequest(remove=[2], cancel=True)))

    sim.until(lambda: holders(sim) == {(0, 1, 2)})


@pytest.mark.parametrize("advice", ["second reassignment", "start the broker again"])
def test_removing_an_unregistered_broker_with_replicas_explains_how_to_finish_shrinking(sim, advice):
    sim.stop(sim[2])
    sim.until(lambda: 2 not in sim[0].state.unfenced)
    sim.wait(sim.client.ask_controller(UnregisterBrokerRequest(broker_id=2)))

    with pytest.raises(KafkaError, match=f"replicas of {GROUPS_TOPIC},{TRANSACTIONS_TOPIC}.*{advice}"):
        sim.wait(sim.client.ask_controller(AlterMovesRequest(remove=[2])))

    if advice == "second reassignment":
        for topic in GROUPS_TOPIC, TRANSACTIONS_TOPIC:
            for partition in range(3):
                sim.wait(sim.client.reassign(topic, partition, [0, 1]))
    else:
        sim.start()
        sim.wait(sim.client.ask_controller(AlterMovesRequest(remove=[2])))
    sim.until(lambda: holders(sim) == {(0, 1)})
    sim.run(5)
    assert ({(0, 1)}, {1}) == (holders(sim), committed(sim))
