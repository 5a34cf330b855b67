"""`ClusterBroker`: one broker of a `Cluster`. The broker keeps its ports, data and log file across restarts."""

from __future__ import annotations

import os
import re
import select
import signal
import socket
import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from kbroker.children.ports import reserve_port
from kbroker.children.spawning import spawn
from kbroker.errors import StartError
from kbroker.testing.text import config_text

STOP_SECONDS_MAX = 60.0
_CANNOT_START = "kbroker cannot start: "
_PLACEHOLDER = re.compile(r"\{(id|port)(?::(\w+))?\}")


class ClusterBroker:
    """One broker of a `Cluster`, as returned by `cluster[id]`. Use the cluster's methods to start and stop it.

    Attributes:
        id: The broker id.
        host: The address that the broker listens on.
        config: Options for this broker only, with dotted names. They are read each time the broker starts.
        paused: Whether `Cluster.pause` has frozen the broker.
    """

    def __init__(self, node_id: int, config: dict[str, Any]) -> None:
        self.id = node_id
        self.host = "127.0.0.1"
        self.config = config
        self.paused = False
        self._folder: Path | None = None
        self._ports: dict[str, socket.socket] = {}
        self._process: subprocess.Popen[bytes] | None = None
        self._parent = 0  # the id of the process that has launched the broker
        self._announced = False
        self._log_start = 0  # the position in the log file where the latest process's output begins

    def port(self, name: str = "") -> int:
        """Return the broker's port, or with `name`, the port that replaces `{port:NAME}` in its options."""
        if name not in self._ports:
            self._ports[name] = reserve_port()
        return int(self._ports[name].getsockname()[1])

    @property
    def bootstrap_servers(self) -> str:
        """The `host:port` address of only this broker."""
        return f"{self.host}:{self.port()}"

    @property
    def data_dir(self) -> Path:
        """The broker's data directory. Raises `RuntimeError` before the first start, and once the data is deleted."""
        if self._folder is None:
            raise RuntimeError(f"broker {self.id} has no folder yet: start it first")
        return self._folder

    @property
    def running(self) -> bool:
        """Whether the broker's process is alive. A paused broker counts as running."""
        if self._process is None:
            return False
        if self._parent == os.getpid():
            return self._process.poll() is None
        # A forked child of the test cannot wait for the broker's process, so `poll` would report that it has exited.
        try:
            os.kill(self._process.pid, 0)
        except ProcessLookupError:
            return False
        return True

    @property
    def pid(self) -> int:
        """The id of the broker's process. Raises `RuntimeError` if the broker is not running."""
        if self._process is None or not self.running:
            raise RuntimeError(f"broker {self.id} is not running: start({self.id}) starts it")
        return self._process.pid

    def log(self, *, latest: bool = False) -> str:
        """Return the broker's log output across all restarts, or with `latest`, only since its last startup."""
        if self._folder is None:
            return ""
        content = self._folder.with_suffix(".log").read_bytes()
        return content[self._log_start if latest else 0 :].decode(errors="replace")

    # -- for the Cluster

    def expand(self, options: Mapping[str, Any]) -> dict[str, str]:
        """Return the options as strings, with the id and port placeholders replaced. Omit options that are None."""

        def meant(found: re.Match[str]) -> str:
            return str(self.id if found[1] == "id" else self.port(found[2] or ""))

        given = {name: config_text(value) for name, value in options.items() if value is not None}
        return {name: _PLACEHOLDER.sub(meant, value) for name, value in given.items()}

    def launch(self, command: Sequence[str], folder: Path) -> None:
        """Start the broker's process without waiting for it to be ready. Its log file is next to `folder`."""
        self.reap()
        with folder.with_suffix(".log").open("ab") as log:
            self._folder, self._log_start = folder, log.tell()
            self._process, self._parent = spawn(command, stderr=log), os.getpid()

    def serves(self, wait_ms: int = 0) -> bool:
        """Return whether the process is running and has printed its ready line. Wait up to `wait_ms` for that line."""
        if self._process is None or self._process.stdout is None:
            return False
        if not self._announced:
            waiting = select.poll()
            waiting.register(self._process.stdout, select.POLLIN)
            if waiting.poll(wait_ms):
                self._announced = bool(self._process.stdout.read(4096))
                if not self._announced:
                    self._process.wait(STOP_SECONDS_MAX)
        return self._announced and self.running

    def start_error(self) -> StartError:
        """Return a StartError that quotes the log of a broker that failed to start or timed out."""
        log = self.log(latest=True).strip()
        if _CANNOT_START in log:
            return StartError(f"broker {self.id}: {log.rpartition(_CANNOT_START)[2]}")
        state = "does not serve in time" if self.running else "has ended"
        return StartError("\n".join([f"broker {self.id} {state}; its log ends:", *log.splitlines()[-15:]]))

    def send(self, number: signal.Signals) -> None:
        """Send a signal to the process, if there is one. Any signal but SIGSTOP ends a pause."""
        if self._process is None or not self.running:
            return
        self._process.send_signal(number)
        if self.paused and number == signal.SIGTERM:
            self._process.send_signal(signal.SIGCONT)
        elif not self.paused and number == signal.SIGSTOP:
            os.waitpid(self._process.pid, os.WUNTRACED)
        self.paused = number == signal.SIGSTOP

    def reap(self) -> int | None:
        """Wait for the process to exit, and kill it after a timeout. Return its exit status, or None if there is none."""
        process = self._process
        if process is None:
            return None
        try:
            process.wait(STOP_SECONDS_MAX)
        except subprocess.TimeoutExpired:
            process.kill()
        with process:  # closes the pipe, and waits
            self._process, self._announced, self.paused = None, False, False
        return process.returncode

    def release(self, *, keep_folder: bool) -> None:
        """Release the reserved ports. Unless `keep_folder` is set, also forget the path of the data directory."""
        while self._ports:
            self._ports.popitem()[1].close()
        if not keep_folder:
            self._folder = None
