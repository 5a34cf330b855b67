"""`kbroker dev`: its refusals before it starts a broker, and its schema registry."""

import json
import os
import re
import selectors
import socket
import sys
from contextlib import ExitStack

import pytest
from click.testing import CliRunner

from kbroker.cli.dev.command import _Supervisor, dev
from kbroker.cli.dev.services import offer
from kbroker.cluster.raft import format
from kbroker.cluster.raft.machine import first_snapshot
from kbroker.cluster.state import ClusterState
from kbroker.cluster.voters import VoterSet
from tests.cli.conftest import LIMIT_S
from tests.support.console import Visitor


@pytest.mark.parametrize(
    "brokers, voters, needed", [("1", None, 3), ("5", None, 3), ("3", VoterSet((0, 3)), 4)]
)
def test_a_kept_cluster_keeps_its_voters(tmp_path, brokers, voters, needed):
    folder = tmp_path / "broker-0" / "cluster"
    folder.mkdir(parents=True)
    origin, write = format.Origin("id", 1, (0, 1, 2), 0), format.Write(format.Ballot(), 1, 2, [])
    head = format.Head(origin, first_snapshot(ClusterState(), 1, 1, voters), write)
    (folder / "raft.journal").write_bytes(format.HEADER + format.frame(head))

    result = CliRunner().invoke(dev, ["--brokers", brokers, "--port", "0", "--data-dir", str(tmp_path)])

    assert 1 == result.exit_code
    assert f"Use --brokers {needed}, or another --data-dir" in result.output


def test_a_pid_is_printed_while_brokers_with_lower_ids_are_still_starting(tmp_path, capfd):
    """Shell processes stand in for the brokers. Each one reports that it serves when its pipe is written to."""
    gates = [tmp_path / str(node_id) for node_id in range(3)]
    for gate in gates:
        os.mkfifo(gate)
    commands = [["sh", "-c", 'read word < "$0"; echo serving; exec sleep 600', str(gate)] for gate in gates]
    printed = []
    with selectors.DefaultSelector() as selector:
        supervisor = _Supervisor(
            commands, selector, lambda: print("announced", file=sys.stderr), shows_changes=False
        )
        try:
            supervisor.start_due()
            for gate in reversed(gates):
                gate.write_text("go\n")
                ((key, _),) = selector.select(LIMIT_S)
                key.data()
                printed.append(re.sub(r", pid \d+", "", capfd.readouterr().err))
        finally:
            supervisor.kill()

    assert ["broker 2 serves\n", "broker 1 serves\n", "broker 0 serves\nannounced\n"] == printed


def line_with(process, words):
    """Return the last word of the next line of stderr that has these words."""
    return next(line.decode().split()[-1] for line in process.stderr if words in line.decode())


@pytest.mark.slow
@pytest.mark.parametrize("name", ["console", pytest.param("registry", marks=pytest.mark.long)])
def test_the_first_request_starts_the_registry_in_the_one_process_beside_the_broker(
    process, cli, tmp_path, name
):
    running = process("dev", "--brokers", "1", "--port", "0", *["--no-console"] * (name == "registry"))
    link = name == "console" and line_with(running, "console at")
    url = line_with(running, "schema registry at")
    (tmp_path / "a.proto").write_text('syntax = "proto3"; message A { int32 n = 1; }')

    registered = cli("schema", "register", "a", tmp_path / "a.proto", "--schema-registry", url, "-o", "json")

    assert {"subject": "a", "version": 1, "id": 1} == json.loads(registered.out)
    assert line_with(running, "the console and the registry serve" if link else "the registry serves")
    assert not link or "a PROTOBUF 1 1" in Visitor.with_link(link).get("/schemas").text
    running.terminate()
    assert (b"", 0) == (running.communicate(timeout=LIMIT_S)[1], running.returncode)


@pytest.mark.slow
def test_the_console_takes_the_token_of_the_environment_and_does_not_print_it(process, environment):
    environment["KBROKER_CONSOLE_TOKEN"] = "0123456789abcdef"
    running = process("dev", "--brokers", "1", "--port", "0", "--no-registry")

    origin, _, token = line_with(running, "console at").partition("=")

    assert "$KBROKER_CONSOLE_TOKEN" == token
    assert "Topics" in Visitor.with_link(f"{origin}=0123456789abcdef").get("/topics").text


def test_a_short_token_leaves_only_the_console_out(monkeypatch):
    monkeypatch.setenv("KBROKER_CONSOLE_TOKEN", "short")

    with ExitStack() as stack:
        selector = stack.enter_context(selectors.DefaultSelector())
        console, registry = offer("localhost:1", selector, stack, ports={"console": 0, "registry": 0}).lines

    assert console.endswith("has fewer than 16 characters. Generate a token with `openssl rand -hex 16`")
    assert registry.startswith("schema registry at ")


def test_a_taken_port_or_a_missing_extra_leaves_only_the_registry_out(monkeypatch):
    def lines(port):
        with ExitStack() as stack:
            selector = stack.enter_context(selectors.DefaultSelector())
            return offer("localhost:1", selector, stack, ports={"console": 0, "registry": port}).lines

    with socket.create_server(("127.0.0.1", 0)) as taken:
        console, registry = lines(port := taken.getsockname()[1])
    monkeypatch.setitem(sys.modules, "jsonschema", None)

    assert console.startswith("console at ")
    assert registry.startswith(f"no schema registry: port {port} on 127.0.0.1 is already in use")
    assert "schema registry: off (needs the registry extra, see docs/installing.md)" == lines(0)[1]


@pytest.mark.slow
@pytest.mark.parametrize(
    "topic, words", [("nam: a", b"did you mean name?"), ("name: a b", b"topic a b was rejected")]
)
def test_a_file_that_is_refused_ends_the_cluster_before_it_is_announced(process, tmp_path, topic, words):
    # `kbroker apply` alone would refuse this schema first, for its place.
    (tmp_path / ".git").mkdir()
    (tmp_path / ".git/id.avsc").write_text('"long"')
    schemas = "schemas: [{subject: id, file: .git/id.avsc}]"
    (tmp_path / "kafka.yaml").write_text(f"topics: [{{{topic}}}]\n{schemas}")
    running = process("dev", "--brokers", "1", "--port", "0", "--apply", tmp_path / "kafka.yaml")

    out, err = running.communicate(timeout=LIMIT_S)

    assert (1, b"", True) == (running.returncode, out, words in err)


@pytest.mark.slow
@pytest.mark.parametrize("flags", [[], ["--secure"]], ids=["plain", "secure"])
def test_the_applied_file_can_take_a_password_from_kbroker_password(process, environment, tmp_path, flags):
    file, data = tmp_path / "kafka.yaml", tmp_path / "data"
    file.write_text("users: [{name: app, password_env: KBROKER_PASSWORD}]")
    environment["KBROKER_PASSWORD"] = "the password of app"
    running = process("dev", *flags, "--brokers", "1", "--port", "0", "--data-dir", data, "--apply", file)
    servers = re.search(r"serving on (\S+),", running.stdout.readline().decode())[1]
    login = ["--command-config", data / "secure/client.properties"] if flags else []

    users = process("user", "list", "-b", servers, *login).communicate(timeout=LIMIT_S)[0]
    running.terminate()

    assert b"app" in users.split()
    assert b"apply: warning" not in running.communicate(timeout=LIMIT_S)[1]
