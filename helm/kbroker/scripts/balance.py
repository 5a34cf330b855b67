"""The hook after an upgrade or a rollback: evens out the replicas if preflight.py has seen the number of brokers change."""

import sys

from commands import attempt, cluster_status, kbroker, wait_for_brokers, wanted
from kube import Failure, own, request
from preflight import RESIZED


def main() -> None:
    config = own(f"configmaps/{wanted()['name']}")
    if RESIZED not in request(config)["metadata"].get("annotations", {}):
        return
    wait_for_brokers()
    try:
        begin()
    except Failure as failure:
        # The brokers serve. A failed hook would make --atomic take them away again.
        print(f"the cluster is not balanced, and the next upgrade tries again: {failure}")
        return
    request(config, "PATCH", {"metadata": {"annotations": {RESIZED: None}}})
    if wanted()["balance"] and (seconds := wanted()["waitSeconds"]):
        print(
            attempt("kbroker", "cluster", "balance", f"--timeout={seconds}", shows_progress=True).stdout,
            end="",
        )


def begin() -> None:
    """Keep the brokers that an abandoned upgrade began to empty, and ask for the balance."""
    if staying := [str(id) for id in cluster_status()["plan"]["leaving"] if id < wanted()["brokers"]]:
        print(kbroker("cluster", "remove", *staying, "--cancel"), end="")
    if wanted()["balance"]:
        print(kbroker("cluster", "balance", "--no-wait"), end="", flush=True)


if __name__ == "__main__":
    try:
        main()
    except Failure as failure:
        sys.exit(str(failure))
