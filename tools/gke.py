"""Deploy kbroker to Google Kubernetes Engine, with a public endpoint that requires client certificates.

A run looks up what the project has, plans the commands for what is missing, shows them with their cost, asks, and runs
them. It keeps no state of its own, so a second run continues an interrupted one. helm/gke/README.md is its manual.

Invariants
----------
- Only a listing that succeeded shows that something is absent.
- Nothing changes before the user agrees, and nothing is ever deleted.
- Each call names its project or context. The cluster's login goes into a kubeconfig of its own.
"""

# ruff: noqa: T201, TID251 -- a command line, which waits on the real clock

from __future__ import annotations

import argparse
import base64
import ipaddress
import json
import os
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
import time
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Any

from tools import version

SERVICES = [f"{name}.googleapis.com" for name in ("compute", "container", "artifactregistry")]
TOOLS = {
    "gcloud": "See https://cloud.google.com/sdk/docs/install",
    "gke-gcloud-auth-plugin": "Run `gcloud components install gke-gcloud-auth-plugin`.",
    "kubectl": "Run `gcloud components install kubectl`.",
    "helm": "See https://helm.sh/docs/intro/install",
}
NO_DOCKER = "docker is not installed. Install it to build the image, or pass an existing image with --image."
STOCKOUT = (
    "If Google reports GCE_STOCKOUT, a zone has run out of machines. "
    "Delete the failed cluster, and then try again later or choose another region with --region."
)
BOOT_DISK_GB = {"autopilot": 100, "standard": 30}
# US dollars a month for a broker's pod or node: docs/reference/gke.md has the rates.
BROKER_DOLLARS = {"autopilot": 12, "standard": 27}
DISK_GIB_MIN = 10  # of a balanced disk
RETENTION_HOURS = 72
POLL_S, POLLS_MAX = 15, 120  # for a cluster that is being created
# gcloud ends with 0 after a listing that lacks a zone or a location, and only warns.
INCOMPLETE = re.compile("did not respond|did not succeed|Failed to list")
# Stands in a planned command for the addresses, which are known once they are reserved.
ADDRESSES = "ADDRESSES"
CHANGES = "docs/kubernetes-changes.md"
# The settings that no run changes afterwards, and the page for each change.
FIXED = {
    "version": f"{CHANGES}#upgrades",
    "image": f"{CHANGES}#upgrades",
    "brokers": "helm/gke/README.md#size",
    "disk_size": f"{CHANGES}#nodes-and-volumes",
    "mode": "helm/gke/README.md#removing-everything",
}

Command = list[str]


class Stop(Exception):
    """The run cannot go on. The text names the cause and the fix."""


@dataclass(frozen=True)
class Setup:
    """The deployment that the user wants."""

    project: str
    region: str = "us-central1"
    mode: str = "standard"
    brokers: int = 3
    disk_size: str = "40Gi"
    allow: tuple[str, ...] = ()
    image: str = ""  # REPOSITORY:TAG, unless it is built from this clone
    version: str = version.current()
    location: str = ""  # of the cluster: the region, or one of its zones

    @property
    def context(self) -> str:
        return f"gke_{self.project}_{self.location}_kbroker"

    @property
    def repository(self) -> str:
        return f"{self.region}-docker.pkg.dev/{self.project}/kbroker"

    @property
    def own_image(self) -> str:
        return f"{self.repository}/kbroker:{self.version}"

    @property
    def address_names(self) -> list[str]:
        return [f"kbroker-{id}" for id in range(self.brokers)]

    @property
    def disk_gib(self) -> int:
        number = self.disk_size.rstrip("MGTi")
        return round(
            float(number) * {"M": 2**-10, "G": 1, "T": 2**10, "": 2**-30}[self.disk_size[len(number) :][:1]]
        )

    def gcloud(self, words: str, *, ask: bool = False) -> Command:
        return ["gcloud", *words.split(), "--project", self.project, *([] if ask else ["--quiet"])]

    def kubectl(self, words: str) -> Command:
        return ["kubectl", *words.split(), "--context", self.context, "--namespace", "kbroker"]

    def helm(self, words: str) -> Command:
        return ["helm", *words.split(), "--kube-context", self.context, "--namespace", "kbroker"]

    def get_credentials(self) -> Command:
        return self.gcloud(f"container clusters get-credentials kbroker --location {self.location}")


