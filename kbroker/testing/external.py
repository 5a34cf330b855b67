"""`ExternalBroker`: a blocking client that provides the methods of `Broker` for a Kafka cluster that is already running.

Requests use fixed API versions that kbroker and every Kafka since 2.4 support. ApiVersions is sent only to check for
share groups and topic ids. The exceptions are `apply` and `create_user`, which negotiate versions through
`kbroker.client`. Because other people may use the same cluster, `reset` and `apply` respect `Ownership`.
"""

from __future__ import annotations

import os
import select
import socket
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import partial
from types import TracebackType
from typing import TYPE_CHECKING, Any, NoReturn, Self, TypeVar

from kbroker.client.admin.isolation import level_of
from kbroker.client.consuming.fetch_results import (
    FetchPosition,
    FetchResult,
    Outcome,
    fetch_request,
    results_of,
)
from kbroker.config.units import without_units
from kbroker.errors import ErrorCode, KafkaError
from kbroker.model import host_port
from kbroker.protocol.frames import decode_response, encode_request
from kbroker.protocol.messages import RESPONSES
from kbroker.protocol.messages.api_versions import ApiVersionsRequest
from kbroker.protocol.messages.groups import FindCoordinatorRequest
from kbroker.protocol.messages.list_offsets import ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic
from kbroker.protocol.messages.metadata import MetadataRequest, MetadataRequestTopic, MetadataResponse
from kbroker.protocol.messages.topics import (
    CreatableTopic,
    CreatableTopicConfig,
    CreateTopicsRequest,
    DeleteTopicsRequest,
)
from kbroker.protocol.records import decode_records
from kbroker.protocol.wire import Message
from kbroker.testing.contents import NOW, Address, Contents, Leaders, Stored, access_to
from kbroker.testing.isolation import Bookmark, first_offset
from kbroker.testing.ownership import TEST_REGISTRY_PREFIX, Ownership
from kbroker.testing.record import Record, in_partition
from kbroker.testing.text import (
    CLIENT_ID,
    NO_COORDINATOR_YET,
    NOT_THERE,
    PASSING,
    config_text,
    raise_if_refused,
)
from kbroker.text.bootstrap import parse_servers

if TYPE_CHECKING:
    import ssl

    from kbroker.config.client_files import ClientAccess
    from kbroker.testing.group_offsets import Position
    from kbroker.testing.registry import SchemaRegistry

# The timeout of each request, and of each wait for the cluster's metadata to change.
RESPONSE_SECONDS_MAX = 30.0
# The pause between two polls of the cluster.
LOOK_SECONDS = 0.02
FETCH_BYTES = 1 << 20
FETCH_WAIT_MS = 500
EARLIEST, LATEST = -2, -1  # ListOffsets' special timestamps
BROKERS_DEFAULT = -1  # a replication factor that selects the cluster's default (KIP-464)

# API versions that Kafka 2.4 supports. They identify topics by name, because topic ids would need an extra lookup.
METADATA, CREATE_TOPICS, DELETE_TOPICS, LIST_OFFSETS, FETCH = 8, 5, 3, 5, 11
PRODUCE, FIND_COORDINATOR, ALTER_CONFIGS, DESCRIBE_CONFIGS = 8, 3, 1, 2
API_VERSIONS, METADATA_WITH_IDS = 0, 10  # Metadata v10 needs Kafka 2.8

T = TypeVar("T")


class NotYet(TimeoutError):
    """The awaited condition is not true yet. `until` retries on this error, and raises it after the timeout."""


