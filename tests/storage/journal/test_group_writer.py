"""The choice between asynchronous I/O and the journal's thread, and what meets a write that the kernel has not ended."""

from __future__ import annotations

import errno
from itertools import repeat
from unittest.mock import patch

import pytest

from kbroker.storage.journal.group_writer import REFUSALS_MAX, SLOW_SECONDS, THREAD_SECONDS
from tests.support.journalled import JOURNAL_FILES, Logs
from tests.support.memory_disk import MemoryAsyncWriter


@pytest.fixture
def logs() -> Logs:
    """Logs whose journal takes 30 small groups before it grows."""
    logs = Logs().start(journal_bytes=1 << 30)
    for _ in range(32):
        logs.write()
    return logs


@pytest.fixture
def unprobed() -> Logs:
    """Logs whose journal has one group, which the thread has written, and room for the next two."""
    logs = Logs().start(journal_bytes=1 << 30)
    assert "thread" == written_by(logs)
    return logs


def written_by(logs: Logs, **record) -> str:
    syncs, async_writes = logs.journal.syncs, logs.journal.writer.async_writes
    logs.write(**record)
    assert syncs + 1 == logs.journal.syncs
    return "kernel" if logs.journal.writer.async_writes > async_writes else "thread"


def begin_group(logs: Logs) -> None:
    logs.append(0)
    logs.broker.turn.run()


def fail_once(logs: Logs, operation: str, code: int) -> None:
    codes = iter([code])
    logs.disk.fail = lambda what, path: (
        next(codes, None) if (what, path) == (operation, JOURNAL_FILES[0]) else None
    )


def test_the_thread_grows_the_file_and_the_kernel_writes_within_it(caplog):
    caplog.set_level("INFO")
    logs = Logs().start(journal_bytes=1 << 30)

    assert ["thread", "kernel", "kernel", "thread", "kernel"] == [written_by(logs) for _ in range(5)]
    assert 1 == caplog.text.count("journal uses asynchronous I/O")


def test_a_large_group_makes_room_for_the_kernel_within_the_journals_size():
    logs = Logs(partitions=8).start(journal_bytes=2 << 20)

    assert ["thread", *["kernel"] * 5] == [written_by(logs, size=20_000) for _ in range(6)]
    assert 1 << 20 == logs.disk.size(JOURNAL_FILES[0])
    logs.power_cut()
    logs.check()


def test_the_kernel_writes_once_a_lack_of_descriptors_is_over():
    logs = Logs().start(journal_bytes=1 << 30)
    with patch.object(MemoryAsyncWriter, "__init__", side_effect=OSError(errno.EMFILE, "too many")):
        assert ["thread"] * 2 == [written_by(logs) for _ in range(2)]

    logs.broker.clock.advance(round(1000 * THREAD_SECONDS) + 1)

    assert "kernel" == written_by(logs)


def test_the_log_says_once_why_a_thread_writes(caplog):
    def refuse(paths):
        raise OSError(errno.EPERM, "the system refuses io_setup")

    caplog.set_level("INFO")
    logs = Logs().start(open_async=refuse)

    assert ["thread"] * 3 == [written_by(logs) for _ in range(3)]
    assert 1 == caplog.text.count('reason="the system refuses io_setup"')


def test_the_log_does_not_announce_asynchronous_writes_that_the_file_system_refuses(caplog):
    caplog.set_level("INFO")
    logs = Logs().start()
    logs.disk.async_refusals = repeat(errno.EOPNOTSUPP)

    assert ["thread"] * 3 == [written_by(logs) for _ in range(3)]
    assert (1, 1) == (caplog.text.count("journal uses"), caplog.text.count("journal uses a thread"))


def test_the_kernel_writes_a_block_of_zeros_behind_the_live_groups_before_its_first_group(unprobed):
    logs, writes, begin = unprobed, [], MemoryAsyncWriter.begin

    def recorded(writer, path, parts, at, done):
        writes.append((at, b"".join(parts) == bytes(4096)))
        begin(writer, path, parts, at, done)

    with patch.object(MemoryAsyncWriter, "begin", recorded):
        assert ["kernel"] * 2 == [written_by(logs) for _ in range(2)]

    assert [(8192, True), (8192, False), (12288, False)] == writes


def test_the_thread_writes_all_groups_where_asynchronous_writes_end_with_an_io_error(unprobed, caplog):
    caplog.set_level("INFO")
    logs = unprobed
    logs.disk.async_refusals = repeat(errno.EIO)

    assert ["thread"] * 4 == [written_by(logs) for _ in range(4)]
    assert (None, 1) == (logs.directory.health.failed, caplog.text.count('reason="a test write has failed'))
    logs.power_cut()
    logs.check()


def test_a_refused_probe_is_repeated_before_the_kernel_gets_a_group(unprobed):
    logs = unprobed
    logs.disk.async_refusals = iter([errno.EAGAIN, errno.EIO])

    assert ["thread"] * 4 == [written_by(logs) for _ in range(4)]
    assert logs.directory.health.failed is None


def test_the_kernel_writes_once_a_probe_is_no_longer_refused(unprobed):
    unprobed.disk.async_refusals = iter([errno.EAGAIN])

    assert ["thread", "kernel"] == [written_by(unprobed) for _ in range(2)]


