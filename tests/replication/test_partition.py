"""A partition: when a record counts, who is told, what is refused, what a crash or a full disk leaves."""

from __future__ import annotations

import errno
import random
from unittest.mock import Mock

import pytest

from kbroker import is_compiled
from kbroker.cooperative import Job
from kbroker.errors import ErrorCode, KafkaError
from kbroker.protocol import compression
from kbroker.protocol.fast_walk import STEP_RECORDS
from kbroker.protocol.records import RecordBatch, build_batch, decode_records, record
from kbroker.replication import record_deletion
from kbroker.replication.append_waiters import COMMITTED, WRITTEN, Appended
from kbroker.replication.partition import Partition
from kbroker.replication.roles import RESIGNED, LeaderRole
from kbroker.replication.transaction_rules import EndMarker
from tests.support.batches import with_fields, writable
from tests.support.partitions import NODE, Bell, Stand
from tests.support.storage import batch, config

NONE = ErrorCode.NONE
TIMED_OUT = ErrorCode.REQUEST_TIMED_OUT
STORAGE = ErrorCode.KAFKA_STORAGE_ERROR
NOT_LEADER = ErrorCode.NOT_LEADER_OR_FOLLOWER
GONE = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION


@pytest.fixture
def stand() -> Stand:
    return Stand()


@pytest.fixture
def three(stand: Stand) -> Stand:
    for name in "abc":
        stand.send(name)
    stand.settle()
    return stand


def refused(call, *args, **named) -> ErrorCode:
    with pytest.raises(KafkaError) as caught:
        call(*args, **named)
    return caught.value.code


def producer(sequence: int, *, pid: int = 7, epoch: int = 0) -> dict[str, int]:
    return {"producer_id": pid, "producer_epoch": epoch, "base_sequence": sequence}


# -- when a record counts


def test_acks_1_is_answered_when_written_and_acks_all_when_flushed(stand):
    stand.send("one", acks=WRITTEN)
    stand.send("all", acks=COMMITTED)
    assert {} == stand.responses

    stand.turn()
    assert {"one": NONE} == stand.responses
    assert (2, 0, 0) == (stand.log.written, stand.log.flushed, stand.partition.high_watermark)

    stand.flush()
    assert {"one": NONE, "all": NONE} == stand.responses
    assert (2, 2) == (stand.log.flushed, stand.partition.high_watermark)


def test_a_batch_with_acks_1_skips_the_tail_although_its_wait_begins_later(stand):
    stand.send("first")
    stand.broker.directory.write_buffers.reserve.note_journalled(1 << 20)
    stand.broker.make_journal()

    written = []
    for acks in (WRITTEN, COMMITTED):
        stand.partition.append(writable(build_batch([record(b"x")])), acks)
        stand.turn()
        written.append(stand.log.written)

    assert ([2, 2], 3) == (written, stand.log.readable)


def test_without_fsync_written_records_are_committed():
    stand = Stand(fsync=False)
    stand.send("all")

    stand.turn()

    assert {"all": NONE} == stand.responses
    assert 1 == stand.partition.high_watermark


def test_records_appended_during_a_flush_wait_for_the_next_one(stand):
    stand.broker.make_journal()
    stand.send("first")
    stand.turn()
    stand.send("second")
    stand.turn()

    stand.flush()
    assert ({"first": NONE}, 1) == (stand.responses, stand.partition.high_watermark)

    stand.flush()
    assert ({"first": NONE, "second": NONE}, 2) == (stand.responses, stand.partition.high_watermark)


def test_waiters_are_answered_in_the_order_of_their_offsets(stand):
    for name in "abc":
        stand.send(name)
    stand.settle()

    assert ["a", "b", "c"] == list(stand.responses)


@pytest.mark.parametrize("keep", ["none", "torn", "all"])
def test_a_crash_in_the_middle_of_a_flush_loses_nothing_that_was_answered(keep):
    stand = Stand()
    stand.send("kept")
    stand.settle()
    stand.send("open")
    stand.turn()
    assert {"kept": NONE} == stand.responses

    after = stand.crash(keep, epoch=1)

    assert [b"kept", b"open"][: after.log.end] == after.values()
    assert after.log.end >= 1


def test_after_a_start_only_flushed_records_are_served():
    stand = Stand()
    stand.send("a")
    stand.settle()

    after = stand.crash("all", epoch=1)
    after.settle()

    assert 1 == after.partition.high_watermark == after.log.flushed


# -- duplicates


