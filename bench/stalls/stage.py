"""The means of a scene: brokers, checked requests, the measurement, and data that scenes share. Knows no scene."""

from __future__ import annotations

import contextlib
import socket
import time
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from functools import cached_property
from typing import Any, NamedTuple

from bench import client
from bench.brokers import Kbroker
from bench.client import Address
from bench.common import Bench, running
from bench.turns import DAY_SECONDS, Probe, Turns
from kbroker.errors import ErrorCode
from kbroker.protocol import compression, frames
from kbroker.protocol.messages import APIS as NAMES
from kbroker.protocol.messages import (
    RESPONSES,
    configs,
    groups,
    list_offsets,
    metadata,
    offsets,
    produce,
    topics,
)
from kbroker.protocol.record import Record
from kbroker.protocol.records import build_batch
from kbroker.protocol.wire import Message, Struct
from kbroker.server.apis import APIS, OWN_APIS
from tools.kafka import free_port

SERVED = APIS | OWN_APIS
WAIT_S_MAX = 300
TIMEOUT_MS = WAIT_S_MAX * 1000
CONNECTIONS = 200  # for many small requests: those that are in flight together share their syncs
# A broker is at rest when its loop makes no more turns than the probe's own in this time.
REST_SECONDS, REST_TURNS = 0.06, 3
TOPIC, GROUP = 2, 32  # kinds of configs
LATEST, EARLIEST, MAX_TIMESTAMP = -1, -2, -3
VALUE = b"an event of forty bytes, or thereabouts."

