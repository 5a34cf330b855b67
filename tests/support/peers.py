"""Brokers as real processes for the compat tests: kbroker, or Apache Kafka as the reference, with the same listeners.

Both take the same `server.properties` lines. PLAINTEXT and SSL are for clients; RECORDED is advertised with the
address of a RecordingProxy, so that a client that came in through the proxy stays behind it.
"""

from __future__ import annotations

import selectors
import socket
import subprocess
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path

import trustme
from cryptography.hazmat.primitives import serialization

from tests.support.clients import require
from tests.support.recording_proxy import RecordingProxy
from tools.kafka import Kafka, free_port

# Scenarios write records of years ago, which the retention of a week would delete whenever it looks.
RETENTION_CHECK_MS = 24 * 3_600_000
ROOT = Path(__file__).resolve().parents[2]


@dataclass(frozen=True, slots=True)
class Identity:
    """A client's credentials: a PEM file with key and certificate, or a SASL mechanism with a password or a token."""

    keystore: str | None = None
    mechanism: str | None = None
    user: str | None = None
    password: str | None = None
    token_file: str | None = None
    token_url: str | None = None  # where `user` and `password` get a token


@dataclass(frozen=True, slots=True)
class Endpoint:
    """Where a client connects: `servers` is host:port; `ca` the PEM file to trust, None for plain text."""

    servers: str
    ca: str | None = None
    replicas: int = 1  # of the topics that tests create there
    identity: Identity = Identity()


@dataclass(frozen=True, slots=True)
class Certificates:
    """A throw-away authority (`ca`) and a broker's key and chain in one file, PEM, key in PKCS#8 as Kafka wants it."""

    ca: Path
    keystore: Path

    @staticmethod
    def make(folder: Path) -> Certificates:
        authority = trustme.CA()
        issued = authority.issue_cert("127.0.0.1", "localhost")
        key = serialization.load_pem_private_key(issued.private_key_pem.bytes(), None)
        parts = [
            key.private_bytes(
                serialization.Encoding.PEM,
                serialization.PrivateFormat.PKCS8,
                serialization.NoEncryption(),
            ),
            *(blob.bytes() for blob in issued.cert_chain_pems),
        ]
        made = Certificates(folder / "ca.pem", folder / "keystore.pem")
        made.keystore.write_bytes(b"".join(parts))
        authority.cert_pem.write_to_path(str(made.ca))
        return made


class Peer:
    """One broker's listeners and settings. A subclass has `start`, `stop`, `kill` and `alive` for its process."""

    name = "?"

    def __init__(self, folder: Path, certificates: Certificates, settings: dict[str, str]) -> None:
        self.folder = folder
        plain, tls, recorded, self._spare = free_ports(4)
        self.proxy = RecordingProxy(("127.0.0.1", recorded))
        self.plain = Endpoint(f"127.0.0.1:{plain}")
        self.tls = Endpoint(f"127.0.0.1:{tls}", str(certificates.ca))
        self.recorded = Endpoint(f"127.0.0.1:{self.proxy.port}")
        self.port = plain
        self.ports = [plain]  # of all brokers
        self.settings = {
            "listeners": f"PLAINTEXT://127.0.0.1:{plain},SSL://127.0.0.1:{tls},RECORDED://127.0.0.1:{recorded}",
            "advertised.listeners": f"PLAINTEXT://{self.plain.servers},SSL://{self.tls.servers},"
            f"RECORDED://{self.recorded.servers}",
            "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,SSL:SSL,RECORDED:PLAINTEXT",
            "ssl.keystore.type": "PEM",
            "ssl.keystore.location": str(certificates.keystore),
            "ssl.truststore.type": "PEM",
            "ssl.truststore.location": str(certificates.ca),
            "group.initial.rebalance.delay.ms": "0",
            "log.retention.check.interval.ms": str(RETENTION_CHECK_MS),
            **settings,
        }

    def add_listener(self, name: str, protocol: str) -> str:
        """Give it a further listener at its next start. Return the address."""
        servers = f"127.0.0.1:{free_ports(1)[0]}"
        self.settings["listeners"] += f",{name}://{servers}"
        self.settings["advertised.listeners"] += f",{name}://{servers}"
        self.settings["listener.security.protocol.map"] += f",{name}:{protocol}"
        return servers

    def restart(self) -> None:
        """Stop and start on the same data."""
        self.stop()
        self.start()

    def close(self) -> None:
        """Stop for good."""
        self.stop()
        self.proxy.close()


class KafkaPeer(Peer):
    """Apache Kafka in KRaft mode, broker and controller in one process."""

    name = "kafka"

    @cached_property
    def _kafka(self) -> Kafka:
        return Kafka(port=self.port, folder=self.folder, config=self._with_controller())

    def _with_controller(self) -> dict[str, str]:
        protocols = self.settings["listener.security.protocol.map"]
        return {
            **self.settings,
            "log.initial.task.delay.ms": str(RETENTION_CHECK_MS),
            "controller.quorum.voters": f"1@127.0.0.1:{self._spare}",
            "listeners": f"{self.settings['listeners']},CONTROLLER://127.0.0.1:{self._spare}",
            "listener.security.protocol.map": f"{protocols},CONTROLLER:PLAINTEXT",
            "inter.broker.listener.name": "PLAINTEXT",
        }

    def start(self) -> None:
        """Start it; its own helper waits for the port."""
        self._kafka.start()

    def stop(self) -> None:
        """SIGTERM."""
        self._kafka.stop()

    def kill(self) -> None:
        """SIGKILL."""
        self._kafka.kill()

    @property
    def alive(self) -> bool:
        """Whether the process runs."""
        return self._kafka.pid != 0 and Path(f"/proc/{self._kafka.pid}").exists()


def free_range(start):
    """Return the first of six free ports in a row, below those that the system and other tests choose."""
    for first in range(start, start + 600, 6):
        with suppress(OSError), ExitStack() as probes:
            for port in range(first, first + 6):
                probes.enter_context(socket.create_server(("127.0.0.1", port)))
            return first
    raise AssertionError(f"no free ports from {start}")


def free_ports(count: int) -> list[int]:
    """Reserve ports. No other test and no outgoing connection gets one, not while its broker restarts either."""
    return [free_port() for _ in range(count)]


def line_within(process: subprocess.Popen[bytes], limit_s: float) -> bytes:
    """The first line on stdout, or b"" when the process ended or said nothing in time."""
    assert process.stdout is not None
    with selectors.DefaultSelector() as selector:
        selector.register(process.stdout, selectors.EVENT_READ)
        if not selector.select(limit_s):
            return b""
    return process.stdout.readline()


def make_peer(kind: str, folder: Path, certificates: Certificates, settings: dict[str, str]) -> Peer:
    """A peer of `kind` (kbroker, cluster or kafka) that is not started yet."""
    from tests.support.kbroker_peers import ClusterPeer, KbrokerPeer

    if kind == "kafka":
        require("java", "apt-get install default-jdk-headless maven")
    kinds = {"kbroker": KbrokerPeer, "cluster": ClusterPeer, "kafka": KafkaPeer}
    return kinds[kind](folder, certificates, settings)


def start_peer(kind: str, folder: Path, certificates: Certificates, settings: dict[str, str]) -> Peer:
    """A running peer; a failed start leaves its log in the message."""
    peer = make_peer(kind, folder, certificates, settings)
    try:
        peer.start()
    except BaseException:
        peer.close()
        raise
    return peer
