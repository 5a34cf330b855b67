"""A shard against its log: what it appends, what it reads back, whom it tells what, and when."""

from __future__ import annotations

import errno
import random
from types import SimpleNamespace

import pytest

from kbroker.coordination import state_machine_loading, state_machine_log
from kbroker.coordination.record_building import build
from kbroker.coordination.state_machine_loading import SLICE_RECORDS
from kbroker.coordination.state_machine_log import LogState
from kbroker.errors import ErrorCode, KafkaError
from kbroker.protocol import compression
from kbroker.protocol.records import RecordBatch, build_batch, record
from kbroker.replication import record_deletion
from tests.coordination.shard import Bench, append, at, marker
from tests.support import compacting
from tests.support.partitions import Stand
from tests.support.storage import ManualClock

# -- appending


def test_changes_of_one_turn_are_one_batch():
    bench = Bench()
    bench.put("a", (b"k", b"1"))
    bench.put("b", (b"l", b"2"), (b"k", b"3"))
    bench.settle()

    assert {"a": ErrorCode.NONE, "b": ErrorCode.NONE} == bench.responses
    assert [3] == [batch.count for batch in bench.stand.batches()]
    assert {b"k": b"3", b"l": b"2"} == bench.table.rows == bench.reread()


@pytest.mark.parametrize("divisible", [False, True])
def test_a_change_that_fits_a_batch_is_never_split(divisible):
    bench = Bench(max_message_bytes=250)
    bench.put("a", (b"a", b"x" * 50))
    bench.put("b", (b"b", b"x" * 50), (b"c", b"x" * 50), divisible=divisible)
    bench.settle()

    assert [1, 2] == [batch.count for batch in bench.stand.batches()]


def test_a_change_that_fits_no_batch_is_refused_unless_it_is_divisible():
    bench = Bench(max_message_bytes=200)
    bench.put("whole", (b"a", b"x" * 50), (b"b", b"x" * 50), divisible=False)
    bench.put("divisible", (b"c", b"x" * 50), (b"d", b"x" * 50))
    bench.settle()

    assert {"whole": ErrorCode.MESSAGE_TOO_LARGE, "divisible": ErrorCode.NONE} == bench.responses
    assert {b"c", b"d"} == bench.reread().keys()


def test_very_many_records_are_written_a_batch_in_each_turn(monkeypatch):
    """And what is asked for meanwhile stands behind them."""
    monkeypatch.setattr(state_machine_log, "RECORDS_PER_ITEM", 1)
    monkeypatch.setattr("kbroker.cooperative.SLICE", 2)
    bench = Bench(max_message_bytes=200)
    bench.put("many", *((b"k%d" % number, b"x" * 50) for number in range(9)))
    bench.put("next", (b"k0", b"y"))

    ends = []
    while bench.state_log._job is not None or not ends:
        bench.stand.turn()
        ends.append(bench.stand.partition.log.end)
        if len(ends) == 1:
            bench.put("last", (b"k1", b"z"))
        bench.stand.clock.advance(0)
    bench.settle()

    assert len(ends) >= 4
    assert ends == sorted(set(ends))
    assert {"many": ErrorCode.NONE, "next": ErrorCode.NONE, "last": ErrorCode.NONE} == bench.responses
    assert (b"y", b"z") == (bench.table.rows[b"k0"], bench.table.rows[b"k1"])
    assert bench.table.rows == bench.reread()


def test_the_end_of_a_state_log_answers_callers_of_a_long_write(monkeypatch):
    monkeypatch.setattr(state_machine_log, "RECORDS_PER_ITEM", 1)
    monkeypatch.setattr("kbroker.cooperative.SLICE", 2)
    bench = Bench(max_message_bytes=200)
    bench.put("many", *((b"k%d" % number, b"x" * 50) for number in range(9)))
    bench.put("next", (b"k0", b"y"))
    bench.stand.turn()
    bench.put("last", (b"k1", b"z"))

    bench.state_log.end()
    end = bench.stand.partition.log.end
    bench.settle()

    assert dict.fromkeys(("many", "next", "last"), ErrorCode.NOT_COORDINATOR) == bench.responses
    assert end == bench.stand.partition.log.end


def test_a_change_applies_once_it_is_flushed():
    bench = Bench()
    bench.put("a", (b"k", b"1"))
    bench.stand.turn()
    assert ({}, {}) == (bench.responses, bench.table.rows)

    bench.stand.flush()

    assert ({"a": ErrorCode.NONE}, {b"k": b"1"}) == (bench.responses, bench.table.rows)


