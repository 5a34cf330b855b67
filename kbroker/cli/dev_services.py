"""The console and the schema registry of `kbroker dev`: listening sockets, whose first connection starts one process."""

from __future__ import annotations

import os
import selectors
import socket
import subprocess
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, suppress

import click

from kbroker.children.spawning import child_command
from kbroker.cli.registry_option import LOGIN_VARIABLE
from kbroker.client.errors import ClientError
from kbroker.console.site import LOOPBACK, TOKEN_VARIABLE, Site, chosen_token, listen
from kbroker.schemas import MissingLibrary, require_libraries
from kbroker.web import listening

# Connections that are refused after a start has failed. Each one that stayed would cause another.
BACKLOG_MAX = 128


def offer(
    servers: str,
    selector: selectors.BaseSelector,
    stack: ExitStack,
    *,
    ports: Mapping[str, int | None],
) -> list[str]:
    """Listen on the `ports` of "console" and "registry". Return lines with their addresses, or with why there is none."""
    lines, console, registry, variables = [], None, None, {}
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
            lines.append(f"schema registry at http://localhost:{registry.getsockname()[1]}")
        except MissingLibrary as error:
            lines.append(f"no schema registry: {error}")
        except ClientError as error:
            lines.append(f"no schema registry: {error} (--registry-port)")
    listeners = [each for each in (console, registry) if each is not None]
    if listeners:
        name = "console" if console else "registry"
        arguments = [name, "-b", servers, "--socket-fd", str(listeners[0].fileno())]
        if console and registry:
            arguments += ["--registry-fd", str(registry.fileno())]
            variables[LOGIN_VARIABLE] = ""  # that of another registry
        stack.callback(_OnDemand(arguments, listeners, variables, selector).stop)
    return lines


def refuse_waiting(listener: socket.socket) -> None:
    """Close the connections that wait at a listener."""
    listener.setblocking(False)
    with suppress(OSError):
        for _ in range(BACKLOG_MAX):
            listener.accept()[0].close()


class _OnDemand:
    """Starts a subcommand when somebody connects, and again after it has ended. Never stops a broker."""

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
        """End the process, if there is one. It has nothing to save."""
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
                env={**os.environ, **self._variables},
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
        self._report("has ended")
        self._wait_for_connections()

    def _report(self, what_happened: str) -> None:
        for listener in self._listeners:
            refuse_waiting(listener)
        click.echo(f"the {self._arguments[0]} {what_happened}: the next request starts it again", err=True)
