"""Runs kbroker's command line in this process, with the login of the chart's own clients.

A process for each call would cost more than the call. The scripts use only subcommands, which every later image keeps.
"""

import contextlib
import functools
import io
import json
import re
import sys
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any, NamedTuple

from kube import Failure

from kbroker import cli

CHART = Path("/mnt/chart")
# Without --wait, Helm runs hooks while the brokers still start. Helm itself gives up after 300 s.
BROKER_WAIT_S = 240
# The wait for a registered broker, by its state. One that is down may be about to serve, and DNS may
# cache a silent one's former address.
PATIENCE_S = {"down": 5, "silent": 45}


class Outcome(NamedTuple):
    """The end of a command."""

    failed: bool
    stdout: str
    stderr: str

    @property
    def problem(self) -> str:
        """The error message on one line, without the progress before it and the cluster's name after it."""
        message = re.split(r"(?m)^Error: ", self.stderr, maxsplit=1)[-1]
        return " ".join(re.sub(r"(?m)^on cluster .*", "", message).split())


@functools.cache
def wanted() -> Any:
    """Return what the values ask of this job."""
    return json.loads((CHART / "wanted.json").read_text())


def attempt(*arguments: str, shows_progress: bool = False, login: Sequence[str] = ()) -> Outcome:
    """Run a subcommand of kbroker. With `shows_progress` its stderr goes to the pod's log.

    `login` has the options for another listener than the client listener.
    """
    options_end = arguments.index("--") if "--" in arguments else len(arguments)
    words = [*arguments[:options_end], *(login or client_login()), *arguments[options_end:]]
    # Some commands write bytes.
    stdout, stderr = io.TextIOWrapper(io.BytesIO(), "utf-8"), io.StringIO()
    with (
        contextlib.redirect_stdout(stdout),
        contextlib.redirect_stderr(sys.stderr if shows_progress else stderr),
    ):
        try:
            code = cli.main(words, "kbroker")
        except SystemExit as end:
            code = end.code
    stdout.seek(0)
    return Outcome(bool(code), stdout.read(), stderr.getvalue())


def kbroker(*arguments: str) -> str:
    """Return the output of a command. Failure, with that output, if it ends with an error."""
    outcome = attempt(*arguments)
    if outcome.failed:
        raise Failure(f"kbroker {' '.join(arguments)}\n{outcome.stdout}{outcome.stderr}".strip())
    return outcome.stdout


def cluster_status() -> Any:
    """Return the document of `kbroker cluster status`, also of a cluster that suffers."""
    outcome = attempt("cluster", "status", "--output=json")
    if not outcome.stdout:
        raise Failure(outcome.stderr.strip())
    return json.loads(outcome.stdout)


def wait_for_brokers(*, joining: bool) -> dict[int, str]:
    """Wait until the cluster answers, and return the state of each broker that does not serve. Failure without a cluster.

    A broker that is down gets only a moment: this change may be the one that mends it. With `joining`, new brokers get
    the whole time to register, because replicas are placed on those that are there.
    """
    began = time.monotonic()
    answered_at, said = None, ""
    while True:
        is_late = time.monotonic() - began > BROKER_WAIT_S
        try:
            absent = absent_brokers()
        except Failure as failure:
            if is_late:
                raise
            why = str(failure)
        else:
            answered_at = answered_at or time.monotonic()
            patience = PATIENCE_S | {"not registered": BROKER_WAIT_S * joining}
            if is_late or all(time.monotonic() - answered_at >= patience[each] for each in absent.values()):
                return absent
            why = described(absent)
        if why != said:
            print(f"waiting for the brokers: {(said := why)}", flush=True)
        time.sleep(1)


def absent_brokers() -> dict[int, str]:
    status = cluster_status()
    if status["controller"] is None:
        raise Failure("the cluster has no controller. Check `kubectl get pods`")
    states = dict.fromkeys(range(wanted()["brokers"]), "not registered")
    states |= {each["id"]: each["state"] for each in status["brokers"] if each["id"] in states}
    return {id: state for id, state in states.items() if state in (*PATIENCE_S, "not registered")}


def described(absent: dict[int, str]) -> str:
    return ", ".join(f"broker {id} is {state}" for id, state in absent.items())


@functools.cache
def client_login() -> list[str]:
    return login_options(wanted()["bootstrap"], (CHART / "client.properties").read_text(), CHART / "password")


def login_options(bootstrap: str, properties: str, password_file: Path) -> list[str]:
    """Join settings with the password, which a ConfigMap must not hold, and return the options that name them."""
    if password_file.exists():
        data = password_file.read_bytes()
        password = data.decode(json.detect_encoding(data)).rstrip("\r\n")
        escaped = "".join(f"\\u{unit}" for unit in password.encode("utf-16-be").hex(" ", 2).split())
        properties += f"sasl.password={escaped}\n"
    with tempfile.NamedTemporaryFile("w", suffix=".properties", delete=False) as file:
        file.write(properties)
    return [f"--bootstrap-server={bootstrap}", f"--command-config={file.name}"]
