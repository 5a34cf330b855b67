"""Three brokers as a cluster: start, idle cost, many topics, and the time without a controller after a kill."""

from __future__ import annotations

import time
from functools import partial

from bench import client, machine
from bench.clusters import NODES, Cluster, running_cluster, until
from bench.common import MB, SETTLE_S, Bench

KILLS = 50


def life(bench: Bench, name: str) -> None:
    """Start a new cluster, leave it idle, kill and start it, and create topics."""
    cluster = Cluster(bench, name, fsync=True)
    try:
        cluster.launch()
        took = until(partial(cluster.creates, "first")) + until(partial(cluster.takes_record, "first"))
        bench.put(name, "cluster_start", took)
        cluster.until_complete()
        _idle(bench, cluster)
        cluster.kill()
        cluster.launch()
        bench.put(name, "cluster_restart", until(partial(cluster.takes_record, "first")))
        cluster.until_complete()
        for turn in range(bench.rounds):
            topics = {f"many-{turn}-{number}": 1 for number in range(1_000)}
            bench.put(name, "cluster_topics", client.create_topics(cluster.addresses[turn % 3], topics))
            time.sleep(2 * SETTLE_S if name == "kafka" else 0.5)  # Kafka's folders follow the answer
    finally:
        cluster.end()
    bench.told(name, *(key for key in bench.values if key.startswith("cluster_")))


def _idle(bench: Bench, cluster: Cluster) -> None:
    pids, seconds = [broker.pid for broker in cluster.brokers], 2 * bench.seconds
    time.sleep(SETTLE_S)
    before = sum(map(machine.cpu_s, pids))
    time.sleep(seconds)
    bench.put(cluster.name, "cluster_idle_cpu", 100 * (sum(map(machine.cpu_s, pids)) - before) / seconds)
    bench.put(cluster.name, "cluster_idle", sum(machine.memory(pid).pss for pid in pids) / MB)


def kills(bench: Bench, name: str) -> None:
    """Kill the controller and another broker by turns, and time the next creation of a topic."""
    took = []
    with running_cluster(bench, name, fsync=True) as cluster:
        for turn in range(kills_of(bench)):
            killed = (cluster.metadata("none").controller + turn % 2) % len(NODES)
            cluster.brokers[killed].kill()
            took.append(until(partial(cluster.creates, f"after-{turn}", at=(killed + 1) % len(NODES))))
            cluster.brokers[killed].launch()
            cluster.until_complete()
    bench.put(name, "cluster_kill", max(took))
    bench.told(name, "cluster_kill")


def kills_of(bench: Bench) -> int:
    """Return the number of kills: fewer in a quick run."""
    return KILLS if bench.rounds > 1 else 4
