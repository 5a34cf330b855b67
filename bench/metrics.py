"""The title and unit of each metric, whether higher or lower is better, and kbroker's target.

An indented title describes another figure of the workload above it.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import Any

from bench.keyed_rows import ROWS, SETUPS, SHARED_RATE_MAX, Row, Setup
from bench.racks import CLUSTER_SIZES
from bench.service_rows import (
    REQUESTS,
    SECURED_CLUSTER,
    SERVICE_ROWS,
    THREE,
    THREE_SECURED,
    ServiceRow,
    warm_up_key,
)

# The name of the older build among the brokers; the newer one is "kbroker".
BEFORE = "before"
# Disk writes per second that a small cloud disk gives a broker.
DISK_WRITES_MAX = 2_500.0
LOCAL, CLOUD = DISKS = ("local", "cloud")
# The musts of keyed loads on each disk, as ratios to a build that does not pace its background writes, such as 427a4603.
RATIOS_TO_BEFORE = {
    "keyed1_fsync_10k_p99": {LOCAL: 0.6, CLOUD: 0.4},
    "keyed1_fsync_10k_gb_cpu": dict.fromkeys(DISKS, 1.2),
    **{
        f"keyed1_{fsync}{row}": dict.fromkeys(DISKS, 0.9)
        for fsync in ("", "fsync_")
        for row in ("full", "16k", "minute")
    },
}
SEGMENT_SYNCS_MAX = {"keyed1_fsync_30k": 200.0}  # per second
WRITE_CALLS_MAX = {"keyed1_fsync_16k": 0.3}  # for each batch
MEMORY_GROWTH_MB_MAX = 32.0
# Aims of keyed loads: one broker's MB/s without fsync as a ratio to Kafka's, and medians in ms.
UNSYNCED_RATIO_MIN = 1.2
MEDIANS_MAX = {"keyed3_fsync_10k": 20.0, "deployed3_fsync_10k": 20.0}
# The round trips of the case `distance`.
ROUND_TRIPS_MS = (2, 20, 70)
# The CPU load in percent above which a figure of three brokers shows the machine's limit.
CPU_LOAD_MAX = 70.0
# The sizes of the case `monitoring`, each with the number by which --size is divided to give its partitions.
MONITORING_SIZES = {"small": 20, "large": 2}
# The figures of that case, by the ends of their keys.
MONITORING_FIGURES = {
    "offset_fetch": "OffsetFetch of one group for all partitions: CPU",
    "metadata": "Metadata for all topics: CPU",
    "search": "search by timestamp in all partitions: CPU",
    "compaction": "compaction of many small logs: CPU",
    "scrape": "one scrape of a lag exporter: CPU",
    "scrape_delay": "longest delay of another client during the scrape",
}


@dataclass(frozen=True, slots=True)
class Metric:
    """One line of the table. `ratio` bounds kbroker's figure by Kafka's, `limit` bounds it alone."""

    key: str
    title: str
    unit: str
    more_is_better: bool
    ratio: float | None = None
    limit: float | None = None
    digits: int = 0
    against: str | None = None  # another metric's key: its Kafka figure (else kbroker's) is compared with
    # kbroker's figure may be at most the compared figure times `ratio`, plus this margin.
    margin: float | None = None
    peer: str | None = None  # the only broker whose figure is compared with
    repeats: str | None = None  # another metric's key: this line holds its figure against a further target
    disk: str | None = None  # the only disk on which this line is shown
    describes_load: bool = False  # the figure is neither better nor worse when it changes


def _more(key: str, title: str, unit: str, ratio: float | None = None, **more: object) -> Metric:
    return Metric(key, title, unit, True, ratio, **more)  # type: ignore[arg-type]


def _less(key: str, title: str, unit: str, ratio: float | None = None, **more: object) -> Metric:
    return Metric(key, title, unit, False, ratio, **more)  # type: ignore[arg-type]


def monitoring_key(size: str, figure: str = "") -> str:
    """Return the key of a figure of the case `monitoring`, or the prefix of a size's keys."""
    return "_".join(filter(None, ("monitoring", size, figure)))


def _monitoring() -> Iterator[Metric]:
    targets = {"scrape": {"ratio": 0.5}, "scrape_delay": {"limit": 20.0}}
    for size in MONITORING_SIZES:
        for figure, title in MONITORING_FIGURES.items():
            digits = 2 if figure in ("offset_fetch", "metadata") else 1 if figure == "scrape_delay" else 0
            key, target = monitoring_key(size, figure), targets.get(figure, {})
            yield _less(key, f"monitoring, {size}: {title}", "ms", digits=digits, **target)


