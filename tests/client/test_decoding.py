"""The decoders: what real serializers write, ambiguous bytes, limits, and damaged input."""

import gzip
import json
import tracemalloc
from datetime import UTC, datetime
from types import SimpleNamespace
from uuid import UUID

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from kbroker.client.decoding.decoded import Decoded, Form
from kbroker.client.decoding.formats import UNPACKED_BYTES_MAX
from kbroker.client.decoding.internal_topics import TOPICS
from kbroker.client.decoding.names import FORMATS
from kbroker.client.decoding.records import RecordDecoder
from kbroker.client.search.record_filters import ByExpression, ByText
from kbroker.protocol.records import Record, encode_records
from tests.support.encoded import damaged, documents, encoded, seeded
from tests.support.serialized import JAVA

FRAME = b"\0\0\0\x12\x67"  # schema 4711
AN_ID = UUID("123e4567-e89b-42d3-a456-426614174000")
OFFSET_KEY = b"\0\1\0\7billing\0\6orders\0\0\0\2"
OFFSET_VALUE = b"\0\3" + (42).to_bytes(8) + b"\0\0\0\5\0\0" + (1000).to_bytes(8)


def record(value, key=None):
    return Record(0, 0, key, value, ())


def decoded(value, value_as="auto"):
    return RecordDecoder(value_as=value_as).value(record(value))


def short(each):
    return repr(each)[:24]


@pytest.mark.parametrize(
    "value, formats, text",
    [
        (b"plain", "text", "plain"),
        (json.dumps(["Größe", "注文 😀", float("nan")]).encode(), "json", '["Größe", "注文 😀", NaN]'),
        (
            rb'["a\/b", "\\u00e9", "\u0022\u000a\u202e\ud800"]',
            "json",
            r'["a/b", "\\u00e9", "\u0022\u000a\u202e\ud800"]',
        ),
        ("[1.10]".encode("utf-8-sig"), "json", "[1.10]"),
        (JAVA["integer"], "int32 json", "1003"),
        (JAVA["long"], "int64 json", "1234567"),
        (b"\xff" * 8, "int64 json", "-1"),
        (JAVA["uuid"], "text", str(AN_ID)),
        (JAVA["utf-16"], "utf-16 text", "Größe 42"),
        ('{"a": 1}'.encode("utf-16-le"), "utf-16 json", '{"a": 1}'),
        (JAVA["connect-key"], "connect json", '{"id":1004}'),
        (b'{"schema": "v2", "payload": 1}', "json", '{"schema": "v2", "payload": 1}'),
        (b'{"schema": null, "payload": 1, "id": 2}', "json", '{"schema": null, "payload": 1, "id": 2}'),
        (FRAME + b'{"a":1}', "schema 4711 json", '{"a":1}'),
        (FRAME + b"\x02A", "schema 4711 hex", "00 00 00 12 67 02 41"),
        (gzip.compress(JAVA["connect-key"], mtime=0), "gzip connect json", '{"id":1004}'),
        (
            msgspec.msgpack.encode(
                {"raw": b"\0\xff", "at": datetime(2026, 1, 2, tzinfo=UTC), 7: float("inf")}
            ),
            "msgpack json",
            '{"raw": "00 ff", "at": "2026-01-02T00:00:00+00:00", "7": Infinity}',
        ),
    ],
    ids=short,
)
def test_the_automatic_choice_reads_what_serializers_write_and_says_what_it_took(value, formats, text):
    found = decoded(value)

    assert (formats, text) == (" ".join((*found.steps, found.form)), found.text)


@pytest.mark.parametrize(
    "value, value_as, text",
    [
        (JAVA["short"], "int", "-7"),
        (JAVA["time"], "int", "1795522981822"),
        (JAVA["float"], "float", "0.1"),
        (JAVA["double"], "float", "19.99"),
        (AN_ID.bytes, "uuid", str(AN_ID)),
        (msgspec.msgpack.encode([1, "a"]), "msgpack", '[1, "a"]'),
        ("заказ оплачен".encode("utf-16-be"), "utf-16", "заказ оплачен"),
        (b"\0\1\0\0\0[1]\n", "confluent", "[1]\n"),
    ],
    ids=short,
)
def test_bytes_that_would_need_a_guess_are_hex_until_their_format_is_chosen(value, value_as, text):
    assert (Form.HEX, text) == (decoded(value).form, decoded(value, value_as).text)


def test_eight_bytes_that_may_be_a_time_or_a_frame_name_both_and_are_a_time_in_a_header():
    assert (
        "it could be either the integer 1795522981822 or data with schema id 107021"
        == decoded(JAVA["time"]).reason
    )
    assert "1795522981822" == RecordDecoder().header(JAVA["time"]).text


