"""The processes that `kbroker dev` runs in addition to its brokers.

At first, only the listening sockets of the console and the schema registry exist. The first connection to either socket
starts one process that serves both. `kbroker apply` also runs as a child process. It may connect to the registry, so it
must not block the loop that starts the registry.
"""

from __future__ import annotations

import os
import selectors
import socket
import subprocess
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, suppress
from typing import NamedTuple

import click

from kbroker.children.spawning import child_command
from kbroker.cli.connecting.login_scope import REGISTRY_FLAG, REGISTRY_LOGIN_VARIABLE, REGISTRY_VARIABLE
from kbroker.cli.terminal.output import printable
from kbroker.client.errors import ClientError
from kbroker.console.site import LOOPBACK, TOKEN_VARIABLE, Site, chosen_token, listen
from kbroker.schemas import MissingLibrary, require_libraries
from kbroker.web import listening

# The maximum number of pending connections to close after a service has failed. Any connection that stayed in the
# backlog would trigger another start.
BACKLOG_MAX = 128


class Offered(NamedTuple):
    """The console and the schema registry, as `offer` has set them up."""

    # A line to print for each service, with its address or the reason why it is unavailable.
    lines: list[str]
    registry_url: str | None


def offer(
    servers: str,
    selector: selectors.BaseSelector,
    stack: ExitStack,
    *,
    ports: Mapping[str, int | None],
    login_file: str | None = None,
) -> Offered:
    """Listen on the `ports` of "console" and "registry", and start the services at their first connection.

    `login_file` is the client properties file with which the services log in to a secured cluster.
    """
    lines, console, registry, url, variables = [], None, None, None, {}
    if "console" in ports:
        site = None
        try:
            site = Site(chosen_token())
            variables[TOKEN_VARIABLE] = site.token
            console = stack.enter_context(listen(LOOPBACK, ports["console"]))
            lines.append(f"console at {site.link(console.getsockname()[1])}")
        except ClientError as error:
            lines.append(f"no console: {error}{' (--console-port)' if site else ''}")
    if "registry" in ports:
        try:
            require_libraries()
            registry = stack.enter_context(listening.listen(LOOPBACK, ports["registry"] or 0, "the registry"))
            url = f"http://localhost:{registry.getsockname()[1]}"
            lines.append(f"schema registry at {url}")
        except MissingLibrary:  # the default installation has no registry, so this is not an error
            lines.append("schema registry: off (needs the registry extra, see docs/installing.md)")
        except ClientError as error:
            lines.append(f"no schema registry: {error} (--registry-port)")
    listeners = [each for each in (console, registry) if each is not None]
    if listeners:
        name = "console" if console else "registry"
        arguments = [name, *_connection(servers, login_file), "--socket-fd", str(listeners[0].fileno())]
        if console and registry:
            arguments += ["--registry-fd", str(registry.fileno())]
            # Override the registry and its login in the user's environment, because they belong to another cluster.
            variables[REGISTRY_VARIABLE] = ""
            variables[REGISTRY_LOGIN_VARIABLE] = "SASL_INHERIT" if login_file else ""
        elif registry and login_file:
            arguments.append("--require-login")
        stack.callback(_OnDemand(arguments, listeners, variables, selector).stop)
    return Offered(lines, url)


def _connection(servers: str, login_file: str | None) -> list[str]:
    return ["-b", servers, *(["--command-config", login_file] if login_file else [])]


def _service_environment(variables: Mapping[str, str]) -> dict[str, str]:
    """Return the environment of the console and the registry, without the user's password for another cluster."""
    passwords = ("KBROKER_PASSWORD", "KBROKER_PASSWORD_FILE")
    return {name: value for name, value in os.environ.items() if name not in passwords} | dict(variables)


def refuse_waiting(listener: socket.socket) -> None:
    """Accept and close the pending connections of a listening socket."""
    listener.setblocking(False)
    with suppress(OSError):
        for _ in range(BACKLOG_MAX):
            listener.accept()[0].close()


