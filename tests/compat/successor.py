"""`Successor`: kbroker in the place of an Apache Kafka, on its log directory and its port."""

from __future__ import annotations

from pathlib import Path

from tests.support.kbroker_peers import KbrokerPeer
from tests.support.peers import Certificates
from tests.support.peers import Endpoint as At


class Successor(KbrokerPeer):
    """kbroker on Kafka's log directory, told so by a file as Kafka's: `node.id` and `log.dirs`."""

    def __init__(self, folder: Path, certificates: Certificates, directory: Path, port: int) -> None:
        folder.mkdir()
        super().__init__(folder, certificates, {"node.id": "1", "log.dirs": str(directory)})
        self.plain = At(f"127.0.0.1:{port}")
        self.settings["listeners"] = f"PLAINTEXT://{self.plain.servers}"
        self.settings["advertised.listeners"] = f"PLAINTEXT://{self.plain.servers}"
        self.process.options = ["--config", str(self.properties)]
