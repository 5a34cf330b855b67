"""Tiered storage against a bucket with a cloud's delay: reads of old records, and the replacement of a broker.

Each figure has its control in the same run: the bucket's own rate, a replay from the disk, a topic that is not tiered.
Sizes follow --seconds: at its default, each replay has 300 MB, and the replaced broker 2 GiB.
"""

from __future__ import annotations

import math
import os
import re
import socket
import statistics
import struct
import time
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPConnection
from typing import NamedTuple

from bench import client, frames, generator, machine
from bench.brokers import Kbroker, Meter
from bench.client import Address
from bench.clusters import NODES, running_cluster, until
from bench.common import (
    FETCH_SIZE,
    GB,
    IN_FLIGHT,
    MB,
    PARTITIONS,
    REQUEST_SIZE,
    SETTLE_S,
    Bench,
    put_delays,
    running,
)
from bench.slow_s3 import URL, SlowS3, slow_s3
from kbroker.bucket.opening import open_bucket
from kbroker.config.bucket_url import parse_bucket_url
from tools.kafka import free_port

# For each of --seconds.
REPLAYED_BYTES, REPLACED_BYTES = 100 * MB, (2 << 30) / 3
BUCKET_READERS, CONSUMERS, SEEKS = 8, 50, 10
PACED_BYTES_PER_SECOND, RECORDS_PER_SECOND = 50 * MB, 200
RESPONSE_BYTES_MAX = 50 << 20  # as stock consumers ask
TOPIC_CONFIG = 2  # a type of resource
OPTIONS = {
    "kbroker.bucket.url": URL,
    "kbroker.bucket.interval.ms": "1000",
    "log.retention.check.interval.ms": "500",
}
# While reads are measured, no backup adds its own.
QUIET = {"kbroker.bucket.interval.ms": "3600000", "log.retention.check.interval.ms": "300000"}
TIERED = {"remote.storage.enable": "true", "retention.ms": "-1"}


class Filled(NamedTuple):
    """A topic of equal batches."""

    name: str
    batch: frames.Batch
    ends: list[int]

    def offsets(self, partitions: Iterable[int] | None = None) -> dict[int, range]:
        return {each: range(self.ends[each]) for each in partitions or range(len(self.ends))}


def reads(bench: Bench, name: str) -> None:
    """Fill and offload the topics once, and read them in each round."""
    with running(bench.new_peer(name, fsync=True)) as peer:
        time.sleep(SETTLE_S)
        idle_bytes = machine.memory(peer.pid).rss
    with slow_s3() as store, running(bench.new_peer(name, fsync=True, config=OPTIONS)) as peer:
        size = bench.seconds * REPLAYED_BYTES
        one, wide = (_offloaded(peer, f"tiered{count}", count, size) for count in (1, 100))
        for topic in ("local", "live"):
            client.create_topic(peer.plain, topic, 1, {"remote.log.copy.disable": "true"})
        local = _fill(peer.plain, "local", 1, size)
        peer.configure(QUIET)
        for _ in range(bench.rounds):
            bench.put(name, "tier_bucket", _bucket_rate(size) / MB)
            _restart(peer)
            _first_records(bench, peer, store, one)
            _restart(peer)
            _replay(peer.plain, local, local.offsets())  # into the page cache
            for key, topic in (("tier_local", local), ("tier_1", one), ("tier_100", wide)):
                _timed_replay(bench, peer, store, key, topic)
            _produce_beside(bench, peer, "tier_beside_local", local)
            _produce_beside(bench, peer, "tier_beside", one)
            _restart(peer)
            _many_readers(bench, peer, store, wide)
            bench.put(name, "tier_memory", (machine.peak_memory(peer.pid) - idle_bytes) / MB)
    bench.told(name, *(key for key in bench.values if key.startswith("tier_")))


def _offloaded(peer: Kbroker, name: str, partitions: int, size: float) -> Filled:
    client.create_topic(peer.plain, name, partitions, TIERED | {"segment.bytes": str(32 << 20)})
    filled = _fill(peer.plain, name, partitions, size)
    client.alter(peer.plain, TOPIC_CONFIG, name, {"local.retention.ms": "1"})
    until(lambda: not _local_bytes(peer, name), pause_s=0.2)
    return filled


def _fill(address: Address, name: str, partitions: int, size: float) -> Filled:
    batch = frames.batch_of_size(REQUEST_SIZE, 1024)
    run = generator.pipelined(
        address,
        [frames.produce(name, each, batch.data) for each in range(partitions)],
        response_size=frames.produce_response_size(name),
        depth=IN_FLIGHT,
        seconds=600,
        requests_max=max(int(size / len(batch.data)), partitions),
    )
    ends = client.ends(address, name, partitions)
    if sum(ends) != run.requests * batch.records:
        raise RuntimeError(f"{run.requests * batch.records} records acknowledged, {sum(ends)} in the log")
    return Filled(name, batch, ends)


