"""A broker refuses to start without the start offsets that hide deleted records."""

from __future__ import annotations

import errno
from types import SimpleNamespace
from uuid import UUID

import pytest

from kbroker.errors import StartError
from kbroker.replication import record_deletion
from kbroker.storage.checkpoints.expected_files import ExpectedFiles, checksums_of
from tests.support.memory_disk import MemoryDisk
from tests.support.partitions import NODE, Stand
from tests.support.storage import TOPIC_ID, TP, Broker

STARTS, EXPECTED = "/data/log-start-offset-checkpoint", "/data/expected-files"


def with_deleted_records(before=2, **options) -> Stand:
    stand = Stand(**options)
    stand.send("a", b"1", b"2")
    stand.send("b", b"3")
    stand.settle()
    record_deletion.delete_records(stand.partition, before, lambda start, error: None)
    stand.settle()
    return stand


@pytest.mark.parametrize("how", ["stopped", "killed"])
def test_a_broker_does_not_start_without_the_start_offsets_that_it_relies_on(how):
    stand = with_deleted_records()
    stand.broker.directory.close() if how == "stopped" else stand.disk.crash("all")
    stand.disk.rename(STARTS, "/saved")

    for _ in range(2):
        with pytest.raises(
            StartError, match=f"{STARTS} is missing. Restore the file, or replace it with an empty"
        ):
            Stand(stand.disk)

    stand.disk.rename("/saved", STARTS)
    assert 2 == Stand(stand.disk).log.start


def test_an_empty_file_accepts_the_loss_of_the_start_offsets():
    stand = with_deleted_records()
    stand.broker.directory.close()
    stand.disk.remove(STARTS)

    stand.disk.open(STARTS, create=True).close()

    assert 0 == Stand(stand.disk).log.start


@pytest.mark.parametrize("alone", [True, False])
def test_a_single_broker_relies_on_the_start_offsets_that_an_older_release_wrote(alone):
    stand = with_deleted_records()
    stand.broker.directory.close()
    stand.disk.remove(EXPECTED)

    Broker(stand.disk, alone=alone).directory.open(NODE, "cluster")

    assert alone == stand.disk.exists(EXPECTED)


@pytest.mark.parametrize("options", [{"before": 0}, {"fsync": False}], ids=["nothing deleted", "no fsync"])
def test_start_offsets_that_hide_nothing_or_may_not_be_durable_are_not_expected(options):
    stand = with_deleted_records(**options)
    stand.broker.directory.close()
    Stand(stand.disk, fsync=options.get("fsync", True)).broker.directory.close()
    stand.disk.remove(STARTS)

    assert 3 == Stand(stand.disk).log.end


def test_a_replicated_partition_does_not_rely_on_the_saved_start_offset():
    stand = with_deleted_records(before=0)
    followers = SimpleNamespace(epoch_start=0, settle=lambda: 3, when_deleted=lambda *_: None)
    stand.partition.lead(NODE, 1, followers)

    record_deletion.delete_records(stand.partition, 2, lambda start, error: None)
    stand.settle()

    assert 2 == stand.log.saved_start
    assert not stand.disk.exists(EXPECTED)


def test_the_list_forgets_logs_that_are_gone():
    stand = with_deleted_records()
    expected, other = stand.broker.directory.checkpoints.expected, checksums_of(UUID(int=99), TP.partition)
    expected.add(other)
    expected.add(checksums_of(TOPIC_ID, TP.partition))
    stand.broker.directory.close()

    Broker(stand.disk).directory.open(NODE, "cluster")

    assert [checksums_of(TOPIC_ID, TP.partition), STARTS[6:]] == stand.disk.read(EXPECTED).decode().split()


def test_a_name_is_added_again_after_a_failed_write_and_after_a_torn_line():
    disk = MemoryDisk()
    disk.mkdir("/data")
    disk.open(EXPECTED, create=True).append([b"torn\xff"])
    expected = ExpectedFiles("/data", disk)
    disk.fail = lambda what, path: errno.ENOSPC
    expected.add("a")
    disk.fail = None

    expected.add("a")

    again = ExpectedFiles("/data", disk)
    again.read()
    assert again.is_missing("a")
