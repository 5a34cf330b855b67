"""Many new logs are flushed together: one thread syncs their files, and then the directory and the markers once."""

from __future__ import annotations

import errno
from contextlib import suppress
from uuid import UUID

import pytest

from kbroker.model import TopicPartition
from kbroker.storage.flushing.flusher import (
    BURST_PAUSE_SECONDS,
    FLUSH_THREADS_MAX,
    GATHERING_SECONDS_MAX,
    HOLDS_UP_SECONDS_MAX,
    NEW_LOGS_PAUSE_SECONDS,
    TOGETHER_MAX,
    TOGETHER_MIN,
)
from kbroker.storage.flushing.write_threads import LARGE_BYTES_MIN
from tests.support.memory_disk import Crashed, MemoryDisk
from tests.support.storage import TOPIC_ID, Broker, batch, config


def written(disk, count=TOGETHER_MIN):
    """Return a broker of a cluster, and its new logs with one record each. No flush has run yet."""
    broker = Broker(disk, alone=False)
    broker.directory.open(0, "cluster")
    logs = [
        broker.directory.log(TopicPartition("orders", index), TOPIC_ID, config()) for index in range(count)
    ]
    for log in logs:
        log.append(batch(b"first"), 0)
    broker.turn.run()
    disk.log.clear()
    return broker, logs


def add_logs(broker, count):
    """Write a first record to further logs, in one turn."""
    first = len(broker.directory.logs)
    logs = [
        broker.directory.log(TopicPartition("orders", first + index), TOPIC_ID, config())
        for index in range(count)
    ]
    for log in logs:
        log.append(batch(b"first"), 0)
    broker.turn.run()
    return logs


def pause(broker, seconds):
    broker.clock.advance(round(seconds * 1000) + 1)
    broker.settle()


def test_many_new_logs_share_the_syncs_of_the_directory_and_of_the_markers():
    disk = MemoryDisk()
    broker, logs = written(disk, TOGETHER_MAX + TOGETHER_MIN)

    broker.settle()

    assert {1} == {log.flushed for log in logs}
    assert (2, 2) == (disk.log.count(("sync_dir", "/data")), disk.log.count(("sync_dir", "/data/replicas")))
    assert len(logs) == len(disk.synced_files("/data/replicas"))


@pytest.mark.parametrize("keep", ["none", "torn"])
@pytest.mark.parametrize(
    "has_syncfs, is_trusted",
    [(False, False), (True, False), (True, True)],
    ids=["write-back", "syncfs", "syncfs alone"],
)
def test_a_power_cut_in_a_shared_flush_loses_no_flushed_record_and_leaves_no_marker_without_its_folder(
    keep, has_syncfs, is_trusted
):
    for operations in range(1, 1000):
        disk = MemoryDisk(seed=operations)
        broker, logs = written(disk)
        disk.has_syncfs, disk.syncfs_reports_errors = has_syncfs, is_trusted
        disk.crash_at = disk.operations + operations
        with suppress(Crashed):
            broker.settle()
        flushed = [log.tp for log in logs if log.flushed]
        disk.crash(keep)

        again = Broker(disk, alone=False).directory
        assert not again.open(0, "cluster").missing
        assert [1] * len(flushed) == [again.log(tp, TOPIC_ID, config()).end for tp in flushed]
        if len(flushed) == len(logs):
            assert has_syncfs != any(what == "write_back" for what, _ in disk.log)
            return
    pytest.fail("the flush never ends")


@pytest.mark.parametrize(
    "failing, flushed",
    [
        (("sync", "/data/orders-3/00000000000000000000.log"), [1, 1, 1, 0, 1, 1, 1, 1]),
        (("sync_dir", "/data/orders-3"), [1, 1, 1, 0, 1, 1, 1, 1]),
        (("sync_dir", "/data"), [0] * 8),
        (("sync_dir", "/data/replicas"), [0] * 8),
    ],
)
def test_a_failed_sync_fails_the_directory_and_the_logs_that_needed_it(failing, flushed):
    disk = MemoryDisk()
    broker, logs = written(disk, 8)
    disk.fail = lambda *operation: errno.EIO if operation == failing else None

    broker.settle()

    assert flushed == [log.flushed for log in logs]
    assert broker.directory.health.failed is not None


@pytest.mark.parametrize(
    "failing, own_syncs",
    [(None, 1), (("syncfs", "/"), 8), (("sync", "/data/orders-0/00000000000000000000.log"), 8)],
)
def test_syncfs_and_the_fsync_of_one_log_stand_for_all_logs_unless_either_fails(failing, own_syncs):
    disk = MemoryDisk()
    broker, logs = written(disk, 8)
    disk.has_syncfs = True
    disk.fail = lambda *operation: errno.EIO if operation == failing else None

    broker.settle()

    assert own_syncs == len({path for what, path in disk.log if what == "sync" and path.endswith(".log")})
    assert all(b"first" in disk.synced_files(log.folder)[f"{0:020}.log"] for log in logs[1:])


def test_tails_are_written_before_syncfs():
    disk = MemoryDisk()
    broker, logs = written(disk)
    disk.has_syncfs = True
    logs[-1].segments[0].file.hold([b"a tail"], lambda write: write())

    broker.settle()

    assert disk.synced_files(logs[-1].folder)[f"{0:020}.log"].endswith(b"a tail")


