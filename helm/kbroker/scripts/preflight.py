"""The hook before an install, an upgrade and a rollback. Its failure keeps Helm from changing any pod.

It refuses a change that the running cluster would not survive, empties the brokers that leave, and creates the secrets.
It learns what runs from the API, because Helm renders nothing anew for a rollback, and Argo CD renders without a cluster.
"""

import json
import re
import sys
import time
from pathlib import Path
from typing import Any
from urllib.parse import quote

import credentials
import rollout
from kube import Failure, find, own, request

WANTED = Path("/mnt/chart/wanted.json")
# The annotation of the release's ConfigMap that asks balance.py to work.
RESIZED = "kbroker/resized"
# Helm gives up earlier, unless its --timeout is raised. The cluster goes on either way.
EMPTYING_S_MAX = 24 * 3600
# A refusal waits for a pod that is just starting. Where all are ready, it outlasts an address that DNS has cached.
PATIENCE_S, PATIENCE_ALL_READY_S = 8, 45
WAYS_ON = """\
To go on nevertheless, set forceUpgrade=true; a rollback takes --no-hooks.
Helm 3 leaves a refused rollback pending, and takes no upgrade until you run:
  kubectl -n {namespace} delete secret -l owner=helm,name={release},status=pending-rollback"""

Json = dict[str, Any]


class Refusal(Failure):
    """The change would harm the cluster. forceUpgrade overrides it."""


def main() -> None:
    wanted = json.loads(WANTED.read_text())
    config = find(own(f"configmaps/{wanted['name']}"))
    installed = json.loads(config["data"].get("cluster.json", "{}")) if config else {}
    steps = [check_name, check_older_volumes]
    if installed.get("links") and has_formed(wanted):
        steps += [check_voters, check_links, empty_leaving_brokers, check_rollout]
    for step in steps:
        try:
            step(wanted, installed)
        except Refusal as refusal:
            if not wanted["force"]:
                raise Failure(f"{refusal}.\n{WAYS_ON.format_map(wanted)}") from None
            print(f"forceUpgrade overrides: {refusal}", flush=True)
    credentials.ensure(wanted["secrets"])
    if config and installed.get("brokers", 1) != wanted["brokers"]:
        ask_for_balance(wanted)


def ask_for_balance(wanted: Json) -> None:
    request(own(f"configmaps/{wanted['name']}"), "PATCH", {"metadata": {"annotations": {RESIZED: "true"}}})


def broker_pods(wanted: Json) -> dict[str, Json]:
    return {
        pod["metadata"]["name"]: pod
        for pod in request(own(f"pods?labelSelector={quote(wanted['selector'])}"))["items"]
    }


def has_formed(wanted: Json) -> bool:
    """Tell whether the first broker may be a voter. Until a growth restarts it, it runs alone and can stay so."""
    first = broker_pods(wanted).get(f"{wanted['name']}-0")
    return first is None or "kbroker/voters" in first["metadata"].get("annotations", {})


def check_name(wanted: Json, installed: Json) -> None:
    for pod in broker_pods(wanted):
        if (name := pod.rpartition("-")[0]) != wanted["name"]:
            raise Refusal(
                f"the brokers are named {name}, and as {wanted['name']} they would start on empty volumes: "
                f"set fullnameOverride={name}"
            )


def check_older_volumes(wanted: Json, installed: Json) -> None:
    """Refuse to leave volumes behind that an earlier chart named. Only `helm template` misses them: it looks nothing up."""
    if not (older := wanted["olderName"]):
        return
    names = names_with_volumes(wanted)
    # A release that already has volumes of today's name holds its data there.
    if older in names and wanted["name"] not in names:
        raise Refusal(
            f"the volumes are named data-{older}-N, and as {wanted['name']} the brokers would start on empty ones: "
            f"set fullnameOverride={older}"
        )


def names_with_volumes(wanted: Json) -> set[str]:
    """Return the full names in the claims of brokers, but for those that are labelled as another release's.

    A cut name may be that of two releases. A claim that was restored from a snapshot may have no labels.
    """
    own_labels = dict(each.split("=") for each in wanted["selector"].split(","))
    names = set()
    for claim in request(own("persistentvolumeclaims"))["items"]:
        labels = claim["metadata"].get("labels", {})
        found = re.fullmatch(r"data-(.+)-\d+", claim["metadata"]["name"])
        if found and all(labels.get(label, value) == value for label, value in own_labels.items()):
            names.add(found[1])
    return names