class ExternalBroker(Contents):
    """A Kafka cluster that is already running, with the same methods for topics, records and groups as `Broker`.

    Works with Kafka 2.4 or later, through a PLAINTEXT listener. Methods that talk to the cluster raise
    `ConnectionError` if it cannot be reached, and `TimeoutError` if it does not respond within 30 seconds.

    Args:
        bootstrap_servers: Comma-separated addresses, as `host:port` or `PLAINTEXT://host:port`.
        alter_existing: Whether `apply` may also change resources that were not created through this object.
        sasl_servers: The listener where users from `create_user` log in, as `SASL_PLAINTEXT://host:port` or
            `SASL_SSL://host:port`.

    Raises:
        ValueError: If an address is invalid or has the wrong security protocol.

    Example::

        from kbroker.testing import Broker, ExternalBroker

        with Broker() as shared, ExternalBroker(shared.bootstrap_servers) as kafka:
            shared.create_topic("theirs")
            kafka.create_topic("ours")
            kafka.reset()
            assert kafka.topics() == ["theirs"]
    """

    _pause_seconds_max = 0.1  # other people may share the cluster
    _newest_metadata = 0  # the cluster's newest version of Metadata, once it is known

    def __init__(
        self, bootstrap_servers: str, *, alter_existing: bool = False, sasl_servers: str | None = None
    ) -> None:
        self._sasl_servers = parse_servers(sasl_servers) if sasl_servers else None
        if self._sasl_servers and self._sasl_servers.protocol not in ("SASL_PLAINTEXT", "SASL_SSL"):
            raise ValueError(
                f"{sasl_servers!r} is not the address of a SASL listener. "
                "Expected SASL_PLAINTEXT://HOST:PORT or SASL_SSL://HOST:PORT."
            )
        servers = parse_servers(bootstrap_servers)
        if servers.protocol not in (None, "PLAINTEXT"):
            raise ValueError(
                f"{bootstrap_servers}: name a listener of plain text, kbroker.testing speaks no other"
            )
        self._bootstrap = servers.addresses
        self.bootstrap_servers = ",".join(host_port(*at) for at in servers.addresses)
        self._wires: dict[Address, Wire] = {}
        self._created, self._alter_existing = Ownership(), alter_existing

    # -- start and stop. These methods affect only the connections, not the cluster.

    def start(self) -> Self:
        """Check that the cluster responds, and return `self`. Raises `ConnectionError` if it cannot be reached."""
        self._metadata([])
        return self

    def stop(self) -> None:
        """Close the connections to the cluster. The cluster keeps running, and nothing is deleted."""
        for wire in self._wires.values():
            wire.close()
        self._wires.clear()

    def restart(self) -> NoReturn:
        """Raise `RuntimeError`, because a test cannot restart an external cluster."""
        self._not_ours("restart")

    def kill(self) -> NoReturn:
        """Raise `RuntimeError`, because a test cannot kill an external cluster."""
        self._not_ours("kill")

    def _not_ours(self, what: str) -> NoReturn:
        raise RuntimeError(
            f"the Kafka at {self.bootstrap_servers} is not ours to {what}: use kbroker.testing.Broker for that test"
        )

    def __enter__(self) -> Self:
        return self.start()

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.stop()

    async def __aenter__(self) -> Self:
        return self.start()

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.stop()

    # -- use

    def _access(self) -> ClientAccess:
        return access_to(self.bootstrap_servers, None)

    def _sasl_access(self) -> ClientAccess:
        from kbroker.config.client_files import ClientAccess

        if (servers := self._sasl_servers) is None:
            raise RuntimeError(
                "create_user needs the address of the external cluster's SASL listener, such as "
                "SASL_SSL://HOST:PORT. Set KBROKER_TEST_SASL_BOOTSTRAP, or pass `sasl_servers` to ExternalBroker."
            )
        return ClientAccess([host_port(*at) for at in servers.addresses], tls=servers.protocol == "SASL_SSL")

    def create_topic(self, name: str, partitions: int = 1, config: Mapping[str, Any] | None = None) -> str:
        """Create a topic with the default replication factor, wait for its leaders, and return its name.

        Args:
            name: The topic's name.
            partitions: The number of partitions.
            config: Topic configs. Sizes and durations accept units, as in `{"retention.ms": "7d"}`.

        Raises:
            KafkaError: If the topic already exists, or if the cluster rejects one of the arguments.
        """
        request = creation_of(name, partitions, config, BROKERS_DEFAULT)
        raise_if_refused(self._ask_controller(request, CREATE_TOPICS).topics[0])
        self._created.topics[name] = None
        until(partial(self._see_led, name, partitions))
        self._compare_ids([name])
        return name

    def delete_topic(self, name: str) -> None:
        """Delete a topic and its records, even if another client created it, and wait until the topic is gone.

        Raises `KafkaError` if the topic does not exist, or if the cluster rejects the deletion.
        """
        self._delete([name])

    def topics(self) -> list[str]:
        """Return the sorted names of all non-internal topics, including the topics that other clients created."""
        return sorted(topic.name or "" for topic in self._metadata(None).topics if not topic.is_internal)

    def _records(
        self, topic: str, partition: int | None, isolation: str, since: Bookmark | None
    ) -> list[Record]:
        level = level_of(isolation)
        leaders = self._leaders(topic, partition)
        found: list[Record] = []
        topic_id = bytes(self._metadata_with_ids([topic]).topics[0].topic_id).hex() if since else ""
        for index in _chosen(topic, partition, leaders):
            found += self._read(topic, index, leaders, level, first_offset(since, topic_id, index))
        return found

    def _bookmarks(self, topics: list[str]) -> dict[str, Bookmark]:
        def look() -> dict[str, Bookmark]:
            """Send one ListOffsets request to each leader, because this runs before every test."""
            view = self._metadata_with_ids(topics)
            brokers = {broker.node_id: (broker.host, broker.port) for broker in view.brokers}
            found: dict[str, Bookmark] = {}
            asked: dict[Address, dict[str, list[ListOffsetsPartition]]] = {}
            for topic in view.topics:
                if topic.error_code == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION:
                    continue
                raise_if_refused(topic)
                name = topic.name or ""
                found[name] = bytes(topic.topic_id).hex(), [0] * len(topic.partitions)
                for part in topic.partitions:
                    if part.leader_id not in brokers:
                        raise NotYet(f"partition {part.partition_index} of {name} has no leader")
                    end = ListOffsetsPartition(partition_index=part.partition_index, timestamp=LATEST)
                    asked.setdefault(brokers[part.leader_id], {}).setdefault(name, []).append(end)
            for at, ends in asked.items():
                listed = [ListOffsetsTopic(name=name, partitions=parts) for name, parts in ends.items()]
                for each in (
                    self._wire(at).ask(ListOffsetsRequest(replica_id=-1, topics=listed), LIST_OFFSETS).topics
                ):
                    for result in each.partitions:
                        raise_if_refused(result)
                        found[each.name][1][result.partition_index] = result.offset
            return found

        return until(look)

    def _append(self, topic: str, records: list[Record], partition: int | None, partitioner: str) -> Stored:
        from kbroker.testing import seeding  # imported lazily, because it loads asyncio

        leaders = until(partial(self._leaders, topic, partition))
        if partition is None:
            partition = seeding.partition_of(records[0].key, len(leaders), partitioner)
        (index,) = _chosen(topic, partition, leaders)
        if records[0].timestamp == NOW:
            now_ms = time.time_ns() // 1_000_000
            records = [Record(each.offset, now_ms, *each[2:]) for each in records]

        def send(request: Message) -> Any:
            return self._ask_leader(
                topic,
                index,
                leaders,
                request,
                PRODUCE,
                lambda response: response.responses[0].partition_responses[0],
            )

        return index, seeding.append(send, topic, index, records)

    def _committed(self, group: str) -> list[tuple[str, int, int]]:
        return sorted((*tp, at.offset) for tp, at in self._positions(group).items())

    def _lag(self, group: str, topic: str, partition: int | None) -> int:
        leaders, positions = until(partial(self._leaders, topic, partition)), self._positions(group)

        def behind(index: int) -> int:
            at = positions.get((topic, index))
            if at is not None and at.lag >= 0:
                return at.lag
            offset = self._offset(topic, index, EARLIEST, leaders, 0) if at is None else at.offset
            return max(self._offset(topic, index, LATEST, leaders, 0) - offset, 0)

        return sum(map(behind, _chosen(topic, partition, leaders)))

    @contextmanager
    def _group_checks(self, topic: str | None = None) -> Iterator[Callable[..., Any]]:
        from kbroker.testing.group_checks import GroupChecks
        from kbroker.testing.group_client import GroupClient

        yield GroupChecks(GroupClient(self), is_own=False).call

    @contextmanager
    def _end_offsets(
        self, topic: str, partition: int | None, isolation: str
    ) -> Iterator[Callable[[], Bookmark]]:
        from kbroker.testing.group_client import GroupClient

        yield partial(GroupClient(self).ends, topic, partition, isolation)

    def _positions(self, group: str) -> dict[tuple[str, int], Position]:
        from kbroker.testing.group_offsets import positions

        if not isinstance(group, str):
            raise ValueError(f"group={group!r}: give the group's id as text")

        def look() -> dict[tuple[str, int], Position]:
            found = self._any_wire().ask(FindCoordinatorRequest(key=group), FIND_COORDINATOR)
            raise_if_refused(found)
            return positions(self._wire((found.host, found.port)).ask, group)

        return until(look)

    def _apply(self, paths: list[str], registry: SchemaRegistry | None, environment: dict[str, str]) -> None:
        from kbroker.testing.applying import Sharing, apply_file

        owns_registry = registry is not None and registry.topic.startswith(TEST_REGISTRY_PREFIX)
        sharing = Sharing(self._created, self._alter_existing, owns_registry)
        url = registry.url if registry else None
        self._compare_ids(list(self._created.topics))
        try:
            apply_file(self.bootstrap_servers, paths, url, environment, sharing=sharing)
        finally:
            with suppress(OSError):  # a connection error must not hide the error of `apply_file`
                self._compare_ids(list(self._created.topics))

    def _create_user(self, name: str, password: str, acls: list[dict[str, Any]]) -> None:
        from kbroker.testing.user_creation import create_user

        create_user(self.bootstrap_servers, name, password, acls, created=self._created)

    def _compare_ids(self, names: list[str]) -> None:
        """Record the topic ids of these topics, which this object created.

        A topic that another client has since deleted or recreated no longer counts as created by this object.
        """
        if not names:
            return
        for topic in self._metadata_with_ids(names).topics:
            if not topic.error_code:
                self._created.compare_topic(topic.name or "", bytes(topic.topic_id))
            elif topic.error_code == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION:
                self._created.compare_topic(topic.name or "", None)

    def left_behind(self) -> list[str]:
        """Return a description of each ACL, quota and user created through this object. `reset` does not delete them."""
        return list(self._created.left_behind)

    def _configure_group(self, group: str, config: dict[str, str | None]) -> None:
        from kbroker.client.admin import topics_and_configs  # imported lazily, because it loads asyncio
        from kbroker.protocol.messages.configs import IncrementalAlterConfigsRequest

        texts = without_units({name: text for name, text in config.items() if text is not None})
        config = {name: texts.get(name) for name in config}
        request = IncrementalAlterConfigsRequest(
            resources=[topics_and_configs.altered(topics_and_configs.GROUP, group, config.items())]
        )
        raise_if_refused(self._ask_controller(request, ALTER_CONFIGS).responses[0])
        self._created.note_group_configs(group, config)

    def reset(self) -> None:
        """Delete the topics that were created through this object. All other topics are kept.

        Raises `KafkaError` if the cluster rejects a deletion.
        """
        there = set(self.topics())
        # Forget topics that another client has deleted, because a new topic with the same name would not be ours.
        self._created.keep_topics(lambda name: name in there)
        self._compare_ids(list(self._created.topics))
        self._created.kept_topics |= there.difference(self._created.topics)
        self._delete(list(self._created.topics))

    def kept_by_reset(self) -> list[str]:
        """Return the topics that an applied file declares, but that `reset` kept because this object did not create them.

        These topics may still contain records from an earlier test run.
        """
        return sorted(self._created.kept_topics & self._created.declared_topics)

    def _delete(self, names: list[str]) -> None:
        if not names:
            return
        request = DeleteTopicsRequest(topic_names=names, timeout_ms=int(RESPONSE_SECONDS_MAX * 1000))
        for result in self._ask_controller(request, DELETE_TOPICS).responses:
            raise_if_refused(result)
        self._created.keep_topics(lambda name: name not in names)
        until(partial(self._see_gone, names))

    def _read(self, topic: str, index: int, leaders: Leaders, level: int, first: int) -> list[Record]:
        offset = max(first, self._offset(topic, index, EARLIEST, leaders, level))
        end = self._offset(topic, index, LATEST, leaders, level)
        return in_partition(index, self._scan(topic, index, leaders, offset, end, level, FETCH_BYTES))

    def _scan(
        self, topic: str, index: int, leaders: Leaders, offset: int, end: int, level: int, size: int
    ) -> Iterator[Any]:
        """Yield the records that a consumer gets from `offset` up to `end`, fetching `size` bytes at a time."""
        deadline = time.monotonic() + RESPONSE_SECONDS_MAX
        while offset < end:
            part = self._fetch(topic, index, leaders, offset, level, size)
            batches, aborted = part.split()
            # Progress restarts the timeout. So does throttling, because the broker then delays the next request.
            if batches or part.outcome is Outcome.THROTTLED:
                deadline = time.monotonic() + RESPONSE_SECONDS_MAX
            elif time.monotonic() >= deadline:
                raise TimeoutError(
                    f"offset {offset} of {topic}-{index} has not arrived within {RESPONSE_SECONDS_MAX:g} s: "
                    "if the topic is tiered, check its bucket"
                )
            for batch in batches:
                if not batch.is_control and batch.base_offset not in aborted:
                    yield from (each for each in decode_records(batch) if offset <= each.offset < end)
                offset = batch.next_offset

    def _fetch(
        self, topic: str, index: int, leaders: Leaders, offset: int, level: int, size: int
    ) -> FetchResult:
        tp = topic, index
        request = fetch_request({tp: FetchPosition(offset)}, size, wait_ms=FETCH_WAIT_MS, isolation=level)
        part: FetchResult = self._ask_leader(
            topic, index, leaders, request, FETCH, lambda response: results_of(request, response)[tp]
        )
        return part

    def _offset(self, topic: str, index: int, when: int, leaders: Leaders, level: int) -> int:
        asked = ListOffsetsTopic(
            name=topic, partitions=[ListOffsetsPartition(partition_index=index, timestamp=when)]
        )
        request = ListOffsetsRequest(replica_id=-1, isolation_level=level, topics=[asked])
        part = self._ask_leader(
            topic, index, leaders, request, LIST_OFFSETS, lambda response: response.topics[0].partitions[0]
        )
        return int(part.offset)

    # -- the cluster

    def _metadata(self, names: list[str] | None, version: int = METADATA) -> MetadataResponse:
        asked = None if names is None else [MetadataRequestTopic(name=name) for name in names]
        request = MetadataRequest(topics=asked, allow_auto_topic_creation=False)
        response = self._any_wire().ask(request, version)
        assert isinstance(response, MetadataResponse)
        return response

    def _metadata_with_ids(self, names: list[str]) -> MetadataResponse:
        """Return the topics' metadata with their ids, which are all zero before Kafka 2.8."""
        if not self._newest_metadata:
            served = self._any_wire().ask(ApiVersionsRequest(), API_VERSIONS).api_keys
            self._newest_metadata = next(
                each.max_version for each in served if each.api_key == MetadataRequest.API_KEY
            )
        return self._metadata(names, min(self._newest_metadata, METADATA_WITH_IDS))

    def _see_led(self, name: str, partitions: int) -> None:
        """Raise NotYet unless `partitions` partitions of the topic have a leader. A negative count means all of them."""
        topic = self._metadata([name]).topics[0]
        led = sum(part.leader_id >= 0 and not part.error_code for part in topic.partitions)
        if not led or led != (partitions if partitions >= 0 else len(topic.partitions)):
            raise NotYet(f"topic {name} has no leaders after {RESPONSE_SECONDS_MAX:.0f} s")

    def _see_gone(self, names: list[str]) -> None:
        """Raise NotYet if any of these topics still exists."""
        if set(names) & set(self.topics()):
            raise NotYet(f"{', '.join(names)} not deleted after {RESPONSE_SECONDS_MAX:.0f} s")

    def _leaders(self, name: str, only: int | None) -> Leaders:
        return self._leaders_in(self._metadata([name]), name, only)

    def _leaders_in(self, response: MetadataResponse, name: str, only: int | None) -> Leaders:
        topic = response.topics[0]
        if topic.error_code == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION:
            raise KeyError(f"there is no topic {name!r}")
        raise_if_refused(topic)
        brokers = {broker.node_id: (broker.host, broker.port) for broker in response.brokers}
        wanted = [part for part in topic.partitions if only in (None, part.partition_index)]
        for part in wanted:
            if part.leader_id not in brokers:
                raise KafkaError(
                    ErrorCode.LEADER_NOT_AVAILABLE, f"partition {part.partition_index} of {name}"
                )
        return {part.partition_index: brokers[part.leader_id] for part in wanted}

    def _ask_leader(
        self,
        topic: str,
        index: int,
        leaders: Leaders,
        request: Message,
        version: int,
        part_of: Callable[[Any], Any],
    ) -> Any:
        """Send a request to a partition's leader, and return the partition's result, which `part_of` extracts.

        Retries while the leader changes. Raises KafkaError for an error that is not retriable.
        """

        def ask() -> Any:
            if index not in leaders:
                leaders.update(self._leaders(topic, index))
            part = part_of(self._wire(leaders[index]).ask(request, version))
            if part.error_code in NOT_THERE:
                leaders.clear()
            raise_if_refused(part)
            return part

        return until(ask)

    def _ask_controller(self, request: Message, version: int) -> Any:
        response = self._metadata([])
        at = [
            (broker.host, broker.port)
            for broker in response.brokers
            if broker.node_id == response.controller_id
        ]
        return (self._wire(at[0]) if at else self._any_wire()).ask(request, version)

    def _any_wire(self) -> Wire:
        for at in self._bootstrap[:-1]:
            try:
                return self._wire(at)
            except OSError:
                continue
        return self._wire(self._bootstrap[-1])

    def _wire(self, at: Address) -> Wire:
        wire = self._wires.get(at)
        if wire is None or wire.ended():
            if wire is not None:
                wire.close()
            wire = self._wires[at] = self._connect(at)
        return wire

    def _connect(self, at: Address) -> Wire:
        return Wire(at)


