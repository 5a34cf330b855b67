"""Write the tables of docs/performance.md from one run: `python -m bench.page .cache/bench/bench-TIME.json`.

The page has a selection of the figures, under names that stand alone. Its text is not generated.
Headings after the file name choose tables, for a run with `--only`.
"""

from __future__ import annotations

import json
import re
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path

from bench.metrics import BY_KEY

PAGE = Path(__file__).resolve().parent.parent / "docs" / "performance.md"

Medians = Mapping[str, Mapping[str, float]]  # by metric, then by broker

# The rows below each heading of the page.
TABLES = {
    "One broker": {
        "produce": "produce 1 KiB records",
        "fsync_produce": "produce 1 KiB records, with fsync",
        "tls_produce": "produce 1 KiB records over TLS",
        "produce_cpu": "broker CPU to produce 1 KiB records",
        "small": "produce 100 B records",
        "fetch": "fetch",
        "tls_fetch": "fetch over TLS",
        "fetch_cpu": "broker CPU to fetch",
        "sync1": "round trips on 1 connection",
        "sync16": "round trips on 16 connections",
        "fsync_sync16": "round trips on 16 connections, with fsync",
        "e2e_p50": "end-to-end latency, median",
        "e2e_p99": "end-to-end latency, 99th percentile",
        "commit_cpu": "broker CPU to commit the offsets of 10 partitions",
        "compaction_100": "compact 100 B records, of which a tenth stays",
    },
    "Keys and many partitions": {
        "keyed1_fsync_2k_p50": "2,000 records/s, median",
        "keyed1_fsync_10k_p50": "10,000 records/s, median",
        "keyed1_fsync_10k_p99": "10,000 records/s, 99th percentile",
        "keyed1_fsync_10k_bare_p99": "meanwhile a bare `fdatasync`, 99th percentile",
        "keyed1_fsync_10k_cpu": "10,000 records/s, broker CPU",
        "keyed1_fsync_10k_writes": "10,000 records/s, disk writes",
        "keyed1_fsync_wide_p50": "5,000 records/s in 1,000 partitions, median",
        "keyed1_fsync_wide_p99": "5,000 records/s in 1,000 partitions, 99th percentile",
        "keyed1_fsync_wide_cpu": "5,000 records/s in 1,000 partitions, broker CPU",
        "keyed1_fsync_wide_writes": "5,000 records/s in 1,000 partitions, disk writes",
        "keyed1_fsync_full": "full speed",
        "keyed1_fsync_full_writes": "full speed, disk writes",
        "keyed3_fsync_2k_p50": "three replicas, 2,000 records/s, median",
        "keyed3_fsync_2k_p99": "the same, 99th percentile",
        "keyed3_fsync_paused_p50": "the same while a follower pauses, median",
        "keyed3_fsync_paused_p99": "the same while a follower pauses, 99th percentile",
        "keyed3_fsync_10k_p50": "three replicas, 10,000 records/s, median",
        "keyed3_fsync_wide_p50": "three replicas, 5,000 records/s in 1,000 partitions, median",
    },
    "TLS, logins, ACLs and keys together": {
        "deployed1_fsync_2k_p50": "2,000 records/s, median",
        "deployed1_fsync_10k_p50": "10,000 records/s, median",
        "deployed1_fsync_10k_p99": "10,000 records/s, 99th percentile",
        "deployed1_fsync_10k_bare_p99": "meanwhile a bare `fdatasync`, 99th percentile",
        "deployed1_fsync_10k_cpu": "10,000 records/s, broker CPU",
        "deployed1_fsync_full": "full speed",
        "deployed3_fsync_2k_p50": "three replicas, 2,000 records/s, median",
        "deployed3_fsync_10k_p50": "three replicas, 10,000 records/s, median",
        "deployed3_fsync_full": "three replicas, full speed",
    },
    "10,000 partitions on three brokers": {
        "wide_first_cpu": "the first record in each partition, CPU of a broker",
        "wide_first": "the same, until all are acknowledged",
        "wide_later_cpu": "a later record in each, CPU of a broker",
        "wide_restart_cpu": "a start after a kill until all are in sync, CPU of that broker",
        "wide_restart": "the same, time",
    },
    "Transactions": {
        "txn1": "1 producer",
        "fsync_txn1": "1 producer, with fsync",
        "txn16": "16 producers",
        "fsync_txn16": "16 producers, with fsync",
        "txn_id_kb": "memory of an idle transactional id",
    },
    "Consumer groups and share groups": {
        "heartbeat_cpu": "broker CPU for a heartbeat of the consumer protocol",
        "assignment_turn": "longest turn while 10,000 partitions are assigned to 1,000 members",
        "share1": "1 share consumer",
        "fsync_share1": "1 share consumer, with fsync",
        "share8": "8 share consumers",
        "fsync_share8": "8 share consumers, with fsync",
    },
    "Three brokers": {
        "rf3_produce": "produce 1 KiB records",
        "rf3_fsync_produce": "produce 1 KiB records, with fsync",
        "rf3_sync1": "round trips on 1 connection",
        "rf3_fsync_sync1": "round trips on 1 connection, with fsync",
        "rf3_fsync_sync16": "round trips on 16 connections, with fsync",
        "rf3_e2e_p99": "end-to-end latency, 99th percentile",
        "rf3_fsync_e2e_p99": "end-to-end latency, 99th percentile, with fsync",
        "failover": "kill of a leader to the next acknowledged record, median",
        "failover_silent": "silence of a leader to the next acknowledged record, median",
    },
    "A quiet client beside a loud one": {
        "beside_100k_p99": "beside 100,000 records/s",
        "fsync_beside_100k_p99": "beside 100,000 records/s, with fsync",
        "beside_full_p99": "beside a client at full speed",
        "fsync_beside_full_p99": "beside a client at full speed, with fsync",
    },
    "Start, memory, number of partitions": {
        "start": "start of one broker to the first acknowledged record",
        "cluster_start": "start of three brokers to the first acknowledged record",
        "idle": "memory after the start",
        "loaded": "memory after the loads of one broker",
        "connection_kb": "memory of an idle connection",
        "partition_used_kb": "memory of an idle partition that holds a record",
    },
}