def check_voters(wanted: Json, installed: Json) -> None:
    if wanted["voters"] != (voters := installed["voters"]):
        raise Refusal(
            f"this cluster has {voters} voters, and the chart cannot change that: keep voterCount, and replicaCount at "
            "least as high"
        )


def check_links(wanted: Json, installed: Json) -> None:
    new, old = wanted["links"], installed["links"]
    if new and not (new[0] in old and old[0] in new):
        raise Refusal(
            "listeners.interbroker.protocol changes in three upgrades: set listeners.interbroker.acceptBoth=true, then "
            "the protocol, then acceptBoth=false"
        )


def empty_leaving_brokers(wanted: Json, installed: Json) -> None:
    # `kubectl scale` may have added pods.
    count = max([installed["brokers"], *(int(pod.rpartition("-")[2]) + 1 for pod in broker_pods(wanted))])
    if not (leaving := [str(id) for id in range(wanted["brokers"], count)]):
        return
    from commands import attempt, cluster_status  # an install does not wait for kbroker's imports

    listed = ", ".join(leaving)
    remove = ("kbroker", "cluster", "remove", *leaving, "--if-exists")
    if (begun := attempt(*remove, "--no-wait")).failed:
        try:
            brokers = cluster_status()["brokers"]
        except Failure as failure:
            raise Refusal(
                f"broker {listed} cannot be emptied, because the cluster does not answer ({failure}): let it run, and "
                "change listeners.client, tls and sasl in another upgrade than replicaCount"
            ) from None
        if any(each["replicas"] or each["voter"] for each in brokers if str(each["id"]) in leaving):
            raise Refusal(
                f"broker {listed} cannot be emptied: {begun.stderr.strip().removeprefix('Error: ')}"
            )
        return
    ask_for_balance(wanted)  # also if this upgrade is abandoned
    print(f"emptying broker {listed}; if Helm's --timeout ends first, repeat the upgrade", flush=True)
    emptied = attempt(*remove, f"--timeout={EMPTYING_S_MAX}", shows_progress=True)
    if emptied.failed:
        raise Failure(
            f"broker {listed} is not empty yet: see `kbroker cluster status`, and repeat the upgrade"
        )
    print(emptied.stdout, end="", flush=True)


def check_rollout(wanted: Json, installed: Json) -> None:
    began = time.monotonic()
    while True:
        found = broker_pods(wanted)
        staying = range(min(wanted["brokers"], installed["brokers"]))
        pods = [state_of(found.get(f"{wanted['name']}-{id}"), id, wanted) for id in staying]
        cost = rollout.stopped(pods) and rollout.cost(pods, installed["voters"], status_if_known())
        if not cost:
            return
        patience_s = PATIENCE_ALL_READY_S if all(pod.is_ready for pod in pods) else PATIENCE_S
        if time.monotonic() - began > patience_s:
            raise Refusal(
                f"{cost}. Wait until `kbroker cluster status` shows all replicas in sync. If this upgrade is to mend a "
                "pod, add updateStrategy.type=OnDelete, delete that pod, and upgrade with RollingUpdate once it is ready"
            )
        time.sleep(2)


def state_of(pod: Json | None, id: int, wanted: Json) -> rollout.Pod:
    if pod is None or "deletionTimestamp" in pod["metadata"]:
        return rollout.Pod()
    conditions = {each["type"]: each["status"] for each in pod["status"].get("conditions", [])}
    is_outdated = pod["metadata"].get("annotations", {}).get("kbroker/template") != wanted["template"]
    return rollout.Pod(conditions.get("Ready") == "True", is_outdated and id >= wanted["replacesFrom"])


def status_if_known() -> Json | None:
    """Ask the cluster. The job has the new values' login, which brokers with another client listener refuse."""
    from commands import cluster_status

    try:
        return dict(cluster_status())
    except Failure as failure:
        print(f"judging by the pods alone: {failure}", flush=True)
        return None


if __name__ == "__main__":
    try:
        main()
    except Failure as failure:
        sys.exit(f"refused, and no broker was stopped: {failure}")
