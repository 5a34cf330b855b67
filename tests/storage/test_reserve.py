"""The reserve file gives a write the space that it lacks, and no more."""

from __future__ import annotations

import errno
from functools import partial

import pytest

from kbroker.storage.files.reserve import PORTION_BYTES, Reserve
from kbroker.storage.files.text_files import write_beside
from tests.support.memory_disk import MemoryDisk

SIZE = 200_000


@pytest.fixture
def disk():
    return MemoryDisk(capacity=SIZE)


@pytest.fixture
def reserve(disk):
    made = Reserve(disk, "/reserve")
    made.resize(SIZE)
    made.refill()
    assert 0 == disk.free_bytes("/")
    return made


@pytest.mark.parametrize("size", [1, 30_000, SIZE])
def test_a_write_on_a_full_disk_takes_at_most_twice_its_size(disk, reserve, size):
    written = reserve.spend(partial(write_beside, disk, "/file", bytes(size)))

    assert size == written.size
    assert size <= reserve.missing <= 2 * size + PORTION_BYTES


def test_a_write_leaves_the_share_that_it_may_not_take(disk, reserve):
    with pytest.raises(OSError, match="no space"):
        reserve.spend(partial(write_beside, disk, "/file", bytes(SIZE)), keep=0.5)

    assert SIZE // 2 == reserve.missing


def test_another_error_takes_nothing(disk, reserve):
    disk.fail = lambda what, path: errno.EIO if path.startswith("/file") else None

    with pytest.raises(OSError, match="create failed"):
        reserve.spend(partial(write_beside, disk, "/file", b"x"))

    assert 0 == reserve.missing


def test_a_file_that_cannot_be_truncated_is_removed(disk, reserve):
    disk.fail = lambda what, path: errno.ENOSPC if (what, path) == ("truncate", "/reserve") else None

    assert 1 == reserve.spend(partial(write_beside, disk, "/file", b"x")).size


def test_a_refill_takes_what_is_free(disk, reserve):
    reserve.spend(partial(write_beside, disk, "/file", b"x"))

    reserve.refill()

    assert 1 == reserve.missing
