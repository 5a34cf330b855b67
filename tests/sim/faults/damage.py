"""Damage to one file of any kind, while its broker runs, is stopped, or has crashed together with all others."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from kbroker.storage.journal.format import BLOCK_BYTES
from tests.sim.checks.cluster_log import JOURNAL_PATH, synced_journal
from tests.sim.checks.files import batch_positions, partition_of
from tests.sim.faults.strike import Strike

SEGMENT = "*.log"
FLUSH_JOURNAL = "flush-journal.*"
# Files are chosen by their kind, so a new kind is damaged without a change here. Each of these must be hit.
FILE_WEIGHTS = {
    SEGMENT: 12,
    FLUSH_JOURNAL: 6,
    JOURNAL_PATH: 3,
    "log-start-offset-checkpoint": 2,
    "leader-epoch-checkpoint": 2,
    "recovery-point-offset-checkpoint": 1,
    "replication-offset-checkpoint": 1,
    "cleaner-offset-checkpoint": 1,
    "compacted-gaps": 1,
    "cluster/raft.synced.*": 1,
    "*.index": 1,
    "*.timeindex": 1,
    "*.snapshot": 1,
    "*.txnindex": 2,
    "aborted-checksums": 1,
    "partition.metadata": 1,
    "meta.properties": 1,
    ".kafka_cleanshutdown": 1,
    "replicas/*": 1,
}
RUNNING, STOPPED, ALL_CRASHED = MOMENTS = ("while it ran", "while it was down", "after a crash of all")
BYTES_OUTSIDE_CRC = 21  # of a batch: base offset, length, leader epoch, magic, and the CRC itself
REPAIR_WAIT_SECONDS = 2.0


@dataclass(frozen=True)
class Target:
    name: str
    data: bytes
    older: bytes | None  # the content of a while ago


# Returns the call that does the damage, or None if the file would stay as it is.
Damage = Callable[[Strike, Target], Callable[[], None] | None]


def flip_bit(strike: Strike, file: Target) -> Callable[[], None] | None:
    if not file.data:
        return None
    return partial(strike.victim.flip_bit, file.name, _position(strike, file), strike.random.randrange(8))


def zero_block(strike: Strike, file: Target) -> Callable[[], None] | None:
    size = strike.random.choice((8, 64, 512, 4096))
    at = _position(strike, file) // size * size if file.data else 0
    return partial(strike.victim.zero, file.name, at, size) if any(file.data[at : at + size]) else None


def shorten(strike: Strike, file: Target) -> Callable[[], None] | None:
    if not file.data:
        return None
    between_batches = batch_positions(file.data) if kind_of(file.name) == SEGMENT else []
    size = strike.random.choice((_position(strike, file), strike.random.choice(between_batches or [0])))
    return partial(strike.victim.shorten, file.name, size)


def remove(strike: Strike, file: Target) -> Callable[[], None] | None:
    return partial(strike.victim.remove, file.name)


def set_back(strike: Strike, file: Target) -> Callable[[], None] | None:
    return None if file.older in (None, file.data) else partial(strike.victim.rewrite, file.name, file.older)


def kind_of(name: str) -> str:
    """Return a file's name without its partition, offset and id."""
    return re.sub(
        r"[0-9a-f]{20,}(-\d+)?|(?<=synced\.).*|(?<=flush-journal\.).*",
        "*",
        name.partition("/")[2] if partition_of(name) else name,
    )


async def damage_file(strike: Strike, damage: Damage) -> bool:
    victim, repairs = strike.victim, strike.stage.repairs
    older = {}
    if not await strike.until(lambda: repairs.may_damage(victim), REPAIR_WAIT_SECONDS):
        return False
    if damage is set_back:
        older = {name: victim.read(name) for name in victim.files()}
        await asyncio.sleep(strike.random.uniform(0.5, 3.0))
    moment = strike.random.choice(MOMENTS[:2] if strike.stays else MOMENTS)
    hit = partial(_hit, strike, damage, older)
    with repairs.postponed(victim):
        name = await {RUNNING: _while_running, STOPPED: _while_down, ALL_CRASHED: _after_crash}[moment](
            strike, hit
        )
    if name is not None:
        strike.stage.counts.update((f"damaged {kind_of(name)}", f"damaged {moment}"))
    return name is not None