def _transactions(*, fsync: bool) -> Iterator[Metric]:
    """Yield the rows of transactions. With fsync they are compared with Kafka's, which has none."""
    prefix, title = ("fsync_", "transactions with fsync") if fsync else ("", "transactions")
    for key, producers in (("txn1", "1 producer"), ("txn16", "16 producers")):
        against = key if fsync else None
        yield _more(
            f"{prefix}{key}",
            f"{title}, 100 x 1 KiB and an offset, {producers}",
            "transactions/s",
            1.0,
            against=against,
        )
        for rank, words, unit, digits in (
            ("p50", "begin to commit, median", "ms", 2),
            ("p99", "99th percentile", "ms", 2),
            ("cpu", "broker CPU", "us/transaction", 0),
        ):
            against = f"{key}_{rank}" if fsync else None
            yield _less(f"{prefix}{key}_{rank}", f"  {words}", unit, digits=digits, against=against)


def _shares(*, fsync: bool) -> Iterator[Metric]:
    """Yield the rows of share consumers. With fsync they are compared with Kafka's, which has none."""
    prefix, title = ("fsync_", "share consumers with fsync") if fsync else ("", "share consumers")
    for key, consumers in (("share1", "1 consumer"), ("share8", "8 consumers")):
        words = f"{title}, 100 B records of one partition, {consumers}"
        yield _more(
            f"{prefix}{key}", words, "records/s", 1.0 if fsync else 1.5, against=key if fsync else None
        )
        against = f"{key}_cpu" if fsync else None
        yield _less(f"{prefix}{key}_cpu", "  broker CPU", "us/record", digits=2, against=against)


def _neighbours(*, fsync: bool) -> Iterator[Metric]:
    """Yield the rows of a quiet client beside a loud one. Kafka has no fsync in any of them."""
    prefix, client = ("fsync_", "light client with fsync") if fsync else ("", "light client")
    rows = {
        "alone": "no other load",
        "20k": "another client at 20,000 records/s",
        "100k": "another client at 100,000 records/s",
        "full": "another client at full speed",
    }
    for row, beside in rows.items():
        for rank, title in (("p50", f"{client}, {beside}, median"), ("p99", "  99th percentile")):
            key, bare = f"beside_{row}_{rank}", f"fsync_beside_{row}_bare_{rank}"
            if fsync and row == "full":
                title += ", compared with a raw append"
                yield _less(prefix + key, title, "ms", digits=2, against=bare, margin=2.0)
            else:
                yield _less(prefix + key, title, "ms", 1.0, digits=2, against=key if fsync else None)
            if fsync:
                yield _less(bare, "  raw append with fdatasync, for comparison", "ms", digits=2)
    yield _more(f"{prefix}beside_full_written", "heavy client at full speed: write throughput", "MB/s")
    yield _more(f"{prefix}beside_full_read", "  read throughput", "MB/s")
    yield _less(
        f"{prefix}beside_turn",
        "CPU time of the longest event loop iteration in any round",
        "ms",
        limit=10.0,
        digits=1,
    )


def _aborted(prefix: str, title: str) -> list[Metric]:
    return [
        _less(
            f"{prefix}_memory",
            f"{title}: extra memory compared with committed transactions",
            "MB",
            limit=4.0,
            digits=1,
        ),
        _less(f"{prefix}_restart", "  after a restart", "MB", limit=4.0, digits=1),
        _less(f"{prefix}_replay", "  after a read_committed replay", "MB", limit=15.0, digits=1),
        _less(f"{prefix}_replay_cpu", "  broker CPU during the replay", "s", digits=2),
    ]


