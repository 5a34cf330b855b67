"""The init container of a broker: finds its rack and its external address, and signs its certificate.

A new broker waits here until clients outside can reach it, since it leads partitions as soon as it has joined.
Rack and address are known only once the pod has a node and its service an address. The results go to /mnt/pod.
The broker's own container gets neither the token for the Kubernetes API nor the authority's key.
"""

import functools
import json
import os
import shlex
import sys
import time
from datetime import datetime
from pathlib import Path
from typing import Any

import outside
import signing
from kube import ACCOUNT, Failure, request

PLAN = Path("/mnt/chart/prepare.json")
AUTHORITY = Path("/mnt/authority")
RESULTS = Path("/mnt/pod")
CERTIFICATE = Path("/mnt/external/tls.crt")  # unless it is signed here
DATA = Path("/var/lib/kafka/data/logs")

# The least wait for an address that the cloud chooses: there is nothing to advertise without it.
LOAD_BALANCER_WAIT_S = 60


class Missing(Failure):
    """Something that may still come."""


def main() -> None:
    plan = json.loads(PLAN.read_text())
    pod = os.environ["POD_NAME"]
    names = plan["names"]
    variables = {}
    if plan["rackLabel"]:
        variables["KAFKA_BROKER_RACK"] = rack(plan["rackLabel"])
    if plan["external"]:
        host, port = wait_until_reachable(pod)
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
            f"node {metadata['name']} has no label {label}. Add the label, or change "
            "brokerRackAwareness.topologyKey"
        )
    return str(metadata["labels"][label])


def wait_until_reachable(pod: str) -> tuple[str, int]:
    """Return the address to advertise. After the limit the container fails with the cause, and Kubernetes runs it again."""
    began, said, is_checked = time.monotonic(), "", is_new(pod)
    while True:
        external = json.loads(PLAN.read_text())["external"]  # an upgrade may correct it meanwhile
        try:
            host, port = external_address(pod, external)
            if is_checked and external["waitSeconds"] and (fault := obstacle(pod, host, external)):
                raise Missing(f"{fault}. To start the broker anyway, set externalAccess.waitSeconds=0")
        except Missing as missing:
            if time.monotonic() - began > (limit_s := external["waitSeconds"] or LOAD_BALANCER_WAIT_S):
                raise Failure(f"after {limit_s} s, {missing}") from None
            if str(missing) != said:
                print(f"waiting: {(said := str(missing))}", flush=True)
            time.sleep(1)
        else:
            return host, port


def is_new(pod: str) -> bool:
    """Tell whether the broker has not run since its external service was made. Else its return must depend on nothing."""
    if not DATA.exists():
        return True
    if not ACCOUNT.exists():
        return False
    try:
        made = outside.service(f"{pod}-external")["metadata"]["creationTimestamp"]
    except Failure:
        return False
    return DATA.stat().st_mtime < datetime.fromisoformat(made).timestamp()


def obstacle(pod: str, host: str, external: dict[str, Any]) -> str | None:
    """Return what keeps clients from this broker."""
    kind, fault = external["type"], None
    if kind != "NodePort":
        balancer = outside.balancer_of(pod, kind) if ACCOUNT.exists() else None
        fault = (balancer and outside.balancer_fault(balancer)) or name_fault(pod, external, balancer)
    return fault or (outside.certificate_fault(host, CERTIFICATE) if CERTIFICATE.exists() else None)


def name_fault(pod: str, external: dict[str, Any], balancer: str | None) -> str | None:
    """Ask as much of this broker's name as the first broker's gives: pods may not see the clients' DNS at all."""
    first = f"{pod.rpartition('-')[0]}-0"
    host, first_host = (external["pods"][each]["host"] for each in (pod, first))
    if not host or outside.is_ip(host) or not outside.resolve(first_host):
        return None
    is_direct = balancer and not outside.name_fault(first_host, outside.balancer_of(first, external["type"]))
    return outside.name_fault(host, balancer if is_direct else None)


def external_address(pod: str, external: dict[str, Any]) -> tuple[str, int]:
    """Return the host and the port to advertise: those of the values, else those that Kubernetes has assigned."""
    if pod not in external["pods"]:
        raise Failure(f"{pod} has no external service. Scale the StatefulSet to the chart's replicaCount")
    host, port = external["pods"][pod]["host"], external["pods"][pod]["port"]
    name = f"{pod}-external"
    if external["type"] == "NodePort":
        return host or node_address(), port or outside.service(name)["spec"]["ports"][0]["nodePort"]
    if not host and (fault := outside.balancer_fault(name)):
        raise Missing(fault)
    return host or outside.assigned(outside.service(name))[0], port


def node_address() -> str:
    for kind in ("ExternalIP", "InternalIP"):
        for address in node()["status"]["addresses"]:
            if address["type"] == kind:
                return str(address["address"])
    raise Failure("the pod's node has no IP address. Set externalAccess.service.domain")


@functools.cache
def node() -> Any:
    return request(f"nodes/{os.environ['NODE_NAME']}")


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
