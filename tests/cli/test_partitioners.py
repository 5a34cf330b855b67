"""`produce --partitioner` beside stock clients, and the choice of a partitioner without that option."""

import json
import shlex
from unittest.mock import AsyncMock

import pytest
from confluent_kafka import Producer

from kbroker.client.producing import newest_keys, oldest_keys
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


REFUSED = "is a tombstone that could miss its key, because"


@pytest.fixture(autouse=True)
def patient(monkeypatch):
    monkeypatch.setattr(newest_keys, "SECONDS_MAX", LIMIT_S)


def write(broker, topic, partitioner, keys=KEYS, value="theirs"):
    producer = Producer({"bootstrap.servers": broker.bootstrap_servers, "partitioner": partitioner})
    producer.list_topics(topic, LIMIT_S)
    for key in keys:
        producer.produce(topic, value, key)
    assert 0 == producer.flush(LIMIT_S)


def said(done):
    return " ".join(done.err.split())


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
def test_unclear_evidence_stops_tombstones_and_gets_a_warning_for_values(cli, broker, topic, evidence):
    write(broker, topic, "consistent_random", KEYS[:15] if evidence == "weak" else KEYS)
    if evidence == "mixed":
        write(broker, topic, "murmur2_random", [f"java-{number}" for number in range(24)])

    refused = cli("produce", topic, "-K", ":", "-Z", stdin=TOMBSTONES, code=1)
    done = cli("produce", topic, "-K", ":", stdin=TOMBSTONES)

    assert (True, False) == (f"line 1 {REFUSED} among the" in said(refused), "warning" in refused.err)
    assert ({}, True) == (places(broker, topic, None), "or --partitioner crc32 (" in said(refused))
    assert (True, True) == (done.err.startswith(UNCLEAR), "--partitioner crc32" in done.err)
    assert by_murmur2(KEYS) == places(broker, topic, b"")


@pytest.mark.parametrize(
    "options, lines",
    [
        (("-K", ":", "-Z"), b"new:v\ncustomer-7:\n"),
        (("-i", "json"), b'{"key": "new", "value": "v"}\n{"key": "customer-7"}\n'),
        (("-i", "json", "--repartition"), b'\n{"key": "customer-7", "value": null, "partition": 0}\n'),
    ],
)
def test_a_tombstone_for_another_hash_is_refused_and_the_advice_finds_its_key(
    cli, broker, topic, options, lines
):
    write(broker, topic, "fnv1a")

    refused = said(cli("produce", topic, *options, stdin=lines, code=1))

    assert (True, False, 60) == (
        f"line 2 {REFUSED}" in refused,
        "--partitioner" in refused,
        len(broker.records(topic)),
    )
    assert "in a partition that neither murmur2 nor crc32 chooses" in refused
    assert "0 records were acknowledged. Resume at line 1," in refused
    found = cli(*shlex.split(refused.split("`")[1])[1:]).out
    cli("produce", topic, "-K", ":", "-Z", "--partition", found.strip(), stdin=b"customer-7:")
    assert {b"customer-7": places(broker, topic, b"theirs")[b"customer-7"]} == places(broker, topic, None)


def grow(cli, broker, topic, theirs, before, after):
    """Create a topic that got KEYS with `before` partitions, and many other keys with `after` partitions."""
    grown = broker.create_topic(f"{topic}-grown", before)
    write(broker, grown, theirs)
    if after > before:
        cli("topic", "alter", grown, "--partitions", after, "--yes")
    for batch in range(2):
        write(broker, grown, theirs, [f"new-{batch}-{number}" for number in range(40 * after)], "new")
    return grown


