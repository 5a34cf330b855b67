"""`Fetcher`: a follower's session with one leader, which carries the fetches of all of that leader's partitions.

The fetcher does not poll. Each partition sends one fetch, and the leader then streams responses, called *answers*.
`LeaderLink` keeps the connection open, and each partition's `Following` role decides what happens to its log.

Replication of a partition has these stages:

1. Opening. A follower need not open an empty partition, so the leader sends an *invitation* once it has records. An
   invitation that is ahead of this broker's cluster state is kept and retried.
2. Requesting. Roles queue fetches, progress reports and cancellations. `settle` combines them into requests at the end
   of an event loop iteration.
3. Receiving. `handle` passes each part of an answer to its role. If the disk has too many writes queued, the fetcher
   copies the answer and stops reading until admission control grants room.
4. Confirming. A later request tells the leader how many answers with records were processed. The leader limits its
   unconfirmed answers, so withholding the confirmation while a log is congested applies backpressure.

Invariants:

- A fetch number is never reused, so a late answer to an ended fetch finds no role and is dropped (rule 14).
- Answers are processed in order, and at most one waits for the disk.
- No fetch survives its connection. After reconnecting, each role fetches again from its current log end.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial
from itertools import islice
from typing import Final
from uuid import UUID

from kbroker.cluster.peers import PeerConnections
from kbroker.errors import KafkaError, ProtocolError
from kbroker.model import BrokerId
from kbroker.net.connection import Connection
from kbroker.net.streams import LOUD_BYTES_MIN
from kbroker.replication.context import ReplicationContext
from kbroker.replication.follower.leader_link import LeaderLink, LinkUser
from kbroker.replication.follower.role import Fetching, Following
from kbroker.replication.frames import (
    DIVERGED,
    ENTRIES_MAX,
    FORGET,
    INVITATION,
    LAG,
    PART_BYTES,
    PRODUCERS,
    REQUEST,
    RESPONSE_HEADER,
    RESPONSES_IN_FLIGHT_MAX,
    RESTART,
    THROTTLED_RECORDS,
    VERSION,
    frame_of,
    pack_progress,
    unpack_part,
)
from kbroker.replication.throttle import PORTION_SECONDS
from kbroker.storage.log_writer import COPIED_BATCH_BYTES_MAX
from kbroker.storage.pacing.admission import Admission
from kbroker.storage.pacing.fair_queue import Ticket
from kbroker.turn import Settler

# The number of `LeaderLink` ticks, of one second each, between retries of partitions that have failed.
RETRY_TICKS: Final = 2

_NO_RECORDS: Final = memoryview(b"")


class Fetcher(Fetching, LinkUser, Settler):
    """Replicates the partitions that one other broker leads, and opens a partition when that leader invites it."""

    def __init__(
        self,
        leader: BrokerId,
        context: ReplicationContext,
        connections: PeerConnections,
        on_behind: Callable[[], None],
    ) -> None:
        self._leader = leader
        self._context = context
        self._turn = context.turn
        self._counters = context.counters
        self._admission: Admission = context.replicas.directory.admission
        # While a response from the leader waits for the busy disk, this is its ticket in the disk's admission queue.
        self._ticket: Ticket | None = None
        self._link = LeaderLink(leader, self, connections=connections, clock=context.clock)
        self._connection: Connection | None = None
        self._broker_epoch = -1
        self._next_number = 0
        self._fetching: dict[int, Following] = {}  # the open fetches, keyed by fetch number
        self._to_fetch: dict[Following, None] = {}
        self._to_report: dict[Following, None] = {}
        self._to_forget: list[int] = []
        self._to_retry: dict[Following, None] = {}
        # Partitions that the leader has invited this broker to fetch but that could not be opened yet, with their
        # epochs.
        self._invited: dict[tuple[bytes, int], int] = {}
        # Partitions whose disk writes are behind. Until these writes catch up, the fetcher acknowledges no response,
        # which makes the leader stop sending records.
        self._congested: list[Following] = []
        # The number of responses with records that were processed but not yet acknowledged to the leader.
        self._taken = 0
        # The bytes that follower.replication.throttled.rate allows in the leader's next response.
        self._portion = 0
        self._ticks = 0
        # Called when an out-of-sync replica begins a fetch or makes progress.
        self._on_behind = on_behind
        # An encoded lag query to send with the next request.
        self._lag_entry: bytes | None = None
        # The leader's last report: this follower's lag in bytes, and whether the leader is slowing its producers.
        self.lag: tuple[int, bool] | None = None
        self._request_due = self._ping_due = self._settle_asked = self._portion_timer_set = False

    def start(self, broker_epoch: int) -> None:
        """Connect to the leader with this broker's `broker_epoch`, and reconnect whenever the connection closes."""
        self._broker_epoch = broker_epoch
        self._link.start()

    def stop(self) -> None:
        """Close the connection to the leader, and do not reconnect."""
        self._link.stop()

    @property
    def silent_seconds(self) -> float:
        """The time since the leader last sent anything."""
        return self._link.silent_seconds

    def fetches(self) -> Iterable[Following]:
        """Return the follower roles of the partitions that have an open fetch from this leader."""
        return self._fetching.values()

    def ask_for_lag(self, *, wants_slowdown: bool, is_stuck: bool) -> None:
        """Ask the leader to report this follower's lag, which arrives in `lag`, and optionally to slow its producers."""
        if self._connection is not None:
            disk_rate = int(self._admission.bytes_per_second)
            self._lag_entry = pack_progress(LAG, disk_rate, int(is_stuck), wants_slowdown)
            self._ask_turn()

    def forget_lag(self) -> None:
        """Clear `lag`, which would become stale once the leader is no longer asked for it."""
        self.lag = None

    # -- Requests that the partitions' follower roles queue for the leader

    def fetch(self, following: Following) -> None:
        """Queue a partition's fetch for the next request to the leader."""
        self._to_fetch[following] = None
        self._ask_turn()

    def fetch_later(self, following: Following) -> None:
        """Queue a partition's fetch for the next retry, which is at most RETRY_TICKS ticks away."""
        self._to_retry[following] = None

    def report(self, following: Following) -> None:
        """Report a partition's progress with the next request."""
        self._to_report[following] = None
        if not following.in_sync:
            self._on_behind()
        self._ask_turn()

    def forget(self, following: Following) -> None:
        """Remove a partition from all queues, and cancel its fetch. Any late response to that fetch is dropped."""
        self._to_fetch.pop(following, None)
        self._to_report.pop(following, None)
        self._to_retry.pop(following, None)
        if self._fetching.pop(following.number, None) is not None and self._connection is not None:
            self._to_forget.append(following.number)
            self._ask_turn()

    def log_moved(self) -> None:
        """Schedule a check of whether the congested logs have caught up on disk, so that the leader may send again."""
        if self._congested:
            self._ask_turn()

    # -- Connection events from `LeaderLink`

    def connected(self, connection: Connection) -> None:
        """Start a session on a new connection to the leader."""
        self._connection = connection
        self._ping_due = True
        self._renew_portion()

    def disconnected(self) -> None:
        """Discard the session's state, and queue all open fetches again for the next connection."""
        self._connection = self._lag_entry = None
        self._close_ticket()
        self._taken = 0
        self._to_forget, self._invited, self._congested = [], {}, []
        for following in list(self._fetching.values()):
            following.disconnected()

    def tick(self, *, silent: bool) -> None:
        """Retry failed partitions periodically, and ping the leader if it has been `silent` since the last tick."""
        self._ticks += 1
        if self._ticks % RETRY_TICKS == 0:
            self._to_fetch.update(self._to_retry)
            self._to_retry.clear()
            self.open_invited()
        self._ping_due = silent
        self._ask_turn()

    def handle(self, frame: memoryview, at: int, end: int) -> None:
        """Handle one response from the leader, which is in `frame[at:end]`."""
        version, invitations, parts = RESPONSE_HEADER.unpack_from(frame, at)
        at += RESPONSE_HEADER.size
        if version != VERSION or at + invitations * INVITATION.size + parts * PART_BYTES > end:
            raise ProtocolError(f"a leader's response with version {version} cannot be read")
        for _ in range(invitations):
            topic_id, index, epoch = INVITATION.unpack_from(frame, at)
            at += INVITATION.size
            self._open(topic_id, index, epoch)
        if self._admission.is_full and end - at > parts * PART_BYTES:
            return self._wait_for_room(memoryview(bytearray(frame[at:end])), parts)
        self._take_response(frame, at, end, parts)

    def _wait_for_room(self, response: memoryview, parts: int) -> None:
        """Hold a response until admission control allows writing its records, and read no further response until then."""
        self._link.pause()
        ticket = self._ticket = self._admission.ask(self._leader, len(response), is_leader=True)
        ticket.when_granted(partial(self._take_admitted, response, parts))

    def _take_admitted(self, response: memoryview, parts: int) -> None:
        try:
            self._take_response(response, 0, len(response), parts)
        except Exception as error:  # noqa: BLE001 - an error boundary, so that other writers continue
            self.failed(error)
        self._close_ticket()
        self._link.resume()

    def _close_ticket(self) -> None:
        if self._ticket is not None:
            self._ticket.close()
            self._ticket = None

    def _take_response(self, frame: memoryview, at: int, end: int, parts: int) -> None:
        turn = self._turn
        if turn.buffer_holders is not None or end - at <= COPIED_BATCH_BYTES_MAX:
            return self._take_parts(frame, at, end, parts)
        # Let the logs use the receive buffer without copying it, so that each partition's batches can be written with one
        # system call. The logs must stop using the buffer at `take_back`.
        turn.lend()
        try:
            self._take_parts(frame, at, end, parts)
        finally:
            turn.take_back()

    def _take_parts(self, frame: memoryview, at: int, end: int, parts: int) -> None:
        total = throttled = 0
        for _ in range(parts):
            number, kind, epoch, offset, watermark, start, size = unpack_part(frame, at)
            at += PART_BYTES + size
            if size < 0 or at > end:
                raise ProtocolError("a leader's response is truncated in the middle of its records")
            # Count only record bytes, because the leader expects no acknowledgement for producer state.
            if kind != PRODUCERS:
                total += size
            if kind == THROTTLED_RECORDS:
                throttled += size
            following = self._fetching.get(number)
            # Drop the response to an ended fetch, because the epoch or the log may have changed since (rule 14).
            if following is None:
                if number == LAG:
                    self.lag = offset, watermark > 0
                continue
            if kind == DIVERGED:
                following.on_diverged(epoch, offset)
            elif kind == RESTART:
                following.on_restart(offset)
            elif kind == PRODUCERS:
                following.on_producers(frame[at - size : at], offset)
            else:
                following.on_records(
                    frame[at - size : at] if size else _NO_RECORDS, epoch, offset, watermark, start
                )
                if following.is_congested:
                    self._congested.append(following)
        if total:
            self._count(total, throttled)

    def _count(self, size: int, throttled: int) -> None:
        """Account for a response with `size` bytes of records, of which `throttled` bytes were throttled.

        Acknowledge the response at once if the leader may be waiting for that before it sends more. Otherwise the next
        progress report carries the acknowledgement.
        """
        self._counters.received(size)
        self._taken += 1
        if throttled:
            self._context.follower_throttle.take(throttled, self._context.clock.monotonic())
            self._renew_portion()
        if self._taken >= RESPONSES_IN_FLIGHT_MAX or size >= LOUD_BYTES_MIN:
            self._request_due = True
            self._ask_turn()

    # -- Opening the partitions that the leader announces, and renewing the replication throttle

    def open_invited(self) -> None:
        """Retry opening the partitions that the leader invited this broker to fetch, but that could not be opened."""
        invited, self._invited = self._invited, {}
        for (topic_id, index), epoch in invited.items():
            self._open(topic_id, index, epoch)

    def _open(self, topic_id: bytes, index: int, epoch: int) -> None:
        """Open a partition that the leader has invited this broker to fetch, or keep the invitation for a retry."""
        context = self._context
        view = context.replicas.view_of(topic_id, index)
        outdated = (
            UUID(bytes=topic_id) in context.state.deleted if view is None else view.leader_epoch > epoch
        )
        try:
            known = view is not None and view.leader_epoch == epoch
            if outdated or (known and context.replicas.by_id(topic_id, index) is not None):
                return
        except KafkaError:
            # `Replicas` has already logged why the partition cannot be opened.
            pass
        self._invited[topic_id, index] = epoch

    def throttle_changed(self) -> None:
        """Tell the leader how many bytes it may send, after the follower's throttle rate may have changed."""
        self._renew_portion()

    def _renew_portion(self) -> None:
        clock = self._context.clock
        self._portion = self._context.follower_throttle.portion(clock.monotonic())
        self._request_due = True
        self._ask_turn()
        if not self._portion and not self._portion_timer_set and self._connection is not None:
            self._portion_timer_set = True
            clock.call_at(clock.monotonic() + PORTION_SECONDS, self._on_portion_timer)

    def _on_portion_timer(self) -> None:
        self._portion_timer_set = False
        self._renew_portion()

    # -- Building and sending requests to the leader

    def _ask_turn(self) -> None:
        if not self._settle_asked:
            self._settle_asked = True
            self._turn.settle(self)

    def settle(self) -> None:
        """Send the pending requests at the end of an event loop iteration, after the partitions have reported progress."""
        self._settle_asked = False
        connection = self._connection
        if connection is None:
            return
        if self._congested:
            self._congested = [each for each in self._congested if each.is_congested]
            self._request_due = not self._congested
        if self._lag_entry is not None:
            self._request_due = True
        while self._request_due or self._ping_due or self._to_report or self._to_fetch or self._to_forget:
            connection.responses.put(self._request())

    def _request(self) -> bytes:
        pieces = [b""]
        forgets = len(self._to_forget)
        if forgets:
            pieces += [FORGET.pack(number) for number in self._to_forget]
            self._to_forget = []
        fetches = self._add_fetches(pieces) if self._to_fetch else 0
        reports = len(self._to_report)
        for following in self._to_report:
            pieces.append(following.progress())
        self._to_report.clear()
        if self._lag_entry is not None:
            pieces.append(self._lag_entry)
            reports, self._lag_entry = reports + 1, None
        taken = 0 if self._congested else self._taken
        self._taken -= taken
        pieces[0] = REQUEST.pack(
            VERSION, self._broker_epoch, taken, self._portion, self._ping_due, forgets, fetches, reports
        )
        self._request_due = self._ping_due = False
        return frame_of(pieces)

    def _add_fetches(self, pieces: list[bytes]) -> int:
        before = len(pieces)
        for following in list(islice(self._to_fetch, ENTRIES_MAX)):
            self._next_number += 1
            # `begin_fetch` also removes the partition from `_to_fetch`.
            entry = following.begin_fetch(self._next_number)
            if entry is not None:
                self._fetching[self._next_number] = following
                pieces.append(entry)
                if not following.in_sync:
                    self._on_behind()
        return len(pieces) - before

    def failed(self, error: BaseException) -> None:
        """Close the connection after an internal error. The link then reconnects and starts a new session."""
        if self._connection is not None:
            self._connection.close(error)