def test_the_fast_batch_builder_writes_the_same_bytes_as_the_general_one():
    records = [
        (b"k" * size, None if size % 7 == 0 else b"v" * (size * 3)) for size in (0, 1, 60, 63, 64, 700, 9000)
    ]
    fast = build(records, 1234)

    slow = build_batch([record(value, key=key, timestamp=1234) for key, value in records])

    assert slow == bytes(fast)
    many = [(b"%d" % number, b"") for number in range(5000)]
    assert build_batch([record(b"", key=key, timestamp=5) for key, _ in many]) == bytes(build(many, 5))


def test_batches_are_compressed_with_the_configured_codec():
    bench = Bench(codec=compression.ZSTD)
    bench.put("a", *[(b"k%d" % number, b"v" * 100) for number in range(50)])
    bench.settle()

    [batch] = bench.stand.batches()
    assert (compression.ZSTD, True) == (batch.codec, batch.size < 1000)
    assert bench.table.rows == bench.reread()


@pytest.mark.parametrize("limits", [{"max_message_bytes": 300}, {"segment_bytes": 300}])
def test_batches_are_no_larger_than_the_topic_allows(limits):
    bench = Bench(**limits)
    bench.put("a", *[(b"a%d" % number, b"v" * 20) for number in range(20)])
    bench.put("b", *[(b"b%d" % number, b"v" * 20) for number in range(3)])
    bench.settle()

    assert {"a": ErrorCode.NONE, "b": ErrorCode.NONE} == bench.responses
    assert all(batch.size <= 300 for batch in bench.stand.batches())
    assert 23 == len(bench.table.rows)
    assert bench.table.rows == bench.reread()


def test_own_batches_are_written_where_the_topics_codec_makes_them_larger():
    bench = Bench(segment_bytes=300, max_message_bytes=300, compression_type="gzip")
    values = [random.Random(number).randbytes(100) for number in range(10)]
    bench.put("a", *[(b"%d" % number, value) for number, value in enumerate(values)])
    bench.settle()

    assert {"a": ErrorCode.NONE} == bench.responses
    assert values == list(bench.reread().values())


def test_a_record_that_is_too_large_is_refused_and_nothing_else():
    bench = Bench(max_message_bytes=300)
    bench.put("a", (b"a", b"1"), (b"k", b"v" * 300))
    bench.put("b", (b"b", b"1"))
    bench.settle()

    assert {"a": ErrorCode.MESSAGE_TOO_LARGE, "b": ErrorCode.NONE} == bench.responses
    assert {b"b": b"1"} == bench.table.rows == bench.reread()


def test_a_failed_write_changes_no_state():
    bench = Bench()
    bench.put("a", (b"k", b"1"))
    bench.settle()
    bench.stand.disk.fail = lambda what, path: errno.ENOSPC if what == "append" else None
    bench.put("b", (b"k", b"2"))
    bench.settle()
    bench.stand.disk.fail = None

    assert {"a": ErrorCode.NONE, "b": ErrorCode.KAFKA_STORAGE_ERROR} == bench.responses
    assert {b"k": b"1"} == bench.table.rows == bench.reread()


def test_a_failed_sync_changes_no_state():
    bench = Bench()
    bench.put("a", (b"k", b"1"))
    bench.settle()
    bench.stand.disk.fail = lambda what, path: errno.EIO if what == "sync" else None
    bench.put("b", (b"k", b"2"))
    bench.settle()
    bench.stand.disk.fail = None

    assert {"a": ErrorCode.NONE, "b": ErrorCode.KAFKA_STORAGE_ERROR} == bench.responses
    assert {b"k": b"1"} == bench.table.rows == bench.reread()


def test_a_change_written_only_in_part_reloads_the_state():
    bench = Bench(max_message_bytes=20_000, segment_bytes=20_000)
    appends = []

    def second(what, path):
        if what == "append" and path.endswith(".log"):
            appends.append(path)
            return errno.ENOSPC if len(appends) == 2 else None
        return None

    bench.stand.disk.fail = second
    bench.put("a", *[(b"%d" % number, b"v" * 5000) for number in range(6)])
    bench.settle()
    bench.stand.disk.fail = None
    bench.settle()

    assert bench.responses["a"]
    assert ["reset", "finish", "loaded"] == bench.table.story[-3:]
    assert bench.table.rows == bench.reread()


