"""Retention waits for records that arrived expired, and for time that the broker did not see."""

from __future__ import annotations

import errno
import logging
from unittest.mock import patch

import pytest

from tests.support.memory_disk import MemoryDisk
from tests.support.storage import TOPIC_ID, TP, Broker, ManualClock, batch, config

MINUTE = 60_000
HOUR = 60 * MINUTE
DAY = 24 * HOUR
WEEK = 7 * DAY
CLOCK_FILE = "/data/expiry-clock"


class JumpingClock(ManualClock):
    skew_ms = 0

    def wall_ms(self):
        return self.now_ms + self.skew_ms


class Machine:
    """A broker with one log. Producers have the right time, whatever the broker's clock says."""

    def __init__(self, retention_ms=WEEK, *, has_peers=False, restored_age_ms=None, **configs):
        self.disk, self.clock, self.grace_ms = MemoryDisk(), JumpingClock(), DAY
        self.disk.wall_ms = self.clock.wall_ms
        self.config = config(retention_ms=retention_ms, **configs)
        self.has_peers = has_peers
        self.restored_ms = None if restored_age_ms is None else self.clock.now_ms - restored_age_ms
        self.start()

    def start(self):
        self.broker = Broker(self.disk, clock=self.clock, retention_grace_ms=lambda: self.grace_ms)
        self.broker.directory.open(0, "cluster")
        self.delay = self.broker.directory.expiry_delay
        self.delay.start(has_peers=self.has_peers, restored_ms=self.restored_ms)
        self.log = self.broker.directory.log(TP, TOPIC_ID, self.config)
        self.wait(0)

    def restart(self, after_ms=0, *, killed=False):
        (self.broker.directory.abandon if killed else self.broker.directory.close)()
        self.clock.timers.clear()
        self.clock.now_ms += after_ms
        self.start()

    def write(self, *, age_ms=0, timestamp=None):
        self.log.append(
            batch(b"x", timestamp=self.clock.now_ms - age_ms if timestamp is None else timestamp), 0
        )
        self.broker.settle()
        self.broker.directory.write_buffers.write_now()

    def wait(self, ms):
        self.clock.advance(ms)
        self.delay.check()
        self.broker.settle()

    def left_after(self, ms=0, **how):
        """Wait, apply retention, and return the number of records."""
        self.wait(ms)
        self.log.retain(self.clock.wall_ms(), self.log.end, **how)
        self.broker.settle()
        return self.log.end - self.log.start

    def assert_deleted_after(self, ms):
        assert self.left_after(ms - 1000)
        assert 0 == self.left_after(2000)


def lines(caplog, event):
    return [each.getMessage() for each in caplog.records if each.getMessage().startswith(event)]


# -- records that had expired when they arrived


@pytest.mark.parametrize(
    "retention_ms, record, stays_ms",
    [
        (WEEK, {"timestamp": 1_700_000_000}, WEEK),
        (WEEK, {"timestamp": 0}, WEEK),
        (WEEK, {"age_ms": 30 * DAY}, DAY),
        (WEEK, {"age_ms": WEEK + HOUR}, HOUR),
        (WEEK, {"age_ms": 6 * DAY}, DAY),
        (WEEK, {}, WEEK),
        (HOUR, {"age_ms": 30 * DAY}, HOUR),
    ],
)
def test_a_record_stays_for_the_time_by_which_it_had_expired_on_arrival(retention_ms, record, stays_ms):
    machine = Machine(retention_ms)

    machine.write(**record)

    machine.assert_deleted_after(stays_ms)


def test_a_restart_neither_ends_nor_renews_a_hold():
    machine = Machine()
    machine.write(age_ms=30 * DAY)
    machine.wait(10 * HOUR)

    machine.restart()

    machine.assert_deleted_after(14 * HOUR)


