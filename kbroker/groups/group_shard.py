"""`GroupShard`: the groups of one partition of `__consumer_offsets`. Loads, runs, deletes and expires them.

The state machine behind a `StateMachineLog`. A `HostedGroup` is one of its groups: it passes events to the pure group,
writes its records and hands its answers on; its offsets have an owner of their own in `group_offsets`. Knows no other
partition.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from functools import partial
from math import inf
from typing import NamedTuple

from kbroker.cooperative import RoundRobin
from kbroker.coordination.alarms import Alarms
from kbroker.coordination.failures import client_error_of
from kbroker.coordination.state_machine_log import LogState, StateMachineLog
from kbroker.errors import ErrorCode, KafkaError
from kbroker.groups import group_logging
from kbroker.groups.answers import refusal, reply, unknown_group
from kbroker.groups.classic import ClassicGroup
from kbroker.groups.events import (
    Commit,
    CommitResult,
    DeleteOffsets,
    DeleteOffsetsResult,
    Effect,
    Event,
    GroupRecord,
    Heartbeat,
    Join,
    Leave,
    Now,
    Reply,
    Sync,
    Tick,
    Write,
    Written,
)
from kbroker.groups.group_offsets import TOMBSTONES_PER_SLICE, GroupOffsets
from kbroker.groups.limits import GroupLimits
from kbroker.groups.loaded_groups import LoadedGroup, LoadedGroups
from kbroker.groups.records import (
    Entry,
    group_key,
    group_value,
    read_record,
)
from kbroker.observe import logs
from kbroker.protocol.wire import ZERO_UUID
from kbroker.replication.partition import Partition
from kbroker.replication.transaction_rules import EndMarker
from kbroker.seams import Clock, Threads
from kbroker.turn import Turn

logger = logs.get_logger("groups")

# Answers that a group gives in one slice: some milliseconds, with the cost of sending them.
REPLIES_PER_SLICE = 200
# Writing tombstones for a group costs as much as for so many offsets more.
GROUP_COST_IN_TOMBSTONES = 6
# The metadata of a member, over all protocols it supports, in batches of the groups' topic. It stays in memory until the
# member's session ends, with or without its connection; that for the chosen protocol becomes part of the group's record.
# Clients support one to four protocols. A member with more is refused.
MEMBER_BATCHES_MAX = 4


class GroupContext(NamedTuple):
    """The services and limits that all shards of a broker share."""

    turn: Turn
    threads: Threads
    clock: Clock
    alarms: Alarms
    limits: GroupLimits
    new_member_id: Callable[[str], str]
    commit_timeout_ms: Callable[[], int]
    loaders: RoundRobin  # partitions whose groups are being loaded
    work: RoundRobin  # on groups, in slices
    codec: int
    id_of: Callable[[str], bytes | None]  # of the topic that has this name now
    was_deleted: Callable[[bytes], bool]  # the topic of this id, in this cluster


class HostedGroup:
    """One group of a shard: its state machine, its offsets, and the answers and records that it has yet to send."""

    __slots__ = ("_effects", "_performing", "armed_at", "gone", "group", "in_log", "offsets", "shard")

    def __init__(self, shard: GroupShard, group: ClassicGroup, found: LoadedGroup, *, in_log: bool) -> None:
        self.shard = shard
        self.group = group
        self.offsets = GroupOffsets(
            group.group_id,
            found.offsets,
            log=shard.state_log,
            work=shard.context.work,
            transactional=found.transactional,
        )
        self.in_log = in_log  # the log may hold records of it
        self.gone = False  # deleted, or another broker's
        self.armed_at = inf  # the alarm's
        # Both only while effects are left: a rebalance answers thousands of members.
        self._effects: deque[Effect] | None = None
        self._performing: Iterator[None] | None = None  # carries them out in slices

    def handle(self, event: Event) -> None:
        """Give the group an event, and carry out its effects: answers to clients and records to write."""
        group = self.group
        was = group.state
        effects = group.handle(event, self.shard.now())
        if group.state != was:
            group_logging.log_state_change(group, event)
        if self._effects is None and len(effects) == 1 and isinstance(effects[0], Reply):  # mostly
            reply(effects[0].to, effects[0].answer)
        elif effects:
            self.in_log = self.in_log or any(isinstance(effect, Write) for effect in effects)
            if self._effects is None:
                self._effects = deque(effects)
                self._performing = self._perform(self._effects)
                self.shard.context.work.add(self._performing)
            else:
                self._effects += effects
        self.set_alarm()

    def _perform(self, effects: deque[Effect]) -> Iterator[None]:
        """Carry out effects in order, and in slices: a generation of thousands answers each of its members."""
        replies = 0
        while effects:
            effect = effects.popleft()
            if isinstance(effect, Write):
                value = yield from group_value(effect.record)
                record = (group_key(self.group.group_id), value)
                self.shard.state_log.append([record], partial(self._written, effect.token), _nothing)
                continue
            reply(effect.to, effect.answer)
            replies += 1
            if replies % REPLIES_PER_SLICE == 0:
                yield
        self._effects = self._performing = None

    def perform_all(self) -> None:
        """Carry out all effects that are left, without a pause."""
        if self._performing is not None:
            for _ in self._performing:
                pass

    def _written(self, token: int, error: ErrorCode) -> None:
        if not self.gone:
            self.handle(Written(token, error))

    def set_alarm(self) -> None:
        """Set an alarm for the time at which the group wants a `Tick`."""
        alarm_at = self.group.alarm_at
        if alarm_at < self.armed_at:
            self.shard.context.alarms.set(self, alarm_at)

    def retire(self) -> None:
        """Mark the group as gone: it is deleted, or another broker's."""
        self.gone = True
        self.shard.context.alarms.cancel(self)

    def restore(self) -> None:
        """Take `retire` back: the deletion could not be written."""
        self.gone = False
        self.set_alarm()

    def close(self) -> None:
        """Tell the members that wait to look for the coordinator again."""
        self.perform_all()
        self.retire()
        for effect in self.group.close(ErrorCode.NOT_COORDINATOR, self.shard.now()):
            if isinstance(effect, Reply):
                reply(effect.to, effect.answer)

    # -- offsets

    def commit(self, commit: Commit) -> None:
        """Commit offsets, if the group lets this member."""
        error = self.group.check_commit(commit, self.shard.now())
        if error or not commit.offsets:
            return reply(commit.to, CommitResult(error))
        self.in_log = True
        if commit.permit is not None:
            self.shard.await_marker(commit.permit.producer_id, self)
        self.offsets.commit(commit, self._check_commit)

    def _check_commit(self, commit: Commit) -> ErrorCode:
        return ErrorCode.NOT_COORDINATOR if self.gone else self.group.check_commit(commit, self.shard.now())

    def delete_offsets(self, request: DeleteOffsets) -> None:
        """Delete offsets of partitions that no member reads."""
        if error := self._check_delete():
            return reply(request.to, DeleteOffsetsResult(error))
        self.offsets.delete(request, self.group, self._check_delete)

    def _check_delete(self) -> ErrorCode:
        if self.gone:
            return ErrorCode.NOT_COORDINATOR
        group = self.group
        no_consumers = group.deletable() and group.protocol_type != "consumer"
        return ErrorCode.NON_EMPTY_GROUP if no_consumers else ErrorCode.NONE


