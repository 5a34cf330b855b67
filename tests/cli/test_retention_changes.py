"""A change of configs that deletes records says how many, and configs take units.

terminal/test_asking.py has the terminal.
"""

import json
import re
import shlex
import time

import pytest

from kbroker.client.admin.log_dirs import DiskUse
from kbroker.client.connection import Connection
from kbroker.client.preview import retention
from kbroker.errors import ErrorCode, KafkaError
from kbroker.protocol.messages.list_offsets import ListOffsetsRequest
from kbroker.protocol.messages.trash import DescribeTrashRequest
from kbroker.testing import Broker
from tests.cli.conftest import on_terminal
from tests.support.acls import AUTHORIZER

DAY_MS = 86_400_000
EXPIRE = "will expire, and be deleted once their whole segment has expired"
EXPIRE_BY_AGE = (
    f"{EXPIRE}; records from a recent backfill or replica move stay longer, usually for up to a day"
)


@pytest.fixture
def broker():
    """A broker that keeps records for three days, and checks that too seldom to delete any during a test."""
    options = {
        "log.retention.hours": 72,
        "log.retention.check.interval.ms": DAY_MS,
        "log.initial.task.delay.ms": DAY_MS,
    }
    with Broker(options | AUTHORIZER | {"allow.everyone.if.no.acl.found": True}) as running:
        yield running


@pytest.fixture
def run(cli):
    return lambda line, **options: cli(*shlex.split(line), **options)


def fill(broker, name="orders", **configs):
    """Create a topic with one record of five days ago, three of two days ago, and six new ones."""
    broker.create_topic(name, 2, {key.replace("_", "."): value for key, value in configs.items()})
    for count, days in ((1, 5), (3, 2), (6, 0)):
        when = time.time_ns() // 1_000_000 - days * DAY_MS - 1_000
        broker.produce(name, *[bytes(1_000)] * count, key=b"k", partition=1, timestamp=when)


def warnings_of(done):
    return re.findall("^warning: (.*)", done.err, re.MULTILINE)


@pytest.mark.parametrize(
    ("configs", "change", "warning"),
    [
        (
            {},
            "-c retention.ms=604800",
            f"retention.ms changes from 3 d to 10 min 5 s; about 4 of 10 records {EXPIRE_BY_AGE}",
        ),
        (
            {"retention_ms": -1},
            "-c retention.ms=3d",
            f"retention.ms changes from unlimited to 3 d; about 1 of 10 records {EXPIRE_BY_AGE}",
        ),
        (
            {"retention_ms": -1},
            "-c retention.ms=30d",
            "retention.ms changes from unlimited to 30 d; nothing is deleted now, but 10 records will be deleted sooner "
            "than with the current settings",
        ),
        (
            {"retention_ms": -1},
            "--unset retention.ms",
            f"retention.ms changes from unlimited to 3 d; about 1 of 10 records {EXPIRE_BY_AGE}",
        ),
        (
            {"cleanup_policy": "compact,delete"},
            "-c retention.ms=1d",
            f"retention.ms changes from 3 d to 1 d; about 4 of 10 records {EXPIRE}",
        ),
        (
            {},
            "-c retention.ms=1d -c retention.bytes=3KiB",
            "retention.ms changes from 3 d to 1 d, retention.bytes changes from unlimited to 3.0 KiB; "
            f"about 7 of 10 records {EXPIRE}",
        ),
        (
            {},
            "-c retention.bytes=3KiB",
            f"retention.bytes changes from unlimited to 3.0 KiB; about 7 of 10 records {EXPIRE}",
        ),
        (
            {"cleanup_policy": "compact"},
            "--unset cleanup.policy",
            "cleanup.policy changes from compact to delete, so retention.ms of 3 d applies; "
            f"about 1 of 10 records {EXPIRE_BY_AGE}",
        ),
        (
            {},
            "-c cleanup.policy=compact",
            "cleanup.policy changes from delete to compact; "
            "compaction may delete up to 10 of 10 records, and keeps only the latest value of each key",
        ),
        (
            {"cleanup_policy": "compact", "min_compaction_lag_ms": 7 * DAY_MS},
            "-c min.compaction.lag.ms=1d",
            "min.compaction.lag.ms changes from 7 d to 1 d; "
            "compaction may delete up to 4 of 10 records, and keeps only the latest value of each key",
        ),
        (
            {"kbroker_retention_suspended": "true"},
            "--unset kbroker.retention.suspended",
            "kbroker.retention.suspended changes from true to false, so retention.ms of 3 d applies; "
            f"about 1 of 10 records {EXPIRE_BY_AGE}",
        ),
    ],
)
def test_a_script_is_warned_of_the_records_that_a_change_deletes(broker, run, configs, change, warning):
    fill(broker, **configs)

    done = run(f"topic alter orders {change}")

    assert ("altered orders\n", [f"topic orders: {warning}"]) == (done.out, warnings_of(done))


