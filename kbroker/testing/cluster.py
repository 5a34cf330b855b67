"""`Cluster`: several brokers for a test, each in its own process, so that it can be killed or paused.

`ClusterBroker` manages one broker's process. The methods for topics, records and leaders use `ClusterOperations`.
Brokers learn of a change at different times, so these methods poll until all running brokers report the same metadata.
"""

from __future__ import annotations

import os
import signal
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, Self

from kbroker.children.secured import PEER_LISTENER, Secrets
from kbroker.children.secured_marker import is_secured
from kbroker.children.spawning import BROKERS_MAX, cluster_options, start_command, voter_count
from kbroker.cluster.names import GROUPS_TOPIC
from kbroker.errors import StartError
from kbroker.testing.broker import TEST_CONFIG
from kbroker.testing.cluster_broker import ClusterBroker
from kbroker.testing.contents import Contents, access_to, check_secure_options
from kbroker.testing.folders import make_folder, remove_folder
from kbroker.testing.isolation import Bookmark
from kbroker.testing.messages import Stored, View
from kbroker.testing.provided_topics import AS_CONFIGURED
from kbroker.testing.record import Record
from kbroker.testing.remote_broker import RemoteClient
from kbroker.testing.text import broker_options, config_texts
from kbroker.testing.waiting import wait_until

if TYPE_CHECKING:
    from kbroker.config.client_files import ClientAccess
    from kbroker.testing.registry import SchemaRegistry

