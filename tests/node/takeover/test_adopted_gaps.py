"""The takeover of a Kafka that was killed during a compaction, which its checkpoints do not show yet."""

import errno
import tarfile

import pytest

from kbroker.protocol.records import split_batches
from kbroker.storage.checkpoints.checkpoint_file import CheckpointFile
from kbroker.testing import StartError
from tests.node.takeover.kafka_files import ARCHIVE
from tests.support.inside import Broker

FIRST, SECOND = (f"plain-0/{base:020}" for base in (0, 1121))
CHECKPOINT_AT_0 = "0\n1\nplain 0 0\n"


@pytest.fixture
def directory(tmp_path):
    with tarfile.open(ARCHIVE) as archive:
        archive.extractall(tmp_path)
    (tmp_path / "running/recovery-point-offset-checkpoint").write_text(CHECKPOINT_AT_0)
    return tmp_path / "running"


def compact(directory, kept=slice(0, 3), suffix=".log"):
    """Keep some batches of the first segment. Return the offsets of the whole log."""
    batches = split_batches(memoryview((directory / f"{FIRST}.log").read_bytes()))[kept]
    (directory / f"{FIRST}{suffix}").write_bytes(b"".join(each.view for each in batches))
    compacted = [offset for each in batches for offset in range(each.base_offset, each.last_offset + 1)]
    return [*compacted, *range(1121, 3000)]


def assert_whole_also_after_a_crash(directory, offsets, config=None):
    def start_and_loss(node):
        log = node.services.partitions.get("plain", 0).log
        return log.start, log.lost

    with Broker({"node.id": "1", **(config or {})}, data_dir=directory) as broker:
        for _ in ("the takeover", "a start after a crash"):
            assert offsets == [each.offset for each in broker.start().records("plain", 0)]
            assert (0, False) == broker.call(start_and_loss)
            broker.kill()
    assert CHECKPOINT_AT_0 == (directory / "cleaner-offset-checkpoint").read_text()


@pytest.mark.slow
@pytest.mark.parametrize("suffix", [".log", ".log.swap"])
@pytest.mark.parametrize(
    "kept",
    [slice(0, None, 2), slice(0, 3), slice(-3, None), slice(0)],
    ids=["every second batch", "the first batches", "the last batches", "no batch"],
)
def test_a_gap_above_the_recovery_point_costs_no_record(directory, kept, suffix):
    assert_whole_also_after_a_crash(directory, compact(directory, kept, suffix))


def test_a_gap_costs_no_record_without_fsync(directory):
    assert_whole_also_after_a_crash(directory, compact(directory), {"kbroker.fsync.before.ack": "false"})


@pytest.mark.parametrize("left", [f"{FIRST}.log.deleted", f"{SECOND}.log.cleaned"])
def test_a_gap_below_the_recovery_point_is_known_by_the_files_of_the_compaction(directory, left):
    (directory / "recovery-point-offset-checkpoint").write_text("0\n1\nplain 0 2241\n")
    (directory / left).touch()

    assert_whole_also_after_a_crash(directory, compact(directory))


def test_a_log_whose_first_segment_retention_has_deleted_is_not_treated_as_compacted(directory, caplog):
    (directory / f"{FIRST}.log").rename(directory / f"{FIRST}.log.deleted")

    Broker({"node.id": "1"}, data_dir=directory).start().stop()

    assert "plain" not in (directory / "cleaner-offset-checkpoint").read_text()
    assert "logs begin above their saved start offset" not in caplog.text


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "advice"),
    [
        ("recovery-point-offset-checkpoint", "its recovery points cannot be saved. Free some space"),
        ("cleaner-offset-checkpoint", "free some space"),
    ],
)
def test_a_takeover_that_cannot_save_a_checkpoint_is_refused_until_there_is_space(
    directory, monkeypatch, name, advice
):
    offsets, write = compact(directory), CheckpointFile._write_beside

    def write_unless_full(file, *arguments):
        if file.name == name:
            raise OSError(errno.ENOSPC, "No space left on device")
        return write(file, *arguments)

    with monkeypatch.context() as full:
        full.setattr(CheckpointFile, "_write_beside", write_unless_full)
        with pytest.raises(StartError, match=advice):
            Broker({"node.id": "1"}, data_dir=directory).start()

    assert_whole_also_after_a_crash(directory, offsets)
