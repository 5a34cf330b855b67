"""`kbroker start`: from options to settings, and how it ends."""

from __future__ import annotations

import gc

import pytest
from click.testing import CliRunner

from kbroker import __version__, is_compiled
from kbroker.cli import main
from kbroker.cli import start as start_module
from kbroker.cli.serving import process
from kbroker.errors import StartError, StartOption
from kbroker.observe import logs


@pytest.fixture
def started(monkeypatch, tmp_path):
    """`started(options...)`: the command's result, and the settings a node would have run with."""
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path))
    monkeypatch.setattr(logs, "_outlet", logs.to_logging)
    ran = []

    def run(settings, on_ready):
        ran.append(settings)
        on_ready("somewhere")

    monkeypatch.setattr(process, "run", run)
    monkeypatch.setattr(start_module, "host_name", lambda: "this.example")

    def invoke(*options):
        result = CliRunner().invoke(main, ["start", *map(str, options)])
        return result, ran.pop() if ran else None

    yield invoke
    gc.enable()


def listening(settings):
    return [(endpoint.protocol, endpoint.host, endpoint.port) for endpoint in settings.listeners]


def test_without_options_it_listens_on_loopback_and_keeps_data_at_home(started, tmp_path):
    result, settings = started()

    assert (0, [("PLAINTEXT", "localhost", 9092)]) == (result.exit_code, listening(settings))
    assert f"{tmp_path}/kbroker" == settings.log_dir


def test_one_line_says_that_it_serves(started):
    result, _ = started()

    build = " (compiled)" if is_compiled() else ""
    assert result.stdout.startswith(f"kbroker {__version__}{build} serving on somewhere, ready in ")
    assert result.stdout.endswith(" s\n")


@pytest.mark.parametrize(("compiled", "name"), [(True, "kbroker 1.2.3 (compiled)"), (False, "kbroker 1.2.3")])
def test_the_line_says_when_the_build_is_compiled(started, monkeypatch, compiled, name):
    monkeypatch.setattr(start_module, "__version__", "1.2.3")
    monkeypatch.setattr(start_module, "is_compiled", lambda: compiled)

    result, _ = started()

    assert result.stdout.startswith(f"{name} serving on somewhere, ready in ")


def test_port_and_data_dir_become_settings(started, tmp_path):
    _, settings = started("--port", 9999, "--data-dir", tmp_path / "data")

    assert [("PLAINTEXT", "localhost", 9999)] == listening(settings)
    assert f"{tmp_path}/data" == settings.log_dir


def test_the_set_option_overrides_the_file(started, tmp_path):
    file = tmp_path / "server.properties"
    file.write_text("num.partitions=3\nlog.retention.hours=2\n")

    _, settings = started("--config", file, "--set", "num.partitions=5")

    assert (5, 2) == (settings.num_partitions, settings.log_retention_hours)


def test_an_empty_file_is_a_warning(started, tmp_path):
    """As an export that failed leaves it: the broker starts with other data than was meant."""
    file = tmp_path / "server.properties"
    file.touch()

    result, settings = started("--config", file)

    assert (0, 0) == (result.exit_code, settings.node_id)
    assert f"defaults hold file={file}" in result.stderr


def test_port_may_name_a_port_of_the_files_listeners(started, tmp_path):
    file = tmp_path / "server.properties"
    file.write_text("listeners=PLAINTEXT://127.0.0.1:7000,OTHER://127.0.0.1:7001\n")

    result, settings = started(
        "--config",
        file,
        "--port",
        7000,
        "--set",
        "listener.security.protocol.map=PLAINTEXT:PLAINTEXT,OTHER:PLAINTEXT",
    )

    assert 0 == result.exit_code, result.stderr
    assert [7000, 7001] == [endpoint.port for endpoint in settings.listeners]


def test_a_port_beside_other_listeners_is_refused(started, tmp_path):
    result, _ = started("--port", 9999, "--set", "listeners=PLAINTEXT://127.0.0.1:7000")

    assert 1 == result.exit_code
    assert "--port 9999 matches no listener in listeners=PLAINTEXT://127.0.0.1:7000" in result.stderr


@pytest.mark.parametrize(
    ("options", "named"),
    [
        (["--set", "num.partitionz=3"], "num.partitions"),
        (["--set", "num.partitions"], "name=value"),
        (["--config", "/nowhere/server.properties"], "/nowhere/server.properties"),
        (["--set", "listeners=PLAINTEXT://0.0.0.0:9092"], "--insecure"),
        (["--set", "log.dirs=A", "--data-dir", "B"], "--data-dir B and --set log.dirs=A both"),
    ],
)
def test_a_refusal_is_one_sentence_on_stderr(started, options, named):
    result, settings = started(*options)

    assert (1, "", None) == (result.exit_code, result.stdout, settings)
    assert result.stderr.startswith("kbroker cannot start: ")
    assert named in result.stderr
    assert 1 == result.stderr.count("\n")


@pytest.mark.parametrize("option", ["--data-dir", "--config"])
def test_an_empty_path_is_refused(started, option):
    """A shell makes it of "$UNSET": the data must not go to another place than was meant."""
    result, settings = started(option, "")

    assert (2, None) == (result.exit_code, settings)
    assert (
        f"Error: {option} is empty, possibly because a shell variable is not set. Specify a path, or omit {option}"
        in result.stderr
    )


