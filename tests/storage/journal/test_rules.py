"""One sync of the journal serves all small writes. Each rule of docs/decisions/0030 has its tests here, in its order."""

from __future__ import annotations

import errno
from uuid import UUID

import pytest

from kbroker.errors import StartError
from kbroker.protocol.records import RecordBatch, build_batch, record
from kbroker.storage import log_writer
from kbroker.storage.files.text_files import read_properties
from kbroker.storage.journal import files, format, journal
from kbroker.storage.journal.files import JournalFiles
from tests.support.compacting import compact, records
from tests.support.journalled import JOURNAL_BYTES, JOURNAL_FILES, LARGE, Logs, segment, tp
from tests.support.memory_disk import MemoryDisk, MemoryFile
from tests.support.storage import TOPIC_ID

pytestmark = pytest.mark.usefixtures("both_journal_writers")


@pytest.fixture
def logs() -> Logs:
    return Logs().start()


def meta_version(logs: Logs) -> str:
    return read_properties(logs.disk, "/data/meta.properties")["version"]


def in_journal(logs: Logs, value: bytes) -> bool:
    return any(value in logs.disk.read(path) for path in JOURNAL_FILES)


def fail(logs: Logs, code: int, operation: str, *paths: str) -> None:
    logs.disk.fail = lambda what, path: code if what == operation and path in paths else None


def test_the_small_writes_of_a_hundred_logs_cost_one_sync_and_survive_a_power_cut():
    logs = Logs(partitions=100).start(journal_bytes=16 << 20)
    before = logs.disk.operations

    logs.write()

    assert [JOURNAL_FILES[0]] == logs.syncs(before)
    assert [2] * 100 == logs.acknowledged
    logs.power_cut()
    logs.check()


def test_a_retirement_hands_its_segments_to_the_disk_before_it_syncs_the_first():
    logs = Logs(partitions=5).start()
    logs.write()
    before = logs.disk.operations

    logs.broker.directory.journal.retire(lambda error: None)
    logs.settle()

    of_segments = [what for what, path in logs.disk.log[before:] if path.endswith(".log")]
    assert ["write_back"] * 4 + ["sync"] * 5 == of_segments


def test_a_large_batch_is_written_once(logs):
    before = logs.disk.operations

    value = logs.append(0, LARGE)
    logs.settle()

    assert [segment(0)] == logs.syncs(before)
    assert not in_journal(logs, value[:100])


def test_batches_that_a_thread_has_written_go_through_the_journal_too(logs, monkeypatch):
    append = MemoryFile.append

    def append_slowly(file, parts):
        logs.broker.clock.now_ms += round(2000 * log_writer.SLOW_WRITE_SECONDS)
        append(file, parts)

    logs.write()  # the kernel's first write is a probe
    monkeypatch.setattr(MemoryFile, "append", append_slowly)
    logs.write()
    before = logs.disk.operations

    logs.append(0)
    logs.broker.turn.run()
    assert logs.logs[0].written < logs.logs[0].end
    logs.settle()

    assert [JOURNAL_FILES[0]] == logs.syncs(before)
    logs.power_cut()
    logs.check()


def test_logs_keep_a_limited_number_of_bytes_for_a_journal_that_hangs(logs, monkeypatch):
    monkeypatch.setattr("kbroker.storage.journal.journal.COPIES_BYTES_MAX", 1000)
    logs.append(0)
    logs.broker.turn.run()
    logs.broker.threads.waiting.clear()

    logs.append(1, 600)
    logs.append(2, 600)
    logs.settle()

    assert [1, 1, 2] == logs.acknowledged


# -- J1: no gap below `flushed`


def test_a_small_write_behind_a_large_one_counts_only_when_that_one_is_synced(logs):
    logs.append(0, LARGE)
    logs.broker.turn.run()
    logs.append(0)
    logs.broker.turn.run()
    large = logs.broker.threads.waiting.pop(0)
    logs.settle()
    assert 1 == logs.logs[0].flushed

    logs.broker.threads.waiting.append(large)
    logs.settle()

    assert 3 == logs.acknowledged[0]
    logs.power_cut()
    logs.check()