# The startup timeout is counted in polling steps instead of measured with a clock, because a test may freeze the time.
START_STEP_MS = 50
START_STEPS_MAX = 1200
LOOK_SECONDS = 0.02  # the longest pause between two looks at the brokers' metadata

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
        super().__init__()
        if not isinstance(brokers, int) or not 1 <= brokers <= BROKERS_MAX:
            raise ValueError(f"brokers={brokers!r}: give a number from 1 to {BROKERS_MAX}")
        self._voters = voter_count(brokers) if voters is None else voters
        if not 1 <= self._voters <= brokers:
            raise ValueError(f"voters={voters}: give a number from 1 to {brokers}, the number of brokers")
        self.config = broker_options({**(config or {}), **options})  # read each time a broker starts
        self.brokers = [ClusterBroker(node_id, {}) for node_id in range(brokers)]
        for node_id, own in (per_broker or {}).items():
            self[node_id].config.update(broker_options(own))
        self._kept_dir = None if data_dir is None else Path(data_dir).absolute()
        self._temporary_dir: str | None = None
        self.secure = secure
        self._secrets: Secrets | None = None
        self._login: list[str] | None = None
        self._client = RemoteClient()
        self._owner = os.getpid()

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
        self._secrets = self._login = None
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
        self._client.close()

    def resume(self, *brokers: int) -> None:
        """Resume the given paused brokers, or all paused brokers, with SIGCONT."""
        for broker in self._chosen(brokers):
            broker.send(signal.SIGCONT)

    def add_broker(self, config: Mapping[str, Any] | None = None) -> int:
        """Start an additional broker that is not a voter, and return its id.

        `config` contains options for the new broker only. Raises the same errors as `start`.
        """
        broker = ClusterBroker(len(self.brokers), broker_options(config or {}))
        self.brokers.append(broker)
        self.start(broker.id)
        return broker.id

    def __enter__(self) -> Self:
        try:
            return self.start()
        except BaseException:
            self.stop()
            raise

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
            from kbroker.testing.registry import login_for

            for broker in self.brokers:
                check_secure_options([*self.config, *broker.config])
            self._secrets = Secrets.of_cluster(str(self._folder()))
            self._secrets.prepare(broker.id for broker in self.brokers)
            self._login = login_for(self)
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
            self._wait_for([], "list the started brokers", lambda view: ids <= set(view["brokers"]))

    def _stop(self, brokers: list[ClusterBroker]) -> None:
        for broker, status in zip(brokers, self._end(brokers, signal.SIGTERM), strict=True):
            if status not in (None, 0, -signal.SIGTERM):
                raise RuntimeError(f"broker {broker.id} ended with status {status}:\n{broker.log()[-2000:]}")

    def _end(self, brokers: list[ClusterBroker], number: signal.Signals) -> list[int | None]:
        for broker in brokers:
            broker.send(number)
        statuses = [broker.reap() for broker in brokers]
        self._client.close()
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

        def leader_in(view: View) -> int | None:
            return {index: leader for index, (leader, _) in enumerate(view["topics"][0])}.get(partition)

        if not any(map(_has_topics, self._views([topic]))):
            self._expect_use(topic)
        if all(leader_in(view) is None for view in self._views([topic])):
            raise KeyError(f"there is no partition {partition} of a topic {topic!r}")
        return self._agreed([topic], f"leader of {topic}-{partition}", leader_in)

    def controller(self) -> int:
        """Return the broker id of the controller, once all running brokers report the same running controller.

        Raises:
            TimeoutError: If there is no such controller after 30 seconds.
        """
        return self._agreed([], "controller", lambda view: view["controller"])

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
        self._perform("reassign", topic, partition, wanted)
        self._wait_for(
            [topic], f"have moved {topic}-{partition}", lambda view: _replicas_in(view, partition) == wanted
        )

        def is_elected() -> bool:
            self._perform("elect", topic, partition)
            return self.leader_of(topic, partition) == to

        wait_until(is_elected, f"broker {to} does not lead {topic}-{partition}", LOOK_SECONDS)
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

        self.controller()
        self._perform("find_coordinator", group)
        views = self._wait_for([GROUPS_TOPIC], "know the topic of groups", _has_topics)
        return spread(group) % len(views[0]["topics"][0])

    def create_topic(
        self,
        name: str,
        partitions: int = 1,
        config: Mapping[str, Any] | None = None,
        *,
        replication_factor: int = AS_CONFIGURED,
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
        self._create_topic(name, partitions, config_texts(config), replication_factor)
        return name

    def _create_topic(
        self, name: str, partitions: int, config: dict[str, str], factor: int = AS_CONFIGURED
    ) -> None:
        self.controller()
        self._perform("create_topic", name, partitions, config, factor)
        self._wait_for([name], f"know the topic {name}", _has_topics)

    def _delete(self, names: list[str]) -> None:
        self.controller()
        self._perform("delete_topics", names)
        self._wait_for(names, f"forget the topic {', '.join(names)}", lambda view: not any(view["topics"]))

    def topics(self) -> list[str]:
        """Return the sorted names of all topics, except internal topics such as `__consumer_offsets`."""
        return list(self._perform("topics", self.controller()))

    def _records(
        self, topic: str, partition: int | None, isolation: str | None, since: Bookmark | None
    ) -> list[Record]:
        if any(map(_has_topics, self._views([topic]))):
            self._await_leaders(topic, partition, exists=True)
            return super()._records(topic, partition, isolation, since)
        if topic in self.provided_topics.expected:
            return []
        raise KeyError(f"there is no topic {topic!r}")

    def _append(self, topic: str, partition: int | None, partitioner: str, records: list[Record]) -> Stored:
        self._await_leaders(topic, partition)
        return super()._append(topic, partition, partitioner, records)

    def _await_group(self, group: str, topic: str | None = None, partition: int | None = None) -> None:
        self.coordinator_of(group)
        if topic is not None:
            self._await_leaders(topic, partition)

    def _apply(self, paths: list[str], registry: SchemaRegistry | None, environment: dict[str, str]) -> None:
        from kbroker.testing.applying import apply_file, cluster_at

        client = cluster_at(self[self.controller()].bootstrap_servers, self._access())
        created = apply_file(client, paths, registry.url if registry else None, environment)
        self._wait_for(created, "know the file's topics", _has_topics)

    def _create_user(self, name: str, password: str, acls: list[dict[str, Any]]) -> None:
        from kbroker.testing.applying import cluster_at
        from kbroker.testing.user_creation import create_user

        client = cluster_at(self[self.controller()].bootstrap_servers, self._access())
        create_user(client, name, password, acls, brokers=[broker.id for broker in self._awake()])

    def _configure_group(self, group: str, config: dict[str, str | None]) -> None:
        self.controller()
        super()._configure_group(group, config)
        wait_until(
            lambda: self._perform("have_same_configs", group, list(config)),
            f"not all brokers know the configs of {group}",
            LOOK_SECONDS,
        )

    def _await_leaders(self, topic: str, partition: int | None, *, exists: bool = False) -> None:
        """Wait until the partition, or every partition if it is None, has a running leader.

        With `exists`, also wait until all running brokers know the topic.
        """
        awake = {broker.id for broker in self._awake()}

        def is_led(view: View) -> bool:
            parts = view["topics"][0]
            leaders = {leader for index, (leader, _) in enumerate(parts) if partition in (None, index)}
            return bool(parts or not exists) and leaders <= awake

        self._wait_for([topic], f"know running leaders of {topic}", is_led)

    def _access(self) -> ClientAccess:
        if self.secure and self._secrets is None:
            raise RuntimeError("The cluster has no certificates yet. Call `start()`, or use a `with` block.")
        return access_to(self.bootstrap_servers, self._secrets)

    def _awake(self) -> list[ClusterBroker]:
        awake = [broker for broker in self.brokers if broker.serves() and not broker.paused]
        if not awake:
            raise RuntimeError("no broker of the cluster serves: start it, or use it in a with block")
        return awake

    def _perform(self, method: str, *arguments: Any) -> Any:
        awake = self._awake()
        brokers = [(each.id, (each.host, each.port()) if each in awake else None) for each in self.brokers]
        return self._client.perform({"brokers": brokers, "login": self._login}, method, *arguments)

    def _views(self, topics: list[str]) -> list[View]:
        return list(self._perform("views", topics))

    def _wait_for(self, topics: list[str], what: str, holds: Callable[[View], bool]) -> list[View]:
        def look() -> list[View] | None:
            return views if all(map(holds, views := self._views(topics))) else None

        return wait_until(look, f"not all brokers {what}", LOOK_SECONDS)

    def _agreed(self, topics: list[str], role: str, named: Callable[[View], int | None]) -> int:
        def look() -> ClusterBroker | None:
            names = set(map(named, self._views(topics)))
            return next((broker for broker in self._awake() if names == {broker.id}), None)

        return wait_until(look, f"no running broker is the {role}", LOOK_SECONDS).id


def _has_topics(view: View) -> bool:
    return all(view["topics"])


def _replicas_in(view: View, partition: int) -> list[int]:
    return view["topics"][0][partition][1]
