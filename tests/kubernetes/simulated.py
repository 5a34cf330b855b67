"""`SimulatedRelease`: Helm's steps and the chart's jobs in this process, with the namespace as a dictionary.

The chart is rendered by Helm, and the jobs are its rendered scripts with the rights of their rendered Role. They reach
real brokers if a test passes some. No pod runs: each change makes one ready pod of the StatefulSet's template.
test_options.py tests the image's check of the options, and test_rollout.py the check of a rollout, so both are left out.
"""

from __future__ import annotations

import importlib
import json
import os
import re
import shutil
import sys
import tempfile
from collections.abc import Callable
from contextlib import contextmanager
from copy import deepcopy
from pathlib import Path
from unittest.mock import patch
from urllib.parse import unquote

from tests.kubernetes.chart import CHART, ONE, render

# A call of `lookup`, with its kind and name.
LOOKUP = re.compile(r'lookup "\S+" ("\w+") \S+ (\([^()]*\)|[$\w.]+)')
KINDS = {"configmaps": "ConfigMap", "secrets": "Secret", "statefulsets": "StatefulSet", "pods": "Pod"}
READY = {"conditions": [{"type": "Ready", "status": "True"}]}


class Refused(Exception):
    """A job has failed. The text is its message."""


def merged(old, new):
    """Return the result of a JSON merge patch."""
    if not isinstance(new, dict):
        return new
    old = old or {}
    return {
        key: each
        for key, each in (old | {k: merged(old.get(k), v) for k, v in new.items()}).items()
        if each is not None
    }


def events_of(each: dict) -> list[str]:
    return each["metadata"].get("annotations", {}).get("helm.sh/hook", "").split(",")


