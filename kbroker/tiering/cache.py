"""`LoadCache`: loads data from the bucket in worker threads, and caches it within a memory budget (rules T15 and T16).

All readers of one key share one load. The load continues even if the client request that started it has ended. A cache
entry passes through these states:

    waiting -> loading -> held -> read or lapsed -> dropped
       ^          |
       +------ failed

- A *waiting* load starts once the memory budget and the throttle allow it. An *optional* load, such as read-ahead,
  never waits. It starts immediately if there is spare room, and is skipped otherwise.
- A *held* entry is protected from eviction, because a reader is using it or is about to.
- An entry becomes *read* when its reader releases it, and *lapsed* when its protection times out. Entries in both
  states can be evicted, and read entries are evicted first.
- A *failed* load is retried after a second, if a reader has asked for it again. The entry keeps its error until a load
  succeeds. While all loads fail, only one is retried per TICK_SECONDS, however many partitions wait for the bucket.

Memory is shared fairly between users. The next load to start is the oldest one of the user whose loading and held
entries use the least memory. If that load does not fit, held entries of a user with more memory lapse early.

The reader that starts a load has its quota charged for the entire stored size. The entry counts how many of these
*prepaid* bytes have not been sent yet, so that they are not charged twice.

Invariants
----------
- No load starts if it would exceed the budget, unless no other entry is loading or held.
- The protection of a held entry always times out, so no client can keep memory from other clients. Responses refer to
  keys instead of values, so a pending response does not keep an evicted value in memory.
- A waiter's callback is never called from within a reader's call to the cache.
- No timer runs while the cache is empty.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable
from dataclasses import dataclass, field
from functools import partial
from math import inf
from typing import Generic, NamedTuple, TypeVar

from kbroker.bucket.store import BucketError, BucketUnavailable, ObjectDamaged, ObjectMissing
from kbroker.cooperative import Queue, Resume
from kbroker.errors import NotLoaded
from kbroker.observe import logs
from kbroker.replication.throttle import Throttle
from kbroker.replication.tier import LoadMeter, ReadCounters
from kbroker.seams import Clock, Threads, Timer

logger = logs.get_logger("tiering")

K = TypeVar("K", bound=Hashable)
V = TypeVar("V")

THREADS = 10
# A cache entry is protected from eviction for HOLD_SECONDS after each use. The protection ends HOLD_SECONDS_MAX after
# the load at the latest, so that no client can keep memory from the others.
HOLD_SECONDS = 2.0
HOLD_SECONDS_MAX = 6.0
RETRY_SECONDS = 1.0
# An entry that nobody has asked for in this time is dropped.
IDLE_SECONDS = 60.0
TICK_SECONDS = 0.1
# The minimum size that an entry is counted as, so that the memory budget also limits the number of entries.
ENTRY_BYTES_MIN = 32 << 10
# Read-ahead may load one byte that is never used for every READ_PER_WASTED bytes that clients read. If it wastes more,
# fewer blocks are read ahead.
READ_PER_WASTED = 20
# The least time between two log lines about failed loads.
REPORT_SECONDS = 30.0


class Source(NamedTuple, Generic[K, V]):
    """The functions with which a cache loads its values and estimates their sizes."""

    load: Callable[[K], V]  # a blocking read that may raise BucketError
    stored_bytes: Callable[[K], int]
    memory_bytes: Callable[[V], int]
    expansion: int = 1  # the typical ratio of a value's size in memory to its stored size


class _Unmetered:
    """A load meter without a quota, for the broker's own reads. These reads are scheduled together as one user."""

    user = ""
    payer = None

    def wait_seconds(self) -> float:
        return 0.0

    def charge(self, size: int) -> None:
        pass


UNMETERED: LoadMeter = _Unmetered()


@dataclass(eq=False, slots=True)
class _Entry(Generic[K, V]):
    key: K
    weight: int  # the entry's size in memory in bytes, estimated until it is loaded
    asked_at: float
    # The user whose share of the cache memory includes this entry. Each `_Stage` indexes its entries by user, so remove
    # the entry from its stage before changing this field.
    user: str
    payer: Hashable
    prepaid: int = 0
    stage: _Stage[K, V] | None = None
    ended_at: float = 0.0  # when the last load attempt ended
    is_optional: bool = False  # whether this is an optional load that no reader has used yet
    value: V | None = None
    error: BaseException | None = None
    waiters: dict[Resume, None] = field(default_factory=dict)


