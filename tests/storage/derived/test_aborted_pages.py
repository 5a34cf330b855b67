"""Aborted transactions that are only in files: a lookup finds all of them, or it waits or fails."""

from __future__ import annotations

import errno
import random
import re
import struct
from array import array
from contextlib import nullcontext

import pytest

from kbroker.errors import ErrorCode, KafkaError
from kbroker.protocol.crc import crc32c
from kbroker.protocol.records import RecordBatch, build_batch, record
from kbroker.storage import log_saving
from kbroker.storage.derived import aborted_pages, transaction_files
from kbroker.storage.files.text_files import replace_file
from kbroker.storage.segments import damaged_ranges
from kbroker.storage.segments.scan import NotCached
from tests.support.compacting import batches, compact, job, made
from tests.support.memory_disk import Crashed, MemoryDisk
from tests.support.storage import TOPIC_ID, TP, Broker, config
from tests.support.transactions import Writer, all_aborted, shown, stable_end, tiny_pages, told_by

FOLDER = "/data/orders-0"
FIRST = f"{FOLDER}/00000000000000000000.txnindex"
RECORD_BYTES, MARKER_BYTES = 76, 78


class Life:
    """A log that outlives its brokers."""

    def __init__(self, **topic) -> None:
        self.disk, self.config = MemoryDisk(), config(**topic)
        self.open()

    def open(self) -> None:
        self.broker = Broker(self.disk)
        self.broker.directory.open(0, "cluster")
        self.log = self.broker.directory.log(TP, TOPIC_ID, self.config)
        self.writer = Writer(self.log)

    def restart(self, *, clean: bool = True) -> None:
        self.broker.settle()
        if clean:
            self.broker.directory.close()
        self.disk.crash("none")
        self.open()

    def abort(self, count: int) -> list[int]:
        """Abort so many transactions of one record each, and return their markers."""
        markers = []
        for _ in range(count):
            self.send(1)
            markers.append(self.writer.abort(1))
            self.broker.settle()
        return markers

    def send(self, producer_id: int, key: bytes = b"key") -> None:
        raw = build_batch([record(b"value", key=key)], **self.writer.transactional(producer_id, 1))
        self.log.append(RecordBatch(memoryview(bytearray(raw))), 0)

    def checkpoint(self) -> None:
        self.broker.settle()
        self.broker.directory.checkpoint()
        self.broker.settle()

    def compact(self) -> None:
        self.checkpoint()
        stable = stable_end(self.log)
        if last := max(at for at, each in enumerate(self.log.segments) if each.base <= stable):
            asked = job(
                self.log, last=last, delete_retention_ms=0, segment_bytes=2 * self.config.segment_bytes
            )
            compact(self.broker, self.log, asked)

    def delete_segments_below(self, offset: int) -> None:
        self.log.delete_before(offset, lambda _: None)
        self.broker.settle()

    def markers(self) -> list[int]:
        return [each.marker for each in all_aborted(self.log)]

    def index_files(self) -> dict[str, bytes]:
        names = [name for name in self.disk.list(FOLDER) if name.endswith((".txnindex", "checksums"))]
        return {name: raw for name in names if (raw := self.disk.read(f"{FOLDER}/{name}"))}


@pytest.fixture
def tiny():
    with tiny_pages():
        yield


def test_a_log_keeps_few_entries_of_its_active_segment_in_memory_before_any_checkpoint(monkeypatch):
    monkeypatch.setattr(aborted_pages, "UNSAVED_ENTRIES_MAX", 20)
    monkeypatch.setattr(aborted_pages, "RECENT_ENTRIES", 4)
    monkeypatch.setattr(aborted_pages, "PAGE_ENTRIES", 50)
    life, markers = Life(), []

    for _ in range(200):
        markers += life.abort(1)
        assert len(life.log.transactions.recent) < 24
    assert (markers, [50, 50, 50, 46]) == (
        life.markers(),
        [each.entries for each in life.log.transactions.pages],
    )

    life.restart()
    assert (markers, 0) == (life.markers(), len(life.log.transactions.recent))


@pytest.mark.parametrize("code", [errno.EMFILE, errno.ENOSPC])
@pytest.mark.parametrize("name", [".txnindex", "aborted-checksums"])
def test_an_early_save_that_fails_fails_no_append_and_waits_for_as_many_aborts_again(name, code):
    with tiny_pages(5):
        life, failed = Life(), []
        life.disk.fail = lambda what, path: (failed.append(path) or code) if path.endswith(name) else None
        markers = life.abort(14)
        assert (2, markers, False) == (len(failed), life.markers(), life.log.health.refusing)

        life.disk.fail = None
        markers += life.abort(1)
        assert 1 == len(life.log.transactions.recent)
        life.restart(clean=False)
        assert markers == life.markers()