async def _while_running(strike: Strike, hit: Callable[[], str | None]) -> str | None:
    """Leave a segment to the scrubber. Most other files are read only by a start, so one follows."""
    name = hit()
    if name is None:
        return None
    await strike.last()
    if kind_of(name) != SEGMENT:
        await strike.stop_or_kill()
        strike.victim.start()
    return name


async def _while_down(strike: Strike, hit: Callable[[], str | None]) -> str | None:
    await strike.stop_or_kill()
    if not strike.stays:
        await strike.pause()
    name = hit()
    strike.victim.start()
    if strike.stays:
        await strike.last()
    return name


async def _after_crash(strike: Strike, hit: Callable[[], str | None]) -> str | None:
    without_power = strike.random.random() < 0.5
    with strike.on_the_others() as others:
        for each in (strike, *others):
            if without_power:
                each.victim.power_cut()
            else:
                each.victim.kill()
        name = hit()
        await asyncio.gather(*(each.start_later() for each in (strike, *others)))
    return name


def _hit(strike: Strike, damage: Damage, older: dict[str, bytes]) -> str | None:
    """Damage one file, and return its name."""
    victim, random, repairs = strike.victim, strike.random, strike.stage.repairs
    if not repairs.may_damage(victim):
        return None
    by_kind: dict[str, list[tuple[str, Callable[[], None]]]] = {}
    for name in victim.files():
        if _is_covered(strike, name, damage) and (
            do := damage(strike, Target(name, victim.read(name), older.get(name)))
        ):
            by_kind.setdefault(kind_of(name), []).append((name, do))
    if not by_kind:
        return None
    (kind,) = random.choices(list(by_kind), [FILE_WEIGHTS.get(each, 1) for each in by_kind])
    name, do = random.choice(by_kind[kind])
    repairs.note_damage(victim, name)
    if kind == FLUSH_JOURNAL:
        repairs.note_loss(victim)
    do()
    return name


def _position(strike: Strike, file: Target) -> int:
    """Choose a byte, often one near the end, where damage looks like a torn write, or one that no CRC covers."""
    random, size = strike.random, len(file.data)
    choices = [random.randrange(size), random.randrange(max(0, size - 80), size)]
    if kind_of(file.name) == SEGMENT and (positions := batch_positions(file.data)):
        choices.append(random.choice(positions) + random.randrange(BYTES_OUTSIDE_CRC))
    if kind_of(file.name) == FLUSH_JOURNAL:  # most of it is padding
        choices += [
            min(size - 1, random.randrange(size) // BLOCK_BYTES * BLOCK_BYTES + random.randrange(100))
        ] * 3
    return random.choice(choices)


def _is_covered(strike: Strike, name: str, damage: Damage) -> bool:
    """Tell whether the promise covers this damage to this file at this moment."""
    if name.endswith((".deleted", ".damaged")) or re.search(r"-(stray|delete|damaged)/", name):
        return False  # never read again
    if name == JOURNAL_PATH:
        is_noticed = damage in (flip_bit, remove) or _other_voters_are_current(strike)
        return is_noticed and strike.stage.repairs.has_three_voters()
    if kind_of(name) == FLUSH_JOURNAL:
        views = [view for _, _, view in strike.stage.states.state.partitions() if len(view.replicas) > 1]
        return all(tuple(view.isr) != (strike.victim.id,) for view in views)
    if (tp := partition_of(name)) and kind_of(name) in (SEGMENT, "partition.metadata"):
        topic = strike.stage.states.state.topics.get(tp[0])
        return topic is not None and bool(set(topic.partitions[tp[1]].isr) - {strike.victim.id})
    return True


def _other_voters_are_current(strike: Strike) -> bool:
    """Tell whether they run, have a controller, and hold all entries and the last term of the victim."""
    sim, victim = strike.sim, strike.victim
    others = [sim[id] for id in strike.stage.states.voters if id != victim.id]
    if victim.damaged or sim.controller_now() is None or synced_journal(victim) is None:
        return False
    if any(each in strike.stage.struck or not each.serving for each in others):
        return False
    own, *theirs = (
        (journal.ballot.term, journal.snapshot.index + len(journal.entries))
        for journal in map(synced_journal, (victim, *others))
    )
    return min(theirs) == max(theirs) >= own
