"""`GroupShard`: the groups of one partition of `__consumer_offsets`. Loads, runs, deletes and expires them.

The state machine behind a `StateMachineLog`. A `HostedGroup` is one of its groups: it passes events to the pure group,
writes its records and hands its answers on; its offsets have an owner of their own in `group_offsets`. Knows no other
partition.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from functools import partial
from math import inf
from typing import Any

from kbroker.cooperative import PAUSE, Work, as_long_as, run_now, slices
from kbroker.coordination.failures import client_error_of
from kbroker.coordination.state_machine_log import StateMachineLog
from kbroker.errors import ErrorCode, KafkaError, ProtocolError
from kbroker.groups.answers import REPLY_ITEMS, refusal, reply
from kbroker.groups.committed_offsets import SUBSCRIBING, is_of_other_topic
from kbroker.groups.context import GroupContext
from kbroker.groups.events import (
    Become,
    Commit,
    CommitResult,
    DeleteOffsets,
    DeleteOffsetsResult,
    Effect,
    Join,
    Log,
    Now,
    Reply,
    Request,
    Run,
    Save,
    Tick,
    Write,
    Written,
)
from kbroker.groups.group import Group, Kind, Opened
from kbroker.groups.group_offsets import GroupOffsets
from kbroker.groups.kinds import CLASSIC, KINDS, SHARE, module_of
from kbroker.groups.loaded_groups import LoadedGroup, LoadedGroups
from kbroker.groups.records import KEY_RULES, Entry, Record, read_record
from kbroker.groups.refusals import RAISE_LIMIT
from kbroker.groups.write_behind import Waiter, WriteBehind
from kbroker.observe import logs
from kbroker.replication.partition import Partition
from kbroker.replication.transaction_rules import EndMarker

logger = logs.get_logger("groups")

# Writing tombstones for a group costs as much as for so many offsets more.
GROUP_COST_IN_TOMBSTONES = 6
# The least time between two lines of a shard about groups that are too large: their members try again at once.
WARNING_SECONDS = 10.0


class HostedGroup:
    """One group of a shard: its state machine, its offsets, and the answers and records that it has yet to send."""

    __slots__ = (
        "_behind",
        "_effects",
        "_performing",
        "armed_at",
        "gone",
        "group",
        "in_log",
        "offsets",
        "shard",
    )

    def __init__(self, shard: GroupShard, group: Group, found: LoadedGroup, *, in_log: bool) -> None:
        self.shard = shard
        self.group = group
        self.offsets = GroupOffsets(
            group.group_id,
            found.offsets,
            log=shard.state_log,
            queue=shard.context.queue,
            transactional=found.transactional,
        )
        self.in_log = in_log  # the log may hold records of it
        self.gone = False  # deleted, or another broker's
        self.armed_at = inf  # the alarm's
        # Both only while effects are left: a rebalance answers thousands of members.
        self._effects: deque[Effect] | None = None
        self._performing: Work[None] | None = None  # carries them out in slices
        self._behind: WriteBehind | None = None  # from the group's first `Save` on

    def handle(self, event: Any) -> None:
        """Give the group an event, and carry out its effects: answers to clients and records to write."""
        effects = self._decide(event)
        if len(effects) == 1 and isinstance(effects[0], Reply) and not self.is_behind:  # mostly
            reply(effects[0].to, effects[0].answer)
        elif effects:
            self._carry_out(effects)
        self.set_alarm()

    def begin(self, opened: Opened, request: Request) -> None:
        """Give a new group its first request. Members that wait in the group that it replaces must join again."""
        effects = opened.effects
        if opened.group is not self.group:
            self.perform_all()
            effects += self.group.close(ErrorCode.REBALANCE_IN_PROGRESS, self.shard.now())
            self.group = opened.group
        self._carry_out(effects + self._decide(request))
        self.set_alarm()

    def _decide(self, event: Any) -> list[Effect]:
        group = self.group
        was = group.state
        effects = group.handle(event, self.shard.now())
        if group.state != was:
            from kbroker.groups.classic.state_changes import log_state_change

            log_state_change(group, event)
        return effects

    def _carry_out(self, effects: list[Effect]) -> None:
        for effect in effects:
            if isinstance(effect, Become):
                self.group = effect.group
            elif isinstance(effect, Write | Save):
                self.in_log = True
        if self._effects is None:
            self._effects = deque(effects)
            self._performing = self._perform(self._effects)
            self.shard.context.queue.add(self._performing)
        else:
            self._effects += effects

    def _perform(self, effects: deque[Effect]) -> Work[None]:
        """Carry out effects in order, and in slices: a generation of thousands answers each of its members."""
        while effects:
            effect = effects.popleft()
            if isinstance(effect, Reply):
                self._after_saves(effect)
                yield REPLY_ITEMS
            elif isinstance(effect, Write):
                group = self.group
                record = yield from effect.encode(effect.record)
                self._after_saves(partial(self._write, group, effect.token, record))
            else:
                self._perform_other(effect)
        self._effects = self._performing = None
        if self._behind is not None:
            self._behind.flush(self._when_writable)

    def _perform_other(self, effect: Effect) -> None:
        if isinstance(effect, Save):
            if self._behind is None:
                self._behind = WriteBehind(self.shard.state_log, self.shard.context.queue)
            self._behind.add(effect.records)
        elif isinstance(effect, Run):
            self.shard.context.queue.add(self._run(self.group, effect.work))
        elif isinstance(effect, Log):
            logger.info(effect.event, group=self.group.group_id, **effect.fields)

    def _when_writable(self, done: Callable[[ErrorCode], None]) -> None:
        """Call `done` once the group's feature level is in use. A group from Kafka's log changes without a request."""
        self.shard.context.require_level(KINDS[self.group.kind].level, partial(self._unless_gone, done))

    def _unless_gone(self, done: Callable[[ErrorCode], None], error: KafkaError | None) -> None:
        done(ErrorCode.NOT_COORDINATOR if self.gone else ErrorCode.NONE if error is None else error.code)

    def _run(self, group: Group, work: Work[Any]) -> Work[None]:
        yield PAUSE  # the group may be in the middle of its effects
        result = yield from work
        if group is self.group and not self.gone:
            self.handle(result)

    def perform_all(self) -> None:
        """Carry out all effects that are left, without a pause."""
        if self._performing is not None:
            run_now(self._performing)

    @property
    def is_behind(self) -> bool:
        """Whether the group has changes, or answers before them, that have not reached the log or their clients."""
        return self._effects is not None or (self._behind is not None and self._behind.is_behind)

    def when_saved(self, call: Callable[[ErrorCode], None]) -> None:
        """Call `call` once all of the group's changes so far are committed, or with the error of a write."""
        self.perform_all()
        self._after_saves(call)
        if self._behind is not None:
            self._behind.flush(self._when_writable)

    def _after_saves(self, waiter: Waiter) -> None:
        if self._behind is not None and self._behind.is_behind:
            self._behind.hold(waiter)
        elif isinstance(waiter, Reply):
            reply(waiter.to, waiter.answer)
        else:
            waiter(ErrorCode.NONE)

    def _write(self, group: Group, token: int, record: Record, error: ErrorCode) -> None:
        if error or group is not self.group:  # the record of a replaced group would supersede its successor's
            return self._written(group, token, error)
        self.shard.state_log.append([record], partial(self._written, group, token), _nothing)

    def _written(self, group: Group, token: int, error: ErrorCode) -> None:
        if error is ErrorCode.MESSAGE_TOO_LARGE:
            self.shard.log_too_large(
                group.group_id,
                "the subscriptions and assignments of the group's members are too large to store in one "
                "record batch",
            )
        if group is self.group and not self.gone:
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
        no_consumers = group.deletion_error() and group.protocol_type not in SUBSCRIBING
        return ErrorCode.NON_EMPTY_GROUP if no_consumers else ErrorCode.NONE


