"""`ReadStep`: decides when a fetch that is not answered at once reads again. Fetch and ShareFetch both use it.

A request reads when a partition has moved, when a thread has loaded the batch headers that the page cache lacked, and
when its time is over. Knows no API and no partition.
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

# A request waits no longer than this, whatever it says: while its connection is not read from nobody sees that the
# client has gone, and its session's slot and what it follows stay taken. As long as systems keep their half of a closed
# connection; the default of clients is half a second.
WAIT_MS_MAX: Final = 60_000


class Reader(Protocol):
    """A request that waits for records."""

    __slots__ = ()

    def look(self) -> None:
        """Read, with `ReadStep.waits` as `wait`. Then call `load` or `wait_for_records`, or answer."""

    def failed(self, error: BaseException) -> None:
        """End the request: `look` has raised."""


class ReadStep(Settler):
    """Calls `look` of one request until `end`."""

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
        self._over_at = 0.0  # the timer's time
        self._settle_requested = False
        self.is_loading = False
        self._loads = 0
        self._is_hurried = False
        self.is_over = wait_ms <= 0  # the request is answered with whatever it finds

    @property
    def waits(self) -> bool:
        """Whether the next read may wait for the disk on the loop."""
        return self._loads >= LOADS_MAX or self._is_hurried

    def load(self, not_cached: Iterable[NotCached]) -> None:
        """Have a thread load batch headers, and look again then."""
        self.is_loading = True
        self._loads += 1
        threads = read_threads(self._services.directory.threads)
        threads.run(partial(_load_headers, list(not_cached)), self._loaded)

    def read_whole(self) -> None:
        """Note that a read needed no further load: the next one gets threads again."""
        self._loads = 0

    def wait_for_records(self) -> None:
        """Note that a whole read has found too little. The request's time counts from the first call."""
        self.read_whole()
        if self._timer is None:
            clock = self._services.clock
            self._over_at = clock.monotonic() + self._wait_ms * 0.001
            self._timer = clock.call_at(self._over_at, self.time_over)

    def wait_at_least(self, wait_ms: int) -> None:
        """Lengthen the request's time, before the first `wait_for_records`."""
        self._wait_ms, self.is_over = max(self._wait_ms, wait_ms), self._is_hurried

    def wait_at_most(self, wait_ms: int) -> None:
        """Note that a whole read has found too little, and let the time be over after `wait_ms` at the latest."""
        clock = self._services.clock
        self.wait_for_records()
        when = clock.monotonic() + wait_ms * 0.001
        if self._timer is not None and when < self._over_at:
            self._timer.cancel()
            self._over_at, self._timer = when, clock.call_at(when, self.time_over)

    def ready(self) -> None:
        """Look once all partitions have settled in this turn: one has moved."""
        if not self._settle_requested:
            self._settle_requested = True
            self._services.turn.settle(self)

    def time_over(self) -> None:
        """Look for the last time."""
        self.is_over = True
        self._look()

    def hurry(self) -> None:
        """Look for the last time now, even during a load. The loop reads what is not cached."""
        self._is_hurried, self.is_loading = True, False
        self.time_over()

    def end(self) -> None:
        """Look no more."""
        self._reader = None
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def settle(self) -> None:
        """Look, now that all partitions have settled."""
        self._settle_requested = False
        self._look()

    def failed(self, error: BaseException) -> None:
        """Pass an error on to the request."""
        if self._reader is not None:
            self._reader.failed(error)

    def _loaded(self, _: None, error: BaseException | None) -> None:
        self.is_loading = False
        if error is not None:  # the loop reads by itself, so that the log reports it
            self._loads = LOADS_MAX
        self._look()

    def _look(self) -> None:
        reader = self._reader
        if reader is None or self.is_loading:
            return
        try:
            reader.look()
        except Exception as error:  # noqa: BLE001 - a door: timers and the ends of threads call this
            reader.failed(error)


def _load_headers(not_cached: list[NotCached]) -> None:
    for headers in not_cached:
        headers.load()
