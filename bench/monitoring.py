"""The case `monitoring`: the broker's CPU time for the requests of monitoring tools, and for compacting many small logs.

Each broker is filled to the small size, measured, and then filled to the large size. A *round* measures every operation
once, and the brokers take turns at rounds. Before its first round at a size, Kafka repeats each operation until that
operation has stopped getting cheaper.

The scrape replays the requests that kafka_exporter sends with its default options. The replay uses one connection, and
sends each request when the previous response has arrived.
"""

from __future__ import annotations

import contextlib
import random
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import count, product

from bench import client, compaction, frames, group_frames, machine, warm_up
from bench.brokers import KAFKAS, Peer
from bench.common import Bench, running
from bench.metrics import MONITORING_SIZES, monitoring_key
from bench.stalls.groups import WITHOUT_MEMBER_ID, join, sync
from bench.stalls.stage import (
    EARLIEST,
    LATEST,
    TOPIC,
    Connection,
    Topic,
    check,
    commit,
    creation,
    description,
    production,
    search,
    until,
)
from kbroker.protocol.frames import encode_request
from kbroker.protocol.messages import groups, metadata, offsets
from kbroker.protocol.records import build_batch, record
from kbroker.protocol.wire import Message

PARTITIONS, GROUPS = 10, 2  # of each topic
BATCHES, RECORDS = 3, 50  # in each partition, and in each batch
SOUGHT_OFFSET = 90
PARTITIONS_PER_COMPACTED_LOG = 166  # 30 logs at the large size
SEGMENT_BYTES, COMPACTED_KEYS = 1 << 20, 2_000
CONFIG = {"log.cleaner.backoff.ms": "1000"}
# With more rounds, a comparison of two builds would take over ten minutes.
ROUNDS_MAX = 6
# The longest warm-up for one operation at one size, as a multiple of `Bench.seconds`.
WARM_UP_LENGTHS = 5
SETUP_THREADS = 20
PROBE_PAUSE_S = 0.005

# A request and its version.
Request = tuple[Message, int]
# An operation returns its figures in milliseconds, by the ends of their keys. The first figure is the CPU time.
Operation = Callable[[], dict[str, float]]


def monitoring(bench: Bench, names: list[str]) -> None:
    """Measure the given brokers at both sizes."""
    with contextlib.ExitStack() as stack:
        one_round = {name: stack.enter_context(taking_turns(bench, name)) for name in names}
        for size, turn in product(MONITORING_SIZES, range(min(bench.rounds, ROUNDS_MAX))):
            for name in names[::-1] if turn % 2 else names:
                bench.attempt(name, monitoring_key(size), partial(one_round[name], size))


