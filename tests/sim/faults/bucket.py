"""Faults of the object store. They strike no broker."""

from __future__ import annotations

from kbroker.bucket import layout
from tests.sim.faults.strike import Strike
from tests.sim.world.bucket import REQUEST_SECONDS


async def fail(strike: Strike, fault: str) -> bool:
    """Let a fault of `SimStore` hit all requests, or some."""
    store, hits = strike.sim.store, strike.sim.store.hits
    store.faults[fault] = share = strike.random.choice((0.2, 1.0))
    strike.sim.log.note("bucket", f"{fault}, for {share:.0%} of the requests")
    await strike.last()
    store.faults.pop(fault, None)
    return store.hits > hits


async def slow(strike: Strike) -> bool:
    strike.sim.store.request_seconds = strike.random.choice((0.5, 2, 8))
    strike.sim.log.note("bucket", f"requests take up to {strike.sim.store.request_seconds} s")
    await strike.last()
    strike.sim.store.request_seconds = REQUEST_SECONDS
    return True


async def lose_object(strike: Strike) -> bool:
    """Delete a chunk, a pack or an index, as a wrong lifecycle rule would."""
    store = strike.sim.store
    names = [each for each in store.objects if layout.data_number(each)]
    if not names:
        return False
    name = strike.random.choice(names)
    strike.sim.log.note("bucket", f"{name} is lost")
    store.lost[name] = store.objects.pop(name)
    return True
