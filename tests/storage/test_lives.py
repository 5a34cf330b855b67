"""Lives of a log, each with chance's own course: nothing acknowledged is lost, moved or there twice.

Idempotent producers send, and send again what was not acknowledged; segments roll and go, the disk is full or nothing
can be opened for a while, threads take their time, and every life ends in a clean stop, a kill or a power cut.
"""

from __future__ import annotations

import errno
import random
from collections.abc import Callable
from functools import partial
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kbroker.errors import ErrorCode, KafkaError
from kbroker.protocol.markers import ABORT, COMMIT, Marker, build_marker
from kbroker.protocol.records import RecordBatch, split_batches
from kbroker.storage.journal.journal import JOURNAL_BYTES
from tests.support.long import long_except, more_examples
from tests.support.memory_disk import Crashed, MemoryDisk
from tests.support.storage import TOPIC_ID, TP, Broker, ManualClock, batch, config, region_bytes
from tests.support.transactions import shown, stable_end, told_by

STEPS = 400  # of one log, in as many lives as it comes to
PRODUCERS = 3
IN_FLIGHT = 4  # batches of a producer


class Transactional:
    """A producer that sends a batch of its transaction, or its coordinator the end marker, when the one before is
    flushed. What failed is not sent again; the marker is, until it is flushed."""

    def __init__(self, producer_id: int) -> None:
        self.id = producer_id
        self.epoch = 0  # raised after each failure: its sequences begin anew
        self.next = 0
        self.waits = False  # for a flush
        self.ends = False  # the transaction is to end, and not yet known to have
        self.is_open: bool | None = False  # None: nobody knows what became of the last batch


class Producer:
    """Sends its batches in order, and again from the first unacknowledged one on when any has failed."""

    def __init__(self, producer_id: int) -> None:
        self.id = producer_id
        self.next = 0
        self.open: list[tuple[int, int, int]] = []  # not acknowledged: (sequence, records, size of each)
        self.sent = 0  # so many of them, in this life

    def acknowledged(self, sequence: int) -> None:
        """This batch need not be sent again."""
        for number, one in enumerate(self.open):
            if one[0] == sequence:
                del self.open[number]
                self.sent -= number < self.sent
                return


