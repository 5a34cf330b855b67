"""The faults of a random run. Each strikes, lasts for a while, is undone, and returns whether it took effect.

Faults overlap, and may leave no majority running. Only one disk at a time is lost: the promise asks for that.
"""

from __future__ import annotations

import asyncio
import errno
import itertools
from collections.abc import Awaitable, Callable
from functools import partial

from tests.sim.broker import DATA_DIR, DISK_SECONDS, SimBroker
from tests.sim.checks.cluster_log import JOURNAL_FOLDER, synced_journal
from tests.sim.runs.stage import Stage
from tests.sim.world.scheduler import require
from tests.support.memory_disk import MemoryDisk

# A fault lasts up to one of these times: shorter than every time-out, about an election, longer than a session.
LASTS_SECONDS_MAX = (0.05, 0.5, 2.0, 7.0)
STOP_SECONDS_MAX = 60.0
SKEW_MS_MAX = 30 * 60_000  # brokers refuse timestamps that are an hour ahead


class Faults:
    def __init__(self, stage: Stage) -> None:
        self._stage = stage
        self._sim = stage.sim
        self._random = stage.sim.random
        self._struck: list[SimBroker] = []  # a fault is at work on them
        self._incomplete = list(stage.sim.brokers)  # have yet to fill an empty or outdated disk

    async def run(self, seconds: float) -> None:
        """Strike for `seconds`, and wait until all faults are undone. Each run has its own mix and pace."""
        sim, random = self._sim, self._random
        weights = [random.choice((0.1, 1, 3)) for _ in KINDS]
        pause_max, end = random.choice((1.0, 2.0, 4.0)), sim.now + seconds
        faults = []
        while sim.now < end:
            request_seconds = 6 * sim.network.latency[1] + 2 * DISK_SECONDS
            self._stage.stir(request_seconds)
            await asyncio.sleep(request_seconds)
            faults.append(self._stage.spawn(self._strike(*random.choices(list(KINDS), weights))))
            await asyncio.sleep(random.uniform(0, pause_max))
        for fault in faults:
            await fault

    async def _strike(self, kind: str) -> None:
        free = self._sim.others(*self._struck)
        for broker in free:
            require(broker.running, f"ended by itself: {broker}: {broker.error}")
        if not free:
            return
        controller = self._sim.controller_now()
        victim = self._random.choice(free + [controller] * (controller in free))
        under_way = self._stage.requests_under_way
        self._struck.append(victim)
        if await KINDS[kind](self, victim) and under_way:
            self._stage.counts[kind] += 1
        self._struck.remove(victim)

    async def _last(self) -> None:
        await asyncio.sleep(self._random.uniform(0, self._random.choice(LASTS_SECONDS_MAX)))

    async def _until(self, holds: Callable[[], object], seconds: float) -> bool:
        end = self._sim.now + seconds
        while not holds() and self._sim.now < end:
            await asyncio.sleep(0.05)
        return bool(holds())

    async def _start_later(self, victim: SimBroker) -> bool:
        await self._last()
        victim.start()
        return True

    async def _stop(self, victim: SimBroker) -> None:
        victim.stop()
        require(
            await self._until(lambda: not victim.running, STOP_SECONDS_MAX),
            f"no progress: {victim} does not stop",
        )

    # -- processes

    async def kill(self, victim: SimBroker) -> bool:
        victim.kill()
        return await self._start_later(victim)

    async def clean_stop(self, victim: SimBroker) -> bool:
        await self._stop(victim)
        return await self._start_later(victim)

    async def pause(self, victim: SimBroker) -> bool:
        victim.pause()
        await self._last()
        victim.resume()
        return True

    async def power_cut(self, victim: SimBroker) -> bool:
        victim.power_cut(self._random.choice(("none", "torn")))
        return await self._start_later(victim)

    async def power_cut_of_all(self, victim: SimBroker) -> bool:
        others = self._sim.others(*self._struck)
        self._struck += others
        await asyncio.gather(*map(self.power_cut, (victim, *others)))
        self._struck = [each for each in self._struck if each not in others]
        return len(others) + 1 == len(self._sim.brokers)

    async def torn_write(self, victim: SimBroker) -> bool:
        """Cut the power just before one of the next fsyncs, which may be one of a recovery."""
        if self._random.random() < 0.3:
            await self.kill(victim)
        left = itertools.count(self._random.randrange(8), -1)
        victim.power_cut_at(lambda operation, _: operation.startswith("sync") and not next(left))
        await self._until(lambda: not victim.running, 2.0)
        victim.mend_disk()
        require(victim.error is None, f"ended by itself: {victim}: {victim.error}")
        return not victim.running and await self._start_later(victim)

    async def skew_clock(self, victim: SimBroker) -> bool:
        victim.wall_skew_ms = self._random.randint(-SKEW_MS_MAX, SKEW_MS_MAX)
        victim.clock_rate = self._random.uniform(0.95, 1.05)
        self._sim.log.note(victim.name, f"clock is off by {victim.wall_skew_ms} ms")
        return victim.serving

    # -- the network

    async def partition(self, victim: SimBroker, *, both_ways: bool) -> bool:
        """Cut a minority off from all other brokers, or from one of them."""
        sim, random = self._sim, self._random
        some = [victim, *random.sample(sim.others(victim), random.randrange(len(sim.brokers) // 2))]
        others = sim.others(*some) if random.random() < 0.7 else [random.choice(sim.others(*some))]
        outward, inward = list(itertools.product(some, others)), list(itertools.product(others, some))
        cuts = outward + inward if both_ways else random.choice((outward, inward))
        before = sim.network.held_up.copy()
        for source, target in cuts:
            sim.cut(source, target)
        await self._last()
        for source, target in cuts:
            sim.mend(source, target)
        held_up = sim.network.held_up - before
        return any(held_up[source.ip, target.ip] for source, target in cuts)

    async def break_connections(self, victim: SimBroker) -> bool:
        return self._sim.break_connections(victim, self._random.choice([None, *self._sim.others(victim)])) > 0

    # -- disks

    async def slow_disk(self, victim: SimBroker) -> bool:
        victim.disk_seconds, before = self._random.choice((0.05, 0.5, 3.0)), victim.disk.operations
        self._sim.log.note(victim.name, f"disk takes up to {victim.disk_seconds} s")
        await self._last()
        self._sim.log.note(victim.name, "disk is fast again")
        victim.mend_disk()
        return victim.disk.operations > before

    async def fail_disk(self, victim: SimBroker, *, code: int, operations: tuple[str, ...]) -> bool:
        failed = []

        def fails(operation: str, path: str) -> bool:
            if operation in operations:
                failed.append(path)
            return operation in operations

        victim.fail_disk(code, fails)
        await self._last()
        self._sim.log.note(victim.name, "disk works again")
        victim.mend_disk()
        await asyncio.sleep(0.05)
        if failed and (not victim.serving or victim.node.failure):
            await self._stop(victim)
            victim.start()
        return bool(failed)

    async def wipe(self, victim: SimBroker) -> bool:
        return await self._lose_data(victim, victim.wipe)

    async def lose_folder(self, victim: SimBroker) -> bool:
        names = [each.name for each in self._stage.replicas.histories.values() if each.end]
        there = [name for name in names if victim.disk.exists(f"{DATA_DIR}/{name}")]
        return bool(there) and await self._lose_data(
            victim, partial(victim.remove, self._random.choice(there))
        )

    async def restore(self, victim: SimBroker, *, copied_after_stop: bool) -> bool:
        if not victim.serving:
            return False
        if copied_after_stop:
            await self._stop(victim)
        backup = victim.copy_disk()
        if copied_after_stop:
            victim.start()
        await self._until(lambda: victim.serving, 3.0)
        await self._last()
        return victim.serving and await self._lose_data(victim, partial(self._restore, victim, backup))

    def _restore(self, victim: SimBroker, backup: MemoryDisk) -> None:
        """Restore a copy without its Raft journal, as the manual says, unless the cluster must notice it by itself.

        It must if the copy is of a stopped broker, and each voter remembers a later start of that broker.
        """
        voters = self._sim.brokers[: self._sim.voters]
        remembered = {synced_journal(each).ballot.starts.get(victim.id) for each in voters}
        victim.restore(backup)
        if len(remembered) > 1 or not backup.exists(f"{DATA_DIR}/.kafka_cleanshutdown"):
            victim.remove(JOURNAL_FOLDER)

    async def _lose_data(self, victim: SimBroker, lose: Callable[[], None]) -> bool:
        self._incomplete = [each for each in self._incomplete if not is_complete(each)]
        if self._incomplete:
            return False
        self._incomplete.append(victim)
        victim.kill()
        for topic, index, partition in self._stage.states.state.partitions():
            history = self._stage.replicas.histories.get((topic.name, index))
            if history is not None and partition.replicas == (victim.id,):
                history.forfeited = True
        lose()
        return await self._start_later(victim)


def is_complete(broker: SimBroker) -> bool:
    """Return whether a broker serves, has its vote, and is in the in-sync set of all its partitions."""
    if not broker.serving or broker.node.cluster.status.learning:
        return False
    return all(
        broker.id in each.isr for _, _, each in broker.state.partitions() if broker.id in each.replicas
    )


KINDS: dict[str, Callable[[Faults, SimBroker], Awaitable[bool]]] = {
    "kill": Faults.kill,
    "clean stop": Faults.clean_stop,
    "pause": Faults.pause,
    "power cut": Faults.power_cut,
    "power cut of all": Faults.power_cut_of_all,
    "power cut with a torn write": Faults.torn_write,
    "skewed clock": Faults.skew_clock,
    "one-way partition": partial(Faults.partition, both_ways=False),
    "two-way partition": partial(Faults.partition, both_ways=True),
    "broken connections": Faults.break_connections,
    "slow disk": Faults.slow_disk,
    "failing fsync": partial(Faults.fail_disk, code=errno.EIO, operations=("sync", "sync_dir")),
    "failing write": partial(Faults.fail_disk, code=errno.EIO, operations=("append", "truncate", "rename")),
    "full disk": partial(Faults.fail_disk, code=errno.ENOSPC, operations=("append", "create", "mkdir")),
    "wiped disk": Faults.wipe,
    "lost folder": Faults.lose_folder,
    "restored copy of a stopped broker": partial(Faults.restore, copied_after_stop=True),
    "restored copy of a running broker": partial(Faults.restore, copied_after_stop=False),
}
