"""The job that completes the growth from one broker to a cluster: `grow.py FIRST_POD OTHER_VOTER...`.

The new pods become ready only once the first broker has restarted as a voter, and Kubernetes restarts it only once they
are ready. So this job deletes the first pod, as late as possible: when the other voters run.
"""

import sys
import time

from kube import Failure, own, request

# Allows for new nodes, disks and load balancers. The first broker serves alone meanwhile.
WAIT_S = 1800
PODS = own("pods")


def wait_until_running(pod: str, deadline: float) -> None:
    print(f"waiting for pod {pod}", flush=True)
    while True:
        try:
            statuses = request(f"{PODS}/{pod}")["status"].get("containerStatuses", [])
            if statuses and all("running" in each["state"] for each in statuses):
                return
            why = f"see `kubectl describe pod {pod}`"
        except Failure as failure:
            why = str(failure)
        if time.monotonic() > deadline:
            raise Failure(f"pod {pod} does not run after {WAIT_S} s: {why}")
        time.sleep(1)


def main(first: str, *others: str) -> None:
    deadline = time.monotonic() + WAIT_S
    for pod in others:
        wait_until_running(pod, deadline)
    if "kbroker/voters" not in request(f"{PODS}/{first}")["metadata"]["annotations"]:
        request(f"{PODS}/{first}", "DELETE")
        print(f"deleted pod {first}, which returns as a voter")


if __name__ == "__main__":
    try:
        main(*sys.argv[1:])
    except Failure as failure:
        sys.exit(f"{failure}. Once the new pods run, `kubectl delete pod {sys.argv[1]}` forms the cluster.")
