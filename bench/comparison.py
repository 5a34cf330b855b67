"""Two builds of kbroker that were measured in turns: the ratio of each pair of rounds, and how sure it is. Pure."""

from __future__ import annotations

import statistics
from collections.abc import Iterator, Mapping, Sequence
from math import comb
from typing import NamedTuple

from bench.metrics import BEFORE, METRICS, Metric

# How likely the spread holds the true median of the ratios, at least.
CONFIDENCE = 0.95
HEADINGS = ("", "unit", "before", "now", "ratio", "spread", "")


class Spread(NamedTuple):
    """A median, and the bounds between which the true one lies."""

    median: float
    low: float
    high: float


def spread_of(ratios: Sequence[float]) -> Spread:
    """Return the median of `ratios` with its confidence interval.

    The interval is made of order statistics (the sign test), which assume nothing of how the figures are distributed.
    Fewer than six ratios cannot be that sure: then it holds all of them.
    """
    ordered = sorted(ratios)
    count = len(ordered)
    outside = 2 / 2**count  # the chance that the true median lies beyond the bounds
    first = 0
    while (wider := outside + 2 * comb(count, first + 1) / 2**count) <= 1 - CONFIDENCE:
        outside, first = wider, first + 1
    return Spread(statistics.median(ordered), ordered[first], ordered[count - 1 - first])


def verdict(metric: Metric, spread: Spread) -> str:
    """Say whether the newer build differs: 1.0 within the spread means that it does not."""
    if spread.low <= 1 <= spread.high:
        return "no difference"
    if metric.describes_load:
        return "higher" if spread.low > 1 else "lower"
    return "better" if (spread.low > 1) == metric.more_is_better else "WORSE"


def rows(
    values: Mapping[str, Mapping[str, Sequence[float]]], metrics: Sequence[Metric] = METRICS
) -> Iterator[tuple[str, ...]]:
    """Yield a row of the table for each metric that both builds have figures of."""
    for metric in metrics:
        of = values.get(metric.key, {})
        before, now = of.get(BEFORE, ()), of.get("kbroker", ())
        pairs = [(old, new) for old, new in zip(before, now, strict=False) if old]
        if not pairs:
            continue
        spread = spread_of([new / old for old, new in pairs])
        yield (
            metric.title,
            metric.unit,
            f"{statistics.median(before):,.{metric.digits}f}",
            f"{statistics.median(now):,.{metric.digits}f}",
            f"{spread.median:.3f}",
            f"{spread.low:.3f} to {spread.high:.3f}",
            verdict(metric, spread) if len(pairs) > 1 else "",  # one pair has no spread
        )
