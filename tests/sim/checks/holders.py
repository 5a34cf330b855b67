"""The check that no partition is assigned to two members of a consumer group at once."""

from __future__ import annotations

from collections import defaultdict

from kbroker.cluster.names import GROUPS_TOPIC
from kbroker.groups.records import decoded
from kbroker.protocol.codec import decode
from kbroker.protocol.messages import consumer_group_records as m
from kbroker.protocol.records import RecordBatch, decode_records
from kbroker.replication.partition import Partition
from tests.sim.checks.replicas import ReplicaCheck
from tests.sim.world.scheduler import require

Partitions = frozenset[tuple[bytes, int]]  # topic id and partition


def partitions_of(topics: list) -> Partitions:
    return frozenset((bytes(each.topic_id), at) for each in topics for at in each.partitions)


class HolderCheck:
    """After each committed batch a partition has one holder, and a member is told only assignments that are committed."""

    def __init__(self, replicas: ReplicaCheck) -> None:
        self._held: dict[str, dict[str, Partitions]] = defaultdict(
            dict
        )  # by group and member, with revoked ones
        self._assignments: set[tuple[str, str, int, Partitions]] = set()
        replicas.on_commit.append(self._committed)

    def check_told(self, group: str, member: str, epoch: int, assigned: Partitions) -> None:
        require(
            (group, member, epoch, assigned) in self._assignments,
            f"assignment before its commit: {member} of {group} at epoch {epoch}",
        )

    def _committed(self, partition: Partition, batch: RecordBatch) -> None:
        if partition.tp.topic != GROUPS_TOPIC or batch.is_control:
            return
        for record in decode_records(batch):
            if int.from_bytes(record.key[:2], "big") == m.CURRENT:
                self._apply(record.key, record.value)
        for group, members in self._held.items():
            held = [tp for tps in members.values() for tp in tps]
            require(len(held) == len(set(held)), f"two owners: in {group} at {batch.base_offset}: {members}")

    def _apply(self, key: bytes, value: bytes | None) -> None:
        named = decode(m.MemberKey, 0, key, 2)
        if value is None:
            self._held[named.group_id].pop(named.member_id, None)
            return
        _, current = decoded(m.TYPES, key, value)
        assigned = partitions_of(current.assigned_partitions)
        self._held[named.group_id][named.member_id] = assigned | partitions_of(
            current.partitions_pending_revocation
        )
        self._assignments.add((named.group_id, named.member_id, current.member_epoch, assigned))
