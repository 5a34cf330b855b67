"""The quick check of small compressed batches accepts what stock clients send, and changes no verdict.

`make fuzz` runs many more rounds, with a new seed.
"""

from __future__ import annotations

import gzip
import random
import tracemalloc
import zlib
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from struct import pack

import cramjam
import pytest

from kbroker.cooperative import run_now
from kbroker.errors import KafkaError
from kbroker.protocol import compression
from kbroker.protocol.compression import GZIP, LZ4, SNAPPY, ZSTD, compress, decompress
from kbroker.protocol.records import HEADER_BYTES, build_batch, record
from kbroker.protocol.usual_frames import CONTENT_BYTES_MAX, decompress_small
from kbroker.protocol.validation import BatchRules, check_header, check_produced, check_slices
from tests.support.batches import HOUR, NOW, topic_config, view_of, with_fields, with_records, writable
from tests.support.fuzzing import ROUNDS, SEED, mutated


def streamed(compressor, content):
    compressor.compress(content)
    return bytes(compressor.finish())


FRAMINGS = {
    "gzip": (GZIP, lambda content: gzip.compress(content, 1, mtime=0)),
    "raw snappy": (SNAPPY, lambda content: bytes(cramjam.snappy.compress_raw(content))),
    "snappy in blocks": (SNAPPY, lambda content: compress(SNAPPY, content)),
    "lz4": (LZ4, lambda content: compress(LZ4, content)),
    "lz4 with a checksum": (
        LZ4,
        lambda content: streamed(
            cramjam.lz4.Compressor(level=1, content_checksum=True, block_linked=False), content
        ),
    ),
    "zstd with a size": (ZSTD, lambda content: compress(ZSTD, content)),
    "zstd as a stream": (ZSTD, lambda content: streamed(cramjam.zstd.Compressor(level=1), content)),
}
CONFIGS = [
    topic_config(cleanup_policy=frozenset({"compact"})),
    topic_config(cleanup_policy=frozenset({"compact"}), message_timestamp_type="LogAppendTime"),
    topic_config(message_timestamp_type="LogAppendTime"),
    topic_config(message_timestamp_before_max_ms=60),
    topic_config(message_timestamp_after_max_ms=60),
    topic_config(max_decompressed_message_bytes=100),
    topic_config(max_message_bytes=400, compression_type="uncompressed"),
]


@pytest.mark.parametrize("framing", FRAMINGS)
@pytest.mark.parametrize("policy", ["delete", "compact"])
@pytest.mark.parametrize("count", [1, 15, 200], ids=["one record", "one block", "several blocks"])
def test_a_usual_batch_is_accepted_without_the_general_decoder(framing, policy, count, monkeypatch):
    codec, frame_of = FRAMINGS[framing]
    plain = build_batch([record(b"v" * 1000, key=b"k", timestamp=NOW + n) for n in range(count)])
    batch = with_records(with_fields(plain, attributes=codec), frame_of(plain[HEADER_BYTES:]))
    rules = BatchRules(topic_config(cleanup_policy=frozenset({policy})))
    monkeypatch.delattr(compression, "decompressed")

    assert batch == check_produced(writable(batch), rules, NOW).view


@pytest.mark.parametrize("framing", FRAMINGS)
def test_content_beyond_the_buffer_is_left_to_the_general_decoder(framing):
    codec, frame_of = FRAMINGS[framing]
    fits, exceeds = bytes(CONTENT_BYTES_MAX), bytes(CONTENT_BYTES_MAX + 1)

    assert fits == decompress_small(codec, memoryview(frame_of(fits)))
    assert b"" == decompress_small(codec, memoryview(frame_of(exceeds)))
    assert exceeds == decompress(codec, frame_of(exceeds))


@pytest.mark.parametrize("claimed", [0, 100, 8 << 20])
def test_a_gzip_bomb_is_not_unpacked_whatever_size_it_claims(claimed):
    bomb = memoryview(gzip.compress(bytes(8 << 20), 1)[:-4] + pack("<I", claimed))
    decompress_small(GZIP, bomb)  # imports the library

    tracemalloc.start()
    try:
        assert b"" == decompress_small(GZIP, bomb)
        assert tracemalloc.get_traced_memory()[1] < CONTENT_BYTES_MAX
    finally:
        tracemalloc.stop()


