"""Sequences: a run ends in some way, a broker starts and acknowledges records, and the power goes."""

from __future__ import annotations

import errno
from contextlib import suppress
from itertools import count

import pytest

from kbroker.errors import KafkaError
from tests.support.journalled import LARGE, Logs, segment
from tests.support.memory_disk import Crashed, MemoryDisk


def working(logs):
    """New folders, small and large writes, rolls, a checkpoint, a truncation and a clean stop."""
    logs.start()
    logs.write(size=700)
    logs.write(1, size=LARGE)
    logs.directory.checkpoint()
    logs.write(size=700)
    logs.truncate(0, 2)
    logs.write()
    logs.directory.save(lambda: None)
    logs.settle()
    logs.directory.close()


def new_logs(**topic):
    return Logs(MemoryDisk(), **{"partitions": 2, "segment_bytes": 1500, **topic})


def goes_on_and_survives_a_power_cut(logs, written=()):
    logs.reopen()
    logs.check()
    for number, log in enumerate(logs.logs):  # a broker serves these, and a follower reports them
        logs.acknowledged[number], logs.removed[number] = log.flushed, {}
        logs.appended[number] = logs.values(number)
    logs.write(*written)
    logs.write(*written)
    logs.power_cut("none")
    logs.check()


@pytest.mark.slow
def test_records_acknowledged_after_a_kill_at_any_point_survive_a_power_cut():
    for operation in count(1):
        logs = new_logs()
        logs.disk.crash_at = operation
        with suppress(Crashed):
            working(logs)
            break
        where = logs.disk.log[-1]
        logs.disk.kill()
        try:
            goes_on_and_survives_a_power_cut(logs)
        except AssertionError as error:
            raise AssertionError(f"killed before {where}, number {operation}") from error
    assert operation > 100


def test_records_acknowledged_after_any_failed_fsync_survive_a_power_cut():
    """The disk fails from that fsync on until the broker has ended, so the broker can leave no mark."""
    for number in count():
        logs, syncs, failed = new_logs(), count(), []

        def fail(what, path, number=number, syncs=syncs, failed=failed):
            if failed or (what == "sync" and next(syncs) == number):
                failed.append(path)
                return errno.EIO
            return None

        logs.disk.fail = fail
        with suppress(OSError, KafkaError):
            working(logs)
        if not failed:
            break
        logs.disk.kill()
        try:
            goes_on_and_survives_a_power_cut(logs)
        except AssertionError as error:
            raise AssertionError(f"fsync number {number} has failed, of {failed[0]}") from error
    assert number > 30


@pytest.mark.parametrize("restored", ["/data", "/data/orders-1", segment(1)])
@pytest.mark.parametrize("stopped", [True, False], ids=["stopped", "killed"])
def test_restored_files_survive_a_power_cut_also_in_a_partition_that_is_not_written(restored, stopped):
    logs = new_logs()
    working(logs)
    if not stopped:
        logs.start()
        logs.disk.kill()
    logs.disk.restore(restored)

    goes_on_and_survives_a_power_cut(logs, written=[0])


def test_a_directory_restored_on_a_machine_whose_clock_is_behind_survives_a_power_cut():
    logs = new_logs()
    working(logs)
    logs.disk.now_ns = 0
    logs.disk.restore("/data")

    goes_on_and_survives_a_power_cut(logs, written=[0])


def test_records_of_a_run_without_fsync_survive_a_power_cut_in_the_next_run_with_it():
    logs = new_logs().open(fsync=False)
    for _ in range(4):
        logs.write(size=700)
    logs.directory.close()

    goes_on_and_survives_a_power_cut(logs, written=[0])


def test_a_start_after_a_failed_fsync_needs_no_room_for_a_copy_of_the_segment():
    logs = new_logs(segment_bytes=1 << 20).start()
    logs.write(size=LARGE)
    logs.disk.fail = lambda what, path: errno.EIO if what == "sync" and path == segment(0) else None
    logs.write(0, size=LARGE)
    logs.disk.kill()
    logs.disk.capacity = logs.disk.used() + LARGE // 4

    goes_on_and_survives_a_power_cut(logs)


