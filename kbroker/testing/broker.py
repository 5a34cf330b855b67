"""`Broker`: a real kbroker for tests and notebooks.

A `Broker` runs the same code as `kbroker start`, with the options in `TEST_CONFIG`. All brokers of a test process run
together in a separate *broker process* (see `host`), so they are not affected when a test patches the time, sockets,
files, threads or the environment.
"""

from __future__ import annotations

import _thread
import itertools
import posix
from collections.abc import Callable, Coroutine, Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Self, TypeVar, overload

from kbroker.testing.contents import Contents, access_to, check_secure_options
from kbroker.testing.folders import absolute, make_folder, remove_folder
from kbroker.testing.isolation import Bookmark
from kbroker.testing.process import BrokerProcess, Gone, can_start, own_process
from kbroker.testing.record import Record
from kbroker.testing.remote_broker import RemoteBroker
from kbroker.testing.text import NOT_RUNNING, broker_options, config_texts

if TYPE_CHECKING:
    from pathlib import Path

    from kbroker.children.secured import Secrets
    from kbroker.config.client_files import ClientAccess
    from kbroker.node.node import Node
    from kbroker.testing.broker_thread import BrokerThread
    from kbroker.testing.registry import SchemaRegistry

T = TypeVar("T")

# Defaults for tests that differ from the production defaults. The caller's options override them.
TEST_CONFIG = {
    "listeners": "PLAINTEXT://127.0.0.1:0",
    "kbroker.fsync.before.ack": "false",
    "group.initial.rebalance.delay.ms": "0",
    "group.consumer.assignment.interval.ms": "0",
    "group.share.assignment.interval.ms": "0",
    "group.streams.assignment.interval.ms": "0",
    "group.streams.initial.rebalance.delay.ms": "0",
    "log.segment.delete.delay.ms": "0",
    "kbroker.trash.keep.ms": "0",
    "kbroker.internal.topics.protected": "false",  # a client may create a topic while `reset` deletes the others
}

_numbers = itertools.count(1)


