"""`produce --partitioner` beside stock clients, and the warning when a topic's keys follow the other hash."""

import json

import pytest
from confluent_kafka import Producer

from kbroker.client import newest_keys
from kbroker.testing import Broker
from tests.cli.conftest import LIMIT_S

KEYS = [f"customer-{number}" for number in range(12)]
TOMBSTONES = "".join(f"{key}:\n" for key in KEYS).encode()
# Our name of a hash, librdkafka's, and the other hash.
HASHES = pytest.mark.parametrize(
    "ours, theirs, other", [("crc32", "consistent_random", "murmur2"), ("murmur2", "murmur2_random", "crc32")]
)


@pytest.fixture(autouse=True)
def patient(monkeypatch):
    monkeypatch.setattr(newest_keys, "SECONDS_MAX", LIMIT_S)


def write(broker, topic, partitioner, keys=KEYS):
    producer = Producer({"bootstrap.servers": broker.bootstrap_servers, "partitioner": partitioner})
    producer.list_topics(topic, LIMIT_S)
    for key in keys:
        producer.produce(topic, "theirs", key)
    assert 0 == producer.flush(LIMIT_S)


def places(broker, topic, value):
    return {each.key: each.partition for each in broker.records(topic) if each.value == value}


@HASHES
@pytest.mark.parametrize("options", [("-K", ":"), ("-K", ":", "-Z"), ("-i", "json")])
def test_keys_reach_the_partitions_that_librdkafka_chooses(cli, broker, topic, ours, theirs, other, options):
    keys = [*KEYS, "größe", "x" * 5000]
    write(broker, topic, theirs, keys)
    lines = [
        json.dumps({"key": key, "value": "ours"}) if "json" in options else f"{key}:ours" for key in keys
    ]

    done = cli("produce", topic, *options, "--partitioner", ours, stdin="\n".join(lines).encode())

    assert (places(broker, topic, b"theirs"), "") == (places(broker, topic, b"ours"), done.err)


@pytest.mark.parametrize("ours, theirs", [("crc32", "consistent"), ("murmur2", "murmur2_random")])
def test_an_empty_key_is_hashed(cli, broker, topic, ours, theirs):
    write(broker, topic, theirs, [""])

    cli("produce", topic, "-k", "", "--partitioner", ours, stdin=b"ours")

    assert places(broker, topic, b"theirs") == places(broker, topic, b"ours")


@HASHES
def test_the_other_hash_gets_a_warning_and_its_tombstones_cause_none(cli, broker, topic, ours, theirs, other):
    write(broker, topic, theirs)

    wrong = cli("produce", topic, "-K", ":", "-Z", "--partitioner", other, stdin=TOMBSTONES)
    right = cli("produce", topic, "-K", ":", "-Z", "--partitioner", ours, stdin=TOMBSTONES)

    assert wrong.err.startswith(f"warning: {topic} appears to be written with the {ours} partitioner (")
    assert "12 of the 12 newest keys" in wrong.err
    assert wrong.err.endswith(f"Use --partitioner {ours}\n")
    assert ("", 36) == (right.err, len(broker.records(topic)))


@pytest.mark.parametrize(
    "options, line",
    [
        ((), b"v"),
        (("-k", "k", "-p", 1), b"v"),
        (("-i", "json"), b'{"key": "k", "value": "v", "partition": 1}'),
    ],
)
def test_records_whose_keys_are_not_hashed_get_no_warning(cli, broker, topic, options, line):
    write(broker, topic, "consistent_random")

    assert "" == cli("produce", topic, *options, stdin=line).err


def test_only_the_newest_keys_are_judged(cli, broker, topic):
    write(broker, topic, "murmur2_random", [f"old-{number}" for number in range(500)])
    write(broker, topic, "consistent_random", [f"new-{number}" for number in range(100)])

    assert "48 of the 48 newest keys" in cli("produce", topic, "-k", "k", stdin=b"v").err


def test_a_topic_that_cannot_be_fetched_in_time_is_written_without_a_warning(cli, broker, topic, monkeypatch):
    write(broker, topic, "consistent_random")
    monkeypatch.setattr(newest_keys, "SECONDS_MAX", 0)

    assert "" == cli("produce", topic, "-k", "k", stdin=b"ours").err
    assert [b"k"] == list(places(broker, topic, b"ours"))


def test_without_the_right_to_read_nothing_is_checked_or_denied(cli, tmp_path, monkeypatch):
    audit = tmp_path / "audit.log"
    options = {
        "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "allow.everyone.if.no.acl.found": "true",
        "kbroker.audit.log": str(audit),
    }
    with Broker(options) as broker:
        monkeypatch.setenv("KBROKER_BOOTSTRAP", broker.bootstrap_servers)
        write(broker, broker.create_topic("t", 3), "consistent_random")
        assert "warning" in cli("produce", "t", "-K", ":", "-Z", stdin=TOMBSTONES).err
        cli("acl", "allow", "User:ANONYMOUS", "write", "--topic", "t")

        assert "" == cli("produce", "t", "-K", ":", "-Z", stdin=TOMBSTONES).err

    assert '"denied"' not in audit.read_text()


@pytest.mark.parametrize(
    "options, words",
    [
        (("--partitioner", "crc32", "-p", 0), "--partitioner and --partition both choose the partition"),
        (("--partitioner", "consistent_random"), "Use crc32 for librdkafka's consistent_random"),
    ],
)
def test_a_partitioner_that_cannot_apply_is_refused(cli, topic, options, words):
    assert words in cli("produce", topic, *options, code=2).err
