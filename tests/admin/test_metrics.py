"""The values in /metrics after what clients did."""

from __future__ import annotations

import re
import subprocess
import sys
from datetime import UTC, datetime
from itertools import chain, islice

import pytest
from click.testing import CliRunner

from kbroker.admin.group_metrics import GroupMetrics
from kbroker.admin.partition_metrics import PartitionMetrics
from kbroker.cli import main
from kbroker.config.topic_state import MIRROR_SOURCE
from kbroker.errors import ErrorCode
from kbroker.observe import metrics as m
from kbroker.protocol.messages.quotas import (
    AlterClientQuotasEntryData,
    AlterClientQuotasRequest,
    EntityData,
    OpData,
)
from kbroker.protocol.records import build_batch, record
from kbroker.replication import log_maintenance
from kbroker.security import watched_tls
from tests.admin.conftest import (
    BATCH,
    LIMIT_S,
    OPTIONS,
    connect,
    fetch,
    port_of,
    produce,
    scrape,
    tls_options,
)
from tests.support import clients, raw_groups
from tests.support.inside import Broker
from tests.support.peers import Endpoint
from tests.support.raw_client import RawClient, fetch_request, produce_request
from tests.support.raw_consumers import RawConsumer, Scene
from tests.support.raw_share import Queue
from tests.support.waiting import eventually
from tools import metrics as docs

on_linux = pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")


@on_linux
def test_the_page_has_each_declared_metric_once(ask):
    declared = [metric.name for section in m.SECTIONS for metric in section.metrics]

    assert sorted(declared) == sorted(re.findall(r"^# TYPE (kbroker_\w+)", ask("/metrics")[1], re.MULTILINE))


def test_the_table_in_the_docs_is_up_to_date():
    assert docs.page() == docs.PAGE.read_text(), "run python -m tools.metrics --write"


def test_promtool_has_no_complaint_about_the_page(client, ask):
    promtool = clients.require("promtool", "apt-get install prometheus")
    client.create("orders")
    raw_groups.join(client, "billing")
    raw_groups.commit(client, "audit", {("orders", 0): 0})

    done = subprocess.run(
        [promtool, "check", "metrics"],
        input=ask("/metrics")[1],
        capture_output=True,
        text=True,
        timeout=LIMIT_S,
    )

    assert (0, "") == (done.returncode, done.stderr)


@pytest.mark.parametrize("acks", [-1, 1, 0])
def test_each_produce_is_counted_once_with_its_bytes_and_records(client, port, acks):
    client.create("orders", 2)
    for partition in (0, 0, 0, 1):  # the second and the third take the pass
        client.send(produce_request("orders", BATCH, acks=acks, partition=partition), 9)
        if acks:
            client.receive()
    eventually(lambda: scrape(port)["partition_high_watermark", "1", "orders"], "the last batch")

    found = scrape(port)

    assert 4 == found["requests_total", "Produce"] == found["request_duration_seconds_count", "Produce"]
    assert 8 == found["topic_appended_records_total", "orders"]
    assert 4 * len(BATCH) == found["topic_appended_bytes_total", "orders"]
    assert 3 * len(BATCH) == found["partition_size_bytes", "0", "orders"]
    assert 0 == found["partition_log_start_offset", "0", "orders"]
    assert 6 == found["partition_log_end_offset", "0", "orders"]
    assert found["fsync_duration_seconds_count",] > 0
    assert found["partition_syncs_total",] > 0


def test_a_repeated_batch_of_an_idempotent_producer_is_not_counted_as_appended(client, port):
    client.create("orders")
    batch = build_batch([record(b"once")], producer_id=7, producer_epoch=0, base_sequence=0)

    assert [0, 0] == [produce(client, "orders", batch) for _ in range(2)]
    assert 1 == scrape(port)["topic_appended_records_total", "orders"]


def test_a_fetch_that_waits_for_more_counts_its_bytes_once(broker, client, port):
    client.create("orders")
    produce(client, "orders")
    with connect(broker) as consumer:
        consumer.send(fetch_request("orders", min_bytes=3 * len(BATCH), max_wait_ms=60_000), 12)
        produce(client, "orders")
        produce(client, "orders")
        consumer.receive()

    assert 3 * len(BATCH) == scrape(port)["topic_fetched_bytes_total", "orders"]


def test_errors_are_counted_on_every_path_that_a_response_takes(client, port):
    client.create("orders")
    produce(client, "orders")
    produce(client, "orders", BATCH[:-1] + b"?")  # refused in the pass
    fetch(client, "orders", 99)
    large = produce_request("missing", BATCH)
    large.topic_data *= 2000
    client.ask(large, 9)
    client.send(produce_request("missing", BATCH, acks=0), 9)
    assert client.closed()

    errors = {
        key[1:]: count for key, count in scrape(port).items() if key[0] == "request_errors_total" and count
    }

    assert {
        ("Produce", "CORRUPT_MESSAGE"): 1,
        ("Produce", "UNKNOWN_TOPIC_OR_PARTITION"): 2,
        ("Fetch", "OFFSET_OUT_OF_RANGE"): 1,
    } == errors


