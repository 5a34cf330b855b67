"""Time series that pages sample while they are open, and their SVG charts. The caller passes in the current time.

The console queries the brokers only while a page is open, so a series can have pauses, which are drawn as dashed lines.
For lag, the dashed line joins the samples on either side. For a rate, it shows the average over the pause.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from kbroker.client.monitoring.rates import Rate, Sample, rate_between
from kbroker.model import PartitionKey

# The maximum time span of a chart. Older samples are discarded.
WINDOW_SECONDS = 600.0
# A sample that arrives sooner than this after the previous one is dropped, which bounds the number of samples.
INTERVAL_SECONDS_MIN = 1.0
# An open page samples at least every 30 s, so a longer interval than this means that sampling was paused.
INTERVAL_SECONDS_MAX = 40.0
WIDTH, HEIGHT = 1000, 100


class Line(NamedTuple):
    """A run of consecutive samples, as an SVG `points` attribute and the x coordinates of its two ends."""

    points: str
    left: float
    right: float


class _Pause(NamedTuple):
    """The two ends of a dashed line, each as a time and a value."""

    first: tuple[float, float]
    last: tuple[float, float]


class Chart(NamedTuple):
    """A chart in a WIDTH by HEIGHT box, whose upper edge represents the value `top`.

    `latest` and `change_per_second` are None if there are too few samples since the last gap.
    """

    lines: list[Line]
    pauses: list[Line]
    top: float
    seconds: float
    latest: float | None
    change_per_second: float | None


class Trend:
    """The recent samples of one metric."""

    def __init__(self) -> None:
        self._samples: deque[tuple[float, float | None]] = (
            deque()
        )  # (time, value) pairs; a value of None marks a gap
        self._pauses: deque[_Pause] = deque()

    def add(self, now: float, value: float | None) -> None:
        """Record a sample. Pass None if the value is currently unknown."""
        while self._samples and (self._samples[0][0] < now - WINDOW_SECONDS or self._samples[0][1] is None):
            self._samples.popleft()
        while self._pauses and self._pauses[0].first[0] < now - WINDOW_SECONDS:
            self._pauses.popleft()
        if self._samples:
            at, last = self._samples[-1]
            pause = now - at
            if pause < INTERVAL_SECONDS_MIN and (last is not None or value is None):
                return
            if pause > INTERVAL_SECONDS_MAX:
                self._samples.append((now, None))
                if last is not None and value is not None:
                    self._pauses.append(_Pause((at, last), (now, value)))
        self._samples.append((now, value))

    def add_average(self, since: float, now: float, value: float) -> None:
        """Record the average value during a sampling pause, and mark the current value as unknown."""
        self._pauses.append(_Pause((since, value), (now, value)))
        self.add(now, None)

    def chart(self) -> Chart | None:
        """Return the chart, or None if there are fewer than two values."""
        runs: list[list[tuple[float, float]]] = [[]]
        for at, value in self._samples:
            if value is None:
                runs.append([])
            else:
                runs[-1].append((at, value))
        known = sorted(sample for run in (*runs, *self._pauses) for sample in run)
        if len(known) < 2:
            return None
        began, seconds = known[0][0], self._samples[-1][0] - known[0][0]
        top = _rounded_up(max(value for _, value in known))

        def line_of(run: Sequence[tuple[float, float]]) -> Line:
            points = [
                (round(WIDTH * (at - began) / seconds, 1), HEIGHT * (1 - value / top)) for at, value in run
            ]
            # Repeat a single point, because SVG draws a zero-length line as a dot.
            doubled = points * 2 if len(points) == 1 else points
            return Line(" ".join(f"{x},{y:.1f}" for x, y in doubled), points[0][0], points[-1][0])

        last = runs[-1]
        change = (last[-1][1] - last[0][1]) / (last[-1][0] - last[0][0]) if len(last) > 1 else None
        lines, pauses = [line_of(run) for run in runs if run], list(map(line_of, self._pauses))
        return Chart(lines, pauses, top, seconds, last[-1][1] if last else None, change)


class TotalRate:
    """The total records per second across all partitions, computed from their end offsets."""

    def __init__(self) -> None:
        self._trend = Trend()
        self._ends: Mapping[PartitionKey, int] = {}
        self._at: float | None = None
        self._is_running = False  # whether the trend already has a rate sample at the time `_at`

    def add(self, now: float, ends: Mapping[PartitionKey, int]) -> None:
        """Record the current end offsets. A partition adds to the rate only if the previous sample included it too."""
        if self._at is not None and now - self._at < INTERVAL_SECONDS_MIN:
            return
        if self._at is not None:
            rate = sum(max(end - self._ends.get(tp, end), 0) for tp, end in ends.items()) / (now - self._at)
            is_pause = now - self._at > INTERVAL_SECONDS_MAX
            if is_pause:
                self._trend.add_average(self._at, now, rate)
            else:
                if not self._is_running:
                    self._trend.add(self._at, rate)
                self._trend.add(now, rate)
            self._is_running = not is_pause
        self._at, self._ends = now, ends

    def chart(self) -> Chart | None:
        """Return the chart, or None before the second sample."""
        return self._trend.chart()


class TopicRates:
    """The latest sample and rate of each topic that the topic list has shown."""

    def __init__(self) -> None:
        self._latest: dict[str, tuple[Sample, Rate]] = {}

    def add(self, now: float, samples: Mapping[str, Sample]) -> dict[str, Rate]:
        """Record samples, and return the rate of each topic. The rate is unknown for the first sample after a pause."""
        self._latest = {
            name: each
            for name, each in self._latest.items()
            if now - each[0].at_seconds <= INTERVAL_SECONDS_MAX
        }
        for name, sample in samples.items():
            before = self._latest[name][0] if name in self._latest else None
            if before is None or sample.at_seconds - before.at_seconds >= INTERVAL_SECONDS_MIN:
                self._latest[name] = sample, rate_between(before, sample)
        return {name: self._latest[name][1] for name in samples}


def _rounded_up(value: float) -> float:
    """Return the smallest of 1, 2, 5, 10, 20, 50, ... that is greater than `value`."""
    power = 1
    while value >= 5 * power:
        power *= 10
    return next(step * power for step in (1, 2, 5) if value < step * power)
