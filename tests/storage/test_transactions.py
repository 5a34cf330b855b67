"""What a log knows of transactions: after appends and cuts, and after any kind of start."""

from __future__ import annotations

import errno
import struct
from contextlib import nullcontext

import pytest

from kbroker.errors import KafkaError
from kbroker.protocol.records import split_batches
from kbroker.storage.checkpoints.expected_files import checksums_of
from kbroker.storage.derived import transaction_files
from kbroker.storage.files.text_files import replace_file
from kbroker.storage.log import PartitionLog
from kbroker.storage.segments.segment import OFFSET_MAX
from tests.support.memory_disk import MemoryDisk
from tests.support.storage import TOPIC_ID, TP, Broker, config, region_bytes
from tests.support.transactions import Writer, all_aborted, committed, tiny_pages

FOLDER = "/data/orders-0"
FIRST = f"{FOLDER}/00000000000000000000.txnindex"
CHECKSUMS, EXPECTED = f"{FOLDER}/aborted-checksums", "/data/expected-files"


@pytest.fixture(autouse=True, params=[nullcontext, tiny_pages], ids=["in memory", "in pages"])
def budget(request):
    with request.param():
        yield


class Start:
    """One start of a broker with one log."""

    def __init__(self, disk: MemoryDisk | None = None, *, epoch: int = 0, **topic) -> None:
        self.disk = disk or MemoryDisk()
        self.topic = topic
        self.broker = Broker(self.disk)
        self.broker.directory.open(0, "cluster")
        self.log: PartitionLog = self.broker.directory.log(TP, TOPIC_ID, config(**topic))
        self.writer = Writer(self.log, epoch)
        self.settle()

    def settle(self) -> None:
        self.broker.settle()
        if self.log.transactions is not None:
            self.log.transactions.note_watermark(self.log.flushed)

    def again(self, *, clean: bool = True, keep: str = "none", **topic) -> Start:
        """The next start, after a clean stop or not. The power goes then, and with it what was not synced (`keep`)."""
        self.settle()
        if clean:
            self.broker.directory.close()
        self.disk.crash(keep)
        return Start(self.disk, epoch=self.writer.epoch + 1, **self.topic | topic)

    def known(self) -> tuple[dict[int, int], int, list[tuple[int, int, int, int]]]:
        """Open transactions, the first offset that is not decided, and the aborted transactions."""
        transactions = self.log.transactions
        if transactions is None:
            return {}, OFFSET_MAX, []
        return (
            dict(transactions.open),
            transactions.first_undecided,
            [tuple(each) for each in all_aborted(self.log)],
        )


def entries(disk: MemoryDisk, path: str) -> list[tuple[int, ...]]:
    return list(struct.iter_unpack(">hqqqq", disk.read(path)))


def indexes(disk: MemoryDisk) -> dict[str, bytes]:
    """The files of aborted transactions."""
    paths = [f"{FOLDER}/{name}" for name in disk.list(FOLDER) if name.endswith(".txnindex")]
    return {path: disk.read(path) for path in paths}


def mixed(writer: Writer) -> None:
    """Three producers beside each other: 1 aborts 0..3, 2 commits 1..4, 3 stays open from 5 on, 1 aborts 6..8."""
    writer.send(1)
    writer.send(2)
    writer.plain()
    writer.abort(1)
    writer.commit(2)
    writer.send(3)
    writer.send(1)
    writer.plain()
    writer.abort(1)


MIXED = ({3: 5}, 5, [(1, 0, 3, 1), (1, 6, 8, 5)])


def test_a_log_without_transactions_keeps_nothing_of_them():
    start = Start()
    start.writer.plain()

    assert start.log.transactions is None
    assert start.again().log.transactions is None
    assert not [name for name in start.disk.list(FOLDER) if name.endswith(".txnindex")]


def test_a_log_tracks_its_open_and_aborted_transactions():
    start = Start()

    mixed(start.writer)
    start.settle()

    assert MIXED == start.known()


@pytest.mark.parametrize("clean", [True, False], ids=["stopped", "crashed"])
@pytest.mark.parametrize("segment_bytes", [100, 400, 1 << 20])
def test_open_and_aborted_transactions_are_known_after_a_restart(clean, segment_bytes):
    start = Start(segment_bytes=segment_bytes)
    mixed(start.writer)

    start = start.again(clean=clean)

    assert MIXED == start.known()
    start.writer.abort(3)
    start = start.again(clean=clean)
    assert ({}, OFFSET_MAX, [*MIXED[2], (3, 5, 9, 10)]) == start.known()


