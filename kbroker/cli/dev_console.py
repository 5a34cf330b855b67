"""The console of `kbroker dev`: a listening socket, whose first connection starts the console's process."""

from __future__ import annotations

import os
import selectors
import socket
import subprocess
from contextlib import suppress

import click

from kbroker.children.spawning import child_command
from kbroker.console.site import TOKEN_VARIABLE, Site, new_token

# Connections that are refused after the console has failed. Each one that stayed would start it again.
BACKLOG_MAX = 128


class ConsoleOnDemand:
    """Starts `kbroker console` when somebody opens it, and again after it has ended. Never stops a broker."""

    def __init__(self, listener: socket.socket, servers: str, selector: selectors.BaseSelector) -> None:
        self._listener, self._servers, self._selector = listener, servers, selector
        self._site = Site(new_token())
        self._process: subprocess.Popen[bytes] | None = None
        self.link = self._site.link(listener.getsockname()[1])
        selector.register(listener, selectors.EVENT_READ, self._start)

    def stop(self) -> None:
        """End the process, if there is one. It has nothing to save."""
        if self._process is not None:
            with self._process:
                self._process.kill()

    def _start(self) -> None:
        descriptor = self._listener.fileno()
        try:
            self._process = subprocess.Popen(
                child_command(["console", "-b", self._servers, "--socket-fd", str(descriptor)]),
                bufsize=0,
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                env=os.environ | {TOKEN_VARIABLE: self._site.token},
                pass_fds=[descriptor],
                process_group=0,
            )
        except OSError as error:
            self._refuse_waiting(f"cannot start ({error.strerror})")
            return
        assert self._process.stdout is not None
        self._selector.unregister(self._listener)
        self._selector.register(self._process.stdout, selectors.EVENT_READ, self._watch)

    def _watch(self) -> None:
        assert self._process is not None
        assert self._process.stdout is not None
        if self._process.stdout.readline():
            click.echo(f"the console serves, pid {self._process.pid}", err=True)
            return
        self._selector.unregister(self._process.stdout)
        self.stop()
        self._process = None
        self._refuse_waiting("has ended")
        self._selector.register(self._listener, selectors.EVENT_READ, self._start)

    def _refuse_waiting(self, what_happened: str) -> None:
        self._listener.setblocking(False)
        with suppress(OSError):
            for _ in range(BACKLOG_MAX):
                self._listener.accept()[0].close()
        click.echo(f"the console {what_happened}: opening its link starts it again", err=True)
