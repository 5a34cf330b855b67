"""This version does not run next to brokers before 0.23, and both documented routes upgrade such a cluster."""

import pytest

from kbroker import __version__
from kbroker.errors import StartError
from tests.faults.clusters import eventually, metadata, send, values
from tests.faults.releases import (
    VERSION_0_9,
    VERSION_0_21,
    VERSION_0_24_1,
    VersionedCluster,
    home_of,
    roll,
)

pytestmark = [pytest.mark.faults, pytest.mark.timeout(400)]

ROUTES = rf"upgrade all brokers to 0\.24\.1 first.*or stop all brokers and then start them with {__version__}"


def cluster_of(new_cluster, commit):
    cluster = new_cluster(3, kind=VersionedCluster)
    cluster.home = home_of(commit)
    return cluster.start()


def assert_refused(cluster, id, old):
    """Start a broker with this version, and check that it stops because of the `old` brokers."""
    cluster.home = None
    with pytest.raises(StartError, match=rf"a version before 0\.23 is running on {old}, and .*{ROUTES}"):
        cluster.start(id)


def through_0_24_1(cluster, load):
    cluster.home = home_of(VERSION_0_24_1)
    roll(cluster, load)
    cluster.home = None
    roll(cluster, load)


def with_all_stopped(cluster, load):
    cluster.stop(1, 2)
    cluster.start()
    load.wait_until_in_sync()


@pytest.mark.parametrize(
    ("commit", "end", "route"),
    [
        (VERSION_0_21, "stop", through_0_24_1),
        (VERSION_0_21, "kill", with_all_stopped),
        pytest.param(VERSION_0_21, "kill", through_0_24_1, marks=pytest.mark.long),
        pytest.param(VERSION_0_21, "stop", with_all_stopped, marks=pytest.mark.long),
        pytest.param(VERSION_0_9, "stop", through_0_24_1, marks=pytest.mark.long),
    ],
)
def test_a_refused_rolling_upgrade_leaves_the_cluster_serving_and_both_routes_open(
    new_cluster, load_on, commit, end, route
):
    cluster = cluster_of(new_cluster, commit)
    load = load_on(cluster, producers=["librdkafka"])
    getattr(cluster, end)(0)

    for _ in range(2):  # a service manager starts the broker again
        assert_refused(cluster, 0, "brokers 1, 2")
        load.wait_for_writes()
    route(cluster, load)

    assert load.check() > 0
    assert [] == [path for broker in cluster.brokers for path in broker.data_dir.glob("*-stray")]
    assert "older copy" not in cluster[0].log()


def test_a_refused_broker_that_won_the_election_leaves_it_to_the_old_ones(new_cluster):
    cluster = cluster_of(new_cluster, VERSION_0_21)
    cluster.create_topic("t", replication_factor=3)
    # Only broker 0 can win the next election, because broker 2 has missed a metadata change and broker 1 is down.
    cluster.pause(2)
    dropped = "broker disconnected broker=2"
    eventually(
        lambda: all(dropped in cluster[id].log() for id in (0, 1)), "the paused broker loses its links"
    )
    cluster.create_topic("later", replication_factor=1)
    cluster.kill(0, 1)
    cluster.home = None
    cluster.start(0, wait=False)
    cluster.resume(2)

    eventually(lambda: not cluster[0].running, "the upgraded broker stops")

    assert "cluster log has a leader leader=0" in cluster[0].log(latest=True)
    assert "is running on broker 2, and" in cluster[0].log(latest=True)
    cluster.home = home_of(VERSION_0_21)
    cluster.start(1)
    send(cluster, "t", b"served")
    assert [b"served"] == values(cluster, "t")


def test_old_and_new_brokers_that_start_together_do_not_form_one_cluster(new_cluster):
    cluster = cluster_of(new_cluster, VERSION_0_21)
    cluster.stop(0, 1, 2)

    cluster.start(1, 2, wait=False)
    cluster.home = None
    cluster.start(0, wait=False)

    # The election decides whether the new broker stops, or refuses the old ones as their controller.
    eventually(lambda: "a version before 0.23" in cluster[0].log(latest=True), "one side is refused")
    assert "broker is too old for this cluster" not in cluster[0].log(latest=True)
    cluster.start(1, 2)


def test_an_old_broker_that_is_not_a_voter_is_found_too(new_cluster):
    cluster = cluster_of(new_cluster, VERSION_0_24_1)
    cluster.home = home_of(VERSION_0_21)
    cluster.add_broker()
    cluster.stop(0)

    assert_refused(cluster, 0, "broker 3")


def test_an_old_broker_that_returns_after_the_upgrade_cannot_register(new_cluster):
    cluster = cluster_of(new_cluster, VERSION_0_21)
    cluster.create_topic("t", replication_factor=3)
    send(cluster, "t", b"before")
    cluster.stop(0, 1, 2)
    cluster.home = None
    cluster.start(0, 1)

    cluster.home = home_of(VERSION_0_21)
    cluster.start(2, wait=False)

    told = f"start broker 2 with {__version__}, on the same data directory"
    eventually(lambda: told in cluster[2].log(latest=True), "the old broker logs the reason")
    assert told in cluster[cluster.controller()].log(latest=True)
    send(cluster, "t", b"meanwhile")
    assert [0, 1] == sorted(each.node_id for each in metadata(cluster[0]).brokers)

    cluster.kill(2)
    cluster.home = None
    cluster.start(2)
    cluster.move_leader("t", to=2)
    assert [b"before", b"meanwhile"] == values(cluster, "t")


def test_a_running_broker_keeps_serving_when_an_old_one_joins_through_0_24_1(new_cluster):
    cluster = cluster_of(new_cluster, VERSION_0_24_1)
    new = (cluster.controller() + 1) % 3
    cluster.home = None
    cluster.restart(new)
    cluster.create_topic("t", replication_factor=3)
    cluster.home = home_of(VERSION_0_21)

    old = cluster.add_broker()

    logged = f"broker is too old for this cluster broker={old}"
    eventually(lambda: logged in cluster[new].log(latest=True), "the new broker reports the old one")
    cluster.move_leader("t", to=new)
    send(cluster, "t", b"served")
    assert [b"served"] == values(cluster, "t")
