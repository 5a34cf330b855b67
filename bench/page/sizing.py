"""The rows of the sizing tables: the load that a broker's core carries, and the load that its disk does. Pure."""

from __future__ import annotations

import math

from bench.common import MB
from bench.keyed import VALUE_BYTES
from bench.page import request_costs, slow_core
from bench.page.lines import Line
from bench.page.plan import KBROKER
from bench.page.result import Result
from bench.service_rows import ONE, REQUESTS, SIZING_ROWS, THREE

MIB, GIB = 1 << 20, 1 << 30
# The share of a core's and of a disk's full speed that the sizing plans for.
PLANNED_SHARE = 0.5
# A small batch goes to the journal and to its segment. So does one of 64 KiB while many partitions wait for a sync.
WRITES_PER_BYTE = 2
# Disk space is planned with a quarter to spare.
SPACE_PER_BYTE = 1.25
# The default of AWS gp3.
SMALL_DISK_MIB_S = 125
# GKE's standard-rwo (pd-balanced): what every disk has, and what each GiB adds.
GKE_MIB_S, GKE_MIB_S_PER_GIB = 140, 0.28
GKE_WRITES, GKE_WRITES_PER_GIB = 3000, 6
GKE_GIB_MIN = 10
# The CPU limit of a broker in helm/gke/autopilot.yaml.
AUTOPILOT_MILLICORES = 250

# The loads at full speed, of which the sizing plans a share.
CAPACITIES = (
    Line("batches of 64 KiB", "produce"),
    Line("records with keys in 100 partitions", "keyed1_minute"),
    Line("the same, secured", "deployed1_full"),
    Line("the same, secured, with three replicas", "deployed3_full"),
)

# The keyed loads whose CPU and disk writes the sizing gives.
COSTS = {
    "2,000 records/s, three replicas": "keyed3_2k",
    "10,000 records/s, secured": "deployed1_10k",
    "the same with three replicas": "deployed3_10k",
    "5,000 records/s in 1,000 partitions": "keyed1_wide",
    "unthrottled producer, 100 partitions, one minute": "keyed1_minute",
}

# The loads of GKE's table, with their records a second. 0 is the planned share of full speed.
GKE_LOADS = (
    (Line("5,000/s in 1,000 partitions, one replica", "keyed1_wide"), 5_000),
    (Line("10,000/s in 100 partitions, secured, three replicas", "deployed3_10k"), 10_000),
    (Line("{:g} MB/s, same configuration", "deployed3_full"), 0),
)

# The light loads on three brokers that are compared with the CPU limit on Autopilot.
GKE_LIGHT_LOADS = (
    Line("one producer and one consumer, 2,000 records/s", "keyed3_2k"),
    *(
        Line(row.title.replace("three brokers", "many small clients"), row.key)
        for row in SIZING_ROWS
        if row.setup == THREE and row.consumers
    ),
)

# The worked example: records per second, groups per topic, and consumers in total.
EXAMPLE_RATE, EXAMPLE_GROUPS, EXAMPLE_CONSUMERS = 400, 2, 40
# An idle consumer fetches from each broker once per fetch.max.wait.ms, and commits once per auto.commit.interval.ms.
IDLE_FETCHES_PER_S, AUTO_COMMIT_S = 2, 5


def capacities(result: Result) -> list[list[str]]:
    """Return for each load the MB/s on a slow core, the disk throughput that they need, and the MB/s on a small disk."""
    rows = []
    on_small_disk = _two_digits(SMALL_DISK_MIB_S * MIB / MB * PLANNED_SHARE / WRITES_PER_BYTE)
    for line in CAPACITIES:
        if isinstance(full := result.median(KBROKER, line.key), float):
            planned = _planned_mb_s(result, full)
            figures = planned, _disk_limit(planned), min(planned, on_small_disk)
            rows.append([line.name, *(f"{each:,g}" for each in figures)])
    return rows


