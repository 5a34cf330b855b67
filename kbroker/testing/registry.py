"""`SchemaRegistry`: a schema registry for tests. Like a `Broker`, it runs in the broker process."""

from __future__ import annotations

import itertools
import posix
from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Protocol, Self

from kbroker.testing.messages import REGISTRY
from kbroker.testing.process import BrokerProcess, Gone, can_start, own_process

if TYPE_CHECKING:
    from kbroker.testing.registry_thread import RegistryThread

_numbers = itertools.count(1)
_running: dict[SchemaRegistry, str] = {}  # the bootstrap servers of each running registry


class _Kafka(Protocol):
    @property
    def bootstrap_servers(self) -> str: ...


class SchemaRegistry:
    """A schema registry for tests. Use it in a `with` or `async with` block, or call `start` and `stop`.

    Args:
        kafka: The `Broker`, `Cluster`, `ExternalBroker` or `host:port` address of the cluster that stores the schemas.
            On a secured broker or cluster, the registry logs in as `admin`. Its own clients need no login.
        port: The port to listen on at 127.0.0.1. 0 selects a free port.
        topic: The topic that stores the schemas. The topic is kept after `stop`.

    Example::

        from http.client import HTTPConnection
        from kbroker.testing import Broker, SchemaRegistry

        with Broker() as broker, SchemaRegistry(broker) as registry:
            http = HTTPConnection(registry.url.removeprefix("http://"))
            http.request("GET", "/subjects")
            assert http.getresponse().read() == b"[]"
            http.close()
    """

    def __init__(self, kafka: _Kafka | str, *, port: int = 0, topic: str = "_schemas") -> None:
        self._kafka, self._port, self.topic = kafka, port, topic
        # The name that identifies the registry in the broker process.
        self._name = f"{posix.getpid()}-{next(_numbers)}"
        # The pid of the process that started the registry, or 0. A forked child must not stop the registry.
        self._owner = 0
        self._process: BrokerProcess | None = None
        self._here: RegistryThread | None = None  # used only if no broker process can be started

    def start(self) -> Self:
        """Start the registry unless it is running, and return `self`. After `stop`, it starts on the same port again.

        Raises:
            StartError: If the port is in use, or the cluster cannot be reached.
            RuntimeError: If `kafka` is a `Broker` that is not running.
        """
        if self._owner and not (self._process and self._process.ended):
            return self
        if can_start():
            self._process = own_process()
        else:
            from kbroker.testing.registry_thread import RegistryThread

            self._here = RegistryThread()
        servers = self._kafka if isinstance(self._kafka, str) else self._kafka.bootstrap_servers
        self._port = self._ask("start", servers, self._port, self.topic, login_for(self._kafka))
        self._owner = posix.getpid()
        _running[self] = servers
        return self

    def stop(self) -> None:
        """Stop the registry. Do nothing if it is not running, or if this process is a forked child."""
        if self._owner == posix.getpid():
            self._owner = 0
            del _running[self]
            with suppress(Gone):
                self._ask("stop")

    @property
    def url(self) -> str:
        """The URL for clients, as `http://127.0.0.1:PORT`. Raises `RuntimeError` if the registry is not running."""
        self._check_running()
        return f"http://127.0.0.1:{self._port}"

    def reset(self) -> None:
        """Delete all subjects, compatibility levels and modes.

        Schema ids are not reused, so a client's cache cannot return the wrong schema.

        Raises:
            RuntimeError: If the registry is not running, or if it rejects the deletion.
        """
        self._check_running()
        self._ask("reset")

    def _check_running(self) -> None:
        if not self._owner:
            raise RuntimeError("the schema registry does not run: call start, or use it with `with`")

    def _ask(self, what: str, *arguments: Any) -> Any:
        if self._process is None:
            return getattr(self._here, what)(*arguments)
        return self._process.ask(REGISTRY, self._name, what, *arguments)

    def __enter__(self) -> Self:
        return self.start()

    def __exit__(self, *_: object) -> None:
        self.stop()

    async def __aenter__(self) -> Self:
        return self.start()

    async def __aexit__(self, *_: object) -> None:
        self.stop()


def login_for(kafka: Any) -> list[str] | None:
    """Return the CA file, SASL mechanism, user and password for a secured broker or cluster, and otherwise None."""
    if not getattr(kafka, "secure", False):
        return None
    access = kafka._access()
    return [access.ca_file, access.login.mechanism, access.login.user, access.login.password]


def registry_for(servers: Sequence[str]) -> SchemaRegistry:
    """Return the registry that encodes and decodes a broker's records. Raises RuntimeError if there is none.

    This is the newest registry that stores its schemas on the broker, or else the only registry that is running.
    """
    running = dict(_running)
    own = [each for each, used in running.items() if not set(used.split(",")).isdisjoint(servers)]
    if own or len(running) == 1:
        return (own or list(running))[-1]
    if running:
        raise RuntimeError(
            "Several schema registries are running, and none of them uses this broker. "
            "Start one with `SchemaRegistry(broker)`."
        )
    raise RuntimeError(
        "No schema registry is running. "
        "Add the `kafka_schema_registry` fixture to the test, or start one with `SchemaRegistry(broker)`."
    )


def expect_reset(bootstrap_servers: str) -> None:
    """Tell a broker's registries that its topics will be deleted on purpose, so they do not restore their schemas."""
    port = bootstrap_servers.rpartition(":")[2]
    for registry, servers in list(_running.items()):
        if servers.rpartition(":")[2] == port:
            with suppress(Gone):
                registry._ask("expect_deletion")
