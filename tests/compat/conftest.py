"""Stock clients in real processes against one kbroker, three (`--peer=cluster`) or Apache Kafka (`--peer=kafka`).

The broker and the clients' processes live as long as the test session; a broker that died is started anew, so that one
failure does not become a hundred.
"""

from __future__ import annotations

import itertools
import os
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.compat import registry
from tests.compat.acl_peer import acl_peer  # noqa: F401 - a fixture
from tests.compat.driver import Client
from tests.compat.group import leave_all
from tests.compat.tools import CLUSTER, Done, Run, RunningTools
from tests.support import raw_streams
from tests.support.peers import Certificates, Endpoint, Peer, start_peer
from tests.support.routing import coordinator_of

HERE = Path(__file__).parent
PEERS = ("kbroker", "cluster", "kafka")
TEST_S_MAX = 300.0  # several of the waits below it, each at its end: a machine may stand still for long
_numbers = itertools.count(1)


def pytest_addoption(parser: pytest.Parser) -> None:
    """`--peer`, where this folder is named on the command line; KBROKER_COMPAT_PEER works everywhere."""
    parser.addoption(
        "--peer", choices=PEERS, help="the broker under test (default: $KBROKER_COMPAT_PEER or kbroker)"
    )
    parser.addoption(
        "--python-clients", action="store_true", help="run only the scenarios of clients that pip installs"
    )


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """A test's limit counts its own body: what it stands on, above all building a helper program for the first time,
    downloads included, has limits of its own."""
    for item in items:
        if HERE in item.path.parents and item.get_closest_marker("timeout") is None:
            item.add_marker(pytest.mark.timeout(TEST_S_MAX, func_only=True))
    if config.getoption("--python-clients", False):
        config.hook.pytest_deselected(items=[item for item in items if not _needs_only_python(item)])
        items[:] = filter(_needs_only_python, items)


def _needs_only_python(item: pytest.Item) -> bool:
    client = item.callspec.params.get("client") if hasattr(item, "callspec") else None
    return client in registry.PYTHON_CLIENTS


@pytest.fixture(scope="session")
def peer_kind(request: pytest.FixtureRequest) -> str:
    """kbroker, cluster or kafka."""
    kind = request.config.getoption("--peer", None) or os.environ.get("KBROKER_COMPAT_PEER", "kbroker")
    if kind not in PEERS:
        raise pytest.UsageError(f"KBROKER_COMPAT_PEER={kind}: choose one of {', '.join(PEERS)}")
    return str(kind)


@pytest.fixture(scope="session")
def certificates(tmp_path_factory: pytest.TempPathFactory) -> Certificates:
    """The throw-away authority that the brokers' certificates come from."""
    return Certificates.make(tmp_path_factory.mktemp("certificates"))


class _Peers:
    """One broker, started on first use and again after it died."""

    def __init__(self, kind: str, folder: Path, certificates: Certificates, settings: dict[str, str]) -> None:
        self._make = lambda: start_peer(kind, folder, certificates, settings)
        self._peer: Peer | None = None

    def get(self) -> Peer:
        """The broker, alive."""
        if self._peer is None:
            self._peer = self._make()
        elif not self._peer.alive:
            self._peer.restart()
        return self._peer

    def close(self) -> None:
        """Stop it."""
        if self._peer is not None:
            self._peer.close()