class SimulatedRelease:
    """A release of one broker, named kbroker, in the namespace shop."""

    def __init__(self, folder: Path, bootstrap: str = "") -> None:
        self.folder, self.bootstrap = folder, bootstrap
        self.objects: dict[str, dict] = {}
        self.revisions: list[dict[str, dict]] = []
        self.attempts: list[dict[str, dict]] = []  # the installs and upgrades, including the refused ones
        # A broker's admin port on this machine, at which the jobs find the pod's metrics.
        self.admin_port: int | None = None
        # Called with the pod's template, between the preflight job and the later jobs. If it raises, the pod is not ready.
        self.roll_out: Callable[[dict], object] = lambda template: None

    def deploy(self, *values: str, looks_up: bool = False, chart: Path = CHART, **more) -> None:
        """Install or upgrade. Without `looks_up`, the chart is rendered as Argo CD does."""
        if looks_up:
            chart = self._chart_with_lookups()
        objects = render(ONE, *values, text=json.dumps(more), chart=chart)
        self.attempts.append(objects)
        self.change(objects, "upgrade" if self.revisions else "install")

    def deploy_confirmed(self, *values: str, **more) -> str:
        """Follow the advice of a refused upgrade, and return the confirmation."""
        word = re.search(r"--set (confirmUpgrade=\S+)", self.refusal(*values, **more))[1]
        self.deploy(*values, word, **more)
        return word

    def refusal(self, *values: str, **more) -> str:
        """Upgrade, and return the message of the job that fails, or an empty string."""
        try:
            self.deploy(*values, **more)
        except Refused as refusal:
            return str(refusal)
        return ""

    def roll_back(self, revision: int) -> None:
        self.change(self.revisions[revision - 1], "rollback")

    def change(self, objects: dict[str, dict], event: str) -> None:
        """Apply a rendering between the hooks of this event."""
        self._run_hooks(objects, f"pre-{event}")
        ordinary = {name: each for name, each in objects.items() if events_of(each) == [""]}
        for name in (self.revisions or [{}])[-1].keys() - ordinary.keys():
            self.objects.pop(name, None)
        for name, each in deepcopy(ordinary).items():
            metadata = merged(self.objects.get(name, {}).get("metadata"), each["metadata"])
            self.objects[name] = each | {"metadata": metadata | {"uid": name}}
        self.revisions.append(objects)
        for name, pod in (("StatefulSet/kbroker", "kbroker-0"), ("Deployment/kbroker-console", "console")):
            self.objects.pop(f"Pod/{pod}", None)
            if name in ordinary and (spec := ordinary[name]["spec"])["replicas"]:
                self.objects[f"Pod/{pod}"] = merged(
                    spec["template"], {"metadata": {"name": pod}, "status": READY}
                )
        brokers = self.objects["StatefulSet/kbroker"]
        for id in range(brokers["spec"]["replicas"]):
            claim = {"kind": "PersistentVolumeClaim", "metadata": {"name": f"data-kbroker-{id}"}}
            self.objects[f"PersistentVolumeClaim/data-kbroker-{id}"] = claim
        try:
            self.roll_out(brokers["spec"]["template"])
        except Exception:
            self.objects["Pod/kbroker-0"]["status"] = {}
            raise
        brokers["status"] = {"readyReplicas": brokers["spec"]["replicas"]}
        self._run_hooks(objects, f"post-{event}")

    def uninstall(self) -> None:
        kept = ("PersistentVolumeClaim/", "Secret/")
        self.objects = {name: each for name, each in self.objects.items() if name.startswith(kept)}
        self.revisions = []

    def _run_hooks(self, objects: dict[str, dict], event: str) -> None:
        hooks = {name: each for name, each in objects.items() if event in events_of(each)}
        self.objects |= hooks
        for name in [name for name in hooks if name.startswith("Job/")]:
            with self.script(hooks[name]["spec"]["template"]["spec"]) as module:
                try:
                    module.main()
                except sys.modules["kube"].Failure as failure:
                    raise Refused(str(failure)) from None
        for name in hooks:
            del self.objects[name]

    @contextmanager
    def script(self, pod: dict):
        """Import the script that this pod runs, with the pod's files, variables and rights."""
        root = Path(tempfile.mkdtemp(dir=self.folder))
        (container,), volumes = pod["containers"], {each["name"]: each for each in pod["volumes"]}
        files = self.objects[f"ConfigMap/{volumes['chart']['projected']['sources'][0]['configMap']['name']}"]
        (chart := root / "chart").mkdir()
        for name, text in files["data"].items():
            text = text.replace("/mnt/shared/config", "/mnt/chart").replace("/mnt/", f"{root}/")
            (chart / name).write_text(text.replace("kbroker.shop.svc.cluster.local:9092", self.bootstrap))
        if "account" in volumes:
            (root / "account").mkdir()
        variables = {each["name"]: each.get("value", "1") for each in container["env"]}
        with patch.dict(os.environ, variables), patch.object(sys, "path", [str(chart), *sys.path]):
            try:
                importlib.import_module("kube").request = self._api_for(pod.get("serviceAccountName"))
                module = importlib.import_module(container["command"][-1])
                if module.__name__ == "preflight":
                    module.options.faults = module.options.absent = lambda wanted: []
                    module.check_rollout = lambda *_: None
                    module.versions.ADMIN_PORT = self.admin_port
                yield module
            finally:
                for script in chart.glob("*.py"):
                    sys.modules.pop(script.stem, None)

    def _api_for(self, account: str | None):
        def request(path, method="GET", body=None):
            resource, name, selector = re.search(r"shop/(\w+)(?:/(.+)|\?labelSelector=(.+))?", path).groups()
            verb = {"GET": "get" if name else "list", "POST": "create", "PATCH": "patch"}[method]
            assert any(
                resource in rule["resources"]
                and verb in rule["verbs"]
                and name in rule.get("resourceNames", [name])
                for rule in self.objects[f"Role/{account}"]["rules"]
            ), f"the Role forbids {verb} {path}"
            if verb == "list":
                return {"items": self._pods(dict(each.split("=") for each in unquote(selector).split(",")))}
            key = f"{KINDS[resource]}/{name or body['metadata']['name']}"
            if body:
                self.objects[key] = merged(self.objects.get(key), body)
            if key not in self.objects:
                raise sys.modules["kube"].NotFound(path)
            return deepcopy(self.objects[key])

        return request

    def _pods(self, labels: dict[str, str]) -> list[dict]:
        address = {"status": {"podIP": self.admin_port and "127.0.0.1"}}
        return [
            merged(each, address)
            for name, each in self.objects.items()
            if name.startswith("Pod/") and labels.items() <= each["metadata"]["labels"].items()
        ]

    def _chart_with_lookups(self) -> Path:
        """Return a copy of the chart in which `lookup` finds this namespace's objects."""
        found: dict[str, dict] = {}
        keys = [
            "ConfigMap/kbroker",
            "NetworkPolicy/kbroker",
            "Deployment/kbroker-console",
            "StatefulSet/kbroker",
        ]
        for key in keys + [key for key in self.objects if key.startswith("PersistentVolumeClaim/")]:
            if each := deepcopy(self.objects.get(key)):
                each["data"] = {"cluster.json": each.get("data", {}).get("cluster.json")}
                found.setdefault(each["kind"], {})[each["metadata"]["name"]] = each
        objects = json.dumps(json.dumps(found))
        copy = shutil.copytree(CHART, Path(tempfile.mkdtemp(dir=self.folder), "kbroker"))
        for file in (copy / "templates").iterdir():
            file.write_text(
                LOOKUP.sub(
                    lambda call: f"dig {call[1]} {call[2]} dict (fromJson {objects})", file.read_text()
                )
            )
        return copy
