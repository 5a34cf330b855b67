"""Finds the kbroker versions of this job's image and of the running brokers.

An image tag need not be a version, so each broker is asked on its admin port, which needs no login. The tag counts only
if a ready broker does not respond, as happens with networkPolicy.metricsFrom.
"""

import http.client
import re
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from typing import Any

# The oldest image that the chart's scripts work with, and the oldest broker that can run next to one of version 0.25.
OLDEST = "0.23"
ADMIN_PORT = 9404
TIMEOUT_S = 5


def is_before(version: str, other: str) -> bool:
    """Compare the major and minor numbers of two versions."""
    return [*map(int, version.split(".")[:2])] < [*map(int, other.split(".")[:2])]


def of_image() -> str:
    from kbroker import __version__

    return __version__


def of_brokers(pods: dict[str, Any], ready: list[Any]) -> dict[str, str]:
    """Return the version of each broker by the name of its pod, without the brokers whose version is unknown."""
    with ThreadPoolExecutor(len(pods) or 1) as threads:
        found = threads.map(lambda pod: _reported(pod) or (_tag(pod) if pod in ready else ""), pods.values())
        return {name: version for name, version in zip(pods, found, strict=True) if version}


def metrics(pod: Any) -> bytes:
    """Return a broker's metrics, or nothing if it does not respond."""
    if address := pod["status"].get("podIP"):
        connection = http.client.HTTPConnection(address, ADMIN_PORT, timeout=TIMEOUT_S)
        with closing(connection), suppress(OSError, http.client.HTTPException):
            connection.request("GET", "/metrics")
            return connection.getresponse().read()
    return b""


def _reported(pod: Any) -> str:
    found = re.search(rb'kbroker_build_info{[^}]*version="(\d+\.\d+[.\d]*)', metrics(pod))
    return found[1].decode() if found else ""


def _tag(pod: Any) -> str:
    images = [each["image"] for each in pod["spec"]["containers"] if each["name"] == "kbroker"]
    found = re.search(r":v?(\d+\.\d+\.\d+)[^/]*$", "".join(images))
    return found[1] if found else ""
