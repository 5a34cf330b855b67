"""The cost of metrics: the CPU time that they add to a Produce, and a scrape of 10,000 partitions beside a producer.

`python -m bench.scrape` compares the two ways to render series (docs/decisions/0013).
"""

from __future__ import annotations

import socket
import time
import timeit
from concurrent.futures import ProcessPoolExecutor
from dataclasses import replace
from pathlib import Path

from bench import client, frames, generator, group_frames
from bench.brokers import Peer
from bench.common import REQUEST_SIZE, Bench, check_produce, running
from bench.compaction import probe

TOPICS = [f"scraped-{number}" for number in range(100)]
PARTITIONS = 100  # of each topic
LIMIT_S = 60
# Short runs in turns for each round: the difference is smaller than the machine's drift over seconds.
PAIRS, PAIR_SECONDS = 16, 0.02
# Starts of both brokers in each round: two processes of one build differ by about as much as metrics cost.
STARTS = 8


def counting(bench: Bench, name: str) -> None:
    """Send Produce requests in turns to two brokers of one build, with an admin port and without."""
    sent = frames.produce("used", 0, frames.batch(1, 100).data)
    large = frames.produce("used", 0, frames.batch_of_size(REQUEST_SIZE, 1024).data)
    size = frames.produce_response_size("used")

    def cpu_us(peer: Peer, frame: bytes) -> float:
        before = loop_cpu_ns(peer)
        run = generator.round_trips(peer.plain, [frame] * 16, response_size=size, seconds=PAIR_SECONDS)
        return (loop_cpu_ns(peer) - before) / run.requests / 1000

    beside = replace(bench, folder=bench.folder / "counting")
    for _ in range(bench.rounds * STARTS):
        with (
            running(bench.new_peer(name)) as without,
            running(beside.new_peer(name, config={"kbroker.admin.port": "0"})) as counted,
        ):
            for peer in (without, counted):
                client.create_topic(peer.plain, "used", 1)
                check_produce(peer.plain, "used", sent)
            for frame in (sent, large):
                for pair in range(PAIRS):
                    order = (without, counted) if pair % 2 else (counted, without)
                    took = {peer: cpu_us(peer, frame) for peer in order}
                    added = took[counted] - took[without]
                    if frame is sent:
                        bench.put(name, "counting_cpu", added)
                    else:
                        bench.put(name, "counting_large", 100 * added / took[without])
    bench.told(name, "counting_cpu", "counting_large")


def loop_cpu_ns(peer: Peer) -> int:
    """Return the CPU time of the main thread. The process's is counted in ticks, which are too coarse here."""
    return int(Path(f"/proc/{peer.pid}/schedstat").read_text().split()[0])


def scrape(bench: Bench, name: str) -> None:
    """Scrape without a pause, from another process. Each partition holds a record and a group's offset."""
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    config = {"kbroker.admin.port": str(port)}
    with running(bench.new_peer(name, config=config)) as peer, ProcessPoolExecutor(1) as scraper:
        _fill(peer.plain)
        if (lags := _page(port).count(b"\nkbroker_group_lag{")) != len(TOPICS) * PARTITIONS:
            raise RuntimeError(f"the page has the lag of {lags} partitions")
        for _ in range(bench.rounds):
            bench.put(name, "scrape_p99_without", probe(peer.plain, lambda: False, seconds=bench.seconds))
            scrapes = scraper.submit(_mean_scrape_ms, port, bench.seconds)
            bench.put(name, "scrape_p99", probe(peer.plain, scrapes.done, seconds=LIMIT_S))
            bench.put(name, "scrape", scrapes.result(LIMIT_S))
    bench.told(name, "scrape", "scrape_p99", "scrape_p99_without")


def _fill(address: client.Address) -> None:
    client.create_topic(address, "beside", 1)
    client.create_topics(address, dict.fromkeys(TOPICS, PARTITIONS))
    client.ask(address, group_frames.find_coordinator("readers"))
    batch = frames.batch(1, 100).data
    with address.connect() as sock:
        for topic in TOPICS:
            for partition in range(PARTITIONS):
                sock.sendall(frames.produce(topic, partition, batch))
                if error := frames.produce_error(topic, client.read_response(sock)):
                    raise RuntimeError(f"Produce answered error {error}")
            client.ask(address, group_frames.offset_commit("readers", -1, "", topic, PARTITIONS))


def _page(port: int) -> bytes:
    with socket.create_connection(("127.0.0.1", port), LIMIT_S) as sock:
        sock.sendall(b"GET /metrics HTTP/1.1\r\nHost: localhost\r\n\r\n")
        page = b"".join(iter(lambda: sock.recv(1 << 16), b""))
    if not page.endswith(b"\r\n0\r\n\r\n"):
        raise RuntimeError(f"the page is incomplete: {page[-200:]!r}")
    return page


def _mean_scrape_ms(port: int, seconds: float) -> float:
    began, scrapes = time.perf_counter(), 0
    while (took := time.perf_counter() - began) < seconds:
        _page(port)
        scrapes += 1
    return 1000 * took / scrapes


def compare_renderers() -> None:
    """Print the CPU time that prometheus-client and kbroker's own code take for the same work."""
    from prometheus_client import Histogram

    from kbroker.observe.exposition import SeriesTable, render_labelled
    from kbroker.observe.meters import BOUNDS, Durations
    from kbroker.observe.metrics import PARTITION_SIZE

    metrics = [PARTITION_SIZE] * 6
    series = {(topic, str(index)): 123_456 for topic in TOPICS for index in range(PARTITIONS)}

    def by_table() -> list[bytes]:
        table = SeriesTable(metrics, len(series))
        for labels, value in series.items():
            table.add(labels, *[value] * len(metrics))
        return list(table.render())

    histogram, durations = Histogram("seconds", "", buckets=BOUNDS, registry=None), Durations()
    for title, work, number in (
        ("60,000 series, prometheus-client", lambda: [render_labelled(each, series) for each in metrics], 1),
        ("60,000 series, SeriesTable", by_table, 1),
        ("100,000 durations, prometheus-client", lambda: histogram.observe(0.00002), 100_000),
        ("100,000 durations, Durations", lambda: durations.add(0.00002), 100_000),
    ):
        print(f"{title}: {1000 * min(timeit.repeat(work, timer=time.process_time, number=number)):.0f} ms")


if __name__ == "__main__":
    compare_renderers()
