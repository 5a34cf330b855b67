"""Tiered topics in the commands and the console."""

import asyncio
import threading
from contextlib import aclosing
from types import SimpleNamespace

import click
import pytest

from kbroker.bucket.folder import FolderBucket
from kbroker.client.cluster import Cluster
from kbroker.client.connection import Address
from kbroker.client.consuming import consumer
from kbroker.client.monitoring.tier_health import differing_urls
from kbroker.protocol.messages.own import DescribeBackupResponse
from tests.support.console import Visitor, console
from tests.support.inside import Broker
from tests.support.raw_client import address_of
from tests.support.tiered_broker import TIERED, block_points, lose, offload, tiering_options
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow

BATCH_BYTES = 93  # of the two records below
NOT_COUNTED = "up to 2 records in tiered partitions may be deleted by age (not counted"


@pytest.fixture
def broker(tmp_path):
    with Broker(tiering_options(tmp_path / "first") | {"kbroker.bucket.sweep.interval.ms": 1000}) as running:
        running.create_topic("events", config=TIERED)
        offload(running, "events", b"old-first", b"old-other")
        yield running


@pytest.fixture
def bucket_responds(broker, monkeypatch):
    """Hold all reads of the bucket until this event is set."""
    responds, get = threading.Event(), FolderBucket.get
    monkeypatch.setattr(FolderBucket, "get", lambda *asked: (responds.wait(60), get(*asked))[1])
    yield responds
    responds.set()


def status_of(cli):
    return cli("cluster", "status", "-o", "json").json


def test_only_a_tiered_topic_is_described_with_its_local_start_and_both_sizes(broker, cli):
    broker.create_topic("plain")

    [row], [plain] = (cli("topic", "describe", name).rows for name in ("events", "plain"))

    assert (["0", "2"], ["2", "0", str(BATCH_BYTES)], []) == (row[4:6], row[7:], plain[7:])
    assert ["tiering", "1", "0", str(BATCH_BYTES), "0", "0", "-"] in cli("cluster", "status").rows


def test_the_status_names_a_lost_object_and_then_a_stall_with_the_controllers_problem(broker, cli, tmp_path):
    lose(tmp_path / "first", b"old-first")
    assert 1 == eventually(lambda: status_of(cli)["tiering"]["lost_objects"], "a loss")
    assert "events-0 lacks offsets 0-1" in status_of(cli)["backup"]["problem"]

    block_points(tmp_path / "first")
    broker.produce("events", b"new")

    eventually(lambda: "999999999999" in str(status_of(cli)["tiering_stalls"]), "a stall with its cause")
    assert ["tiering-stall", "events", "0", "71"] in [row[:4] for row in cli("cluster", "status").rows]


def test_the_status_names_a_held_partition_with_its_broker(broker, cli, tmp_path):
    broker.create_topic("held", config=TIERED | {"local.retention.ms": "-2", "segment.ms": "1"})

    def is_sealed():
        broker.produce("held", b"record")
        return cli("topic", "describe", "held", "-o", "json").json["partitions"][0]["remote_bytes"]

    eventually(is_sealed, "a seal")
    (tmp_path / "first").rename(tmp_path / "unmounted")
    cli("config", "set", "topic", "held", "local.retention.ms=1")

    eventually(lambda: status_of(cli)["tiering_holds"], "a hold")
    leader = str(status_of(cli)["controller"])
    assert ["tiering-hold", "held", "0", leader] in [row[:4] for row in cli("cluster", "status").rows]
    with console(broker.bootstrap_servers) as running:
        assert f"Broker {leader} is delaying the offloading" in Visitor.with_link(running.link).get("/").text