@dataclass
class Found:
    """The state of the project. While a service is disabled, all later fields are unknown."""

    number: str
    disabled: list[str]
    zones: list[str] = field(default_factory=lambda: ["ZONE1", "ZONE2", "ZONE3"])
    free: dict[str, float] = field(default_factory=dict)  # of each quota
    addresses: dict[str, Any] = field(default_factory=dict)
    has_repository: bool = False
    has_image: bool = False
    has_cluster: bool = False
    nodes: int = 0
    disks: int = 0
    status: str = ""  # of the release's last revision
    has_served: bool = False  # some revision has succeeded
    admits_vpc: bool = False  # the release does not restrict who connects to port 9092
    settings: dict[str, Any] = field(
        default_factory=dict
    )  # of the cluster and the release, as fields of Setup


class Programs:
    """Runs gcloud, Docker, kubectl and Helm in the root of the clone."""

    kubeconfig = Path(os.devnull)

    def search_path(self) -> str:
        """Return PATH plus gcloud's own directory, because Homebrew does not link gcloud's components into PATH."""
        gcloud = shutil.which("gcloud")
        components = [str(Path(gcloud).resolve().parent)] if gcloud else []
        return os.pathsep.join([*os.get_exec_path(), *components])

    def has(self, program: str) -> bool:
        return shutil.which(program, path=self.search_path()) is not None

    def for_shell(self, command: Command) -> Command:
        """Return a kubectl or Helm command in a form that works in the user's shell without any setup."""
        program, *arguments = command
        if not shutil.which(program):
            program = shutil.which(program, path=self.search_path()) or program
        return [program, *arguments, "--kubeconfig", str(self.kubeconfig)]

    def call(self, command: Command, *, capture: bool) -> tuple[int, str, str]:
        """Return the exit status, and the output and errors if they are captured."""
        pipe = subprocess.PIPE if capture else None
        variables = os.environ | {"KUBECONFIG": str(self.kubeconfig), "PATH": self.search_path()}
        with subprocess.Popen(
            command, cwd=version.ROOT, env=variables, stdout=pipe, stderr=pipe, text=True
        ) as process:
            try:
                output, errors = process.communicate()
            except KeyboardInterrupt:
                process.communicate()  # Helm marks its release as failed, which would else stay locked
                raise
        return process.returncode, output or "", errors or ""

    def run(self, command: Command, *, capture: bool = True) -> str:
        status, output, errors = self.call(command, capture=capture)
        if status or INCOMPLETE.search(errors):
            raise Stop(f"this command failed: {shlex.join(command)}\n{errors}".strip())
        return output

    def read(self, command: Command) -> Any:
        output = self.run([*command, "--format=json" if command[0] == "gcloud" else "--output=json"])
        try:
            return json.loads(output)
        except ValueError:
            raise Stop(f"this command printed no JSON: {shlex.join(command)}") from None


def deploy(programs: Programs, given: dict[str, Any], *, dry_run: bool, yes: bool) -> None:
    """Bring the project to the set-up that has the `given` fields."""
    if missing := missing_tools(programs, may_build="image" not in given):
        if dry_run:
            preview(given)
        raise Stop("\n".join(missing))
    project = check_login(programs, given.get("project"))
    setup, found = review(programs, given | {"project": project})
    if dry_run:
        return
    if found.disabled:
        confirm("Enable the services (free of charge)?", yes=yes)
        programs.run(plan(setup, found)[0], capture=False)
        setup, found = review(programs, given | {"project": project})
        if found.disabled:
            raise Stop("Google is still enabling the services. Repeat this command in a few minutes")
    confirm("Run these commands?", yes=yes)
    home = Path(os.environ.get("XDG_CONFIG_HOME") or Path.home() / ".config").absolute()
    folder = home / "kbroker" / "gke" / f"{project}-{setup.region}"
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    programs.kubeconfig = folder / "kubeconfig"
    command: Command = []
    try:
        for command in plan(setup, found):
            filled = with_addresses(programs, setup, command)
            print(f"\n$ {shlex.join(filled)}", flush=True)
            programs.run(filled, capture=False)
        options = shlex.quote(str(save_client_files(programs, setup, folder)))
    except Stop as stop:
        hint = "Repeat `make gke` with the same options to continue. See helm/gke/README.md#when-a-step-fails"
        if command[1:3] == ["container", "clusters"] and command != setup.get_credentials():
            hint += f"\n{STOCKOUT}"
        raise Stop(f"{stop}\n{hint}") from None
    finally:
        show(
            "To use kubectl and Helm with this cluster, run:",
            [["export", f"KUBECONFIG={programs.kubeconfig}"]],
        )
        show_removal(programs, setup)
    print("\nkbroker passed its test inside the cluster. Access from this machine has not been tested.")
    if setup.allow:
        print("If kcat cannot connect, check that --allow includes this machine's public IP address.")
    if not programs.has("kcat"):
        print("kcat is not installed. Run `brew install kcat` or `sudo apt-get install kcat` first.")
    print("Write and read a record:")
    print(f"  echo hello | kcat -F {options} -t greetings -P\n  kcat -F {options} -t greetings -C -e")


