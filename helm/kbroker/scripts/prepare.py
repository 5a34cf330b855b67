"""The init container of a broker: finds its rack and its external address, and signs its certificate.

These are known only once the pod has a node and its service an address. The results go to /mnt/pod. The broker's own
container gets neither the token for the Kubernetes API nor the authority's key.
"""

import functools
import json
import os
import shlex
import sys
import time
from pathlib import Path
from typing import Any

import signing
from kube import Failure, own, request

PLAN = Path("/mnt/chart/prepare.json")
AUTHORITY = Path("/mnt/authority")
RESULTS = Path("/mnt/pod")

# Clouds take a minute or two. After this time the container fails with the cause, and Kubernetes runs it again.
LOAD_BALANCER_WAIT_S = 240


def main() -> None:
    plan = json.loads(PLAN.read_text())
    pod = os.environ["POD_NAME"]
    names = plan["names"]
    variables = {}
    if plan["rackLabel"]:
        variables["KAFKA_BROKER_RACK"] = rack(plan["rackLabel"])
    if plan["external"]:
        host, port = external_address(pod, plan["external"])
        variables["EXTERNAL_ADDRESS"] = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
        names = [host, *names]
    if AUTHORITY.exists():
        sign_certificate(pod, names)
    lines = "".join(f"export {name}={shlex.quote(value)}\n" for name, value in variables.items())
    (RESULTS / "environment").write_text(lines)
    for name, value in variables.items():
        print(f"{name}={value}")


def rack(label: str) -> str:
    metadata = node()["metadata"]
    if label not in metadata["labels"]:
        raise Failure(
            f"node {metadata['name']} has no label {label}; add it, or change brokerRackAwareness.topologyKey"
        )
    return str(metadata["labels"][label])


def external_address(pod: str, external: dict[str, Any]) -> tuple[str, int]:
    """Return the host and the port to advertise: those of the values, else those that Kubernetes has assigned."""
    if pod not in external["pods"]:
        raise Failure(f"{pod} has no external service; scale the StatefulSet to the chart's replicaCount")
    host, port = external["pods"][pod]["host"], external["pods"][pod]["port"]
    name = f"{pod}-external"
    if external["type"] == "NodePort":
        return host or node_address(), port or service(name)["spec"]["ports"][0]["nodePort"]
    return host or load_balancer_address(name), port


def node_address() -> str:
    for kind in ("ExternalIP", "InternalIP"):
        for address in node()["status"]["addresses"]:
            if address["type"] == kind:
                return str(address["address"])
    raise Failure("its node has no IP address; set externalAccess.service.domain")


def load_balancer_address(name: str) -> str:
    print(f"waiting for the address of service {name}", flush=True)
    deadline = time.monotonic() + LOAD_BALANCER_WAIT_S
    while time.monotonic() < deadline:
        if ingress := service(name)["status"]["loadBalancer"].get("ingress"):
            return str(ingress[0].get("hostname") or ingress[0]["ip"])
        time.sleep(1)
    raise Failure(
        f"service {name} has no address after {LOAD_BALANCER_WAIT_S} s; see `kubectl describe service {name}`, "
        "or set externalAccess.service.type=NodePort where the cluster has no load balancers"
    )


@functools.cache
def node() -> Any:
    return request(f"nodes/{os.environ['NODE_NAME']}")


def service(name: str) -> Any:
    return request(own(f"services/{name}"))


def sign_certificate(pod: str, names: list[str]) -> None:
    # Brokers admit each other by this URI.
    alternatives = [
        *map(signing.alternative_name, dict.fromkeys(names)),
        f"URI:urn:kbroker:broker:{pod.rpartition('-')[2]}",
    ]
    extensions = ["extendedKeyUsage=serverAuth,clientAuth", "subjectAltName=" + ",".join(alternatives)]
    signing.issue(RESULTS, pod, authority=AUTHORITY, days=signing.POD_DAYS, extensions=extensions)


if __name__ == "__main__":
    try:
        main()
    except Failure as failure:
        sys.exit(f"kbroker cannot start: {failure}")
