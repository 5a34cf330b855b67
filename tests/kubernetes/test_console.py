"""The console's objects as `helm template` renders them, and its pages on a running cluster."""

import base64
import re
import subprocess
from contextlib import contextmanager

import pytest

from kbroker.cli.console import console
from kbroker.console.site import Site, chosen_token
from tests.kubernetes.chart import ONE, pod_specs, render
from tests.kubernetes.cluster import LIMIT_S, CommandFailed, environment, eventually, run
from tests.support.console import visit_command
from tests.support.peers import line_within

ENABLED = "console.enabled=true"


def options_in(objects):
    """Return the pod's options as `kbroker console` reads them. A `Site` refuses unsafe ones."""
    [container] = pod_specs(objects)["Deployment/kbroker-console"]["containers"]
    assert ["kbroker", "console"] == container["command"][:2]
    options = console.make_context("console", container["command"][2:]).params
    assert Site(chosen_token(), options["host"], options["url"], options["behind_proxy"]).is_shared
    return options


def test_one_value_adds_a_console_that_the_brokers_admit_and_that_changes_nothing_else():
    closed = "networkPolicy.allowExternal=false"
    objects, without = render(ENABLED, closed), render(closed)
    labels = objects["Deployment/kbroker-console"]["spec"]["template"]["metadata"]["labels"].items()
    admitted = objects["NetworkPolicy/kbroker"]["spec"]["ingress"][0]["from"]

    kinds = ("Deployment", "NetworkPolicy", "Service")
    assert {f"{kind}/kbroker-console" for kind in kinds} == objects.keys() ^ without.keys()
    assert "kbroker.shop.svc.cluster.local:9092" == options_in(objects)["bootstrap"]
    assert any(peer["podSelector"]["matchLabels"].items() <= labels for peer in admitted)
    assert ["Service/kbroker-console"] == [
        name
        for name, each in objects.items()
        if "Service/" in name and each["spec"]["selector"].items() <= labels
    ]


def test_a_console_for_tls_gets_the_certificate_of_the_authority_and_no_key_or_password():
    values = "console.url=https://kafka.example.com,console.readOnly=true,console.tokenSecret=ours"
    objects = render(ENABLED, values, "listeners.client.protocol=SASL_SSL")
    pod, options = pod_specs(objects)["Deployment/kbroker-console"], options_in(objects)

    assert [{"secretName": "kbroker-ca", "items": [{"key": "tls.crt", "path": "ca.crt"}]}] == [
        volume["secret"] for volume in pod["volumes"]
    ]
    assert f"{pod['containers'][0]['volumeMounts'][0]['mountPath']}/ca.crt" == str(options["ca"])
    assert ("https://kafka.example.com", True) == (options["url"], options["read_only"])
    assert {"name": "ours", "key": "token"} == pod["containers"][0]["env"][0]["valueFrom"]["secretKeyRef"]


@pytest.mark.parametrize(
    "values, message",
    [
        (
            "listeners.client.protocol=SSL,listeners.client.sslClientAuth=required",
            "has no client certificate",
        ),
        ("console.url=http://kafka.example.com", "url"),
        ("console.url=https://example.com/kafka", "url"),
    ],
)
def test_a_console_that_could_not_start_is_refused(values, message):
    with pytest.raises(CommandFailed, match=message):
        render(ENABLED, values)


@contextmanager
def port_forward(release):
    """Forward the console's port, as the manual says."""
    place = ["--context", release.cluster.context, "--namespace", release.namespace]
    command = release.cluster.outside("kubectl", *place, "port-forward", "service/kbroker-console", "9088")
    with subprocess.Popen(command, stdout=subprocess.PIPE, env=environment()) as process:
        try:
            assert b"Forwarding from" in line_within(process, LIMIT_S)
            yield
        finally:
            process.kill()


def page_of(release, link, path, *login):
    return run(*release.cluster.outside(*visit_command(link, path, *login)))


@pytest.mark.long
@pytest.mark.timeout(3 * LIMIT_S)
def test_the_token_from_the_notes_shows_three_brokers_and_their_records(release):
    release.install(ENABLED)
    release.kbroker("produce", "orders", stdin="order 1\n")
    token = release.type(re.search(r"`(kubectl .*\.token.*)`", release.helm("get", "notes", "kbroker"))[1])
    link = f"http://localhost:9088/?token={token}"
    assert token not in release.kubectl("logs", "deploy/kbroker-console")

    with port_forward(release):
        eventually(lambda: "order 1" in page_of(release, link, "/topics/orders"), "the record")
        eventually(lambda: 3 == page_of(release, link, "/").count(" serving "), "three brokers")


@pytest.mark.long
@pytest.mark.timeout(3 * LIMIT_S)
def test_a_person_logs_in_to_a_broker_with_sasl_and_tls(release):
    token = "0123456789abcdef"
    release.kubectl("create", "secret", "generic", "ours", f"--from-literal=token={token}")
    release.install(ONE, ENABLED, "console.tokenSecret=ours", "listeners.client.protocol=SASL_SSL")
    eventually(lambda: release.as_admin("topic", "list", "--output=json"), "the broker")
    release.as_admin("produce", "orders", stdin="order 1\n")
    password = base64.b64decode(release.secrets()["kbroker-users"]["admin"]).decode()
    link = f"http://localhost:9088/?token={token}"

    with port_forward(release):
        eventually(
            lambda: "order 1" in page_of(release, link, "/topics/orders", "admin", password), "the record"
        )
        assert "order 1" not in page_of(release, link, "/topics/orders")
    assert token not in release.kubectl("logs", "deploy/kbroker-console")