def missing_tools(programs: Programs, *, may_build: bool) -> list[str]:
    """Return a message for each missing tool. If only Docker is missing, the plan decides whether it is needed."""
    missing = [f"{name} is not installed. {fix}" for name, fix in TOOLS.items() if not programs.has(name)]
    if missing and may_build and not programs.has("docker"):
        missing.append(NO_DOCKER)
    return missing


def preview(given: dict[str, Any]) -> None:
    """Show the plan for an empty project, without running any tool."""
    found = Found("PROJECT_NUMBER", SERVICES)
    setup = settle({"project": "PROJECT"} | given, found)
    show_plan(setup, plan(setup, found), ["Some tools are missing, so this plan assumes an empty project."])


def check_login(programs: Programs, project: str | None) -> str:
    """Check the login, and return the project."""
    core = programs.read(["gcloud", "config", "list", "--quiet"]).get("core", {})
    if not core.get("account"):
        raise Stop("gcloud is not logged in. Run `gcloud auth login`")
    if not (project := project or core.get("project")):
        raise Stop(
            'no project is selected. Add ARGS="--project ID". To see your project IDs, run `gcloud '
            "projects list`"
        )
    return project


def review(programs: Programs, given: dict[str, Any]) -> tuple[Setup, Found]:
    """Look the project up, check the options against it, and show the plan."""
    with tempfile.TemporaryDirectory() as folder:
        programs.kubeconfig = Path(folder, "kubeconfig")
        found = look_up(programs, Setup(**given), any_region="region" not in given)
    setup = settle(given, found)
    warnings = check_quotas(setup, found)
    if setup.mode == "autopilot" and setup.brokers > 1 and not found.has_cluster:
        warnings.append(
            "Google does not promise that Autopilot adds nodes in the three zones that the brokers need. "
            "--mode standard creates them with the cluster."
        )
    if found.admits_vpc:
        warnings.append(
            "The installed release also accepts connections to port 9092 from the whole VPC network. "
            "To restrict that port, see helm/gke/README.md#network-access"
        )
    commands = plan(setup, found)
    if any(command[0] == "docker" for command in commands):
        if not programs.has("docker"):
            raise Stop(NO_DOCKER)
        programs.run(["docker", "info"])
        programs.run(["docker", "buildx", "version"])
    show_plan(setup, commands, warnings)
    return setup, found


def show_plan(setup: Setup, commands: list[Command], warnings: list[str]) -> None:
    print(f"Project {setup.project}, region {setup.region}: {describe(setup)}")
    sources = ", ".join(setup.allow) or "anywhere"
    print(f"Clients outside the cluster need a certificate, and may connect from {sources}.")
    print("By default, every pod in the cluster can connect without a certificate.")
    show("Commands:", commands)
    print(f"\nEstimated cost: {dollars(setup)} US dollars a month at the rates of us-central1.")
    if setup.mode == "standard":
        print(
            "The higher figure includes an extra node, which GKE adds if its own pods leave too little room."
        )
    print(
        "Traffic and the nodes' addresses cost extra, as does the cluster (73 dollars) outside the free tier."
    )
    for warning in warnings:
        print(f"Warning: {warning}")


