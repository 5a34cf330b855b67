"""The chart on a running cluster: what an install gives, and what an operator sees when it goes wrong."""

from __future__ import annotations

import json
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.kubernetes.chart import CHART, ONE, RELEASED, pod_specs, render
from tests.kubernetes.cluster import LIMIT_S, CommandFailed, eventually
from tests.kubernetes.release import POD, PODS
from tests.kubernetes.steps import failure_message

pytestmark = pytest.mark.timeout(3 * LIMIT_S)


def test_default_values_pass_helm_test_and_records_outlive_the_release(release):
    began = time.monotonic()
    release.install()
    print(f"helm install --wait: {time.monotonic() - began:.1f} s")

    findings = release.test()
    assert all(f"ok\tclient: broker {id}: consume" in findings for id in range(3))
    assert "\tzones\t" in findings
    assert "kbroker-doctor" not in release.kbroker("topic", "list", "--all")
    assert PODS == tuple(pod for pod in PODS if f"{pod}.kbroker-headless.{release.namespace}" in findings)
    release.kbroker("produce", "greetings", stdin="hello\n")
    (partition,) = release.partitions("greetings")
    assert [0, 1, 2] == sorted(partition["replicas"])
    metrics = release.inside(
        "wget", "-qO-", f"http://{PODS[partition['leader']]}.kbroker-headless:9404/metrics"
    )
    assert 'topic="greetings"' in metrics

    release.helm("uninstall", "kbroker", "--wait", "--cascade=foreground")
    eventually(lambda: not release.get("pods")["items"], "the end of the test's pod")
    release.install()

    assert "hello\n" == release.kbroker("consume", "greetings", "--stop-at-end")


def test_an_evicted_hook_gets_another_pod_and_the_install_succeeds(release):
    (hook,) = pod_specs(render())["Job/kbroker-preflight"]["containers"]
    waiting = ["sh", "-c", 'until [ -e /dev/shm/go ]; do sleep 0.2; done; exec "$@"', "-", *hook["command"]]
    patch = {"spec": {"containers": [{"name": hook["name"], "command": waiting}]}}
    values = release.folder / "values.yaml"
    values.write_text(json.dumps({"podPatches": {"preflight": patch}}))

    def running():
        return {
            pod["metadata"]["name"]
            for pod in release.get("pods", "--field-selector=status.phase=Running")["items"]
        }

    with ThreadPoolExecutor() as helm:
        installed = helm.submit(release.install, ONE, values, wait=False)
        (first,) = eventually(running, "the hook's pod")
        eviction = json.dumps({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": first}})
        path = f"/api/v1/namespaces/{release.namespace}/pods/{first}/eviction"
        release.kubectl("create", "--raw", path, "--filename=-", stdin=eviction)
        (second,) = eventually(
            lambda: installed.result() if installed.done() else running() - {first}, "another pod"
        )
        release.inside("touch", "/dev/shm/go", pod=second)
        installed.result()

    assert "kbroker-ca" in release.secrets()


def test_a_release_of_the_first_chart_stays_one_broker_and_grows_to_three_with_its_data(release):
    group = ("consume", "greetings", "--group=readers", "--stop-at-end")
    quick = r"overrideConfiguration.group\.initial\.rebalance\.delay\.ms=0,drainSeconds=0"
    release.install(quick, chart=RELEASED)
    release.kbroker("produce", "greetings", stdin="hello\n")
    assert "hello\n" == release.kbroker(*group)
    with pytest.raises(CommandFailed, match="Upgrade with replicaCount=1 first"):
        release.upgrade("replicaCount=3")
    # With this flag, the defaults of the newer values are missing.
    secure = "--set=listeners.client.protocol=SASL_SSL,auth.authorization=true,externalAccess.enabled=true"
    assert "SCRAM-SHA-512" in release.helm(
        "upgrade", "kbroker", CHART, "--reuse-values", secure, "--dry-run=server"
    )

    release.helm("upgrade", "kbroker", CHART, "--reset-then-reuse-values", "--wait")
    before = release.containers()
    assert [POD] == list(before)
    release.upgrade("replicaCount=3")

    assert before.items() < release.containers().items()
    eventually(lambda: 3 == len(release.partitions("greetings")[0]["in_sync"]), "three replicas")
    release.kbroker("topic", "create", "later")
    assert 3 == len(release.partitions("later")[0]["replicas"])
    release.kbroker("produce", "greetings", stdin="again\n", pod=PODS[1])
    assert "again\n" == release.kbroker(*group, pod=PODS[2])
    assert "hello\nagain\n" == release.kbroker("consume", "greetings", "--stop-at-end", pod=PODS[2])
    with pytest.raises(CommandFailed, match="requires three upgrades"):
        release.upgrade("listeners.interbroker.protocol=PLAINTEXT")
    with pytest.raises(CommandFailed, match="no broker was stopped: broker 1, 2 cannot be emptied"):
        release.helm("rollback", "kbroker", "2")
    assert 3 == len(release.containers())


@pytest.mark.long
def test_declared_topics_are_created_and_updated_but_never_shrunk(release, tmp_path):
    def declared(partitions, config):
        topics = [{"name": "orders", "partitions": partitions, "config": config}, {"name": "plain"}]
        (tmp_path / "topics.json").write_text(json.dumps({"provisioning": {"topics": topics}}))
        return tmp_path / "topics.json"

    def orders():
        topic = json.loads(release.kbroker("topic", "describe", "orders", "--output=json"))
        return len(topic["partitions"]), topic["configs"]

    release.install(ONE, declared(2, {"retention.ms": 604800000}), wait=False)
    pod = release.get("pod", POD)["metadata"]["uid"]
    assert (2, {"retention.ms": "604800000"}) == orders()

    release.upgrade(declared(4, {"retention.ms": -1, "cleanup.policy": "compact,delete"}))
    assert (4, {"retention.ms": "-1", "cleanup.policy": "compact,delete"}) == orders()

    with pytest.raises(CommandFailed, match="kbroker-provisioning"):
        release.upgrade(declared(1, {}))
    assert "topic orders has 4 partitions, and partitions cannot be removed" in release.kubectl(
        "logs", "job/kbroker-provisioning"
    )
    assert (4, pod) == (orders()[0], release.get("pod", POD)["metadata"]["uid"])


@pytest.mark.long
def test_an_application_of_the_release_may_wait_for_its_topic(release, tmp_path):
    describe = ["kbroker", "topic", "describe", "orders", "-b", "kbroker:9092"]
    (pod,) = [spec for name, spec in pod_specs(render()).items() if name.startswith("Pod/")]
    container = {
        "name": "application",
        "image": "{repository}:{tag}".format_map(release.cluster.values["image"]),
        "command": ["sleep", "3600"],
        "securityContext": pod["containers"][0]["securityContext"],
        "readinessProbe": {"exec": {"command": describe}, "timeoutSeconds": 20, "periodSeconds": 2},
    }
    spec = {
        "securityContext": pod["securityContext"],
        "terminationGracePeriodSeconds": 1,
        "containers": [container],
    }
    application = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "application"}, "spec": spec}
    provisioning = {
        "useHelmHooks": False,
        "topics": [{"name": f"t{n}", "config": {"retention.ms": n}} for n in range(99)],
    }
    provisioning["topics"].append({"name": "orders"})
    (tmp_path / "values.json").write_text(
        json.dumps({"provisioning": provisioning, "extraDeploy": [application]})
    )

    release.install(ONE, tmp_path / "values.json")
    release.upgrade("provisioning.resources.limits.cpu=250m")

    (job,) = release.kubectl("get", "jobs", "--output=name").split()
    release.kubectl("wait", job, "--for=condition=Complete", f"--timeout={LIMIT_S}s")
    *lines, last = release.kubectl("logs", job).splitlines()
    assert lines[-1].startswith("0 changes made")
    status = release.get(job)["status"]
    print(
        f"100 unchanged topics: {last}; the job ran from {status['startTime']} to {status['completionTime']}"
    )


