"""`ReadStep` decides when a waiting Fetch or ShareFetch request reads its partitions again.

A request reads again when a partition has changed, when a thread has loaded batch headers that were not in the page
cache, and when its wait time expires.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial
from typing import Final, Protocol

from kbroker.net.regions import LOADS_MAX, read_threads
from kbroker.seams import Timer
from kbroker.server.services import Services
from kbroker.storage.segments.scan import NotCached
from kbroker.turn import Settler

# The maximum wait, whatever the request specifies. A paused connection does not notice that its client has disconnected,
# so the session and its partitions would stay allocated. The value matches how long operating systems keep a half-closed
# connection, and is far above the clients' default of 500 ms.
WAIT_MS_MAX: Final = 60_000


class Reader(Protocol):
    """A request that waits for records."""

    __slots__ = ()

    def look(self) -> None:
        """Read the partitions, blocking on the disk only if `ReadStep.waits` is true.

        Then either respond, or call `ReadStep.load` or `ReadStep.wait_for_records`.
        """

    def failed(self, error: BaseException) -> None:
        """Fail the request, because `look` raised `error`."""


class ReadStep(Settler):
    """The scheduler of one waiting request's reads. It calls `Reader.look` for each read, until `end` is called."""

    __slots__ = (
        "_is_hurried",
        "_loads",
        "_over_at",
        "_reader",
        "_services",
        "_settle_requested",
        "_timer",
        "_wait_ms",
        "is_loading",
        "is_over",
    )

    def __init__(self, services: Services, reader: Reader, wait_ms: int) -> None:
        self._services = services
        self._reader: Reader | None = reader
        self._wait_ms = min(wait_ms, WAIT_MS_MAX)
        self._timer: Timer | None = None
        self._over_at = 0.0  # the monotonic time at which `_timer` fires
        self._settle_requested = False
        self.is_loading = False
        self._loads = 0
        self._is_hurried = False
        self.is_over = wait_ms <= 0  # whether the request must respond with whatever it finds

    @property
    def waits(self) -> bool:
        """Whether the next read may block the event loop on the disk."""
        return self._loads >= LOADS_MAX or self._is_hurried

    def waiting_since(self) -> float | None:
        """Return the monotonic time at which the wait for records began, or None if it has not begun."""
        return None if self._timer is None else self._over_at - self._wait_ms * 0.001

    def load(self, not_cached: Iterable[NotCached]) -> None:
        """Load batch headers into the page cache in a thread, and then read again."""
        self.is_loading = True
        self._loads += 1
        threads = read_threads(self._services.directory.threads)
        threads.run(partial(_load_headers, list(not_cached)), self._loaded)

    def read_whole(self) -> None:
        """Record that a read completed from the page cache, so that the next cache miss may use a thread again."""
        self._loads = 0

    def wait_for_records(self) -> None:
        """Wait for more records after a complete read found too few. The wait time starts at the first call."""
        self.read_whole()
        if self._timer is None:
            clock = self._services.clock
            self._over_at = clock.monotonic() + self._wait_ms * 0.001
            self._timer = clock.call_at(self._over_at, self.time_over)

    def wait_at_least(self, wait_ms: int) -> None:
        """Extend the wait time to at least `wait_ms`. Call this before the first `wait_for_records`."""
        self._wait_ms, self.is_over = max(self._wait_ms, wait_ms), self._is_hurried

    def wait_at_most(self, wait_ms: int) -> None:
        """Wait for more records as `wait_for_records` does, but for at most `wait_ms` from now."""
        clock = self._services.clock
        self.wait_for_records()
        when = clock.monotonic() + wait_ms * 0.001
        if self._timer is not None and when < self._over_at:
            self._timer.cancel()
            self._over_at, self._timer = when, clock.call_at(when, self.time_over)

    def ready(self) -> None:
        """Schedule a read for the end of this loop iteration, because a partition has changed."""
        if not self._settle_requested:
            self._settle_requested = True
            self._services.turn.settle(self)

    def time_over(self) -> None:
        """End the wait, and read for the last time."""
        self.is_over = True
        self._look()

    def hurry(self) -> None:
        """Read for the last time now, even if a thread is loading. Uncached data is read on the event loop."""
        self._is_hurried, self.is_loading = True, False
        self.time_over()

    def end(self) -> None:
        """Cancel the timer, and stop reading for the request."""
        self._reader = None
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def settle(self) -> None:
        """Run the read that `ready` scheduled, now that the partitions have applied this iteration's changes."""
        self._settle_requested = False
        self._look()

    def failed(self, error: BaseException) -> None:
        """Pass an error on to the request."""
        if self._reader is not None:
            self._reader.failed(error)

    def _loaded(self, _: None, error: BaseException | None) -> None:
        self.is_loading = False
        # Repeat the read on the event loop, so that the partition's log reports the error.
        if error is not None:
            self._loads = LOADS_MAX
        self._look()

    def _look(self) -> None:
        reader = self._reader
        if reader is None or self.is_loading:
            return
        try:
            reader.look()
        except Exception as error:  # noqa: BLE001 - an error boundary: timers and the ends of threads call this
            reader.failed(error)


def _load_headers(not_cached: list[NotCached]) -> None:
    for headers in not_cached:
        headers.load()
