"""helm/gke, as far as it can be checked without GKE. Its README names the sources of Autopilot's rules."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor

import pytest
import yaml

from tests.kubernetes.chart import GKE, SHARED, containers, pod_specs, render
from tests.kubernetes.cluster import LIMIT_S
from tests.kubernetes.release import PODS, Release
from tests.support import clients
from tests.support.google_cloud import Google
from tools import gke
from tools.image import IMAGE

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


def sources_by_port(*values):
    """Return the peers that may connect to each port. None means any source."""
    objects = render(*values, GKE / "public.yaml", "schemaRegistry.enabled=true,console.enabled=true")
    return {
        port["port"]: rule.get("from")
        for each in objects.values()
        if each["kind"] == "NetworkPolicy"
        for rule in each["spec"].get("ingress", [])
        for port in rule["ports"]
    }


@pytest.mark.parametrize("mode", ["autopilot", "standard"])
def test_the_client_ports_admit_only_pods_and_the_other_ports_keep_their_defaults(mode):
    defaults, sources = sources_by_port(), sources_by_port(GKE / f"{mode}.yaml")

    for port in (9092, 8081, 9088):
        assert [{"podSelector": {}}] == defaults.pop(port)
        assert [{"namespaceSelector": {}}] == [
            peer for peer in sources.pop(port) if "podSelector" not in peer
        ]
    assert defaults == sources
    assert (None, None) == (sources[9094], sources[9404])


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


class OnLocalCluster(gke.Programs):
    """Sends kubectl and Helm to the local cluster, and all else to the stand-in for Google."""

    def __init__(self, cluster, google):
        self.cluster, self.google = cluster, google
        self.helm_options = []

    def has(self, program):
        return True

    def call(self, command, *, capture):
        if command[0] in ("kubectl", "helm"):
            options = self.helm_options if command[1] == "upgrade" else []
            words = self.cluster.outside(f"KUBECONFIG={self.kubeconfig}", *command, *options)
            return super().call(words, capture=capture)
        if "get-credentials" in command:
            config = self.cluster.kubectl("config", "view", "--flatten")
            self.kubeconfig.touch(mode=0o600)
            self.kubeconfig.write_text(config.replace(self.cluster.context, self.google.context))
        return self.google.call(command, capture=capture)


@pytest.fixture
def gke_release(local_cluster, tmp_path, monkeypatch):
    """The release that `make gke` will install, with volumes of GKE's class."""
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    local_cluster.provide_class("standard-rwo")
    release = Release(local_cluster, "kbroker", tmp_path)
    yield release
    print(release.describe())
    release.helm("uninstall", "kbroker", "--ignore-not-found")
    release.kubectl("delete", "namespace", "kbroker", "--ignore-not-found")


@pytest.mark.parametrize("mode", ["autopilot", pytest.param("standard", marks=pytest.mark.long)])
def test_make_gke_continues_a_failed_install_and_kcat_reads_a_record(local_cluster, gke_release, mode, capfd):
    clients.require("kcat", "apt-get install kcat")
    release, programs = gke_release, OnLocalCluster(local_cluster, Google())
    programs.helm_options = ["--timeout=1s"]
    with pytest.raises(SystemExit, match="failed: helm upgrade"):
        gke.main(["--yes", f"--mode={mode}", "--image=localhost/mistyped:1", "--disk-size=12"], programs)
    programs.helm_options = [f"--timeout={LIMIT_S}s"]
    addresses = {each["name"]: each["address"] for each in programs.google.addresses}

    with ThreadPoolExecutor() as background:
        done = background.submit(gke.main, ["--yes", f"--image={IMAGE}"], programs)
        assert f"check that {addresses[PODS[2]]} in externalAccess" in release.waits_for(PODS[2])
        assert {} == release.containers()
        for pod, node in release.nodes().items():
            local_cluster.route(addresses[pod], node)
            release.load_balancer(f"{pod}-external")
        done.result()

    printed = capfd.readouterr().out
    assert "ok\texternal: broker 2: consume" in printed
    assert "ok\tzones\t1 in zone-1, 1 in zone-2, 1 in zone-3" in printed
    assert "hello\n" == release.type(printed.partition("Write and read a record:")[2])
    assert [f"{address}:9094" for address in addresses.values()] == release.follow_notes().split(",")

    before = release.containers()
    with pytest.raises(SystemExit, match="disk size from 12Gi to 20Gi"):
        gke.main(["--yes", "--disk-size=20"], programs)
    gke.main(["--yes", "--allow=10.200.0.0/24"], programs)
    assert ["10.200.0.0/24"] == release.get("service", "kbroker-0-external")["spec"][
        "loadBalancerSourceRanges"
    ]
    assert before == release.containers()
