"""Records with keys over many partitions, by franz-go: latency, CPU and disk writes, on one broker and on three.

Each request of such a producer has a small batch for many partitions.
"""

from __future__ import annotations

import contextlib
import os
import signal
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from functools import partial
from typing import Any

from bench import client, franz_load, machine
from bench.brokers import KAFKAS, Peer
from bench.clusters import NODES, Cluster, until
from bench.common import (
    GB,
    LATENCY_S_MIN,
    MB,
    Bench,
    disk_beside,
    percentiles,
    put_delays,
)
from bench.franz_load import Target, Usage, peers_of, pids_of
from bench.keyed_rows import PAUSE_PERIOD_S, PAUSE_S, ROWS, Row, Setup
from bench.limits import limited

# A row lasts until it has written both. A broker that syncs through a journal reuses its space twice in these bytes.
ROW_BYTES_MIN = 128 << 20
ROW_S_MIN = 6.0
CONTROL_S = 3.0
VALUE_BYTES = 1024  # as in franz/keyed/main.go
# Kafka's warming, in lengths of the shortest row.
KAFKA_WARM_ROWS = 12
# A row may take this much longer than its load: for its topic, the first records, and the consumer's last ones.
SLACK_S = 90
PREFIX = "keyed-"  # of topics and groups


def keyed(bench: Bench, name: str) -> None:
    """Measure the chosen rows on plain listeners."""
    _measure(bench, name, bench.keyed.setups, secure=False)


def deployed(bench: Bench, name: str) -> None:
    """Measure the chosen rows with TLS, a SCRAM login, ACLs and a consumer group.

    Of the plain set-ups, only those with fsync are measured so.
    """
    _measure(bench, name, [setup for setup in bench.keyed.setups if setup.fsync or setup.secure], secure=True)


@contextlib.contextmanager
def taking_turns(bench: Bench, name: str, setup: Setup) -> Iterator[Callable[[Row], None]]:
    """Start a broker without probes, and yield the call for one round. Each round deletes its topic."""

    def one_round(row: Row) -> None:
        _control(bench, name, setup, row)
        try:
            with limited(_seconds(bench, row) + SLACK_S):
                _round(bench, target, setup, row)
        finally:
            _delete_topics(bench, target)

    with _started(bench, name, setup, probes=False) as target:
        if name in KAFKAS:
            _warm(bench, target, setup)
            _delete_topics(bench, target)
        yield one_round


def end_to_end(
    bench: Bench,
    cluster: Cluster,
    row: Row,
    *,
    seconds: float,
    meanwhile: Callable[[], contextlib.AbstractContextManager[None]] = contextlib.nullcontext,
) -> list[float]:
    """Run a row with a fixed rate on a new topic of a running cluster, and return each record's seconds from end to end."""
    target = Target(
        cluster, {"broker": f"127.0.0.1:{cluster.addresses[0].port}"}, has_probes=False, topics=[]
    )
    with limited(seconds + SLACK_S):
        result, _, _ = _load(
            bench, target, _new_topic(target, row), row, seconds=seconds, meanwhile=meanwhile
        )
    if result["behind"]:
        raise RuntimeError(f"the consumer of row {row.name} was {result['behind']:.0f} s behind")
    return result["delays"]


def _measure(bench: Bench, name: str, setups: Sequence[Setup], *, secure: bool) -> None:
    """Kafka runs as one broker without fsync: three on one machine carry none of the loads."""
    if name == "kafka":
        setups = [Setup("one", 1, fsync=False)] if any(setup.brokers == 1 for setup in setups) else []
    for setup in (replace(each, secure=secure) for each in setups):
        rows = [row for row in bench.keyed.rows if setup.has(row)]
        if not rows:
            continue
        for row in rows:
            if f"{setup.key(row)}_control_p50" not in bench.values:
                _control(bench, name, setup, row)
        with _started(bench, name, setup) as target:
            if name == "kafka":
                _warm(bench, target, setup)
            for _ in range(bench.keyed.rounds):
                for row in rows:
                    measure = partial(_round, bench, target, setup, row)
                    bench.attempt(name, setup.key(row), measure, limit_s=_seconds(bench, row) + SLACK_S)


