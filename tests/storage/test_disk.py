"""The real disk: handles that open on use, whole writes, maps, locks."""

from __future__ import annotations

import errno
import fcntl
import os
import random
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from io import FileIO
from itertools import pairwise
from pathlib import Path
from typing import Any

import pytest

from kbroker.node.startup import disk_refusal
from kbroker.seams import NotOpened
from kbroker.storage.files import disk as disk_module
from kbroker.storage.files import page_cache
from kbroker.storage.files.disk import RealDisk
from kbroker.storage.files.failures import FoldersNotSynced
from kbroker.storage.files.removed_file import RealRemovedFile
from kbroker.storage.flushing.file_sync import sync_and_close
from kbroker.storage.log_folder import LogFolder
from kbroker.storage.segments import scan
from tests.support.storage import TOPIC_ID, TP, Broker, batch


@pytest.mark.parametrize("call", ["open", "close"])
def test_a_thread_that_hangs_in_opening_or_closing_a_file_holds_up_no_other_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, call: str
) -> None:
    disk, real, hangs, may_go_on = RealDisk(), getattr(os, call), threading.Event(), threading.Event()
    other = disk.open(str(tmp_path / "other"), create=True)
    other.append([b"abc"])

    def hanging(*arguments: Any) -> Any:
        hangs.set()
        may_go_on.wait(60)
        return real(*arguments)

    with ThreadPoolExecutor() as threads, monkeypatch.context() as patch:
        patch.setattr(os, call, hanging)
        slow = threads.submit(lambda: disk.open(str(tmp_path / "slow"), create=True).close())
        try:
            assert hangs.wait(30)
            assert 3 == threads.submit(other.read_into, memoryview(bytearray(3)), 0).result(30)
        finally:
            may_go_on.set()
        slow.result(30)


def test_closing_a_removed_file_does_not_wait_for_the_sync_of_its_step(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "a").write_bytes(b"abc")
    syncs, may_end = threading.Event(), threading.Event()
    monkeypatch.setattr(os, "fsync", lambda _: (syncs.set(), may_end.wait(60)))
    with FileIO(tmp_path / "a", "r+") as held, ThreadPoolExecutor() as threads:
        file = RealRemovedFile(held)
        step = threads.submit(file.shrink)
        try:
            assert syncs.wait(30)
            threads.submit(file.close).result(30)
            assert not held.closed
        finally:
            may_end.set()
        step.result(30)
        assert held.closed


def test_two_threads_that_open_a_file_at_once_keep_one_descriptor(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "a").write_bytes(b"abc")
    file, both, real, opened = RealDisk().open(str(tmp_path / "a")), threading.Barrier(2), os.open, []

    def open_together(*arguments: Any) -> int:
        opened.append(fd := real(*arguments))
        both.wait(30)
        return fd

    with ThreadPoolExecutor() as threads, monkeypatch.context() as patch:
        patch.setattr(os, "open", open_together)
        reads = [threads.submit(file.read_into, memoryview(bytearray(3)), 0) for _ in range(2)]
        assert [3, 3] == [each.result(60) for each in reads]
    file.close()

    for fd in opened:
        with pytest.raises(OSError, match="Bad file descriptor"):
            os.fstat(fd)


def test_a_handle_appends_where_the_file_ends_and_never_cuts_it(tmp_path: Path) -> None:
    path = str(tmp_path / "a")
    (tmp_path / "a").write_bytes(b"old")
    file = RealDisk().open(path, create=True)

    file.append([b"1", memoryview(b"23")])
    file.append([b"4"])

    assert b"old1234" == (tmp_path / "a").read_bytes()
    assert 7 == file.size


def test_only_the_last_small_write_is_kept_in_memory(tmp_path: Path) -> None:
    file = RealDisk().open(str(tmp_path / "a"), create=True)
    large = bytes(disk_module.LAST_WRITE_BYTES_MAX + 1)

    for part in (b"one", b"two", large, memoryview(bytearray(b"reused"))):
        file.append([part])

    assert b"two" == file.from_memory(3, 3)
    others = [(0, 3), (3, 2), (3, 4), (6, len(large)), (6 + len(large), 6)]
    assert [None] * 5 == [file.from_memory(at, size) for at, size in others]


