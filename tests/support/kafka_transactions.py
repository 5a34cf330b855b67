"""A log directory in which an Apache Kafka kept transactions of real producers, and what its readers were answered.

python -m tests.support.kafka_transactions [PORT]   makes tests/storage/data/kafka-4.3-transactions.tar.gz anew
"""

from __future__ import annotations

import json
import shutil
import struct
import sys
import tarfile
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Any

from kbroker.protocol.messages.fetch import FetchPartition, FetchRequest, FetchTopic
from kbroker.protocol.messages.list_offsets import (
    ListOffsetsPartition,
    ListOffsetsRequest,
    ListOffsetsTopic,
)
from kbroker.protocol.records import split_batches
from tests.support.raw_client import RawClient, address_of
from tests.support.transactions import committed
from tools.kafka import Kafka

ARCHIVE = Path(__file__).parents[1] / "storage" / "data" / "kafka-4.3-transactions.tar.gz"

MIXED, TABLE, HELD = "mixed", "table", "held"
PARTITIONS = {MIXED: 2, TABLE: 1, HELD: 1}
SEGMENT_BYTES = 1 << 20  # the smallest that Kafka takes
BIG = b"x" * 160_000
SETTINGS = {
    "log.cleaner.backoff.ms": "100",
    "log.cleaner.delete.retention.ms": "100",  # markers go soon
    "log.index.size.max.bytes": "4096",  # a killed Kafka leaves its indexes as large as they may become
}

Observations = dict[str, Any]


def fill(bootstrap: str, cleaned: Callable[[], bool]) -> None:
    """Transactions beside each other that were committed, aborted and left open, in several segments.

    `cleaned` waits until Kafka has compacted `TABLE`. In `HELD` a committed transaction lacks its marker: the topic takes
    none, as it would be too large, so that the coordinator goes on with it for ever.
    """
    from confluent_kafka import Producer, TopicPartition  # type: ignore[import-not-found,unused-ignore]

    _create(bootstrap)
    producers = [_transactional(bootstrap, number) for number in range(4)]
    plain = Producer({"bootstrap.servers": bootstrap, "linger.ms": 0})

    def send(producer: Any, topic: str, value: bytes, partition: int = 0, key: bytes | None = None) -> None:
        producer.produce(topic, value=value, key=key, partition=partition)
        assert producer.flush(30) == 0

    for turn in range(12):
        for number, producer in enumerate(producers[:3]):
            producer.begin_transaction()
            send(producer, MIXED, b"%d in turn %d " % (number, turn) + BIG[: turn % 3 * 80_000], turn % 2)
            send(producer, TABLE, b"%d " % turn + BIG[:40_000], key=b"k%d" % number)
        send(plain, MIXED, b"plain %d" % turn)
        send(plain, TABLE, b"plain %d" % turn, key=b"plain")
        for number, producer in enumerate(producers[:3]):
            if (turn + number) % 3:
                producer.commit_transaction(30)
            else:
                producer.abort_transaction(30)
    assert cleaned()
    for number, producer in enumerate(producers[:2]):
        producer.begin_transaction()
        send(producer, MIXED, b"%d left open" % number)
        send(producer, TABLE, b"%d left open" % number, key=b"k%d" % number)
    member = _member(bootstrap)
    producers[0].send_offsets_to_transaction([TopicPartition(MIXED, 0, 1)], member("left open"), 30)
    producers[2].begin_transaction()
    producers[2].send_offsets_to_transaction([TopicPartition(MIXED, 0, 2)], member("committed"), 30)
    producers[2].commit_transaction(30)
    producers[3].begin_transaction()
    send(producers[3], HELD, b"committed without a marker")
    producers[3].send_offsets_to_transaction([TopicPartition(MIXED, 0, 3)], member("held"), 30)
    for topic in (HELD, "__consumer_offsets"):
        _refuse_markers(bootstrap, topic)
    producers[3].commit_transaction(30)


def _create(bootstrap: str) -> None:
    with RawClient(address_of(bootstrap)) as raw:
        raw.create(MIXED, PARTITIONS[MIXED], segment_bytes=SEGMENT_BYTES)
        raw.create(
            TABLE,
            cleanup_policy="compact",
            segment_bytes=SEGMENT_BYTES,
            min_cleanable_dirty_ratio=0.01,
        )
        raw.create(HELD)


def _transactional(bootstrap: str, number: int) -> Any:
    from confluent_kafka import Producer

    producer = Producer(
        {
            "bootstrap.servers": bootstrap,
            "transactional.id": f"producer-{number}",
            "transaction.timeout.ms": 900_000,
            "linger.ms": 0,
            "log_level": 0,
        }
    )
    producer.init_transactions(60)
    return producer