def _local_bytes(peer: Kbroker, topic: str) -> int:
    return sum(each.stat().st_size for each in peer.data.glob(f"{topic}-*/*.log"))


def _restart(peer: Kbroker) -> None:
    """Empty the broker's caches, and reset its peak of memory."""
    peer.stop()
    os.sync()
    peer.launch()
    until(lambda: bool(client.ends(peer.plain, "live", 1)))
    time.sleep(SETTLE_S)


def _bucket_rate(size: float) -> float:
    """Return the bytes per second that threads get from the bucket, in ranges of a block's size."""
    bucket, count = open_bucket(parse_bucket_url(f"{URL}-control")), int(size / FETCH_SIZE)
    bucket.put("chunk", bytes(8 * FETCH_SIZE))
    with ThreadPoolExecutor(BUCKET_READERS) as pool:
        began = time.perf_counter()
        sizes = pool.map(lambda at: len(bucket.get("chunk", at % 8 * FETCH_SIZE, FETCH_SIZE)), range(count))
        return sum(sizes) / (time.perf_counter() - began)


def _first_records(bench: Bench, peer: Kbroker, store: SlowS3, topic: Filled) -> None:
    """Seek backwards, where no read-ahead has been. The first seek loads the index."""
    records, delays, gets = topic.batch.records, [], []
    for number in reversed(range(SEEKS)):
        offset = topic.ends[0] * number // SEEKS // records * records
        store.take_reads()
        began = time.perf_counter()
        _replay(peer.plain, topic, {0: range(offset, offset + 1)})
        delays.append((time.perf_counter() - began) * 1e3)
        gets.append(store.take_reads().in_sequence)
        time.sleep(0.3)
    bench.put(peer.name, "tier_first_cold", delays[0])
    bench.put(peer.name, "tier_first", statistics.median(delays[1:]))
    bench.put(peer.name, "tier_first_gets", statistics.median(gets[1:]))


def _timed_replay(bench: Bench, peer: Kbroker, store: SlowS3, key: str, topic: Filled) -> None:
    store.take_reads()
    meter, began = Meter(peer), time.perf_counter()
    size = _replay(peer.plain, topic, topic.offsets())
    bench.put(peer.name, key, size / (time.perf_counter() - began) / MB)
    bench.put(peer.name, f"{key}_cpu", meter.cpu_s() / (size / GB))
    bench.put(peer.name, f"{key}_loaded", store.take_reads().bytes / size)


def _many_readers(bench: Bench, peer: Kbroker, store: SlowS3, topic: Filled) -> None:
    shares = [topic.offsets(range(first, len(topic.ends), CONSUMERS)) for first in range(CONSUMERS)]
    store.take_reads()
    with ThreadPoolExecutor(CONSUMERS) as pool:
        size = sum(pool.map(lambda share: _replay(peer.plain, topic, share), shares))
    bench.put(peer.name, "tier_readers_loaded", store.take_reads().bytes / size)


def _produce_beside(bench: Bench, peer: Kbroker, key: str, topic: Filled) -> None:
    """Time single records with acks=all during a paced replay. A delay counts from when its record was due."""
    frame, delays = frames.produce("live", 0, frames.batch(1, 1024).data), list[float]()
    client.ask(peer.plain, frame)  # opens the log
    with ThreadPoolExecutor(1) as pool, peer.plain.connect() as sock:
        began = time.perf_counter()
        replay = pool.submit(_replay, peer.plain, topic, topic.offsets(), PACED_BYTES_PER_SECOND)
        while not replay.done():
            due = began + len(delays) / RECORDS_PER_SECOND
            time.sleep(max(due - time.perf_counter(), 0))
            sock.sendall(frame)
            if error := frames.produce_error("live", client.read_response(sock)):
                raise RuntimeError(f"Produce answered error {error}")
            delays.append(time.perf_counter() - due)
        bench.put(peer.name, f"{key}_rate", replay.result() / (time.perf_counter() - began) / MB)
    put_delays(bench, peer, key, delays)


