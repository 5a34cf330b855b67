"""Three brokers take ten times the size of their volumes under kills, and keep every record.

KBROKER_VOLUME_MIB sets that size (256), and KBROKER_FAULT_SEED the kills. The bucket is a folder, and with the restored
cluster's copy it needs twenty times as much.
"""

import os
import random
import shutil
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition

from tests.faults.buckets import back_up_now
from tests.faults.reader import FiledCluster, data_volumes

pytestmark = [pytest.mark.faults, pytest.mark.long, pytest.mark.timeout(3600)]

VOLUME_MIB = int(os.environ.get("KBROKER_VOLUME_MIB", "256"))
SEED = int(os.environ.get("KBROKER_FAULT_SEED", "1"))
TOPIC, PARTITIONS, KILLS = "events", 6, 8
# With records so large, librdkafka does the work and Python next to none.
VALUE_BYTES = 64 << 10
RECORDS = (10 * VOLUME_MIB << 20) // VALUE_BYTES
UNACKNOWLEDGED_MAX = 256
STALL_SECONDS_MAX = 180
COPY_SECONDS_MAX = 1200
NOISE = random.Random(0).randbytes(2 * VALUE_BYTES)
CLIENT = {"log_level": 0, "reconnect.backoff.max.ms": 500}


@pytest.fixture
def disks(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with data_volumes(tmp_path, "ext4", VOLUME_MIB) as made:
        yield made
    shutil.rmtree(tmp_path / "bucket", ignore_errors=True)


def value_of(number):
    at = number % VALUE_BYTES
    return b"%16d" % number + NOISE[at + 16 : at + VALUE_BYTES]


def write_under_kills(cluster):
    """Write all records to the partitions in turn. Each must be acknowledged."""
    options = {
        "enable.idempotence": True,
        "message.timeout.ms": 0,
        "bootstrap.servers": cluster.bootstrap_servers,
    }
    producer, chance, errors = Producer(CLIENT | options), random.Random(SEED), []
    kills_at, restart = set(chance.sample(range(RECORDS), KILLS)), None

    def wait_for_responses(left):
        deadline = time.monotonic() + STALL_SECONDS_MAX
        while len(producer) > left:
            assert time.monotonic() < deadline, f"the brokers have taken {len(errors)} of {RECORDS} records"
            producer.poll(0.1)

    def start_later(victim, seconds):
        time.sleep(seconds)
        cluster.start(victim)

    with ThreadPoolExecutor(1) as operator:
        for number in range(RECORDS):
            producer.produce(
                TOPIC,
                value_of(number),
                partition=number % PARTITIONS,
                on_delivery=lambda error, _: errors.append(error),
            )
            wait_for_responses(UNACKNOWLEDGED_MAX)
            if number in kills_at:
                if restart is not None:
                    restart.result()
                cluster.kill(victim := chance.randrange(3))
                restart = operator.submit(start_later, victim, chance.uniform(0, 2))
        wait_for_responses(0)
        restart.result()
    assert (RECORDS, {None}) == (len(errors), set(errors))


def read_back(cluster):
    """Read each record once, at its offset and with its value."""
    options = {
        "bootstrap.servers": cluster.bootstrap_servers,
        "group.id": "unused",
        "enable.auto.commit": False,
        "auto.offset.reset": "error",
        "fetch.queue.backoff.ms": 10,
    }
    with closing(Consumer(CLIENT | options)) as consumer:
        consumer.assign([TopicPartition(TOPIC, index, 0) for index in range(PARTITIONS)])
        offsets = [0] * PARTITIONS
        for _ in range(RECORDS):
            message = consumer.poll(STALL_SECONDS_MAX)
            assert message is not None, f"the consumer stays at the offsets {offsets}"
            assert None is message.error()
            index = message.partition()
            is_equal = value_of(offsets[index] * PARTITIONS + index) == message.value()
            assert (offsets[index], True) == (message.offset(), is_equal)
            offsets[index] += 1
        for index, end in enumerate(offsets):
            assert (0, end) == consumer.get_watermark_offsets(TopicPartition(TOPIC, index), STALL_SECONDS_MAX)


def restore_onto_empty_disks(cluster, disks, url):
    cluster.kill()
    for path in [each for disk in disks for each in disk.path.iterdir() if each.name != "lost+found"]:
        shutil.rmtree(path) if path.is_dir() else path.unlink()
    for disk in disks:
        disk.sync()
    cluster.config |= {"kbroker.restore.url": cluster.config["kbroker.bucket.url"], "kbroker.bucket.url": url}
    cluster.start()


def timed(step, *arguments):
    began = time.monotonic()
    step(*arguments)
    print(f"{step.__name__}: {time.monotonic() - began:.1f} s", flush=True)


def test_one_topic_config_lets_small_volumes_keep_everything_through_kills_and_a_restore(
    disks, new_cluster, tmp_path
):
    old, new = tmp_path / "bucket" / "old", tmp_path / "bucket" / "new"
    for folder in (old, new):
        folder.mkdir(parents=True)
    cluster = new_cluster(3, kind=FiledCluster, defaults=True, kbroker_bucket_url=old.as_uri()).start()
    cluster.create_topic(TOPIC, PARTITIONS, {"remote.storage.enable": "true"})

    timed(write_under_kills, cluster)
    timed(read_back, cluster)

    timed(back_up_now, cluster)
    timed(restore_onto_empty_disks, cluster, disks, new.as_uri())
    timed(read_back, cluster)

    timed(back_up_now, cluster, COPY_SECONDS_MAX)
    shutil.rmtree(old)
    timed(read_back, cluster)