class GroupShard:
    """All groups that one partition of `__consumer_offsets` holds."""

    def __init__(self, partition: Partition, context: GroupContext) -> None:
        self.groups: dict[str, HostedGroup] = {}
        self.epoch = partition.leader_epoch
        self.context = context
        self._clock = context.clock
        self._loaded = LoadedGroups()
        self._awaiting_marker: dict[int, dict[HostedGroup, None]] = {}  # by producer id
        self._deleted_while_loading: set[str] = set()  # names of topics
        # groups with offsets of deleted topics, with the names of these topics
        self._outdated: list[tuple[HostedGroup, set[str]]] = []
        self._deleting: list[frozenset[str]] = []  # deleted topics whose offsets are being removed
        self._last_removal_failed = False
        self.state_log = StateMachineLog(
            partition,
            self,
            turn=context.turn,
            threads=context.threads,
            clock=context.clock,
            timeout_ms=context.commit_timeout_ms,
            loaders=context.loaders,
            codec=context.codec,
        )

    def end(self) -> None:
        """Stop serving, and tell members that wait to look for the coordinator again."""
        self.state_log.end()
        self.reset()

    def now(self) -> Now:
        """Return the time of an event."""
        clock = self._clock
        return Now(clock.monotonic(), clock.wall_ms())

    # -- loading: the side of the `StateMachineLog`

    def decode(self, key: bytes | None, value: bytes | None) -> Entry:
        """Decode a record. Never raises."""
        return read_record(key, value)

    def reset(self) -> None:
        """Remove all groups from memory; their members must look for the coordinator again."""
        groups, self.groups = self.groups, {}
        self._loaded = LoadedGroups()
        self._awaiting_marker = {}
        self._outdated = []
        self._deleted_while_loading.update(*self._deleting)  # if the log is read again: begin again
        self._deleting = []
        for hosted in groups.values():
            hosted.close()

    def apply(self, entry: Entry, producer_id: int) -> None:
        """Add the next record of the log to the groups that are being loaded."""
        self._loaded.apply(entry, producer_id)

    def end_transaction(self, producer_id: int, commit: bool) -> None:
        """Apply the next marker of the log to the groups that are being loaded."""
        self._loaded.end_transaction(producer_id, commit)

    def finish(self) -> Iterator[None]:
        """Create the groups from the records of the log; sessions of their members begin again.

        Offsets of deleted topics are removed: no broker may have led at the deletion, or it was interrupted.
        Offsets of unknown topics stay until they expire: in the log of an Apache Kafka cluster they may be of
        topics that other brokers held, or that were empty.
        """
        loaded, self._loaded = self._loaded, LoadedGroups()
        for why, count in loaded.unreadable.items():
            logger.warning("records left out", partition=str(self.state_log.tp), why=why, count=count)
        id_of, was_deleted = self.context.id_of, self.context.was_deleted
        while loaded.groups:
            group_id, found = loaded.groups.popitem()
            hosted = HostedGroup(self, self._new_group(group_id, found.record), found, in_log=True)
            self.groups[group_id] = hosted
            hosted.set_alarm()
            for producer_id in found.transactional.producers() if found.transactional else ():
                self.await_marker(producer_id, hosted)
            outdated = {
                name
                for name, topic_id in found.offsets.topics()
                if is_other(topic_id, id_of(name)) or was_deleted(topic_id)
            }
            if outdated:
                self._outdated.append((hosted, outdated))
            yield

    def loaded(self) -> None:
        """Remove the offsets of topics that were deleted while the log was read: records can be written now."""
        deleted, self._deleted_while_loading = frozenset(self._deleted_while_loading), set()
        if deleted:
            self.topics_deleted(deleted)
        outdated, self._outdated = self._outdated, []
        for hosted, names in outdated:
            if not hosted.gone:
                offsets = hosted.offsets
                offsets.remove(offsets.partitions(names.__contains__), self._removal_ended)

    def failed(self, error: KafkaError) -> None:
        """Drop what was read. The `StateMachineLog` has logged the error."""
        self.reset()

    def _new_group(self, group_id: str, record: GroupRecord | None) -> ClassicGroup:
        context = self.context
        if record is None:
            return ClassicGroup(
                group_id, limits=context.limits, new_member_id=context.new_member_id, now=self.now()
            )
        return ClassicGroup.restore(
            group_id, record, limits=context.limits, new_member_id=context.new_member_id, now=self.now()
        )

    # -- requests

    def handle(self, group_id: str, event: Join | Sync | Heartbeat | Leave) -> None:
        """Hand a member's request to its group. The first JoinGroup creates the group."""
        if type(event) is Join and self._is_too_large(event):
            return reply(event.to, refusal(event, ErrorCode.MESSAGE_TOO_LARGE))
        hosted = self.groups.get(group_id)
        if hosted is None:
            if type(event) is not Join or event.member_id:
                return reply(event.to, unknown_group(event))
            hosted = self._create(group_id)
        hosted.handle(event)
        self._drop_if_unused(hosted)

    def commit(self, group_id: str, commit: Commit) -> None:
        """Commit offsets. Creates the group for a consumer that assigns its partitions itself."""
        hosted = self.groups.get(group_id)
        if hosted is None:
            if commit.generation >= 0:
                return reply(commit.to, CommitResult(ErrorCode.GROUP_ID_NOT_FOUND))
            hosted = self._create(group_id)
        hosted.commit(commit)
        self._drop_if_unused(hosted)

    def delete_offsets(self, group_id: str, request: DeleteOffsets) -> None:
        """Delete offsets of partitions that no member reads."""
        hosted = self.groups.get(group_id)
        if hosted is None or hosted.group.state == "Dead":
            return reply(request.to, DeleteOffsetsResult(ErrorCode.GROUP_ID_NOT_FOUND))
        hosted.delete_offsets(request)

    def _is_too_large(self, join: Join) -> bool:
        offered = sum([len(protocol.metadata) for protocol in join.protocols])
        return offered > MEMBER_BATCHES_MAX * self.state_log.partition.config.max_message_bytes

    def tick(self, hosted: HostedGroup) -> None:
        """Give a group the `Tick` that it asked for."""
        if not hosted.gone:
            hosted.handle(Tick())
            self._drop_if_unused(hosted)

    def _create(self, group_id: str) -> HostedGroup:
        hosted = HostedGroup(self, self._new_group(group_id, None), LoadedGroup(), in_log=False)
        self.groups[group_id] = hosted
        return hosted

    def _drop_if_unused(self, hosted: HostedGroup) -> None:
        """Remove a group that nobody joined after all, and of which nothing was written."""
        if not hosted.in_log and hosted.group.is_empty:
            hosted.retire()
            del self.groups[hosted.group.group_id]

    # -- transactions

    def await_marker(self, producer_id: int, hosted: HostedGroup) -> None:
        """Pass the producer's next marker on to a group."""
        self._awaiting_marker.setdefault(producer_id, {})[hosted] = None

    def write_marker(self, marker: EndMarker, done: Callable[[ErrorCode], None]) -> None:
        """End a transaction in this partition. Its offsets count, or are dropped, once the marker is committed."""
        self.state_log.append_marker(marker, done, partial(self._marker_committed, marker))

    def _marker_committed(self, marker: EndMarker) -> None:
        for hosted in self._awaiting_marker.pop(marker.producer_id, ()):
            hosted.offsets.end_transaction(marker.producer_id, marker.commit)
            if hosted.offsets.is_writing_for(marker.producer_id):  # its next transaction
                self.await_marker(marker.producer_id, hosted)

    # -- offsets of deleted topics

    def topics_deleted(self, names: frozenset[str]) -> None:
        """Remove the offsets of deleted topics: a new topic of the same name begins at 0."""
        if self.state_log.state is LogState.LOADING:
            self._deleted_while_loading |= names
        if self.state_log.state is LogState.SERVING:
            self._deleting.append(names)
            self.context.work.add_last(self._remove_offsets_of(names, self._deleting))

    def _remove_offsets_of(self, names: frozenset[str], deleting: list[frozenset[str]]) -> Iterator[None]:
        """Remove the offsets of topics from all groups, in slices: a hundred thousand groups may have read them.

        A topic may be created again meanwhile; offsets that are committed to the new one stay.
        """
        if deleting is not self._deleting:  # after a reload this has begun again
            return
        id_of, left = self.context.id_of, TOMBSTONES_PER_SLICE
        for hosted in list(self.groups.values()):
            left -= 1
            offsets = hosted.offsets
            partitions = offsets.partitions(names.__contains__) if offsets.may_include(names) else []
            while partitions or left <= 0:
                if left <= 0:
                    left = TOMBSTONES_PER_SLICE
                    yield
                    if deleting is not self._deleting:  # as above
                        return
                if hosted.gone:
                    break
                recreated = {name: there for name in names if (there := id_of(name)) is not None}
                some, partitions = partitions[:TOMBSTONES_PER_SLICE], partitions[TOMBSTONES_PER_SLICE:]
                if to_remove := offsets.of_deleted_topics(some, recreated):
                    offsets.remove(to_remove, self._removal_ended)
                    left -= GROUP_COST_IN_TOMBSTONES + len(to_remove)
        deleting.remove(names)

    def _removal_ended(self, error: ErrorCode) -> None:
        """Log the first failure of a removal that no client asked for. The next expiry round or start repeats it."""
        if error and not self._last_removal_failed:  # one line, not one for every group of a full disk
            logger.warning("old offsets not forgotten", partition=str(self.state_log.tp), error=error.name)
        self._last_removal_failed = bool(error)

    # -- whole groups

    def delete(self, group_id: str, done: Callable[[ErrorCode], None]) -> None:
        """Delete a group without members."""
        hosted = self.groups.get(group_id)
        if hosted is None or hosted.group.state == "Dead":
            return done(ErrorCode.GROUP_ID_NOT_FOUND)
        error = hosted.group.deletable()
        if error:
            return done(error)
        self._remove(hosted, done)

    def _remove(self, hosted: HostedGroup, done: Callable[[ErrorCode], None]) -> None:
        """Remove a group at once, so that the next member finds a new one, and write its end to the log.

        If that fails the group is put back. If there is a new group by then, the log is read again: it tells which
        records of both count, since commits of the old group may be under way.
        """
        hosted.perform_all()  # its own records stand in the log before its end
        group_id, offsets = hosted.group.group_id, hosted.offsets
        records = offsets.tombstones(offsets.partitions(lambda _: True))
        records.append((group_key(group_id), None))
        hosted.retire()
        del self.groups[group_id]

        def removed(error: ErrorCode) -> None:
            if error and error != ErrorCode.REQUEST_TIMED_OUT and self.state_log.state is LogState.SERVING:
                self._put_back(hosted)
            done(client_error_of(error))

        self.state_log.append(records, removed, _nothing, divisible=True)

    def _put_back(self, hosted: HostedGroup) -> None:
        if hosted.group.group_id in self.groups:
            return self.state_log.read_anew()
        self.groups[hosted.group.group_id] = hosted
        hosted.restore()

    def expire(self, hosted: HostedGroup, retention_ms: int) -> None:
        """Remove expired offsets of a group, and the group once it has neither offsets nor members."""
        offsets = hosted.offsets
        if hosted.gone or self.state_log.state is not LogState.SERVING or offsets.has_pending_commits:
            return
        old = offsets.expired(hosted.group, self._clock.wall_ms(), retention_ms)
        if len(old) == len(offsets.committed) and hosted.group.is_empty and not offsets.awaits_markers:
            return self._remove(hosted, self._removal_ended)
        if old:
            offsets.remove(old, self._removal_ended)


def is_other(topic_id: bytes, current: bytes | None) -> bool:
    """Tell whether an offset was committed to another topic than the one that has its name now."""
    return current is not None and topic_id not in (ZERO_UUID, current)


def _nothing() -> None:
    """Do nothing once records are committed: memory has changed already."""