def test_the_names_of_files_that_a_failed_save_has_made_are_synced_by_the_next_checkpoint():
    with tiny_pages(5):
        life = Life()
        life.writer.plain()
        life.checkpoint()
        life.disk.fail = lambda what, path: (
            errno.ENOSPC if what in ("append", "write") and path.endswith("aborted-checksums") else None
        )
        life.abort(5)
        life.disk.fail = None

        life.checkpoint()

    assert life.index_files().items() <= life.disk.synced_files(FOLDER).items()


def test_a_log_with_few_aborts_reads_no_file_for_them():
    life = Life()
    markers = life.abort(5)
    life.restart()
    life.disk.remove(FIRST)

    assert markers == life.markers()


@pytest.mark.parametrize("budget", [nullcontext, tiny_pages])
def test_a_checksum_is_the_crc_of_the_four_columns_of_its_file(budget):
    with budget():
        life = Life(segment_bytes=1000)
        life.abort(15)
        life.restart()
        life.abort(4)
        life.checkpoint()

    *indexes, (_, checksums) = life.index_files().items()
    expected = []
    for name, raw in indexes:
        _, *columns = zip(*struct.iter_unpack(">hqqqq", raw), strict=True)
        expected.append((int(name[:20]), crc32c(b"".join(array("q", each).tobytes() for each in columns))))
    assert len(expected) == 4
    assert expected == list(struct.iter_unpack(">qI", checksums))


def test_saving_reads_no_page_and_the_next_start_no_segment(tiny, monkeypatch):
    life = Life(segment_bytes=1000)
    markers = life.abort(15)
    life.restart()

    with monkeypatch.context() as patches:
        patches.setattr(aborted_pages, "read_page", None)
        markers += life.abort(9)
        life.checkpoint()
    monkeypatch.setattr(transaction_files.TransactionFiles, "_walk", None)
    life.restart()

    assert markers == life.markers()


def test_a_kill_before_the_checksums_are_written_leaves_the_old_ones(monkeypatch):
    life = Life(segment_bytes=1000)
    markers = life.abort(15)
    life.checkpoint()
    markers += life.abort(1)
    old, open_file = life.index_files()["aborted-checksums"], life.disk.open

    def kill(*_):
        raise Crashed

    def open_to_kill(path, **options):
        file = open_file(path, **options)
        if path.endswith("aborted-checksums"):
            file.append = file.write_at = kill
        return file

    with monkeypatch.context() as patches:
        patches.setattr(life.disk, "open", open_to_kill)
        with pytest.raises(Crashed):
            log_saving.for_checkpoint(life.log)
    life.disk.kill()

    assert old == life.disk.read(f"{FOLDER}/aborted-checksums")
    life.open()
    assert markers == life.markers()


@pytest.mark.parametrize("written", [0, 7, 12, 22, 36])
def test_checksums_that_were_overwritten_in_part_lose_no_entry(written):
    life = Life(segment_bytes=1000)
    life.abort(19)
    life.checkpoint()
    old = life.index_files()["aborted-checksums"]
    life.delete_segments_below(life.log.segments[1].base)
    life.abort(1)
    markers = life.markers()
    life.restart()
    new = life.index_files()["aborted-checksums"]
    assert (48, 36) == (len(old), len(new))
    replace_file(life.disk, f"{FOLDER}/aborted-checksums", new[:written] + old[written:], fsync=True)
    life.disk.remove(life.log.segments[1].paths[3])
    life.disk.sync_dir(FOLDER)

    life.restart()

    assert markers == life.markers()


def test_a_lookup_reads_only_the_pages_that_overlap_it_also_of_later_segments(tiny):
    life = Life(segment_bytes=1000)
    life.send(2)
    first, *_ = life.abort(20)
    last = life.writer.abort(2)
    life.checkpoint()
    for segment in life.log.segments[1:-1]:
        life.disk.remove(segment.paths[3])

    assert [first, last] == [each.marker for each in life.log.aborted_within(0, 2)]


DAMAGE = {
    "removed": None,
    "shortened": lambda raw: raw[:-34],
    "changed": lambda raw: raw[:9] + b"\x09" + raw[10:],
}


