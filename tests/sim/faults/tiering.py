"""The faults of the runs with tiered topics, and their order."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial

from kbroker.bucket import layout
from kbroker.cluster.commands import ElectUncleanly
from kbroker.errors import KafkaError
from kbroker.protocol.messages.own import AcceptLossRequest, ReuseOffsetsRequest
from tests.sim.broker import SimBroker
from tests.sim.checks.points import point_in
from tests.sim.faults import kinds
from tests.sim.faults.strike import Strike
from tests.sim.runs.tiered_clients import KEPT, TieredStage

SEAL_SECONDS_MAX = 4.0


async def lose_object(strike: Strike) -> bool:
    """Delete an object. The operator puts it back if a seal may name it, which takes a read-back (rule T2)."""
    store, check = strike.sim.store, strike.stage.check
    objects = check.own_objects
    if not (names := [each for each in objects if layout.data_number(each)]):
        return False
    name = strike.random.choice(names[-strike.random.choice((3, len(names))) :])
    strike.sim.log.note("bucket", f"{name} is lost")
    if name in store.all_stored and not any(each[1:] == ("get", name) for each in store.requests):
        store.lost[name] = objects.pop(name)
        return True
    check.away[name] = objects.pop(name)
    await strike.last()
    strike.sim.log.note("bucket", f"{name} is put back")
    objects[name] = check.away.pop(name, objects.get(name))
    return True


async def stall_seal(strike: Strike) -> bool:
    """Keep a stored seal from its commit for a while."""
    is_stalled = await _fail_after_seal(strike)
    await strike.last()
    strike.sim.store.faults.pop("down", None)
    return is_stalled


async def wipe(strike: Strike) -> bool:
    if len(strike.stage.struck) > 1 or not strike.stage.is_settled():
        return False
    if any(
        len(view.replicas) < 3 for _, _, view in strike.victim.state.partitions()
    ):  # restored from one broker
        return False
    strike.victim.kill()
    strike.victim.wipe()
    return await strike.start_later()


_KNOWN = kinds.KINDS | kinds.BUCKET
_OF_PROCESSES = (
    "kill",
    "clean stop",
    "pause",
    "power cut",
    "power cut of all",
    "power cut with a torn write",
)
_OF_THE_BUCKET = (
    "bucket down",
    "bucket full",
    "slow bucket",
    "object stored but failed",
    "object stored later",
    "short read of an object",
    "flipped bit in a read object",
)
ALONE: dict[str, Callable[[Strike], Awaitable[bool]]] = {
    **{name: _KNOWN[name] for name in (*_OF_PROCESSES, *_OF_THE_BUCKET)},
    "lost object": lose_object,
    "stalled seal": stall_seal,
}
KINDS = ALONE | {"two-way partition": _KNOWN["two-way partition"], "wiped disk": wipe}


async def overlapping_faults(stage: TieredStage, seconds: float, *, of_bucket: bool) -> None:
    """Strike for `seconds`, and wait until all faults are undone."""
    sim, random = stage.sim, stage.sim.random
    names = list(KINDS if len(sim.brokers) > 1 else ALONE)
    names = [each for each in names if of_bucket or each in _OF_PROCESSES or each not in ALONE]
    weights = [
        random.choice((0.1, 1, 3)) * (3 if each in ("lost object", "wiped disk") else 1) for each in names
    ]
    end, faults = sim.now + seconds, []
    while sim.now < end:
        stage.stir(0.01)
        await asyncio.sleep(0.01)
        faults.append(stage.spawn(_strike(stage, *random.choices(names, weights))))
        await asyncio.sleep(random.uniform(0, 2))
    for fault in faults:
        await fault


async def _strike(stage: TieredStage, kind: str) -> None:
    if not (free := stage.sim.others(*stage.struck)):
        return
    victim = stage.sim.random.choice(free)
    needs_victim = kind in _OF_PROCESSES or kind not in ALONE
    stage.struck += [victim] * needs_victim
    took_effect = await KINDS[kind](Strike(stage, victim))
    stage.counts[kind] += took_effect
    if needs_victim:
        stage.struck.remove(victim)


async def unclean_elections(stage: TieredStage) -> None:
    """Give `KEPT` a leader that lacks records. In a cluster, the former leader may then win a second such election."""
    sim, random = stage.sim, stage.sim.random
    await stage.until(stage.is_settled, "a settled cluster")
    stage.has_forked = True
    emptied, *others = random.sample(sim.brokers, len(sim.brokers))
    for lagging in others[:1]:
        await Strike(stage, lagging).stop()
    for _ in range(random.choice((1, 1, 2))):
        await stage.until(lambda: _is_led_without(emptied, others[:1]), "a leader with a follower")
        await asyncio.sleep(random.uniform(0, 2))
        if random.random() < 0.5:
            stage.counts["seals of deposed leaders"] += await _fail_after_seal(Strike(stage, emptied))
        await _elect(stage, emptied, others[:1])
        await asyncio.sleep(random.uniform(0, 1))
        sim.store.faults.pop("down", None)
        others.reverse()
    for absent in others[:1]:
        absent.start()


def _is_led_without(broker: SimBroker, absent: list[SimBroker]) -> bool:
    view = broker.state.topics[KEPT].partitions[0]
    return view.leader >= 0 and set(view.isr) == set(view.replicas) - {each.id for each in absent}


async def _elect(stage: TieredStage, emptied: SimBroker, lagging: list[SimBroker]) -> None:
    """Kill the in-sync replicas, of which one returns without its folder, and elect one of the running brokers."""
    sim, ledger = stage.sim, stage.ledgers[KEPT]
    for broker in sim.others(emptied, *lagging):
        broker.kill()
    emptied.kill()
    emptied.remove(f"{KEPT}-0")
    await asyncio.sleep(0.1)  # the clients get the responses that are under way
    ledger.may_fork = True
    ledger.taken_end = stage.check.saved_end(KEPT) if len(sim.brokers) == 1 else 0
    for broker in (emptied, *lagging):
        broker.start()
    while ledger.may_fork:
        if all(each.serving for each in (emptied, *lagging)):
            if emptied.state.topics[KEPT].partitions[0].is_lost:
                with suppress(KafkaError):
                    await sim.client.ask_controller(AcceptLossRequest())
            election = ElectUncleanly([(emptied.state.topics[KEPT].id, 0)], False)
            emptied.process.inside(partial(emptied.node.cluster.propose, election, lambda *_: None))
            if "down" in sim.store.faults:  # a log that must restart would wait for ever
                ledger.taken_end, ledger.unmarked_end = 0, ledger.end
                for broker in (emptied, *lagging):
                    with suppress(KafkaError):
                        ended = await sim.client.ask(broker, ReuseOffsetsRequest())
                        stage.counts["waits ended by the operator"] += len(ended.partitions)
        await asyncio.sleep(0.5)
    stage.counts["unclean elections"] += 1


async def _fail_after_seal(strike: Strike) -> bool:
    """Take the bucket down as soon as it has stored a point with seals. Return whether one came."""
    store, objects, stalled = strike.sim.store, strike.stage.check.own_objects, []

    def stored(broker: str, name: str) -> None:
        if name in objects and (number := layout.point_number(name)) and point_in(objects, number).seals:
            strike.sim.log.note("bucket", f"down, before point {number} is adopted")
            store.faults["down"] = 1.0
            stalled.append(number)

    store.on_stored.append(stored)
    await strike.until(lambda: stalled, SEAL_SECONDS_MAX)
    store.on_stored.remove(stored)
    return bool(stalled)
