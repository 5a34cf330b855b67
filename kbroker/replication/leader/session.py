"""`FollowerSession`: the leader's end of one follower's connection, which streams all partitions that it fetches.

A fetch stays open. The leader sends new records without being asked again, and the follower reports how far it has
flushed, so an idle partition costs nothing. A response is called an *answer*, and `frames.py` defines its layout.

A fetch passes through these stages:

1. Waiting (`_early`). The fetch waits while this broker's cluster state does not match it, while the log cannot be
   read, or while too many other fetches are beginning.
2. Comparison (`_begin`). If the follower must truncate, start over or load producer state, a *correction* ends the
   fetch, and the follower sends a new one. Otherwise the fetch becomes a `Feed`.
3. Streaming. A feed with something to send is queued in `_ready` if commits wait for the follower, and otherwise in
   `_behind`. It waits in `_later` if only the high watermark is new, and in `_held` if it is throttled or its log
   cannot be read. `settle` builds answers from these queues at the end of an event loop iteration.
4. End. A feed is removed when the follower cancels or replaces it, when the leader epoch or the connection ends, or
   when its next records have been deleted.

Invariants:

- A follower's position counts only after its fetch has matched the leader epoch, its registered broker epoch and the
  leader's log. A report beyond the records that it was sent is a protocol error.
- At most `RESPONSES_IN_FLIGHT_MAX` responses with records are unconfirmed. Invitations, corrections and replies to pings
  are sent regardless.
- A feed that commits wait for is never throttled. Such feeds are served first, but cannot starve the other feeds.
"""

from __future__ import annotations

from collections import deque
from itertools import islice
from typing import Final

from kbroker.cooperative import Work
from kbroker.errors import KafkaError, ProtocolError
from kbroker.net.connection import Connection
from kbroker.observe import logs
from kbroker.replication import throttle
from kbroker.replication.context import ReplicationContext
from kbroker.replication.frames import (
    ENTRIES_MAX,
    FETCH,
    FORGET,
    INVITATION,
    LAG,
    PRODUCERS,
    PROGRESS_BYTES,
    RECORDS,
    REQUEST,
    RESPONSES_IN_FLIGHT_MAX,
    RESTART,
    pack_part,
    unpack_progress,
)
from kbroker.replication.leader.divergence import (
    Fetch,
    find_divergence,
    first_batch_offset,
    missing_producers,
    verify_leader_epochs,
)
from kbroker.replication.leader.response_frame import ResponseFrame
from kbroker.replication.leader.role import Feed, Leading, Session, role_of
from kbroker.replication.leader.slowdown import Slowdown
from kbroker.replication.leader.throttles import Throttles
from kbroker.replication.leader.tombstones import admit
from kbroker.replication.throttle import is_throttled_move
from kbroker.storage.checks.spot_checks import check_edges
from kbroker.storage.segments.region import Region, base_offset_at
from kbroker.turn import Settler

logger = logs.get_logger("replication")

# The limit on batch bytes in one response to a follower. The first batch is sent even if it is larger.
RESPONSE_BYTES_MAX: Final = 2_000_000
# A full response may exceed its size limit by this fraction, to include the partitions that have the fewest bytes to
# send. This keeps a small write from waiting behind every partition that has a backlog.
SMALL_WRITES_FRACTION: Final = 0.25
# The interval of the timer that sends delayed high watermark updates. An update normally waits for its partition's next
# records. After one full interval, it is added to the next response for any partition. If no response is sent for another
# interval, the update is sent by itself. So the delay is at most three intervals.
WATERMARK_SECONDS: Final = 0.05
# The most consecutive responses to a follower that its in-sync partitions may fill. The next response begins with the
# partitions that are catching up, so that they are not starved.
IN_SYNC_RESPONSES_MAX: Final = 4
# The most fetches that begin in one event loop iteration. Each reads epochs and batch headers, and thousands arrive at
# once after a leader change.
BEGINS_MAX: Final = 200
# Encoding this many bytes of producer state counts as one more fetch towards BEGINS_MAX.
PRODUCER_BYTES_PER_BEGIN: Final = 1000


