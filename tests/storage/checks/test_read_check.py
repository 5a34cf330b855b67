"""A consumer's read of a log with known damage returns only intact batches, also after a restart."""

from __future__ import annotations

import errno

import pytest

from kbroker.errors import ErrorCode, KafkaError
from kbroker.protocol.records import split_batches
from kbroker.seams import FolderSyncFailed
from kbroker.storage.checks.log_check import BatchLocation, LogCheck
from kbroker.storage.checks.verification import verify
from kbroker.storage.segments import read_check
from kbroker.storage.segments.scan import Damaged, NotCached
from tests.support.memory_disk import Crashed, MemoryDisk, MemoryFile
from tests.support.storage import TOPIC_ID, TP, Broker, batch, config, region_bytes

MARK = "/data/orders-0/check-crcs"
BATCH_BYTES = batch(b"a", b"b").size
EPOCH_BYTES = range(12, 16)


class Stored:
    """A checkpointed log of eight batches with two records each, and four batches to a segment."""

    def __init__(self, **options):
        self.disk, self.config = MemoryDisk(), config(segment_bytes=4 * BATCH_BYTES, **options)
        self.open()
        for _ in range(8):
            self.log.append(batch(b"a", b"b"), 0)
        self.broker.settle()
        self.restart()

    def open(self):
        self.broker = Broker(self.disk)
        self.directory = self.broker.directory
        self.directory.open(0, "cluster")
        self.log = self.directory.log(TP, TOPIC_ID, self.config)
        self.broker.settle()

    def restart(self, how="clean stop"):
        if how == "clean stop":
            self.directory.close()
        else:
            self.disk.crash(how)
        self.open()

    def flip(self, number, byte=BATCH_BYTES - 2, bit=0):
        """Flip a bit of a batch, both in the page cache and on the device."""
        inode = self.disk.find(self.log.segments[number // 4].paths[0])
        at = number % 4 * BATCH_BYTES + byte
        inode.put(bytes([inode.data[at] ^ 1 << bit]), at)
        self.disk.sync_path(self.log.segments[number // 4].paths[0])

    def check(self, *arguments, **options):
        check = LogCheck(self.log, *(arguments or [0]), **options)
        while check.stretch is not None:
            check.go_on(verify(self.disk, check.stretch))
        return check.whole

    def read(self, offset, **options):
        region = self.log.read(offset, up_to=self.log.end, max_bytes=1 << 20, intact=True, **options)
        return region_bytes(region)

    def bases(self, offset):
        return [each.base_offset for each in split_batches(memoryview(bytearray(self.read(offset))))]

    def refuses(self, offset):
        with pytest.raises(KafkaError) as raised:
            self.read(offset)
        return raised.value.code is ErrorCode.KAFKA_STORAGE_ERROR


@pytest.fixture
def damaged():
    """A log whose check has found a wrong CRC in the batch with the offsets 4 and 5."""
    one = Stored()
    one.flip(2)
    assert not one.check()
    return one


def test_a_read_stops_before_the_damaged_batch_and_can_continue_after_it(damaged, caplog):
    assert [0, 2] == damaged.bases(0)
    assert [2] == damaged.bases(3)
    assert damaged.refuses(4)
    assert damaged.refuses(5)
    assert [6] == damaged.bases(6) == damaged.bases(7)
    assert [8, 10, 12, 14] == damaged.bases(8)
    [line] = [each for each in caplog.messages if "damaged batch not sent" in each]
    assert "partition=orders-0 offset=4 skip_to=6 see=docs/bad-disk.md#if-the-partition-has-one" in line


@pytest.mark.slow
@pytest.mark.parametrize("number", [0, 1, 3, 7])
def test_no_flipped_bit_reaches_a_consumer_and_the_earlier_batches_do(number):
    one = Stored()
    intact = one.read(0) + one.read(8)
    one.log.mark_damaged()

    for byte in set(range(BATCH_BYTES)).difference(EPOCH_BYTES):
        for bit in range(8):
            one.flip(number, byte, bit)
            received = b""
            with pytest.raises(KafkaError):  # noqa: PT012
                for _ in range(3):
                    received += one.read(2 * len(received) // BATCH_BYTES)
            skip_to = read_check.offset_after_damage(one.log, 2 * number, wait=True)
            resumed = one.read(skip_to) if skip_to < one.log.end else b""
            one.flip(number, byte, bit)

            assert intact[: number * BATCH_BYTES] == received
            # The index has one entry for each segment, so the advice may skip the rest of the segment, but no more.
            assert 2 * number + 2 <= skip_to <= number // 4 * 8 + 8
            assert intact[skip_to // 2 * BATCH_BYTES :][:BATCH_BYTES] == resumed[:BATCH_BYTES]


@pytest.mark.parametrize("bit, bases", [(1, [0, 2]), (2, [0])])
def test_overlapping_batches_of_a_compacted_log_are_both_refused(bit, bases):
    one = Stored(cleanup_policy=("compact",))
    one.flip(2, 7, bit)  # the base offset 4 becomes 6 or 0
    assert not one.check()

    assert bases == one.bases(0)
    assert one.refuses(bases[-1] + 2)


@pytest.mark.parametrize("policy", ["delete", "compact"])
@pytest.mark.parametrize("index_interval", [1, 4096])
@pytest.mark.parametrize("offset, bit", [(4, 2), (6, 1)], ids=["middle", "last"])
def test_a_search_does_not_pass_over_a_batch_with_a_lowered_offset(
    offset, bit, index_interval, policy, caplog
):
    one = Stored(cleanup_policy=(policy,), index_interval_bytes=index_interval)
    one.log.load_index(one.log.segments[0])  # loading would find the damage in the last batches
    one.flip(offset // 2, 7, bit)
    one.log.mark_damaged()

    assert one.refuses(offset)
    assert one.refuses(offset + 1)

    [line] = [each for each in caplog.messages if "damaged batch not sent" in each]
    assert f"offset={offset} skip_to={offset + 2} " in line
    assert offset + 2 == read_check.offset_after_damage(one.log, offset, wait=True)
    assert offset + 2 == one.bases(offset + 2)[0]


def test_consumers_still_skip_a_gap_of_a_compacted_log():
    one = Stored(cleanup_policy=("compact",))
    one.directory.close()
    inode = one.disk.find(one.log.segments[0].paths[0])
    inode.put(bytes(inode.data[3 * BATCH_BYTES :]), 2 * BATCH_BYTES)
    one.disk.open(one.log.segments[0].paths[0]).truncate(3 * BATCH_BYTES)
    one.open()
    one.log.mark_damaged()

    assert [6] == one.bases(4)


def test_the_logged_offset_leads_past_a_broken_header(caplog):
    one = Stored()
    one.read(0)
    one.flip(1, 16)
    assert not one.check()

    assert one.refuses(2)

    assert "offset=2 skip_to=8 " in caplog.text
    assert [8, 8] == [read_check.offset_after_damage(one.log, each, wait=True) for each in (2, 6)]
    assert [8, 10, 12, 14] == one.bases(8)


def test_the_offset_after_a_batch_with_a_raised_last_offset_skips_no_later_segment():
    one = Stored()
    one.read(0)
    one.flip(1, 25)  # the last offset delta 1 becomes 257
    assert not one.check()
    assert one.refuses(2)

    assert [8, 10, 12, 14] == one.bases(read_check.offset_after_damage(one.log, 2, wait=True))


def test_the_offset_after_a_broken_header_is_the_next_indexed_batch_and_skips_no_other():
    one = Stored(index_interval_bytes=BATCH_BYTES + 1)
    one.read(0)
    one.flip(0, 16)
    assert not one.check()

    # An index entry has the last offset of its batch.
    assert [5, 5] == [read_check.offset_after_damage(one.log, each, wait=True) for each in (0, 2)]
    assert (True, [4, 6]) == (one.refuses(4), one.bases(5))


def test_the_offset_after_a_broken_header_is_the_segments_end_if_its_index_cannot_be_loaded():
    one = Stored()
    one.flip(5, 16)
    one.log.segments[-1].unload()

    assert 16 == read_check.offset_after_damage(one.log, 10, wait=True)


def without_second_segment(*, with_later_records=True, **options):
    """Return a log whose segment with the offsets 8 to 15 was moved to /segment while the broker was stopped."""
    one = Stored(**options)
    if with_later_records:
        one.log.roll()
        one.log.append(batch(b"a"), 0)
        one.broker.settle()
    one.directory.close()
    one.disk.rename(one.log.segments[1].paths[0], "/segment")
    one.open()
    return one


@pytest.mark.parametrize("with_later_records", [True, False], ids=["in the middle", "the newest"])
def test_consumers_stop_at_a_missing_segment(with_later_records, caplog):
    one = without_second_segment(with_later_records=with_later_records)

    assert [0, 2, 4, 6] == one.bases(0)
    assert one.refuses(8)
    assert one.refuses(15)
    assert 16 == read_check.offset_after_damage(one.log, 8, wait=True)
    assert one.disk.exists(MARK)
    [line] = [line for line in caplog.text.splitlines() if "damaged batch not sent" in line]
    assert "offset=8 skip_to=16" in line


def test_a_consumer_can_be_moved_past_a_missing_segment():
    one = without_second_segment()
    assert one.refuses(8)

    assert [16] == one.bases(16)


def test_consumers_continue_when_a_missing_segment_is_put_back():
    one = without_second_segment()
    assert one.refuses(8)
    one.directory.close()

    one.disk.rename("/segment", "/data/orders-0/00000000000000000008.log")
    one.open()

    assert [8, 10, 12, 14] == one.bases(8)


def test_the_brokers_own_readers_pass_a_missing_segment_and_report_it():
    one = without_second_segment()

    assert 16 == int.from_bytes(region_bytes(one.log.read(8, up_to=17, max_bytes=1 << 20))[:8])
    assert one.disk.exists(MARK)


def test_a_gap_between_the_segments_of_a_compacted_log_is_skipped():
    one = without_second_segment(cleanup_policy=("compact",))

    assert [16] == one.bases(8)
    assert not one.disk.exists(MARK)


def test_an_intact_log_is_not_checked(monkeypatch):
    one = Stored()
    monkeypatch.delattr(read_check, "keep_intact")

    assert one.check()
    assert [0, 2, 4, 6] == one.bases(0)
    assert not one.disk.exists(MARK)


@pytest.mark.parametrize("limit, value", [("BATCHES_MAX", 2), ("BYTES_MAX", BATCH_BYTES + 1)])
def test_one_read_checks_a_limited_amount_and_does_not_wait_for_more(damaged, monkeypatch, limit, value):
    monkeypatch.setattr(read_check, limit, value)

    assert [8, 10] == damaged.bases(8)
    assert damaged.log.read(8, up_to=16, max_bytes=1 << 20, intact=True).is_full


def test_the_check_leaves_uncached_records_to_a_thread(damaged, monkeypatch):
    damaged.read(8)
    read_into = MemoryFile.read_into

    def uncached(self, view, at, *, wait=True):
        if not wait:
            raise BlockingIOError
        return read_into(self, view, at)

    monkeypatch.setattr(MemoryFile, "read_into", uncached)

    with pytest.raises(NotCached):
        damaged.read(8, wait=False)


@pytest.mark.parametrize("how", ["clean stop", "none", "torn", "all"])
def test_the_checks_continue_after_a_restart_which_requests_no_repair(damaged, how):
    damaged.restart(how)

    assert [0, 2] == damaged.bases(0)
    assert (set(), False) == (damaged.directory.health.damaged, damaged.log.lost)
    assert damaged.refuses(4)


def test_damage_that_recovery_keeps_turns_on_the_checks():
    one = Stored()
    one.directory.close()
    one.flip(5)
    one.flip(7, 16)  # a broken last header makes startup check the segment

    one.open()

    assert one.disk.exists(MARK)
    assert [8] == one.bases(8)


@pytest.mark.parametrize("keep", ["none", "torn", "all"])
@pytest.mark.parametrize("operation", [1, 2])
def test_a_power_cut_while_the_mark_is_written_precedes_the_report(keep, operation, caplog):
    one = Stored()
    one.flip(2)
    one.disk.crash_at = one.disk.operations + operation

    with pytest.raises(Crashed):
        one.check()
    one.restart(keep)

    assert "log damaged" not in caplog.text
    assert (16, False) == (one.log.end, one.check())
    assert one.refuses(4)


def test_a_failed_fsync_of_the_mark_fails_the_directory(monkeypatch):
    def fail(folder):
        raise FolderSyncFailed(errno.EIO, "Input/output error", folder)

    one = Stored()
    monkeypatch.setattr(one.disk, "sync_dir", fail)

    one.log.mark_damaged()

    assert one.directory.health.failed is not None


def test_a_mark_that_cannot_be_written_works_in_memory_and_is_written_later(caplog):
    one = Stored()
    one.flip(2)
    one.disk.no_descriptors = errno.EMFILE
    for _ in range(2):
        one.log.damaged(Damaged(0, "its CRC is wrong"))
    one.disk.no_descriptors = None
    assert (1, False) == (caplog.text.count("damage mark not written"), one.disk.exists(MARK))

    assert one.refuses(4)

    assert (True, None) == (one.disk.exists(MARK), one.directory.health.failed)


@pytest.mark.parametrize("how", ["clean stop", "none"])
def test_a_clean_check_removes_the_mark_again_if_a_power_cut_brings_it_back(damaged, how):
    damaged.flip(2)
    assert damaged.check()
    assert not damaged.disk.exists(MARK)

    damaged.restart(how)

    assert [0, 2, 4, 6] == damaged.bases(0)
    assert damaged.check()
    assert not damaged.disk.exists(MARK)


@pytest.mark.parametrize("arguments", [(8,), (0, 1), (0, float("inf"), BatchLocation(0, 3 * BATCH_BYTES, 6))])
def test_a_check_of_a_part_of_the_log_keeps_the_mark(arguments):
    one = Stored()
    one.log.mark_damaged()

    assert one.check(*arguments)

    assert one.disk.exists(MARK)


def test_damage_that_is_found_behind_a_running_check_keeps_the_mark():
    one = Stored()
    one.log.mark_damaged()
    check = LogCheck(one.log, 0)
    check.go_on(verify(one.disk, check.stretch))

    one.flip(2)
    assert one.refuses(4)
    check.go_on(verify(one.disk, check.stretch))

    assert (True, True) == (check.whole, one.disk.exists(MARK))


@pytest.mark.parametrize("end", ["replace", "delete"])
def test_the_next_log_of_that_name_has_no_mark(damaged, end):
    old = damaged.log
    getattr(damaged.directory, end)(TP)
    damaged.log = damaged.directory.log(TP, TOPIC_ID, damaged.config)
    damaged.log.append(batch(b"new"), 0)
    damaged.broker.settle()

    old.mark_damaged()

    assert not damaged.disk.exists(MARK)