def look_up(programs: Programs, setup: Setup, *, any_region: bool) -> Found:
    number = programs.read(setup.gcloud(f"projects describe {setup.project}"))["projectNumber"]
    enabled = {each["config"]["name"] for each in programs.read(setup.gcloud("services list --enabled"))}
    found = Found(number, [each for each in SERVICES if each not in enabled])
    if found.disabled:
        return found
    if cluster := look_up_cluster(programs, setup, any_region=any_region):
        setup = replace(setup, region=region_of(cluster), location=cluster["location"])
        mode = "autopilot" if cluster.get("autopilot", {}).get("enabled") else "standard"
        found.has_cluster = True
        found.settings = {"region": setup.region, "location": setup.location, "mode": mode}
        programs.run(setup.get_credentials())
        objects = programs.read(setup.kubectl("get nodes,persistentvolumeclaims"))["items"]
        found.nodes = sum(each["kind"] == "Node" for each in objects)
        found.disks = sum(each["status"].get("phase") == "Bound" for each in objects)
        look_up_release(programs, setup, found)
    region = programs.read(setup.gcloud(f"compute regions describe {setup.region}"))
    zones = sorted(url.rpartition("/")[2] for url in region["zones"])
    # A longer name, such as us-central1-ai1a, is a zone for accelerators.
    found.zones = cluster["locations"] if cluster else [zone for zone in zones if zone[:-2] == setup.region]
    found.free = {each["metric"]: each["limit"] - each["usage"] for each in region.get("quotas", [])}
    found.addresses = look_up_addresses(programs, setup)
    repositories = programs.read(setup.gcloud(f"artifacts repositories list --location {setup.region}"))
    found.has_repository = any(each["name"].rpartition("/")[2] == "kbroker" for each in repositories)
    if found.has_repository:
        tags = programs.read(setup.gcloud(f"artifacts docker tags list {setup.repository}"))
        found.has_image = setup.own_image in [
            f"{each['image']}:{each['tag'].rpartition('/')[2]}" for each in tags
        ]
    return found


def look_up_cluster(programs: Programs, setup: Setup, *, any_region: bool) -> Any:
    """Return the cluster named kbroker, or None. Google goes on creating one after gcloud was interrupted."""
    for _ in range(POLLS_MAX):
        named = [
            each
            for each in programs.read(setup.gcloud("container clusters list"))
            if each["name"] == "kbroker"
        ]
        match [each for each in named if any_region or region_of(each) == setup.region]:
            case []:
                return None
            case [{"status": "RUNNING" | "RECONCILING"} as cluster]:
                return cluster
            case [{"status": "PROVISIONING"}]:
                print("Waiting for Google, which is still creating the cluster.", flush=True)
                time.sleep(POLL_S)
            case [cluster]:
                raise Stop(explain_status(setup, cluster))
            case _:
                raise Stop("the project has several clusters named kbroker. Choose one with --region")
    raise Stop("Google is still creating the cluster. Repeat this command later")


def explain_status(setup: Setup, cluster: Any) -> str:
    """Return the message for a cluster that cannot be used."""
    inspect, delete = (
        shlex.join(
            setup.gcloud(f"container clusters {verb} kbroker --location {cluster['location']}", ask=True)
        )
        for verb in ("describe", "delete")
    )
    message = f"The cluster has the status {cluster['status']}. To see the reason, run:\n  {inspect}"
    if cluster["status"] == "ERROR":
        message += f"\n{STOCKOUT}\nIf the cluster has no data that you need, delete it with:\n  {delete}"
    return message


def region_of(cluster: Any) -> str:
    return "-".join(cluster["location"].split("-")[:2])


