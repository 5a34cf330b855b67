"""External clients write and read while pods and nodes of three brokers go away. They lose nothing and see no error."""

from __future__ import annotations

import json
import shutil
import subprocess

import pytest
import yaml

from tests.kubernetes import programs
from tests.kubernetes.chart import CHART
from tests.kubernetes.cluster import LIMIT_S, CommandFailed, eventually
from tests.kubernetes.local import NODES, LocalCluster
from tests.kubernetes.release import POD, PODS, in_new_namespace
from tests.kubernetes.traffic import nothing_lost_and_no_error, stored, values_for_traffic

pytestmark = pytest.mark.timeout(3 * LIMIT_S)


@pytest.fixture(scope="module")
def release(cluster, tmp_path_factory):
    values = values_for_traffic(cluster)
    if isinstance(cluster, LocalCluster):
        values.append("podAntiAffinityPreset=hard")
    with in_new_namespace(cluster, tmp_path_factory.mktemp("client")) as made:
        made.install(*values)
        yield made


def a_leader(release):
    """Return the pod and the node of a partition's leader, away from the local cluster's control plane."""
    nodes = release.nodes()
    leaders = [PODS[each["leader"]] for each in release.partitions("load")]
    return next((pod, nodes[pod]) for pod in leaders if nodes[pod] != NODES[0])


def test_the_others_have_every_acknowledged_record_of_a_crashed_node(local_cluster, release):
    pod, node = a_leader(release)
    survivor = another_than(pod)

    with nothing_lost_and_no_error(release, pod) as loads:
        local_cluster.crash(node)
        try:
            acknowledged = set().union(*(load.events("acknowledged") for load in loads))
            gone = {PODS.index(pod), None}
            eventually(
                lambda: gone.isdisjoint(each["leader"] for each in release.partitions("load", survivor)),
                "new leaders",
            )
            assert set() == acknowledged - stored(release, survivor)
            for partition in range(3):
                release.inside(
                    "kbroker",
                    "produce",
                    "load",
                    f"--partition={partition}",
                    stdin="meanwhile\n",
                    pod=survivor,
                )
        finally:
            local_cluster.boot(node)


@pytest.mark.long
def test_a_deleted_pod_drains_and_returns_with_its_records(release):
    cluster = release.cluster
    follow = ["kubectl", "--context", cluster.context, "-n", release.namespace, "logs", "--follow", POD]
    command = cluster.outside("env", f"PATH={programs.PATH}", *follow)

    with (
        nothing_lost_and_no_error(release, POD),
        subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as log,
    ):
        try:
            assert log.stdout.readline()
            release.kubectl("delete", "pod", POD)
            assert "draining" in log.communicate(timeout=LIMIT_S)[0]
        finally:
            log.kill()


def test_an_upgrade_to_a_new_chart_with_new_options_goes_unnoticed(release, tmp_path):
    newer = shutil.copytree(CHART, tmp_path / "kbroker")
    description = yaml.safe_load((newer / "Chart.yaml").read_text())
    (newer / "Chart.yaml").write_text(yaml.dump(description | {"version": "99.0.0", "appVersion": "99.0.0"}))
    certificates = release.get("secret", "kbroker-client")["data"]

    with nothing_lost_and_no_error(release, *PODS):
        release.upgrade(r"overrideConfiguration.log\.retention\.ms=86400000", chart=newer)

    assert "86400000\n" == release.kbroker("config", "get", "topic", "load", "retention.ms")
    assert certificates == release.get("secret", "kbroker-client")["data"]


def test_a_mistyped_option_is_refused_while_a_pod_is_deleted(release):
    with nothing_lost_and_no_error(release, POD):
        release.kubectl("delete", "pod", POD, "--wait=false")
        with pytest.raises(CommandFailed, match=r"no broker was stopped: .*did you mean log.retention.hours"):
            release.upgrade(r"overrideConfiguration.log\.retention\.hour=72", wait=False)


def test_a_new_size_of_the_volume_is_taken_as_the_manual_says(release):
    before = release.containers()

    release.kubectl("delete", "statefulset", "kbroker", "--cascade=orphan")
    release.upgrade("persistence.size=50Gi,provisioning.enabled=false")

    (claim,) = release.get("statefulset", "kbroker")["spec"]["volumeClaimTemplates"]
    assert ("50Gi", before) == (claim["spec"]["resources"]["requests"]["storage"], release.containers())


@pytest.mark.long
def test_clients_go_on_while_a_node_is_drained_and_no_second_broker_is_evicted(cluster, release):
    pod = PODS[release.partitions("load")[0]["leader"]]
    node = release.nodes()[pod]
    only_ours = f"drained-by={release.namespace}"
    release.kubectl("label", "pod", pod, only_ours)
    eventually(lambda: release.get("pdb", "kbroker-broker")["status"]["disruptionsAllowed"], "the budget")

    with nothing_lost_and_no_error(release, pod) as loads:
        try:
            cluster.kubectl("drain", node, "--delete-emptydir-data", "--pod-selector", only_ours)
            for load in loads:
                load.wait_for_traffic()
            if isinstance(cluster, LocalCluster):  # elsewhere the pod may be back on another node already
                with pytest.raises(CommandFailed, match="disruption budget"):
                    evict(release, another_than(pod))
        finally:
            cluster.kubectl("uncordon", node)


@pytest.mark.long
def test_a_broker_whose_volume_is_lost_copies_its_replicas_from_the_others(release):
    with nothing_lost_and_no_error(release, POD):
        release.kubectl("delete", f"pvc/data-{POD}", f"pod/{POD}")


@pytest.mark.long
def test_a_pod_with_a_new_volume_becomes_ready_and_its_unreplicated_partition_waits_for_a_decision(release):
    release.kbroker("topic", "create", "single", "--partitions=3", "--replication-factor=1")
    [lost] = [each["partition"] for each in release.partitions("single") if PODS[each["leader"]] == POD]
    release.kbroker("produce", "single", f"--partition={lost}", stdin="before\n")

    with nothing_lost_and_no_error(release, POD):
        release.kubectl("delete", f"pvc/data-{POD}", f"pod/{POD}")

    assert [lost] == [each["partition"] for each in release.partitions("single") if each["leader"] is None]
    with pytest.raises(CommandFailed, match="accept-loss"):
        release.test()

    release.kbroker("cluster", "accept-loss", "single", "--yes")

    release.kbroker("produce", "single", f"--partition={lost}", stdin="after\n")
    assert "after\n" == release.kbroker("consume", "single", "--stop-at-end")
    release.kbroker("topic", "delete", "single", "--yes")


@pytest.mark.long
def test_the_protocol_between_brokers_changes_in_both_directions_without_a_stop(release):
    with nothing_lost_and_no_error(release, *PODS):
        for protocol, port in (("PLAINTEXT", 9095), ("SSL", 9093)):
            for step in ("acceptBoth=true", f"protocol={protocol}", "acceptBoth=false"):
                upgrade = release.upgrade_confirmed if step == "protocol=PLAINTEXT" else release.upgrade
                upgrade(f"listeners.interbroker.{step}")
            listening = release.inside("netstat", "-ltn")
            assert [port] == [each for each in (9093, 9095) if f":{each} " in listening]


def another_than(pod):
    return next(other for other in PODS if other != pod)


def evict(release, pod):
    eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}}
    path = f"/api/v1/namespaces/{release.namespace}/pods/{pod}/eviction"
    release.kubectl("create", "--raw", path, "--filename=-", stdin=json.dumps(eviction))