def test_a_change_of_which_only_the_last_batch_is_written_reloads_the_state():
    bench = Bench(max_message_bytes=200)
    partition = bench.stand.partition

    class ShortOfReplicasOnce:
        is_short = True

        @property
        def shortage(self):
            if self.is_short:
                self.is_short = False
                raise KafkaError(ErrorCode.NOT_ENOUGH_REPLICAS)

        def settle(self):
            return partition.log.flushed

        def may_be_whole_elsewhere(self, offset):
            return False

    partition.lead(partition.leader, 0, ShortOfReplicasOnce())
    bench.put("a", (b"first", b"x" * 50), (b"last", b"x" * 50))
    bench.settle()

    assert {"a": ErrorCode.NOT_ENOUGH_REPLICAS} == bench.responses
    assert {b"last": b"x" * 50} == bench.reread() == bench.table.rows


def test_a_change_on_a_slow_disk_times_out_and_applies_later():
    bench = Bench()
    bench.put("a", (b"k", b"1"))
    bench.stand.turn()
    bench.stand.clock.advance(4_999)
    assert {} == bench.responses

    bench.stand.clock.advance(1)

    assert ({"a": ErrorCode.REQUEST_TIMED_OUT}, {}) == (bench.responses, bench.table.rows)
    bench.settle()
    assert {b"k": b"1"} == bench.table.rows == bench.reread()


def test_a_change_that_fails_after_its_timeout_reloads_the_state():
    """A caller that got REQUEST_TIMED_OUT may have gone on as if its change had been committed."""
    bench = Bench()
    bench.put("a", (b"k", b"1"))
    bench.settle()
    bench.table.story.clear()
    bench.put("b", (b"k", None))
    bench.stand.turn()
    bench.stand.clock.advance(5_000)
    bench.stand.disk.fail = lambda what, path: errno.EIO if what == "sync" else None
    bench.settle()

    assert ErrorCode.REQUEST_TIMED_OUT == bench.responses["b"]
    assert ["reset", "finish", "loaded"] == bench.table.story
    assert {b"k": b"1"} == bench.table.rows


def test_an_error_during_a_write_answers_its_callers():
    bench = Bench()
    bench.put("a", (b"k", b"1"))
    bench.put("b", (b"k", "a mistake of ours: no bytes"))

    bench.settle()

    assert dict.fromkeys("ab", ErrorCode.NOT_COORDINATOR) == bench.responses
    assert (LogState.SERVING, {}) == (bench.state_log.state, bench.table.rows)


def test_each_change_has_its_own_timeout():
    bench = Bench()
    bench.put("a", (b"k", b"1"))
    bench.stand.turn()
    bench.stand.clock.advance(3_000)
    bench.put("b", (b"k", b"2"))
    bench.stand.turn()

    bench.stand.clock.advance(2_000)
    assert {"a": ErrorCode.REQUEST_TIMED_OUT} == bench.responses
    bench.settle()

    assert {"a": ErrorCode.REQUEST_TIMED_OUT, "b": ErrorCode.NONE} == bench.responses
    assert {b"k": b"2"} == bench.table.rows


def test_the_end_of_a_state_log_answers_all_callers():
    bench = Bench()
    bench.put("a", (b"k", b"1"))
    bench.stand.turn()
    bench.put("b", (b"k", b"2"))

    bench.state_log.end()
    bench.put("c", (b"k", b"3"))
    bench.settle()

    assert dict.fromkeys("bac", ErrorCode.NOT_COORDINATOR) == bench.responses
    assert {} == bench.table.rows
    assert {b"k": b"1"} == bench.reread()


def test_a_callback_that_raises_does_not_stop_the_others():
    bench = Bench()

    def deaf(error):
        raise ValueError(error)

    bench.state_log.append([(b"k", b"1")], deaf, lambda: None)
    bench.put("a", (b"l", b"2"))
    bench.settle()

    assert {"a": ErrorCode.NONE} == bench.responses


def test_too_few_in_sync_replicas_refuse_a_change():
    bench = Bench()
    partition = bench.stand.partition
    partition.lead(partition.leader, 0, SimpleNamespace(shortage="one of two is in sync", settle=lambda: 0))
    bench.put("a", (b"k", b"1"))
    bench.settle()

    assert {"a": ErrorCode.NOT_ENOUGH_REPLICAS} == bench.responses


# -- loading


def test_a_log_is_read_over_all_its_segments():
    bench = Bench(segment_bytes=500)
    for number in range(40):
        bench.put(str(number), (b"k%d" % (number % 7), b"%d" % number))
        bench.settle()
    assert len(bench.stand.log.segments) > 3

    assert {b"k%d" % (number % 7): b"%d" % number for number in range(33, 40)} == bench.reread()


