"""`kbroker trash restore` succeeds only with every record, whichever copies it finds and wherever it is interrupted."""

from contextlib import contextmanager
from unittest.mock import patch

import pytest

from kbroker.cli.trash import restore
from kbroker.client.producing.topic_writer import TopicWriter
from kbroker.errors import ErrorCode, KafkaError
from kbroker.protocol.records import build_batch, record
from tests.sim.broker import DATA_DIR
from tests.sim.cluster import SimCluster
from tests.sim.commands import Command, running_commands
from tests.sim.replicated import create, until_in_sync, write

OPTIONS = {"log.segment.delete.delay.ms": "200", "broker.session.timeout.ms": "2000"}
VALUES = [b"%d" % offset for offset in range(12)]


@contextmanager
def cluster(replicas):
    """Three brokers and the topic "t", whose segments have two batches."""
    with SimCluster(options=OPTIONS) as sim, running_commands(sim):
        sim.start()
        create(sim, replicas, internal_segment_bytes=170)
        yield sim


def fill(sim, values=VALUES):
    """Write batches of two records."""
    for at in range(0, len(values), 2):
        write(sim, *values[at : at + 2])
    sim.run(0.6)


def delete(sim):
    sim.wait(sim.client.delete_topic("t"))
    sim.run(2)


def run_restore(sim, target="t", *, allow_partial=False) -> Command:
    options = restore.Options(None, target, True, False, allow_partial, False)
    return sim.wait(Command(sim, "cli").run(lambda session: restore.run(session, ["t"], options)), 120)


def interrupt_partial_restore(sim):
    """Let a restore with --allow-partial copy what it finds, and fail before it unlocks the topic."""
    with patch.object(TopicWriter, "open_to_clients", side_effect=KafkaError(ErrorCode.REQUEST_TIMED_OUT)):
        assert "REQUEST_TIMED_OUT" in run_restore(sim, "copy", allow_partial=True).error


def follow_advice_and_restore(sim):
    sim.wait(sim.client.delete_topic("copy"))
    assert "" == run_restore(sim, "copy").error
    assert VALUES == sim.wait(sim.client.values("copy"))


def test_a_copy_from_an_older_disk_is_not_taken_for_complete():
    with cluster((0, 1)) as sim:
        fill(sim, VALUES[:4])
        older = sim[1].copy_disk()
        fill(sim, VALUES[4:])
        delete(sim)
        sim.stop(sim[1])
        sim[1].restore(older)
        sim[1].remove("cluster")
        for _ in range(2):  # the second startup finds the copy in the trash
            sim.start(sim[1])
            sim.run(1)
            sim.stop(sim[1])
        sim.start(sim[1])
        sim.stop(sim[0])

        assert "any records from offset 4 on are missing" in run_restore(sim).error

        sim.start(sim[0])
        assert "" == run_restore(sim).error
        assert VALUES == sim.wait(sim.client.values("t"))


@pytest.mark.parametrize("is_next_kept", [True, False])
def test_an_old_segment_that_a_power_cut_brings_back_does_not_hide_the_next_one(is_next_kept):
    with cluster((0,) if is_next_kept else (0, 1)) as sim:
        fill(sim)
        first = sim[0].read(f"t-0/{0:020}.log")
        sim.wait(sim.client.delete_records("t", 0, 8))
        sim.run(1)
        delete(sim)
        [segment] = sim[0].files(f"trash/*.replica/{8:020}.log")
        sim[0].disk.open(f"{DATA_DIR}/{segment.rpartition('/')[0]}/{0:020}.log", create=True).append([first])
        if not is_next_kept:
            sim[0].stop()
            sim.until(lambda: not sim[0].running)
            sim[0].remove("trash/records")
            sim.start(sim[0])

        assert "" == run_restore(sim, "copy").error

        assert VALUES == sim.wait(sim.client.values("copy"))


BATCH_BYTES = len(build_batch([record(b"4"), record(b"5")]))
# The position and the bit in the segment with the batches 4-5 and 6-7.
HEADER_BITS = {"first batch at 0-1": (7, 2), "second batch at 2-3": (BATCH_BYTES + 7, 2)}


