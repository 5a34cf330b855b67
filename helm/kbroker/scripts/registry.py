"""The init container of the schema registry: waits for the brokers, grants its rights, and signs its certificate.

The registry's own container gets neither the administrator's password nor the authority's key. A hook could not grant
the rights: `helm install --wait` runs it only when the registry is ready.
"""

import json
import sys
import time
from pathlib import Path

import signing
from commands import BROKER_WAIT_S, kbroker, wait_for_brokers, wanted
from kube import Failure

TOPIC = "_schemas"
OPERATIONS = ("Create", "Read", "Write", "DescribeConfigs", "AlterConfigs")


def main() -> None:
    # A new topic gets its replicas on the brokers that are there. Later the registry must start without one of them.
    if TOPIC not in topics():
        wait_for_brokers(joining=True)
    if principal := wanted()["principal"]:
        print(kbroker("acl", "allow", principal, f"--topic={TOPIC}", *OPERATIONS), end="")
    if names := wanted()["names"]:
        alternatives = ",".join(map(signing.alternative_name, dict.fromkeys(names)))
        extensions = ["extendedKeyUsage=serverAuth", f"subjectAltName={alternatives}"]
        authority, days = Path("/mnt/authority"), signing.POD_DAYS
        signing.issue(Path("/mnt/pod"), names[0], authority=authority, days=days, extensions=extensions)


def topics() -> list[str]:
    deadline = time.monotonic() + BROKER_WAIT_S
    while True:
        try:
            return [each["topic"] for each in json.loads(kbroker("topic", "list", "--all", "--output=json"))]
        except Failure as failure:
            if time.monotonic() > deadline:
                raise
            print(f"waiting for the brokers: {failure}", flush=True)
            time.sleep(1)


if __name__ == "__main__":
    try:
        main()
    except Failure as failure:
        sys.exit(f"the registry cannot start: {failure}")