def look_up_release(programs: Programs, setup: Setup, found: Found) -> None:
    if not programs.read(setup.helm("list --filter ^kbroker$ --deployed --failed --pending --uninstalling")):
        return
    history = programs.read(setup.helm("history kbroker"))
    last, served = history[-1], [each for each in history if each["status"] == "deployed"]
    found.status, found.has_served = last["status"], bool(served)
    if found.status not in ("deployed", "failed"):
        unlock = setup.kubectl(f"delete secret sh.helm.release.v1.kbroker.v{last['revision']}")
        fix = unlock if found.status.startswith("pending") else setup.helm("uninstall kbroker")
        raise Stop(
            f"the release is {found.status}. If no Helm command is still running, run: {shlex.join(fix)}"
        )
    values, *earlier = (
        programs.read(setup.helm(f"get values kbroker --all --revision {each['revision']}"))
        for each in [last, *served[-1:]]
    )
    networks = [
        each["externalAccess"]["service"].pop("loadBalancerSourceRanges", None) for each in (values, *earlier)
    ]
    # Helm would reuse the earlier values, and so undo a change that may be half done.
    if earlier and earlier != [values]:
        raise Stop(f"the release's last upgrade failed. Repeat it or roll it back. See {CHANGES}")
    access, listener, image = values["externalAccess"], values["listeners"]["external"], values["image"]
    addresses = access["enabled"] and access["service"].get("loadBalancerIPs")
    if not addresses or (listener["protocol"], listener["sslClientAuth"]) != ("SSL", "required"):
        raise Stop(
            "the release does not use reserved addresses with mutual TLS. Manage it with Helm instead. See "
            f"{CHANGES}"
        )
    # The values files for GKE set allowExternal, so a release without it is older than they are, and has stayed open.
    policy = values["networkPolicy"]
    found.admits_vpc = policy.get("allowExternal") is not False or not policy["enabled"]
    found.settings |= {
        "version": last["app_version"],
        "image": f"{image['repository']}:{image['tag'] or last['app_version']}",
        "brokers": values.get("replicaCount") or len(addresses),
        "disk_size": values["persistence"]["size"],
        "allow": tuple(networks[0] or ()),
    }


def look_up_addresses(programs: Programs, setup: Setup) -> dict[str, Any]:
    listed = programs.read(setup.gcloud("compute addresses list"))
    return {
        each["name"]: each for each in listed if each.get("region", "").rpartition("/")[2] == setup.region
    }


def settle(given: dict[str, Any], found: Found) -> Setup:
    """Complete the options from what exists, and refuse those that contradict it."""
    setup = Setup(**found.settings | given | {"version": Setup.version})
    for name, page in FIXED.items():
        wanted = getattr(setup, name)
        # A wrong image may be why the install failed.
        if found.settings.get(name, wanted) != wanted and (name != "image" or found.has_served):
            change = f"{name.replace('_', ' ')} from {found.settings[name]} to {wanted}"
            raise Stop(f"this command cannot change the {change}. See {page}")
    if len(found.zones) < min(setup.brokers, 3):
        raise Stop(
            f"{setup.brokers} brokers need three zones, but the available zones are only "
            f"{', '.join(found.zones)}. Add --brokers 1"
        )
    return replace(
        setup, location=setup.location or (setup.region if setup.mode == "autopilot" else found.zones[0])
    )


def needs(setup: Setup, found: Found, *, spare_nodes: int = 0) -> dict[str, int]:
    """Return how much of each of the region's quotas the missing parts take."""
    all_nodes = setup.brokers if setup.mode == "standard" else min(setup.brokers, 3)
    nodes, disks = max(all_nodes - found.nodes, 0), max(setup.brokers - found.disks, 0)
    states = [found.addresses.get(name, {}).get("status") for name in setup.address_names]
    if found.has_served:
        nodes, disks, states = 0, 0, []
    nodes += spare_nodes
    return {
        "SSD_TOTAL_GB": nodes * BOOT_DISK_GB[setup.mode] + disks * setup.disk_gib,
        "IN_USE_ADDRESSES": nodes + sum(state != "IN_USE" for state in states),
        "STATIC_ADDRESSES": states.count(None),
        "CPUS": 2 * nodes,
    }


def shortages(setup: Setup, found: Found, *, spare_nodes: int = 0) -> str:
    return "; ".join(
        f"{quota} has {found.free[quota]:.0f} free, and {needed} are needed"
        for quota, needed in needs(setup, found, spare_nodes=spare_nodes).items()
        if needed > max(found.free.get(quota, needed), 0)
    )


