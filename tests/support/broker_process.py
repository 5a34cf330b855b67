"""`kbroker start` as a process of its own, to be killed, stopped and started again on the same folder and port."""

from __future__ import annotations

import signal
import subprocess
import sys
from pathlib import Path

from kbroker.testing import ExternalBroker
from tests.support.peers import ROOT, free_ports, line_within
from tests.support.raw_client import Wire

LIMIT_S = 60.0
CLEAN_MARKER = ".kafka_cleanshutdown"


class BrokerProcess:
    """One broker: its folder and port stay, its processes come and go."""

    def __init__(
        self,
        folder: Path,
        *,
        data: Path | None = None,
        port: int = 0,
        launcher: tuple[str, ...] = (),
        **settings: str,
    ) -> None:
        self._launcher = launcher  # a command that ends by executing its further arguments
        self.data = data or folder / "data"
        self.log = folder / "broker.log"
        self.port = port or free_ports(1)[0]
        self.starts = 0
        self.options = ["--port", str(self.port), "--data-dir", str(self.data)]  # of its next start
        for name, value in settings.items():
            self.options += ["--set", f"{name.replace('_', '.')}={value}"]
        self._process: subprocess.Popen[bytes] | None = None

    @property
    def bootstrap_servers(self) -> str:
        return f"127.0.0.1:{self.port}"

    @property
    def pid(self) -> int:
        assert self._process is not None
        return self._process.pid

    @property
    def alive(self) -> bool:
        return self._process is not None and self._process.poll() is None

    def spawn(self) -> None:
        """Begin to start it."""
        argv = [*self._launcher, sys.executable, "-P", "-m", "kbroker", "start", *self.options]
        with self.log.open("ab") as log:
            self._process = subprocess.Popen(
                argv, stdout=subprocess.PIPE, stderr=log, stdin=subprocess.DEVNULL, cwd=ROOT
            )

    def start(self) -> None:
        """Start it and wait until it serves."""
        self.spawn()
        self.wait_until_serving()

    def wait_until_serving(self) -> None:
        """Wait for the line that the process prints once it serves."""
        assert line_within(self._process, LIMIT_S), f"kbroker does not serve:\n{self.log_text()[-3000:]}"
        self.starts += 1

    def send(self, number: signal.Signals) -> None:
        """A signal; it need not end it."""
        assert self._process is not None
        self._process.send_signal(number)

    def kill(self) -> None:
        """SIGKILL, and wait."""
        self.send(signal.SIGKILL)
        self.wait()

    def wait(self) -> int:
        """Wait for its end; the exit status. A process that outlasts the limit is killed, and the wait fails."""
        process, self._process = self._process, None
        assert process is not None
        try:
            return process.wait(LIMIT_S)
        finally:
            process.kill()
            process.wait(LIMIT_S)
            process.stdout.close()

    def stop(self) -> int:
        """SIGTERM, and wait; the exit status."""
        self.send(signal.SIGTERM)
        return self.wait()

    def close(self) -> None:
        """End it if it still runs."""
        if self._process is not None:
            self.kill()

    def wire(self) -> Wire:
        """A new connection to it."""
        return Wire(("127.0.0.1", self.port))

    def admin(self) -> ExternalBroker:
        """Topics and records over the network."""
        return ExternalBroker(self.bootstrap_servers)

    def log_text(self) -> str:
        """All it logged, in all its lives."""
        return self.log.read_text(errors="replace") if self.log.exists() else ""