def test_a_duplicate_waits_for_its_original(stand):
    first = stand.send("original", **producer(0))
    again = stand.send("again", b"original", **producer(0))
    assert (first.base, first.end) == (again.base, again.end)

    stand.turn()
    assert {} == stand.responses
    stand.flush()
    assert {"original": NONE, "again": NONE} == stand.responses
    assert [b"original"] == stand.values()


@pytest.mark.parametrize("kind", ["LogAppendTime", "CreateTime"])
def test_a_duplicate_is_told_the_time_of_its_original_as_kafka_does(stand, kind):
    stand.partition.config = config(message_timestamp_type=kind)
    stand.send("original", **producer(0))
    stand.send("next", **producer(1))
    stand.settle()
    stand.clock.advance(1000)

    again = stand.send("again", b"original", **producer(0))

    kept = [batch.max_timestamp for batch in stand.batches()]
    assert (0, kept[0]) == (again.base, again.append_time_ms)


def test_a_duplicate_of_a_durable_batch_is_answered_in_the_same_turn(stand):
    stand.send("original", **producer(0))
    stand.settle()

    stand.send("again", b"original", **producer(0))
    stand.turn()

    assert NONE == stand.responses["again"]
    assert 1 == stand.log.end


def test_a_duplicate_of_a_batch_that_a_full_disk_took_back_fails_too(stand):
    stand.send("original", **producer(0))
    stand.send("again", b"original", **producer(0))
    full(stand)
    stand.turn()

    assert {"original": STORAGE, "again": STORAGE} == stand.responses
    assert 0 == stand.log.end


def test_a_durable_duplicate_is_answered_once_those_before_it_have_timed_out(stand):
    """The duplicate stands behind a batch whose flush hangs. Once that batch has timed out, it must not wait any longer."""
    stand.send("original", **producer(0))
    stand.settle()
    stand.send("hangs", timeout_ms=1000)
    stand.turn()
    stand.send("again", b"original", timeout_ms=60_000, **producer(0))
    stand.turn()

    stand.clock.advance(1000)
    assert stand.partition.expire(stand.clock.monotonic())
    stand.turn()

    assert {"original": NONE, "hangs": TIMED_OUT, "again": NONE} == stand.responses


@pytest.mark.parametrize(
    "fields, code",
    [
        (producer(5), ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER),
        (producer(3, epoch=3), ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER),
        (producer(1, epoch=0), ErrorCode.INVALID_PRODUCER_EPOCH),
    ],
)
def test_a_batch_out_of_its_producers_order_is_refused_and_not_kept(stand, fields, code):
    stand.send("a", **producer(0, epoch=1))
    if code == ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER and fields["producer_epoch"] == 0:
        fields = fields | {"producer_epoch": 1}

    assert code == refused(stand.send, "b", **fields)
    assert 1 == stand.log.end


# -- deadlines


def test_a_deadline_answers_timed_out_and_the_late_success_is_never_told(stand):
    stand.send("all", timeout_ms=1000)
    stand.turn()
    stand.clock.advance(999)
    assert stand.partition.expire(stand.clock.monotonic())
    assert {} == stand.responses

    stand.clock.advance(1)
    assert not stand.partition.expire(stand.clock.monotonic())
    assert {"all": TIMED_OUT} == stand.responses

    stand.settle()
    assert {"all": TIMED_OUT} == stand.responses
    assert (1, [b"all"]) == (stand.partition.high_watermark, stand.values())


def test_a_deadline_takes_its_own_waiter_and_leaves_the_others_in_order(stand):
    stand.send("a", timeout_ms=5000)
    stand.send("b", timeout_ms=1000)
    stand.send("c", timeout_ms=5000)
    stand.turn()
    stand.clock.advance(1000)

    stand.partition.expire(stand.clock.monotonic())
    stand.settle()

    assert [("b", TIMED_OUT), ("a", NONE), ("c", NONE)] == list(stand.responses.items())


def test_the_timer_of_deadlines_is_asked_for_once_while_waiters_wait(stand):
    stand.send("a")
    stand.send("b", acks=WRITTEN)
    assert [stand.partition] == stand.waiting

    stand.settle()
    assert not stand.partition.expire(stand.clock.monotonic())
    stand.send("c")
    assert [stand.partition] * 2 == stand.waiting