def test_a_deleted_topic_and_an_unknown_one_have_no_series(broker, client, port):
    client.create("orders")
    produce(client, "orders")
    broker.delete_topic("orders")

    assert ErrorCode.UNKNOWN_TOPIC_OR_PARTITION == produce(client, "orders")
    assert [] == [key for key in scrape(port) if "orders" in key]


@pytest.mark.slow
def test_the_trash_has_a_size_and_counts_as_free_space(broker, client, port, monkeypatch):
    monkeypatch.setattr(broker.call(lambda node: node.directory), "disk", HalfFull(broker))
    client.create("orders", kbroker_trash_keep_ms="60000")
    produce(client, "orders", build_batch([record(bytes(500_000))]))
    assert 0 == scrape(port)["trash_bytes",]

    broker.delete_topic("orders")

    values = eventually(lambda: scrape(port), such_that=lambda values: values["trash_bytes",])
    assert 500_000 < values["trash_bytes",] < 600_000
    assert HalfFull.FREE_BYTES + values["trash_bytes",] == values["log_dir_free_bytes",]


class HalfFull:
    """A broker's disk with a fixed amount of free space."""

    FREE_BYTES = 1 << 30

    def __init__(self, broker):
        self._disk = broker.call(lambda node: node.directory.disk)

    def __getattr__(self, name):
        return getattr(self._disk, name)

    def free_bytes(self, folder):
        return self.FREE_BYTES

    def total_bytes(self, folder):
        return 2 * self.FREE_BYTES


def test_the_memory_of_tails_is_a_gauge(client, port):
    client.create("orders", 1)
    batch = build_batch([record(bytes(30_000))])

    def buffered_bytes():
        assert 0 == produce(client, "orders", batch, acks=-1)
        return scrape(port)["tail_bytes",]

    assert 0 == scrape(port)["tail_bytes",]
    eventually(buffered_bytes, "a batch in a tail", such_that=lambda size: size >= len(batch))
    eventually(lambda: scrape(port)["tail_bytes",], "the write of all tails", equals=0)


def test_a_scrape_opens_no_partition(broker, port):
    broker.create_topic("orders", 300)

    found = scrape(port)

    assert (300, 300, 0) == (
        found["replicas",],
        found["leaders",],
        found["partition_size_bytes", "299", "orders"],
    )
    assert 0 == broker.call(lambda node: len(node.partitions))


def test_lag_is_the_high_watermark_minus_the_committed_offset(client, port):
    client.create("orders", 3)
    for partition in (0, 0, 1):
        produce(client, "orders", partition=partition)
    joined = raw_groups.join(client, "billing")
    raw_groups.commit(client, "billing", {("orders", 0): 1, ("orders", 1): 50, ("orders", 2): -1}, joined)

    found = scrape(port)

    assert [3, 0, None] == [found.get(("group_lag", "billing", index, "orders")) for index in "012"]
    assert 50 == found["group_committed_offset", "billing", "1", "orders"]
    assert (1, 1) == (found["group_members", "billing"], found["groups", "Stable"])


def test_only_own_repartition_topics_and_a_mirrors_offsets_are_exempt_from_losses(broker, client, ask):
    for topic in "orders", "app-x-repartition":
        broker.create_topic(topic, 2)
    for topic, state in ("copy", "following"), ("promoted", "promoted"):
        broker.create_topic(topic, 2, config={MIRROR_SOURCE: f"{state} cluster topic"})
    topics = ("orders", "app-x-repartition", "copy", "promoted")
    offsets = {(topic, index): 0 for topic in topics for index in (0, 1)}
    raw_groups.join(client, "ap").commit_all(offsets)
    raw_groups.commit(client, "app", offsets)
    raw_groups.commit(client, "kbroker-mirror", {("orders", 0): 0})
    with Queue(Endpoint(broker.bootstrap_servers), "jobs") as queue:
        queue.worker().leave()  # makes the group a share group
        reset = ["group", "reset-offsets", "jobs", "-t", "copy", "-t", "orders", "--to", "0", "--execute"]
        assert 0 == CliRunner().invoke(main, [*reset, "-b", broker.bootstrap_servers]).exit_code

        exempt = re.findall(
            r'^kbroker_group_loss_exempt{group="(.*)",topic="(.*)"} 1$', ask("/metrics")[1], re.M
        )

    assert [
        ("app", "app-x-repartition"),
        ("app", "copy"),
        ("jobs", "copy"),
        ("kbroker-mirror", "orders"),
    ] == sorted(exempt)


def bytes_of(parts):
    return [part for part in parts if isinstance(part, bytes)]


