"""The manual's pages for bad days, followed with default options. That of a deleted topic has a file of its own."""

import shutil
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition

from kbroker.protocol.messages.topics import CreatableReplicaAssignment, CreatableTopic, CreateTopicsRequest
from tests.faults.buckets import kbroker
from tests.faults.clusters import WAIT_SECONDS, ask, eventually, metadata, partition_of, quorum, values
from tests.faults.reader import FiledCluster, Reader, data_volumes
from tests.faults.releases import LAST_RELEASE, VERSION_0_9, home_of

pytestmark = [pytest.mark.faults, pytest.mark.timeout(400)]

NUMBERS = [b"%d" % number for number in range(100)]


@pytest.fixture
def filed_cluster(new_cluster, tmp_path, monkeypatch):
    """Make a cluster in the reader's working directory, not started."""
    monkeypatch.chdir(tmp_path)
    return lambda brokers, **options: new_cluster(brokers, kind=FiledCluster, defaults=True, **options)


def create(cluster, topic, *replicas):
    """Create a topic with a partition for each list of replicas."""
    wanted = CreatableTopic(name=topic, num_partitions=-1, replication_factor=-1)
    request = CreateTopicsRequest(topics=[wanted], timeout_ms=30_000)
    request.topics[0].assignments = [
        CreatableReplicaAssignment(partition_index=index, broker_ids=ids)
        for index, ids in enumerate(replicas)
    ]
    assert 0 == ask(cluster[cluster.controller()], request, 5).topics[0].error_code
    for broker in cluster.brokers:
        eventually(lambda broker=broker: topic in [each.name for each in metadata(broker).topics], topic)
    for index, ids in enumerate(replicas):
        wait_until_in_sync(cluster, topic, ids, index)


def wait_until_in_sync(cluster, topic, brokers, partition=0):
    eventually(
        lambda: sorted(partition_of(cluster[brokers[0]], topic, partition).isr_nodes), equals=sorted(brokers)
    )


def consumer_of(cluster, group):
    options = {"bootstrap.servers": cluster.bootstrap_servers, "group.id": group, "client.id": f"{group}-1"}
    return closing(Consumer(options | {"enable.auto.commit": False, "enable.partition.eof": True}))


def test_a_broker_that_is_down_returns_on_its_disk_and_on_an_empty_one(filed_cluster, tmp_path):
    cluster = filed_cluster(3).start()
    create(cluster, "orders", [2, 0, 1])
    cluster.produce("orders", "0")
    wait_until_in_sync(cluster, "orders", [0, 1, 2])
    reader = Reader("broker-down.md", cluster, tmp_path)
    cluster.kill(2)
    wait_until_in_sync(cluster, "orders", [0, 1])

    reader.repeats("kbroker cluster status")
    reader.starts(2)
    cluster.kill(2)
    reader.types("mv")
    reader.starts(2)
    wait_until_in_sync(cluster, "orders", [0, 1, 2])
    reader.repeats("kbroker cluster status")

    reader.has_finished()
    cluster.kill(0)
    cluster.produce("orders", "1")
    cluster.create_topic("after", replication_factor=1)  # the replaced voter counts for the majority
    assert [b"0", b"1"] == values(cluster, "orders")
    assert {"after", "orders"} <= {topic.name for topic in metadata(cluster[2]).topics}


@pytest.fixture
def disk(tmp_path):
    """The small disk of broker 2. The two others have such disks too."""
    with data_volumes(tmp_path, "tmpfs", 64) as disks:
        yield disks[2]


