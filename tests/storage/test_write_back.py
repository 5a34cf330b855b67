"""The write-back of segments begins early where no fsync follows."""

from __future__ import annotations

import os
import sys

import pytest

from kbroker.storage.files import disk as real
from kbroker.storage.files import page_cache
from kbroker.storage.flushing.write_back import DIRTY_BYTES_MAX, FILE_DIRTY_BYTES_MAX, WriteBack
from tests.support.memory_disk import MemoryDisk
from tests.support.storage import TOPIC_ID, TP, Broker, ManualThreads, batch, config


def written_back(disk):
    return [path for what, path in disk.log if what == "write_back"]


@pytest.mark.parametrize(("fsync", "times"), [(False, 2), (True, 0)])
def test_a_growing_segment_is_written_back_unless_it_is_synced(fsync, times):
    broker = Broker(MemoryDisk(), fsync=fsync)
    broker.directory.open(0, "cluster")
    log = broker.directory.log(TP, TOPIC_ID, config())
    for _ in range(9):
        log.append(batch(bytes(FILE_DIRTY_BYTES_MAX // 4)), 0)
        broker.settle()

    assert [log.segments[0].file.path] * times == written_back(broker.disk)


def test_many_small_files_are_written_back_one_at_a_time_even_if_one_is_gone():
    disk, threads = MemoryDisk(), ManualThreads()
    write_back = WriteBack(disk, threads)
    paths = [disk.open(f"/{number}", create=True).path for number in range(127)]
    for path in ["/gone", *paths]:
        assert [] == threads.waiting
        write_back.add(path, DIRTY_BYTES_MAX // 128)

    while threads.step():
        assert len(threads.waiting) <= 1

    assert paths == written_back(disk)


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has sync_file_range")
def test_linux_takes_the_call_and_no_descriptor_stays_open(tmp_path):
    with (tmp_path / "segment").open("wb", buffering=0) as file:
        file.write(b"records")
        assert 0 == page_cache._libc().sync_file_range(file.fileno(), 0, 0, page_cache._SYNC_FILE_RANGE_WRITE)

    real.RealDisk().write_back(file.name)

    assert file.name not in [os.path.realpath(entry.path) for entry in os.scandir("/proc/self/fd")]
