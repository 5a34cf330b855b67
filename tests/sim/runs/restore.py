"""The end of a run with a backup: a new cluster of any size is restored from a point, and clients read all of it."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from random import Random

from kbroker.cluster.names import INTERNAL_TOPICS
from tests.sim.checks.points import Saved, point_numbers
from tests.sim.client import EARLIEST
from tests.sim.cluster import SimCluster
from tests.sim.runs.transactions import LEDGER
from tests.sim.transactional import SimProducer, read_committed, stable_offset
from tests.sim.world.bucket import URL
from tests.sim.world.scheduler import require

RESTORE_SECONDS_MAX = 120.0
# Open transactions end with the restore, not with their time-outs.
DECIDED_SECONDS = 1.5


def check_restore(
    objects: Mapping[str, bytes],
    number: int,
    options: dict[str, str],
    seed: int,
    *,
    failing: float = 0.0,
    show_log: bool = True,
) -> None:
    """Restore a point through a crash and a share of `failing` requests. Clients must see just what the point holds."""
    random = Random(f"restore {seed}")
    # Not by its time, which a skewed clock may have put out of order.
    source = {name: data for name, data in objects.items() if point_numbers([name]) <= [number]}
    size = random.choice((1, 1, 2, 3, 3))
    options = options | {"kbroker.restore.url": URL, "kbroker.bucket.url": "s3://simulated/restored"}
    options["kbroker.bucket.interval.ms"] = "60000"
    with SimCluster(size, seed=seed, voters=0 if size == 1 else size, options=options) as sim:
        sim.log_failures = show_log
        sim.store.objects.update(source)
        sim.store.faults["down"] = failing
        for broker in sim.brokers:
            broker.start()
        sim.run(random.uniform(0, random.choice((0.1, 1, 2))))
        victim = random.choice(sim.brokers)
        random.choice((victim.kill, victim.power_cut))()
        victim.start()
        sim.until(
            lambda: all(each.serving or each.error for each in sim.brokers),
            RESTORE_SECONDS_MAX,
            "the restore",
        )
        sim.start()
        sim.store.faults.clear()
        sim.wait(_read_all(sim, Saved(source, number)))
        require(source == sim.store.objects, "a restore has written to its source")


async def _read_all(sim: SimCluster, saved: Saved) -> None:
    await asyncio.sleep(DECIDED_SECONDS)
    client = sim.client
    require(saved.state.topics.keys() <= sim.newest.state.topics.keys(), "topic lost: in a restore")
    for (topic, index), log in saved.logs.items():
        if topic in INTERNAL_TOPICS:
            continue
        start = await client.list_offset(topic, index, EARLIEST)
        found, expected = (
            await read_committed(client, topic, index, start=start),
            saved.committed(topic, index),
        )
        if "compact" in saved.state.topic_config(topic).get("cleanup.policy", ""):
            require(set(_places(found)) <= set(_places(expected)), f"restore differs: {topic} has {found}")
            found, expected = _last_values(found), _last_values(expected)
        require(found == expected, f"restore differs: {topic}-{index} has {found}, not {expected}")
        end = await client.produce(topic, index, b"after the restore", key=b"new")
        require(
            start == log.entry.start and end >= log.entry.end, f"offsets moved: {topic} has {start} to {end}"
        )
    for (group, topic, index), offset in saved.offsets().items():
        found = await (
            stable_offset(client, group, topic) if index == 0 else client.committed(group, topic, index)
        )
        require(found == offset, f"restore differs: {group} is at {found}, not {offset}")
    if LEDGER in saved.logs:
        producer = await SimProducer(client, "transactions-2").init()
        await producer.send(*LEDGER, b"a new transaction")
        await producer.end(commit=True)


def _places(records: list) -> list[tuple[int, bytes | None]]:
    return [(each.offset, each.value) for each in records]


def _last_values(records: list) -> dict:
    """Return the last record of each key that has a value: the new cluster compacts too."""
    return {key: each for key, each in {each.key: each for each in records}.items() if each.value is not None}
