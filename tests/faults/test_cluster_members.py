"""Real processes form a cluster, lose a member, and take new ones."""

import pytest

from tests.faults.clusters import eventually, folders, metadata, quorum, send, values

pytestmark = [pytest.mark.faults, pytest.mark.timeout(300)]


def test_each_broker_is_killed_and_comes_back_with_its_folders_and_without_deleted_topics(cluster):
    cluster.create_topic("kept", 3, replication_factor=1)
    leaders = [cluster.leader_of("kept", partition) for partition in range(3)]
    assert [0, 1, 2] == sorted(leaders)
    send(cluster, "kept", b"first", range(3))
    controller = cluster.controller()

    for victim in sorted(cluster.brokers, key=lambda broker: broker.id == controller):
        cluster.create_topic("deleted", 3, replication_factor=1)
        send(cluster, "deleted", b"gone", range(3))
        cluster.kill(victim.id)
        send(cluster, "kept", b"more", [p for p in range(3) if leaders[p] != victim.id])
        cluster.delete_topic("deleted")
        assert folders(victim, "deleted")
        cluster.start(victim.id)

        assert [f"kept-{leaders.index(victim.id)}"] == folders(victim, "kept")
        assert "deleted" not in [topic.name for topic in metadata(victim).topics]
        eventually(lambda victim=victim: not folders(victim, "deleted"), "the deleted topic's folder goes")

    cluster.kill()
    cluster.start()
    assert [b"first", b"more", b"more"] * 3 == values(cluster, "kept")


def test_a_topic_that_was_created_anew_while_a_broker_was_down_has_none_of_the_old_records(cluster):
    cluster.create_topic("t", 3, replication_factor=1)
    send(cluster, "t", b"old", range(3))

    cluster.kill(2)
    cluster.delete_topic("t")
    cluster.create_topic("t", 3, replication_factor=1)
    cluster.start(2)

    assert [] == values(cluster, "t")


def test_a_single_broker_becomes_one_of_three_with_its_data(new_cluster):
    alone = {"kbroker.cluster.voters": None, "default.replication.factor": 1}
    cluster = new_cluster(3, per_broker={1: alone}).start(1)
    cluster.create_topic("old")
    send(cluster, "old", b"alone")
    cluster_id = metadata(cluster[1]).cluster_id

    cluster.stop(1)
    cluster[1].config.clear()
    cluster.start()
    send(cluster, "old", b"together")

    assert [cluster_id] * 3 == [metadata(broker).cluster_id for broker in cluster.brokers]
    assert [b"alone", b"together"] == values(cluster, "old")


def test_an_open_broker_grows_to_three_voters_by_seeds_and_is_then_not_needed(new_cluster):
    cluster = new_cluster(1, kbroker_cluster_voters=None, per_broker={0: {"kbroker.cluster.open": True}})
    cluster.start().create_topic("t")
    send(cluster, "t", b"alone")

    for seed in 0, 1:
        cluster.add_broker({"kbroker.cluster.seed": cluster[seed].bootstrap_servers})

    eventually(lambda: all(quorum(each) == ([0, 1, 2], []) for each in cluster.brokers), "all three vote")
    assert [b"alone"] == values(cluster, "t")
    cluster.kill(0)
    cluster.create_topic("afterwards", replication_factor=2)


def test_brokers_form_a_cluster_through_a_seed_and_a_fourth_joins_without_a_vote(new_cluster):
    cluster = new_cluster(3, kbroker_cluster_voters=None, kbroker_cluster_voter_count=3)
    cluster.config["kbroker.cluster.seed"] = cluster[0].bootstrap_servers
    cluster.start()

    cluster.add_broker()
    cluster.create_topic("t", 4)
    send(cluster, "t", b"v", range(4))

    assert {0, 1, 2, 3} == {cluster.leader_of("t", partition) for partition in range(4)}
    for broker in cluster.brokers:
        eventually(lambda broker=broker: quorum(broker) == ([0, 1, 2], [3]), "the fourth is an observer")


def test_a_cluster_starts_again_without_its_seed(new_cluster):
    cluster = new_cluster(3, kbroker_cluster_voters=None, kbroker_cluster_voter_count=3)
    cluster.config["kbroker.cluster.seed"] = cluster[0].bootstrap_servers
    cluster.start().create_topic("t")

    cluster.kill()
    cluster.start(1, 2)

    assert ["t"] == cluster.topics()


def test_five_brokers_go_on_without_two(new_cluster):
    cluster = new_cluster(5).start()
    controller = cluster.controller()

    cluster.kill(controller, (controller + 1) % 5)
    eventually(lambda: len(metadata(cluster[cluster.controller()]).brokers) == 3, "both are fenced")
    cluster.create_topic("t", 3)
    send(cluster, "t", b"v", range(3))
    cluster.start()

    assert [b"v"] * 3 == values(cluster, "t")


@pytest.mark.long
def test_a_broker_without_a_majority_says_who_is_missing_and_stops_on_sigterm(new_cluster):
    cluster = new_cluster(3).start(0, wait=False)

    missing = [f"{cluster[n].bootstrap_servers} refuses connections" for n in (1, 2)]
    eventually(lambda: all(each in cluster[0].log() for each in missing), "the log names both")

    cluster.stop(0)
