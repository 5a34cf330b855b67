"""`kbroker dev`: a cluster on this machine. Starts each broker as a child process, shows its log, and stops it."""

from __future__ import annotations

import os
import selectors
import signal
import subprocess
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from tempfile import TemporaryDirectory

import click

from kbroker import __version__
from kbroker.children.ports import reserve_port
from kbroker.children.spawning import BROKERS_MAX, cluster_options, spawn, start_command, voter_count
from kbroker.cli import GivenPath
from kbroker.console.site import DEFAULT_PORT
from kbroker.errors import StartError
from kbroker.registry.site import DEFAULT_PORT as REGISTRY_PORT

# A broker that was killed stays away for so long: time to see the others take over.
RESTART_SECONDS = 10
LOOK_SECONDS = 0.2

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
    "--port",
    type=click.IntRange(0, 65_535 - BROKERS_MAX),
    default=9092,
    help="Port of the first broker; the others take the next ones [default: 9092; 0: any free ones].",
)
@click.option(
    "--data-dir",
    type=GivenPath(path_type=Path, file_okay=False),
    metavar="DIR",
    help="Keep the data here, in a folder for each broker [default: a temporary folder, removed at the end].",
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
    help="Create the topics, configs and schemas of this file, as `kbroker apply --dev` does. Repeatable, for later files.",
)
@click.option(
    "--console-port",
    type=click.IntRange(0, 65_535),
    help=f"Port of the web console, which starts when it is opened [default: {DEFAULT_PORT}, or any free one].",
)
@click.option("--no-console", is_flag=True, help="Disable the web console.")
@click.option(
    "--registry-port",
    type=click.IntRange(0, 65_535),
    help=f"Port of the schema registry, which starts at its first request [default: {REGISTRY_PORT}; with --port 0 any].",
)
@click.option("--no-registry", is_flag=True, help="Disable the schema registry.")
def dev(
    *,
    brokers: int,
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
      kbroker dev --brokers 1 --data-dir ./data
      kbroker dev --apply kafka.yaml
    """
    given = _options_of(assignments)
    paths = _checked_paths(files) if files else []
    if data_dir is not None:
        _check_voters(data_dir, brokers)
    with ExitStack() as stack:
        ports = [
            port + n if port else stack.enter_context(reserve_port()).getsockname()[1] for n in range(brokers)
        ]
        folder = data_dir or Path(stack.enter_context(TemporaryDirectory(prefix="kbroker-dev-")))
        commands = [
            start_command(
                cluster_options(n, ports[: voter_count(brokers)])
                | {"listeners": f"PLAINTEXT://localhost:{at}", "log.dirs": f"{folder.absolute()}/broker-{n}"}
                | given,
                temporary=None if data_dir else str(folder),
            )
            for n, at in enumerate(ports)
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
            for line in offered.lines:
                click.echo(line, err=True)  # scripts read the one line of stdout

        def on_serving() -> None:
            if not paths:
                return announce()
            applying = Applying(paths, servers, offered.registry_url, selector, announce, supervisor.fail)
            stack.callback(applying.stop)
            return None

        supervisor = _Supervisor(commands, selector, on_serving)
        stack.callback(supervisor.kill)
        supervisor.start_due()
        from kbroker.cli.dev_services import Applying, offer  # while the brokers start

        offered = offer(
            servers, selector, stack, ports={name: at for name, at, is_off in wanted if not is_off}
        )
        if not supervisor.run():
            raise SystemExit(1)


def _checked_paths(values: Sequence[str]) -> list[str]:
    """Return the paths in the values of --apply. Refuse a malformed file before any broker starts."""
    from kbroker.cli.apply import failing_as
    from kbroker.path_lists import paths_in
    from kbroker.provisioning.files import Files

    paths = [path for value in values for path in paths_in(value)]
    with failing_as("nothing was applied from", paths):
        if any(os.path.exists(path) and not os.path.isfile(path) for path in paths):
            raise click.UsageError("--apply reads its file twice: name a regular file, not a pipe")
        Files.at(paths)
    return paths


def _options_of(assignments: Sequence[str]) -> dict[str, str]:
    options = {}
    for text in assignments:
        name, separator, value = (part.strip() for part in text.partition("="))
        if not separator or not name:
            raise click.UsageError(f"--set {text} is not NAME=VALUE: write for example num.partitions=3")
        if name in _SET_HERE:
            raise click.UsageError(f"kbroker dev sets {name} for each broker: use {_SET_HERE[name]}")
        options[name] = value
    return options


def _check_voters(data_dir: Path, brokers: int) -> None:
    """Refuse a number of brokers that means other voters than the cluster in `data_dir` has, or no majority of them."""
    from kbroker.cluster.journal import RAFT_JOURNAL
    from kbroker.cluster.raft import format
    from kbroker.cluster.voters import Voters

    for path in data_dir.glob(f"broker-*/cluster/{RAFT_JOURNAL}"):
        with suppress(OSError, StartError):  # the broker reports these, with their cure
            stored = format.read(path.read_bytes(), str(path))
            voters = len(stored.origin.voters)
            if voters != voter_count(brokers):
                raise click.ClickException(
                    f"{data_dir} holds a cluster of {voters} voters: use --brokers {voters}, or another --data-dir"
                )
            present = Voters(format.voter_set_of(stored).ids)
            # The journal of a further broker may be that of an earlier run.
            if path.parent.parent.name == "broker-0" and not present.is_majority(range(brokers)):
                raise click.ClickException(
                    f"the voters in {data_dir} are the brokers {', '.join(map(str, present))}: use --brokers "
                    f"{max(present) + 1}, or another --data-dir"
                )


class _Supervisor:
    """The processes of the brokers. One that is killed comes back; one that fails ends the cluster."""

    def __init__(
        self, commands: list[list[str]], selector: selectors.BaseSelector, announce: Callable[[], None]
    ) -> None:
        self._selector = selector
        self._commands = commands
        self._announce = announce
        self._processes: dict[int, subprocess.Popen[bytes]] = {}
        self._due = dict.fromkeys(range(len(commands)), 0.0)  # when to start the brokers that do not run
        self._never_served = set(self._due)
        self._stopping = False
        self._failed = False

    def run(self) -> bool:
        """Run the brokers until a signal comes or one fails. Return whether none has failed."""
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
        """Start the brokers whose time has come."""
        for node_id in [each for each, due in self._due.items() if due <= time.monotonic()]:
            self._start(node_id)

    def fail(self, why: str) -> None:
        """End the cluster as a failure, unless it is ending anyway."""
        if not self._stopping:
            click.echo(why, err=True)
            self._failed = True

    def kill(self) -> None:
        """End the brokers that still run."""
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
                return click.echo(b"broker %d: %s" % (node_id, line), err=True, nl=False)
            for pipe in (out, log):
                if pipe in self._selector.get_map():
                    self._selector.unregister(pipe)
                pipe.close()
            return self._ended(node_id)

        self._selector.register(out, selectors.EVENT_READ, read_out)
        self._selector.register(log, selectors.EVENT_READ, read_log)

    def _serves(self, node_id: int) -> None:
        click.echo(f"broker {node_id} serves, pid {self._processes[node_id].pid}", err=True)
        if self._never_served == {node_id}:
            self._announce()
        self._never_served.discard(node_id)

    def _ended(self, node_id: int) -> None:
        status = self._processes.pop(node_id).wait()
        if status > 0:
            self._failed = True
        elif not self._stopping:
            click.echo(f"broker {node_id} has ended, and starts again in {RESTART_SECONDS} s", err=True)
            self._due[node_id] = time.monotonic() + RESTART_SECONDS