def _replicated(*, fsync: bool) -> Iterator[Metric]:
    """Yield the rows of three replicas with acks=all. Kafka has no fsync in any of them."""
    prefix, setup = ("rf3_fsync_", "three replicas with fsync") if fsync else ("rf3_", "three replicas")
    for kind, key, title, unit, ratio, digits in (
        (_more, "produce", f"{setup}: produce, 64 KiB requests", "MB/s", 1.5, 0),
        (_less, "produce_cpu", "  CPU of all brokers", "s/GB", None, 2),
        (_more, "sync1", f"{setup}: synchronous round trips, 1 connection", "requests/s", 2.0, 0),
        (_more, "sync16", "  with 16 connections", "requests/s", 2.0, 0),
        (_less, "e2e_p50", f"{setup}: end to end, median", "ms", None, 2),
        (_less, "e2e_p99", "  99th percentile", "ms", 0.5, 2),
    ):
        against = f"rf3_{key}" if fsync else None
        yield kind(
            prefix + key, title, unit, 1.0 if ratio and fsync else ratio, digits=digits, against=against
        )


def _keyed(setup: Setup, row: Row) -> Iterator[Metric]:
    """Yield the lines of one keyed load."""
    key, unsynced = setup.key(row), replace(setup, fsync=False).key(row)
    title = "deployed, " if setup.secure else "keyed, "
    title += f"{'one broker' if setup.brokers == 1 else 'three brokers'}{' with fsync' * setup.fsync}"
    title += f", {row.title}"
    if row.pauses or setup.secure:
        yield from _against_kafka(setup, row, title)
        return
    # Three brokers on one machine have CPU to spare only at the lowest rate.
    bounded = setup.fsync and 0 < row.rate <= SHARED_RATE_MAX and (setup.brokers == 1 or row == ROWS[0])

    def further(figure: str, words: str, unit: str, ratio: float, peer: str, **more: object) -> Metric:
        more |= {"digits": 1, "against": unsynced + figure, "peer": peer, "repeats": key + figure}
        return (_less if figure else _more)(f"{key}{figure}_to_{peer}", f"    {words}", unit, ratio, **more)

    if row.rate:
        yield _less(f"{key}_p50", f"{title}: median", "ms", digits=1, limit=MEDIANS_MAX.get(key))
        if bounded:
            yield further(
                "_p50", "required: compared with kbroker without fsync", "ms", 1.5, "kbroker", margin=2.0
            )
        if setup.fsync:
            yield further("_p50", "goal: compared with Kafka without fsync", "ms", 1.0, "kafka")
        yield _less(f"{key}_p99", "  99th percentile", "ms", digits=1)
        if setup.fsync:
            yield further("_p99", "goal: compared with Kafka without fsync", "ms", 1.0, "kafka")
    else:
        yield _more(key, title, "MB/s", _unsynced_aim(setup))
        if setup.fsync:
            yield further("", "goal: compared with Kafka without fsync", "MB/s", 1.0, "kafka")
    yield _less(f"{key}_cpu", "  CPU of the busiest broker", "% of a core")
    limit = DISK_WRITES_MAX if bounded else None
    yield _less(f"{key}_writes", "  disk writes per broker", "writes/s", limit=limit)
    yield from _costs(setup, row)
    if setup.fsync:
        yield from _syncs(setup, row)


def _against_kafka(setup: Setup, row: Row, title: str) -> Iterator[Metric]:
    """Yield the lines of a keyed load whose only aim is Kafka's throughput or median, on one broker."""
    key, unsynced = setup.key(row), replace(setup, fsync=False).key(row)
    compared = setup.fsync and setup.brokers == 1

    def against(figure: str, ratio: float | None = None) -> dict[str, Any]:
        return {"ratio": ratio, "against": unsynced + figure, "peer": "kafka"} if compared else {}

    if row.rate:
        aim = against("_p50", 1.0) | {"limit": MEDIANS_MAX.get(key)}
        yield _less(f"{key}_p50", f"{title}: median", "ms", digits=1, **aim)
        yield _less(f"{key}_p99", "  99th percentile", "ms", digits=1, **against("_p99"))
    else:
        yield _more(key, title, "MB/s", **(against("", 1.0) or {"ratio": _unsynced_aim(setup)}))
    yield _less(f"{key}_cpu", "  CPU of the busiest broker", "% of a core", **against("_cpu"))
    yield _less(f"{key}_writes", "  disk writes per broker", "writes/s")
    yield from _costs(setup, row)
    if setup.fsync:
        yield from _syncs(setup, row)


