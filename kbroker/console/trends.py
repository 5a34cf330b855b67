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
# An open page takes a sample every 30 s at the slowest. Nothing was measured during a longer pause: the line has a gap.
INTERVAL_SECONDS_MAX = 40.0
WIDTH, HEIGHT = 1000, 100


class Line(NamedTuple):
    """Samples without a gap between them, as points of SVG, and the first and last x."""

    points: str
    left: float
    right: float


class Chart(NamedTuple):
    """Lines in a box of WIDTH by HEIGHT, whose upper edge stands for `top`. None: not measured since the last gap."""

    lines: list[Line]
    top: float
    seconds: float
    latest: float | None
    change_per_second: float | None


class Trend:
    """The recent values of one number."""

    def __init__(self) -> None:
        self._samples: deque[tuple[float, float | None]] = deque()  # None: a gap

    def add(self, now: float, value: float | None) -> None:
        """Note a value, or by None that it is not known now."""
        while self._samples and (self._samples[0][0] < now - WINDOW_SECONDS or self._samples[0][1] is None):
            self._samples.popleft()
        if self._samples:
            at, last = self._samples[-1]
            pause = now - at
            if pause < INTERVAL_SECONDS_MIN and (last is not None or value is None):
                return
            if pause > INTERVAL_SECONDS_MAX:
                self._samples.append((now, None))
        self._samples.append((now, value))

    def chart(self) -> Chart | None:
        """Return the lines; None before the second value."""
        runs: list[list[tuple[float, float]]] = [[]]
        for at, value in self._samples:
            if value is None:
                runs.append([])
            else:
                runs[-1].append((at, value))
        known = [sample for run in runs for sample in run]
        if len(known) < 2:
            return None
        began, seconds = known[0][0], self._samples[-1][0] - known[0][0]
        top = _rounded_up(max(value for _, value in known))

        def line_of(run: list[tuple[float, float]]) -> Line:
            points = [
                (round(WIDTH * (at - began) / seconds, 1), HEIGHT * (1 - value / top)) for at, value in run
            ]
            doubled = points * 2 if len(points) == 1 else points  # a line without a length is drawn as a dot
            return Line(" ".join(f"{x},{y:.1f}" for x, y in doubled), points[0][0], points[-1][0])

        last = runs[-1]
        change = (last[-1][1] - last[0][1]) / (last[-1][0] - last[0][0]) if len(last) > 1 else None
        return Chart(
            [line_of(run) for run in runs if run], top, seconds, last[-1][1] if last else None, change
        )


class Rate:
    """The growth of partitions per second, from their end offsets."""

    def __init__(self) -> None:
        self._trend = Trend()
        self._ends: Mapping[Place, int] = {}
        self._at: float | None = None
        self._is_running = False  # the trend has the rate up to `_at`

    def add(self, now: float, ends: Mapping[Place, int]) -> None:
        """Note the ends. A partition counts only if the sample before had it too."""
        if self._at is not None and now - self._at < INTERVAL_SECONDS_MIN:
            return
        if self._at is None or now - self._at > INTERVAL_SECONDS_MAX:
            self._trend.add(now, None)
            self._is_running = False
        else:
            grown = sum(max(end - self._ends.get(place, end), 0) for place, end in ends.items())
            if not self._is_running:
                self._trend.add(self._at, grown / (now - self._at))
            self._trend.add(now, grown / (now - self._at))
            self._is_running = True
        self._at, self._ends = now, ends

    def chart(self) -> Chart | None:
        """Return the lines; None before the second sample."""
        return self._trend.chart()


class GroupWatch:
    """A group's lag, and the time since which each of its offsets has been the same."""

    def __init__(self) -> None:
        self.lag = Trend()
        self._offsets: dict[Place, tuple[int | None, float]] = {}

    def add(self, now: float, lag: int | None, offsets: Mapping[Place, int | None]) -> None:
        """Note the group's lag and committed offsets."""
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
