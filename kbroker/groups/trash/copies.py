"""`Copies`: makes saved offsets durable on this broker, and sends those that this broker has saved to all others.

Each broker has at most one call in flight, which carries everything that it has not confirmed yet. A broker that was down
therefore gets its copies when it returns. After a restart, everything is sent again, and the receivers skip what they have.

A waiter is called once every running broker has its copy, or has failed to store it. It waits no longer than
`WAIT_SECONDS`, and a broker that has failed or was too slow is not awaited again until it has caught up. But in a cluster
of three or more, a waiter always waits for one other broker, because the only copy would be lost with this broker.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from functools import partial
from math import inf
from typing import TYPE_CHECKING, NamedTuple

from kbroker.cluster import features
from kbroker.coordination.calls import KEEP_OFFSETS_NUMBER, Calls, Method
from kbroker.model import BrokerId
from kbroker.storage.trash.offsets import size_of
from kbroker.storage.trash.offsets_file import Saved

if TYPE_CHECKING:
    from kbroker.cluster.state import ClusterState
    from kbroker.seams import Timer
    from kbroker.storage.trash.trash import Trash

# The request has the sender's time. The response is [True] once the entries are stored, and [False] if the call must be
# repeated later.
KEEP_OFFSETS = Method(KEEP_OFFSETS_NUMBER, tuple[int, list[Saved]], list[bool])

# The longest time for which the trash delays a shard's writes. It is well below `offsets.commit.timeout.ms`.
WAIT_SECONDS = 2.0
RETRY_SECONDS = 1.0
URGENT_RETRY_SECONDS = 0.1  # while a shard's writes wait
# Unless a client waits, at most this many rounds begin within this time, so that a series of deletions shares its fsyncs.
BURST_ROUNDS = 4
BURST_SECONDS = 0.25
CALL_BYTES = 1 << 20  # a call ends with the entry that reaches this size


class _Waiter(NamedTuple):
    number: int
    deadline: float
    done: Callable[[], None]


class _Target:
    """The progress of one broker, which may be this one."""

    __slots__ = ("confirmed", "is_awaited", "is_busy")

    def __init__(self) -> None:
        self.confirmed = 0  # the number of the last entry that the broker has stored, or does not need
        self.is_awaited = True
        self.is_busy = False


class Copies:
    """Stores and sends the entries of a `KeptOffsets`."""

    def __init__(self, node_id: int, trash: Trash, *, state: ClusterState, calls: Calls) -> None:
        self._node_id = node_id
        self._kept = trash.offsets
        self._state = state
        self._calls = calls
        self._folder = trash.folder
        self._clock = trash.folder.clock
        self._targets: dict[int, _Target] = {}
        self._waiters: deque[_Waiter] = deque()
        self._timer: Timer | None = None
        self._is_stopped = False
        self._wanted = 0  # the number of the last entry of the latest round
        self._rounds: deque[float] = deque(maxlen=BURST_ROUNDS)  # when the latest rounds began
        self._round_at = inf
        self._round_timer: Timer | None = None

    def when_stored(self, done: Callable[[], None], *, is_urgent: bool) -> None:
        """Store and send the entries so far, together with all others of this event loop turn. Call `done` later."""
        now = self._clock.monotonic()
        self._waiters.append(_Waiter(self._kept.last_number, now + WAIT_SECONDS, done))
        is_in_burst = len(self._rounds) == BURST_ROUNDS and not is_urgent
        self._plan_round(max(now, self._rounds[0] + BURST_SECONDS) if is_in_burst else now)

    def hurry(self) -> None:
        """Begin a postponed round now, because a client waits for it."""
        if self._round_at < inf:
            self._plan_round(self._clock.monotonic())

    def _plan_round(self, when: float) -> None:
        if when < self._round_at:
            if self._round_timer is not None:
                self._round_timer.cancel()
            self._round_at, self._round_timer = when, self._clock.call_at(when, self._planned_round)

    def _planned_round(self) -> None:
        self._round_at, self._round_timer = inf, None
        self._rounds.append(self._clock.monotonic())
        self.begin_round()

    def begin_round(self) -> None:
        """Store and send all entries so far."""
        self._wanted = self._kept.last_number
        self._advance()

    def stop(self) -> None:
        """Stop sending. The waiters are not called."""
        self._is_stopped = True
        if self._timer is not None:
            self._timer.cancel()

    def _advance(self) -> None:
        """Give each running broker what it has not confirmed, and call the waiters that are finished."""
        if self._is_stopped:
            return
        for node, target in self._running().items():
            if not target.is_busy and target.confirmed < self._wanted:
                target.is_busy = True
                if node == self._node_id:
                    self._kept.flush(partial(self._answered, target, self._kept.last_number, [True]))
                else:
                    self._send(node, target)
        self._call_waiters()

    def _running(self) -> dict[int, _Target]:
        others = self._state.unfenced if self._state.feature_level >= features.TRASH else ()
        return {node: self._targets.setdefault(node, _Target()) for node in (self._node_id, *others)}

    def _send(self, node: int, target: _Target) -> None:
        entries, size, last = [], 0, self._kept.last_number
        for number, entry in self._kept.after(target.confirmed):
            if entry.origin == self._node_id:
                entries.append(entry)
                size += size_of(entry)
                if size >= CALL_BYTES:
                    last = number
                    break
        if entries:
            self._calls.call(
                BrokerId(node),
                KEEP_OFFSETS,
                (self._folder.now_ms(), entries),
                partial(self._answered, target, last),
            )
        else:
            target.confirmed, target.is_busy = last, False

    def _answered(self, target: _Target, number: int, response: list[bool] | None) -> None:
        if response == [True]:
            target.confirmed = number
            target.is_awaited |= number >= self._wanted
            return self._resume(target)
        target.is_awaited = False
        self._call_waiters()
        pause = URGENT_RETRY_SECONDS if self._waiters else RETRY_SECONDS
        self._clock.call_at(self._clock.monotonic() + pause, partial(self._resume, target))
        return None

    def _resume(self, target: _Target) -> None:
        target.is_busy = False
        self._advance()

    def _call_waiters(self) -> None:
        waiters, targets = self._waiters, self._running().values()
        while waiters and not self._is_stopped:
            behind = [each for each in targets if each.is_awaited and each.confirmed < waiters[0].number]
            if (behind or self._is_only_copy(waiters[0].number)) and self._clock.monotonic() < waiters[
                0
            ].deadline:
                if self._timer is None:
                    self._timer = self._clock.call_at(waiters[0].deadline, self._time_out)
                return
            for each in behind:
                each.is_awaited = False
            waiters.popleft().done()

    def _is_only_copy(self, number: int) -> bool:
        """Return whether no other broker has the entries up to `number`, although some must be running to commit."""
        if len(self._state.brokers) < 3 or self._state.feature_level < features.TRASH:
            return False
        return all(each.confirmed < number for node, each in self._targets.items() if node != self._node_id)

    def _time_out(self) -> None:
        self._timer = None
        self._call_waiters()
