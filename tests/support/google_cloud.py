"""`Google`: a stand-in for the programs that `make gke` calls, with one project in memory.

gcloud's replies have the fields of Google's REST resources. As there, a disabled service refuses calls, and nothing can be
created twice. tests/kubernetes/test_gke.py uses the real Helm and kubectl in place of the ones here.
"""

from __future__ import annotations

import json
from copy import deepcopy

from tools import gke, version

PROJECT, NUMBER = "my-project", "123456789012"
COMPUTE = f"https://www.googleapis.com/compute/v1/projects/{PROJECT}"
SERVICE_OF = {"compute": "compute", "container": "container", "artifacts": "artifactregistry"}
LOOKUPS = {"list", "describe", "get", "history", "info", "version", "get-credentials"}


def option(words, name):
    return words[words.index(name) + 1]


class Google(gke.Programs):
    def __init__(self, **quotas):
        self.quotas = {
            "SSD_TOTAL_GB": 1000,
            "IN_USE_ADDRESSES": 8,
            "STATIC_ADDRESSES": 8,
            "CPUS": 24,
        } | quotas
        self.core = {"account": "owner@example.com", "project": PROJECT}
        self.services, self.repositories, self.tags, self.clusters, self.addresses = [], [], [], [], []
        self.revisions = []
        self.uninstalled = set()  # programs
        self.calls = []
        self.fails = lambda command: False
        self.warning = ""

    @property
    def context(self):
        return f"gke_{PROJECT}_{self.clusters[0]['location']}_kbroker"

    @property
    def changes(self):
        return [each for each in self.calls if LOOKUPS.isdisjoint(each)]

    def has(self, program):
        return program not in self.uninstalled

    def call(self, command, *, capture):
        self.calls.append(command)
        if self.fails(command):
            if command[:2] == ["helm", "upgrade"]:
                self._upgrade(command, "failed")
            return 1, "", "ERROR: the service is currently unavailable"
        if command[1] in SERVICE_OF and f"{SERVICE_OF[command[1]]}.googleapis.com" not in self.services:
            return 1, "", "ERROR: SERVICE_DISABLED"
        return 0, json.dumps(getattr(self, f"_{command[0]}")(command[1:])), self.warning

    def _gcloud(self, words):
        if words[:2] == ["config", "list"]:
            return {"core": self.core}
        assert PROJECT == option(words, "--project")
        match words[: next(at for at, word in enumerate(words) if word.startswith("--"))]:
            case ["projects", "describe", _]:
                return {"projectId": PROJECT, "projectNumber": NUMBER, "lifecycleState": "ACTIVE"}
            case ["services", "list"]:
                return [{"config": {"name": name}, "state": "ENABLED"} for name in self.services]
            case ["services", "enable", *names]:
                self.services += names
            case ["compute", "regions", "describe", region]:
                zones = [
                    f"{COMPUTE}/zones/{region}-{each}" for each in ("bcd" if region == "us-east1" else "abcf")
                ]
                quotas = [
                    {"metric": name, "limit": free + 2.0, "usage": 2.0} for name, free in self.quotas.items()
                ]
                return {"name": region, "zones": zones, "quotas": quotas}
            case ["compute", "addresses", "create", *names]:
                region = f"{COMPUTE}/regions/{option(words, '--region')}"
                for name in names:
                    address = f"10.203.0.{201 + len(self.addresses)}"
                    self._create(self.addresses, name, address=address, region=region, status="RESERVED")
            case ["artifacts", "repositories", "create", name]:
                path = f"projects/{PROJECT}/locations/{option(words, '--location')}/repositories/{name}"
                self._create(self.repositories, path, format="DOCKER")
            case ["container", "clusters", "create" | "create-auto" as verb, name]:
                location = option(words, "--location")
                fields = {
                    "autopilot": {"enabled": True},
                    "locations": [f"{location}-{each}" for each in "abcf"],
                }
                if verb == "create":
                    fields = {"autopilot": {}, "locations": option(words, "--node-locations").split(",")}
                self._create(self.clusters, name, location=location, status="RUNNING", **fields)
            case ["container", "clusters", "get-credentials", _]:
                assert self.clusters[0]["location"] == option(words, "--location")
            case [*_, "addresses" | "repositories" | "clusters" as kind, "list"]:
                return getattr(self, kind)
            case ["artifacts", "docker", "tags", "list", _] if self.repositories:
                return self.tags
            case ["auth", "configure-docker", _] | ["artifacts", "repositories", "add-iam-policy-binding", _]:
                assert self.repositories
            case _:
                raise AssertionError(words)

    def _create(self, existing, name, **fields):
        assert name not in [each["name"] for each in existing], "ALREADY_EXISTS"
        existing.append({"name": name, **fields})

    def _docker(self, words):
        if words[0] == "push":
            image, tag = words[1].split(":")
            self.tags.append(
                {"image": image, "tag": f"{self.repositories[0]['name']}/packages/kbroker/tags/{tag}"}
            )

    def _kubectl(self, words):
        assert self.context in words
        match words[1]:
            case "secret":
                return {"data": dict.fromkeys(("ca.crt", "tls.crt", "tls.key"), "cGVt")}
            case "configmap":
                pods = {each["name"]: {"host": each["address"], "port": 9094} for each in self.addresses}
                return {"data": {"prepare.json": json.dumps({"external": {"pods": pods}})}}
            case "nodes,persistentvolumeclaims":
                zones = [] if self.clusters[0]["autopilot"] else self.clusters[0]["locations"]
                return {"items": [{"kind": "Node", "status": {}} for _ in zones]}

    def _helm(self, words):
        assert self.context == option(words, "--kube-context")
        match words[0]:
            case "list" | "history":
                return self.revisions
            case "get":
                return self.revisions[int(option(words, "--revision")) - 1]["values"]
            case "upgrade":
                self._upgrade(words, "deployed")

    def _upgrade(self, words, status):
        values = {
            "externalAccess": {"enabled": True},
            "networkPolicy": {"enabled": True, "allowExternal": False},
            "listeners": {"external": {"protocol": "SSL", "sslClientAuth": "required"}},
        }
        if "--reuse-values" in words:
            deployed = [each for each in self.revisions if each["status"] == "deployed"]
            values = deepcopy((deployed or self.revisions)[-1]["values"])
        for word in [each for each in words if "=" in each]:
            for assignment in [word] if "{" in word else word.split(","):
                path, text = assignment.split("=")
                *parents, name = path.split(".")
                place = values
                for parent in parents:
                    place = place.setdefault(parent, {})
                place[name] = text[1:-1].split(",") if "{" in text else int(text) if text.isdigit() else text
        number = len(self.revisions) + 1
        self.revisions.append(
            {"revision": number, "status": status, "app_version": version.current(), "values": values}
        )