@pytest.mark.parametrize("has_syncfs", [False, True])
def test_a_log_that_is_deleted_during_a_shared_flush_gets_no_marker_and_harms_no_other(has_syncfs):
    disk = MemoryDisk()
    disk.has_syncfs = has_syncfs
    broker, logs = written(disk)

    broker.directory.delete(logs[0].tp)
    broker.settle()

    assert {1} == {log.flushed for log in logs[1:]}
    assert {f"{TOPIC_ID.hex}-{log.tp.partition}" for log in logs[1:]} == set(disk.list("/data/replicas"))


def test_a_shared_flush_hangs_only_while_one_log_takes_long():
    disk, hung = MemoryDisk(), []
    broker, _ = written(disk)

    def slow(what, path):
        if what == "sync_dir":
            broker.clock.advance(60_000 if path == "/data/orders-5" else 1_000)
            hung.append(broker.directory.flusher.hangs(4))

    disk.fail = slow
    broker.settle()

    assert [5] == [number for number, hangs in enumerate(hung) if hangs]


@pytest.mark.parametrize("count", [1, TOGETHER_MIN], ids=["own flush", "shared flush"])
@pytest.mark.parametrize("synced", ["/data/orders-0", "/data"])
def test_a_folder_that_takes_the_name_of_a_deleted_log_gets_no_marker_from_that_log_s_flush(count, synced):
    disk = MemoryDisk()
    broker, logs = written(disk, count)

    def create_the_topic_again(*operation):
        if operation == ("sync_dir", synced):
            disk.fail = None
            broker.directory.delete(logs[0].tp)
            broker.directory.log(logs[0].tp, UUID(int=7), config()).append(batch(b"new"), 0)

    disk.fail = create_the_topic_again
    broker.threads.step()

    assert disk.fail is None
    assert {f"{TOPIC_ID.hex}-{log.tp.partition}" for log in logs[1:]} == set(disk.list("/data/replicas"))


def test_a_shared_flush_that_does_not_advance_holds_up_no_later_log():
    broker, _ = written(MemoryDisk())
    broker.directory.log(TopicPartition("late", 0), TOPIC_ID, config()).append(batch(b"first"), 0)
    broker.turn.run()
    assert TOGETHER_MIN == broker.directory.flusher.own_syncs

    broker.clock.advance(HOLDS_UP_SECONDS_MAX * 1000 + 1)
    broker.turn.run()

    assert TOGETHER_MIN + 1 == broker.directory.flusher.own_syncs


def test_a_new_log_that_grows_large_while_it_waits_is_synced_by_itself():
    broker, _ = written(MemoryDisk())
    log = broker.directory.log(TopicPartition("late", 0), TOPIC_ID, config())
    log.append(batch(b"first"), 0)
    broker.turn.run()
    log.append(batch(bytes(LARGE_BYTES_MIN)), 0)
    broker.directory.log(TopicPartition("later", 0), TOPIC_ID, config()).append(batch(b"first"), 0)

    broker.turn.run()

    assert TOGETHER_MIN + 1 == broker.directory.flusher.own_syncs


def test_new_logs_that_come_one_by_one_are_synced_together_once_all_threads_are_taken():
    disk = MemoryDisk()
    broker, _ = written(disk, 0)
    logs = [log for _ in range(40) for log in add_logs(broker, 1)]

    broker.settle()

    assert {1} == {log.flushed for log in logs}
    assert FLUSH_THREADS_MAX + 2 == disk.log.count(("sync_dir", "/data/replicas"))


def test_a_few_new_logs_that_find_all_threads_taken_are_synced_when_one_is_free():
    broker, logs = written(MemoryDisk(), TOGETHER_MIN - 1)

    broker.settle()

    assert {1} == {log.flushed for log in logs}


def test_new_logs_of_a_burst_are_synced_together_when_no_more_come():
    disk = MemoryDisk()
    broker, _ = written(disk)
    broker.settle()
    disk.log.clear()
    logs = []
    for _ in range(10):
        logs += add_logs(broker, 3)
        pause(broker, 0)

    pause(broker, NEW_LOGS_PAUSE_SECONDS)

    assert {1} == {log.flushed for log in logs}
    assert 1 == disk.log.count(("sync_dir", "/data/replicas"))


def test_a_new_log_does_not_wait_for_the_end_of_a_long_burst():
    broker, _ = written(MemoryDisk())
    broker.settle()
    (log,) = add_logs(broker, 1)

    for _ in range(round(GATHERING_SECONDS_MAX * 1000) + 1):
        add_logs(broker, 1)
        pause(broker, 0)

    assert 1 == log.flushed


def test_a_new_log_after_a_burst_is_synced_at_once():
    broker, _ = written(MemoryDisk())
    broker.settle()
    pause(broker, BURST_PAUSE_SECONDS)
    (log,) = add_logs(broker, 1)

    broker.settle()

    assert 1 == log.flushed


@pytest.mark.parametrize(
    "others_mib, pause_s, syncfs_calls",
    [(6, NEW_LOGS_PAUSE_SECONDS, 32), (6, BURST_PAUSE_SECONDS, 0), (48, NEW_LOGS_PAUSE_SECONDS, 0)],
    ids=["a burst", "no burst", "too much other data"],
)
def test_a_burst_syncs_the_data_of_other_programs_once_its_own_syncs_have_cost_as_much(
    others_mib, pause_s, syncfs_calls
):
    disk = MemoryDisk()
    broker, _ = written(disk, 0)
    disk.has_syncfs, disk.others_dirty_bytes = True, others_mib << 20
    disk.sync_file_system = lambda folder, dirty_bytes_max: False

    for _ in range(35):  # the syncs of each flush cost as much as 1.5 MiB
        add_logs(broker, 8)
        broker.settle()
        pause(broker, pause_s)

    assert syncfs_calls == disk.log.count(("syncfs", "/"))
