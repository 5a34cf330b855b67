"""Background writes go in small steps while producers write, and at full speed when somebody waits for them."""

from __future__ import annotations

import errno

import pytest

from kbroker import is_compiled
from kbroker.storage.checks.log_check import LogCheck
from kbroker.storage.checks.verification import verify
from kbroker.storage.journal import format, live_entries, segment_syncs
from kbroker.storage.pacing import pace
from kbroker.storage.pacing.pace import STEP_BYTES, Pace, arising_rate
from tests.support.journalled import JOURNAL_FILES, Logs, segment

PARTITIONS = 20
MB = 1 << 20

pytestmark = pytest.mark.usefixtures("both_journal_writers")


def segment_syncs_since(logs: Logs, before: int) -> list[str]:
    return [path for path in logs.syncs(before) if path.endswith(".log")]


def tick(logs: Logs, ms: int = 10) -> list[str]:
    """Let time pass while one producer writes. Return the segments that were synced meanwhile."""
    before = logs.disk.operations
    logs.broker.clock.advance(ms)
    logs.write(0)
    return segment_syncs_since(logs, before)


def until_idle(logs: Logs) -> list[list[str]]:
    ticks = []
    while not logs.directory.idle:
        assert len(ticks) < 500
        ticks.append(tick(logs))
    return ticks


def loaded() -> Logs:
    """Return logs of which each has 60 KB in the journal alone."""
    logs = Logs(partitions=PARTITIONS).start(journal_bytes=4 * MB)
    for _ in range(2):
        logs.write(size=30_000)
    until_idle(logs)
    return logs


def retiring() -> Logs:
    """Return logs whose checkpoint has taken its first step, and pauses."""
    logs = loaded()
    before = logs.disk.operations
    logs.directory.checkpoint()
    logs.settle()
    assert 3 == len(segment_syncs_since(logs, before))
    return logs


# -- the decisions


@pytest.mark.parametrize(
    ("journal_rate", "arising", "seconds", "pause", "step_bytes"),
    [
        (0, 0, 0.025, 0.1, STEP_BYTES),
        (10 * MB, 0, 0.01, 0.04, STEP_BYTES),
        (10 * MB, 25 * MB, 0.0, 0.02, STEP_BYTES),
        (10 * MB, 0, 0.05, 0.0, MB),
        (10 * MB, 0, 2.0, 0.0, 4 * STEP_BYTES),
    ],
    ids=["least rate", "twice the journal's", "twice the job's own", "slow syncs", "a stall"],
)
def test_the_pause_and_the_next_step_follow_the_demand(journal_rate, arising, seconds, pause, step_bytes):
    paced = Pace()
    paced.note_group(100.0, 0)
    paced.note_group(101.0, journal_rate)

    assert (pytest.approx(pause), step_bytes) == paced.after_step(MB, seconds, arising)


def test_the_work_of_a_quiet_hour_is_spread_over_ten_seconds_at_most():
    assert 100 * MB / 10 == pace.RATE_TIMES * arising_rate(100 * MB, 0, 3600.0)


# -- retirements


def test_a_retirement_syncs_a_few_segments_at_a_time_while_producers_write():
    logs = retiring()

    counts = [len(synced) for synced in until_idle(logs)]

    assert (3, PARTITIONS - 3) == (max(counts), sum(counts))
    assert None is logs.journal.first_offset(logs.logs[1].topic_id, 1)


def fill_the_other_file(logs: Logs) -> None:
    for _ in range(3):
        logs.write(size=30_000)
    tick(logs, 50)


@pytest.mark.parametrize(
    "event",
    [
        lambda logs: logs.directory.pacer.stop(),
        lambda logs: logs.truncate(2, 1, as_follower=True),
        lambda logs: logs.truncate(2, 1),
        lambda logs: logs.directory.delete(logs.logs[2].tp),
        fill_the_other_file,
        lambda logs: logs.broker.clock.advance(round(1000 * pace.BUSY_SECONDS)),
    ],
    ids=[
        "a stop",
        "a follower's truncation",
        "a truncation",
        "a deletion",
        "a nearly full journal",
        "no producer",
    ],
)
def test_the_rest_of_a_retirement_goes_at_full_speed_after(event):
    logs = retiring()
    before = logs.disk.operations

    event(logs)
    logs.settle()

    assert PARTITIONS - 3 <= len(set(segment_syncs_since(logs, before)))


def test_an_idle_broker_has_no_timer_for_the_pacing():
    logs = retiring()
    for _ in range(2):
        logs.broker.clock.advance(1000)
        logs.settle()

    assert (True, []) == (logs.directory.idle, logs.broker.clock.timers)


def test_a_released_directory_takes_no_further_step():
    logs = retiring()

    logs.directory.abandon()

    assert ([], []) == (logs.broker.clock.timers, logs.broker.threads.waiting)


def cut_the_power_after_a_hurried_retirement() -> None:
    logs = retiring()
    logs.journal.retire(lambda error: None)
    logs.settle()
    logs.power_cut()
    logs.check()


def test_the_entries_of_a_hurried_retirement_stay_until_all_their_segments_are_synced():
    cut_the_power_after_a_hurried_retirement()


