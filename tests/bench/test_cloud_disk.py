"""The bench's model of a cloud's disk keeps its rates, and stores what it is given."""

from __future__ import annotations

import os

import pytest

from bench import cloud_disk
from bench.cloud_disk import ROUND_TRIP_S, DiskQueue
from kbroker.storage.files.disk import RealDisk


@pytest.mark.parametrize(("writes", "size"), [(3_000, 4096), (140, 1_000_000)])
def test_the_queue_takes_a_second_for_its_rate_even_after_idle_time(writes, size):
    queue = DiskQueue()

    done_at = [queue.done_at(100.0, size) for _ in range(writes)]

    assert pytest.approx(101 + ROUND_TRIP_S) == done_at[-1]


@pytest.mark.slow
@pytest.mark.skipif(
    not cloud_disk.is_possible(), reason="to run this test: be root, with FUSE and loop devices"
)
def test_the_disk_returns_what_was_written_and_leaves_nothing_mounted(tmp_path):
    data = os.urandom(3 << 20)

    with cloud_disk.mounted(tmp_path, 32 << 20) as place:
        (place / "file").write_bytes(data)
        assert data == RealDisk().read_uncached(str(place / "file"), 0, len(data))

    assert {tmp_path.stat().st_dev} == {each.stat().st_dev for each in tmp_path.iterdir()}