def test_gzip_with_a_symbol_that_zlib_refuses_is_refused():
    """Java reads gzip with zlib. Some faster libraries read the reserved length 286 as 285."""
    content = b"a" * 259

    def member(length_symbol):
        bits = f"110{0x30 + content[0]:08b}{length_symbol - 280 + 0xC0:08b}"  # then distance 1 and the end, all zeros
        return gzip.compress(b"")[:10] + pack("<III", int(bits[::-1], 2), zlib.crc32(content), len(content))

    assert content == decompress_small(GZIP, memoryview(member(285)))
    with pytest.raises(KafkaError, match="gzip cannot be decompressed"):
        decompress(GZIP, member(286))


def test_threads_do_not_see_each_others_content():
    contents = [bytes([n]) * 200_000 for n in range(100)]
    frames = [memoryview(compress(ZSTD, content)) for content in contents]

    with ThreadPoolExecutor(4) as pool:
        assert contents == list(pool.map(decompress_small, [ZSTD] * len(frames), frames))


def random_case(chance):
    """Return a batch with a right CRC, whose header, frame or records may have flaws, and the rules of its topic."""

    def mostly(usual, *others):
        return usual if chance.random() < 0.85 else chance.choice(others)

    count = mostly(chance.randrange(1, 5), 64, 65)
    late_ms = mostly(63, 64, 8191, 8192, 2 * HOUR)
    large = mostly(200, 8185, 70_000)
    plain = build_batch(
        [
            record(
                chance.randbytes(1) * mostly(chance.randrange(70), large),
                key=mostly(b"k", b"", None),
                timestamp=NOW + mostly(0, 1, -1, late_ms, -late_ms),
            )
            for _ in range(count)
        ]
    )
    content = plain[HEADER_BYTES:]
    content = mostly(content, mutated(chance, content), mutated(chance, content[:6]) + content[6:], b"")
    codec, frame_of = chance.choice(list(FRAMINGS.values()))
    frame = frame_of(content)
    flipped = bytearray(frame)
    flipped[chance.randrange(-12, 40) % len(frame)] ^= 1 << chance.randrange(8)
    frame = mostly(
        mostly(frame, bytes(flipped), mutated(chance, frame)), frame * 2, frame + b"\0", frame[:-1]
    )
    count, newest = mostly(count, count + 1, count - 1), view_of(plain).max_timestamp
    header = with_fields(
        plain,
        attributes=mostly(codec, *range(8)),
        count=count,
        last_offset_delta=count - 1,
        max_timestamp=mostly(newest, -1, newest - 1, newest + 1, -(2**63)),
    )
    config = chance.choice([topic_config(), chance.choice(CONFIGS)])
    decompressed_max = mostly(16 << 20, len(content), max(len(content) - 1, 0))
    return with_records(header, frame), BatchRules(config, decompressed_max, mostly(True, False))


def check_generally(view, rules, now_ms):
    batch = check_header(view, rules.config)
    run_now(check_slices(batch, rules, now_ms))


def verdict(check, batch, rules):
    view = writable(batch)
    try:
        check(view, rules, NOW)
    except KafkaError as error:
        return error.code.name, error.message, getattr(error, "record_errors", None)
    return ("accepted" if view == batch else "corrected"), bytes(view)


def test_every_batch_gets_the_verdict_of_the_general_decoder(monkeypatch):
    chance, verdicts = random.Random(SEED), Counter()

    for _ in range(3 * ROUNDS):
        batch, rules = random_case(chance)
        with monkeypatch.context() as patch:
            patch.setattr(compression, "decompress_into", lambda codec, data, out: 0)
            expected = verdict(check_generally, batch, rules)
        verdicts[expected[0]] += 1

        assert expected == verdict(check_produced, batch, rules), (SEED, batch[:400].hex())
    assert {"accepted", "corrected", "INVALID_RECORD", "INVALID_TIMESTAMP", "MESSAGE_TOO_LARGE"} == set(
        verdicts
    )
    assert verdicts["accepted"] > ROUNDS / 2
