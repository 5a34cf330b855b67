"""Protobuf as Confluent's Java client prints it. The texts have the layout of its version 8.3.1."""

import base64

import pytest
from google.protobuf.descriptor_pb2 import FileDescriptorProto

from kbroker.schemas import InvalidSchema, incompatibilities, parse
from kbroker.schemas.data import codec_of
from tests.schemas.java_texts import (
    EDITION,
    EDITION_OF_JAVA,
    ENTRY,
    PAIRS,
    TWO_AFTER_MAP,
    TWO_AFTER_MAP_OF_JAVA,
)


def proto(text, references=None):
    return parse("PROTOBUF", text, references)


def descriptor_of(schema):
    return FileDescriptorProto.FromString(base64.b64decode(schema.serialized))


@pytest.mark.parametrize("name", PAIRS)
def test_javas_text_is_the_schema_of_its_proto_file(name):
    written, javas = map(proto, PAIRS[name])

    assert (written.text, written.identity) == (javas.text, javas.identity)


def test_a_reference_in_javas_form_has_its_maps():
    references = {"order.proto": PAIRS["maps"][1]}
    codec = codec_of(
        proto('syntax = "proto3"; import "order.proto"; message B { shop.Order o = 1; }', references)
    )

    encoded = codec.encode('{"o": {"labels": {"a": "b"}}}')

    assert (
        b'{"o":{"labels":{"a":"b"},"id":"","lines_by_number":{}}}' == codec.decode(b"\0" + encoded.data).json
    )


def test_a_text_whose_indexes_count_entries_is_stored_as_it_came_and_names_the_right_message():
    javas = proto(TWO_AFTER_MAP_OF_JAVA)

    assert TWO_AFTER_MAP_OF_JAVA == javas.text
    assert ["LabelsEntry", "Line", "Note"] == [
        each.name for each in descriptor_of(javas).message_type[0].nested_type
    ]
    assert b'{"count":7}' == codec_of(javas).decode(b"\4\0\2" + b"\x08\7").json


def test_a_serializer_that_normalizes_counts_no_entries():
    stored = proto(proto(TWO_AFTER_MAP_OF_JAVA).normalized_text)

    assert b'{"count":7}' == codec_of(stored).decode(b"\4\0\0" + b"\x08\7").json
    assert b'{"words":7}' == codec_of(stored).decode(b"\4\0\2" + b"\x08\7").json


@pytest.mark.parametrize(
    ("sent", "stored", "options", "is_found"),
    [
        (TWO_AFTER_MAP_OF_JAVA, TWO_AFTER_MAP, {}, False),
        (TWO_AFTER_MAP_OF_JAVA, TWO_AFTER_MAP, {"normalize": True}, True),
        (TWO_AFTER_MAP_OF_JAVA, TWO_AFTER_MAP_OF_JAVA, {"normalize": True}, False),
        (None, TWO_AFTER_MAP_OF_JAVA, {}, True),
        (None, TWO_AFTER_MAP, {}, True),
        (EDITION_OF_JAVA, EDITION, {}, False),
        (EDITION_OF_JAVA, EDITION, {"is_look_up": True}, True),
        (EDITION, EDITION_OF_JAVA, {}, True),
        (
            "message A { optional int32 a = 1; }",
            'edition = "2023"; message A { int32 a = 1; }',
            {"is_look_up": True},
            True,
        ),
    ],
    ids=range(9),
)
def test_a_stored_text_is_found_if_it_serves_the_sender(sent, stored, options, is_found):
    """None stands for the descriptor that Python's client sends."""
    sent = proto(sent or proto(TWO_AFTER_MAP).serialized)

    assert is_found == (
        proto(stored).identity in sent.identities(**{"normalize": False, "is_look_up": False} | options)
    )


def test_javas_text_of_an_edition_stays_readable_for_java_and_has_the_editions_descriptor():
    written, javas = proto(EDITION), proto(EDITION_OF_JAVA)

    assert (EDITION_OF_JAVA, descriptor_of(written)) == (javas.text, descriptor_of(javas))
    assert (
        []
        == incompatibilities(reader=javas, writer=written)
        == incompatibilities(reader=written, writer=javas)
    )


@pytest.mark.parametrize(
    "fields",
    ["repeated LabelsEntry a = 1; repeated LabelsEntry b = 2;", "LabelsEntry a = 1;", ""],
)
def test_an_entry_that_is_not_of_one_repeated_field_is_an_ordinary_message(fields):
    text = proto(f'syntax = "proto3"; message A {{ {fields} {ENTRY} }}').text

    assert ("message LabelsEntry" in text, "map" in text) == (True, False)


def test_comments_and_strings_are_not_translated():
    value = "option map_entry = true; bytes b = 1 [default = x]; }"

    parsed = proto(
        f'// option features = {{\nmessage A {{ optional string s = 1 [default = "{value}"]; /* }} */ }}'
    )

    assert ('syntax = "proto2"' in parsed.text, value in parsed.text) == (True, True)


def test_an_error_has_the_line_of_javas_text():
    with pytest.raises(InvalidSchema, match="line 19 of the schema"):
        proto(TWO_AFTER_MAP_OF_JAVA.replace("int32 words", "Missing words"))


def test_a_map_in_a_text_that_confluent_has_stored_comes_after_the_nested_messages():
    text = TWO_AFTER_MAP.replace("= 1; message Line", "= 1;\n\n  message Line")

    stored = parse("PROTOBUF", text, is_new=False)

    assert b'{"words":7}' == codec_of(stored).decode(b"\4\0\2" + b"\x08\7").json
    assert ["Line", "Note", "LabelsEntry"] == [
        each.name for each in descriptor_of(stored).message_type[0].nested_type
    ]
    for sent, normalize in ((text, False), (TWO_AFTER_MAP_OF_JAVA, True)):
        assert stored.identity in proto(sent).identities(normalize=normalize, is_look_up=False)


@pytest.mark.parametrize("indexes", [b"\4\0\0", b"\4\0\2"], ids=["Java's", "Python's"])
def test_the_one_message_after_a_map_in_a_text_that_confluent_has_stored_is_read_by_either_index(indexes):
    text = 'syntax = "proto3"; message A { map<string, string> m = 1;\n\n  message B { int32 count = 1; } }'

    codec = codec_of(parse("PROTOBUF", text, is_new=False))

    assert b'{"count":7}' == codec.decode(indexes + b"\x08\7").json


def test_a_text_that_kbroker_has_stored_keeps_the_indexes_of_its_descriptor():
    stored = parse("PROTOBUF", proto(TWO_AFTER_MAP).text, is_new=False)

    assert b'{"count":7}' == codec_of(stored).decode(b"\4\0\2" + b"\x08\7").json


def test_an_exponent_is_stored_without_the_plus_that_java_cannot_parse():
    text = proto(
        'message A { optional float a = 1 [default = 1e+20]; optional string b = 2 [default = "1e+2"]; }'
    ).text

    assert ("default = 1e20" in text, 'default = "1e+2"' in text) == (True, True)


def test_a_serializer_that_normalizes_finds_the_enum_that_confluent_has_sorted():
    sent = proto('syntax = "proto3"; enum Sign { ZERO = 0; PLUS = 1; MINUS = -1; }')
    stored = parse("PROTOBUF", PAIRS["normalized enum"][1], is_new=False)

    assert [False, True] == [
        stored.identity in sent.identities(normalize=each, is_look_up=False) for each in (False, True)
    ]