class FollowerSession(Session, Settler):
    """The open fetches of one follower, which all end when its connection closes."""

    def __init__(
        self, connection: Connection, broker_epoch: int, context: ReplicationContext, slowdown: Slowdown
    ) -> None:
        self._slowdown = slowdown
        self.connection = connection
        self.broker: int = connection.context
        self.broker_epoch = broker_epoch
        self._context = context
        self._turn = context.turn
        self._counters = context.counters
        # The open fetches, keyed by the number that the follower gave each fetch.
        self._feeds: dict[int, Feed] = {}
        # Fetches that cannot begin yet, because this broker's cluster state does not match them, the log could not be
        # read, or BEGINS_MAX was reached.
        self._early: dict[int, Fetch] = {}
        # The numbers of the fetches in `_early` that wait only because BEGINS_MAX was reached.
        self._queued: dict[int, None] = {}
        # The number of fetches begun since `_begin_queued` last ran.
        self._begun = 0
        # The partitions that have records or offsets to send, in sending order. `_ready` has those whose commits wait
        # for this follower, and `_behind` has those in which the follower is catching up.
        self._ready: dict[Feed, None] = {}
        self._behind: dict[Feed, None] = {}
        # How many more responses the in-sync partitions may fill before the partitions that are catching up go first.
        self._responses_before_behind = IN_SYNC_RESPONSES_MAX
        # Partitions that have only a new high watermark to send, each with the value of `_round` when it began to wait.
        self._later: dict[Feed, int] = {}
        self._round = 0
        # Whether nothing has been sent for any partition in the current interval of WATERMARK_SECONDS.
        self._is_round_quiet = False
        # Partitions to retry after a delay, because they are throttled or their logs could not be read.
        self._held: dict[Feed, None] = {}
        self._invitations: deque[bytes] = deque()
        self._corrections: deque[bytes] = deque()
        self._in_flight = 0
        # The number of in-sync set reviews since the follower last began a fetch or reported progress.
        self._quiet_reviews = 0
        self._throttles = Throttles(context)
        self._sign_of_life_due = False
        self._settle_asked = self._later_timer_set = self._held_timer_set = False

    @property
    def is_registered(self) -> bool:
        """Whether the follower's broker epoch matches its registration in this broker's cluster state."""
        broker = self._context.state.brokers.get(self.broker)
        return broker is not None and broker.epoch == self.broker_epoch

    def count_review(self) -> int:
        """Count one review of in-sync sets, and return the number of reviews since the follower last made progress."""
        self._quiet_reviews += 1
        return self._quiet_reviews

    def close(self) -> None:
        """Close the connection. Its close callback then calls `end`."""
        self.connection.close()

    def end(self) -> None:
        """Remove all fetches after the connection has closed."""
        for feed in list(self._feeds.values()):
            self.remove(feed)
        self._early.clear()

    def failed(self, error: BaseException) -> None:
        """Log an internal error and close the connection. The follower will reconnect."""
        logger.exception("answer to a follower failed", error, follower=self.broker)
        self.close()

    # -- Handling the follower's requests

    def handle(self, frame: memoryview, at: int, end: int) -> None:
        """Handle one request from the follower, which is in `frame[at:end]`."""
        _, _, taken, portion, ping, forgets, fetches, reports = REQUEST.unpack_from(frame, at)
        at += REQUEST.size
        if at + forgets * FORGET.size + fetches * FETCH.size + reports * PROGRESS_BYTES != end:
            raise ProtocolError("the size of a follower's request does not match its entries")
        if fetches:
            self._quiet_reviews = 0
        self._in_flight -= taken
        self._throttles.grant(portion)
        for _ in range(forgets):
            self._forget(FORGET.unpack_from(frame, at)[0])
            at += FORGET.size
        for _ in range(fetches):
            self._begin_soon(Fetch(*FETCH.unpack_from(frame, at)))
            at += FETCH.size
        for _ in range(reports):
            number, flushed, start, flag = unpack_progress(frame, at)
            if number == LAG:
                disk_rate, is_stuck = flushed, start > 0
                self._context.queue.add(self._tell_lag(disk_rate, wants_slowdown=flag, is_stuck=is_stuck))
            else:
                self._report(number, flushed, start, flag)
            at += PROGRESS_BYTES
        if ping:
            self._sign_of_life_due = True
        if ping or self._ready or self._behind:
            self._ask_turn()

    def _forget(self, number: int) -> None:
        self._early.pop(number, None)
        if number in self._feeds:
            self.remove(self._feeds[number])

    def _report(self, number: int, flushed: int, start: int, has_readers: bool) -> None:
        self._quiet_reviews = 0
        feed = self._feeds.get(number)
        if feed is not None:
            if flushed > feed.next_offset:
                raise ProtocolError(
                    f"a follower reported flushing up to offset {flushed}, but was only sent records up to "
                    f"offset {feed.next_offset}"
                )
            feed.report(flushed, start, has_readers)
        elif number in self._early:
            self._early[number] = self._early[number]._replace(flushed=flushed, start=start)

    def _tell_lag(self, disk_rate: int, *, wants_slowdown: bool, is_stuck: bool) -> Work[None]:
        lag_bytes = 0
        for feed in list(self._feeds.values()):
            partition = feed.leading.partition
            view = self._context.replicas.view_of(partition.topic_id.bytes, partition.tp.partition)
            if view is not None and not is_throttled_move(partition, view, self.broker):
                lag_bytes += feed.lag_bytes
            yield 1
        if wants_slowdown:
            self._slowdown.ask(self.broker, disk_rate, is_stuck=is_stuck and lag_bytes > 0)
        is_slowed = self.broker in self._slowdown.followers
        self._corrections.append(pack_part(LAG, RECORDS, -1, lag_bytes, int(is_slowed), 0, 0))
        self._ask_turn()

    def begin_early(self) -> None:
        """Retry the waiting fetches, such as those that arrived before this broker knew their leader epoch."""
        early, self._early = self._early, {}
        for fetch in early.values():
            self._begin_soon(fetch)

    def _begin_soon(self, fetch: Fetch) -> None:
        if self._begun < BEGINS_MAX:
            self._begun += 1
            return self._begin(fetch)
        if not self._queued:
            self._context.clock.call_at(self._context.clock.monotonic(), self._begin_queued)
        self._early[fetch.number] = fetch
        self._queued[fetch.number] = None

    def _begin_queued(self) -> None:
        # `_quiet_reviews` measures how long the follower has made no progress. Reset it too, because the leader itself
        # delayed these fetches.
        self._begun = self._quiet_reviews = 0
        numbers = list(islice(self._queued, BEGINS_MAX))
        for number in numbers:
            del self._queued[number]
        if self._queued:
            self._context.clock.call_at(self._context.clock.monotonic(), self._begin_queued)
        try:
            for number in numbers:
                if (fetch := self._early.pop(number, None)) is not None:
                    self._begin_soon(fetch)
        except Exception as error:  # noqa: BLE001 - an error boundary, and the follower reconnects
            self.failed(error)

    def _begin(self, fetch: Fetch) -> None:
        """Start streaming for a fetch, or tell the follower to correct its log. If neither is possible yet, retry later."""
        try:
            leading = self._leading_of(fetch)
            if leading is None:
                self._early[fetch.number] = fetch
                return
            position = leading.in_sync.positions[self.broker]
            if not leading.is_damaged:
                verify_leader_epochs(leading.partition, fetch)
            mend = find_divergence(leading.partition, fetch, in_sync=position in leading.in_sync.counted)
            if mend is None and not admit(self._context.state, leading, position, fetch):
                mend = RESTART, -1, first_batch_offset(leading.partition.log)
            producers = missing_producers(leading.partition, fetch) if mend is None else b""
        except KafkaError:
            # Keep the fetch, and try to begin it again after a delay. The log has already reported any read error.
            self._early[fetch.number] = fetch
            return self._retry_later()
        # Send the producer state and end the fetch, so that the follower cannot join the in-sync set without that state
        # (rule T22).
        if producers:
            mend = PRODUCERS, -1, fetch.end
            self._begun += len(producers) // PRODUCER_BYTES_PER_BEGIN
        if mend is not None:
            part = pack_part(fetch.number, mend[0], mend[1], mend[2], 0, 0, len(producers))
            self._corrections.append(part + producers)
            return self._ask_turn()
        # A repeated fetch from one offset may mean that the follower rejected a batch, so check the log for damage.
        if position.fetch_began(fetch.end):
            self._context.checks.read_from(leading.partition, fetch.end)
        feed = Feed(self, fetch.number, leading, position, fetch.end)
        leading.add(feed)
        self._feeds[fetch.number] = feed
        feed.report(fetch.flushed, fetch.start, False)

    def _leading_of(self, fetch: Fetch) -> Leading | None:
        replicas = self._context.replicas
        view = replicas.view_of(fetch.topic_id, fetch.partition)
        if view is None or self.broker not in view.replicas or not self.is_registered:
            return None
        # A leader accepts only fetches of exactly its own epoch (rule 11).
        if view.leader_epoch != fetch.leader_epoch:
            return None
        partition = replicas.by_id(fetch.topic_id, fetch.partition)
        return None if partition is None else role_of(partition)

    # -- Methods that the partitions' leader roles call

    def invite(self, leading: Leading) -> None:
        """Tell the follower that a partition has records, so that it opens the partition and starts fetching."""
        partition = leading.partition
        self._invitations.append(
            INVITATION.pack(partition.topic_id.bytes, partition.tp.partition, partition.leader_epoch)
        )
        self._ask_turn()

    def remove(self, feed: Feed) -> None:
        """End a follower's fetch of one partition, and remove it from all queues."""
        del self._feeds[feed.number]
        self._unqueue(feed)
        self._later.pop(feed, None)
        self._held.pop(feed, None)
        feed.leading.remove(feed)

    def send_soon(self, feed: Feed) -> None:
        """Queue a partition to be sent to the follower as soon as possible."""
        (self._ready if feed.is_counted else self._behind)[feed] = None
        if self._in_flight < RESPONSES_IN_FLIGHT_MAX:
            self._ask_turn()

    def _unqueue(self, feed: Feed) -> None:
        self._ready.pop(feed, None)
        if self._behind:
            self._behind.pop(feed, None)

    def send_later(self, feed: Feed) -> None:
        """Queue a partition whose only news is its high watermark. The delay is at most 3 * WATERMARK_SECONDS."""
        if feed not in self._later:
            self._later[feed] = self._round
            if not self._later_timer_set:
                self._begin_round()

    def _begin_round(self) -> None:
        self._later_timer_set = self._is_round_quiet = True
        clock = self._context.clock
        clock.call_at(clock.monotonic() + WATERMARK_SECONDS, self._end_round)

    def _end_round(self) -> None:
        self._later_timer_set = False
        self._round += 1
        if self._is_round_quiet:
            later, self._later = self._later, {}
            for feed in later:
                self.send_soon(feed)
        elif self._later:
            self._begin_round()

    def _add_old_watermarks(self) -> None:
        """Add the high watermarks that have been delayed for a full WATERMARK_SECONDS round to the next response."""
        self._is_round_quiet = False
        for feed, began in self._later.items():  # the longest-waiting partition comes first
            if began >= self._round - 1:
                break
            self._ready[feed] = None

    def _retry_later(self) -> None:
        if not self._held_timer_set:
            self._held_timer_set = True
            clock = self._context.clock
            clock.call_at(clock.monotonic() + throttle.PORTION_SECONDS, self._retry)

    def _retry(self) -> None:
        self._held_timer_set = False
        held, self._held = self._held, {}
        for feed in held:
            self.send_soon(feed)
        self.begin_early()

    # -- Building and sending responses to the follower

    def _ask_turn(self) -> None:
        if not self._settle_asked:
            self._settle_asked = True
            self._turn.settle(self)

    def settle(self) -> None:
        """Send the pending responses. This runs at the end of an event loop iteration, after the partitions settle."""
        self._settle_asked = False
        responses = self.connection.responses
        while responses.open and (self._invitations or self._corrections or self._sign_of_life_due):
            self._sign_of_life_due = False
            response = ResponseFrame(_first_of(self._invitations), RESPONSE_BYTES_MAX)
            for part in _first_of(self._corrections):
                response.add_correction(part)
            responses.put_pieces(response.frame())
        while (self._ready or self._behind) and self._in_flight < RESPONSES_IN_FLIGHT_MAX:
            if self._is_round_quiet:
                self._add_old_watermarks()
            response = ResponseFrame([], RESPONSE_BYTES_MAX)
            self._fill_in_order(response)
            if self._ready:
                self._add_small_writes(response)
            if response.record_bytes:
                self._in_flight += 1
                self._counters.sent(response.record_bytes)
            if response.parts:
                responses.put_pieces(response.frame())

    def _fill_in_order(self, response: ResponseFrame) -> None:
        """Fill a response with the in-sync partitions first, and then with the partitions that are catching up.

        The order is reversed after IN_SYNC_RESPONSES_MAX full responses, so that catching up is not starved.
        """
        if self._responses_before_behind <= 0:
            self._responses_before_behind = IN_SYNC_RESPONSES_MAX
            if self._fill(response, self._behind):
                self._fill(response, self._ready)
        elif not self._fill(response, self._ready):
            self._responses_before_behind -= 1
        elif self._behind:
            size = response.record_bytes
            if not self._fill(response, self._behind) and response.record_bytes == size:
                # The next catch-up batch is too large for the remaining space, so it must begin the next response.
                self._responses_before_behind = 0

    def _add_small_writes(self, response: ResponseFrame) -> None:
        """Extend a full response with the in-sync partitions that have the fewest bytes to send."""
        response.extend(int(SMALL_WRITES_FRACTION * RESPONSE_BYTES_MAX))
        for feed in sorted(islice(self._ready, ENTRIES_MAX - response.parts), key=Feed.unsent_bytes):
            if feed.unsent_bytes() >= response.room:
                return
            self._add(feed, response)

    def _fill(self, response: ResponseFrame, feeds: dict[Feed, None]) -> bool:
        """Add partitions from `feeds` to a response, in order. Return whether the response still has room."""
        for feed in list(islice(feeds, ENTRIES_MAX - response.parts)):
            if not self._add(feed, response):
                return False
        return response.parts < ENTRIES_MAX

    def _add(self, feed: Feed, response: ResponseFrame) -> bool:
        """Add one partition's unsent records and offsets to a response. Return False if the response is full.

        A partition whose next batch does not fit keeps its place in the queue.
        """
        partition = feed.leading.partition
        log, room = partition.log, response.room
        # In-sync followers are never throttled, because producers wait for them.
        is_throttled = not feed.is_counted
        if is_throttled:
            allowed = self._throttles.allowance(feed)
            if allowed <= 0 and feed.next_offset < log.readable:
                return self._hold(feed)
            room = min(room, allowed)
        offset, region, epoch = feed.next_offset, None, partition.leader_epoch
        try:
            if offset < log.start and offset < first_batch_offset(log):
                return self._restart(feed, response)
            if offset < log.readable:
                first = max(offset, log.start)
                region = log.read(
                    first, up_to=log.readable, max_bytes=room, min_one=not response.record_bytes
                )
                if region is not None:
                    if first < feed.leading.epoch_start:
                        region, epoch = _within_one_epoch(feed.leading, region, first)
                    offset = log.end_of(region, first)
                    # Verify the first and last offsets of the batches to send, because the follower checks only that
                    # offsets increase. Skip this for the newest batches, which were located without reading their
                    # headers.
                    if offset != log.readable or first < max(
                        partition.high_watermark, feed.leading.epoch_start
                    ):
                        check_edges(log, region, first, gaps=log.may_have_gaps or feed.leading.is_damaged)
                elif response.record_bytes:
                    return False
        except KafkaError:
            # The log has already reported the read error, so only retry later.
            return self._hold(feed)
        self._unqueue(feed)
        self._later.pop(feed, None)
        if region is not None and offset < log.readable:
            (self._behind if is_throttled else self._ready)[feed] = None
        size = 0 if region is None else region.size
        kind = self._throttles.charge(feed, size, offset) if is_throttled else RECORDS
        if feed.mark_sent(log.start, partition.high_watermark, offset):
            start = feed.leading.in_sync.start_for(self.broker, log.start)
            response.add(
                pack_part(feed.number, kind, epoch, offset, partition.high_watermark, start, size), region
            )
        return response.room > 0

    def _hold(self, feed: Feed) -> bool:
        self._unqueue(feed)
        self._held[feed] = None
        self._retry_later()
        return True

    def _restart(self, feed: Feed, response: ResponseFrame) -> bool:
        """Tell the follower to drop its log and start over, because its next records were deleted before being sent."""
        first = first_batch_offset(feed.leading.partition.log)
        response.add(pack_part(feed.number, RESTART, -1, first, 0, 0, 0), None)
        self.remove(feed)
        return True


def _within_one_epoch(leading: Leading, region: Region, offset: int) -> tuple[Region, int]:
    """Shorten `region` to its first leader epoch, and return it with that epoch.

    If the epoch is unknown or the leader's log is damaged, return `region` unchanged with the epoch -1.

    The follower checks the batches against the returned epoch, because a batch's CRC does not cover its epoch field.
    """
    log = leading.partition.log
    try:
        epoch = log.epochs.epoch_at(max(offset, base_offset_at(region.file, region.at)))
    except OSError as error:
        raise log.unreadable(error) from error
    if epoch < 0 or leading.is_damaged:
        return region, -1
    end = log.epochs.end_of(epoch, log.end)[1]
    if end < log.end_of(region, offset):
        region = log.read(offset, up_to=end, max_bytes=region.size) or region
    return region, epoch


def _first_of(entries: deque[bytes]) -> list[bytes]:
    return [entries.popleft() for _ in range(min(len(entries), ENTRIES_MAX))]
