"""`kbroker dev`: a cluster on this machine. Starts each broker as a child process, shows its log, and stops it."""

from __future__ import annotations

import os
import re
import selectors
import signal
import subprocess
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from tempfile import TemporaryDirectory

import click

from kbroker import __version__
from kbroker.children.ports import reserve_port
from kbroker.children.secured import Secrets, conflicting_option
from kbroker.children.secured_marker import is_secured
from kbroker.children.spawning import BROKERS_MAX, cluster_options, spawn, start_command, voter_count
from kbroker.cli import GivenPath
from kbroker.cli.terminal.error_layout import for_stderr
from kbroker.console.site import DEFAULT_PORT
from kbroker.errors import StartError
from kbroker.registry.site import DEFAULT_PORT as REGISTRY_PORT

# The delay before a killed broker is restarted. It gives the user time to watch the failover.
RESTART_SECONDS = 10
LOOK_SECONDS = 0.2

AUDIT_OPTION = "kbroker.audit.log"
# Matches the audit log line of a successful change. Only the leading fields are matched, because the later fields
# contain names that clients choose.
_AUDITED_CHANGE = re.compile(rb'\{"time": "[^"]*", "audit": "changed",')

_SET_HERE = {
    "listeners": "--port",
    "log.dirs": "--data-dir",
    "log.dir": "--data-dir",
    "node.id": "--brokers",
    "broker.id": "--brokers",
    "kbroker.cluster.voters": "--brokers",
}


@click.command()
@click.option(
    "--brokers", type=click.IntRange(1, BROKERS_MAX), default=3, help="Number of brokers [default: 3]."
)
@click.option(
    "--secure",
    is_flag=True,
    help="Enable TLS, SCRAM and ACLs, with mutual TLS between the brokers, and write client files for the user admin.",
)
@click.option(
    "--port",
    type=click.IntRange(0, 65_535 - BROKERS_MAX),
    default=9092,
    help="Port of the first broker. The other brokers use consecutive ports. Pass 0 to use any free "
    "ports [default: 9092].",
)
@click.option(
    "--data-dir",
    type=GivenPath(path_type=Path, file_okay=False),
    metavar="DIR",
    help="Keep the data here, in a folder for each broker [default: a temporary folder, removed on exit].",
)
@click.option(
    "--set",
    "assignments",
    multiple=True,
    metavar="NAME=VALUE",
    help="Set a config on all brokers. Repeatable.",
)
@click.option(
    "--apply",
    "files",
    multiple=True,
    type=GivenPath(dir_okay=False),
    metavar="FILE",
    help="Create the topics, configs and schemas in this file, as `kbroker apply --dev` does. Repeat to "
    "merge several files in order.",
)
@click.option(
    "--console-port",
    type=click.IntRange(0, 65_535),
    help=f"Port of the web console, which starts when it is opened [default: {DEFAULT_PORT}, or any free "
    "port].",
)
@click.option("--no-console", is_flag=True, help="Disable the web console.")
@click.option(
    "--registry-port",
    type=click.IntRange(0, 65_535),
    help=f"Port of the schema registry, which starts on the first request [default: {REGISTRY_PORT}, or "
    "any free port with --port 0].",
)
@click.option("--no-registry", is_flag=True, help="Disable the schema registry.")
def dev(
    *,
    brokers: int,
    secure: bool,
    port: int,
    data_dir: Path | None,
    assignments: tuple[str, ...],
    files: tuple[str, ...],
    console_port: int | None,
    no_console: bool,
    registry_port: int | None,
    no_registry: bool,
) -> None:
    """Start a cluster on this machine and serve until Ctrl-C.

    \b
    Examples:
      kbroker dev
      kbroker dev --secure
      kbroker dev --brokers 1 --data-dir ./data
      kbroker dev --apply kafka.yaml
    """
    given = _options_of(assignments)
    _check_security(data_dir, given, secure=secure)
    paths = _checked_paths(files) if files else []
    if data_dir is not None:
        _check_voters(data_dir, brokers)
    with ExitStack() as stack:
        ports = list(range(port, port + brokers)) if port else _free_ports(stack, brokers)
        folder = data_dir or Path(stack.enter_context(TemporaryDirectory(prefix="kbroker-dev-")))
        secrets = _prepare_secrets(folder, brokers) if secure else None
        peer_ports = _free_ports(stack, brokers) if secure else ports
        commands = [
            start_command(options, temporary=None if data_dir else str(folder))
            for options in _broker_options(folder, ports, peer_ports, given, secrets)
        ]
        servers = ",".join(f"localhost:{at}" for at in ports)
        data = f"data in {folder}{'' if data_dir else ' (removed at the end)'}"
        selector = stack.enter_context(selectors.DefaultSelector())
        if console_port is None and (not port or DEFAULT_PORT in ports):
            console_port = 0
        if registry_port is None:
            registry_port = 0 if not port or REGISTRY_PORT in (*ports, console_port) else REGISTRY_PORT
        wanted = (("console", console_port, no_console), ("registry", registry_port, no_registry))

        def announce() -> None:
            click.echo(f"kbroker {__version__} serving on {servers}, {data}")
            for line in offered.lines + (instructions(secrets, servers) if secrets else []):
                click.echo(line, err=True)  # scripts expect a single line on stdout

        def write_files() -> None:
            if secrets:
                with _reporting_file_errors():
                    write_client_files(secrets, servers, offered.registry_url)

        def on_serving() -> None:
            # Overwrite the client configuration files only now. Until these brokers are serving, the data directory may
            # belong to another running cluster.
            write_files()
            if not paths:
                return announce()
            applying = Applying(
                paths, servers, login_file, offered.registry_url, selector, announce, supervisor.fail
            )
            stack.callback(applying.stop)
            return None

        supervisor = _Supervisor(commands, selector, on_serving, shows_changes=AUDIT_OPTION in given)
        stack.callback(supervisor.kill)
        supervisor.start_due()
        from kbroker.cli.dev.client_files import PROPERTIES_FILE, instructions, write_client_files
        from kbroker.cli.dev.services import Applying, offer  # imported while the brokers start

        login_file = secrets.path(PROPERTIES_FILE) if secrets else None
        service_ports = {name: at for name, at, is_off in wanted if not is_off}
        offered = offer(servers, selector, stack, ports=service_ports, login_file=login_file)
        if login_file and not os.path.exists(login_file):
            # Write missing client configuration files right away. The console and the registry need them to log in, and
            # may start before the brokers are serving.
            write_files()
        if not supervisor.run():
            raise SystemExit(1)