class Wire:
    """A blocking connection to an external Kafka, with one request at a time."""

    def __init__(self, at: Address, tls: ssl.SSLContext | None = None) -> None:
        self.has_expiring_login = False  # set if the broker will demand a reauthentication
        self._owner = os.getpid()
        self._broken = False
        self._lock = threading.Lock()  # held during a request, because awaited waits run in other threads
        self._at = at
        self._number = 0
        try:
            self._sock = socket.create_connection(at, timeout=RESPONSE_SECONDS_MAX)
        except OSError as error:
            raise ConnectionError(f"no Kafka answers at {host_port(*at)}: {error}") from error
        self._sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if tls is not None:
            self._sock = tls.wrap_socket(self._sock, server_hostname=at[0])

    def ask(self, request: Message, version: int) -> Any:
        """Send a request and return its response."""
        with self._lock:
            return self._exchange(request, version)

    def _exchange(self, request: Message, version: int) -> Any:
        self._number += 1
        try:
            parts: list[Any] = encode_request(request, version, self._number, CLIENT_ID)
            self._sock.sendall(b"".join(parts))
            size = int.from_bytes(self._take(4), "big")
            taken = self._take(size)
        except BaseException:
            self.close()  # the next request would otherwise read this request's response
            raise
        number, response = decode_response(RESPONSES[request.API_KEY], version, memoryview(taken))
        assert number == self._number, f"answer {number} to request {self._number}"
        return response

    def _take(self, size: int) -> bytearray:
        taken = bytearray(size)
        view = memoryview(taken)
        while len(view):
            count = self._sock.recv_into(view)
            if count == 0:
                raise ConnectionError(f"the Kafka at {host_port(*self._at)} closed the connection")
            view = view[count:]
        return taken

    def ended(self) -> bool:
        """Return whether either side has closed the connection. By default, Kafka closes it after ten idle minutes.

        In a forked child, the parent's connections count as ended, because each process could read the other's response.
        """
        if self._owner != os.getpid():
            return True
        with self._lock:
            if self._broken:
                return True
            waiting = select.poll()
            waiting.register(self._sock, select.POLLIN)
            return bool(waiting.poll(0))  # no request is pending, so a readable socket means EOF

    def close(self) -> None:
        """Close the connection. Idempotent."""
        self._broken = True
        self._sock.close()


