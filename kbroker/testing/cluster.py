"""`Cluster`: several brokers for a test, each in its own process, so that it can be killed or paused.

`ClusterBroker` manages one broker's process. The methods for topics, records and leaders are ordinary Kafka clients.
Brokers learn of a change at different times, so these methods poll until all running brokers report the same metadata.
"""

from __future__ import annotations

import os
import signal
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from functools import cache, partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Self

from kbroker.children.secured import PEER_LISTENER, Secrets, is_secured
from kbroker.children.spawning import BROKERS_MAX, cluster_options, start_command, voter_count
from kbroker.cluster.names import GROUPS_TOPIC
from kbroker.config.options import ConfigSource, ResourceType
from kbroker.errors import ErrorCode, StartError
from kbroker.protocol.messages.configs import DescribeConfigsRequest, DescribeConfigsResource
from kbroker.protocol.messages.metadata import MetadataRequest, MetadataRequestTopic, MetadataResponse
from kbroker.protocol.wire import Message
from kbroker.testing import external, leaders
from kbroker.testing.broker import TEST_CONFIG
from kbroker.testing.cluster_broker import ClusterBroker
from kbroker.testing.connections import ConnectionPool, PooledClient
from kbroker.testing.contents import Address, Contents, Stored, access_to, check_secure_options
from kbroker.testing.external import ExternalBroker, NotYet, Wire, until
from kbroker.testing.folders import make_folder, remove_folder
from kbroker.testing.isolation import Bookmark
from kbroker.testing.provided_topics import ProvidedTopics
from kbroker.testing.record import Record
from kbroker.testing.text import config_name, raise_if_refused

if TYPE_CHECKING:
    from kbroker.config.client_files import ClientAccess
    from kbroker.testing.group_client import GroupClient
    from kbroker.testing.registry import SchemaRegistry
    from kbroker.testing.secured_client import Connector

# The startup timeout is counted in polling steps instead of measured with a clock, because a test may freeze the time.
START_STEP_MS = 50
START_STEPS_MAX = 1200

# These defaults keep a slow broker on a busy test machine from losing its leaderships. The caller's options override
# them.
STEADY_CONFIG = {"broker.session.timeout.ms": "9000", "kbroker.demotion.enable": "false"}

_PLAIN_LISTENER = "PLAINTEXT://127.0.0.1:{port}"


