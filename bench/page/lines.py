"""The rows of the manual's tables, and how a figure of kbroker stands against Kafka's. Pure."""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import NamedTuple

from bench.metrics import BY_KEY, Metric
from bench.page.plan import KAFKA, KBROKER
from bench.page.result import Result

# Figures that differ by less count as level.
LEVEL = 1.05


class Cells(NamedTuple):
    """The medians of a row, as `Result.median` gives them."""

    kafka: float | str | None
    synced: float | str | None  # kbroker with fsync, its default
    unsynced: float | str | None


@dataclass(frozen=True, slots=True)
class Line:
    """A row. `key` names the figure with fsync. Kafka's, and kbroker's without fsync, lack that word."""

    name: str
    key: str

    @property
    def metric(self) -> Metric:
        return BY_KEY.get(self.key) or BY_KEY[self.key.replace("fsync_", "")]

    def cells(self, result: Result) -> Cells:
        plain = self.key.replace("fsync_", "")
        unsynced = None if plain == self.key else result.median(KBROKER, plain)
        return Cells(result.median(KAFKA, plain), result.median(KBROKER, self.key), unsynced)

    def advantage(self, ours: float | str | None, kafka: float | str | None) -> float | None:
        """Return how many times better kbroker's figure is than Kafka's: below 1 it is worse."""
        if not (isinstance(ours, float) and isinstance(kafka, float)):
            return None
        if ours == kafka:
            return 1.0
        above, below = (ours, kafka) if self.metric.more_is_better else (kafka, ours)
        return above / below if below else math.inf


def apart(advantage: float) -> float:
    """Return the factor between two figures, whichever is better. It is infinite if one is 0."""
    return max(advantage, 1 / advantage) if advantage else math.inf


def factor(advantage: float) -> str:
    """Return how far two figures are apart, in the same words for a won and a lost row."""
    times = apart(advantage)
    if times == math.inf:
        return "far"
    return "level" if times < LEVEL else f"{times:.{2 if times < 2 else 1 if times < 100 else 0}f}x"


# The tables beside Kafka, by the name of their block, with their titles in the chart.
COMPARED = {
    "start": (
        "Start and memory",
        (
            Line("start to the first acknowledged record", "fsync_start"),
            Line("memory after the start", "fsync_idle"),
            Line("memory of an idle connection", "fsync_connection_kb"),
        ),
    ),
    "requests": (
        "Large batches and small requests",
        (
            Line("produce", "fsync_produce"),
            Line("produce: broker CPU", "fsync_produce_cpu"),
            Line("fetch", "fsync_fetch"),
            Line("fetch: broker CPU", "fsync_fetch_cpu"),
            Line("round trips, 1 connection", "fsync_sync1"),
            Line("round trips, 16 connections", "fsync_sync16"),
            Line("end to end: median", "fsync_e2e_p50"),
            Line("end to end: 99th percentile", "fsync_e2e_p99"),
        ),
    ),
    "keyed": (
        "Keys and many partitions",
        (
            Line("full speed", "keyed1_fsync_full"),
            Line("full speed: broker CPU", "keyed1_fsync_full_gb_cpu"),
            Line("full speed: memory afterwards", "keyed1_fsync_full_memory"),
            Line("full speed for a minute", "keyed1_fsync_minute"),
            Line("lz4", "keyed1_fsync_lz4"),
            Line("lz4: broker CPU", "keyed1_fsync_lz4_gb_cpu"),
            Line("10,000 records/s: median", "keyed1_fsync_10k_p50"),
            Line("10,000 records/s: 99th percentile", "keyed1_fsync_10k_p99"),
            Line("10,000 records/s: broker CPU", "keyed1_fsync_10k_cpu"),
            Line("10,000 records/s: disk writes", "keyed1_fsync_10k_writes"),
            Line("1,000 partitions: median", "keyed1_fsync_wide_p50"),
            Line("1,000 partitions: 99th percentile", "keyed1_fsync_wide_p99"),
        ),
    ),
    "deployed": (
        "With TLS, a login, ACLs and a group",
        (
            Line("full speed", "deployed1_fsync_full"),
            Line("full speed: broker CPU", "deployed1_fsync_full_gb_cpu"),
            Line("10,000 records/s: median", "deployed1_fsync_10k_p50"),
            Line("10,000 records/s: 99th percentile", "deployed1_fsync_10k_p99"),
        ),
    ),
}

# The tables of kbroker alone.
ALONE = {
    "replicas": (
        Line("full speed", "keyed3_fsync_full"),
        Line("10,000 records/s: median", "keyed3_fsync_10k_p50"),
        Line("10,000 records/s: 99th percentile", "keyed3_fsync_10k_p99"),
        Line("secured, full speed", "deployed3_fsync_full"),
        Line("secured, 10,000 records/s: median", "deployed3_fsync_10k_p50"),
        Line("secured, 10,000 records/s: 99th percentile", "deployed3_fsync_10k_p99"),
    ),
    "failover": (Line("median", "failover"), Line("worst", "failover_worst")),
    "silence": (Line("median", "failover_silent"), Line("worst", "failover_silent_worst")),
    "wide": (
        Line("a first record in each partition", "wide_first"),
        Line("a later record in each", "wide_later"),
        Line("the controller is killed, until all partitions serve", "failover_many"),
        Line("that broker starts, until all replicas are in sync", "wide_restart"),
        Line(
            "memory for each partition with a record, on a single broker without fsync", "partition_used_kb"
        ),
    ),
}

DISK = (
    Line("synced appends of 64 KiB", "bare_produce"),
    Line("99th percentile beside the end-to-end rows", "fsync_e2e_bare_p99"),
    Line("beside 10,000 records/s with keys", "keyed1_fsync_10k_bare_p99"),
    Line("the same, secured", "deployed1_fsync_10k_bare_p99"),
    Line("beside three replicas", "keyed3_fsync_10k_bare_p99"),
)

README = (
    Line("produce in batches of 64 KiB", "fsync_produce"),
    Line("fetch", "fsync_fetch"),
    Line("small requests on 16 connections", "fsync_sync16"),
    Line("records with keys in 100 partitions, for a minute", "keyed1_fsync_minute"),
    Line("with keys, TLS, a login, ACLs and a group", "deployed1_fsync_full"),
    Line("the same at 10,000 records/s: median latency", "deployed1_fsync_10k_p50"),
    Line("the same: 99th percentile", "deployed1_fsync_10k_p99"),
    Line("start to the first acknowledged record", "fsync_start"),
    Line("memory after the start", "fsync_idle"),
)

# The loads at full speed, of which the sizing plans a share.
CAPACITIES = (
    Line("batches of 64 KiB", "fsync_produce"),
    Line("records with keys in 100 partitions", "keyed1_fsync_minute"),
    Line("the same, secured", "deployed1_fsync_full"),
    Line("the same, secured, with three replicas", "deployed3_fsync_full"),
)

# The keyed loads whose CPU and disk writes the sizing gives.
COSTS = {
    "10,000 records/s, secured": "deployed1_fsync_10k",
    "the same with three replicas": "deployed3_fsync_10k",
    "5,000 records/s in 1,000 partitions": "keyed1_fsync_wide",
    "full speed for a minute": "keyed1_fsync_minute",
}
