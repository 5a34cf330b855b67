"""A segment's file with a tail reads as one file, whatever is held, written, trimmed and truncated meanwhile."""

from __future__ import annotations

import errno
import random
import sys
import threading

import pytest

from kbroker.storage.files.disk import RealDisk
from kbroker.storage.files.failures import NotWritten
from kbroker.storage.segments.segment_file import SegmentFile
from tests.support.memory_disk import MemoryDisk


def at_once(write):
    write()


def read(file, at, size):
    view = memoryview(bytearray(size))
    return bytes(view[: file.read_into(view, at)])


@pytest.mark.parametrize("seed", range(20))
def test_every_range_has_the_bytes_that_were_appended(seed):
    chance, disk, content = random.Random(seed), MemoryDisk(), b""
    file = SegmentFile(disk.open("/f", create=True))
    for _ in range(60):
        batches = [chance.randbytes(chance.randint(1, 9)) for _ in range(chance.randint(1, 3))]
        step = chance.choice(["hold"] * 4 + ["append", "write", "trim", "sync", "truncate", "refused"])
        if step == "hold":
            file.hold(batches, at_once)
        elif step == "append":
            file.append(batches)
        elif step == "truncate":
            content = content[: chance.randint(0, len(content))]
            file.truncate(len(content))
        elif step == "refused":
            disk.fail = lambda what, path: errno.ENOSPC if what == "append" else None
            with pytest.raises(OSError, match="append failed"):
                file.append(batches)
            file.truncate(file.size)
            disk.fail = None
        else:
            {"write": file.write_out_buffer, "trim": file.trim_buffer, "sync": file.sync}[step]()
        content += b"".join(batches) if step in ("hold", "append") else b""

        assert len(content) == file.size
        assert content[: file.on_disk.size] == disk.read("/f")
        assert step != "sync" or content == disk.find("/f").stable
        for _ in range(10):
            at, size = chance.randint(0, len(content)), chance.randint(1, 30)
            assert content[at : at + size] == read(file, at, size)
            is_in_buffer = file.on_disk.size <= at <= len(content) - size
            assert file.from_memory(at, size) in (content[at : at + size], *[None] * (not is_in_buffer))


def test_overwriting_bytes_keeps_the_batches_of_the_write_buffer():
    disk = MemoryDisk()
    file = SegmentFile(disk.open("/f", create=True))
    file.append([b"written"])
    file.hold([b"held"], at_once)

    file.write_at([b"W"], 0)

    assert b"Writtenheld" == read(file, 0, 20) == disk.read("/f")


def test_a_map_ends_before_the_tail(tmp_path):
    file = SegmentFile(RealDisk().open(f"{tmp_path}/f", create=True))
    file.append([b"written"])
    file.hold([b"held"], at_once)

    assert (b"written", None) == (bytes(file.map(7)), file.map(8))
    file.write_out_buffer()
    assert b"writtenheld" == bytes(file.map(8))
    file.close()


def test_a_tail_that_cannot_be_written_is_no_failed_fsync():
    disk = MemoryDisk(capacity=0)
    file = SegmentFile(disk.open("/f", create=True))
    file.hold([b"held"], at_once)

    with pytest.raises(NotWritten):
        file.sync()

    disk.capacity = None
    file.sync()
    assert b"held" == disk.find("/f").stable


def test_threads_read_and_write_a_tail_while_the_loop_adds_to_it(tmp_path):
    file = SegmentFile(RealDisk().open(f"{tmp_path}/f", create=True))
    content = random.Random(1).randbytes(60_000)
    over, wrong = threading.Event(), []

    def write():
        while not over.is_set():
            file.write_out_buffer()

    def check():
        while not over.is_set():
            end = file.size
            at = max(0, end - 100)
            if read(file, at, end - at) != content[at:end]:
                wrong.append(at)

    threads = [threading.Thread(target=work) for work in (write, write, check)]
    interval = sys.getswitchinterval()
    sys.setswitchinterval(1e-5)
    try:
        for thread in threads:
            thread.start()
        for number, at in enumerate(range(0, len(content), 20)):
            if number % 50:
                file.hold([content[at : at + 7], content[at + 7 : at + 20]], at_once)
            else:
                file.append([content[at : at + 20]])
            if number % 3 == 0:
                file.trim_buffer()
    finally:
        over.set()
        sys.setswitchinterval(interval)
        for thread in threads:
            thread.join(10)
    file.write_out_buffer()
    file.close()

    assert ([], content) == (wrong, (tmp_path / "f").read_bytes())