def test_a_write_that_was_truncated_is_not_served_from_memory(tmp_path: Path) -> None:
    file = RealDisk().open(str(tmp_path / "a"), create=True)
    file.append([b"old"])

    file.truncate(0)
    file.append([b"n", b"ew"])

    assert None is file.from_memory(0, 3)


def test_a_write_that_was_overwritten_is_not_served_from_memory(tmp_path: Path) -> None:
    file = RealDisk().open(str(tmp_path / "a"), create=True)
    file.append([b"old"])

    file.write_at([b"new"], 0)

    assert None is file.from_memory(0, 3)


def test_a_limited_number_of_files_keep_their_last_write(tmp_path: Path) -> None:
    disk = RealDisk(open_files_max=8)
    files = [disk.open(f"{tmp_path}/{n}", create=True) for n in range(disk_module.LAST_WRITES_MAX + 2)]

    for file in files:
        file.append([b"one"])
        file.append([b"two"])

    assert [None, None] + [b"two"] * (len(files) - 2) == [file.from_memory(3, 3) for file in files]


def test_more_parts_than_the_system_takes_are_written(tmp_path: Path) -> None:
    file = RealDisk().open(str(tmp_path / "a"), create=True)
    parts = [b"%d," % number for number in range(3000)]

    file.append(parts)

    assert b"".join(parts) == (tmp_path / "a").read_bytes()


