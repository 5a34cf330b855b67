"""The schema registry's objects as `helm template` renders them. test_security.py runs it on a cluster."""

import json

import pytest

import kbroker
from kbroker.cli.registry import registry
from kbroker.registry.site import Site
from tests.kubernetes.chart import ONE, SASL, pod_specs, render
from tests.kubernetes.cluster import CommandFailed

ENABLED = "schemaRegistry.enabled=true"
DEPLOYMENT = "Deployment/kbroker-registry"


def options_in(objects):
    """Return the pod's options as `kbroker registry` reads them, and whether users log in."""
    command = pod_specs(objects)[DEPLOYMENT]["containers"][0]["command"]
    # The files of the pod do not exist here.
    words = [
        word.replace("/mnt/pod/tls.crt", __file__).replace("/mnt/pod/tls.key", __file__) for word in command
    ]
    options = registry.make_context("registry", words[words.index("registry") + 1 :]).params
    site = Site(
        options["host"],
        certificate=options["https_cert"],
        key=options["https_key"],
        insecure=options["insecure"],
    )
    return options, site.has_logins


def secrets_of(pod, container):
    """Return the secrets that a container can read, each with its keys, or with None for all of them."""
    mounted = {each["name"] for each in container["volumeMounts"]}
    found = set()
    for volume in [each for each in pod["volumes"] if each["name"] in mounted]:
        for source in volume.get("projected", {}).get("sources", [volume]):
            if secret := source.get("secret"):
                name = secret.get("secretName") or secret["name"]
                found |= {(name, each["key"]) for each in secret.get("items", [{"key": None}])}
    return found


def test_one_value_adds_a_registry_that_admits_whom_the_brokers_admit_and_changes_only_helm_test():
    closed = "networkPolicy.allowExternal=false"
    objects, without = render(ENABLED, closed), render(closed)
    labels = objects[DEPLOYMENT]["spec"]["template"]["metadata"]["labels"].items()
    admitted = objects["NetworkPolicy/kbroker"]["spec"]["ingress"][0]["from"]
    options, has_logins = options_in(objects)

    kinds = ("ConfigMap", "Deployment", "NetworkPolicy", "PodDisruptionBudget", "Service")
    assert {"ConfigMap/kbroker-client", *(f"{kind}/kbroker-registry" for kind in kinds)} == {
        name for name in objects if objects[name] != without.get(name)
    }
    assert ("kbroker.shop.svc.cluster.local:9092", False) == (options["bootstrap"], has_logins)
    assert any(peer["podSelector"]["matchLabels"].items() <= labels for peer in admitted)
    assert [{"ports": [{"port": 8081}], "from": admitted}] == objects["NetworkPolicy/kbroker-registry"][
        "spec"
    ]["ingress"]
    assert 2 == objects[DEPLOYMENT]["spec"]["replicas"]


def test_with_sasl_users_log_in_and_only_the_init_container_has_the_keys_of_the_cluster():
    objects = render(ENABLED, SASL, "auth.authorization=true", "console.enabled=true")
    pod, console = (pod_specs(objects)[name] for name in (DEPLOYMENT, "Deployment/kbroker-console"))
    options, has_logins = options_in(objects)

    assert ("schema-registry", True) == (options["sasl_user"], has_logins)
    assert (
        "User:schema-registry"
        == json.loads(objects["ConfigMap/kbroker-registry"]["data"]["wanted.json"])["principal"]
    )
    assert {("kbroker-ca", None), ("kbroker-users", "admin")} <= secrets_of(pod, pod["initContainers"][0])
    assert {("kbroker-ca", "tls.crt"), ("kbroker-users", "schema-registry")} == secrets_of(
        pod, pod["containers"][0]
    )
    assert {("kbroker-ca", "tls.crt")} == secrets_of(console, console["containers"][0])
    assert "source=SASL_INHERIT" in objects["ConfigMap/kbroker-registry"]["data"]["console.properties"]
    assert (
        "--schema-registry=https://kbroker-registry.shop.svc.cluster.local:8081"
        in console["containers"][0]["command"]
    )


def test_a_broker_without_tls_gets_an_authority_for_the_passwords_of_the_registrys_users():
    objects = render(ENABLED, ONE, "listeners.client.protocol=SASL_PLAINTEXT", "rbac.create=false")

    assert "Secret/kbroker-ca" in objects
    assert ["admin", "schema-registry"] == sorted(objects["Secret/kbroker-users"]["data"])
    assert 1 == objects[DEPLOYMENT]["spec"]["replicas"]


@pytest.mark.parametrize(
    "values, expected",
    [
        ("image.registry=example.com", f"example.com/kbroker:{kbroker.__version__}-full"),
        ("image.tag=7-full", "kbroker:7-full"),
        (
            f"image.digest=sha256:{'a' * 64},schemaRegistry.image.digest=sha256:{'b' * 64}",
            f"kbroker@sha256:{'b' * 64}",
        ),
    ],
)
def test_the_registry_and_the_console_run_the_image_full(values, expected):
    pods = pod_specs(render(ENABLED, "console.enabled=true", values))

    assert {expected} == {
        pods[name]["containers"][0]["image"] for name in (DEPLOYMENT, "Deployment/kbroker-console")
    }


@pytest.mark.parametrize(
    "values, message",
    [
        (
            "listeners.client.protocol=SSL,listeners.client.sslClientAuth=required",
            "the registry checks passwords",
        ),
        (f"image.digest=sha256:{'a' * 64}", "schemaRegistry.image.digest is missing"),
    ],
)
def test_a_registry_that_could_not_start_is_refused(values, message):
    with pytest.raises(CommandFailed, match=message):
        render(ENABLED, values)
