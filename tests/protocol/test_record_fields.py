"""Produce checks every field of every record, and the frames of compressed batches, as Kafka 4.4 does.

`make fuzz` runs many more rounds, with a new seed.
"""

from __future__ import annotations

import random
from collections import Counter

import pytest
from hypothesis import given

from kbroker.cooperative import run_now
from kbroker.errors import ErrorCode, KafkaError
from kbroker.protocol import compression, validation
from kbroker.protocol.compression import CODECS, GZIP, NONE, SCRATCH_BYTES, ZSTD, compress, decompress
from kbroker.protocol.fast_walk import SMALL_WINDOW_BYTES, STEP_HEADERS, STEP_RECORDS, WINDOW_BYTES, FastWalk
from kbroker.protocol.plain_walk import STEP_ITEMS
from kbroker.protocol.records import HEADER_BYTES, build_batch, decode_records, record, varint
from kbroker.protocol.usual_frames import has_only_standard_zstd_frames, has_valid_snappy_length
from kbroker.protocol.validation import BatchRules, NeedsPauses, check_produced, check_slices
from tests.support.batches import NOW, record_lists, topic_config, view_of, with_fields, writable
from tests.support.fuzzing import ROUNDS, SEED
from tests.support.odd_batches import (
    INVALID_FRAMES,
    LENIENT_FRAMES,
    MALFORMED_RECORDS,
    UNUSUAL_FRAMES,
    UNUSUAL_RECORDS,
    empty_headers,
    random_records,
    raw_record,
    sealed,
    sized,
    with_odd_record,
)

DEFAULT = BatchRules(topic_config())
COMPACTED = BatchRules(topic_config(cleanup_policy=frozenset({"compact"})))
POSITIONS = [(0, 2), (19, 20), (70, 100)]  # the index of the odd record, and the number of records
BODY = raw_record(0) + raw_record(1)


def outcome(check, batch):
    """Return the batch as the check has left it, or the error."""
    checked = view_of(batch)
    try:
        check(checked)
    except KafkaError as error:
        return error.code, error.message
    return bytes(checked.view)


def verdict(batch, rules=DEFAULT):
    """Return the outcome of the check, which must be the same with and without pauses."""
    paused = outcome(lambda each: run_now(check_slices(each, rules, NOW)), batch)
    try:
        assert paused == outcome(lambda each: check_produced(each.view, rules, NOW), batch)
    except NeedsPauses:
        assert isinstance(next(check_slices(view_of(batch), rules, NOW)), int)
    return paused


@pytest.mark.parametrize("name", MALFORMED_RECORDS)
def test_a_malformed_record_is_rejected_with_its_index_and_field(name):
    fields, field = MALFORMED_RECORDS[name]
    for codec in CODECS.values():
        for index, count in POSITIONS:
            code, message = verdict(with_odd_record(fields, index, count, codec))

            assert ErrorCode.INVALID_RECORD == code
            assert message.startswith(f"Record {index} is malformed")
            assert field in message


@pytest.mark.parametrize("name", UNUSUAL_RECORDS)
def test_an_unusual_record_that_kafka_accepts_is_accepted_unchanged(name):
    for codec in CODECS.values():
        for index, count in POSITIONS:
            batch = with_odd_record(UNUSUAL_RECORDS[name], index, count, codec)

            assert batch == verdict(batch)


def test_a_length_that_overflows_32_bits_is_rejected():
    """Kafka drops the excess bits and accepts the record."""
    batch = with_odd_record({"value": varint(3 + 2**31) + b"abc"}, 0, 1)

    assert "its value length is not a valid 32-bit varint" in verdict(batch)[1]


@pytest.mark.parametrize("codec", CODECS.values(), ids=CODECS)
def test_a_wrong_offset_delta_is_rejected_only_in_a_compressed_batch_or_a_compacted_topic(codec):
    batch = with_odd_record({"offset": varint(0)}, 3, 5, codec)
    rejected = ErrorCode.INVALID_RECORD, "Record 3 is malformed: its offset delta is 0 instead of 3."

    assert (rejected if codec else batch) == verdict(batch)
    assert rejected == verdict(batch, COMPACTED)


@pytest.mark.parametrize("codec", [NONE, GZIP])
def test_batch_level_validation_accepts_a_malformed_record(codec):
    batch = with_odd_record({"headers": varint(-1)}, 0, 1, codec)

    assert batch == verdict(batch, BatchRules(topic_config(), walk=False))


@pytest.mark.parametrize("name", INVALID_FRAMES)
def test_a_frame_that_kafka_cannot_decompress_is_rejected(name):
    codec, frame_of = INVALID_FRAMES[name]

    code, message = verdict(sealed(frame_of(BODY), 2, codec))

    assert ErrorCode.INVALID_RECORD == code
    assert "cannot be decompressed" in message


@pytest.mark.parametrize(
    "name", [name for name, (codec, _) in LENIENT_FRAMES.items() if codec in (GZIP, ZSTD)]
)
def test_an_invalid_frame_is_also_rejected_beyond_the_scratch_buffer(name):
    codec, frame_of = LENIENT_FRAMES[name]
    large = compress(codec, raw_record(value=sized(bytes(SCRATCH_BYTES))))

    assert "cannot be decompressed" in verdict(sealed(large + frame_of(BODY), 3, codec))[1]


