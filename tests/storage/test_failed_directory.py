"""Which errors fail a log directory for good, who is told, and what the sentence names; which ones pass."""

from __future__ import annotations

import errno

import pytest

from kbroker.errors import DiskFailed, ErrorCode, KafkaError
from kbroker.model import TopicPartition
from kbroker.storage.files.failures import cure_of, passes
from kbroker.storage.segments.lookup import find_now
from tests.support.memory_disk import MemoryDisk, MemoryFile
from tests.support.storage import TOPIC_ID, TP, Broker, batch, config

LOG = "/data/orders-0/00000000000000000000.log"
OTHER = TopicPartition("other", 0)
MARKER = "/data/.kafka_cleanshutdown"


@pytest.fixture
def disk():
    return MemoryDisk()


class Told(Broker):
    """A broker with two flushed records in each of two logs; `told` has the failures that its directory told."""

    def __init__(self, disk, **values):
        super().__init__(disk, **values)
        self.told: list[DiskFailed] = []
        self.directory.health.when_failed(self.told.append)
        self.directory.open(0, "cluster")
        self.log, self.other = (self.directory.log(tp, TOPIC_ID, config()) for tp in (TP, OTHER))
        for each in (self.log, self.other):
            each.append(batch(b"a", b"b"), 0)
        self.settle()

    @property
    def why(self) -> str:
        """The one failure's sentence."""
        [failure] = self.told
        assert failure is self.directory.health.failed
        return str(failure)


@pytest.fixture
def broker(disk):
    return Told(disk)


def failing(disk, what, part, code):
    disk.fail = lambda did, path: code if did == what and part in path else None


@pytest.mark.parametrize(
    ("code", "cure"),
    [
        (errno.EIO, "disk errors in the system log"),
        (errno.EROFS, "and remount it as writable"),
        (errno.ENOENT, "where temporary-file cleaners cannot delete it"),
        (errno.ESTALE, "where temporary-file cleaners cannot delete it"),
        (errno.EACCES, "grant the broker's user write access"),
        (errno.ENOSPC, "free some space"),
        (errno.EFBIG, "ulimit -f"),
    ],
)
def test_each_disk_error_has_its_own_cure(code, cure):
    assert cure in cure_of(OSError(code, "why"))


def test_only_a_full_disk_and_a_lack_of_descriptors_or_memory_are_transient():
    codes = {code for code in errno.errorcode if passes(OSError(code, "why"))}

    assert {errno.ENOSPC, errno.EDQUOT, errno.EMFILE, errno.ENFILE, errno.ENOMEM} == codes
    assert not passes(ValueError("why"))


@pytest.mark.parametrize("code", [errno.EIO, errno.EROFS, errno.ENOENT])
def test_a_write_that_fails_is_told_once_with_cause_and_cure(disk, broker, code):
    failing(disk, "append", LOG, code)
    broker.log.append(batch(b"x"), 0)
    broker.settle()
    with pytest.raises(KafkaError) as refused:
        broker.other.append(batch(b"x"), 0)

    assert ErrorCode.KAFKA_STORAGE_ERROR == refused.value.code
    assert broker.why.startswith("log directory /data failed: a write to orders-0 failed: ")
    assert broker.why.endswith(f"{cure_of(OSError(code, ''))}, then start the broker again")


@pytest.mark.parametrize("code", [errno.ENOSPC, errno.EMFILE])
def test_a_transient_write_error_does_not_fail_the_directory(disk, broker, code):
    failing(disk, "append", LOG, code)
    broker.log.append(batch(b"x"), 0)
    broker.settle()
    disk.fail = None
    broker.clock.advance(1000)

    assert 2 == broker.log.append(batch(b"y"), 0)
    assert [] == broker.told


def test_an_fsync_that_fails_on_a_full_disk_is_a_failure(disk, broker):
    """What could not be written back may have been dropped: an fsync is never tried again."""
    failing(disk, "sync", LOG, errno.ENOSPC)
    broker.log.append(batch(b"x"), 0)
    broker.settle()

    assert "free some space" in broker.why


FILES = ["recovery-point-offset-checkpoint", "log-start-offset-checkpoint", "cleaner-offset-checkpoint"]


@pytest.mark.parametrize("did", ["create", "append", "rename"])
@pytest.mark.parametrize("name", FILES)
def test_a_file_beside_the_logs_that_cannot_be_written_fails_the_directory(disk, broker, name, did):
    _move_points(broker, 1)
    failing(disk, did, name, errno.ENOSPC)
    _move_points(broker, 2)
    assert [] == broker.told

    failing(disk, did, name, errno.EIO)
    _move_points(broker, 2)
    assert " was not written: " in broker.why


def _move_points(broker, offset):
    broker.log.append(batch(b"x"), 0)
    broker.settle()
    broker.directory.checkpoint()
    broker.log.delete_before(offset, lambda error: None)
    broker.settle()
    broker.directory.checkpoints.compacted.move(TP, offset)
    broker.settle()


def test_a_segment_removed_by_another_program_is_noticed(disk, broker):
    broker.directory.look_for_files()
    broker.settle()
    assert [] == broker.told

    disk.remove(LOG)
    broker.directory.look_for_files()
    broker.settle()

    assert (
        f"{LOG} was removed. To fix this, restore the files that were removed while the broker was running"
        in broker.why
    )


def test_an_older_segment_that_is_removed_is_noticed_by_its_next_reader(disk):
    """The next start finds where the log begins now: until then each reader would ask again for ever."""
    first = Told(disk)
    first.log.roll()
    first.log.append(batch(b"c"), 0)
    first.settle()
    first.directory.close()
    broker = Told(disk)
    disk.remove(LOG)

    with pytest.raises(KafkaError, match="cannot be read"):
        broker.log.read(0, up_to=3, max_bytes=1)

    assert f"{LOG} was removed. " in broker.why
    broker.directory.close()
    again = Broker(disk)
    again.directory.open(0, "cluster")
    assert 2 == again.directory.log(TP, TOPIC_ID, config()).start


def test_a_segment_that_the_disk_cannot_read_is_logged_once_and_the_broker_goes_on(
    broker, monkeypatch, caplog
):
    def broken(self, *_: object, **__: object) -> int:
        raise OSError(errno.EIO, "Input/output error", LOG)

    monkeypatch.setattr(MemoryFile, "read_into", broken)
    for _ in range(3):
        with pytest.raises(KafkaError, match="Input/output error"):
            find_now(broker.log, 0, up_to=2)

    assert 1 == caplog.text.count("log cannot be read")
    assert [] == broker.told


def test_damage_in_the_middle_of_a_log_is_logged_once(disk, broker, caplog):
    disk.find(LOG).data[8:12] = bytes(4)  # the batch's size

    for _ in range(3):
        with pytest.raises(KafkaError, match="is damaged"):
            find_now(broker.log, 0, up_to=2)

    assert 1 == caplog.text.count("log damaged")
