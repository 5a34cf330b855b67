"""Bulk work takes half of the disk's time while producers write. A removed file is freed in such steps."""

from __future__ import annotations

import mmap
import os
import sys
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest

from kbroker.cooperative import Job
from kbroker.storage.files.disk import RealDisk
from kbroker.storage.files.removed_file import FREED_BYTES
from kbroker.storage.pacing import freeing
from kbroker.storage.pacing.loading import load_paced
from kbroker.storage.pacing.pace import BULK_STEP_BYTES
from tests.support.memory_disk import MemoryDisk
from tests.support.storage import Broker

on_linux = pytest.mark.skipif(
    sys.platform != "linux" or mmap.PAGESIZE != 4096, reason="needs leases and small pages"
)


def busy(disk, path="/data"):
    broker = Broker(disk, path)
    broker.directory.open(0, "cluster")
    broker.directory.pacer.note_group(100)
    return broker


def bulk_step(broker, begun):
    job = Job(broker.directory.pacer.bulk_step(begun.append), broker.directory.queue)
    job.start()
    return job


def test_a_bug_in_one_paced_job_stops_no_other():
    broker, begun, errors = busy(MemoryDisk()), [], []

    def faulty():
        yield from broker.directory.pacer.bulk_step(begun.append)
        raise ZeroDivisionError

    bulk_step(broker, begun)
    Job(faulty(), broker.directory.queue, errors.append).start()
    last = bulk_step(broker, begun)

    broker.directory.pacer.stop()

    assert ([ZeroDivisionError], True) == ([type(each) for each in errors], last.ended)


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_a_bulk_step_waits_for_the_last_one_and_as_long_again_even_if_that_job_was_cancelled(is_cancelled):
    broker, begun = busy(MemoryDisk()), []
    first = bulk_step(broker, begun)
    bulk_step(broker, begun)
    broker.clock.advance(20)
    if is_cancelled:
        first.cancel()

    begun[0](None, None)

    broker.clock.advance(19)
    assert 1 == len(begun)
    broker.clock.advance(2)
    assert 2 == len(begun)


@pytest.mark.parametrize(("is_cached", "steps"), [(True, 0), (False, 3)])
def test_only_records_that_have_left_the_page_cache_are_loaded_in_steps(is_cached, steps):
    broker = busy(disk := MemoryDisk())
    file, pacer = disk.open("/old", create=True), broker.directory.pacer
    file.is_cached = lambda at, size: is_cached
    disk.log.clear()

    loading = load_paced(file, 7, 2 * BULK_STEP_BYTES + 1, disk=disk, threads=broker.threads, pacer=pacer)
    Job(loading, broker.directory.queue).start()
    broker.settle()

    assert [("load", f"/old@{7 + step * BULK_STEP_BYTES}") for step in range(steps)] == disk.log
    assert steps == pacer.steps


def sizes_held_in(folder):
    sizes = []
    for link in Path("/proc/self/fd").iterdir():
        with suppress(FileNotFoundError):
            if link.readlink() == folder / "large (deleted)":
                sizes.append(link.stat().st_size // FREED_BYTES)
    return sizes


@pytest.fixture
def removing(tmp_path, monkeypatch):
    """A busy broker that is about to remove a file of four steps."""
    monkeypatch.setattr(RealDisk, "free_bytes", RealDisk.total_bytes)
    broker = busy(RealDisk(), str(tmp_path / "data"))
    (tmp_path / "large").touch()
    os.truncate(tmp_path / "large", 4 * FREED_BYTES)
    broker.directory.removals.add_files([str(tmp_path / "large")], 0, [])
    broker.clock.advance(0)
    yield broker
    broker.directory.abandon()


def sizes_until_freed(broker, folder):
    sizes = []
    for _ in range(20):
        broker.threads.step()
        sizes += sizes_held_in(folder)
        broker.clock.advance(1000 * freeing.PAUSE_SECONDS + 1)
    assert not (folder / "large").exists()
    assert [] == sizes_held_in(folder)
    return list(dict.fromkeys(sizes))


@on_linux
def test_a_large_file_loses_its_name_at_once_and_its_blocks_in_steps(removing, tmp_path):
    assert [4, 3, 2, 1, 0] == sizes_until_freed(removing, tmp_path)


@on_linux
@pytest.mark.parametrize(
    "event", ["little space", "a call for space", "no producer", "the deadline", "a stop", "a release"]
)
def test_the_rest_of_a_removed_file_is_freed_at_once_after(removing, tmp_path, monkeypatch, event):
    removing.threads.step()
    assert [4] == sizes_held_in(tmp_path)

    if event == "little space":
        monkeypatch.setattr(RealDisk, "free_bytes", lambda disk, path: disk.total_bytes(path) // 11)
    elif event == "a call for space":
        removing.directory.removals.hurry()
    elif event == "no producer":
        removing.clock.advance(1000)
    elif event == "the deadline":
        removing.clock.advance(1000 * freeing.SECONDS_MAX + 1)
        removing.directory.pacer.note_group(100)
    else:
        (removing.directory.pacer.stop if event == "a stop" else removing.directory.abandon)()

    assert 2 not in sizes_until_freed(removing, tmp_path)


@pytest.mark.parametrize("other", ["a hard link", "a reader", "a memory map"])
def test_a_removed_file_stays_whole_for(removing, tmp_path, other):
    with ExitStack() as stack:
        file = stack.enter_context((tmp_path / "large").open("rb"))
        if other == "a hard link":
            os.link(tmp_path / "large", tmp_path / "snapshot")
            size = lambda: (tmp_path / "snapshot").stat().st_size  # noqa: E731
        elif other == "a memory map":
            size = stack.enter_context(mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ)).size
        else:
            size = lambda: file.seek(0, os.SEEK_END)  # noqa: E731
        if other != "a reader":
            file.close()

        removing.settle()

        assert (False, 4 * FREED_BYTES) == ((tmp_path / "large").exists(), size())
