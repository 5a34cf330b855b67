"""`StateShard`: the share partition states that are stored in one partition of `__share_group_state`.

A state changes when its record is committed, and has at most one change in flight. The log is pruned instead of
compacted: once it is long, a snapshot of every state is written and the earlier records are deleted.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from itertools import islice
from typing import NamedTuple

from kbroker.cluster.entities import PartitionState
from kbroker.cluster.state import ClusterState
from kbroker.cooperative import JobSemaphore, Work
from kbroker.coordination.failures import client_error_of
from kbroker.coordination.record_building import Record
from kbroker.coordination.state_machine_log import StateMachineLog
from kbroker.errors import ErrorCode, KafkaError
from kbroker.observe import logs
from kbroker.replication import record_deletion
from kbroker.replication.partition import Partition
from kbroker.seams import Clock, Threads, Timer
from kbroker.share import records
from kbroker.share.methods import Action, StateRequest, StateResponse
from kbroker.share.stored import ShareKey, StoredState
from kbroker.storage.expiry import Cause
from kbroker.turn import Turn

logger = logs.get_logger("groups")

# A request gets COORDINATOR_NOT_AVAILABLE if its record is not committed within this time.
COMMIT_MS = 5000
# The log is pruned when it has more than this many records, plus two per state. This limits the loading time.
PRUNE_RECORDS = 10_000
# The number of snapshots that one pruning step writes, and the pause between steps.
PRUNE_STATES_PER_STEP = 200
PRUNE_PAUSE_SECONDS = 0.02

Respond = Callable[[StateResponse], None]


class ShardContext(NamedTuple):
    """The services that all shards of a broker share."""

    cluster: ClusterState
    turn: Turn
    threads: Threads
    clock: Clock
    loaders: JobSemaphore
    # Called when a state has a record whose dead letter is not written yet.
    on_archiving: Callable[[], None] = lambda: None


class StateShard:
    """The share partition states of one partition, which a `StateMachineLog` loads and stores."""

    key_rules = records.KEY_RULES

    def __init__(self, partition: Partition, context: ShardContext) -> None:
        self.epoch = partition.leader_epoch
        self.states: dict[ShareKey, StoredState] = {}
        # The keys of the states that have unwritten dead letters.
        self._archiving: dict[ShareKey, None] = {}
        # The leader epoch of each state's last WRITE since the shard was loaded.
        self._written_in: dict[ShareKey, int] = {}
        self.state_log = StateMachineLog(
            partition,
            self,
            turn=context.turn,
            threads=context.threads,
            clock=context.clock,
            timeout_ms=lambda: COMMIT_MS,
            loaders=context.loaders,
        )
        self._cluster = context.cluster
        self._clock = context.clock
        self._on_archiving = context.on_archiving
        self._changing: set[ShareKey] = set()
        # During pruning, the states that still need a new snapshot before the old records can be deleted.
        self._unsaved: dict[ShareKey, None] = {}
        self._prune_timer: Timer | None = None

    def end(self) -> None:
        """Stop serving, and fail waiting requests with NOT_COORDINATOR."""
        self.state_log.close()
        self.reset()

    def archiving(self) -> list[ShareKey]:
        """Return the share partitions whose stored states have unwritten dead letters."""
        return list(self._archiving)

    def _note_archiving(self, key: ShareKey) -> None:
        state = self.states.get(key)
        if state is not None and state.has_archiving:
            self._archiving[key] = None
            self._on_archiving()
        else:
            self._archiving.pop(key, None)

    # -- Handling requests

    def handle(self, request: StateRequest, respond: Respond) -> None:
        """Execute a request about a stored state, and call `respond` with the response.

        Every action except READ succeeds only once its record is committed, so a replaced coordinator cannot report
        success.
        """
        key, action = request.key, request.action
        stored = self.states.get(key)
        if action is Action.READ:
            return respond(StateResponse(ErrorCode.NONE, stored))
        if error := self._refusal(request, stored):
            return respond(StateResponse(error))
        if action is Action.OPEN and self._written_in.get(key) == request.leader_epoch:
            respond = partial(_reopened, respond)
        if action is Action.DELETE:
            self._written_in.pop(key, None)
            return self._append(key, records.tombstone(key), None, respond)
        if action is Action.RESET:
            return self._save(key, self._new_state(stored, request.start), respond)
        if action is not Action.WRITE:
            state = stored or self._new_state(None, request.start)
            return self._save(key, state._replace(leader_epoch=request.leader_epoch), respond)
        assert stored is not None
        self._written_in[key] = request.leader_epoch
        state = stored.updated(request.start, request.spans)
        if key in self._unsaved:
            return self._save(key, state, respond)
        self._append(key, records.update_record(key, state, request.spans), state, respond, whole=False)

    def _refusal(self, request: StateRequest, stored: StoredState | None) -> ErrorCode:
        action = request.action
        if request.key in self._changing:
            return ErrorCode.COORDINATOR_LOAD_IN_PROGRESS
        if action is Action.DELETE:
            return ErrorCode.NONE
        view = self._view_of(request.key)
        if view is None:
            return ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
        if action is Action.RESET:
            return ErrorCode.NONE
        # Compare with the leader epoch in the cluster metadata, and not with the stored epoch, which may come from a
        # Kafka cluster that wrote this log.
        if request.leader_epoch != view.leader_epoch:
            is_older = request.leader_epoch < view.leader_epoch
            return ErrorCode.FENCED_LEADER_EPOCH if is_older else ErrorCode.UNKNOWN_LEADER_EPOCH
        if action is Action.WRITE and (
            stored is None or stored[:2] != (request.state_epoch, view.leader_epoch)
        ):
            return ErrorCode.FENCED_STATE_EPOCH
        return ErrorCode.GROUP_ID_NOT_FOUND if action is Action.OPEN and stored is None else ErrorCode.NONE

    def _view_of(self, key: ShareKey) -> PartitionState | None:
        topic = self._cluster.topics_by_wire_id.get(key.topic_id)
        if topic is None or not 0 <= key.partition < len(topic.partitions):
            return None
        return topic.partitions[key.partition]

    def _new_state(self, former: StoredState | None, start: int) -> StoredState:
        epoch = 0 if former is None else former.state_epoch + 1
        return StoredState(epoch, -1, start, [], created_ms=self._clock.wall_ms())

    def _save(self, key: ShareKey, state: StoredState, respond: Respond) -> None:
        state = state._replace(snapshot_epoch=(state.snapshot_epoch + 1) & 0x7FFFFFFF)
        self._append(key, records.snapshot_record(key, state, self._clock.wall_ms()), state, respond)

    def _append(
        self,
        key: ShareKey,
        record: Record,
        state: StoredState | None,
        respond: Respond,
        *,
        whole: bool = True,
    ) -> None:
        """Write a share partition's next log record, which results in `state`.

        `whole` is true for a snapshot or tombstone, and false for an update, which depends on the records before it.
        """
        # Keep references to the current `_changing` and `_unsaved`, because a reload or the next pruning may replace them
        # before the callbacks run.
        changing, unsaved = self._changing, self._unsaved
        changing.add(key)

        def committed() -> None:
            changing.discard(key)
            if whole:
                unsaved.pop(key, None)
            if state is None or (key not in self.states and self._view_of(key) is None):
                self.states.pop(key, None)
            else:
                self.states[key] = state
            self._note_archiving(key)
            self._prune_if_long()

        def done(error: ErrorCode) -> None:
            # After a timeout, the key stays in `_changing` and further changes are rejected, because the record may still
            # be committed.
            if error and error is not ErrorCode.REQUEST_TIMED_OUT:
                changing.discard(key)
            respond(StateResponse(client_error_of(error), state if whole and not error else None))

        # Pruning waits until every state has a new snapshot, so those snapshots skip the size limit. Otherwise one
        # oversized state could block pruning.
        self.state_log.append([record], done, committed, admitted=whole and key in unsaved)

    def topics_deleted(self, topic_ids: set[bytes]) -> Work[None]:
        """Drop the states of deleted topics from memory.

        No tombstones are needed, because loading skips such states and pruning removes their records.
        """
        for key in list(self.states):
            if key.topic_id in topic_ids:
                self.states.pop(key, None)
                self._archiving.pop(key, None)
                self._written_in.pop(key, None)
            yield 1

    # -- Pruning the log

    def _prune_if_long(self) -> None:
        partition = self.state_log.partition
        length = partition.high_watermark - partition.log.start
        if self._prune_timer is None and length > PRUNE_RECORDS + 2 * len(self.states):
            self._unsaved = dict.fromkeys([*self.states, *sorted(self._changing)])
            self._prune_later(partition.high_watermark)

    def _prune_later(self, before: int) -> None:
        when = self._clock.monotonic() + PRUNE_PAUSE_SECONDS
        self._prune_timer = self._clock.call_at(when, partial(self._prune, before))

    def _prune(self, before: int) -> None:
        """Write snapshots of some of the states that need one. Once all are written, delete the records below `before`."""
        if not self._unsaved:
            self._prune_timer = None
            try:
                record_deletion.delete_records(self.state_log.partition, before, _ignore, cause=Cause.FINAL)
            # Only log the failure, because the next commit starts pruning again.
            except KafkaError as error:
                logger.debug("share state not pruned", partition=str(self.state_log.tp), error=str(error))
            return
        self._prune_later(before)
        idle = (key for key in self._unsaved if key not in self._changing)
        for key in list(islice(idle, PRUNE_STATES_PER_STEP)):
            if key in self.states:
                self._save(key, self.states[key], _ignore)
            else:
                self._unsaved.pop(key, None)

    # -- Methods that the `StateMachineLog` calls while loading

    def decode(self, key: bytes, value: bytes | None) -> records.Entry:
        """Return a record's key and its snapshot or update, or None as the value for a tombstone."""
        return records.read_record(key, value)

    def reset(self) -> None:
        """Remove all states from memory."""
        if self._prune_timer is not None:
            self._prune_timer.cancel()
        self.states, self._changing, self._unsaved, self._archiving = {}, set(), {}, {}
        self._written_in = {}
        self._prune_timer = None

    def apply(self, entry: records.Entry, producer_id: int) -> None:
        """Apply a loaded snapshot, update or tombstone. An update without a snapshot is ignored."""
        key, value = entry
        if value is None:
            self.states.pop(key, None)
        elif isinstance(value, StoredState):
            self.states[key] = value
        elif key in self.states:
            self.states[key] = self.states[key].updated(value.start, value.spans)

    def finish(self) -> Work[None]:
        """Drop the states of deleted topics, and note which states have unwritten dead letters."""
        for key in list(self.states):
            if self._view_of(key) is None:
                self.states.pop(key, None)
            self._note_archiving(key)
            yield 1

    def loaded(self) -> None:
        """Start pruning if the loaded log is too long."""
        self._prune_if_long()

    def failed(self, error: KafkaError) -> None:
        """Drop the partially loaded state. The `StateMachineLog` has logged the error."""
        self.reset()


def _reopened(respond: Respond, told: StateResponse) -> None:
    respond(StateResponse(told.error, told.state, is_reopened=True))


def _ignore(*_: object) -> None:
    """Ignore the outcome of a pruning step, because pruning retries failed steps."""