class Applying:
    """One run of `kbroker apply --dev` against the new cluster. Its output goes to stderr."""

    def __init__(
        self,
        paths: list[str],
        servers: str,
        login_file: str | None,
        registry_url: str | None,
        selector: selectors.BaseSelector,
        on_success: Callable[[], None],
        on_failure: Callable[[str], None],
    ) -> None:
        self._paths, self._selector = paths, selector
        self._on_success, self._on_failure = on_success, on_failure
        registry = [f"{REGISTRY_FLAG}={registry_url}"] if registry_url else []
        connection = _connection(servers, login_file)
        # Clear the variables that could select another cluster or registry. Keep KBROKER_PASSWORD, because a
        # `password_env` in the file may refer to it. That variable does not affect the login to this cluster, because
        # `login_file` takes precedence.
        cleared = dict.fromkeys(
            (REGISTRY_VARIABLE, REGISTRY_LOGIN_VARIABLE, "KBROKER_BOOTSTRAP", "KBROKER_PROFILE"), ""
        )
        self._process = subprocess.Popen(
            child_command(
                ["apply", "--dev", "--yes", "--allow-outside-schemas", *connection, *registry, "--", *paths]
            ),
            bufsize=0,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            env={**os.environ, **cleared},
            process_group=0,
        )
        assert self._process.stdout is not None
        selector.register(self._process.stdout, selectors.EVENT_READ, self._watch)

    def stop(self) -> None:
        """Kill the `kbroker apply` process if it is still running."""
        with self._process:
            self._process.kill()

    def _watch(self) -> None:
        assert self._process.stdout is not None
        if line := self._process.stdout.readline():
            click.echo(b"apply: " + line, err=True, nl=False)
            return
        self._selector.unregister(self._process.stdout)
        if self._process.wait():
            fix = (
                "Correct the file, or start without --apply and run `kbroker apply FILE --dev` with the "
                "flags that you need"
            )
            self._on_failure(printable(f"{' with '.join(self._paths)} was not applied. {fix}"))
        else:
            self._on_success()


class _OnDemand:
    """Starts a subcommand when a client connects, and again at the next connection if the process has exited.

    A failure of the subcommand never stops a broker.
    """

    def __init__(
        self,
        arguments: Sequence[str],
        listeners: Sequence[socket.socket],
        variables: Mapping[str, str],
        selector: selectors.BaseSelector,
    ) -> None:
        self._arguments, self._listeners = arguments, listeners
        self._variables, self._selector = variables, selector
        self._process: subprocess.Popen[bytes] | None = None
        self._wait_for_connections()

    def stop(self) -> None:
        """Kill the process if it is running. The console and the registry have no state to save."""
        if self._process is not None:
            with self._process:
                self._process.kill()

    def _wait_for_connections(self) -> None:
        for listener in self._listeners:
            self._selector.register(listener, selectors.EVENT_READ, self._start)

    def _start(self) -> None:
        try:
            self._process = subprocess.Popen(
                child_command(self._arguments),
                bufsize=0,
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                env=_service_environment(self._variables),
                pass_fds=[listener.fileno() for listener in self._listeners],
                process_group=0,
            )
        except OSError as error:
            self._report(f"cannot start ({error.strerror})")
            return
        assert self._process.stdout is not None
        for listener in self._listeners:
            self._selector.unregister(listener)
        self._selector.register(self._process.stdout, selectors.EVENT_READ, self._watch)

    def _watch(self) -> None:
        assert self._process is not None
        assert self._process.stdout is not None
        if self._process.stdout.readline():
            serving = (
                "console and the registry serve" if self._listeners[1:] else f"{self._arguments[0]} serves"
            )
            click.echo(f"the {serving}, pid {self._process.pid}", err=True)
            return
        self._selector.unregister(self._process.stdout)
        self.stop()
        self._process = None
        self._report("has exited")
        self._wait_for_connections()

    def _report(self, what_happened: str) -> None:
        for listener in self._listeners:
            refuse_waiting(listener)
        click.echo(f"the {self._arguments[0]} {what_happened}. It will restart on the next request", err=True)
