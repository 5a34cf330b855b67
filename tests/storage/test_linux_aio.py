"""Asynchronous writes of the real kernel. `tests/faults/test_journal_io.py` shows that they are synced."""

import errno
import os
import random
import select
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, nullcontext
from pathlib import Path

import pytest

from kbroker.storage.files import page_cache
from kbroker.storage.files.disk import RealDisk

BLOCK = 4096
FILE_BYTES = 1 << 20

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="needs Linux")


class Loop:
    """A `Net` that watches one descriptor."""

    watched = None

    def watch(self, sock, read):
        self.watched = sock, read

    def forget(self, sock):
        self.watched = None

    def serve(self):
        sock, read = self.watched
        poll = select.poll()
        poll.register(sock, select.POLLIN)
        assert poll.poll(60_000)
        read()


@pytest.fixture
def path(tmp_path):
    with closing(RealDisk().open(f"{tmp_path}/f", create=True)) as file:
        file.write_uncached([bytes(FILE_BYTES)], 0)
        file.sync()
    return file.path


@pytest.fixture
def loop():
    return Loop()


@pytest.fixture
def writer(path, loop, monkeypatch):
    monkeypatch.setattr(
        "kbroker.storage.files.linux_aio.RWF_NOWAIT", 0
    )  # a busy machine could refuse a write
    try:
        opened = RealDisk().async_writer(loop, [path])
    except OSError as error:
        pytest.skip(f"no asynchronous I/O here: {error.strerror}")
    yield opened
    if loop.watched:
        opened.close()


def descriptors_of(path):
    return [each for each in os.listdir("/proc/self/fd") if os.path.realpath(f"/proc/self/fd/{each}") == path]


def contexts():
    return Path("/proc/self/maps").read_text().count("[aio]")


@pytest.mark.parametrize("size", [BLOCK, FILE_BYTES - BLOCK])
def test_a_write_lands_at_its_position_and_the_loop_is_told(writer, path, loop, size):
    data, results = random.Random(1).randbytes(size), []

    writer.begin(path, [data[:7], b"", data[7:]], BLOCK, results.append)
    assert [] == results
    loop.serve()

    assert [None] == results
    assert (bytes(BLOCK) + data).ljust(FILE_BYTES, b"\0") == Path(path).read_bytes()


def test_the_loop_is_told_of_each_write_once_while_threads_wait_for_it(writer, path, loop):
    results, waits = [], []

    with ThreadPoolExecutor(2) as threads:
        for number in range(50):
            writer.begin(path, [bytes([number]) * BLOCK], number * BLOCK, results.append)
            waits += [threads.submit(writer.wait), threads.submit(writer.wait)]
            loop.serve()

    assert ([None] * 50, {None}) == (results, {each.result() for each in waits})
    assert bytes(range(50)) == Path(path).read_bytes()[: 50 * BLOCK : BLOCK]


def test_the_error_of_a_write_reaches_a_waiter_and_the_loop(writer, path, loop):
    results = []

    writer.begin(path, [b"no whole block"], 0, results.append)
    error = writer.wait()
    loop.serve()

    assert [error] == results
    assert error.errno in (errno.EINVAL, errno.EAGAIN)


def test_closing_waits_for_the_write_and_frees_the_context_and_the_descriptors(writer, path, loop):
    before = contexts()
    writer.begin(path, [b"x" * FILE_BYTES], 0, pytest.fail)

    writer.close()

    assert (before - 1, [], None) == (contexts(), descriptors_of(path), loop.watched)
    assert b"x" * FILE_BYTES == Path(path).read_bytes()


@pytest.mark.parametrize(("number", "call"), [(0, "io_setup"), (3, "io_getevents")])
def test_a_refused_call_is_named_before_any_write(writer, path, loop, monkeypatch, number, call):
    from kbroker.storage.files.linux_aio import _CALLS

    writer.close()
    before, calls = contexts(), list(_CALLS[os.uname().machine])
    calls[number] = 9999  # no such call
    monkeypatch.setitem(_CALLS, os.uname().machine, tuple(calls))

    with pytest.raises(OSError, match=f"the system refuses {call}"):
        RealDisk().async_writer(loop, [path])

    assert (before, []) == (contexts(), descriptors_of(path))


@pytest.mark.parametrize(
    ("name", "value", "reason"),
    [("linux_version", [4, 4], "needs Linux 4.14"), ("file_system_type", 0x9123683E, "neither ext4 nor xfs")],
    ids=["gVisor", "btrfs"],
)
def test_a_system_without_such_writes_says_why_and_nothing_stays_open(
    writer, path, loop, monkeypatch, name, value, reason
):
    writer.close()
    monkeypatch.setattr(page_cache, name, lambda *_: value)

    with pytest.raises(OSError, match=reason):
        RealDisk().async_writer(loop, [path])

    assert ([], None) == (descriptors_of(path), loop.watched)


@pytest.mark.parametrize(
    ("kind", "version", "is_used"),
    [("EXT4", [5, 4], False), ("EXT4", [5, 5], True), ("XFS", [4, 14], True)],
)
def test_ext4_needs_a_newer_kernel_than_xfs(writer, path, loop, monkeypatch, kind, version, is_used):
    writer.close()
    monkeypatch.setattr(page_cache, "file_system_type", lambda _: getattr(page_cache, kind))
    monkeypatch.setattr(page_cache, "linux_version", lambda: version)

    with nullcontext() if is_used else pytest.raises(OSError, match=r"on ext4 it needs Linux 5\.5"):
        RealDisk().async_writer(loop, [path]).close()