def check_quotas(setup: Setup, found: Found) -> list[str]:
    """Refuse a set-up that does not fit, with the nearest one that does. Return the warnings."""
    if found.disabled:
        return ["quotas, zones and existing resources can be read only once the services are enabled."]
    if short := shortages(setup, found):
        smaller = [
            replace(setup, brokers=brokers, disk_size=size, mode=mode)
            for brokers in (setup.brokers, min(setup.brokers, 3), 1)
            for size in (setup.disk_size, f"{min(setup.disk_gib, 40)}Gi", f"{DISK_GIB_MIN}Gi")
            for mode in (setup.mode, found.settings.get("mode", "standard"))
        ]
        fits = [describe(each) for each in smaller if not found.status and not shortages(each, found)]
        raise Stop(
            f"the quotas of {setup.region} are too small: {short}.\n"
            + (f"These options fit your quotas: {fits[0]}\n" if fits else "")
            + "Request higher quotas at "
            f"https://console.cloud.google.com/iam-admin/quotas?project={setup.project}"
        )
    warnings = [
        f"Google did not report the quota {each}." for each in needs(setup, found) if each not in found.free
    ]
    may_add_node = setup.mode == "standard" and found.nodes <= setup.brokers
    if short := shortages(setup, found, spare_nodes=1):
        warnings.append(f"there is no room for a spare node, which a node upgrade needs: {short}.")
        if may_add_node:
            warnings.append(
                "GKE may need an extra node for its own pods, and the quotas do not allow one. "
                "If a broker or the test pod stays Pending, request a higher quota."
            )
    elif may_add_node and (short := shortages(setup, found, spare_nodes=2)):
        warnings.append(
            f"If GKE adds an extra node for its own pods, no quota is left for node upgrades ({short}). "
            "Request a higher quota in that case."
        )
    return warnings


def describe(setup: Setup) -> str:
    return f"--mode {setup.mode} --brokers {setup.brokers} --disk-size {setup.disk_size}"


def dollars(setup: Setup) -> str:
    """Return the monthly cost, without and with an extra node. Autopilot does not bill for nodes."""
    balancers = 18 + 7.3 * max(setup.brokers - 5, 0)
    low = round(setup.brokers * (BROKER_DOLLARS[setup.mode] + 0.1 * setup.disk_gib) + balancers)
    return f"{low} to {low + BROKER_DOLLARS['standard']}" if setup.mode == "standard" else str(low)


def plan(setup: Setup, found: Found) -> list[Command]:
    """Return the commands for what is missing. The image comes first, since the cluster costs money while it waits."""
    commands = [setup.gcloud(f"services enable {' '.join(found.disabled)}")] if found.disabled else []
    if setup.image in ("", setup.own_image) and not found.has_served:
        commands += plan_image(setup, found)
    if not found.has_cluster:
        commands.append(plan_cluster(setup, found.zones[: min(setup.brokers, 3)]))
    commands += [
        setup.get_credentials(),
        ["kubectl", "config", "set-context", setup.context, "--namespace", "kbroker"],
    ]
    if not found.status and (names := [name for name in setup.address_names if name not in found.addresses]):
        commands.append(setup.gcloud(f"compute addresses create {' '.join(names)} --region {setup.region}"))
    if found.status != "deployed" or setup.allow != found.settings["allow"]:
        commands.append(plan_release(setup, found))
    return [*commands, setup.helm("test kbroker --logs --timeout 10m")]


def plan_image(setup: Setup, found: Found) -> list[Command]:
    repository, commands = f"kbroker --location {setup.region}", []
    if not found.has_repository:
        commands.append(
            setup.gcloud(f"artifacts repositories create {repository} --repository-format docker")
        )
    if not found.has_image:
        commands += [
            setup.gcloud(f"auth configure-docker {setup.region}-docker.pkg.dev"),
            f"docker build --platform linux/amd64 -f docker/Dockerfile -t {setup.own_image} .".split(),
            ["docker", "push", setup.own_image],
        ]
    nodes = f"serviceAccount:{found.number}-compute@developer.gserviceaccount.com"
    binding = f"--member {nodes} --role roles/artifactregistry.reader"
    return [*commands, setup.gcloud(f"artifacts repositories add-iam-policy-binding {repository} {binding}")]


