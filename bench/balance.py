"""A balance from three brokers to five: a producer's latency meanwhile, and the controller's longest turn."""

from __future__ import annotations

import os
import subprocess
import time
from collections.abc import Callable
from functools import partial

from confluent_kafka import KafkaError, Producer

from bench import client, frames, generator
from bench.clusters import Cluster, running_cluster, until
from bench.common import IN_FLIGHT, PARTITIONS, REQUEST_SIZE, Bench, put_delays
from bench.compaction import BROKER
from bench.turns import Probe

BULK_PARTITIONS, BULK_BYTES = 12, 480_000_000
RECORDS_PER_SECOND, RECORD_BYTES = 500, 1_000
TOPICS, TOPIC_PARTITIONS = 100, 100
BALANCE_SECONDS_MAX = 120


def balance(bench: Bench, name: str) -> None:
    """Measure each round of the latency on a new cluster, and then the plan."""
    for _ in range(bench.rounds):
        with running_cluster(bench, name, fsync=True) as cluster:
            _latency(bench, cluster)
    _plan(bench, name)
    bench.told(name, "settled_p50", "settled_p99", "balance_p50", "balance_p99", "balance", "plan_turn")


def _latency(bench: Bench, cluster: Cluster) -> None:
    for topic, partitions in (("bulk", BULK_PARTITIONS), ("load", PARTITIONS)):
        until(partial(cluster.creates, topic, partitions, replicas=3))
        cluster.until_in_sync(topic)
    _fill(cluster)
    _grow(cluster)
    os.sync()
    servers = f"127.0.0.1:{cluster.addresses[0].port}"
    producer = Producer({"bootstrap.servers": servers, "enable.idempotence": True, "linger.ms": 0})
    _delays(producer, _after(1.0))  # connects
    put_delays(bench, cluster, "settled", _delays(producer, _after(3 * bench.seconds)))
    with bench.page_cache(), _command(bench, cluster, f"--timeout={BALANCE_SECONDS_MAX}") as command:
        began = time.perf_counter()
        put_delays(bench, cluster, "balance", _delays(producer, lambda: command.poll() is not None))
        bench.put(cluster.name, "balance", time.perf_counter() - began)
        _check(command)


def _plan(bench: Bench, name: str) -> None:
    """Measure a dry run, and the first rounds of the balance with their moves."""
    with running_cluster(bench, name, fsync=True, probe="turns") as cluster:
        for number in range(TOPICS):
            until(partial(cluster.creates, f"many-{number}", TOPIC_PARTITIONS, replicas=3))
        _grow(cluster)
        controller = Probe(cluster.brokers[cluster.metadata("none").controller].pid)
        controller.report()  # of the start
        for option in ("--dry-run", "--no-wait"):
            with _command(bench, cluster, option) as command:
                _check(command)
        time.sleep(2 * bench.seconds)
        bench.put(name, "plan_turn", controller.report().longest * 1e3)


def _fill(cluster: Cluster) -> None:
    batch = frames.batch_of_size(REQUEST_SIZE, 1024).data
    for partition in range(BULK_PARTITIONS):
        until(partial(cluster.takes_record, "bulk", partition))
    generator.pipelined(
        cluster.leaders("bulk"),
        [frames.produce("bulk", partition, batch) for partition in range(BULK_PARTITIONS)],
        response_size=frames.produce_response_size("bulk"),
        depth=IN_FLIGHT,
        seconds=BALANCE_SECONDS_MAX,
        requests_max=BULK_BYTES // REQUEST_SIZE,
    )


def _grow(cluster: Cluster) -> None:
    """Add two brokers. They take replicas however full the machine's disk is."""
    for _ in range(2):
        cluster.add_broker()
    cluster.until_complete()
    client.alter(cluster.addresses[0], BROKER, "", {"kbroker.move.disk.percent.max": "100"})


def _command(bench: Bench, cluster: Cluster, option: str) -> subprocess.Popen[str]:
    """Start `kbroker cluster balance` with the lowest priority: an operator runs it on another machine."""
    words = ["nice", "-n19", bench.kbroker_python, "-m", "kbroker", "cluster", "balance", option]
    return subprocess.Popen(
        [*words, "-b", f"127.0.0.1:{cluster.addresses[0].port}"],
        cwd=bench.builds[cluster.name],
        stdout=subprocess.DEVNULL,
        stderr=subprocess.PIPE,
        text=True,
    )


def _check(command: subprocess.Popen[str]) -> None:
    errors = command.communicate(timeout=BALANCE_SECONDS_MAX)[1]
    if command.returncode:
        raise RuntimeError(f"the balance failed: {errors}")


def _after(seconds: float) -> Callable[[], bool]:
    end = time.perf_counter() + seconds
    return lambda: time.perf_counter() > end


def _delays(producer: Producer, is_over: Callable[[], bool]) -> list[float]:
    """Send records by the clock, and return the seconds until each was acknowledged."""
    delays: list[float] = []

    def acknowledged(sent_at: float, error: KafkaError | None, _: object) -> None:
        if error is None:
            delays.append(time.perf_counter() - sent_at)

    began, sent = time.perf_counter(), 0
    while not is_over():
        while (wait := began + sent / RECORDS_PER_SECOND - time.perf_counter()) > 0:
            producer.poll(max(wait, 0.001))  # it counts in milliseconds
        report = partial(acknowledged, time.perf_counter())
        producer.produce("load", bytes(RECORD_BYTES), partition=sent % PARTITIONS, on_delivery=report)
        sent += 1
    producer.flush(BALANCE_SECONDS_MAX)
    if len(delays) != sent:
        raise RuntimeError(f"{sent - len(delays)} of {sent} records were not acknowledged")
    return delays