def _syncs(setup: Setup, row: Row) -> Iterator[Metric]:
    """Yield the lines that only a keyed load with fsync has."""
    key = setup.key(row)
    limit = SEGMENT_SYNCS_MAX.get(key)
    yield _less(f"{key}_syncs", "  segment syncs per broker", "syncs/s", limit=limit)
    yield from _bare(key)
    if row.rate:
        yield _less(
            f"{key}_control_p50",
            "  writing the same bytes at a steady rate without a broker: median",
            "ms",
            digits=1,
        )
        yield _less(f"{key}_control_p99", "    99th percentile", "ms", digits=1)


def _with_musts(metrics: Iterator[Metric]) -> Iterator[Metric]:
    """Yield each line, and below it its targets against the older build."""
    for metric in metrics:
        yield metric
        for disk, ratio in RATIOS_TO_BEFORE.get(metric.key, {}).items():
            yield _to_before(metric, ratio=ratio, disk=disk)


def _to_before(
    metric: Metric, *, ratio: float | None = None, margin: float | None = None, disk: str | None = None
) -> Metric:
    key, title = (
        f"{metric.key}_to_{BEFORE}_{disk or 'anywhere'}",
        "    required: compared with the older build",
    )
    line = Metric(key, title, metric.unit, metric.more_is_better, ratio, digits=1, margin=margin, disk=disk)
    return replace(line, against=metric.key, repeats=metric.key, peer=BEFORE)


def _unsynced_aim(setup: Setup) -> float | None:
    return UNSYNCED_RATIO_MIN if setup.brokers == 1 and not setup.fsync else None


def _costs(setup: Setup, row: Row) -> Iterator[Metric]:
    """Yield the lines of what a keyed load costs. Targets are for each GB: a quicker broker is sent smaller batches."""
    key, unsynced = setup.key(row), replace(setup, fsync=False).key(row)
    to_kafka = {"ratio": 0.9, "against": f"{unsynced}_gb_cpu", "peer": "kafka"} if setup.brokers == 1 else {}
    if setup.brokers > 1:
        yield _less(f"{key}_cpu_sum", "  CPU of all brokers", "% of a core")
    yield _less(f"{key}_gb_cpu", "  CPU of all brokers", "s/GB", digits=1, **to_kafka)
    yield _less(f"{key}_disk_bytes", "  bytes written to each disk", "B/B produced", digits=1)
    yield _more(f"{key}_batch_kb", "  size of the values per batch", "KiB", digits=1)
    yield _less(f"{key}_batch_cpu", "  CPU of all brokers", "us/batch", digits=1)
    yield _less(f"{key}_batch_loop", "    on the event loop thread", "us/batch", digits=1)
    yield _less(f"{key}_batch_threads", "    on other threads", "us/batch", digits=1)
    limit = WRITE_CALLS_MAX.get(key)
    yield _less(f"{key}_batch_calls", "  write calls per broker", "calls/batch", limit=limit, digits=2)
    memory = _less(f"{key}_memory", "  memory of the largest broker afterwards", "MB")
    yield memory
    yield _to_before(memory, margin=MEMORY_GROWTH_MB_MAX)


def _services(row: ServiceRow) -> Iterator[Metric]:
    """Yield the lines of one workload of many small clients."""
    key, goal = row.key, 0.33 if row == SECURED_CLUSTER else 0.5 if row.runs_on_kafka else None
    yield _less(row.total_cpu_key, f"services, {row.title}: broker CPU", "% of a core", goal, digits=1)
    if row.setup.brokers > 1:
        yield _less(f"{key}_cpu", "  CPU of the busiest broker", "% of a core", digits=1)
        yield _cpu_load(key)
        yield _less(f"{key}_memory", "  memory of all brokers", "MB")
    yield _less(f"{key}_p50", "  median latency", "ms", digits=1)
    yield _less(f"{key}_p99", "  99th percentile", "ms", digits=1)
    yield _less(f"{key}_writes", "  disk writes per broker", "writes/s")
    # A slower broker receives fewer and larger requests.
    for requests, api in REQUESTS.items():
        yield _more(f"{key}_{requests}", f"  {api} requests", "requests/s", describes_load=True)


def _distance(round_trip_ms: int) -> Iterator[Metric]:
    key, title = f"distance{round_trip_ms}", f"three replicas {round_trip_ms} ms apart"
    for metric in (
        _less(f"{key}_p50", f"{title}, 50 records/s: median", "ms", digits=1),
        _more(f"{key}_produce", f"{title}, produce to one partition", "MB/s", digits=1),
    ):
        yield metric
        yield _cpu_load(metric.key)


