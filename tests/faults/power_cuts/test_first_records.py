"""First records of many partitions share one `syncfs`. On real file systems they survive a power cut, or are refused."""

from __future__ import annotations

import os
import random
import threading
from contextlib import closing, suppress

import pytest

from kbroker.errors import KafkaError
from kbroker.model import TopicPartition
from kbroker.storage.files import page_cache
from kbroker.storage.files.disk import RealDisk
from tests.support.small_disk import mounted
from tests.support.storage import TOPIC_ID, Broker, batch, config

CUTS = int(os.environ.get("KBROKER_POWER_CUTS", "4"))
PARTITIONS = 40
TOPICS_MAX = 20

pytestmark = pytest.mark.faults


@pytest.fixture(params=["ext4", "xfs"])
def disk(request, tmp_path, monkeypatch):
    monkeypatch.setattr(page_cache, "dirty_bytes", lambda: 0)  # whatever other tests write
    if page_cache.linux_version() < [5, 17]:
        pytest.skip("to run this test: use Linux 5.17 or later")
    made = mounted(tmp_path, request.param, thin=True)
    yield made
    made.unmount()


@pytest.fixture
def broker(disk):
    made = started(disk)
    yield made
    made.directory.abandon()


def started(disk):
    broker = Broker(RealDisk(), path=str(disk.path / "data"), alone=False)
    assert not broker.directory.open(0, "cluster").missing
    return broker


def write_first_records(broker, topic=0):
    numbers = range(topic * PARTITIONS, (topic + 1) * PARTITIONS)
    for number in numbers:
        broker.directory.log(TopicPartition("orders", number), TOPIC_ID, config()).append(batch(b"first"), 0)


def flushed(broker):
    return [tp for tp, log in broker.directory.logs.items() if log.flushed]


def lost_after_reboot(disk, broker):
    acknowledged = flushed(broker)
    broker.directory.abandon()
    for file in list(broker.disk._open):  # as the end of the process would
        file.close()
    disk.reboot()
    segments = {tp: disk.path / "data" / str(tp) / f"{0:020}.log" for tp in acknowledged}
    if lost := [
        tp for tp, path in segments.items() if not path.exists() or b"first" not in path.read_bytes()
    ]:
        return lost
    again = started(disk).directory
    try:
        return [tp for tp in acknowledged if again.log(tp, TOPIC_ID, config()).end != 1]
    finally:
        again.abandon()


def test_a_cut_right_after_the_flush_loses_nothing_although_few_files_had_an_fsync(disk, broker, monkeypatch):
    syncs, fdatasync = [], os.fdatasync
    write_first_records(broker)
    monkeypatch.setattr(os, "fdatasync", lambda fd: syncs.append(fdatasync(fd)))

    broker.settle()
    disk.cut_off()

    assert len(syncs) < PARTITIONS / 4
    assert PARTITIONS == len(flushed(broker))
    assert [] == lost_after_reboot(disk, broker)


def test_the_same_cut_loses_records_if_syncfs_does_nothing(disk, broker, monkeypatch):
    monkeypatch.setattr(page_cache, "sync_file_system", lambda fd, strict=False: True)
    write_first_records(broker)

    broker.settle()
    disk.cut_off()

    assert lost_after_reboot(disk, broker)


@pytest.mark.parametrize("seed", range(CUTS))
def test_a_cut_during_syncfs_loses_nothing_that_was_flushed(disk, broker, monkeypatch, seed):
    write_first_records(broker)
    broker.settle()
    cut, syncfs = (
        threading.Timer(random.Random(seed).uniform(0, 0.004), disk.cut_off),
        page_cache.sync_file_system,
    )

    def syncfs_and_cut(fd, *, strict=False):
        if cut.ident is None:
            cut.start()
        return syncfs(fd, strict=strict)

    monkeypatch.setattr(page_cache, "sync_file_system", syncfs_and_cut)
    with suppress(KafkaError, OSError):
        for topic in range(1, TOPICS_MAX):
            write_first_records(broker, topic)
            broker.settle()
    cut.join(60)

    assert [] == lost_after_reboot(disk, broker)


def test_nothing_counts_as_flushed_on_a_file_system_that_was_shut_down_before_syncfs(disk, broker):
    write_first_records(broker)
    disk.cut_off()

    broker.settle()

    assert [] == flushed(broker)


def test_a_failed_write_ends_the_trust_for_good_even_if_another_program_was_told_first(disk):
    folder = str(disk.path)
    with closing(RealDisk().file_system(folder)) as file_system:
        assert file_system.sync(1)
        disk.exhaust_pool()
        (disk.path / "refused").write_bytes(os.urandom(1 << 20))
        assert not RealDisk().sync_file_system(folder, 1)
        disk.extend_pool()

        assert [False, False] == [file_system.sync(1), file_system.sync(1)]


def test_a_folder_that_is_linked_to_another_volume_is_not_covered(disk, tmp_path):
    (disk.path / "here").mkdir()
    (disk.path / "linked").symlink_to(tmp_path)

    with closing(RealDisk().file_system(str(disk.path))) as file_system:
        assert ["here"] == [
            name for name in ("here", "linked", "gone") if file_system.holds(f"{disk.path}/{name}")
        ]