def _chosen(topic: str, partition: int | None, leaders: Leaders) -> list[int]:
    """Return `[partition]`, or all partitions if it is None. Raises KeyError if the topic has no such partition."""
    if partition is not None and partition not in leaders:
        raise KeyError(f"topic {topic!r} has no partition {partition}")
    return sorted(leaders) if partition is None else [partition]


def creation_of(
    name: str, partitions: int, config: Mapping[str, Any] | None, replication_factor: int
) -> CreateTopicsRequest:
    """Return the request that creates one topic."""
    texts = without_units({key: config_text(value) for key, value in (config or {}).items()})
    configs = [CreatableTopicConfig(name=key, value=text) for key, text in texts.items()]
    topic = CreatableTopic(
        name=name, num_partitions=partitions, replication_factor=replication_factor, configs=configs
    )
    return CreateTopicsRequest(topics=[topic], timeout_ms=int(RESPONSE_SECONDS_MAX * 1000))


def until(look: Callable[[], T]) -> T:
    """Call `look` until it succeeds, and return its result.

    Retries on NotYet and on retriable Kafka errors, and raises the last error after `RESPONSE_SECONDS_MAX`.
    """
    deadline = time.monotonic() + RESPONSE_SECONDS_MAX
    while True:
        try:
            return look()
        except (NotYet, KafkaError) as error:
            passes = isinstance(error, NotYet) or error.code in PASSING | NO_COORDINATOR_YET
            if not passes or time.monotonic() > deadline:
                raise
        time.sleep(LOOK_SECONDS)
