"""A compaction process takes one log after another, and ends when no log is due."""

from __future__ import annotations

import signal

import pytest

from kbroker.config import ResourceType
from kbroker.cooperative import SLICE
from kbroker.protocol.records import build_batch, record
from kbroker.replication.append_waiters import COMMITTED
from kbroker.replication.cleaner import Cleaner
from kbroker.storage.files.disk import RealDisk
from tests.support.compacting import recording_processes, records
from tests.support.in_memory_broker import InMemoryBroker

pytestmark = pytest.mark.slow

BACKOFF_MS = 1000
TOPICS = ("a", "b", "c", "d")
KILLED = -signal.SIGKILL


class Stage:
    """A broker with a dirty log in each topic. Its search for dirty logs pauses until the test moves the clock."""

    def __init__(self, folder, processes) -> None:
        values = {"log.dirs": str(folder / "data"), "log.cleaner.backoff.ms": str(BACKOFF_MS)}
        self.house = house = InMemoryBroker(values, disk=RealDisk())
        self.processes = processes
        for topic in TOPICS:
            house.create(topic, configs={"cleanup.policy": "compact"})
            batch = build_batch([record(value, key=b"key") for value in (b"old", b"new")])
            house.get(topic).append(memoryview(bytearray(batch)), COMMITTED)
            house.settle()
            house.get(topic).log.roll()
        house.create("plain", SLICE)
        for index in range(SLICE):
            house.get("plain", index)
        house.settle()
        house.directory.checkpoint()
        house.settle()
        self.cleaner = Cleaner(
            house.partitions,
            house.directory,
            settings=house.settings,
            clock=house.clock,
            threads=house.broker.threads,
            in_process=True,
        )
        self.cleaner.start()

    def run_first_round(self) -> None:
        """Stop between the first two rounds, while the process waits for the search."""
        self.house.clock.advance(BACKOFF_MS)
        while not self.cleaner._rounds:
            self.house.clock.advance(0)
        self.house.broker.settle()
        assert (["a"], [None], {}) == (self.compacted(), self.statuses(), self.cleaner._rounds)

    def compacted(self) -> list[str]:
        hosted = [topic for topic in TOPICS if topic in self.house.state.topics]
        values = {topic: [each.value for each in records(self.house.get(topic).log)] for topic in hosted}
        assert all(each in ([b"new"], [b"old", b"new"]) for each in values.values())
        return [topic for topic in hosted if values[topic] == [b"new"]]

    def statuses(self) -> list[int | None]:
        """Return the exit status of each process that the broker has waited for, and None for the others."""
        return [each.returncode for each in self.processes]


@pytest.fixture
def stage(tmp_path):
    with recording_processes() as processes:
        yield Stage(tmp_path, processes)


@pytest.mark.parametrize("threads", [1, 2])
def test_each_process_takes_the_next_log_and_ends_when_none_is_due(stage, threads):
    stage.house.set(ResourceType.BROKER, "", "log.cleaner.threads", str(threads))

    stage.house.clock.advance(BACKOFF_MS)
    stage.house.settle()

    assert (list(TOPICS), [KILLED] * threads) == (stage.compacted(), stage.statuses())


def test_a_stop_between_two_rounds_ends_the_process(stage):
    stage.run_first_round()

    stage.cleaner.stop()

    assert KILLED == stage.processes[0].wait(60)  # even before a thread has run
    stage.house.settle()
    assert (["a"], [KILLED]) == (stage.compacted(), stage.statuses())
    assert stage.processes[0].stdout.closed


def test_the_process_of_a_round_that_completes_after_a_stop_is_waited_for(stage, caplog):
    caplog.set_level("INFO", "kbroker")
    stage.house.clock.advance(BACKOFF_MS)
    while not stage.cleaner._rounds:
        stage.house.clock.advance(0)
    threads = stage.house.broker.threads
    while not stage.compacted() or "ProcessRound.next" not in repr(threads.waiting[0][0]):
        stage.house.broker.turn.run()
        assert threads.step()
    work, done = threads.waiting.pop(0)
    finished = work()

    stage.cleaner.stop()
    done(finished, None)
    stage.house.settle()

    assert "log compacted" in caplog.text
    assert (["a"], [KILLED]) == (stage.compacted(), stage.statuses())


def test_a_process_that_dies_between_two_rounds_is_replaced_without_a_failed_round(stage):
    stage.run_first_round()

    stage.processes[0].terminate()
    stage.processes[0].wait(60)
    stage.house.settle()

    assert (list(TOPICS), [-signal.SIGTERM, KILLED]) == (stage.compacted(), stage.statuses())
    assert stage.processes[0].stdout.closed


@pytest.mark.parametrize("deleted", [("a",), ("b",), TOPICS])
def test_a_log_may_be_deleted_between_two_rounds(stage, deleted):
    stage.run_first_round()

    for topic in deleted:
        stage.house.delete_topic(topic)
    stage.house.settle()

    left = [topic for topic in TOPICS if topic not in deleted]
    assert (left, [KILLED], 0) == (stage.compacted(), stage.statuses(), stage.cleaner.uncleanable)
