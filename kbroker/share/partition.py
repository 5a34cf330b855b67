"""`SharePartition`: one share group's view of one partition, for as long as this broker leads without interruption.

Memory is ahead of the stored state: an acknowledgement changes the `Window` immediately, and gets its response after
the next write. At most one write is in flight, and a failed write is retried. Sessions and requests are handled
elsewhere.

The share coordinator accepts writes only in the current leader epoch, and only after the state was opened in that epoch.
If the coordinator fences a request, this broker first catches up with the cluster's metadata. If the broker is no longer
the leader, the share partition closes and all its locks are dropped. If only the epoch was bumped, the broker opens the
state again and keeps its window.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable
from functools import partial
from math import inf
from typing import TYPE_CHECKING, NamedTuple

from kbroker.config.groups import GroupConfig, duration_ms_of
from kbroker.coordination.alarms import Alarms
from kbroker.coordination.catch_up import CatchUp
from kbroker.errors import ErrorCode, KafkaError, OnErrorCode
from kbroker.observe import logs
from kbroker.replication.partition import Partition, Watcher
from kbroker.replication.time_search import TimeSearches
from kbroker.seams import Clock, Random
from kbroker.share import reading
from kbroker.share.backoff import Backoff
from kbroker.share.methods import Action, StateRequest, StateResponse
from kbroker.share.recent_counts import RecentCounts
from kbroker.share.state_client import StateClient
from kbroker.share.stored import NO_START, ShareKey, Span, StoredState, merged
from kbroker.share.window import RENEW, Acknowledgement, Acquired, Discarded, Window
from kbroker.storage.segments.lookup import OffsetAtTime
from kbroker.storage.segments.region import Region
from kbroker.turn import Turn

if TYPE_CHECKING:
    from kbroker.replication.tier import Requester
    from kbroker.share.dead_letters.copier import Copier, Source, Waiting

logger = logs.get_logger("groups")

# The pause before a failed step of opening a share partition is retried.
OPEN_PAUSE_SECONDS = 0.1
# The minimum time between two alarms of a share partition. Each alarm scans all in-flight records, and thousands of
# redelivery pauses may end within a second.
ALARM_GAP_SECONDS = 0.01


class PartitionContext(NamedTuple):
    """The services that all share partitions of a broker use."""

    turn: Turn
    clock: Clock
    random: Random
    alarms: Alarms
    states: StateClient
    catch_up: CatchUp
    searches: TimeSearches
    expired_locks: RecentCounts
    ask_assigned: Callable[[ShareKey, Callable[[StateResponse], None]], None]
    forget: Callable[[ShareKey], None]
    new_copier: Callable[[Source], Copier]


class Delivery(NamedTuple):
    """Acquired records, and the batches that hold them."""

    region: Region
    acquired: list[Acquired]
    is_last_attempt: bool


class Available(NamedTuple):
    """An estimate of the records that a fetch would acquire now."""

    size: int  # bytes
    records: int
    # True if a limit was reached, so that waiting for new records would not enlarge the fetch.
    is_full: bool


class Retries(NamedTuple):
    """A summary of the records of a share partition that wait for redelivery."""

    key: ShareKey
    topic: str
    records: int
    # The time from now until the first record is due.
    next_due_seconds: float
    # True if newer records cannot be delivered because the limit of in-flight records is reached.
    holds_back: bool


class SharePartition:
    """The leader's in-memory state of one partition for one share group.

    It stays open while a session fetches from it, a record is locked, a redelivery or dead letter is pending, or a
    change is not stored yet.
    """

    def __init__(
        self, key: ShareKey, partition: Partition, config: GroupConfig, context: PartitionContext
    ) -> None:
        self.key = key
        self.partition = partition
        self.config = config
        # The error with which the share partition was closed, or NONE while it is open.
        self.ended = ErrorCode.NONE
        # The time of the alarm, which is no later than the first lock expiry or redelivery.
        self.armed_at = inf
        self._context = context
        self._first_epoch = partition.leader_epoch
        self._leader_epoch = partition.leader_epoch  # the epoch in which the stored state was last opened
        self._state_epoch = -1
        self._state_created_ms = 0
        # True if this leader had the share partition open before, and closed it after its redelivery pauses had ended.
        # The pauses are then not restarted.
        self._is_reopened = False
        self._window: Window | None = None  # None until the stored state is read
        self._followers = 0
        self._watchers: dict[Watcher, None] = {}
        # The callbacks that wait for the next write of the state.
        self._waiting: list[OnErrorCode] = []
        # The callbacks that wait for the write in flight, or None if there is no such write.
        self._writing: list[OnErrorCode] | None = None
        # The changes in the write in flight, or in a failed write. They are sent again until a write succeeds.
        self._unstored: list[Span] = []
        self._write_requested = False
        self._copier: Copier | None = None  # writes dead letters, and is created for the first one

    # -- Opening and closing

    def open(self) -> None:
        """Take over the stored state from the previous leader.

        If no session fetches from the share partition, it stays open only to write pending dead letters.
        """
        self.partition.watch(self)
        self._context.states.ask(StateRequest(Action.OPEN, self.key, self._leader_epoch), self._opened)

    def _ask(self, action: Action, start: int = NO_START) -> None:
        self._end_if_unused()
        if not self.ended:
            self._leader_epoch = self.partition.leader_epoch
            request = StateRequest(action, self.key, self._leader_epoch, start=start)
            self._context.states.ask(request, self._opened)

    def _opened(self, response: StateResponse) -> None:
        if response.state is None or not response.state.has_archiving:
            self._end_if_unused()
        if self.ended:
            return
        if response.state is not None:
            self._is_reopened = response.is_reopened
            self._choose_start(response.state)
        elif response.error is ErrorCode.GROUP_ID_NOT_FOUND:
            self._context.ask_assigned(self.key, self._create_if_assigned)
        elif response.error is ErrorCode.FENCED_LEADER_EPOCH:
            self._if_still_leader(self._leader_epoch, lambda: self._ask(Action.OPEN))
        else:
            self._later(lambda: self._ask(Action.OPEN))

    def _if_still_leader(self, fenced_epoch: int, resume: Callable[[], None]) -> None:
        """Call `resume` if this broker has continued to lead after `fenced_epoch`. Otherwise close the share partition."""

        def decide(_: bool = True) -> None:
            if self._still_leads and self.partition.leader_epoch > fenced_epoch and not self.ended:
                resume()
            else:
                self.end(ErrorCode.NOT_LEADER_OR_FOLLOWER)

        if self.partition.leader_epoch > fenced_epoch:
            decide()
        else:
            self._context.catch_up(decide)

    @property
    def _still_leads(self) -> bool:
        return self.partition.has_led_since(self._first_epoch)

    def _create_if_assigned(self, response: StateResponse) -> None:
        """Create the stored state only if the group coordinator's `response` says that the partition was assigned.

        Deleting a group finds only the states of its assigned partitions, so any other state would be left behind.
        """
        if not response.error:
            self._ask(Action.CREATE, NO_START if response.state is None else response.state.start)
        elif response.error is ErrorCode.GROUP_ID_NOT_FOUND:
            self.end(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)
        else:
            self._later(lambda: self._ask(Action.OPEN))

    def _choose_start(self, stored: StoredState) -> None:
        if self.ended:
            return
        reset, partition = self.config.share_auto_offset_reset, self.partition
        if stored.start != NO_START:
            self._begin(stored, stored.start)
        # Wait, because a new leader's high watermark may still be behind (rule 20).
        elif not partition.is_watermark_current:
            self._later(lambda: self._choose_start(stored))
        elif reset in ("earliest", "latest"):
            self._begin(stored, partition.start if reset == "earliest" else partition.high_watermark)
        else:
            since_ms = max(0, self._context.clock.wall_ms() - duration_ms_of(reset))
            end = partition.high_watermark
            self._context.searches.find_in_turn(
                partition, since_ms, end, partial(self._start_found, stored, end)
            )

    def _start_found(
        self, stored: StoredState, end: int, found: OffsetAtTime | None, error: BaseException | None
    ) -> None:
        if error is None:
            self._begin(stored, end if found is None else found[0])
        # The search by timestamp timed out while reading from tiered storage, so retry it.
        elif isinstance(error, KafkaError) and error.code is ErrorCode.REQUEST_TIMED_OUT:
            self._later(lambda: self._choose_start(stored))
        elif not self.ended:
            self.end(error.code if isinstance(error, KafkaError) else ErrorCode.UNKNOWN_SERVER_ERROR)

    def _begin(self, stored: StoredState, start: int) -> None:
        if self.ended:
            return
        config = self.config
        self._state_epoch, self._state_created_ms = stored.state_epoch, stored.created_ms
        self._window = Window(
            start,
            stored.spans,
            delivery_limit=config.share_delivery_count_limit,
            locks_max=config.share_partition_max_record_locks,
        )
        self._set_dead_letters(self._window)
        if not self._is_reopened and (backoff := self._backoff()) is not None:
            # Restart the redelivery pauses, which are not stored. Otherwise every leader change would redeliver the
            # waiting records at once, and use up their delivery attempts early.
            self._window.repeat_pauses(backoff)
            self._arm(self._window.next_due)
        # Store the start offset now, so that the next leader does not choose a higher start offset and skip records.
        self._request_write()
        self._copy_discarded()

    def _later(self, call: Callable[[], None], seconds: float = OPEN_PAUSE_SECONDS) -> None:
        clock = self._context.clock
        clock.call_at(clock.monotonic() + seconds, call)

    def configure(self, config: GroupConfig) -> None:
        """Apply a new group config. Locks keep their deadlines, and redelivery pauses are capped at the new maximum."""
        self.config = config
        if self._window is not None:
            self._window.set_limits(
                delivery_limit=config.share_delivery_count_limit,
                locks_max=config.share_partition_max_record_locks,
            )
            self._set_dead_letters(self._window)
            self._store_changes(self._window)
            if self._window.waiting:
                longest_ms = config.retry_backoff_max_ms if config.retry_backoff_ms else 0
                self._window.end_pauses_by(self._context.clock.monotonic() + longest_ms * 0.001)
                self._arm(self._window.next_due)
        self.retry_letters()
        self._wake()

    def end(self, why: ErrorCode) -> None:
        """Close the share partition and drop all locks. Callers that wait for a write get the error `why`."""
        if self.ended:
            return
        self.ended = why
        self._window = None
        self.partition.unwatch(self)
        self._context.alarms.cancel(self)
        self._context.forget(self.key)
        if self._copier is not None:
            self._copier.end()
            self._copier = None  # break the reference cycle
        if self._writing is not None or self._waiting:
            waiting, self._waiting, self._writing = (self._writing or []) + self._waiting, [], None
            _tell(waiting, why)
        self._wake()

    def _end_if_unused(self) -> None:
        if self._followers or self._write_requested or self._writing is not None or self.archiving:
            return
        if self._window is None or self._window.next_deadline == inf:
            self.end(ErrorCode.NOT_LEADER_OR_FOLLOWER)

    # -- Methods that share sessions call

    def follow(self) -> None:
        """Register a share session, which keeps this share partition open."""
        self._followers += 1

    def unfollow(self, watcher: Watcher) -> None:
        """Unregister a share session and its watcher. Close the share partition if nothing else uses it."""
        self._followers -= 1
        self._watchers.pop(watcher, None)
        self._end_if_unused()

    def watch(self, watcher: Watcher) -> None:
        """Notify `watcher` once, when records may be available or the share partition closes.

        Watchers are notified in the order in which they registered.
        """
        self._watchers[watcher] = None

    def partition_moved(self) -> None:
        """Close the share partition if this broker's leadership was interrupted. Otherwise wake the waiting sessions."""
        partition = self.partition
        if self.ended:
            return
        if not self._still_leads:
            return self.end(partition.gone or ErrorCode.NOT_LEADER_OR_FOLLOWER)
        partition.watch(self)
        self._wake()

    def _wake(self) -> None:
        if self._watchers:
            watchers, self._watchers = self._watchers, {}
            for watcher in watchers:
                watcher.partition_moved()

    # -- Acquiring and acknowledging records

    def available(
        self,
        records_max: int,
        max_bytes: int,
        *,
        wait: bool,
        optional: bool = False,
        requester: Requester | None = None,
    ) -> Available:
        """Estimate the bytes and records that a fetch with these limits would acquire now, without locking them."""
        offer = None if self._window is None else self._window.offer(records_max)
        region = (
            None if offer is None else self._read(offer.first, max_bytes, True, wait, optional, requester)
        )
        if offer is None or region is None:
            return Available(0, 0, is_full=False)
        end = self.partition.last_stable_offset if self._reads_committed else self.partition.high_watermark
        return Available(region.size, end - offer.first, is_full=region.is_full or offer.last < end)

    def acquire(
        self,
        holder: Hashable,
        records_max: int,
        max_bytes: int,
        *,
        at_least_one: bool,
        exact: bool,
        wait: bool,
        optional: bool = False,
        requester: Requester | None = None,
    ) -> Delivery | None:
        """Lock the next records for the member `holder`, or return None if none are available.

        With `exact`, lock at most `records_max` records instead of completing the last batch.

        Raises KafkaError if the log cannot be read. Without `wait`, raises NotCached instead of reading the disk. For
        NotLoaded, `optional` and `requester`, see `Partition.read`.
        """
        window, partition = self._window, self.partition
        # Check directly whether the partition is `gone`, because the `partition_moved` notification can arrive several
        # event loop turns late.
        if window is None or partition.gone is not None:
            return None
        # Archive the records below the partition's start offset, but only on a leader (rule T12). A follower's metadata
        # may not list the newest tiered data yet, so its start offset could be too high.
        if partition.is_leader and window.start < partition.start:
            window.archive(window.start, partition.start - 1)
            self._store_changes(window)
        offer = window.offer(records_max)
        region = (
            None
            if offer is None
            else self._read(offer.first, max_bytes, at_least_one, wait, optional, requester)
        )
        if offer is None or region is None:
            return None
        decided, exact = self._reads_committed, exact or self.config.record_limit_enable
        batches = reading.trim(
            partition, region, offer, new_from=window.end, exact=exact, decided=decided, wait=wait
        )
        for first, last in batches.skipped:
            window.archive(first, last)
        self._store_changes(window)
        acquired = window.acquire(holder, offer.first, batches.last, self._new_deadline())
        if not acquired:
            # Wake the waiting sessions again, because records may follow the offsets that were skipped.
            self._later(self._wake, 0.0)
            return None
        return Delivery(batches.region, acquired, offer.is_last_attempt)

    @property
    def offers_last_attempt(self) -> bool:
        """Whether `acquire` would deliver a record for the last time."""
        return self._window is not None and self._window.offers_last_attempt

    def waits_for(self, holder: Hashable) -> bool:
        """Return whether the in-flight limit holds back new records, and the member `holder` has locked some records.

        The member's own acknowledgements may then be what makes room for more records.
        """
        window = self._window
        return window is not None and window.waits_for(holder) and window.end < self.partition.high_watermark

    @property
    def _reads_committed(self) -> bool:
        return bool(self.config.share_isolation_level == "read_committed")

    def _read(
        self,
        offset: int,
        max_bytes: int,
        at_least_one: bool,
        wait: bool,
        optional: bool,
        requester: Requester | None,
    ) -> Region | None:
        partition = self.partition
        # An admin may have set the start offset beyond the log end, where there is nothing to read.
        if offset > partition.log.end:
            return None
        return partition.read(
            max(offset, partition.start),
            max_bytes,
            at_least_one=at_least_one,
            decided=self._reads_committed,
            wait=wait,
            optional=optional,
            requester=requester,
        )

    def take_back(self, holder: Hashable, acquired: list[Acquired]) -> None:
        """Undo `acquire` for records that were never sent."""
        if self._window is not None:
            self._window.take_back(holder, acquired)
            self._wake()

    def acknowledge(self, holder: Hashable, acknowledgements: list[Acknowledgement], *, leaves: bool) -> None:
        """Apply all of a member's acknowledgements, or raise KafkaError and apply none.

        The acknowledgements are durable only once `when_written` reports success. If the member `leaves`, its released
        records get no redelivery pause, because a leaving franz-go client releases records that it never passed to the
        application.
        """
        if self._window is None:
            raise KafkaError(
                ErrorCode.INVALID_RECORD_STATE, "The locks were released because the leader changed."
            )
        if not self.config.share_renew_acknowledge_enable and any(
            each.type == RENEW for each in acknowledgements
        ):
            why = "The group is not allowed to renew locks. Set its share.renew.acknowledge.enable to true."
            raise KafkaError(ErrorCode.INVALID_RECORD_STATE, why)
        backoff = None if leaves else self._backoff()
        self._window.acknowledge(holder, acknowledgements, self._new_deadline(), backoff)
        self._arm(self._window.next_due)
        self._locks_ended(self._window)

    def release_all(self, holder: Hashable) -> None:
        """Release all records of a member."""
        if self._window is not None:
            self._window.release_all(holder)
            self._locks_ended(self._window)

    def expire(self) -> None:
        """Release expired locks, and make records available whose redelivery pause is over. The alarm calls this."""
        window = self._window
        if window is not None:
            now = self._context.clock.monotonic()
            is_due = window.next_due <= now
            if records := window.expire(now, self._backoff()):
                self._context.expired_locks.count(self.key.group_id, self.partition.tp, records)
            self._arm(max(window.next_deadline, now + ALARM_GAP_SECONDS))
            self._locks_ended(window)
            if is_due:
                self._wake()
            self._end_if_unused()

    def _new_deadline(self) -> float:
        deadline: float = self._context.clock.monotonic() + self.config.share_record_lock_duration_ms * 0.001
        self._arm(deadline)
        return deadline

    def _arm(self, when: float) -> None:
        if when < self.armed_at:
            self._context.alarms.set(self, when)

    def _locks_ended(self, window: Window) -> None:
        if window.has_changes:
            self._request_write()
            # Wake waiting fetches, because records were released or the in-flight limit has room again (KAFKA-19227).
            self._wake()
            self._copy_discarded()

    # -- Redelivery pauses

    @property
    def retries(self) -> Retries | None:
        """A summary of the records that wait for redelivery, or None if there are none."""
        window, partition = self._window, self.partition
        if window is None or not window.waiting:
            return None
        seconds = max(0.0, window.next_due - self._context.clock.monotonic())
        holds_back = window.is_full and window.end < partition.high_watermark
        return Retries(self.key, partition.tp.topic, window.waiting, seconds, holds_back)

    def _backoff(self) -> Backoff | None:
        config, context = self.config, self._context
        if not config.retry_backoff_ms:
            return None
        first, longest = config.retry_backoff_ms * 0.001, config.retry_backoff_max_ms * 0.001
        return Backoff(context.clock.monotonic(), first, longest, context.random.random())

    # -- Writing dead letters

    @property
    def archiving(self) -> int:
        """The number of records whose dead letters are not written yet."""
        return 0 if self._window is None else self._window.archiving

    @property
    def waiting_letters(self) -> Waiting | None:
        """A summary of the dead letters that cannot be written, with the cause, or None if there is no such problem."""
        return None if self._copier is None else self._copier.waiting

    @property
    def only_waits(self) -> bool:
        """Whether this share partition stays open only because its dead letters cannot be written.

        All of its changes are then stored, so it can safely be closed and opened again. `Shares.follow` does that,
        because an admin may have reset the stored state in the meantime.
        """
        window = self._window
        if self._followers or self._unstored or window is None or window.has_changes:
            return False
        return window.next_deadline == inf and self.waiting_letters is not None

    def discarded(self, records_max: int) -> list[Discarded]:
        """Return the first `records_max` records whose dead letters are not written yet."""
        return [] if self._window is None else self._window.discarded(records_max)

    def copied(self, offsets: list[int]) -> None:
        """Archive the records whose dead letters are written."""
        if self._window is not None:
            self._window.copied(offsets)
            self._locks_ended(self._window)

    def retry_letters(self) -> None:
        """Retry the pending dead letters now, without waiting for the backoff."""
        if self._copier is not None and not self.ended:
            self._copier.hurry()

    def _set_dead_letters(self, window: Window) -> None:
        enabled = bool(self.config.dead_letter_topic)
        if window.archiving and not enabled:
            logger.warning(
                "dead letters given up",
                group=self.key.group_id,
                partition=str(self.partition.tp),
                offset=window.discarded(1)[0].offset,
                records=window.archiving,
                why="the group has no errors.deadletterqueue.topic.name",
            )
        window.set_dead_letters(enabled)

    def _copy_discarded(self) -> None:
        if self.archiving:
            if self._copier is None:
                self._copier = self._context.new_copier(self)
            self._copier.run()

    # -- Writing the state to the share coordinator

    def when_written(self, done: OnErrorCode) -> None:
        """Call `done` once a state write that begins after this call has finished, or with an error.

        Success also proves that no other leader has opened the state, and that no admin has reset it.
        """
        if self.ended:
            return done(self.ended)
        self._waiting.append(done)
        self._request_write()

    def check_stored(self) -> None:
        """Write the state, to close this share partition if an admin has reset or deleted the stored state.

        Only a write detects such a change, and a share partition without sessions may have nothing else to write.
        """
        self.when_written(lambda _: None)

    def _store_changes(self, window: Window) -> None:
        if window.has_changes:
            self._request_write()

    def _request_write(self) -> None:
        if not self._write_requested and self._writing is None and self._window is not None:
            self._write_requested = True
            self._context.turn.write(self)

    def write_out(self) -> None:
        """Send all changes so far to the share coordinator."""
        self._write_requested = False
        window = self._window
        if window is None:
            return
        self._writing, self._waiting = self._waiting, []
        spans = self._unstored = merged(self._unstored, window.take_changes(), window.start)
        request = StateRequest(
            Action.WRITE, self.key, self._leader_epoch, self._state_epoch, window.start, spans
        )
        self._context.states.ask(request, self._written)

    def failed(self, error: BaseException) -> None:
        """Close the share partition after an unexpected exception. The next fetch opens the stored state again."""
        logger.exception("share partition stopped", error, partition=str(self.partition.tp))
        self.end(ErrorCode.NOT_LEADER_OR_FOLLOWER)

    def _written(self, response: StateResponse) -> None:
        window, error = self._window, response.error
        if window is None:
            return
        if error is ErrorCode.FENCED_LEADER_EPOCH:
            return self._if_still_leader(self._leader_epoch, self._reopen)
        if error and error is not ErrorCode.COORDINATOR_NOT_AVAILABLE:
            was_reset = error is ErrorCode.FENCED_STATE_EPOCH
            return self.end(error if was_reset else ErrorCode.NOT_LEADER_OR_FOLLOWER)
        waiting, self._writing = self._writing or [], None
        if not error:
            self._unstored = []
        if error or self._waiting or window.has_changes:
            self._request_write()
        _tell(waiting, error)
        self._end_if_unused()

    def _reopen(self) -> None:
        """Open the stored state in the current leader epoch, in place of a write that was fenced."""
        epoch = self.partition.leader_epoch
        self._context.states.ask(StateRequest(Action.OPEN, self.key, epoch), partial(self._reopened, epoch))

    def _reopened(self, epoch: int, response: StateResponse) -> None:
        if self.ended:
            return
        stored = response.state
        if response.error is ErrorCode.FENCED_LEADER_EPOCH:
            self._if_still_leader(epoch, self._reopen)
        elif response.error and response.error is not ErrorCode.GROUP_ID_NOT_FOUND:
            self._written(response)
        # Compare the creation time too, because a state that was deleted and created again can have the same state
        # epoch.
        elif stored is None or (stored.state_epoch, stored.created_ms) != (
            self._state_epoch,
            self._state_created_ms,
        ):
            self.end(ErrorCode.FENCED_STATE_EPOCH)
        else:
            self._leader_epoch = epoch
            self._waiting, self._writing = (self._writing or []) + self._waiting, None
            self._request_write()


def _tell(waiting: list[OnErrorCode], error: ErrorCode) -> None:
    for done in waiting:
        try:
            done(error)
        # An error boundary: one failing callback must not keep the remaining callbacks from being called.
        except Exception as raised:
            logger.exception("a request that waited for a share partition failed", raised)
