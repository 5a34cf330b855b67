"""All writers and readers of records agree with the general codec, on valid and malformed batches.

`make fuzz` runs the comparison of the readers with many examples from a new seed.
"""

from __future__ import annotations

from itertools import product

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from kbroker.client.consuming.batches import Damaged, body_of, records_and_damage, records_of, values_of
from kbroker.coordination import record_building
from kbroker.coordination.newest_records import KeyRules, NewestRecords
from kbroker.coordination.plain_batches import take_plain
from kbroker.errors import KafkaError
from kbroker.protocol import compression
from kbroker.protocol.fast_records import (
    decode_values,
    encode_pairs,
    encode_values,
    has_negative_timestamp_delta,
    has_schema_id,
    has_two_zeros_in_a_part,
)
from kbroker.protocol.records import (
    Record,
    append_varint,
    build_batch,
    decode_records,
    encode_headers,
    encode_records,
    read_varint,
    seal_batch,
    varint,
)
from kbroker.protocol.walking import check_lengths
from kbroker.storage.compaction.records import index_keys
from tests.support.batches import NOW, OVERLONG_VALUE, headers, payloads, view_of
from tests.support.encoded import seeded

BYTES = payloads.map(lambda data: data or b"")
MANY = [b"%d" % number for number in range(8_300)]  # deltas of one, two and three bytes
RECORDS = st.builds(
    Record,
    st.just(-1),
    st.sampled_from([0, 1, 64, 8192]) | st.integers(0, 2**62),
    payloads,
    payloads,
    st.just(()) | headers | st.builds(lambda value: (("n" * 64, value),), payloads),
)


def batch_of(body, count, codec=compression.NONE):
    stored = compression.compress(codec, body)
    return view_of(
        seal_batch(stored, count, attributes=codec, base_timestamp=0, max_timestamp=0, base_offset=40)
    )


# --- writers


@pytest.mark.slow
@given(st.lists(BYTES, min_size=1, max_size=100), headers)
@example(MANY, ())
@example([b"x" * length for length in (0, 50, 57, 58, 63, 64, 2047, 2048, 8_184, 8_185, 1 << 20)], ())
def test_values_are_encoded_as_by_the_general_encoder(values, headers):
    expected = encode_records([Record(-1, 5, None, value, headers) for value in values], 5)

    assert expected == encode_values(values, encode_headers(headers))
    assert values == decode_values(expected, len(values))


@given(st.lists(st.tuples(BYTES, payloads), min_size=1, max_size=100), headers)
@example([(each, each) for each in MANY], ())
@example([(b"x" * length, b"y" * length) for length in (0, 63, 64, 1020, 2047, 2048, 8_192, 1 << 20)], ())
def test_keys_and_values_are_encoded_as_by_the_general_encoder(pairs, headers):
    expected = encode_records([Record(-1, 5, key, value, headers) for key, value in pairs], 5)

    assert expected == encode_pairs(pairs, encode_headers(headers))
    assert [value for _, value in pairs] == decode_values(expected, len(pairs))


@pytest.mark.parametrize("codec", compression.CODEC_NAMES)
def test_a_coordinator_builds_the_batch_that_the_general_encoder_builds(codec):
    pairs = [(b"a", b"1"), (b"b", None)]
    records = [Record(-1, NOW, key, value) for key, value in pairs]
    producer = {"producer_id": 7, "producer_epoch": 2, "base_sequence": 0, "transactional": True}

    assert build_batch(records, codec=codec) == record_building.build(pairs, NOW, codec)
    assert build_batch(records, codec=codec, **producer) == record_building.build(pairs, NOW, codec, 7, 2)


@given(st.integers(-100, 9000) | st.integers(-(2**63), 2**63 - 1))
@example(63)
@example(64)
@example(8191)
@example(8192)
def test_both_ways_to_write_a_varint_agree(value):
    appended = bytearray()
    append_varint(appended, value)

    assert appended == varint(value)


# --- readers

NOISE = [b"", b"\0", b"\1", b"\2", b"\3", b"\x7e", b"\x80", b"\x81\0", b"\xff", b"\x80" * 10]


@st.composite
def changed(draw, data):
    """Replace up to one byte, mostly among the lengths at either end."""
    places = st.integers(0, 8) | st.integers(-8, -1) | st.integers(0, 1 << 16)
    at = draw(places) % (len(data) + 1)
    return (
        data[:at]
        + draw(st.sampled_from(NOISE) | st.binary(min_size=1, max_size=1))
        + data[at + draw(st.integers(0, 1)) :]
    )


