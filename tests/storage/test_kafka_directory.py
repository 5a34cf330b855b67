"""A log directory that Kafka 4.3 wrote: stopped cleanly, and copied while the broker ran (indexes full of zeros)."""

from __future__ import annotations

import errno
import tarfile
from pathlib import Path

import pytest

from kbroker.cooperative import run_now
from kbroker.model import TopicPartition
from kbroker.node.takeover import emptied_start
from kbroker.node.takeover.steps import open_log
from kbroker.protocol.records import decode_records, split_batches
from kbroker.storage.files.disk import RealDisk
from kbroker.storage.log import PartitionLog
from kbroker.storage.segments.lookup import find_now
from tests.support.storage import Broker, batch, config, region_bytes

ARCHIVE = Path(__file__).parent / "data" / "kafka-4.3-log-directories.tar.gz"
PLAIN, ONE, IDEMPOTENT = (
    TopicPartition("plain", 0),
    TopicPartition("plain", 1),
    TopicPartition("idem.potent_x-1", 0),
)


@pytest.fixture(params=["stopped", "running"])
def broker(request: pytest.FixtureRequest, tmp_path: Path) -> Broker:
    with tarfile.open(ARCHIVE) as archive:
        archive.extractall(tmp_path)
    return Broker(RealDisk(), str(tmp_path / request.param))


def values(log: PartitionLog) -> list[bytes | None]:
    found = []
    offset = log.start
    while offset < log.end:
        region = log.read(offset, up_to=log.end, max_bytes=50_000)
        assert region is not None
        for one in split_batches(memoryview(region_bytes(region))):
            assert one.crc_ok
            found += [record.value for record in decode_records(one)]
            offset = one.last_offset + 1
    return found


def test_kafkas_topics_are_found_with_their_ids_and_its_metadata_log_is_skipped(broker: Broker) -> None:
    opened = broker.directory.open(1, None)

    topics = {tp.topic for tp in opened.partitions}
    assert {"plain", "idem.potent_x-1", "__consumer_offsets"} == topics
    assert 1 == len({topic_id for tp, topic_id in opened.partitions.items() if tp.topic == "plain"})
    assert "MkU3OEVBNTcwNTJENDM2Qg" == opened.identity.cluster_id
    assert frozenset() == opened.lost


def test_every_record_is_served_and_new_ones_follow(broker: Broker) -> None:
    opened = broker.directory.open(1, None)
    log = broker.directory.log(PLAIN, opened.partitions[PLAIN], config())
    broker.settle()

    assert [b"%05d" % number + b"x" * 900 for number in range(3000)] == values(log)
    assert (3000, 3, 0) == (log.flushed, len(log.segments), log.epochs.last)
    assert 3000 == log.append(batch(b"ours"), 1)
    for tp, topic_id in opened.partitions.items():
        broker.directory.log(tp, topic_id, config())
    broker.settle()
    broker.directory.close()

    again = Broker(broker.disk, broker.directory.path)
    assert again.directory.open(1, None).clean
    log = again.directory.log(PLAIN, opened.partitions[PLAIN], config())
    assert 3001 == log.end
    assert b"ours" == values(log)[-1]
    assert [(0, 0), (1, 3000)] == log.epochs.pairs


def test_producers_are_known_and_times_found(broker: Broker) -> None:
    opened = broker.directory.open(1, None)
    log = broker.directory.log(IDEMPOTENT, opened.partitions[IDEMPOTENT], config())
    broker.settle()

    assert [b"v%d" % number for number in range(100)] == values(log)
    (producer,) = log.producers.producers.values()
    assert (99, 99) == (producer.sent[-1].last_sequence, producer.sent[-1].last_offset)
    newest = find_now(log, None, log.end)
    assert newest is not None
    found = find_now(log, newest[1], up_to=log.end)
    assert found == newest
    assert find_now(log, newest[1] + 1, up_to=log.end) is None


def empty_first_segments(broker: Broker) -> Path:
    """Leave files of 0 bytes, as Kafka's compaction does where no record stays. Return the log directory."""
    folder = Path(broker.directory.path)
    for base in (0, 1121):
        for suffix in ("log", "index", "timeindex"):
            (folder / f"plain-0/{base:020}.{suffix}").write_bytes(b"")
    (folder / "cleaner-offset-checkpoint").write_text("0\n1\nplain 0 2241\n")
    return folder


def open_plain(broker: Broker, *, adopting: bool = True) -> PartitionLog:
    opened = broker.directory.open(1, None)
    if adopting:
        run_now(open_log(broker.directory, PLAIN, opened.partitions[PLAIN], config()))
    log = broker.directory.log(PLAIN, opened.partitions[PLAIN], config())
    broker.settle()
    return log


def test_a_log_keeps_its_start_although_compaction_has_emptied_its_first_segments(broker: Broker) -> None:
    folder = empty_first_segments(broker)

    for adopting in (True, False):
        log = open_plain(broker, adopting=adopting)

        assert (0, 3000) == (log.start, log.end)
        assert [b"%05d" % number + b"x" * 900 for number in range(2241, 3000)] == values(log)
        assert 2241 == find_now(log, 0, up_to=log.end)[0]
        broker.directory.close()
        broker = Broker(broker.disk, str(folder))


def test_a_wrong_checkpoint_of_epochs_costs_no_record_behind_an_emptied_segment(broker: Broker) -> None:
    folder = empty_first_segments(broker)
    (folder / "plain-0/leader-epoch-checkpoint").write_text("0\n1\n4 0\n")
    for name in ("recovery-point-offset-checkpoint", ".kafka_cleanshutdown"):
        (folder / name).unlink(missing_ok=True)

    log = open_plain(broker)

    assert (0, 3000) == (log.start, log.end)


@pytest.mark.parametrize("broker", ["stopped"], indirect=True)
def test_an_empty_segment_is_filled_only_in_a_takeover(broker: Broker) -> None:
    empty_first_segments(broker)

    assert 2241 == open_plain(broker, adopting=False).start


@pytest.mark.parametrize("broker", ["stopped"], indirect=True)
def test_a_log_with_an_emptied_segment_is_read_on_a_full_disk(broker: Broker, monkeypatch) -> None:
    def full(*_, **__):
        raise OSError(errno.ENOSPC, "No space left on device")

    empty_first_segments(broker)
    monkeypatch.setattr(emptied_start, "replace_file", full)

    assert 3000 - 2241 == len(values(open_plain(broker)))