def test_an_idle_partition_holds_no_queues(stand):
    stand.send("a")
    stand.send("b", acks=WRITTEN)
    bell = Bell()
    stand.partition.watch(bell)
    stand.settle()
    stand.partition.expire(stand.clock.monotonic())

    partition = stand.partition
    assert (None, None, None) == (
        partition.waiters._written,
        partition.waiters._committed,
        partition._watchers,
    )
    assert not partition.waiters.has_deadlines


# -- failed writes and flushes


def full(stand: Stand) -> None:
    """No more room for a log's bytes."""
    stand.disk.fail = lambda what, path: errno.ENOSPC if what == "append" and path.endswith(".log") else None


def test_a_full_disk_fails_the_cut_batches_and_no_earlier_ones(stand):
    stand.send("before")
    stand.turn()
    stand.send("cut")
    stand.send("cut too", acks=WRITTEN)
    full(stand)
    stand.turn()
    assert {"cut": STORAGE, "cut too": STORAGE} == stand.responses

    stand.flush()
    assert NONE == stand.responses["before"]
    assert (1, [b"before"]) == (stand.partition.high_watermark, stand.values())
    assert STORAGE == refused(stand.send, "refused")


def test_a_batch_too_large_to_be_copied_is_refused_on_a_full_disk_with_what_waited_before_it(stand):
    stand.send("small")
    full(stand)

    assert STORAGE == refused(stand.send, "large", b"x" * 20_000)
    assert ({"small": STORAGE}, 0) == (stand.responses, stand.log.end)


def test_reused_offsets_do_not_answer_waiters_of_batches_taken_back(stand):
    """Between an append and its `when_stored` others may run: a batch of a request of many is checked in slices."""
    appended = stand.partition.append(stand.batch(b"cut"), COMMITTED)
    full(stand)
    stand.turn()
    stand.disk.fail = None
    stand.clock.advance(2000)
    stand.send("other")

    stand.wait("cut", appended)
    stand.settle()

    assert {"cut": STORAGE, "other": NONE} == stand.responses
    assert [b"other"] == stand.values()


def test_a_failed_fsync_answers_those_not_flushed_and_stops_writes(stand):
    stand.send("before")
    stand.settle()
    stand.send("cut")
    stand.disk.fail = lambda what, path: errno.EIO if what == "sync" and path.endswith(".log") else None
    stand.settle()

    assert {"before": NONE, "cut": STORAGE} == stand.responses
    assert (1, 1) == (stand.log.end, stand.partition.high_watermark)
    assert STORAGE == refused(stand.send, "refused")


def test_a_partition_that_fails_an_assertion_stays_stopped(stand):
    bell = Bell()
    stand.send("a")
    stand.partition.watch(bell)
    stand.partition.failed(AssertionError("a promise"))

    assert ({"a": STORAGE}, 1) == (stand.responses, bell.rings)
    stand.partition.lead(NODE, 9)
    assert STORAGE == refused(stand.send, "b")
    assert STORAGE == refused(stand.partition.check_epoch, -1)


# -- epochs and ends


def test_a_leader_of_the_next_epoch_keeps_its_waiters_and_tells_its_watchers(stand):
    bell = Bell()
    stand.send("all")
    stand.send("one", acks=WRITTEN)
    paused = stand.send("late", acks=0)
    stand.partition.watch(bell)
    stand.partition.lead(NODE, 1)
    stand.wait("late", paused)

    assert ({}, 1) == (stand.responses, bell.rings)
    stand.settle()
    assert dict.fromkeys(["all", "one", "late"], ErrorCode.NONE) == stand.responses


def test_waiters_and_watchers_are_told_if_the_leader_has_missed_an_epoch(stand):
    bell = Bell()
    stand.send("all")
    stand.send("one", acks=WRITTEN)
    stand.partition.watch(bell)
    stand.partition.lead(NODE, 2)

    assert {"all": NOT_LEADER, "one": NOT_LEADER} == stand.responses
    assert 1 == bell.rings
    stand.settle()
    assert 2 == len(stand.responses)


def test_leading_the_same_epoch_again_ends_no_wait(stand):
    stand.send("all")
    stand.partition.lead(NODE, 0)
    assert {} == stand.responses

    stand.settle()
    assert {"all": NONE} == stand.responses


def test_a_wait_for_a_batch_from_before_a_missed_epoch_fails_at_once(stand):
    appended = stand.send("a", acks=0)
    stand.partition.lead(NODE, 2)
    stand.wait("late", appended)

    assert {"late": NOT_LEADER} == stand.responses


