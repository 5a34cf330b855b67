"""`kbroker trash restore` refuses a topic whose records would mostly expire again."""

import re
import shlex
import time

import pytest

from kbroker.cli.common import Failure
from kbroker.cli.restore import expiry, sending, target
from kbroker.cli.trash import sampling
from kbroker.client.admin.topics_and_configs import alter_topics
from kbroker.client.trash.reading import SourceFailed, TrashReader
from kbroker.config.topics import RETENTION_SUSPENDED
from tests.support.acls import AUTHORIZER
from tests.support.inside import Broker
from tests.support.trashing import OPTIONS, commands_in, contents, overrides, with_client

HOUR_MS = 3_600_000
ONE_HOUR = {"retention.ms": HOUR_MS}


@pytest.fixture
def broker():
    """A broker that keeps records for an hour by default, in segments of ten minutes, and deletes none in a test."""
    options = {"log.retention.hours": 1, "log.roll.ms": 600_000, "log.initial.task.delay.ms": HOUR_MS}
    with Broker(OPTIONS | AUTHORIZER | options | {"allow.everyone.if.no.acl.found": True}) as running:
        yield running


def deleted(broker, name, *counts, configs=None):
    """Delete a topic whose partitions have `counts` pairs of two-hour-old and new records. Return its records."""
    broker.create_topic(name, len(counts), configs)
    for partition, pair in enumerate(counts):
        for count, age_ms in zip(pair, (2 * HOUR_MS, 0), strict=True):
            if count:
                when = time.time_ns() // 1_000_000 - age_ms
                broker.produce(name, *["x"] * count, partition=partition, timestamp=when)
    before = contents(broker, name)
    broker.delete_topic(name)
    return before


def test_no_topic_is_restored_if_one_would_expire_and_only_those_need_a_suspension(cli, broker):
    before = [
        deleted(broker, "new", (0, 1)),
        deleted(broker, "old", (0, 2), (4, 1), configs=ONE_HOUR),
        deleted(broker, "older", (1, 0)),
        deleted(broker, "kept", (1, 0), configs={"retention.ms": 3 * HOUR_MS}),
    ]

    refused = cli("trash", "restore", "new", "old", "older", "kept", code=1).err

    assert "most records of old have timestamps older than retention.ms=3600000 (1 h)" in refused
    assert ("older would mostly expire too" in refused, []) == (True, broker.topics())
    for words in commands_in(refused):
        cli(*words)
    names = ["new", "old", "older", "kept"]
    assert before == [contents(broker, name) for name in names]
    assert ["old", "older"] == [name for name in names if RETENTION_SUSPENDED in overrides(broker, name)]
    assert "nothing is changed" in cli("trash", "restore", "old").out


@pytest.mark.parametrize("configs", [{}, {"retention.ms": -1, "cleanup.policy": "compact"}])
def test_the_refusal_comes_before_a_recreated_topic_is_replaced(cli, broker, configs):
    before = deleted(broker, "t", (2, 1))
    broker.create_topic("t", 1, configs)
    broker.produce("t", "since", key="k")
    since = contents(broker)

    refused = cli("trash", "restore", "t", "--replace", code=1).err

    [keeping] = commands_in(refused)
    assert "older than retention.ms=3600000 " in refused
    assert (["t"], since) == (broker.topics(), contents(broker))
    cli(*keeping)
    assert (before, since) == (contents(broker), contents(broker, "t-interim"))