def test_the_status_names_a_former_prefix_until_its_records_are_copied(cli, tmp_path, monkeypatch):
    old, away = tmp_path / "old", tmp_path / "away"
    with Broker(tiering_options(old), data_dir=tmp_path / "data") as before:
        before.create_topic("events", config=TIERED)
        offload(before, "events", b"borrowed")
    old.rename(away)

    with Broker(tiering_options(tmp_path / "new"), data_dir=tmp_path / "data") as after:
        monkeypatch.setenv("KBROKER_BOOTSTRAP", after.bootstrap_servers)
        eventually(lambda: "The copy fails" in str(status_of(cli)["borrowing"]), "a failed copy")
        assert ["borrowing", f"file://{old}"] in [row[:2] for row in cli("cluster", "status").rows]
        away.rename(old)
        eventually(lambda: status_of(cli)["borrowing"] is None, "the end of the copy")


def test_a_broker_with_a_tiered_topic_and_no_bucket_is_named_by_the_status_and_the_doctor(
    cli, tmp_path, monkeypatch
):
    with Broker(tiering_options(tmp_path / "old"), data_dir=tmp_path / "data") as before:
        before.create_topic("events", config=TIERED)
        offload(before, "events", b"tiered")

    with Broker(data_dir=tmp_path / "data") as after:
        monkeypatch.setenv("KBROKER_BOOTSTRAP", after.bootstrap_servers)

        assert [b"tiered"] == [each.value for each in after.records("events")]
        assert "where kbroker.bucket.url is not set" in status_of(cli)["tiering"]["problem"]
        assert "where kbroker.bucket.url is not set" in cli("doctor").out


@pytest.mark.parametrize("controller", [0, 2])
def test_the_status_names_the_broker_whose_url_differs_whichever_is_the_controller(controller):
    urls = {0: "s3://b/prod", 1: "s3://b/prod", 2: "s3://b/prdo"}
    backups = [
        DescribeBackupResponse(url=url, cluster_url=urls[0], is_controller=id == controller)
        for id, url in urls.items()
    ]

    found = differing_urls(SimpleNamespace(backups=backups, bucket_urls=urls))

    assert found.startswith("the cluster's bucket prefix is s3://b/prod, but broker 2 has s3://b/prdo.")


@pytest.mark.parametrize(
    ("configs", "warning"),
    [
        (
            ["retention.bytes=1"],
            "about 2 of 2 records will expire, and be deleted once their whole segment has expired",
        ),
        (
            ["remote.storage.enable=false", "remote.log.delete.on.disable=true"],
            "about 2 records stored only in the bucket will be deleted",
        ),
    ],
)
def test_the_warning_before_a_change_counts_remote_records(cli, configs, warning):
    assert warning in cli("config", "set", "topic", "events", *configs).err


def test_yes_skips_only_the_search_by_time_in_a_tiered_topic(cli, broker, bucket_responds):
    broker.produce("plain", b"record")

    tiered = cli("config", "set", "topic", "events", "retention.ms=2d", "retention.bytes=1", "--yes").err
    plain = cli("config", "set", "topic", "plain", "retention.ms=2d", "--yes").err

    assert (
        f"about 2 of 2 records will expire, and be deleted once their whole segment has expired; {NOT_COUNTED}"
        in tiered
    )
    assert "nothing is deleted now, but 1 record will be deleted sooner" in plain


def test_yes_skips_the_search_in_a_tiered_topic_that_inherits_a_shorter_retention(cli):
    cli("config", "set", "topic", "events", "--unset", "retention.ms")

    assert "nothing is deleted now" in cli("config", "set", "broker", "", "log.retention.ms=3d").err
    assert NOT_COUNTED in cli("config", "set", "broker", "", "log.retention.ms=2d", "--yes").err


def test_apply_with_yes_needs_allow_delete_only_for_a_tiered_topic_with_records(
    cli, broker, bucket_responds, tmp_path
):
    def shorten(topic, code):
        (tmp_path / "kafka.yaml").write_text(f"topics: [{{name: {topic}, configs: {{retention.ms: 2d}}}}]")
        return cli("apply", tmp_path / "kafka.yaml", "--yes", code=code).err

    broker.create_topic("empty", config=TIERED)

    assert "not counted" not in shorten("empty", code=0)
    refusal = shorten("events", code=1)
    assert (True, True) == (NOT_COUNTED in refusal, "needs --allow-delete" in refusal)


