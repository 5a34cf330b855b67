"""Three replicas under stock clients while brokers are killed and paused, and lose their data.

KBROKER_FAILOVER_KILLS says how many leaders are killed (50), KBROKER_FAULT_SEED at which moments.
"""

import os
import random
import shutil
import statistics
import time

import pytest

from tests.faults.clusters import eventually, in_role, partition_of, send
from tests.faults.stock_load import PARTITIONS
from tests.support.small_disk import mounted

KILLS = int(os.environ.get("KBROKER_FAILOVER_KILLS", "50"))
SEED = int(os.environ.get("KBROKER_FAULT_SEED", "1"))
ROLES = ["leader", "follower", "controller", "coordinator", "majority", "all"]
# Longer than every time-out between brokers.
PAUSE_SECONDS = 12

pytestmark = [pytest.mark.faults, pytest.mark.timeout(400)]


def test_kills_of_each_role_and_of_all_lose_nothing(cluster, load_on):
    load = load_on(cluster)

    for role in ROLES:
        victims = in_role(cluster, role)
        cluster.kill(*victims)
        if len(victims) == 1:
            load.wait_for_writes()
        cluster.start()
        load.wait_for_writes()
        load.wait_until_in_sync()

    assert load.check() > 0


def test_a_group_goes_on_at_its_commit_after_the_kill_of_its_coordinator(cluster, load_on):
    load = load_on(cluster, producers=["librdkafka"])
    load.stop_consumer()

    cluster.kill(*in_role(cluster, "coordinator"))
    load.start_consumer()

    assert load.check() > 0


@pytest.mark.long
@pytest.mark.timeout(120 + 30 * KILLS)
def test_many_kills_of_leaders_lose_and_double_nothing(cluster, load_on, capsys):
    chance, load, gaps = random.Random(SEED), load_on(cluster), {}

    for _ in range(KILLS):
        time.sleep(chance.uniform(0, 1))
        partition = chance.randrange(PARTITIONS)
        leader = cluster.leader_of("t", partition)
        killed_at = time.monotonic()
        cluster.kill(leader)
        for (client, written), seconds in load.wait_for_writes(killed_at).items():
            if written == partition:
                gaps.setdefault(client, []).append(seconds)
        cluster.start(leader)
        load.wait_until_in_sync()

    records = load.check()
    with capsys.disabled():
        print(f"\n{KILLS} kills of leaders, {records} records: none lost, doubled, reordered or read again")
        for client, each in sorted(gaps.items()):
            print(
                f"{client} wrote again after {statistics.median(each):.2f} s (median), {max(each):.2f} s (worst)"
            )


@pytest.mark.long
@pytest.mark.timeout(120 + 30 * KILLS)
def test_kills_during_elections_starts_and_catching_up_lose_nothing(cluster, load_on):
    chance, load = random.Random(SEED), load_on(cluster)

    for number in range(KILLS):
        cluster.kill(*chance.sample(range(3), chance.choice([1, 1, 1, 2, 3])))
        time.sleep(chance.uniform(0, 0.3))
        cluster.start(wait=False)
        time.sleep(chance.uniform(0, 1))
        if number % 5 == 0:
            load.wait_for_writes()

    cluster.start()
    load.wait_until_in_sync()
    assert load.check() > 0


@pytest.mark.long
@pytest.mark.parametrize("role", ROLES)
def test_a_pause_loses_nothing(cluster, load_on, role):
    load = load_on(cluster)
    victims = in_role(cluster, role)

    cluster.pause(*victims)
    if len(victims) == 1:
        # The others go on. The load's clients wait for the paused broker, which answers them when it is deposed.
        for partition in range(PARTITIONS):
            cluster.leader_of("t", partition)
        send(cluster, "t", b"meanwhile:0", range(PARTITIONS))
    else:
        time.sleep(PAUSE_SECONDS)
    cluster.resume()

    load.wait_until_in_sync()
    assert load.check() > 0


def assert_holds_everything(cluster, load, node_id):
    """Make a broker the leader of partition 0, by stopping each other leader once, and check the history."""
    load.wait_until_in_sync()
    while (leader := cluster.leader_of("t")) != node_id:
        cluster.restart(leader)
        load.wait_until_in_sync()
    assert load.check() > 0


@pytest.mark.parametrize("lost", [".", pytest.param("t-0", marks=pytest.mark.long)], ids=["disk", "folder"])
def test_a_leader_that_has_lost_its_data_gets_them_back(cluster, load_on, lost):
    load = load_on(cluster, producers=["librdkafka"])
    leader = cluster.leader_of("t")

    cluster.kill(leader)
    shutil.rmtree(cluster[leader].data_dir / lost)
    cluster.start(leader)

    assert_holds_everything(cluster, load, leader)


@pytest.fixture
def disk(tmp_path):
    one = mounted(tmp_path, "tmpfs", 128)
    yield one
    one.unmount()


@pytest.mark.long
@pytest.mark.parametrize("full", [0, 1], ids=["first controller", "other broker"])
def test_writes_go_on_while_the_disk_of_one_broker_is_full(disk, new_cluster, load_on, tmp_path, full):
    (disk.path / "data").mkdir()
    (tmp_path / f"broker-{full}").symlink_to(disk.path / "data")
    cluster = new_cluster(3, data_dir=tmp_path).start()
    load = load_on(cluster)

    disk.fill()
    eventually(
        lambda: all(full != partition_of(cluster[2], "t", p).leader_id for p in range(PARTITIONS)),
        "the full broker gives up its partitions",
    )
    load.wait_for_writes()
    disk.free()
    cluster.start()

    load.wait_until_in_sync()
    assert load.check() > 0