class Lives:
    """One log, what its producers were told, and what chance does with it."""

    journal_bytes = JOURNAL_BYTES

    def __init__(self, seed: int, *, transactions: bool = False) -> None:
        self.chance = chance = random.Random(seed)
        self.transactional = [Transactional(10 + number) for number in range(3 * transactions)]
        self.disk = MemoryDisk(seed=seed)
        self.clock = ManualClock()
        self.config = config(
            segment_bytes=chance.choice([400, 700, 1500]),
            index_interval_bytes=chance.choice([1, 150, 400]),
            segment_index_bytes=chance.choice([96, 1000]),
            retention_ms=-1,
            retention_bytes=chance.choice([-1, -1, 2500]),
            file_delete_delay_ms=chance.choice([0, 60_000]),
        )
        self.faults = chance.random() < 0.5  # other than power cuts
        self.producers = [Producer(number) for number in range(PRODUCERS)]
        self.acked: dict[tuple[int, int], int] = {}  # (producer, sequence) -> offset
        self.given: dict[
            tuple[int, int], int
        ] = {}  # the newest offset that each was given, acknowledged or not
        self.start = 0  # an acknowledged log start
        self.life = -1
        self._cut_at(400)
        self._lives(self._open)

    # -- lives

    def _lives(self, act: Callable[[], None]) -> None:
        """Do this; where the power goes, the next life begins, in as many attempts as it takes."""
        while True:
            try:
                return act()
            except Crashed:
                self.disk.no_descriptors = None
                self._between_lives()
                self._cut_at(300)
                act = self._open

    def _between_lives(self) -> None:
        self.disk.crash(self.chance.choice(["none", "torn", "torn", "all"]))

    def _cut_at(self, within: int) -> None:
        """The power may go before one of the next changes to the disk."""
        if self.chance.random() < 0.5:
            self.disk.crash_at = self.disk.operations + self.chance.randint(1, within)

    def _open(self) -> None:
        self.life += 1
        self.clock.timers.clear()
        self.broker = Broker(self.disk, clock=self.clock, journal_bytes=self.journal_bytes)
        self.broker.directory.random.seed(self.life)  # no life may make the names of another
        self.broker.directory.open(0, "cluster")
        self.log = self.broker.directory.log(TP, TOPIC_ID, self.config)
        self.log.observer = self
        self.waiting: list[
            tuple[Producer, int, int, int]
        ] = []  # for a flush: producer, sequence, offset, end
        self.ended: list[
            tuple[Callable[..., None], Any, BaseException | None]
        ] = []  # in threads; nobody knows yet
        self.deleting = False
        for producer in self.producers:
            producer.sent = 0
        self._forget_waiting()
        self.check()

    def log_moved(self) -> None:
        """What is flushed is acknowledged."""
        for one in [one for one in self.waiting if one[3] <= self.log.flushed]:
            producer, sequence, offset, _ = one
            assert offset == self.acked.setdefault((producer.id, sequence), offset), "acknowledged twice"
            self.waiting.remove(one)
            producer.acknowledged(sequence)
        for end, each, is_marker in [one for one in self.undecided if one[0] <= self.log.flushed]:
            self.undecided.remove((end, each, is_marker))
            each.waits, each.is_open = False, not is_marker
            each.ends = each.ends and not is_marker

    def appends_rolled_back(self, end: int, error: BaseException) -> None:
        """What was appended from there on has failed."""
        self._forget_waiting()
        for one in [one for one in self.waiting if one[3] > end]:
            self.waiting.remove(one)
            one[0].sent = 0

    def _forget_waiting(self) -> None:
        """Nobody knows what became of the batches that transactional producers wait for."""
        self.undecided: list[
            tuple[int, Transactional, bool]
        ] = []  # the end of each, and whether it is a marker
        for each in self.transactional:
            if each.waits:
                each.waits, each.is_open = False, None
                each.epoch, each.next = each.epoch + 1, 0

    # -- steps

    def step(self) -> None:
        weights = {
            self.produce: 40,
            **({self.transact: 40} if self.transactional else {}),
            self.turn: 20,
            self.work: 14,
            self.deliver: 14,
            self.checkpoint: 3,
            self.delete_before: 1.5,
            self.retain: 1.5,
            self.wait: 2,
            self.roll: 0.5,
            self.full_disk: 0.5 * self.faults,
            self.no_descriptors: 0.5 * self.faults,
            self.power_cut: 0.5,
            self.settle: 0.3,
            self.stop: 0.15,
        }
        (act,) = self.chance.choices(list(weights), list(weights.values()))
        self._lives(act)
        log = self.log
        assert log.broken is None
        assert log.flushed <= log.written <= log.readable <= log.end

    def produce(self) -> None:
        producer = self.chance.choice(self.producers)
        if producer.sent == len(producer.open):
            if len(producer.open) == IN_FLIGHT:
                producer.sent = 0  # an answer did not come in time: all again
                return
            count = self.chance.choice([1, 1, 2, 3])
            producer.open.append((producer.next, count, self.chance.choice([5, 10, 60, 200, 9000])))
            producer.next += count
        self._send(producer, *producer.open[producer.sent])

    def _send(self, producer: Producer, sequence: int, count: int, size: int) -> None:
        one = batch(
            *[b"x" * size] * count,
            timestamp=self.clock.now_ms,
            producer_id=producer.id,
            producer_epoch=0,
            base_sequence=sequence,
        )
        log, sent = self.log, producer.sent
        producer.sent = 0
        try:
            offset = log.check_sequence(one)
            if offset is None:
                offset = log.append(one, self.life)
        except OSError:
            return
        except KafkaError as error:
            if error.code == ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER:
                # one before it has failed; or its records are deleted, and nothing tells of them any more
                gone = self.given.get((producer.id, sequence), log.start) < log.start
                if sequence == producer.open[0][0] and not gone:
                    raise
            elif error.code != ErrorCode.KAFKA_STORAGE_ERROR:
                raise
            return
        producer.sent = sent + 1
        self.given[producer.id, sequence] = offset
        self.waiting.append((producer, sequence, offset, offset + count))
        self.log_moved()

    def transact(self) -> None:
        """One of the transactional producers goes on, if it does not wait."""
        each = self.chance.choice(self.transactional)
        if each.waits:
            return
        each.ends = each.ends or (each.is_open is not False and self.chance.random() < 0.4)
        kind, count = self.chance.choice([ABORT, COMMIT]), self.chance.choice([1, 1, 2])
        if each.ends:
            raw = build_marker(
                Marker(kind, 0), producer_id=each.id, producer_epoch=each.epoch, now_ms=self.clock.now_ms
            )
            one = RecordBatch(memoryview(bytearray(raw)))
        else:
            one = batch(
                *[b"x" * self.chance.choice([5, 60, 200])] * count,
                timestamp=self.clock.now_ms,
                producer_id=each.id,
                producer_epoch=each.epoch,
                base_sequence=each.next,
                transactional=True,
            )
        try:
            offset = self.log.append(one, self.life)
        except KafkaError as error:
            if error.code != ErrorCode.KAFKA_STORAGE_ERROR:
                raise
            return
        each.next += 0 if each.ends else count
        each.waits = True
        self.undecided.append((one.last_offset_delta + offset + 1, each, each.ends))
        self.log_moved()

    def turn(self) -> None:
        self.broker.turn.run()

    def work(self) -> None:
        """A thread does a piece of work, not always the oldest. The loop does not know yet."""
        waiting = self.broker.threads.waiting
        if waiting:
            work, done = waiting.pop(self.chance.randrange(len(waiting)))
            try:
                self.ended.append((done, work(), None))
            except Exception as error:
                self.ended.append((done, None, error))

    def deliver(self) -> None:
        """The loop hears of it."""
        if self.ended:
            done, result, error = self.ended.pop(0)
            done(result, error)

    def checkpoint(self) -> None:
        self.broker.directory.checkpoint()

    def delete_before(self) -> None:
        log = self.log
        if log.flushed > log.start and not self.deleting:
            start, life = self.chance.randint(log.start + 1, log.flushed), self.life
            self.deleting = True

            def done(error: BaseException | None) -> None:
                self.deleting = self.deleting and life != self.life
                if error is None:
                    self.start = max(self.start, start)

            log.delete_before(start, done)

    def retain(self) -> None:
        self.log.retain(self.clock.now_ms, self.log.flushed)

    def wait(self) -> None:
        self.clock.advance(self.chance.choice([1, 1500]))

    def roll(self) -> None:
        try:
            self.log.roll()
        except KafkaError as error:
            if error.code != ErrorCode.KAFKA_STORAGE_ERROR:
                raise

    def full_disk(self) -> None:
        full = self.disk.fail is not None
        self.disk.fail = (
            None if full else lambda what, _: errno.ENOSPC if what in ("append", "create") else None
        )

    def no_descriptors(self) -> None:
        self.disk.no_descriptors = errno.EMFILE if self.disk.no_descriptors is None else None

    def power_cut(self) -> None:
        raise Crashed("now")

    def settle(self) -> None:
        self.disk.fail, self.disk.no_descriptors = None, None
        while self.ended:
            self.deliver()
        self.broker.settle()
        assert self.broker.directory.health.failed is None
        self.check()

    def stop(self) -> None:
        """A clean stop, and a power cut right after it."""
        self.settle()
        self.broker.directory.save(lambda: None)
        self.broker.settle()
        self.broker.directory.close()
        raise Crashed("stopped")

    # -- what holds

    def check(self) -> None:
        log = self.log
        assert self.start <= log.start <= log.end
        assert not log.lost
        there: dict[tuple[int, int], int] = {}
        batches = self._batches()
        expected = batches[0].base_offset if batches else log.start
        for one in batches:
            assert expected == one.base_offset
            expected = one.next_offset
            if one.is_transactional:
                continue
            key = one.producer_id, one.base_sequence
            assert one.base_offset == there.setdefault(key, one.base_offset), f"{key} is there twice"
        missing = {key: at for key, at in self.acked.items() if at >= log.start and there.get(key) != at}
        assert not missing, f"{log.start}..{log.end} has not, or elsewhere, what was acknowledged: {missing}"
        if self.transactional:
            self._check_transactions(batches)

    def _check_transactions(self, batches: list[RecordBatch]) -> None:
        """Readers see what was committed, and nothing that was not, wherever they begin."""
        log = self.log
        committed, begun = told_by(batches, log.flushed)
        stable = stable_end(log)
        known = log.transactions.open if log.transactions is not None else {}
        if log.transactions is None or log.transactions.first_undecided >= log.start:
            assert stable == max(min(begun.values(), default=log.flushed), log.start)
        else:  # it began with records that are deleted
            assert stable == log.start
        for offset in range(log.start, stable + 1, 1 + (stable - log.start) // 5):
            expected = [each for each in committed if offset <= each < stable]
            assert expected == shown(log, offset, max_bytes=self.chance.choice([1, 500, 1 << 20]))
        for each in self.transactional:
            if each.is_open is not None and not each.waits:
                assert each.is_open == (each.id in known), f"producer {each.id}: {each.is_open}, {known}"

    def _batches(self) -> list[RecordBatch]:
        found: list[RecordBatch] = []
        offset = self.log.start
        while (region := self.log.read(offset, up_to=self.log.readable, max_bytes=1 << 20)) is not None:
            found += split_batches(memoryview(region_bytes(region)))
            offset = found[-1].next_offset
        return found


class WatchedLives(Lives):
    """The broker looks all the time whether its files are still there."""

    def step(self) -> None:
        super().step()
        self._lives(self.broker.directory.look_for_files)
        assert self.broker.directory.health.failed is None


class LivesOnABadDisk(Lives):
    """Now and then one kind of operation fails with EIO. The broker ends then, and the next one goes on."""

    def __init__(self, seed: int) -> None:
        self.bad_luck = random.Random(seed)
        self.failures = 0
        super().__init__(seed)

    def step(self) -> None:
        if self.bad_luck.random() < 0.01:
            bad = self.bad_luck.choice(["append", "sync", "create", "rename", "sync_dir"])
            self.disk.fail = lambda what, _: errno.EIO if what == bad else None
        super().step()

    def _lives(self, act: Callable[[], None]) -> None:
        super()._lives(partial(self._until_it_fails, act))

    def _until_it_fails(self, act: Callable[[], None]) -> None:
        try:
            act()
        except (AssertionError, OSError, KafkaError):
            if self.broker.directory.health.failed is None:
                raise
        if self.broker.directory.health.failed is not None:
            self.failures += 1
            self.broker.directory.close()
            assert not self.disk.exists("/data/.kafka_cleanshutdown")
            raise Crashed("the broker ended")


class LivesWithTransactions(Lives):
    """Transactional producers write beside the others."""

    def __init__(self, seed: int) -> None:
        super().__init__(seed, transactions=True)


class LivesOnASlowDisk(LivesWithTransactions):
    """Now and then a write is slow, so that threads do the following ones."""

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        operation = self.disk.operation

        def slow(what: str, path: str) -> None:
            if what == "append" and self.chance.random() < 0.3:
                self.clock.now_ms += 20
            operation(what, path)

        self.disk.operation = slow


class LivesOnASlowAndBadDisk(LivesOnABadDisk, LivesOnASlowDisk):
    """Operations fail with EIO while threads write."""


class LivesWithKills(LivesOnABadDisk, LivesWithTransactions):
    """Half of the lives begin with the page cache of the one before, or in a directory that was restored just now."""

    def _between_lives(self) -> None:
        if self.chance.random() < 0.5:
            return super()._between_lives()
        self.disk.kill()
        if self.disk.exists("/data") and self.chance.random() < 0.2:
            self.disk.restore("/data")
            self.disk.crash_at = None
            Broker(self.disk).directory.open(0, "cluster")  # a cut before this has ended may take all
            self.disk.kill()


class LivesWithWriteBuffers(LivesWithKills):
    """Each life has a small journal and tails from its start. A kill must keep all that is `written`."""

    journal_bytes = 48 << 10

    def __init__(self, seed: int) -> None:
        self.steps_with_buffers = 0
        self._kept = 0  # the next life begins with this end at least
        self._is_open = False
        super().__init__(seed)
        self.config = config(segment_bytes=30_000, retention_ms=-1, index_interval_bytes=150)
        self.log.configure(self.config)
        self.faults = 3

    def step(self) -> None:
        life, readable = self.life, self.log.readable
        super().step()
        assert life != self.life or readable <= self.log.readable, "a readable batch was taken back"
        self.steps_with_buffers += any(each.file.size > each.file.on_disk.size for each in self.log.segments)

    def turn(self) -> None:
        if self.chance.random() < 0.1:
            self.log.writer.write_through()
        super().turn()

    def _between_lives(self) -> None:
        if self._is_open and not self._has_failed_disk() and self.chance.random() < 0.5:
            self._kept = self.log.written
            self.disk.kill()
        else:
            self._kept = 0
            super()._between_lives()

    def _has_failed_disk(self) -> bool:
        """Tell whether the disk has lost bytes, also where only a thread knows that so far."""
        errors = [error.errno for _, _, error in self.ended if isinstance(error, OSError)]
        return self.broker.directory.health.failed is not None or errno.EIO in errors

    def _open(self) -> None:
        self._is_open = False
        super()._open()
        assert self._kept <= self.log.end, "a kill has lost what was written"
        self._is_open = True
        self.broker.directory.write_buffers.reserve.note_journalled(self.journal_bytes)
        self.broker.make_journal()


def live(seed: int, kind: type[Lives] = Lives) -> Lives:
    """All the lives of one log."""
    lives = kind(seed)
    for _ in range(STEPS):
        lives.step()
    lives.disk.crash_at = None
    lives._lives(lives.settle)
    return lives


@pytest.mark.slow
@more_examples(2)
@given(seed=st.integers(0, 1 << 32))
def test_no_acknowledged_record_is_lost_in_random_histories(seed: int) -> None:
    live(seed)


@pytest.mark.slow
@settings(max_examples=30, deadline=None)
@given(seed=st.integers(0, 1 << 32))
def test_the_check_for_missing_files_ignores_files_that_the_broker_removed(seed: int) -> None:
    live(seed, WatchedLives)


@pytest.mark.slow
@settings(max_examples=30, deadline=None)
@given(seed=st.integers(0, 1 << 32))
def test_nothing_acknowledged_is_lost_when_the_disk_fails(seed: int) -> None:
    live(seed, LivesOnABadDisk)


@pytest.mark.slow
@more_examples(2)
@given(seed=st.integers(0, 1 << 32))
def test_read_committed_sees_the_committed_records_in_random_histories(seed: int) -> None:
    live(seed, LivesWithTransactions)


@pytest.mark.slow
@pytest.mark.parametrize("kind", [LivesOnASlowDisk, LivesOnASlowAndBadDisk])
@pytest.mark.parametrize("seed", long_except(range(40), *range(12)))
def test_nothing_acknowledged_is_lost_when_threads_write(kind: type[Lives], seed: int) -> None:
    live(seed, kind)


@pytest.mark.slow
@settings(max_examples=60, deadline=None)
@given(seed=st.integers(0, 1 << 32))
def test_nothing_acknowledged_is_lost_in_sequences_of_kills_failed_fsyncs_restores_and_power_cuts(
    seed: int,
) -> None:
    live(seed, LivesWithKills)


@pytest.mark.slow
@pytest.mark.parametrize("first", long_except(range(0, 1000, 20), 0, 20))
def test_nothing_acknowledged_is_lost_by_kills_full_disks_and_failed_writes_while_tails_are_unwritten(
    first: int,
) -> None:
    assert (
        sum(live(seed, LivesWithWriteBuffers).steps_with_buffers for seed in range(first, first + 20)) > STEPS
    )