def test_no_delay_is_promised_for_a_broker_that_has_none(broker, run, monkeypatch):
    fill(broker)
    offers = Connection.offers
    monkeypatch.setattr(
        Connection, "offers", lambda self, api: api is not DescribeTrashRequest and offers(self, api)
    )

    done = run("topic alter orders -c retention.ms=1d")

    assert [
        f"topic orders: retention.ms changes from 3 d to 1 d; about 4 of 10 records {EXPIRE}"
    ] == warnings_of(done)


def test_a_change_that_deletes_nothing_has_no_warning(broker, run):
    fill(broker, retention_ms=DAY_MS)
    fill(broker, "compacted", cleanup_policy="compact")
    broker.create_topic("empty")

    for line in (
        "topic alter orders -c retention.ms=2d -c retention.bytes=-1",
        "topic alter orders --unset retention.ms",
        "topic alter orders -c segment.ms=1h",
        "topic alter compacted -c retention.ms=1",
        "topic alter empty -c retention.ms=1",
        "config set broker '' log.retention.ms=30d",
        "config set group billing share.record.lock.duration.ms=20s",
    ):
        assert [] == warnings_of(run(line)), line


def test_yes_keeps_the_warning_and_a_refused_change_has_none(broker, run):
    fill(broker)

    assert [] == warnings_of(run("topic alter orders -c retention.ms=1h -c segment.bytes=1", code=1))
    assert [] == warnings_of(run("config set broker '' log.retention.hours=1", code=1))
    assert "records will expire" in run("config set topic orders retention.ms=1h --yes").err
    assert "3600000\n" == run("config get topic orders retention.ms").out


@pytest.mark.parametrize("name", ["''", "0"])
def test_a_brokers_default_affects_the_topics_without_a_config_of_their_own(broker, run, monkeypatch, name):
    monkeypatch.setattr(retention, "TOPICS_NAMED_MAX", 1)
    for topic in "abc":
        fill(broker, topic)
    fill(broker, "own", retention_ms=-1)

    assert [
        f"topic a: retention.ms changes from 3 d to 1 d; about 4 of 10 records {EXPIRE_BY_AGE}",
        f"2 more topics: about 8 of 20 records {EXPIRE_BY_AGE}",
    ] == warnings_of(run(f"config set broker {name} log.retention.ms=1d"))


def test_a_brokers_own_default_hides_that_of_all_until_it_is_unset(broker, run):
    fill(broker)
    run("config set broker 0 log.retention.ms=30d")

    assert [] == warnings_of(run("config set broker '' log.retention.ms=1d"))
    assert [
        f"topic orders: retention.ms changes from 30 d to 1 d; about 4 of 10 records {EXPIRE_BY_AGE}"
    ] == warnings_of(run("config set broker 0 --unset log.retention.ms"))