def test_a_full_disk_is_freed_a_replica_is_repaired_and_a_group_passes_damage(disk, filed_cluster, tmp_path):
    cluster = filed_cluster(3).start()
    reader = Reader("bad-disk.md", cluster, tmp_path)
    create(cluster, "clicks", [0, 1, 2])
    for _ in range(8):
        cluster.produce("clicks", *[bytes(1000)] * 500)
    wait_until_in_sync(cluster, "clicks", [0, 1, 2])
    disk.fill()
    cluster.produce("clicks", *[bytes(1000)] * 500)

    reader.finds_in_log(2)
    reader.types("kbroker topic size")
    reader.types("kbroker topic delete-records")
    reader.finds_in_log(2)
    wait_until_in_sync(cluster, "clicks", [0, 1, 2])

    disk.free()
    create(cluster, "orders", [2, 0, 1])
    create(cluster, "audit", [2])
    for first in 0, 10, 20:
        for topic in "orders", "audit":
            cluster.produce(topic, *NUMBERS[first : first + 10])
    with consumer_of(cluster, "billing") as consumer:
        consumer.commit(offsets=[TopicPartition("audit", 0, 10)], asynchronous=False)
    cluster.stop(2)
    orders, audit = (disk.path / f"{topic}-0" / f"{0:020}.log" for topic in ("orders", "audit"))
    whole = orders.read_bytes()
    orders.write_bytes(whole[:-30])
    audit.write_bytes(audit.read_bytes().replace(b"\x0415", b"\x0451"))
    cluster.start(2)

    reader.finds_in_log(2)
    stuck = kbroker("consume", "audit", "-p", 0, "--from", 10, "-e", "-b", cluster.bootstrap_servers, code=1)
    assert "--topic audit:0 --to 20" in stuck
    reader.types("kbroker dump-log")
    reader.types("kbroker group reset-offsets")

    reader.has_finished()
    assert whole == orders.read_bytes()
    with consumer_of(cluster, "billing") as consumer:
        consumer.assign([TopicPartition("audit", 0)])
        assert NUMBERS[20:30] == [each.value() for each in consumer.consume(10, WAIT_SECONDS)]


def test_a_lost_majority_is_recovered_with_the_records_of_both_disks_that_are_left(filed_cluster, tmp_path):
    cluster = filed_cluster(4).start()
    create(cluster, "orders", [0, 1, 2], [3, 1, 2])
    for partition, replicas in enumerate([[0, 1, 2], [3, 1, 2]]):
        cluster.produce("orders", *NUMBERS, partition=partition)
        wait_until_in_sync(cluster, "orders", replicas, partition)
    reader = Reader("lost-majority.md", cluster, tmp_path)
    cluster.kill(1, 2)
    for lost in 1, 2:
        shutil.rmtree(cluster[lost].data_dir)
    cluster.start(1, wait=False)  # as a supervisor would; it may copy the old log

    reader.repeats("kbroker cluster status", status=1)
    cluster.stop(0, 1, 3)
    reader.types("kbroker recover --data-dir broker-0 --dry-run")
    reader.types("kbroker recover --data-dir broker-3 --dry-run")
    reader.types("kbroker recover")
    reader.types("rm")
    reader.starts(0)
    for broker in 1, 2, 3:
        reader.starts(broker, wait=False)
    cluster.start()
    for partition, replicas in enumerate([[0, 1, 2], [3, 1, 2]]):
        wait_until_in_sync(cluster, "orders", replicas, partition)
    reader.repeats("kbroker topic describe")

    reader.has_finished()
    eventually(lambda: len(quorum(cluster[0])[0]), "three voters", equals=3)
    cluster.produce("orders", "new", partition=1)
    assert [*NUMBERS, *NUMBERS, b"new"] == values(cluster, "orders")


def test_a_lost_cluster_is_restored_and_backs_up_to_a_new_prefix(filed_cluster, tmp_path):
    url = f"file://{tmp_path}/001"
    cluster = filed_cluster(3, kbroker_bucket_url=url).start()
    create(cluster, "orders", [0, 1, 2])
    cluster.produce("orders", *NUMBERS)
    reader = Reader("restore.md", cluster, tmp_path, {"s3://backups/prod": f"file://{tmp_path}"})
    kbroker("backup", "now", "-b", cluster.bootstrap_servers)
    cluster.kill()
    for broker in cluster.brokers:
        shutil.rmtree(broker.data_dir)

    reader.types("kbroker backup verify")
    reader.sets("FLAGS")
    for broker in 0, 1, 2:
        reader.starts(broker, wait=False)
    reader.finds_in_log(0)
    cluster.start()
    reader.types("kbroker backup now")

    reader.has_finished()
    cluster.produce("orders", "new")
    assert [*NUMBERS, b"new"] == values(cluster, "orders")


@contextmanager
def handling_batches(consumer, poison):
    """Run a consumer that processes all available records at once, and retries a batch that has the poison record."""
    processed, batch, stop = [], [], threading.Event()

    def run():
        consumer.subscribe(["orders"], on_revoke=lambda *_: batch.clear())
        while not stop.is_set():
            if (message := consumer.poll(0.1)) is None:
                continue
            if message.error():  # the end of the partition
                if message.partition() == 0:
                    processed.extend(each.value() for each in batch)
                    batch.clear()
                consumer.commit(offsets=[TopicPartition("orders", message.partition(), message.offset())])
                continue
            batch.append(message)
            if message.value() == poison:
                consumer.seek(TopicPartition("orders", 0, batch[0].offset()))
                batch.clear()
                stop.wait(0.1)

    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(run)
        try:
            yield processed
        finally:
            stop.set()
            running.result()


