"""Small batches wait in their segment's tail while the journal syncs them: rules J11 to J16 of docs/decisions/0030.

Each rule has a scenario, and a planted defect that the scenario must find.
"""

from __future__ import annotations

import errno
from contextlib import suppress
from uuid import UUID

import pytest

from kbroker import is_compiled
from kbroker.errors import KafkaError, StartError
from kbroker.protocol.records import RecordBatch
from kbroker.seams import PooledBuffer
from kbroker.storage.active_segment import ActiveSegment
from kbroker.storage.checks.log_check import LogCheck
from kbroker.storage.checks.verification import verify
from kbroker.storage.flushing import write_buffer_reserve
from kbroker.storage.flushing.write_buffers import (
    BUFFER_DUE_BYTES,
    BUFFERED_SECONDS_MAX,
    TIMER_STEPS,
    WriteBuffers,
)
from kbroker.storage.health import DirectoryHealth
from kbroker.storage.journal import journal, live_entries, replay, segment_syncs
from kbroker.storage.log import PartitionLog
from kbroker.storage.segments import segment_file
from kbroker.storage.segments.lookup import find_now
from kbroker.storage.segments.segment_file import SegmentFile
from tests.support.journalled import JOURNAL_FILES, LARGE, Logs, segment, tp
from tests.support.memory_disk import MemoryDisk
from tests.support.storage import batch

JOURNAL_BYTES = 1 << 20
RESERVE = "/data/tails.reserve"

patches = pytest.mark.skipif(is_compiled(), reason="patches a compiled class")

pytestmark = pytest.mark.usefixtures("both_journal_writers")


def holding(partitions=3, **topic) -> Logs:
    """Return logs that have had enough traffic for tails, each with a flushed record that its segment lacks."""
    logs = Logs(partitions=partitions, **topic).start(journal_bytes=JOURNAL_BYTES)
    logs.write(size=5000)
    logs.write()
    assert all(lacks(logs, number) for number in range(partitions))
    return logs


@pytest.fixture
def logs() -> Logs:
    return holding()


def lacks(logs: Logs, number: int) -> int:
    return logs.logs[number].size - logs.disk.size(segment(number))


def wait(logs: Logs, seconds: float = BUFFERED_SECONDS_MAX) -> None:
    logs.broker.clock.advance(round(seconds * 1000))
    logs.settle()


def appends(logs: Logs, since: int) -> list[str]:
    return [path for what, path in logs.disk.log[since:] if what == "append" and path.endswith(".log")]


def kill(logs: Logs) -> None:
    logs.disk.kill()
    logs.reopen()


def test_many_small_batches_cost_their_segment_one_write(logs):
    before = logs.disk.operations
    for _ in range(20):
        logs.write()
    assert ([], [23] * 3) == (appends(logs, before), logs.acknowledged)

    wait(logs)

    assert [segment(0), segment(1), segment(2)] == sorted(appends(logs, before))
    wait(logs)
    assert (0, []) == (logs.directory.write_buffers.size, logs.broker.clock.timers)


def test_busy_partitions_take_turns_and_each_is_written_once_a_second():
    logs = Logs(partitions=2 * TIMER_STEPS).start(journal_bytes=16 << 20)
    logs.write(size=20_000)
    wait(logs, 1.01)  # the reserve grows
    steps = []

    for _ in range(2 * TIMER_STEPS):
        before = logs.disk.operations
        logs.write()
        wait(logs, BUFFERED_SECONDS_MAX / TIMER_STEPS)
        steps.append(appends(logs, before))

    assert {2} == set(map(len, steps))
    assert steps[:TIMER_STEPS] == steps[TIMER_STEPS:]
    assert set(map(segment, range(logs.partitions))) == {path for step in steps for path in step}


