"""The planner, which decides where each replica should be. It does no I/O, and yields regularly.

It first moves replicas off lost and leaving brokers, and adds replicas to topics that follow the cluster. It then spreads
replicas across racks, and balances the replica counts and finally the preferred leaders. It never changes a user's
reassignment, and never plans more data for a broker than fits. It lowers a replication factor only for internal topics,
when a removal leaves two brokers.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

from kbroker.cluster.entities import PartitionState, Topic
from kbroker.cluster.loss_reports import LOST_ADVICE
from kbroker.cluster.moves.crowding import could_spread
from kbroker.cluster.moves.evening import even_out
from kbroker.cluster.moves.layout import Aims, Layout, Placed
from kbroker.cluster.moves.room import Usage
from kbroker.cluster.state import ClusterState
from kbroker.cooperative import Work, counted
from kbroker.model import NO_BROKER


class Blocked(NamedTuple):
    """A replica that must leave its broker or its rack, or must be added, and cannot."""

    placed: Placed
    # The broker that the replica must leave. NO_BROKER for a new replica, or if any of those that share a rack could move.
    broker: int
    reason: str  # a message for users, including the fix


@dataclass(slots=True)
class Plan:
    """A `Layout` with its planned replicas, and the replicas that could not be moved."""

    layout: Layout
    blocked: list[Blocked] = field(default_factory=list)
    awaited: list[int] = field(default_factory=list)  # unavailable brokers that balancing has to wait for


def plan(state: ClusterState, aims: Aims, usage: Mapping[int, Usage]) -> Work[Plan]:
    """Return a plan that achieves `aims`. A broker that is missing from `usage` receives no new replicas."""
    layout = Layout(state, aims, usage)
    result = Plan(layout)
    if aims.balance:
        result.awaited = [id for id in layout.staying if id not in state.unfenced or id not in usage]
    yield from layout.read()
    for brokers in (aims.gone, aims.leaving - aims.gone):
        if brokers:
            result.blocked += yield from _vacate(layout, brokers)
    result.blocked += yield from _grow(layout)
    if aims.balance and not result.awaited:
        yield from _spread_over_racks(layout)
        yield from even_out(layout, _Replicas(layout), layout.open)
        yield from even_out(layout, _Leaders(layout), layout.staying)
    elif aims.spread_to:
        result.blocked += yield from _spread_crowded(layout)
    return result


# -- Moving replicas off lost brokers and brokers that are being removed


def _vacate(layout: Layout, brokers: frozenset[int]) -> Work[list[Blocked]]:
    blocked = []
    for partitions in layout.topics:
        of_topic = yield from counted(id for placed in partitions for id in placed.planned)
        for placed in partitions:
            for old in sorted(brokers.intersection(placed.planned)):
                target = _obstacle(placed) or _target(layout, placed, old, of_topic)
                if _is_dropped(layout, placed, old):
                    layout.plan(placed, tuple(id for id in placed.planned if id != old))
                elif isinstance(target, str):
                    blocked.append(Blocked(placed, old, target))
                else:
                    layout.replace(placed, old, target)
                    of_topic[target] += 1
                yield 4 + 2 * len(layout.open)
            yield 1
    return blocked


def _obstacle(placed: Placed) -> str | None:
    if placed.is_manual:
        return "a manual reassignment is in progress. Wait for it to finish, or cancel it"
    if placed.view.is_lost:
        return LOST_ADVICE
    if placed.view.leader == NO_BROKER:
        holders = _either(placed.view.isr or placed.start)
        return f"there is no leader to copy from. Start broker {holders}, or delete the topic"
    return None


def _is_dropped(layout: Layout, placed: Placed, old: int) -> bool:
    """Return whether the replica on the leaving broker `old` is to be dropped instead of moved.

    That applies to an internal topic when the cluster shrinks to two brokers. Users cannot lower its replication factor
    first, because the controller would add the replica again. A replica that the topic's option does not ask for is also
    dropped if the other brokers are cordoned or gone.
    """
    internal = layout.aims.internal_topics.get(placed.topic.name)
    if internal is None or old not in layout.aims.leaving:
        return False
    staying = set(placed.planned) - layout.vacating
    remaining = layout.state.brokers.keys() - layout.aims.leaving
    others = layout.uncordoned if internal.has_spare_replica else remaining
    return len(staying) == 2 and staying.issuperset(others) and not _obstacle(placed)


def _target(layout: Layout, placed: Placed, old: int, of_topic: Counter[int]) -> int | str:
    """Return the broker that should take over the replica on `old`, or a message that says why none can."""
    staying = tuple(id for id in placed.planned if id not in layout.vacating)
    mates = {
        id: layout.rack_mates(staying, id, without=old)
        for id in layout.uncordoned
        if id not in placed.planned
    }
    if not mates:
        return _too_few(layout, placed, len({*staying, *layout.uncordoned}))
    # Choose the brokers whose rack is acceptable. A lost broker's replica may be rebuilt in any rack. A leaving
    # broker's replica must not worsen the spread across racks if any broker avoids that, even if the move must then
    # wait for that broker to start.
    mates_max = max(min(mates.values()), layout.rack_mates(placed.planned, old, without=old))
    fitting = [id for id, count in mates.items() if count <= mates_max or old in layout.aims.gone]
    running = [id for id in fitting if id in layout.open]
    if not running:
        return f"no broker that could host the replica is running. Start broker {_either(fitting)}"
    roomy = [id for id in running if layout.has_room(placed, id)]
    roomy = roomy or [id for id in running if layout.can_make_room(placed, id)]
    if not roomy:
        return _too_full(layout, running, may_delete=True)
    return min(roomy, key=lambda id: (mates[id], of_topic[id], layout.counts[id]))


def _too_few(layout: Layout, placed: Placed, brokers: int) -> str:
    """Return the message for a partition that has more replicas than the `brokers` that can host one."""
    problem = (
        f"the replication factor is {len(placed.planned)}, but only {brokers} broker(s) can host a replica"
    )
    if not brokers:
        return f"{problem}. Add or uncordon a broker"
    topic, first = "TOPIC", ""
    if internal := layout.aims.internal_topics.get(placed.topic.name):
        topic = placed.topic.name
        if internal.replication_factor > brokers:  # the controller would add the replicas again
            first = f"set {internal.replication_option}={brokers} on all brokers, restart them, and then "
    return (
        f"{problem}. Add or uncordon a broker, or {first}lower the replication factor with "
        f"`kbroker topic alter {topic} --replication-factor {brokers}`"
    )


def _too_full(layout: Layout, brokers: list[int], *, may_delete: bool = False) -> str:
    """Return the message for a move that is blocked because the disks of `brokers` are too full.

    Pass `may_delete` if the move may delete old records to make space. The message then always cites
    `kbroker.move.disk.percent.max` as the limit, instead of a lower `kbroker.retention.disk.percent`.
    """
    percent, option = layout.rooms[brokers[0]].limit
    if may_delete:
        percent, option = layout.aims.disk_percent_max, "kbroker.move.disk.percent.max"
    has_threshold = may_delete and layout.usage[brokers[0]].has_threshold
    too_few = ", and too few of its records can be deleted" * has_threshold
    age = "lower kbroker.retention.disk.min.age.ms, " * has_threshold
    return (
        f"the disk of broker {_either(brokers)} would be over {percent}% full{too_few}. Free some space, "
        f"{age}or raise {option}"
    )


def _either(brokers: tuple[int, ...] | list[int]) -> str:
    return " or ".join(map(str, brokers))


# -- Adding replicas to topics that follow the cluster


def can_grow(topic: Topic, view: PartitionState, factor: int, takers: Collection[int]) -> bool:
    """Return whether a partition is to get `factor` replicas now, if only the brokers in `takers` accept new ones."""
    return (
        topic.follows_cluster
        and len(view.replicas) < factor <= len({*view.replicas, *takers})
        and view.leader != NO_BROKER
    )


def _grow(layout: Layout) -> Work[list[Blocked]]:
    """Plan the missing replicas of topics that follow the cluster. Return the partitions that full disks block.

    A partition gets all its missing replicas or none, because with two of three it would refuse `acks=all` whenever
    either broker restarts. Its preferred leader stays, so that clients notice nothing.
    """
    factor, blocked = layout.aims.default_factor, []
    for partitions in layout.topics:
        of_topic = Counter[int]()
        for placed in partitions:
            is_settled = placed.version == placed.view.version and not (
                placed.view.reassignment or layout.vacating.intersection(placed.start)
            )
            if is_settled and can_grow(placed.topic, placed.view, factor, layout.open):
                free = [id for id in layout.open if id not in placed.start]
                while len(placed.planned) < factor:
                    if (new := _best_taker(layout, placed, free, of_topic)) == NO_BROKER:
                        layout.plan(placed, placed.start)
                        blocked.append(Blocked(placed, NO_BROKER, _too_full(layout, free)))
                        break
                    layout.plan(placed, (*placed.planned, new))
                    free.remove(new)
                of_topic.update(placed.planned)
                yield 4 + 4 * factor * len(layout.open)
            yield 1
    return blocked


def _best_taker(layout: Layout, placed: Placed, among: list[int], of_topic: Counter[int]) -> int:
    """Return the best broker that has space for another replica of the partition, or NO_BROKER."""
    return min(
        (id for id in among if layout.has_room(placed, id)),
        key=lambda id: (layout.rack_mates(placed.planned, id, without=id), of_topic[id], layout.counts[id]),
        default=NO_BROKER,
    )


# -- Spreading replicas across racks, and balancing


def _may_balance(layout: Layout, placed: Placed) -> bool:
    return not (
        placed.is_manual
        or placed.view.leader == NO_BROKER
        or placed.topic.name in layout.aims.excluded_topics
    )


def _spread_over_racks(layout: Layout) -> Work[None]:
    if len({layout.racks[id] for id in layout.staying}) < 2:
        return
    for placed in layout.partitions:
        while _may_balance(layout, placed) and (better := _better_rack(layout, placed, layout.open)):
            layout.replace(placed, *better)
        yield 2 + 2 * len(layout.open)


def _spread_crowded(layout: Layout) -> Work[list[Blocked]]:
    """Spread out the partitions whose replicas had to share a rack. Return those that are blocked by full disks."""
    takers = [id for id in layout.open if id in layout.aims.spread_to]
    blocked = []
    for placed in layout.partitions:
        if is_due := (placed.view.is_crowded and _may_balance(layout, placed)):
            while better := _better_rack(layout, placed, takers):
                layout.replace(placed, *better)
            if full := [id for id in takers if could_spread(layout.racks, placed.planned, [id])]:
                blocked.append(Blocked(placed, NO_BROKER, _too_full(layout, full)))
        yield 4 + 4 * len(takers) if is_due else 1
    return blocked


def _better_rack(layout: Layout, placed: Placed, among: list[int]) -> tuple[int, int] | None:
    """Return `(old, new)` brokers for moving a replica to a rack with at least two fewer replicas, or None."""
    racks, counts = layout.racks, layout.counts
    in_rack = Counter(racks.get(id) for id in placed.planned)
    if len(in_rack) == len(placed.planned):
        return None
    old = max(placed.planned, key=lambda id: (in_rack[racks.get(id)], counts[id]))
    takers = [
        id
        for id in among
        if in_rack[racks[id]] <= in_rack[racks.get(old)] - 2
        and id not in placed.planned
        and layout.has_room(placed, id)
    ]
    return (old, min(takers, key=lambda id: (in_rack[racks[id]], counts[id]))) if takers else None


class _Replicas:
    """Replica counts as a `Load` to balance. A move never makes a partition's spread across racks worse."""

    def __init__(self, layout: Layout) -> None:
        self._layout = layout

    def bearers(self, placed: Placed) -> tuple[int, ...]:
        return placed.planned

    def may_shift(self, placed: Placed, giver: int, taker: int) -> bool:
        layout, replicas = self._layout, placed.planned
        if taker in replicas or not _may_balance(layout, placed) or not layout.has_room(placed, taker):
            return False
        return layout.racks[giver] == layout.racks[taker] or (
            layout.rack_mates(replicas, taker, without=giver)
            <= layout.rack_mates(replicas, giver, without=giver)
        )

    def shift(self, placed: Placed, giver: int, taker: int) -> None:
        self._layout.replace(placed, giver, taker)


class _Leaders:
    """Preferred leaders as a `Load` to balance. Changing the preferred leader only reorders the replicas."""

    def __init__(self, layout: Layout) -> None:
        self._layout = layout

    def bearers(self, placed: Placed) -> tuple[int, ...]:
        return placed.planned[:1]

    def may_shift(self, placed: Placed, giver: int, taker: int) -> bool:
        return taker in placed.planned and _may_balance(self._layout, placed)

    def shift(self, placed: Placed, giver: int, taker: int) -> None:
        self._layout.plan(placed, (taker, *[id for id in placed.planned if id != taker]))