class Broker(Contents):
    """A single broker for tests. Use it in a `with` or `async with` block, or call `start` and `stop`.

    By default, the broker listens on a free port on 127.0.0.1, stores its data in a temporary directory, does not
    fsync, and has no initial rebalance delay. It runs in a separate process, so the test's mocks do not affect it.

    Methods that talk to the broker raise `RuntimeError` if the broker is not running, `TimeoutError` if it does not
    respond in about 30 seconds, and `kbroker.errors.DiskFailed` if its disk has failed.

    Args:
        config: Broker options by their Kafka names, such as `{"num.partitions": 3}`. `start` validates them.
        data_dir: A directory that keeps the data after `stop`, so that a later broker can use it.
        port: The port to listen on. 0 selects a free port.
        secure: Whether to enable TLS, SCRAM and ACLs. `client_config` returns the settings that clients then need.
        **options: More broker options, with underscores in place of dots. They override `config`.

    Raises:
        ValueError: If the options include `log.dirs` or `log.dir`, if `port` is combined with `listeners`, or if
            `secure` is combined with an option that it sets itself.

    Example::

        from kafka import KafkaProducer
        from kbroker.testing import Broker

        with Broker(num_partitions=3) as broker:
            producer = KafkaProducer(bootstrap_servers=broker.bootstrap_servers)
            producer.send("orders", b"paid").get(timeout=30)
            producer.close()
            assert [record.value for record in broker.records("orders")] == [b"paid"]
    """

    # Whether the broker runs in the test process, as `call` requires, instead of the separate broker process.
    _inside = False

    def __init__(
        self,
        config: Mapping[str, Any] | None = None,
        *,
        data_dir: str | Path | None = None,
        port: int = 0,
        secure: bool = False,
        **options: Any,
    ) -> None:
        super().__init__()
        named = config_texts(broker_options({**(config or {}), **options}))
        if secure:
            check_secure_options(named)
        if port:
            if "listeners" in named:
                raise ValueError(f"port={port} is for a broker without listeners: set the port there")
            named["listeners"] = f"PLAINTEXT://127.0.0.1:{port}"
        self.secure = secure
        self._secrets: Secrets | None = None
        self._on_empty_restart: Callable[[], None] | None = None  # set only for a fixture's broker
        self._given = sorted(named)
        self._config = {**TEST_CONFIG, **named}
        self._own_dir = data_dir is None
        self._dir = None if data_dir is None else absolute(posix.fspath(data_dir))
        self._port = 0  # the port of the first startup, which restarts reuse
        # The name that identifies the broker in the broker process.
        self._name = f"{posix.getpid()}-{next(_numbers)}"
        # The separate process that runs the broker, or that ran it until `call` moved it into the test process.
        self._process: BrokerProcess | None = None
        # The pid of the process that started the broker. A copy of this object in a forked child must not stop it.
        self._owner = 0
        self._running: BrokerThread | RemoteBroker | None = None
        self._moving = _thread.RLock()  # held while `call` moves the broker into the test process

    # -- start and stop

    def start(self) -> Self:
        """Start the broker, wait until it accepts clients, and return `self`. Do nothing if it is already running.

        Raises:
            StartError: If startup fails, for example because an option is invalid or the port is in use. The message is
                the one that `kbroker start` would print.
            TimeoutError: If startup takes more than 30 seconds.
        """
        if self._running is not None:
            if self._running.serves:
                return self
            # Clean up the failed broker. For a remote broker, the broker process does this when it starts the new one.
            if not isinstance(self._running, RemoteBroker):
                # Ignore the broker's error here, because every call since the failure has already raised it.
                with suppress(Exception):
                    self._end(killed=True)
        made = self._dir is None
        if self._dir is None:
            self._dir = make_folder()
        try:
            config = {**self._config, **self._same_port(), "log.dirs": self._dir}
            self._running = self._begin(self._secured(config) if self.secure else config)
        except BaseException:
            if made:
                self._remove_dir()
            if not self._port:
                self._remove_secrets()
            raise
        if made and self._port and self._on_empty_restart is not None:
            self._on_empty_restart()
        self._port = self._running.address()[1]
        if self._isolation is not None:
            self._isolation.catch_up()
        return self

    def keep_address(self, on_empty_restart: Callable[[], None]) -> None:
        """Keep the port, the certificates and the password after `stop`. The fixtures call this.

        `on_empty_restart` is called when the broker starts again after `stop` has removed its data.
        """
        self._on_empty_restart = on_empty_restart

    def _secured(self, config: dict[str, str]) -> dict[str, str]:
        from kbroker.children.secured import Secrets

        node_id = int(config.get("node.id", config.get("broker.id", "0")))
        self._secrets = self._secrets or Secrets(make_folder())
        self._secrets.prepare([node_id])
        address = config["listeners"].partition("://")[2]
        return config | self._secrets.broker_options(node_id, address, None, config)

    def _remove_secrets(self) -> None:
        if self._secrets is not None:
            remove_folder(self._secrets.folder)
            self._secrets = None

    def _begin(self, config: dict[str, str]) -> BrokerThread | RemoteBroker:
        for name, value in config.items():
            # Make file paths absolute, because the broker process has a different working directory.
            if name.endswith(".location") and value:
                config[name] = absolute(value)
        if self._inside or not can_start():
            self._owner = posix.getpid()
            return self._begin_here(config)
        if self._process is None or self._process.ended:
            self._process = own_process()
        try:
            remote = self._begin_there(self._process, config)
        except Gone:
            self._process = own_process()
            remote = self._begin_there(self._process, config)
        self._owner = self._process.owner
        return remote

    def _begin_here(self, config: dict[str, str]) -> BrokerThread:
        from kbroker.testing.broker_thread import BrokerThread

        return BrokerThread(config, self._given)

    def _begin_there(self, process: BrokerProcess, config: dict[str, str]) -> RemoteBroker:
        folder = config["log.dirs"] if self._own_dir else ""
        return RemoteBroker(process, self._name, config, self._given, folder)

    def stop(self) -> None:
        """Shut the broker down cleanly, and delete its data unless `data_dir` was passed.

        Calling `stop` again has no effect. In a forked child of the process that started the broker, `stop` does
        nothing, so the child can leave a `with` block safely. To simulate an outage without losing the data, use
        `kill`.
        """
        if self._is_anothers:
            return
        try:
            self._end(killed=False)
        finally:
            if self._on_empty_restart is None:
                self._port = 0
                self._remove_secrets()
            self._remove_dir()

    def restart(self) -> None:
        """Shut the broker down cleanly, and start it again with the same port and data.

        A broker that was killed is just started. Raises the same errors as `start`.
        """
        self._end(killed=False)
        self.start()

    def kill(self) -> None:
        """Stop the broker as if its process had been killed, without a clean shutdown.

        Client connections are dropped, and the records that were already written are kept. `start` or `restart`
        recovers the logs and brings the broker back on the same port.

        Example::

            from kbroker.testing import Broker

            with Broker() as broker:
                broker.produce("orders", "paid")
                broker.kill()
                broker.start()
                assert len(broker.records("orders")) == 1
        """
        self._end(killed=True)

    def _end(self, *, killed: bool) -> None:
        if self._running is not None:
            running = self._serving()
            self._running = None
            running.end(killed=killed)

    def _remove_dir(self) -> None:
        if self._own_dir and self._dir is not None:
            remove_folder(self._dir)
            self._dir = None

    def _same_port(self) -> dict[str, str]:
        listeners = self._config["listeners"]
        if not self._port or "," in listeners or not listeners.endswith(":0"):
            return {}
        return {"listeners": f"{listeners[:-1]}{self._port}"}

    @property
    def _is_anothers(self) -> bool:
        """Whether this process is a forked child of the process that started the broker."""
        return self._owner not in (0, posix.getpid())

    # -- use

    @property
    def bootstrap_servers(self) -> str:
        """The address that clients connect to, as `host:port`. Raises `RuntimeError` if the broker is not running."""
        return self._serving().address()[0]

    @property
    def data_dir(self) -> Path:
        """The broker's data directory.

        Unless `data_dir` was passed, the directory exists only between `start` and `stop`, and reading this property at
        another time raises `AssertionError`.
        """
        from pathlib import Path  # imported on each call, because a fake file system replaces `Path`

        assert self._dir is not None, "the broker has not started"
        return Path(self._dir)

    def _create_topic(self, name: str, partitions: int, config: dict[str, str]) -> None:
        self._perform("create_topic", name, partitions, config)

    def _delete(self, names: list[str]) -> None:
        self._perform("delete_topics", names)

    def _records(
        self, topic: str, partition: int | None, isolation: str | None, since: Bookmark | None
    ) -> list[Record]:
        if topic in self.provided_topics.expected and topic not in self.topics():
            return []
        return super()._records(topic, partition, isolation, since)

    def _perform(self, method: str, *arguments: Any) -> Any:
        return self._serving().perform(method, *arguments)

    def _access(self) -> ClientAccess:
        return access_to(self.bootstrap_servers, self._secrets)

    def _apply(self, paths: list[str], registry: SchemaRegistry | None, environment: dict[str, str]) -> None:
        self._perform("apply", paths, registry.url if registry else None, environment)

    def _create_user(self, name: str, password: str, acls: list[dict[str, Any]]) -> None:
        self._perform("create_user", name, password, acls)

    def reset(self) -> None:
        """Delete all topics, including the internal ones, and with them all groups, offsets and transactions.

        Users, ACLs, quotas and broker configs are kept.
        """
        from kbroker.testing.registry import expect_reset

        expect_reset(self.bootstrap_servers)
        self._perform("delete_topics", None)

    @overload
    def call(self, work: Callable[[Node], Coroutine[Any, Any, T]]) -> T: ...

    @overload
    def call(self, work: Callable[[Node], T]) -> T: ...

    def call(self, work: Callable[[Node], Any]) -> Any:
        """Run `work(node)` in the broker's thread and return its result. A returned coroutine is awaited first.

        Use this method to test state that clients cannot see. `node` exposes kbroker's internals, which may change
        between releases. An exception from `work` is raised to the caller.

        The first call restarts the broker inside the test process, with the same port and data. From then on, the
        test's mocks and patches affect the broker too.

        Raises:
            RuntimeError: If the broker is not running, or if this process is a forked child of the one that started it.
            TimeoutError: If `work` takes more than 30 seconds.
        """
        with self._moving:
            running = self._serving()
            if isinstance(running, RemoteBroker):
                running = self._move_here(running)
        return running.call(work)

    def _move_here(self, there: RemoteBroker) -> BrokerThread:
        if self._is_anothers:
            raise RuntimeError(
                "call works in the process that started the broker, not in its forked children"
            )
        there.address()  # raises the broker's error if it has failed
        there.end(killed=False)
        self._inside, self._running = True, None
        self.start()
        assert self._running is not None
        assert not isinstance(self._running, RemoteBroker)
        return self._running

    def _serving(self) -> BrokerThread | RemoteBroker:
        """Return the running broker. Raises RuntimeError if it is not running, or if this forked child cannot reach it."""
        # A forked child must not take the lock, because a thread that held it during the fork never releases it.
        if self._is_anothers:
            running = self._running
            if running is not None and not isinstance(running, RemoteBroker):
                raise RuntimeError(
                    "since `call` the broker runs in the process that this one was forked from: "
                    "only its clients reach it from here"
                )
        else:
            with self._moving:
                running = self._running
        if running is None:
            raise RuntimeError(NOT_RUNNING)
        return running
