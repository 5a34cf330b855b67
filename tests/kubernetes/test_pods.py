"""The placement, the deadlines and the patches of each kind of pod, as `helm template` renders them."""

from __future__ import annotations

import json

import pytest

from tests.kubernetes import programs
from tests.kubernetes.chart import CERT_MANAGER, GKE, MONITORING, SASL, SHARED, containers, pod_specs, render
from tests.kubernetes.cluster import CommandFailed
from tools import dist, version

MIRROR = "mirror.enabled=true,mirror.sourceSecret=old"
EVERY_POD = (
    f"{SHARED},{MIRROR},schemaRegistry.enabled=true,console.enabled=true,provisioning.topics[0].name=a"
)
BROKERS = "StatefulSet/kbroker"
KINDS = {
    "broker": BROKERS,
    **{each: f"Deployment/kbroker-{each}" for each in ("registry", "console", "mirror", "router")},
    **{each: f"Job/kbroker-{each}" for each in ("preflight", "balance", "provisioning")},
    "test": "Pod/kbroker-test",
}
REQUIRED = "requiredDuringSchedulingIgnoredDuringExecution"


def on_pool(name):
    term = {"matchExpressions": [{"key": "pool", "operator": "In", "values": [name]}]}
    return {
        "nodeSelector": {name: "yes"},
        "tolerations": [{"key": name, "operator": "Exists"}],
        "affinity": {"nodeAffinity": {REQUIRED: {"nodeSelectorTerms": [term]}}},
    }


def nodes_of(pod):
    chosen = {"nodeAffinity": pod.get("affinity", {}).get("nodeAffinity")}
    return {
        "nodeSelector": pod.get("nodeSelector"),
        "tolerations": pod.get("tolerations"),
        "affinity": chosen,
    }


def test_all_pods_take_the_brokers_nodes_and_none_takes_their_rules_about_pods():
    values = on_pool("kafka")
    rule = {"topologyKey": "shelf", "labelSelector": {}}
    values["affinity"] |= {"podAntiAffinity": {REQUIRED: [rule]}, "podAffinity": {REQUIRED: [rule]}}
    values["topologySpreadConstraints"] = [rule]

    pods = pod_specs(render(EVERY_POD, text=json.dumps(values)))

    assert {name: on_pool("kafka") for name in KINDS.values()} == {
        name: nodes_of(pod) for name, pod in pods.items()
    }
    assert [BROKERS] == [name for name, pod in pods.items() if "shelf" in json.dumps(pod)]


def test_each_kind_of_pod_may_have_other_nodes_or_any():
    values = on_pool("kafka") | {
        "schemaRegistry": on_pool("registry"),
        "externalAccess": {"router": on_pool("router")},
        "provisioning": on_pool("jobs"),
        "mirror": on_pool("mirror"),
        "console": {"nodeSelector": {}, "tolerations": [], "affinity": {"nodeAffinity": {}}},
    }

    pods = pod_specs(render(EVERY_POD, "zoneSpreadPreset=hard", text=json.dumps(values)))

    console = pods.pop(KINDS["console"])
    assert (None, None, {}) == (
        console.get("nodeSelector"),
        console.get("tolerations"),
        console["affinity"]["nodeAffinity"],
    )
    pools = {
        BROKERS: "kafka",
        KINDS["registry"]: "registry",
        KINDS["router"]: "router",
        KINDS["mirror"]: "mirror",
    }
    assert {name: on_pool(pools.get(name, "jobs")) for name in pods} == {
        name: nodes_of(pod) for name, pod in pods.items()
    }
    # Nodes of its own need not stand in three zones.
    assert [BROKERS] == [name for name, pod in pods.items() if "DoNotSchedule" in json.dumps(pod)]


def test_beside_one_broker_on_one_node_no_rollout_needs_a_second_node_or_zone():
    pods = pod_specs(render(GKE / "standard.yaml", EVERY_POD, "replicaCount=1"))

    strict = [name for name, pod in pods.items() if REQUIRED in str(pod) or "DoNotSchedule" in str(pod)]

    assert [BROKERS] == strict


def test_each_hook_has_a_deadline_and_the_balance_gets_its_wait_on_top():
    objects = render(EVERY_POD, "provisioning.deadlineSeconds=100,resizing.waitSeconds=20")

    assert {"preflight": 100, "balance": 120, "provisioning": 100, "test": 100} == {
        kind: objects[name]["spec"]["activeDeadlineSeconds"]
        for kind, name in KINDS.items()
        if name.startswith(("Job", "Pod"))
    }


def test_with_a_clouds_bucket_the_preflight_runs_the_only_image_of_the_brokers_and_the_jobs():
    pods = pod_specs(render("bucket.url=s3://backups/prod,image.tag=7,provisioning.topics[0].name=a"))

    assert {"kbroker:7-full"} == {each["image"] for pod in pods.values() for each in containers(pod)}


@pytest.mark.parametrize(
    "more", ["brokerRackAwareness.enabled=true", "rbac.create=false,maintenance.enabled=true"]
)
def test_common_annotations_reach_every_object_below_its_own_and_restart_no_pod(more):
    values = (EVERY_POD, SASL, CERT_MANAGER, MONITORING, more, "service.annotations.team=own")

    objects, without = render(*values, "commonAnnotations.team=shop"), render(*values)

    for name, each in without.items():
        assert {"team": "shop"} | each["metadata"].get("annotations", {}) == (
            objects[name]["metadata"]["annotations"]
        ), name
    assert pod_specs(without) == pod_specs(objects)
    assert without[BROKERS]["spec"] == objects[BROKERS]["spec"]


