"""Filters by text, key and JMESPath."""

import gzip
import json

import pytest
from confluent_kafka import Producer

from kbroker.client.decoding.records import RecordDecoder
from kbroker.client.errors import ClientError
from kbroker.client.search.record_filters import EXAMPLE, ByExpression, ByKey, ByShownKey, ByText
from kbroker.client.search.verdicts import Obstacle, Unjudged
from kbroker.protocol.record import Record
from kbroker.testing import Broker
from tests.support.serialized import JAVA

AUTOMATIC = RecordDecoder()
NOT_JSON = Unjudged(Obstacle.OTHER_FORMAT, "value", "it is not JSON")
NO_REGISTRY = Unjudged(Obstacle.NO_REGISTRY, "value", "it has schema id 7")
ORDER = Record(
    7,
    1000,
    b"Anne",
    '{"id": 9223372036854775807, "total": 120.5, "city": "K\\u00f6ln", "street": "Über", "count": 0}'.encode(),
    (("source", b"web"), ("empty", None)),
)


@pytest.mark.parametrize("text", ["anne", "TOTAL", "Köln", "KÖLN", "über", "source", "WEB"])
def test_a_text_is_found_in_any_part_in_capitals_or_not_and_behind_escapes(text):
    assert ByText(text, AUTOMATIC).matches(0, ORDER)
    assert not ByText(f"{text}!", AUTOMATIC).matches(0, ORDER)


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
    assert expected == ByExpression(expression, AUTOMATIC).matches(2, ORDER)


@pytest.mark.parametrize(
    "value", [None, b"", b"\xff\x00", b"[" * 100_000, b'{"total": "\xff"}', b'{"total": 1e999}']
)
def test_a_value_that_is_no_json_does_not_match(value):
    assert not ByExpression("value.total == `1`", AUTOMATIC).matches(0, ORDER._replace(value=value))


@pytest.mark.parametrize(
    "expression, fix",
    [
        ("value.total > 100", "backticks"),
        ("value.a = 'x'", "single quotes"),
        ("total > `100`", ". Write value.total"),
        ('value.city == "Bonn"', "'Bonn' in single quotes"),
        ("nothing(value)", "Unknown function"),
        ("[@, @] | [@, @] | [@, @]", "Simplify"),
        ("join(key, value)", "Simplify"),
        (f"value | [{'@,' * 100}@] | [{'@,' * 100}@][][]", "more than 20 times"),
        (f"join('{'x' * 400}', value)", "more than 20 times"),
        ("value.paid == true", "Write `true` in backticks"),
        ("headers.content-type == 'a'", 'as in "content-type"'),
        ("(" * 499, "not valid JMESPath"),
        ("key || " * 100 + "key", "at most 500 characters"),
    ],
)
def test_a_wrong_expression_is_refused_with_its_fix(expression, fix):
    with pytest.raises(ClientError, match=fix):
        ByExpression(expression, AUTOMATIC).matches(0, ORDER)


@pytest.mark.parametrize(
    "key, value, expression, expected",
    [
        (b"1001", b"", "key == '1001' && starts_with(key, '100')", True),
        (b"1001", b"", "key == `1001`", True),
        (b"1001", b"", "key != '1001'", False),
        (JAVA["integer"], b"", "key > `1000`", True),
        (None, json.dumps({"score": 0.9, "error": float("nan")}).encode(), "value.score > `0.5`", True),
        (None, '{"total":150}'.encode("utf-8-sig"), "value.total == `150`", True),
        (None, b'\0\0\0\0\x07{"total":150}', "value.total == `150`", True),
        (
            JAVA["connect-key"],
            JAVA["connect-value"],
            "key.id == `1004` && value.after.column_0 == 'Zoë'",
            True,
        ),
        (JAVA["connect-key"], JAVA["connect-value"], "value.payload.op == 'c' && value.op == 'c'", True),
        (b"\xff", b"{}", "value.total", False),
        (None, None, "value.total", False),
        (None, b"plain", "value == 'other'", False),
        (None, b"plain", "value.total", NOT_JSON),
        (None, b"plain", "value.status != 'paid'", NOT_JSON),
        (None, b"\0\0\0\0\x07\x06Ada\x02", "value.name == 'Ada'", NO_REGISTRY),
    ],
    ids=lambda each: repr(each)[:30],
)
def test_an_expression_sees_what_is_shown_and_does_not_judge_what_it_cannot_read(
    key, value, expression, expected
):
    assert expected == ByExpression(expression, AUTOMATIC).matches(0, ORDER._replace(key=key, value=value))


@pytest.mark.parametrize(
    "expression, expected",
    [
        ("value.status != 'ok'", NO_REGISTRY),
        ("!(value.status == 'ok')", NO_REGISTRY),
        ("value | status != 'ok'", NO_REGISTRY),
        ("key == 'Anne' && value.status == `null`", NO_REGISTRY),
        ("key == 'Bert' || !value.status", NO_REGISTRY),
        ("key == 'Anne' || value.status != 'ok'", True),
        ("!(key == 'Bert' && value.status == 'ok')", True),
        ("contains(value, 'ok')", True),
        ("value | contains(@, 'ok')", True),
        ("value != `null`", True),
    ],
)
def test_an_expression_matches_avro_only_if_that_holds_whatever_its_fields_are(expression, expected):
    avro = ORDER._replace(value=b"\0\0\0\0\x07\x04ok\x01\x02")

    assert expected == ByExpression(expression, AUTOMATIC).matches(0, avro)


@pytest.mark.parametrize("shown_as", ["text", "hex"])
def test_an_expression_still_parses_json_that_is_shown_as_text_or_hex(shown_as):
    assert ByExpression(EXAMPLE, RecordDecoder(value_as=shown_as)).matches(0, ORDER)


def test_a_text_search_does_not_judge_a_value_that_is_too_large_to_unpack():
    record = ORDER._replace(value=gzip.compress(b"needle" * 1_000_000))

    unjudged, found = (ByText(text, AUTOMATIC).matches(0, record) for text in ("needle", "anne"))

    assert (Obstacle.UNDECODABLE, True) == (unjudged.obstacle, found)


@pytest.mark.parametrize("text", ["anneweb", "to tal", "1 20"])
def test_a_text_is_not_found_across_parts_or_with_a_space_inside_a_word(text):
    assert False is ByText(text, AUTOMATIC).matches(0, ORDER)


@pytest.mark.parametrize(
    "text, key, expected",
    [
        ("1003", JAVA["integer"], True),
        ("1003", b"1003", True),
        ("100", JAVA["integer"], False),
        ('{ "id": 1004 }', JAVA["connect-key"], True),
        ('{"ID":1004}', JAVA["connect-key"], False),
        ('{"n":"a,b"}', b'{"n":"a, b"}', False),
        ('{"n":"a b"}', b'{"n":"a  b"}', False),
        (r'{"n":"\", b","m":1}', rb'{ "n": "\", b", "m": 1 }', True),
        ("anne", b"Anne", False),
        ("a", b" a ", False),
    ],
    ids=lambda each: repr(each)[:20],
)
def test_a_key_is_found_by_all_of_the_text_that_is_shown_of_it(text, key, expected):
    assert expected == ByShownKey(text, AUTOMATIC).matches(0, ORDER._replace(key=key))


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


@pytest.mark.parametrize(
    ("expression", "hint"), [('"東京" == `1`', 'Write value."東京" for'), ("value.東京", 'as in "東京"')]
)
def test_a_hint_has_a_name_beyond_ascii_in_double_quotes(expression, hint):
    with pytest.raises(ClientError, match=hint):
        ByExpression(expression, RecordDecoder())
