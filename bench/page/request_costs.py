"""The CPU cost of a Produce, a Fetch and an OffsetCommit request, derived from the rows of the `services` case.

The model is that the brokers' CPU usage is the sum of each request rate multiplied by that request's cost. Changing
the record rate cannot separate these costs, because every Produce request causes about three Fetch requests. So the
model is solved for three rows that have the same record rate but different mixes of requests: producers only, with
consumers, and with a commit after each poll.

The costs include everything that the brokers do in those rows, such as fsync, replication and heartbeats. They are
derived at a low rate, where few requests share an fsync or an event loop iteration, so they tend to overestimate
higher loads. The other rows show by how much.
"""

from __future__ import annotations

from typing import NamedTuple

from bench.keyed_rows import Setup
from bench.page.plan import KBROKER
from bench.page.result import Result
from bench.service_rows import REQUESTS, ServiceRow

RATE = 300
# A higher median latency means that the brokers did not get all the CPU that they needed. With enough CPU, the median
# is little more than the producers' linger time of 5 ms.
MEDIAN_MS_MAX = 25


class Requests(NamedTuple):
    """A figure for each request type: a rate per second, or a cost in CPU seconds."""

    produce: float
    fetch: float
    commit: float


class Measured(NamedTuple):
    """The medians of a row."""

    rates: Requests
    cores: float  # of all brokers together


def source_rows(setup: Setup) -> tuple[ServiceRow, ...]:
    """Return the rows from which the costs are derived."""
    return (
        ServiceRow(setup, RATE, consumers=False),
        ServiceRow(setup, RATE),
        ServiceRow(setup, RATE, commits=True),
    )


def is_overloaded(result: Result, row_key: str) -> bool:
    """Tell whether the machine was overloaded in a row, whose CPU usage is then only a lower bound."""
    median_ms = result.median(KBROKER, f"{row_key}_p50")
    return isinstance(median_ms, float) and median_ms > MEDIAN_MS_MAX


def measured(result: Result, row: ServiceRow) -> Measured | None:
    """Return kbroker's request rates and CPU usage in a row, or None if the row is missing or was overloaded."""
    if is_overloaded(result, row.key):
        return None
    keys = (row.total_cpu_key, *(f"{row.key}_{requests}" for requests in REQUESTS))
    figures = [figure for key in keys if isinstance(figure := result.median(KBROKER, key), float)]
    return Measured(Requests(*figures[1:]), figures[0] / 100) if len(figures) == len(keys) else None


def costs_of(result: Result, setup: Setup) -> Requests | None:
    """Return the CPU seconds per request, or None if a row is unusable or the rows contradict the model."""
    producing, reading, committing = (measured(result, row) for row in source_rows(setup))
    if not (producing and reading and committing and producing.rates.produce):
        return None
    produce = producing.cores / producing.rates.produce
    # Both other rows have fetches and commits, which gives two equations with two unknowns.
    few, many = reading.rates, committing.rates
    few_cores, many_cores = (each.cores - produce * each.rates.produce for each in (reading, committing))
    determinant = few.fetch * many.commit - many.fetch * few.commit
    if determinant <= 0:
        return None
    fetch = (few_cores * many.commit - many_cores * few.commit) / determinant
    commit = (many_cores * few.fetch - few_cores * many.fetch) / determinant
    # Rounding here lets a reader reproduce the manual's estimates from its table of costs.
    costs = Requests(*(float(f"{cost:.2g}") for cost in (produce, fetch, commit)))
    return costs if min(costs) > 0 else None


def cores_for(rates: Requests, costs: Requests) -> float:
    """Estimate the CPU usage of all brokers together."""
    return sum(rate * cost for rate, cost in zip(rates, costs, strict=True))
