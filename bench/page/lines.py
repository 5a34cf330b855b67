"""The rows of the manual's tables, and how a figure of kbroker stands against Kafka's. Pure."""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple

from bench.keyed_rows import CODECS
from bench.metrics import BY_KEY, CPU_LOAD_MAX, MONITORING_FIGURES, ROUND_TRIPS_MS, Metric, monitoring_key
from bench.page.plan import DEFAULTS, KAFKA, KBROKER
from bench.page.result import Result
from bench.service_rows import (
    CLUSTER_ROWS,
    HEADLINE,
    IDLE_RATE,
    ONE,
    SECURED_CLUSTER,
    SERVICE_ROWS,
    ServiceRow,
)

# Medians that differ by less are level, however steady their rounds are.
LEVEL = 1.05


class Verdict(NamedTuple):
    """A figure of kbroker against Kafka's."""

    word: str  # better, worse or level
    times: float  # between the medians, whichever is better; infinite if one is 0

    @property
    def factor(self) -> str:
        """The distance, in the same words for a won and a lost row."""
        if self.word == "level":
            return "within noise"
        digits = 2 if self.times < 2 else 1 if self.times < 100 else 0
        return "far" if self.times == math.inf else f"{self.times:.{digits}f}x"


@dataclass(frozen=True, slots=True)
class Line:
    """A row, and the key of its figures."""

    name: str
    key: str

    @property
    def metric(self) -> Metric:
        return BY_KEY[self.key]

    def verdict(self, result: Result, broker: str, base: str = KAFKA) -> Verdict | None:
        """Compare with a Kafka. A row is level if the rounds overlap, or the medians differ by less than the rounds do."""
        ours, kafka = result.median(broker, self.key), result.median(base, self.key)
        if not (isinstance(ours, float) and isinstance(kafka, float)):
            return None
        lower, higher = sorted((result.rounds(each, self.key) for each in (broker, base)), key=min)
        times = max(ours, kafka) / min(ours, kafka) if ours and kafka else math.inf
        # The smaller spread: one stalled round must not hide that a broker has lost every round.
        if min(higher) <= max(lower) or times < max(LEVEL, min(spread(lower), spread(higher))):
            return Verdict("level", 1.0)
        return Verdict("better" if (ours > kafka) == self.metric.more_is_better else "worse", times)


def spread(rounds: Sequence[float]) -> float:
    """Return the factor between the highest and the lowest round, or 1 if there is no such factor."""
    return max(rounds) / min(rounds) if min(rounds) > 0 else 1.0


SERVICES = (
    *(
        Line(f"{row.title}: CPU", row.total_cpu_key)
        for row in SERVICE_ROWS
        if row.runs_on_kafka and row not in CLUSTER_ROWS
    ),
    *(
        Line(f"{row.title}: {words}", f"{row.key}_{figure}")
        for row in SERVICE_ROWS
        if row.setup == ONE and row.commits
        for figure, words in (("p50", "median"), ("p99", "p99"), ("writes", "disk writes"))
    ),
)

