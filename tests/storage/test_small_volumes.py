"""Segments fit their volume, and a full one is called free only when it is."""

import errno
import logging

import pytest

from kbroker.config import ResourceType, Settings
from kbroker.errors import KafkaError
from kbroker.replication import record_deletion
from kbroker.storage.segment_size import fitted_bytes
from tests.support.in_memory_broker import InMemoryBroker
from tests.support.memory_disk import MemoryDisk

MIB, GIB = 1 << 20, 1 << 30
LARGE = bytes(400_000)


@pytest.mark.parametrize(
    "expected, volume, closed",
    [
        (MIB, 8 * MIB, 0),
        (32 * MIB, 8 * GIB, 0),
        (32 * MIB, 7800 * MIB, 0),
        (256 * MIB, 8 * GIB, 4 * GIB),
        (GIB, 129 * GIB, 0),
        (GIB, 4000 * GIB, 900 * GIB),
        (GIB, 0, 0),
    ],
)
def test_a_segment_is_a_part_of_its_volume_or_of_its_log(expected, volume, closed):
    assert expected == fitted_bytes(
        Settings.load({"log.dirs": "/data"}).topic_config({}), volume_bytes=volume, closed_bytes=closed
    )


def loaded(batches, options=None, **topic):
    broker = InMemoryBroker(options, disk=MemoryDisk(capacity=20 * MIB))
    broker.create("t", **topic)
    for _ in range(batches):
        broker.produce("t", LARGE)
    return broker


def bases(broker):
    return [each.base for each in broker.get("t").log.segments]


def test_a_log_on_a_small_volume_rolls_early_and_keeps_its_config():
    broker = loaded(5)

    assert ([0, 2, 4], GIB) == (bases(broker), broker.get("t").config.segment_bytes)


def test_a_size_that_is_set_counts_even_if_it_is_the_default():
    assert [0] == bases(loaded(5, {"log.segment.bytes": str(GIB)}))
    assert [0] == bases(loaded(5, configs={"segment.bytes": str(GIB)}))


def test_a_large_segment_ends_when_its_size_is_set_no_more():
    broker = loaded(5, configs={"segment.bytes": str(GIB)})

    broker.set(ResourceType.TOPIC, "t", "segment.bytes", None)
    broker.settle()
    broker.produce("t", b"next")

    assert [0, 5] == bases(broker)


@pytest.mark.parametrize("more", [[], [b"next"]])
def test_a_large_last_segment_goes_with_its_records_whether_or_not_others_follow(more):
    broker = loaded(5, configs={"segment.bytes": str(GIB)})
    record_deletion.delete_records(broker.get("t"), -1, lambda *_: None)
    for value in more:
        broker.produce("t", value)

    broker.get("t").retain(1000)
    broker.settle()

    assert [5] == bases(broker)


def fail_a_write(broker):
    health = broker.directory.health
    health.write_failed(broker.get("t").tp, OSError(errno.ENOSPC, "no space"))
    broker.clock.advance(2000)
    return health


def test_the_bytes_that_a_failed_write_leaves_free_end_no_refusal():
    broker = loaded(0)
    broker.disk.open("/ballast", create=True).append([bytes(broker.disk.free_bytes("/") - 300_000)])
    health = fail_a_write(broker)

    with pytest.raises(KafkaError, match="full disk"):
        health.check_writable()

    broker.disk.remove("/ballast")
    broker.clock.advance(2000)
    health.check_writable()


def test_a_quota_that_the_file_system_does_not_show_is_tried_again_without_an_all_clear(caplog):
    caplog.set_level(logging.INFO)

    fail_a_write(loaded(0)).check_writable()

    assert "is tried again" in caplog.text
    assert "has space again" not in caplog.text
