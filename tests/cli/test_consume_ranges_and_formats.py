"""`kbroker consume` with `--until`, `--key-as` and `--value-as`."""

import gzip
import json

import pytest
from confluent_kafka import Producer

from tests.cli.conftest import LIMIT_S, on_terminal
from tests.support.serialized import JAVA


@pytest.fixture
def send(broker, topic):
    """Produce values to partition 0, one second apart."""

    def send(*values, key=None):
        producer = Producer({"bootstrap.servers": broker.bootstrap_servers})
        for number, value in enumerate(values):
            producer.produce(topic, value, key, partition=0, timestamp=1_577_836_800_000 + 1000 * number)
        assert 0 == producer.flush(LIMIT_S)

    return send


@pytest.mark.parametrize(
    "until, expected",
    [
        ("2020-01-01T00:00:02Z", "b"),
        ("3", "bc"),
        ("-1", "bc"),
        ("1", ""),
        ("99", "bcd"),
        ("2999-01-01", "bcd"),
    ],
)
def test_reading_stops_before_a_time_or_an_offset(cli, topic, send, until, expected):
    send(*"abcd")

    assert list(expected) == cli("consume", topic, "--from", 1, "--until", until).out.split()


@pytest.mark.parametrize("until", [1795522981822, 1795522981])
def test_a_time_without_its_at_sign_is_refused_as_an_end(cli, topic, send, until):
    send("a")

    refused = cli("consume", topic, "--until", until, code=2)

    assert ("", True) == (refused.out, "a time is written as @" in refused.err)


def test_a_group_goes_on_where_it_stopped_inside_a_batch(cli, topic):
    cli("produce", topic, "-p", 0, stdin=b"a\nb\nc\n")

    assert "a\nb\n" == cli("consume", topic, "-g", topic, "--until", 2).out
    assert "c\n" == cli("consume", topic, "-g", topic, "-e").out


def test_keys_and_values_are_decoded_only_where_a_flag_asks(cli, topic, send):
    send(json.dumps(["é"], indent=1), JAVA["long"], None, key=JAVA["integer"])

    both = cli("consume", topic, "-e", "-K", "=", "--key-as", "int", "--value-as", "auto")
    keys = cli("consume", topic, "-n", 1, "-f", "%k %s", "--key-as", "auto")

    assert '1003=[ "é" ]\n1003=1234567\n1003=\n' == both.out
    assert '1003 [\n "\\u00e9"\n]' == keys.out
    assert "Add -K" in cli("consume", topic, "--key-as", "int", code=2).err


def test_values_of_another_format_are_hex_and_the_first_ones_are_named(cli, topic, send):
    send(*["abc"] * 7)

    done = cli("consume", topic, "-e", "--value-as", "int")

    assert ("61 62 63\n" * 7, 5) == (
        done.out,
        done.err.count("an integer must have 1, 2, 4 or 8 bytes, not 3"),
    )


def test_json_lines_name_the_format_and_are_not_taken_for_a_copy(cli, topic, send):
    send(gzip.compress(b'{"a":1}'))

    done = cli("consume", topic, "-e", "-o", "json", "--value-as", "auto")

    assert [('{"a":1}', ["gzip", "json"])] == [(each["value"], each["value_format"]) for each in done.lines]
    assert "value_format" in cli("produce", topic, "--input", "json", stdin=done.out.encode(), code=1).err


def test_decoded_control_characters_do_not_reach_a_terminal(process, topic, send):
    send("\x1b[2J\u202e".encode("utf-16"))

    assert rb"\x1b[2J\u202e" in on_terminal(process, "consume", topic, "-e", "--value-as", "auto")


def test_several_topics_are_each_read_once(cli, broker, topic):
    other = broker.create_topic(f"{topic}-other")
    broker.produce(topic, "a", partition=2)
    broker.produce(other, "b")

    for decoding in ([], ["--value-as", "auto"]):
        lines = cli("consume", topic, other, topic, "-e", "-o", "json", *decoding).lines
        assert [(topic, "a"), (other, "b")] == sorted((each["topic"], each["value"]) for each in lines)
    assert {f"{topic}=a", f"{other}=b"} == set(
        cli("consume", topic, other, "-n", 2, "-f", "%t=%s ").out.split()
    )
    assert f"topic {other} has no partition 2" in cli("consume", topic, other, "-p", 2, code=2).err
    missing = cli("consume", topic, "mistyped", "-e", code=1)
    assert ("", True) == (missing.out, "mistyped" in missing.err)