def _cpu_load(key: str) -> Metric:
    return _less(f"{key}_load", f"  CPU load (the result is invalid above {CPU_LOAD_MAX:g} %)", "%")


def _many_brokers(size: int) -> Iterator[Metric]:
    key = f"brokers{size}"
    yield _less(
        f"{key}_cpu", f"{size} idle brokers with 100 replicas each: CPU per broker", "% of a core", digits=1
    )
    yield _less(f"{key}_controller_cpu", "  CPU of the controller", "% of a core", digits=1)
    yield _less(f"{key}_memory", "  resident memory per broker", "MB")
    yield _less(f"{key}_controller_memory", "  resident memory of the controller", "MB")
    yield _less(
        f"{key}_pause",
        "  time from losing the controller's rack until all partitions are available",
        "s",
        digits=1,
    )


def _tiering() -> Iterator[Metric]:
    loaded = "  bytes downloaded per byte served"
    yield _less("tier_first_cold", "time to the first tiered record after startup, at 30 ms per GET", "ms")
    yield _less("tier_first", "  with the index cached", "ms", limit=150.0)
    yield _less("tier_first_gets", "  sequential requests", "GET", limit=1.0)
    yield _more("tier_bucket", "raw bucket throughput with eight readers", "MB/s")
    yield _more("tier_local", "replay of 1 local partition", "MB/s")
    for key, what in (("tier_1", "1 tiered partition"), ("tier_100", "100 tiered partitions")):
        yield _more(key, f"replay of {what}", "MB/s", 0.4, against="tier_bucket")
        yield _less(f"{key}_cpu", "  broker CPU", "s/GB", digits=1)
        yield _less(f"{key}_loaded", loaded, "B", limit=1.2, digits=2)
    yield _less(
        "tier_memory", "50 readers: peak memory above an idle broker without a bucket", "MB", limit=100.0
    )
    yield _less("tier_readers_loaded", loaded, "B", limit=1.2, digits=2)
    control = "tier_beside_local_p99"
    yield _less(
        control, "99th percentile of produce latency during a local replay at 50 MB/s", "ms", digits=1
    )
    yield _less("tier_beside_p99", "  during a tiered replay", "ms", 2.5, digits=1, against=control)
    yield _more("tier_beside_rate", "  actual replay throughput", "MB/s", limit=45.0)
    yield _less("replace_plain_bytes", "replacing a broker without tiering: data copied", "MB")
    yield _less("replace_plain_time", "  time from startup until the broker is in sync", "s", digits=1)
    yield _less(
        "replace_tiered_bytes",
        "replacing a broker with 95 % of its data tiered: data copied",
        "MB",
        0.1,
        against="replace_plain_bytes",
    )
    yield _less("replace_tiered_time", "  elapsed time", "s", digits=1, against="replace_plain_time")


def _bare(key: str) -> Iterator[Metric]:
    """Yield the lines of another writer's delays during a row with fsync."""
    yield _less(f"{key}_bare_p50", "  concurrent raw append with fdatasync: median", "ms", digits=1)
    yield _less(f"{key}_bare_p99", "    99th percentile", "ms", digits=1)


def _burst(work: str, words: str) -> Iterator[Metric]:
    """Yield the lines of a producer beside background work."""
    key = f"burst_{work}"
    yield _less(
        key, f"produce latency during {words}: 99th percentile", "ms", 2.0, digits=1, against=f"{key}_alone"
    )
    yield _less(f"{key}_alone", "  without the background work", "ms", digits=1)
    yield _more(f"{key}_speed", "  throughput of the background work", "MB/s")