@pytest.mark.parametrize(
    ("name", "value", "choices"),
    [
        ("KBROKER_LOG", "xml", "text, json"),
        ("KBROKER_LOG_LEVEL", "loud", "debug, info, warning, error"),
    ],
)
def test_an_unknown_kind_of_log_lines_is_refused(started, monkeypatch, name, value, choices):
    monkeypatch.setenv(name, value)

    result, _ = started()

    assert (1, f"kbroker cannot start: {name}={value} is invalid. Choose one of {choices}\n") == (
        result.exit_code,
        result.stderr,
    )


def test_data_dir_overrides_the_file(started, tmp_path):
    file = tmp_path / "server.properties"
    file.write_text("log.dirs=/elsewhere\n")

    _, settings = started("--config", file, "--data-dir", tmp_path / "data")

    assert f"{tmp_path}/data" == settings.log_dir


def test_a_default_replication_factor_that_one_broker_cannot_give_is_a_warning(started):
    result, settings = started("--set", "default.replication.factor=3")

    assert (0, 3) == (result.exit_code, settings.default_replication_factor)
    assert [line for line in result.stderr.splitlines() if "warning" in line and "factor=3" in line]


def test_a_broker_that_fails_to_start_is_not_told_to_lower_the_replication_factor(started, monkeypatch):
    def refuse(settings, on_ready):
        raise StartError("the data belongs to a cluster of several brokers")

    monkeypatch.setattr(process, "run", refuse)

    result, _ = started("--set", "default.replication.factor=3")

    assert "kbroker cannot start: the data belongs to a cluster of several brokers\n" == result.stderr


def test_insecure_listens_anywhere(started):
    result, settings = started("--insecure", "--set", "listeners=PLAINTEXT://0.0.0.0:9092")

    assert (0, [("PLAINTEXT", "0.0.0.0", 9092)]) == (result.exit_code, listening(settings))
    assert ["this.example"] == [endpoint.host for endpoint in settings.advertised_listeners]


@pytest.mark.parametrize(
    ("compiled", "listeners", "count"),
    [
        (False, "PLAINTEXT://:9092", 1),
        (False, "A://localhost:9092,B://192.0.2.7:9093,C://192.0.2.7:9094", 1),
        (False, "A://localhost:9092,B://127.0.0.2:9093,C://[::1]:9094", 0),
        (True, "PLAINTEXT://:9092", 0),
    ],
)
def test_an_uncompiled_broker_that_other_machines_can_reach_says_so_once(
    started, monkeypatch, compiled, listeners, count
):
    monkeypatch.setattr(start_module, "is_compiled", lambda: compiled)
    protocols = "listener.security.protocol.map=PLAINTEXT:PLAINTEXT,A:PLAINTEXT,B:PLAINTEXT,C:PLAINTEXT"
    first = f"inter.broker.listener.name={listeners.partition(':')[0]}"

    result, _ = started("--insecure", "--set", f"listeners={listeners}", "--set", protocols, "--set", first)

    lines = [line for line in result.stderr.splitlines() if "this build is not compiled" in line]
    assert (0, count) == (result.exit_code, len(lines))
    assert all(" info " in line and "docs/installing.md#compiled-or-not" in line for line in lines)


def test_an_advertised_port_that_differs_from_the_listeners_is_a_warning(started, tmp_path):
    """As in Kafka's own file, where only the listener was changed: clients reach whoever has the other port."""
    file = tmp_path / "server.properties"
    file.write_text("listeners=PLAINTEXT://:9092\nadvertised.listeners=PLAINTEXT://localhost:9092\n")

    result, _ = started("--config", file, "--set", "listeners=PLAINTEXT://localhost:9292")

    assert 0 == result.exit_code
    [line] = [line for line in result.stderr.splitlines() if "warning" in line]
    assert "told=localhost:9092" in line
    assert "advertised.listeners=PLAINTEXT://localhost:9292" in line


def test_a_node_that_cannot_start_ends_it_with_its_sentence(started, monkeypatch):
    def run(settings, on_ready):
        raise StartError("port 9092 is in use; choose another with --port")

    monkeypatch.setattr(process, "run", run)

    result, _ = started()

    assert (1, "kbroker cannot start: port 9092 is in use; choose another with --port\n") == (
        result.exit_code,
        result.stderr,
    )


@pytest.mark.parametrize(
    ("error", "printed"),
    [
        (StartError("Use another directory", StartOption.DATA_DIR), "Use another directory (KAFKA_LOG_DIRS)"),
        (
            StartError("Use another port", StartOption.PORT, "Or wait"),
            "Use another port (PORT=9093). Or wait",
        ),
        (StartError("/a (--data-dir) (--port) is damaged"), "/a (--data-dir) (--port) is damaged"),
    ],
)
def test_a_start_error_names_its_option_as_the_calling_program_does(error, printed, monkeypatch, capsys):
    monkeypatch.setenv("KBROKER_PORT_OPTION", "PORT=9093")

    with pytest.raises(SystemExit), start_module.failures_reported(data_dir_option="KAFKA_LOG_DIRS"):
        raise error

    assert f"kbroker cannot start: {printed}\n" == capsys.readouterr().err