def test_consume_says_what_it_waits_for_and_skips_nothing(cli, bucket_responds, monkeypatch):
    echo = click.echo
    monkeypatch.setattr(consumer, "STALL_SECONDS", 0)
    monkeypatch.setattr(click, "echo", lambda *words, **how: (echo(*words, **how), bucket_responds.set()))

    done = cli("consume", "events", "--from", "0", "-n", "2")

    assert "old-first\nold-other\n" == done.out
    assert 1 == done.err.count("waiting for offset 0 of events-0: the bucket is slow")


def test_consume_reads_other_partitions_beside_one_with_a_lost_object(broker, tmp_path, monkeypatch):
    monkeypatch.setattr(consumer, "STALL_SECONDS", 0)
    broker.create_topic("pair", 2, TIERED)
    offload(broker, "pair", b"gone for good")
    lose(tmp_path / "first", b"gone for good")
    said = []

    async def read():
        async with asyncio.timeout(60), Cluster([Address(*address_of(broker.bootstrap_servers))]) as cluster:
            reading = consumer.Consumer(cluster, {("pair", 1): 0, ("pair", 0): 0}, on_stall=tell)
            async with aclosing(reading.read()) as chunks:
                return (await anext(chunks)).tp

    def tell(words):
        said.append(words.partition(":")[0])
        broker.produce("pair", b"later", partition=1)

    assert ("pair", 1) == asyncio.run(read())
    assert "waiting for offset 0 of pair-0" == said[0]


def test_the_console_shows_remote_records_their_size_and_a_stall(broker, tmp_path):
    with console(broker.bootstrap_servers) as running:
        visitor = Visitor.with_link(running.link)

        assert f"{BATCH_BYTES} B remote" in visitor.get("/topics").text
        assert f" 2 0 B {BATCH_BYTES} B " in visitor.get("/topics/events/partitions", sort="-remote").text
        block_points(tmp_path / "first")
        broker.produce("events", b"new")
        eventually(lambda: "Tiering is stalled in 1 partition" in visitor.get("/").text, "a stall")
        assert "old-first" in visitor.get("/topics/events").text


def test_a_preview_of_a_deletion_says_that_it_reaches_into_the_bucket(cli):
    assert (
        "tiered records are also deleted"
        in cli("topic", "delete-records", "events", "--before", "1", "--dry-run").err
    )


def test_configs_that_are_joined_as_in_kafkas_message_get_a_hint(cli):
    joined = "remote.storage.enable=true,remote.log.copy.disable=true"

    assert "without commas" in cli("config", "set", "topic", "events", joined, code=2).err


def test_the_restore_of_a_topic_that_was_switched_off_points_to_earlier_points(cli, tmp_path):
    cli(
        "config", "set", "topic", "events", "remote.storage.enable=false", "remote.log.delete.on.disable=true"
    )
    cli("backup", "now")

    done = cli("backup", "restore", f"file://{tmp_path}/first", "--topic", "events", "--as", "copy")

    assert "its older records are only in earlier restore points" in done.err


def test_tiering_a_topic_again_warns_of_the_consent_that_is_left(cli):
    change = "config", "set", "topic", "events"
    assert "warning" not in cli(*change, "remote.storage.enable=true").err
    cli(*change, "remote.storage.enable=false", "remote.log.delete.on.disable=true")

    assert "remote.log.delete.on.disable=false" in cli(*change, "remote.storage.enable=true").err


def test_a_deletion_of_tiered_records_proposes_no_further_one(cli, broker):
    cli("topic", "alter", "events", "-c", "local.retention.ms=-2", "-c", "local.retention.bytes=-2")
    broker.produce("events", bytes(600_000))
    broker.produce("events", bytes(600_000))
    preview = "topic", "delete-records", "events", "--before", "1", "--dry-run"

    assert cli(*preview, "-o", "json").json["partitions"][0]["frees_more_at"] > 1
    assert "this would free no space on the brokers' disks" == cli(*preview).err.splitlines()[-1]