def test_a_disk_limit_that_is_already_exceeded_names_the_broker(run, monkeypatch):
    async def half_full(cluster, **options):
        return {0: DiskUse({}, total_bytes=100, free_bytes=50)}

    monkeypatch.setattr(retention, "disk_use", half_full)

    assert [] == warnings_of(run("config set broker '' kbroker.retention.disk.percent=99"))
    assert [
        "broker 0: kbroker.retention.disk.percent changes from 99 to 40; "
        "its disk is 50% full, so its oldest records are deleted"
    ] == warnings_of(run("config set broker '' kbroker.retention.disk.percent=40"))


@pytest.mark.parametrize(
    ("acl", "change", "words"),
    [
        (
            "describe-configs --topic orders",
            "-c retention.ms=1h",
            "may delete records, and counting them failed",
        ),
        ("describe-configs --cluster", "--unset retention.ms", "needs DESCRIBE_CONFIGS on the cluster"),
        (
            "describe --cluster",
            "-c retention.bytes=1",
            "the records to be deleted from 1 partition cannot be counted",
        ),
    ],
)
def test_a_user_who_may_not_count_is_warned_and_makes_the_change(broker, run, acl, change, words):
    fill(broker, retention_ms=-1)
    run("acl allow ANONYMOUS all --topic orders --cluster")
    run(f"acl deny ANONYMOUS {acl}")

    (warning,) = warnings_of(run(f"topic alter orders {change}"))

    assert words in warning


def test_apply_needs_permission_to_delete_if_it_cannot_count_the_records(broker, run, tmp_path, monkeypatch):
    async def fail(connection, request, ask=Connection.ask, **options):
        if isinstance(request, ListOffsetsRequest):
            raise KafkaError(ErrorCode.UNKNOWN_SERVER_ERROR)
        return await ask(connection, request, **options)

    fill(broker, retention_ms=-1)
    (file := tmp_path / "kafka.yaml").write_text(
        "topics: [{name: orders, partitions: 2, configs: {retention.ms: 1h}}]"
    )
    monkeypatch.setattr(Connection, "ask", fail)

    refused = " ".join(run(f"apply '{file}'", code=1).err.split())

    assert (True, True) == ("counting them failed" in refused, "--allow-delete" in refused)
    assert "-1\n" == run("config get topic orders retention.ms").out


def test_an_import_takes_units_and_warns_also_in_a_dry_run(broker, run, tmp_path):
    fill(broker)
    topic = {"name": "orders", "partitions": 2, "replication_factor": 1, "configs": {"retention.ms": "1d"}}
    quota = {"entity": {"user": "ann"}, "limits": {"producer_byte_rate": "1MiB"}}
    (file := tmp_path / "cluster.json").write_text(
        json.dumps({"format": 1, "topics": [topic], "quotas": [quota]})
    )
    warning = f"topic orders: retention.ms changes from 3 d to 1 d; about 4 of 10 records {EXPIRE_BY_AGE}"

    assert [warning] == run(f"import {file} --alter-existing --dry-run -o json").json["warnings"]
    assert [warning] == warnings_of(run(f"import {file} --alter-existing"))

    assert "0 changes made\n" == run(f"import {file}").out
    assert "86400000\n" == run("config get topic orders retention.ms").out
    assert "1048576" == run("quota list").rows[0][-1]


def test_a_terminal_shows_units_beside_the_numbers_that_a_pipe_and_json_get(run, process):
    run("topic create clicks -c retention.ms=7d -c retention.bytes=10GiB")

    assert {"retention.bytes": "10737418240", "retention.ms": "604800000"} == run(
        "topic describe clicks -o json"
    ).json["configs"]
    assert ["retention.ms", "604800000", "topic"] in run("config get topic clicks").rows
    shown = on_terminal(process, "topic", "describe", "clicks")
    assert (b"604800000 (7 d)" in shown, b"10737418240 (10.0 GiB)" in shown) == (True, True)
