"""Protobuf and JSON Schema to JSON and back."""

import json
import random
from base64 import b64encode
from contextlib import suppress

import pytest
from google.protobuf import json_format, struct_pb2, timestamp_pb2, wrappers_pb2

from kbroker.schemas import parse
from kbroker.schemas.data import BadData, Encoded, Readable, codec_of
from tests.support.fuzzing import ROUNDS, SEED, mutated

MONEY = 'syntax = "proto3"; package money; message Money { int64 cents = 1; }'
SHOP = """
syntax = "proto3";
package shop;
import "money.proto";
import "google/protobuf/any.proto";
import "google/protobuf/duration.proto";
import "google/protobuf/struct.proto";
import "google/protobuf/timestamp.proto";
import "google/protobuf/wrappers.proto";
message Ping { string order_id = 1; int32 count = 2; optional bool seen = 3; }
message Order {
  map<int32, string> notes = 1;
  message Item { float weight = 1; }
  enum State { NEW = 0; PAID = 1; }
  State state = 2;
  repeated Item items = 3;
  money.Money total = 4;
  google.protobuf.Timestamp at = 5;
  google.protobuf.Duration took = 6;
  google.protobuf.Int64Value big = 7;
  google.protobuf.Struct extra = 8;
  repeated google.protobuf.Any more = 9;
  oneof code { bytes raw = 10; uint64 number = 11; }
  Order parent = 12;
}
"""
ORDER = (
    '{"notes":{"7":"Zoë"},"state":"PAID","items":[{"weight":0.1}],"total":{"cents":9007199254740993},'
    '"at":"2026-11-24T10:00:00.500Z","took":"1.500s","big":-5,"extra":{"a":[null,true,"x",1.5]},'
    '"more":[{"@type":"type.googleapis.com/money.Money","cents":1},'
    '{"@type":"type.googleapis.com/google.protobuf.Duration","value":"2s"}],"raw":"AP8="}'
)


@pytest.fixture(scope="module")
def shop():
    return codec_of(parse("PROTOBUF", SHOP, {"money.proto": MONEY}))


def test_the_first_message_has_one_zero_for_its_indexes_and_shows_its_defaults(shop):
    assert Encoded(b"\x0a\x02k1", b"\0") == shop.encode('{"orderId": "k1"}')
    assert Readable(b'{"order_id":"k1","count":0}', "shop.Ping") == shop.decode(b"\0\x0a\x02k1")


def test_well_known_types_references_and_maps_come_back_as_they_were_written(shop):
    data, indexes = shop.encode(ORDER, "Order")

    assert b"\2\2" == indexes
    assert ORDER == shop.decode(indexes + data).json.decode()


def test_a_nested_message_is_found_whether_or_not_the_serializer_counts_maps(shop):
    assert b"\4\2\2" == shop.encode("{}", "shop.Order.Item").indexes
    assert {"shop.Order.Item"} == {shop.decode(indexes).type_name for indexes in (b"\4\2\2", b"\4\2\0")}


@pytest.mark.parametrize(
    ("data", "part"),
    [
        (b"\x10\x09", '"state":9'),
        (b"\x4a\x08\x0a\x03a/B\x12\x01\xff", '"more":[{"@type":"a/B","value":"/w=="}]'),
        (b"\x2a\x0a\x08" + b"\xff" * 8 + b"\x7f", '"at":{"seconds":9223372036854775807,"nanos":0}'),
    ],
)
def test_a_part_without_a_readable_form_does_not_hide_the_message(shop, data, part):
    assert part in shop.decode(b"\2\2" + data).json.decode()


@pytest.mark.parametrize(
    ("data", "words"),
    [
        (b"\x4a\x13\x0a\x0d./money.Money\x12\x02\x10\x01", "2 of its bytes"),
        (b"\x42\x07\x0a\x05\x0a\x01a\x12\x00", "is unset, NaN or infinite"),
        (b"\x42\x10\x0a\x0e\x0a\x01a\x12\x09\x11\0\0\0\0\0\0\xf8\x7f", "is unset, NaN or infinite"),
    ],
)
def test_a_loss_inside_a_well_known_type_is_reported(shop, data, words):
    assert words in shop.decode(b"\2\2" + data).left_out