# The tables beside Kafka, by the name of their block, with their titles in the chart.
COMPARED = {
    "start": (
        "Startup and memory",
        (
            Line("startup to first acknowledged record", "start"),
            Line("memory after startup", "idle"),
            Line("memory per idle connection", "connection_kb"),
        ),
    ),
    "requests": (
        "Large batches and small requests",
        (
            Line("produce", "produce"),
            Line("produce: broker CPU", "produce_cpu"),
            Line("fetch", "fetch"),
            Line("fetch: broker CPU", "fetch_cpu"),
            Line("round trips, 1 connection", "sync1"),
            Line("round trips, 16 connections", "sync16"),
            Line("end to end: median", "e2e_p50"),
            Line("end to end: 99th percentile", "e2e_p99"),
        ),
    ),
    "keyed": (
        "Keys and many partitions",
        (
            Line("full speed", "keyed1_full"),
            Line("full speed: broker CPU", "keyed1_full_gb_cpu"),
            Line("full speed: memory afterwards", "keyed1_full_memory"),
            Line("full speed for a minute", "keyed1_minute"),
            *(Line(codec, f"keyed1_{codec}") for codec in CODECS),
            *(Line(f"{codec}: broker CPU", f"keyed1_{codec}_gb_cpu") for codec in CODECS),
            Line("10,000 records/s: median", "keyed1_10k_p50"),
            Line("10,000 records/s: 99th percentile", "keyed1_10k_p99"),
            Line("10,000 records/s: broker CPU", "keyed1_10k_cpu"),
            Line("10,000 records/s: disk writes", "keyed1_10k_writes"),
            Line("1,000 partitions: median", "keyed1_wide_p50"),
            Line("1,000 partitions: 99th percentile", "keyed1_wide_p99"),
        ),
    ),
    "deployed": (
        "With TLS, a login, ACLs and a group",
        (
            Line("full speed", "deployed1_full"),
            Line("full speed: broker CPU", "deployed1_full_gb_cpu"),
            Line("10,000 records/s: median", "deployed1_10k_p50"),
            Line("10,000 records/s: 99th percentile", "deployed1_10k_p99"),
        ),
    ),
    "services": ("Many small clients", SERVICES),
}

# The tables of kbroker alone.
ALONE = {
    "replicas": (
        Line("full speed", "keyed3_full"),
        Line("2,000 records/s: median", "keyed3_2k_p50"),
        Line("2,000 records/s: CPU of all three brokers", "keyed3_2k_cpu_sum"),
        Line("2,000 records/s: disk writes per broker", "keyed3_2k_writes"),
        Line("10,000 records/s: median", "keyed3_10k_p50"),
        Line("10,000 records/s: 99th percentile", "keyed3_10k_p99"),
        Line("secured, full speed", "deployed3_full"),
        Line("secured, 10,000 records/s: median", "deployed3_10k_p50"),
        Line("secured, 10,000 records/s: 99th percentile", "deployed3_10k_p99"),
    ),
    "failover": (Line("median", "failover"), Line("worst", "failover_worst")),
    "silence": (Line("median", "failover_silent"), Line("worst", "failover_silent_worst")),
    "wide": (
        Line("first record in each partition", "wide_first"),
        Line("later record in each partition", "wide_later"),
        Line("from killing the controller until all partitions are available", "failover_many"),
        Line("from restarting that broker until all replicas are in sync", "wide_restart"),
        Line("memory per partition with a record, on a single broker without fsync", "partition_used_kb"),
    ),
}

DISTANCE = (
    *(Line(f"end to end at {ms} ms", f"distance{ms}_p50") for ms in ROUND_TRIPS_MS),
    *(Line(f"produce at {ms} ms", f"distance{ms}_produce") for ms in ROUND_TRIPS_MS),
)
# The rows of latency whose bytes the control writes without a broker.
CONTROLLED = (
    Line("10,000 records/s", "keyed1_10k_p99"),
    Line("the same, secured", "deployed1_10k_p99"),
    Line("three replicas, 10,000 records/s", "keyed3_10k_p99"),
    Line("three replicas, 10,000 records/s, secured", "deployed3_10k_p99"),
)
# The rows of the table of cluster sizes, with the ends of their keys.
MANY_BROKERS = {
    "CPU of an idle broker": "cpu",
    "CPU of the idle controller": "controller_cpu",
    "memory of a broker": "memory",
    "memory of the controller": "controller_memory",
    "from losing a rack until all partitions accept records": "pause",
}
MONITORING = tuple(
    Line(title, monitoring_key("large", figure)) for figure, title in MONITORING_FIGURES.items()
)
DISK = (Line("synced appends of 64 KiB", "bare_produce"),)

