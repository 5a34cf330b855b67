"""Checks of the replicas' logs, made after every event of every broker. They read the disks, not the brokers' caches."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from functools import lru_cache

from kbroker.cluster.names import SHARE_STATE_TOPIC
from kbroker.errors import ProtocolError
from kbroker.protocol.records import Record, RecordBatch, split_batches
from kbroker.replication.partition import Partition
from tests.sim.broker import SimBroker, joined
from tests.sim.checks.files import (
    BATCH_HEAD,
    batches_in,
    has_damaged_segment,
    is_in_damaged_journal,
    partition_of,
    replayed_segment_files,
    segment_files,
    stored_copies,
)
from tests.sim.checks.history import History
from tests.sim.client import records_in
from tests.sim.cluster import SimCluster


class ReplicaCheck:
    """Records below a watermark are on a majority of disks and equal on all replicas. A new leader has all of them.

    Topics are known by name, so a test that uses this check gives no name to two topics. A replica with a segment in
    `SimBroker.damaged` is judged by what it commits and serves, and by its files only after its repair.
    """

    def __init__(self, sim: SimCluster) -> None:
        self.histories: dict[tuple[str, int], History] = {}
        self.on_commit: list[
            Callable[[Partition, RecordBatch], None]
        ] = []  # called with each batch that becomes readable
        self._sim = sim
        self._seen: dict[Partition, tuple[int, int]] = {}  # watermark, and the epoch that it leads
        for broker in sim.brokers:
            broker.observers.append(self._observe)

    def check_whole_logs(self) -> None:
        """Check all that the replicas hold again: compaction or a truncation may have harmed what was checked."""
        for broker in self._sim.brokers:
            for partition in broker.node.partitions if broker.serving else ():
                self.check_whole_log(broker, partition)

    def check_whole_log(self, broker: SimBroker, partition: Partition) -> None:
        history, records = self._history_of(partition), self._check_readable(broker, partition, 0)
        if history.compacted and partition.high_watermark == history.end:
            history.check_values(broker, records)

    def is_repaired(self, broker: SimBroker) -> bool:
        """Tell whether the files of a broker's damaged replicas hold all committed records again, and no damage."""
        for tp in filter(None, map(partition_of, broker.damaged)):
            if (partition := broker.node.partitions.if_open(*tp)) is None:
                continue
            history, files = self._history_of(partition), segment_files(broker, tp)
            batches = list(batches_in(files, 0, partition.log.end))
            if list(map(len, files)) != [each.file.size for each in partition.log.segments]:
                return False
            if sum(map(len, batches)) != sum(map(len, files)):
                return False
            self._note_pruning(partition)
            try:
                for batch in batches:
                    split_batches(memoryview(batch))  # a client's decoding leaves out a batch that ends early
                records = [each for batch in batches for each in self._records_of(broker, history, batch)]
                history.check_read(broker, records, 0, history.end)
            except (AssertionError, ProtocolError):
                return False
            if partition.log.end < history.end and not history.forfeited:
                return False
        return True

    def _history_of(self, partition: Partition) -> History:
        key = _key(partition)
        if key not in self.histories:
            self.histories[key] = History(str(partition.tp), compacted=partition.config.compacted)
        return self.histories[key]

    def _observe(self, broker: SimBroker) -> None:
        if not broker.opened:
            return
        for partition in broker.node.partitions._by_name.values():  # a copy costs too much for every event
            watermark, epoch = self._seen.get(partition, (0, -1))
            led = partition.leader_epoch if partition.is_leader else -1
            if partition.high_watermark == watermark and led == epoch:
                continue
            if _awaits_repair(partition):
                continue  # `_seen` is not advanced, so these offsets are checked if the replica ever serves them
            self._seen[partition] = (partition.high_watermark, led)
            if partition.is_leader and led != epoch:
                self._check_new_leader(broker, partition)
            if partition.high_watermark > watermark:
                self._check_readable(broker, partition, watermark)

    def _check_new_leader(self, broker: SimBroker, partition: Partition) -> None:
        history = self._history_of(partition)
        committed, end = history.end_before(partition.leader_epoch), partition.log.end
        history.require(
            end >= committed or has_damaged_segment(broker, _key(partition)),
            "record lost",
            f"{broker} leads with the end {end}, below {committed}",
        )

    def _check_readable(self, broker: SimBroker, partition: Partition, start: int) -> list[Record]:
        history, end = self._history_of(partition), partition.high_watermark
        flushed = partition.log.flushed
        history.require(
            end <= flushed, "readable before its fsync", f"{broker} has flushed {flushed} of {end}"
        )
        files: Iterable[bytes] = open_segments(broker, partition, max(start, partition.log.start))
        if has_damaged_segment(broker, _key(partition)):
            topic = broker.state.topics_by_id.get(partition.topic_id)
            if end <= max(history.end, partition.log.start) or topic is None:
                return []
            members = set(topic.partitions[partition.tp.partition].isr) - {broker.id}
            history.require(members, "not on a majority of disks", f"{broker} commits {end} alone")
            start = history.end
            # a member may have learned before its leader that its replica has moved away
            copies = (
                replayed_segment_files(self._sim[each], _key(partition), topic.id.bytes)
                for each in sorted(members)
            )
            files = next(filter(None, copies), [])
        records: list[Record] = []
        first = max(start, partition.log.start)
        self._note_pruning(partition)
        for batch in batches_in(files, start, end):
            found = [each for each in self._records_of(broker, history, batch) if first <= each.offset < end]
            if found and found[-1].offset >= history.end:
                self._check_durable(broker, partition, batch)
                head = RecordBatch(memoryview(batch))
                for check in () if history.is_restored else self.on_commit:
                    check(partition, head)
                history.commit(found, head.epoch, partition.leader_epoch, transactional=head.is_transactional)
            records += found
        history.check_read(broker, records, start, end)
        return records

    def _note_pruning(self, partition: Partition) -> None:
        """A share coordinator deletes records by itself. The members of the share group would notice a loss."""
        if partition.tp.topic == SHARE_STATE_TOPIC:
            history = self._history_of(partition)
            history.deleted_before = max(history.deleted_before, partition.log.start)

    def _records_of(self, broker: SimBroker, history: History, batch: bytes) -> list[Record]:
        """Decode a batch, and check its leader epoch, which no CRC covers."""
        base, _, epoch, _ = BATCH_HEAD.unpack_from(batch)
        if 0 <= base < history.end and epoch != history.epochs[base]:
            if self._is_undetectable(history, base, epoch):
                history.undetectable_epochs.add((base, epoch))
            details = f"{broker} has the leader epoch {epoch} at {base}, not {history.epochs[base]}"
            history.require((base, epoch) in history.undetectable_epochs, "two values at one offset", details)
        return _decoded(batch)

    def _is_undetectable(self, history: History, offset: int, epoch: int) -> bool:
        """Tell whether the leader has recovered this wrong epoch from a damaged segment.

        Beyond the recovery point, a batch's header is the only record of its epoch. If the wrong value is plausible, the
        leader cannot know better than to keep it. The batch's records are still checked.
        """
        return any(
            partition.is_leader
            and self.histories.get(_key(partition)) is history
            and has_damaged_segment(broker, _key(partition))
            and partition.log.epochs.epoch_at(offset) == epoch <= partition.leader_epoch
            for broker in self._sim.brokers
            if broker.opened
            for partition in broker.node.partitions
        )

    def _check_durable(self, broker: SimBroker, partition: Partition, batch: bytes) -> None:
        """Check a batch that becomes readable. A copy on a disk that was lost or damaged since it was made counts."""
        topic = broker.state.topics_by_id.get(partition.topic_id)
        if topic is None or any(each.opened and topic.id in each.state.deleted for each in self._sim.brokers):
            return
        view = topic.partitions[partition.tp.partition]
        replicas = len(view.replicas)
        if view.reassignment:
            replicas = min(map(len, view.reassignment[:2]))
        holders = [
            each.id
            for each in self._sim.brokers
            if has_damaged_segment(each, _key(partition))
            or is_in_damaged_journal(each, _key(partition), batch)
            or any(batch in data for data in stored_copies(each, _key(partition)))
        ]
        self._history_of(partition).require(
            len(holders) > replicas // 2 or self._is_majority_of_newest(partition, holders),
            "not on a majority of disks",
            f"{broker} commits offset {BATCH_HEAD.unpack_from(batch)[0]}, which is synced on {holders}",
        )

    def _is_majority_of_newest(self, partition: Partition, holders: list[int]) -> bool:
        """Judge by the current replicas. A paused leader does not know that a reassignment has removed some copies."""
        newest = self._sim.newest
        topic = newest and newest.state.topics_by_id.get(partition.topic_id)
        replicas = topic.partitions[partition.tp.partition].replicas if topic else ()
        return len(set(holders) & set(replicas)) > len(replicas) // 2


def _awaits_repair(partition: Partition) -> bool:
    """Tell whether a replica has reported damage, and follows outside the ISR, where it serves no consumer."""
    following = partition.following
    return following is not None and not following.in_sync and partition.log.health.is_damaged(partition.tp)


def _key(partition: Partition) -> tuple[str, int]:
    return partition.tp.topic, partition.tp.partition


def open_segments(broker: SimBroker, partition: Partition, start: int) -> Iterator[bytes]:
    """Yield the files of a replica's segments, from the one with the offset `start` on."""
    segments = partition.log.segments
    first = max((at for at, segment in enumerate(segments) if segment.base <= start), default=0)
    return (joined(broker.disk.read(each.file.path), each) for each in segments[first:] if each.file.size)


_decoded = lru_cache(maxsize=1024)(records_in)
