"""The flusher hands logs that sync their own files to threads: small flushes first, and few large ones at once."""

from __future__ import annotations

import pytest

from kbroker.errors import KafkaError
from kbroker.storage.flushing.flusher import FLUSH_THREADS_MAX, Flusher
from kbroker.storage.flushing.unsynced import Unsynced
from kbroker.turn import Turn
from tests.support.memory_disk import MemoryDisk
from tests.support.storage import TOPIC_ID, TP, Broker, ManualClock, ManualThreads, batch, config

CONTEXT = Broker(MemoryDisk()).directory.context


class Log:
    """A log with one file to sync, which counts what the flusher does with it."""

    deleted = False
    flushed = 0
    path = "/"

    def __init__(self, unflushed_bytes: int = 100) -> None:
        self.unsynced = Unsynced(CONTEXT, self)
        self.unsynced.add_files([self])
        self.unsynced.size = unflushed_bytes
        self.begun = self.ended = 0
        self.failures: list[BaseException] = []
        self.stopped: list[BaseException] = []
        self.error: BaseException | None = None

    @property
    def readable(self) -> int:
        self.flush_begins()
        return 0

    def flush_begins(self) -> None:
        self.begun += 1

    def sync(self, check: None) -> None:
        if self.error is not None:
            raise self.error

    def close(self) -> None:
        pass

    def flushed_to(self, end: int, cut_synced: bool) -> bool:
        self.ended += 1
        return False

    def flush_failed(self, error: BaseException) -> None:
        self.failures.append(error)

    def failed(self, error: BaseException) -> None:
        self.stopped.append(error)


def breaking(error: BaseException):
    """A method of a log that breaks a promise."""

    def breaks(*_: object) -> bool:
        raise error

    return breaks


class House:
    def __init__(self) -> None:
        self.turn = Turn()
        self.threads = ManualThreads()
        self.errors: list[BaseException] = []
        self.clock = ManualClock()
        journal = Broker(MemoryDisk()).directory.journal
        self.flusher = Flusher(
            self.turn,
            self.threads,
            self.clock,
            journal,
            CONTEXT.admission,
            self.errors.append,
            lambda call, error: False,
            lambda size: None,
        )

    def flush(self, logs: list[Log]) -> int:
        """Add them all; returns the hand-overs that begin at once."""
        for log in logs:
            self.flusher.add(log.unsynced)
        self.turn.run()
        return len(self.threads.waiting)

    def settle(self) -> int:
        """Let the threads do all there is; returns the hand-overs that took."""
        count = 0
        while self.threads.step():
            count += 1
            self.turn.run()
        return count


def test_few_logs_get_a_thread_each():
    house, logs = House(), [Log() for _ in range(3)]

    assert 3 == house.flush(logs)


def test_at_most_four_threads_sync_and_other_logs_wait_for_them():
    house, logs = House(), [Log() for _ in range(6)]

    assert FLUSH_THREADS_MAX == house.flush(logs)
    assert 4 == sum(log.begun for log in logs)

    house.threads.step()
    house.turn.run()

    assert 5 == sum(log.begun for log in logs)
    assert 5 == house.settle()
    assert [(1, 1)] * 6 == [(log.begun, log.ended) for log in logs]
    assert house.flusher.idle


def test_with_many_logs_the_threads_find_their_next_flush_without_the_loop():
    house, logs = House(), [Log() for _ in range(1000)]

    assert 100 < house.flush(logs) < 300
    assert 1000 == house.settle()
    assert [(1, 1)] * 1000 == [(log.begun, log.ended) for log in logs]


def test_a_small_flush_begins_while_large_ones_wait():
    house, logs = House(), [*(Log(5 << 20) for _ in range(6)), Log()]

    house.flush(logs)

    assert [1, 0, 0, 0, 0, 0, 1] == [log.begun for log in logs]
    house.settle()
    assert [1] * 7 == [log.ended for log in logs]
    assert house.flusher.idle


def test_large_flushes_use_all_threads_while_there_are_no_small_ones():
    assert FLUSH_THREADS_MAX == House().flush([Log(5 << 20) for _ in range(6)])


def test_a_few_small_flushes_go_between_two_large_ones_and_no_more():
    house, second = House(), Log(5 << 20)
    house.flush([Log(), Log(5 << 20), second])
    house.threads.waiting.reverse()
    begun = []
    for _ in range(5):  # the first large one ends, then a small one each time
        house.threads.step()
        house.flush([Log()])
        begun.append(second.begun)

    assert [0, 0, 0, 0, 1] == begun


def test_hanging_flushes_hold_up_a_large_one_for_a_limited_time():
    house, second = House(), Log(5 << 20)
    house.flush([Log(), Log(5 << 20), second])

    house.clock.advance(31)
    house.turn.run()

    assert 1 == second.begun