def test_a_stuck_group_passes_a_bad_record_and_an_open_transaction(filed_cluster, tmp_path):
    cluster = filed_cluster(1).start()
    cluster.create_topic("orders", 2)
    now_ms = time.time_ns() // 1_000_000
    options = {"bootstrap.servers": cluster.bootstrap_servers, "transaction.timeout.ms": 600_000}
    earlier = Producer(options | {"transactional.id": "orders-1"})
    earlier.init_transactions(WAIT_SECONDS)
    earlier.begin_transaction()
    orders = [b"order " + number for number in NUMBERS]
    for order in orders[:6]:
        earlier.produce("orders", order, partition=0, timestamp=now_ms - 300_000)
    earlier.commit_transaction(WAIT_SECONDS)
    eventually(
        lambda: cluster.records("orders", isolation="read_committed"), "the marker is written at offset 6"
    )
    cluster.produce("orders", "not an order", *orders[8:], partition=0, timestamp=now_ms - 300_000)
    producer = Producer(options | {"transactional.id": "payments-1"})
    producer.init_transactions(WAIT_SECONDS)
    producer.begin_transaction()
    producer.produce("orders", b"never committed", partition=1, timestamp=now_ms - 120_000)
    assert 0 == producer.flush(WAIT_SECONDS)
    reader = Reader(
        "stuck-group.md",
        cluster,
        tmp_path,
        {"5 min": "... min", "2 min": "... min", " 2e4947c1 ": " ... "},
        columns=100,
    )
    batch_reader = Reader("failed-batch.md", cluster, tmp_path, columns=100)

    with consumer_of(cluster, "billing") as consumer:
        tps = [TopicPartition("orders", 0, 4), TopicPartition("orders", 1, 0)]
        consumer.commit(offsets=tps, asynchronous=False)
        with handling_batches(consumer, b"not an order") as processed:
            reader.types("kbroker consume")
            reader.repeats("kbroker group list")
            reader.repeats("kbroker group describe")
            batch_reader.types("kbroker consume")
            batch_reader.types("kbroker produce")
            assert [] == processed
            batch_reader.types("kbroker group reset-offsets")
            reader.types("kbroker transaction abort")
            reader.types("kbroker transaction find-hanging")
            eventually(lambda: processed, equals=[*orders[8:], *orders[4:6]], limit_s=WAIT_SECONDS)
            assert "waits" not in reader.repeats("kbroker group describe")

    reader.has_finished()
    batch_reader.has_finished()


def test_an_upgrade_is_taken_back_until_the_cluster_has_used_a_new_level(filed_cluster, tmp_path):
    old = home_of(LAST_RELEASE)
    cluster = filed_cluster(3)
    cluster.homes = {0: old, 1: old}
    create(cluster.start(), "orders", [0, 1, 2])
    cluster.produce("orders", *NUMBERS)
    wait_until_in_sync(cluster, "orders", [0, 1, 2])
    reader = Reader("failed-upgrade.md", cluster, tmp_path, {"/opt/new/bin/": ""})
    cluster.stop(2)
    file = tmp_path / "broker-2.properties"
    file.write_text("log.retention.hours=1d\n" + file.read_text())

    reader.types("kbroker start --config broker-2.properties --check", status=1)
    reader.types("mv")
    cluster.homes[2] = old
    reader.starts(2, "/opt/old/bin/kbroker")
    wait_until_in_sync(cluster, "orders", [0, 1, 2])
    reader.repeats("kbroker topic describe")

    cluster.homes = {}
    cluster.restart()
    # The last release supports every feature level. Version 0.9 applies this config without knowing it.
    kbroker(
        "config",
        "set",
        "group",
        "jobs",
        "kbroker.share.retry.backoff.ms=1000",
        "-b",
        cluster.bootstrap_servers,
    )
    cluster.stop(2)
    cluster.homes[2] = home_of(VERSION_0_9)
    reader.starts(2, "/opt/old/bin/kbroker")
    cluster.homes = {}
    reader.starts(2)

    reader.has_finished()
    wait_until_in_sync(cluster, "orders", [0, 1, 2])
    assert NUMBERS == values(cluster, "orders")
