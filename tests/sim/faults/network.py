"""Faults of the network between brokers. Clients reach every broker."""

from __future__ import annotations

import itertools
from collections.abc import Callable
from functools import partial

from tests.sim.broker import SimBroker
from tests.sim.faults.strike import Strike

Routes = list[tuple[SimBroker, SimBroker]]

# Of each connection. A run's records are small, so the lowest rate is about what its clients write.
SLOW_BYTES_PER_SECOND = (2_000, 5_000, 50_000)
DNS_CACHE_SECONDS = (0.0, 2.0, 30.0, 30.0)


async def partition(strike: Strike, *, both_ways: bool) -> bool:
    return await _impair(strike, strike.sim.cut, _routes(strike, both_ways))


async def refuse(strike: Strike) -> bool:
    return await _impair(strike, strike.sim.refuse, _routes(strike, both_ways=True))


async def open_one_way(strike: Strike) -> bool:
    """Let connections be opened in one direction only, as a firewall does that rejects or drops the others."""
    fault = strike.random.choice((strike.sim.refuse, strike.sim.stall))
    return await _impair(strike, fault, _routes(strike, both_ways=False))


async def slow(strike: Strike) -> bool:
    fault = partial(strike.sim.slow, bytes_per_second=strike.random.choice(SLOW_BYTES_PER_SECOND))
    return await _impair(strike, fault, _routes(strike, both_ways=strike.random.random() < 0.5))


async def break_connections(strike: Strike) -> bool:
    other = strike.random.choice([None, *strike.sim.others(strike.victim)])
    return strike.sim.break_connections(strike.victim, other) > 0


async def new_address(strike: Strike) -> bool:
    await strike.stop_or_kill()
    strike.sim.move(strike.victim, dns_seconds=strike.random.choice(DNS_CACHE_SECONDS))
    strike.victim.start()
    await strike.last()
    return True


def _routes(strike: Strike, both_ways: bool) -> Routes:
    """Choose the routes between a minority and all other brokers, or one of them."""
    sim, random, victim = strike.sim, strike.random, strike.victim
    some = [victim, *random.sample(sim.others(victim), random.randrange(len(sim.brokers) // 2))]
    others = sim.others(*some) if random.random() < 0.7 else [random.choice(sim.others(*some))]
    outward, inward = list(itertools.product(some, others)), list(itertools.product(others, some))
    return outward + inward if both_ways else random.choice((outward, inward))


async def _impair(strike: Strike, fault: Callable[[SimBroker, SimBroker], None], routes: Routes) -> bool:
    sim = strike.sim
    before = sim.network.held_up.copy()
    for source, target in routes:
        fault(source, target)
    await strike.last()
    for source, target in routes:
        sim.mend(source, target)
    held_up = sim.network.held_up - before
    return any(held_up[source.ip, target.ip] for source, target in routes)
