"""An embedded broker whose bucket is a folder, and a topic whose records are there alone."""

from tests.support.inside import Broker
from tests.support.waiting import eventually

TIERED = {"remote.storage.enable": "true", "retention.ms": "-1", "local.retention.ms": "1"}
TIERED_SMALL = TIERED | {"internal.segment.bytes": "300"}


def tiering_options(folder):
    folder.mkdir(exist_ok=True)
    return {
        "kbroker.bucket.url": f"file://{folder}",
        "kbroker.bucket.interval.ms": 200,
        "log.retention.check.interval.ms": 100,
    }


def with_bucket(folder, options=None):
    timing = {"kbroker.bucket.interval.ms": 1000, "log.initial.task.delay.ms": 100}
    return Broker(tiering_options(folder) | timing | (options or {}))


def await_offloaded(broker, topic="t"):
    """Wait until a partition has records, and none of them on the disk."""

    def is_offloaded(node):
        log = node.partitions.hosted(topic, 0).log
        return log.start == log.end > 0

    eventually(lambda: broker.call(is_offloaded))


def offload(broker, topic, *values, partition=0):
    """Write one batch to a TIERED topic, and wait until it has left the disk."""
    broker.produce(topic, *values, partition=partition)
    eventually(
        lambda: not broker.call(lambda node: node.partitions.hosted(topic, partition).log.size),
        "an empty log",
    )


def lose(folder, value):
    """Delete the objects that hold a value."""
    for path in (folder / "data").rglob("*"):
        if path.is_file() and value in path.read_bytes():
            path.unlink()


def block_points(folder):
    """Make all further backups fail, as a second cluster on the prefix would."""
    (folder / "points" / "999999999999.point").write_bytes(b"of somebody else")
