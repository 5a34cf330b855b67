"""Even out a load, replicas or preferred leaders, over brokers: in total, and within each topic as far as that allows.

A result is kept only if it is strictly more even. So planning ends, and a layout that was evened out stays as it is.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable, Sequence
from typing import NamedTuple, Protocol

from kbroker.cluster.moves.layout import Layout, Placed
from kbroker.cooperative import Work


class Load(Protocol):
    """A kind of load that partitions put on brokers."""

    def bearers(self, placed: Placed) -> tuple[int, ...]:
        """Return the brokers that bear it in the plan."""

    def may_shift(self, placed: Placed, giver: int, taker: int) -> bool: ...

    def shift(self, placed: Placed, giver: int, taker: int) -> None: ...


class _Shift(NamedTuple):
    placed: Placed
    giver: int
    taker: int


def even_out(layout: Layout, load: Load, brokers: Sequence[int]) -> Work[None]:
    """Change the plan until a further round would make it no more even."""
    while len(brokers) > 1:
        before = [each.planned for each in layout.partitions]
        evening = _Evening(layout, load, brokers)
        if not (yield from evening.improve()):
            for placed, replicas in zip(layout.partitions, before, strict=True):
                if placed.planned is not replicas:
                    layout.plan(placed, replicas)
                    yield 4
            return


class _Evening:
    """One round over all topics."""

    def __init__(self, layout: Layout, load: Load, brokers: Sequence[int]) -> None:
        self._layout = layout
        self._load = load
        self._brokers = brokers
        self._totals = dict.fromkeys(brokers, 0)
        self._of_topics: dict[str, Counter[int]] = {}

    def improve(self) -> Work[bool]:
        """Shift load, and return whether the result is more even than the start."""
        yield from self._count()
        before = yield from self._unevenness()
        for partitions in self._layout.topics:
            if self._is_uneven(self._of_topics[partitions[0].topic.name]):
                yield from self._level(partitions, self._load.may_shift)
            yield len(self._brokers)
        for allows in (self._keeps_topic_even, self._copies_nothing, self._load.may_shift):
            if self._is_uneven(self._totals):
                yield from self._level(self._layout.partitions, allows)
        return (yield from self._unevenness()) < before

    def _count(self) -> Work[None]:
        for partitions in self._layout.topics:
            counts = self._of_topics[partitions[0].topic.name] = Counter()
            for placed in partitions:
                for id in self._load.bearers(placed):
                    if id in self._totals:
                        counts[id] += 1
                        self._totals[id] += 1
                yield 2

    def _unevenness(self) -> Work[tuple[int, int]]:
        """Return the sums of the squared counts: in total, and within topics."""
        within_topics = 0
        for counts in self._of_topics.values():
            within_topics += sum([count * count for count in counts.values()])
            yield 1
        return sum(count * count for count in self._totals.values()), within_topics

    def _is_uneven(self, counts: dict[int, int]) -> bool:
        values = [counts[id] for id in self._brokers]
        return max(values) - min(values) > 1

    def _keeps_topic_even(self, placed: Placed, giver: int, taker: int) -> bool:
        counts = self._of_topics[placed.topic.name]
        return counts[giver] > counts[taker] and self._load.may_shift(placed, giver, taker)

    def _copies_nothing(self, placed: Placed, giver: int, taker: int) -> bool:
        """Allow a shift that takes back an earlier one: two partitions must not change places for nothing."""
        return taker in placed.start and self._load.may_shift(placed, giver, taker)

    def _level(self, partitions: list[Placed], allows: Callable[[Placed, int, int], bool]) -> Work[None]:
        """Shift load of these partitions until no broker can pass any to one that bears two less."""
        borne: dict[int, dict[Placed, None]] = {id: {} for id in self._brokers}
        for placed in partitions:
            for id in self._load.bearers(placed):
                if id in borne:
                    borne[id][placed] = None
            yield 1
        shifted = True
        while shifted:  # a shift may open a way that the search has given up
            shifted, search = False, _Search(borne, self._totals, allows)
            while chain := (yield from search.next_chain()):
                shifted = True
                for shift in chain:
                    self._shift(shift)
                    borne[shift.taker][shift.placed] = borne[shift.giver].pop(shift.placed)

    def _shift(self, shift: _Shift) -> None:
        self._load.shift(*shift)
        for counts in (self._totals, self._of_topics[shift.placed.topic.name]):
            counts[shift.giver] -= 1
            counts[shift.taker] += 1


class _Search:
    """Finds chains of shifts. Each partition is looked at once for each pair of brokers, so the work is linear."""

    def __init__(
        self,
        borne: dict[int, dict[Placed, None]],
        totals: dict[int, int],
        allows: Callable[[Placed, int, int], bool],
    ) -> None:
        self._borne = borne
        self._totals = totals
        self._allows = allows
        self._untried: dict[tuple[int, int], list[Placed]] = {}  # by giver and taker
        self._exhausted: set[int] = set()  # givers for which no chain was found

    def next_chain(self) -> Work[list[_Shift]]:
        """Return shifts that together take one from a broker and give one to a broker that has two less; or none."""
        borne = self._borne
        rising = sorted(borne, key=lambda id: (len(borne[id]), self._totals[id]))
        yield 4 + len(rising)
        for giver in reversed(rising):
            if len(borne[giver]) - len(borne[rising[0]]) < 2:
                break
            if giver not in self._exhausted:
                if chain := (yield from self._chain_from(giver, rising)):
                    return chain
                self._exhausted.add(giver)
        return []

    def _chain_from(self, first: int, rising: list[int]) -> Work[list[_Shift]]:
        """Search breadth first: a broker between the ends takes one partition and passes on another."""
        chains: dict[int, list[_Shift]] = {first: []}
        givers = deque([first])
        while givers:
            giver = givers.popleft()
            for taker in rising:
                placed = None if taker in chains else (yield from self._partition_for(giver, taker))
                if placed is None or any(placed is each.placed for each in chains[giver]):
                    continue
                chains[taker] = [*chains[giver], _Shift(placed, giver, taker)]
                if len(self._borne[first]) - len(self._borne[taker]) >= 2:
                    return chains[taker]
                givers.append(taker)
        return []

    def _partition_for(self, giver: int, taker: int) -> Work[Placed | None]:
        untried = self._untried.get((giver, taker))
        if untried is None:
            untried = self._untried[giver, taker] = list(self._borne[giver])
        while True:
            yield 2
            if not untried:
                return None
            if untried[-1] in self._borne[giver] and self._allows(untried[-1], giver, taker):
                return untried[-1]
            untried.pop()