@pytest.mark.parametrize(
    ("module", "name", "text"),
    [
        (wrappers_pb2, "StringValue", '"k1"'),
        (wrappers_pb2, "BytesValue", '"AP8="'),
        (wrappers_pb2, "UInt64Value", "18446744073709551615"),
        (wrappers_pb2, "BoolValue", "true"),
        (timestamp_pb2, "Timestamp", '"2026-11-24T10:00:00Z"'),
        (struct_pb2, "ListValue", '[1.5,"a"]'),
        (struct_pb2, "Value", "null"),
    ],
)
def test_a_well_known_type_can_be_the_whole_key_or_value(module, name, text):
    codec = codec_of(parse("PROTOBUF", b64encode(module.DESCRIPTOR.serialized_pb).decode(), is_new=False))

    data, indexes = codec.encode(text, name)

    assert json_format.Parse(text, getattr(module, name)()).SerializeToString() == data
    assert text == codec.decode(indexes + data).json.decode()


def test_fields_that_the_schema_lacks_are_counted(shop):
    assert "2 of its bytes are in fields that its schema does not have" == shop.decode(b"\0\x78\x01").left_out


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (b"", "does not begin with valid message indexes"),
        (b"\xfe\xff\xff\xff\x0f", "does not begin with valid message indexes"),
        (b"\2\x10", r"no message with the indexes \[8\]"),
        (b"\0\x0a\xff\xff\xff\xff\x07x", "it is not a valid shop.Ping"),
        pytest.param(b"\2\2" + b"\x1a\0" * 400_000, "more values than the decoder allows", id="many"),
    ],
)
def test_forged_bytes_are_refused(shop, data, reason):
    with pytest.raises(BadData, match=reason):
        shop.decode(data)


def test_many_empty_messages_of_a_wide_type_are_not_parsed():
    fields = "".join(f"int64 f{n} = {n};" for n in range(1, 1001))
    wide = codec_of(
        parse("PROTOBUF", f'syntax = "proto3"; message A {{ repeated B b = 1; }} message B {{ {fields} }}')
    )

    with pytest.raises(BadData, match="may have more fields than the decoder allows"):
        wide.decode(b"\0" + b"\x0a\0" * 500_000)


@pytest.mark.parametrize(
    ("text", "message", "reason"),
    [
        ('{"cont": 1}', "", 'no field named "cont"'),
        ('{"count": 1.5}', "", "Ping.count"),
        ("[]", "", "not an object with the fields of shop.Ping"),
        ("{}", "Pong", "no message Pong. Choose from shop.Ping, shop.Order, shop.Order.Item"),
    ],
)
def test_json_that_does_not_fit_a_message_is_refused(shop, text, message, reason):
    with pytest.raises(BadData, match=reason):
        shop.encode(text, message)


def test_mutated_messages_and_json_are_refused_or_read(shop):
    chance, data = random.Random(SEED), b"\2\2" + shop.encode(ORDER, "Order").data
    for _ in range(ROUNDS):
        with suppress(BadData):
            assert isinstance(json.loads(shop.decode(mutated(chance, data)).json), dict)
        with suppress(BadData):
            shop.encode(mutated(chance, ORDER.encode()).decode(errors="replace"), "Order")


def test_json_is_validated_with_its_references_and_sent_as_it_was_written():
    schema = {"type": "object", "properties": {"items": {"type": "array", "items": {"$ref": "count.json"}}}}
    codec = codec_of(parse("JSON", json.dumps(schema), {"count.json": '{"type": "number", "minimum": 1}'}))

    assert b'{"items": [1.50]}' == codec.encode('{"items": [1.50]}\n').data
    with pytest.raises(BadData, match=r"^items\[1\]: 0 is less than the minimum of 1$"):
        codec.encode('{"items": [1, 0]}')
    with pytest.raises(BadData, match="JSON does not support NaN"):
        codec.encode('{"items": [NaN]}')
