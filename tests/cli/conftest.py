"""Verbs in this process against an embedded broker: `cli("topic", "list")`."""

from __future__ import annotations

import itertools
import json
import os
import pty
import signal
import subprocess
import sys
import tempfile
import threading

import pytest
from click.testing import CliRunner

from kbroker.children.ports import reserve_port
from kbroker.cli import main
from kbroker.cli import produce as produce_module
from kbroker.cli.diagnosis import idle_groups, probe
from kbroker.client import cluster, connection
from kbroker.client.preview import consequences, deletions
from kbroker.observe import logs
from kbroker.testing import Broker
from tests.support.acls import PASSWORD
from tests.support.waiting import eventually

LIMIT_S = 60

_numbers = itertools.count(1)


@pytest.fixture(scope="package")
def broker():
    with Broker(num_partitions=1) as running:
        yield running


@pytest.fixture
def topic(broker):
    """A topic of three partitions."""
    return broker.create_topic(f"cli-{next(_numbers)}", partitions=3)


@pytest.fixture
def as_administrator(cli, tmp_path):
    """Run the words of a proposed command, with the login of the user admin in place of ADMIN_FILE."""
    (file := tmp_path / "admin.properties").write_text(
        "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=SCRAM-SHA-512\n"
        f"sasl.username=admin\nsasl.password={PASSWORD}\n"
    )
    return lambda words: cli(*(file if each == "ADMIN_FILE" else each for each in words))


class Done:
    """How a verb ended."""

    def __init__(self, result):
        self.code = result.exit_code
        self.out = result.stdout_bytes.decode()
        self.err = result.stderr
        self.exception = result.exception

    @property
    def rows(self):
        """Tab-separated lines."""
        return [line.split("\t") for line in self.out.splitlines()]

    @property
    def json(self):
        return json.loads(self.out)

    @property
    def lines(self):
        """JSON lines."""
        return [json.loads(line) for line in self.out.splitlines()]


@pytest.fixture
def cli(broker, monkeypatch):
    """Run a verb; it must end well unless `code` says otherwise (None: however it likes, but not by an exception)."""
    monkeypatch.setenv("KBROKER_BOOTSTRAP", broker.bootstrap_servers)
    # nobody sits here who would rather be told than wait; a test of the telling sets its own
    monkeypatch.setattr(connection, "CONNECT_SECONDS_MAX", LIMIT_S)
    monkeypatch.setattr(cluster, "SHORT_WAIT_SECONDS", LIMIT_S)
    monkeypatch.setattr(cluster, "NEXT_ADDRESS_SECONDS", LIMIT_S)
    monkeypatch.setattr(consequences, "GROUP_LOOKUP_SECONDS", LIMIT_S)
    monkeypatch.setattr(deletions, "LOOKUP_SECONDS", LIMIT_S)
    monkeypatch.setattr(logs, "_outlet", logs.to_logging)  # the mirror and the registry set their own
    monkeypatch.setattr(probe, "STEP_SECONDS_MAX", LIMIT_S)
    monkeypatch.setattr(idle_groups, "STAGE_SECONDS_MAX", LIMIT_S)
    monkeypatch.setattr(idle_groups, "CHECK_SECONDS_MAX", LIMIT_S)

    def run(*args, stdin=b"", code=0):
        with tempfile.TemporaryFile() as file:
            file.write(stdin)
            file.seek(0)
            monkeypatch.setattr(produce_module, "stdin_fd", file.fileno)
            done = Done(CliRunner().invoke(main, [str(arg) for arg in args], prog_name="kbroker"))
        assert code in (done.code, None), f"{done.err}{done.out}{done.exception!r}"
        assert done.exception is None or isinstance(done.exception, SystemExit), done.exception
        return done

    return run


@pytest.fixture
def on_cluster(broker):
    """The last line on stderr after a change."""
    return f"on cluster {broker.bootstrap_servers} (from KBROKER_BOOTSTRAP)\n"


@pytest.fixture
def nobody():
    """An address where nobody listens."""
    with reserve_port() as free:
        yield f"127.0.0.1:{free.getsockname()[1]}"


@pytest.fixture
def environment(broker):
    """The environment of commands that run as processes. CI is cleared, because it turns off confirmation prompts."""
    return {**os.environ, "KBROKER_BOOTSTRAP": broker.bootstrap_servers, "CI": ""}


@pytest.fixture
def process(environment):
    """`process("consume", ...)`: a verb as a process of its own, which Ctrl-C reaches."""
    running, limits = [], []

    def start(*args, **options):
        command = [sys.executable, "-P", "-m", "kbroker", *args]
        options = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE, **options}
        one = subprocess.Popen(command, env=environment, **options)
        running.append(one)
        limits.append(threading.Timer(LIMIT_S, one.kill))  # whoever waits for its next line waits no longer
        limits[-1].start()
        return one

    yield start
    for limit in limits:
        limit.cancel()
    for one in running:
        one.kill()
        one.wait(LIMIT_S)
        for stream in (one.stdin, one.stdout, one.stderr):
            if stream is not None:
                stream.close()


def ending(process):
    """What it printed to the end that Ctrl-C brings."""
    process.send_signal(signal.SIGINT)
    out, err = process.communicate(timeout=LIMIT_S)
    assert (130, b"") == (process.returncode, err)
    return out


def on_terminal(process, *args, code=0):
    """What the verb prints on a terminal."""
    ours, theirs = pty.openpty()
    try:
        one = process(*args, stdout=theirs)
        os.close(theirs)
        seen = b""
        while True:
            try:
                more = os.read(ours, 65_536)
            except OSError:  # Linux says so that nobody holds the other end
                break
            if not more:
                break
            seen += more
        assert code == one.wait(LIMIT_S), one.stderr.read()
        return seen
    finally:
        os.close(ours)


def status_when(cli, holds):
    return eventually(
        lambda: cli("cluster", "status", "-o", "json", code=None).json, such_that=holds, pause_s=0.1
    )


def checks(done):
    """Status and detail by check."""
    return {row[1]: (row[0], *row[2:]) for row in done.rows}


def failure(done):
    """What failed, and the cure: it must be one thing."""
    [row] = [row for row in done.rows if row[0] == "failed"]
    return row[1:]
