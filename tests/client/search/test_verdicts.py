"""The reasons why a filter cannot judge a record, and the shortcuts that must not hide such a record."""

import gzip

import pytest

from kbroker.client.decoding.records import RecordDecoder
from kbroker.client.search import verdicts
from kbroker.client.search.batch_filter import Criteria
from kbroker.client.search.verdicts import Obstacle, Unjudged
from kbroker.protocol.records import Record, encode_records

AVRO = b"\0\0\0\0\7\xaa\xf1\5\x08paid"
SHORT_AVRO = b"\0\0\0\0\7\xaa\xf1\5"  # the number 48213, or a 64-bit integer
LONG = (123_456_789).to_bytes(8)
IN_HEADER = (("__value_schema_id", b"\1" + bytes(range(1, 17))),)
BAD_GZIP = gzip.compress(b"text", mtime=0)[:-1]
OTHER_FORMAT, UNDECODABLE, NO_REGISTRY = Obstacle
SKIPPED = "the batch is not decoded"


@pytest.fixture(autouse=True, params=[False, True], ids=["compiled", "uncompiled"])
def both_builds(request, monkeypatch):
    monkeypatch.setattr(verdicts, "_WALK_IS_SLOW", request.param)


def outcome(criteria, key, value, headers=(), **formats):
    """Filter a record that follows a plain one in its batch."""
    record = Record(1, 0, key, value, headers)
    wanted = criteria.filter(RecordDecoder(**formats))
    verdict = wanted.matches(0, record)
    if not wanted.may_match(encode_records([Record(0, 0, b"other", b"plain"), record], 0)):
        assert verdict is False
        return SKIPPED
    return verdict.obstacle if isinstance(verdict, Unjudged) else verdict


@pytest.mark.parametrize(
    ("criteria", "key", "value", "expected"),
    [
        (Criteria(values=["48213"]), None, AVRO, NO_REGISTRY),
        (Criteria(values=["paid"]), None, AVRO, True),
        (Criteria(values=["refund"]), AVRO, b"text", SKIPPED),
        (Criteria(texts=["refund"]), AVRO, b"text", NO_REGISTRY),
        (Criteria(texts=["refund"]), AVRO, BAD_GZIP, NO_REGISTRY),
        (Criteria(texts=["refund"]), BAD_GZIP, AVRO, NO_REGISTRY),
        (Criteria(values=["refund"]), None, gzip.compress(AVRO), NO_REGISTRY),
        (Criteria(values=["refund"]), None, b'\0\0\0\0\7{"a": 1}', False),
        (Criteria(keys=["ann"]), AVRO, None, NO_REGISTRY),
        (Criteria(keys=["ann", "bob"]), AVRO, None, NO_REGISTRY),
        (Criteria(keys=["ann"]), b"bob", AVRO, SKIPPED),
        (Criteria(keys=["ann"], values=["refund"]), b"anne", AVRO, False),
        (Criteria(keys=["ann"], values=["refund"]), BAD_GZIP, AVRO, NO_REGISTRY),
        (Criteria(keys=["ann"], values=["refund"]), AVRO, BAD_GZIP, NO_REGISTRY),
        (Criteria(expressions=["key == 'ann'"]), b"bob", AVRO, False),
        (Criteria(expressions=["key.id == value.id"]), b"bob", AVRO, NO_REGISTRY),
        (Criteria(values=["refund"]), None, BAD_GZIP, UNDECODABLE),
        (Criteria(expressions=["value.a"]), None, BAD_GZIP, UNDECODABLE),
        (Criteria(expressions=["value.a"]), None, b"[" * 100_000, UNDECODABLE),
        (Criteria(values=["a\\b"]), None, b"[" * 100_000, False),
        (Criteria(expressions=["value.a"]), None, b"\xfd\xfd", OTHER_FORMAT),
        (Criteria(keys=["ann"]), b"\x81\xa5\1\2", None, OTHER_FORMAT),
        (Criteria(keys=["ä"]), b"\xff\xfe\1", None, OTHER_FORMAT),
        (Criteria(keys=["48213"]), SHORT_AVRO, None, UNDECODABLE),
        (Criteria(keys=["42"]), SHORT_AVRO, None, UNDECODABLE),
        (Criteria(keys=['{"id":48213}']), SHORT_AVRO, None, UNDECODABLE),
        (Criteria(values=["48213"]), None, SHORT_AVRO, UNDECODABLE),
        (Criteria(keys=["123456789"]), LONG, None, True),
        (Criteria(keys=["123456788"]), LONG, b"123456788", False),
        (Criteria(keys=["-9999999999999999999"]), LONG, None, SKIPPED),
        (Criteria(texts=["refund"]), LONG, b"text", SKIPPED),
        (Criteria(texts=["refund"]), LONG, gzip.compress(b"text"), False),
    ],
    ids=lambda each: repr(each)[:30],
)
def test_a_filter_says_why_it_cannot_read_the_parts_that_it_needs(criteria, key, value, expected):
    assert expected == outcome(criteria, key, value)


@pytest.mark.parametrize("value", [b"\xaa\xf1\5", b"text", b"\0\0\0\1"])
@pytest.mark.parametrize(
    "criteria", [Criteria(values=["refund"]), Criteria(texts=["refund"]), Criteria(expressions=["!value.a"])]
)
def test_a_schema_id_in_a_header_needs_a_registry_whatever_the_value_resembles(criteria, value):
    assert NO_REGISTRY is outcome(criteria, None, value, IN_HEADER)


def test_a_schema_id_in_a_header_does_not_affect_json_or_the_key():
    assert False is outcome(Criteria(values=["refund"]), None, b'{"a": 1}', IN_HEADER)
    assert SKIPPED == outcome(Criteria(keys=["ann"]), b"bob", b"\xaa", IN_HEADER)


@pytest.mark.parametrize(
    ("format", "expected"),
    [("text", SKIPPED), ("hex", False), ("int", OTHER_FORMAT), ("confluent", NO_REGISTRY)],
)
def test_a_chosen_format_needs_no_registry_unless_it_has_schemas(format, expected):
    assert expected == outcome(Criteria(values=["refund"]), None, AVRO, IN_HEADER, value_as=format)