@pytest.fixture(scope="session")
def peers(
    peer_kind: str, certificates: Certificates, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[dict[str, _Peers]]:
    """The brokers of this session: the usual one, and those with other options."""
    made = {
        "usual": _Peers(peer_kind, tmp_path_factory.mktemp("usual"), certificates, {}),
        "strict": _Peers(
            peer_kind, tmp_path_factory.mktemp("strict"), certificates, {"auto.create.topics.enable": "false"}
        ),
        "one coordinator": _Peers(
            peer_kind,
            tmp_path_factory.mktemp("coordinator"),
            certificates,
            {"offsets.topic.num.partitions": "1"},
        ),
        "consumer protocol": _Peers(
            peer_kind,
            tmp_path_factory.mktemp("consumers"),
            certificates,
            {
                "group.consumer.min.heartbeat.interval.ms": "200",
                "group.consumer.heartbeat.interval.ms": "200",
                "group.consumer.assignment.interval.ms": "0",
            },
        ),
        "streams": _Peers(peer_kind, tmp_path_factory.mktemp("streams"), certificates, raw_streams.QUICK),
        "shares": _Peers(
            peer_kind,
            tmp_path_factory.mktemp("shares"),
            certificates,
            {
                "group.share.min.heartbeat.interval.ms": "200",
                "group.share.heartbeat.interval.ms": "200",
                "group.share.assignment.interval.ms": "0",
                "group.share.min.record.lock.duration.ms": "1000",
                "group.share.max.record.lock.duration.ms": "600000",
            },
        ),
        "transactions": _Peers(
            peer_kind,
            tmp_path_factory.mktemp("transactions"),
            certificates,
            {"transaction.abort.timed.out.transaction.cleanup.interval.ms": "200"},
        ),
    }
    yield made
    for one in made.values():
        one.close()


@pytest.fixture
def peer(peers: dict[str, _Peers]) -> Peer:
    """The broker under test."""
    return peers["usual"].get()


@pytest.fixture
def strict_peer(peers: dict[str, _Peers]) -> Peer:
    """A broker with auto.create.topics.enable=false."""
    return peers["strict"].get()


@pytest.fixture
def consumer_peer(peers: dict[str, _Peers]) -> Peer:
    """A broker whose consumer groups rebalance within a second."""
    return peers["consumer protocol"].get()


@pytest.fixture
def at(peer: Peer) -> Endpoint:
    """Where the broker serves plain text."""
    return peer.plain


@pytest.fixture
def coordinator(peers: dict[str, _Peers], peer_kind: str) -> Endpoint:
    """A broker that coordinates all groups, for raw clients that use one connection for everything."""
    return coordinator_of(peers["one coordinator" if peer_kind == "cluster" else "usual"].get().plain, "any")


class _Clients:
    """The clients' processes, each started on first use."""

    def __init__(self, folder: Path, *, only_python: bool) -> None:
        self._folder = folder
        self._only_python = only_python
        self._running: dict[str, Client] = {}

    def get(self, name: str) -> Client:
        """The client; ends the test when it is not installed."""
        if name not in self._running:
            self._running[name] = registry.start(name, self._folder)
        return self._running[name]

    def installed(self, *abilities: str) -> list[Client]:
        """The clients that can do this and are there."""
        found = []
        for name in registry.names(*abilities):
            if self._only_python and name not in registry.PYTHON_CLIENTS:
                continue
            try:
                found.append(self.get(name))
            except pytest.skip.Exception:  # its own tests say that it is missing
                continue
        return found

    def close(self) -> None:
        """End them all."""
        for client in self._running.values():
            client.close()


@pytest.fixture(scope="session")
def clients(pytestconfig: pytest.Config, tmp_path_factory: pytest.TempPathFactory) -> Iterator[_Clients]:
    """Every client, by name."""
    only_python = pytestconfig.getoption("--python-clients", False)
    made = _Clients(tmp_path_factory.mktemp("clients"), only_python=only_python)
    yield made
    made.close()


@pytest.fixture
def client(request: pytest.FixtureRequest, clients: _Clients) -> Client:
    """The client that this test is about: see `each_client`."""
    return clients.get(request.param)


@pytest.fixture(autouse=True)
def _members_end_with_their_test() -> Iterator[None]:
    yield
    leave_all()


@pytest.fixture
def helper(clients: _Clients) -> Client:
    """A client that does what the test needs beside its subject."""
    return clients.get("confluent")


@pytest.fixture
def topic(request: pytest.FixtureRequest) -> str:
    """A topic name nobody has used."""
    words = re.sub(r"[^a-zA-Z0-9]+", "-", request.node.name).strip("-")
    return f"{words[:80]}-{os.getpid()}-{next(_numbers)}"


@pytest.fixture(scope="module")
def running(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningTools]:
    made = RunningTools(tmp_path_factory.mktemp("tools"))
    yield made
    made.close()


def _run(running: RunningTools, at: Endpoint, name: str, args: tuple[str, ...]) -> Done:
    server = ("--bootstrap-server", at.servers)
    words = (*args, *server) if name == CLUSTER else (*server, *args)  # the verb comes first there
    return running.get()(name, *words)


@pytest.fixture
def run(running: RunningTools, at: Endpoint) -> Run:
    """`run(TOPICS, "--list")`: what the tool printed; it must have succeeded."""

    def succeeds(name: str, *args: str) -> str:
        done = _run(running, at, name, args)
        assert 0 == done.code, f"{name} {args} failed:\n{done.out}{done.err}"
        return done.out

    return succeeds


@pytest.fixture
def fail(running: RunningTools, at: Endpoint) -> Run:
    """`fail(TOPICS, ...)`: what the tool complained of; it must not have succeeded."""

    def fails(name: str, *args: str) -> str:
        done = _run(running, at, name, args)
        assert done.code != 0, f"{name} {args} succeeded:\n{done.out}{done.err}"
        return done.out + done.err

    return fails
