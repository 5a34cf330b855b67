"""Partitions with three replicas and acks=all: throughput, latency and failover."""

from __future__ import annotations

import contextlib
import os
import signal
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from functools import partial

from bench import client, frames, generator, machine
from bench.brokers import ROOT
from bench.clusters import NODES, WAIT_S_MAX, Cluster, running_cluster, until
from bench.common import GB, IN_FLIGHT, MB, PARTITIONS, REQUEST_SIZE, Bench, disk_beside, put_delays
from bench.generator import Run
from bench.limits import limited

# Warming for each measured round, in lengths of a round. Three JVMs that share two cores compile for minutes.
KAFKA_WARM_ROUNDS = 24
# Records per second of the latency case where Kafka has not run; else a tenth of its round trips.
LATENCY_RATE = 100
KILLS = 50


def loads(bench: Bench, name: str) -> None:
    """Measure throughput, round trips and end-to-end latency; kbroker without fsync and with it."""
    for fsync in (False,) if name == "kafka" else (False, True):
        prefix = "rf3_fsync_" if fsync else "rf3_"
        with running_cluster(bench, name, fsync=fsync) as cluster:
            warm(cluster, bench.seconds * bench.rounds * (KAFKA_WARM_ROUNDS if name == "kafka" else 0))
            for _ in range(bench.rounds):
                if fsync:
                    _bare_round(bench, name)
                _round(bench, cluster, prefix)
    bench.told(name, *(key for key in bench.values if key.startswith("rf3_")))


def warm(cluster: Cluster, seconds: float) -> None:
    """Send enough large and small requests for Kafka's compiler."""
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        with _topic(cluster, "warm") as topic:
            produce(cluster, topic, seconds=4, requests_max=3_000)
            for connections in (1, 16):
                _round_trips(cluster, topic, connections, seconds=6)


def _bare_round(bench: Bench, name: str) -> None:
    """Measure the round trips that the disk allows one connection, without brokers and without a client."""
    os.sync()
    rate = machine.replicated_appends(bench.folder, frames.batch(1, 100).data, seconds=bench.seconds)
    bench.put(name, "rf3_bare_sync1", rate)


def _round(bench: Bench, cluster: Cluster, prefix: str) -> None:
    name, pids = cluster.name, [broker.pid for broker in cluster.brokers]
    os.sync()
    with _topic(cluster, "small") as topic:
        for connections in (1, 16):
            run = _round_trips(cluster, topic, connections, seconds=bench.seconds)
            bench.put(name, f"{prefix}sync{connections}", run.requests / run.seconds)
    with _topic(cluster, "latency", first_record=False) as topic:
        carried = bench.values["rf3_sync16"].get("kafka")
        rate = int(carried[0] / 10) if carried else LATENCY_RATE
        with disk_beside(bench, cluster, f"{prefix}e2e", fsync="fsync" in prefix):
            delays = generator.end_to_end(
                cluster.leaders(topic)[0], topic, per_second=rate, seconds=bench.seconds
            )
        put_delays(bench, cluster, f"{prefix}e2e", delays)
    with _topic(cluster, "large") as topic, bench.page_cache():
        cpu_s = sum(map(machine.cpu_s, pids))
        run = produce(
            cluster, topic, seconds=bench.seconds, requests_max=bench.requests_max(3 * REQUEST_SIZE)
        )
        bench.put(name, f"{prefix}produce", run.bytes / run.seconds / MB)
        bench.put(name, f"{prefix}produce_cpu", (sum(map(machine.cpu_s, pids)) - cpu_s) / (run.bytes / GB))
        if set(cluster.metadata(topic).in_sync) != {3}:
            bench.notes.append(f"{prefix}produce of {name}: a follower was out of sync at the end of a round")


@contextlib.contextmanager
def _topic(cluster: Cluster, word: str, *, first_record: bool = True) -> Iterator[str]:
    topic = f"{word}-{time.monotonic_ns()}"
    until(partial(cluster.creates, topic, PARTITIONS, replicas=3))
    cluster.until_in_sync(topic)
    for partition in range(0 if first_record else 1, PARTITIONS):
        until(partial(cluster.takes_record, topic, partition))
    yield topic
    client.delete_topics(cluster.addresses[0], [topic])
    time.sleep(1)


