"""With default options a slow disk costs a broker its leaderships, and heavy work does not. `-s` shows the figures.

KBROKER_FULL_SPEED_SECONDS shortens the ten minutes at full speed.
"""

import os
import shutil
import subprocess
import sys
import time
from contextlib import contextmanager

import pytest
from confluent_kafka import Producer

from bench.common import franz_program
from kbroker.testing.cluster import STEADY_CONFIG
from tests.faults.clusters import WAIT_SECONDS, alarms, eventually, metadata

pytestmark = [pytest.mark.faults, pytest.mark.long, pytest.mark.timeout(1200)]


@pytest.fixture
def cluster(new_cluster, tmp_path):
    return new_cluster(3, dict.fromkeys(STEADY_CONFIG), data_dir=tmp_path / "cluster").start()


@contextmanager
def running(*command):
    with subprocess.Popen(command) as process:
        try:
            yield
        finally:
            process.kill()


def write_to_each(broker, count):
    """Write a record to each partition of t with franz-go. librdkafka would send a request for each."""
    options = ["-once", "-topic=t", f"-partitions={count}", f"-broker={broker.bootstrap_servers}"]
    subprocess.run([franz_program("keyed"), *options], check=True, timeout=300)


def partitions(broker):
    return [each for topic in metadata(broker).topics for each in topic.partitions]


@pytest.mark.skipif(not shutil.which("strace"), reason="needs strace: apt-get install strace")
@pytest.mark.parametrize("is_controller", [True, False])
def test_a_broker_whose_fsyncs_take_two_seconds_hands_over_all_that_it_leads(cluster, load_on, is_controller):
    load = load_on(cluster, producers=["librdkafka"])
    slow = (cluster.controller() + (not is_controller)) % 3
    other = cluster[(slow + 1) % 3]
    assert slow in [each.leader_id for each in partitions(other)]
    delay = (
        "strace -f -q -o /dev/null -e trace=fsync,fdatasync -e inject=fsync,fdatasync:delay_exit=2000000 -p"
    )

    with running(*delay.split(), str(cluster[slow].pid)):
        began = time.monotonic()
        eventually(lambda: all(each.leader_id != slow for each in partitions(other)), "the leaders move")
        print(f"leaders moved after {time.monotonic() - began:.1f} s")
        eventually(lambda: metadata(other).controller_id != slow, "another broker is the controller")
        load.wait_for_writes()

    assert load.check() > 0


def test_full_speed_beside_two_busy_processes_raises_no_alarm(new_cluster):
    quick_retention = {"log.retention.check.interval.ms": 1000, "log.initial.task.delay.ms": 0}
    cluster = new_cluster(3, dict.fromkeys(STEADY_CONFIG) | quick_retention).start()
    cluster.create_topic("t", 6, {"segment.bytes": 32 << 20, "retention.bytes": 64 << 20})
    options = {"bootstrap.servers": cluster.bootstrap_servers, "enable.idempotence": True}
    producer = Producer(options | {"queue.buffering.max.kbytes": 64 << 10})
    busy, value, sent = (sys.executable, "-c", "while True: pass"), bytes(10_000), 0
    seconds = float(os.environ.get("KBROKER_FULL_SPEED_SECONDS", "600"))

    with running(*busy), running(*busy):
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            try:
                producer.produce("t", value, partition=sent % 6)
                sent += 1
            except BufferError:
                producer.poll(0.05)
        assert 0 == producer.flush(WAIT_SECONDS)

    print(f"written at {sent * len(value) / seconds / 1e6:.0f} MB/s")
    assert [] == alarms(cluster)


def test_a_failover_with_10_000_partitions_fences_only_the_killed_broker(cluster):
    cluster.create_topic("t", 10_000)
    write_to_each(cluster[0], 10_000)
    killed = cluster.controller()

    cluster.kill(killed)
    write_to_each(cluster[(killed + 1) % 3], 10_000)
    cluster.start(killed)
    eventually(
        lambda: all(len(each.isr_nodes) == 3 for each in partitions(cluster[killed])),
        "it is in sync",
        pause_s=2,
    )

    assert [] == [
        line for line in alarms(cluster) if f'broker={killed} why="its process has exited"' not in line
    ]