def test_a_small_write_in_one_flush_with_a_large_one_syncs_the_segment(logs):
    logs.append(0, LARGE)
    logs.write(0)

    logs.power_cut()
    logs.check()


def test_the_first_flush_after_a_start_syncs_what_a_run_without_fsync_has_left():
    logs = Logs().start()
    logs.directory.close()
    logs.open(fsync=False).write()
    logs.directory.close()
    logs.open().broker.make_journal()

    logs.write()

    logs.power_cut()
    logs.check()


def test_a_write_to_a_new_segment_syncs_its_name(logs):
    logs.logs[0].roll()
    logs.write(0)

    logs.power_cut()
    logs.check()


def test_a_failed_write_is_taken_off_the_disk_before_a_later_one_counts(logs):
    fail(logs, errno.ENOMEM, "append", segment(0))
    for _ in range(4):
        logs.append(0)
    truncate = logs.disk.fail
    logs.disk.fail = lambda what, path: (
        logs.disk.write_back_first(1 << 20, path) if what == "truncate" else truncate(what, path)
    )
    logs.settle()
    logs.disk.fail, logs.appended[0] = None, {0: logs.appended[0][0]}
    logs.broker.clock.advance(1000)

    logs.write(0)

    logs.power_cut()
    logs.check()


# -- J2: segments are synced before space is used again, and before a recovery point passes them


def test_records_survive_a_power_cut_after_their_space_in_the_journal_was_used_again(logs):
    value = logs.append(0)
    for _ in range(12):
        logs.write(1)

    assert not in_journal(logs, value)
    logs.power_cut()
    logs.check()


def test_a_recovery_point_stays_below_records_that_only_the_journal_has_synced(logs):
    logs.write()
    logs.directory.checkpoint()
    retirement = logs.broker.threads.waiting.pop()
    logs.write(0)
    logs.broker.threads.waiting.append(retirement)
    logs.settle()

    assert (3, 2) == (logs.logs[0].flushed, logs.directory.checkpoints.recovery[tp(0)])


# -- J3: the replay comes first, and changes no file's existence or length for the worse


def test_a_hole_in_a_segment_of_the_right_length_is_filled_before_recovery_looks(logs):
    logs.write(0)
    logs.write(0)
    inode = logs.disk.find(segment(0))
    inode.stable = inode.stable + bytes(20) + bytes(inode.data[len(inode.stable) + 20 :])

    logs.power_cut()

    logs.check()


def test_a_replay_keeps_what_follows_its_entries(logs):
    logs.write(0)
    logs.write(0, size=LARGE)

    logs.power_cut()

    logs.check()


def test_a_segment_that_ends_before_its_entry_is_damaged_and_gets_no_hole(logs, caplog):
    logs.write(0)
    logs.disk.find(segment(0)).stable = b""

    logs.power_cut()

    assert logs.logs[0].lost
    assert "flushed records are lost" in caplog.text
    assert ("write", segment(0)) not in logs.disk.log


# -- J4: entries are void before files change


@pytest.mark.parametrize("as_follower", [False, True])
def test_truncated_records_do_not_come_back(logs, as_follower):
    logs.write()
    logs.write()

    logs.truncate(0, 1, as_follower=as_follower)

    logs.power_cut()
    assert 1 == logs.logs[0].end
    logs.check()


def test_a_follower_truncates_without_a_sync_on_the_loop(logs, monkeypatch):
    logs.write()
    threads, in_threads = logs.broker.threads, []
    step = threads.step

    def noted_step() -> bool:
        before = logs.disk.operations
        worked = step()
        in_threads.extend(logs.syncs(before))
        return worked

    monkeypatch.setattr(threads, "step", noted_step)
    before = logs.disk.operations

    logs.truncate(0, 1, as_follower=True)

    assert logs.syncs(before) == in_threads


