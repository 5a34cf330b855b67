"""`Cluster`: runs kubectl, Helm and clients against one context of a kubeconfig."""

from __future__ import annotations

import json
import os
import subprocess
from functools import partial

from tests.kubernetes import programs
from tests.support import waiting
from tests.support.no_cloud import with_users_credentials

# Allows for a cloud that has to add a node or a load balancer first.
LIMIT_S = 300


class CommandFailed(Exception):
    """A program ended with an error. The text has its output."""


def environment() -> dict[str, str]:
    """Return the variables of kubectl and Helm. The login to a cluster that the user has named may need a cloud's keys."""
    is_named = os.environ.get("KBROKER_KUBERNETES_CONTEXT")
    return (with_users_credentials() if is_named else os.environ) | {"PATH": programs.PATH}


def run(*command, stdin: str = "") -> str:
    words = [str(word) for word in command]
    done = subprocess.run(
        words,
        input=stdin,
        env=environment(),
        capture_output=True,
        text=True,
        timeout=LIMIT_S + 30,
        check=False,
    )
    if done.returncode:
        raise CommandFailed(f"{' '.join(words)}\n{done.stdout}{done.stderr}")
    return done.stdout


eventually = partial(waiting.eventually, despite=CommandFailed, limit_s=LIMIT_S, pause_s=1)


class Cluster:
    """A cluster whose nodes can run `image`, and whose services of the types `reachable` answer this machine."""

    def __init__(self, context: str, image: str, reachable: list[str]) -> None:
        self.context = context
        self.reachable = reachable
        self.helm_program = "helm"
        repository, _, tag = image.rpartition(":")
        self.values = {"image": {"repository": repository, "tag": tag}}

    def outside(self, *command) -> list:
        """Return the command as it runs where the cluster's users are."""
        return list(command)

    def give_address(self, namespace: str, service: str) -> None:
        """Give a load balancer its address, where no cloud does."""

    def provide_volumes(self) -> None:
        """Make enough volumes for one more release, where no provisioner does."""

    def kubectl(self, *arguments, stdin: str = "") -> str:
        return run(*self.outside("kubectl", "--context", self.context, *arguments), stdin=stdin)

    def helm(self, *arguments, stdin: str = "") -> str:
        return run(*self.outside(self.helm_program, "--kube-context", self.context, *arguments), stdin=stdin)

    def get(self, *arguments) -> dict:
        return json.loads(self.kubectl("get", *arguments, "--output=json"))

    def apply(self, *objects: dict) -> None:
        everything = {"apiVersion": "v1", "kind": "List", "items": objects}
        self.kubectl("apply", "--server-side", "--filename=-", stdin=json.dumps(everything))
