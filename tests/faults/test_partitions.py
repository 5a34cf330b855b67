"""The network between brokers loses packets, while stock clients reach every broker; or a broker goes silent for all."""

import itertools
import subprocess
import sys
import time

import pytest

from tests.faults.clusters import eventually, in_role, partition_of
from tests.faults.namespaces import SeparatedCluster, own_network
from tests.faults.stock_load import PARTITIONS

pytestmark = [pytest.mark.faults, pytest.mark.timeout(400)]

# From the election on. Clients with their default time-outs need 20 s more at least, and the tuned ones up to 5 s.
RETURN_SECONDS_MAX = 15


@pytest.fixture
def network():
    with own_network() as made:
        yield made


@pytest.fixture
def cluster(network, new_cluster):
    return new_cluster(network, kind=SeparatedCluster).start()


@pytest.mark.parametrize(
    ("role", "lost"),
    [
        ("leader", "in out"),
        pytest.param("follower", "in out", marks=pytest.mark.long),
        pytest.param("controller", "in out", marks=pytest.mark.long),
        pytest.param("leader", "in", marks=pytest.mark.long),
        pytest.param("controller", "out", marks=pytest.mark.long),
    ],
)
def test_the_majority_goes_on_without_a_broker_that_is_cut_off(network, cluster, load_on, role, lost):
    load = load_on(cluster)
    [victim] = in_role(cluster, role)
    others = sorted({0, 1, 2} - {victim})

    for other in others:
        if "in" in lost:
            network.cut(other, victim)
        if "out" in lost:
            network.cut(victim, other)
    eventually(lambda: victim not in partition_of(cluster[others[0]], "t").isr_nodes, "it leaves the set")
    load.wait_for_writes()
    load.wait_for_reads()
    network.heal()

    load.wait_until_in_sync()
    assert load.check() > 0


@pytest.mark.parametrize("is_controller", [False, pytest.param(True, marks=pytest.mark.long)])
def test_producers_with_the_files_of_init_write_again_while_their_leader_stays_silent(
    network, cluster, load_on, tmp_path, is_controller
):
    folder = tmp_path / "kafka"
    subprocess.run([sys.executable, "-P", "-m", "kbroker", "init", folder], check=True, timeout=60)
    files = {"java": folder / "java-producer.properties", "librdkafka": folder / "librdkafka-producer.json"}
    load = load_on(cluster, producers=list(files), files=files)
    load.stop_consumer()  # its default time-outs would hold the check up
    victim = (cluster.controller() + (not is_controller)) % 3
    other = cluster[(victim + 1) % 3]

    def leaders():
        return {partition_of(other, "t", each).leader_id for each in range(PARTITIONS)}

    assert victim in leaders()

    network.silence(victim)
    silent_at = time.monotonic()
    eventually(lambda: not leaders() & {victim, -1}, "its partitions have new leaders")
    print(f"new leaders after {time.monotonic() - silent_at:.1f} s")
    took = load.wait_for_writes(silent_at, limit_s=RETURN_SECONDS_MAX)
    print({name: round(max(took[name, each] for each in range(PARTITIONS)), 1) for name in files})
    network.heal()

    load.start_consumer()
    assert load.check() > 0


@pytest.mark.long
@pytest.mark.parametrize("with_controller", [True, False])
def test_writes_go_on_while_two_brokers_reach_only_the_third(network, cluster, load_on, with_controller):
    load = load_on(cluster)
    controller = cluster.controller()
    a, b = (controller + 1) % 3, controller if with_controller else (controller + 2) % 3

    network.cut(a, b)
    network.cut(b, a)
    eventually(lambda: "has been silent" in cluster[a].log(), "the link ends")
    if with_controller:
        eventually(lambda: any("broker fenced" in each.log() for each in cluster.brokers), "its session ends")
    load.wait_for_writes()
    load.wait_for_reads()
    network.heal()

    load.wait_until_in_sync()
    assert load.check() > 0


@pytest.mark.long
def test_nothing_is_acknowledged_while_every_broker_is_alone(network, cluster, load_on):
    load = load_on(cluster)

    for source, target in itertools.permutations(range(3), 2):
        network.cut(source, target)
    cut_at = time.monotonic()
    eventually(lambda: all("has been silent" in each.log() for each in cluster.brokers), "the links end")
    assert [] == [event for event in load.events() if event.kind == "acked" and event.sent_at > cut_at]
    network.heal()

    load.wait_until_in_sync()
    assert load.check() > 0