def test_one_timer_at_a_time_ends_each_wait_behind_hanging_flushes():
    house, second, third = House(), Log(5 << 20), Log(5 << 20)
    house.flush([Log(), Log(5 << 20), second])
    house.flush([third])
    assert 1 == len(house.clock.timers)

    begun = []
    for _ in range(2):
        house.clock.advance(31)
        house.turn.run()
        begun.append((second.begun, third.begun))

    assert [(1, 0), (1, 1)] == begun


def test_a_flush_in_progress_follows_the_folder_of_a_deleted_log():
    broker = Broker(MemoryDisk())
    broker.directory.open(0, "cluster")
    log = broker.directory.log(TP, TOPIC_ID, config())
    log.append(batch(b"a"), 0)
    broker.turn.run()

    broker.directory.delete(TP)
    broker.settle()

    assert log.folder.endswith("-delete")
    assert ("sync", f"{log.folder}/partition.metadata") in broker.disk.log


@pytest.mark.parametrize("moment", ["queued", "flushing", "both"])
def test_a_flush_may_end_after_its_deleted_log_was_released(moment):
    broker = Broker(MemoryDisk())
    broker.directory.open(0, "cluster")
    log = broker.directory.log(TP, TOPIC_ID, config())
    other = broker.directory.log(TP._replace(partition=1), TOPIC_ID, config())
    log.append(batch(b"a"), 0)
    if moment != "queued":
        broker.turn.run()
    if moment == "both":
        log.append(batch(b"b"), 0)

    broker.directory.delete(TP)
    log.release()
    other.append(batch(b"c"), 0)
    broker.settle()

    assert (1, None) == (other.flushed, broker.directory.health.failed)
    assert broker.directory.all_flushed
    assert isinstance(log.broken, KafkaError)


def test_a_failed_sync_fails_its_log_and_waiting_logs_but_not_synced_ones():
    house, logs = House(), [Log() for _ in range(6)]
    logs[1].error = OSError("a dead disk")
    house.flush(logs)

    house.settle()

    assert [logs[1].error] == house.errors
    assert (1, []) == (logs[0].ended, logs[0].failures)
    assert [logs[1].error] == logs[1].failures
    assert [logs[1].error] == logs[5].failures  # begun or not: nothing is tried again


@pytest.mark.parametrize("what", ["log", "threads"])
def test_a_flush_that_cannot_begin_fails_all_its_logs(what):
    """Whoever waits for them would wait for ever."""
    house, logs = House(), [Log() for _ in range(3)]
    broken = RuntimeError("can't start new thread")

    def breaks(*_) -> None:
        raise broken

    if what == "log":
        logs[0].flush_begins = breaks
    else:
        house.threads.run = breaks
    house.flush(logs)

    assert [broken] == house.errors
    assert [[broken]] * 3 == [log.failures for log in logs]
    assert house.flusher.idle


def group_of(house: House, count: int) -> list[Log]:
    """Begin to flush many logs, and return the first `count`."""
    logs = [Log() for _ in range(8 * count)]
    house.flush(logs)
    return logs[:count]


def test_a_log_that_breaks_at_the_end_of_its_flush_is_stopped_and_its_group_is_answered():
    house = House()
    before, broken, behind = group_of(house, 3)
    fault = AssertionError("a promise")
    broken.flushed_to = breaking(fault)

    house.settle()

    assert ([fault], [fault]) == (broken.stopped, broken.failures)
    assert [(1, []), (1, [])] == [(log.ended, log.stopped + log.failures) for log in (before, behind)]
    assert [] == house.errors  # the disk is well
    assert house.flusher.idle
    house.flush([behind])
    house.settle()
    assert 2 == behind.ended


def test_a_log_that_raises_while_being_stopped_is_reported_and_the_other_flushes_end():
    house = House()
    told: list[BaseException] = []
    house.turn.on_broken = told.append
    broken, behind = group_of(house, 2)
    second = AssertionError("another promise")
    broken.flushed_to = breaking(AssertionError("a promise"))
    broken.failed = breaking(second)

    house.settle()

    assert ([second], 1) == (told, behind.ended)


def test_a_failed_sync_reaches_all_logs_even_if_one_of_them_raises():
    house, logs = House(), [Log() for _ in range(7)]
    dead, fault = OSError("a dead disk"), AssertionError("a promise")
    logs[0].error = dead
    logs[0].flush_failed = logs[5].flush_failed = breaking(fault)
    house.flush(logs)

    house.settle()

    assert [dead] == house.errors
    assert ([fault], [fault]) == (logs[0].stopped, logs[5].stopped)
    assert [[dead]] * 2 == [logs[4].failures, logs[6].failures]
    assert house.flusher.idle