def _member(bootstrap: str) -> Callable[[str], Any]:
    """Who commits offsets for a group: nobody that the group would know."""
    from confluent_kafka import Consumer

    consumers = []  # their metadata is good while they live

    def of(group: str) -> Any:
        consumers.append(Consumer({"bootstrap.servers": bootstrap, "group.id": group}))
        return consumers[-1].consumer_group_metadata()

    return of


def _refuse_markers(bootstrap: str, topic: str) -> None:
    from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource

    smallest = ConfigEntry("max.message.bytes", "1", incremental_operation=AlterConfigOpType.SET)
    resource = ConfigResource(ConfigResource.Type.TOPIC, topic, incremental_configs=[smallest])
    admin = AdminClient({"bootstrap.servers": bootstrap})
    for future in admin.incremental_alter_configs([resource]).values():
        future.result(30)


def look(bootstrap: str) -> Observations:
    """What readers of committed records are answered, from each offset on and with little and much room."""
    observations: Observations = {}
    with RawClient(address_of(bootstrap)) as raw:
        for topic, count in PARTITIONS.items():
            for partition in range(count):
                latest = [_latest(raw, topic, partition, isolation) for isolation in (0, 1)]
                observations[f"{topic}-{partition}"] = {
                    "latest": latest,
                    "seen": {
                        str(size): [_seen(raw, topic, partition, at, size) for at in range(latest[0])]
                        for size in (1, 1 << 20)
                    },
                }
    return observations


def _latest(raw: RawClient, topic: str, partition: int, isolation: int) -> int:
    asked = ListOffsetsPartition(partition_index=partition, timestamp=-1)
    request = ListOffsetsRequest(
        replica_id=-1, isolation_level=isolation, topics=[ListOffsetsTopic(name=topic, partitions=[asked])]
    )
    return int(raw.ask(request, 7).topics[0].partitions[0].offset)


def _seen(raw: RawClient, topic: str, partition: int, offset: int, size: int) -> Any:
    """Both ends, and the first records that a client would show of the answer to one Fetch."""
    asked = FetchPartition(partition=partition, fetch_offset=offset, partition_max_bytes=size)
    request = FetchRequest(
        max_wait_ms=0,
        min_bytes=0,
        max_bytes=1 << 24,
        isolation_level=1,
        topics=[FetchTopic(topic=topic, partitions=[asked])],
    )
    [data] = raw.ask(request, 11).responses[0].partitions
    batches = split_batches(memoryview(bytes(data.records or b"")), cut_tail=True)
    aborted = [(each.producer_id, each.first_offset) for each in data.aborted_transactions]
    shown = [each for each in committed(batches, aborted) if each >= offset]
    return [data.error_code, data.high_watermark, data.last_stable_offset, shown]


def has_cleaned(directory: Path) -> bool:
    """Whether Kafka has compacted `TABLE` up to its newest segment."""
    checkpoint = directory / "cleaner-offset-checkpoint"
    lines = checkpoint.read_text().splitlines() if checkpoint.exists() else []
    newest = max(int(path.stem) for path in (directory / f"{TABLE}-0").glob("*.log"))
    return f"{TABLE} 0 {newest}" in lines


def aborted_entries(directory: Path) -> dict[str, list[tuple[int, ...]]]:
    """What the `.txnindex` files of a log directory say, by folder."""
    found: dict[str, list[tuple[int, ...]]] = {}
    for path in sorted(directory.glob("*/*.txnindex")):
        found.setdefault(path.parent.name, []).extend(struct.iter_unpack(">hqqqq", path.read_bytes()))
    return found


def _make_archive(port: int) -> None:
    from tests.support.waiting import eventually

    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        broker = Kafka(port=port, folder=folder / "kafka", config=SETTINGS)
        broker.controller_port = port + 1 if port else broker.controller_port
        broker.start()
        try:
            fill(
                broker.bootstrap_servers,
                lambda: eventually(lambda: has_cleaned(broker.data_dir), equals=True) or True,
            )
            observations = look(broker.bootstrap_servers)
            broker.kill()
            shutil.copytree(broker.data_dir, folder / "killed")
            broker.start()
            broker.stop()
            shutil.copytree(broker.data_dir, folder / "stopped")
        finally:
            broker.close()
        (folder / "answers.json").write_text(json.dumps(observations))
        with tarfile.open(ARCHIVE, "w:gz") as archive:
            for each in ("killed", "stopped", "answers.json"):
                archive.add(folder / each, each, filter=_without_metadata)


def _without_metadata(entry: tarfile.TarInfo) -> tarfile.TarInfo | None:
    """Kafka's own Raft log is large and of no use here; zeros behind its indexes' entries cost nothing."""
    return None if "__cluster_metadata" in entry.name else entry


if __name__ == "__main__":
    _make_archive(int(sys.argv[1]) if len(sys.argv) > 1 else 0)