def test_a_truncation_works_with_no_byte_free(logs):
    logs.write()
    logs.disk.capacity = logs.disk.used()

    logs.truncate(0, 1, as_follower=True)
    logs.disk.capacity = None
    logs.power_cut()

    logs.check()


@pytest.mark.parametrize("damaged", [False, True], ids=["moved away and back", "repaired"])
def test_a_replica_that_begins_anew_gets_no_entry_of_the_one_before(logs, damaged):
    logs.write(size=200)
    logs.write(size=200)

    logs.renew(0, damaged=damaged)
    logs.write(0, size=LARGE)

    logs.power_cut()
    logs.check()


def test_a_damaged_replica_is_put_aside_with_its_journalled_records(logs):
    value = logs.append(0)
    logs.settle()

    logs.directory.replace(tp(0))
    logs.disk.crash()

    (folder,) = [name for name in logs.disk.list("/data") if name.endswith("-damaged")]
    assert value in logs.disk.read(f"/data/{folder}/{0:020}.log")


def test_a_topic_of_the_same_name_gets_no_entry_of_a_deleted_one(logs):
    logs.write()
    logs.directory.delete(tp(0))
    logs.logs[0] = logs.directory.log(tp(0), UUID(int=2), logs.config)
    value = logs.append(0, 500)
    logs.settle()

    logs.power_cut(topic_id=UUID(int=2))

    assert {0: value} == logs.values(0)


def test_a_compacted_segment_gets_no_entry_of_those_it_replaces():
    logs = Logs(cleanup_policy=("compact",)).open()
    logs.broker.make_journal()
    for value in (b"1", b"2", b"3"):
        logs.logs[0].append(RecordBatch(memoryview(bytearray(build_batch([record(value, key=b"k")])))), 0)
        logs.settle()
    logs.logs[0].roll()
    logs.write(0)
    compact(logs.broker, logs.logs[0])

    logs.power_cut()

    assert [2, 3] == [each.offset for each in records(logs.logs[0])]


# -- J5: the journal makes nothing that is lost look whole


def test_a_lost_segment_is_not_made_again_from_its_entries(logs):
    logs.logs[0].roll()
    logs.write(0)
    logs.write(0)
    logs.lose(segment(0, 1))

    logs.power_cut()

    assert logs.logs[0].lost
    assert not logs.disk.exists(segment(0, 1))


def test_a_lost_folder_of_a_replica_is_reported_although_the_journal_has_its_tail():
    logs = Logs().start(alone=False)
    logs.write()
    logs.lose("/data/orders-0")

    logs.power_cut(alone=False)

    assert {(TOPIC_ID, 0)} == logs.opened.missing
    assert 0 == logs.logs[0].end


@pytest.mark.parametrize("lost", ["/data/orders-0", "/data/orders-0/partition.metadata"])
def test_the_entries_of_a_lost_folder_are_put_aside(logs, caplog, lost):
    value = logs.append(0)
    logs.settle()
    logs.lose(lost)

    logs.power_cut()
    logs.disk.crash()

    (folder,) = [name for name in logs.disk.list("/data") if name.startswith(f"{TOPIC_ID.hex}-0.")]
    assert value in logs.disk.read(f"/data/{folder}/{1:020}.log")
    assert f"folder=/data/{folder} offsets=1-1 topic_id=AAAAAAAAAAAAAAAAAAASNA" in caplog.text


def test_the_entries_of_a_deleted_partition_are_not_put_aside_whenever_the_power_goes():
    for steps in range(5):
        logs = Logs().start()
        logs.write()
        logs.directory.delete(tp(0))
        for _ in range(steps):
            logs.broker.threads.waiting.reverse()
            logs.step()

        logs.power_cut("all")

        assert [] == [name for name in logs.disk.list("/data") if name.endswith("-stray")]