@pytest.mark.parametrize(
    "theirs, before, after",
    [
        ("murmur2_random", 4, 6),
        ("consistent_random", 4, 6),
        ("murmur2_random", 1, 2),
        ("murmur2_random", 1, 30),
    ],
)
def test_tombstones_are_refused_after_partitions_were_added(cli, broker, topic, theirs, before, after):
    grown = grow(cli, broker, topic, theirs, before, after)

    refused = said(cli("produce", grown, "-K", ":", "-Z", stdin=TOMBSTONES, code=1))

    assert f"line 1 {REFUSED} partitions were probably added" in refused
    assert ({}, False) == (places(broker, grown, None), "--partitioner" in refused)
    found = cli(*shlex.split(refused.split("`")[1])[1:]).out
    assert places(broker, grown, b"theirs")[b"customer-0"] == int(found)


@HASHES
def test_a_topic_that_has_not_grown_gets_its_tombstones(cli, broker, topic, ours, theirs):
    same = grow(cli, broker, topic, theirs, 6, 6)

    cli("produce", same, "-K", ":", "-Z", stdin=TOMBSTONES)

    assert places(broker, same, b"theirs") == places(broker, same, None)


def test_tombstones_are_refused_after_the_producers_have_switched_to_the_other_hash(cli, broker, topic):
    write(broker, topic, "consistent_random")
    write(broker, topic, "murmur2_random", [f"new-{number}" for number in range(100)])

    refused = said(cli("produce", topic, "-K", ":", "-Z", stdin=TOMBSTONES, code=1))

    assert "have changed their partitioner" in refused
    assert {} == places(broker, topic, None)


def test_deleted_records_and_tombstones_are_no_sign_of_growth(cli, broker, topic):
    cli("produce", topic, "-K", ":", "-p", 0, stdin=TOMBSTONES + b":v")
    cli("topic", "delete-records", topic, "-p", 0, "--before", len(KEYS), "--yes")
    cli("produce", topic, "-K", ":", "-Z", "-p", 1, stdin=TOMBSTONES)
    write(broker, topic, "murmur2_random", [f"new-{number}" for number in range(100)])

    cli("produce", topic, "-K", ":", "-Z", stdin=b"new-1:")


@pytest.mark.parametrize(
    "options, lines, fetches",
    [
        (("-K", ":", "-Z"), b"k:v", 0),
        (("-i", "json"), b'{"key": "k", "value": "v"}\n{"key": "k", "partition": 1}', 0),
        (("-K", ":", "-Z"), TOMBSTONES, 1),
    ],
    ids=["value", "own partition", "tombstones"],
)
def test_only_the_first_hashed_tombstone_fetches_the_oldest_keys(
    cli, broker, topic, monkeypatch, options, lines, fetches
):
    write(broker, topic, "murmur2_random")
    monkeypatch.setattr(oldest_keys, "fetch", fetch := AsyncMock(wraps=oldest_keys.fetch))

    cli("produce", topic, *options, stdin=lines)

    assert fetches == fetch.call_count


def test_a_tombstone_is_refused_if_the_oldest_keys_do_not_arrive(cli, broker, topic, monkeypatch):
    write(broker, topic, "murmur2_random")
    monkeypatch.setattr(oldest_keys, "fetch", AsyncMock(side_effect=TimeoutError))

    refused = said(cli("produce", topic, "-K", ":", "-Z", stdin=TOMBSTONES, code=1))

    assert f"{REFUSED} the oldest records of" in refused


@pytest.mark.parametrize(
    "format, key",
    [
        ("int64", "2"),
        ("int64", "20000006"),
        ("int8", "-05"),
        ("float32", "1.50"),
        ("hex", "00FF" * 20),
        ("uuid", "0123456789ABCDEF" * 2),
    ],
)
def test_the_advice_finds_a_key_in_another_format(cli, broker, topic, format, key):
    write(broker, topic, "fnv1a")
    options = "produce", topic, "-K", ":", "-Z", "--key-as", format
    cli(*options, "-p", 2, stdin=f"{key}:v".encode())
    broker.produce(topic, b"v", key=(20_000_000).to_bytes(8), partition=1)  # resembles a key with a schema id

    refused = said(cli(*options, stdin=f"{key}:".encode(), code=1))

    assert "or partitions were added" in refused
    assert "2\n" == cli(*shlex.split(refused.split("`")[1])[1:]).out


