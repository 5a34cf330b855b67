"""Three brokers on volumes of 1 GiB get more records than those hold."""

import time
from itertools import count, dropwhile, islice

import pytest
from confluent_kafka import Producer

from tests.faults.buckets import kbroker
from tests.faults.clusters import WAIT_SECONDS, eventually, partition_of, send
from tests.faults.reader import FiledCluster, data_volumes

pytestmark = [pytest.mark.faults, pytest.mark.long, pytest.mark.timeout(1200)]

PARTITIONS = 12
MIB_PER_SECOND = 40  # at most
BACKLOG_SECONDS = 4  # of records without a response, after which the producer waits
VALUE = bytes(16 << 10)
RECORDS_PER_MIB = 64


@pytest.fixture
def disks(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with data_volumes(tmp_path, "ext4", 1024) as made:
        yield made


def load(cluster, mebibytes, *, until=lambda: False, partitions=PARTITIONS, rate=MIB_PER_SECOND, configs=()):
    """Write to a new topic, and return the outcome of each record."""
    cluster.create_topic("clicks", partitions)
    if configs:
        kbroker("config", "set", "topic", "clicks", *configs, "-b", cluster.bootstrap_servers)
    producer, outcomes = (
        Producer({"bootstrap.servers": cluster.bootstrap_servers, "enable.idempotence": True}),
        [],
    )
    numbers, began, records_per_second = count(), time.monotonic(), rate * RECORDS_PER_MIB

    def has_room():
        producer.poll(0)
        return len(producer) <= BACKLOG_SECONDS * records_per_second

    for second in range(mebibytes // rate):
        time.sleep(max(0, began + second - time.monotonic()))
        for number in islice(numbers, records_per_second):
            producer.produce(
                "clicks",
                VALUE,
                partition=number % partitions,
                on_delivery=lambda error, _: outcomes.append(error),
            )
        eventually(lambda: until() or has_room(), "the records are acknowledged")
        if until():
            break
    eventually(lambda: until() or not producer.flush(0.5), "the last records are acknowledged")
    producer.purge()
    producer.flush(WAIT_SECONDS)
    return outcomes


def have_logged(cluster, event):
    return [event in broker.log() for broker in cluster.brokers]


@pytest.mark.parametrize(("partitions", "rate"), [(12, 40), (12, 20), (1000, 20)])
def test_retention_by_the_share_of_the_disk_lets_them_take_5_gib(disks, new_cluster, partitions, rate):
    options = {"kbroker.retention.disk.percent": 70, "kbroker.retention.disk.min.age.ms": 5000}
    cluster = new_cluster(3, options, kind=FiledCluster, defaults=True).start()

    fullest = []

    def measure():
        fullest.append(max(disk.percent_used() for disk in disks))

    began = time.monotonic()
    outcomes = load(cluster, 5 << 10, until=measure, partitions=partitions, rate=rate)

    at_share = list(dropwhile(lambda percent: percent < 69, fullest))
    print(f"{(5 << 10) / (time.monotonic() - began):.1f} MiB/s; {min(at_share):.1f} to {max(at_share):.1f} %")
    assert min(at_share) >= 60
    assert ((5 << 10) * RECORDS_PER_MIB, {None}) == (len(outcomes), set(outcomes))
    assert not any(have_logged(cluster, "log directory full"))
    eventually(lambda: all(disk.free_bytes() > 280 << 20 for disk in disks), "the disks are below the share")
    assert sum(path.stat().st_size for path in disks[0].path.glob("clicks-*/*.log")) > 200 << 20


@pytest.mark.parametrize("partitions", [1, 200])
def test_a_tiered_topic_lets_them_take_twice_their_size_with_default_options(
    disks, new_cluster, tmp_path, partitions
):
    (bucket := tmp_path / "bucket").mkdir()
    cluster = new_cluster(
        3, {"kbroker.bucket.url": bucket.as_uri()}, kind=FiledCluster, defaults=True
    ).start()
    fullest, began, configs = [], time.monotonic(), ["remote.storage.enable=true"]

    def measure():
        fullest.append(max(disk.percent_used() for disk in disks))

    outcomes = load(cluster, 2400, until=measure, partitions=partitions, rate=48, configs=configs)

    print(f"{2400 / (time.monotonic() - began):.1f} MiB/s; up to {max(fullest):.1f} %")
    assert (2400 * RECORDS_PER_MIB, {None}) == (len(outcomes), set(outcomes))
    assert not any(have_logged(cluster, "log directory full"))
    eventually(lambda: all(disk.percent_used() <= 81 for disk in disks), "the disks are at their share")


def test_with_default_options_they_fill_and_the_manuals_command_frees_them(disks, new_cluster):
    cluster = new_cluster(3, kind=FiledCluster, defaults=True).start()
    load(cluster, 2 << 10, until=lambda: sum(have_logged(cluster, "log directory full")) >= 2)
    address = "-b", cluster.bootstrap_servers

    assert "clicks" in kbroker("topic", "size", *address)
    said = kbroker("topic", "delete-records", "clicks", "--before", "-1000", "--yes", *address)

    assert "GiB across all disks" in said
    eventually(lambda: all(disk.free_bytes() > 500 << 20 for disk in disks), "the space is free")
    send(cluster, "clicks", b"after", range(PARTITIONS))
    for index in range(PARTITIONS):
        eventually(lambda index=index: len(partition_of(cluster[0], "clicks", index).isr_nodes), equals=3)
    assert have_logged(cluster, "log directory full") == have_logged(cluster, "has space again")
