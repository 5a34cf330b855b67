"""A stock share consumer rejects records while its cluster is upgraded, and while each broker is killed in turn."""

import subprocess
import sys
import time

import pytest
from confluent_kafka import AcknowledgeType, KafkaException, ShareConsumer

from tests.faults.clusters import eventually
from tests.faults.releases import LAST_RELEASE, VersionedCluster, home_of
from tests.support.raw_share import TAKES_LETTERS

pytestmark = [pytest.mark.faults, pytest.mark.timeout(400)]

RECORDS = 60  # of each round
LIMIT_S = 90
PAUSES = "kbroker.share.retry.backoff.ms=100"
OPTIONS = {
    "share.coordinator.state.topic.num.partitions": 3,
    "group.share.assignment.interval.ms": 0,
    "group.share.record.lock.duration.ms": 2000,
    "group.share.delivery.count.limit": 10,
}


def configure(cluster, *configs):
    command = [sys.executable, "-m", "kbroker", "config", "set", "group", "workers", *configs]
    return subprocess.run(
        [*command, "-b", cluster.bootstrap_servers], capture_output=True, text=True, timeout=LIMIT_S
    )


def reject_all(consumer, wanted, midway=lambda: None):
    """Reject records until each of the wanted values has come. `midway` is called after the first rejections."""
    left, deadline, is_first = set(wanted), time.monotonic() + LIMIT_S, True
    while left:
        assert time.monotonic() < deadline, left
        for job in consumer.poll(0.2):
            consumer.acknowledge(job, AcknowledgeType.REJECT)
            left.discard(job.value())
        commit(consumer)
        if is_first and len(left) < len(wanted):
            is_first = False
            midway()


def commit(consumer):
    try:
        consumer.commit_sync(5)
    except KafkaException as error:  # the records come again
        print(error)


def test_every_rejected_record_has_its_letter_after_an_upgrade_and_a_kill_of_each_broker(new_cluster):
    cluster = new_cluster(3, config=OPTIONS, kind=VersionedCluster)
    cluster.home = home_of(LAST_RELEASE)
    cluster.start().create_topic("jobs", 3)
    assert 0 == configure(cluster, "share.auto.offset.reset=earliest").returncode
    naming = "errors.deadletterqueue.topic.name=dlq.jobs", "errors.deadletterqueue.copy.record.enable=true"
    settings = {"bootstrap.servers": cluster.bootstrap_servers, "group.id": "workers"}
    consumer = ShareConsumer(settings | {"share.acknowledgement.mode": "explicit"})
    consumer.subscribe(["jobs"])

    def produced(name):
        values = [f"{name}-{number}".encode() for number in range(RECORDS)]
        for number, value in enumerate(values):
            cluster.produce("jobs", value, partition=number % 3)
        return values

    def letters():
        for job in consumer.poll(0.2):
            consumer.acknowledge(job, AcknowledgeType.REJECT)
        commit(consumer)
        return {each.value for each in cluster.records("dlq.jobs")}

    try:
        cluster.home = None
        for broker in cluster.brokers:
            reject_all(consumer, produced(f"upgrade {broker.id}"), lambda id=broker.id: cluster.restart(id))
        cluster.create_topic("dlq.jobs", 3, TAKES_LETTERS)
        assert 0 == configure(cluster, *naming, PAUSES).returncode

        rejected = set()
        for broker in cluster.brokers:
            values = produced(f"kill {broker.id}")
            reject_all(consumer, values, lambda id=broker.id: cluster.kill(id))
            rejected.update(values)
            eventually(lambda: rejected <= letters(), "each rejected record has its letter")
            cluster.start(broker.id)
    finally:
        consumer.close()