def test_a_follower_does_not_read_a_closed_segment_to_look_for_a_hold():
    machine = Machine()
    machine.write(timestamp=1)
    machine.log.roll()
    machine.write(timestamp=1)
    machine.restart()

    assert 0 == machine.log.retain(machine.clock.wall_ms(), machine.log.start)

    assert not machine.log.segments[0].timestamps_known


def test_a_held_segment_does_not_keep_the_expired_one_before_it():
    machine = Machine()
    machine.write()
    machine.log.roll()
    machine.wait(WEEK + 1000)
    machine.write(age_ms=30 * DAY)

    assert 1 == machine.left_after()
    assert machine.log.is_held


@pytest.mark.parametrize(
    "configs",
    [
        {"cleanup_policy": frozenset({"compact", "delete"})},
        {"remote_storage_enable": True},
        {"retention_bytes": 0},
    ],
)
def test_compacted_topics_tiered_topics_and_the_size_limit_are_not_delayed(configs):
    machine = Machine(**configs)

    machine.write(timestamp=1)

    assert 0 == machine.left_after()


@pytest.mark.parametrize("cause", ["timestamp", "clock"])
@pytest.mark.parametrize("end", ["full disk", "option"])
def test_a_full_disk_and_the_option_end_a_delay(cause, end):
    machine = Machine()
    machine.write(timestamp=1 if cause == "timestamp" else None)
    machine.clock.skew_ms = 30 * DAY * (cause == "clock")
    assert 1 == machine.left_after(urgent=True)  # as when too few replicas are in sync

    if end == "option":
        machine.grace_ms = 0
    else:
        machine.disk.free_bytes = lambda path: 0

    assert 0 == machine.left_after(urgent=True)