def test_the_txnindex_of_a_segment_has_kafkas_format():
    """Version, producer, first offset, marker and last stable offset; in the segment that holds the marker."""
    start = Start(segment_bytes=160)
    mixed(start.writer)

    start.again()

    found = [name for name in start.disk.list(FOLDER) if name.endswith(".txnindex")]
    assert [(0, 1, 0, 3, 1), (0, 1, 6, 8, 5)] == [
        entry for name in found for entry in entries(start.disk, f"{FOLDER}/{name}")
    ]
    for name in found:
        base = int(name.removesuffix(".txnindex"))
        end = min((each.base for each in start.log.segments if each.base > base), default=start.log.end)
        assert all(base <= entry[3] < end for entry in entries(start.disk, f"{FOLDER}/{name}"))


@pytest.mark.parametrize("clean", [True, False], ids=["stopped", "crashed"])
@pytest.mark.parametrize(
    "damage",
    [
        lambda raw: raw[:-1],
        lambda raw: b"\0\1" + raw[2:],
        lambda raw: raw[:10] + b"\xff" * 8 + raw[18:],
        lambda raw: raw[34:] + raw[:34],
    ],
    ids=["torn", "version", "offset", "order"],
)
def test_a_damaged_index_is_made_anew(damage, clean):
    start = Start()
    mixed(start.writer)
    start.settle()
    start.broker.directory.checkpoint()
    start = start.again()
    raw = start.disk.read(FIRST)
    start.disk.find(FIRST).data[:] = damage(raw)
    start.disk.open(FIRST).sync()

    start = start.again(clean=clean)

    assert MIXED == start.known()
    assert raw == start.disk.read(FIRST)


@pytest.mark.parametrize("clean", [True, False], ids=["stopped", "crashed"])
@pytest.mark.parametrize("segment_bytes", [160, 1 << 20])
def test_lost_indexes_are_made_anew(clean, segment_bytes):
    start = Start(segment_bytes=segment_bytes)
    mixed(start.writer)
    start.settle()
    start.broker.directory.checkpoint()
    start = start.again()
    lost = indexes(start.disk)
    for path in lost:
        start.disk.remove(path)
    start.disk.sync_dir(FOLDER)

    start = start.again(clean=clean)

    assert MIXED == start.known()
    assert lost == {path: raw for path, raw in indexes(start.disk).items() if raw}


@pytest.mark.parametrize("clean", [True, False], ids=["stopped", "crashed"])
@pytest.mark.parametrize("segment_bytes", [160, 1 << 20])
@pytest.mark.parametrize("damage", ["removed", "last entry lost", "other producer", "checksums zeroed"])
def test_damage_that_leaves_a_valid_index_is_found_by_its_checksum(damage, clean, segment_bytes):
    start = Start(segment_bytes=segment_bytes)
    mixed(start.writer)
    start = start.again()
    path, raw = max((path, raw) for path, raw in indexes(start.disk).items() if raw)
    if damage == "checksums zeroed":
        path, raw = f"{FOLDER}/aborted-checksums", bytes(24)
    start.disk.remove(path)
    if damage != "removed":
        changed = {"last entry lost": raw[:-34], "other producer": raw[:9] + b"\x09" + raw[10:]}
        replace_file(start.disk, path, changed.get(damage, raw), fsync=True)
    start.disk.sync_dir(FOLDER)

    assert MIXED == start.again(clean=clean).known()


def test_a_log_without_segments_opens_beside_the_checksums_of_an_index():
    """A power cut can take the name of the first segment and leave theirs."""
    start = Start()
    start.writer.plain()
    start.settle()
    for name in start.disk.list(FOLDER):
        if name[0].isdigit():
            start.disk.remove(f"{FOLDER}/{name}")
    replace_file(start.disk, f"{FOLDER}/aborted-checksums", b"", fsync=True)
    start.disk.sync_dir(FOLDER)

    assert [] == start.again(clean=False).known()[2]


def stopped_without(start: Start, *paths: str) -> Start:
    """Stop the broker, remove files, and start it again."""
    start.settle()
    start.broker.directory.close()
    for path in paths:
        start.disk.remove(path)
    return Start(start.disk, epoch=start.writer.epoch + 1, **start.topic)


@pytest.fixture
def large(monkeypatch):
    """A log with aborted transactions, none of which the limited scan of its newest segments would find."""
    monkeypatch.setattr(transaction_files, "LOOKED_THROUGH_BYTES_MAX", 0)
    start = Start(segment_bytes=160)
    mixed(start.writer)
    return start.again()


@pytest.mark.parametrize("count", [1, None], ids=["one index", "all indexes"])
def test_all_indexes_are_rebuilt_if_their_checksums_were_removed(large, count):
    written = [path for path, raw in indexes(large.disk).items() if raw]

    assert MIXED == stopped_without(large, *written[:count], CHECKSUMS).known()


def test_the_checksums_of_an_older_release_are_expected_after_one_startup(large):
    start = stopped_without(large, EXPECTED)

    assert MIXED == stopped_without(start, *indexes(start.disk), CHECKSUMS).known()


