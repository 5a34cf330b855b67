"""Records with keys over many partitions, by franz-go: latency, CPU and disk writes, on one broker and on three.

Each request of such a producer has a small batch for many partitions.
"""

from __future__ import annotations

import contextlib
import json
import os
import subprocess
import threading
import time
from collections.abc import Iterator, Sequence
from functools import partial
from typing import Any, NamedTuple

from bench import client, machine
from bench.brokers import Peer
from bench.client import Address
from bench.clusters import Cluster, running_cluster, until
from bench.common import MB, Bench, franz_program, put_delays, running
from bench.keyed_rows import ROWS, Row, Setup

# A row lasts until it has written both. A broker that syncs through a journal reuses its space twice in these bytes.
ROW_BYTES_MIN = 128 << 20
ROW_S_MIN = 6.0
# Kafka's warming, in lengths of the shortest row.
KAFKA_WARM_ROWS = 12
CLIENT_S_MAX = 600


class _Usage(NamedTuple):
    """The counters of brokers and disk at one moment."""

    at: float
    cpu_s: list[float]
    disk_writes: int | None


def keyed(bench: Bench, name: str) -> None:
    """Measure the chosen rows. Kafka runs as one broker without fsync: three on one machine carry none of the loads."""
    choice = bench.keyed
    setups = choice.setups
    if name == "kafka":
        setups = (Setup("one", 1, fsync=False),) if any(setup.brokers == 1 for setup in setups) else ()
    for setup in setups:
        with _brokers(bench, name, setup) as brokers:
            if name == "kafka":
                _warm(bench, brokers)
            for _ in range(choice.rounds):
                for row in choice.rows:
                    _round(bench, brokers, setup, row)


@contextlib.contextmanager
def _brokers(bench: Bench, name: str, setup: Setup) -> Iterator[Peer | Cluster]:
    if setup.brokers == 1:
        with running(bench.new_peer(name, fsync=setup.fsync)) as peer:
            yield peer
    else:
        with running_cluster(bench, name, fsync=setup.fsync) as cluster:
            yield cluster


def _warm(bench: Bench, peer: Peer) -> None:
    rows = [row for row in ROWS if row.rate]
    seconds = KAFKA_WARM_ROWS * (bench.keyed.seconds or ROW_S_MIN) / len(rows)
    for row in rows:
        _load(bench, peer.plain, _new_topic(peer, row), row, pids=[], seconds=seconds)


def _round(bench: Bench, brokers: Peer | Cluster, setup: Setup, row: Row) -> None:
    """Run one row on a new topic. The topic stays, because the disk writes of a deletion would count for the next row."""
    members = brokers.brokers if isinstance(brokers, Cluster) else [brokers]
    topic = _new_topic(brokers, row)
    os.sync()
    with contextlib.nullcontext() if row.rate else bench.page_cache():
        result, before, after = _load(
            bench,
            members[0].plain,
            topic,
            row,
            pids=[each.pid for each in members],
            seconds=bench.keyed.seconds,
        )
    name, key, seconds = brokers.name, setup.key(row), after.at - before.at
    if row.rate:
        put_delays(bench, brokers, key, result["delays"])
    else:
        bench.put(name, key, result["written"] / result["seconds"] / MB)
    busiest_s = max(now - then for now, then in zip(after.cpu_s, before.cpu_s, strict=True))
    bench.put(name, f"{key}_cpu", 100 * busiest_s / seconds)
    if before.disk_writes is not None and after.disk_writes is not None:
        # The brokers share one disk, and each of them stores every record.
        bench.put(name, f"{key}_writes", (after.disk_writes - before.disk_writes) / seconds / setup.brokers)
    elif (note := f"no disk writes: {bench.folder} is not on a block device; see --data") not in bench.notes:
        bench.notes.append(note)
    bench.told(name, key, *(f"{key}_{figure}" for figure in ("p50", "p99", "cpu", "writes")))


def _new_topic(brokers: Peer | Cluster, row: Row) -> str:
    topic = f"{row.name}-{time.monotonic_ns()}"
    if isinstance(brokers, Cluster):
        until(partial(brokers.creates, topic, row.partitions, replicas=3))
        brokers.until_in_sync(topic)
    else:
        client.create_topic(brokers.plain, topic, row.partitions)
    return topic


def _load(
    bench: Bench, address: Address, topic: str, row: Row, *, pids: Sequence[int], seconds: float | None
) -> tuple[dict[str, Any], _Usage, _Usage]:
    """Run the client. Return its result, and the counters at the beginning and the end of the measured time."""
    flags = {
        "broker": f"127.0.0.1:{address.port}",
        "topic": topic,
        "partitions": row.partitions,
        "rate": row.rate,
        "seconds": seconds or ROW_S_MIN,
        "bytes": 0 if seconds else ROW_BYTES_MIN,
    }
    command = [franz_program("keyed"), *(f"-{flag}={value}" for flag, value in flags.items())]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        limit = threading.Timer(CLIENT_S_MAX + (seconds or 0), process.kill)
        limit.start()
        try:
            process.stdout.readline()
            before = _usage(bench, pids)
            process.stdout.readline()
            after = _usage(bench, pids)
            result = process.stdout.read()
        finally:
            limit.cancel()
            process.kill()
    if not result:
        raise RuntimeError(f"the client of row {row.name} failed or did not end; its output is above")
    return json.loads(result), before, after


def _usage(bench: Bench, pids: Sequence[int]) -> _Usage:
    return _Usage(
        time.perf_counter(), [machine.cpu_s(pid) for pid in pids], machine.disk_writes(bench.folder)
    )