def test_thousands_of_waiters_for_one_retirement_are_told_over_several_turns(logs):
    logs.write()
    told, counts = [], set()
    for number in range(2500):
        logs.logs[0].context.journal.retire(lambda error, number=number: told.append((number, error)))

    for _ in range(20):
        logs.step()
        counts.add(len(told))

    assert [(number, None) for number in range(2500)] == told
    assert {1000, 2000} <= counts


def test_a_segment_that_retention_has_deleted_is_not_missed(logs):
    logs.write()
    logs.logs[0].roll()
    logs.logs[0].delete_before(2, lambda _: None)
    logs.write()
    logs.disk.sync_dir("/data/orders-0")

    logs.power_cut()

    assert not logs.disk.exists(segment(0))
    logs.check()


# -- J6: groups


def test_a_group_is_written_after_the_one_before_is_synced_and_in_a_block_of_its_own(logs):
    logs.append(0)
    logs.broker.turn.run()
    logs.append(1)
    logs.broker.turn.run()
    assert 1 == len(logs.broker.threads.waiting)

    logs.settle()

    assert [4096, 8192] == [group.position for _, group in logs.live_groups()]


def test_a_torn_last_group_is_not_replayed_and_is_no_damage(logs, caplog):
    logs.write()
    logs.append(0)
    logs.settle()
    path, group = logs.live_groups()[-1]
    logs.damage(path, group.position + format.GROUP_HEAD_BYTES + 8 + 16)  # the base of the entry's segment
    logs.acknowledged[0] -= 1

    logs.power_cut()

    logs.check()
    assert 2 == logs.logs[0].end
    assert "journal damaged" not in caplog.text


def test_a_record_that_looks_like_a_group_is_not_replayed():
    """The record fills a block of an old group, which a later and shorter one leaves as it is."""
    entry = format.ENTRY.pack(TOPIC_ID.bytes, 0, 0, 0, 1, 4) + b"evil"
    forged = b"".join(format.encode_group(1234, 1000, [entry], len(entry)))
    data = format.encode_header(format.Header(99, 5)) + bytes(format.BLOCK_BYTES) + forged

    contents = format.decode(dict.fromkeys(format.FILES, data), 99)

    assert ([[], []], []) == (list(contents.groups.values()), contents.damage)


def test_each_journal_has_another_id(logs):
    first = logs.directory.identity.journal_id
    logs.directory.close()

    assert first != logs.start().directory.identity.journal_id


# -- J7: damage


def test_a_bad_group_before_a_good_one_is_damage_and_the_log_counts_as_incomplete(logs, caplog):
    logs.write(0)
    logs.write(0, 1)
    path, group = logs.live_groups()[0]
    logs.damage(path, group.position + 100)

    logs.power_cut()

    assert "journal damaged" in caplog.text
    assert "1 of its 2 groups" in caplog.text
    assert [True, False] == [logs.logs[number].lost for number in (0, 1)]
    assert [1, 2] == [log.end for log in logs.logs[:2]]


@pytest.mark.parametrize("lost", [JOURNAL_FILES[:1], JOURNAL_FILES], ids=["one file", "both"])
def test_a_missing_journal_is_reported_and_made_again(logs, caplog, lost):
    logs.write()
    for path in lost:
        logs.lose(path)

    logs.power_cut()

    assert "records acknowledged since the last checkpoint may be lost" in caplog.text
    assert "flush-journal.0 is missing" in caplog.text
    logs.acknowledged = [1, 1, 1]
    logs.write()
    logs.write()
    logs.power_cut()
    logs.check()


def test_an_emptied_file_is_damage(logs, caplog):
    logs.write()
    logs.disk.find(JOURNAL_FILES[0]).stable = b""

    logs.power_cut()

    assert "flush-journal.0 is shorter than its header" in caplog.text