def test_a_steady_producer_with_wrong_timestamps_keeps_one_to_two_retentions():
    machine, counts = Machine(10 * HOUR), []
    for _ in range(60):
        machine.write(timestamp=machine.clock.now_ms // 1000)
        counts.append(machine.left_after(HOUR))

    assert (9, 19) == (min(counts[20:]), max(counts))


def test_an_ordinary_active_segment_is_not_rolled_behind_a_held_one():
    machine = Machine()
    machine.write(timestamp=1)
    machine.log.roll()
    machine.write()
    machine.wait(2 * DAY)
    assert 2 == machine.left_after()

    machine.write()

    assert 2 == len(machine.log.segments)


def test_a_held_active_segment_is_rolled_behind_an_ordinary_one():
    machine = Machine()
    machine.write()
    machine.log.roll()
    for _ in range(4):
        machine.write(age_ms=30 * DAY + machine.clock.now_ms - ManualClock().now_ms)
        machine.left_after(10 * HOUR)

    assert [0, 1, 4] == [each.base for each in machine.log.segments]
    assert not machine.log.is_held


def test_a_write_time_from_a_clock_that_was_ahead_holds_nothing():
    machine = Machine(HOUR)
    machine.clock.skew_ms = 30 * DAY
    machine.write()
    machine.clock.skew_ms = 0

    machine.assert_deleted_after(HOUR)


def test_a_segment_whose_write_time_cannot_be_read_is_not_held():
    machine = Machine()
    machine.write(timestamp=1)

    with patch.object(machine.disk, "modified_ms", side_effect=OSError(errno.EIO, "broken")):
        assert 0 == machine.left_after()


def test_a_file_whose_modification_time_is_zero_is_not_held():
    machine = Machine()
    machine.write(timestamp=1)

    with patch.object(machine.disk, "modified_ms", return_value=0):
        assert 0 == machine.left_after()


def test_a_batch_that_is_still_in_the_write_buffer_is_held():
    machine = Machine()
    machine.broker.make_journal()
    for size in [5000] * 300 + [1]:  # write buffers are used only under load
        machine.log.append(batch(b"x" * size, timestamp=1), 0)
        machine.broker.settle()
        machine.wait(10)
    assert machine.log.segments[0].written_ms() is None

    assert 301 == machine.left_after()


def test_a_hold_is_logged_once_and_only_where_retention_applies(caplog):
    machine = Machine()
    machine.write(timestamp=1_700_000_000)

    machine.log.retain(machine.clock.wall_ms(), machine.log.start)  # as on a follower
    assert not machine.log.is_held
    machine.left_after()
    machine.left_after(HOUR)

    (line,) = lines(caplog, "records had expired when they arrived")
    assert "partition=orders-0 timestamp=1700000000 kept_for_ms=604800000" in line
    assert (0, False) == (machine.left_after(WEEK), machine.log.is_held)


@pytest.mark.parametrize("configs", [{"retention_ms": -1}, {"kbroker_retention_suspended": True}])
def test_a_topic_without_an_age_limit_reports_no_hold(configs):
    machine = Machine(**configs)
    machine.write(timestamp=1)

    assert (1, False) == (machine.left_after(), machine.log.is_held)


# -- time that the broker did not see


@pytest.mark.parametrize(
    "retention_ms, age_ms, jump_ms, stays_ms",
    [
        (WEEK, 0, 30 * DAY, DAY),
        (WEEK, WEEK - HOUR, 30 * DAY, HOUR),  # the record ages by the monotonic clock
        (WEEK, WEEK - 3 * HOUR, 2 * HOUR, 2 * HOUR),
        (WEEK, WEEK - 2 * HOUR, 59 * MINUTE, 61 * MINUTE),  # a small jump counts at once
        (HOUR, -30 * MINUTE, 30 * DAY, HOUR),  # the retention limits the delay
        (WEEK, WEEK - HOUR, -HOUR, 2 * HOUR),
    ],
)
def test_a_jump_of_the_clock_counts_only_after_the_delay(retention_ms, age_ms, jump_ms, stays_ms):
    machine = Machine(retention_ms)
    machine.write(age_ms=age_ms)

    machine.clock.skew_ms = jump_ms
    machine.wait(0)

    machine.assert_deleted_after(stays_ms)


def test_a_jump_during_a_delay_is_logged_and_gets_the_rest_of_the_delay(caplog):
    machine = Machine()
    machine.write()
    machine.restart(14 * HOUR)
    machine.wait(10 * HOUR)

    machine.clock.skew_ms = 30 * DAY

    machine.assert_deleted_after(14 * HOUR)
    assert [False, True] == ["the clock has jumped" in each for each in lines(caplog, "expiry delayed")]


def test_a_right_timestamp_is_not_blamed_for_a_clock_that_has_jumped():
    machine = Machine()
    machine.clock.skew_ms = 30 * DAY

    machine.write()

    assert (1, False) == (machine.left_after(), machine.log.is_held)


def test_a_jump_does_not_end_a_hold():
    machine = Machine()
    machine.write(timestamp=1)

    machine.clock.skew_ms = 30 * DAY
    machine.wait(0)

    machine.assert_deleted_after(DAY)


def test_a_clock_that_is_corrected_in_time_deletes_nothing_and_a_second_jump_gets_a_new_delay(caplog):
    caplog.set_level(logging.INFO)
    machine = Machine()
    machine.write()
    machine.clock.skew_ms = 30 * DAY
    assert (1, 1, 30 * DAY) == (machine.left_after(), machine.left_after(23 * HOUR), machine.delay.gap_ms())

    machine.clock.skew_ms = 0

    assert (1, 0) == (machine.left_after(2 * DAY), machine.delay.gap_ms())
    (line,) = lines(caplog, "expiry delayed")
    assert "the clock has jumped ahead" in line
    assert "gap_ms=2592000000 delay_ms=86400000" in line
    assert 1 == len(lines(caplog, "expiry no longer delayed"))
    machine.clock.skew_ms = 30 * DAY
    machine.wait(0)
    machine.assert_deleted_after(DAY)


@pytest.mark.parametrize("killed", [False, True])
@pytest.mark.parametrize(
    "has_peers, stop_ms, gap_ms",
    [(False, 59 * MINUTE, 0), (False, HOUR, HOUR), (True, 23 * HOUR, 0), (True, DAY, DAY)],
)
def test_a_stop_counts_as_a_gap_from_an_hour_or_with_peers_from_a_day(
    has_peers, stop_ms, gap_ms, killed, caplog
):
    machine = Machine(has_peers=has_peers)
    machine.write()
    machine.wait(3 * DAY)

    machine.restart(stop_ms, killed=killed)

    assert gap_ms == machine.delay.gap_ms()
    assert [True] * bool(gap_ms) == ["was stopped" in each for each in lines(caplog, "expiry delayed")]


@pytest.mark.parametrize("has_peers", [False, True])
def test_frequent_restarts_neither_end_nor_renew_a_delay(has_peers):
    machine = Machine(2 * HOUR, has_peers=has_peers)
    machine.write()
    machine.clock.skew_ms = 3 * HOUR
    machine.wait(0)
    machine.restart(killed=True)

    for _ in range(23):
        assert 1 == machine.left_after(5 * MINUTE)
        machine.restart()

    machine.assert_deleted_after(5 * MINUTE)
    machine.wait(HOUR)
    assert 0 == machine.delay.gap_ms()


def test_the_time_is_saved_every_ten_minutes():
    machine = Machine()
    first = machine.disk.read(CLOCK_FILE)

    machine.wait(9 * MINUTE)
    assert first == machine.disk.read(CLOCK_FILE) == b'{"trusted_ms":1700000000000,"waited_ms":null}'
    machine.wait(MINUTE)
    assert b'{"trusted_ms":1700000600000,"waited_ms":null}' == machine.disk.read(CLOCK_FILE)


def test_a_startup_that_fails_does_not_save_its_wrong_clock():
    machine = Machine()
    machine.write()
    machine.broker.directory.close()
    machine.clock.skew_ms = 30 * DAY
    failing = Broker(machine.disk, clock=machine.clock)
    failing.directory.open(0, "cluster")
    failing.directory.expiry_delay.check()
    failing.settle()
    failing.directory.close()

    machine.start()

    assert 1 == machine.left_after()


@pytest.mark.parametrize("content", [b"", b"\0" * 40, b'{"trusted_ms":"x"}'])
def test_a_damaged_file_is_replaced(content):
    machine = Machine()
    machine.broker.directory.close()
    file = machine.disk.open(CLOCK_FILE)
    file.truncate(0)
    file.append([content])

    machine.start()

    machine.restart(DAY)
    assert DAY == machine.delay.gap_ms()


@pytest.mark.parametrize("age_ms, gap_ms", [(MINUTE, 0), (2 * HOUR, 2 * HOUR)])
def test_the_age_of_a_restore_point_is_a_gap_only_at_the_first_startup(age_ms, gap_ms):
    machine = Machine(has_peers=True, restored_age_ms=age_ms)
    assert gap_ms == machine.delay.gap_ms()
    machine.wait(2 * HOUR)

    machine.restart()

    assert 0 == machine.delay.gap_ms()


# -- the log line


@pytest.mark.parametrize(
    "configs, reason",
    [
        ({"retention_ms": HOUR}, "retention.ms=3600000"),
        ({"retention_ms": HOUR, "retention_bytes": 1000}, "retention.ms=3600000"),
        ({"retention_ms": WEEK, "retention_bytes": 69}, "retention.bytes=69"),
        ({"retention_ms": -1, "retention_bytes": 1}, "retention.bytes=1"),
    ],
)
def test_the_log_names_the_limit_that_deleted_segments(configs, reason, caplog):
    caplog.set_level(logging.INFO)
    machine = Machine(**configs)
    machine.write()
    machine.log.roll()
    machine.wait(2 * HOUR)
    machine.write()

    assert 1 == machine.left_after()

    (line,) = lines(caplog, "segments deleted")
    assert line.replace('"', "").endswith(f" reason={reason}")