@contextlib.contextmanager
def taking_turns(bench: Bench, name: str) -> Iterator[Callable[[str], None]]:
    """Start a broker, and yield a function that measures one round at a size. The sizes must come in ascending order."""
    operations: dict[str, list[Operation]] = {}

    def one_round(size: str) -> None:
        if size not in operations:
            operations[size] = []  # a broker whose setup has failed gets no further round at this size
            monitored.grow(max(bench.stalls.size // MONITORING_SIZES[size] // PARTITIONS, 1))
            operations[size] = _warmed_up(bench, name, monitored.operations(bench.seconds / 3))
        for operation in operations[size]:
            for figure, milliseconds in operation().items():
                bench.put(name, monitoring_key(size, figure), milliseconds)
                bench.told(name, monitoring_key(size, figure))

    with (
        running(bench.new_peer(name, fsync=True, config=CONFIG)) as peer,
        contextlib.closing(Connection(peer.plain)) as connection,
    ):
        monitored = _Monitored(peer, connection)
        yield one_round


def _warmed_up(bench: Bench, name: str, operations: list[Operation]) -> list[Operation]:
    def one_round(operation: Operation) -> warm_up.Round:
        return warm_up.Round(next(iter(operation().values())), load=0)

    for operation in operations if name in KAFKAS else ():
        warm_up.until_steady(partial(one_round, operation), time.monotonic, WARM_UP_LENGTHS * bench.seconds)
    return operations


class _Monitored:
    """A running broker with its topics and groups, and the operations on them."""

    def __init__(self, peer: Peer, connection: Connection) -> None:
        self._peer = peer
        self._connection = connection
        self._first_ms = int(time.time() * 1000)  # the timestamp of offset 0, and each offset adds 1 ms
        self._topics: list[Topic] = []
        self._groups: list[str] = []
        self._compactions = count()

    def grow(self, topics: int) -> None:
        """Add topics until there are this many, each with its records and groups."""
        self._connection.insist(groups.FindCoordinatorRequest(coordinator_keys=["any"]))
        names = [f"orders.events-{number}" for number in range(len(self._topics), topics)]
        created = self._connection.ask(creation(dict.fromkeys(names, PARTITIONS))).topics if names else []
        added = [Topic(each.name, each.topic_id, list(range(PARTITIONS))) for each in created]
        with ThreadPoolExecutor(SETUP_THREADS) as threads:
            self._groups += [group for some in threads.map(self._fill, added) for group in some]
        self._topics += added

    def _fill(self, topic: Topic) -> list[str]:
        """Write a topic's records, and return its new groups. Each group has one member and committed offsets."""
        names = [f"{topic.name}-reader-{number}" for number in range(GROUPS)]
        with contextlib.closing(Connection(self._peer.plain)) as connection:
            connection.insist(
                search(topic, LATEST)
            )  # Kafka responds to CreateTopics before its partitions lead
            for first in range(self._first_ms, self._first_ms + BATCHES * RECORDS, RECORDS):
                records = [record(bytes(100), key=bytes(16), timestamp=first + n) for n in range(RECORDS)]
                connection.ask(production(topic, build_batch(records)))
            for name in names:
                joining = join(name, [topic.name])
                joining.session_timeout_ms = group_frames.SESSION_MS
                joined = connection.insist(joining, version=WITHOUT_MEMBER_ID)
                connection.ask(sync(name, joined, topic.name, topic.partitions))
                committing = commit(name, topic)
                committing.member_id = joined.member_id
                committing.generation_id_or_member_epoch = joined.generation_id
                connection.ask(committing)
        return names

    def operations(self, seconds: float) -> list[Operation]:
        """Check the response to each kind of request, and return the operations. A single request repeats for `seconds`."""
        partitions = len(self._topics) * PARTITIONS
        fetching, describing = (
            self._offset_fetch(self._groups[0]),
            (metadata.MetadataRequest(topics=None), 12),
        )
        searching = search(self._topics[0], self._first_ms + SOUGHT_OFFSET)
        searching.topics = [search(each, self._first_ms + SOUGHT_OFFSET).topics[0] for each in self._topics]
        committed = sorted(each.committed_offset for each in self._partitions(fetching))
        check("the group's offsets", [-1] * (partitions - PARTITIONS) + [1] * PARTITIONS, committed)
        check("Metadata lists all partitions", True, len(self._partitions(describing)) >= partitions)
        found = [each.offset for each in self._partitions((searching, 7))]
        check("the offsets by timestamp", [SOUGHT_OFFSET] * partitions, found)
        return [
            partial(self._repeat, "offset_fetch", _encoded(fetching), seconds),
            partial(self._repeat, "metadata", _encoded(describing), seconds),
            partial(self._repeat, "search", _encoded((searching, 7)), seconds),
            partial(self._scrape, self._scrape_frames()),
            partial(self._compact, max(partitions // PARTITIONS_PER_COMPACTED_LOG, 1)),
        ]

    def _partitions(self, request: Request) -> list:
        response = self._connection.ask(request[0], version=request[1])
        return [each for topic in response.topics for each in topic.partitions]

    def _offset_fetch(self, group: str) -> Request:
        """Ask for a group's offsets in all partitions. The exporter takes their order from a Go map, so it is random."""
        shuffled = partial(random.Random(1).sample, k=PARTITIONS)
        asked = [
            offsets.OffsetFetchRequestTopic(name=each.name, partition_indexes=shuffled(each.partitions))
            for each in self._topics
        ]
        return offsets.OffsetFetchRequest(group_id=group, topics=asked), 4

    def _scrape_frames(self) -> list[bytes]:
        requests: list[Request] = [(metadata.MetadataRequest(topics=None), 5)]
        for topic, index, end in product(self._topics, range(PARTITIONS), (LATEST, EARLIEST)):
            requests.append((search(topic._replace(partitions=[index]), end), 3))
        requests += [(groups.ListGroupsRequest(), 0), (groups.DescribeGroupsRequest(groups=self._groups), 0)]
        responses = [self._connection.ask(request, version=version) for request, version in requests]
        states = [each.group_state for each in responses[-1].groups]
        check("the groups' states", ["Stable"] * len(self._groups), states)
        return [*map(_encoded, requests), *(_encoded(self._offset_fetch(each)) for each in self._groups)]

    def _send(self, requests: Sequence[bytes]) -> None:
        sock = self._connection.socket
        for frame in requests:
            sock.sendall(frame)
            client.read_response(sock)

    def _repeat(self, figure: str, frame: bytes, seconds: float) -> dict[str, float]:
        cpu_s, end, times = machine.work_meter(self._peer.pid), time.monotonic() + seconds, 0
        while not times or time.monotonic() < end:
            self._send([frame])
            times += 1
        return {figure: 1000 * cpu_s() / times}

    def _scrape(self, requests: list[bytes]) -> dict[str, float]:
        over = threading.Event()
        with ThreadPoolExecutor(1) as thread:
            longest = thread.submit(_longest_delay_s, self._peer.plain, over)
            cpu_s = machine.work_meter(self._peer.pid)
            try:
                self._send(requests)
            finally:
                over.set()
            return {"scrape": 1000 * cpu_s(), "scrape_delay": 1000 * longest.result()}

    def _compact(self, logs: int) -> dict[str, float]:
        """Fill logs that may not be compacted yet, with one closed segment each, and then allow their compaction."""
        address, name = self._peer.plain, f"compacted-{next(self._compactions)}"
        configs = {"cleanup.policy": "compact", "segment.bytes": str(SEGMENT_BYTES)}
        client.create_topic(address, name, logs, configs | {"min.cleanable.dirty.ratio": "1.0"})
        (described,) = self._connection.ask(description(name)).topics
        for batch in compaction.keyed(SEGMENT_BYTES + 1, COMPACTED_KEYS, 100):
            self._connection.ask(production(Topic(name, described.topic_id, list(range(logs))), batch))
        cpu_s = machine.work_meter(self._peer.pid)
        client.alter(address, TOPIC, name, {"min.cleanable.dirty.ratio": "0.01"})
        until("compaction", lambda: sum(map(bool, compaction.cleaned_offsets(self._peer.data, name))) == logs)
        milliseconds = 1000 * cpu_s()
        client.delete_topics(address, [name])
        time.sleep(1.5)  # the deletion of the files must not count towards the next operation
        return {"compaction": milliseconds}


def _encoded(request: Request) -> bytes:
    return b"".join(encode_request(*request, 0, "bench"))


def _longest_delay_s(address: client.Address, over: threading.Event) -> float:
    """Return the longest round trip of an ApiVersions request until `over` is set."""
    longest, frame = 0.0, frames.api_versions()
    with address.connect() as sock:
        while True:
            began = time.perf_counter()
            sock.sendall(frame)
            client.read_response(sock)
            longest = max(longest, time.perf_counter() - began)
            if over.wait(PROBE_PAUSE_S):
                return longest