def test_a_bad_sector_is_damage_and_the_other_blocks_are_replayed(logs, caplog, monkeypatch):
    logs.write(0)
    logs.write(1)
    read_into = MemoryFile.read_into

    def unless_bad(file, view, at, *, wait=True):
        if file.path == JOURNAL_FILES[0] and at <= format.BLOCK_BYTES < at + len(view) and wait:
            raise OSError(errno.EIO, "Input/output error")
        return read_into(file, view, at, wait=wait)

    monkeypatch.setattr(MemoryFile, "read_into", unless_bad)

    logs.power_cut()

    assert [1, 2] == [log.end for log in logs.logs[:2]]
    assert "flush-journal.0 cannot be read at byte 4096" in caplog.text


@pytest.mark.parametrize("path", JOURNAL_FILES)
def test_one_damaged_header_neither_loses_entries_nor_revives_void_ones(logs, caplog, path):
    logs.write()
    logs.write()
    logs.truncate(0, 1)
    logs.write(1)
    logs.damage(path, 20)

    logs.power_cut()

    logs.check()
    assert "journal damaged" not in caplog.text


def test_the_journal_is_replayed_although_meta_properties_is_lost(logs):
    logs.write()
    logs.lose("/data/meta.properties")

    logs.power_cut()

    logs.check()


def test_a_journal_that_is_removed_below_the_broker_fails_the_directory(logs):
    logs.lose(JOURNAL_FILES[0])

    logs.directory.look_for_files()
    logs.settle()

    assert "flush-journal.0 was removed" in str(logs.directory.health.failed)


def test_a_journal_of_a_later_version_is_refused(logs):
    logs.disk.crash()
    header = format.Header(logs.directory.identity.journal_id, 1, version=format.VERSION + 1)
    logs.disk.open(JOURNAL_FILES[0]).write_at([format.encode_header(header)], 0)

    with pytest.raises(
        StartError,
        match=r"has format version 2, but only 1 is supported\. Start the kbroker release that wrote it",
    ):
        logs.open()


# -- J8: failures


@pytest.mark.parametrize("by", ["checkpoint", "stop"])
def test_a_failed_sync_of_a_segment_keeps_the_journal(logs, by):
    logs.write()
    fail(logs, errno.EIO, "sync", segment(1))

    logs.directory.checkpoint() if by == "checkpoint" else logs.directory.close()
    logs.settle()

    assert "an fsync failed" in str(logs.directory.health.failed)
    logs.power_cut()
    logs.check()


def test_entries_stay_after_any_failed_fsync_since_a_second_one_proves_nothing(logs):
    logs.write()
    logs.directory.checkpoint()
    logs.directory.health.fsync_failed(OSError(errno.EIO, "of another flush"))

    logs.settle()

    assert logs.live_groups()


def test_a_failed_sync_of_the_journal_acknowledges_nothing_and_fails_the_directory(logs):
    fail(logs, errno.ENOSPC, "sync", *JOURNAL_FILES)

    logs.write()

    assert [(1, 1)] * 3 == [(log.flushed, log.end) for log in logs.logs]
    assert "an fsync failed" in str(logs.directory.health.failed)


def test_a_retirement_without_descriptors_is_tried_again(logs):
    logs.write()
    logs.disk.no_descriptors = errno.EMFILE
    logs.directory.checkpoint()
    logs.settle()
    logs.disk.no_descriptors = None

    logs.broker.clock.advance(1000)
    logs.settle()

    assert (None, []) == (logs.directory.health.failed, logs.live_groups())


def test_a_stop_does_not_wait_for_a_retirement_that_has_failed(logs):
    logs.write()
    logs.directory.checkpoint()
    fail(logs, errno.EIO, "sync", segment(1))

    logs.settle()

    assert logs.directory.idle


