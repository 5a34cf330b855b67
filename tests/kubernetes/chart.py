"""The chart's files, and what Helm renders from them without a cluster."""

from __future__ import annotations

import os
import re
from copy import deepcopy
from functools import cache
from pathlib import Path

import yaml

from tests.kubernetes.cluster import run

ROOT = Path(__file__).resolve().parents[2]
CHART = ROOT / "helm" / "kbroker"
GKE = ROOT / "helm" / "gke"
# `helm package` of the first released chart, which ran one broker.
RELEASED = Path(__file__).parent / "released" / "kbroker-0.1.0.tgz"
# `helm package` of a chart that rendered the authority and the passwords.
RENDERED_SECRETS = RELEASED.with_name("kbroker-0.2.0.tgz")
# `helm package` of a chart whose voters were the first pods, and whose single broker admitted no other.
FIXED_VOTERS = RELEASED.with_name("kbroker-0.5.0.tgz")
# `helm package` of the last chart that admitted every source by default, and noted none of the ACLs that it granted.
CHART_0_25 = RELEASED.with_name("kbroker-0.25.0.tgz")

SASL = "listeners.client.protocol=SASL_SSL"
# The local cluster shares the host's disk, which may be nearly full.
ANY_DISK = r"overrideConfiguration.kbroker\.move\.disk\.percent\.max=100"
ONE = "replicaCount=1"
EXTERNAL = "externalAccess.enabled=true"
NODE_PORT = f"{EXTERNAL},externalAccess.service.type=NodePort"
SHARED = f"{EXTERNAL},externalAccess.service.type=SharedLoadBalancer,externalAccess.service.domain=kafka.test"
CERT_MANAGER = "tls.certManager.enabled=true,tls.certManager.issuerRef.name=ours"
MONITORING = ",".join(
    f"metrics.{part}.enabled=true" for part in ("serviceMonitor", "prometheusRule", "dashboard")
)


def examples() -> list[str]:
    """Return the files of values that the manual shows."""
    return re.findall(r"```yaml\n(.*?)```", (ROOT / "docs/kubernetes.md").read_text(), re.DOTALL)


def example(containing: str) -> str:
    (found,) = [text for text in examples() if containing in text]
    return found


def commands(containing: str) -> str:
    """Return a block of commands of the manual on changes, as a script."""
    blocks = re.findall(r"```console\n(.*?)```", (ROOT / "docs/kubernetes-changes.md").read_text(), re.DOTALL)
    (found,) = [text for text in blocks if containing in text]
    return re.sub(r"^\$ ", "", found, flags=re.MULTILINE)


def flags(values) -> list[str]:
    """Return Helm's options for files of values (Path) and assignments (str)."""
    return [f"--values={each}" if isinstance(each, Path) else f"--set={each}" for each in values]


def render(
    *values, text: str = "", release: str = "kbroker", namespace: str = "shop", chart: Path = CHART
) -> dict[str, dict]:
    """Return the objects of a release by KIND/NAME. `text` is one more file of values."""
    command = ["helm", "--kubeconfig", os.devnull, "template", release, chart, "--namespace", namespace]
    objects = yaml.load_all(run(*command, *flags(values), "--values=-", stdin=text), yaml.CSafeLoader)
    return {f"{each['kind']}/{each['metadata']['name']}": each for each in objects if each}


def render_once(*values: str) -> dict[str, dict]:
    """Return a copy of what `render` gave for these assignments first. For fixtures, which many tests call alike."""
    return deepcopy(_first_rendering(*values))


_first_rendering = cache(render)


def pod_specs(objects: dict[str, dict]) -> dict[str, dict]:
    return {
        name: each["spec"].get("template", each)["spec"]
        for name, each in objects.items()
        if each["kind"] in ("StatefulSet", "Deployment", "Job", "Pod")
    }


def containers(spec: dict) -> list[dict]:
    return [*spec.get("initContainers", []), *spec["containers"]]


def mounted_options(objects):
    """Return the ConfigMaps from which a broker's pod gets server.properties, with that text."""
    (volume,) = [
        each for each in pod_specs(objects)["StatefulSet/kbroker"]["volumes"] if each["name"] == "chart"
    ]
    names = [
        f"ConfigMap/{each['configMap']['name']}"
        for each in volume["projected"]["sources"]
        if "configMap" in each
    ]
    return {name: text for name in names if (text := objects[name]["data"].get("server.properties"))}
