"""Faults that take a broker's whole disk or a partition's folder, or set the disk back to a copy."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from tests.sim.broker import DATA_DIR
from tests.sim.checks.cluster_log import JOURNAL_FOLDER, synced_journal
from tests.sim.faults.strike import Strike
from tests.sim.world.disk import SimDisk


async def wipe(strike: Strike) -> bool:
    return await lose(strike, strike.victim.wipe)


async def lose_folder(strike: Strike) -> bool:
    victim = strike.victim
    names = [each.name for each in strike.stage.replicas.histories.values() if each.end]
    there = [name for name in names if victim.disk.exists(f"{DATA_DIR}/{name}")]
    return bool(there) and await lose(strike, partial(victim.remove, strike.random.choice(there)))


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
    remembered = {synced_journal(each).ballot.starts.get(victim.id) for each in voters}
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
