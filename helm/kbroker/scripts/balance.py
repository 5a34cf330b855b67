"""The hook after an upgrade or a rollback: does the work that preflight.py has noted.

Work that cannot be done now stays noted for the next upgrade. A failed hook would make --atomic take serving brokers away
again, and would make Helm reuse the values from before this upgrade.
"""

import json
import sys

import notes
from commands import attempt, cluster_status, described, kbroker, wait_for_brokers, wanted
from kube import Failure


def main() -> None:
    noted = notes.read(wanted())
    if notes.MAINTENANCE_ENDS in noted:
        notes.write(wanted(), notes.MAINTENANCE_ENDS, None)
    if not noted.keys() & {notes.RESIZED, notes.RECOUNTED}:
        return
    try:
        absent = wait_for_brokers(joining=notes.RESIZED in noted)
        if notes.RECOUNTED in noted:
            set_voters()
            notes.write(wanted(), notes.RECOUNTED, None)
        if notes.RESIZED in noted:
            balance(absent, was_single=noted[notes.RESIZED] == "1")
    except Failure as failure:
        print(f"the cluster is not settled, and the next upgrade tries again: {failure}")


def set_voters() -> None:
    if wanted()["brokers"] == 1:
        return
    try:
        print(
            kbroker("config", "set", "broker", "", f"kbroker.cluster.voter.count={wanted()['voters']}"),
            end="",
        )
    except Failure:
        if len(cluster_status()["voters"]) != wanted()["founders"]:  # images before 0.7.0 keep their voters
            raise


def balance(absent: dict[int, str], *, was_single: bool) -> None:
    """Keep the brokers that an abandoned upgrade began to empty, and even out the replicas."""
    if staying := [str(id) for id in cluster_status()["plan"]["leaving"] if id < wanted()["brokers"]]:
        print(kbroker("cluster", "remove", *staying, "--cancel"), end="")
    if "not registered" in absent.values():
        raise Failure(f"{described(absent)}: `kubectl logs POD --all-containers` says what it waits for")
    if wanted()["balance"]:
        if was_single:
            add_replicas()
        print(kbroker("cluster", "balance", "--no-wait"), end="", flush=True)
    notes.write(wanted(), notes.RESIZED, None)
    if absent:
        print(f"the balance goes on later: {described(absent)}")
    elif wanted()["balance"] and (seconds := wanted()["waitSeconds"]):
        print(
            attempt("kbroker", "cluster", "balance", f"--timeout={seconds}", shows_progress=True).stdout,
            end="",
        )


def add_replicas() -> None:
    """Give the topics of a single broker the replicas of a new topic, unless the values name their number."""
    factor = min(wanted()["replicas"], wanted()["brokers"])
    exported = kbroker("export", "--without=acls", "--without=quotas", "--without=users")
    for topic in json.loads(exported)["topics"]:
        if topic["replication_factor"] < factor and topic["name"] not in wanted()["fixedTopics"]:
            print(
                kbroker("topic", "alter", topic["name"], f"--replication-factor={factor}", "--no-wait"),
                end="",
            )


if __name__ == "__main__":
    try:
        main()
    except Failure as failure:
        sys.exit(str(failure))
