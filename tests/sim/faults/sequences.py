"""Sequences: brokers end with bytes in the page cache only, start again, take writes, and all lose their power."""

from __future__ import annotations

import asyncio
import errno
from collections.abc import Awaitable, Callable

from tests.sim.faults import disks, processes
from tests.sim.faults.strike import Strike

SERVING_SECONDS_MAX = 4.0


async def kill_of_all(strike: Strike) -> bool:
    return await _then_power_cut(strike, processes.kill, of_all=True)


async def failed_fsync(strike: Strike) -> bool:
    return await _then_power_cut(strike, lambda each: disks.fail(each, code=errno.EIO, operations=("sync",)))


async def moved_directory(strike: Strike) -> bool:
    return await _then_power_cut(strike, _move)


async def _move(strike: Strike) -> bool:
    await strike.stop_or_kill()
    strike.victim.move_directory()
    strike.victim.start()
    return True


async def _then_power_cut(
    strike: Strike, ending: Callable[[Strike], Awaitable[bool]], *, of_all: bool = False
) -> bool:
    with strike.on_the_others() as others:
        everyone = (strike, *others)
        ended = await asyncio.gather(*map(ending, everyone if of_all else [strike]))
        await asyncio.sleep(0.1)
        await strike.until(lambda: all(each.victim.serving for each in everyone), SERVING_SECONDS_MAX)
        await asyncio.sleep(strike.random.uniform(0, 1))
        await asyncio.gather(*map(processes.power_cut, everyone))
    return all(ended)
