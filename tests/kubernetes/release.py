"""`Release`: the chart, installed in a namespace of its own that enforces the Pod Security Standard "restricted"."""

from __future__ import annotations

import json
import re
import secrets
import shlex
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from tests.kubernetes.chart import CHART, flags
from tests.kubernetes.cluster import Cluster, CommandFailed, eventually, run

PODS = ("kbroker-0", "kbroker-1", "kbroker-2")
POD = PODS[0]
BROKERS = "--selector=app.kubernetes.io/component=broker"


@contextmanager
def in_new_namespace(cluster: Cluster, folder: Path) -> Iterator[Release]:
    namespace = f"kbroker-test-{secrets.token_hex(4)}"
    metadata = {"name": namespace, "labels": {"pod-security.kubernetes.io/enforce": "restricted"}}
    cluster.apply({"apiVersion": "v1", "kind": "Namespace", "metadata": metadata})
    cluster.provide_volumes()
    release = Release(cluster, namespace, folder)
    try:
        yield release
    finally:
        try:
            release.helm("uninstall", "kbroker", "--ignore-not-found")
        finally:
            cluster.kubectl("delete", "namespace", namespace, "--wait=false")


class Release:
    """A release named kbroker. Its clients keep their certificates in `folder`."""

    def __init__(self, cluster: Cluster, namespace: str, folder: Path) -> None:
        self.cluster = cluster
        self.namespace = namespace
        self.folder = folder

    def kubectl(self, *arguments, stdin: str = "") -> str:
        return self.cluster.kubectl("--namespace", self.namespace, *arguments, stdin=stdin)

    def helm(self, *arguments, stdin: str = "") -> str:
        return self.cluster.helm("--namespace", self.namespace, *arguments, stdin=stdin)

    def get(self, *arguments) -> dict:
        return self.cluster.get("--namespace", self.namespace, *arguments)

    def install(self, *values, chart: Path = CHART, wait: bool = True) -> None:
        options = ["--values=-", *flags(values), *["--wait"] * wait]
        self.helm("install", "kbroker", chart, *options, stdin=json.dumps(self.cluster.values))

    def upgrade(self, *values, chart: Path = CHART, wait: bool = True) -> None:
        self.helm("upgrade", "kbroker", chart, "--reuse-values", *flags(values), *["--wait"] * wait)

    def upgrade_confirmed(self, *values) -> None:
        """Run an upgrade that the preflight job refuses, and repeat it with the confirmation from the message."""
        with pytest.raises(CommandFailed, match="needs a confirmation") as refusal:
            self.upgrade(*values)
        self.upgrade(*values, re.search(r"confirmUpgrade=[\w-]+", str(refusal.value))[0])

    def type(self, script: str) -> str:
        """Run commands of the manual in `folder`."""
        place, chart = f"--namespace {self.namespace}", self.folder / "helm" / "kbroker"
        if not chart.exists():
            chart.parent.symlink_to(CHART.parent)
        context = shlex.quote(self.cluster.context)
        lines = [
            f"cd {shlex.quote(str(self.folder))}",
            f'kubectl() {{ command kubectl --context {context} {place} "$@"; }}',
            f'helm() {{ command helm --kube-context {context} {place} "$@"; }}',
        ]
        return run(*self.cluster.outside("sh", "-ec", "\n".join([*lines, script])))

    def secrets(self) -> dict[str, dict]:
        """Return the content of the chart's secrets by name."""
        found = self.get("secrets", "--selector=app.kubernetes.io/name=kbroker")["items"]
        return {each["metadata"]["name"]: each["data"] for each in found}

    def validate(self, objects) -> list[str]:
        """Return the objects that the API server would create. Unknown fields are errors."""
        strictly = ["--dry-run=server", "--validate=strict", "--output=name"]
        eventually(lambda: self.get("serviceaccount", "default"), "the namespace")
        return self.kubectl(
            "create", *strictly, "--filename=-", stdin="".join(map(json.dumps, objects))
        ).split()

    def wait_until_ready(self) -> None:
        pods = [f"kbroker-{id}" for id in range(self.get("statefulset", "kbroker")["spec"]["replicas"])]
        eventually(
            lambda: self.kubectl("wait", "pod", *pods, "--for=condition=Ready", "--timeout=10s"), "ready pods"
        )

    def containers(self) -> dict[str, str]:
        """Return the id of each broker's container by its pod. A restart changes it."""
        return {
            pod["metadata"]["name"]: status["containerID"]
            for pod in self.get("pods", BROKERS)["items"]
            for status in pod["status"].get("containerStatuses", [])
            if "containerID" in status
        }

    def nodes(self) -> dict[str, str]:
        """Return the node of each broker's pod."""
        return {
            pod["metadata"]["name"]: pod["spec"].get("nodeName") for pod in self.get("pods", BROKERS)["items"]
        }

    def logs(self) -> str:
        return self.kubectl("logs", BROKERS, "--tail=-1")

    def is_ready(self) -> bool:
        conditions = self.get("pod", POD)["status"].get("conditions", [])
        return ("Ready", "True") in [(each["type"], each["status"]) for each in conditions]

    def inside(self, *command, stdin: str = "", pod: str = POD) -> str:
        """Run a command in a broker's container."""
        return self.kubectl("exec", "--stdin", pod, "--", *command, stdin=stdin)

    def kbroker(self, *arguments, stdin: str = "", pod: str = POD) -> str:
        """Run the command line in a broker's container, once the brokers answer."""
        eventually(lambda: self.inside("kbroker", "group", "list", "--output=json", pod=pod), "the brokers")
        return self.inside("kbroker", *arguments, stdin=stdin, pod=pod)

    def as_admin(self, *arguments, stdin: str = "") -> str:
        """Run the command line in a broker's container, where the client listener speaks SASL_SSL."""
        script = 'KBROKER_PASSWORD=$(cat /mnt/users/admin) kbroker "$@" -b kbroker --ca /mnt/pod/ca.crt --sasl-user admin'
        return self.inside("sh", "-c", script, "-", *arguments, stdin=stdin)

    def status(self) -> dict:
        return json.loads(self.kbroker("cluster", "status", "--output=json"))

    def test(self) -> str:
        """Run `helm test`, and return its findings."""
        return self.helm("test", "kbroker", "--logs")

    def waits_for(self, pod: str) -> str:
        """Return the last thing that a pod's init container waits for, once there is one."""
        return eventually(
            lambda: re.findall(r"waiting: (.*)", self.kubectl("logs", pod, "--container=prepare")),
            f"the wait of {pod}",
        )[-1]

    def partitions(self, topic: str, pod: str = POD) -> list[dict]:
        return json.loads(self.inside("kbroker", "topic", "describe", topic, "--output=json", pod=pod))[
            "partitions"
        ]

    def follow_notes(self) -> str:
        """Type the commands that Helm printed, which end with `kbroker doctor` from outside. Return the addresses."""
        script = [
            f"cd {shlex.quote(str(self.folder))}",
            f'kubectl() {{ command kubectl --context {shlex.quote(self.cluster.context)} "$@"; }}',
            f'kbroker() {{ {shlex.quote(sys.executable)} -m kbroker "$@" -b "$KBROKER_BOOTSTRAP"; }}',
            *re.findall(r"^  .*", self.helm("get", "notes", "kbroker"), re.MULTILINE),
            'echo "$KBROKER_BOOTSTRAP"',
        ]
        command = self.cluster.outside("sh", "-ec", "\n".join(script))
        return eventually(lambda: run(*command), "an answer from outside").split()[-1]

    def load_balancer(self, service: str) -> str:
        """Return the address of a load balancer, once it has one."""
        eventually(lambda: self.get("service", service), "the service")
        self.cluster.give_address(self.namespace, service)
        ingress = eventually(
            lambda: self.get("service", service)["status"]["loadBalancer"].get("ingress"), "the load balancer"
        )
        return ingress[0].get("hostname") or ingress[0]["ip"]

    def describe(self) -> str:
        """Return pods, events and logs, for the report of a failed test."""
        logs = ["logs", "--selector=app.kubernetes.io/name=kbroker", "--all-containers", "--ignore-errors"]
        parts = []
        for arguments in (["get", "pods", "--output=wide"], ["events"], [*logs, "--prefix", "--tail=30"]):
            with suppress(CommandFailed):
                parts.append(self.kubectl(*arguments))
        return "\n".join(parts)
