"""Faults of the runs with a backup: those of the object store, and the stop of the cluster."""

from __future__ import annotations

import asyncio
import re
from contextlib import suppress

from kbroker.bucket import layout
from kbroker.errors import KafkaError
from tests.sim.checks.points import check_holds, committed_ends, point_in, point_numbers
from tests.sim.cluster import SimCluster
from tests.sim.faults.strike import Strike
from tests.sim.runs.stage import TABLE
from tests.sim.world.bucket import REQUEST_SECONDS

# Compaction first waits for the bucket, and then takes three rounds to drop a tombstone.
EXPIRY_SECONDS_MAX = 24.0
SAVING_SECONDS_MAX = 10.0
LAST_POINT = re.compile(r"last restore point is whole point=(\d+)")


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


async def protect(strike: Strike) -> bool:
    """Refuse to delete young objects, or all, as a retention policy does."""
    store, hits = strike.sim.store, strike.sim.store.hits
    store.protected_seconds = strike.random.choice((3, 1e6))
    strike.sim.log.note("bucket", f"objects are protected for {store.protected_seconds} s")
    await asyncio.sleep(strike.random.uniform(2, 7))
    store.protected_seconds = 0
    return store.hits > hits


async def miss_tombstone(strike: Strike) -> bool:
    """Keep the bucket down from a key's deletion until compaction has dropped its tombstone."""
    sim, key = strike.sim, b"saved %d" % strike.random.getrandbits(32)
    client = sim.new_client("bucket's tombstones")
    client.timeout_seconds = client.retry_seconds = 3.0

    def has_expired() -> bool:
        leader = sim.newest and sim.leader_of(*TABLE)
        return bool(leader) and not any(key in leader.read(name) for name in leader.files("table-0/*.log"))

    try:
        await client.produce(*TABLE, b"to be deleted", key=key)
        # An entry is read from the log again if it is twice as large, or if it has only small extents.
        for number in range(12):
            end = await client.produce(*TABLE, bytes(200), key=b"lasting %d" % number)
    except KafkaError:
        return False
    if not await strike.until(lambda: _saved_end(sim) > end, SAVING_SECONDS_MAX):
        return False
    sim.log.note("bucket", "down, until a tombstone has expired")
    sim.store.faults["down"], until = 1.0, sim.now + EXPIRY_SECONDS_MAX
    with suppress(KafkaError):
        await client.produce(*TABLE, None, key=key)
        while not has_expired() and sim.now < until:
            await client.produce(*TABLE, b"fills a segment " * 18, key=b"filler")
            await asyncio.sleep(1)
    sim.store.faults.pop("down", None)
    return has_expired()


def _saved_end(sim: SimCluster) -> int:
    """Return the end of the compacted partition in the newest point."""
    if not (point_numbers(sim.store.objects) and sim.newest and TABLE[0] in sim.newest.state.topics):
        return 0
    key = sim.newest.state.topics[TABLE[0]].id, TABLE[1]
    return next((entry.end for entry in point_in(sim.store.objects).entries if entry.key == key), 0)


async def stop_of_all(strike: Strike) -> bool:
    """Stop all free brokers within a second, and check the last points that they promise."""
    sim, histories = strike.sim, strike.stage.replicas.histories
    skew, first_line = strike.random.choice((0, 0.05, 1)), len(sim.log.lines)

    def lines(*names: str) -> str:
        return "\n".join(each.text for each in sim.log.lines[first_line:] if each.speaker in names)

    async def stop(one: Strike) -> None:
        await asyncio.sleep(strike.random.uniform(0, skew))
        ends = committed_ends(histories)
        await one.stop()
        if promised := LAST_POINT.search(lines(one.victim.name)):
            check_holds(sim.store.all_stored, int(promised[1]), ends)
            strike.stage.counts["last points of a stop"] += 1

    with strike.on_the_others() as others:
        strikes = (strike, *others)
        is_healthy = len(strikes) == len(sim.brokers) and all(
            each.serving and each.node.health.why_not_ready is None for each in sim.brokers
        )
        await asyncio.gather(*map(stop, strikes))
        logged = lines(*(each.name for each in sim.brokers))
        if (
            is_healthy
            and "stop without a whole last" not in logged
            and (numbers := LAST_POINT.findall(logged))
        ):
            check_holds(sim.store.all_stored, max(map(int, numbers)), committed_ends(histories))
            strike.stage.counts["last points of a whole cluster"] += 1
        await asyncio.gather(*(each.start_later() for each in strikes))
    return True