@pytest.mark.parametrize(
    "value, value_as, reason",
    [
        (gzip.compress(bytes(UNPACKED_BYTES_MAX + 1), 1, mtime=0), "auto", "more than 4 MiB"),
        (gzip.compress(b"cut off", mtime=0)[:-3], "auto", "truncated"),
        (b"\x81\xa1a" * 200_000 + b"\1", "auto", "nested too deeply"),
        (b"[" * 500_000 + b"]" * 500_000, "json", "nested too deeply"),
        (b"\x81\xa1a\xdd\xff\xff\xff\xff", "auto", "not MessagePack"),
        (msgspec.msgpack.encode({"a": "x" * (1 << 20)}), "auto", "exceeds 1 MiB"),
        (b"[NaN" + b",[]" * 400_000 + b"]", "json", "exceeds 1 MiB"),
        (b"three", "int", "not 5"),
        (b"{}", "connect", "schema and payload"),
    ],
    ids=short,
)
def test_bytes_beyond_a_limit_or_of_another_format_are_hex_with_the_reason(value, value_as, reason):
    found = decoded(value, value_as)

    assert (Form.HEX, value) == (found.form, found.data)
    assert reason in found.reason


def test_a_gzip_bomb_is_not_unpacked_beyond_the_limit():
    bomb = gzip.compress(bytes(10 * UNPACKED_BYTES_MAX), 1)
    tracemalloc.start()
    try:
        decoded(bomb)
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()

    assert peak < 3 * UNPACKED_BYTES_MAX


@pytest.mark.parametrize("kind, text", [(ByText, "needle"), (ByExpression, "headers.needle")])
def test_a_search_does_not_unpack_the_gzip_of_headers(kind, text):
    bomb = gzip.compress(b"x" * UNPACKED_BYTES_MAX)
    many = record(b"")._replace(headers=tuple((f"h{number}", bomb) for number in range(10)))
    wanted = kind(text, RecordDecoder())
    tracemalloc.start()
    try:
        assert False is wanted.matches(0, many)
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()

    assert peak < UNPACKED_BYTES_MAX


def test_long_json_with_nan_is_text_with_the_reason():
    found = decoded(b"[NaN" + b",[]" * 400_000 + b"]")

    assert (Form.TEXT, True) == (found.form, "exceeds 1 MiB" in found.reason)


def test_the_decoder_of_a_schema_id_gets_the_content_of_its_frames_and_is_searched():
    decoders = {4711: lambda content: Decoded(Form.JSON, b'{"age": %d}' % content[0])}
    decoder = RecordDecoder(schemas=SimpleNamespace(of=lambda subject: decoders))
    framed, wanted = record(FRAME + b"\x2a"), ByText('"age": 42', decoder)

    assert Decoded(Form.JSON, b'{"age": 42}', ("schema 4711",)) == decoder.value(framed)
    assert wanted.may_match(encode_records([framed], 0))
    assert wanted.matches(0, framed)


def test_a_committed_offset_has_the_fields_of_its_version():
    decoder, commit = RecordDecoder("__consumer_offsets"), record(OFFSET_VALUE, OFFSET_KEY)

    assert {"group": "billing", "topic": "orders", "partition": 2} == json.loads(decoder.key(commit).text)
    assert {"offset": 42, "leader_epoch": 5, "metadata": "", "commit_timestamp": 1000} == json.loads(
        decoder.value(commit).text
    )


@seeded
@given(documents)
def test_a_document_is_the_same_in_every_format(document):
    stored = json.dumps(document)
    values = [
        stored.encode(),
        stored.encode("utf-16"),
        FRAME + stored.encode(),
        msgspec.msgpack.encode(document),
    ]

    for value in (*values, *map(gzip.compress, values)):
        assert stored == json.dumps(json.loads(decoded(value).text))


@seeded
@given(encoded | damaged())
def test_every_format_gives_valid_json_text_or_the_stored_bytes_for_damaged_input(value):
    for value_as in FORMATS:
        found = decoded(value, value_as)
        text = found.text.encode()

        if found.form is Form.JSON:
            json.loads(text)
        if found.form is Form.HEX and "gzip" not in found.steps:
            assert value == found.data


@seeded
@given(
    st.sampled_from(TOPICS),
    st.integers(0, 17),
    damaged(st.just(OFFSET_KEY[2:])),
    damaged(st.just(OFFSET_VALUE)) | st.binary().map(lambda rest: b"\0\0" + rest),
)
def test_a_damaged_record_of_an_internal_topic_is_json_or_hex_with_a_reason(topic, key_type, key, value):
    decoder, stored = RecordDecoder(topic), record(value, key_type.to_bytes(2) + key)

    for found in (decoder.key(stored), decoder.value(stored)):
        assert found.reason if found.form is Form.HEX else isinstance(json.loads(found.text), dict)