@pytest.mark.parametrize("name", LENIENT_FRAMES)
def test_a_stored_frame_that_produce_rejects_is_still_decompressed(name):
    codec, frame_of = LENIENT_FRAMES[name]

    assert BODY == decompress(codec, frame_of(BODY))


@pytest.mark.parametrize("name", UNUSUAL_FRAMES)
def test_an_unusual_frame_that_kafka_accepts_is_accepted(name):
    codec, frame_of = UNUSUAL_FRAMES[name]
    batch = sealed(frame_of(BODY), 2, codec)

    assert batch == verdict(batch)


def test_the_snappy_length_is_checked_regardless_of_the_version_of_cramjam():
    assert has_valid_snappy_length(memoryview(b"\x81\x80\x80\x80\0"))
    assert not has_valid_snappy_length(memoryview(b"\x81\x80\x80\x80\x80\0"))


@pytest.mark.parametrize(
    "header",
    [b"\0\0", b"\x20\5", b"\x01\0\0", b"\x22\0\0\5", b"\x83" + bytes(5) + b"\5\0\0\0", b"\xe0\5" + bytes(7)],
)
def test_the_end_of_a_zstd_frame_is_found_with_any_optional_fields(header):
    blocks = b"\x10\0\0ab" + b"\x1b\0\0c"  # a raw block, and a run of three bytes
    frame = b"\x28\xb5\x2f\xfd" + header + blocks
    with_checksum = frame[:4] + bytes([header[0] | 4]) + frame[5:] + bytes(4)

    assert b"abccc" == decompress(ZSTD, frame)
    assert has_only_standard_zstd_frames(memoryview(with_checksum + frame))
    assert not any(has_only_standard_zstd_frames(memoryview(frame[:end])) for end in range(1, len(frame)))


def test_strict_gzip_reads_a_member_that_spans_many_chunks():
    content = random.Random(1).randbytes(100_000) + bytes(SCRATCH_BYTES)

    with compression.decompressed(GZIP, compress(GZIP, content, 1), len(content), is_strict=True) as plain:
        assert content == bytes(plain)


def walked(batch):
    """Return the finished fast walk over an uncompressed batch."""
    walk = FastWalk(memoryview(batch), HEADER_BYTES, view_of(batch).count)
    while walk.step(3):
        pass
    return walk


@given(record_lists())
def test_the_fast_walk_accepts_all_correctly_encoded_records(records):
    batch = build_batch(records)
    deltas = [each.timestamp - view_of(batch).base_timestamp for each in records]

    walk = walked(batch)

    assert (True, False) == (walk.is_complete, walk.has_wrong_offset)
    assert (min(deltas), max(deltas)) == (walk.oldest_delta, walk.newest_delta)
    assert any(each.key is None for each in records) == walk.has_null_key


@pytest.mark.parametrize("window_bytes, count", [(SMALL_WINDOW_BYTES, 1), (WINDOW_BYTES, 20)])
def test_the_fast_walk_accepts_a_record_wherever_its_window_ends(window_bytes, count):
    second = record(key=bytes(20_000), timestamp=2**50)
    for size in range(window_bytes - 80, window_bytes):
        first = record(bytes(size), headers=[("h", b"v")])

        assert walked(build_batch([first, second, *[record()] * count])).is_complete, size


def test_random_records_get_the_verdict_of_the_plain_walk_and_agree_with_the_decoder():
    chance, seen = random.Random(SEED), Counter()
    limited = BatchRules(topic_config(message_timestamp_before_max_ms=60, max_decompressed_message_bytes=500))

    for _ in range(ROUNDS):
        (body, count), codec = random_records(chance), chance.choice([NONE, NONE, *CODECS.values()])
        batch = sealed(compress(codec, body), count, codec)
        if chance.random() < 0.1:
            batch = with_fields(batch, base_timestamp=chance.choice([-1, -(2**63), 2**63 - 1]))
        rules = chance.choice([DEFAULT, DEFAULT, COMPACTED, limited])

        def check_plainly(each, body=body, rules=rules):
            run_now(validation.check_plainly(each, memoryview(body), rules, NOW))

        expected = outcome(check_plainly, batch)
        assert expected == verdict(batch, rules), (SEED, body[:400].hex())
        is_accepted = isinstance(expected, bytes)
        seen[is_accepted] += 1
        if is_accepted:  # our decoder differs in one respect: it treats only -1 as null
            decoded = outcome(lambda each: list(decode_records(each, name_errors="replace")), batch)
            assert batch == decoded or " of -" in decoded[1], (SEED, body[:400].hex())
    assert min(seen[True], seen[False]) > ROUNDS / 5


@pytest.mark.parametrize("codec", [NONE, ZSTD])
@pytest.mark.parametrize(
    "count, fields, pauses_min",
    [
        (1, {"headers": empty_headers(3 * STEP_HEADERS)}, 3 * STEP_HEADERS // STEP_ITEMS),
        (40, {"headers": empty_headers(STEP_HEADERS // 10)}, 3),
        (STEP_RECORDS, {"key": varint(-2)}, 3),
    ],
    ids=["headers in one record", "headers in many records", "unusual records"],
)
def test_a_check_that_takes_longer_than_its_record_count_suggests_pauses(codec, count, fields, pauses_min):
    body = b"".join(raw_record(index, **fields) for index in range(count))
    batch = sealed(compress(codec, body), count, codec)

    with pytest.raises(NeedsPauses):
        check_produced(writable(batch), DEFAULT, NOW)
    assert pauses_min <= len(list(check_slices(view_of(batch), DEFAULT, NOW)))