@pytest.mark.parametrize("more", [{}, {"maintenance": "Deployment/kbroker-maintenance-2"}])
def test_a_patch_reaches_only_its_kind_of_pod(more):
    kinds = more or KINDS
    patches = {
        kind: {"metadata": {"annotations": {"kind": kind}}, "spec": {"schedulerName": kind}} for kind in kinds
    }

    objects = render(
        EVERY_POD, text=json.dumps({"podPatches": patches, "maintenance": {"enabled": bool(more)}})
    )

    pods = {kind: objects[name]["spec"].get("template", objects[name]) for kind, name in kinds.items()}
    assert {kind: (kind, kind) for kind in kinds} == {
        kind: (pod["metadata"]["annotations"]["kind"], pod["spec"]["schedulerName"])
        for kind, pod in pods.items()
    }


PATCH = """
tolerations: [{key: old}]
podPatches:
  broker:
    spec:
      tolerations: [{key: new}]
      securityContext: {runAsUser: 1000680000}
      containers:
        - name: kbroker
          livenessProbe: null
          env: [{name: KBROKER_LOG, value: text}, {name: KAFKA_NUM_PARTITIONS, value: "3"}]
          volumeMounts: [{mountPath: /tmp, subPath: own}]
        - {name: agent, image: agent}
"""


def test_a_patch_merges_maps_and_named_entries_replaces_other_lists_and_removes_by_null():
    objects = render(text=PATCH)
    pod, before = (pod_specs(each)[BROKERS] for each in (objects, render()))
    (broker, agent), (expected,) = pod["containers"], before["containers"]

    del expected["livenessProbe"]
    next(each for each in expected["env"] if each["name"] == "KBROKER_LOG")["value"] = "text"
    expected["env"].append({"name": "KAFKA_NUM_PARTITIONS", "value": "3"})
    next(each for each in expected["volumeMounts"] if each["name"] == "tmp")["subPath"] = "own"
    assert (expected, {"name": "agent", "image": "agent"}) == (broker, agent)
    assert [{"key": "new"}] == pod["tolerations"]
    assert before["securityContext"] | {"runAsUser": 1000680000} == pod["securityContext"]
    assert isinstance(pod["securityContext"]["runAsUser"], int)
    assert expected["env"][-1] in pod_specs(objects)[KINDS["preflight"]]["containers"][0]["env"]


@pytest.mark.parametrize(
    "values, message",
    [
        ("podPatches.brokers.spec.hostname=a", "brokers.*not allowed"),
        ("podPatches.broker.containers[0].name=kbroker", "containers.*not allowed"),
        (
            "podPatches.broker.spec.containers[0].name=kafka",
            "no container kafka. Use one of kbroker, prepare",
        ),
    ],
)
def test_a_patch_that_misses_its_place_is_refused(values, message):
    with pytest.raises(CommandFailed, match=message):
        render(values)


@pytest.mark.parametrize(
    ("values", "expected"),
    [
        ("terminationGracePeriodSeconds=60", []),
        ("terminationGracePeriodSeconds=120", ["113000"]),
        (r"terminationGracePeriodSeconds=120,overrideConfiguration.kbroker\.stop\.timeout\.ms=9000", []),
    ],
)
def test_a_longer_grace_period_gives_a_stop_more_time(values, expected):
    variables = pod_specs(render(values))[BROKERS]["containers"][0]["env"]

    assert expected == [
        each["value"] for each in variables if each["name"] == "KAFKA_KBROKER_STOP_TIMEOUT_MS"
    ]


@pytest.mark.parametrize(
    ("values", "expected"),
    [
        ("terminationGracePeriodSeconds=18", []),
        ("terminationGracePeriodSeconds=15", ["3000"]),
        ("terminationGracePeriodSeconds=3", ["0"]),
        ("drainSeconds=59", ["0"]),
        (r"terminationGracePeriodSeconds=15,overrideConfiguration.kbroker\.stop\.notice\.ms=1000", []),
    ],
)
def test_a_short_grace_period_shortens_the_wait_for_consumers_but_not_the_stop_timeout(values, expected):
    variables = pod_specs(render(values))[BROKERS]["containers"][0]["env"]

    assert [{"name": "KAFKA_KBROKER_STOP_NOTICE_MS", "value": each} for each in expected] == [
        each for each in variables if each["name"].startswith("KAFKA_KBROKER_STOP_")
    ]


def test_each_hook_ignores_evictions_unless_its_restart_policy_forbids_that_rule():
    def ignoring(*values):
        objects = render(EVERY_POD, *values)
        return {kind for kind, name in KINDS.items() if "podFailurePolicy" in objects[name]["spec"]}

    assert {"preflight", "balance", "provisioning"} == ignoring()
    assert {"preflight", "provisioning"} == ignoring("podPatches.balance.spec.restartPolicy=OnFailure")


@pytest.mark.parametrize(
    "value, name",
    [
        ("image.repository=kbroker", "ghcr.io/owner/kbroker"),
        ("image.repository=ours", "ours"),
        ("image.registry=example.com", "example.com/kbroker"),
        ("global.imageRegistry=example.com", "example.com/kbroker"),
    ],
)
def test_a_published_chart_uses_the_pushed_image_unless_values_name_another(
    value, name, tmp_path, monkeypatch
):
    monkeypatch.setenv("PATH", programs.PATH)
    chart = dist.build_chart(tmp_path, "Owner/kbroker")

    pods = pod_specs(render("schemaRegistry.enabled=true", value, chart=chart))

    images = {each["image"] for pod in pods.values() for each in containers(pod)}
    assert {f"{name}:{version.current()}", f"{name}:{version.current()}-full"} == images