@pytest.mark.long
def test_a_mistyped_option_that_is_forced_is_named_and_a_rollback_brings_the_broker_back(release):
    release.install()
    release.kbroker("produce", "greetings", stdin="hello\n")

    release.upgrade(r"overrideConfiguration.log\.retention\.huors=1", "forceUpgrade=true", wait=False)

    assert "log.retention.hours" in failure_message(release, "kbroker-2")
    assert release.is_ready()  # the upgrade has stopped at the first pod that it replaced
    release.helm("rollback", "kbroker", "--wait")
    release.wait_until_ready()
    assert "hello\n" == release.kbroker("consume", "greetings", "--stop-at-end")


@pytest.mark.long
def test_an_unreadable_volume_is_named_and_left_untouched(local_cluster, release):
    release.install(ONE)
    release.kbroker("produce", "greetings", stdin="hello\n")
    volume = local_cluster.get("pv", release.get("pvc", f"data-{POD}")["spec"]["volumeName"])
    data = Path(volume["spec"]["local"]["path"], "logs")
    release.kubectl("scale", "statefulset", "kbroker", "--replicas=0")
    release.kubectl("wait", "--for=delete", f"pod/{POD}", f"--timeout={LIMIT_S}s")
    before = {path: path.is_file() and path.read_bytes() for path in data.rglob("*")}
    assert data / ".kafka_cleanshutdown" in before

    data.chmod(0)
    release.kubectl("scale", "statefulset", "kbroker", "--replicas=1")

    assert "/var/lib/kafka/data/logs" in failure_message(release)
    assert not release.is_ready()
    assert before == {path: path.is_file() and path.read_bytes() for path in data.rglob("*")}


def test_a_second_pod_from_kubectl_scale_refuses_to_serve(release):
    release.install(ONE, "persistence.enabled=false", wait=False)

    release.kubectl("scale", "statefulset", "kbroker", "--replicas=2")

    assert "Scale the StatefulSet to 1" in failure_message(release, "kbroker-1")


@pytest.mark.long
def test_a_node_without_the_racks_label_is_named(release):
    release.install(ONE, "brokerRackAwareness.enabled=true,brokerRackAwareness.topologyKey=shelf", wait=False)

    assert "has no label shelf" in failure_message(release)


def test_a_missing_permission_is_named(release):
    release.install(ONE, "brokerRackAwareness.enabled=true,rbac.create=false", wait=False)

    assert "403 Forbidden for nodes/" in failure_message(release)