def test_old_records_that_share_a_segment_with_a_new_one_do_not_count(cli, broker):
    one_segment = {"segment.ms": 24 * HOUR_MS}
    before = deleted(broker, "quiet", (4, 1), (4, 1), configs=one_segment)
    deleted(broker, "stopped", (1, 1), (4, 0), configs=one_segment)
    broker.create_topic("large", 1, one_segment | {"segment.bytes": 1 << 20})
    broker.produce("large", *[bytes(300_000)] * 4, timestamp=time.time_ns() // 1_000_000 - 2 * HOUR_MS)
    broker.produce("large", "x")
    broker.delete_topic("large")

    cli("trash", "restore", "quiet")

    assert before == contents(broker, "quiet")
    for name in "stopped", "large":
        assert f"most records of {name}" in cli("trash", "restore", name, code=1).err


def test_the_proposed_command_keeps_the_options(cli, broker):
    deleted(broker, "t", (1, 0))
    options = ["--id", cli("trash", "list").rows[0][-1], "--as", "u", "--no-offsets", "--allow-partial"]

    [keeping] = commands_in(cli("trash", "restore", "t", *options, code=1).err)

    assert ["trash", "restore", "t", *options, "--suspend-retention"] == keeping


def test_the_default_retention_is_found_without_access_to_the_brokers_configs(cli, broker):
    deleted(broker, "t", (1, 0))
    cli("acl", "allow", "ANONYMOUS", "alter", "--cluster")

    assert "most records of t" in cli("trash", "restore", "t", code=1).err
    broker.create_topic("t", 1)
    assert "most records of t" in cli("trash", "restore", "t", code=1).err
    # A client has created the topic since the command looked for it.
    found = with_client(broker, lambda cluster: expiry.predicted_configs(cluster, "t", {}, exists=False))
    assert str(HOUR_MS) == found["retention.ms"]
    # The recreated topic's own retention hides the default.
    cli("config", "set", "topic", "t", "retention.ms=5")
    assert "some records are older than retention.ms=3600000" in cli("trash", "restore", "t").out


def test_a_minority_of_expired_records_is_announced_with_the_command_that_keeps_them(cli, broker):
    deleted(broker, "t", (2, 0), (1, 4))

    cli(*shlex.split(re.search("To keep them, run: kbroker (.*)", cli("trash", "restore", "t").out)[1]))

    assert "true" == overrides(broker)[RETENTION_SUSPENDED]


def test_a_copy_of_records_that_were_deleted_early_is_not_refused(cli, broker):
    broker.create_topic("t", 1)
    broker.produce("t", "a", "b")
    before = contents(broker)
    cli("topic", "delete-records", "t", "--before", 1, "--yes")
    cli("config", "set", "topic", "t", "retention.ms=1")

    cli("trash", "restore", "t")
    broker.delete_topic("t")
    cli("trash", "restore", "t", "--as", "u")

    assert (before, before) == (contents(broker, "t-restored"), contents(broker, "u"))
    assert "most records of t" in cli("trash", "restore", "t", code=1).err


def test_a_resumed_restore_finishes_although_its_records_have_expired(cli, broker, monkeypatch):
    async def interrupt(*arguments):
        raise Failure("interrupted")

    before = deleted(broker, "t", (1, 0))
    with monkeypatch.context() as patch:
        patch.setattr(sending.Sending, "log_ends", interrupt)
        cli("trash", "restore", "t", "--suspend-retention", code=1)
    with_client(broker, lambda cluster: alter_topics(cluster, {"t": {RETENTION_SUSPENDED: None}}))
    assert with_client(broker, lambda cluster: target.find(cluster, "t")).mark

    assert "some records are older" in cli("trash", "restore", "t").out

    assert before == contents(broker)


def test_records_whose_age_cannot_be_read_are_not_restored_unchecked(cli, broker, monkeypatch):
    async def fail(*arguments, **options):
        raise SourceFailed("broker 0 has failed")

    deleted(broker, "t", (1, 0))
    monkeypatch.setattr(TrashReader, "_read", fail)

    assert "Start that broker" in cli("trash", "restore", "t", code=1).err
    assert [] == broker.topics()


@pytest.mark.parametrize("partitions", [1, 2, 21, 42, 1000])
@pytest.mark.parametrize("expired", [35, 65])
def test_the_samples_find_the_expired_share_with_any_number_of_equal_partitions(partitions, expired):
    chosen = sampling.spread([range(500, 600)] * partitions)

    depths = [offset - 500 for offsets in chosen.values() for offset in offsets]
    assert expired == pytest.approx(100 * sum(each < expired for each in depths) / len(depths), abs=3)


def test_the_samples_follow_the_sizes_of_the_partitions():
    chosen = sampling.spread([range(0), range(10, 80), range(5, 5), range(140)])

    assert {1: 7, 3: 14} == {at: len(offsets) for at, offsets in chosen.items()}
    assert {} == sampling.spread([range(0), range(5, 5)])
