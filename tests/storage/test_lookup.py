"""Searches by time: their results, the work of one step, and logs that change during a pause."""

from __future__ import annotations

import random
from contextlib import suppress

import pytest

from kbroker.errors import ErrorCode, KafkaError
from kbroker.protocol import compression
from kbroker.protocol.records import RecordBatch, build_batch, record
from kbroker.storage.segments import lookup, scan
from kbroker.storage.segments.lookup import find_now
from tests.support.memory_disk import MemoryDisk, MemoryFile
from tests.support.storage import TOPIC_ID, TP, Broker, config


@pytest.fixture
def broker():
    broker = Broker(MemoryDisk())
    broker.directory.open(0, "cluster")
    return broker


def log_of(broker, batches, *, value=b"x", codec=compression.NONE, **values):
    """Return a log with a batch for each list of timestamps."""
    log = broker.directory.log(TP, TOPIC_ID, config(**values))
    for times in batches:
        built = build_batch([record(value, timestamp=time) for time in times], codec=codec)
        log.append(RecordBatch(memoryview(bytearray(built))), 0)
    broker.settle()
    return log


def handed_out(work):
    """Let the test do a search's blocking work."""
    results = []
    yield lambda: results.append(work())
    return results[0]


def count_between_yields(search, calls):
    """Do a search. Return its result, and the most that `calls` has grown by in one step of the loop."""
    most = 0
    while True:
        calls.clear()
        try:
            step = next(search)
        except StopIteration as end:
            return end.value, max(most, sum(calls))
        most = max(most, sum(calls))
        if callable(step):
            step()


def note_calls(monkeypatch, owner, name, calls, weight=lambda *_: 1):
    original = getattr(owner, name)

    def noted(*arguments):
        calls.append(weight(*arguments))
        return original(*arguments)

    monkeypatch.setattr(owner, name, noted)


@pytest.mark.parametrize("codec", compression.CODECS.values())
def test_the_first_record_since_a_time_is_found_among_times_in_any_order(broker, codec):
    chance = random.Random(codec)
    batches = [[chance.randrange(10**6 + 50 * n) for n in range(size)] for size in (1, 1300, 7, 600)]
    times = [time for batch in batches for time in batch]
    log = log_of(broker, batches, codec=codec, segment_bytes=10_000)

    for asked in (0, *chance.sample(times, 10), *sorted(times)[-20:], max(times) + 1):
        expected = next(((at, time, 0) for at, time in enumerate(times) if time >= asked), None)
        assert expected == find_now(log, asked, up_to=log.end)
    assert (times.index(max(times)), max(times), 0) == find_now(log, None, log.end)


@pytest.mark.parametrize("timestamp", [9_999, None])
def test_a_step_passes_only_some_records_of_a_large_batch(broker, monkeypatch, timestamp):
    log, records = log_of(broker, [range(10_000)]), []
    note_calls(monkeypatch, lookup, "skip_older", records, lambda _, at, count, time_min: count)
    note_calls(monkeypatch, lookup, "length_at", records)

    found, most = count_between_yields(lookup.find(log, timestamp, log.end, handed_out), records)

    assert (9_999, 9_999, 0) == found
    assert 0 < most <= 2 * lookup.RECORDS_PER_STEP


def test_a_step_reads_only_some_headers_of_a_long_run_of_older_batches(broker, monkeypatch):
    log, headers = log_of(broker, [[5], *[[1]] * 1000, [9]]), []
    note_calls(monkeypatch, scan, "_check_header", headers)

    found, most = count_between_yields(lookup.find(log, 6, log.end, handed_out), headers)

    assert (1001, 9, 0) == found
    assert 0 < most <= lookup.HEADERS_PER_STEP


