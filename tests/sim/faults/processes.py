"""Faults of a process, its clock and its machine's power."""

from __future__ import annotations

import asyncio
import itertools

from kbroker.errors import KafkaError
from tests.sim.faults.strike import Strike
from tests.sim.runs.stage import TABLE
from tests.sim.world.scheduler import require

SKEW_MS_MAX = 30 * 60_000  # brokers refuse timestamps that are an hour ahead
# A jump exceeds the retention of the topic "events", but not the day after which a broker forgets a producer.
JUMP_MS = 4 * 3_600_000, 20 * 3_600_000
# The first round of compaction removes a deleted key's value, and a later one its tombstone.
COMPACTION_ROUNDS = 3


async def kill(strike: Strike) -> bool:
    strike.victim.kill()
    return await strike.start_later()


async def clean_stop(strike: Strike) -> bool:
    await strike.stop()
    return await strike.start_later()


async def pause(strike: Strike) -> bool:
    strike.victim.pause()
    await strike.last()
    strike.victim.resume()
    return True


async def pause_repeatedly(strike: Strike) -> bool:
    for _ in range(strike.random.randint(2, 5)):
        strike.victim.pause()
        await asyncio.sleep(strike.random.uniform(0.3, 1.5))
        strike.victim.resume()
        await asyncio.sleep(strike.random.uniform(0.05, 0.6))
    return True


async def power_cut(strike: Strike) -> bool:
    strike.victim.power_cut(strike.random.choice(("none", "torn")))
    return await strike.start_later()


async def power_cut_of_all(strike: Strike) -> bool:
    with strike.on_the_others() as others:
        await asyncio.gather(*map(power_cut, (strike, *others)))
    return len(others) + 1 == len(strike.sim.brokers)


async def torn_write(strike: Strike) -> bool:
    """Cut the power just before one of the next fsyncs, which may be one of a recovery."""
    victim = strike.victim
    if strike.random.random() < 0.3:
        await kill(strike)
    left = itertools.count(strike.random.randrange(8), -1)
    victim.power_cut_at(lambda operation, _: operation.startswith("sync") and not next(left))
    await strike.until(lambda: not victim.running, 2.0)
    victim.mend_disk()
    require(victim.error is None, f"ended by itself: {victim}: {victim.error}")
    return not victim.running and await strike.start_later()


async def skew_clock(strike: Strike) -> bool:
    victim = strike.victim
    victim.wall_skew_ms = strike.random.randint(-SKEW_MS_MAX, SKEW_MS_MAX)
    victim.clock_rate = strike.random.uniform(0.95, 1.05)
    strike.sim.log.note(victim.name, f"clock is off by {victim.wall_skew_ms} ms")
    return victim.serving


async def jump_clock(strike: Strike) -> bool:
    """Set a running broker's clock far ahead for a while. Its retention must not delete anything because of that."""
    victim = strike.victim
    if not victim.serving:
        return False
    victim.wall_jump_ms = strike.random.randint(*JUMP_MS)
    strike.sim.log.note(victim.name, f"clock jumps ahead by {victim.wall_jump_ms} ms")
    await strike.last()
    victim.wall_jump_ms = 0
    return True


async def miss_tombstone(strike: Strike) -> bool:
    """Keep a broker away while a key is deleted, and for longer than `delete.retention.ms`."""
    key = DoomedKey(strike)
    if not await key.write():
        return False
    await strike.stop_or_kill()
    expired = await key.delete() and await key.expire_tombstone()
    strike.victim.start()
    return expired


class DoomedKey:
    """A new key of the compacted topic. Each method returns whether its writes were acknowledged."""

    def __init__(self, strike: Strike, retry_seconds: float = 1.0) -> None:
        self._client = strike.sim.new_client("tombstones")
        self._client.timeout_seconds, self._client.retry_seconds = 1.0, retry_seconds
        self._key = b"deleted %d" % strike.random.getrandbits(32)

    async def write(self) -> bool:
        return await self._produce(self._key, b"to be deleted")

    async def delete(self) -> bool:
        return await self._produce(self._key, None)

    async def expire_tombstone(self) -> bool:
        for _ in range(COMPACTION_ROUNDS):
            if not await self._produce(b"filler", b"fills a segment " * 18):
                return False
            await asyncio.sleep(1.1)
        return True

    async def _produce(self, key: bytes, value: bytes | None) -> bool:
        try:
            await self._client.produce(*TABLE, value, key=key)
        except KafkaError:
            return False
        return True