def _control(bench: Bench, name: str, setup: Setup, row: Row) -> None:
    """Write and sync a row's bytes evenly while no broker works: these delays are the disk's own."""
    key = f"{setup.key(row)}_control"
    if name != "kbroker" or not setup.fsync or not row.rate or row.pauses:
        return
    payload = bytes(2 * VALUE_BYTES * setup.brokers)  # a broker writes to its journal and to a segment
    os.sync()
    seconds = min(CONTROL_S, _seconds(bench, row))
    delays = machine.synced_delays(bench.folder, payload, per_second=row.rate, seconds=seconds)
    for rank, milliseconds in percentiles(delays).items():
        bench.put(name, f"{key}_{rank}", milliseconds)
        bench.told(name, f"{key}_{rank}")


def _started(
    bench: Bench, name: str, setup: Setup, *, probes: bool = True
) -> contextlib.AbstractContextManager[Target]:
    return franz_load.started(bench, name, setup, prefix=PREFIX, probes=probes)


def _warm(bench: Bench, target: Target, setup: Setup) -> None:
    rows = [row for row in ROWS if row.rate and setup.has(row)]
    rows += [row for row in bench.keyed.rows if row.codec != "none" and setup.has(row)]
    seconds = KAFKA_WARM_ROWS * (bench.keyed.seconds or ROW_S_MIN) / len(rows)
    for row in rows:
        with limited(seconds + 2 * SLACK_S):
            _load(bench, target, _new_topic(target, row), row, seconds=seconds)


def _seconds(bench: Bench, row: Row) -> float:
    """Return the least length of a row. At a fixed rate, its bytes must be due within it."""
    least_s = max(LATENCY_S_MIN, ROW_BYTES_MIN / (row.rate * VALUE_BYTES)) if row.rate else ROW_S_MIN
    return bench.keyed.seconds or row.seconds or least_s


def _round(bench: Bench, target: Target, setup: Setup, row: Row) -> None:
    """Run one row on a new topic. The topic stays, because the disk writes of a deletion would count for the next row."""
    brokers = target.brokers
    name, key = brokers.name, setup.key(row)
    topic = _new_topic(target, row)

    @contextlib.contextmanager
    def meanwhile() -> Iterator[None]:
        pausing = _pausing(brokers, topic) if row.pauses else contextlib.nullcontext()
        with disk_beside(bench, brokers, key, fsync=target.has_probes), pausing:
            yield

    os.sync()
    bytes_min = 0 if row.rate or row.seconds or bench.keyed.seconds else ROW_BYTES_MIN
    with contextlib.nullcontext() if row.rate else bench.page_cache(setup.brokers):
        result, before, after = _load(
            bench, target, topic, row, seconds=_seconds(bench, row), bytes_min=bytes_min, meanwhile=meanwhile
        )
    if result["behind"]:
        bench.fell_behind(name, key, result["behind"])
        return
    seconds = after.at - before.at
    if row.rate:
        put_delays(bench, brokers, key, result["delays"])
    else:
        bench.put(name, key, result["written"] / result["seconds"] / MB)
    franz_load.put_usage(bench, name, key, before, after)
    if after.disk_writes is not None:
        disk_bytes = (after.disk_bytes - before.disk_bytes) / setup.brokers
        bench.put(name, f"{key}_disk_bytes", disk_bytes / max(result["written"], 1))
    if target.has_probes:
        bench.put(
            name, f"{key}_syncs", (after.segment_syncs - before.segment_syncs) / seconds / setup.brokers
        )
    _put_costs(bench, brokers, key, result, before, after)
    figures = ("p50", "p99", "cpu", "writes", "syncs", "gb_cpu", "batch_cpu", "batch_calls", "bare_p99")
    bench.told(name, key, *(f"{key}_{figure}" for figure in figures))