class Cluster(Contents):
    """Several brokers on 127.0.0.1. Use the cluster in a `with` or `async with` block, or call `start` and `stop`.

    Each broker is a separate process. Broker ids start at 0, and `cluster[id]` returns one broker, with its address,
    data directory and log. Passing an unknown broker id to any method raises `IndexError`.

    The methods for topics, records, groups and leaders raise `RuntimeError` if no broker is running, and `TimeoutError`
    if the running brokers do not agree on the metadata within 30 seconds.

    Args:
        brokers: The number of brokers, from 1 to 32.
        config: Options for all brokers, as for `Broker`. In a value, `{id}` is replaced with the broker's id, `{port}`
            with its port, and `{port:NAME}` with an additional free port.
        per_broker: Options for individual brokers, by broker id. They override the options for all brokers.
        voters: The number of brokers in the controller quorum. The default is 5 for five or more brokers, and otherwise
            at most 3.
        data_dir: A directory that keeps the data after `stop`. By default, the data is deleted.
        secure: Whether to enable TLS, SCRAM and ACLs, with mutual TLS between the brokers.
        **options: More options for all brokers, with underscores in place of dots. They override `config`.

    Raises:
        ValueError: If `brokers` or `voters` is out of range, or if the options include `log.dirs` or `log.dir`.
        IndexError: If `per_broker` has an unknown broker id.

    Example::

        from kbroker.testing import Cluster

        with Cluster(3) as cluster:
            cluster.produce("orders", "paid")
            leader = cluster.leader_of("orders")
            cluster.stop(leader)
            assert cluster.leader_of("orders") != leader
            assert len(cluster.wait_for_records("orders")) == 1
    """

    def __init__(
        self,
        brokers: int = 3,
        config: Mapping[str, Any] | None = None,
        *,
        per_broker: Mapping[int, Mapping[str, Any]] | None = None,
        voters: int | None = None,
        data_dir: str | Path | None = None,
        secure: bool = False,
        **options: Any,
    ) -> None:
        if not isinstance(brokers, int) or not 1 <= brokers <= BROKERS_MAX:
            raise ValueError(f"brokers={brokers!r}: give a number from 1 to {BROKERS_MAX}")
        self._voters = voter_count(brokers) if voters is None else voters
        if not 1 <= self._voters <= brokers:
            raise ValueError(f"voters={voters}: give a number from 1 to {brokers}, the number of brokers")
        self.config = _named({**(config or {}), **options})  # read each time a broker starts
        self.brokers = [ClusterBroker(node_id, {}) for node_id in range(brokers)]
        for node_id, own in (per_broker or {}).items():
            self[node_id].config.update(_named(own))
        self._kept_dir = None if data_dir is None else Path(data_dir).absolute()
        self._temporary_dir: str | None = None
        self.secure = secure
        self._secrets: Secrets | None = None
        self._connector: Connector | None = None
        self._pool = ConnectionPool(self._connect)
        self._owner = os.getpid()
        self.provided_topics = ProvidedTopics()

    def __getitem__(self, node_id: int) -> ClusterBroker:
        """Return the broker with this id. Raises `IndexError` if there is no such broker."""
        if node_id not in range(len(self.brokers)):
            raise IndexError(f"there is no broker {node_id!r}: the ids are 0 to {len(self.brokers) - 1}")
        return self.brokers[node_id]

    # -- start and stop

    def start(self, *brokers: int, wait: bool = True) -> Self:
        """Start the given brokers, or all brokers, unless they are already running. Return `self`.

        Args:
            *brokers: The ids of the brokers to start.
            wait: Whether to wait until the brokers accept clients. A broker accepts clients only once a majority of the
                voters is running, so start the voters in one call, or pass `wait=False`.

        Raises:
            StartError: If a broker fails to start or is not ready after 60 seconds, or if `data_dir` contains a secured
                cluster and `secure` is not set. The brokers that this call launched are killed.
            ValueError: If `secure` is combined with an option that it sets itself.
        """
        chosen = self._chosen(brokers)
        launched = [broker for broker in chosen if not broker.running]
        self._prepare_security()
        try:
            for broker in launched:
                folder = self._folder() / f"broker-{broker.id}"
                options = broker.expand(self._options_of(broker)) | {"log.dirs": str(folder)}
                broker.launch(self._command(broker, options), folder)
            if wait:
                self._wait_until_served(chosen)
        except BaseException:
            self._end(launched, signal.SIGKILL)
            raise
        return self

    def stop(self, *brokers: int) -> None:
        """Stop the given brokers with SIGTERM and keep their data. Without ids, shut down the whole cluster.

        Shutting down the whole cluster releases its ports, and deletes its data unless `data_dir` was passed.

        Raises:
            RuntimeError: If one of the given brokers exits with an error. The message shows the end of its log.
        """
        if brokers:
            return self._stop(self._chosen(brokers))
        # A forked child also leaves the `with` block, but must not stop its parent's cluster.
        if self._owner != os.getpid():
            return None
        self._end(self.brokers, signal.SIGTERM if self._kept_dir else signal.SIGKILL)
        for broker in self.brokers:
            broker.release(keep_folder=self._kept_dir is not None)
        if self._temporary_dir is not None:
            remove_folder(self._temporary_dir)
            self._temporary_dir = None
        self._secrets = self._connector = None
        return None

    def kill(self, *brokers: int) -> None:
        """Kill the given brokers, or all brokers, with SIGKILL. `start` brings them back with the same ports and data."""
        self._end(self._chosen(brokers), signal.SIGKILL)

    def restart(self, *brokers: int) -> None:
        """Stop the given brokers, or all brokers, with SIGTERM, and start them again with the same ports and data.

        Raises `RuntimeError` if a broker exits with an error, and the same errors as `start`.
        """
        self._stop(self._chosen(brokers))
        self.start(*brokers)

    def pause(self, *brokers: int) -> None:
        """Freeze the given brokers, or all brokers, with SIGSTOP. Their connections stay open but get no responses."""
        for broker in self._chosen(brokers):
            broker.send(signal.SIGSTOP)
        self._pool.discard()

    def resume(self, *brokers: int) -> None:
        """Resume the given paused brokers, or all paused brokers, with SIGCONT."""
        for broker in self._chosen(brokers):
            broker.send(signal.SIGCONT)

    def add_broker(self, config: Mapping[str, Any] | None = None) -> int:
        """Start an additional broker that is not a voter, and return its id.

        `config` contains options for the new broker only. Raises the same errors as `start`.
        """
        broker = ClusterBroker(len(self.brokers), _named(config or {}))
        self.brokers.append(broker)
        self.start(broker.id)
        return broker.id

    def __enter__(self) -> Self:
        try:
            return self.start()
        except BaseException:
            self.stop()
            raise

    def __exit__(self, *_: object) -> None:
        self.stop()

    async def __aenter__(self) -> Self:
        return self.__enter__()

    async def __aexit__(self, *_: object) -> None:
        self.stop()

    def _chosen(self, ids: Sequence[int]) -> list[ClusterBroker]:
        return [self[node_id] for node_id in dict.fromkeys(ids)] or list(self.brokers)

    def _folder(self) -> Path:
        if self._kept_dir is not None:
            self._kept_dir.mkdir(parents=True, exist_ok=True)
            return self._kept_dir
        self._temporary_dir = self._temporary_dir or make_folder()
        return Path(self._temporary_dir)

    def _prepare_security(self) -> None:
        """Create the missing certificates of a secured cluster. Refuse to serve secured data without security."""
        if self.secure:
            from kbroker.testing.secured_client import Connector

            for broker in self.brokers:
                check_secure_options([*self.config, *broker.config])
            self._secrets = Secrets.of_cluster(str(self._folder()))
            self._secrets.prepare(broker.id for broker in self.brokers)
            self._connector = Connector(self._access())
        elif self._kept_dir is not None and is_secured(str(self._kept_dir)):
            raise StartError(
                f"{self._kept_dir} contains a secured cluster. Pass `secure=True`, or use another `data_dir`."
            )

    def _options_of(self, broker: ClusterBroker) -> dict[str, Any]:
        given = {**TEST_CONFIG, **STEADY_CONFIG, "listeners": _PLAIN_LISTENER, **self.config, **broker.config}
        if self._secrets is not None:
            peer_address = f"127.0.0.1:{{port:{PEER_LISTENER}}}"
            given |= self._secrets.broker_options(broker.id, "127.0.0.1:{port}", peer_address, given)
        between = given.get("inter.broker.listener.name", "")
        port_name = between if f"{{port:{between}}}" in str(given["listeners"]) else ""
        ports = [voter.port(port_name) for voter in self.brokers[: self._voters]]
        return cluster_options(broker.id, ports) | given

    def _command(self, broker: ClusterBroker, options: Mapping[str, str]) -> list[str]:
        return start_command(options, temporary=self._temporary_dir)

    def _wait_until_served(self, brokers: list[ClusterBroker]) -> None:
        for _ in range(START_STEPS_MAX):
            late = [broker for broker in brokers if not broker.serves()]
            for broker in late:
                if not broker.running:
                    raise broker.start_error()
            if not late:
                break
            late[0].serves(START_STEP_MS)
        else:
            raise late[0].start_error()
        if self.secure or all(
            _PLAIN_LISTENER in str(self._options_of(each)["listeners"]).split(",") for each in self.brokers
        ):
            ids = {broker.id for broker in brokers if not broker.paused}
            self._wait_for(
                [], "list the started brokers", lambda view: ids <= {b.node_id for b in view.brokers}
            )

    def _stop(self, brokers: list[ClusterBroker]) -> None:
        for broker, status in zip(brokers, self._end(brokers, signal.SIGTERM), strict=True):
            if status not in (None, 0, -signal.SIGTERM):
                raise RuntimeError(f"broker {broker.id} ended with status {status}:\n{broker.log()[-2000:]}")

    def _end(self, brokers: list[ClusterBroker], number: signal.Signals) -> list[int | None]:
        for broker in brokers:
            broker.send(number)
        statuses = [broker.reap() for broker in brokers]
        self._pool.discard()
        return statuses

    # -- use. These methods connect to each broker's `{port}` as a client, in plaintext unless the cluster is secured.

    @property
    def bootstrap_servers(self) -> str:
        """The comma-separated `host:port` addresses of all brokers, including those that are not running."""
        return ",".join(broker.bootstrap_servers for broker in self.brokers)

    def leader_of(self, topic: str, partition: int = 0) -> int:
        """Return the broker id of a partition's leader, once all running brokers report the same running leader.

        Raises:
            KeyError: If the topic or partition does not exist.
            TimeoutError: If there is no such leader after 30 seconds.
        """

        def leader_in(view: MetadataResponse) -> int | None:
            by_index = {part.partition_index: part.leader_id for part in view.topics[0].partitions}
            return by_index.get(partition)

        if not any(view.topics[0].partitions for view in self._views([topic])):
            self.provided_topics.create_if_expected(self, topic)
        if all(leader_in(view) is None for view in self._views([topic])):
            raise KeyError(f"there is no partition {partition} of a topic {topic!r}")
        return self._agreed([topic], f"leader of {topic}-{partition}", leader_in)

    def controller(self) -> int:
        """Return the broker id of the controller, once all running brokers report the same running controller.

        Raises:
            TimeoutError: If there is no such controller after 30 seconds.
        """
        return self._agreed([], "controller", lambda view: view.controller_id)

    def move_leader(self, topic: str, partition: int = 0, *, to: int | None = None) -> int:
        """Move a partition's leadership with a reassignment and an election, and return the new leader's id.

        Args:
            topic: The topic's name.
            partition: The partition to move.
            to: The id of the new leader. The default is another running broker, preferably a replica. If the new leader
                is not a replica yet, it replaces the old leader in the replica list.

        Raises:
            KeyError: If the topic or partition does not exist.
            ValueError: If broker `to` is stopped or paused.
            RuntimeError: If `to` is omitted and no other broker is running.
            TimeoutError: If the reassignment or the election takes more than 30 seconds.
        """
        leader = self.leader_of(topic, partition)
        replicas = _replicas_in(self._views([topic])[0], partition)
        awake = [broker.id for broker in self._awake()]
        if to is None:
            to = next((each for each in [*replicas, *awake] if each != leader and each in awake), None)
            if to is None:
                raise RuntimeError(f"broker {leader} leads {topic}-{partition}, and no other broker serves")
        elif self[to].id not in awake:
            raise ValueError(f"to={to}: that broker does not serve; choose among {awake}")
        wanted = [to, *(each for each in replicas if each != (to if to in replicas else leader))]
        ask = partial(self._ask, self[self.controller()])
        leaders.reassign(ask, topic, partition, wanted)
        self._wait_for(
            [topic], f"have moved {topic}-{partition}", lambda view: _replicas_in(view, partition) == wanted
        )

        def look() -> None:
            leaders.elect_first_replica(ask, topic, partition)
            if self.leader_of(topic, partition) != to:
                raise NotYet(
                    f"broker {to} does not lead {topic}-{partition} after {external.RESPONSE_SECONDS_MAX:.0f} s"
                )

        until(look)
        return to

    def coordinator_of(self, group: str) -> int:
        """Return the broker id of a group's coordinator. The group does not have to exist yet.

        Waits as `leader_of` does, and raises `TimeoutError` after 30 seconds.
        """
        return self.leader_of(GROUPS_TOPIC, self._partition_of(group))

    def move_coordinator(self, group: str, *, to: int | None = None) -> int:
        """Make broker `to`, or another running broker, the coordinator of a group. Return the new coordinator's id.

        This method calls `move_leader` for the group's partition of `__consumer_offsets`, and raises the same errors.
        Other groups in that partition move too.
        """
        return self.move_leader(GROUPS_TOPIC, self._partition_of(group), to=to)

    def _partition_of(self, group: str) -> int:
        """Return a group's partition of `__consumer_offsets`. Send FindCoordinator first, which creates that topic."""
        # Imported lazily, because it loads many of the broker's modules.
        from kbroker.coordination.shards import spread

        until(lambda: leaders.find_coordinator(partial(self._ask, self[self.controller()]), group))
        self._wait_for(
            [GROUPS_TOPIC], "know the topic of groups", lambda view: bool(view.topics[0].partitions)
        )
        return spread(group) % len(self._views([GROUPS_TOPIC])[0].topics[0].partitions)

    def create_topic(
        self,
        name: str,
        partitions: int = 1,
        config: Mapping[str, Any] | None = None,
        *,
        replication_factor: int = external.BROKERS_DEFAULT,
    ) -> str:
        """Create a topic, wait until every running broker knows it, and return its name.

        Args:
            name: The topic's name.
            partitions: The number of partitions.
            config: Topic configs. Sizes and durations accept units, as in `{"retention.ms": "7d"}`.
            replication_factor: The number of replicas. -1 uses `default.replication.factor`, which defaults to 3, or to
                the number of voters if that is smaller.

        Raises:
            KafkaError: If the topic already exists, or if the cluster rejects one of the arguments.
        """
        self.provided_topics.make_way(self, name)
        request = external.creation_of(name, partitions, config, replication_factor)
        raise_if_refused(self._ask(self[self.controller()], request, external.CREATE_TOPICS).topics[0])
        self._wait_for([name], f"know the topic {name}", lambda view: bool(view.topics[0].partitions))
        return name

    def delete_topic(self, name: str) -> None:
        """Delete a topic and its records, and wait until no running broker lists the topic.

        Raises `KafkaError` if the topic does not exist.
        """
        self.provided_topics.create_if_expected(self, name)
        with self._client_of(self[self.controller()]) as client:
            client.delete_topic(name)
        unknown = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
        self._wait_for([name], f"forget the topic {name}", lambda view: view.topics[0].error_code == unknown)

    def topics(self) -> list[str]:
        """Return the sorted names of all topics, except internal topics such as `__consumer_offsets`."""
        with self._client_of(self[self.controller()]) as client:
            return client.topics()

    def _records(
        self, topic: str, partition: int | None, isolation: str, since: Bookmark | None
    ) -> list[Record]:
        if any(view.topics[0].partitions for view in self._views([topic])):
            with self._client_for(topic, partition, exists=True) as client:
                return client._records(topic, partition, isolation, since)
        if topic in self.provided_topics.expected:
            return []
        raise KeyError(f"there is no topic {topic!r}")

    def _bookmarks(self, topics: list[str]) -> dict[str, Bookmark]:
        with self._client_of(self[self.controller()]) as client:
            return client._bookmarks(topics)

    def _append(self, topic: str, records: list[Record], partition: int | None, partitioner: str) -> Stored:
        with self._client_for(topic, partition) as client:
            return client._append(topic, records, partition, partitioner)

    def _committed(self, group: str) -> list[tuple[str, int, int]]:
        with self._client_of(self[self.coordinator_of(group)]) as client:
            return client._committed(group)

    def _lag(self, group: str, topic: str, partition: int | None) -> int:
        self.provided_topics.create_if_expected(self, topic)
        self.coordinator_of(group)
        with self._client_for(topic, partition) as client:
            return client._lag(group, topic, partition)

    @contextmanager
    def _group_checks(self, topic: str | None = None) -> Iterator[Callable[..., Any]]:
        from kbroker.testing.group_checks import GroupChecks

        if topic is not None:
            self.provided_topics.create_if_expected(self, topic)
        with self._polling_client() as client:
            yield lambda *arguments: GroupChecks(client(), is_own=True).call(*arguments)

    @contextmanager
    def _end_offsets(
        self, topic: str, partition: int | None, isolation: str
    ) -> Iterator[Callable[[], Bookmark]]:
        with self._polling_client() as client:
            yield lambda: client().ends(topic, partition, isolation)

    @contextmanager
    def _polling_client(self) -> Iterator[Callable[[], GroupClient]]:
        """Provide a function that returns a client of a running broker. The connections stay open for the whole wait."""
        from kbroker.testing.group_client import GroupClient

        def paused() -> list[Address]:
            return [(broker.host, broker.port()) for broker in self.brokers if broker.paused]

        @cache
        def client_of(broker_id: int) -> GroupClient:
            return GroupClient(clients.enter_context(self._client_of(self[broker_id])), paused)

        with ExitStack() as clients:
            yield lambda: client_of(self._awake()[0].id)

    def _apply(self, paths: list[str], registry: SchemaRegistry | None, environment: dict[str, str]) -> None:
        from kbroker.testing.applying import apply_file

        servers = self[self.controller()].bootstrap_servers
        created = apply_file(
            servers, paths, registry.url if registry else None, environment, access=self._access()
        )
        self._wait_for(
            created, "know the file's topics", lambda view: all(each.partitions for each in view.topics)
        )

    def _create_user(self, name: str, password: str, acls: list[dict[str, Any]]) -> None:
        from kbroker.testing.user_creation import create_user

        servers, awake = self[self.controller()].bootstrap_servers, [broker.id for broker in self._awake()]
        create_user(servers, name, password, acls, access=self._access(), brokers=awake)

    def _configure_group(self, group: str, config: dict[str, str | None]) -> None:
        controller = self[self.controller()]
        with self._client_of(controller) as client:
            client._configure_group(group, config)
        asked = DescribeConfigsResource(
            resource_type=ResourceType.GROUP, resource_name=group, configuration_keys=list(config)
        )

        def seen_by(broker: ClusterBroker) -> list[Any]:
            response = self._ask(broker, DescribeConfigsRequest(resources=[asked]), external.DESCRIBE_CONFIGS)
            return [
                (each.name, each.value)
                for each in response.results[0].configs
                if each.config_source == ConfigSource.GROUP
            ]

        def look() -> None:
            if any(seen_by(broker) != seen_by(controller) for broker in self._awake()):
                raise NotYet(
                    f"not all brokers know the configs of {group} after {external.RESPONSE_SECONDS_MAX:.0f} s"
                )

        until(look)

    def _client_for(self, topic: str, partition: int | None, *, exists: bool = False) -> ExternalBroker:
        """Wait until the partition, or every partition if it is None, has a running leader. Then return a client.

        With `exists`, also wait until all running brokers know the topic.
        """
        awake = {broker.id for broker in self._awake()}

        def is_led(view: MetadataResponse) -> bool:
            parts = view.topics[0].partitions
            chosen = [part for part in parts if partition in (None, part.partition_index)]
            return bool(parts or not exists) and all(part.leader_id in awake for part in chosen)

        self._wait_for([topic], f"know running leaders of {topic}", is_led)
        return self._client_of(self[min(awake)])

    def _client_of(self, broker: ClusterBroker) -> ExternalBroker:
        return PooledClient(broker.bootstrap_servers, self._pool)

    def _connect(self, at: Address) -> Wire:
        return Wire(at) if (connector := self._connector) is None else connector.connect(at)

    def _access(self) -> ClientAccess:
        if self.secure and self._secrets is None:
            raise RuntimeError("The cluster has no certificates yet. Call `start()`, or use a `with` block.")
        return access_to(self.bootstrap_servers, self._secrets)

    def _awake(self) -> list[ClusterBroker]:
        awake = [broker for broker in self.brokers if broker.serves() and not broker.paused]
        if not awake:
            raise RuntimeError("no broker of the cluster serves: start it, or use it in a with block")
        return awake

    def _ask(self, broker: ClusterBroker, request: Message, version: int) -> Any:
        with self._pool.borrowed((broker.host, broker.port())) as wire:
            return wire.ask(request, version)

    def _views(self, topics: list[str]) -> list[MetadataResponse]:
        asked = [MetadataRequestTopic(name=name) for name in topics]
        request = MetadataRequest(topics=asked, allow_auto_topic_creation=False)
        return [self._ask(broker, request, external.METADATA) for broker in self._awake()]

    def _wait_for(self, topics: list[str], what: str, holds: Callable[[MetadataResponse], bool]) -> None:
        def look() -> None:
            if not all(map(holds, self._views(topics))):
                raise NotYet(f"not all brokers {what} after {external.RESPONSE_SECONDS_MAX:.0f} s")

        until(look)

    def _agreed(self, topics: list[str], role: str, named: Callable[[MetadataResponse], int | None]) -> int:
        def look() -> int:
            names = set(map(named, self._views(topics)))
            for broker in self._awake():
                if names == {broker.id}:
                    return broker.id
            raise NotYet(f"no running broker is the {role} after {external.RESPONSE_SECONDS_MAX:.0f} s")

        return until(look)


def _replicas_in(view: MetadataResponse, partition: int) -> list[int]:
    return next(part.replica_nodes for part in view.topics[0].partitions if part.partition_index == partition)


def _named(options: Mapping[str, Any]) -> dict[str, Any]:
    """Return the options with dotted names. Raises ValueError for `log.dirs` and `log.dir`."""
    named = {config_name(name): value for name, value in options.items()}
    for name in ("log.dirs", "log.dir"):
        if name in named:
            raise ValueError(f"{name} cannot be set here. Use data_dir={named[name]!r} instead.")
    return named
