"""`RenameRetries`: repeats the failed renames with which the removal of a folder begins.

`Removals` retries a removal only once the folder has its `-delete` name. Until then, the failures are counted here, under
the same job. A live folder's name can be taken over by a new log, so its retry can be cancelled.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING

from kbroker.observe import logs
from kbroker.storage.job_failures import JobKind
from kbroker.storage.removal import retry_delay_ms

if TYPE_CHECKING:
    from kbroker.seams import Clock, Timer
    from kbroker.storage.health import DirectoryHealth

logger = logs.get_logger("storage")


class RenameRetries:
    """The pending retries of one log directory, by folder name."""

    def __init__(self, clock: Clock, health: DirectoryHealth) -> None:
        self._clock = clock
        self._health = health
        self._timers: dict[str, Timer] = {}

    def add(self, name: str, attempt: Callable[[], None], error: OSError) -> None:
        """Call `attempt` until it raises no OSError, unless the folder has a retry. `error` is the first failure."""
        if name not in self._timers:
            self._failed(name, attempt, error, 0)

    def cancel(self, name: str) -> None:
        """Stop retrying for a folder, and stop counting it as failing."""
        if (timer := self._timers.pop(name, None)) is not None:
            timer.cancel()
            self._health.job_failures.clear(JobKind.FILE_REMOVAL, name)

    def release(self) -> None:
        """Cancel all retries, because another broker may own the directory from now on."""
        for name in list(self._timers):
            self.cancel(name)

    def _failed(self, name: str, attempt: Callable[[], None], error: OSError, failures: int) -> None:
        self._health.job_failures.add(JobKind.FILE_REMOVAL, name)
        when = self._clock.monotonic() + retry_delay_ms(error, failures) / 1000
        self._timers[name] = self._clock.call_at(when, partial(self._retry, name, attempt, failures + 1))

    def _retry(self, name: str, attempt: Callable[[], None], failures: int) -> None:
        if self._health.failed is not None:
            return  # the next startup continues
        try:
            attempt()
        except OSError as error:
            self._failed(name, attempt, error, failures)
        else:
            self.cancel(name)
            logger.info("removal continues after failures", what=name, failures=failures)
