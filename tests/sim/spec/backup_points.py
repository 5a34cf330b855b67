"""The executable specification of backups and sweeps in one bucket. Imports nothing of the broker.

Controllers pause between any two requests, for any time, and go on after they were replaced. A write may be stored
long after its writer gave up, and a deletion may be refused.
At some moment the cluster is copied, and the twin uses the same prefix. Random walks.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Container, Iterator
from dataclasses import dataclass, field, replace
from itertools import count
from random import Random
from typing import NamedTuple

from tests.sim.spec.promise import require

STEPS = 400


class Data(NamedTuple):
    number: int
    nonce: int
    cluster: int  # whose records it holds


class Point(NamedTuple):
    number: int
    token: int
    reach: frozenset[Data]
    is_whole: bool
    cluster: int


@dataclass
class Cluster:
    """The replicated state."""

    id: int
    term: int = 0
    newest: int = 0
    token: int = 0
    begun: tuple[int, ...] = ()
    floor: int = 0
    adopted: dict[int, Point] = field(default_factory=dict)  # for the checks only


class Walk:
    """One random walk. Each `yield` of a controller is a pause."""

    def __init__(self, seed: int, without: Container[str] = ()) -> None:
        self.counts: Counter[str] = Counter()
        self._random = Random(seed)
        self._without = without
        self._unique = count(1)
        self._points: dict[int, Point] = {}
        self._data: set[Data] = set()
        self._clusters = [Cluster(0)]
        self._copied_at = 0  # objects with lower nonces are of the common past
        self._line: list[Point] = []  # the first point of each number
        self._actors: list[tuple[Iterator[None], float]] = []

    def run(self) -> Counter[str]:
        """Take the steps, and return what has happened. Raises Broken."""
        random = self._random
        self._elect(self._clusters[0])
        for _ in range(STEPS):
            chance = random.random()
            if chance < 0.03 or not self._actors:
                self._elect(random.choice(self._clusters))
            elif chance < 0.035 and len(self._clusters) == 1:
                self._copied_at = next(self._unique)
                self._clusters.append(
                    replace(self._clusters[0], id=1, adopted=dict(self._clusters[0].adopted))
                )
                self._elect(self._clusters[1])
            else:
                self._step()
                self._check()
        return self.counts

    def _elect(self, cluster: Cluster) -> None:
        cluster.term += 1
        self._start(self._controller(cluster, cluster.term))

    def _start(self, actor: Iterator[None]) -> None:
        self._actors.append((actor, 1.0))

    def _step(self) -> None:
        random, actors = self._random, self._actors
        (at,) = random.choices(range(len(actors)), [weight for _, weight in actors])
        actor = actors[at][0]
        actors[at] = actor, 0.01 if random.random() < 0.05 else 1.0  # some pauses are long
        if next(actor, actor) is actor:
            del actors[at]

    def _check(self) -> None:
        """Check the points that the cluster which owns the newest point has promised to keep, and all listed ones."""
        if not self.counts.get(
            "points stored after their sweep"
        ):  # such a point misleads about those behind it
            for point in self._points.values():
                require(point.reach <= self._data, "a listed point has lost an object")
        for cluster in self._clusters:
            if not self._line or cluster.adopted.get(len(self._line)) != self._line[-1]:
                continue
            floor = max(
                each.floor for each in self._clusters if each.adopted.items() <= cluster.adopted.items()
            )
            for number, point in cluster.adopted.items():
                if number >= floor or number == _spared(cluster, floor):
                    require(self._points.get(number) == point, "a kept point is lost")
                    require(point.reach <= self._data, "a kept point has lost an object")
                    own = (
                        each.cluster == point.cluster or each.nonce < self._copied_at for each in point.reach
                    )
                    require(all(own), "a point has records of two clusters")

    def _controller(self, cluster: Cluster, term: int) -> Iterator[None]:
        while cluster.term == term:
            numbers = yield from self._catch_up(cluster, term)
            if numbers is None:
                return
            if numbers and self._random.random() < 0.4:
                self._start(self._sweep(cluster, term, numbers))
            else:
                yield from self._round(cluster, term, self._points.get(cluster.newest))

    def _catch_up(self, cluster: Cluster, term: int) -> Iterator[None]:
        """Return the numbers of the points; None if the newest is not this cluster's."""
        yield
        numbers = sorted(self._points)
        if "B6b" in self._without and cluster.newest + 1 not in numbers:
            return [each for each in numbers if each <= cluster.newest]
        yield
        newest = self._points.get(numbers[-1]) if numbers else None
        if cluster.term != term or (numbers and newest is None):
            return None
        if newest is None or (newest.number, newest.token) == (cluster.newest, cluster.token):
            return numbers
        if (newest.number == cluster.newest + 1 and newest.token in cluster.begun) or "B6a" in self._without:
            self.counts["points of a predecessor adopted"] += 1
            _adopt(cluster, newest)
            return numbers
        self.counts["twins stopped"] += 1
        return None

    def _round(self, cluster: Cluster, term: int, before: Point | None) -> Iterator[None]:
        random, number, token = self._random, cluster.newest + 1, next(self._unique)
        cluster.begun += (token,)
        if "B7b" in self._without and self._points:
            before = self._points[random.choice(sorted(self._points))]
        kept = {each for each in sorted(before.reach) if random.random() < 0.6} if before else set()
        new = Data(number, next(self._unique), cluster.id)
        yield
        self._data.add(new)
        point = Point(number, token, frozenset({*kept, new}), random.random() < 0.6, cluster.id)
        yield
        if random.random() < 0.1:
            self._start(self._store_later(point))
            return
        is_stored = self._create(point)
        yield
        if is_stored and cluster.term == term and number == cluster.newest + 1:
            self.counts["points"] += 1
            _adopt(cluster, point)

    def _store_later(self, point: Point) -> Iterator[None]:
        yield
        self._create(point)

    def _create(self, point: Point) -> bool:
        if point.number in self._points and "B7a" not in self._without:
            return False
        self._points[point.number] = point
        if point.number > len(self._line):
            self._line.append(point)
        else:
            self.counts["points stored after their sweep"] += 1
        return True

    def _sweep(self, cluster: Cluster, term: int, numbers: list[int]) -> Iterator[None]:
        without, refusing = self._without, self._random.choice((0, 0, 0.6))
        floor = self._random.choice(
            [each for each in numbers if each >= cluster.floor or "B8a" in without] or [0]
        )
        yield
        if cluster.term != term or not floor:
            return
        committed = cluster.floor = max(cluster.floor, floor)
        floor = floor if "B8a" in without else cluster.floor
        kept = {floor} if "B8c" in without else {floor, _spared(cluster, floor)} - {0}
        needed: set[Data] = set()
        for number in sorted(kept):
            yield
            if number not in self._points:
                return
            needed |= self._points[number].reach
        yield
        if (cluster.floor != committed or committed > numbers[-1]) and "B8d" not in without:
            return
        staying = set()
        for number in (each for each in numbers if each < floor and each not in kept):
            yield
            if self._random.random() >= refusing:
                self._points.pop(number, None)
            elif "B8e" not in without:
                staying.add(number)
                self.counts["deletions refused"] += 1
        covered = -1
        for number in sorted(staying):
            yield
            if number == covered + 1:
                covered = number
            elif number in self._points:
                needed, covered = needed | self._points[number].reach, number
        for each in sorted(self._data - needed):
            if (each.number <= floor or "B8b" in without) and each.number not in staying:
                yield
                self._data.discard(each)
                self.counts["objects deleted"] += 1


def _spared(cluster: Cluster, floor: int) -> int:
    return max(
        (number for number, each in cluster.adopted.items() if number <= floor and each.is_whole), default=0
    )


def _adopt(cluster: Cluster, point: Point) -> None:
    cluster.newest, cluster.token, cluster.begun = point.number, point.token, ()
    cluster.adopted[point.number] = point
