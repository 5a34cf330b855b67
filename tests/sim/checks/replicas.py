"""Checks of the replicas' logs, made after every event of every broker. They read the disks, not the brokers' caches."""

from __future__ import annotations

from collections.abc import Iterator
from functools import lru_cache
from struct import Struct

from kbroker.protocol.records import Record
from kbroker.replication.partition import Partition
from tests.sim.broker import DATA_DIR, SimBroker
from tests.sim.checks.history import History
from tests.sim.client import records_in
from tests.sim.cluster import SimCluster

# Base offset, length of the rest, and last offset delta of a record batch.
BATCH_HEAD = Struct(">qi11xi")
LENGTH_END = 12


class ReplicaCheck:
    """Records below a watermark are on a majority of disks and equal on all replicas. A new leader has all of them.

    Topics are known by name, so a test that uses this check gives no name to two topics.
    """

    def __init__(self, sim: SimCluster) -> None:
        self.histories: dict[tuple[str, int], History] = {}
        self._sim = sim
        self._seen: dict[Partition, tuple[int, int]] = {}  # watermark and leader epoch
        for broker in sim.brokers:
            broker.observers.append(self._observe)

    def check_whole_logs(self) -> None:
        """Check all that the replicas hold again: compaction or a truncation may have harmed what was checked."""
        for broker in self._sim.brokers:
            for partition in broker.node.partitions if broker.serving else ():
                self._check_readable(broker, partition, 0)

    def _history_of(self, partition: Partition) -> History:
        key = (partition.tp.topic, partition.tp.partition)
        if key not in self.histories:
            self.histories[key] = History(str(partition.tp), compacted=partition.config.compacted)
        return self.histories[key]

    def _observe(self, broker: SimBroker) -> None:
        if not broker.opened:
            return
        for partition in broker.node.partitions:
            watermark, epoch = self._seen.get(partition, (0, -1))
            if partition.high_watermark == watermark and partition.leader_epoch == epoch:
                continue
            self._seen[partition] = (partition.high_watermark, partition.leader_epoch)
            if partition.is_leader and partition.leader_epoch != epoch:
                self._check_new_leader(broker, partition)
            if partition.high_watermark > watermark:
                self._check_readable(broker, partition, watermark)

    def _check_new_leader(self, broker: SimBroker, partition: Partition) -> None:
        history = self._history_of(partition)
        committed, end = history.end_before(partition.leader_epoch), partition.log.end
        history.require(
            end >= committed, "record lost", f"{broker} leads with the end {end}, below {committed}"
        )

    def _check_readable(self, broker: SimBroker, partition: Partition, start: int) -> None:
        history, end = self._history_of(partition), partition.high_watermark
        flushed = partition.log.flushed
        history.require(
            end <= flushed, "readable before its fsync", f"{broker} has flushed {flushed} of {end}"
        )
        records: list[Record] = []
        for batch in _batches(broker, partition, start, end):
            found = [each for each in _decoded(batch) if max(start, partition.log.start) <= each.offset < end]
            if found and found[-1].offset >= history.end:
                self._check_durable(broker, partition, batch)
                history.commit(found, partition.leader_epoch)
            records += found
        history.check_read(broker, records, start, end)

    def _check_durable(self, broker: SimBroker, partition: Partition, batch: bytes) -> None:
        """Check a batch that becomes readable. A copy on a disk that was lost since it was made counts."""
        topic = broker.state.topics_by_id.get(partition.topic_id)
        if topic is None or any(each.opened and topic.id in each.state.deleted for each in self._sim.brokers):
            return
        view = topic.partitions[partition.tp.partition]
        replicas = len(view.replicas)
        if view.reassignment:
            replicas = min(map(len, view.reassignment))
        folder = f"{DATA_DIR}/{partition.tp}"
        holders = [
            each.id
            for each in self._sim.brokers
            if any(
                batch in data
                for disk in (each.disk, *each.lost_disks)
                for data in disk.synced_files(folder).values()
            )
        ]
        self._history_of(partition).require(
            len(holders) > replicas // 2,
            "not on a majority of disks",
            f"{broker} commits offset {BATCH_HEAD.unpack_from(batch)[0]}, which is synced on {holders}",
        )


def _batches(broker: SimBroker, partition: Partition, start: int, end: int) -> Iterator[bytes]:
    """Yield the batches in a replica's files that hold offsets from `start` to `end`."""
    segments = partition.log.segments
    first = max((at for at, segment in enumerate(segments) if segment.base <= start), default=0)
    for segment in segments[first:]:
        data, at = broker.disk.read(segment.file.path) if segment.file.size else b"", 0
        while at + BATCH_HEAD.size <= len(data):
            base, length, delta = BATCH_HEAD.unpack_from(data, at)
            if base >= end:
                return
            if base + delta >= start:
                yield data[at : at + LENGTH_END + length]
            at += LENGTH_END + length


_decoded = lru_cache(maxsize=1024)(records_in)