METRICS = (
    _more("produce", "produce, 1 KiB records, 64 KiB requests, 6 connections x 5 in flight", "MB/s", 1.8),
    _less("produce_cpu", "  broker CPU", "s/GB", 0.4, digits=2),
    _more("sync1", "synchronous round trips, 100 B, acks=all, 1 connection", "requests/s", 1.5),
    _less("sync1_cpu", "  broker CPU", "us/request", 0.5, digits=1),
    _more("sync16", "synchronous round trips, 100 B, acks=all, 16 connections", "requests/s", 1.6),
    _less("sync16_cpu", "  broker CPU", "us/request", 0.5, digits=1),
    _more("fetch", "fetch, 1 MiB responses, warm page cache, 6 connections", "MB/s", 0.9),
    _less("fetch_cpu", "  broker CPU", "s/GB", 1.1, digits=3),
    _less("e2e_p50", "end to end at 1,000 records/s, long poll, median", "ms", 0.6, digits=2),
    _less("e2e_p99", "  99th percentile", "ms", 0.6, digits=2),
    _less(
        "heartbeat_cpu",
        "consumer protocol, 5,000 heartbeats/s: broker CPU",
        "us/request",
        0.7,
        digits=1,
    ),
    _less(
        "assignment_turn",
        "assigning 10,000 partitions to 1,000 members: CPU time of the longest event loop iteration",
        "ms",
        limit=50.0,
        digits=1,
    ),
    _less("streams_join", "time from joining a streams group to receiving tasks", "s", 0.5, digits=2),
    _less("start", "startup to first acknowledged produce", "s", 0.1, limit=0.4, digits=3),
    _less("idle", "memory after startup (proportional set size)", "MB", 0.12),
    _less("connections", "memory with 2,000 idle connections and no other load", "MB"),
    _more(
        "bare_produce", "raw disk: 30 appends of 64 KiB, then four threads fdatasync the six files", "MB/s"
    ),
    _more("compaction_1k", "compaction of 1 KiB records, 10 % retained", "MB/s", 0.5),
    _less("compaction_1k_p99", "  99th percentile of produce latency during compaction", "ms", digits=2),
    _less("compaction_1k_p99_without", "  without compaction", "ms", digits=2),
    _more("compaction_100", "compaction of 100 B records, 10 % retained", "MB/s", 0.5),
    _less("compaction_100_p99", "  99th percentile of produce latency during compaction", "ms", digits=2),
    _less("compaction_100_p99_without", "  without compaction", "ms", digits=2),
    *_transactions(fsync=False),
    *_transactions(fsync=True),
    *_shares(fsync=False),
    *_shares(fsync=True),
    *(
        metric
        for setup in (*SETUPS, *(replace(each, secure=True) for each in SETUPS))
        for row in filter(setup.has, ROWS)
        for metric in _with_musts(_keyed(setup, row))
    ),
    _less(
        "wide_first_cpu",
        "three replicas, the first record in each of 10,000 partitions: CPU per broker",
        "s",
        limit=8.0,
        digits=1,
    ),
    _less("wide_first", "  time until all records are acknowledged", "s", digits=1),
    _less("wide_later_cpu", "a later record in each partition: CPU per broker", "s", digits=1),
    _less("wide_later", "  time until all records are acknowledged", "s", digits=1),
    _less(
        "wide_restart_cpu",
        "restart after a kill, until all replicas are in sync: CPU of the restarted broker",
        "s",
        limit=5.0,
        digits=1,
    ),
    _less("wide_restart", "  elapsed time", "s", digits=1),
    *(metric for row in SERVICE_ROWS for metric in _services(row)),
    *(
        _less(warm_up_key(setup), f"services, {setup.name}: Kafka's warm-up", "s", describes_load=True)
        for setup in (THREE, THREE_SECURED)
    ),
    *_neighbours(fsync=False),
    *_neighbours(fsync=True),
    _less(
        "counting_cpu", "broker CPU that metrics add to a small Produce", "us/request", limit=0.5, digits=2
    ),
    _less("counting_large", "  for a Produce of 64 KiB", "%", limit=1.0, digits=1),
    _less("scrape", "scrape of 10,000 partitions with consumer lag for each partition", "ms", limit=200.0),
    _less("scrape_p99", "  99th percentile of produce latency during scrapes", "ms", digits=2),
    _less("scrape_p99_without", "  without scrapes", "ms", digits=2),
    *_monitoring(),
    _less(
        "churn_memory",
        "broker memory while topics, groups and transactional IDs are created and removed",
        "MB",
        digits=1,
    ),
    _less("churn_growth", "  growth in the second half of the run", "%", limit=10.0, digits=1),
    *_aborted("aborted", "400,000 aborted transactions"),
    *_aborted("aborted_wide", "400,000 aborted transactions in 100 partitions"),
    *_replicated(fsync=False),
    *_replicated(fsync=True),
    *_bare("rf3_fsync_e2e"),
    _more(
        "rf3_bare_sync1",
        "raw disk: three processes append and fdatasync, compared with Kafka with 1 connection",
        "appends/s",
        against="rf3_sync1",
    ),
    _less(
        "failover",
        "time from killing a leader to the next acknowledged record, median",
        "s",
        limit=1.5,
        digits=2,
    ),
    _less("failover_worst", "  maximum", "s", limit=3.0, digits=2),
    _less(
        "failover_silent",
        "time from freezing a leader to the next acknowledged record (tuned librdkafka), median",
        "s",
        limit=15.0,
        digits=1,
    ),
    _less("failover_silent_worst", "  maximum", "s", limit=15.0, digits=1),
    _less(
        "failover_many",
        "failover with 10,000 partitions that each contain a record",
        "s",
        limit=5.0,
        digits=2,
    ),
    *(metric for round_trip_ms in ROUND_TRIPS_MS for metric in _distance(round_trip_ms)),
    *(metric for size in CLUSTER_SIZES for metric in _many_brokers(size)),
    _less(
        "settled_p50", "500 records/s with acks=all and fsync before a reassignment, median", "ms", digits=1
    ),
    _less("settled_p99", "  99th percentile", "ms", digits=1),
    _less("balance_p50", "  during a reassignment from 3 to 5 brokers, median", "ms", digits=1),
    _less("balance_p99", "    99th percentile", "ms", 2.0, digits=1, against="settled_p99"),
    _less("balance", "  duration of the reassignment", "s", digits=1),
    _less(
        "plan_turn",
        "balancing 10,000 partitions: CPU time of the longest event loop iteration",
        "ms",
        limit=50.0,
        digits=1,
    ),
    _less("no_bucket_p50", "50 MB/s with acks=all and fsync without a bucket, median", "ms", digits=1),
    _less("no_bucket_p99", "  99th percentile", "ms", digits=1),
    *_bare("no_bucket"),
    _less("bucket_p50", "  with a backup to S3, median", "ms", digits=1),
    _less("bucket_p99", "    99th percentile", "ms", 1.2, digits=1, against="no_bucket_p99"),
    _less("bucket_cpu", "  additional broker CPU", "s/GB", limit=4.0, digits=1),
    _less("bucket_memory", "  additional peak memory", "MB", limit=60.0),
    *_bare("bucket"),
    _more("restore", "restore of one broker, including startup", "MB/s", limit=50.0),
    _more(
        "topic_restore",
        "restore of one topic into a running broker, including the command's startup",
        "MB/s",
        limit=50.0,
    ),
    _less("silent_bucket_p50", "  while the S3 server is unresponsive, median", "ms", digits=1),
    _less("silent_bucket_p99", "    99th percentile", "ms", 1.2, digits=1, against="no_bucket_p99"),
    _less("silent_bucket_memory", "  additional peak memory", "MB", limit=60.0),
    *_bare("silent_bucket"),
    *_tiering(),
    *_burst("compaction", "compaction"),
    *_burst("deletion", "the deletion of a large segment"),
    *_burst("catch_up", "replica catch-up"),
    *_burst("backup", "a backup"),
    _less(
        "request_at_1",
        "synchronous produce with 1 partition on the broker: broker CPU",
        "us/request",
        digits=1,
    ),
    _less("request_at_100", "  with 100 partitions", "us/request", digits=1),
    _less("request_at_10000", "  with 10,000 partitions", "us/request", digits=1),
    _less("request_at_conns", "  with 10,000 partitions and 2,000 idle connections", "us/request", digits=1),
    _less(
        "fetch_at_1", "synchronous fetch with 1 partition on the broker: broker CPU", "us/request", digits=1
    ),
    _less("fetch_at_100", "  with 100 partitions", "us/request", digits=1),
    _less("fetch_at_10000", "  with 10,000 partitions", "us/request", digits=1),
    _less("fetch_at_conns", "  with 10,000 partitions and 2,000 idle connections", "us/request", digits=1),
    _less("partition_kb", "memory per newly created idle partition", "KB", limit=4.0, digits=2),
    _less(
        "partition_asked_kb",
        "memory per idle partition after a ListOffsets request",
        "KB",
        limit=4.0,
        digits=2,
    ),
    _less("partition_used_kb", "memory per idle partition that contains a record", "KB", limit=4.0, digits=2),
    _less("txn_id_kb", "memory per idle transactional ID", "KB", limit=2.0, digits=2),
    _less("connection_kb", "memory per idle connection", "KB", limit=3.0, digits=2),
)

BY_KEY = {metric.key: metric for metric in METRICS}