def test_a_replay_needs_no_room_on_a_disk_that_copies_on_write_if_the_segments_have_its_bytes():
    logs = new_logs(segment_bytes=1 << 20).start(journal_bytes=1 << 20)
    for _ in range(5):
        logs.write(size=20_000)
    logs.disk.kill()
    logs.disk.copies_on_write, logs.disk.capacity = True, logs.disk.used() + 10_000

    logs.power_cut("all")

    logs.check()


@pytest.mark.parametrize("journalled", [False, True], ids=["", "behind entries of the journal"])
def test_bytes_that_the_disk_refuses_to_read_after_a_failed_fsync_are_written_again(journalled):
    logs = new_logs(segment_bytes=1 << 20).start()
    logs.write(0, size=20 if journalled else LARGE)
    logs.disk.fail = lambda what, path: errno.EIO if what == "sync" and path == segment(0) else None
    logs.write(0, size=LARGE)
    logs.disk.kill()
    read, synced = logs.disk.read_uncached, len(logs.disk.find(segment(0)).stable)

    def read_unless_failed(path, at, size):
        if path == segment(0) and at + size > synced:
            raise OSError(errno.EIO, "Input/output error")
        return read(path, at, size)

    logs.disk.read_uncached = read_unless_failed
    goes_on_and_survives_a_power_cut(logs)

    assert 5 == logs.logs[0].end


def test_a_start_without_fsync_keeps_what_a_killed_run_with_it_has_acknowledged():
    logs = new_logs().start()
    logs.write()
    logs.disk.kill()
    logs.reopen(fsync=False)

    logs.power_cut("none")

    logs.check()


def test_a_run_without_fsync_does_not_hide_the_failed_fsync_before_it():
    logs = new_logs(segment_bytes=1 << 20).start()
    logs.disk.fail = lambda what, path: errno.EIO if what == "sync" and path == segment(0) else None
    logs.write(0, size=LARGE)
    logs.disk.kill()
    logs.reopen(fsync=False)
    logs.directory.close()

    goes_on_and_survives_a_power_cut(logs)


def test_a_start_after_a_kill_reads_a_journalled_tail_from_the_disk_only_once():
    logs = new_logs(segment_bytes=1 << 20).start()
    logs.write()
    logs.disk.kill()
    read, paths = logs.disk.read_uncached, []
    logs.disk.read_uncached = lambda path, at, size: paths.append(path) or read(path, at, size)

    logs.open()

    assert 1 == paths.count(segment(0))
    logs.check()


def test_a_start_after_a_kill_compares_a_topic_id_with_the_disk_unless_its_log_has_journal_entries():
    logs = new_logs(segment_bytes=1 << 20).start()
    logs.write(0)
    logs.disk.kill()
    read, paths = logs.disk.read_uncached, []
    logs.disk.read_uncached = lambda path, at, size: paths.append(path) or read(path, at, size)

    logs.open()

    assert ["/data/orders-1/partition.metadata"] == [path for path in paths if path.endswith(".metadata")]
    logs.check()


def test_a_topic_id_whose_fsync_has_failed_is_not_trusted_beside_a_log_with_journal_entries():
    logs = new_logs(segment_bytes=1 << 20).open()
    logs.write(0)
    logs.broker.make_journal()
    logs.write(0)
    failing = ("sync", "/data/orders-1/partition.metadata")
    logs.disk.fail = lambda *operation: errno.EIO if operation == failing else None
    logs.write(1)
    logs.disk.kill()

    goes_on_and_survives_a_power_cut(logs)


def test_bytes_of_a_failed_fsync_behind_a_journalled_tail_are_still_compared_with_the_disk():
    logs = new_logs(segment_bytes=1 << 20).start()
    logs.write(0)
    logs.disk.find(segment(0)).stable = bytes(logs.disk.find(segment(0)).data)
    logs.disk.fail = lambda what, path: errno.EIO if what == "sync" and path == segment(0) else None
    logs.write(0, size=LARGE)
    logs.disk.kill()

    goes_on_and_survives_a_power_cut(logs)
