"""The lock of a log directory: who is kept out by it, and who keeps us out, whatever kind of lock they use."""

from __future__ import annotations

import errno
import fcntl
import os
import subprocess
import sys
from pathlib import Path

import pytest

from kbroker.errors import StartError
from kbroker.storage.files import locks
from kbroker.storage.files.locks import RealLock
from tests.support.memory_disk import MemoryDisk
from tests.support.storage import Broker

LIMIT_S = 30

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="elsewhere both kinds of lock are one")

# Another program: takes the lock as its first argument says, tells how that went, and keeps it until its stdin ends.
OTHER = """
import fcntl, sys
file = open(sys.argv[2], "r+")
try:
    getattr(fcntl, sys.argv[1])(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
except BlockingIOError:
    print("refused", flush=True)
else:
    print("taken", flush=True)
    sys.stdin.read()
"""
KINDS = ["lockf", "flock"]  # Java's, and that of kbroker's first version


@pytest.fixture
def other(path):
    """Start another program that wants the lock; its answer."""
    started = []

    def start(kind: str) -> str:
        argv = [sys.executable, "-c", OTHER, kind, str(path)]
        process = subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        started.append(process)
        return process.stdout.readline().strip()

    start.processes = started
    yield start
    for process in started:
        process.communicate(timeout=LIMIT_S)


@pytest.fixture
def path(tmp_path: Path) -> str:
    (tmp_path / ".lock").touch()
    return str(tmp_path / ".lock")


@pytest.mark.parametrize("kind", KINDS)
def test_another_program_is_kept_out_by_either_kind_of_lock(path, other, kind):
    lock = RealLock(path)
    assert "refused" == other(kind)

    lock.release()
    assert "taken" == other(kind)


@pytest.mark.parametrize("kind", KINDS)
def test_either_kind_of_lock_of_another_program_keeps_us_out_and_is_named(path, other, kind):
    assert "taken" == other(kind)

    with pytest.raises(BlockingIOError) as caught:
        RealLock(path)
    assert f"process {other.processes[0].pid}" == caught.value.strerror


def test_a_second_broker_of_this_process_is_refused_and_takes_nothing_from_the_first(path, other):
    """An ordinary record lock is lost when any descriptor of the file is closed."""
    lock = RealLock(path)
    with pytest.raises(BlockingIOError) as caught:
        RealLock(path)
    Path(path).read_bytes()

    assert "another broker in this process" == caught.value.strerror
    assert ["refused", "refused"] == [other(kind) for kind in KINDS]
    lock.release()


def test_a_link_to_the_folder_is_no_way_around_the_lock(path, tmp_path):
    lock = RealLock(path)
    link = tmp_path.with_name(f"{tmp_path.name}-link")
    link.symlink_to(tmp_path)
    with pytest.raises(BlockingIOError):
        RealLock(f"{link}/.lock")
    lock.release()


def test_a_child_that_got_the_descriptor_does_not_keep_the_lock(path):
    lock = RealLock(path)
    os.set_inheritable(lock._fd, True)
    child = subprocess.Popen(["cat"], stdin=subprocess.PIPE, close_fds=False)
    lock.release()

    RealLock(path).release()
    child.communicate(timeout=LIMIT_S)


def test_a_lock_whose_file_was_removed_is_not_held(path):
    lock = RealLock(path)
    assert lock.held
    os.unlink(path)
    assert not lock.held
    Path(path).touch()
    assert not lock.held
    lock.release()


def test_a_lock_whose_folder_became_a_file_is_not_held(tmp_path):
    folder = tmp_path / "data"
    folder.mkdir()
    lock = RealLock(f"{folder}/.lock")

    folder.rename(tmp_path / "moved")
    folder.touch()

    assert not lock.held
    lock.release()


def test_an_error_of_the_disk_does_not_mean_that_the_lock_is_lost(path, monkeypatch):
    def fail(_: str) -> None:
        raise OSError(errno.EIO, "Input/output error")

    lock = RealLock(path)
    with monkeypatch.context() as patch:
        patch.setattr(os, "stat", fail)
        assert lock.held
    lock.release()


def test_cleaners_of_temporary_files_find_the_folder_locked(path, tmp_path):
    """systemd-tmpfiles passes over a folder that it cannot lock for itself."""
    lock = RealLock(path)
    folder = os.open(tmp_path, os.O_RDONLY)
    with pytest.raises(BlockingIOError):
        fcntl.flock(folder, fcntl.LOCK_EX | fcntl.LOCK_NB)
    lock.release()
    fcntl.flock(folder, fcntl.LOCK_EX | fcntl.LOCK_NB)

    RealLock(path).release()  # `flock DIR kbroker start` works
    os.close(folder)


def test_the_refusal_lists_possible_holders_if_the_locks_holder_is_unknown(path, monkeypatch):
    lock = RealLock(path)
    monkeypatch.setattr(locks, "_locker", lambda fd: None)
    with pytest.raises(BlockingIOError) as caught:
        RealLock(path)

    assert "another process, or by another broker in this process" == caught.value.strerror
    lock.release()


@pytest.mark.parametrize("code", [errno.ENOLCK, errno.EINVAL])
def test_flock_alone_is_enough_without_record_locks(path, other, monkeypatch, code):
    def refuse(*_: object) -> None:
        raise OSError(code, "no record locks")

    monkeypatch.setattr(fcntl, "fcntl", refuse)
    lock = RealLock(path)

    assert "refused" == other("flock")
    lock.release()


def test_a_file_system_without_locks_is_refused_with_the_cure(monkeypatch):
    disk = MemoryDisk()

    def lock(path: str) -> None:
        raise OSError(errno.ENOLCK, "No locks available", path)

    monkeypatch.setattr(disk, "lock", lock)
    with pytest.raises(StartError, match=r"without locks .*Mount it with locking enabled"):
        Broker(disk).directory.open(0, "cluster")
