"""`kbroker consume` with filters. tests/client/search/test_record_filters.py has the details of each filter."""

import gzip
import json

import pytest
from confluent_kafka import Producer

from tests.cli.conftest import LIMIT_S, ending

RECORDS = [
    ("ann", json.dumps({"total": 7, "note": "Köln"}), [("source", "web")]),
    ("anne", json.dumps({"total": 150, "note": "for ann"}), [("source", "app"), ("source", "web")]),
    ((1003).to_bytes(4), gzip.compress(b'{"total": 200}'), [("attempt", (2).to_bytes(4)), ("retry", None)]),
    ("ann", None, [("source", "webshop")]),
    (None, "plain refund", [("empty", "")]),
    ("bob", "plain", []),
]


@pytest.fixture(scope="module")
def orders(broker):
    name = broker.create_topic("filtered")
    producer = Producer({"bootstrap.servers": broker.bootstrap_servers, "compression.type": "lz4"})
    for number, (key, value, headers) in enumerate(RECORDS):
        producer.produce(name, value, key, headers=headers)
        if number % 2:
            assert 0 == producer.flush(LIMIT_S)
    return name


@pytest.mark.parametrize(
    ("options", "offsets"),
    [
        (["-k", "ann"], [0, 3]),
        (["-k", "1003", "-k", "bob"], [2, 5]),
        (["-k", "00 00 03 eb", "--key-as", "hex"], [2]),
        (["-H", "source=web"], [0, 1]),
        (["-H", "source=web", "-H", "source=app"], [1]),
        (["-H", "source"], [0, 1, 3]),
        (["-H", "attempt=2", "-H", "retry"], [2]),
        (["-H", "empty="], [4]),
        (["-H", "retry="], []),
        (["--value", "ANN"], [1]),
        (["--value", "köln"], [0]),
        (["--value", "source"], []),
        (["--value", '"total":200'], [2]),
        (["--search", "ann"], [0, 1, 3]),
        (["--search", "ann", "--search", "shop"], [3]),
        (["-H", "source", "--filter", "value.total > `100`"], [1]),
        (["--filter", "value == `null`"], [3]),
        (["-k", "ann", "--from", "1"], [3]),
        (["-k", "ann", "--until", "3"], [0]),
        (["-H", "source", "-n", "1"], [0]),
    ],
)
def test_only_records_that_pass_all_filters_are_printed(cli, orders, options, offsets):
    done = cli("consume", orders, "-e", "-f", "%o\\n", *options)

    assert (offsets, "") == (list(map(int, done.out.split())), done.err)


def test_records_that_a_filter_cannot_judge_are_left_out_and_counted(cli, orders):
    done = cli("consume", orders, "-e", "-f", "%o\\n", "--filter", "value.total > `100`")

    first, last = done.err.splitlines()
    assert ["1", "2"] == done.out.split()
    assert first.startswith(f"{orders}-0: the record at offset 4 was skipped")
    assert last.startswith("2 records were skipped")


def test_a_key_format_applies_to_the_filter_although_no_key_is_printed(cli, orders):
    done = cli("consume", orders, "-e", "--key-as", "hex", "-k", "62 6f 62")

    assert ("plain\n", "") == (done.out, done.err)


@pytest.mark.slow
def test_a_group_goes_on_after_the_last_printed_record_or_at_the_end(cli, broker, orders):
    def read(*options):
        return cli("consume", orders, "-g", "filtering", "-f", "%o\\n", *options).out.split()

    assert ["2"] == read("-k", "1003", "-n", 1)
    assert ["3"] == read("-k", "ann", "-e")
    assert [] == read("-e")


@pytest.mark.slow
def test_a_filter_follows_new_records(cli, process, topic):
    following = process("consume", topic, "--value", "wanted")
    cli("produce", topic, stdin=b"other\nwanted\nother\n")

    assert b"wanted\n" == following.stdout.readline()
    assert b"" == ending(following)


@pytest.mark.parametrize(
    ("options", "hint"),
    [
        (["--filter", "value.total > 100"], "numbers in backticks"),
        (["--filter", "total"], ". Write value.total"),
        (["--search", " "], "Check for an unset shell variable"),
        (["-H", ""], "Check for an unset shell variable"),
    ],
)
def test_a_wrong_filter_is_refused_before_a_cluster_is_asked(cli, nobody, options, hint):
    assert hint in cli("consume", "orders", "-b", nobody, *options, code=2).err