@pytest.mark.skipif(is_compiled(), reason="plants a defect")
def test_a_retirement_that_forgets_the_segments_behind_its_last_step_is_found(monkeypatch):
    def only_paced(syncs, segments, has_time, arising):
        return syncs.sync_paced(list(segments.items()), has_time, arising)

    monkeypatch.setattr(segment_syncs.SegmentSyncs, "sync_all", only_paced)

    with pytest.raises(AssertionError, match="counts as damaged"):
        cut_the_power_after_a_hurried_retirement()


# -- checkpoints


def test_a_checkpoint_erases_both_files_in_steps_and_never_the_one_that_takes_groups(monkeypatch):
    monkeypatch.setattr(live_entries, "RETIRED_BYTES_MIN", 0)
    monkeypatch.setattr(pace, "STEP_BYTES", 100 << 10)
    logs = loaded()
    tick(logs, 1000)  # the first file is retired, and keeps its bytes
    until_idle(logs)
    old = [logs.appended[1][1], logs.append(1)]
    logs.settle()
    assert all(value in logs.disk.read(path) for value, path in zip(old, JOURNAL_FILES, strict=True))
    truncated = []

    def note(what, path):
        if what == "truncate" and path in JOURNAL_FILES:
            truncated.append((path, JOURNAL_FILES[logs.journal._live.active.number]))

    logs.disk.fail = note
    logs.directory.checkpoint()
    until_idle(logs)

    assert {tuple(JOURNAL_FILES), tuple(JOURNAL_FILES[::-1])} == set(truncated)
    assert 3 <= truncated.count(tuple(JOURNAL_FILES))
    assert not any(value in logs.disk.read(path) for value in old for path in JOURNAL_FILES)
    assert format.BLOCK_BYTES == logs.disk.size(JOURNAL_FILES[1])


# -- busy segments, and the reserve


def write_a_megabyte(logs: Logs) -> list[int]:
    """Return the bytes that the disk lacks of the segment after each batch."""
    backlogs = []
    while len(backlogs) < 35 and logs.directory.health.failed is None:
        logs.broker.clock.advance(10)
        logs.write(size=30_000)
        backlogs.append(logs.logs[0].size - len(logs.disk.find(segment(0)).stable))
    return backlogs


def test_a_busy_segment_is_synced_before_the_retirement_also_without_a_call_for_write_back():
    logs = Logs(partitions=1).start(journal_bytes=16 * MB)
    logs.disk.fail = lambda what, path: errno.ENOSYS if what == "write_back" else None

    assert 500_000 < max(write_a_megabyte(logs)) < 700_000


def test_segments_are_left_to_the_retirement_while_each_group_is_as_large_as_their_backlog():
    logs = Logs(partitions=PARTITIONS).start(journal_bytes=64 * MB)
    before = logs.disk.operations

    for _ in range(20):
        logs.write(size=30_000)

    assert [] == segment_syncs_since(logs, before)


def test_bytes_that_a_failed_sync_has_lost_are_no_damage_to_repair():
    logs, reported = Logs(partitions=1).start(journal_bytes=16 * MB), []
    logs.directory.health.repair_with(reported.append)
    logs.disk.fail = lambda what, path: errno.EIO if (what, path) == ("sync", segment(0)) else None
    write_a_megabyte(logs)

    check = LogCheck(logs.logs[0], 0)
    while check.stretch is not None:
        check.go_on(verify(logs.disk, check.stretch, MB))

    assert (False, []) == (check.whole, reported)


def test_a_failed_sync_of_a_busy_segment_fails_the_directory_and_the_journal_stays():
    logs = Logs(partitions=1).start(journal_bytes=16 * MB)
    logs.disk.fail = lambda what, path: errno.EIO if (what, path) == ("sync", segment(0)) else None

    write_a_megabyte(logs)

    assert "an fsync failed" in str(logs.directory.health.failed)
    logs.disk.fail = None
    logs.power_cut()
    logs.check()


def test_the_reserve_of_the_tails_grows_in_synced_steps():
    logs = Logs(partitions=PARTITIONS).start(journal_bytes=4 * MB)
    logs.write(size=30_000)
    reserve = logs.disk.find("/data/tails.reserve")
    assert (STEP_BYTES, STEP_BYTES) == (len(reserve.data), len(reserve.stable))

    until_idle(logs)

    assert len(reserve.stable) > logs.directory.write_buffers.reserve.allowance > MB


# -- after a stall


def test_logs_return_to_the_journal_after_a_pause_has_made_their_batches_large():
    """Each sync takes a millisecond, and a producer's next batch has all that came while it waited."""
    logs = Logs(partitions=PARTITIONS).start(journal_bytes=64 * MB)
    flusher, waited_ms, syncs = logs.directory.flusher, 100, []

    for _ in range(5):
        before = flusher.own_syncs + logs.journal.syncs
        logs.write(size=2000 * waited_ms)
        waited_ms = flusher.own_syncs + logs.journal.syncs - before
        syncs.append(waited_ms)

    assert [PARTITIONS, 1, 1, 1, 1] == syncs
