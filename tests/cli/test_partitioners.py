"""`produce --partitioner` beside stock clients, and the choice of a partitioner without that option."""

import json

import pytest
from confluent_kafka import Producer

from kbroker.client.producing import newest_keys
from kbroker.client.producing.partitioners import partition_of
from kbroker.testing import Broker
from tests.cli.conftest import LIMIT_S

KEYS = [f"customer-{number}" for number in range(60)]
TOMBSTONES = "".join(f"{key}:\n" for key in KEYS).encode()
# Our name of a hash, and librdkafka's.
HASHES = pytest.mark.parametrize(
    "ours, theirs", [("crc32", "consistent_random"), ("murmur2", "murmur2_random")]
)
USING_CRC32, UNCLEAR = "using the crc32 partitioner (", "warning: using the murmur2 partitioner, because"


@pytest.fixture(autouse=True)
def patient(monkeypatch):
    monkeypatch.setattr(newest_keys, "SECONDS_MAX", LIMIT_S)


def write(broker, topic, partitioner, keys=KEYS, value="theirs"):
    producer = Producer({"bootstrap.servers": broker.bootstrap_servers, "partitioner": partitioner})
    producer.list_topics(topic, LIMIT_S)
    for key in keys:
        producer.produce(topic, value, key)
    assert 0 == producer.flush(LIMIT_S)


def by_murmur2(keys):
    return {key.encode(): partition_of(key.encode(), 3, "murmur2") for key in keys}


def places(broker, topic, value):
    return {each.key: each.partition for each in broker.records(topic) if each.value == value}


@HASHES
@pytest.mark.parametrize("options", [("-K", ":"), ("-K", ":", "-Z"), ("-i", "json")])
def test_keys_reach_the_partitions_that_librdkafka_chooses(cli, broker, topic, ours, theirs, options):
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
@pytest.mark.parametrize("options", [("-K", ":"), ("-K", ":", "-Z"), ("-i", "json", "--repartition")])
def test_keys_follow_the_partitioner_of_the_topic(cli, broker, topic, ours, theirs, options):
    write(broker, topic, theirs)
    lines = [
        json.dumps({"key": key, "value": "ours"}) if "json" in options else f"{key}:ours" for key in KEYS
    ]

    done = cli("produce", topic, *options, stdin="\n".join(lines).encode())

    assert places(broker, topic, b"theirs") == places(broker, topic, b"ours")
    assert [USING_CRC32] * (ours == "crc32") == [line[: len(USING_CRC32)] for line in done.err.splitlines()]


def test_a_given_partitioner_wins_and_its_tombstones_mislead_no_later_command(cli, broker, topic):
    write(broker, topic, "consistent_random")

    given = cli("produce", topic, "-K", ":", "-Z", "--partitioner", "murmur2", stdin=TOMBSTONES * 2)
    assert ("", by_murmur2(KEYS)) == (given.err, places(broker, topic, None))
    cli("produce", topic, "-K", ":", stdin=TOMBSTONES)

    assert places(broker, topic, b"theirs") == places(broker, topic, b"")


@pytest.mark.parametrize("newest", ["a hot key", "tombstones"])
def test_older_keys_decide_if_the_newest_are_too_few(cli, broker, topic, newest):
    write(broker, topic, "consistent_random")
    if newest == "a hot key":
        write(broker, topic, "consistent_random", [f"hot-{number % 6}" for number in range(300)], "hot")
    else:
        write(broker, topic, "consistent_random", [f"deleted-{number}" for number in range(300)], None)

    cli("produce", topic, "-K", ":", stdin=TOMBSTONES)

    assert places(broker, topic, b"theirs") == places(broker, topic, b"")


@pytest.mark.parametrize("evidence", ["weak", "mixed"])
def test_unclear_evidence_gets_murmur2_and_a_warning(cli, broker, topic, evidence):
    write(broker, topic, "consistent_random", KEYS[:15] if evidence == "weak" else KEYS)
    if evidence == "mixed":
        write(broker, topic, "murmur2_random", [f"java-{number}" for number in range(24)])

    done = cli("produce", topic, "-K", ":", "-Z", stdin=TOMBSTONES)

    assert (True, True) == (done.err.startswith(UNCLEAR), "--partitioner crc32" in done.err)
    assert by_murmur2(KEYS) == places(broker, topic, None)


@pytest.mark.parametrize(
    "options, line",
    [
        ((), b"v"),
        (("-k", "k", "-p", 1), b"v"),
        (("-i", "json"), b'{"key": "k", "value": "v", "partition": 1}'),
    ],
)
def test_records_whose_keys_are_not_hashed_get_no_notice(cli, broker, topic, options, line):
    write(broker, topic, "consistent_random")

    assert "" == cli("produce", topic, *options, stdin=line).err


def test_only_the_newest_keys_are_judged(cli, broker, topic):
    write(broker, topic, "murmur2_random", [f"old-{number}" for number in range(500)])
    write(broker, topic, "consistent_random", [f"new-{number}" for number in range(100)])

    assert cli("produce", topic, "-k", "k", stdin=b"v").err.startswith(USING_CRC32)


def test_a_topic_that_cannot_be_fetched_in_time_gets_murmur2_and_a_warning(cli, broker, topic, monkeypatch):
    write(broker, topic, "consistent_random")
    monkeypatch.setattr(newest_keys, "SECONDS_MAX", 0)

    done = cli("produce", topic, "-K", ":", "-Z", stdin=TOMBSTONES)

    assert (True, True) == (done.err.startswith(UNCLEAR), "could not be read in time" in done.err)
    assert by_murmur2(KEYS) == places(broker, topic, None)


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
        assert USING_CRC32 in cli("produce", "t", "-K", ":", "-Z", stdin=TOMBSTONES).err
        cli("acl", "allow", "User:ANONYMOUS", "write", "--topic", "t")

        assert "" == cli("produce", "t", "-K", ":", stdin=TOMBSTONES).err
        assert by_murmur2(KEYS) == places(broker, "t", b"")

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


@pytest.mark.parametrize(("options", "is_proposed"), [((), True), (("-p", 9), False)])
def test_json_for_a_missing_partition_gets_the_advice_to_repartition(cli, topic, options, is_proposed):
    failed = cli("produce", topic, "-i", "json", *options, stdin=b'{"value": "v", "partition": 9}', code=1)

    assert (is_proposed, True) == ("--repartition" in failed.err, "--partitions N" in failed.err)