def plan_cluster(setup: Setup, zones: list[str]) -> Command:
    if setup.mode == "autopilot":
        return setup.gcloud(f"container clusters create-auto kbroker --location {setup.location}")
    nodes = setup.brokers // len(zones)
    return setup.gcloud(
        f"container clusters create kbroker --location {setup.location} --node-locations {','.join(zones)} "
        f"--machine-type e2-medium --disk-type pd-balanced --disk-size {BOOT_DISK_GB['standard']} "
        f"--workload-pool {setup.project}.svc.id.goog --enable-ip-alias --enable-dataplane-v2 "
        f"--num-nodes {nodes} --enable-autoscaling --min-nodes {nodes} --max-nodes {nodes + 1}"
    )


def plan_release(setup: Setup, found: Found) -> Command:
    values = "--reuse-values"
    if not found.status:
        values = (
            f"--create-namespace -f helm/gke/{setup.mode}.yaml -f helm/gke/public.yaml "
            f"--set replicaCount={setup.brokers} --set persistence.size={setup.disk_size} "
            rf"--set overrideConfiguration.log\.retention\.hours={RETENTION_HOURS} "
            f"--set externalAccess.service.loadBalancerIPs={{{ADDRESSES}}}"
        )
    if not found.has_served:
        repository, _, tag = (setup.image or setup.own_image).rpartition(":")
        values += f" --set-string image.repository={repository},image.tag={tag}"
    if setup.allow:
        values += f" --set externalAccess.service.loadBalancerSourceRanges={{{','.join(setup.allow)}}}"
    return setup.helm(f"upgrade --install kbroker helm/kbroker --wait --timeout 20m {values}")


def removal(programs: Programs, setup: Setup) -> list[Command]:
    """Return the commands that delete everything, without --quiet, so that gcloud asks."""
    deletions = [
        f"container clusters delete kbroker --location {setup.location}",
        f"compute addresses delete {' '.join(setup.address_names)} --region {setup.region}",
        f"artifacts repositories delete kbroker --location {setup.region}",
        "compute disks list",
    ]
    # Disks outlive their cluster. Deleting the namespace deletes the claims, and the cluster must then keep
    # running until it has deleted their volumes.
    release = [
        setup.helm("uninstall kbroker"),
        setup.kubectl("delete namespace kbroker"),
        setup.kubectl("wait persistentvolumes --all --for=delete --timeout=5m"),
    ]
    return [
        # A failed run may not have written the kubeconfig.
        ["env", f"KUBECONFIG={programs.kubeconfig}", *setup.get_credentials()],
        *map(programs.for_shell, release),
        *(setup.gcloud(each, ask=True) for each in deletions),
    ]


def show_removal(programs: Programs, setup: Setup) -> None:
    print("\nGoogle bills until you remove everything. These commands also delete all records:")
    # The braces make the shell read the whole block first, so that gcloud's prompts do not consume pasted lines.
    print("  {", *map(shlex.join, removal(programs, setup)), sep="\n    ", end="\n  }\n")
    show(
        "The last command lists the project's remaining disks, which are still billed. Kubernetes disks are\n"
        "named pvc-..., and may belong to other clusters. Check that a disk's description mentions\n"
        "data-kbroker-N and that you no longer need it, and then delete it by name:",
        [setup.gcloud(f"compute disks {verb} NAME --zone ZONE", ask=True) for verb in ("describe", "delete")],
    )


def with_addresses(programs: Programs, setup: Setup, command: Command) -> Command:
    if not any(f"{{{ADDRESSES}}}" in word for word in command):
        return command
    reserved = look_up_addresses(programs, setup)
    if missing := set(setup.address_names) - {name for name, each in reserved.items() if "address" in each}:
        raise Stop(f"Google does not list the address {min(missing)} yet")
    listed = ",".join(reserved[name]["address"] for name in setup.address_names)
    return [word.replace(f"{{{ADDRESSES}}}", f"{{{listed}}}") for word in command]


