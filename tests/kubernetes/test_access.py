"""Each way to the broker, with certificates that verify."""

from __future__ import annotations

import base64
import json
import socket
import sys

import pytest
import trustme

from tests.kubernetes.chart import EXTERNAL, NODE_PORT, ONE, SHARED
from tests.kubernetes.cluster import LIMIT_S, CommandFailed, eventually, run
from tests.kubernetes.release import POD, PODS

pytestmark = pytest.mark.timeout(3 * LIMIT_S)

MUTUAL_TLS = "listeners.client.protocol=SSL,listeners.client.sslClientAuth=required"

ROUTERS = "--selector=app.kubernetes.io/component=router"

# The command line, with every name leading to one address, as a wildcard record in DNS would have it.
WITH_WILDCARD_DNS = """
import socket, sys
from kbroker.__main__ import main
address, resolve = sys.argv.pop(1), socket.getaddrinfo
socket.getaddrinfo = lambda host, *more, **named: resolve(address, *more, **named)
main()
"""


def require(cluster, service_type):
    if service_type not in cluster.reachable:
        pytest.skip(f"KBROKER_KUBERNETES_SERVICES does not name {service_type}")


def test_a_node_port_admits_only_clients_with_a_certificate_and_the_zone_is_the_rack(cluster, release):
    require(cluster, "NodePort")
    zones = "topology.kubernetes.io/zone"
    label = zones if cluster.get("nodes", "--selector", zones)["items"] else "kubernetes.io/hostname"
    release.install(NODE_PORT, f"brokerRackAwareness.enabled=true,brokerRackAwareness.topologyKey={label}")

    addresses = release.follow_notes().split(",")

    for number, (pod, address) in enumerate(zip(PODS, addresses, strict=True)):
        node = cluster.get("node", release.nodes()[pod])
        port = release.get("service", f"{pod}-external")["spec"]["ports"][0]["nodePort"]
        assert address in [f"{each['address']}:{port}" for each in node["status"]["addresses"]]
        rack = release.kbroker("config", "get", "broker", number, "broker.rack").strip()
        assert node["metadata"]["labels"][label] == rack
    files = release.folder
    command = cluster.outside(sys.executable, "-m", "kbroker", "topic", "list", "-b", addresses[0])
    run(*command, "--ca", files / "ca.crt", "--cert", files / "tls.crt", "--key", files / "tls.key")
    with pytest.raises(CommandFailed):
        run(*command, "--ca", files / "ca.crt")


@pytest.mark.long
def test_one_value_gives_each_broker_a_load_balancer_whose_address_is_advertised_and_certified(
    cluster, release
):
    require(cluster, "LoadBalancer")
    release.install(EXTERNAL, wait=False)
    assert "service kbroker-0-external has no address" in release.waits_for(POD)

    hosts = [release.load_balancer(f"{pod}-external") for pod in PODS]
    release.wait_until_ready()

    assert [f"{host}:9094" for host in hosts] == release.follow_notes().split(",")


@pytest.mark.long
def test_a_shared_load_balancer_routes_by_server_name(cluster, release):
    require(cluster, "LoadBalancer")
    release.install(SHARED, "tls.extraNames={broker-7.kafka.test}", wait=False)
    address = socket.gethostbyname(release.load_balancer("kbroker-external"))
    release.wait_until_ready()
    release.kubectl("rollout", "status", "deployment/kbroker-router")
    for name, content in release.get("secret", "kbroker-client")["data"].items():
        (release.folder / name).write_bytes(base64.b64decode(content))

    def doctor(host):
        files = {"--ca": "ca.crt", "--cert": "tls.crt", "--key": "tls.key"}
        options = [f"-b{host}:9094", *(f"{flag}={release.folder / name}" for flag, name in files.items())]
        return run(*cluster.outside(sys.executable, "-c", WITH_WILDCARD_DNS, address, "doctor", *options))

    findings = eventually(lambda: doctor("kafka.test"), "an answer")
    assert [0, 1, 2] == [number for number in range(8) if f"broker-{number}.kafka.test:9094" in findings]
    with pytest.raises(CommandFailed, match="TLS"):
        doctor("broker-7.kafka.test")  # the certificate has this name, the router does not
    assert 2 == len({pod["spec"]["nodeName"] for pod in release.get("pods", ROUTERS)["items"]})

    with pytest.raises(
        CommandFailed, match=rf"broker-0\.kafka\.test has no address\. Point its DNS record at {address}"
    ):
        release.test()
    release.upgrade("externalAccess.reachableFromPods=false")
    assert "ok\texternal: broker 2: consume" in release.test()


