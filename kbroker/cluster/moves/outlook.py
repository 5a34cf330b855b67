"""`Outlook`: a summary of a plan for users, with the remaining moves and the reasons why some are blocked. No I/O."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Container
from dataclasses import dataclass, field
from typing import NamedTuple

from kbroker.cluster.loss_reports import LOST_ADVICE
from kbroker.cluster.moves.layout import Layout, Placed
from kbroker.cluster.moves.planner import Plan
from kbroker.cluster.moves.steps import waits_for_replicas
from kbroker.cooperative import Work, counted
from kbroker.model import NO_BROKER

# A move is reported as stuck, but not cancelled, if its new replica's size has not changed for this long.
STALLED_SECONDS = 60.0


class Left(NamedTuple):
    """A partition that is yet to reach its planned replicas."""

    placed: Placed
    replicas: tuple[int, ...]  # the replicas before any move in progress
    bytes_left: int


@dataclass(slots=True)
class Outlook:
    """A plan's summary: each broker's counts now and after the plan, the remaining moves, and what blocks them."""

    replicas: Counter[int] = field(default_factory=Counter)
    replicas_after: Counter[int] = field(default_factory=Counter)
    # The number of partitions for which each broker is the preferred leader.
    leaders: Counter[int] = field(default_factory=Counter)
    leaders_after: Counter[int] = field(default_factory=Counter)
    # The bytes of old records that each broker deletes to make space for new replicas.
    deleted_bytes: Counter[int] = field(default_factory=Counter)
    left: list[Left] = field(default_factory=list)
    # Maps each reason that blocks moves to the names of the affected partitions. The list is empty if the reason
    # concerns a broker instead of specific partitions.
    obstacles: dict[str, list[str]] = field(default_factory=lambda: defaultdict(list))


class Stalls:
    """Detects replica moves that are in progress but have stopped copying data."""

    def __init__(self) -> None:
        self.names: set[str] = set()
        # For each moving partition, the sizes of its new replicas, and the time at which they last changed.
        self._marks: dict[str, tuple[object, float]] = {}

    def observe(self, layout: Layout, now: float) -> Work[None]:
        """Update `names` to the moving partitions whose new replicas have not changed size for `STALLED_SECONDS`."""
        marks = {}
        for placed in layout.partitions:
            if placed.is_moving:
                sizes = [
                    (id, placed.size_bytes - layout.bytes_missing(placed, id)) for id in placed.view.adding
                ]
                before = self._marks.get(placed.name)
                marks[placed.name] = before if before is not None and before[0] == sizes else (sizes, now)
            yield 8 if placed.is_moving else 1
        self._marks = marks
        self.names = {name for name, (_, since) in marks.items() if now - since >= STALLED_SECONDS}


def outlook_of(plan: Plan, stalled: Container[str]) -> Work[Outlook]:
    """Summarize a plan for users. `stalled` has the names of the partitions whose moves have stopped copying."""
    layout, outlook = plan.layout, Outlook()
    outlook.replicas_after = layout.counts
    outlook.deleted_bytes.update({id: room.deleted_bytes for id, room in layout.rooms.items()})
    outlook.obstacles.update((reason, []) for reason in _broker_obstacles(plan))
    if layout.aims.balance and not plan.awaited:
        outlook.obstacles.update((reason, []) for reason in (yield from _rack_obstacles(layout)))
    for each in plan.blocked:
        names, name = outlook.obstacles[each.reason], each.placed.name
        # List a partition only once, even if two of its replicas are blocked.
        if name not in names[-1:]:
            names.append(name)
        yield 1
    for placed in layout.partitions:
        move = placed.view.reassignment
        replicas = placed.held_by if move is None else move.original
        for id in placed.held_by:
            outlook.replicas[id] += 1
        outlook.leaders[replicas[0]] += 1
        outlook.leaders_after[placed.planned[0]] += 1
        if is_left := (placed.is_moving or placed.planned != replicas):
            missing = sum(layout.bytes_missing(placed, id) for id in placed.planned if id not in replicas)
            outlook.left.append(Left(placed, replicas, missing))
            if reason := _why_stuck(layout, placed, stalled):
                outlook.obstacles[reason].append(placed.name)
        yield 8 if is_left else 2
    return outlook


def _broker_obstacles(plan: Plan) -> list[str]:
    layout, aims = plan.layout, plan.layout.aims
    reasons = [f"balancing is waiting for broker {id}. Start or remove it" for id in plan.awaited]
    reasons += [
        f"broker {id} cannot accept replicas because its disk is over {room.limit[0]}% full ({room.limit[1]})"
        for id in layout.open
        if aims.balance and (room := layout.rooms[id]).free_bytes < 0
    ]
    reasons += [
        f"broker {id} cannot accept replicas because it is cordoned (cordoned.log.dirs)"
        for id in layout.staying
        if aims.balance and id not in layout.uncordoned
    ]
    return reasons


def _rack_obstacles(layout: Layout) -> Work[list[str]]:
    """Return a message for each broker that keeps more replicas than others because its rack has fewer brokers."""
    racks, sizes = layout.racks, Counter(layout.racks[id] for id in layout.open)
    even = min((layout.counts[id] for id in layout.open), default=0) + 1
    full = [id for id in layout.open if layout.counts[id] > even and sizes[racks[id]] < max(sizes.values())]
    pinned = Counter[int]()
    placements = yield from counted(each.planned for each in layout.partitions)
    for replicas, count in placements.items():
        for id in set(full).intersection(replicas):
            mates = layout.rack_mates(replicas, id, without=id)
            others = [other for other in layout.open if other not in replicas and racks[other] != racks[id]]
            if others and all(layout.rack_mates(replicas, other, without=id) > mates for other in others):
                pinned[id] += count
        yield 4 * len(layout.open)
    return [
        f"broker {id} keeps more replicas than other brokers, because partitions stay spread across racks. "
        f"Add brokers to {'the group without a rack' if racks[id] is None else f'rack {racks[id]}'} until "
        "all racks have the same number of brokers"
        for id in full
        if pinned[id] > even
    ]


def _why_stuck(layout: Layout, placed: Placed, stalled: Container[str]) -> str | None:
    view = placed.view
    if view.is_lost:
        return LOST_ADVICE
    if not placed.is_moving:
        waits = waits_for_replicas(layout, placed)
        return "the move waits until all replicas are in sync and intact" if waits else None
    if view.leader == NO_BROKER:
        return "there is no leader to copy from. Start the brokers in the ISR, or allow an unclean election"
    copying = [id for id in view.adding if id not in view.isr]
    for id in copying:
        if id not in layout.state.unfenced:
            return f"broker {id}, which is to receive the replica, is down"
    if not copying:
        return "too few of the remaining replicas are in sync. Start their brokers"
    if placed.name in stalled:
        return (
            f"broker {copying[0]} has copied nothing for {STALLED_SECONDS:.0f} s. See its log and the log of "
            f"broker {view.leader}, and check the throttles"
        )
    return None