def test_a_stop_ends_and_keeps_the_journal_if_a_copy_on_write_disk_has_no_room_for_a_header(logs):
    logs.write()
    fail(logs, errno.ENOSPC, "write", *JOURNAL_FILES)

    logs.directory.save(logs.directory.close)
    logs.settle()

    assert (False, "2") == (logs.directory.taken, meta_version(logs))
    logs.power_cut()
    logs.check()


def test_the_reserve_gives_a_copy_on_write_disk_room_for_a_header(logs):
    logs.directory.keep_reserve()
    logs.write()
    whole = logs.disk.size("/data/disk.reserve")
    logs.disk.fail = lambda what, path: (
        errno.ENOSPC if what == "write" and logs.disk.size("/data/disk.reserve") == whole else None
    )

    logs.truncate(0, 1, as_follower=True)

    assert [] == logs.live_groups()


def test_logs_sync_their_own_files_if_memory_for_a_group_is_lacking(logs, monkeypatch):
    def no_memory(*_):
        raise MemoryError

    monkeypatch.setattr(files, "encode_group", no_memory)

    logs.write()

    assert (None, [2, 2, 2]) == (logs.directory.health.failed, logs.acknowledged)


def test_a_late_thread_of_a_closed_directory_leaves_the_journal_of_the_next_broker_alone(logs):
    logs.write()
    logs.directory.checkpoint()
    logs.step()
    late = logs.broker.threads
    logs.directory.abandon()
    logs.reopen()
    logs.write()
    logs.write()

    assert late.step()

    logs.power_cut()
    logs.check()


# -- J9: the mark in meta.properties


def test_the_mark_is_durable_before_the_first_entry_and_stays_when_the_identity_changes():
    logs = Logs().start(alone=False)
    assert b"version=2" in logs.disk.synced_files("/data")["meta.properties"]

    logs.directory.renew_id()
    logs.directory.join("another")

    assert "2" == meta_version(logs)


def test_a_clean_stop_leaves_synced_segments_and_nothing_of_the_journal(logs):
    logs.write()

    logs.directory.close()
    logs.disk.crash()

    assert "1" == meta_version(logs)
    assert (
        "journal" not in " ".join(logs.disk.list("/data")) + logs.disk.read("/data/meta.properties").decode()
    )
    logs.reopen()
    logs.check()


def test_a_start_without_fsync_replays_too_and_its_clean_stop_removes_the_journal(logs):
    logs.write()

    logs.power_cut(fsync=False)
    logs.check()
    logs.directory.close()

    assert "1" == meta_version(logs)
    logs.power_cut()
    logs.check()


# -- J10: bounds


def test_the_journal_is_made_on_demand_and_grows_to_its_limit_only():
    logs = Logs().open()
    logs.write()
    assert not logs.disk.exists(JOURNAL_FILES[0])
    logs.write()
    assert 2 * format.BLOCK_BYTES == sum(map(logs.disk.size, JOURNAL_FILES))

    for _ in range(30):
        logs.write()

    assert JOURNAL_BYTES == sum(map(logs.disk.size, JOURNAL_FILES))


def test_no_journal_is_made_if_its_size_is_0():
    logs = Logs().start(journal_bytes=0)

    logs.write()

    assert ("1", [2, 2, 2]) == (meta_version(logs), logs.acknowledged)


def test_a_checkpoint_erases_all_records_from_the_journal(logs):
    values = []
    for _ in range(7):  # into both files
        values.append(logs.append(0))
        logs.settle()

    logs.directory.checkpoint()
    logs.settle()

    assert [] == [value for value in values if in_journal(logs, value)]


def test_a_group_that_a_checkpoint_overtakes_is_acknowledged_and_not_left_in_the_journal(logs):
    value = logs.append(0)
    logs.broker.turn.run()
    group = logs.broker.threads.waiting.pop()
    logs.directory.checkpoint()
    logs.settle()

    logs.broker.threads.waiting.append(group)
    logs.settle()

    assert (2, False) == (logs.acknowledged[0], in_journal(logs, value))
    logs.power_cut()
    logs.check()