def test_an_epoch_never_falls(stand):
    stand.partition.lead(NODE, 3)
    with pytest.raises(AssertionError, match="leader epoch 2 after 3"):
        stand.partition.lead(NODE, 2)


def test_a_dropped_partition_tells_its_waiters_and_watchers(stand):
    bell = Bell()
    stand.send("all")
    stand.send("one", acks=WRITTEN)
    late = stand.send("late", acks=0)
    stand.partition.watch(bell)
    stand.partition.drop(GONE)
    assert ({"all": GONE, "one": GONE}, 1) == (stand.responses, bell.rings)

    stand.wait("late", late)  # nobody looks after its deadline any more
    assert GONE == stand.responses["late"]
    assert GONE == refused(stand.send, "more")
    assert GONE == refused(stand.partition.check_epoch, 0)
    assert GONE == refused(record_deletion.delete_records, stand.partition, 0, lambda low, error: None)
    stand.settle()
    assert 3 == len(stand.responses)


def test_the_leader_epoch_is_in_the_batch_headers(stand):
    stand.send("a")
    stand.partition.lead(NODE, 4)
    stand.send("b")
    stand.settle()

    assert [0, 4] == [batch.epoch for batch in stand.batches()]
    assert (0, 4, 4) == tuple(stand.partition.epoch_at(offset) for offset in (0, 1, 2))


def test_the_next_record_will_be_of_the_current_epoch(stand):
    assert 0 == stand.partition.epoch_at(0)
    stand.send("a")
    stand.settle()
    stand.partition.lead(NODE, 3)

    assert (0, 3) == (stand.partition.epoch_at(0), stand.partition.epoch_at(1))


@pytest.mark.parametrize(
    "asked, code",
    [
        (-1, None),
        (5, None),
        (4, ErrorCode.FENCED_LEADER_EPOCH),
        (0, ErrorCode.FENCED_LEADER_EPOCH),
        (6, ErrorCode.UNKNOWN_LEADER_EPOCH),
    ],
)
def test_a_client_must_name_our_epoch_or_none(asked, code):
    partition = Stand(epoch=5).partition
    if code is None:
        partition.check_epoch(asked)
    else:
        assert code == refused(partition.check_epoch, asked)


def ends(partition: Partition, *asked: int) -> list[tuple[int, int]]:
    return [partition.end_of_epoch(epoch) for epoch in asked]


def test_the_end_of_an_epoch_as_kafka_answers_it(stand):
    partition = stand.partition
    for epoch, count in ((2, 3), (5, 4)):
        partition.lead(NODE, epoch)
        for number in range(count):
            stand.send(f"{epoch} {number}")
    stand.settle()

    assert [(-1, -1), (-1, -1)] == ends(partition, -1, 6)  # none asked; above the latest
    assert [(5, 7)] == ends(partition, 5)  # the latest: the log's end
    assert [(2, 3), (2, 3), (2, 3)] == ends(partition, 2, 3, 4)  # the floor, where the next begins
    assert [(0, 0), (1, 0)] == ends(partition, 0, 1)  # below the first: the first's start


def test_an_epoch_that_left_no_records_ends_where_the_current_one_begins_even_before_its_first_record(stand):
    stand.partition.lead(NODE, 2)
    stand.send("a")
    stand.partition.lead(NODE, 7)

    assert [(2, 1), (2, 1), (7, 1), (-1, -1)] == ends(stand.partition, 2, 5, 7, 8)


def test_the_end_of_an_epoch_in_an_empty_log(stand):
    stand.partition.lead(NODE, 3)

    assert [(1, 0), (3, 0), (-1, -1)] == ends(stand.partition, 1, 3, 4)


# -- what an append looks at


def test_min_insync_replicas_is_capped_at_the_number_of_replicas(stand):
    stand.partition.config = config(min_insync_replicas=2)
    stand.send("all")
    stand.settle()

    assert {"all": NONE} == stand.responses


def test_log_append_time_is_stamped_and_told(stand):
    stand.partition.config = config(message_timestamp_type="LogAppendTime")
    records = stand.batch(b"a", b"b")
    stand.clock.advance(5)
    appended = stand.partition.append(records, WRITTEN)
    stand.settle()

    assert stand.clock.now_ms == appended.append_time_ms
    [batch] = stand.batches()
    assert (True, True, stand.clock.now_ms) == (batch.is_log_append_time, batch.crc_ok, batch.max_timestamp)
    assert [stand.clock.now_ms] * 2 == [each.timestamp for each in decode_records(batch)]


