"""Filters by text, key and JMESPath."""

import pytest
from confluent_kafka import Producer

from kbroker.client.batches import ConsumedRecord
from kbroker.client.errors import ClientError
from kbroker.client.record_filters import EXAMPLE, ByExpression, ByKey, ByText
from kbroker.testing import Broker

ORDER = ConsumedRecord(
    7,
    1000,
    b"Anne",
    '{"id": 9223372036854775807, "total": 120.5, "city": "K\\u00f6ln", "street": "Über", "count": 0}'.encode(),
    (("source", b"web"), ("empty", None)),
)


@pytest.mark.parametrize("text", ["anne", "TOTAL", "Köln", "KÖLN", "über", "source", "WEB"])
def test_a_text_is_found_in_any_part_in_capitals_or_not_and_behind_escapes(text):
    assert ByText(text).matches(0, ORDER)
    assert not ByText(f"{text}!").matches(0, ORDER)


@pytest.mark.parametrize(
    "expression, expected",
    [
        (EXAMPLE, True),
        ("value.id == `9223372036854775807`", True),
        ("value.id == `9223372036854775806`", False),
        ("key == 'Anne' && offset == `7` && partition == `2` && timestamp > `999`", True),
        ("contains(['Bonn', 'Köln'], value.city)", True),
        ('contains(`["Bonn", "Köln"]`, value.city)', True),
        ("join(', ', [key, value.city]) == 'Anne, Köln'", True),
        ("value.count", True),
        ("value.missing", False),
        ("contains(value.missing, 'x')", False),
        ("value.city > `3`", False),
    ],
)
def test_an_expression_sees_the_parsed_record(expression, expected):
    assert expected == ByExpression(expression).matches(2, ORDER)


@pytest.mark.parametrize(
    "value", [None, b"", b"\xff\x00", b"[" * 100_000, b'{"total": "\xff"}', b'{"total": 1e999}']
)
def test_a_value_that_is_no_json_does_not_match(value):
    assert not ByExpression("value.total == `1`").matches(0, ORDER._replace(value=value))


@pytest.mark.parametrize(
    "expression, fix",
    [
        ("value.total > 100", "backticks"),
        ("value.a = 'x'", "single quotes"),
        ("total > `100`", "write value.total"),
        ('value.city == "Bonn"', "'Bonn' in single quotes"),
        ("nothing(value)", "Unknown function"),
        ("[@, @] | [@, @] | [@, @]", "simplify"),
        ("join(key, value)", "simplify"),
        (f"value | [{'@,' * 100}@] | [{'@,' * 100}@][][]", "more than 20 times"),
        (f"join('{'x' * 400}', value)", "more than 20 times"),
        ("value.paid == true", "write `true` in backticks"),
        ("(" * 499, "no JMESPath"),
        ("key || " * 100 + "key", "at most 500 characters"),
    ],
)
def test_a_wrong_expression_is_refused_with_its_fix(expression, fix):
    with pytest.raises(ClientError, match=fix):
        ByExpression(expression).matches(0, ORDER)


@pytest.mark.parametrize("partitioner", ["consistent_random", "murmur2_random"])
def test_a_key_is_in_one_of_its_usual_partitions(partitioner):
    with Broker() as broker:
        producer = Producer({"bootstrap.servers": broker.bootstrap_servers, "partitioner": partitioner})
        broker.create_topic("keys", 11)
        landed = {}
        for number in range(30):
            producer.produce(
                "keys",
                b"",
                f"key-{number}",
                on_delivery=lambda _, sent: landed.update({sent.key(): sent.partition()}),
            )
        producer.flush(60)

    assert [True] * 30 == [partition in ByKey(key).usual_partitions(11) for key, partition in landed.items()]
