"""Broker processes with a bucket get SIGTERM while a stock producer writes."""

import signal
import socket
import threading
import time
from contextlib import contextmanager
from itertools import count

import pytest
from confluent_kafka import Producer

from kbroker.testing import Broker
from tests.faults.clusters import WAIT_SECONDS, eventually

pytestmark = pytest.mark.faults


@contextmanager
def writing(cluster, topics):
    """Write to the topics until the block ends. Yield the growing set of the acknowledged values."""
    acknowledged, done = set(), threading.Event()
    producer = Producer({"bootstrap.servers": cluster.bootstrap_servers, "log_level": 0})

    def note(error, message):
        if error is None:
            acknowledged.add(message.value())

    def write():
        for number in count():
            for topic in topics:
                producer.produce(topic, f"{topic} {number}", key=str(number), on_delivery=note)
            producer.poll(0)
            if done.wait(0.005):
                producer.purge()
                return producer.flush(WAIT_SECONDS)

    thread = threading.Thread(target=write)
    thread.start()
    try:
        eventually(lambda: len(acknowledged) > 100, "records are acknowledged")
        yield acknowledged
    finally:
        done.set()
        thread.join(WAIT_SECONDS)


def terminate(cluster, skew):
    for broker in cluster.brokers:
        broker.send(signal.SIGTERM)
        time.sleep(skew)
    assert [0] * len(cluster.brokers) == [broker.reap() for broker in cluster.brokers]


@pytest.mark.parametrize(
    "size, replicas, skew",
    [
        (3, 3, 0.3),
        *(pytest.param(*each, marks=pytest.mark.long) for each in [(3, 3, 0), (3, 1, 0.3), (5, 3, 0.1)]),
    ],
)
def test_a_restore_has_every_record_that_brokers_acknowledged_before_they_stopped_together(
    new_cluster, tmp_path, size, replicas, skew
):
    url = f"file://{tmp_path}/backup"
    cluster = new_cluster(size, kbroker_bucket_url=url).start()
    cluster.create_topic("t", size, replication_factor=replicas)

    with writing(cluster, ["t"]) as acknowledged:
        terminate(cluster, skew)

    with Broker(kbroker_restore_url=url) as restored:
        assert set() == acknowledged - {each.value for each in restored.records("t")}


@pytest.mark.long
def test_brokers_stop_cleanly_although_their_bucket_never_answers(new_cluster, monkeypatch):
    with socket.create_server(("127.0.0.1", 0)) as silent:
        monkeypatch.setenv("AWS_ENDPOINT_URL", f"http://127.0.0.1:{silent.getsockname()[1]}")
        cluster = new_cluster(
            3, kbroker_bucket_url="s3://backups/prod", kbroker_bucket_stop_timeout_ms=3000
        ).start()

        terminate(cluster, 0)

    assert any("kbroker.bucket.stop.timeout.ms has expired" in broker.log() for broker in cluster.brokers)