def test_a_compacted_log_is_read():
    stand = Stand()
    append(
        stand,
        build_batch([at(3, b"a", b"1"), at(7, b"b", b"2")], base_offset=2, last_offset_delta=8, epoch=0),
    )
    append(stand, build_batch([], base_offset=20, last_offset_delta=5, epoch=0))
    append(stand, build_batch([at(40, b"a", None)], base_offset=40, epoch=0, delete_horizon_ms=5000))
    append(stand, build_batch([at(41, b"c", b"3")], base_offset=41, epoch=0, codec=compression.GZIP))
    stand.settle()

    assert {b"b": b"2", b"c": b"3"} == Bench(stand).table.rows


@pytest.mark.parametrize("step", range(0, 18, 3))
def test_a_log_that_is_compacted_while_it_is_read_loads_whole(step, monkeypatch):
    """A value that was read is undone by its tombstone, though a round goes over both in between."""
    monkeypatch.setattr(state_machine_loading, "LOAD_BYTES", 300)
    rng = random.Random(step)
    bench = Bench(segment_bytes=1500)
    for number in range(60):
        value = None if rng.random() < 0.3 else b"%d" % number * rng.randrange(1, 12)
        bench.put(str(number), (b"k%d" % rng.randrange(8), value))
        bench.settle()
    stand, again = bench.stand, Bench(bench.stand, load=False)
    again.state_log.load()
    for _ in range(step):
        stand.broker.threads.step()
        stand.turn()
        stand.clock.advance(20)
    assert LogState.LOADING is again.state_log.state

    for cleaned in compacting.made(stand.broker, stand.log):
        stand.log.swap(cleaned, stand.log.truncations, lambda swapped: None)
        while stand.log.installation:
            stand.flush()
    for _ in range(100):
        again.settle()
        stand.clock.advance(20)

    assert LogState.SERVING is again.state_log.state
    assert bench.table.rows == again.table.rows


def test_a_log_that_ends_in_emptied_batches_is_read():
    stand = Stand()
    append(stand, build_batch([at(0, b"a", b"1")], epoch=0))
    append(stand, build_batch([], base_offset=20, last_offset_delta=5, epoch=0))
    stand.settle()

    assert LogState.SERVING is Bench(stand).state_log.state


def test_records_below_the_start_of_the_log_are_not_read():
    stand = Stand()
    append(stand, build_batch([at(number, b"%d" % number) for number in range(10)], epoch=0))
    stand.settle()
    record_deletion.delete_records(stand.partition, 6, lambda low, error: None)
    stand.settle()

    assert {b"6", b"7", b"8", b"9"} == set(Bench(stand).table.rows)


def transactional(base, producer_id, *records):
    return build_batch(
        records,
        base_offset=base,
        epoch=0,
        producer_id=producer_id,
        producer_epoch=0,
        base_sequence=0,
        transactional=True,
    )


def test_only_records_of_open_transactions_are_handed_over_with_their_producer():
    stand = Stand()
    stand.log.producers  # noqa: B018 - loaded, as a leader has them
    append(stand, transactional(0, 1, at(0, b"a", b"1"), at(1, b"b", b"1")))
    append(stand, transactional(2, 2, at(2, b"c", b"2")))
    append(stand, transactional(3, 3, at(3, b"d", b"3")))
    append(stand, build_batch([at(4, b"b", b"plain")], base_offset=4, epoch=0))
    append(stand, marker(5, 1, "commit"))
    append(stand, marker(6, 2, "abort"))
    append(stand, build_batch([at(7, b"e", b"plain")], base_offset=7, epoch=0))
    stand.settle()

    table = Bench(stand).table
    assert {b"a": b"1", b"b": b"plain", b"e": b"plain"} == table.rows
    assert [(3, b"d")] == table.story[1:-2]


def test_records_without_a_meaning_are_skipped():
    bench = Bench()
    bench.put("a", (b"mute", b"1"), (b"k", b"2"))
    bench.settle()

    assert {b"k": b"2"} == bench.reread()


@pytest.mark.parametrize("damage", ["checksum", "payload"])
def test_a_damaged_batch_is_skipped(damage):
    stand = Stand()
    append(stand, build_batch([at(0, b"a", b"1")], epoch=0))
    broken = bytearray(build_batch([at(1, b"b", b"2")], base_offset=1, epoch=0))
    if damage == "checksum":
        broken[-2] ^= 1
    else:
        body = broken[61:]
        body[0] ^= 0x40
        broken = bytearray(build(([(b"b", b"2")]), 0))
        broken[61:] = body
        batch = RecordBatch(memoryview(broken))
        batch._stamp_crc()
        batch.stamp(1, 0)
    append(stand, broken)
    append(stand, build_batch([at(2, b"c", b"3")], base_offset=2, epoch=0))
    stand.settle()

    bench = Bench(stand)

    assert LogState.SERVING is bench.state_log.state
    assert {b"a": b"1", b"c": b"3"} == bench.table.rows


