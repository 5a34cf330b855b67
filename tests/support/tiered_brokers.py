"""Embedded brokers with a folder as their bucket, and tiered topics that offload within a second or two."""

from tests.support.inside import Broker
from tests.support.waiting import eventually

TIERED = {
    "remote.storage.enable": "true",
    "local.retention.ms": "1",
    "retention.ms": "-1",
    "internal.segment.bytes": "300",
}
QUICK = {
    "kbroker.bucket.interval.ms": 1000,
    "log.initial.task.delay.ms": 100,
    "log.retention.check.interval.ms": 100,
}


def with_bucket(folder, options=None):
    return Broker({"kbroker.bucket.url": f"file://{folder}"} | QUICK | (options or {}))


def await_offloaded(broker, topic="t"):
    """Wait until a partition has records, and none of them on the disk."""

    def is_offloaded(node):
        log = node.partitions.hosted(topic, 0).log
        return log.start == log.end > 0

    eventually(lambda: broker.call(is_offloaded))
