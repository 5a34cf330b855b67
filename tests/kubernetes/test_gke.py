"""helm/gke, as far as it can be checked without GKE. Its README names the sources of Autopilot's rules."""

from __future__ import annotations

import pytest
import yaml

from tests.kubernetes.chart import GKE, SHARED, containers, pod_specs, render
from tests.kubernetes.cluster import LIMIT_S
from tests.kubernetes.release import PODS

pytestmark = pytest.mark.timeout(3 * LIMIT_S)

AUTOPILOT = GKE / "autopilot.yaml"
VOLUME_FIELDS = {"name", "configMap", "emptyDir", "persistentVolumeClaim", "projected", "secret"}


def amount(quantity):
    """Return a quantity in vCPU or GiB."""
    number = str(quantity).rstrip("mMGi")
    return float(number) / {"": 1, "m": 1000, "Mi": 1024, "Gi": 1}[str(quantity).removeprefix(number)]


def broken_rules(objects):
    broken = set()
    for pod in pod_specs(objects).values():
        for container in containers(pod):
            requests, security = container["resources"]["requests"], container["securityContext"]
            cpu, memory, disk = (
                amount(requests.get(name, 0)) for name in ("cpu", "memory", "ephemeral-storage")
            )
            rules = {
                "minimum": cpu % 0.25 == 0 and cpu > 0 and memory >= 0.5,
                "ratio": cpu <= memory <= 6.5 * cpu,
                "ephemeral storage": amount("10Mi") <= disk <= 10,
                "limits": requests == container["resources"]["limits"],
                "anti-affinity": cpu >= 0.5 or "podAntiAffinity" not in pod.get("affinity", {}),
                "privileges": security["capabilities"] == {"drop": ["ALL"]}
                and not security.get("privileged"),
                "host namespaces": not {"hostNetwork", "hostPID", "hostIPC"} & pod.keys(),
                "host ports": not any("hostPort" in port for port in container.get("ports", [])),
                "volumes": all(volume.keys() <= VOLUME_FIELDS for volume in pod.get("volumes", [])),
            }
            broken |= {rule for rule, holds in rules.items() if not holds}
    return broken


def test_every_pod_keeps_the_rules_of_autopilot():
    parts = "provisioning.topics[0].name=orders,schemaRegistry.enabled=true,console.enabled=true"
    objects = render(
        AUTOPILOT, GKE / "public.yaml", SHARED, parts, "mirror.enabled=true,mirror.sourceSecret=old"
    )

    assert (9, set()) == (len(pod_specs(objects)), broken_rules(objects))


@pytest.mark.parametrize(
    "change, rules",
    [
        ("podAntiAffinityPreset=hard", {"anti-affinity"}),
        ("resources.requests.cpu=100m", {"minimum", "ratio", "limits"}),
        ("containerSecurityContext.capabilities.add={NET_ADMIN}", {"privileges"}),
    ],
)
def test_the_check_finds_broken_rules(change, rules):
    assert rules == broken_rules(render(AUTOPILOT, change))


def test_the_api_server_accepts_the_objects_for_disks_and_backups(local_cluster, release):
    texts = [path.read_text() for path in (GKE / "objects").iterdir()]
    text = (
        "---\n".join(texts)
        .replace("BACKUP", "20270131-0400")
        .replace("ID", "0")
        .replace("REGION", "us-central1")
        .replace("SIZE", "47Gi")
    )
    objects = list(yaml.safe_load_all(text))

    assert 7 == len(release.validate(objects))


@pytest.mark.parametrize(
    "mode, first", [("autopilot", 201), pytest.param("standard", 211, marks=pytest.mark.long)]
)
def test_the_walk_through_serves_at_its_static_addresses(local_cluster, release, mode, first):
    addresses = {pod: f"10.203.0.{number}" for number, pod in enumerate(PODS, first)}
    reserved = f"externalAccess.service.loadBalancerIPs={{{','.join(addresses.values())}}}"
    release.install(
        GKE / f"{mode}.yaml", GKE / "public.yaml", "persistence.storageClass=local", reserved, wait=False
    )
    assert f"check that {addresses[PODS[2]]} of externalAccess" in release.waits_for(PODS[2])
    assert {} == release.containers()
    for pod in PODS:
        release.load_balancer(f"{pod}-external")
    release.wait_until_ready()
    for pod, node in release.nodes().items():
        local_cluster.route(addresses[pod], node)

    assert [f"{address}:9094" for address in addresses.values()] == release.follow_notes().split(",")
    assert 3 == len(set(release.nodes().values()))
    findings = release.test()
    assert "ok\texternal: broker 2: consume" in findings
    assert "ok\tzones\t1 in zone-1, 1 in zone-2, 1 in zone-3" in findings