# Each periodic job has its own number of days as its interval, by which `Probe.ring` starts it.
RETENTION, CHECKPOINT, CLEANER, OFFSET_EXPIRY, ID_EXPIRY = range(1, 6)
INTERVALS = {
    "log.retention.check.interval.ms": RETENTION,
    "log.flush.offset.checkpoint.interval.ms": CHECKPOINT,
    "log.cleaner.backoff.ms": CLEANER,
    "offsets.retention.check.interval.ms": OFFSET_EXPIRY,
    "transaction.remove.expired.transaction.cleanup.interval.ms": ID_EXPIRY,
}
# Sessions, locks and transactions last this long, and so do idle offsets and ids. Scenes set the clock ahead by it.
LIFE_SECONDS = 600
LIFE_MS = LIFE_SECONDS * 1000
CONFIG = {
    **{name: str(days * DAY_SECONDS * 1000) for name, days in INTERVALS.items()},
    "offsets.retention.minutes": str(LIFE_SECONDS // 60),
    "transactional.id.expiration.ms": str(LIFE_MS),
    "producer.id.expiration.ms": str(LIFE_MS),
    "group.consumer.session.timeout.ms": str(LIFE_MS),
    "group.consumer.max.session.timeout.ms": str(LIFE_MS),
    "group.share.session.timeout.ms": str(LIFE_MS),
    "group.share.max.session.timeout.ms": str(LIFE_MS),
    "group.share.record.lock.duration.ms": str(LIFE_MS),
    "group.share.max.record.lock.duration.ms": str(LIFE_MS),
    "connections.max.idle.ms": str(20 * DAY_SECONDS * 1000),
    "kbroker.scrub.bytes.per.second": "0",
    "message.max.bytes": str(32 << 20),
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "allow.everyone.if.no.acl.found": "true",
}


class Scene(NamedTuple):
    """Some rows of the table that need each other. The option --scenes chooses by name."""

    name: str
    play: Callable[[Stage], None]


def scenes(*plays: Callable[[Stage], None]) -> tuple[Scene, ...]:
    return tuple(Scene(play.__name__.replace("_", "-"), play) for play in plays)


class Row(NamedTuple):
    """One measurement."""

    title: str
    turns: Turns
    api_key: int | None = None


class Topic(NamedTuple):
    name: str
    id: bytes
    partitions: list[int]


class RefusedError(RuntimeError):
    """A response has an error that the scene does not expect."""


class Connection:
    """A blocking connection whose responses are checked for errors at all their levels."""

    def __init__(self, address: Address, client_id: str = "bench") -> None:
        self._client_id = client_id
        self.socket: socket.socket = address.connect()
        self.socket.settimeout(WAIT_S_MAX)

    def close(self) -> None:
        self.socket.close()

    def ask(self, request: Message, *, version: int | None = None, expected: Collection[int] = ()) -> Any:
        """Return the response. Without a version the request has the newest one."""
        self.send(request, version)
        return self.receive(request, version, expected)

    def send(self, request: Message, version: int | None = None) -> None:
        self.socket.sendall(
            b"".join(frames.encode_request(request, _version(request, version), 0, self._client_id))
        )

    def receive(self, request: Message, version: int | None = None, expected: Collection[int] = ()) -> Any:
        frame = memoryview(client.read_response(self.socket))[frames.SIZE_BYTES :]
        _, response = frames.decode_response(RESPONSES[request.API_KEY], _version(request, version), frame)
        for code, part in _errors(response):
            if code not in expected:
                raise RefusedError(
                    f"{NAMES[request.API_KEY][1]}: {ErrorCode(code).name} in {repr(part)[:300]}"
                )
        return response

    def insist(self, request: Message, *, version: int | None = None) -> Any:
        """Repeat a request until its response has no error: a coordinator loads, or a leader is elected."""
        deadline = time.monotonic() + WAIT_S_MAX
        while True:
            try:
                return self.ask(request, version=version)
            except RefusedError:
                if time.monotonic() > deadline:
                    raise
                time.sleep(0.2)


def _version(request: Message, version: int | None) -> int:
    return SERVED[request.API_KEY].served[1] if version is None else version


def _errors(part: Struct) -> Iterator[tuple[int, Struct]]:
    for name in type(part).__slots__:
        value = getattr(part, name)
        if name.endswith("error_code"):
            if value:
                yield value, part
        elif type(value) is list and value and isinstance(value[0], Struct):
            for each in value:
                yield from _errors(each)


def until(what: str, reached: Callable[[], object]) -> None:
    """Wait for the effect of a scene: a row of a job that did nothing would say nothing."""
    deadline = time.monotonic() + WAIT_S_MAX
    while not reached():
        if time.monotonic() > deadline:
            raise RuntimeError(f"not within {WAIT_S_MAX} s: {what}")
        time.sleep(0.2)


def check(what: str, expected: object, found: object) -> None:
    if expected != found:
        raise RuntimeError(f"{what}: {repr(found)[:200]}, not {repr(expected)[:200]}")


class Stage:
    """One broker, which starts when a scene needs it, and the rows so far."""

    def __init__(self, bench: Bench, name: str, stack: contextlib.ExitStack) -> None:
        self.bench = bench
        self.name = name
        self.size = bench.stalls.size
        self.mode = "profile" if bench.stalls.profile else "details"
        self.rows: list[Row] = []
        self.loads: dict[str, float] = {}  # CPU seconds for each 100 MB, by coordinator
        self.admin_port, self.login_port = free_port(), free_port()
        self.began_ms = int(time.time() * 1000)
        self._stack = stack

    @cached_property
    def broker(self) -> Kbroker:
        jaas = "org.apache.kafka.common.security.scram.ScramLoginModule required;"
        config = CONFIG | {
            "kbroker.admin.port": str(self.admin_port),
            "sasl.enabled.mechanisms": "SCRAM-SHA-512",
            "listener.name.login.scram-sha-512.sasl.jaas.config": jaas,
        }
        broker = self.bench.new_peer(self.name, fsync=True, tls=True, config=config, probe=self.mode)
        broker.add_listener("LOGIN", "SASL_PLAINTEXT", self.login_port)
        return self._stack.enter_context(running(broker))

    @cached_property
    def probe(self) -> Probe:
        return Probe(self.broker.pid)

    @cached_property
    def connection(self) -> Connection:
        return self.connect(self.broker.plain)

    def connect(self, address: Address, client_id: str = "bench") -> Connection:
        return self._stack.enter_context(contextlib.closing(Connection(address, client_id)))

    def ask(self, request: Message, **how: Any) -> Any:
        """Send a request that is not measured."""
        return self.connection.ask(request, **how)

    def ask_all(self, requests: Iterable[Message], *, version: int | None = None) -> list[Any]:
        """Send many small requests side by side, and return their responses."""
        responses, left = [], iter(requests)
        while some := list(zip(self._connections, left, strict=False)):
            for connection, request in some:
                connection.send(request, version)
            responses += [connection.receive(request, version) for connection, request in some]
        return responses

    @cached_property
    def _connections(self) -> list[Connection]:
        return [self.connect(self.broker.plain) for _ in range(CONNECTIONS)]

    # -- measuring

    @contextlib.contextmanager
    def measuring(
        self, title: str, *, api_key: int | None = None, probes: Sequence[Probe] = ()
    ) -> Iterator[None]:
        """Make a row of the turns until the block has ended and the brokers are at rest."""
        probes = probes or [self.probe]
        for probe in probes:
            _come_to_rest(probe)
            probe.report()
        yield
        for probe in probes:
            _come_to_rest(probe)
        self.add(Row(title, _worst([probe.report() for probe in probes]), api_key))

    def measure(
        self,
        what: str,
        request: Message,
        *,
        on: Connection | None = None,
        probes: Sequence[Probe] = (),
        **how: Any,
    ) -> Any:
        """Make a row of one request, and return the response."""
        title = NAMES[request.API_KEY][1] + (f": {what}" if what else "")
        connection = on or self.connection
        with self.measuring(title, api_key=request.API_KEY, probes=probes):
            return connection.ask(request, **how)

    def add(self, row: Row) -> None:
        row = row._replace(title=row.title.replace("#", f"{self.size:,}"))
        self.rows.append(row)
        self.bench.say(f"  {row.turns.longest * 1e3:7.1f} ms  {row.title}")
        for place in row.turns.places if row.turns.longest > 0.025 else ():
            self.bench.say(f"           {place}")

    # -- data

    def create(self, name: str, partitions: int, config: dict[str, str] | None = None) -> Topic:
        (created,) = self.ask(creation({name: partitions}, config)).topics
        return Topic(name, created.topic_id, list(range(partitions)))

    def configure(self, kind: int, name: str, values: dict[str, str]) -> None:
        self.ask(alteration(kind, [name], values))

    def batch(self, records: int, codec: int = compression.NONE, **producer: Any) -> bytes:
        """Return a batch whose records have the times from `began_ms - records` on."""
        first_ms = self.began_ms - records
        return build_batch(
            (Record(-1, first_ms + n, None, VALUE) for n in range(records)), codec=codec, **producer
        )

    def offsets(self, topic: Topic, timestamp: int = LATEST, **how: int) -> list[int]:
        (found,) = self.ask(search(topic, timestamp, **how)).topics
        return [each.offset for each in found.partitions]

    @cached_property
    def wide(self) -> Topic:
        """A topic of `size` partitions with a record in each."""
        topic = self.create("wide", self.size)
        self.measure("the first record of # partitions", production(topic, self.batch(1)))
        return topic

    @cached_property
    def narrow(self) -> Topic:
        """A topic of one partition."""
        return self.create("narrow", 1)

    @cached_property
    def topics(self) -> list[str]:
        """The names of `size` topics of one partition."""
        names = self.names("topic")
        self.measure("# topics", creation(dict.fromkeys(names, 1)))
        return names

    @cached_property
    def groups(self) -> list[str]:
        """The names of `size` groups that have committed an offset."""
        names = self.names("idle")
        self.start_groups()
        self.ask_all(commit(name, self.narrow) for name in names)
        return names

    def names(self, prefix: str) -> list[str]:
        return [f"{prefix}-{number}" for number in range(self.size)]

    def start_groups(self) -> None:
        """Wait until the group coordinator serves."""
        self.connection.insist(groups.FindCoordinatorRequest(coordinator_keys=["any"]))
        self.connection.insist(groups.ListGroupsRequest(states_filter=["Dead"]))


def _come_to_rest(probe: Probe) -> None:
    deadline, count = time.monotonic() + WAIT_S_MAX, probe.count()
    while time.monotonic() < deadline:
        time.sleep(REST_SECONDS)
        before, count = count, probe.count()
        if count - before <= REST_TURNS:
            return
    raise RuntimeError(f"the broker did not come to rest within {WAIT_S_MAX} s")


def _worst(reports: list[Turns]) -> Turns:
    return max(reports)._replace(
        decoding=max(each.decoding for each in reports),
        collection=max(each.collection for each in reports),
        total=max(each.total for each in reports),
    )


# -- requests that several scenes send


def creation(partitions: dict[str, int], config: dict[str, str] | None = None) -> Message:
    values = [topics.CreatableTopicConfig(name=name, value=value) for name, value in (config or {}).items()]
    asked = [
        topics.CreatableTopic(name=name, num_partitions=count, replication_factor=1, configs=values)
        for name, count in partitions.items()
    ]
    return topics.CreateTopicsRequest(topics=asked, timeout_ms=TIMEOUT_MS)


def alteration(kind: int, names: list[str], values: dict[str, str]) -> Message:
    changes = [configs.IncrementalAlterableConfig(name=name, value=value) for name, value in values.items()]
    return configs.IncrementalAlterConfigsRequest(
        resources=[
            configs.IncrementalAlterConfigsResource(resource_type=kind, resource_name=name, configs=changes)
            for name in names
        ]
    )


def description(*names: str) -> Message:
    return metadata.MetadataRequest(
        topics=[metadata.MetadataRequestTopic(name=name) for name in names], allow_auto_topic_creation=False
    )


def production(topic: Topic, batch: bytes, transactional_id: str | None = None) -> Message:
    """Return a Produce of the batch to each partition."""
    parts = [produce.PartitionProduceData(index=index, records=batch) for index in topic.partitions]
    return produce.ProduceRequest(
        transactional_id=transactional_id,
        acks=-1,
        timeout_ms=TIMEOUT_MS,
        topic_data=[produce.TopicProduceData(topic_id=topic.id, partition_data=parts)],
    )


def search(topic: Topic, timestamp: int, isolation_level: int = 0) -> Message:
    asked = [
        list_offsets.ListOffsetsPartition(partition_index=each, timestamp=timestamp)
        for each in topic.partitions
    ]
    return list_offsets.ListOffsetsRequest(
        replica_id=-1,
        isolation_level=isolation_level,
        topics=[list_offsets.ListOffsetsTopic(name=topic.name, partitions=asked)],
        timeout_ms=TIMEOUT_MS,
    )


def commit(group: str, topic: Topic) -> Message:
    parts = [
        offsets.OffsetCommitRequestPartition(partition_index=each, committed_offset=1)
        for each in topic.partitions
    ]
    return offsets.OffsetCommitRequest(
        group_id=group, topics=[offsets.OffsetCommitRequestTopic(topic_id=topic.id, partitions=parts)]
    )
