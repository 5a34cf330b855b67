"""Which log is compacted when, and what ends a round."""

from __future__ import annotations

import errno
import logging

import pytest

from kbroker.cluster.commands import DeleteTopics
from kbroker.config import ResourceType
from kbroker.cooperative import SLICE
from kbroker.errors import KafkaError
from kbroker.protocol.records import RecordBatch, build_batch, decode_records, record, split_batches
from kbroker.replication import cleaner as cleaner_module
from kbroker.replication.append_waiters import COMMITTED
from kbroker.replication.cleaner import CHECKPOINT_S, Cleaner
from kbroker.replication.partition import Partition
from kbroker.storage import log_saving
from kbroker.storage.checkpoints.compacted_offsets import CompactedOffsets
from kbroker.storage.job_failures import FAILURES_MIN
from tests.support.in_memory_broker import InMemoryBroker
from tests.support.storage import region_bytes
from tests.support.transactions import Writer, shown, tiny_pages

BACKOFF_MS = 1000
MIB = 1 << 20
COMPACTED = {"cleanup.policy": "compact", "segment.bytes": str(MIB), "min.cleanable.dirty.ratio": "0.01"}


@pytest.fixture
def hosted() -> InMemoryBroker:
    return new_hosted()


def new_hosted(after: InMemoryBroker | None = None, **values: str) -> InMemoryBroker:
    named = {name.replace("_", "."): value for name, value in values.items()}
    return InMemoryBroker({"log.cleaner.backoff.ms": str(BACKOFF_MS), **named}, fsync=True, after=after)


def cleaner(hosted: InMemoryBroker) -> Cleaner:
    hosted.background.cleaner.start()
    return hosted.background.cleaner


