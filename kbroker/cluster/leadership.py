"""Leaders and in-sync sets: what a command does to one partition. Pure, and called by `ClusterState.apply` alone.

Each function says whether it changed the partition. The numbers are those of the rules of replication.
"""

from __future__ import annotations

from collections.abc import Container

from kbroker.cluster.entities import PartitionState
from kbroker.model import NO_BROKER, BrokerId, LeaderEpoch


def keep_led(partition: PartitionState, unfenced: Container[int]) -> bool:
    """Elect a leader unless the present one can go on. Only a member of the in-sync set is elected (rule 8)."""
    if partition.leader in unfenced and partition.leader in partition.isr:
        return False
    able = (replica for replica in partition.replicas if replica in unfenced and replica in partition.isr)
    leader = next(able, NO_BROKER)
    if leader == partition.leader:
        return False
    begin_epoch(partition, leader)
    return True


def begin_epoch(partition: PartitionState, leader: int) -> None:
    """Give the partition a leader, or NO_BROKER, in a new leader epoch."""
    partition.leader = BrokerId(leader)
    partition.leader_epoch = LeaderEpoch(partition.leader_epoch + 1)
