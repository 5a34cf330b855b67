"""The memory of a log of aborted transactions beside that of as many committed ones, and the CPU time of its replay.

The transactions arrive as batches of a restore, which needs no coordinator and few requests.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from typing import Any

from bench import client, machine
from bench.brokers import START_S_MAX, Kbroker, Meter
from bench.client import Address
from bench.common import FETCH_SIZE, MB, Bench, running
from bench.compaction import TOPIC as TOPIC_RESOURCE
from bench.histories import TOPIC
from bench.recovery import ask, topic_id_of, until
from kbroker.config.topic_state import RESTORE_SOURCE
from kbroker.protocol.markers import ABORT, COMMIT, Marker, build_marker
from kbroker.protocol.messages import fetch, own
from kbroker.protocol.records import build_batch, record, split_batches

TRANSACTIONS = 400_000
PER_REQUEST = 4_000
PRODUCERS = 10  # each has a transaction open at the same time
REPLAYS = 3
MEMORY_KEYS = ("aborted_memory", "aborted_restart", "aborted_replay")


def aborted(bench: Bench, name: str) -> None:
    """Write both logs, each on a broker of its own, restart it, and read the log with read_committed."""
    of_commits, _ = _measure(bench, name, COMMIT)
    of_aborts, cpu_s = _measure(bench, name, ABORT)
    for key, more, less in zip(MEMORY_KEYS, of_aborts, of_commits, strict=True):
        bench.put(name, key, (more - less) / MB)
    bench.put(name, "aborted_replay_cpu", cpu_s)
    bench.told(name, *MEMORY_KEYS, "aborted_replay_cpu")


def _measure(bench: Bench, name: str, kind: int) -> tuple[list[int], float]:
    """Return the resident bytes after the writes, the restart and the replays, and the CPU seconds of a replay."""
    peer = bench.new_peer(name, fsync=True)
    assert isinstance(peer, Kbroker)
    with running(peer):
        _write(peer.plain, kind)
        sizes = [machine.memory(peer.pid).rss]
        peer.stop()
        peer.launch()
        until(lambda: not _fetch(peer.plain, 2 * TRANSACTIONS - 1).error_code, START_S_MAX)
        sizes.append(machine.memory(peer.pid).rss)
        meter = Meter(peer)
        for _ in range(REPLAYS):
            if (told := _replay(peer.plain)) != (TRANSACTIONS if kind == ABORT else 0):
                raise RuntimeError(f"a replay was told of {told} aborted transactions")
        return [*sizes, machine.memory(peer.pid).rss], meter.cpu_s() / REPLAYS


def _write(address: Address, kind: int) -> None:
    client.create_topics(address, {TOPIC: 1}, {RESTORE_SOURCE: "bench"})
    request = partial(
        own.RestoreRecordsRequest,
        topic=TOPIC,
        topic_id=topic_id_of(address),
        source="bench",
        end_offset=2 * TRANSACTIONS,
    )
    for offset in range(0, 2 * TRANSACTIONS, 2 * PER_REQUEST):
        records = b"".join(_batches(offset, kind))
        if (response := ask(address, request(reached_offset=offset, records=records), 0)).error_code:
            raise RuntimeError(f"transactions refused: {response.error_message}")
    client.alter(address, TOPIC_RESOURCE, TOPIC, {RESTORE_SOURCE: ""})


def _batches(base: int, kind: int) -> Iterator[bytes]:
    """Yield one request's batches: a record of each producer, then their markers, again and again."""
    now_ms, ids = 2_000_000_000_000, range(PRODUCERS)
    value = [record(bytes(100), timestamp=now_ms)]
    batches = [
        build_batch(value, producer_id=id, producer_epoch=0, base_sequence=0, transactional=True)
        for id in ids
    ]
    batches += [build_marker(Marker(kind, 0), producer_id=id, producer_epoch=0, now_ms=now_ms) for id in ids]
    for offset in range(base, base + 2 * PER_REQUEST):
        yield offset.to_bytes(8, "big") + batches[offset % len(batches)][8:]


def _replay(address: Address) -> int:
    """Read the whole log, and count the aborted transactions that the responses name."""
    offset, firsts = 0, set()
    while offset < 2 * TRANSACTIONS:
        data = _fetch(address, offset)
        firsts |= {each.first_offset for each in data.aborted_transactions or ()}
        offset = split_batches(memoryview(data.records))[-1].next_offset
    return len(firsts)


def _fetch(address: Address, offset: int) -> Any:
    wanted = [fetch.FetchPartition(partition=0, fetch_offset=offset, partition_max_bytes=FETCH_SIZE)]
    request = fetch.FetchRequest(isolation_level=1, topics=[fetch.FetchTopic(topic=TOPIC, partitions=wanted)])
    return ask(address, request, 12).responses[0].partitions[0]