def damaged(how: str) -> tuple[Life, list[int]]:
    life = Life()
    markers = life.abort(6)
    life.checkpoint()
    raw = life.disk.read(FIRST)
    life.disk.remove(FIRST)
    if DAMAGE[how] is not None:
        replace_file(life.disk, FIRST, DAMAGE[how](raw), fsync=True)
    return life, markers


@pytest.mark.parametrize("how", DAMAGE)
def test_an_index_that_is_damaged_after_the_start_is_an_error_until_a_restart_rebuilds_it(tiny, how):
    life, markers = damaged(how)
    later = life.abort(3)
    life.checkpoint()

    with pytest.raises(
        KafkaError, match=r"KAFKA_STORAGE_ERROR.*txnindex is missing or has changed\. Restart"
    ):
        life.markers()
    assert {TP} == life.log.health.damaged
    assert later == [each.marker for each in life.log.aborted_within(markers[-1] + 1, life.log.end)]

    life.restart()
    assert markers + later == life.markers()


def test_indexes_of_one_byte_are_rebuilt_without_the_checksums_too():
    life = Life(segment_bytes=1000)
    markers = life.abort(15)
    life.restart()
    life.disk.remove(f"{FOLDER}/aborted-checksums")
    for segment in life.log.segments:
        replace_file(life.disk, segment.paths[3], b"x", fsync=True)

    life.restart()

    assert markers == life.markers()


def test_a_damaged_index_is_reported_for_a_repair_by_other_replicas(tiny):
    life, _ = damaged("changed")
    life.log.health.repair_with(lambda tp: True)

    with pytest.raises(KafkaError):
        life.markers()

    assert life.log.health.is_damaged(TP)


# A byte of a batch, and the bit to flip there.
FIELDS = {
    "offset": (6, 1),
    "low offset": (7, 1),
    "length": (10, 1),
    "magic": (16, 8),
    "control flag": (22, 32),
    "producer id": (50, 4),
    "record": (69, 1),
}


def flip(life: Life, offset: int, field: str) -> None:
    """Damage or restore a batch in the first segment, where records and markers alternate."""
    (pair, is_marker), (at, bit) = divmod(offset, 2), FIELDS[field]
    path = life.log.segments[0].paths[0]
    life.disk.find(path).data[pair * (RECORD_BYTES + MARKER_BYTES) + is_marker * RECORD_BYTES + at] ^= bit
    life.disk.sync_path(path)


def rebuilt_across_damage(offset: int, field: str = "magic", **topic) -> tuple[Life, list[int]]:
    """Return a log whose first index was rebuilt while the batch at `offset` was damaged, and its markers."""
    life = Life(segment_bytes=2000, **topic)
    markers = life.abort(30)
    life.restart()
    assert [RECORD_BYTES, MARKER_BYTES] == [each.size for each in batches(life.log)[:2]]
    flip(life, offset, field)
    life.restart()
    assert not life.log.health.damaged
    life.disk.remove(FIRST)
    life.disk.sync_dir(FOLDER)
    life.restart()
    return life, markers


def markers_within(life: Life, start: int, end: int) -> list[int]:
    return [each.marker for each in life.log.aborted_within(start, end)]


@pytest.mark.parametrize(("index_interval_bytes", "readable_from"), [(4096, 25), (500, 7)])
def test_each_start_refuses_the_records_whose_marker_a_damaged_batch_may_hide(
    tiny, caplog, index_interval_bytes, readable_from
):
    life, markers = rebuilt_across_damage(3, index_interval_bytes=index_interval_bytes)
    advice = f"from offset 2 on were committed. Restore the segment file .* to offset {readable_from}"

    for clean in (True, False, True):
        assert life.log.health.is_damaged(TP)
        assert re.search(advice, caplog.text)
        assert [1] == markers_within(life, 0, 2)
        for offset in (2, readable_from - 1):
            with pytest.raises(KafkaError, match=advice):
                life.log.aborted_within(offset, offset + 1)
        later = [each for each in markers if each >= readable_from]
        assert later == markers_within(life, readable_from, life.log.end)
        life.checkpoint()
        caplog.clear()
        life.restart(clean=clean)