@st.composite
def bodies(draw):
    """A body and its count. Most damage is inside a record whose length is right, since brokers accept that."""
    records, body = draw(st.lists(RECORDS, min_size=1, max_size=4)), b""
    for delta, each in enumerate(records):
        whole = encode_records([each], 0, [delta])
        fields = whole[read_varint(whole, 0)[1] :]
        if draw(st.integers(0, 3)) == 0:
            fields = draw(changed(fields))
        body += varint(len(fields)) + fields
    if draw(st.integers(0, 7)) == 0:
        body = draw(changed(body))
    return body, len(records) + draw(st.sampled_from([0] * 14 + [-1, 1]))


def by_the_book(body, count):
    """Read records as the protocol's page defines them, each from a copy of its bytes. None stands for a damaged one.

    Returns None if the records do not fill the body.
    """

    def number(data):
        value, size = read_varint(bytes(data[:10]), 0)
        del data[:size]
        return value

    def field(data):
        length = number(data)
        if not -1 <= length <= len(data):
            raise ValueError(length)
        return None if length < 0 else bytes(data.pop(0) for _ in range(length))

    def record(data):
        try:
            data.pop(0)
            timestamp, offset, key, value = number(data), 40 + number(data), field(data), field(data)
            count = number(data)
            pairs = [(field(data).decode(errors="replace"), field(data)) for _ in range(count)]
        except (AttributeError, IndexError, ValueError):
            return None
        return None if data or count < 0 else Record(offset, timestamp, key, value, tuple(pairs))

    rest = bytearray(body)
    try:
        records = [record(bytearray(field(rest))) for _ in range(count)]
    except (IndexError, TypeError, ValueError):
        return None
    return None if rest else records


def attempt(read, error):
    try:
        return read()
    except error:
        return None


@seeded
@given(
    bodies() | st.tuples(st.binary(max_size=30), st.integers(0, 3)),
    st.sampled_from(list(compression.CODEC_NAMES)),
)
@example((OVERLONG_VALUE + encode_records([Record(-1, 0, None, b"next")], 0, [1]), 2), compression.NONE)
def test_all_readers_agree_on_valid_and_malformed_batches(given, codec):
    compare_readers(*given, codec)


def test_all_readers_agree_on_a_record_that_is_changed_at_any_byte():
    sound = encode_records([Record(-1, 0, b"k", b"next")], 0, [1])
    fields = encode_records([Record(-1, 70, b"k", b"v", (("h", b"1"), ("", None)))], 0)[1:]

    for at, noise, dropped in product(range(len(fields) + 1), NOISE, (0, 1)):
        other = fields[:at] + noise + fields[at + dropped :]
        compare_readers(varint(len(other)) + other + sound, 2, compression.NONE)


def compare_readers(body, count, codec):
    batch, plain = batch_of(body, count, codec), batch_of(body, count)
    framed = by_the_book(body, count)
    records = None if framed is None or None in framed else framed
    values = None if records is None else [each.value for each in records]

    assert records == attempt(lambda: list(decode_records(batch, name_errors="replace")), KafkaError)
    assert attempt(lambda: list(decode_records(batch)), KafkaError) in (records, None)
    assert records == attempt(lambda: records_of(batch, body_of(batch)), Damaged)
    assert values == attempt(lambda: values_of(batch, body_of(batch)), Damaged)
    assert decode_values(body, count) in (values, None)
    if framed is not None:
        readable, damaged = records_and_damage(batch, body)
        assert ([each for each in framed if each], framed.count(None)) == (readable, len(damaged))

    # The scanners of the broker leave batches to the general decoder, or look at some fields only.
    scanned, expected = NewestRecords(KeyRules()), NewestRecords(KeyRules())
    if take_plain(bytes(plain.view), 0, scanned) and records is not None:
        for each in records:
            expected.take(each.key, each.value, -1)
        assert list(expected.drain()) == list(scanned.drain())
    if records is not None and [each.offset for each in records] == list(range(40, 40 + count)) and count:
        check_lengths(batch, compression.DECOMPRESSED_BYTES_MAX)
        latest = {}
        index_keys(body, 0, count, 40, count - 1, latest)
        newest = {each.key: each.offset for each in records if each.key is not None}
        assert sorted(newest.values()) == sorted(latest.values())


