"""`Asking`: the waits of a member's start and stop for the cluster. Each event of the cluster wakes them."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

from kbroker.cooperative import Resume
from kbroker.errors import ErrorCode, KafkaError
from kbroker.observe import logs
from kbroker.seams import Clock

logger = logs.get_logger("cluster")

LINE_SECONDS = 5.0  # between two log lines of a broker that waits for the cluster


class Asking:
    """One wait at a time, and the error that ends the start."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._refusal: BaseException | None = None
        self._event = asyncio.Event()

    def wake(self) -> None:
        """Note that something has happened which a start or a stop may wait for."""
        self._event.set()

    def refuse(self, error: BaseException) -> None:
        """End the start with this error, unless it has one."""
        self._refusal = self._refusal or error
        self._event.set()

    async def until(self, there: Callable[[], bool], seconds_max: float) -> bool:
        """Wait until `there()`, or until the time is over. Return which it was."""
        over = False

        def end() -> None:
            nonlocal over
            over = True
            self._event.set()

        timer = self._clock.call_at(self._clock.monotonic() + seconds_max, end)
        try:
            while not (over or there()):
                self._event.clear()
                await self._event.wait()
        finally:
            timer.cancel()
        return there()

    async def for_as_long_as_it_takes(self, there: Callable[[], bool], why: Callable[[], str]) -> None:
        """Wait until `there()`, and say meanwhile why. Raise the error that ends the start."""
        while not await self.until(lambda: there() or self._refusal is not None, LINE_SECONDS):
            logger.warning("waiting for the cluster", why=why())
        if self._refusal is not None:
            raise self._refusal

    async def insist(self, ask: Callable[[Resume], None], why: Callable[[], str]) -> None:
        """Ask the cluster's log again after each time-out, until it has answered."""
        outcomes: list[BaseException | None] = []

        def done(result: Any, error: BaseException | None) -> None:
            if isinstance(error, KafkaError) and error.code == ErrorCode.REQUEST_TIMED_OUT:
                self._clock.call_at(self._clock.monotonic(), ask_again)
            else:
                outcomes.append(error)
                self._event.set()

        def ask_again() -> None:
            if not outcomes:
                ask(done)

        ask(done)
        try:
            await self.for_as_long_as_it_takes(lambda: bool(outcomes), why)
        finally:
            outcomes.append(None)  # a start that has ended asks no more
        if outcomes[0] is not None:
            raise outcomes[0]
