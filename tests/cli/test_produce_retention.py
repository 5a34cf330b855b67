"""`produce --input json` with records that are older than the topic's retention."""

import json
import shlex
import time

import pytest

from kbroker.testing import Broker
from tests.support.acls import AUTHORIZER

DAY_MS = 86_400_000


def aged(*days, **fields):
    """Return input lines whose records are so many days old. Each value is that number."""
    now_ms = time.time_ns() // 1_000_000
    lines = ({"value": str(each), "timestamp": now_ms - each * DAY_MS, **fields} for each in days)
    return "\n".join(map(json.dumps, lines)).encode()


def stored(broker, topic):
    return sorted(int(each.value) for each in broker.records(topic))


def test_it_stops_before_a_record_that_is_older_than_retention_and_segment_time(cli, broker, topic):
    said = " ".join(cli("produce", topic, "-i", "json", stdin=aged(1, 13, 15, 2), code=1).err.split())

    assert [1, 13] == stored(broker, topic)
    assert f"line 3 has a timestamp from 15 d ago, but topic {topic} has a retention.ms of 7 d" in said
    assert "pass --allow-expired. 2 records were acknowledged. Resume at line 3," in said
    assert "1 older record in the input" in said


def test_the_proposed_command_lets_the_records_in(cli, broker, topic):
    refused = cli("produce", topic, "-i", "json", stdin=aged(400), code=1)

    cli(*shlex.split(refused.err.split("`")[1])[1:])

    assert "" == cli("produce", topic, "-i", "json", stdin=aged(400)).err
    assert [400] == stored(broker, topic)


@pytest.mark.parametrize(("days", "options"), [((6, 8, 13), ()), ((6, 8, 400), ("--allow-expired",))])
def test_sent_records_that_are_older_than_the_retention_are_counted(cli, broker, topic, days, options):
    done = cli("produce", topic, "-i", "json", *options, stdin=aged(*days))

    assert list(days) == stored(broker, topic)
    assert done.err.startswith(f"warning: topic {topic} has a retention.ms of 7 d, and 2 older records in")


@pytest.mark.parametrize(
    ("config", "code"),
    [
        ("retention.ms=-1", 0),
        ("cleanup.policy=compact", 0),
        ("message.timestamp.type=LogAppendTime", 0),
        ("kbroker.retention.suspended=true", 0),
        ("cleanup.policy=compact,delete", 1),
        ("segment.ms=1h", 1),
    ],
)
def test_only_a_topic_that_deletes_by_create_time_refuses(cli, broker, topic, config, code):
    cli("topic", "alter", topic, "-c", config)
    days = 8 if config.startswith("segment") else 400

    done = cli("produce", topic, "-i", "json", stdin=aged(days, key="k"), code=code)

    assert ([] if code else [days], bool(code)) == (stored(broker, topic), "retention" in done.err)


def test_a_record_without_a_timestamp_has_no_age(cli, broker, topic):
    lines = aged(1) + b'\n{"value": "2", "timestamp": -1}\n{"value": "3"}'

    assert "" == cli("produce", topic, "-i", "json", stdin=lines).err
    assert [1, 2, 3] == stored(broker, topic)


def test_a_timestamp_in_seconds_is_named_as_the_cause(cli, topic):
    refused = cli("produce", topic, "-i", "json", stdin=b'{"value": "v", "timestamp": 1795522981}', code=1)

    assert "in milliseconds, not seconds" in " ".join(refused.err.split())


def test_a_topic_that_the_command_creates_is_checked_too(cli, broker, topic):
    cli("produce", f"{topic}-new", "-i", "json", stdin=aged(400), code=1)

    assert [] == stored(broker, f"{topic}-new")


def test_the_flag_needs_json_input(cli, topic):
    assert "only applies to --input json" in cli("produce", topic, "--allow-expired", code=2).err


@pytest.mark.slow
def test_without_the_right_to_read_configs_the_default_is_assumed_and_nothing_is_denied(
    cli, tmp_path, monkeypatch
):
    audit = tmp_path / "audit.log"
    with Broker(
        AUTHORIZER | {"allow.everyone.if.no.acl.found": "true", "kbroker.audit.log": str(audit)}
    ) as broker:
        monkeypatch.setenv("KBROKER_BOOTSTRAP", broker.bootstrap_servers)
        broker.create_topic("t")
        cli("acl", "allow", "User:ANONYMOUS", "write", "--topic", "t")

        refused = " ".join(cli("produce", "t", "-i", "json", stdin=aged(6, 13, 15), code=1).err.split())
        assert "line 3 has a timestamp from 15 d ago, but topic t is assumed to have the default" in refused
        assert "DESCRIBE_CONFIGS on the topic. To send them anyway, pass --allow-expired" in refused
        assert "is assumed" in cli("produce", "t", "-i", "json", "--allow-expired", stdin=aged(15)).err
        assert [6, 13, 15] == stored(broker, "t")

        cli("acl", "allow", "User:ANONYMOUS", "describe-configs", "alter-configs", "--topic", "t")
        cli("topic", "alter", "t", "-c", "retention.ms=-1")
        assert "" == cli("produce", "t", "-i", "json", stdin=aged(400)).err

    assert '"denied"' not in audit.read_text()
