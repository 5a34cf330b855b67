"""Leaders and coordinators that a test moves in a `Cluster`, and `kafka_topic` there."""

import pytest

from kbroker.testing import Cluster
from tests.support import raw_groups
from tests.support.orders import values, write
from tests.support.raw_client import RawClient, address_of

pytestmark = pytest.mark.slow

NOT_LEADER = 6


@pytest.fixture(scope="module")
def cluster():
    with Cluster(3, offsets_topic_num_partitions=5) as started:
        yield started


def client_of(cluster, node_id):
    return RawClient(address_of(cluster[node_id].bootstrap_servers))


@pytest.mark.parametrize("replicas", [3, 1])
def test_a_leader_moves_with_its_records_and_the_old_one_refuses(cluster, replicas):
    topic = cluster.create_topic(f"orders-{replicas}", 2, replication_factor=replicas)
    old, other = cluster.leader_of(topic, 1), cluster.leader_of(topic, 0)
    with client_of(cluster, old) as client:
        assert 0 == write(client, b"before", topic=topic, partition=1)

        new = cluster.move_leader(topic, 1)

        assert NOT_LEADER == write(client, b"refused", topic=topic, partition=1)
    assert old != new == cluster.leader_of(topic, 1)
    assert ([b"before"], other) == (values(cluster, topic), cluster.leader_of(topic, 0))
    assert old == cluster.move_leader(topic, 1, to=old) == cluster.leader_of(topic, 1)


def test_a_coordinator_moves_with_the_offsets_of_its_group(cluster):
    topic = cluster.create_topic("read")
    old = cluster.coordinator_of("billing")
    with client_of(cluster, old) as client:
        assert 0 == raw_groups.commit(client, "billing", {(topic, 0): 5})

    new = cluster.move_coordinator("billing")

    assert old != new == cluster.coordinator_of("billing")
    with client_of(cluster, new) as client:
        assert {(topic, 0): 5} == raw_groups.committed(client, "billing")


def test_the_cluster_has_the_topic_and_a_move_needs_a_broker_that_serves(kafka_cluster, kafka_topic):
    assert [] == kafka_cluster.records(kafka_topic) == kafka_cluster.topics()
    assert kafka_cluster.leader_of(kafka_topic) in range(3)
    assert [kafka_topic] == kafka_cluster.topics()
    kafka_cluster.delete_topic(kafka_topic)
    kafka_cluster.create_topic(kafka_topic, partitions=2)
    down = (kafka_cluster.leader_of(kafka_topic, 1) + 1) % 3
    kafka_cluster.stop(down)

    with pytest.raises(ValueError, match="does not serve"):
        kafka_cluster.move_leader(kafka_topic, 1, to=down)
    with pytest.raises(IndexError, match="no broker 7"):
        kafka_cluster.move_leader(kafka_topic, to=7)
    with pytest.raises(KeyError, match="no partition 2"):
        kafka_cluster.move_leader(kafka_topic, 2)
    assert (down + 1) % 3 == kafka_cluster.move_leader(kafka_topic, 1)