def test_create_time_is_kept_and_not_returned(stand):
    sent = stand.clock.now_ms
    records = stand.batch(b"a")
    stand.clock.advance(5)

    assert -1 == stand.partition.append(records, WRITTEN).append_time_ms
    stand.settle()
    assert [sent] == [each.timestamp for each in stand.records()]


@pytest.mark.parametrize("codec", [compression.NONE, compression.ZSTD])
def test_retention_keeps_new_records_whose_batch_claims_to_be_old(stand, codec):
    """One record with an old time of its own beside one that is sent now: some clients claim the old one for both."""
    now_ms, month_ms = stand.clock.now_ms, 30 * 24 * 3_600_000
    old, new = record(b"old", timestamp=now_ms - month_ms), record(b"new", timestamp=now_ms)
    claim = with_fields(build_batch([old, new], codec=codec), max_timestamp=now_ms - month_ms)
    stand.partition.append(writable(claim), COMMITTED)
    stand.settle()

    stand.partition.retain(now_ms + 1000)
    stand.settle()
    assert [b"old", b"new"] == stand.values()

    stand.partition.retain(now_ms + month_ms)
    stand.settle()
    assert [] == stand.values()


@pytest.mark.parametrize(
    "kind, codec",
    [
        ("uncompressed", compression.NONE),
        ("gzip", compression.GZIP),
        ("snappy", compression.SNAPPY),
        ("lz4", compression.LZ4),
        ("zstd", compression.ZSTD),
    ],
)
@pytest.mark.parametrize("sent", [compression.NONE, compression.GZIP, compression.ZSTD])
def test_the_topics_compression_wins_over_the_producers(stand, kind, codec, sent):
    stand.partition.config = config(compression_type=kind)
    stand.send("a", b"x" * 500, b"y" * 500, codec=sent)
    stand.settle()

    [batch] = stand.batches()
    assert (codec, True) == (batch.codec, batch.crc_ok)
    assert [b"x" * 500, b"y" * 500] == stand.values()


@pytest.mark.parametrize(
    "kind, name, low, high",
    [("gzip", "compression_gzip_level", 1, 9), ("zstd", "compression_zstd_level", 1, 19),
     ("lz4", "compression_lz4_level", 1, 12)],
)  # fmt: skip
def test_the_topics_level_counts_where_the_broker_compresses(kind, name, low, high):
    text = b" ".join(b"%d squared is %d" % (n, n * n) for n in range(3000))
    sizes = []
    for level in (low, high):
        stand = Stand()
        stand.partition.config = config(compression_type=kind, **{name: level})
        stand.send("a", text)
        stand.settle()
        assert [text] == stand.values()
        sizes.append(stand.log.size)

    assert sizes[1] < sizes[0]


def test_a_compressed_batch_that_is_recompressed_with_an_append_time_keeps_both(stand):
    stand.partition.config = config(compression_type="lz4", message_timestamp_type="LogAppendTime")
    stand.send("a", b"x" * 100, codec=compression.GZIP, **producer(0))
    stand.send("again", b"x" * 100, codec=compression.GZIP, **producer(0))
    stand.settle()

    [batch] = stand.batches()
    assert (compression.LZ4, True, True) == (batch.codec, batch.is_log_append_time, batch.crc_ok)
    assert {"a": NONE, "again": NONE} == stand.responses


def test_transactional_batches_are_refused(stand):
    code = refused(stand.send, "a", transactional=True, **producer(0))

    assert ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED == code
    assert 0 == stand.log.end


def test_damaged_or_too_large_batches_are_refused_and_not_stored(stand):
    damaged = stand.batch(b"a")
    damaged[-1] ^= 1
    assert ErrorCode.CORRUPT_MESSAGE == refused(stand.partition.append, damaged, WRITTEN)

    stand.partition.config = config(max_message_bytes=100)
    assert ErrorCode.MESSAGE_TOO_LARGE == refused(stand.send, "large", b"x" * 200)
    assert 0 == stand.log.end


DIGITS = (
    random.Random(1).randbytes(100_000).hex().encode()
)  # gzip and zstd make half of it, snappy and lz4 nothing