@pytest.mark.parametrize("operation", ["write", "sync"])
def test_a_disk_that_fails_the_probe_and_the_thread_fails_the_directory(unprobed, operation):
    logs, before = unprobed, unprobed.acknowledged[0]
    logs.disk.fail = lambda what, path: errno.EIO if what == operation and path in JOURNAL_FILES else None

    logs.write(0)

    assert (before, True) == (logs.acknowledged[0], logs.directory.health.failed is not None)
    logs.power_cut("torn")
    logs.check()


def test_the_first_group_after_a_good_probe_is_not_repeated(unprobed):
    logs, before = unprobed, unprobed.acknowledged[0]
    logs.disk.async_refusals = iter([None, errno.EIO])

    logs.write(0)

    assert (before, True) == (logs.acknowledged[0], logs.directory.health.failed is not None)


@pytest.mark.parametrize("erase", [False, True])
@pytest.mark.parametrize("code", [None, errno.EIO])
def test_a_retirement_may_overtake_a_probe_whatever_its_result(unprobed, code, erase):
    logs = unprobed
    logs.disk.async_refusals = iter([code])
    begin_group(logs)

    logs.journal.retire_now(erase=erase)
    logs.settle()

    assert (None, logs.logs[0].end) == (logs.directory.health.failed, logs.acknowledged[0])
    logs.write()
    logs.power_cut()
    logs.check()


def test_the_thread_writes_a_group_that_is_too_large_for_the_kernel(logs, monkeypatch):
    monkeypatch.setattr(MemoryAsyncWriter, "bytes_max", 4096)

    assert ["thread", "kernel"] == [written_by(logs, size=2000), written_by(logs)]


@pytest.mark.parametrize(
    ("code", "afterwards"),
    [
        (errno.EAGAIN, "kernel"),
        (errno.ENOSPC, "kernel"),
        (errno.EINVAL, "thread"),
        (errno.EOPNOTSUPP, "thread"),
    ],
)
def test_the_thread_writes_a_group_that_the_kernel_has_refused(logs, code, afterwards):
    logs.disk.async_refusals = iter([code])

    assert ["thread", afterwards] == [written_by(logs), written_by(logs)]
    logs.power_cut()
    logs.check()


def test_the_thread_writes_a_group_that_could_not_be_submitted(logs, monkeypatch):
    def refuse(*arguments):
        raise OSError(errno.ENOMEM, "no buffer")

    monkeypatch.setattr(MemoryAsyncWriter, "begin", refuse)

    assert "thread" == written_by(logs)


def test_a_kernel_that_keeps_refusing_is_not_asked_for_a_moment(logs):
    logs.disk.async_refusals = repeat(errno.EAGAIN, REFUSALS_MAX)

    assert {"thread"} == {written_by(logs) for _ in range(REFUSALS_MAX + 2)}
    logs.broker.clock.advance(round(1000 * THREAD_SECONDS) + 1)
    assert "kernel" == written_by(logs)


def test_the_thread_writes_for_a_moment_after_a_slow_group(logs):
    begin_group(logs)
    logs.broker.clock.advance(round(2000 * SLOW_SECONDS))
    logs.settle()

    assert "thread" == written_by(logs)
    logs.broker.clock.advance(round(1000 * THREAD_SECONDS) + 1)
    assert "kernel" == written_by(logs)


@pytest.mark.usefixtures("both_journal_writers")
@pytest.mark.parametrize(
    ("operation", "code", "fails"),
    [
        ("write", errno.EIO, True),
        ("sync", errno.EIO, True),
        ("write", errno.ENOSPC, False),
        ("sync", errno.ENOSPC, True),
    ],
)
def test_a_failing_or_full_disk_means_the_same_to_both_writers(logs, operation, code, fails):
    before = logs.acknowledged[0]
    logs.disk.fail = lambda what, path: code if what == operation and path in JOURNAL_FILES else None

    logs.write(0)

    assert (fails, before + (not fails)) == (logs.directory.health.failed is not None, logs.acknowledged[0])
    logs.power_cut("torn")
    logs.check()


def test_a_write_that_the_disk_has_failed_is_not_repeated(logs):
    before = logs.acknowledged[0]
    fail_once(logs, "sync", errno.EIO)

    logs.write(0)

    assert (before, True) == (logs.acknowledged[0], logs.directory.health.failed is not None)


def test_headers_and_truncations_wait_for_the_kernels_write(logs):
    begin_group(logs)
    since = logs.disk.operations

    logs.journal.retire_now(erase=True)
    logs.settle()

    done = [what for what, path in logs.disk.log[since:] if path == JOURNAL_FILES[0]]
    assert ["write", "sync", "write", "sync", "truncate", "sync"] == done
    assert logs.logs[0].end == logs.acknowledged[0]
    logs.power_cut()
    logs.check()


def test_a_retirement_that_meets_a_failed_write_of_the_kernel_fails_too(logs):
    begin_group(logs)
    fail_once(logs, "sync", errno.EIO)

    with pytest.raises(OSError, match="sync failed"):
        logs.journal.retire_now()

    logs.power_cut()
    logs.check()


def test_the_kernel_writes_nothing_after_the_directory_is_released(logs):
    begin_group(logs)
    before = logs.acknowledged[0]

    logs.directory.abandon()
    since = logs.disk.operations
    logs.settle()

    assert ([], before) == (logs.disk.log[since:], logs.acknowledged[0])
