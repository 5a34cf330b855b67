"""Faults of a disk that keeps its data: it is slow, full, or fails."""

from __future__ import annotations

import asyncio

from tests.sim.faults.strike import Strike
from tests.sim.world.scheduler import require


async def slow(strike: Strike) -> bool:
    victim = strike.victim
    victim.disk_seconds, before = strike.random.choice((0.05, 0.5, 3.0)), victim.disk.operations
    strike.sim.log.note(victim.name, f"disk takes up to {victim.disk_seconds} s")
    await strike.last()
    strike.sim.log.note(victim.name, "disk is fast again")
    victim.mend_disk()
    return victim.disk.operations > before


async def limit(strike: Strike) -> bool:
    victim, before = strike.victim, strike.victim.disk.operations
    victim.limit_disk(strike.random.choice((30e3, 300e3)))
    await strike.last()
    strike.sim.log.note(victim.name, "disk is fast again")
    victim.mend_disk()
    return victim.disk.operations > before


async def saturate(strike: Strike) -> bool:
    """Limit all disks alike, and let one broker fall behind the others."""
    victim, rate = strike.victim, strike.random.choice((30e3, 100e3))
    with strike.on_the_others() as others:
        brokers = [victim, *(each.victim for each in others)]
        for broker in brokers:
            broker.limit_disk(rate)
        victim.pause()
        await strike.pause()
        victim.resume()
        await asyncio.sleep(strike.random.uniform(1, 4))
        is_saturated = any(each.serving and each.node.directory.admission.is_saturated for each in brokers)
        strike.sim.log.note("-", "disks are fast again")
        for broker in brokers:
            broker.mend_disk()
    return is_saturated


async def fail(strike: Strike, *, code: int, operations: tuple[str, ...]) -> bool:
    victim, failed = strike.victim, []

    def fails(operation: str, path: str) -> bool:
        if operation in operations:
            failed.append(path)
        return operation in operations

    victim.fail_disk(code, fails)
    await strike.last()
    strike.sim.log.note(victim.name, "disk works again")
    victim.mend_disk()
    await asyncio.sleep(0.05)
    if failed and (not victim.serving or victim.node.failure):
        await strike.stop()
        victim.start()
    return bool(failed)


async def fill(strike: Strike) -> bool:
    """Leave a serving broker 0 bytes. It must go on without a restart."""
    victim, disk = strike.victim, strike.victim.disk
    if not victim.serving or strike.stage.repairs.expects_exit(victim):
        return False
    before = len(disk.log)
    victim.fill_disk(stays=strike.random.random() < 0.5)
    await strike.last()
    victim.free_disk()
    require(victim.running, f"ended by itself: {victim}: {victim.error}")
    return any(operation == "append" for operation, _ in disk.log[before:])
