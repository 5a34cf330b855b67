"""Faults that take a broker's whole disk or a partition's folder, set the disk back to a copy, or mount it late."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from uuid import UUID

from tests.sim.broker import DATA_DIR
from tests.sim.checks.cluster_log import JOURNAL_FOLDER, synced_journal
from tests.sim.faults.strike import Strike
from tests.sim.world.disk import SimDisk
from tests.sim.world.scheduler import require

# The longest wait for a broker to serve, or for other faults to give the cluster its three voters back.
WAIT_SECONDS_MAX = 100.0


async def wipe(strike: Strike) -> bool:
    return await lose(strike, strike.victim.wipe)


async def lose_folder(strike: Strike) -> bool:
    victim = strike.victim
    names = [each.name for each in strike.stage.replicas.histories.values() if each.end]
    there = [name for name in names if victim.disk.exists(f"{DATA_DIR}/{name}")]
    return bool(there) and await lose(strike, partial(victim.remove, strike.random.choice(there)))


async def mount_late(strike: Strike) -> bool:
    """Start a broker without its volume, and later with it. Its only replicas must keep every acknowledged record."""
    victim, repairs, states = strike.victim, strike.stage.repairs, strike.stage.states
    if repairs.unfinished() or not repairs.has_three_voters():
        return False
    with repairs.reserved_for(victim):
        await strike.stop_or_kill()
        volume = victim.copy_disk()
        on_volume = _only_replicas(strike, is_lost=False)
        victim.wipe()
        victim.start()
        has_served = await strike.until(lambda: victim.serving, 3.0)
        await strike.last()
        await strike.until(repairs.has_three_voters, WAIT_SECONDS_MAX)
        await strike.stop_or_kill()
        repairs.note_loss(
            victim, spared=on_volume
        )  # topics that were created meanwhile are on the other disk
        _restore(strike, volume)
        victim.start()
    # Without its Raft journal, a volume whose absence nobody has noticed counts as an old copy.
    if has_served and await strike.until(lambda: victim.serving and victim.id in states.state.unfenced, 3.0):
        offline = on_volume & _only_replicas(strike, is_lost=True)
        require(not offline, f"offline although the volume is back: {offline}")
    return True


def _only_replicas(strike: Strike, *, is_lost: bool) -> set[tuple[UUID, int]]:
    return {
        (topic.id, index)
        for topic, index, view in strike.stage.states.state.partitions()
        if view.replicas == (strike.victim.id,) and view.is_lost == is_lost
    }


async def restore(strike: Strike, *, copied_after_stop: bool) -> bool:
    victim = strike.victim
    if not victim.serving or strike.stage.repairs.expects_exit(victim):
        return False
    if copied_after_stop:
        await strike.stop()
    backup = victim.copy_disk()
    if copied_after_stop:
        victim.start()
    await strike.until(lambda: victim.serving, 3.0)
    await strike.pause()
    return victim.serving and await lose(strike, partial(_restore, strike, backup))


def _restore(strike: Strike, backup: SimDisk) -> None:
    """Restore a copy without its Raft journal, as the manual says, unless the cluster must notice it by itself.

    It must if the copy is of a stopped broker, and each present or former voter remembers a later start of that broker.
    """
    victim, voters = strike.victim, [strike.sim[id] for id in strike.stage.states.ever_voters]
    journals = map(synced_journal, voters)  # a broker that ran without its volume may have none
    remembered = {each and each.ballot.starts.get(victim.id) for each in journals}
    victim.restore(backup)
    if len(remembered) > 1 or not backup.exists(f"{DATA_DIR}/.kafka_cleanshutdown"):
        victim.remove(JOURNAL_FOLDER)


async def lose(strike: Strike, take: Callable[[], None]) -> bool:
    """Take a disk or a part of it, unless another loss is not made up for yet."""
    repairs, victim = strike.stage.repairs, strike.victim
    if repairs.unfinished() or not repairs.has_three_voters():
        return False
    victim.kill()
    repairs.note_loss(victim)
    take()
    return await strike.start_later()
