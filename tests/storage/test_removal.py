"""A failed removal is retried until it succeeds, and counts as a failing job meanwhile."""

import errno
from uuid import UUID

import pytest

from kbroker.storage.job_failures import JobKind
from kbroker.storage.removal import RETRY_MS_MAX, remove_tree
from tests.support.memory_disk import MemoryDisk
from tests.support.storage import TOPIC_ID, TP, Broker, batch, config


@pytest.fixture
def broker():
    """A directory whose log has two segments."""
    broker = Broker(MemoryDisk())
    broker.directory.open(0, "cluster")
    log = broker.directory.log(TP, TOPIC_ID, config(segment_bytes=100, file_delete_delay_ms=0))
    for _ in range(2):
        log.append(batch(b"personal data"), 0)
        broker.settle()
    return broker


def refuse_removals(broker, code):
    broker.disk.fail = lambda what, path: code if what == "remove" and ".log" in path else None


def wait(broker, minutes):
    for _ in range(minutes):
        broker.settle()
        broker.clock.advance(RETRY_MS_MAX)
    broker.settle()


def folders(broker):
    return [name for name in broker.disk.list("/data") if name.startswith("orders")]


def is_failing(broker):
    return bool(broker.directory.health.job_failures.failing(JobKind.FILE_REMOVAL))


@pytest.mark.parametrize("code", [errno.EPERM, errno.EIO, errno.EMFILE])
@pytest.mark.parametrize("cure", ["the cause ends", "removed by hand"])
def test_a_deleted_partition_is_reported_until_its_files_are_removed(broker, code, cure, caplog):
    refuse_removals(broker, code)
    broker.directory.delete(TP)
    wait(broker, 10)
    [folder] = folders(broker)
    assert (True, 1) == (is_failing(broker), caplog.text.count("not removed yet"))

    broker.disk.fail = None
    if cure == "removed by hand":
        remove_tree(broker.disk, f"/data/{folder}")
    wait(broker, 1)

    assert (False, []) == (is_failing(broker), folders(broker))


def test_other_removals_do_not_hide_one_that_keeps_failing(broker):
    refuse_removals(broker, errno.EPERM)
    broker.directory.delete(TP)
    wait(broker, 4)

    broker.disk.open("/data/other.deleted", create=True).close()
    broker.directory.removals.add_files(["/data/other.deleted"], 0, [])
    broker.clock.advance(0)
    broker.settle()

    assert (False, True) == (broker.disk.exists("/data/other.deleted"), is_failing(broker))


@pytest.mark.parametrize("code, is_expected", [(errno.EMFILE, True), (errno.EPERM, False)])
def test_the_space_of_a_segment_is_expected_back_only_after_a_temporary_error(broker, code, is_expected):
    removals = broker.directory.removals
    refuse_removals(broker, code)
    broker.directory.logs[TP].delete_before(1, lambda error: None)
    wait(broker, 4)
    assert (True, is_expected) == (is_failing(broker), removals.waiting_bytes > 0)

    broker.disk.fail = None
    wait(broker, 1)

    assert 0 == removals.waiting_bytes
    assert [] == [name for name in broker.disk.list("/data/orders-0") if name.endswith(".deleted")]


def refuse_renames(broker):
    broker.disk.fail = lambda what, path: errno.EPERM if what == "rename" and "-delete" in path else None


def delete_in_vain(broker):
    """Delete the partition while its folder cannot be renamed, and while the journal has entries for it."""
    log = broker.directory.logs[TP]
    log.config = config(file_delete_delay_ms=0)
    for _ in range(3):
        log.append(batch(b"in the journal"), 0)
        broker.settle()
    assert broker.directory.journal.first_offset(TOPIC_ID, 0) is not None
    refuse_renames(broker)
    with pytest.raises(OSError, match="rename"):
        broker.directory.delete(TP)
    wait(broker, 3)
    assert (True, ["orders-0"]) == (is_failing(broker), folders(broker))
    broker.disk.fail = None


@pytest.mark.parametrize("cure", ["the cause ends", "removed by hand"])
def test_a_folder_that_cannot_be_renamed_is_reported_until_it_is_removed(broker, cure):
    delete_in_vain(broker)

    if cure == "removed by hand":
        remove_tree(broker.disk, "/data/orders-0")
    wait(broker, 2)
    broker.directory.checkpoint()
    broker.settle()

    assert (False, [], None) == (is_failing(broker), folders(broker), broker.directory.health.failed)
    assert broker.directory.journal.first_offset(TOPIC_ID, 0) is None


@pytest.mark.parametrize("topic_id", [TOPIC_ID, UUID(int=77)], ids=["returning replica", "new topic"])
@pytest.mark.parametrize("is_removed_by_hand", [False, True])
def test_a_retried_rename_spares_the_next_log_of_that_name(broker, topic_id, is_removed_by_hand):
    delete_in_vain(broker)
    if is_removed_by_hand:
        remove_tree(broker.disk, "/data/orders-0")

    broker.directory.log(TP, topic_id, config()).append(batch(b"new"), 0)
    wait(broker, 3)

    assert (False, ["orders-0"]) == (is_failing(broker), folders(broker))


def test_a_released_directory_retries_no_rename(broker):
    delete_in_vain(broker)

    broker.directory.abandon()
    wait(broker, 2)

    assert ["orders-0"] == folders(broker)


def test_the_rename_of_a_repaired_replicas_old_folder_is_retried(broker):
    broker.directory.replace(TP)
    refuse_renames(broker)
    broker.directory.folders.drop_replaced((TOPIC_ID, 0), keep=False)
    wait(broker, 3)
    assert is_failing(broker)

    broker.disk.fail = None
    wait(broker, 2)

    assert (False, []) == (is_failing(broker), folders(broker))