def test_checksums_are_expected_as_soon_as_they_are_written(monkeypatch):
    monkeypatch.setattr(transaction_files, "LOOKED_THROUGH_BYTES_MAX", 0)
    start = Start(segment_bytes=160)
    mixed(start.writer)
    start.settle()

    assert MIXED == stopped_without(start, *indexes(start.disk), CHECKSUMS).known()


def test_all_indexes_are_rebuilt_if_the_producer_snapshots_are_gone_too(large):
    large.broker.directory.close()
    for name in large.disk.list(FOLDER):
        if not name.endswith((".log", ".metadata")):
            large.disk.remove(f"{FOLDER}/{name}")
    large.disk.remove(EXPECTED)

    assert MIXED == Start(large.disk, epoch=2, **large.topic).known()


def test_indexes_are_rebuilt_although_their_producers_have_expired():
    start = Start()
    start.writer.send(1)
    start.writer.abort(1)
    start = start.again()
    start.log.producers.expire(OFFSET_MAX)
    start.writer.plain()
    start = start.again()

    assert [(1, 0, 1, 2)] == stopped_without(start, FIRST, CHECKSUMS).known()[2]


def test_a_log_without_aborted_transactions_is_read_once_for_its_expected_checksums(monkeypatch):
    start = Start()
    start.writer.plain()
    start.broker.directory.checkpoints.expected.add(checksums_of(TOPIC_ID, 0))
    start = stopped_without(stopped_without(start))

    monkeypatch.setattr(transaction_files.TransactionFiles, "_walk", None)
    assert [] == stopped_without(start).known()[2]


def test_of_a_large_log_only_the_newest_segments_are_read_for_lost_indexes(monkeypatch):
    start = Start(segment_bytes=160)
    mixed(start.writer)
    start = start.again()
    for path in (*indexes(start.disk), CHECKSUMS, EXPECTED):  # Apache Kafka writes neither of these two
        start.disk.remove(path)
    start.disk.sync_dir(FOLDER)
    start.disk.sync_dir("/data")
    newest = sum(segment.size for segment in start.log.segments[-2:])
    monkeypatch.setattr(transaction_files, "LOOKED_THROUGH_BYTES_MAX", newest)

    start = start.again()

    assert [(1, 6, 8, 5)] == start.known()[2]


def test_a_log_whose_transactions_were_all_committed_is_read_once(monkeypatch):
    start = Start()
    start.writer.send(1)
    start.writer.commit(1)
    start = start.again()
    assert start.log.transactions is None
    assert {FIRST: b""} == indexes(start.disk)
    start = start.again(keep="all")

    monkeypatch.setattr(transaction_files.TransactionFiles, "_walk", None)
    assert start.again().log.transactions is None


def test_a_transaction_is_undecided_until_its_marker_is_below_the_watermark():
    start = Start()
    first = start.writer.send(1)
    start.settle()
    marker = start.writer.commit(1)
    transactions = start.log.transactions

    transactions.note_watermark(marker)
    assert first == transactions.first_undecided

    transactions.note_watermark(marker + 1)
    assert OFFSET_MAX == transactions.first_undecided


@pytest.mark.parametrize("settled", [True, False])
def test_cutting_a_marker_reopens_its_transaction(settled):
    start = Start(segment_bytes=160)
    mixed(start.writer)
    if settled:
        start.settle()

    start.log.truncate_to(8)
    start.settle()
    assert ({3: 5, 1: 6}, 5, [(1, 0, 3, 1)]) == start.known()

    start.log.truncate_to(3)
    assert ({1: 0, 2: 1}, 0, []) == start.known()

    start.writer.commit(1)
    start = start.again()
    assert ({2: 1}, 1, []) == start.known()


def test_a_log_that_begins_anew_knows_no_transaction():
    start = Start()
    mixed(start.writer)

    start.log.restart_at(100)

    assert start.log.transactions is None
    assert not start.disk.exists(FIRST)
    assert start.again().log.transactions is None


def test_a_failed_write_takes_a_marker_back():
    start = Start()
    start.writer.send(1)
    start.writer.send(2)
    start.settle()
    start.disk.fail = lambda what, _: errno.ENOSPC if what == "append" else None
    start.writer.abort(1)
    start.writer.send(3)

    start.broker.turn.run()

    assert ({1: 0, 2: 1}, 0, []) == start.known()
    start.disk.fail = None
    start.broker.clock.advance(60_000)
    start.writer.commit(1)
    start = start.again()
    assert ({2: 1}, 1, []) == start.known()


def test_a_marker_that_was_never_flushed_is_taken_back():
    start = Start()
    start.writer.send(1)
    start.settle()
    start.writer.abort(1)
    start.disk.fail = lambda what, _: errno.EIO if what == "sync" else None

    start.broker.settle()

    assert ({1: 0}, 0, []) == start.known()
    with pytest.raises(KafkaError):
        start.writer.plain()


