"""Turn one broker's Raft journal into the log of a single broker, when a majority of the disks is gone for good.

The directory then starts alone, or as the founder of a new cluster. The caller holds the directory's lock.
"""

from __future__ import annotations

from dataclasses import dataclass

from kbroker.cluster import commands, journal, local
from kbroker.cluster.raft import format
from kbroker.cluster.raft.machine import StateMachine
from kbroker.cluster.raft.store import remove_local_log, write_whole
from kbroker.cluster.state import ClusterState
from kbroker.cluster.unclean import LEADER_EPOCHS_SKIPPED
from kbroker.model import NO_BROKER, TopicPartition
from kbroker.seams import Disk

KEPT_JOURNAL = f"{journal.RAFT_JOURNAL}.before-recovery"
# The lost entries may have given out producer ids, which running clients still hold.
PRODUCER_IDS_SKIPPED = 1_000_000


@dataclass(frozen=True, slots=True)
class Recovery:
    """The state that a directory can be recovered to, and what it lacks."""

    state: ClusterState
    voters: tuple[int, ...]
    index: int  # of the last entry
    term: int
    elsewhere: list[TopicPartition]  # partitions without a replica on this broker
    behind: list[TopicPartition]  # partitions whose replica on this broker was not in sync


def plan(disk: Disk, folder: str, node_id: int) -> Recovery:
    """Read the journal, and change no file. All its entries count: any of them may have been acknowledged."""
    path = f"{folder}/{journal.RAFT_JOURNAL}"
    stored = format.read(disk.read(path), path)
    machine = StateMachine()
    machine.load(stored.snapshot, stored.entries, path)
    state = machine.state
    elsewhere, behind, floors = [], [], []
    for topic, index, partition in state.partitions():
        floors.append(commands.EpochFloor(topic.id, index, partition.leader_epoch + LEADER_EPOCHS_SKIPPED))
        if node_id not in partition.replicas:
            elsewhere.append(TopicPartition(topic.name, index))
            continue
        if node_id not in partition.isr:
            behind.append(TopicPartition(topic.name, index))
        # The other replicas come back as new directories, which cannot be elected. No other broker has this state yet.
        partition.leader, partition.isr, partition.condition = NO_BROKER, (node_id,), None
    for broker in list(state.unfenced.values()):
        if broker.id != node_id:
            state.apply(commands.FenceBroker(broker.id, broker.epoch))
    state.apply(commands.RaiseEpochs(floors))
    state.apply(commands.AllocateProducerIds(node_id, PRODUCER_IDS_SKIPPED))
    return Recovery(state, stored.origin.voters, machine.index, machine.term, elsewhere, behind)


def carry_out(disk: Disk, folder: str, recovery: Recovery) -> None:
    """Write the single broker's log. Until the Raft journal is renamed, a crash leaves the broker in its cluster."""
    index = recovery.index
    snapshot = journal.snapshot_file(index, local.TERM, recovery.state.snapshot())
    remove_local_log(disk, folder)
    write_whole(disk, f"{folder}/{journal.snapshot_name(index)}", snapshot)
    write_whole(disk, f"{folder}/{journal.journal_name(index + 1)}", journal.JOURNAL_HEADER)
    disk.sync_dir(folder)
    disk.rename(f"{folder}/{journal.RAFT_JOURNAL}", f"{folder}/{KEPT_JOURNAL}")
    disk.sync_dir(folder)