README = (
    Line("startup to first acknowledged record", "start"),
    Line("memory after startup", "idle"),
    Line("throughput with 1 KiB records in 100 partitions", "keyed1_full"),
    Line("16 producers that wait for each acknowledgement", "sync16"),
    Line("one producer that waits for each acknowledgement", "sync1"),
)
# README also shows README_CLUSTER, or README_SINGLE if the run has no valid result for that row.
README_CLUSTER = Line(
    f"CPU of three brokers with TLS and ACLs, at {SECURED_CLUSTER.rate} records/s with a commit after each poll",
    SECURED_CLUSTER.total_cpu_key,
)
README_SINGLE = Line("CPU for 100 small clients that commit after each poll", HEADLINE.total_cpu_key)
# README names the worst row by its table's title and its own name, unless the row has a plainer name here.
NAMES_IN_README = {
    "keyed1_10k_writes": "disk writes for 10,000 records/s in 100 partitions",
    "services_1000-commit_writes": "disk writes for 1,000 records/s with a commit after each poll",
}


def lacks_cpu(key: str, result: Result) -> bool:
    """Tell whether either broker was short of CPU in any round of a row of DISTANCE or CLUSTER_ROWS."""
    return any(load > CPU_LOAD_MAX for each in DEFAULTS for load in result.rounds(each, f"{key}_load"))


def cluster_rows(result: Result) -> list[ServiceRow]:
    """Return the rows of CLUSTER_ROWS that have figures for both kbroker and Kafka, with CPU to spare."""
    measured = (
        row for row in CLUSTER_ROWS if all(result.rounds(each, row.total_cpu_key) for each in DEFAULTS)
    )
    return [row for row in measured if not lacks_cpu(row.key, result)]


def saturated_rows(result: Result) -> list[ServiceRow]:
    """Return the rows of CLUSTER_ROWS that are omitted because the CPU load was too high."""
    return [row for row in CLUSTER_ROWS if lacks_cpu(row.key, result)]


def workload_of(row: ServiceRow) -> str:
    """Return a row's title for a table in which every row has three brokers."""
    return row.title.removeprefix("three brokers, ")


def of_clusters(result: Result) -> tuple[Line, ...]:
    """Return the lines of the table that compares three kbrokers with three Kafka nodes."""

    def figures(row: ServiceRow) -> dict[str, str]:
        found = {"cpu_sum": "CPU"}
        if row.rate > IDLE_RATE:  # an idle round has too few records for percentiles
            found |= {"p50": "median", "p99": "p99"}
        if row.commits:  # one row per setup, so that the summary does not count the same result several times
            found |= {"memory": "memory", "writes": "disk writes"}
        return found

    return tuple(
        Line(f"{workload_of(row)}: {words}", f"{row.key}_{figure}")
        for row in cluster_rows(result)
        for figure, words in figures(row).items()
    )


def of_monitoring(result: Result) -> tuple[Line, ...]:
    """Return the lines of the monitoring table that have figures for both kbroker and Kafka."""
    return tuple(line for line in MONITORING if all(result.rounds(each, line.key) for each in DEFAULTS))


def compared(result: Result) -> list[tuple[str, tuple[Line, ...]]]:
    """Return the title and the lines of every table that gives verdicts against Kafka."""
    return [
        *COMPARED.values(),
        ("Many small clients on three brokers", of_clusters(result)),
        ("Monitoring 5,000 partitions", of_monitoring(result)),
    ]


def of_readme(result: Result) -> tuple[Line, ...]:
    """Return README's rows. They include the row of all tables in which kbroker does worst."""
    losses = {
        Line(
            NAMES_IN_README.get(line.key, f"{title[0].lower()}{title[1:]}, {line.name}"), line.key
        ): verdict.times
        for title, rows in compared(result)
        for line in rows
        if (verdict := line.verdict(result, KBROKER)) and verdict.word == "worse"
    }
    worst = max(losses, key=losses.__getitem__, default=None)
    shown = (*README, README_CLUSTER if SECURED_CLUSTER in cluster_rows(result) else README_SINGLE)
    return shown if worst is None or any(line.key == worst.key for line in shown) else (*shown, worst)
