"""The chart's own clients: `client.py provision` applies the values of provisioning, `client.py test` is `helm test`."""

import json
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

CHART = Path("/mnt/chart")
PROPERTIES = Path(tempfile.gettempdir(), "client.properties")

# Without --wait, Helm runs hooks while the brokers still start. Helm itself gives up after 300 s.
BROKER_WAIT_S = 240
RESOURCE_FLAGS = {"topic": "--topic", "group": "--group", "transactionalId": "--transactional-id"}


class Failure(Exception):
    """A command of kbroker's failed. The text is its output."""


def run(*command: str) -> str:
    done = subprocess.run(
        [*command, f"--command-config={PROPERTIES}"], capture_output=True, text=True, check=False
    )
    if done.returncode:
        raise Failure(f"{' '.join(command)}\n{done.stdout}{done.stderr}".strip())
    return done.stdout


def kbroker(*arguments: str) -> str:
    return run("kbroker", *arguments)


def write_properties() -> None:
    """Join the chart's settings with the password, which a ConfigMap must not hold."""
    text = (CHART / "client.properties").read_text()
    if (CHART / "password").exists():
        password = (CHART / "password").read_text("utf-8-sig").rstrip("\r\n")
        escaped = "".join(f"\\u{unit}" for unit in password.encode("utf-16-be").hex(" ", 2).split())
        text += f"sasl.password={escaped}\n"
    PROPERTIES.write_text(text)


def wait_for_brokers(bootstrap: str, count: int) -> dict[str, int]:
    """Return the number of partitions of each topic, once all brokers answer at their advertised names.

    New topics are placed on the brokers that are there, and DNS may still cache the address of a former pod.
    """
    deadline = time.monotonic() + BROKER_WAIT_S
    while True:
        try:
            answering = run("kafka-broker-api-versions", bootstrap).count(" -> (")
            if answering < count:
                raise Failure(f"{answering} of {count} brokers answer: see `kubectl get pods`")
            topics = json.loads(kbroker("topic", "list", "--all", "--output=json"))
        except Failure as failure:
            if time.monotonic() > deadline:
                raise
            print(f"waiting for the brokers: {failure}", flush=True)
            time.sleep(1)
        else:
            return {topic["topic"]: topic["partitions"] for topic in topics}


def provision(topic: dict[str, Any], partitions_now: int | None) -> str:
    """Create or update one topic, and return a line that says which. The broker refuses fewer partitions."""
    options = [
        f"--config={name}={value if isinstance(value, str) else json.dumps(value)}"
        for name, value in topic.get("config", {}).items()
    ]
    if topic.get("partitions", partitions_now) != partitions_now:
        options.append(f"--partitions={topic['partitions']}")
    if partitions_now is not None:
        return kbroker("topic", "alter", topic["name"], *options) if options else f"{topic['name']} exists\n"
    if "replicationFactor" in topic:
        options.append(f"--replication-factor={topic['replicationFactor']}")
    return kbroker("topic", "create", topic["name"], *options)


def add_replicas(name: str, wanted: int) -> str:
    """Begin to copy a topic that has fewer replicas than wanted. Replicas are never removed."""
    partitions = json.loads(kbroker("topic", "describe", name, "--output=json"))["partitions"]
    counts = [len(each["replicas"]) for each in partitions]
    if min(counts) >= wanted or max(counts) > wanted:
        return ""
    return kbroker("topic", "alter", name, f"--replication-factor={wanted}", "--no-wait")


def add_acl(acl: dict[str, Any]) -> str:
    options = [f"{flag}={acl[field]}" for field, flag in RESOURCE_FLAGS.items() if field in acl] or [
        "--cluster"
    ]
    options += acl["operations"]
    options += [f"--host={acl.get('host', '*')}", *["--prefixed"] * acl.get("prefixed", False)]
    return kbroker("acl", "deny" if acl.get("deny") else "allow", acl["principal"], *options)


def set_quota(bootstrap: str, quota: dict[str, Any]) -> str:
    limits = ",".join(f"{name}={value}" for name, value in quota["config"].items())
    return run("kafka-configs", bootstrap, "--alter", f"--user={quota['user']}", f"--add-config={limits}")


def main(verb: str) -> None:
    wanted = json.loads((CHART / "wanted.json").read_text())
    bootstrap = f"--bootstrap-server={wanted['bootstrap']}"
    write_properties()
    partitions = wait_for_brokers(bootstrap, wanted["brokers"])
    if verb == "test":
        print(kbroker("doctor"), end="")
        return
    # Denials come first, so that a wider permission never stands without its exception.
    for acl in sorted(wanted.get("acls", []), key=lambda acl: not acl.get("deny")):
        print(add_acl(acl), end="", flush=True)
    for quota in wanted.get("quotas", []):
        print(set_quota(bootstrap, quota), end="", flush=True)
    for topic in wanted.get("topics", []):
        print(provision(topic, partitions.get(topic["name"])), end="", flush=True)
        if topic["name"] in partitions and "replicationFactor" in topic:
            print(add_replicas(topic["name"], topic["replicationFactor"]), end="", flush=True)


if __name__ == "__main__":
    try:
        main(sys.argv[1])
    except Failure as failure:
        sys.exit(str(failure))