@pytest.mark.parametrize("kind", ["uncompressed", "snappy", "lz4"])
def test_a_batch_must_fit_max_message_bytes_as_it_is_stored(stand, kind):
    records = stand.batch(DIGITS, codec=compression.GZIP)
    limit = {"max_message_bytes": len(records) + 1000}

    for append in (stand.partition.append, lambda records, _: in_slices(stand, records)):
        stand.partition.config = config(compression_type=kind, **limit)
        assert ErrorCode.MESSAGE_TOO_LARGE == refused(append, records, COMMITTED)
        assert 0 == stand.log.end

    stand.partition.config = config(compression_type="zstd", **limit)
    stand.partition.append(records, COMMITTED)
    stand.settle()
    assert [DIGITS] == stand.values()


def test_a_batch_must_fit_a_segment_as_it_is_stored(stand):
    stand.partition.config = stand.log.config = config(segment_bytes=1000)
    assert ErrorCode.RECORD_LIST_TOO_LARGE == refused(stand.send, "large", b"x" * 1000)
    assert ErrorCode.RECORD_LIST_TOO_LARGE == refused(in_slices, stand, stand.batch(b"x" * 1000))
    assert 0 == stand.log.end

    stand.partition.config = stand.log.config = config(segment_bytes=1000, compression_type="gzip")
    stand.send("small when compressed", b"x" * 1000)
    stand.settle()
    assert [b"x" * 1000] == stand.values()


def in_slices(stand: Stand, records: memoryview, between=lambda: None) -> Appended:
    ended, broker = [], stand.broker

    def steps():
        checked = yield from stand.partition.check_in_slices(records, COMMITTED)
        return (yield from stand.partition.append_in_slices(checked, COMMITTED, broker.threads))

    job = Job(steps(), broker.scheduler.requests, ended.append, expected=(KafkaError,))
    job.start()
    while not ended:
        between()
        assert broker.threads.step() or broker.scheduler.requests.waiting
        broker.clock.advance(0)
    if ended != [None]:
        raise ended[0]
    return job.result


def test_a_batch_validated_in_slices_is_stored_like_any_other(stand):
    values = [b"%d" % number for number in range(STEP_RECORDS + 1)]
    appended = in_slices(stand, stand.batch(*values))
    stand.wait("big", appended)
    stand.settle()

    assert (0, STEP_RECORDS + 1) == (appended.base, appended.end)
    assert ({"big": NONE}, values) == (stand.responses, stand.values())


def test_a_partition_dropped_between_two_slices_stores_nothing(stand):
    records = stand.batch(*[b"%d" % number for number in range(STEP_RECORDS + 1)])

    assert GONE == refused(in_slices, stand, records, lambda: stand.partition.drop(GONE))
    assert 0 == stand.log.end


@pytest.mark.parametrize(
    "size, codec, slow",
    [
        (1000, "gzip", False),
        (200_000, "gzip", True),
        (200_000, "producer", False),
        (2 << 20, "producer", True),
    ],
)
def test_a_batch_is_slow_by_its_size_and_where_it_gets_another_codec(stand, size, codec, slow):
    stand.partition.config = config(compression_type=codec, max_message_bytes=4 << 20)

    assert slow == stand.partition.is_slow(stand.batch(b"x" * size))


def test_a_large_batch_is_recompressed_in_a_thread(stand):
    stand.partition.config = stand.log.config = config(compression_type="zstd", max_message_bytes=4 << 20)
    seen = []

    in_slices(
        stand,
        stand.batch(b"x" * 200_000),
        lambda: seen.append((len(stand.broker.threads.waiting), stand.log.end)),
    )

    assert [(1, 0)] == seen
    stand.settle()
    assert [b"x" * 200_000] == stand.values()
    assert stand.log.size < 1000


def test_a_partition_dropped_during_recompression_stores_nothing(stand):
    stand.partition.config = config(compression_type="zstd", max_message_bytes=4 << 20)

    assert GONE == refused(in_slices, stand, stand.batch(b"x" * 200_000), lambda: stand.partition.drop(GONE))
    assert 0 == stand.log.end


# -- reading


@pytest.fixture
def read(stand: Stand) -> Stand:
    """Five records, the first two deleted, three below the watermark, one more written, one more appended."""
    for name in "abc":
        stand.send(name)
    stand.settle()
    record_deletion.delete_records(stand.partition, 2, lambda low, error: None)
    stand.settle()
    stand.send("d")
    stand.turn()
    stand.send("e")
    return stand


@pytest.mark.parametrize("offset", [-1, 0, 1, 6])
def test_nothing_is_read_below_the_start_or_beyond_the_end(read, offset):
    assert ErrorCode.OFFSET_OUT_OF_RANGE == refused(read.partition.read, offset, 1000, at_least_one=True)


