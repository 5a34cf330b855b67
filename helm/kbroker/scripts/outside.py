"""Finds what keeps clients outside from a broker's address: its load balancer, its name in DNS, or its certificate."""

import ipaddress
import socket
import subprocess
from pathlib import Path
from typing import Any

from kube import own, request


def balancer_of(pod: str, kind: str) -> str:
    """Return the name of the service through which clients reach a pod."""
    return f"{pod.rpartition('-')[0] if kind == 'SharedLoadBalancer' else pod}-external"


def service(name: str) -> Any:
    return request(own(f"services/{name}"))


def assigned(found: Any) -> list[str]:
    """Return the addresses that the cloud has given to a service."""
    ingress = found["status"].get("loadBalancer", {}).get("ingress") or []
    return [each.get("hostname") or each["ip"] for each in ingress]


def resolve(*hosts: str) -> set[str]:
    found: set[str] = set()
    for host in hosts:
        try:
            found |= {str(each[4][0]) for each in socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)}
        except OSError:
            continue
    return found


def is_ip(host: str) -> bool:
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True


def balancer_fault(name: str) -> str | None:
    """Return why a load balancer is not at its address yet, with the cure."""
    found = service(name)
    addresses, reserved = assigned(found), found["spec"].get("loadBalancerIP")
    if not addresses:
        cure = (
            f"check that {reserved} in externalAccess.service.loadBalancerIPs is reserved and free"
            if reserved
            else "set externalAccess.service.type=NodePort if the cluster has no load balancers"
        )
        return f"service {name} has no address. See `kubectl describe service {name}`, and {cure}"
    if reserved and reserved not in resolve(*addresses):
        return (
            f"service {name} has the address {addresses[0]}, not {reserved}. Correct "
            "externalAccess.service.loadBalancerIPs"
        )
    return None


def name_fault(host: str, balancer: str | None) -> str | None:
    """Return why a name does not lead to a service, with the cure. Without a service, any address will do."""
    found, addresses = resolve(host), assigned(service(balancer)) if balancer else []
    target = addresses[0] if addresses else "the broker"
    cure = f"Point its DNS record at {target}, or correct externalAccess.service.domain"
    if not found:
        return f"{host} has no address. {cure}"
    if addresses and not found & resolve(*addresses):
        return f"{host} resolves to {min(found)}, not to service {balancer}. {cure}"
    return None


def certificate_fault(host: str, certificate: Path) -> str | None:
    """Return why clients would refuse a certificate at this address, with the cure."""
    command = [
        "openssl",
        "x509",
        "-noout",
        "-in",
        str(certificate),
        "-checkip" if is_ip(host) else "-checkhost",
        host,
    ]
    if "does match" in subprocess.run(command, capture_output=True, text=True, check=False).stdout:
        return None
    return (
        f"the external listener's certificate is not valid for {host}. Put a certificate for that host into "
        "its secret. If you use cert-manager, check `kubectl describe certificate`"
    )
