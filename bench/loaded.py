"""The cases that run one after the other on one broker that has been warmed."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Callable, Iterable, Iterator, Mapping

from bench import frames, generator, machine
from bench.brokers import KAFKAS, Meter, Peer, alive
from bench.common import (
    FETCHED_BYTES,
    OTHERS,
    PARTITIONS,
    REQUEST_SIZE,
    Bench,
    fetch_plan,
    produced,
    put_delays,
    put_rate,
    running,
    sync_frames,
    synced,
    topic,
    warm,
)

# Others' share of the machine from which on the figures are not to be trusted.
QUIET = 0.10
# As in franz/keyed: a broker that is further behind at the end does not carry the rate, and its delays say nothing.
BEHIND_S_MAX = 3.0
# The untimed fetching before Kafka's first round of `fetch`, in round lengths, unless `latency` has run. `warm` sends
# too few Fetch requests for the JIT compiler, which needs about ten more seconds of them. Until then, Kafka may reach
# only half of its speed.
KAFKA_FETCH_WARM_ROUNDS = 4

Case = Callable[[Bench, Peer], None]


@contextlib.contextmanager
def taking_turns(
    bench: Bench, names: Iterable[str], warm_s: Mapping[str, float]
) -> Iterator[Callable[[Case, str], None]]:
    """Start and warm the brokers, and yield the call for one round on one of them. The others idle meanwhile."""
    peers = {}

    def one_round(case: Case, name: str) -> None:
        os.sync()
        case(bench, peers[name])

    with contextlib.ExitStack() as stack:
        for name in names:
            peers[name] = stack.enter_context(running(bench.new_peer(name, fsync=name in bench.synced)))
            seconds = warm_s["kafka" if name in KAFKAS else "kbroker"]
            bench.say(f"{name}: warming, {seconds:g} s")
            warm(peers[name], seconds)
        others = machine.Others(*(peer.pid for peer in peers.values()))
        yield one_round
        if all(alive(peer) for peer in peers.values()):
            share = others.share()
            bench.put(OTHERS, OTHERS, share)
            noise = f"other processes took {share:.0%} of the machine during the loads"
            bench.notes.append(noise + (": NOT A QUIET MACHINE" if share > QUIET else ""))


def produce(bench: Bench, peer: Peer) -> None:
    key, batch = "produce", frames.batch_of_size(REQUEST_SIZE, 1024)
    with topic(peer, key, PARTITIONS) as name, bench.page_cache():
        meter = Meter(peer)
        most = bench.requests_max(len(batch.data))
        run = produced(peer.plain, name, batch, seconds=bench.seconds, requests_max=most)
        put_rate(bench, peer, key, run, meter)
    bench.told(peer.name, key, f"{key}_cpu")


def sync(bench: Bench, peer: Peer) -> None:
    with topic(peer, "sync", PARTITIONS) as name:
        for connections in (1, 16):
            key = f"sync{connections}"
            synced(bench, peer, name, key, sync_frames(name, connections))
            bench.told(peer.name, key, f"{key}_cpu")


def fetch(bench: Bench, peer: Peer) -> None:
    key, batch = "fetch", frames.batch_of_size(REQUEST_SIZE, 1024)
    with topic(peer, key, PARTITIONS) as name:
        most = FETCHED_BYTES // len(batch.data)
        produced(peer.plain, name, batch, seconds=60, requests_max=most)
        plan = fetch_plan(peer.plain, name, batch)
        has_fetched = any(peer.name in bench.values.get(each, ()) for each in (key, "e2e_p50"))
        is_cold = peer.name in KAFKAS and not has_fetched
        generator.fetches(peer.plain, plan, seconds=KAFKA_FETCH_WARM_ROUNDS * bench.seconds if is_cold else 1)
        meter = Meter(peer)
        run = generator.fetches(peer.plain, plan, seconds=bench.seconds)
        put_rate(bench, peer, key, run, meter)
    bench.told(peer.name, key, f"{key}_cpu")


def latency(bench: Bench, peer: Peer) -> None:
    with topic(peer, "latency", 1) as name:
        delays = generator.end_to_end(peer.plain, name, per_second=1_000, seconds=bench.latency_s)
    if delays[-1] > BEHIND_S_MAX:
        bench.fell_behind(peer.name, "e2e", delays[-1])
    else:
        put_delays(bench, peer, "e2e", delays)
        bench.told(peer.name, "e2e_p50", "e2e_p99")