def test_a_tombstone_is_still_refused_after_many_values_of_the_same_command(cli, broker, topic):
    write(broker, topic, "fnv1a")
    values = b"".join(b"new-%d:%s\n" % (number, b"v" * 3000) for number in range(2000))

    refused = cli("produce", topic, "-K", ":", "-Z", stdin=values + b"\xff`:\n", code=1)

    assert 1 == refused.err.count("warning: using the murmur2 partitioner, although")
    assert (True, True) == (f"line 2001 {REFUSED}" in said(refused), " -k KEY " in said(refused))
    assert (True, {}) == (len(broker.records(topic)) > 60, places(broker, topic, None))


@pytest.mark.parametrize(
    "options, line",
    [
        (("-K", ":", "-Z", "-p", 1), b"k:"),
        (("-K", ":", "-Z", "--partitioner", "murmur2"), b"k:"),
        (("-K", ":", "-Z"), b"hashed:v\n:"),
        (("-i", "json"), b'{"key": "hashed", "value": "v"}\n{"key": "k", "partition": 1}'),
    ],
)
def test_a_tombstone_whose_partition_is_no_guess_is_sent(cli, broker, topic, options, line):
    write(broker, topic, "fnv1a")

    cli("produce", topic, *options, stdin=line)

    assert 1 == len(places(broker, topic, None))


@pytest.mark.parametrize("limit", ["ASKED_PARTITIONS_MAX", "LEADERS_MAX"])
def test_further_partitions_are_sampled_if_the_first_are_empty(cli, broker, topic, monkeypatch, limit):
    monkeypatch.setattr(newest_keys, limit, int(limit == "ASKED_PARTITIONS_MAX"))
    write(broker, topic, "consistent_random", [key for key in KEYS if partition_of(key.encode(), 3, "crc32")])

    assert cli("produce", topic, "-K", ":", "-Z", stdin=TOMBSTONES).err.startswith(USING_CRC32)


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


def test_a_topic_that_cannot_be_fetched_in_time_gets_only_values(cli, broker, topic, monkeypatch):
    write(broker, topic, "consistent_random")
    monkeypatch.setattr(newest_keys, "SECONDS_MAX", 0)

    refused = cli("produce", topic, "-K", ":", "-Z", stdin=TOMBSTONES, code=1)
    done = cli("produce", topic, "-K", ":", stdin=TOMBSTONES)

    assert ({}, True) == (places(broker, topic, None), "could not be read in time" in said(refused))
    assert (True, True) == (done.err.startswith(UNCLEAR), "could not be read in time" in done.err)
    assert by_murmur2(KEYS) == places(broker, topic, b"")


def test_without_the_right_to_read_tombstones_need_a_partitioner_and_nothing_is_denied(
    cli, tmp_path, monkeypatch
):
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
        broker.produce(broker.create_topic("single", 1), b"v", key=b"k")
        broker.create_topic("empty", 3)
        cli("acl", "allow", "User:ANONYMOUS", "write", "--topic", "*")

        refused = said(cli("produce", "t", "-K", ":", "-Z", stdin=TOMBSTONES, code=1))
        assert f"{REFUSED} the keys of t cannot be checked without READ" in refused
        assert "ask an administrator to run `kbroker consume t -e -k customer-0 " in refused
        assert REFUSED in said(cli("produce", "t", "-i", "json", stdin=b'{"key": "k"}', code=1))
        cli("produce", "t", "-K", ":", "-Z", "--partitioner", "crc32", stdin=TOMBSTONES)
        assert places(broker, "t", b"theirs") == places(broker, "t", None)
        for exempt in "single", "empty":
            assert "" == cli("produce", exempt, "-K", ":", "-Z", stdin=TOMBSTONES).err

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
