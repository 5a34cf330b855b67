"""Writes in threads: what a log shows while one is in flight, and what a failure, a roll or a deletion does to it."""

from __future__ import annotations

import errno
import mmap

import pytest

from kbroker.protocol.records import RecordBatch
from kbroker.seams import PooledBuffer
from kbroker.storage.flushing import write_threads
from kbroker.storage.log_writer import QUICK_WRITES_MIN, THREAD_BATCH_BYTES_MIN
from tests.support.memory_disk import MemoryDisk
from tests.support.storage import TOPIC_ID, TP, Broker, batch, config, region_bytes

LARGE = bytes(THREAD_BATCH_BYTES_MIN)
SEGMENT = f"/data/{TP}/{0:020d}.log"


def numbered(value, sequence):
    return batch(value, producer_id=7, producer_epoch=0, base_sequence=sequence)


FIRST_BYTES = numbered(b"first", 0).size


@pytest.fixture
def broker():
    broker = Broker(MemoryDisk())
    broker.directory.open(0, "cluster")
    return broker


@pytest.fixture
def log(broker):
    """A log with one flushed record, a large one that a thread is to write, and a small one behind it."""
    log = broker.directory.log(TP, TOPIC_ID, config())
    log.append(numbered(b"first", 0), 0)
    broker.settle()
    for sequence, value in enumerate([LARGE, b"last"], 1):
        log.append(numbered(value, sequence), 0)
        broker.turn.run()
    assert (1, 3, False) == (log.written, log.end, broker.directory.idle)
    return log


def test_readers_get_no_bytes_of_a_write_that_the_loop_has_not_heard_of(broker, log):
    [(work, _)] = broker.threads.waiting
    work()

    assert FIRST_BYTES == len(log.read(0, up_to=log.flushed, max_bytes=1 << 20))


def test_a_batch_is_written_as_it_was_when_its_buffer_is_used_again(broker, log):
    one = batch(b"m" * 20_000)
    log.append(one, 0)
    expected = bytes(one.view)
    one.view[:] = bytes(one.size)
    broker.settle()

    assert expected == region_bytes(log.read(3, up_to=log.flushed, max_bytes=1 << 20))


def test_a_waiting_batch_is_copied_from_a_memory_map_that_is_not_pooled(broker, log):
    one = batch(b"m" * 20_000)
    frame = mmap.mmap(-1, one.size)
    frame[:] = one.view
    log.append(RecordBatch(memoryview(frame)), 0)
    expected = frame[:]
    frame[:] = bytes(one.size)
    broker.settle()

    assert expected == region_bytes(log.read(3, up_to=log.flushed, max_bytes=1 << 20))


def test_a_small_batch_that_waits_does_not_keep_a_large_frame_in_memory(log):
    one, frame = batch(b"m" * 20_000), PooledBuffer(-1, 4 << 20)
    frame[: one.size] = one.view
    log.append(RecordBatch(memoryview(frame)[: one.size]), 0)

    frame.close()  # BufferError while a view exists

    assert (1, 4) == (log.written, log.end)


def test_a_small_batch_does_not_wait_for_the_backlog_of_all_logs(broker, log):
    broker.directory.context.write_threads.count(write_threads.BACKLOG_BYTES_MAX)

    assert (False, True) == (log.writer.is_congested(100), log.writer.is_congested(100_000))


def test_a_failed_write_takes_back_its_batches_those_behind_them_and_their_sequence_numbers(broker, log):
    broker.disk.fail = lambda what, _: errno.ENOSPC if what == "append" else None
    broker.settle()

    assert (1, FIRST_BYTES, True) == (log.end, broker.disk.size(SEGMENT), broker.directory.idle)
    assert log.check_sequence(numbered(LARGE, 1)) is None


def test_a_failure_behind_a_good_write_leaves_that_write_to_be_flushed(broker, log):
    broker.threads.step()
    broker.disk.fail = lambda what, _: errno.ENOSPC if what == "append" else None
    broker.settle()

    assert (2, 2) == (log.flushed, log.end)
    assert (1, None) == (log.check_sequence(numbered(LARGE, 1)), log.check_sequence(numbered(b"last", 2)))


def test_a_roll_writes_the_batches_of_a_thread_once(broker, log):
    size = log.size
    log.roll()
    broker.settle()

    assert (3, size) == (log.flushed, broker.disk.size(SEGMENT))


def test_a_thread_writes_nothing_behind_a_truncation(broker, log):
    log.truncate_to(1)
    broker.settle()

    assert (1, FIRST_BYTES) == (log.end, broker.disk.size(SEGMENT))


def test_a_thread_writes_nothing_into_a_directory_that_was_released(broker, log):
    broker.directory.abandon()
    broker.settle()

    assert FIRST_BYTES == broker.disk.size(SEGMENT)


def test_a_write_that_misses_the_file_of_a_deleted_log_does_not_fail_the_directory(broker, log):
    broker.directory.delete(TP)
    broker.disk.fail = lambda what, path: errno.ENOENT if path.endswith(".log") else None
    broker.settle()

    assert (None, True) == (broker.directory.health.failed, broker.directory.idle)


def test_the_loop_writes_again_when_a_slow_log_has_become_quick(broker, log):
    broker.disk.fail = lambda what, _: broker.clock.advance(50)
    broker.settle()
    broker.disk.fail = None
    on_the_loop = []
    for _ in range(QUICK_WRITES_MIN + 1):
        log.append(batch(b"small"), 0)
        broker.turn.run()
        on_the_loop.append(log.written == log.end)
        broker.settle()

    assert [False] * QUICK_WRITES_MIN + [True] == on_the_loop
