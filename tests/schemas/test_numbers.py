"""Numbers in JSON are judged by their decimal text, not by the nearest binary float."""

import json

import pytest

from kbroker.config.groups import duration_ms_of
from kbroker.schemas import parse
from kbroker.schemas.data import BadData, codec_of

DRAFTS = ["http://json-schema.org/draft-07/schema#", "https://json-schema.org/draft/2020-12/schema"]
PROTO = """syntax = "proto3"; import "google/protobuf/struct.proto";
message A { int64 count = 1; double real = 2; google.protobuf.Value any = 3; }"""


def json_codec(schema, references=None):
    return codec_of(parse("JSON", json.dumps(schema), references))


@pytest.mark.parametrize("draft", DRAFTS)
@pytest.mark.parametrize(
    ("schema", "valid", "invalid"),
    [
        ({"multipleOf": 0.01}, "19.99", "19.991"),
        ({"multipleOf": 0.07}, "7", "8"),
        ({"multipleOf": 0.01}, "1e400", "1e-400"),
        ({"multipleOf": 2}, "9007199254740994.0", "9007199254740993.0"),
        ({"maximum": 0.3}, "0.30", "0.300000000000000001"),
        ({"maximum": 1e23}, "100000000000000000000000", "100000000000000000000001"),
        ({"exclusiveMinimum": 0}, "1e-400", "-0.0"),
        ({"type": "integer"}, "1.0", "1.0000000000000000001"),
        ({"enum": [0.1, 2]}, "0.10", "0.100000000000000001"),
        ({"const": 1}, "1.0", "true"),
        ({"uniqueItems": True}, "[0.1, 0.100000000000000001]", "[1, 1.0]"),
    ],
)
def test_json_schema_judges_a_number_as_it_is_written(draft, schema, valid, invalid):
    codec = json_codec({"$schema": draft, **schema})

    assert valid.encode() == codec.encode(valid).data
    with pytest.raises(BadData) as refusal:
        codec.encode(invalid)
    assert "cannot be validated" not in str(refusal.value)


def test_every_price_is_a_multiple_of_a_cent_also_in_a_reference_of_another_draft():
    price = json.dumps({"$schema": DRAFTS[0], "multipleOf": 0.01})
    codec = json_codec({"$schema": DRAFTS[1], "items": {"$ref": "price.json"}}, {"price.json": price})
    prices = f"[{', '.join(f'{cents // 100}.{cents % 100:02}' for cents in range(2000))}]"

    assert prices.encode() == codec.encode(prices).data
    with pytest.raises(BadData, match=r"^\[1\]: 19.990001 is not a multiple of 0.01$"):
        codec.encode("[19.99, 19.990001]")


@pytest.mark.parametrize(
    "text", ["1e999999999", "1e-999999999", "0." + "1" * 5000], ids=["large", "small", "long"]
)
def test_a_number_with_too_many_digits_is_refused(text):
    with pytest.raises(BadData, match="a number that is too long"):
        json_codec({"multipleOf": 0.01}).encode(text)


def test_protobuf_neither_rounds_nor_cuts_a_whole_number_with_a_decimal_point():
    codec = codec_of(parse("PROTOBUF", PROTO))

    data = codec.encode('{"count": 9007199254740993.0, "real": 0.1, "any": 1.5}').data

    assert {"count": 9007199254740993, "real": 0.1, "any": 1.5} == json.loads(codec.decode(b"\0" + data).json)
    with pytest.raises(BadData, match=r"A\.count"):
        codec.encode('{"count": 1.0000000000000000001}')


def test_a_duration_keeps_its_last_millisecond():
    assert 1001 == duration_ms_of("by_duration:PT1.001S")