@pytest.mark.parametrize(("at", "bit"), HEADER_BITS.values(), ids=HEADER_BITS)
def test_a_batch_whose_base_offset_was_lowered_is_read_from_another_copy(at, bit):
    with cluster((0, 1)) as sim:
        fill(sim)
        delete(sim)
        [segment] = sim[0].files(f"trash/*.replica/{4:020}.log")
        sim[0].flip_bit(segment, at, bit)

        assert "" == run_restore(sim).error

        assert VALUES == sim.wait(sim.client.values("t"))


def test_a_batch_whose_last_offset_was_lowered_is_not_skipped_when_the_log_starts_inside_it():
    with cluster((0, 1)) as sim:
        fill(sim)
        sim.wait(sim.client.set_config("t", "kbroker.trash.keep.ms", "0"))
        sim.wait(sim.client.delete_records("t", 0, 5))
        sim.wait(sim.client.set_config("t", "kbroker.trash.keep.ms", "3600000"))
        delete(sim)
        [segment] = sim[0].files(f"trash/*.replica/{4:020}.log")
        sim[0].flip_bit(segment, 26, 0)

        assert "" == run_restore(sim).error

        assert VALUES[5:] == sim.wait(sim.client.values("t"))


def delete_with_early_records_on_one_broker(sim):
    """Only broker 0 has the records below offset 6, because the other replicas are created after they were deleted."""
    fill(sim)
    sim.wait(sim.client.delete_records("t", 0, 6))
    sim.wait(sim.client.reassign("t", 0, [0, 1, 2]))
    until_in_sync(sim)
    delete(sim)


def test_a_deleted_topic_is_incomplete_while_a_stopped_broker_may_have_its_early_records():
    with cluster((0,)) as sim:
        delete_with_early_records_on_one_broker(sim)
        sim.stop(sim[0])

        assert "records below offset 6 may be missing" in run_restore(sim, "copy").error

        sim.start()
        assert "" == run_restore(sim, "copy").error
        assert VALUES == sim.wait(sim.client.values("copy"))


def test_a_deleted_topic_whose_replicas_have_all_moved_is_complete_without_its_early_records():
    with cluster((0,)) as sim:
        fill(sim)
        sim.wait(sim.client.delete_records("t", 0, 6))
        sim.wait(sim.client.reassign("t", 0, [1]))
        until_in_sync(sim, (1,))
        delete(sim)

        assert "" == run_restore(sim, "copy").error

        assert VALUES[6:] == sim.wait(sim.client.values("copy"))


def test_a_resumed_restore_names_the_first_records_that_an_earlier_run_went_without():
    with cluster((0,)) as sim:
        delete_with_early_records_on_one_broker(sim)
        sim.stop(sim[0])
        interrupt_partial_restore(sim)
        sim.start()

        error = run_restore(sim, "copy").error

        assert "the offsets 0-5 are missing" in error
        assert "`kbroker topic delete copy`" in error
        follow_advice_and_restore(sim)


def test_a_resumed_restore_names_the_last_records_that_an_earlier_run_went_without():
    with cluster((0, 1, 2)) as sim:
        fill(sim, VALUES[:6])
        sim.stop(sim[2])
        until_in_sync(sim, (0, 1))
        fill(sim, VALUES[6:])
        delete(sim)
        sim.stop(sim[1])
        sim[1].remove("trash")
        sim.start()
        sim.stop(sim[0])
        interrupt_partial_restore(sim)
        sim.start()

        assert "the offsets 6-11 are missing" in run_restore(sim, "copy").error

        follow_advice_and_restore(sim)


@pytest.mark.parametrize("is_back_first", [False, True])
def test_a_wiped_replica_does_not_count_as_an_empty_copy(is_back_first):
    with cluster((0,)) as sim:
        fill(sim)
        sim[0].kill()
        sim[0].wipe()
        if is_back_first:
            sim.start()
        delete(sim)
        sim.start()

        assert "the trash has nothing of t" in run_restore(sim).error