def _forward(node_id: int, line: bytes) -> None:
    """Print a line from a broker's stderr with the broker's id. Only a startup error is wrapped for the terminal."""
    text = f"broker {node_id}: {os.fsdecode(line)}"
    if line.startswith(b"kbroker cannot start:"):
        text = for_stderr(text)
    click.echo(os.fsencode(text), err=True, nl=False)


def _free_ports(stack: ExitStack, count: int) -> list[int]:
    return [stack.enter_context(reserve_port()).getsockname()[1] for _ in range(count)]


def _broker_options(
    folder: Path,
    ports: Sequence[int],
    peer_ports: Sequence[int],
    given: dict[str, str],
    secrets: Secrets | None,
) -> Iterator[dict[str, str]]:
    """Yield the options of each broker."""
    for node_id, port in enumerate(ports):
        address = f"localhost:{port}"
        options = cluster_options(node_id, peer_ports[: voter_count(len(ports))])
        options |= {
            "listeners": f"PLAINTEXT://{address}",
            "log.dirs": f"{folder.absolute()}/broker-{node_id}",
        }
        options |= given
        if secrets:
            options |= secrets.broker_options(node_id, address, f"127.0.0.1:{peer_ports[node_id]}", given)
        yield options


def _check_security(data_dir: Path | None, given: Mapping[str, str], *, secure: bool) -> None:
    """Refuse to serve a secured directory without security, or to replace a part of the security setup."""
    if not secure and data_dir is not None and is_secured(str(data_dir)):
        raise click.ClickException(
            f"{data_dir} contains a secured cluster. Add `--secure`, or choose another directory with `--data-dir`."
        )
    if secure and (name := conflicting_option(given)):
        raise click.UsageError(
            f"{name} cannot be changed when --secure is used. Remove it from `--set`, or run "
            "`kbroker init --secure` to get configuration files that you can edit."
        )


def _prepare_secrets(folder: Path, brokers: int) -> Secrets:
    with _reporting_file_errors():
        folder.mkdir(parents=True, exist_ok=True)
        secrets = Secrets.of_cluster(str(folder.absolute()))
        secrets.prepare(range(brokers))
    return secrets


@contextmanager
def _reporting_file_errors() -> Iterator[None]:
    try:
        yield
    except StartError as error:
        raise click.ClickException(str(error)) from None
    except OSError as error:
        raise click.ClickException(
            f"Cannot set up the certificates and client files ({error}). "
            "Choose a writable directory with `--data-dir`."
        ) from None


def _checked_paths(values: Sequence[str]) -> list[str]:
    """Return the paths in the values of --apply. Refuse a malformed file before any broker starts."""
    from kbroker.cli.apply import failing_as
    from kbroker.provisioning.files import Files
    from kbroker.text.path_lists import paths_in

    paths = [path for value in values for path in paths_in(value)]
    with failing_as("nothing was applied from", paths):
        if any(os.path.exists(path) and not os.path.isfile(path) for path in paths):
            raise click.UsageError("--apply needs to read the file twice. Specify a regular file, not a pipe")
        Files.at(paths)
    return paths


def _options_of(assignments: Sequence[str]) -> dict[str, str]:
    options = {}
    for text in assignments:
        name, separator, value = (part.strip() for part in text.partition("="))
        if not separator or not name:
            raise click.UsageError(
                f"--set {text} is not NAME=VALUE. Expected a setting such as num.partitions=3"
            )
        if name in _SET_HERE:
            raise click.UsageError(f"kbroker dev sets {name} for each broker. Use {_SET_HERE[name]} instead")
        options[name] = value
    return options


