"""The cases that run one after the other on one broker that has been warmed."""

from __future__ import annotations

from bench import frames, generator
from bench.brokers import Meter, Peer
from bench.common import (
    FETCHED_BYTES,
    PARTITIONS,
    REQUEST_SIZE,
    Bench,
    fetch_plan,
    produced,
    put_delays,
    put_rate,
    sync_frames,
    synced,
    topic,
)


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
        generator.fetches(peer.plain, plan, seconds=1)
        meter = Meter(peer)
        run = generator.fetches(peer.plain, plan, seconds=bench.seconds)
        put_rate(bench, peer, key, run, meter)
    bench.told(peer.name, key, f"{key}_cpu")


def latency(bench: Bench, peer: Peer, *, seconds: float | None = None) -> None:
    with topic(peer, "latency", 1) as name:
        delays = generator.end_to_end(peer.plain, name, per_second=1_000, seconds=seconds or bench.latency_s)
        put_delays(bench, peer, "e2e", delays)
    bench.told(peer.name, "e2e_p50", "e2e_p99")
