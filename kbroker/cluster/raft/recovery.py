"""Starts a new metadata log from one broker's Raft journal, after a majority of the voters' disks is permanently lost.

That broker is the new log's only voter, and the other brokers join it. The broker can instead start standalone, which
converts the journal into a standalone broker's log. The caller must hold the data directory's lock.

A standalone broker needs a recovery only if it was restored from an old copy of its disk, because its metadata about
tiered records in the bucket is then outdated (rule T10). Such a recovery only writes a new snapshot.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from uuid import UUID

from msgspec.structs import replace

from kbroker.cluster import commands, features, journal, lineage, local, replaced
from kbroker.cluster.condition import SOUND, Condition, Stage
from kbroker.cluster.raft import ended, format
from kbroker.cluster.raft.format import Ballot, Head, Origin, Write
from kbroker.cluster.raft.machine import StateMachine, first_snapshot
from kbroker.cluster.raft.mark import SyncMark
from kbroker.cluster.raft.store import remove_local_log, write_whole
from kbroker.cluster.state import Broker, ClusterState, PartitionState
from kbroker.cluster.voters import VoterSet
from kbroker.config.alter import DELETE, ConfigOp
from kbroker.config.options import ResourceType
from kbroker.errors import StartError
from kbroker.model import NO_BROKER, Endpoint, TopicPartition
from kbroker.seams import Disk, Random

KEPT_JOURNAL = f"{journal.RAFT_JOURNAL}.before-recovery"
# How many producer ids, and how many broker epochs, a recovery skips. The lost log entries may have assigned ids and
# epochs that clients and data directories still use.
PRODUCER_IDS_SKIPPED = 1_000_000
BROKER_EPOCHS_SKIPPED = 1_000
# How many leader epochs a recovery skips. Brokers that return with the old metadata log keep raising their leader
# epochs, by 1,000 in each unclean election. Their records must not share an epoch with records written after the
# recovery, because a follower detects divergence only by the epoch.
LEADER_EPOCHS_SKIPPED = 100_000
# How many Raft terms a recovery skips. For a later recovery, the operator is told to choose the data directory with the
# highest term. The gap keeps a directory that still has the old log from looking like the most recent one.
TERMS_SKIPPED = 1_000
# The placeholder incarnation id that marks a broker as not having started since a recovery.
NO_PROCESS = UUID(int=0)


@dataclass(frozen=True, slots=True)
class Recovery:
    """The result of planning a recovery from one broker's data directory.

    It has the recovered cluster state, and the partitions of which this broker has no in-sync replica.
    """

    node_id: int
    state: ClusterState
    origin: Origin | None  # None for a standalone broker
    voters: tuple[int, ...]
    # The endpoints of all brokers, not only of the voters, because the lost log entries may have made any broker a
    # voter.
    endpoints: dict[int, Sequence[Endpoint]]
    index: int  # the index of the last entry
    term: int
    elsewhere: list[TopicPartition]  # partitions without a replica on this broker
    behind: list[TopicPartition]  # partitions whose replica on this broker was not in sync


def is_awaited(broker: Broker | None) -> bool:
    """Tell whether a broker was registered before a recovery, and has not started since."""
    return broker is not None and broker.incarnation == NO_PROCESS


def plan(
    disk: Disk, folder: str, node_id: int, amend: Callable[[ClusterState], None] = lambda state: None
) -> Recovery:
    """Read the Raft journal and compute the recovered state, without changing any file.

    All entries are applied, even those not known to be committed, because any of them may have been acknowledged.
    `amend` is called with the resulting state, and may add facts that are known about the lost entries.
    """
    replaced.check(disk, folder)
    if not disk.exists(f"{folder}/{journal.RAFT_JOURNAL}"):
        state, last = local.read_state(disk, folder)
        amend(state)
        _skip_ids(state, node_id)
        own = {id: each.endpoints for id, each in state.brokers.items()}
        return Recovery(node_id, state, None, (node_id,), own, last, local.TERM, [], [])
    stored, machine = _load(disk, folder)
    state = machine.state
    if _is_just_recovered(stored, state, node_id):
        raise StartError(f"{folder} has already been recovered. Start this broker")
    amend(state)
    elsewhere, behind = [], []
    for topic, index, partition in state.partitions():
        if node_id not in partition.replicas:
            elsewhere.append(TopicPartition(topic.name, index))
        elif node_id not in partition.isr:
            behind.append(TopicPartition(topic.name, index))
        _await_logs(partition, node_id)
    # Fence the brokers directly, because FenceBroker would remove surviving replicas from their in-sync sets. No command is
    # needed, because no other broker has this state yet.
    state.parts.brokers.fence_all(NO_PROCESS, epochs_skipped=BROKER_EPOCHS_SKIPPED)
    _skip_ids(state, node_id)
    voters = format.voter_set_of(stored)
    endpoints = {**voters.endpoints, **{id: each.endpoints for id, each in state.brokers.items()}}
    return Recovery(
        node_id, state, stored.origin, voters.ids, endpoints, machine.index, machine.term, elsewhere, behind
    )


def _skip_ids(state: ClusterState, node_id: int) -> None:
    floors = [
        commands.EpochFloor(topic.id, index, partition.leader_epoch + LEADER_EPOCHS_SKIPPED)
        for topic, index, partition in state.partitions()
    ]
    state.apply(commands.RaiseEpochs(floors))
    state.apply(commands.AllocateProducerIds(node_id, PRODUCER_IDS_SKIPPED))


def _await_logs(partition: PartitionState, node_id: int) -> None:
    """Make a partition leaderless, so that its next leader is chosen by comparing its in-sync members' logs (rule 25).

    If this broker's replica is the only one outside the in-sync set, it is added to the set. That is safe, because the
    comparison still includes the log of an original member. If the disks of all original members are lost, no
    better copy exists.
    """
    condition = partition.condition or SOUND
    members = {*partition.isr, *condition.unproven}
    if set(partition.replicas) - members == {node_id} and not partition.adding:
        members.add(node_id)
    partition.leader = NO_BROKER
    partition.isr = tuple(each for each in partition.replicas if each in members)
    damaged = [each for each, stage in condition.repairs.items() if stage == Stage.DAMAGED]
    partition.condition = Condition(repairs=dict.fromkeys(damaged, Stage.DAMAGED)) if damaged else None


def carry_out(
    disk: Disk, folder: str, recovery: Recovery, random: Random, *, time_ms: int = -1, is_drill: bool = False
) -> None:
    """Write the recovered state as the start of a new history of the cluster (rules L1 and L2).

    A crash before the final rename leaves the broker in the old history. With `is_drill`, the state is also stripped of
    the original brokers' addresses and configs.
    """
    path, index = f"{folder}/{journal.RAFT_JOURNAL}", recovery.index
    former, kind = recovery.origin, lineage.DRILL if is_drill else lineage.RECOVERY
    ids = (recovery.state.cluster_id, 0) if former is None else (former.cluster_id, former.log_id)
    fork = lineage.Fork(kind, lineage.new_id(random), *ids, time_ms)
    recovery.state.parts.ids.fork(fork)
    recovery.state.apply(commands.UseLevel(features.VOTER_CHANGES))
    if is_drill:
        _detach(recovery.state)
    if former is None:
        return _write_local_log(disk, folder, recovery.state, index + 1)
    origin = replace(former, log_id=fork.id, founder=recovery.node_id)
    term = recovery.term + TERMS_SKIPPED
    snapshot = first_snapshot(recovery.state, index, term, VoterSet((recovery.node_id,)))
    head = Head(origin, snapshot, Write(Ballot(term), index, index + 1, []))
    write_whole(disk, f"{folder}/{KEPT_JOURNAL}", disk.read(path))
    SyncMark(disk, folder).remove()
    disk.sync_dir(folder)
    write_whole(disk, path, format.HEADER + format.frame(head))
    disk.sync_dir(folder)


def _detach(state: ClusterState) -> None:
    """Remove the original brokers' addresses (rule L10) and per-broker configs, which contain paths and addresses."""
    state.parts.brokers.forget_endpoints()
    changes = [
        commands.ConfigChange(kind, broker, [ConfigOp(name, DELETE, None) for name in overrides])
        for (kind, broker), overrides in state.configs.items()
        if kind == ResourceType.BROKER and broker
    ]
    state.apply(commands.AlterConfigs(changes))
    state.apply(commands.UseLevel(features.DRILLS))