def test_topics_and_offsets_may_change_between_the_steps_of_a_scrape(broker, client):
    client.create("orders", 400)
    client.create("deleted", 200)
    raw_groups.find(client, "billing")
    raw_groups.commit(client, "billing", {("orders", index): 0 for index in range(250)})
    parts = broker.call(
        lambda node: chain(PartitionMetrics(node.services).render(), GroupMetrics(node.services).render())
    )
    read = broker.call(lambda node: list(islice(parts, 100)))

    broker.delete_topic("deleted")
    while some := broker.call(lambda node: list(islice(parts, 100))):
        read += some
        raw_groups.commit(client, "billing", {("orders", 250 + len(read) // 100): 0})

    page = bytes_of(read)
    assert b"\nkbroker_offline_partitions 0.0\n" in b"".join(page)
    assert b'kbroker_group_lag{group="billing",topic="orders",partition="249"} 0\n' in page[-1]


def test_a_group_of_the_consumer_protocol_has_its_state_members_and_lag():
    with Broker(OPTIONS) as broker, Scene(Endpoint(broker.bootstrap_servers), "billing") as scene:
        first = RawConsumer(scene, "a").join()
        RawConsumer(scene, "b").join()
        scene.commit("a", first.epoch, [0])

        page = (
            broker.call(lambda node: b"".join(bytes_of(GroupMetrics(node.services).render())))
            .decode()
            .replace(".0\n", "\n")
        )

    assert {
        'kbroker_groups{state="Reconciling"} 1',
        'kbroker_group_members{group="billing"} 2',
        'kbroker_group_rebalancing{group="billing"} 1',
        'kbroker_group_lag{group="billing",topic="billing",partition="0"} 0',
    } <= set(page.splitlines())


def test_series_beyond_the_limit_are_left_out_and_totals_stay_whole():
    with Broker(OPTIONS | {"kbroker.metrics.series.max": 2}) as broker, connect(broker) as client:
        client.create("orders", 5)
        for group in "abc":
            raw_groups.find(client, group)
            raw_groups.commit(client, group, {("orders", 0): 0, ("orders", 1): 0})

        found = scrape(port_of(broker))

    names = [key[0] for key in found]
    assert [2, 2, 2] == [names.count(name) for name in ("partition_size_bytes", "group_members", "group_lag")]
    assert [0, 1, 1, 1] == [
        found["metrics_truncated", kind] for kind in ("topics", "partitions", "groups", "offsets")
    ]
    assert (6, 3) == (found["leaders",], found["groups", "Empty"])


def test_a_client_beyond_its_quota_is_counted_as_throttled(client, port):
    client.create("orders")
    quota = AlterClientQuotasEntryData(
        entity=[EntityData(entity_type="client-id", entity_name="raw")],
        ops=[OpData(key="producer_byte_rate", value=1.0)],
    )
    client.ask(AlterClientQuotasRequest(entries=[quota]), 1)
    produce(client, "orders", build_batch([record(bytes(5000))]))

    found = scrape(port)

    assert 1 == found["throttled_connections",]
    assert found["throttle_seconds_total", "producer_byte_rate"] > 4000


def test_connections_that_speak_another_protocol_are_counted_as_failed(tmp_path):
    with Broker(OPTIONS | tls_options(tmp_path, datetime(2099, 1, 1, tzinfo=UTC))) as broker:
        port = port_of(broker)
        for endpoint in broker.call(lambda node: node.endpoints):
            with RawClient(("127.0.0.1", endpoint.port)) as client:
                client.send_bytes(b"GET / HTTP/1.0\r\n\r\n")
                key = ("connections_failed_total", "tls" if endpoint.protocol == "SSL" else "protocol")
                assert 1 == eventually(lambda key=key: scrape(port)[key], "a failed connection")

        found = scrape(port)

    assert (1, 0) == (found["connections_accepted_total", "SSL"], found["connections", "SSL"])


def test_the_expiry_follows_a_renewed_certificate_while_no_client_connects(tmp_path, monkeypatch):
    monkeypatch.setattr(watched_tls, "LOOK_SECONDS", 0)
    old, new = datetime(2098, 1, 1, tzinfo=UTC), datetime(2099, 1, 1, tzinfo=UTC)
    key = ("certificate_expiry_timestamp_seconds", "SSL", "keystore")
    with Broker(OPTIONS | tls_options(tmp_path, old)) as broker:
        assert old.timestamp() == scrape(port_of(broker))[key]

        tls_options(tmp_path, new)

        assert new.timestamp() == scrape(port_of(broker))[key]


@on_linux
def test_a_segment_that_a_consumer_has_read_is_unmapped_when_idle(monkeypatch):
    monkeypatch.setattr(log_maintenance, "LOOK_SECONDS", 0.2)
    with Broker() as broker, connect(broker) as client:
        client.create("orders")
        produce(client, "orders", build_batch([record(bytes(500_000))]))

        def is_mapped():
            with open("/proc/self/maps") as maps:
                return str(broker.data_dir) in maps.read()

        assert eventually(lambda: 0 == fetch(client, "orders") and is_mapped(), "a map")
        assert eventually(lambda: not is_mapped(), "the end of the map")