@pytest.mark.parametrize("offset", [3, 4, 5])
def test_a_reader_between_the_watermark_and_the_end_waits(read, offset):
    assert read.partition.read(offset, 1000, at_least_one=True) is None


def test_a_reader_sees_what_lies_below_the_watermark(read):
    region = read.partition.read(2, 1000, at_least_one=True)

    assert region is not None
    view = memoryview(bytearray(len(region)))
    region.file.read_into(view, region.at)
    assert (2, len(view)) == (RecordBatch(view).base_offset, RecordBatch(view).size)
    assert 3 == read.partition.high_watermark == read.partition.last_stable_offset


def test_what_a_reader_gets_is_final_only_where_no_other_replica_can_lead(read):
    assert read.partition.read(2, 1000, at_least_one=True).is_final

    read.partition.follow(2, read.partition.leader_epoch + 1, RESIGNED)

    assert not read.partition.read(2, 1000, at_least_one=True).is_final


def test_a_batch_larger_than_asked_for_comes_whole_or_not_at_all(read):
    assert read.partition.read(2, 1, at_least_one=False) is None
    assert read.partition.read(2, 1, at_least_one=True) is not None


def test_watchers_are_told_once_when_the_watermark_moves(stand):
    bell = Bell()
    stand.partition.watch(bell)
    stand.send("a")
    stand.turn()
    assert 0 == bell.rings

    stand.flush()
    assert 1 == bell.rings
    stand.send("b")
    stand.settle()
    assert 1 == bell.rings


def test_a_watcher_may_watch_again_while_it_is_told(stand):
    class Again(Bell):
        def partition_moved(self) -> None:
            super().partition_moved()
            stand.partition.watch(self)

    bell = Again()
    stand.partition.watch(bell)
    for rings in (1, 2):
        stand.send(f"{rings}")
        stand.settle()
        assert rings == bell.rings


def test_a_removed_watcher_is_not_told(stand):
    bell, other = Bell(), Bell()
    stand.partition.watch(bell)
    stand.partition.watch(other)
    stand.partition.unwatch(bell)
    stand.partition.unwatch(bell)
    stand.send("a")
    stand.settle()

    assert (0, 1) == (bell.rings, other.rings)


@pytest.mark.parametrize("how", ["flush", "deletion", "epoch", "drop"])
def test_a_watcher_that_fails_does_not_keep_the_others_from_hearing(three, how):
    class Broken(Bell):
        def partition_moved(self) -> None:
            raise RuntimeError("a watcher's own fault")

    bells = [Bell(), Broken(), Bell()]
    for bell in bells:
        three.partition.watch(bell)

    if how == "flush":
        three.send("d")
    elif how == "deletion":
        record_deletion.delete_records(three.partition, 1, lambda low, error: None)
    elif how == "epoch":
        three.partition.lead(NODE, 1)
    else:
        three.partition.drop(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)
    three.settle()

    assert [1, 0, 1] == [bell.rings for bell in bells]
    assert (how != "drop") is three.partition.is_leader


# -- deleting records


def test_deleted_records_disappear_at_once_and_done_is_called_when_durable(three):
    done, bell = [], Bell()
    three.partition.watch(bell)
    record_deletion.delete_records(three.partition, 2, lambda low, error: done.append((low, error)))

    assert (2, 1, []) == (three.log.start, bell.rings, done)
    three.settle()
    assert [(2, None)] == done
    assert 2 == three.crash(epoch=1).log.start


@pytest.mark.parametrize("steps", range(4))
def test_an_answered_record_deletion_survives_a_crash_at_any_step(three, steps):
    done = []
    record_deletion.delete_records(three.partition, 2, lambda low, error: done.append(low))
    for _ in range(steps):
        three.broker.threads.step()
    after = three.crash(epoch=1)

    assert after.log.start in ([2] if done else [0, 2])


def test_records_are_deleted_up_to_the_watermark_and_repeating_that_succeeds(three):
    done = []
    record_deletion.delete_records(three.partition, -1, lambda low, error: done.append((low, error)))
    three.settle()
    record_deletion.delete_records(three.partition, 1, lambda low, error: done.append((low, error)))

    assert [(3, None), (3, None)] == done


@pytest.mark.parametrize("offset", [-2, 4, 5])
def test_nothing_above_the_watermark_is_deleted(three, offset):
    three.send("d")
    three.send("e")
    three.turn()

    assert ErrorCode.OFFSET_OUT_OF_RANGE == refused(
        record_deletion.delete_records, three.partition, offset, lambda low, error: None
    )
    assert 0 == three.log.start


