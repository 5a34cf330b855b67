"""A run that grows a cluster from three brokers to five and shrinks it again, under load and while brokers are killed."""

from __future__ import annotations

import asyncio
from collections import Counter

from kbroker.protocol.messages.own import AlterMovesRequest, DescribeMovesRequest
from tests.sim.cluster import SimCluster
from tests.sim.runs.groups import Commits
from tests.sim.runs.records import IdempotentProducer
from tests.sim.runs.stage import Stage
from tests.sim.world.scheduler import require

SECONDS_MAX = 600.0
OPTIONS = {"broker.session.timeout.ms": "2000", "kbroker.move.bytes.per.second": "4096"}
TOPICS = {"events": (5, 3), "pairs": (2, 2)}  # partitions and replicas
OLD_BATCHES = 6  # of a kilobyte in each partition: a move lasts long enough to be hit


def run_resizing(seed: int) -> Counter[str]:
    """Play the run, and return what happened in it. Raises Violation."""
    with SimCluster(5, seed=seed, voters=3, options=OPTIONS, named=True) as sim:
        stage = Stage(sim)
        sim.client.retry_seconds = SECONDS_MAX
        sim.start(*sim.brokers[:3])
        sim.wait(_fill(sim))
        workloads = [Commits(stage, "events")] + [
            IdempotentProducer(stage, name, index)
            for name, (count, _) in TOPICS.items()
            for index in range(count)
        ]
        working = [stage.spawn(each.run()) for each in workloads]

        sim.start(sim[3], sim[4])
        _ask(sim, AlterMovesRequest(balance=True))
        _kill_during_moves(stage)
        _check_balanced(stage, brokers=5)

        _ask(sim, AlterMovesRequest(remove=[3, 4]))
        _kill_during_moves(stage)
        sim.until(lambda: not _counts(stage).keys() & {3, 4}, SECONDS_MAX, "empty brokers")
        sim.stop(sim[3], sim[4])
        sim.until(lambda: [0, 1, 2] == list(stage.states.state.brokers), SECONDS_MAX, "the removal")
        _ask(sim, AlterMovesRequest(balance=True))
        _check_balanced(stage, brokers=3)

        stage.over = True
        stage.stir(0)
        for task in working:
            sim.wait(task, SECONDS_MAX)
        for each in workloads:
            sim.wait(each.verify())
        stage.replicas.check_whole_logs()
        return stage.counts


async def _fill(sim: SimCluster) -> None:
    for name, (partitions, replicas) in TOPICS.items():
        await sim.client.create_topic(name, partitions, replicas)
        for index in range(partitions):
            for _ in range(OLD_BATCHES):
                await sim.client.produce(name, index, bytes(1000))
    await asyncio.sleep(1)


def _ask(sim: SimCluster, request: AlterMovesRequest | DescribeMovesRequest):
    return sim.wait(sim.client.ask_controller(request), SECONDS_MAX)


def _kill_during_moves(stage: Stage) -> None:
    """Kill the controller, the source of a move and its target, in any order. Each starts again a moment later."""
    sim = stage.sim
    roles = sim.random.sample(["controller", "source", "target"], 3)
    # The moves may end before the last kill, so a role that was spared comes first.
    for role in sorted(roles, key=lambda role: stage.counts[f"{role} killed"]):
        sim.run(sim.random.uniform(0, 0.5))
        if not sim.scheduler.run(10, lambda: _copies(stage) and sim.controller_now()):
            return  # all is moved
        source, target = sim.random.choice(_copies(stage))
        victim = {"controller": sim.controller_now(), "source": sim[source], "target": sim[target]}[role]
        sim.random.choice((victim.kill, victim.power_cut))()
        stage.counts[f"{role} killed"] += 1
        sim.run(sim.random.uniform(0, 4))
        sim.start(victim)


def _copies(stage: Stage) -> list[tuple[int, int]]:
    """Return the leader and the new replica of each move that is copying."""
    views = [view for _, _, view in stage.states.state.partitions() if view.leader >= 0]
    return [(view.leader, id) for view in views for id in view.adding if id not in view.isr]


def _counts(stage: Stage) -> Counter[int]:
    return Counter(id for _, _, view in stage.states.state.partitions() for id in view.replicas)


def _check_balanced(stage: Stage, *, brokers: int) -> None:
    sim, states = stage.sim, stage.states
    sim.until(lambda: not states.state.intents.balancing, SECONDS_MAX, "the end of the balance")
    preferred = Counter(view.replicas[0] for _, _, view in states.state.partitions())
    for counts in (_counts(stage), preferred):
        require(
            len(counts) == brokers and max(counts.values()) - min(counts.values()) <= 1, f"uneven: {counts}"
        )
    again = _ask(sim, DescribeMovesRequest(balance=True, include_moves=True))
    require(not again.moves, f"a second balance moves {again.moves}")
