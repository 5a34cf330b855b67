"""`Successor`: kbroker in the place of an Apache Kafka, on its log directory and its port."""

from __future__ import annotations

import sys
from pathlib import Path

from tests.support.peers import Certificates, KbrokerPeer
from tests.support.peers import Endpoint as At


class Successor(KbrokerPeer):
    """kbroker on Kafka's log directory, told so by a file as Kafka's: `node.id` and `log.dirs`."""

    def __init__(self, folder: Path, certificates: Certificates, directory: Path, port: int) -> None:
        folder.mkdir()
        super().__init__(folder, certificates, {"node.id": "1", "log.dirs": str(directory)})
        self.plain = At(f"127.0.0.1:{port}")
        self.settings["listeners"] = f"PLAINTEXT://{self.plain.servers}"
        self.settings["advertised.listeners"] = f"PLAINTEXT://{self.plain.servers}"

    def argv(self, properties: Path) -> list[str]:
        """Nothing but the file."""
        return [sys.executable, "-P", "-m", "kbroker", "start", "--config", str(properties)]
