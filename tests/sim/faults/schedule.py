"""The order of a run's faults: one that stays on one broker, or many that overlap and may leave no majority."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence

from tests.sim.broker import DISK_SECONDS, SimBroker
from tests.sim.faults.kinds import AIMED, BUCKET, GROUPS, KINDS, PAGE_CACHE, STAYING
from tests.sim.faults.strike import Strike
from tests.sim.runs.liveness import Liveness
from tests.sim.runs.stage import Stage
from tests.sim.world.scheduler import require

CHANGING_SHARE = 0.5  # of the runs, so many change their voters all the time, beside the other faults
AIMED_SHARE = 0.4  # of the changes of voters, so many meet a further fault


async def overlapping_faults(stage: Stage, kinds: Sequence[str], seconds: float) -> None:
    """Strike for `seconds`, and wait until all faults are undone. Each run has its own mix and pace."""
    sim, random = stage.sim, stage.sim.random
    weights = [random.choice((0.1, 1, 3)) for _ in kinds]
    pause_max, end = random.choice((1.0, 2.0, 4.0)), sim.now + seconds
    faults = []
    aimed = [kind for kind in AIMED if kind in kinds]

    def aim(leader: SimBroker) -> None:
        if aimed and sim.now < end and random.random() < AIMED_SHARE:
            faults.append(stage.spawn(_strike_change(stage, random.choice(aimed), leader)))

    stage.states.on_changing_voters = aim
    if (
        changing := [kind for kind in kinds if kind in GROUPS["voters"]]
    ) and random.random() < CHANGING_SHARE:
        faults.append(stage.spawn(_one_after_another(stage, changing, end)))
    while sim.now < end:
        await _stir(stage)
        faults.append(stage.spawn(_strike(stage, *random.choices(kinds, weights))))
        await asyncio.sleep(random.uniform(0, pause_max))
    for fault in faults:
        await fault


async def staying_fault(stage: Stage, kinds: Sequence[str]) -> None:
    """Keep one broker of a healthy cluster faulty, until the check of liveness has passed."""
    (kind,) = stage.sim.random.choices(kinds, [STAYING.get(each, 0) for each in kinds])
    liveness = Liveness(stage, kind)
    await liveness.connect()
    await _stir(stage)
    if await _strike(stage, kind, liveness.check):
        stage.counts[f"staying {kind}"] += 1


async def lone_fault(stage: Stage, kind: str) -> None:
    """Strike a healthy cluster with a fault whose effect other faults would mostly undo."""
    await _stir(stage)
    await _strike(stage, kind)


async def _one_after_another(stage: Stage, kinds: Sequence[str], end: float) -> None:
    while stage.sim.now < end:
        await _strike(stage, stage.sim.random.choice(kinds))
        await asyncio.sleep(0.1)


async def _strike_change(stage: Stage, kind: str, leader: SimBroker) -> None:
    await asyncio.sleep(stage.sim.random.uniform(0, stage.sim.network.latency[1] + DISK_SECONDS))
    is_under_way = leader.opened and leader.node.cluster.changing_voters
    if await _strike(stage, kind) and is_under_way:
        stage.counts["faults during a change of voters"] += 1


async def _stir(stage: Stage) -> None:
    request_seconds = 6 * stage.sim.network.latency[1] + 2 * DISK_SECONDS
    stage.stir(request_seconds)
    await asyncio.sleep(request_seconds)


async def _strike(stage: Stage, kind: str, staying: Callable[[], Awaitable[None]] | None = None) -> bool:
    free = stage.sim.others(*stage.struck)
    for broker in free:
        require(broker.running, f"ended by itself: {broker}: {broker.error}")
    if not free:
        return False
    controller = stage.sim.controller_now()
    victim = stage.sim.random.choice(free + [controller] * (controller in free))
    under_way = stage.requests_under_way
    stage.struck.append(victim)
    took_effect = await (KINDS | BUCKET | PAGE_CACHE)[kind](Strike(stage, victim, staying))
    stage.struck.remove(victim)
    stage.fault_ended_at[kind, victim] = stage.sim.now
    stage.counts[kind] += took_effect and under_way
    return took_effect