def _put_costs(
    bench: Bench, brokers: Peer | Cluster, key: str, result: dict[str, Any], before: Usage, after: Usage
) -> None:
    """Remember what the records and their batches have cost all brokers together."""
    batches, pids = result["batches"], pids_of(brokers)
    if not batches:
        raise RuntimeError(f"no batch of {key} was acknowledged in the measured time: raise --seconds")
    cpu_s, loop_s = sum(after.cpu_s) - sum(before.cpu_s), after.loop_s - before.loop_s
    costs = {
        "gb_cpu": cpu_s / (result["written"] / GB),
        "batch_kb": result["written"] / batches / 1024,
        "batch_cpu": cpu_s / batches * 1e6,
        "batch_calls": (after.write_calls - before.write_calls) / batches / len(pids),
        "memory": max(machine.memory(pid).pss for pid in pids) / MB,
    }
    if brokers.name not in KAFKAS:
        costs |= {
            "batch_loop": loop_s / batches * 1e6,
            "batch_threads": max(cpu_s - loop_s, 0) / batches * 1e6,
        }
    for figure, value in costs.items():
        bench.put(brokers.name, f"{key}_{figure}", value)


@contextlib.contextmanager
def _pausing(cluster: Cluster, topic: str) -> Iterator[None]:
    """Stop a broker again and again: the one that leads no partition of the topic, else one that is not the controller."""
    metadata = cluster.metadata(topic)
    node = min(set(NODES) - set(metadata.leaders) or set(NODES) - {metadata.controller})
    pid, over = cluster.brokers[node].pid, threading.Event()

    def pause() -> None:
        while not over.is_set():
            os.kill(pid, signal.SIGSTOP)
            time.sleep(PAUSE_S)
            os.kill(pid, signal.SIGCONT)
            over.wait(PAUSE_PERIOD_S - PAUSE_S)

    thread = threading.Thread(target=pause)
    thread.start()
    try:
        yield
    finally:
        over.set()
        thread.join()


def _delete_topics(bench: Bench, target: Target) -> None:
    """Delete the topics, so that their disk work cannot slow the next round."""
    if target.topics:
        peers = peers_of(target.brokers)
        with limited(2 * SLACK_S):
            client.delete_topics(peers[0].plain, target.topics)
            target.topics.clear()
            while any(any(peer.data.glob(f"{PREFIX}*")) for peer in peers):
                time.sleep(0.1)
            machine.until_freed(bench.folder)


def _new_topic(target: Target, row: Row) -> str:
    brokers, topic = target.brokers, f"{PREFIX}{row.name}-{time.monotonic_ns()}"
    target.topics.append(topic)
    if isinstance(brokers, Cluster):
        controller = brokers.metadata("none").controller
        leaders = NODES if row.spread else [controller, (controller + 1) % len(NODES)] if row.pauses else []
        until(partial(brokers.creates, topic, row.partitions, replicas=3, leaders=leaders))
        brokers.until_in_sync(topic)
    else:
        client.create_topic(brokers.plain, topic, row.partitions)
    return topic


def _load(
    bench: Bench,
    target: Target,
    topic: str,
    row: Row,
    *,
    seconds: float,
    bytes_min: int = 0,
    meanwhile: Callable[[], contextlib.AbstractContextManager[None]] = contextlib.nullcontext,
) -> tuple[dict[str, Any], Usage, Usage]:
    """Run the client. Return its result, and the counters at the beginning and the end of the measured time."""
    flags = {
        "topic": topic,
        "partitions": row.partitions,
        "rate": row.rate,
        "fill": row.fills,
        "codec": row.codec,
        "group": "user" in target.flags,  # a secured client also uses a consumer group
        "seconds": seconds,
        "bytes": bytes_min,
    }
    return franz_load.run(bench, target, "keyed", flags, meanwhile=meanwhile)
