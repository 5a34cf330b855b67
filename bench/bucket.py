"""The backup to an S3 server on this machine: a producer's latency beside it, its cost, and the speed of restores."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections import deque
from pathlib import Path
from unittest import mock

from bench import client, frames, machine
from bench.brokers import Peer
from bench.clusters import until
from bench.common import GB, MB, PARTITIONS, REQUEST_SIZE, Bench, disk_beside, put_delays, running
from kbroker.bucket.opening import open_bucket
from kbroker.bucket.restore import points
from kbroker.bucket.store import BucketRefused
from kbroker.config.bucket_url import parse_bucket_url
from tests.support.s3_server import BUCKET, s3_server

BYTES_PER_SECOND = 50 * MB
# A load lasts so many times --seconds, and a point is due after each.
INTERVALS = 4
# The server that stops does so after so many intervals, which is during an upload or just before one.
STOPS_AFTER = 2
TOPIC = "load"
MEMORY_FOLDER = "/dev/shm"


def bucket(bench: Bench, name: str) -> None:
    """Measure each round without a bucket, with one, the restore from it, and with one that stops answering.

    A real store has machines of its own. So this one keeps its objects in memory, and gets only idle CPU time.
    """
    for _ in range(bench.rounds):
        with (
            tempfile.TemporaryDirectory(dir=MEMORY_FOLDER) as folder,
            s3_server(Path(folder), is_idle=True) as server,
            mock.patch.dict(os.environ, server.environment),
        ):
            _round(bench, name, server.pid)
    bench.told(name, *(key for key in bench.values if "bucket" in key or "restore" in key))


def _round(bench: Bench, name: str, server_pid: int) -> None:
    url = f"s3://{BUCKET}/bench"
    with running(bench.new_peer(name, fsync=True)) as peer:
        size = _load(bench, peer, "no_bucket")
        cpu_s, peak = machine.cpu_s(peer.pid), machine.peak_memory(peer.pid)
    config = {"kbroker.bucket.url": url, "kbroker.bucket.interval.ms": str(int(bench.seconds * 1000))}
    with running(bench.new_peer(name, fsync=True, config=config)) as peer:
        _load(bench, peer, "bucket")
        until(lambda: _backed_up_bytes(url) >= size, pause_s=0.2)
        bench.put(name, "bucket_cpu", (machine.cpu_s(peer.pid) - cpu_s) / (size / GB))
        bench.put(name, "bucket_memory", (machine.peak_memory(peer.pid) - peak) / MB)
        ends = client.ends(peer.plain, TOPIC, PARTITIONS)
    os.sync()
    with bench.page_cache():
        began = time.perf_counter()
        with running(bench.new_peer(name, fsync=True, config={"kbroker.restore.url": url})) as peer:
            # the request waits in the listener's queue until clients are admitted
            if ends != client.ends(peer.plain, TOPIC, PARTITIONS):
                raise RuntimeError("the restored logs have other ends")
            bench.put(name, "restore", size / (time.perf_counter() - began) / MB)
    _restore_topic(bench, name, url, size, ends)
    with running(
        bench.new_peer(name, fsync=True, config=config | {"kbroker.bucket.url": f"{url}-2"})
    ) as peer:
        stop = threading.Timer(STOPS_AFTER * bench.seconds, os.kill, (server_pid, signal.SIGSTOP))
        stop.start()
        _load(bench, peer, "silent_bucket")
        stop.join()
        bench.put(name, "silent_bucket_memory", (machine.peak_memory(peer.pid) - peak) / MB)
        os.kill(server_pid, signal.SIGCONT)


def _restore_topic(bench: Bench, name: str, url: str, size: int, ends: list[int]) -> None:
    os.sync()
    with bench.page_cache(), running(bench.new_peer(name, fsync=True)) as peer:
        words = ["backup", "restore", url, "--topic", TOPIC, "-b", f"127.0.0.1:{peer.plain.port}"]
        began = time.perf_counter()
        subprocess.run([sys.executable, "-m", "kbroker", *words], check=True, capture_output=True)
        bench.put(name, "topic_restore", size / (time.perf_counter() - began) / MB)
        if ends != client.ends(peer.plain, TOPIC, PARTITIONS):
            raise RuntimeError("the restored topic has other ends")


def _load(bench: Bench, peer: Peer, key: str) -> int:
    """Send requests with acks=all by the clock, whatever is unanswered. Return the bytes of their batches."""
    batch = frames.batch_of_size(REQUEST_SIZE, 1024).data
    sent = [frames.produce(TOPIC, partition, batch) for partition in range(PARTITIONS)]
    count = int(INTERVALS * bench.seconds * BYTES_PER_SECOND / len(batch))
    client.create_topic(peer.plain, TOPIC, PARTITIONS)
    due_times, delays = deque[float](), list[float]()
    os.sync()
    with bench.page_cache(), peer.plain.connect() as sock, disk_beside(bench, peer, key, fsync=True):

        def receive() -> None:
            while len(delays) < count and not frames.produce_error(TOPIC, client.read_response(sock)):
                delays.append(time.perf_counter() - due_times.popleft())

        receiver = threading.Thread(target=receive)
        receiver.start()
        began = time.perf_counter()
        for number in range(count):
            due_times.append(due := began + number * len(batch) / BYTES_PER_SECOND)
            time.sleep(max(due - time.perf_counter(), 0))
            sock.sendall(sent[number % PARTITIONS])
        receiver.join()
    if len(delays) != count:
        raise RuntimeError(f"{count - len(delays)} of {count} requests were not acknowledged")
    put_delays(bench, peer, key, delays)
    return count * len(batch)


def _backed_up_bytes(url: str) -> int:
    try:
        return points.choose(open_bucket(parse_bucket_url(url)), None).summary.data_bytes
    except BucketRefused:  # no point yet
        return 0
