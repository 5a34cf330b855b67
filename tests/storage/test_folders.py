"""Partitions' folders on file systems that ignore case, or cannot rename a folder."""

from __future__ import annotations

import errno
from uuid import UUID

import pytest

from kbroker.model import TopicPartition
from tests.support.memory_disk import MemoryDisk
from tests.support.storage import TOPIC_ID, TP, Broker, batch, config

UPPER, UPPER_ID = TopicPartition("Orders", 0), UUID(int=2)


def started(disk):
    disk.kill()
    broker = Broker(disk)
    broker.directory.random.seed(disk.operations)
    broker.directory.open(0, "cluster")
    return broker


def write(broker, tp=TP, topic_id=TOPIC_ID):
    offset = broker.directory.log(tp, topic_id, config(file_delete_delay_ms=0)).append(batch(b"x"), 0)
    broker.settle()
    return offset


def folders(disk):
    return [name.rpartition("-")[2] for name in disk.list("/data") if name.lower().startswith("orders")]


@pytest.fixture
def caseless():
    disk = MemoryDisk()
    disk.ignores_case = True
    return disk


def test_topics_that_differ_in_case_have_a_folder_each_where_case_counts():
    broker = started(MemoryDisk())

    assert (0, 0, False) == (
        write(broker),
        write(broker, UPPER, UPPER_ID),
        broker.directory.folders.ignores_case,
    )


@pytest.mark.parametrize("first", ["opened", "written", "found by a start"])
def test_two_topics_never_share_a_folder_where_case_is_ignored(caseless, first):
    broker = started(caseless)
    broker.directory.log(TP, TOPIC_ID, config())
    written = 0 if first == "opened" else write(broker) + 1
    if first == "found by a start":
        broker = started(caseless)

    with pytest.raises(
        OSError, match=r"/data is case-insensitive, and orders-0 already uses this folder\. Delete one"
    ):
        write(broker, UPPER, UPPER_ID)

    assert (written, ["0"]) == (write(broker), folders(caseless))


def test_deleting_the_topic_without_the_folder_keeps_the_records_of_the_other(caseless):
    broker = started(caseless)
    write(broker)

    broker.directory.delete(UPPER)

    assert 1 == write(started(caseless))


def test_deleting_the_topic_with_the_folder_lets_the_other_be_written(caseless):
    broker = started(caseless)
    write(broker)

    broker.directory.delete(TP)

    assert [0, 1] == [write(broker, UPPER, UPPER_ID), write(started(caseless), UPPER, UPPER_ID)]


def test_a_folder_that_is_put_aside_frees_its_name_for_the_other_spelling(caseless):
    write(started(caseless))
    broker = started(caseless)

    broker.directory.put_aside(TP, "no topic has its id")

    assert 0 == write(broker, UPPER, UPPER_ID)


@pytest.fixture
def in_an_image():
    """A broker whose partition lies in a lower layer of overlayfs."""
    disk = MemoryDisk()
    write(started(disk))
    broker = started(disk)
    broker.directory.log(TP, TOPIC_ID, config(file_delete_delay_ms=0))
    disk.fail = lambda what, path: errno.EXDEV if path.startswith("/data/orders-0 -> ") else None
    return broker


def test_a_folder_that_cannot_be_renamed_is_deleted_file_by_file(in_an_image):
    in_an_image.directory.delete(TP)

    assert 0 == write(in_an_image, TP, UUID(int=3))
    in_an_image.clock.advance(1)
    in_an_image.settle()
    assert ["0"] == folders(in_an_image.disk)


def test_a_folder_that_cannot_be_renamed_is_put_aside_file_by_file(in_an_image):
    disk = in_an_image.disk
    names = disk.list("/data/orders-0")

    in_an_image.directory.put_aside(TP, "a reason")

    (stray,) = [name for name in disk.list("/data") if name.startswith("orders")]
    assert (["stray"], names) == (folders(disk), disk.list(f"/data/{stray}"))
