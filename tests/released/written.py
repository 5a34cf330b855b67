"""Write all that a broker stores, and keep the data directories for later versions. A release with new formats runs it:

    python -m tests.released.against RELEASE --data tests/released/data/N

What is new in that release is written here too, and read in `contents.py`.
"""

from __future__ import annotations

import signal
import sys
import tempfile
from pathlib import Path
from typing import Any

from tests.released.archives import keep
from tests.released.contents import batches
from tests.released.responses import errors_of
from tests.released.served import Served
from tests.released.wire import Record, Wire, batch_of

PRODUCE, OFFSET_COMMIT, OFFSET_FETCH, FIND_COORDINATOR, JOIN_GROUP, SYNC_GROUP = 0, 8, 9, 10, 11, 14
CREATE_TOPICS, DELETE_TOPICS, DELETE_RECORDS, INIT_PRODUCER_ID = 19, 20, 21, 22
CREATE_PARTITIONS, ALTER_CONFIGS, ALTER_QUOTAS = 37, 44, 49
TOPIC, BROKER, CLIENT_METRICS, GROUP = 2, 4, 16, 32
TIMEOUT_MS = 30_000

IN_2020_MS = 1_577_836_800_000
IN_2100_MS = 4_102_444_800_000  # a producer of this time stays known
STEP_MS = 10_000
RECORDS: list[Record] = [
    (None, b"without a key", []),
    (b"key", b"with a key", []),
    (b"key", None, []),
    (b"", b"", [("empty", b"")]),
    (b"\x00\xff", bytes(range(256)), [("twice", b"1"), ("twice", b"2"), ("\u00fc", b"\xfe"), ("null", None)]),
]

STAYS = {"retention.ms": "-1"}
ROLLS = STAYS | {"segment.ms": "60000"}  # by the times of its records
CLEANED = ROLLS | {"min.cleanable.dirty.ratio": "0.01", "cleanup.policy": "compact"}
TOPICS: dict[str, tuple[int, dict[str, str]]] = {
    "plain": (2, STAYS),
    "empty": (1, STAYS),
    "rolled": (1, ROLLS),
    "cut": (2, ROLLS),
    "grown": (1, STAYS),
    "again": (1, STAYS),
    "deleted": (1, STAYS),
    "arrival": (1, {"message.timestamp.type": "LogAppendTime", "retention.ms": "3153600000000"}),
    "producers": (1, STAYS | {"message.timestamp.after.max.ms": "9223372036854775807"}),
    "compacted": (1, CLEANED),
    **{
        f"stored-{codec}": (1, STAYS | {"compression.type": codec})
        for codec in ("gzip", "snappy", "lz4", "zstd")
    },
}
CONFIGS = [
    (BROKER, "", {"log.cleaner.backoff.ms": "100"}),
    (BROKER, "0", {"max.connections.per.ip": "1000"}),
    (CLIENT_METRICS, "metrics", {"interval.ms": "60000", "match": "client_id=app.*"}),
    (GROUP, "configured", {"consumer.session.timeout.ms": "50000"}),
]
QUOTAS = [
    ("client-id", "app", "producer_byte_rate"),
    ("user", None, "consumer_byte_rate"),
    ("ip", "192.0.2.7", "connection_creation_rate"),
]
# So large, and no larger than a string may be, that some hundred changes bring the cluster's journal to its end.
LARGE = ",".join(f"{index}:0" for index in range(4500))
THROTTLED = ("leader.replication.throttled.replicas", "follower.replication.throttled.replicas")