@pytest.mark.long
def test_provisioning_and_helm_test_work_over_mutual_tls_with_acls_and_mapped_principals(release):
    rules = r"RULE:^CN=(\w+).*$/$1/U,DEFAULT"
    values = release.folder / "values.json"
    values.write_text(json.dumps({"auth": {"authorization": True, "principalMappingRules": rules}}))
    release.install(
        ONE, values, MUTUAL_TLS, "provisioning.topics[0].name=orders,provisioning.topics[0].partitions=5"
    )

    findings = release.helm("test", "kbroker", "--logs")

    assert "certificate accepted" in findings
    assert "5 in 1 topic," in findings


def put_certificate(release):
    """Write the secret `ours` as cert-manager would, from a new authority."""
    authority = trustme.CA()
    domain = f"{release.namespace}.svc.cluster.local"
    issued = authority.issue_cert(f"kbroker.{domain}", f"*.kbroker-headless.{domain}")
    files = {
        "ca.crt": authority.cert_pem,
        "tls.crt": issued.cert_chain_pems[0],
        "tls.key": issued.private_key_pem,
    }
    data = {name: pem.bytes().decode() for name, pem in files.items()}
    secret = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "ours"}, "stringData": data}
    release.kubectl("apply", "--filename=-", stdin=json.dumps(secret))


@pytest.mark.long
def test_a_missing_secret_is_named_and_a_renewed_one_needs_no_restart(release):
    release.install(MUTUAL_TLS, "tls.existingSecret=ours,tls.clientSecret=ours", wait=False)
    eventually(lambda: 'secret "ours" not found' in release.kubectl("events"), "the event")
    assert not release.is_ready()
    assert "set tls.clientCASecret" in release.helm("get", "notes", "kbroker")
    put_certificate(release)
    release.wait_until_ready()

    put_certificate(release)

    release.helm("test", "kbroker")  # it trusts only the second authority
    assert "changed TLS files taken" in release.kubectl("logs", POD)


@pytest.mark.long
def test_each_listener_shows_its_own_certificate_and_an_intermediate_shows_its_chain(cluster, release):
    require(cluster, "NodePort")
    root, public = trustme.CA(), trustme.CA()
    intermediate = root.create_child_ca()
    nodes = [
        each["address"] for node in cluster.get("nodes")["items"] for each in node["status"]["addresses"]
    ]
    issued = public.issue_cert(*nodes)
    for name, certificate, key in [
        ("company", intermediate.cert_pem, intermediate.private_key_pem),
        ("public", issued.cert_chain_pems[0], issued.private_key_pem),
    ]:
        with certificate.tempfile() as crt, key.tempfile() as pem:
            release.kubectl("create", "secret", "tls", name, f"--cert={crt}", f"--key={pem}")
    outside = "listeners.external.sslClientAuth=none,listeners.external.certificate.existingSecret=public"

    release.install(NODE_PORT, outside, "listeners.client.protocol=SSL,tls.authoritySecret=company")

    release.helm("test", "kbroker")
    host = f"kbroker.{release.namespace}:9092"
    trusting_the_root = f"cat >/tmp/root.crt; kbroker topic list -b {host} --ca /tmp/root.crt"
    release.inside("sh", "-c", trusting_the_root, stdin=root.cert_pem.bytes().decode())
    address = release.kubectl("logs", POD, "--container=prepare").partition("EXTERNAL_ADDRESS=")[2].strip()
    with public.cert_pem.tempfile() as authority:
        run(*cluster.outside(sys.executable, "-m", "kbroker", "doctor", "-b", address, "--ca", authority))
