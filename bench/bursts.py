"""A producer's latency beside background work that can fill the disk's queue. Meant for `--disk cloud`.

Each round has new brokers with fsync. The producer is measured alone, and then from the work's beginning to its end.
"""

from __future__ import annotations

import contextlib
import os
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from unittest import mock

from bench import client, compaction, frames, generator
from bench.bucket import MEMORY_FOLDER
from bench.client import Address
from bench.clusters import WAIT_S_MAX, cluster_folder, running_cluster, until
from bench.common import IN_FLIGHT, MB, PARTITIONS, Bench, percentiles, running
from kbroker.storage.files.disk import RealDisk
from tests.support.s3_server import BUCKET, s3_server

WORK_BYTES = 128 << 20
DELETED_BYTES = 512 << 20
BATCH_BYTES = 512 << 10
RECORDS_PER_SECOND = 200
ALONE_S = 1.5
POLL_S = 0.05
BESIDE, BULK = "beside", "bulk"  # topics


def beside_compaction(bench: Bench, name: str) -> None:
    """Compact two segments, of whose records more than half stay."""
    config = {"log.cleaner.backoff.ms": str(compaction.BACKOFF_MS)}
    ratio = "min.cleanable.dirty.ratio"
    with running(bench.new_peer(name, fsync=True, config=config)) as peer:
        client.create_topic(peer.plain, BESIDE, 1)
        configs = {"cleanup.policy": "compact", "segment.bytes": str(WORK_BYTES // 2), ratio: "1.0"}
        client.create_topic(peer.plain, BULK, 1, configs)
        compaction.fill(peer.plain, BULK, WORK_BYTES // 1000, 1000, size=WORK_BYTES + BATCH_BYTES)
        active = int(max(peer.data.glob(f"{BULK}-0/*.log")).stem)
        _alone(bench, name, "compaction", peer.plain)
        with _beside(bench, name, "compaction", peer.plain, WORK_BYTES):
            client.alter(peer.plain, compaction.TOPIC, BULK, {ratio: "0.01"})
            until(lambda: compaction.cleaned(peer.data, BULK) >= active, pause_s=POLL_S)


def beside_deletion(bench: Bench, name: str) -> None:
    """Delete a topic with one large segment."""
    with running(bench.new_peer(name, fsync=True)) as peer:
        client.create_topic(peer.plain, BESIDE, 1)
        client.create_topic(peer.plain, BULK, 1)
        _fill([peer.plain], DELETED_BYTES)
        _alone(bench, name, "deletion", peer.plain)
        with _beside(bench, name, "deletion", peer.plain, DELETED_BYTES):
            client.delete_topics(peer.plain, [BULK])
            until(lambda: not any(peer.data.glob(f"{BULK}-*")), pause_s=POLL_S)
            until(lambda: not _holds_removed_segment(peer.pid), pause_s=POLL_S)
            RealDisk().sync_dir(str(peer.data))  # the file system frees the blocks when it commits
            time.sleep(ALONE_S / 5)


def _holds_removed_segment(pid: int) -> bool:
    return any(link.readlink().name.endswith(".log (deleted)") for link in Path(f"/proc/{pid}/fd").iterdir())


def beside_catch_up(bench: Bench, name: str) -> None:
    """Let a broker catch up while it takes the producer's records. It has the disk to itself: the others use memory."""
    with tempfile.TemporaryDirectory(dir=MEMORY_FOLDER) as memory:
        cluster_folder(bench, name).mkdir()
        for node in "01":
            Path(memory, node).mkdir()
            (cluster_folder(bench, name) / node).symlink_to(Path(memory, node))
        with running_cluster(bench, name, fsync=True) as cluster:
            behind = cluster.brokers[2]
            until(partial(cluster.creates, BULK, PARTITIONS, replicas=3, leaders=(0, 1)))
            client.ask(behind.plain, frames.create_topics({BESIDE: 1}, placed=[[2]]))
            until(partial(cluster.takes_record, BESIDE, at=2))
            _alone(bench, name, "catch_up", behind.plain)
            behind.kill()
            for partition in range(PARTITIONS):
                until(partial(cluster.takes_record, BULK, partition))
            _fill(cluster.leaders(BULK), 3 * WORK_BYTES)
            behind.launch()
            until(partial(cluster.takes_record, BESIDE, at=2))
            copied = sum(path.stat().st_size for path in behind.data.glob(f"{BULK}-*/*.log"))
            with _beside(bench, name, "catch_up", behind.plain, 3 * WORK_BYTES - copied):
                cluster.until_in_sync(BULK)


def beside_backup(bench: Bench, name: str) -> None:
    """Back up records that have left the page cache."""
    config = {"kbroker.bucket.url": f"s3://{BUCKET}/bench", "kbroker.bucket.interval.ms": "3600000"}
    with (
        tempfile.TemporaryDirectory(dir=MEMORY_FOLDER) as folder,
        s3_server(Path(folder), is_idle=True) as server,
        mock.patch.dict(os.environ, server.environment),
        running(bench.new_peer(name, fsync=True, config=config)) as peer,
    ):
        command = [sys.executable, "-m", "kbroker", "backup", "now", "-b", f"127.0.0.1:{peer.plain.port}"]
        back_up = partial(subprocess.run, command, check=True, stdout=subprocess.DEVNULL, timeout=WAIT_S_MAX)
        client.create_topic(peer.plain, BESIDE, 1)
        client.create_topic(peer.plain, BULK, PARTITIONS)
        back_up()
        _fill([peer.plain] * PARTITIONS, WORK_BYTES)
        _alone(bench, name, "backup", peer.plain)
        for path in peer.data.glob(f"{BULK}-*/*.log"):
            RealDisk().drop_cached(str(path))
        with _beside(bench, name, "backup", peer.plain, WORK_BYTES):
            back_up()


def _rounds(measure: Callable[[Bench, str], None], bench: Bench, name: str) -> None:
    for _ in range(bench.rounds):
        measure(bench, name)


CASES = {
    each.__name__.replace("_", "-"): partial(_rounds, each)
    for each in (beside_compaction, beside_deletion, beside_catch_up, beside_backup)
}


def _fill(leaders: list[Address], size: int) -> None:
    batch = frames.batch_of_size(BATCH_BYTES, 1024).data
    generator.pipelined(
        leaders,
        [frames.produce(BULK, partition, batch) for partition in range(len(leaders))],
        response_size=frames.produce_response_size(BULK),
        depth=IN_FLIGHT,
        seconds=WAIT_S_MAX,
        requests_max=size // len(batch),
    )


def _alone(bench: Bench, name: str, work: str, address: Address) -> None:
    with _producing(address):  # until the log and the journal have their files
        time.sleep(ALONE_S / 5)
    os.sync()
    with _producing(address) as delays:
        time.sleep(ALONE_S)
    bench.put(name, f"burst_{work}_alone", percentiles(delays)["p99"])


@contextlib.contextmanager
def _beside(bench: Bench, name: str, work: str, address: Address, size: int) -> Iterator[None]:
    key, began = f"burst_{work}", time.perf_counter()
    with _producing(address) as delays:
        yield
    bench.put(name, f"{key}_speed", size / (time.perf_counter() - began) / MB)
    bench.put(name, key, percentiles(delays)["p99"])
    bench.told(name, f"{key}_alone", key, f"{key}_speed")


@contextlib.contextmanager
def _producing(address: Address) -> Iterator[list[float]]:
    """Send small records during the block. Their delays fill the list, also of those that were due during a wait."""
    delays: list[float] = []
    over = threading.Event()
    frame = frames.produce(BESIDE, 0, frames.batch(1, 100).data)

    def produce() -> None:
        with address.connect() as sock:
            while not (delays and over.is_set()):
                sent = time.perf_counter()
                sock.sendall(frame)
                if error := frames.produce_error(BESIDE, client.read_response(sock)):
                    raise RuntimeError(f"Produce answered error {error}")
                took = time.perf_counter() - sent
                due = 1 + int(took * RECORDS_PER_SECOND)
                delays.extend(took - number / RECORDS_PER_SECOND for number in range(due))
                over.wait(due / RECORDS_PER_SECOND - took)

    with ThreadPoolExecutor(1) as thread:
        producing = thread.submit(produce)
        try:
            yield delays
        finally:
            over.set()
        producing.result()