@pytest.mark.parametrize("policy", ["delete", "compact"])
@pytest.mark.parametrize("field", FIELDS)
@pytest.mark.parametrize("offset", [0, 3, 7, 24])
def test_a_rebuild_across_damage_gives_no_wrong_entries_and_all_once_the_segment_is_restored(
    tiny, offset, field, policy
):
    life, markers = rebuilt_across_damage(offset, field, index_interval_bytes=500, cleanup_policy=(policy,))
    assert life.log.health.is_damaged(TP)
    refused = []
    for marker in markers:
        try:
            assert [marker] == markers_within(life, marker - 1, marker)
        except KafkaError:
            refused.append(marker)
    assert offset | 1 in refused
    assert len(refused) <= (5 if offset else 13)  # no reader gets behind a segment's first header
    life.restart(clean=offset % 2 == 0)

    flip(life, offset, field)
    life.restart()

    assert (markers, set()) == (life.markers(), life.log.health.damaged)
    assert [each - 1 for each in markers] == [each.first for each in all_aborted(life.log)]


def test_a_broken_header_before_the_recovery_point_hides_no_later_marker_after_a_crash():
    life = Life(index_interval_bytes=500)
    markers = life.abort(10)
    life.checkpoint()
    markers += life.abort(2)
    flip(life, 3, "magic")

    life.restart(clean=False)

    assert markers[3:] == markers_within(life, 7, life.log.end)


def test_the_rebuild_of_later_indexes_keeps_that_of_a_damaged_segment_and_checks_it_once(monkeypatch):
    life = Life(segment_bytes=2000, index_interval_bytes=500)
    markers = life.abort(50)
    life.restart()
    first_index, checked, find = life.disk.read(FIRST), [], damaged_ranges.find
    flip(life, 3, "magic")
    later_indexes = [each.paths[3] for each in life.log.segments[1:]]
    for path in later_indexes + [f"{FOLDER}/{name}" for name in life.disk.list(FOLDER) if "snapshot" in name]:
        life.disk.remove(path)
    life.disk.sync_dir(FOLDER)
    life.restart(clean=False)
    monkeypatch.setattr(
        damaged_ranges,
        "find",
        lambda disk, each, *rest, gaps: checked.append(each.base) or find(disk, each, *rest, gaps=gaps),
    )

    life.restart()

    assert (first_index, [each.base for each in life.log.segments]) == (life.disk.read(FIRST), checked)
    assert markers[3:] == markers_within(life, 7, life.log.end)


def test_a_lost_index_beyond_the_recovery_point_hides_no_abort_of_a_transaction_that_was_open_there():
    life = Life(segment_bytes=1000)
    life.send(2)
    life.checkpoint()
    markers = [life.writer.abort(2), *life.abort(15)]
    life.disk.remove(life.log.segments[1].paths[3])
    life.disk.kill()

    life.open()

    assert markers == life.markers()


def test_damage_across_several_entries_of_the_offset_index_is_one_range():
    life, _ = rebuilt_across_damage(3, index_interval_bytes=500)
    for offset in 7, 14:
        flip(life, offset, "magic")

    life.restart()

    assert [(2, 3, 21)] == list(life.log.transactions.skipped)


def test_deleting_the_damaged_segment_ends_the_refusals_and_the_reports():
    life, markers = rebuilt_across_damage(3)

    life.delete_segments_below(start := life.log.segments[1].base)

    assert () == life.log.transactions.skipped
    life.restart()
    assert ([each for each in markers if each >= start], set()) == (life.markers(), life.log.health.damaged)


def test_damage_below_the_log_start_is_not_reported_although_its_segment_stays():
    life, markers = rebuilt_across_damage(3, index_interval_bytes=500)

    life.delete_segments_below(7)

    assert [] == life.log.transactions.skipped_within(life.log.start, life.log.end)
    life.restart()
    assert (markers[3:], set()) == (markers_within(life, 7, life.log.end), life.log.health.damaged)


def test_a_truncation_of_the_damaged_batch_ends_the_refusals():
    life, _ = rebuilt_across_damage(5, index_interval_bytes=500)

    life.log.truncate_to(4)
    later = life.abort(3)

    assert [1, 3, *later] == life.markers()


def test_a_truncation_into_a_damaged_page_fails_and_leaves_the_directory_working(tiny):
    life, markers = damaged("changed")

    with pytest.raises(KafkaError, match="is damaged"):
        life.log.truncate_to(markers[1])

    assert (markers[-1] + 1, None) == (life.log.end, life.log.health.failed)


def test_compaction_ends_at_a_damaged_index(tiny):
    life, _ = damaged("changed")
    life.log.roll()

    with pytest.raises(OSError, match="has changed"):
        life.compact()


