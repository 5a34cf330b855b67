"""The commands of docs/deleted-topic.md on three brokers, while stock clients use the topic."""

import os
import re
import shlex
import subprocess
import sys
import threading
from contextlib import contextmanager

import pytest
from confluent_kafka import Consumer, Producer

from kbroker.bucket.opening import open_bucket
from kbroker.bucket.restore import points, topics
from kbroker.bucket.store import BucketRefused
from kbroker.config.bucket_url import parse_bucket_url
from tests.faults.clusters import WAIT_SECONDS, eventually, partition_of
from tests.faults.reader import Reader
from tests.support.points import HandMade, batch_at

pytestmark = pytest.mark.faults


def started(cluster, command):
    words = [sys.executable, "-P", "-m", *shlex.split(command)]
    variables = os.environ | {"KBROKER_BOOTSTRAP": cluster.bootstrap_servers}
    return subprocess.Popen(words, env=variables, text=True, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)


def output(process, code=0):
    try:
        said = process.communicate(timeout=WAIT_SECONDS)[0]
    finally:
        process.kill()
    assert code == process.returncode, said
    return said


@contextmanager
def producing(cluster):
    """Yield the records that an idempotent producer has had acknowledged, while it writes on."""
    options = {"bootstrap.servers": cluster.bootstrap_servers, "topic.metadata.refresh.interval.ms": 200}
    producer, stopped, acknowledged = Producer(options | {"enable.idempotence": True}), threading.Event(), []

    def produce():
        while not stopped.wait(0.01):
            producer.produce(
                "orders",
                b"late",
                partition=0,
                on_delivery=lambda error, sent: error or acknowledged.append(sent),
            )
            producer.poll(0)

    thread = threading.Thread(target=produce)
    thread.start()
    try:
        yield acknowledged
    finally:
        stopped.set()
        thread.join()
        producer.purge()
        producer.flush(WAIT_SECONDS)


def consumed(cluster, topic, count):
    """Return the next values of the group billing, which commits them."""
    options = {
        "bootstrap.servers": cluster.bootstrap_servers,
        "group.id": "billing",
        "enable.auto.commit": False,
    }
    consumer = Consumer(options | {"auto.offset.reset": "earliest"})
    try:
        consumer.subscribe([topic])
        found = consumer.consume(count, WAIT_SECONDS)
        consumer.commit(found[-1], asynchronous=False)
        return [each.value() for each in found]
    finally:
        consumer.close()


def wait_for_point(url, has):
    """Wait until the newest whole point's entry of orders-0 satisfies `has`."""
    bucket = open_bucket(parse_bucket_url(url))

    def entry():
        point = points.read_chosen(bucket, None, allow_partial=False)[1]
        topic = topics.topic_in(point, points.state_of(point), "orders")
        return topic and topic.entries[0]

    return eventually(entry, "a point", such_that=lambda found: found and has(found), despite=BucketRefused)


def test_a_topic_that_was_deleted_under_its_producer_comes_back_with_its_offsets_in_all_ways(
    new_cluster, tmp_path
):
    url = (tmp_path / "bucket").as_uri()
    cluster = new_cluster(3, defaults=True, kbroker_bucket_url=url, kbroker_bucket_interval_ms=300).start()
    for topic in "invoices", "payments", "orders":
        cluster.create_topic(topic, 2)
        cluster.produce(topic, *map(str, range(100)))
        assert [b"0", b"1", b"2"] == consumed(cluster, topic, 3)
    reader = Reader("deleted-topic.md", cluster, tmp_path, {"s3://backups/prod/001": url})
    cluster.delete_topic("invoices")

    reader.types("kbroker trash restore")

    assert [b"3"] == consumed(cluster, "invoices", 1)
    output(started(cluster, "kbroker backup now"))
    cluster.delete_topic("payments")

    reader.types("kbroker backup restore")

    assert [b"3"] == consumed(cluster, "payments", 1)
    with producing(cluster):
        deleted = wait_for_point(url, lambda entry: entry.end > 100)
        # A deletion during an upload leaves a partial point, which the page does not show.
        output(started(cluster, "kbroker config set broker '' kbroker.bucket.interval.ms=1h"))
        output(started(cluster, "kbroker backup now"))
        # `Cluster.delete_topic` waits until the name is gone, and the producer may be faster.
        output(started(cluster, "kbroker topic delete orders"))
        output(started(cluster, "kbroker config set broker '' --unset kbroker.bucket.interval.ms"))
        successor = wait_for_point(url, lambda entry: entry.topic_id != deleted.topic_id and entry.end)
        wait_for_point(url, lambda entry: entry.end > successor.end)  # the page shows it in several points

        refused = reader.types("kbroker backup restore", status=1)
        beside, saving, copy, deletion, in_place = re.findall(r"(?m)^ +(kbroker .*)$", refused)
        output(started(cluster, beside))
    output(started(cluster, saving))
    output(started(cluster, copy))
    written_since = [(each.offset, each.value) for each in cluster.records("orders")]
    output(started(cluster, deletion))
    assert "groups with restored offsets: billing" in output(started(cluster, in_place))

    reader.has_finished()
    records = [
        [(each.offset, each.value) for each in cluster.records(name)]
        for name in ("orders", "orders-restored")
    ]
    assert (
        records[0]
        == records[1]
        == [*enumerate([b"%d" % each for each in range(100)] + [b"late"] * len(records[0][100:]))]
    )
    assert deleted.end <= len(records[0])
    assert [] != written_since == [(each.offset, each.value) for each in cluster.records("orders-new")]
    assert [[b"3"], [b"3"]] == [consumed(cluster, name, 1) for name in ("orders", "orders-restored")]
    assert 3 == len(partition_of(cluster[0], "orders").isr_nodes)


@pytest.mark.long
def test_a_restore_outlasts_a_killed_leader_and_a_killed_command_while_a_producer_waits(
    new_cluster, tmp_path
):
    backup = HandMade(tmp_path / "backup")
    backup.scene.state.topics["t"].name = "orders"
    backup.scene.state.configs[2, "orders"] = backup.scene.state.configs.pop((2, "t"))
    chunks = (
        b"".join(batch_at(at + each, padding=50_000) for each in range(20)) for at in range(7, 1507, 20)
    )
    backup.point(backup.entry(*chunks, start=7))
    cluster, command = new_cluster(3).start(), f"kbroker backup restore {backup.url} --topic orders"

    def stored_bytes():
        return max(
            (each.stat().st_size for id in range(3) for each in cluster[id].data_dir.glob("orders-0/*.log")),
            default=0,
        )

    first = started(cluster, command)
    eventually(lambda: stored_bytes() > 5e6, "the first records")
    first.kill()
    output(first, code=-9)
    with producing(cluster) as acknowledged:
        second, before = started(cluster, command), stored_bytes()
        eventually(lambda: stored_bytes() > before + 5e6, "further records")
        cluster.kill(cluster.leader_of("orders"))
        assert second.poll() is None
        assert "resuming the restore of orders" in output(second)
        eventually(lambda: acknowledged, "the producer goes on")

    assert 1507 == acknowledged[0].offset()
    assert [(at, at) for at in range(7, 1507)] == [
        (each.offset, int(each.value)) for each in cluster.records("orders")[:1500]
    ]