def test_logs_sync_their_own_files_while_the_journal_is_full(logs):
    for _ in range(4):
        logs.write()
    logs.append(0)
    logs.broker.turn.run()
    logs.broker.threads.waiting.pop(0)  # the retirement of the first file hangs
    for _ in range(4):
        logs.write()
    before = logs.disk.operations

    logs.write()

    assert [segment(0), segment(1), segment(2)] == logs.syncs(before)
    logs.power_cut()
    logs.check()


def test_logs_sync_their_own_files_until_a_checkpoint_if_the_journal_cannot_grow(logs, caplog):
    fail(logs, errno.ENOSPC, "write", JOURNAL_FILES[0])
    logs.append(0)
    logs.step()
    logs.disk.fail = None
    logs.write()
    assert ([3, 2, 2], 0) == (logs.acknowledged, logs.journal.syncs)

    logs.directory.checkpoint()
    logs.settle()
    logs.write()

    assert 1 == logs.journal.syncs
    logs.power_cut()
    logs.check()
    assert "journal damaged" not in caplog.text


def test_a_nearly_full_disk_gets_no_journal_and_takes_writes_all_the_same():
    logs = Logs(MemoryDisk(capacity=1 << 20)).start()

    logs.write()

    assert not logs.disk.exists(JOURNAL_FILES[0])
    assert (None, [2, 2, 2]) == (logs.directory.health.failed, logs.acknowledged)
    logs.power_cut()
    logs.check()


def test_the_limit_of_copies_counts_for_each_group_anew(logs, monkeypatch):
    monkeypatch.setattr(journal, "COPIES_BYTES_MAX", 300)
    before = logs.directory.flusher.own_syncs

    for _ in range(3):
        logs.write()

    assert before == logs.directory.flusher.own_syncs


def test_logs_that_do_not_fit_into_a_group_together_sync_their_own_segments(logs):
    before = logs.disk.operations

    logs.write(size=7000)

    assert [segment(2)] == [path for path in logs.syncs(before) if path.endswith(".log")]


def test_the_journal_does_not_grow_into_the_last_bytes_of_a_disk(logs):
    logs.disk.capacity = logs.disk.used() + (1 << 20)
    before = logs.disk.operations

    logs.write(0)

    assert segment(0) in logs.syncs(before)
    assert [format.BLOCK_BYTES] * 2 == [logs.disk.size(path) for path in JOURNAL_FILES]


def test_a_retirement_reports_a_segment_that_another_program_has_removed(logs):
    logs.write()
    logs.logs[0].segments[-1].file.close()
    logs.lose(segment(0))

    logs.journal.retire(lambda error: None)
    logs.settle()

    assert f"{segment(0)} was removed" in str(logs.directory.health.failed)


def test_a_replay_is_logged_and_hands_the_disk_the_segments_that_it_has_written(logs, caplog):
    caplog.set_level("INFO")
    logs.write(0, 1)
    logs.logs[1].segments[-1].file.sync()
    before = len(logs.disk.log)

    logs.power_cut()

    assert "journal replayed" in caplog.text
    assert [segment(0)] == [path for what, path in logs.disk.log[before:] if what == "write_back"]


def test_a_header_that_the_disk_cannot_read_is_written_first(logs, monkeypatch):
    def read_into(file, view, at, read=MemoryFile.read_into):
        if file.path == JOURNAL_FILES[1]:
            raise OSError(errno.EIO, "a bad sector")
        return read(file, view, at)

    monkeypatch.setattr(MemoryFile, "read_into", read_into)
    directory, before = logs.directory, logs.disk.operations

    JournalFiles(logs.disk, "/data", directory.identity.journal_id, directory.health.reserve).begin(1)

    assert JOURNAL_FILES[::-1] == logs.syncs(before)[:2]