@pytest.mark.parametrize("renames_back", [True, False])
def test_a_swap_that_fails_half_way_is_no_damage(tiny, renames_back):
    life = Life(cleanup_policy=("compact",))
    markers = life.abort(6)
    life.log.roll()
    life.checkpoint()
    life.log.health.repair_with(lambda tp: True)
    (cleaned,) = made(life.broker, life.log)
    failing = (".timeindex",) if renames_back else (".timeindex", ".txnindex")
    life.disk.fail = lambda what, path: errno.ENOSPC if what == "rename" and path.endswith(failing) else None

    life.log.swap(cleaned, life.log.truncations, lambda replaced: None)
    life.broker.settle()

    assert life.log.broken is not None
    if renames_back:
        assert markers == life.markers()
    else:
        with pytest.raises(KafkaError, match="is stopped"):
            life.markers()
    assert not life.log.health.damaged
    life.restart(clean=False)
    assert markers == life.markers()


def test_a_lookup_that_lacks_a_descriptor_is_logged_once_and_is_no_damage(tiny, monkeypatch, caplog):
    life = Life()
    markers = life.abort(6)

    def no_descriptor(path, **_):
        raise OSError(errno.EMFILE, "too many open files")

    with monkeypatch.context() as patches:
        patches.setattr(life.disk, "open", no_descriptor)
        for _ in range(3):
            with pytest.raises(KafkaError, match="too many open files"):
                life.markers()

    assert (markers, set()) == (life.markers(), life.log.health.damaged)
    assert 1 == caplog.text.count("log cannot be read now")


CHANGES = {
    "roll": lambda life: life.log.roll(),
    "truncation": lambda life: life.log.truncate_to(15),
    "truncation and other aborts": lambda life: (life.log.truncate_to(2), life.writer.plain(), life.abort(9)),
    "compaction": lambda life: (life.compact(), life.compact()),
    "retention": lambda life: life.delete_segments_below(life.log.segments[1].base),
}


@pytest.mark.parametrize("loads_first", [True, False])
@pytest.mark.parametrize("change", CHANGES)
def test_a_load_that_meets_a_change_of_the_log_leaves_nothing_stale(tiny, change, loads_first):
    life = Life(segment_bytes=1000, cleanup_policy=("compact", "delete"))
    life.abort(14)
    with pytest.raises(NotCached) as missing:
        life.log.aborted_within(0, life.log.end, wait=False)

    steps = [missing.value.load, lambda: CHANGES[change](life)]
    for step in steps if loads_first else reversed(steps):
        step()
    life.broker.settle()

    assert [
        each.base_offset for each in batches(life.log) if each.is_control and each.count
    ] == life.markers()
    assert not life.log.health.damaged


def test_a_lookup_in_a_deleted_log_reports_no_damage(tiny):
    life = Life()
    life.abort(6)
    life.log.delete()
    life.disk.remove(FIRST)

    with pytest.raises(KafkaError) as raised:
        life.markers()

    assert (ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, set()) == (raised.value.code, life.log.health.damaged)


def random_life(seed: int) -> list[object]:
    """Return the entries and files after each step. Producer 0 has transactions that span several segments."""
    chance, seen = random.Random(seed), []
    life = Life(segment_bytes=700, cleanup_policy=("compact",), retention_ms=-1)
    for _ in range(10):
        for _ in range(chance.randrange(5, 40)):
            producer_id = chance.randrange(4)
            if chance.random() < (0.5 if producer_id else 0.9):
                life.send(producer_id, b"%d" % chance.randrange(30))
            else:
                chance.choice((life.writer.abort, life.writer.abort, life.writer.commit))(producer_id)
            if chance.random() < 0.5:
                life.broker.settle()
        step = chance.choice(("truncate", "truncate", "compact", "compact", "stop", "crash", "none"))
        if step == "truncate":
            life.log.truncate_to(max(life.log.end - chance.randrange(20), life.log.segments[-1].base - 12, 1))
        elif step == "compact":
            life.compact()
        elif step != "none":
            life.restart(clean=step == "stop")
        life.checkpoint()
        log = life.log
        assert told_by(batches(log), log.end)[0] == shown(log, 0, max_bytes=chance.choice((1, 400)))
        seen.append((all_aborted(log), life.index_files()))
    return seen


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(12))
def test_the_budget_changes_neither_what_readers_get_nor_the_files(seed):
    expected = random_life(seed)

    with tiny_pages(1 + seed % 4, recent=seed % 3):
        assert expected == random_life(seed)
