"""The life of a release with GKE's values in three zones, under idempotent load from outside."""

from __future__ import annotations

import json
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.kubernetes.chart import ANY_DISK, GKE, commands
from tests.kubernetes.cluster import LIMIT_S, CommandFailed, eventually
from tests.kubernetes.local import NODES
from tests.kubernetes.release import POD, PODS
from tests.kubernetes.steps import assert_balanced_over, break_first_pod, extra_volume, read
from tests.kubernetes.traffic import nothing_lost_and_no_error, values_for_traffic, wait_until_in_sync

pytestmark = [pytest.mark.timeout(6 * LIMIT_S), pytest.mark.long]

ADDRESSES = [f"10.203.0.{number}" for number in range(221, 227)]
# Two brokers and a job must fit a node of two cores.
LOCAL = (
    "persistence.storageClass=local,resources.requests.cpu=100m,resources.limits.cpu=1",
    "provisioning.resources.requests.cpu=100m,provisioning.resources.limits.cpu=1",
    "externalAccess.service.type=LoadBalancer",
)


def reserved(addresses):
    return f"externalAccess.service.loadBalancerIPs={{{','.join(addresses)}}}"


def grow(release, count, *values, start=None):
    """Give the new brokers their addresses only once they wait for them."""
    before = len(release.containers())
    with ThreadPoolExecutor() as helm:
        done = helm.submit(
            start or release.upgrade, *values, f"replicaCount={count}", reserved(ADDRESSES[:count])
        )
        for id in range(before, count):
            assert f"service kbroker-{id}-external has no address" in release.waits_for(f"kbroker-{id}")
        assert before == len(release.containers())
        for id in range(before, count):
            release.load_balancer(f"kbroker-{id}-external")
        done.result()
    assert_balanced_over(release, count)


def restart_beside_a_fourth_zone(cluster, release, pod):
    labels = {"topology.kubernetes.io/zone": "zone-4"}
    cluster.apply({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "elsewhere", "labels": labels}})
    try:
        release.kubectl("delete", "pod", pod)
        release.wait_until_ready()
    finally:
        cluster.kubectl("delete", "node", "elsewhere")


def lose_a_zone_and_change_the_release(cluster, release, loads):
    node = next(each for each in NODES[1:] if each != release.nodes()[POD])
    cluster.crash(node)
    try:
        cluster.kubectl("wait", "node", node, "--for=condition=Ready=Unknown", f"--timeout={LIMIT_S}s")
        for load in loads:
            load.wait_for_traffic()
        release.upgrade("provisioning.topics[0].name=meanwhile", wait=False)
        assert 3 == len(release.partitions("meanwhile")[0]["replicas"])
        release.helm("rollback", "kbroker")
    finally:
        cluster.boot(node)
    release.wait_until_ready()
    eventually(lambda: release.status()["survives_rack_loss"], "the zone's replicas")


def test_one_three_six_and_three_brokers_a_lost_zone_and_a_mended_value_lose_nothing(local_cluster, release):
    values = (GKE / "autopilot.yaml", extra_volume(release, "first"), *values_for_traffic(local_cluster))
    grow(release, 1, *values, *LOCAL, ANY_DISK, start=release.install)

    with nothing_lost_and_no_error(release, *PODS, settings=["enable.idempotence=true"]) as loads:
        for count in (3, 6):
            before = release.containers()
            grow(release, count)
            assert before.items() < release.containers().items()
            wait_until_in_sync(release)
        assert list(NODES) == sorted(set(release.nodes().values()))
        restart_beside_a_fourth_zone(local_cluster, release, "kbroker-4")
        lose_a_zone_and_change_the_release(local_cluster, release, loads)

        before = release.containers()
        release.upgrade("replicaCount=3")
        assert_balanced_over(release, 3)
        eventually(lambda: {pod: before[pod] for pod in PODS} == release.containers(), "three pods")

        break_first_pod(release)
        extra_volume(release, "second")
        release.type(commands("OnDelete"))
        assert "second" in json.dumps(release.get("pod", PODS[2])["spec"]["volumes"])

    values = read(release, "load")
    assert len(set(values)) == len(values)
    assert "ok\tzones" in release.test()

    release.upgrade(reserved([*ADDRESSES[:2], "10.203.0.250"]))
    with pytest.raises(
        CommandFailed, match=r"failed\texternal: broker 2: address.*has the address 10.203.0.223, not"
    ):
        release.test()