def _check_voters(data_dir: Path, brokers: int) -> None:
    """Reject a broker count that would change the voters of the cluster in `data_dir`, or start too few for a quorum."""
    from kbroker.cluster.journal import RAFT_JOURNAL
    from kbroker.cluster.raft import format
    from kbroker.cluster.voters import Voters

    for path in data_dir.glob(f"broker-*/cluster/{RAFT_JOURNAL}"):
        with suppress(OSError, StartError):  # the broker reports an unreadable journal itself
            stored = format.read(path.read_bytes(), str(path))
            voters = len(stored.origin.voters)
            if voters != voter_count(brokers):
                raise click.ClickException(
                    f"{data_dir} contains a cluster of {voters} voters, which does not match the "
                    f"requested number of brokers. Use --brokers {voters}, or another "
                    "--data-dir"
                )
            present = Voters(format.voter_set_of(stored).ids)
            # Use only broker 0's current voter set. Another broker's journal may be stale, because that broker may not
            # have been part of the last run.
            if path.parent.parent.name == "broker-0" and not present.is_majority(range(brokers)):
                raise click.ClickException(
                    f"the voters in {data_dir} are brokers {', '.join(map(str, present))}, and too "
                    "few of them would be started to form a quorum. Use --brokers "
                    f"{max(present) + 1}, or another --data-dir"
                )


class _Supervisor:
    """Runs the broker processes. It restarts a killed broker, and stops the cluster if a broker exits with an error.

    Audit lines about successful changes are printed only with `shows_changes`, because a developer has just made
    those changes. Denials are always printed.
    """

    def __init__(
        self,
        commands: list[list[str]],
        selector: selectors.BaseSelector,
        announce: Callable[[], None],
        *,
        shows_changes: bool,
    ) -> None:
        self._shows_changes = shows_changes
        self._selector = selector
        self._commands = commands
        self._announce = announce
        self._processes: dict[int, subprocess.Popen[bytes]] = {}
        # The monotonic time at which to start each broker that is not running, by node id.
        self._due = dict.fromkeys(range(len(commands)), 0.0)
        self._never_served = set(self._due)
        self._stopping = False
        self._failed = False

    def run(self) -> bool:
        """Run the brokers until a signal arrives or a broker fails. Return False after a failure."""
        signals: list[int] = []
        for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
            signal.signal(number, lambda number, _: signals.append(number))
        while (self._processes or self._due) and signals.count(signal.SIGINT) < 2:
            if (signals or self._failed) and not self._stopping:
                self._stop()
            self.start_due()
            for key, _ in self._selector.select(LOOK_SECONDS):
                if key.fd in self._selector.get_map():
                    key.data()
        return not self._failed

    def start_due(self) -> None:
        """Start each broker whose scheduled start time has passed."""
        for node_id in [each for each, due in self._due.items() if due <= time.monotonic()]:
            self._start(node_id)

    def fail(self, why: str) -> None:
        """Print `why` and make `run` stop the cluster with a failure, unless the cluster is already stopping."""
        if not self._stopping:
            click.echo(why, err=True)
            self._failed = True

    def kill(self) -> None:
        """Kill the brokers that are still running."""
        for process in self._processes.values():
            with process:
                process.kill()

    def _stop(self) -> None:
        self._stopping = True
        self._due.clear()
        for process in self._processes.values():
            process.terminate()
            process.send_signal(signal.SIGCONT)

    def _start(self, node_id: int) -> None:
        del self._due[node_id]
        environment = {"KBROKER_LOG_LEVEL": "warning", **os.environ}
        process = spawn(self._commands[node_id], stderr=subprocess.PIPE, environment=environment)
        self._processes[node_id] = process
        out, log = process.stdout, process.stderr
        assert out is not None
        assert log is not None

        def read_out() -> None:
            self._selector.unregister(out)
            if out.readline():
                self._serves(node_id)

        def read_log() -> None:
            if line := log.readline():
                if self._shows_changes or not _AUDITED_CHANGE.match(line):
                    _forward(node_id, line)
                return None
            for pipe in (out, log):
                if pipe in self._selector.get_map():
                    self._selector.unregister(pipe)
                pipe.close()
            return self._ended(node_id)

        self._selector.register(out, selectors.EVENT_READ, read_out)
        self._selector.register(log, selectors.EVENT_READ, read_log)

    def _serves(self, node_id: int) -> None:
        """Print the broker's pid at once, even out of order, because scripts wait for this line."""
        click.echo(f"broker {node_id} serves, pid {self._processes[node_id].pid}", err=True)
        if self._never_served == {node_id}:
            self._announce()
        self._never_served.discard(node_id)

    def _ended(self, node_id: int) -> None:
        status = self._processes.pop(node_id).wait()
        if status > 0:
            self._failed = True
        elif not self._stopping:
            click.echo(f"broker {node_id} has exited and will restart in {RESTART_SECONDS} s", err=True)
            self._due[node_id] = time.monotonic() + RESTART_SECONDS
