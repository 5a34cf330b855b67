"""`RestoredReplicaCheck`: the checks of the replicas, for runs that restore topics and use their names again."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from unittest.mock import ANY
from uuid import UUID

from kbroker.config.topic_state import RESTORE_SOURCE
from kbroker.protocol.records import Record
from kbroker.replication.partition import Partition
from tests.sim.broker import SimBroker
from tests.sim.checks.cluster_log import StateCheck
from tests.sim.checks.history import History
from tests.sim.checks.replicas import ReplicaCheck
from tests.sim.cluster import SimCluster


class RestoredHistory(History):
    """The history of a restore's target, which may skip offsets. Whoever has restored it checks which."""

    is_restored = True

    def commit(self, records: Sequence[Record], written_in: int, epoch: int, *, transactional: bool) -> None:
        self._skip_to(records[0].offset)
        super().commit(records, written_in, epoch, transactional=transactional)

    def check_read(self, reader: object, records: Sequence[Record], start: int, end: int) -> None:
        self._skip_to(end)
        super().check_read(reader, records, start, end)

    def may_be_gone(self, record: Record) -> bool:
        return record.timestamp is None or record.offset < self.deleted_before

    def _skip_to(self, end: int) -> None:
        for offset in range(self.end, end):
            self.records.append(Record(offset, None, None, None, ()))
            self.epochs.append(ANY)


class RestoredReplicaCheck(ReplicaCheck):
    """Keeps a history for each topic id. `histories` has those of the existing topics."""

    def __init__(self, sim: SimCluster, states: StateCheck) -> None:
        super().__init__(sim)
        self.by_id: dict[tuple[UUID, int], History] = {}
        self.highest_starts: Counter[tuple[UUID, int]] = (
            Counter()
        )  # of the logs whose keys a caller has added
        self._states = states
        self._index = 0

    def _history_of(self, partition: Partition) -> History:
        key = partition.topic_id, partition.tp.partition
        if key not in self.by_id:
            # A broker that lags may open the replica of a deleted topic for the first time.
            state = self._states.state
            is_original = key[0] in state.topics_by_id and RESTORE_SOURCE not in state.topic_config(
                partition.tp.topic
            )
            kind = History if is_original else RestoredHistory
            self.by_id[key] = kind(str(partition.tp), compacted=partition.config.compacted)
            self._index = 0
        history = self.by_id[key]
        if history.is_restored:  # a restore copies a whole batch, and then moves the log start offset into it
            history.deleted_before = max(history.deleted_before, partition.log.start)
        return history

    def _observe(self, broker: SimBroker) -> None:
        super()._observe(broker)
        for key, start in self.highest_starts.items() if broker.opened else ():
            if partition := broker.node.partitions._by_id.get((key[0].bytes, key[1])):
                self.highest_starts[key] = max(start, partition.log.start)
        if self._index != self._states.index:
            self._index, topics = self._states.index, self._states.state.topics_by_id
            self.histories.clear()
            for (topic_id, index), history in self.by_id.items():
                if topic_id in topics:
                    self.histories[topics[topic_id].name, index] = history