@pytest.mark.parametrize("codec", [compression.NONE, compression.ZSTD])
def test_the_loop_neither_reads_nor_decompresses_a_huge_batch(broker, monkeypatch, codec):
    log, sizes = log_of(broker, [range(10)], value=bytes(100_000), codec=codec), []
    note_calls(monkeypatch, compression, "decompress", sizes, lambda codec, data, bytes_max: bytes_max)
    note_calls(monkeypatch, lookup, "RecordBatch", sizes, len)

    found, most = count_between_yields(lookup.find(log, 7, log.end, handed_out), sizes)

    assert (7, 7, 0) == found
    assert most < 2 * lookup.LOOP_BYTES_MAX


@pytest.fixture
def disk_reads(monkeypatch):
    """Note each read that waits for the disk. Afterwards its whole file is in the page cache."""
    reads, cached, read_into, read = [], set(), MemoryFile.read_into, MemoryDisk.read

    def wait_for(path):
        if path not in cached:
            reads.append(1)
            cached.add(path)

    def read_part(file, view, at, *, wait=True):
        if not wait and file.path not in cached:
            raise BlockingIOError
        wait_for(file.path)
        return read_into(file, view, at)

    monkeypatch.setattr(MemoryFile, "read_into", read_part)
    monkeypatch.setattr(MemoryDisk, "read", lambda disk, path: wait_for(path) or read(disk, path))
    return reads, cached


def cold_log(broker, cached):
    log = log_of(broker, [[time] for time in range(60)], segment_bytes=1000, index_interval_bytes=100)
    broker.directory.checkpoint()
    broker.settle()
    for segment in log.segments[:-1]:
        segment.unload()
        segment.timestamps_known = False
    cached.clear()
    return log


@pytest.mark.parametrize(("timestamp", "offset"), [(31, 31), (None, 59)])
def test_a_search_leaves_cold_indexes_headers_and_batches_to_a_thread(broker, disk_reads, timestamp, offset):
    reads, cached = disk_reads
    log = cold_log(broker, cached)

    assert ((offset, offset, 0), 0) == count_between_yields(
        lookup.find(log, timestamp, log.end, handed_out), reads
    )
    assert any(path.endswith(".timeindex") for path in cached)


def test_a_read_leaves_cold_indexes_to_a_thread(broker, disk_reads):
    reads, cached = disk_reads
    log = cold_log(broker, cached)
    reads.clear()

    with pytest.raises(scan.NotCached) as raised:
        log.read(3, up_to=log.end, max_bytes=100, wait=False)
    assert [] == reads
    raised.value.load()
    reads.clear()

    assert log.read(3, up_to=log.end, max_bytes=100, wait=False)
    assert [] == reads


def test_a_search_begins_again_if_retention_deletes_the_batch_that_a_thread_is_to_read(broker):
    now_ms = broker.clock.wall_ms()
    options = {"segment_bytes": 400_000, "retention_ms": 1000, "file_delete_delay_ms": 0}
    log = log_of(broker, [[1], [now_ms]], value=bytes(300_000), **options)
    search = lookup.find(log, 0, log.end, handed_out)
    while not callable(read := next(search)):
        pass

    assert 1 == log.retain(now_ms, log.end)
    broker.settle()
    broker.clock.advance(1)
    broker.settle()
    with suppress(OSError):
        read()

    assert (1, now_ms, 0) == count_between_yields(search, [])[0]
    assert not broker.directory.health.is_damaged(TP)


def test_a_batch_with_a_wrong_crc_gives_no_offset(broker):
    log = log_of(broker, [[1, 2]], value=b"value")
    broker.disk.find(log.segments[0].paths[0]).data[-3] ^= 1

    with pytest.raises(KafkaError) as raised:
        find_now(log, 2, up_to=log.end)

    assert ErrorCode.KAFKA_STORAGE_ERROR == raised.value.code


def test_a_log_ends_before_a_time_only_if_every_segment_is_known_to_be_older(broker):
    log = log_of(broker, [[9], [5], [7]], value=b"x" * 1000, segment_bytes=1500)

    assert 3 == len(log.segments)
    assert [False, False, True] == [lookup.ends_before(log, time) for time in (8, 9, 10)]
    log.segments[0].timestamps_known = False  # as after a restart
    assert not lookup.ends_before(log, 10)