def test_a_short_write_is_continued(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def short(fd: int, parts: list[bytes], at: int) -> int:
        return os.pwrite(fd, b"".join(parts)[:2], at)

    monkeypatch.setattr(disk_module.os, "pwritev", short)
    file = RealDisk().open(str(tmp_path / "a"), create=True)

    file.append([b"abc", b"", b"defgh"])

    assert b"abcdefgh" == (tmp_path / "a").read_bytes()


def test_idle_files_are_closed_when_the_process_runs_out_of_descriptors(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    disk = RealDisk()
    first = disk.open(str(tmp_path / "a"), create=True)
    second = disk.open(str(tmp_path / "b"), create=True)
    second.close()
    really = os.open

    def scarce(*what: Any) -> int:
        if len(disk._open) >= 1:
            raise OSError(errno.EMFILE, "too many open files")
        return really(*what)

    monkeypatch.setattr(disk_module.os, "open", scarce)
    second.append([b"1"])
    first.append([b"2"])
    first._users = 1
    with pytest.raises(NotOpened):
        second.sync()
    with pytest.raises(NotOpened):
        disk.sync_dir(str(tmp_path))
    assert first in disk._open


def test_a_held_folder_and_its_file_need_no_further_descriptor(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    disk = RealDisk(open_files_max=1)
    file = disk.open(str(tmp_path / "a"), create=True)
    file.append([b"12"])
    held = disk.hold(str(tmp_path), file)
    disk.open(str(tmp_path / "b"), create=True)

    def scarce(*what: Any) -> int:
        raise OSError(errno.EMFILE, "too many open files")

    monkeypatch.setattr(disk_module.os, "open", scarce)
    file.truncate(1)
    held.sync()
    held.close()
    file.close()

    assert (b"1", False) == ((tmp_path / "a").read_bytes(), file in disk._open)


def test_a_file_that_could_not_be_opened_for_a_write_is_closed_like_any_other(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    disk = RealDisk()
    file = disk.open(str(tmp_path / "a"), create=True)
    file.close()

    def scarce(*what: Any) -> int:
        raise OSError(errno.EMFILE, "too many open files")

    with monkeypatch.context() as patch:
        patch.setattr(disk_module.os, "open", scarce)
        with pytest.raises(NotOpened):
            file.append([b"1"])
    file.sync()
    file.close()

    assert not disk._open


def test_descriptors_are_bounded_and_files_go_on_working(tmp_path: Path) -> None:
    disk = RealDisk(open_files_max=16)
    files = [disk.open(str(tmp_path / str(number)), create=True) for number in range(100)]
    for _ in range(2):
        for number, file in enumerate(files):
            file.append([b"%03d" % number])
            assert len(disk._open) <= 16
    for number, file in enumerate(files):
        assert b"%03d" % number * 2 == (tmp_path / str(number)).read_bytes()
        file.close()
    assert not disk._open


def test_threads_may_read_and_sync_while_the_loop_appends(tmp_path: Path) -> None:
    disk = RealDisk(open_files_max=2)
    files = [disk.open(str(tmp_path / str(number)), create=True) for number in range(6)]
    for file in files:
        file.append([b"x" * 100])
    errors: list[BaseException] = []

    def work() -> None:
        try:
            for _ in range(100):
                for file in files:
                    assert 100 == file.read_into(memoryview(bytearray(100)), 0)
        except BaseException as error:
            errors.append(error)

    threads = [threading.Thread(target=work) for _ in range(3)]
    for thread in threads:
        thread.start()
    for _ in range(50):
        for file in files:
            file.append([b"y"])
    for thread in threads:
        thread.join(60)
    assert [] == errors


def test_reading_ends_at_the_end_of_the_file(tmp_path: Path) -> None:
    (tmp_path / "a").write_bytes(b"abcdef")
    file = RealDisk().open(str(tmp_path / "a"))
    view = memoryview(bytearray(10))

    assert 4 == file.read_into(view, 2)
    assert b"cdef" == bytes(view[:4])
    assert 0 == file.read_into(view, 6)
    assert 4 == file.read_into(view, 2, wait=False)


@pytest.mark.skipif(not Path("/proc/self/maps").exists(), reason="needs Linux's list of a process's maps")
def test_a_file_is_unmapped_when_it_was_not_read_between_two_looks(tmp_path: Path) -> None:
    disk = RealDisk()
    files = idle, busy = [disk.open(str(tmp_path / name), create=True) for name in ("idle", "busy")]
    for file in files:
        file.append([b"abc"])
        file.map(3)
    assert disk.drop_idle_maps() is None

    busy.map(3)
    unmap = disk.drop_idle_maps()
    unmap()

    assert [busy] == [file for file in files if file.path in Path("/proc/self/maps").read_text()]
    assert b"abc" == bytes(idle.map(3))


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux is asked for its page cache")
def test_bytes_are_not_cached_while_pages_between_their_ends_are_missing(tmp_path: Path) -> None:
    file = RealDisk().open(str(tmp_path / "a"), create=True)
    file.append([b"a" * 10_000])
    file.truncate(64 << 20)  # a hole has no pages
    file.append([b"z" * 10_000])

    assert file.is_cached(1, 9_999)
    assert file.is_cached(file.size - 9_999, 9_999)
    assert not file.is_cached(1, file.size - 1)


def test_written_bytes_count_as_cached_where_the_system_does_not_say(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(page_cache, "is_resident", lambda mapped: None)
    file = RealDisk().open(str(tmp_path / "a"), create=True)
    file.append([b"abc"])

    assert file.is_cached(0, 3)


def test_a_map_grows_with_the_file_and_outlives_it(tmp_path: Path) -> None:
    file = RealDisk(maps_max=1).open(str(tmp_path / "a"), create=True)
    assert file.map(0) is None
    file.append([b"abc"])
    first = file.map(3)
    assert first is not None
    assert first is file.map(2)
    file.append([b"def"])
    second = file.map(6)
    assert second is not None
    assert b"abcdef" == bytes(second[:6])
    file.close()
    assert b"abc" == bytes(first[:3])
    assert file.map(7) is None


def test_a_lock_is_exclusive_until_released(tmp_path: Path) -> None:
    disk = RealDisk()
    held = disk.lock(str(tmp_path / "lock"))
    with pytest.raises(BlockingIOError):
        disk.lock(str(tmp_path / "lock"))
    held.release()
    held.release()
    disk.lock(str(tmp_path / "lock")).release()


def test_a_write_at_a_position_replaces_bytes_and_may_extend_the_file(tmp_path: Path) -> None:
    file = RealDisk().open(str(tmp_path / "file"), create=True)
    file.append([b"abcd"])

    file.write_at([b"X"], 1)
    file.write_at([b"Y", b"Z"], 3)

    assert (b"aXcYZ", 5) == ((tmp_path / "file").read_bytes(), file.size)
    file.close()


def test_no_sync_of_a_file_succeeds_after_one_has_failed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(fd: int) -> None:
        monkeypatch.undo()
        raise OSError(errno.EIO, "a write failed")

    file = RealDisk().open(str(tmp_path / "file"), create=True)
    monkeypatch.delattr(fcntl, "F_FULLFSYNC", raising=False)
    monkeypatch.setattr(os, "fdatasync", fail, raising=False)

    for _ in range(2):
        with pytest.raises(OSError, match="a write failed"):
            file.sync()
    file.close()


def written_and_closed(tmp_path: Path) -> Any:
    """Return a segment with two batches, whose descriptor another file has taken before any sync."""
    disk = RealDisk(open_files_max=1)
    file = disk.open(str(tmp_path / "a.log"), create=True)
    file.append([batch(b"one").view, batch(b"two").view])
    disk.open(str(tmp_path / "b.log"), create=True)
    return file


def test_a_write_that_was_lost_while_its_descriptor_was_closed_fails_the_sync(tmp_path: Path) -> None:
    """Linux forgets the error with the file's inode. Its pages are gone then, and a read finds zeros."""
    file = written_and_closed(tmp_path)
    with open(file.path, "r+b") as lost:
        lost.seek(-5, os.SEEK_END)
        lost.write(bytes(5))

    for _ in range(2):
        with pytest.raises(OSError, match="the disk has lost a write"):
            sync_and_close(file)


def test_only_bytes_written_before_a_descriptor_was_closed_make_a_sync_read(tmp_path: Path) -> None:
    file, checked = written_and_closed(tmp_path), []
    size = file.size

    for _ in range(2):
        file.sync(lambda _, first, after: checked.append((first, after)))
        file.append([batch(b"more").view])

    assert [(0, size)] == checked


def test_a_truncation_during_the_check_of_a_sync_is_no_failure(tmp_path: Path) -> None:
    def check(file: Any, first: int, after: int) -> None:
        file.truncate(0)
        scan.check_written(file, first, after)

    file = written_and_closed(tmp_path)
    file.sync(check)

    assert 0 == file.size


def test_a_lost_write_of_a_new_partitions_metadata_fails_its_first_flush(tmp_path: Path) -> None:
    directory = Broker(RealDisk(), str(tmp_path)).directory
    file = LogFolder(directory.context, TP, TOPIC_ID).make()
    Path(file.path).write_bytes(bytes(file.size))

    with pytest.raises(OSError, match="the disk has lost a write"):
        sync_and_close(file)


@pytest.fixture
def macos_calls(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Give this process F_FULLFSYNC and no fdatasync. Return the syncs that are called from now on."""
    calls: list[str] = []
    monkeypatch.delattr(os, "fdatasync", raising=False)
    monkeypatch.setattr(fcntl, "F_FULLFSYNC", 51, raising=False)
    monkeypatch.setattr(fcntl, "fcntl", lambda fd, command: calls.append("F_FULLFSYNC"))
    monkeypatch.setattr(os, "fsync", lambda fd: calls.append("fsync"))
    return calls


def refusing(code: int) -> Any:
    def call(*_: object) -> None:
        raise OSError(code, os.strerror(code))

    return call


def sync_a_file_and_its_folder(folder: Path) -> None:
    disk = RealDisk()
    file = disk.open(str(folder / "a"), create=True)
    file.sync()
    file.close()
    disk.sync_dir(str(folder))


def test_on_macos_files_and_folders_are_flushed_from_the_drives_cache(tmp_path: Path, macos_calls) -> None:
    sync_a_file_and_its_folder(tmp_path)

    assert ["F_FULLFSYNC", "F_FULLFSYNC"] == macos_calls


def test_a_volume_without_fullfsync_gets_fsync(tmp_path: Path, macos_calls, monkeypatch) -> None:
    monkeypatch.setattr(fcntl, "fcntl", refusing(errno.ENOTSUP))

    sync_a_file_and_its_folder(tmp_path)

    assert ["fsync", "fsync"] == macos_calls


def test_a_failed_fullfsync_is_not_repeated_as_fsync(tmp_path: Path, macos_calls, monkeypatch) -> None:
    monkeypatch.setattr(fcntl, "fcntl", refusing(errno.EIO))

    with pytest.raises(OSError, match="Input/output error"):
        sync_a_file_and_its_folder(tmp_path)
    assert [] == macos_calls


def test_a_volume_that_cannot_sync_a_folder_says_so(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.delattr(fcntl, "F_FULLFSYNC", raising=False)
    monkeypatch.setattr(os, "fsync", refusing(errno.EINVAL))

    with pytest.raises(FoldersNotSynced) as caught:
        RealDisk().sync_dir(str(tmp_path))

    assert (
        "the data directory /data cannot be used (its file system cannot sync a folder). "
        "To fix this, keep the data on a local "
        "file system, or in a named Docker volume, or use another data directory (--data-dir)"
    ) == str(disk_refusal(caught.value, "/data"))


def test_a_file_system_is_not_synced_whole_while_more_bytes_wait_than_the_caller_allows(
    tmp_path: Path, monkeypatch
) -> None:
    monkeypatch.setattr(page_cache, "dirty_bytes", lambda: 1000)
    monkeypatch.setattr(page_cache, "sync_file_system", lambda fd: True)

    assert [False, True] == [RealDisk().sync_file_system(str(tmp_path), most) for most in (999, 1000)]


@pytest.mark.parametrize("refused", [False, True], ids=["direct", "without direct I/O"])
def test_an_uncached_write_of_any_parts_is_read_back_between_cached_ones(tmp_path, monkeypatch, refused):
    def refuse_direct(fd, command, flags=0, call=fcntl.fcntl):
        if command == fcntl.F_SETFL and flags & getattr(os, "O_DIRECT", 0):
            raise OSError(errno.EINVAL, "Invalid argument")
        return call(fd, command, flags)

    if refused:
        monkeypatch.setattr(fcntl, "fcntl", refuse_direct)
    disk = RealDisk()
    file, data = disk.open(f"{tmp_path}/f", create=True), random.Random(1).randbytes(9 << 20)
    file.write_at([b"a" * 8192], 0)
    cuts = [0, 1, 1, 70_000, 2 << 20, (9 << 20) - 3, 9 << 20]

    file.write_uncached([data[at:after] for at, after in pairwise(cuts)], 4096)
    file.write_at([b"z"], 4096 + len(data))
    file.sync()
    file.close()

    assert (4097 + len(data), b"a" * 4096 + data + b"z") == (file.size, (tmp_path / "f").read_bytes())
    assert disk._writes_direct == (not refused) or not has_direct_io(tmp_path / "f")


def has_direct_io(path):
    try:
        os.close(os.open(path, os.O_RDONLY | os.O_DIRECT))
    except (AttributeError, OSError):
        return False
    return True


def test_folders_on_one_volume_have_one_volume_id(tmp_path):
    (tmp_path / "other").mkdir()
    here, beside, elsewhere = (
        RealDisk().volume_id(str(each)) for each in (tmp_path, tmp_path / "other", "/dev")
    )

    assert here == beside != elsewhere
