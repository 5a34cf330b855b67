"""Brokers come and go under `acks=all` load and transactions, and the cluster keeps its own quorum."""

import pytest

from tests.faults.clusters import eventually, metadata, quorum
from tests.faults.commands import run_command
from tests.faults.releases import LAST_RELEASE, VersionedCluster, home_of, roll
from tests.faults.stock_transactions import StockTransactions

pytestmark = [pytest.mark.faults, pytest.mark.timeout(600)]

OPTIONS = {"transaction_state_log_num_partitions": 3, "kbroker_move_disk_percent_max": 100}


def running(cluster):
    return [broker for broker in cluster.brokers if broker.running]


def servers(cluster):
    return ",".join(broker.bootstrap_servers for broker in running(cluster))


def voters(cluster):
    return quorum(running(cluster)[0])[0]


def run(cluster, *words):
    run_command(*words, "-b", servers(cluster))


def join(cluster, **options):
    """Start a further broker that knows only the address of the newest one."""
    seed = running(cluster)[-1].bootstrap_servers
    only_a_seed = {"kbroker.cluster.voters": None, "kbroker.cluster.open": None, "kbroker.cluster.seed": seed}
    return cluster.add_broker(only_a_seed | options)


def retire(cluster, *brokers):
    """Remove brokers, stop them as soon as the command has ended, and wait until they are unregistered."""
    run(cluster, "cluster", "remove", *brokers)
    cluster.stop(*brokers)
    eventually(
        lambda: all(f"broker removed broker={id}" in logs(cluster) for id in brokers), "they are unregistered"
    )


def logs(cluster):
    return "".join(broker.log() for broker in cluster.brokers)


def check(cluster, load, transactions):
    load.use(servers(cluster))
    assert transactions.check(servers(cluster)) > 0
    assert load.check() > 0


def test_the_controller_is_removed_and_its_vote_passes_to_a_new_broker(new_cluster, load_on):
    cluster = new_cluster(4, **OPTIONS).start()
    load = load_on(cluster, producers=["librdkafka"])
    with StockTransactions(servers(cluster)) as transactions:
        controller = cluster.controller()

        retire(cluster, controller)

        assert sorted({0, 1, 2, 3} - {controller}) == voters(cluster)
        check(cluster, load, transactions)


@pytest.mark.long
def test_one_three_six_and_three_brokers_lose_nothing_although_all_founders_go(new_cluster, load_on):
    cluster = new_cluster(1, kbroker_cluster_open=True, **OPTIONS).start()
    load = load_on(cluster, replicas=1)
    with StockTransactions(servers(cluster), replicas=1) as transactions:
        join(cluster), join(cluster)
        eventually(lambda: [0, 1, 2] == voters(cluster), "three brokers vote")
        run(cluster, "topic", "alter", "*", "--replication-factor", 3)
        transactions.wait_for_commits()

        join(cluster), join(cluster), join(cluster)
        run(cluster, "cluster", "balance")
        run(cluster, "config", "set", "broker", "", "kbroker.cluster.voter.count=5")
        eventually(lambda: 5 == len(voters(cluster)), "five brokers vote")
        transactions.wait_for_commits()

        retire(cluster, 0, 1, 2)

        assert [3, 4, 5] == voters(cluster)
        held = {id for t in metadata(cluster[3]).topics for each in t.partitions for id in each.replica_nodes}
        assert {3, 4, 5} == held
        cluster.restart(3)  # its seed is gone
        check(cluster, load, transactions)


@pytest.mark.long
def test_writes_go_on_while_three_of_five_brokers_in_three_racks_die_in_turn(new_cluster, load_on):
    racks = {id: {"broker.rack": rack} for id, rack in enumerate("abcab")}
    cluster = new_cluster(5, voters=3, per_broker=racks, kbroker_rebuild_after_ms=10_000, **OPTIONS).start()
    load = load_on(cluster)

    def has_settled(dead):
        parts = [each for topic in metadata(running(cluster)[0]).topics for each in topic.partitions]
        is_whole = all(dead not in each.replica_nodes and 3 == len(each.isr_nodes) for each in parts)
        return is_whole and 3 == len(set(voters(cluster)) & {each.id for each in running(cluster)})

    with StockTransactions(servers(cluster)) as transactions:
        for founder in 0, 1, 2:
            if founder == 2:
                join(cluster, **{"broker.rack": "c"})
            cluster.kill(founder)
            load.wait_for_writes()
            transactions.wait_for_commits()
            eventually(lambda founder=founder: has_settled(founder), f"broker {founder} is replaced")

        assert [3, 4, 5] == voters(cluster)
        check(cluster, load, transactions)


def of_the_last_release(new_cluster, brokers):
    cluster = new_cluster(brokers, kind=VersionedCluster, **OPTIONS)
    cluster.home = home_of(LAST_RELEASE)
    cluster.start()
    cluster.home = None
    return cluster


@pytest.mark.long
def test_an_upgraded_cluster_keeps_its_five_voters_and_replaces_a_founder(new_cluster, load_on):
    cluster = of_the_last_release(new_cluster, 5)
    load = load_on(cluster, producers=["librdkafka"])
    with StockTransactions(servers(cluster)) as transactions:
        roll(cluster, load)
        assert [0, 1, 2, 3, 4] == voters(cluster)

        join(cluster)
        retire(cluster, 0)

        assert [1, 2, 3, 4, 5] == voters(cluster)
        check(cluster, load, transactions)


@pytest.mark.long
def test_a_founder_that_died_before_the_upgrade_is_removed(new_cluster, load_on):
    cluster = of_the_last_release(new_cluster, 4)
    load = load_on(cluster, producers=["librdkafka"])
    cluster.kill(0)
    for id in 1, 2, 3:
        cluster.restart(id)
        load.wait_for_writes()

    run(cluster, "cluster", "remove", 0)

    eventually(lambda: [1, 2, 3] == voters(cluster), "the vote has passed on")
    eventually(lambda: "broker removed broker=0" in logs(cluster), "it is unregistered")
    load.use(servers(cluster))
    assert load.check() > 0
