"""Compaction of a log with transactions: aborted records go, committed ones stay, after power cuts too."""

from __future__ import annotations

from contextlib import nullcontext

import pytest

from kbroker.protocol.records import RecordBatch, build_batch, record
from kbroker.storage.compaction.cleaner import remove_cleaned
from tests.support.compacting import batches, compact, job, records
from tests.support.memory_disk import Crashed, MemoryDisk
from tests.support.storage import TOPIC_ID, TP, Broker, config
from tests.support.transactions import Writer, all_aborted, shown, stable_end, tiny_pages, told_by

CONFIG = config(
    cleanup_policy=("compact",),
    segment_bytes=600,
    index_interval_bytes=100,
    retention_ms=-1,
    file_delete_delay_ms=0,
)
FOLDER = "/data/orders-0"
HORIZON_MS = 10


@pytest.fixture(autouse=True, params=[nullcontext, tiny_pages], ids=["in memory", "in pages"])
def budget(request):
    with request.param():
        yield


class Life:
    """A compacted log with transactions, until the power goes."""

    def __init__(self, disk: MemoryDisk) -> None:
        self.disk = disk
        self.true: dict[int, bytes] = {}  # offset -> key, of records that count and are on the disk
        self.aborted: set[int] = set()
        self.rounds = 0
        self.open()

    def open(self) -> None:
        self.broker = Broker(self.disk)
        self.broker.directory.open(0, "cluster")
        self.log = self.broker.directory.log(TP, TOPIC_ID, CONFIG)
        self.writer = Writer(self.log, self.log.epochs.last + 1)
        self.broker.settle()

    def send(self, producer_id: int, *keys: bytes) -> dict[int, bytes]:
        """Records of these keys, in the producer's transaction (-1: in none)."""
        of = [record(b"v" * 20, key=key) for key in keys]
        fields = {} if producer_id < 0 else self.writer.transactional(producer_id, len(keys))
        batch = RecordBatch(memoryview(bytearray(build_batch(of, **fields))))
        base = self.log.append(batch, self.writer.epoch)
        return {base + at: key for at, key in enumerate(keys)}

    def transact(self, number: int) -> None:
        """Each key gets an aborted record behind the one that counts; the abort's marker comes last."""
        committed = self.send(2, b"a", b"only %d" % number)
        plain = self.send(-1, b"b", b"c%d" % (number % 2))
        aborted = self.send(1, b"a", b"b", b"only %d" % number)
        self.aborted |= set(aborted)
        self.writer.commit(2)
        self.writer.abort(1)
        self.broker.settle()
        self.true |= committed | plain

    def compact(self, **more: int) -> None:
        self.log.roll()
        self.broker.settle()
        self.broker.directory.checkpoint()
        self.broker.settle()
        stable = stable_end(self.log)
        last = max(at for at, segment in enumerate(self.log.segments) if segment.base <= stable)
        if not last:
            return
        asked = job(
            self.log,
            last=last,
            first_dirty=self.broker.directory.checkpoints.compacted.offsets.get(TP, 0),
            now_ms=self.broker.clock.now_ms + self.rounds * HORIZON_MS,
            delete_retention_ms=HORIZON_MS,
            producers={},
            **more,
        )
        self.rounds += 1
        self.broker.directory.checkpoints.compacted.move(TP, compact(self.broker, self.log, asked).end)
        self.broker.clock.advance(1)
        self.broker.settle()


def scenario(life: Life) -> None:
    for number in range(4):
        life.transact(number)
    life.compact()
    for number in range(4, 6):
        life.transact(number)
    life.compact()
    life.compact()
    life.broker.directory.close()
    life.open()
    life.transact(8)


def check(life: Life, again: Life) -> None:
    log = again.log
    assert not log.lost
    committed, _ = told_by(batches(log), log.end)
    for offset in range(log.start, log.end + 1, 1 + log.end // 9):
        seen = shown(log, offset, max_bytes=200)
        assert [at for at in committed if offset <= at < stable_end(log)] == seen
    seen = set(shown(log, log.start))
    assert not seen & life.aborted
    newest = {each.key: each.offset for each in records(log) if each.offset in seen}
    for offset, key in life.true.items():
        assert newest.get(key, -1) >= offset


def test_read_committed_sees_exactly_the_committed_records_after_compaction():
    life = Life(MemoryDisk())
    scenario(life)

    check(life, life)
    assert len(records(life.log)) < len(life.true)
    aborted = {each.marker for each in all_aborted(life.log)}
    assert aborted <= {each.base_offset for each in batches(life.log) if each.is_control and each.count}
    assert len(aborted) < 7


def test_markers_stay_from_the_tombstone_bound_on():
    life = Life(MemoryDisk())
    markers = []
    for _ in range(3):
        life.send(1, b"a")
        markers.append(life.writer.abort(1))

    for _ in range(4):
        life.send(-1, b"b")
        life.compact(tombstones_below=markers[1])

    assert markers[1:] == [each.base_offset for each in batches(life.log) if each.is_control and each.count]


@pytest.mark.slow
@pytest.mark.parametrize(
    "budget", [nullcontext, pytest.param(tiny_pages, marks=pytest.mark.long)], indirect=True
)
def test_read_committed_sees_exactly_the_committed_records_after_any_power_cut():
    whole = MemoryDisk()
    scenario(Life(whole))
    for crash_at in range(1, whole.operations + 1):
        disk = MemoryDisk(seed=crash_at)
        disk.crash_at = crash_at
        life = Life.__new__(Life)
        life.true, life.aborted = {}, set()
        with pytest.raises(Crashed):
            _live(life, disk)
        keep = ("none", "torn", "all")[crash_at % 3]
        disk.crash(keep)
        again = Life(disk)
        remove_cleaned(disk, FOLDER)
        try:
            check(life, again)
            if again.log.segments:
                again.compact()
            check(life, again)
        except AssertionError as error:
            raise AssertionError(f"crash at {crash_at} {disk.log[crash_at - 3 :]}, {keep}") from error


def _live(life: Life, disk: MemoryDisk) -> None:
    life.__init__(disk)
    scenario(life)


def test_aborted_records_go_though_their_marker_is_in_a_segment_that_is_not_compacted():
    """They must not take the place of what was committed before them."""
    life = Life(MemoryDisk())
    counts = life.send(-1, b"a")
    aborted = life.send(1, b"a")
    life.log.roll()
    life.writer.abort(1)
    life.broker.settle()
    last = life.log.segments[-1].base

    compact(life.broker, life.log, job(life.log, producers={}))

    assert last == 2
    assert list(counts) == [each.offset for each in records(life.log)]
    assert not set(aborted) & set(shown(life.log, 0))