class TickingClock(ManualClock):
    """Each look at it takes longer than a slice may."""

    def monotonic(self):
        self.now_ms += 1
        return super().monotonic()


def test_a_long_log_is_applied_in_slices():
    bench = Bench(Stand(clock=TickingClock()))
    for number in range(10):
        bench.put(str(number), *[(b"%d-%d" % (number, each), b"v") for each in range(SLICE_RECORDS)])
        bench.settle()
    again = Bench(bench.stand, load=False)

    again.state_log.load()
    turns = 0
    while LogState.LOADING is again.state_log.state:
        turns += 1
        assert turns < 1000
        again.stand.settle()
        again.stand.clock.advance(0)

    assert turns >= 10
    assert bench.table.rows == again.table.rows


def test_loading_waits_until_the_whole_log_is_flushed():
    bench = Bench()
    bench.put("a", (b"k", b"1"))
    bench.stand.turn()
    again = Bench(bench.stand, load=False)
    again.state_log.load()
    assert LogState.LOADING is again.state_log.state

    again.settle()

    assert LogState.SERVING is again.state_log.state
    assert {b"k": b"1"} == again.table.rows


@pytest.mark.parametrize("fails", ["append", "sync"])
def test_loading_does_not_wait_for_records_that_were_taken_back(fails):
    bench = Bench()
    bench.put("a", (b"k", b"1"))
    bench.settle()
    bench.put("b", (b"k", b"2"))
    bench.state_log.write_out()
    if fails == "sync":
        bench.stand.turn()
    again = Bench(bench.stand, load=False)
    again.state_log.load()
    bench.stand.disk.fail = lambda what, path: errno.EIO if what == fails else None
    again.settle()
    again.stand.clock.advance(100)  # the file was cut under the first read
    again.settle()

    assert LogState.SERVING is again.state_log.state
    assert {b"k": b"1"} == again.table.rows


def test_files_that_are_being_replaced_are_read_again():
    bench = Bench()
    bench.put("a", (b"k", b"1"))
    bench.settle()
    again = Bench(bench.stand, load=False)
    again.state_log.load()
    _, done = bench.stand.broker.threads.waiting.pop()
    done(None, FileNotFoundError("gone"))
    assert LogState.LOADING is again.state_log.state

    bench.stand.clock.advance(100)
    again.settle()

    assert {b"k": b"1"} == again.table.rows


def test_a_log_that_cannot_be_read_ends_its_state_machine():
    bench = Bench()
    bench.put("a", (b"k", b"1"))
    bench.settle()
    again = Bench(bench.stand, load=False)
    again.state_log.load()
    for _ in range(5):
        _, done = bench.stand.broker.threads.waiting.pop()
        done(None, OSError("no"))
        bench.stand.clock.advance(1_000)

    assert LogState.ENDED is again.state_log.state
    assert ["reset", ErrorCode.KAFKA_STORAGE_ERROR] == again.table.story


def test_a_state_machine_that_raises_ends_and_lets_the_next_one_load():
    bench = Bench()
    bench.put("a", (b"k", b"1"))
    bench.settle()
    broken = Bench(bench.stand, load=False)

    def apply(said):
        raise ValueError(said)

    broken.table.apply = apply
    broken.state_log.load()
    broken.settle()
    assert LogState.ENDED is broken.state_log.state

    del broken.table.apply
    broken.state_log.load()
    broken.settle()
    assert {b"k": b"1"} == broken.table.rows


@pytest.mark.parametrize("steps", range(6))
def test_a_state_log_that_ends_while_it_loads_lets_the_next_one_load(steps):
    bench = Bench(Stand(clock=TickingClock()))
    for number in range(10):
        bench.put(str(number), *[(b"%d-%d" % (number, each), b"v") for each in range(SLICE_RECORDS)])
        bench.settle()
    first = Bench(bench.stand, load=False)
    second = Bench(bench.stand, load=False)
    second.state_log._loaders = first.state_log._loaders
    first.state_log.load()
    second.state_log.load()
    for _ in range(steps):
        bench.stand.settle()
        bench.stand.clock.advance(0)

    first.state_log.end()
    for _ in range(100):
        second.settle()

    assert LogState.SERVING is second.state_log.state
    assert {} == first.table.rows or len(first.table.rows) < 1000
    assert bench.table.rows == second.table.rows
