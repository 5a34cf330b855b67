"""Samples that pages take while they are open, and their lines in a chart. Pure: the time comes in."""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping
from typing import NamedTuple

from kbroker.client.admin import Place

# A chart shows this time at most. Older samples go.
WINDOW_SECONDS = 600.0
# A sample that follows the last one sooner is dropped, which bounds their number.
INTERVAL_SECONDS_MIN = 1.0
WIDTH, HEIGHT = 1000, 100


class Chart(NamedTuple):
    """A line in a box of WIDTH by HEIGHT, whose upper edge stands for `top`."""

    points: str
    top: float
    seconds: float
    latest: float
    change_per_second: float


class Trend:
    """The recent values of one number."""

    def __init__(self) -> None:
        self._samples: deque[tuple[float, float]] = deque()

    @property
    def is_empty(self) -> bool:
        """Whether there is no sample yet."""
        return not self._samples

    def add(self, now: float, value: float) -> None:
        """Note a value."""
        while self._samples and self._samples[0][0] < now - WINDOW_SECONDS:
            self._samples.popleft()
        if not self._samples or now - self._samples[-1][0] >= INTERVAL_SECONDS_MIN:
            self._samples.append((now, value))

    def chart(self) -> Chart | None:
        """Return the line; None before the second sample."""
        if len(self._samples) < 2:
            return None
        (began, first), (ended, last) = self._samples[0], self._samples[-1]
        top = _rounded_up(max(value for _, value in self._samples))
        points = " ".join(
            f"{WIDTH * (at - began) / (ended - began):.1f},{HEIGHT * (1 - value / top):.1f}"
            for at, value in self._samples
        )
        return Chart(points, top, ended - began, last, (last - first) / (ended - began))


class Rate:
    """The growth of partitions per second, from their end offsets."""

    def __init__(self) -> None:
        self._trend = Trend()
        self._ends: Mapping[Place, int] = {}
        self._at: float | None = None

    def add(self, now: float, ends: Mapping[Place, int]) -> None:
        """Note the ends. A partition counts only if the sample before had it too."""
        if self._at is not None and now - self._at < INTERVAL_SECONDS_MIN:
            return
        if self._at is None or now - self._at > WINDOW_SECONDS:
            self._trend = Trend()
        else:
            grown = sum(max(end - self._ends.get(place, end), 0) for place, end in ends.items())
            if self._trend.is_empty:
                self._trend.add(self._at, grown / (now - self._at))
            self._trend.add(now, grown / (now - self._at))
        self._at, self._ends = now, ends

    def chart(self) -> Chart | None:
        """Return the line; None before the second sample."""
        return self._trend.chart()


class GroupWatch:
    """A group's lag, and the time since which each of its offsets has been the same."""

    def __init__(self) -> None:
        self.lag = Trend()
        self._offsets: dict[Place, tuple[int | None, float]] = {}

    def add(self, now: float, lag: int | None, offsets: Mapping[Place, int | None]) -> None:
        """Note the group's lag and committed offsets."""
        if lag is not None:
            self.lag.add(now, lag)
        known = {place: each for place, each in self._offsets.items() if (place, each[0]) in offsets.items()}
        self._offsets = {place: known.get(place, (offset, now)) for place, offset in offsets.items()}

    def still_seconds(self, now: float) -> dict[Place, float]:
        """Return for how long each offset has not moved."""
        return {place: now - since for place, (_, since) in self._offsets.items()}


def _rounded_up(value: float) -> float:
    """Return the first of 1, 2, 5, 10, 20... that is above a value."""
    power = 1
    while value >= 5 * power:
        power *= 10
    return next(step * power for step in (1, 2, 5) if value < step * power)