def test_aborted_transactions_go_with_the_segment_of_their_marker():
    start = Start(segment_bytes=160, file_delete_delay_ms=0)
    mixed(start.writer)
    start.settle()

    start.log.delete_before(5, lambda _: None)
    start.settle()

    assert ({3: 5}, 5, [(1, 6, 8, 5)]) == start.known()
    start.broker.clock.advance(1000)
    start.settle()
    assert ({3: 5}, 5, [(1, 6, 8, 5)]) == start.again().known()


def test_a_log_opens_after_recovery_has_removed_a_segment_with_its_txnindex():
    start = Start()
    start.writer.send(1)
    start.settle()
    size = start.log.size
    start.writer.plain()
    start.log.roll()
    start.writer.abort(1)
    start.log.roll()
    assert [f"{FOLDER}/{2:020}.txnindex"] == list(indexes(start.disk))
    start.disk.crash("all")
    start.disk.open(f"{FOLDER}/{0:020}.log").truncate(size + 1)  # the second batch is torn

    start = Start(start.disk)

    assert (1, ({1: 0}, 0, [])) == (start.log.end, start.known())


def test_a_transaction_whose_batches_were_deleted_is_still_open_after_a_crash():
    start = Start(file_delete_delay_ms=0)
    start.writer.send(1)
    for _ in range(5):  # only the newest segments keep their producer snapshots
        start.log.roll()
        start.writer.plain()
        start.settle()
    start.log.delete_before(1, lambda _: None)

    start = start.again(clean=False, keep="all")

    assert (1, ({1: 0}, 0, [])) == (start.log.segments[0].base, start.known())


def test_a_txnindex_that_one_checkpoint_could_not_sync_is_synced_by_the_next():
    start = Start()
    mixed(start.writer)
    start = start.again()
    start.writer.abort(3)
    start.settle()
    start.broker.directory.checkpoint()
    start.disk.no_descriptors = errno.EMFILE
    start.settle()
    start.disk.no_descriptors = None
    assert 9 == start.log.saved_to

    start.broker.directory.checkpoint()
    start.settle()

    assert 10 == start.log.saved_to
    assert [*MIXED[2], (3, 5, 9, 10)] == start.again(clean=False).known()[2]


def test_a_reader_is_told_of_what_was_aborted_in_its_range():
    start = Start()
    mixed(start.writer)
    start.settle()
    log, aborted = start.log, all_aborted(start.log)

    told = {}
    for offset in range(log.end):
        region = log.read(offset, up_to=log.end, max_bytes=1)
        told[offset] = [each.marker for each in log.aborted_within(offset, log.end_of(region, offset))]
    region = log.read(0, up_to=log.end, max_bytes=1 << 20)

    assert {0: [3], 1: [3], 2: [3], 3: [3], 4: [], 5: [], 6: [8], 7: [8], 8: [8]} == told
    assert log.end == log.end_of(region, 0)
    batches = split_batches(memoryview(region_bytes(region)))
    assert [1, 2, 5, 7] == committed(batches, [(each.producer_id, each.first) for each in aborted])


def test_the_end_of_a_region_is_known_before_the_next_batch_is_written():
    start = Start()
    start.writer.send(1)
    start.settle()
    start.writer.plain()

    region = start.log.read(0, up_to=1, max_bytes=1 << 20)

    assert 1 == start.log.end_of(region, 0)


def test_an_index_left_by_a_segment_that_was_merged_still_counts():
    """Released versions compacted logs of Kafka's, and left the indexes of aborted transactions where they were."""
    start = Start()
    mixed(start.writer)
    start = start.again()
    raw = start.disk.read(FIRST)
    start.disk.remove(FIRST)
    for name, part in (("0" * 20, raw[:34]), ("5".zfill(20), raw[34:])):
        file = start.disk.open(f"{FOLDER}/{name}.txnindex", create=True)
        file.append([part])
        file.sync()
    start.disk.sync_dir(FOLDER)

    start = start.again()

    assert MIXED == start.known()
    assert [FIRST] == [f"{FOLDER}/{name}" for name in start.disk.list(FOLDER) if "txnindex" in name]
    assert raw == start.disk.read(FIRST)


def test_an_aborted_transaction_whose_marker_was_compacted_away_is_forgotten():
    """A client that is told of it would drop whatever that producer sent later."""
    start = Start(cleanup_policy=("compact",))
    mixed(start.writer)
    start = start.again()
    raw = start.disk.read(FIRST)
    start.disk.find(FIRST).data[:] = struct.pack(">hqqqq", 0, 2, 1, 2, 3) + raw
    start.disk.open(FIRST).sync()

    start = start.again()

    assert MIXED == start.known()
    assert raw == start.disk.read(FIRST)