class Writer:
    """Writes to one broker."""

    def __init__(self, wire: Wire) -> None:
        self._wire = wire

    def _ask(self, key: int, version: int, **fields: Any) -> Any:
        response = self._wire.ask(key, version, timeout=TIMEOUT_MS, **fields)
        assert not any(errors_of(response)), response
        return response

    def settings(self) -> None:
        """Topics, configs and quotas."""
        for name, (partitions, configs) in TOPICS.items():
            self.create(name, partitions, configs)
        for kind, name, configs in CONFIGS:
            self.configure(kind, name, configs)
        for entity, name, quota in QUOTAS:
            of = [{"entity_type": entity, "entity_name": name}]
            self._ask(ALTER_QUOTAS, 1, entries=[{"entity": of, "ops": [{"key": quota, "value": 1e9}]}])

    def create(self, name: str, partitions: int, configs: dict[str, str]) -> None:
        """Create a topic."""
        given = [{"name": config, "value": value} for config, value in configs.items()]
        topic = {"name": name, "num_partitions": partitions, "replication_factor": 1, "configs": given}
        self._ask(CREATE_TOPICS, 5, topics=[topic])

    def configure(self, kind: int, name: str, configs: dict[str, str]) -> None:
        """Set configs of a topic, a broker or another resource."""
        given = [{"name": config, "value": value} for config, value in configs.items()]
        resource = {"resource_type": kind, "resource_name": name, "configs": given}
        self._ask(ALTER_CONFIGS, 1, resources=[resource])

    def records(self) -> None:
        """Write the records to each partition, but where nothing belongs."""
        for name, (partitions, _) in TOPICS.items():
            if name not in ("empty", "producers"):
                for partition in range(partitions):
                    self._produce_apart(name, partition)

    def _produce_apart(self, name: str, partition: int) -> None:
        """A batch for each record, in steps of time that fill some segments where these roll by time."""
        records = RECORDS[1:] if name == "compacted" else RECORDS  # there each has a key
        for index, record in enumerate(records * 4):
            self.produce(name, partition, batch_of(record, timestamp=IN_2020_MS + index * STEP_MS))

    def produce(self, name: str, partition: int, batch: bytes) -> None:
        """Write a batch and wait until it is stored."""
        part = {"index": partition, "records": batch}
        self._ask(PRODUCE, 9, acks=-1, topic_data=[{"name": name, "partition_data": [part]}])

    def producer(self) -> None:
        """Write as an idempotent producer."""
        state = self._ask(INIT_PRODUCER_ID, 4, transactional_id=None)
        for sequence in (0, 3, 6):
            of = (state.producer_id, state.producer_epoch, sequence)
            self.produce("producers", 0, batch_of(*RECORDS[:3], timestamp=IN_2100_MS, producer=of))

    def groups(self) -> None:
        """Offsets of a group without members, and a static member."""
        self._wire.ask(FIND_COORDINATOR, 3, key="committed")
        while self._wire.ask(OFFSET_FETCH, 7, group_id="committed", topics=None).error_code:
            pass  # the first request for a coordinator makes it
        part = {"partition_index": 0, "committed_offset": 3, "committed_metadata": "\u00fc"}
        topics = [{"name": "plain", "partitions": [part]}]
        self._ask(OFFSET_COMMIT, 8, group_id="committed", generation_id_or_member_epoch=-1, topics=topics)

        member = {"group_id": "static", "group_instance_id": "one", "protocol_type": "consumer"}
        times = {"session_timeout": TIMEOUT_MS, "rebalance_timeout": TIMEOUT_MS}
        protocols = [{"name": "range", "metadata": b"its subscription"}]
        joined = self._ask(JOIN_GROUP, 7, **member, **times, protocols=protocols)
        member |= {
            "member_id": joined.member_id,
            "generation_id": joined.generation_id,
            "protocol_name": "range",
        }
        assigned = [{"member_id": joined.member_id, "assignment": b"its partitions"}]
        self._ask(SYNC_GROUP, 5, **member, assignments=assigned)

    def changes(self) -> None:
        """Cut a log, let a topic grow, delete two topics and make one of them again."""
        self._ask(
            DELETE_RECORDS, 2, topics=[{"name": "cut", "partitions": [{"partition_index": 0, "offset": 11}]}]
        )
        self._ask(CREATE_PARTITIONS, 3, topics=[{"name": "grown", "count": 3, "assignments": None}])
        self._ask(DELETE_TOPICS, 5, topic_names=["again", "deleted"])
        self.create("again", 2, STAYS)
        self.produce("again", 1, batch_of(*RECORDS, timestamp=IN_2020_MS))

    def see_compacted(self) -> None:
        """Wait until the closed segments are compacted, so that all who read the data read the same."""
        end = written = 4 * len(RECORDS[1:])
        while written == end:
            written = sum(len(list(batch)) for batch in batches(self._wire, ("compacted", 0), 0, end))


def write(data: Path, *, end: str) -> None:
    """Fill a data directory by brokers one after the other, so that there are several leader epochs."""
    with Served(data) as broker, broker.wire() as wire:
        writer = Writer(wire)
        writer.settings()
        writer.records()
        writer.producer()
    stopped_by = signal.SIGKILL if end == "killed" else signal.SIGTERM
    with Served(data, stopped_by=stopped_by) as broker, broker.wire() as wire:
        writer = Writer(wire)
        writer.changes()
        writer.produce("plain", 0, batch_of(*RECORDS, timestamp=IN_2020_MS))
        writer.groups()
        writer.see_compacted()
        while end == "snapshot" and not list(data.glob("cluster/snapshot.*")):
            writer.configure(TOPIC, "plain", dict.fromkeys(THROTTLED, LARGE))
        writer.configure(TOPIC, "plain", dict.fromkeys(THROTTLED, ""))


def main(to: Path) -> None:
    """Keep one data directory for each way to end."""
    for end in ("clean", "killed", "snapshot"):
        with tempfile.TemporaryDirectory() as folder:
            write(Path(folder, "data"), end=end)
            keep(Path(folder, "data"), to / f"{end}.tar.xz")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