def fill(hosted: InMemoryBroker, partition: Partition, segments: float, *, keys: int = 3) -> None:
    """So many segments of 1 MiB, a quarter of one a batch, whose keys come again."""
    for number in range(int(segments * 4)):
        one = record(
            b"x" * (MIB // 4 - 200), key=b"%d" % (number % keys), timestamp=hosted.broker.clock.now_ms
        )
        partition.append(memoryview(bytearray(build_batch([one]))), COMMITTED)
    hosted.broker.settle()


def saved(hosted: InMemoryBroker) -> None:
    hosted.broker.directory.checkpoint()
    hosted.broker.settle()


def look(hosted: InMemoryBroker, times: int = 1) -> None:
    """Let the cleaner look, and do what it finds."""
    for _ in range(times):
        hosted.broker.clock.advance(BACKOFF_MS)
        hosted.broker.settle()


def offsets(partition: Partition) -> list[int]:
    found, offset = [], partition.log.start
    while (region := partition.read(offset, MIB, at_least_one=True, intact=False)) is not None:
        for one in split_batches(memoryview(region_bytes(region))):
            found += [each.offset for each in decode_records(one)]
            offset = one.next_offset
    return found


def compacted_to(hosted: InMemoryBroker, name: str = "orders") -> int | None:
    return {tp.topic: to for tp, to in hosted.broker.directory.checkpoints.compacted.offsets.items()}.get(
        name
    )


def test_a_dirty_log_is_compacted_at_the_next_check(hosted):
    hosted.create("orders", configs=COMPACTED)
    partition = hosted.get("orders")
    fill(hosted, partition, 3)
    saved(hosted)
    cleaner(hosted)
    assert list(range(12)) == offsets(partition)

    look(hosted)

    end = partition.log.segments[-1].base
    assert end == compacted_to(hosted)
    assert [end - 3, end - 2, end - 1, *range(end, 12)] == offsets(partition)
    raw = hosted.disk.read("/data/cleaner-offset-checkpoint").decode()
    assert f"0\n1\norders 0 {end}\n" == raw


@pytest.mark.parametrize(("is_busy", "syncs"), [(True, 3), (False, 1)])
def test_a_compacted_segment_is_synced_in_steps_only_while_producers_write(hosted, is_busy, syncs):
    hosted.create("orders", configs=COMPACTED | {"segment.bytes": str(3 * MIB)})
    partition = hosted.get("orders")
    fill(hosted, partition, 4, keys=11)
    saved(hosted)
    cleaner(hosted)
    hosted.broker.clock.advance(BACKOFF_MS)
    if is_busy:
        hosted.broker.directory.pacer.note_group(100)

    hosted.broker.settle()

    assert list(range(1, 16)) == offsets(partition)
    assert syncs == hosted.disk.log.count(("sync", f"/data/orders-0/{0:020}.log.cleaned"))


def dirty_and_not_saved() -> tuple[InMemoryBroker, Partition, Cleaner]:
    """A look has just asked for the checkpoint; the next one is far away."""
    hosted = new_hosted(log_cleaner_backoff_ms="60000")
    hosted.create("orders", configs=COMPACTED)
    partition = hosted.get("orders")
    fill(hosted, partition, 3)
    made = cleaner(hosted)
    hosted.broker.clock.advance(60_000)
    hosted.broker.settle()
    assert list(range(12)) == offsets(partition)
    return hosted, partition, made


def test_the_cleaner_asks_for_a_checkpoint_and_compacts_only_what_it_covers():
    hosted, partition, _ = dirty_and_not_saved()

    hosted.broker.clock.advance(int(CHECKPOINT_S * 1000))
    hosted.broker.settle()

    assert 12 > len(offsets(partition))


def test_a_cleaner_that_was_stopped_uses_no_checkpoint_that_it_asked_for():
    hosted, partition, made = dirty_and_not_saved()
    made.stop()

    hosted.broker.clock.advance(int(CHECKPOINT_S * 1000))
    hosted.broker.settle()

    assert list(range(12)) == offsets(partition)


def test_a_topic_that_is_not_compacted_is_left_alone(hosted):
    hosted.create("orders", configs={"segment.bytes": str(MIB)})
    partition = hosted.get("orders")
    fill(hosted, partition, 3)
    saved(hosted)
    cleaner(hosted)

    look(hosted)

    assert list(range(12)) == offsets(partition)
    assert compacted_to(hosted) is None


def test_a_log_is_compacted_once_its_dirty_ratio_is_reached(hosted):
    hosted.create("orders", configs={**COMPACTED, "min.cleanable.dirty.ratio": "0.6"})
    partition = hosted.get("orders")
    fill(hosted, partition, 4, keys=100)
    saved(hosted)
    cleaner(hosted)
    look(hosted)
    first = compacted_to(hosted)
    assert first is not None

    fill(hosted, partition, 2, keys=100)
    saved(hosted)
    look(hosted)
    assert first == compacted_to(hosted)

    fill(hosted, partition, 6, keys=100)
    saved(hosted)
    look(hosted)
    assert partition.log.segments[-1].base == compacted_to(hosted)


def test_the_dirtiest_log_comes_first_and_all_of_them_in_turn(hosted, monkeypatch):
    for name, segments in (("a", 2), ("b", 5), ("c", 3)):
        hosted.create(name, configs=COMPACTED)
        fill(hosted, hosted.get(name), segments)
    saved(hosted)
    seen: list[str] = []
    move = CompactedOffsets.move

    def noting(self, tp, offset):
        seen.append(tp.topic)
        move(self, tp, offset)

    monkeypatch.setattr(CompactedOffsets, "move", noting)
    cleaner(hosted)

    look(hosted)

    assert {"a", "b", "c"} == set(seen)


def test_records_younger_than_the_minimum_lag_are_not_compacted(hosted):
    hosted.create("orders", configs={**COMPACTED, "min.compaction.lag.ms": "60000"})
    partition = hosted.get("orders")
    fill(hosted, partition, 3)
    saved(hosted)
    cleaner(hosted)
    look(hosted)
    assert list(range(12)) == offsets(partition)

    hosted.broker.clock.advance(60_000)
    hosted.broker.settle()

    assert 12 > len(offsets(partition))


def test_the_maximum_lag_rolls_the_active_segment_and_compacts_at_any_ratio(hosted):
    rules = {"min.cleanable.dirty.ratio": "1.0", "max.compaction.lag.ms": "60000"}
    hosted.create("orders", configs={**COMPACTED, **rules})
    partition = hosted.get("orders")
    fill(hosted, partition, 0.5, keys=1)
    cleaner(hosted)
    look(hosted, 5)
    assert [0, 1] == offsets(partition)

    hosted.broker.clock.advance(60_000)
    hosted.broker.settle()
    look(hosted, 2)

    assert [1] == offsets(partition)


def test_records_above_the_watermark_are_left_alone(hosted):
    hosted.create("orders", configs=COMPACTED)
    partition = hosted.get("orders")
    fill(hosted, partition, 3)
    saved(hosted)
    partition.high_watermark = 2
    cleaner(hosted)

    look(hosted)

    assert compacted_to(hosted) is None
    assert 4 == len(partition.log.segments) + 1


def test_tombstones_are_removed_after_delete_retention_ms(hosted):
    hosted.create("orders", configs={**COMPACTED, "delete.retention.ms": "5000"})
    partition = hosted.get("orders")
    tombstone = build_batch([record(None, key=b"gone", timestamp=hosted.broker.clock.now_ms)])
    partition.append(memoryview(bytearray(tombstone)), COMMITTED)
    fill(hosted, partition, 2)
    saved(hosted)
    cleaner(hosted)
    look(hosted)
    assert 0 == offsets(partition)[0]

    hosted.broker.clock.advance(5000)
    fill(hosted, partition, 2)
    saved(hosted)
    look(hosted)

    assert 0 != offsets(partition)[0]


def test_without_the_cleaner_nothing_is_compacted():
    hosted = new_hosted(log_cleaner_enable="false")
    hosted.create("orders", configs=COMPACTED)
    partition = hosted.get("orders")
    fill(hosted, partition, 3)
    saved(hosted)
    cleaner(hosted)

    look(hosted, 3)

    assert list(range(12)) == offsets(partition)


def test_a_changed_backoff_applies_at_once(hosted):
    hosted.create("orders", configs=COMPACTED)
    partition = hosted.get("orders")
    fill(hosted, partition, 3)
    saved(hosted)
    cleaner(hosted)

    hosted.set(ResourceType.BROKER, "", "log.cleaner.backoff.ms", "100")
    hosted.broker.clock.advance(100)
    hosted.broker.settle()

    assert 12 > len(offsets(partition))


def test_no_more_logs_are_compacted_at_once_than_there_are_cleaner_threads():
    hosted = new_hosted(log_cleaner_threads="2")
    for name in "abc":
        hosted.create(name, configs=COMPACTED)
        fill(hosted, hosted.get(name), 2)
    saved(hosted)
    cleaner(hosted)

    hosted.broker.clock.advance(BACKOFF_MS)

    assert 2 == len(hosted.broker.threads.waiting)
    hosted.broker.settle()
    assert all(compacted_to(hosted, name) for name in "abc")


@pytest.mark.parametrize("steps", range(8))
def test_a_topic_may_be_deleted_while_it_is_compacted(hosted, steps):
    topic = hosted.create("orders", configs={**COMPACTED, "file.delete.delay.ms": "0"})
    fill(hosted, hosted.get("orders"), 3)
    saved(hosted)
    cleaner(hosted)
    hosted.broker.clock.advance(BACKOFF_MS)
    for _ in range(steps):
        hosted.broker.turn.run()
        hosted.broker.threads.step()

    hosted.do(DeleteTopics([topic.id]))
    hosted.broker.settle()
    look(hosted, 2)

    assert not [name for name in hosted.disk.list("/data") if name.startswith("orders")]
    assert compacted_to(hosted) is None


@pytest.mark.parametrize("steps", range(8))
def test_a_compaction_stopped_at_any_step_goes_on_after_the_next_start(hosted, steps):
    hosted.create("orders", configs={**COMPACTED, "file.delete.delay.ms": "0"})
    partition = hosted.get("orders")
    fill(hosted, partition, 3)
    saved(hosted)
    made = cleaner(hosted)
    hosted.broker.clock.advance(BACKOFF_MS)
    for _ in range(steps):
        hosted.broker.threads.step()

    made.stop()
    hosted.broker.settle()
    look(hosted, 2)
    hosted.broker.directory.close()

    again = new_hosted(hosted)
    assert {9, 10, 11} <= set(offsets(again.get("orders")))
    assert not [name for name in hosted.disk.list("/data/orders-0") if name.endswith((".cleaned", ".swap"))]


def test_a_full_disk_postpones_compaction(hosted):
    hosted.create("orders", configs=COMPACTED)
    partition = hosted.get("orders")
    fill(hosted, partition, 3)
    saved(hosted)
    cleaner(hosted)
    hosted.disk.fail = lambda what, path: (
        errno.ENOSPC if path.endswith(".cleaned") and what == "append" else None
    )

    look(hosted)
    assert list(range(12)) == offsets(partition)
    assert not [name for name in hosted.disk.list("/data/orders-0") if name.endswith(".cleaned")]
    assert hosted.broker.directory.health.failed is None

    hosted.disk.fail = None
    look(hosted)
    assert 12 > len(offsets(partition))


def failing_compaction(hosted: InMemoryBroker) -> tuple[Partition, Cleaner]:
    hosted.create("orders", configs=COMPACTED)
    partition = hosted.get("orders")
    fill(hosted, partition, 3)
    saved(hosted)
    hosted.disk.fail = lambda what, path: (
        errno.ENOMEM if path.endswith(".cleaned") and what == "append" else None
    )
    made = cleaner(hosted)
    look(hosted, FAILURES_MIN - 1)
    assert 0 == made.uncleanable
    look(hosted)
    assert 1 == made.uncleanable
    return partition, made


def test_a_log_whose_compaction_keeps_failing_counts_as_uncleanable_until_a_retry_succeeds(hosted):
    partition, made = failing_compaction(hosted)
    look(hosted, 2)
    assert 1 == made.uncleanable

    hosted.disk.fail = None
    look(hosted)

    assert (0, True) == (made.uncleanable, 12 > len(offsets(partition)))


@pytest.mark.parametrize("change", ["deletion", "cleanup.policy=delete", "min.cleanable.dirty.ratio=1"])
def test_a_log_that_no_longer_needs_compaction_does_not_count_as_uncleanable(hosted, change):
    _, made = failing_compaction(hosted)

    if change == "deletion":
        hosted.delete_topic("orders")
    else:
        hosted.set(ResourceType.TOPIC, "orders", *change.split("="))
    look(hosted)

    assert 0 == made.uncleanable


@pytest.mark.parametrize("step", ["_cleanable_part", "_job_for"])
@pytest.mark.parametrize("error", [OSError(errno.EMFILE, "Too many open files"), AssertionError("a bug")])
def test_a_failure_before_the_round_is_counted_and_holds_up_no_other_log(hosted, monkeypatch, step, error):
    for name in ("failing", "orders"):
        hosted.create(name, configs=COMPACTED)
        fill(hosted, hosted.get(name), 3)
    saved(hosted)
    original = getattr(cleaner_module, step)

    def fail_for_one_log(subject, *arguments):
        if getattr(subject, "partition", subject).tp.topic == "failing":
            raise error
        return original(subject, *arguments)

    made = cleaner(hosted)
    with monkeypatch.context() as failing:
        failing.setattr(cleaner_module, step, fail_for_one_log)
        look(hosted, FAILURES_MIN)
    assert (1, None) == (made.uncleanable, compacted_to(hosted, "failing"))
    assert compacted_to(hosted)

    look(hosted)
    assert (0, compacted_to(hosted)) == (made.uncleanable, compacted_to(hosted, "failing"))


def test_a_damaged_log_is_not_tried_again(hosted):
    hosted.create("orders", configs=COMPACTED)
    partition = hosted.get("orders")
    fill(hosted, partition, 3)
    saved(hosted)
    hosted.disk.find(partition.log.segments[0].paths[0]).data[1000] ^= 1
    cleaner(hosted)
    look(hosted)

    before = hosted.disk.operations
    look(hosted, 3)

    assert before == hosted.disk.operations
    assert list(range(12)) == offsets(partition)
    with pytest.raises(KafkaError, match="its CRC is wrong"):
        partition.read(0, MIB, at_least_one=True)


def test_many_keys_take_rounds_one_after_the_other():
    hosted = new_hosted(log_cleaner_dedupe_buffer_size="400")
    hosted.create("orders", configs=COMPACTED)
    partition = hosted.get("orders")
    fill(hosted, partition, 4, keys=5)
    saved(hosted)
    cleaner(hosted)

    look(hosted)

    end = partition.log.segments[-1].base
    assert end == compacted_to(hosted)
    assert [*range(end - 5, end), *range(end, 16)] == offsets(partition)


def test_a_damaged_cleaner_checkpoint_restarts_compaction_from_the_beginning(hosted):
    hosted.create("orders", configs=COMPACTED)
    partition = hosted.get("orders")
    fill(hosted, partition, 3)
    saved(hosted)
    hosted.broker.disk.open("/data/cleaner-offset-checkpoint", create=True).append([b"nonsense"])
    cleaner(hosted)

    look(hosted)

    assert partition.log.segments[-1].base == compacted_to(hosted)


def test_a_checkpoint_beyond_the_end_of_the_log_is_ignored(hosted):
    """A topic's points go with it, but the power may go first; then one of its name grows beyond them."""
    hosted.disk.open("/data/cleaner-offset-checkpoint", create=True).append([b"0\n1\norders 0 8\n"])
    hosted.create("orders", configs=COMPACTED)
    partition = hosted.get("orders")
    for number in range(2):
        early = build_batch([record(b"%d" % number, key=b"early")])
        partition.append(memoryview(bytearray(early)), COMMITTED)
    fill(hosted, partition, 3)
    saved(hosted)
    cleaner(hosted)

    look(hosted)

    assert 1 == offsets(partition)[0]


@pytest.mark.parametrize("ends", ["at its look", "with its segment"])
def test_a_round_ends_when_its_topic_is_not_compacted_any_more(hosted, ends):
    hosted.create("orders", configs=COMPACTED)
    partition = hosted.get("orders")
    fill(hosted, partition, 3)
    saved(hosted)
    cleaner(hosted)
    hosted.broker.clock.advance(BACKOFF_MS)
    assert 1 == len(hosted.broker.threads.waiting)

    hosted.set(ResourceType.TOPIC, "orders", "cleanup.policy", "delete")
    if ends == "at its look":
        hosted.broker.clock.advance(BACKOFF_MS)
    hosted.broker.settle()

    assert list(range(12)) == offsets(partition)
    assert compacted_to(hosted) is None
    hosted.set(ResourceType.TOPIC, "orders", "cleanup.policy", "compact")
    look(hosted, 2)
    assert 12 > len(offsets(partition))


def test_a_log_is_compacted_although_its_round_was_stopped_and_is_wanted_again_before_it_ends(hosted):
    """Seed 63 of the random runs: the stopped round counted as a bug, and its log was never compacted again."""
    hosted.create("orders", configs=COMPACTED)
    partition = hosted.get("orders")
    fill(hosted, partition, 3)
    saved(hosted)
    made = cleaner(hosted)
    hosted.broker.clock.advance(BACKOFF_MS)
    hosted.set(ResourceType.TOPIC, "orders", "cleanup.policy", "delete")
    hosted.broker.clock.advance(BACKOFF_MS)

    hosted.set(ResourceType.TOPIC, "orders", "cleanup.policy", "compact")
    hosted.broker.settle()
    look(hosted, 2)

    assert (0, True) == (made.uncleanable, 12 > len(offsets(partition)))


def test_a_recreated_topic_is_compacted_after_the_round_of_the_old_one():
    """Both would write files of the same names in the same folder."""
    hosted = new_hosted(log_cleaner_threads="2")
    old = hosted.create("orders", configs=COMPACTED)
    fill(hosted, hosted.get("orders"), 3)
    saved(hosted)
    cleaner(hosted)
    hosted.broker.clock.advance(BACKOFF_MS)
    held = hosted.broker.threads.waiting.pop()

    hosted.do(DeleteTopics([old.id]))
    hosted.create("orders", configs=COMPACTED)
    partition = hosted.get("orders")
    fill(hosted, partition, 3)
    saved(hosted)
    look(hosted)
    assert list(range(12)) == offsets(partition)

    hosted.broker.threads.waiting.append(held)
    hosted.broker.settle()
    look(hosted)
    assert 12 > len(offsets(partition))


def test_the_active_segment_is_rolled_in_time_after_a_restart_too(hosted):
    rules = {**COMPACTED, "min.cleanable.dirty.ratio": "1.0", "max.compaction.lag.ms": "60000"}
    hosted.create("orders", configs=rules)
    fill(hosted, hosted.get("orders"), 0.5, keys=1)
    hosted.broker.directory.close()
    again = new_hosted(hosted)
    partition = again.get("orders")
    cleaner(again)
    look(again, 2)
    assert 1 == len(partition.log.segments)

    again.broker.clock.advance(60_000)
    again.broker.settle()
    look(again, 2)

    assert [1] == offsets(partition)


def test_the_search_for_dirty_logs_reads_each_index_once(hosted):
    rules = {**COMPACTED, "min.cleanable.dirty.ratio": "1.0", "max.compaction.lag.ms": "60000"}
    hosted.create("orders", configs=rules)
    partition = hosted.get("orders")
    fill(hosted, partition, 3, keys=100)
    saved(hosted)
    cleaner(hosted)
    look(hosted)
    closed = partition.log.segments[:-1]
    for segment in closed:
        hosted.broker.directory.context.indexes.forget(segment)
        segment.unload()

    look(hosted)

    assert all(segment.index is None for segment in closed)


def test_cleanup_policy_compact_delete_does_both(hosted):
    rules = {"cleanup.policy": "compact,delete", "retention.ms": "100000", "file.delete.delay.ms": "0"}
    hosted.create("orders", configs={**COMPACTED, **rules})
    partition = hosted.get("orders")
    fill(hosted, partition, 3)
    saved(hosted)
    cleaner(hosted)
    look(hosted)
    assert 12 > len(offsets(partition)) > 0

    hosted.broker.clock.advance(200_000)
    partition.retain(hosted.broker.clock.wall_ms())
    hosted.broker.settle()

    assert [] == offsets(partition)
    assert 12 == partition.log.start


def test_a_check_of_very_many_compacted_logs_takes_several_turns(hosted):
    hosted.create("orders", SLICE, configs=COMPACTED)
    *_, last = (hosted.get("orders", index) for index in range(SLICE))
    fill(hosted, last, 3)
    saved(hosted)
    cleaner(hosted)

    look(hosted)
    assert compacted_to(hosted) is None
    for _ in range(3):
        hosted.broker.clock.advance(0)
        hosted.broker.settle()

    assert last.log.segments[-1].base == compacted_to(hosted)


@pytest.fixture
def with_aborts(hosted):
    """A dirty partition whose first and last segment have pages of aborted transactions."""
    with tiny_pages():
        hosted.create("orders", configs=COMPACTED)
        partition = hosted.get("orders")
        writer = Writer(partition.log, partition.leader_epoch)
        writer.send(1)
        writer.abort(1)
        fill(hosted, partition, 2)
        writer.send(1)
        writer.abort(1)
        hosted.broker.settle()
        saved(hosted)
        yield partition


def test_a_damaged_page_of_aborted_transactions_that_a_round_meets_is_reported(hosted, with_aborts):
    log = with_aborts.log
    log.health.repair_with(lambda tp: True)
    hosted.disk.remove(log.segments[0].paths[3])
    cleaner(hosted)

    look(hosted)

    assert (True, None) == (log.health.is_damaged(log.tp), compacted_to(hosted))


def test_a_log_whose_index_was_rebuilt_across_damage_is_compacted_only_after_a_whole_rebuild(
    hosted, with_aborts
):
    first = with_aborts.log.segments[0]
    magic_at = first.boundary_of(1)[1] + 16  # of the abort marker
    hosted.broker.directory.close()
    hosted.disk.find(first.paths[0]).data[magic_at] = 9
    hosted.disk.remove(first.paths[3])
    again = new_hosted(hosted)
    again.get("orders")
    again.disk.find(first.paths[0]).data[magic_at] = 2
    cleaner(again)

    look(again, 2)

    assert compacted_to(again) is None
    again.broker.directory.close()
    again = new_hosted(again)
    cleaner(again)
    look(again, 2)
    assert again.get("orders").log.segments[-1].base == compacted_to(again)


def test_a_page_that_a_truncation_takes_from_a_round_is_no_damage(hosted, with_aborts, monkeypatch, caplog):
    caplog.set_level(logging.INFO)
    log, new_round = with_aborts.log, Cleaner._new_round

    def truncate_after_the_choice(self, job):
        made = new_round(self, job)
        go_on = made.next

        def truncate_first():
            log.truncate_to(1)
            log_saving.for_checkpoint(log)
            return go_on()

        made.next = truncate_first
        return made

    monkeypatch.setattr(Cleaner, "_new_round", truncate_after_the_choice)
    cleaner(hosted)

    look(hosted)

    assert "it has changed meanwhile" in caplog.text
    assert "is missing or has changed" not in caplog.text
    assert not log.health.damaged


def test_a_record_of_an_open_transaction_does_not_replace_the_committed_value(hosted):
    hosted.create("orders", configs=COMPACTED)
    partition, now = hosted.get("orders"), hosted.broker.clock.now_ms
    writer = Writer(partition.log, partition.leader_epoch)
    committed = build_batch([record(b"committed", key=b"k", timestamp=now)])
    undecided = build_batch([record(b"aborted", key=b"k", timestamp=now)], **writer.transactional(1, 1))
    partition.append(memoryview(bytearray(committed)), COMMITTED)
    partition.log.append(RecordBatch(memoryview(bytearray(undecided))), partition.leader_epoch)
    fill(hosted, partition, 3)
    saved(hosted)
    cleaner(hosted)

    look(hosted)
    writer.abort(1)
    hosted.broker.settle()

    assert 0 in shown(partition.log, 0)
