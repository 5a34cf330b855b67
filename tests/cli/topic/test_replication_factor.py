"""`kbroker topic alter --replication-factor`: its plan, and the verb on three brokers."""

from collections import Counter

import pytest

from kbroker.client.admin.replicas import plan
from kbroker.cluster.names import GROUPS_TOPIC
from kbroker.protocol.messages.metadata import MetadataResponsePartition, MetadataResponseTopic
from kbroker.testing import Broker, Cluster


def topic_of(count, replicas, in_sync):
    partitions = [
        MetadataResponsePartition(
            partition_index=index, leader_id=in_sync[0], replica_nodes=replicas, isr_nodes=in_sync
        )
        for index in range(count)
    ]
    return [MetadataResponseTopic(name="t", partitions=partitions)]


def test_new_replicas_go_to_other_racks_and_are_spread_with_their_leaders():
    targets = plan(topic_of(6, [0], [0]), {0: "a", 1: "a", 2: "b", 3: "b"}, 2, {}).values()

    assert {0: 6, 2: 3, 3: 3} == Counter(broker for each in targets for broker in each)
    assert {0, 2, 3} == {each[0] for each in targets}


def test_replicas_that_are_not_in_sync_go_first_and_a_move_under_way_is_left_alone():
    assert {("t", 0): [1, 2]} == plan(
        topic_of(2, [0, 1, 2], [1, 2]), dict.fromkeys(range(3)), 2, {("t", 1): [0, 1]}
    )


@pytest.mark.slow
def test_topics_gain_and_lose_replicas_with_their_records(cli, monkeypatch):
    with Cluster(3) as cluster:
        monkeypatch.setenv("KBROKER_BOOTSTRAP", cluster.bootstrap_servers)
        for name in "a", "b":
            cluster.create_topic(name, 3, replication_factor=1)
        cli("produce", "a", stdin=b"kept\n")

        assert "the cluster has 3" in cli("topic", "alter", "a", "-r", 4, code=1).err
        assert 0 == cli("topic", "alter", "*", "-r", 3, "--output", "json").json["moving"]
        # other brokers may learn of a change a moment later
        monkeypatch.setenv("KBROKER_BOOTSTRAP", cluster[cluster.controller()].bootstrap_servers)
        cli("topic", "alter", "b", "--config", "min.insync.replicas=2")
        assert "min.insync.replicas=1" in cli("topic", "alter", "b", "-r", 1, code=1).err
        cli("topic", "alter", "a", "-r", 1)

        monkeypatch.setenv("KBROKER_BOOTSTRAP", cluster[cluster.controller()].bootstrap_servers)
        assert [["a", "3", "1"], ["b", "3", "3"]] == cli("topic", "list").rows
        assert "kept\n" == cli("consume", "a", "--stop-at-end").out


@pytest.mark.slow
def test_the_factor_that_a_topic_already_has_can_be_specified(cli, monkeypatch):
    with Broker() as broker:
        monkeypatch.setenv("KBROKER_BOOTSTRAP", broker.bootstrap_servers)
        assert 1 == cli("topic", "create", "a", "--output", "json").json["replication_factor"]
        cli("topic", "create", "b")

        cli("topic", "alter", "a", "-r", 1)

        topics = broker.call(lambda node: dict(node.cluster.state.topics))
        assert [False, True] == [topics[name].follows_cluster for name in "ab"]


@pytest.mark.slow
def test_a_factor_that_the_controller_would_undo_is_refused_for_an_internal_topic(cli, monkeypatch):
    option = "offsets.topic.replication.factor"
    with Cluster(3, {option: 2, "offsets.topic.num.partitions": 1}) as cluster:
        monkeypatch.setenv("KBROKER_BOOTSTRAP", cluster[cluster.controller()].bootstrap_servers)
        assert "created t with 1 partition and 3 replicas\n" == cli("topic", "create", "t", "-p", 1).out
        cli("group", "reset-offsets", "g", "--topic", "t", "--to", "end", "--execute")

        def alter(factor, code=0):
            return " ".join(cli("topic", "alter", GROUPS_TOPIC, "-r", factor, code=code).err.split())

        assert "to 3 replicas again" in alter(2, code=1)
        assert f"Set {option}=1" in alter(1, code=1)
        cli("config", "set", "broker", 2, "cordoned.log.dirs=*")
        assert "to 2 replicas again" in alter(1, code=1)
        alter(2)
