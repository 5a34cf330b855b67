"""`Strike`: one fault at work on one broker. A kind of fault is a function of it.

Such a function strikes, waits in `last`, undoes what can be undone, and returns whether it took effect.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager

from tests.sim.broker import SimBroker
from tests.sim.runs.stage import Stage
from tests.sim.world.scheduler import require

# A fault lasts up to one of these times: shorter than every time-out, about an election, longer than a session.
LASTS_SECONDS_MAX = (0.05, 0.5, 2.0, 7.0)
STOP_SECONDS_MAX = 60.0


class Strike:
    """A fault that lasts for a random time, or one that stays until `staying` returns."""

    def __init__(
        self, stage: Stage, victim: SimBroker, staying: Callable[[], Awaitable[None]] | None = None
    ) -> None:
        self.stage = stage
        self.sim = stage.sim
        self.random = stage.sim.random
        self.victim = victim
        self.stays = staying is not None
        self.last = staying or self.pause

    async def pause(self) -> None:
        await asyncio.sleep(self.random.uniform(0, self.random.choice(LASTS_SECONDS_MAX)))

    async def until(self, holds: Callable[[], object], seconds: float) -> bool:
        end = self.sim.now + seconds
        while not holds() and self.sim.now < end:
            await asyncio.sleep(0.05)
        return bool(holds())

    async def start_later(self) -> bool:
        await self.last()
        self.victim.start()
        return True

    async def stop(self) -> None:
        self.victim.stop()
        require(
            await self.until(lambda: not self.victim.running, STOP_SECONDS_MAX),
            f"no progress: {self.victim} does not stop",
        )

    async def stop_or_kill(self) -> None:
        if self.random.random() < 0.5:
            await self.stop()
        else:
            self.victim.kill()

    @contextmanager
    def on_the_others(self) -> Iterator[list[Strike]]:
        """Take the brokers on which no fault is at work."""
        others = self.sim.others(*self.stage.struck)
        self.stage.struck += others
        yield [Strike(self.stage, each) for each in others]
        for each in others:
            self.stage.struck.remove(each)