class GroupShard:
    """All groups that one partition of `__consumer_offsets` holds."""

    def __init__(self, partition: Partition, context: GroupContext) -> None:
        self.groups: dict[str, HostedGroup] = {}
        self.epoch = partition.leader_epoch
        self.key_rules = KEY_RULES
        self.context = context
        self._clock = context.clock
        self._loaded = LoadedGroups()
        self._awaiting_marker: dict[int, dict[HostedGroup, None]] = {}  # by producer id
        self._superseded: list[bytes] = []  # keys that get a tombstone once the log is loaded
        self._deleted_while_loading: set[str] = set()  # names of topics
        # groups with offsets of deleted topics, with the names of these topics
        self._outdated: list[tuple[HostedGroup, set[str]]] = []
        self._deleting: list[frozenset[str]] = []  # deleted topics whose offsets are being removed
        self._last_removal_failed = False
        self._warned_at = -inf  # of a group that is too large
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
        self.state_log.close()
        self.reset()

    def now(self) -> Now:
        """Return the time of an event."""
        clock = self._clock
        return Now(clock.monotonic(), clock.wall_ms())

    # -- loading: the side of the `StateMachineLog`

    def decode(self, key: bytes, value: bytes | None) -> Entry:
        """Decode a record."""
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

    def finish(self) -> Work[None]:
        """Create the groups from the records of the log; sessions of their members begin again.

        Offsets of deleted topics are removed: no broker may have led at the deletion, or it was interrupted.
        Offsets of unknown topics stay until they expire: in the log of an Apache Kafka cluster they may be of
        topics that other brokers held, or that were empty.
        """
        loaded, self._loaded = self._loaded, LoadedGroups()
        self._superseded = list(loaded.superseded)
        id_of, was_deleted = self.context.id_of, self.context.was_deleted
        while loaded.groups:
            group_id, found = loaded.groups.popitem()
            group = yield from self._restore(group_id, found)
            hosted = HostedGroup(self, group, found, in_log=True)
            self.groups[group_id] = hosted
            hosted.set_alarm()
            for producer_id in found.transactional.producers() if found.transactional else ():
                self.await_marker(producer_id, hosted)
            outdated = {
                name
                for name, topic_id in found.offsets.topics()
                if is_of_other_topic(topic_id, id_of(name)) or was_deleted(topic_id)
            }
            if outdated:
                self._outdated.append((hosted, outdated))
            yield 1

    def loaded(self) -> None:
        """Remove the offsets of topics that were deleted while the log was read: records can be written now."""
        if self._superseded:
            tombstones: list[Record] = [(key, None) for key in self._superseded]
            self._superseded = []
            self.state_log.append(tombstones, self._removal_ended, _nothing, divisible=True)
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

    def _restore(self, group_id: str, found: LoadedGroup) -> Work[Group]:
        """Create a group from its records. Where that cannot be done, an empty classic group keeps its offsets."""
        env = self.context.env
        if found.kind == CLASSIC or KINDS[found.kind].level <= self.context.feature_level():
            kind: Kind = module_of(found.kind if found.records else CLASSIC)
            try:
                return (yield from kind.restore_group(group_id, found.records, env, self.now()))
            except ProtocolError as error:
                logger.warning("group left out, its offsets stay", group=group_id, why=str(error))
                self._superseded += found.records
        return self._new_classic_group(group_id)

    def _new_classic_group(self, group_id: str) -> Group:
        from kbroker.groups.classic.kind import new_group

        return new_group(group_id, self.context.env, self.now())

    # -- requests

    def handle(self, group_id: str, request: Request, kind: str) -> None:
        """Hand a request of a kind's protocol to its group. The kind creates a group that is missing."""
        hosted = self.groups.get(group_id)
        if type(request) is Join and (why := self._why_too_large(request, hosted)):
            self.log_too_large(group_id, why)
            return reply(request.to, refusal(request, ErrorCode.MESSAGE_TOO_LARGE))
        if hosted is not None and hosted.group.serves(kind, request):
            hosted.handle(request)
        else:
            module: Kind = module_of(kind)
            found = None if hosted is None else hosted.group
            opened = module.open_group(group_id, found, request, self.context.env, self.now())
            if not isinstance(opened, Opened):
                return reply(request.to, opened)
            hosted = hosted or self._host(opened.group)
            hosted.begin(opened, request)
        self._drop_if_unused(hosted)

    def commit(self, group_id: str, commit: Commit) -> None:
        """Commit offsets. Creates the group for a consumer that assigns its partitions itself."""
        hosted = self.groups.get(group_id)
        if hosted is None:
            if commit.generation >= 0:
                return reply(commit.to, CommitResult(ErrorCode.GROUP_ID_NOT_FOUND))
            hosted = self._host(self._new_classic_group(group_id))
        hosted.commit(commit)
        self._drop_if_unused(hosted)

    def delete_offsets(self, group_id: str, request: DeleteOffsets) -> None:
        """Delete offsets of partitions that no member reads."""
        hosted = self.groups.get(group_id)
        if hosted is None or hosted.group.state == "Dead" or hosted.group.kind == SHARE:
            return reply(request.to, DeleteOffsetsResult(ErrorCode.GROUP_ID_NOT_FOUND))
        hosted.delete_offsets(request)

    def _why_too_large(self, join: Join, hosted: HostedGroup | None) -> str:
        from kbroker.groups.classic.kind import why_too_large

        group = None if hosted is None else hosted.group
        return why_too_large(join, group, self.state_log.partition.config.max_message_bytes)

    def log_too_large(self, group_id: str, why: str) -> None:
        """Log why members of the classic protocol are refused: its responses have no message."""
        now = self._clock.monotonic()
        if now >= self._warned_at + WARNING_SECONDS:
            self._warned_at = now
            cure = f"use fewer members or topics in the group, or {RAISE_LIMIT}"
            logger.warning("group too large", group=group_id, why=why, cure=cure)

    def tick(self, hosted: HostedGroup) -> None:
        """Give a group the `Tick` that it asked for."""
        if not hosted.gone:
            hosted.handle(Tick())
            self._drop_if_unused(hosted)

    def _host(self, group: Group) -> HostedGroup:
        hosted = self.groups[group.group_id] = HostedGroup(self, group, LoadedGroup(), in_log=False)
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
        if self.state_log.is_loading:
            self._deleted_while_loading |= names
        if self.state_log.is_serving:
            deleting = self._deleting  # a reload replaces it, and begins again
            deleting.append(names)
            removal = as_long_as(lambda: deleting is self._deleting, self._remove_offsets_of(names))
            self.context.queue.add_last(removal)

    def _remove_offsets_of(self, names: frozenset[str]) -> Work[None]:
        """Remove the offsets of topics from all groups, in slices: a hundred thousand groups may have read them.

        A topic may be created again meanwhile; offsets that are committed to the new one stay.
        """
        id_of = self.context.id_of
        for hosted in list(self.groups.values()):
            offsets = hosted.offsets
            partitions = offsets.partitions(names.__contains__) if offsets.may_include(names) else []
            for some in slices(partitions):
                if hosted.gone:
                    break
                recreated = {name: there for name in names if (there := id_of(name)) is not None}
                if to_remove := offsets.of_deleted_topics(some, recreated):
                    offsets.remove(to_remove, self._removal_ended)
                yield GROUP_COST_IN_TOMBSTONES + len(some)
            yield 1
        self._deleting.remove(names)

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
        error = hosted.group.deletion_error()
        if error:
            return done(error)
        if hosted.is_behind:
            return hosted.when_saved(partial(self._delete_once_saved, group_id, done))
        self._remove(hosted, done)

    def _delete_once_saved(self, group_id: str, done: Callable[[ErrorCode], None], error: ErrorCode) -> None:
        if error:
            return done(client_error_of(error))
        self.delete(group_id, done)

    def _remove(self, hosted: HostedGroup, done: Callable[[ErrorCode], None]) -> None:
        """Remove a group at once, so that the next member finds a new one, and write its end to the log.

        If that fails the group is put back. If there is a new group by then, the log is read again: it tells which
        records of both count, since commits of the old group may be under way.
        """
        hosted.perform_all()  # its own records stand in the log before its end
        group_id, offsets = hosted.group.group_id, hosted.offsets
        records = offsets.tombstones(offsets.partitions(lambda _: True))
        records += hosted.group.tombstones()
        hosted.retire()
        del self.groups[group_id]

        def removed(error: ErrorCode) -> None:
            if error and error != ErrorCode.REQUEST_TIMED_OUT and self.state_log.is_serving:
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
        if hosted.gone or not self.state_log.is_serving or offsets.has_pending_commits:
            return
        if hosted.is_behind:
            return hosted.when_saved(self._removal_ended)  # repeats a failed write; the next round goes on
        old = offsets.expired(hosted.group, self._clock.wall_ms(), retention_ms)
        is_unused = hosted.group.is_empty and hosted.group.expires
        if len(old) == len(offsets.committed) and is_unused and not offsets.awaits_markers:
            return self._remove(hosted, self._removal_ended)
        if old:
            offsets.remove(old, self._removal_ended)


def _nothing() -> None:
    """Do nothing once records are committed: memory has changed already."""