def filled(page: str, medians: Medians, headings: Sequence[str] = ()) -> str:
    """Return the page with the first table below these headings replaced; without any, below each."""
    if unknown := set(headings) - set(TABLES):
        raise SystemExit(f"no table is below {', '.join(sorted(unknown))}: choose of {'; '.join(TABLES)}")
    tables = {heading: TABLES[heading] for heading in headings or TABLES}
    missing = [key for rows in tables.values() for key in rows if "kbroker" not in medians.get(key, {})]
    if missing:
        raise SystemExit(f"this run lacks {', '.join(missing)}: run `make bench` without --only and --peer")
    for heading, rows in tables.items():
        lines = ["| | unit | Apache Kafka | kbroker | better |", "|---|---|--:|--:|---|"]
        lines += [_row(key, name, medians) for key, name in rows.items()]
        at = page.index(f"\n## {heading}\n")
        page = page[:at] + re.sub(r"(?m)(^\|.*\n)+", "\n".join(lines) + "\n", page[at:], count=1)
    return page


def _row(key: str, name: str, medians: Medians) -> str:
    metric = BY_KEY[key]
    ours = medians[key]["kbroker"]
    theirs = medians.get(key.replace("fsync_", ""), {}).get("kafka")  # Kafka never waits for an fsync
    figures = ["" if value is None else f"{value:,.{metric.digits}f}" for value in (theirs, ours)]
    better = ""
    if theirs is not None:
        factor = f"{max(ours, theirs) / min(ours, theirs):.1f}"
        broker = "kbroker" if (ours > theirs) == metric.more_is_better else "Kafka"
        better = "neither" if factor == "1.0" else f"{broker}, {factor}x"
    return f"| {' | '.join([name, metric.unit, *figures, better])} |"


if __name__ == "__main__":
    if len(sys.argv) < 2:
        raise SystemExit(__doc__)
    run = json.loads(Path(sys.argv[1]).read_text())
    found = {key: each["median"] for key, each in run["metrics"].items()}
    PAGE.write_text(filled(PAGE.read_text(), found, sys.argv[2:]))
