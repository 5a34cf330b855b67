"""Runs kbroker's command line in this process, with the login of the chart's own clients.

A process for each call would cost more than the call. The scripts use only subcommands, which every later image keeps.
"""

import contextlib
import functools
import io
import json
import sys
import tempfile
import time
from pathlib import Path
from typing import Any, NamedTuple

from kube import Failure

from kbroker import cli
from kbroker.cli import kafka_tools

CHART = Path("/mnt/chart")
# Without --wait, Helm runs hooks while the brokers still start. Helm itself gives up after 300 s.
BROKER_WAIT_S = 240


class Outcome(NamedTuple):
    """The end of a command."""

    failed: bool
    stdout: str
    stderr: str


@functools.cache
def wanted() -> Any:
    """Return what the values ask of this job."""
    return json.loads((CHART / "wanted.json").read_text())


def attempt(program: str, *arguments: str, shows_progress: bool = False) -> Outcome:
    """Run kbroker or one of Kafka's tools. With `shows_progress` its stderr goes to the pod's log."""
    words = [*arguments, f"--bootstrap-server={wanted()['bootstrap']}", f"--command-config={_properties()}"]
    # Some commands write bytes.
    stdout, stderr = io.TextIOWrapper(io.BytesIO(), "utf-8"), io.StringIO()
    with (
        contextlib.redirect_stdout(stdout),
        contextlib.redirect_stderr(sys.stderr if shows_progress else stderr),
    ):
        try:
            code = cli.main(words, "kbroker") if program == "kbroker" else kafka_tools.main([program, *words])
        except SystemExit as end:
            code = end.code
    stdout.seek(0)
    return Outcome(bool(code), stdout.read(), stderr.getvalue())


def run(*command: str) -> str:
    """Return the output of a command. Failure, with that output, if it ends with an error."""
    outcome = attempt(*command)
    if outcome.failed:
        raise Failure(f"{' '.join(command)}\n{outcome.stdout}{outcome.stderr}".strip())
    return outcome.stdout


def kbroker(*arguments: str) -> str:
    return run("kbroker", *arguments)


def cluster_status() -> Any:
    """Return the document of `kbroker cluster status`, also of a cluster that suffers."""
    outcome = attempt("kbroker", "cluster", "status", "--output=json")
    if not outcome.stdout:
        raise Failure(outcome.stderr.strip())
    return json.loads(outcome.stdout)


def wait_for_brokers() -> None:
    """Wait until all brokers answer at their advertised names.

    New replicas are placed on the brokers that are there, and DNS may still cache the address of a former pod.
    """
    count, deadline = wanted()["brokers"], time.monotonic() + BROKER_WAIT_S
    while True:
        try:
            answers = [
                line for line in run("kafka-broker-api-versions").splitlines() if line.endswith(" -> (")
            ]
            missing = [str(id) for id in range(count) if not any(f"(id: {id} " in each for each in answers)]
            if not missing:
                return
            raise Failure(f"broker {', '.join(missing)} does not answer: see `kubectl get pods`")
        except Failure as failure:
            if time.monotonic() > deadline:
                raise
            print(f"waiting for the brokers: {failure}", flush=True)
            time.sleep(1)


@functools.cache
def _properties() -> Path:
    """Join the chart's settings with the password, which a ConfigMap must not hold."""
    text = (CHART / "client.properties").read_text()
    if (CHART / "password").exists():
        password = (CHART / "password").read_text("utf-8-sig").rstrip("\r\n")
        escaped = "".join(f"\\u{unit}" for unit in password.encode("utf-16-be").hex(" ", 2).split())
        text += f"sasl.password={escaped}\n"
    path = Path(tempfile.gettempdir(), "client.properties")
    path.write_text(text)
    return path