def go_on_alone(disk: Disk, folder: str, node_id: int) -> None:
    """Convert the Raft journal into a standalone broker's log, if it was just recovered or has no other broker."""
    stored, machine = _load(disk, folder)
    state, index = machine.state, machine.index
    if format.voter_set_of(stored).ids != (node_id,) or stored.ballot.learning:
        return
    if not (_is_just_recovered(stored, state, node_id) or state.brokers.keys() <= {node_id}):
        return
    for _, _, partition in state.partitions():
        # Shrink the in-sync set to this broker, because the other replicas will miss everything written from now on.
        if node_id in partition.replicas:
            partition.isr, partition.condition = (node_id,), None
    remove_local_log(disk, folder)
    ended.mark(disk, folder, log_id=stored.origin.log_id, last_index=index)
    _write_local_log(disk, folder, state, index)
    disk.remove(f"{folder}/{journal.RAFT_JOURNAL}")
    disk.sync_dir(folder)


def has_other_brokers(disk: Disk, folder: str, node_id: int) -> bool:
    """Return whether the Raft journal in `folder` has another voter or broker than `node_id`. Changes no file."""
    stored, machine = _load(disk, folder)
    return bool({*format.voter_set_of(stored).ids, *machine.state.brokers} - {node_id})


def read_state(disk: Disk, folder: str) -> ClusterState:
    """Return the state after the last entry of the Raft journal in `folder`, committed or not. Changes no file."""
    return _load(disk, folder)[1].state


def _write_local_log(disk: Disk, folder: str, state: ClusterState, index: int) -> None:
    """Write a standalone broker's metadata log: an empty journal, and then a snapshot of `state`.

    This order is crash-safe, because startup removes a journal that has no snapshot.
    """
    write_whole(disk, f"{folder}/{journal.journal_name(index + 1)}", journal.JOURNAL_HEADER)
    disk.sync_dir(folder)
    snapshot = journal.snapshot_file(index, local.TERM, state.snapshot())
    write_whole(disk, f"{folder}/{journal.snapshot_name(index)}", snapshot)
    disk.sync_dir(folder)


def _load(disk: Disk, folder: str) -> tuple[format.Stored, StateMachine]:
    path = f"{folder}/{journal.RAFT_JOURNAL}"
    stored = format.read(disk.read(path), path)
    machine = StateMachine()
    machine.load(stored.snapshot, stored.entries, path)
    return stored, machine


def _is_just_recovered(stored: format.Stored, state: ClusterState, node_id: int) -> bool:
    """Return whether `carry_out` wrote this journal on this broker, and no broker has registered since."""
    awaited = bool(state.brokers) and all(map(is_awaited, state.brokers.values()))
    return awaited and stored.origin.founder == node_id