def on_gke(result: Result) -> list[list[str]]:
    """Return for each load its resources, the disk's limits, the smallest disk with those, and the space for a day."""
    rows = []
    # The CPU and the disk writes of the heaviest load so far, for each configuration.
    lighter: dict[str, tuple[float, float]] = {}
    for line, rate in GKE_LOADS:
        full, cpu, writes = (result.median(KBROKER, line.key + each) for each in ("", "_cpu", "_writes"))
        if not (isinstance(cpu, float) and isinstance(writes, float)):
            continue
        if rate:
            mb_s, cpu = rate * VALUE_BYTES / MB, cpu * slow_core.factor(result)
        else:
            # At half of full speed batches are smaller, so CPU and writes do not halve.
            mb_s = _planned_mb_s(result, float(full or 0))
        # Full speed has the largest batches, so it can need less CPU and fewer writes than a lighter load.
        configuration = line.key.partition("_")[0]
        cpu_min, writes_min = lighter.get(configuration, (0, 0))
        cpu, writes = lighter[configuration] = max(cpu, cpu_min), max(writes, writes_min)
        cores, writes_limit = math.ceil(cpu / 100 / PLANNED_SHARE), _two_digits(writes / PLANNED_SHARE)
        gib_min = max(
            GKE_GIB_MIN,
            (_disk_limit(mb_s) * MB / MIB - GKE_MIB_S) / GKE_MIB_S_PER_GIB,
            (writes_limit - GKE_WRITES) / GKE_WRITES_PER_GIB,
        )
        day_gib = mb_s * MB * 86_400 * SPACE_PER_BYTE / GIB
        rows.append(
            [
                line.name.format(mb_s),
                f"{cores} and {2 * cores} GiB",
                f"{_disk_limit(mb_s):,.0f} MB/s, {writes_limit:,.0f} IOPS",
                *(f"{10 * math.ceil(each / 10):,} GiB" for each in (gib_min, day_gib)),
            ]
        )
    return rows


def per_request(result: Result) -> list[list[str]]:
    """Return the CPU microseconds of each request type on one broker and on three, if the run determines them."""
    one, three = (request_costs.costs_of(result, setup) for setup in (ONE, THREE))
    if one is None or three is None:
        return []
    return [
        [api, *(f"{cost * 1e6:,.0f}" for cost in costs)]
        for api, *costs in zip(REQUESTS.values(), one, three, strict=True)
    ]


def estimates(result: Result) -> list[list[str]]:
    """Return the estimated and the measured cores of the rows that were not used to derive the request costs."""
    rows = []
    for row in SIZING_ROWS:
        costs = request_costs.costs_of(result, THREE if row.setup == THREE else ONE)
        measured = request_costs.measured(result, row)
        if (
            costs
            and measured
            and row not in request_costs.source_rows(ONE) + request_costs.source_rows(THREE)
        ):
            rows.append(
                [row.title, f"{request_costs.cores_for(measured.rates, costs):.2f}", f"{measured.cores:.2f}"]
            )
    return rows


def on_autopilot(result: Result) -> list[list[str]]:
    """Return for each light load whether Autopilot's limit is enough, the CPU on a slow core, and the CPU to request."""
    rows = []
    for line in GKE_LIGHT_LOADS:
        if isinstance(percent := result.median(KBROKER, f"{line.key}_cpu"), float):
            used = round(10 * percent * slow_core.factor(result))
            needed = AUTOPILOT_MILLICORES * math.ceil(used / PLANNED_SHARE / AUTOPILOT_MILLICORES)
            overloaded = request_costs.is_overloaded(result, line.key)
            if used >= AUTOPILOT_MILLICORES:
                verdict = "too low"
            elif overloaded:
                verdict = "unknown"
            else:
                verdict = "enough" if needed <= AUTOPILOT_MILLICORES else "too little headroom"
            rows.append(
                [line.name, verdict, *("at least " * overloaded + f"{each}m" for each in (used, needed))]
            )
    return rows


def _planned_mb_s(result: Result, full_mb_s: float) -> float:
    return _two_digits(full_mb_s * PLANNED_SHARE / slow_core.factor(result))


def _disk_limit(mb_s: float) -> float:
    return mb_s * WRITES_PER_BYTE / PLANNED_SHARE


def _two_digits(value: float) -> float:
    return float(f"{value:.2g}")
