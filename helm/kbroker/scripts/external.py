"""The part of `helm test` for the external listener: each broker's outside address, and a record through it."""

import re
import secrets
import socket
from collections.abc import Iterator
from contextlib import ExitStack

import outside
from commands import cluster_status, kbroker, login_options
from findings import SECRETS, Finding, doctor, in_terms_of_the_chart, plan, pod
from kube import ACCOUNT

CONNECT_S = 4
ADDRESS_CURE = (
    "correct externalAccess.service (domain, loadBalancerIPs, nodePorts), the DNS record or the firewall, and delete the "
    "broker's pod if it advertises a former address"
)


def external_listener(brokers: list[int]) -> Iterator[Finding]:
    """Write and read at each broker's outside address, or through its service where this pod does not reach that."""
    external = plan()["external"]
    addresses = {id: address for id in brokers if (address := advertised(id))}
    for id in sorted(set(brokers) - set(addresses)):
        yield Finding(
            f"external: broker {id}",
            "failed",
            "the broker has no external listener",
            f"delete the pod {pod(id)}",
        )
    errors = {id: error for id, address in addresses.items() if (error := connection_error(address))}
    routes = []
    for id, error in errors.items():
        yield unreached(id, addresses[id], error, is_alone=len(errors) < len(addresses))
        service = outside.balancer_of(pod(id), external["type"])
        routes.append(f"--connect-to={addresses[id]}={service}:{external['port']}")
    bootstrap = list(addresses.values())[:1]
    if external["type"] == "SharedLoadBalancer" and addresses and not errors:
        bootstrap = [f"{external['domain']}:{external['port']}"]
    if lack := missing_login():
        yield Finding("external: login", "warning", "cannot send a test record without credentials", lack)
    elif bootstrap:
        for each in round_trips(
            login_options(bootstrap[0], external_properties(), SECRETS / "password"), routes
        ):
            # The client listener has told of the cluster's health.
            if each.status == "failed" or each.check.startswith(("bootstrap", "broker ", "login", "image")):
                yield in_terms_of_the_chart(each, "external", ADDRESS_CURE)


def advertised(id: int) -> str | None:
    found = re.search(
        r"EXTERNAL://([^,\s]+)", kbroker("config", "get", "broker", str(id), "advertised.listeners")
    )
    return found[1] if found else None


def split(address: str) -> tuple[str, int]:
    host, _, port = address.rpartition(":")
    return host.strip("[]"), int(port)


def connection_error(address: str) -> str | None:
    try:
        socket.create_connection(split(address), timeout=CONNECT_S).close()
    except OSError as error:
        return error.strerror or str(error)
    return None


def unreached(id: int, address: str, error: str, *, is_alone: bool) -> Finding:
    """Judge an address that this pod does not reach. It `is_alone` if the pod reaches those of other brokers."""
    external, (host, _) = plan()["external"], split(address)
    check, detail = f"external: broker {id}: address", f"{address} is not reachable from this pod ({error})"
    is_node_port = external["type"] == "NodePort"
    balancer = (
        outside.balancer_of(pod(id), external["type"]) if ACCOUNT.exists() and not is_node_port else None
    )
    if balancer and (fault := outside.balancer_fault(balancer)):
        return Finding(check, "failed", detail, fault)
    if (
        balancer
        and not external["domain"]
        and host not in (given := outside.assigned(outside.service(balancer)))
    ):
        return Finding(
            check,
            "failed",
            detail,
            f"service {balancer} has the address {given[0]}. Delete the pod {pod(id)}",
        )
    if external["reachableFromPods"]:
        fault = None if outside.is_ip(host) else outside.name_fault(host, balancer)
        is_confirmed = not fault and (balancer or (is_node_port and not external["domain"]))
        if is_alone or not is_confirmed:
            way_out = (
                "If only external clients can reach the address, set externalAccess.reachableFromPods=false"
            )
            return Finding(check, "failed", detail, f"{fault or ADDRESS_CURE}. {way_out}")
    return Finding(
        check,
        "warning",
        detail,
        "run `kbroker doctor` from outside the cluster, as shown by `helm get notes`",
    )


def missing_login() -> str | None:
    """Return the cure if this pod cannot log in at the external listener."""
    external = plan()["external"]
    if external["protocol"].startswith("SASL") and not (SECRETS / "password").exists():
        return (
            "add SCRAM or PLAIN to sasl.enabledMechanisms, or run `kbroker doctor --each-broker` with a token"
        )
    needs_certificate = external["protocol"].endswith("SSL") and external["sslClientAuth"] == "required"
    if needs_certificate and not (SECRETS / "tls.key").exists():
        return "set tls.clientSecret to a secret with a certificate from the clients' CA"
    return None


def external_properties() -> str:
    external = plan()["external"]
    options = {"security.protocol": external["protocol"]}
    if external["protocol"].startswith("SASL"):
        options |= {"sasl.mechanism": external["mechanism"], "sasl.username": external["user"]}
    # The secret of a public issuer has no authority, so its certificate itself is trusted.
    if trusted := [
        path for path in (SECRETS / "ca.crt", SECRETS / "broker.crt") if path.exists() and path.read_bytes()
    ]:
        options |= {"ssl.truststore.type": "PEM", "ssl.truststore.location": str(trusted[0])}
    if (SECRETS / "tls.key").exists():
        options |= {"ssl.keystore.type": "PEM", "ssl.keystore.location": str(SECRETS)}
    return "".join(f"{name}={value}\n" for name, value in options.items())


def round_trips(login: list[str], routes: list[str]) -> list[Finding]:
    """Run the doctor on a topic that the administrator makes: the principal outside may have no rights of its own."""
    topic = f"kbroker-doctor-{secrets.token_hex(6)}"
    with ExitStack() as undo:
        kbroker("topic", "create", topic, f"--partitions={len(cluster_status()['brokers'])}")
        undo.callback(kbroker, "topic", "delete", topic)
        if plan()["authorization"]:
            kbroker("acl", "allow", "User:*", f"--topic={topic}", "Read", "Write")
            undo.callback(kbroker, "acl", "remove", "User:*", f"--topic={topic}", "--yes")
        return doctor(f"--topic={topic}", *routes, login=login)