def test_a_damaged_record_of_a_compacted_batch_is_named_by_its_own_offset():
    body = encode_records([Record(-1, 0, b"k", b"abc")] * 3, 0, [0, 5, 9]).replace(b"\x06abc", b"\x0aabc", 2)
    batch = view_of(
        seal_batch(
            body, 3, attributes=0, base_timestamp=0, max_timestamp=0, base_offset=40, last_offset_delta=9
        )
    )

    records, damaged = records_and_damage(batch, body)

    assert ([49], [range(40, 41), range(45, 46)]) == (
        [each.offset for each in records],
        [each.offsets for each in damaged],
    )
    assert "the record at offset 45 is damaged: value of 5 bytes does not fit in the 4 bytes left" == str(
        damaged[1]
    )


def test_a_wrong_length_damages_the_rest_of_its_batch():
    body = encode_values([b"a", b"b", b"c"]).replace(b"\x0e\0\0\x02", b"\x7e\0\0\x02")

    records, [damage] = records_and_damage(batch_of(body, 3), body)

    assert ([b"a"], range(41, 43)) == ([each.value for each in records], damage.offsets)


def test_the_client_reads_a_header_name_that_is_not_utf_8():
    body = encode_values([b"v"], b"\x02\x02\xff\x01")

    assert [Record(40, 0, None, b"v", (("\ufffd", None),))] == records_of(batch_of(body, 1), body)


def test_append_time_is_the_batchs():
    batch = view_of(build_batch([Record(-1, 7, None, b"x")], append_time_ms=99, base_offset=40))

    assert [Record(40, 99, None, b"x", ())] == records_of(batch, body_of(batch))


def test_a_damaged_batch_is_not_read():
    raw = bytearray(build_batch([Record(-1, 7, None, b"x")]))
    raw[-2] ^= 1

    with pytest.raises(Damaged, match="its checksum does not match"):
        body_of(view_of(raw))


PARTS = st.none() | st.lists(st.sampled_from([b"\0", b"a", b"a" * 70, b"a" * 9000]), max_size=3).map(b"".join)


@given(st.lists(st.tuples(st.sampled_from([0, 0, 1, 500]), PARTS, PARTS), min_size=1, max_size=4))
def test_two_zeros_in_a_key_or_value_are_never_overlooked(parts):
    body = encode_records([Record(-1, *each) for each in parts], 0)
    data = [each for _, *both in parts for each in both if each is not None]

    if any(b"\0\0" in each for each in data):
        assert has_two_zeros_in_a_part(body)
    elif all(each and 0 not in each for each in data):
        assert not has_two_zeros_in_a_part(body)


@pytest.mark.parametrize("size", [0, 100, 9000])
@pytest.mark.parametrize(
    ("part", "expected"),
    [
        (b"\0\0\0\0\7", True),
        (b"\0\0\0\1\0abcd", True),
        (b"\0\0\1\0\0" + bytes(9000), True),
        (b"\0\0\0\0\7abc", False),
        (b"\0\0\0\0\0abcd", False),
        (b"\0\1\0\0\7abcd", False),
        (b"\1\0\0\0\7abcd", False),
        (b"\0\0\0\7", False),
        (b"", False),
        (None, False),
    ],
    ids=lambda each: repr(each)[:40],
)
def test_a_schema_id_is_found_only_in_the_parts_that_are_asked_for(size, part, expected):
    before = [Record(-1, 70_000, b"k" * size, b"v" * size)] * 70
    in_key, in_value = (
        encode_records([*before, Record(-1, 0, *parts)], 0) for parts in ((part, None), (b"k" * size, part))
    )

    assert [expected, False] == [has_schema_id(body, True, False, 8, b"k") for body in (in_key, in_value)]
    assert [False, expected] == [has_schema_id(body, False, True, 8, b"k") for body in (in_key, in_value)]


@pytest.mark.parametrize("size", [0, 100, 9000])
@pytest.mark.parametrize("delta", [-70_000, -1, 0, 1, 70_000])
def test_a_negative_timestamp_delta_is_found_in_a_later_record(size, delta):
    body = encode_records([Record(-1, NOW + each, None, bytes(size)) for each in (0, 1, delta)], NOW)

    assert (delta < 0) is has_negative_timestamp_delta(body)


@pytest.mark.parametrize("kept", [-1, 12])
def test_a_truncated_body_may_have_a_schema_id_or_a_negative_timestamp_delta(kept):
    body = encode_records([Record(-1, 0, None, b"text")] * 2, 0)[:kept]

    assert (True, True) == (has_schema_id(body, True, False, 8, b"k"), has_negative_timestamp_delta(body))
