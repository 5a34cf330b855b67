"""Steps and checks on an installed release that several scenarios share."""

from __future__ import annotations

import json

from tests.kubernetes.cluster import eventually
from tests.kubernetes.release import POD

QUICK = "drainSeconds=0"


def assert_balanced_over(release, count):
    brokers = eventually(
        lambda: len(found := release.status()["brokers"]) == count and found, f"{count} registered brokers"
    )
    replicas = [each["replicas"] for each in brokers]
    assert ({"serving"}, True) == ({each["state"] for each in brokers}, max(replicas) - min(replicas) <= 1), (
        brokers
    )
    assert [] == json.loads(release.kbroker("cluster", "balance", "--dry-run", "--output=json"))["moves"]


def fill(release, topic="orders"):
    records = [str(number) for number in range(200)]
    release.kbroker("topic", "create", topic, "--partitions=8")
    release.kbroker("produce", topic, "-K:", stdin="".join(f"{each}:{each}\n" for each in records))
    return sorted(records)


def read(release, topic="orders"):
    return sorted(release.kbroker("consume", topic, "--stop-at-end", "-f", r"%s\n").split())


def break_first_pod(release):
    """Keep it from starting until its volume `extra` gets another secret."""
    release.kubectl("delete", "secret", "first")
    release.kubectl("delete", "pod", POD)


def extra_volume(release, secret):
    release.kubectl("create", "secret", "generic", secret, "--from-literal=key=value")
    values = release.folder / ("mended.yaml" if secret != "first" else "values.yaml")
    volumes = {"extraVolumes": [{"name": "extra", "secret": {"secretName": secret}}]}
    values.write_text(json.dumps(volumes | {"extraVolumeMounts": [{"name": "extra", "mountPath": "/extra"}]}))
    return values


def failure_message(release, pod=POD):
    """Return the message of the container's failure, as `kubectl describe pod` shows it."""
    path = "--output=jsonpath={.status..terminated.message}"
    return eventually(
        lambda: release.kubectl("get", "pod", pod, path).partition("kbroker cannot start: ")[2],
        "a failed start",
    )