def test_a_large_tail_is_written_before_its_second_is_over(monkeypatch):
    monkeypatch.setattr(segment_syncs, "BACKLOG_BYTES_MAX", 8 << 20)  # a sync would write it too
    logs = Logs(partitions=1).start(journal_bytes=8 << 20)
    logs.directory.write_buffers.reserve.note_journalled(1 << 20)
    logs.settle()
    for _ in range(BUFFER_DUE_BYTES // 30_000 + 1):
        held = lacks(logs, 0)
        logs.write(size=30_000)

    assert (True, 0) == (held > BUFFER_DUE_BYTES - 30_000, lacks(logs, 0))


def test_a_released_directory_leaves_no_timer_for_its_tails(logs):
    logs.directory.abandon()

    assert [] == logs.broker.clock.timers


def test_a_batch_counts_as_written_once_a_roll_has_written_its_tail(logs):
    log = logs.logs[0]
    logs.append(0)
    log.writer.write_out()
    assert (3, 4) == (log.written, log.readable)

    log.roll()

    assert (3, 4) == (log.flushed, log.written)


def test_a_large_batch_goes_behind_the_tail_in_the_same_write(logs):
    before = logs.disk.operations

    logs.write(0, size=LARGE)

    assert ([segment(0)], 0) == (appends(logs, before), lacks(logs, 0))
    logs.power_cut()
    logs.check()


def test_the_loop_leaves_a_write_to_a_thread_while_another_one_writes_the_tail(logs):
    before = logs.disk.operations
    with logs.logs[0].segments[-1].file._lock:
        logs.append(0)
        logs.logs[0].writer.write_through()
        logs.broker.turn.run()
        assert [] == appends(logs, before)

    logs.settle()

    assert (4, 0) == (logs.acknowledged[0], lacks(logs, 0))


def test_a_thread_writes_a_large_batch_while_many_logs_share_the_journal():
    logs = holding(journal.SHARED_ENTRIES_MIN)

    logs.write(0, size=300_000)
    logs.write()

    assert [5] + [4] * 7 == logs.acknowledged
    kill(logs)
    logs.check()


def test_a_tail_gets_no_view_of_a_pooled_buffer_that_has_waited_for_a_thread(logs):
    log = logs.logs[0]
    with log.segments[-1].file._lock:  # the tail's thread writes
        logs.append(0)
        log.writer.write_through()
        logs.broker.turn.run()
    raw, pooled = batch(bytes(LARGE)).view, PooledBuffer(-1, 256 << 10)
    pooled[: len(raw)] = raw
    log.append(RecordBatch(memoryview(pooled)[: len(raw)]), 0)

    logs.settle()

    assert (5, 0) == (log.flushed, lacks(logs, 0))


@patches
def test_a_thread_reads_while_the_loop_begins_a_tail(logs, monkeypatch):
    wait(logs)
    file, counts = logs.logs[0].segments[-1].file, []

    def read_and_add(buffer, batches, add=segment_file._WriteBuffer.add):
        counts.append(file.read_into(memoryview(bytearray(4096)), file.size - 10))
        add(buffer, batches)

    monkeypatch.setattr(segment_file._WriteBuffer, "add", read_and_add)

    logs.write(0)

    assert [10] == counts


@pytest.mark.parametrize(
    "removed", [JOURNAL_FILES, [*JOURNAL_FILES, "/data/.lock"]], ids=["", "with the lock"]
)
def test_the_tails_are_written_when_the_journal_is_found_removed(logs, removed):
    for path in removed:
        logs.lose(path)
    logs.directory.look_for_files()
    logs.settle()

    kill(logs)

    logs.check()


# -- the rules


def readers_see_the_tail() -> None:
    logs = holding(index_interval_bytes=1)
    for _ in range(100):  # more than a segment finds without their headers
        logs.write(0)
    log = logs.logs[0]

    assert logs.appended[0] == logs.values(0)
    assert (0, 1000, 0) == find_now(log, 1000, up_to=log.end)
    for offset in (0, 50):
        check = LogCheck(log, offset)
        while check.stretch is not None:
            check.go_on(verify(logs.disk, check.stretch))
        assert check.whole


def entries_become_void_after_the_tail_is_synced() -> None:
    logs = holding()
    logs.journal.retire(lambda error: None)
    logs.settle()

    logs.power_cut()

    logs.check()


def a_closed_segment_has_no_tail() -> None:
    logs = holding()
    size = logs.logs[0].size

    logs.logs[0].roll()

    assert size == logs.disk.size(segment(0))


def what_is_written_survives_a_kill() -> None:
    logs = holding()
    logs.append(0)
    logs.append(1)
    logs.logs[1].writer.write_through()
    logs.broker.turn.run()
    written = [log.written for log in logs.logs]
    assert 4 == written[1]

    kill(logs)

    assert written == [log.end for log in logs.logs]


def a_failed_write_of_a_tail_takes_nothing_back() -> None:
    logs = holding()
    logs.disk.fail = lambda what, path: (
        errno.ENOSPC if what in ("append", "write") else None
    )  # no reserve helps
    logs.write()
    wait(logs)
    with pytest.raises(KafkaError, match="full disk"):
        logs.append(0)
    assert ([4] * 3, None) == ([log.end for log in logs.logs], logs.directory.health.failed)
    logs.check()

    logs.disk.fail = None
    wait(logs)
    wait(logs)

    assert ([4] * 3, 0) == (logs.acknowledged, lacks(logs, 0))
    logs.write()
    logs.power_cut()
    logs.check()


def a_full_disk_has_room_for_the_tails(then) -> None:
    logs = holding(partitions=1)
    logs.journal._files._files[0].truncate(
        JOURNAL_BYTES // 2
    )  # the journal has grown before, and needs no room
    logs.disk.capacity = logs.disk.used()
    with suppress(KafkaError):
        for _ in range(20):
            logs.write(size=10_000)
    assert logs.acknowledged[0] > 5

    then(logs)


def and_a_start_replays_them(logs: Logs) -> None:
    kill(logs)
    logs.check()
    assert not logs.disk.exists(RESERVE)


def and_a_stop_is_clean(logs: Logs) -> None:
    logs.directory.close()
    assert logs.disk.exists("/data/.kafka_cleanshutdown")


def and_a_follower_truncates(logs: Logs) -> None:
    logs.logs[0].truncate_to(2)
    assert 2 == logs.logs[0].end


def a_new_segment_gets_no_tail_of_a_removed_one() -> None:
    logs = holding()
    logs.journal.retire(lambda error: None)
    wait(logs)
    logs.append(0)
    logs.logs[0].writer.write_out()  # held, and in no group yet

    logs.logs[0].restart_at(0)
    wait(logs)

    assert 0 == logs.disk.size(segment(0))


def a_late_thread_leaves_the_segments_of_the_next_broker_alone() -> None:
    logs = holding()
    logs.append(0, 500)
    logs.logs[0].writer.write_out()
    logs.broker.clock.advance(round(BUFFERED_SECONDS_MAX * 1000))
    late = logs.broker.threads
    logs.directory.abandon()
    logs.reopen()
    logs.write()

    assert late.step()

    logs.power_cut("all")
    logs.check()


def sync_without_the_tail(file, check=None):
    file.on_disk.sync(check)


def take_a_refused_tail_for_a_failed_fsync(health, flush, error):
    return False


def close_without_the_tail(active, log, *arguments, roll_at=ActiveSegment.roll_at, **named):
    log.writer.in_file = log.readable
    return roll_at(active, log, *arguments, **named)


def nothing(*arguments):
    pass


RULES = {
    "J11": (
        readers_see_the_tail,
        [(SegmentFile, "read_into", lambda file, view, at, wait=True: file.on_disk.read_into(view, at))],
    ),
    "J12 sync": (
        entries_become_void_after_the_tail_is_synced,
        [(SegmentFile, "sync", sync_without_the_tail), (SegmentFile, "write_out_buffer", nothing)],
    ),
    "J12 roll": (a_closed_segment_has_no_tail, [(ActiveSegment, "roll_at", close_without_the_tail)]),
    "J13": (what_is_written_survives_a_kill, [(PartitionLog, "written", PartitionLog.readable)]),
    "J14": (
        a_failed_write_of_a_tail_takes_nothing_back,
        [(DirectoryHealth, "retry_flush", take_a_refused_tail_for_a_failed_fsync)],
    ),
    **{
        f"J15 {then.__name__}": (
            lambda then=then: a_full_disk_has_room_for_the_tails(then),
            [(write_buffer_reserve.WriteBufferReserve, "_fill", lambda reserve, size: True)],
        )
        for then in (and_a_start_replays_them, and_a_stop_is_clean, and_a_follower_truncates)
    },
    "J16 removal": (a_new_segment_gets_no_tail_of_a_removed_one, [(SegmentFile, "give_up_buffer", nothing)]),
    "J16 release": (
        a_late_thread_leaves_the_segments_of_the_next_broker_alone,
        [(SegmentFile, "give_up_buffer", nothing)],
    ),
}


@pytest.mark.parametrize("rule", RULES)
def test_a_rule_holds(rule):
    RULES[rule][0]()


@patches
@pytest.mark.parametrize("rule", RULES)
def test_a_planted_defect_is_found(rule, monkeypatch):
    scenario, defects = RULES[rule]
    for defect in defects:
        monkeypatch.setattr(*defect)

    with pytest.raises((AssertionError, KafkaError, OSError, StartError)):
        scenario()


# -- failures


def test_a_failed_append_behind_a_tail_takes_back_only_itself(logs):
    logs.disk.fail = lambda what, path: errno.ENOMEM if what == "append" else None

    with pytest.raises(KafkaError):
        logs.logs[0].append(batch(bytes(LARGE)), 0)

    assert 3 == logs.logs[0].end
    logs.check()
    kill(logs)
    logs.check()


def test_an_error_of_the_disk_in_a_tail_fails_the_directory_and_the_journal_stays(logs):
    logs.disk.fail = lambda what, path: errno.EIO if (what, path) == ("append", segment(0)) else None

    wait(logs)
    logs.directory.close()

    assert "a write to orders-0 failed" in str(logs.directory.health.failed)
    logs.power_cut()
    logs.check()


def test_a_deleted_partition_goes_although_its_tail_has_no_room(logs):
    logs.disk.capacity = 0
    logs.directory.delete(tp(0))
    for _ in range(3):
        wait(logs)

    assert [] == [name for name in logs.disk.list("/data") if name.startswith("orders-0")]
    logs.disk.capacity = None
    wait(logs)
    assert (0, None) == (logs.directory.write_buffers.size, logs.directory.health.failed)


def test_a_new_topic_gets_no_tail_of_a_deleted_one_whose_folder_could_not_be_renamed(logs):
    logs.disk.fail = lambda what, path: errno.ENOSPC if what in ("append", "write", "rename") else None
    with pytest.raises(OSError, match="rename failed"):
        logs.directory.delete(tp(0))
    logs.directory.checkpoint()  # its failed retirement closes the deleted log's descriptor
    logs.settle()
    logs.disk.fail = None
    wait(logs, 1)
    new = logs.directory.log(tp(0), UUID(int=7), logs.config)
    new.append(batch(b"new"), 0)
    logs.settle()

    wait(logs)

    assert new.size == logs.disk.size(segment(0))


def test_a_deleted_log_whose_folder_could_not_be_renamed_begins_no_tail():
    logs = Logs().start(journal_bytes=JOURNAL_BYTES)
    logs.write(1, 2, size=5000)  # from here on small batches are held, and log 0 has had no tail
    logs.append(0)
    logs.disk.fail = lambda what, path: errno.ENOSPC if what == "rename" else None
    with pytest.raises(OSError, match="rename failed"):
        logs.directory.delete(tp(0))
    before = logs.disk.operations

    logs.settle()
    wait(logs)

    assert [] == appends(logs, before)


@patches
def test_a_batch_that_found_no_memory_in_the_tail_is_not_acknowledged(logs, monkeypatch):
    def no_memory(*arguments):
        raise MemoryError

    logs.append(0)
    logs.broker.turn.run()  # its flush is in flight
    with monkeypatch.context() as patch:
        patch.setattr(WriteBuffers, "hold", no_memory)
        logs.append(0)
        logs.broker.turn.run()
    logs.settle()

    assert 4 == logs.acknowledged[0]


# -- bounds


@patches
def test_tails_stay_within_their_limit_while_their_thread_hangs(monkeypatch):
    monkeypatch.setattr(WriteBuffers, "_begin_round", nothing)
    logs = holding()

    for _ in range(60):
        logs.write(size=10_000)
        assert logs.directory.write_buffers.size <= min(JOURNAL_BYTES, logs.disk.size(RESERVE))

    kill(logs)
    logs.check()


def test_the_oldest_tails_are_written_before_the_limit_is_reached():
    logs = holding(partitions=10)
    for _ in range(30):  # until the reserve has its largest size
        logs.broker.clock.advance(10)
        logs.write(size=4000)
    before = logs.disk.operations

    for _ in range(50):
        logs.write(size=4000)

    assert len(appends(logs, before)) < 500 / 5


def test_a_broker_with_little_traffic_has_no_tail_and_no_reserve():
    logs = Logs().start(journal_bytes=journal.JOURNAL_BYTES)

    for _ in range(20):
        logs.write(size=1000)

    assert (0, False) == (lacks(logs, 0), logs.disk.exists(RESERVE))


def test_the_reserve_goes_after_a_quiet_interval_and_returns_with_the_load(logs):
    for _ in range(2):
        wait(logs)
        logs.directory.checkpoint()
        logs.settle()
    assert not logs.disk.exists(RESERVE)

    logs.write(size=5000)
    logs.write()

    assert lacks(logs, 0)


def test_the_next_checkpoint_ends_the_tails_if_their_reserve_was_removed(logs):
    logs.disk.remove(RESERVE)
    logs.directory.checkpoint()
    logs.settle()

    logs.write()

    assert 0 == lacks(logs, 0)


def test_a_clean_stop_removes_the_reserve(logs):
    logs.directory.close()

    assert not logs.disk.exists(RESERVE)


def test_the_reserve_takes_none_of_the_last_bytes_of_a_disk():
    logs = Logs(MemoryDisk(capacity=write_buffer_reserve.FREE_BYTES_MIN + (64 << 10))).start(
        journal_bytes=JOURNAL_BYTES
    )

    logs.write(size=5000)
    logs.write()

    assert (2, 0, False) == (logs.journal.syncs, lacks(logs, 0), logs.disk.exists(RESERVE))


@pytest.mark.parametrize("keep", ["none", "torn", "all"])
def test_a_replay_in_parts_gives_the_same_logs(logs, monkeypatch, keep):
    monkeypatch.setattr(replay, "PART_BYTES", 3000)
    monkeypatch.setattr(replay, "READ_BYTES", 1)
    monkeypatch.setattr(replay, "RUN_BYTES", 500)
    for number in range(12):
        logs.write(size=300 * number)
        if number == 5:
            wait(logs)

    logs.power_cut(keep)

    logs.check()


@pytest.mark.parametrize(
    ("seconds", "files"), [(0, 1), (live_entries.RETIRED_SECONDS_MIN, 2)], ids=["quick", "slow"]
)
def test_only_a_quick_load_makes_a_file_grow_beyond_a_quarter(monkeypatch, seconds, files):
    monkeypatch.setattr(live_entries, "RETIRED_BYTES_MIN", 0)
    logs = holding()
    wait(logs, seconds)

    for _ in range(6):
        logs.write(size=10_000)

    assert files == sum(logs.disk.size(path) > 4096 for path in JOURNAL_FILES)


@pytest.mark.parametrize(("partitions", "own_syncs"), [(2, [segment(0)]), (journal.SHARED_ENTRIES_MIN, [])])
def test_a_busy_log_stays_in_the_journal_while_many_logs_share_it(partitions, own_syncs):
    logs = holding(partitions)
    before = logs.disk.operations

    for _ in range(10):
        logs.append(0, 16_000)
    logs.settle()

    assert own_syncs == [path for path in logs.syncs(before) if path.endswith(".log")]


@pytest.mark.parametrize("idle_seconds", [0, 3])
def test_tails_end_while_little_space_is_free(logs, idle_seconds):
    for _ in range(idle_seconds):
        wait(logs)
    logs.disk.capacity = logs.disk.used() + write_buffer_reserve.FREE_BYTES_MIN - 1
    wait(logs)

    logs.write()

    assert [0, 0, 0] == [lacks(logs, number) for number in range(3)]


def test_a_start_that_gets_no_freed_block_names_the_bytes_that_it_needs(logs):
    logs.write(size=10_000)
    logs.disk.capacity = 0

    with pytest.raises(StartError, match=r"need 1\.0 MiB.*snapshot.*Never remove flush-journal\.0"):
        kill(logs)

    logs.disk.capacity = logs.disk.used() + (1 << 20)
    kill(logs)
    assert [4, 4, 4] == [logs.logs[number].end for number in range(3)]