def _replay(
    address: Address, topic: Filled, left: dict[int, range], bytes_per_second: float = math.inf
) -> int:
    """Read offsets as a consumer does: all partitions in one Fetch, those just served last. Return the bytes."""
    buffer = memoryview(bytearray(min(len(left) * FETCH_SIZE, RESPONSE_BYTES_MAX) + 2 * REQUEST_SIZE))
    size, began = 0, time.perf_counter()
    served_at = began
    with address.connect() as sock:
        while left:
            sock.sendall(_fetch(topic.name, left))
            _receive(sock, buffer[: int.from_bytes(client.read_exactly(sock, 4), "big")])
            for partition, base, records_size in _served(topic.name, buffer):
                offsets, batches = left.pop(partition), records_size // len(topic.batch.data)
                if base != offsets.start:
                    raise RuntimeError(f"{topic.name}-{partition} sent offset {base} for {offsets.start}")
                if rest := offsets[batches * topic.batch.records :]:
                    left[partition] = rest
                size, served_at = size + batches * len(topic.batch.data), time.perf_counter()
            if time.perf_counter() - served_at > client.RESPONSE_S_MAX:
                raise RuntimeError(f"{topic.name} sends no records")
            time.sleep(max(began + size / bytes_per_second - time.perf_counter(), 0))
    return size


def _fetch(topic: str, left: dict[int, range]) -> bytes:
    body = struct.pack(">iiiibi", -1, 500, 1, RESPONSE_BYTES_MAX, 0, 1) + frames.string(topic.encode())
    parts = [struct.pack(">iqi", partition, offsets.start, FETCH_SIZE) for partition, offsets in left.items()]
    return frames.frame(
        frames.FETCH, 4, body + struct.pack(">i", len(parts)) + b"".join(parts), flexible=False
    )


def _receive(sock: socket.socket, room: memoryview) -> None:
    while room:
        if not (size := sock.recv_into(room)):
            raise ConnectionError("the broker closed the connection")
        room = room[size:]


def _served(topic: str, response: memoryview) -> Iterator[tuple[int, int, int]]:
    """Yield the number, first offset and bytes of each partition with records in a Fetch v4 response."""
    head, at = struct.Struct(">ihqqii"), 18 + len(topic)
    for _ in range(struct.unpack_from(">i", response, at - 4)[0]):
        partition, error, _, _, _, size = head.unpack_from(response, at)
        if error:
            raise RuntimeError(f"Fetch answered error {error}")
        if size >= 8:
            yield partition, struct.unpack_from(">q", response, at + head.size)[0], size
        at += head.size + max(size, 0)


def replacement(bench: Bench, name: str) -> None:
    """Replace the disk of one of three brokers: without tiering, and with 95 % of the records in the bucket alone."""
    size = bench.seconds * REPLACED_BYTES
    segment_bytes = max(int(size / PARTITIONS / 100), 1 << 20)
    kept = {"local.retention.bytes": str(max(int(0.05 * size / PARTITIONS) - segment_bytes // 2, 1))}
    local_bytes_max = 0.05 * size + PARTITIONS * segment_bytes
    configs = {"segment.bytes": str(segment_bytes)}
    _replace(bench, name, "replace_plain", {}, configs, math.inf)
    with slow_s3():
        _replace(bench, name, "replace_tiered", OPTIONS, configs | TIERED | kept, local_bytes_max)
    bench.told(name, *(key for key in bench.values if key.startswith("replace_")))


def _replace(
    bench: Bench,
    name: str,
    key: str,
    options: dict[str, str],
    configs: dict[str, str],
    local_bytes_max: float,
) -> None:
    with running_cluster(bench, name, fsync=True, config=options) as cluster:
        leader, replaced, admin_port = cluster.brokers[0], cluster.brokers[-1], free_port()
        until(lambda: cluster.creates("kept", PARTITIONS, replicas=len(NODES), leaders=[0]))
        cluster.until_in_sync("kept")
        client.alter(leader.plain, TOPIC_CONFIG, "kept", configs)
        time.sleep(SETTLE_S)  # the switch begins new leader epochs
        _fill(leader.plain, "kept", PARTITIONS, bench.seconds * REPLACED_BYTES)
        until(lambda: _local_bytes(leader, "kept") <= local_bytes_max, pause_s=0.5)
        replaced.configure({"kbroker.admin.port": str(admin_port)})
        for _ in range(bench.rounds):
            replaced.stop()
            machine.remove(replaced.data)
            until(lambda: set(cluster.metadata("kept").in_sync) == {2})
            os.sync()
            began = time.perf_counter()
            replaced.launch()
            cluster.until_in_sync("kept")
            bench.put(name, f"{key}_time", time.perf_counter() - began)
            bench.put(name, f"{key}_bytes", _replicated_bytes(admin_port) / MB)


def _replicated_bytes(admin_port: int) -> float:
    with closing(HTTPConnection("127.0.0.1", admin_port, timeout=client.RESPONSE_S_MAX)) as connection:
        connection.request("GET", "/metrics")
        page = connection.getresponse().read().decode()
    return float(re.findall(r'kbroker_replicated_bytes_total{direction="in"} (\S+)', page)[0])
