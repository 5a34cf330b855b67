"""The client configuration files of `kbroker dev --secure`, and the instructions that it prints for them.

The console, the registry and `--apply` also get the password only from these files. That keeps the password out
of the output and of the process list.
"""

from __future__ import annotations

import os
import shutil
import sys

from kbroker.children.secured import Secrets
from kbroker.client.shell import shell_line
from kbroker.config.client_files import client_texts
from kbroker.security.preset import ADMIN, MECHANISM

PROPERTIES_FILE = "client.properties"
_FILES = {
    "kcat": "kcat.conf",
    "Java, kbroker": PROPERTIES_FILE,
    "confluent-kafka": "librdkafka.json",
    "kafka-python": "kafka-python.json",
}


def write_client_files(secrets: Secrets, servers: str, registry_url: str | None) -> None:
    """Write the administrator's client files with the addresses of this run."""
    texts = client_texts(secrets.access(servers.split(",")))
    if registry_url:
        texts[PROPERTIES_FILE] += (
            f"schema.registry.url={registry_url}\nbasic.auth.credentials.source=SASL_INHERIT\n"
        )
    secrets.write({name: texts[name] for name in _FILES.values()})


def instructions(secrets: Secrets, servers: str) -> list[str]:
    """Return lines with the paths of the client files, and with commands that use them."""
    kcat = shell_line(["kcat", "-F", secrets.path(_FILES["kcat"])])
    describe = [
        *_program(),
        "topic",
        "describe",
        "greetings",
        "--command-config",
        secrets.path(PROPERTIES_FILE),
    ]
    # KBROKER_BOOTSTRAP may conflict with the addresses in the file, so pass them with -b.
    if os.environ.get("KBROKER_BOOTSTRAP"):
        describe += ["-b", servers]
    return [
        f"Clients need TLS and a {MECHANISM} login. These files log in as the superuser {ADMIN}:",
        *(f"  {client:<17}{secrets.path(name)}" for client, name in _FILES.items()),
        "Try these commands in another terminal:",
        f"  echo hello | {kcat} -P -t greetings",
        f"  {kcat} -C -t greetings -e -q",
        f"  {shell_line(describe)}",
    ]


def _program() -> list[str]:
    """Return the command that runs kbroker, even from a virtual environment that is not activated."""
    if shutil.which("kbroker"):
        return ["kbroker"]
    if os.path.basename(sys.argv[0]) == "kbroker":
        return [os.path.abspath(sys.argv[0])]
    return [sys.executable, "-m", "kbroker"]
