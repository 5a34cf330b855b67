"""3, 9 and 27 brokers in three racks, with 100 replicas each: a broker's idle CPU and memory, and the loss of a rack.

Each size has one cluster, with fsync and default options. A round lets it idle, and then stops the controller's rack by
SIGSTOP: like a power cut, that closes no connection. Before the next round the rack is killed and started again, and gets
its leaders back. The figures are the medians of the rounds.
"""

from __future__ import annotations

import contextlib
import os
import signal
import statistics
import time
from collections import defaultdict
from collections.abc import Collection, Sequence
from functools import partial

from bench import client, frames, machine
from bench.clusters import Cluster, running_cluster, until
from bench.common import MB, Bench
from bench.racks import RACKS, partitions_of, rack_of
from kbroker.cluster.sessions import LONG_SESSION_SECONDS

TOPIC = "spread"
# A broker that has just started fences no other for silence. The idle time is measured in the second half of that wait.
SETTLE_S = IDLE_S = LONG_SESSION_SECONDS / 2
POLL_S = 0.05


def many_brokers(bench: Bench, name: str) -> None:
    """Measure each size. One that fails does not stop the others."""
    for size in bench.cluster_sizes:
        bench.attempt(name, f"{size} brokers", partial(_measure, bench, name, size))


def _measure(bench: Bench, name: str, size: int) -> None:
    rounds: dict[str, list[float]] = defaultdict(list)
    with running_cluster(bench, name, fsync=True, racks=[rack_of(node) for node in range(size)]) as cluster:
        until(partial(cluster.creates, TOPIC, partitions_of(size), replicas=RACKS))
        cluster.until_in_sync(TOPIC)
        preferred = cluster.metadata(TOPIC).leaders
        _until_all_take_a_record(cluster, len(preferred), lost=())
        rack: list[int] = []
        for _ in range(bench.rounds):
            _bring_back(cluster, rack, preferred)
            time.sleep(SETTLE_S)
            controller = cluster.metadata(TOPIC).controller
            for figure, value in _idle(cluster, controller).items():
                rounds[figure].append(value)
            rack = [node for node in range(size) if rack_of(node) == rack_of(controller)]
            for node in rack:
                os.kill(cluster.brokers[node].pid, signal.SIGSTOP)
            rounds["pause"].append(_until_all_take_a_record(cluster, len(preferred), lost=rack))
    for figure, values in rounds.items():
        bench.put(name, f"brokers{size}_{figure}", statistics.median(values))
        bench.told(name, f"brokers{size}_{figure}")


def _idle(cluster: Cluster, controller: int) -> dict[str, float]:
    """Return the CPU and the memory of the controller, and their medians among the other brokers."""
    pids = [broker.pid for broker in cluster.brokers]
    began, before = time.perf_counter(), list(map(machine.exact_cpu_s, pids))
    time.sleep(IDLE_S)
    used_s = [machine.exact_cpu_s(pid) - then for pid, then in zip(pids, before, strict=True)]
    seconds = time.perf_counter() - began
    figures = {}
    for figure, values in (
        ("cpu", [100 * each / seconds for each in used_s]),
        # The proportional set size would fall with the number of brokers that share the program's pages.
        ("memory", [machine.memory(pid).rss / MB for pid in pids]),
    ):
        figures[f"controller_{figure}"] = values.pop(controller)
        figures[figure] = statistics.median(values)
    return figures


def _until_all_take_a_record(cluster: Cluster, partitions: int, *, lost: Collection[int]) -> float:
    """Return the seconds until each partition has acknowledged a record with acks=all, on a broker that is not lost."""
    alive = [node for node in range(len(cluster.brokers)) if node not in lost]
    waiting, batch = set(range(partitions)), frames.batch(1, 100).data

    def all_have_taken_one() -> bool:
        leaders = cluster.metadata(TOPIC, at=alive[0]).leaders
        with contextlib.ExitStack() as stack:
            sent = []
            for node in alive:
                if led := [partition for partition in waiting if leaders[partition] == node]:
                    sock = stack.enter_context(cluster.addresses[node].connect())
                    sock.sendall(b"".join(frames.produce(TOPIC, partition, batch) for partition in led))
                    sent += [(sock, partition) for partition in led]
            for sock, partition in sent:
                if not frames.produce_error(TOPIC, client.read_response(sock)):
                    waiting.remove(partition)
        return not waiting

    return until(all_have_taken_one, pause_s=POLL_S)


def _bring_back(cluster: Cluster, rack: Sequence[int], preferred: list[int]) -> None:
    """Restart the brokers of a rack, and wait until all replicas are in sync and the preferred ones lead."""

    def preferred_lead() -> bool:
        client.ask(cluster.addresses[0], frames.elect_preferred_leaders())
        return cluster.metadata(TOPIC).leaders == preferred

    for node in rack:
        cluster.brokers[node].kill()
        cluster.brokers[node].launch()
    cluster.until_complete()
    cluster.until_in_sync(TOPIC)
    until(preferred_lead, pause_s=10 * POLL_S)
