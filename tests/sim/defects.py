"""Defects that tests plant in the broker, to show that the simulation finds them. The broker has no switch for them.

A defect has a name, or the number of the rule that it breaks. It wraps functions and copies none, so
their bodies may change. Where a second guard would hide the harm, the defect takes that out too.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Any
from unittest.mock import Mock, patch

from msgspec.structs import replace

from kbroker.bucket import participant, pieces, planner, prefix, prefix_copier
from kbroker.bucket.archive import inventory
from kbroker.bucket.archive.sealer import Sealer
from kbroker.bucket.archive.store import ArchiveStore
from kbroker.bucket.methods import Released
from kbroker.bucket.participant import BackupParticipant
from kbroker.bucket.pins import PinnedLogs
from kbroker.bucket.restore import recovered
from kbroker.cluster import condition, replaced
from kbroker.cluster.backup import BackupProgress
from kbroker.cluster.commands import RegisterBroker
from kbroker.cluster.leadership import Leadership
from kbroker.cluster.lineage import History
from kbroker.cluster.parts.archives import Archives
from kbroker.cluster.raft import messages
from kbroker.cluster.raft.outbox import Outbox
from kbroker.cluster.state import ClusterState
from kbroker.errors import ErrorCode, KafkaError
from kbroker.groups.classic.group import ClassicGroup
from kbroker.groups.classic.withholding import ClassicWithholding
from kbroker.groups.consumer.withholding import ConsumerWithholding
from kbroker.groups.group_shard import GroupShard
from kbroker.groups.members import MemberState
from kbroker.groups.running_reset.reset import RunningReset
from kbroker.groups.running_reset.revocation import Revocation
from kbroker.groups.share.listing import Listing
from kbroker.node import inspection, last_point, startup
from kbroker.node.node import Node
from kbroker.node.restore.restorer import Restorer
from kbroker.replication.append_waiters import AppendWaiters
from kbroker.replication.follower.fetcher import Fetcher
from kbroker.replication.follower.role import Following
from kbroker.replication.leader import session
from kbroker.replication.leader.in_sync import InSyncSet
from kbroker.replication.leader.reviews import Reviews
from kbroker.replication.leader.role import Leading
from kbroker.replication.partition import Partition
from kbroker.replication.replicas import Replicas
from kbroker.replication.transaction_rules import EndMarker
from kbroker.server.fetch_sessions import SessionPartition
from kbroker.share.partition import SharePartition
from kbroker.share.stored import ACKNOWLEDGED, NO_START
from kbroker.share.window import Window
from kbroker.storage.checks import spot_checks
from kbroker.storage.compaction import cleaner
from kbroker.storage.derived import state as derived_state
from kbroker.storage.expiry_delay import ExpiryDelay
from kbroker.storage.flushing.unsynced import Unsynced
from kbroker.storage.journal.files import JournalFiles
from kbroker.storage.journal.segment_syncs import SegmentSyncs
from kbroker.storage.log import PartitionLog
from kbroker.storage.recovery import last_run
from kbroker.storage.segments.region import Region
from kbroker.storage.segments.segment_file import SegmentFile
from kbroker.tiering import log_restart
from kbroker.tiering.evidence import Evidence
from kbroker.transactions.hosted import HostedId
from kbroker.transactions.machine import Status
from kbroker.transactions.marker_sender import Delivery

Wrapper = Callable[..., Any]  # takes the original function, then its arguments

DEFECTS: dict[str, list[tuple[object, str, Wrapper]]] = defaultdict(list)


@contextmanager
def planted(defect: str) -> Iterator[None]:
    assert defect in DEFECTS, f"no defect is named {defect}"
    with ExitStack() as patches:
        for owner, name, wrapper in DEFECTS[defect]:
            patches.enter_context(patch.object(owner, name, _wrapped(getattr(owner, name), wrapper)))
        yield


def _wrapped(original: Any, wrapper: Wrapper) -> Any:
    if isinstance(original, property):
        return property(_wrapped(original.fget, wrapper))
    return lambda *arguments, **named: wrapper(original, *arguments, **named)


def _wraps(defect: str, owner: object, name: str) -> Callable[[Wrapper], Wrapper]:
    def register(wrapper: Wrapper) -> Wrapper:
        DEFECTS[defect].append((owner, name, wrapper))
        return wrapper

    return register


def _returns(defect: str, owner: object, name: str, value: object) -> None:
    """Have a function do nothing, and return `value`."""
    DEFECTS[defect].append((owner, name, lambda *arguments, **named: value))


_returns("clock-jump-counts-at-once", ExpiryDelay, "lag_ms", 0)


@_wraps("answer-before-the-kernels-write", JournalFiles, "begin_write")
def _report_an_asynchronous_write_at_once(begin_write, files, group, done, *, is_probe):
    if is_probe:
        return begin_write(files, group, done, is_probe=True)
    is_free = files._async._done is None  # else the thread writes
    if has_begun := is_free and begin_write(files, group, lambda error: None, is_probe=False):
        asyncio.get_running_loop().call_soon(done, None)
    return has_begun


@_wraps("marker-before-decision", HostedId, "_write")
def _send_markers_at_once(write, hosted, state, *arguments):
    write(hosted, state, *arguments)
    if state is not None and state.status is Status.PREPARE_COMMIT:
        marker = EndMarker(
            state.producer_id, state.epoch, True, hosted._host.coordinator_epoch, state.raises_epoch
        )
        hosted._host.markers.start(Delivery(marker, state.partitions, lambda: None))


@_wraps("acceptance-not-stored", SharePartition, "write_out")
def _store_only_the_first_start_offset(write_out, share):
    window = share._window
    if window is None:
        return write_out(share)
    window.take_changes()
    with patch.object(window, "start", vars(share).setdefault("first_start", window.start)):
        return write_out(share)


@_wraps("reopening-counts-as-the-write", SharePartition, "_reopened")
def _respond_instead_of_repeating_the_fenced_write(reopened, share, epoch, response):
    former_epoch, writing = share._leader_epoch, share._writing
    with patch.object(share, "_request_write"):
        reopened(share, epoch, response)
    if share._leader_epoch != former_epoch:
        share._writing, share._waiting = writing, share._waiting[len(writing or []) :]
        share._written(response)


@_wraps("released-records-dropped", Window, "_release")
def _take_released_records_for_accepted(_, window, run, backoff):
    window._change(run, ACKNOWLEDGED)


@_wraps("added-partitions-begin-at-the-end", Listing, "first_start")
def _let_the_reset_decide_in_added_partitions(first_start, listing, topic_id, partition):
    start = first_start(listing, topic_id, partition)
    return NO_START if start == 0 and partition else start


@_wraps("added-partitions-get-no-offsets", GroupShard, "partitions_added")
def _commit_nothing_in_added_partitions(partitions_added, shard, additions):
    pass


@_wraps("paused-records-dropped", Window, "_end_pause")
def _archive_records_after_their_pause(end_pause, window, run):
    end_pause(window, run)
    window._available -= run.last - run.first + 1
    window._change(run, ACKNOWLEDGED)


@_wraps("open-transactions-shared", SharePartition, "_read")
def _read_beyond_the_last_stable_offset(read, share, *arguments):
    with patch.object(SharePartition, "_reads_committed", False):
        return read(share, *arguments)


@_wraps("session-stays-at-a-former-leader", SessionPartition, "is_caught_up")
def _overlook_the_role(is_caught_up, entry):
    if entry.partition is None:
        return is_caught_up(entry)
    with patch.object(entry.partition, "is_leader", True):
        return is_caught_up(entry)


@_wraps("deletion-waits-for-one-follower", Leading, "_end_deletions")
def _ask_only_the_follower_with_the_highest_start(end_deletions, leading, now):
    in_sync = leading.in_sync
    with patch.object(in_sync, "counted", sorted(in_sync.counted, key=lambda each: each.start)[-1:]):
        end_deletions(leading, now)


@_wraps("shortened-follower-stays-admitted", session, "admit")
def _overlook_that_the_log_went_back(admit, state, leading, position, fetch):
    with patch.object(position, "flushed", 0):
        return admit(state, leading, position, fetch)


@_wraps("unknown-producers-refused", Partition, "_append_checked")
def _refuse_an_unknown_producer_once_after_a_leader_change(append, partition, batch, *arguments, **named):
    """Stand in for the rule of kbroker 0.23, at its mildest: the first retry is accepted."""
    is_unknown = batch.producer_id >= 0 and batch.producer_id not in partition.log.producers.producers
    if is_unknown and batch.base_sequence and partition.leader_epoch:
        refused = vars(partition.clock).setdefault("refused", set())  # a broker's process has one clock
        if (key := (partition.tp, partition.leader_epoch, batch.producer_id)) not in refused:
            refused.add(key)
            raise KafkaError(ErrorCode.NOT_ENOUGH_REPLICAS)
    return append(partition, batch, *arguments, **named)


@_wraps("vote-before-fsync", Outbox, "send")
def _send_votes_at_once(send, outbox, to, message):
    (Outbox.transmit if isinstance(message, messages.Vote) else send)(outbox, to, message)


@_wraps("answer-before-fsync", Unsynced, "begin")
def _count_a_flush_when_it_begins(begin, unsynced):
    steps, log = begin(unsynced), unsynced.log
    log.flushed = log.readable
    log.observer.log_moved()
    return steps


@_wraps("retirement-ends-with-its-pace", SegmentSyncs, "sync_all")
def _forget_the_segments_behind_the_last_step(sync_all, syncs, segments, has_time, arising):
    return syncs.sync_paced(list(segments.items()), has_time, arising)


_returns("tail-never-written", SegmentFile, "write_out_buffer", None)


@_wraps("election-outside-the-set", Leadership, "unfenced")
def _elect_a_preferred_replica_when_it_returns(unfenced, leadership, broker):
    unfenced(leadership, broker)
    for topic, index, partition in leadership._state.partitions():
        if partition.replicas[0] == broker and broker not in partition.isr:
            partition.isr = (broker, *partition.isr)
            leadership.elect_preferred((topic.id, index))


@_wraps("8", Leadership, "_ensure_leader")
def _elect_any_living_replica(keep_led, leadership, partition):
    alive = leadership._state.unfenced
    if partition.leader not in alive:
        outside = [each for each in partition.replicas if each in alive and each not in partition.isr]
        partition.isr = (*outside[:1], *partition.isr)
    return keep_led(leadership, partition)


@_wraps("1a", Following, "settle")
@_wraps("1a", Following, "progress")
@_wraps("1b", Leading, "settle")
def _take_written_for_flushed(original, role):
    log = role.partition.log
    with patch.object(log, "flushed", log.readable):
        return original(role)


@_wraps("2", InSyncSet, "committed")
def _wait_only_for_the_fastest_follower(committed, in_sync, *arguments):
    with patch.object(in_sync, "counted", sorted(in_sync.counted, key=lambda each: each.flushed)[-1:]):
        return committed(in_sync, *arguments)


@_wraps("3", InSyncSet, "_count")
def _ignore_the_proposal(count, in_sync):
    with patch.object(in_sync, "proposal", None):
        count(in_sync)


@_wraps("4b", InSyncSet, "committed")
def _commit_with_any_set(committed, in_sync, *arguments):
    with patch.object(in_sync, "is_short", False):
        return committed(in_sync, *arguments)


@_wraps("5a", InSyncSet, "_offset_to_join")
def _join_at_the_start_of_the_epoch(_, in_sync, watermark):
    return in_sync.epoch_start


@_wraps("5b", InSyncSet, "_offset_to_join")
def _join_at_the_watermark(_, in_sync, watermark):
    return watermark


@_wraps("6", Leadership, "alter_in_sync")
def _apply_to_any_version(alter_in_sync, leadership, leader, wanted):
    _, partition = leadership._find(wanted.topic_id, wanted.partition)
    alter_in_sync(leadership, leader, replace(wanted, version=partition.version))


@_wraps("7a", Leadership, "registered")
def _ignore_the_directory(registered, leadership, command, *, new_directory):
    registered(leadership, command, new_directory=False)


@_wraps("9", ClusterState, "apply")
def _register_unfenced(apply, state, command):
    return apply(state, replace(command, fenced=False) if isinstance(command, RegisterBroker) else command)


@_wraps("10", Node, "_prepare")
async def _serve_by_the_state_on_disk(prepare, node, parts):
    await startup.open_partitions(parts.services, parts.storage.opened.partitions)
    node._listeners.open_to_clients()
    node._listeners.serve(node.connections, parts.dispatcher)
    await prepare(node, parts)


@_wraps("11", session.FollowerSession, "_leading_of")
def _accept_older_epochs(leading_of, follower, fetch):
    view = follower._context.replicas.view_of(fetch.topic_id, fetch.partition)
    return leading_of(follower, fetch._replace(leader_epoch=max(view.leader_epoch, fetch.leader_epoch)))


@_wraps("13", Partition, "follow")
def _truncate_to_the_watermark(follow, partition, *arguments):
    partition.log.truncate_to(partition.high_watermark)
    follow(partition, *arguments)


@_wraps("14", Fetcher, "forget")
def _apply_late_responses(forget, fetcher, following):
    number, successor = following.number, following.partition.following
    forget(fetcher, following)
    if successor not in (None, following):
        fetcher._fetching[number] = successor


@_wraps("15b", PartitionLog, "truncate_to")
def _keep_the_end_of_the_running_flush(truncate_to, log, *arguments, **named):
    with patch.object(log.unsynced, "_end", log.unsynced._end):
        return truncate_to(log, *arguments, **named)


@_wraps("16", derived_state, "recover_epochs")
def _trust_the_file_of_epochs(recover_epochs, disk, folder, segments, below, checked):
    return recover_epochs(disk, folder, segments, below, [])


@_wraps("19a", PartitionLog, "truncate_to")
def _keep_the_producers(truncate_to, log, *arguments, **named):
    with patch.object(log.derived, "_producers", log.producers):
        return truncate_to(log, *arguments, **named)


@_wraps("19b", Partition, "when_stored_by")
def _respond_to_duplicates_at_once(when, partition, appended, durability, deadline, waiter):
    if appended.end <= partition.log.flushed:
        return waiter(ErrorCode.NONE)
    return when(partition, appended, durability, deadline, waiter)


@_wraps("22", Following, "on_records")
def _take_batches_of_the_next_epoch(take, following, records, epoch, *arguments):
    with patch.object(following.partition, "leader_epoch", following.partition.leader_epoch + 1):
        take(following, records, -1, *arguments)


@_wraps("23", Following, "settle")
def _show_unflushed_records(settle, following):
    settle(following)
    return min(following.leader_watermark, following.partition.log.readable)


@_wraps("25b", InSyncSet, "update")
def _commit_beside_unproven_replicas(update, in_sync, view):
    update(in_sync, view)
    in_sync.is_short = len(view.members) < view.needed


@_wraps("25c", condition, "_longest")
def _trust_the_shortest_log(longest, ends):
    return longest({replica: -end for replica, end in ends.items()})


@_wraps("26a", ClusterState, "electable")
def _elect_damaged_members(_, state, partition):
    return state.shown_isr(partition)


# The broker keeps all three rules in one way: compaction leaves the header of the first batch of each epoch.
@_wraps("30a", cleaner, "Job")
@_wraps("30b", cleaner, "Job")
@_wraps("30c", cleaner, "Job")
def _compact_first_batches_away(job, *arguments, **named):
    return job(*arguments, **named | {"keeps_epochs": False})


@_wraps("B2b", BackupParticipant, "_release")
def _claim_that_the_hold_has_lasted(release, participant, request, respond):
    release(participant, request, lambda _: respond(Released("")))


@_wraps("B3", PinnedLogs, "when_free")
def _compact_during_uploads(_, pins, partition, seconds, go_on):
    go_on()


@_wraps("B4", pieces.LogReader, "read")
def _overlook_gaps(read, source, *arguments):
    return (yield from read(source, *arguments))._replace(is_dense=True)


@_wraps("B5", planner, "kept")
def _overlook_other_epochs(kept, entry, offsets, local, **named):
    return kept(entry, offsets, local._replace(last_epoch=entry.last_epoch), **named)


@_wraps("B9", last_point, "await_last_point")
def _serve_clients_during_the_last_backup(await_last_point, reporter, services, connections, **named):
    return await_last_point(reporter, services, Mock(), **named | {"turn_clients_away": Mock()})


@_wraps("L2", History, "replaces")
def _replace_the_source_of_a_restore(replaces, own, other):
    is_source = not other.lineage and any(fork.cluster_id == other.cluster_id for fork in own.lineage)
    return is_source or replaces(own, other)


@_wraps("L3", History, "replaces")
def _let_the_side_with_the_old_voters_win(replaces, own, other):
    return replaces(other, own)


@_wraps("restore-ignores-its-own-bucket", Restorer, "_check_own_bucket")
async def _restore_what_the_flags_name(*_):
    return None


@_wraps("reset-written-before-the-release", Revocation, "advance")
def _take_the_partitions_for_released(advance, revocation):
    advance(revocation)
    return True


@_wraps("no-rejoin-after-a-failover", ClassicGroup, "_record")
def _store_no_placeholder(record, group, assignments):
    with patch.object(group, "_withholding", None):
        return record(group, assignments)


@_wraps("withheld-member-stored-as-stable", ConsumerWithholding, "reconcile")
def _forget_that_a_member_waits(reconcile, withholding, *arguments):
    after = reconcile(withholding, *arguments)
    return after._replace(state=MemberState.STABLE) if after.state is MemberState.UNRELEASED else after


@_wraps("no-zeros-before-a-reset", RunningReset, "_commit_zeros")
def _commit_no_zeros(commit_zeros, reset, tps):
    return commit_zeros(reset, [each for each in tps if each in reset.outcomes.partitions])


_returns("partitions-never-handed-back", Revocation, "end", None)
_returns("owned-partitions-ignored", ClassicWithholding, "is_owned_in", False)


@_wraps("T1", Sealer, "extend")
def _offload_before_the_commit(seal, sealer, due):
    if (archive := (yield from seal(sealer, due))) is not None:
        due.partition.log.delete_before(archive.end, lambda error: None)
    return archive


@_wraps("T3", participant, "seal_limit")
def _seal_open_transactions(seal_limit, partition, archive):
    with patch.object(Partition, "last_stable_offset", partition.high_watermark):
        return seal_limit(partition, archive)


@_wraps("T27", prefix, "await_agreement")
@_wraps("T31", Evidence, "check")
def _take_for_granted(*_, **__):
    yield 1


_returns("T4", Archives, "_is_current", True)
_returns("T5", log_restart, "continues", True)
_returns("T8", inventory, "archives_in", [])
_returns("T32", ArchiveStore, "open_outcomes", ())
_returns("T10", recovered, "_merge", [])
_returns("T11", prefix_copier._Pass, "_lacks", False)
_returns("T11", inventory, "losses_of", [])  # else the audit of `backup now` keeps the former prefix
_returns("L1", History, "replaces", False)
_returns("L4", replaced, "mark", None)
_returns("B2a", Partition, "hold", None)
_returns("B6a", BackupProgress, "is_own", True)
_returns("4a", ClusterState, "in_sync_floor", 1)
_returns("7a", inspection, "reports", [])
_returns("7b", Leadership, "_may_join", True)
_returns("9", Leadership, "registered", None)
_returns("12", session, "find_divergence", None)
_returns("15a", PartitionLog, "flush_truncation", None)
_returns("16", inspection, "reports", [])
_returns("16", spot_checks, "_check_epoch", None)
_returns("17", last_run, "sync_found", ())
_returns("18", AppendWaiters, "fail_all", None)
_returns("20", Partition, "is_watermark_current", True)
_returns("21", Reviews, "_ended", None)
_returns("22", Region, "stale", False)
_returns("24", Replicas, "check_lease", None)
_returns("25a", inspection, "reports", [])
_returns("26b", Leadership, "_forget_positions", None)