class _Entries(dict[K, _Entry[K, V]]):
    """Cache entries in insertion order, with their total size in `weight`."""

    weight = 0

    def first(self) -> _Entry[K, V]:
        return next(iter(self.values()))


class _Stage(_Entries[K, V]):
    """The cache entries that are in one state, such as waiting or loading. `users` has the same entries by user."""

    def __init__(self) -> None:
        self.users: dict[str, _Entries[K, V]] = {}

    def add(self, entry: _Entry[K, V]) -> None:
        for entries in self, self.users.setdefault(entry.user, _Entries()):
            entries[entry.key] = entry
            entries.weight += entry.weight

    def remove(self, entry: _Entry[K, V]) -> None:
        for entries in self, self.users[entry.user]:
            del entries[entry.key]
            entries.weight -= entry.weight
        if not self.users[entry.user]:
            del self.users[entry.user]

    def weight_of(self, user: str) -> int:
        return self.users[user].weight if user in self.users else 0


def is_loss(error: BaseException | None) -> bool:
    """Return whether `error` means that an object is missing or damaged, which only an operator can fix."""
    return isinstance(error, ObjectMissing | ObjectDamaged)


class LoadCache(Generic[K, V]):
    """Loads values from `source`, and caches them within `budget_bytes`. `threads` must be a pool of size THREADS."""

    def __init__(
        self,
        source: Source[K, V],
        budget_bytes: int,
        *,
        counters: ReadCounters,
        clock: Clock,
        threads: Threads,
        queue: Queue,
        throttle: Throttle | None = None,
    ) -> None:
        self._source, self._budget, self._counters, self._throttle = source, budget_bytes, counters, throttle
        self._clock, self._threads, self._queue = clock, threads, queue
        self._entries: dict[K, _Entry[K, V]] = {}
        self._waiting, self._loading, self._failed = _Stage[K, V](), _Stage[K, V](), _Stage[K, V]()
        self._held, self._read, self._lapsed = _Stage[K, V](), _Stage[K, V](), _Stage[K, V]()
        # The bytes that optional loads, such as read-ahead, may still waste on values that nobody uses.
        self._credit = 2 * budget_bytes
        self._report_at = self._succeeded_at = -inf
        self._timer: Timer | None = None
        self._is_stopped = False

    def __contains__(self, key: K) -> bool:
        """Return whether `key` is cached or already being loaded, so that `get` would start no new load."""
        return key in self._entries

    def get(
        self, key: K, waiter: Resume, *, optional: bool = False, meter: LoadMeter = UNMETERED
    ) -> V | None:
        """Return the cached value for `key`, and protect it from eviction for a short time.

        If it is not in memory, start a load, return None, and call `waiter` after the next attempt. An `optional`
        load is skipped if there is no spare room, and `waiter` is then never called. A new load is charged to
        `meter`, whose quota the caller must have checked.
        """
        entry = self._entries.get(key) or self._add(key, meter, optional=optional)
        if entry is None:
            return None
        if entry.user != meter.user:
            self._share(entry, meter.user)
        self._touch(entry)
        if entry.value is None:
            entry.waiters[waiter] = None
        return entry.value

    def load(self, key: K, done: Resume, *, meter: LoadMeter = UNMETERED) -> None:
        """Call `done` with the value for `key`. If it is not cached, `done` gets the next load's value or error."""
        if (value := self.get(key, done, meter=meter)) is not None:
            done(value, None)

    def use(self, key: K) -> V | None:
        """Return the value for `key` and mark it as used, or return None if it is not in memory. Never starts a load."""
        entry = self._entries.get(key)
        if entry is None:
            return None
        entry.is_optional = False
        self._touch(entry)
        return entry.value

    def release(self, key: K) -> None:
        """Allow the value for `key` to be evicted, because its reader has finished."""
        entry = self._entries.get(key)
        if entry is not None and entry.value is not None:
            self._credit = min(self._credit + entry.weight // READ_PER_WASTED, 2 * self._budget)
            entry.is_optional = False
            self._move(entry, self._read)
            self._begin_waiting()

    def prepaid(self, key: K, meter: LoadMeter) -> int:
        """Return the bytes of an entry that were charged to the quota of `meter` with the load, but are not yet sent."""
        entry = self._entries.get(key)
        return entry.prepaid if entry is not None and entry.payer == meter.payer else 0

    def take_prepaid(self, key: K, meter: LoadMeter, size: int) -> int:
        """Deduct up to `size` bytes from the entry's `prepaid` count, and return the number deducted."""
        if taken := min(size, self.prepaid(key, meter)):
            self._entries[key].prepaid -= taken
        return taken

    def not_loaded(self, key: K) -> NotLoaded:
        """Return a NotLoaded exception for `key`, with the error of its last load if that failed."""
        entry = self._entries.get(key)
        error = None if entry is None else entry.error
        return NotLoaded("" if error is None else str(error) or repr(error), is_lost=is_loss(error))

    def has_spare_room(self, weight: int) -> bool:
        """Return whether an optional load of `weight` bytes would start.

        Half of the budget is reserved for required loads.
        """
        busy = self._loading.weight + self._held.weight
        return (
            not self._waiting
            and len(self._loading) < THREADS
            and busy + weight <= min(self._budget // 2, self._credit)
            and self._may_load()
        )

    def stop(self) -> None:
        """Begin no more loads, and call no more waiters."""
        self._is_stopped = True
        if self._timer is not None:
            self._timer.cancel()

    # -- Scheduling and running loads from the bucket

    def _add(self, key: K, meter: LoadMeter, *, optional: bool) -> _Entry[K, V] | None:
        size = self._source.stored_bytes(key)
        weight = max(size * self._source.expansion, ENTRY_BYTES_MIN)
        if optional and not self.has_spare_room(weight):
            return None
        meter.charge(size)
        entry: _Entry[K, V] = _Entry(
            key, weight, self._clock.monotonic(), meter.user, meter.payer, prepaid=size, is_optional=optional
        )
        self._entries[key] = entry
        self._move(entry, self._waiting)
        self._begin_waiting()
        self._set_timer()
        return entry

    def _share(self, entry: _Entry[K, V], user: str) -> None:
        """Move an existing entry to the memory share of `user`, who has requested the same key as its current user.

        The entry moves only if its load is waiting and would start sooner in the queue of `user`, or if it is loaded and
        no reader is using it.
        """
        stage, lines = entry.stage, self._waiting.users
        is_sooner = stage is self._waiting and len(lines.get(user, ())) + 1 < len(lines[entry.user])
        if is_sooner or stage is self._read or stage is self._lapsed:
            self._move(entry, None)
            entry.user = user
            self._move(entry, stage)
        if is_sooner:
            self._begin_waiting()

    def _may_load(self) -> bool:
        throttle = self._throttle
        return not self._is_stopped and (throttle is None or throttle.portion(self._clock.monotonic()) > 0)

    def _begin_waiting(self) -> None:
        while self._waiting and len(self._loading) < 2 * THREADS and self._may_load():
            lines = self._waiting.users
            entry = lines[min(lines, key=self._busy_bytes)].first()
            if not self._make_room(entry):
                return
            # Move this user to the end, so that other users with the same memory usage are served first.
            lines[entry.user] = lines.pop(entry.user)
            self._move(entry, self._loading)
            self._evict()
            self._counters.loads += 1
            if self._throttle is not None:
                self._throttle.take(self._source.stored_bytes(entry.key), self._clock.monotonic())
            self._threads.run(partial(self._source.load, entry.key), partial(self._load_ended, entry))

    def _busy_bytes(self, user: str) -> int:
        return self._loading.weight_of(user) + self._held.weight_of(user)

    def _make_room(self, entry: _Entry[K, V]) -> bool:
        """Return whether the load of `entry` fits in the budget, making other users' entries evictable if necessary.

        For fairness, another user gives up an entry only if that user is left with at least as much memory as the
        requesting user will have after the load.
        """
        while (busy := self._loading.weight + self._held.weight) and busy + entry.weight > self._budget:
            if not self._held:
                return False
            oldest = self._held.users[max(self._held.users, key=self._busy_bytes)].first()
            if self._busy_bytes(oldest.user) - oldest.weight < self._busy_bytes(entry.user) + entry.weight:
                return False
            self._move(oldest, self._lapsed)
        return True

    def _load_ended(self, entry: _Entry[K, V], value: V | None, error: BaseException | None) -> None:
        if self._is_stopped:
            return
        entry.ended_at = entry.asked_at = self._clock.monotonic()
        if value is None:
            assert error is not None
            self._report(error)
            # Drop the error's context and traceback, because their frames would keep the damaged bytes in memory.
            error.__context__ = None
            entry.error = error.with_traceback(None)
            self._move(entry, self._failed)
        else:
            self._move(entry, None)
            entry.value, entry.error, self._succeeded_at = value, None, entry.ended_at
            entry.weight = max(self._source.memory_bytes(value), ENTRY_BYTES_MIN)
            self._move(entry, self._held)
            self._counters.loaded_bytes += self._source.stored_bytes(entry.key)
            self._evict()
        self._begin_waiting()
        self._tell(entry)

    def _report(self, error: BaseException) -> None:
        self._counters.errors += 1
        if (now := self._clock.monotonic()) < self._report_at:
            return
        self._report_at = now + REPORT_SECONDS
        if is_loss(error):
            cure = (
                "put the object back in the bucket. Run `kbroker backup verify URL` to list all lost objects "
                "(docs/tiered-losses.md#an-object-is-lost)"
            )
            logger.error("tiered records unreadable", why=str(error), cure=cure)
        elif isinstance(error, BucketError):
            logger.warning("readers wait for the bucket", why=str(error))
        else:
            logger.exception("tiered records unreadable", error)

    def _tell(self, entry: _Entry[K, V]) -> None:
        waiters, entry.waiters = entry.waiters, {}
        for waiter in waiters:
            try:
                waiter(entry.value, entry.error)
            except Exception as raised:  # noqa: BLE001 - an error boundary, so that the other waiters are called
                self._queue.report(raised)

    # -- Expiring and evicting cache entries

    def _move(self, entry: _Entry[K, V], stage: _Stage[K, V] | None) -> None:
        if entry.stage is not None:
            entry.stage.remove(entry)
        entry.stage = stage
        if stage is not None:
            stage.add(entry)

    def _touch(self, entry: _Entry[K, V]) -> None:
        now = entry.asked_at = self._clock.monotonic()
        if entry.value is not None and entry.stage is not self._held:
            self._move(entry, self._held if now < entry.ended_at + HOLD_SECONDS_MAX else self._lapsed)

    def _evict(self) -> None:
        room = max(self._budget - self._loading.weight - self._held.weight, 0)
        while self._read.weight + self._lapsed.weight > room:
            self._drop((self._read or self._lapsed).first())

    def _drop(self, entry: _Entry[K, V]) -> None:
        self._move(entry, None)
        del self._entries[entry.key]
        if entry.value is not None and entry.is_optional:
            self._credit = max(self._credit - entry.weight, 0)

    def _set_timer(self) -> None:
        if self._timer is None and self._entries and not self._is_stopped:
            self._timer = self._clock.call_at(self._clock.monotonic() + TICK_SECONDS, self._tick)

    def _tick(self) -> None:
        self._timer, now = None, self._clock.monotonic()
        for entry in list(self._held.values()):
            if now >= min(entry.asked_at + HOLD_SECONDS, entry.ended_at + HOLD_SECONDS_MAX):
                self._move(entry, self._lapsed)
        due = [
            each for each in self._failed.values() if each.waiters and now >= each.ended_at + RETRY_SECONDS
        ]
        for entry in due:
            if entry is due[0] or entry.ended_at <= self._succeeded_at:
                self._move(entry, self._waiting)
        since = now - IDLE_SECONDS
        idle = [e for e in self._entries.values() if e.asked_at <= since and e.stage is not self._loading]
        for entry in idle:
            self._drop(entry)
        self._begin_waiting()
        self._set_timer()
        for entry in idle:
            entry.error = BucketUnavailable("earlier reads from the bucket have not finished")
            self._tell(entry)
