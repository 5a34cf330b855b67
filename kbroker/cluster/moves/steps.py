"""Chooses which moves of a plan start now: one move per partition, and a few per receiving broker. No I/O."""

from __future__ import annotations

from collections import Counter
from typing import NamedTuple

from kbroker.cluster.commands import PlannedMove
from kbroker.cluster.moves.layout import Layout, Placed
from kbroker.cooperative import Work
from kbroker.model import NO_BROKER

# The maximum number of partitions in one command. Each broker applies a whole command without yielding to the event
# loop, so a larger command would delay requests. Further moves wait for a later round.
MOVES_PER_COMMAND_MAX = 200
# The controller starts no move to a broker that is already copying INCOMING_LARGE_MAX replicas, or INCOMING_SMALL_MAX
# if their total size is within INCOMING_SMALL_BYTES_MAX. With the low limit, large partitions finish one after another
# and free their old disks early. With the high limit, thousands of small partitions do not need a planning round each.
INCOMING_LARGE_MAX = 2
INCOMING_SMALL_MAX = 100
INCOMING_SMALL_BYTES_MAX = 64 << 20


class Steps(NamedTuple):
    """The moves to propose now, and whether the plan is complete."""

    moves: list[PlannedMove]
    is_done: bool
    crowded: list[Placed]  # the partitions whose spread across racks these moves make worse
    growing: list[Placed]  # the partitions that are planned to get more replicas


def next_steps(layout: Layout) -> Work[Steps]:
    """Return the next moves. Preferred leaders change last, when no replica is left to move."""
    incoming = _Incoming()
    queues: tuple[list[Placed], ...] = ([], [], [], [], [], [])
    misdirected, rebuilds, removals, growths, others, reorders = queues
    under_way = False
    for placed in layout.partitions:
        if placed.is_moving:
            under_way = under_way or not placed.is_manual
            # Ignore a partition without a leader, because nothing is being copied for it.
            for id in placed.view.adding if placed.view.leader != NO_BROKER else ():
                incoming.add(id, layout.bytes_missing(placed, id))
        elif placed.is_misdirected:
            misdirected.append(placed)
        elif len(placed.planned) > len(placed.start):
            growths.append(placed)
        elif placed.planned != placed.start:
            old = set(placed.start).difference(placed.planned)
            queue = rebuilds if old & layout.aims.gone else removals if old & layout.aims.leaving else others
            (queue if old else reorders).append(placed)
        yield 2
    copies = misdirected + rebuilds + removals + growths + others
    moves: list[PlannedMove] = []
    crowded = []
    for placed in copies if copies or under_way else reorders:
        target = _step(layout, placed, incoming)
        move = placed.view.reassignment
        if target != (placed.start if move is None else move.target):
            moves.append(PlannedMove(placed.topic.id, placed.index, placed.version, target))
            if _crowds_a_rack(layout, placed.start, target):
                crowded.append(placed)
        if len(moves) == MOVES_PER_COMMAND_MAX:
            break
        yield 10
    return Steps(moves, is_done=not (under_way or any(queues)), crowded=crowded, growing=growths)


def waits_for_replicas(layout: Layout, placed: Placed) -> bool:
    """Return whether a move must wait for the partition's replicas to be in sync and intact.

    A move off a lost or leaving broker is urgent, and never waits.
    """
    view = placed.view
    is_urgent = any(id in layout.vacating and id not in placed.planned for id in placed.start)
    in_sync = set(layout.state.shown_isr(view))
    return not is_urgent and (view.condition is not None or not in_sync.issuperset(placed.start))


def _step(layout: Layout, placed: Placed, incoming: _Incoming) -> tuple[int, ...]:
    """Return a partition's replicas after its next move, or `placed.start` if the move has to wait."""
    start = placed.start
    if waits_for_replicas(layout, placed):
        return start
    if len(placed.planned) > len(start):
        # Add all replicas in one move. Until it completes, `acks=all` needs only a majority of the original replicas.
        added = [id for id in placed.planned if id not in start]
        if not all(incoming.admits(id, placed.size_bytes) for id in added):
            return start
        for id in added:
            incoming.add(id, placed.size_bytes)
        return placed.planned
    leaving = [id for id in start if id not in placed.planned]
    if not leaving:
        return start if placed.is_misdirected else placed.planned
    # Replace a replica whose broker is down first. If that broker stayed among the target replicas, the move might
    # never get enough in-sync replicas to complete.
    aims, running = layout.aims, layout.state.unfenced
    old = min(leaving, key=lambda id: (id not in aims.gone, id in running, id not in aims.leaving))
    mates = {id: layout.rack_mates(start, id, without=old) for id in placed.planned if id not in start}
    if not mates:
        return tuple(id for id in start if id != old)
    for new, count in mates.items():
        if count == min(mates.values()) and incoming.admits(new, placed.size_bytes):
            incoming.add(new, placed.size_bytes)
            return tuple(new if id == old else id for id in start)
    return start


def _crowds_a_rack(layout: Layout, start: tuple[int, ...], target: tuple[int, ...]) -> bool:
    """Return whether moving a lost or leaving broker's replica from `start` to `target` worsens the rack spread."""
    return any(
        layout.rack_mates(start, new, without=old) > layout.rack_mates(start, old, without=old)
        for old in layout.vacating.intersection(start).difference(target)
        for new in target
        if new not in start
    )


class _Incoming:
    """The number and total size of the replicas that each broker is copying."""

    def __init__(self) -> None:
        self._counts: Counter[int] = Counter()
        self._bytes: Counter[int] = Counter()

    def admits(self, broker: int, size_bytes: int) -> bool:
        count = self._counts[broker]
        is_small = self._bytes[broker] + size_bytes <= INCOMING_SMALL_BYTES_MAX
        return count < (INCOMING_SMALL_MAX if is_small else INCOMING_LARGE_MAX)

    def add(self, broker: int, size_bytes: int) -> None:
        self._counts[broker] += 1
        self._bytes[broker] += size_bytes