def save_client_files(programs: Programs, setup: Setup, folder: Path) -> Path:
    """Write the client's certificate, its key and librdkafka's options. Return the file of options."""
    secret = programs.read(setup.kubectl("get secret kbroker-client"))["data"]
    prepared = json.loads(programs.read(setup.kubectl("get configmap kbroker"))["data"]["prepare.json"])
    servers = ",".join(f"{each['host']}:{each['port']}" for each in prepared["external"]["pods"].values())
    options, files = f"bootstrap.servers={servers}\nsecurity.protocol=SSL\n", {}
    for option, name in {"ca": "ca.crt", "certificate": "tls.crt", "key": "tls.key"}.items():
        options += f"ssl.{option}.location={folder / name}\n"
        files[name] = base64.b64decode(secret[name])
    for name, content in (files | {"kcat.conf": options.encode()}).items():
        with tempfile.NamedTemporaryFile(dir=folder, delete=False) as file:  # has the mode 0600
            file.write(content)
        os.replace(file.name, folder / name)
    return folder / "kcat.conf"


def show(title: str, commands: list[Command]) -> None:
    print(f"\n{title}", *map(shlex.join, commands), sep="\n  ", flush=True)


def confirm(question: str, *, yes: bool) -> None:
    if not yes and not sys.stdin.isatty():
        raise Stop("cannot ask for confirmation without a terminal. Add --yes to run these commands")
    if not yes and input(f"\n{question} [y/N] ").strip().lower() not in ("y", "yes"):
        raise Stop("cancelled")


def matching(pattern: str, expected: str, text: str) -> str:
    if not re.fullmatch(pattern, text, re.ASCII):
        raise argparse.ArgumentTypeError(f"{text!r} is not {expected}")
    return text


def disk_size(text: str) -> str:
    size = matching(r"[1-9]\d+(Gi?B?)?", f"a size of at least {DISK_GIB_MIN} GiB", text)
    return f"{size.rstrip('GiB')}Gi"


def networks(text: str) -> list[str]:
    try:
        return [str(ipaddress.IPv4Network(each.strip())) for each in text.split(",")]
    except ValueError as error:
        raise argparse.ArgumentTypeError(f"expected IPv4 networks such as 203.0.113.0/24: {error}") from None


def main(argv: list[str], programs: Programs) -> None:
    parser = argparse.ArgumentParser(
        "make gke", usage='make gke ARGS="OPTION..."', description=__doc__.partition("\n")[0]
    )
    add = parser.add_argument
    add(
        "--project",
        type=partial(matching, r"[a-z][a-z\d-]+", "a valid project ID"),
        help="Google Cloud project ID (default: gcloud's current project)",
    )
    add(
        "--region",
        type=partial(matching, r"[a-z]+-[a-z]+\d+", "a region"),
        help=f"Google Cloud region (default: {Setup.region})",
    )
    add(
        "--mode",
        type=str.lower,
        choices=list(BOOT_DISK_GB),
        help=f"GKE mode (default for a new cluster: {Setup.mode})",
    )
    add("--brokers", type=int, choices=(1, 3, 6, 9), help=f"number of brokers (default: {Setup.brokers})")
    add(
        "--disk-size",
        type=disk_size,
        metavar="GIB",
        help=f"disk size of each broker (default: {Setup.disk_size})",
    )
    add(
        "--allow",
        type=networks,
        action="extend",
        metavar="CIDR,...",
        help="networks that clients may connect from (default: all)",
    )
    add(
        "--image",
        type=partial(matching, r"\w[\w.:/-]*:[\w.-]+", "REPOSITORY:TAG"),
        help="existing image to deploy (default: build one on this machine)",
    )
    add("--dry-run", action="store_true", help="run the checks and show the plan without changing anything")
    add("--yes", action="store_true", help="do not ask for confirmation")
    given = {name: value for name, value in vars(parser.parse_args(argv)).items() if value is not None}
    dry_run, yes = given.pop("dry_run"), given.pop("yes")
    if "allow" in given:
        given["allow"] = tuple(given["allow"])
    try:
        deploy(programs, given, dry_run=dry_run, yes=yes)
    except (Stop, OSError) as stop:
        raise SystemExit(f"Error: {stop}") from None
    except (KeyboardInterrupt, EOFError):
        raise SystemExit("\nInterrupted. Repeat `make gke` with the same options to continue.") from None


if __name__ == "__main__":
    main(sys.argv[1:], Programs())
