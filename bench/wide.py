"""10,000 partitions on three brokers with fsync: their first records, a failover, and a start after a kill."""

from __future__ import annotations

import os
import subprocess
import time
from dataclasses import replace
from functools import partial

from bench import client, frames, machine
from bench.clusters import NODES, Cluster, until
from bench.common import Bench, franz_program

TOPIC = "wide"
CLIENT_S_MAX = 300
# The Metadata response of so many partitions is costly, so it is not asked for more often.
POLL_S = 0.5
FAILOVER_POLL_S = 0.1
CONFIG = {
    # No checkpoint falls into a measured time, and the start has to check every log.
    "log.flush.offset.checkpoint.interval.ms": "3600000",
    "auto.leader.rebalance.enable": "false",
    "kbroker.scrub.bytes.per.second": "0",
    # A busy machine must not fence a broker. One that is killed is noticed by its closed connections.
    "broker.session.timeout.ms": "60000",
}


def wide(bench: Bench, name: str) -> None:
    """Measure one round, which has a cluster of its own.

    Its files stay until the run ends: for a minute after so many were removed, ext4 may take far longer to create one.
    """
    os.sync()
    cluster = Cluster(replace(bench, folder=bench.folder / f"wide-{time.monotonic_ns()}"), name, fsync=True)
    try:
        for broker in cluster.brokers:
            broker.configure(CONFIG)
        cluster.launch()
        cluster.until_complete()
        until(partial(cluster.creates, TOPIC, bench.stalls.size, replicas=3))
        cluster.until_in_sync(TOPIC)
        _write_to_each(bench, cluster, "wide_first")
        _write_to_each(bench, cluster, "wide_later")
        _restart(bench, cluster, _fail_over(bench, cluster))
    finally:
        cluster.kill()
    bench.told(name, *(key for key in bench.values if key.startswith("wide_")), "failover_many")


def _write_to_each(bench: Bench, cluster: Cluster, key: str) -> None:
    """Have franz-go write one record to each partition, with acks=all."""
    command = [franz_program("keyed"), "-once", f"-topic={TOPIC}", f"-partitions={bench.stalls.size}"]
    pids = [broker.pid for broker in cluster.brokers]
    cpu_s, began = sum(map(machine.cpu_s, pids)), time.perf_counter()
    subprocess.run(
        [*command, f"-broker=127.0.0.1:{cluster.addresses[0].port}"], check=True, timeout=CLIENT_S_MAX
    )
    bench.put(cluster.name, key, time.perf_counter() - began)
    cluster.until_in_sync(TOPIC)  # a follower that fell behind has work left
    bench.put(cluster.name, f"{key}_cpu", (sum(map(machine.cpu_s, pids)) - cpu_s) / len(pids))


def _fail_over(bench: Bench, cluster: Cluster) -> int:
    """Kill the controller, and return its id. Time until all partitions show their records, and three take another."""
    size, killed = bench.stalls.size, cluster.metadata("none").controller
    alive = [node for node in NODES if node != killed]
    asked = frames.list_ends(TOPIC, size)

    def all_serve() -> bool:
        ends = [frames.ends(client.ask(cluster.addresses[node], asked), skip_errors=True) for node in alive]
        return sum(end > 0 for some in ends for end in some) == size and all(
            cluster.takes_record(TOPIC, size - 1 - back, at=alive[0]) for back in NODES
        )

    cluster.brokers[killed].kill()
    bench.put(cluster.name, "failover_many", until(all_serve, pause_s=FAILOVER_POLL_S))
    return killed


def _restart(bench: Bench, cluster: Cluster, killed: int) -> None:
    """Start the killed broker again, once it has left all in-sync sets."""
    broker = cluster.brokers[killed]

    def in_sync(replicas: int) -> bool:
        return set(cluster.metadata(TOPIC, at=(killed + 1) % len(NODES)).in_sync) == {replicas}

    until(partial(in_sync, 2), pause_s=POLL_S)
    broker.launch()
    bench.put(cluster.name, "wide_restart", until(partial(in_sync, 3), pause_s=POLL_S))
    bench.put(cluster.name, "wide_restart_cpu", machine.cpu_s(broker.pid))