def produce(
    cluster: Cluster,
    topic: str,
    *,
    seconds: float,
    requests_max: int,
    meanwhile: Callable[[], contextlib.AbstractContextManager[None]] = contextlib.nullcontext,
) -> Run:
    """Send large requests on one connection for each partition, and check that all are committed."""
    batch = frames.batch_of_size(REQUEST_SIZE, 1024)
    before, leaders = _records(cluster, topic), cluster.leaders(topic)
    with meanwhile():
        run = generator.pipelined(
            leaders,
            [frames.produce(topic, partition, batch.data) for partition in range(len(leaders))],
            response_size=frames.produce_response_size(topic),
            depth=IN_FLIGHT,
            seconds=seconds,
            requests_max=requests_max,
        )
    _check(run.requests * batch.records, _records(cluster, topic) - before)
    return run


def _round_trips(cluster: Cluster, topic: str, connections: int, *, seconds: float) -> Run:
    sent = [
        frames.produce(topic, each % PARTITIONS, frames.batch(1, 100).data) for each in range(connections)
    ]
    before = _records(cluster, topic)
    size = frames.produce_response_size(topic)
    run = generator.round_trips(cluster.leaders(topic), sent, response_size=size, seconds=seconds)
    _check(run.requests, _records(cluster, topic) - before)
    return run


def _records(cluster: Cluster, topic: str) -> int:
    """Return the sum of a topic's high watermarks."""
    return sum(
        frames.fetched(
            topic, client.ask(leader, frames.fetch(topic, partition, 0, max_bytes=1))
        ).high_watermark
        for partition, leader in enumerate(cluster.leaders(topic))
    )


def _check(acknowledged: int, committed: int) -> None:
    if acknowledged != committed:
        raise RuntimeError(f"{acknowledged} records answered, {committed} committed")


def failover(bench: Bench, name: str) -> None:
    """Time the next acknowledged record after a leader is killed."""
    with running_cluster(bench, name, fsync=True) as cluster, _topic(cluster, "failover") as topic:
        took = [_kill_leader(cluster, topic, turn % PARTITIONS) for turn in range(kills_of(bench))]
        bench.put(name, "failover", statistics.median(took))
        bench.put(name, "failover_worst", max(took))
    bench.told(name, "failover", "failover_worst")


def kills_of(bench: Bench) -> int:
    """Return the number of kills: fewer in a quick run."""
    return KILLS if bench.rounds > 1 else 4


def silence(bench: Bench, name: str) -> None:
    """Time the next acknowledged record after a leader goes silent. A round stops the controller, then another broker."""
    took = []
    with running_cluster(bench, name, fsync=True) as cluster:
        for turn in range(2 * bench.rounds):
            took.append(_silence_leader(cluster, turn))
            bench.say(f"  silence {len(took)} of {2 * bench.rounds}: {took[-1]:.1f} s")
    bench.put(name, "failover_silent", statistics.median(took))
    bench.put(name, "failover_silent_worst", max(took))
    bench.told(name, "failover_silent", "failover_silent_worst")


def _kill_leader(cluster: Cluster, topic: str, partition: int) -> float:
    killed = cluster.metadata(topic).leaders[partition]
    cluster.brokers[killed].kill()
    took = until(partial(cluster.takes_record, topic, partition, at=(killed + 1) % len(NODES)))
    cluster.brokers[killed].launch()
    cluster.until_in_sync(topic)
    return took


def _silence_leader(cluster: Cluster, turn: int) -> float:
    """Stop a leader by SIGSTOP, under a producer with the settings of `init`."""
    silent, topic = (cluster.metadata("none").controller + turn % 2) % len(NODES), f"silent-{turn}"
    until(partial(cluster.creates, topic, replicas=3, leaders=[silent]))
    cluster.until_in_sync(topic)
    servers = ",".join(f"127.0.0.1:{each.port}" for each in cluster.addresses)
    command = [sys.executable, "-m", "bench.tuned_producer", servers, topic]
    with subprocess.Popen(
        command, cwd=ROOT, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as producer:
        try:
            _send(producer)
            os.kill(cluster.brokers[silent].pid, signal.SIGSTOP)
            took = _send(producer)
        finally:
            producer.kill()
            os.kill(cluster.brokers[silent].pid, signal.SIGCONT)
    cluster.until_in_sync(topic)
    return took


def _send(producer: subprocess.Popen[str]) -> float:
    """Return the seconds until one record is acknowledged."""
    print(file=producer.stdin, flush=True)
    with limited(WAIT_S_MAX):
        if not (seconds := producer.stdout.readline()):
            raise RuntimeError("librdkafka did not deliver its record; its output is above")
    return float(seconds)