def test_a_record_deletion_that_cannot_be_saved_fails(three):
    done = []
    three.disk.fail = lambda what, path: errno.EIO if "log-start" in path else None
    record_deletion.delete_records(three.partition, 2, lambda low, error: done.append((low, error.code)))
    three.settle()

    assert [(-1, STORAGE)] == done


def test_a_repeated_record_deletion_waits_until_the_first_is_durable(three):
    done, bell = [], Bell()
    record_deletion.delete_records(three.partition, 2, lambda low, error: done.append(("first", low, error)))
    three.partition.watch(bell)
    record_deletion.delete_records(three.partition, 2, lambda low, error: done.append(("again", low, error)))
    record_deletion.delete_records(three.partition, 1, lambda low, error: done.append(("less", low, error)))

    assert ([], 0) == (done, bell.rings)
    three.settle()
    assert [("first", 2, None), ("again", 2, None), ("less", 2, None)] == done
    assert 2 == three.crash(epoch=1).log.start


def test_a_failed_record_deletion_is_saved_when_it_is_repeated(three):
    done = []
    three.disk.fail = lambda what, path: errno.ENOSPC if "log-start" in path else None
    for _ in range(2):
        record_deletion.delete_records(three.partition, 2, lambda low, error: done.append((low, error.code)))
        three.settle()
    three.disk.fail = None
    record_deletion.delete_records(three.partition, 2, lambda low, error: done.append((low, error)))
    three.settle()

    assert [(-1, STORAGE), (-1, STORAGE), (2, None)] == done
    assert 2 == three.crash(epoch=1).log.start


def test_a_log_start_left_by_a_killed_process_is_synced_before_it_is_reported(three):
    record_deletion.delete_records(three.partition, 2, lambda low, error: None)
    three.broker.threads.step()  # the checkpoint has its name, the folder is not synced
    three.broker.directory.abandon()
    again, done = Stand(three.disk, epoch=1), []
    assert 2 == again.log.start

    record_deletion.delete_records(again.partition, 2, lambda low, error: done.append((low, error)))
    while not done:
        again.flush()

    assert [(2, None)] == done
    assert 2 == again.crash(epoch=2).log.start


def test_a_follower_takes_no_marker_and_nothing_of_a_restore(stand):
    partition = stand.partition
    partition.follow(2, 5)
    marker = EndMarker(producer_id=7, producer_epoch=0, coordinator_epoch=0, commit=True, raises_epoch=False)

    assert NOT_LEADER == refused(partition.append_marker, marker)
    assert NOT_LEADER == refused(partition.restart_restored, 10)
    assert 0 == stand.log.end


def test_a_restored_batch_keeps_its_offset_and_gets_the_leaders_epoch(stand):
    stand.partition.lead(NODE, 5)
    stand.partition.restart_restored(10)
    saved = batch(b"a")
    saved.stamp(10, 2)

    stand.partition.append_restored(saved)

    assert (11, 5) == (stand.log.end, stand.partition.epoch_at(10))


def test_a_wait_for_the_present_end_is_over_once_that_is_committed(stand):
    ended = []
    stand.send("a")
    stand.partition.when_readable(1000, ended.append)
    stand.turn()
    assert [] == ended

    stand.settle()

    assert [NONE] == ended


def test_a_stopped_partition_logs_its_error(stand, caplog):
    stand.partition.failed(AssertionError("a promise"))

    assert "partition stopped" in caplog.text


def test_a_duplicate_that_waited_behind_a_batch_is_answered_when_that_batch_is_taken_back(stand):
    stand.send("first", **producer(0))
    stand.broker.make_journal()
    stand.send("second", **producer(1))
    stand.send("first again", **producer(0))
    stand.turn()
    stand.broker.disk.fail = lambda what, path: errno.EIO

    stand.settle()

    assert {"first": NONE, "second": STORAGE, "first again": NONE} == stand.responses


@pytest.mark.skipif(is_compiled(), reason="stands in for a compiled class")
def test_a_leader_tells_its_role_of_records_that_a_failed_write_has_taken_back(three):
    role = Mock(LeaderRole, shortage=None, settle=lambda: 3)
    three.partition.lead(NODE, 5, role)
    three.send("lost")
    three.broker.disk.fail = lambda what, path: errno.ENOSPC

    three.turn()

    role.appends_rolled_back.assert_called_once_with(3)
