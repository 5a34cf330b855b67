"""Records and compressed frames that no correct producer sends, built field by field."""

from __future__ import annotations

import gzip
import time
import zlib
from collections.abc import Callable
from random import Random
from struct import pack

import cramjam

from kbroker.protocol.compression import GZIP, LZ4, NONE, SNAPPY, ZSTD, compress
from kbroker.protocol.messages.fetch import FetchPartition, FetchRequest, FetchTopic
from kbroker.protocol.records import seal_batch, varint
from kbroker.protocol.usual_frames import XERIAL_HEADER, XERIAL_MAGIC
from tests.support.batches import HOUR, NOW, with_fields
from tests.support.fuzzing import mutated
from tests.support.raw_client import RawClient, address_of, produce_request

UNCHECKED = {"kbroker.produce.validation": "batch"}


def store_unchecked(broker, topic: str, batch: bytes) -> None:
    """Store a malformed batch in partition 0 of an uncompacted topic. The broker needs the config UNCHECKED."""
    recent_ms = int(time.time() * 1000) + HOUR // 2  # the broker checks a batch that is older than a minute
    with RawClient(address_of(broker.bootstrap_servers)) as client:
        response = client.ask(produce_request(topic, with_fields(batch, max_timestamp=recent_ms)), 9)
    assert 0 == response.responses[0].partition_responses[0].error_code


def store_with_binary_header_name(broker, topic: str) -> bytes:
    """Store a record with two header names that are not UTF-8 in partition 0. Return its encoded headers."""
    pairs = [(b"caf\xc3", b"\xa9"), (b"source", b"web"), (b"\xff", b"v")]
    headers = varint(len(pairs)) + b"".join(sized(name) + sized(value) for name, value in pairs)
    batch = sealed(raw_record(headers=headers), 1, timestamp=int(time.time() * 1000))
    with RawClient(address_of(broker.bootstrap_servers)) as client:
        response = client.ask(produce_request(topic, batch), 9)
    assert 0 == response.responses[0].partition_responses[0].error_code
    return headers


def stored_bytes(broker, topic: str) -> bytes:
    """Return the batches of partition 0, as a consumer receives them."""
    wanted = FetchTopic(topic=topic, partitions=[FetchPartition(partition=0, partition_max_bytes=1 << 20)])
    with RawClient(address_of(broker.bootstrap_servers)) as client:
        response = client.ask(FetchRequest(topics=[wanted]), 12)
    return bytes(response.responses[0].partitions[0].records)


def sized(content: bytes) -> bytes:
    """Return the content with its length in front."""
    return varint(len(content)) + content


def padded(number: int, width: int) -> bytes:
    """Return a varint that is padded to `width` bytes, or by one byte if it is already that wide."""
    return bytes(byte | 0x80 for byte in varint(number)).ljust(width - 1, b"\x80") + b"\0"


def empty_headers(count: int) -> bytes:
    """Return a header count and that many headers, each with an empty key and a null value."""
    return varint(count) + b"\0\1" * count


def raw_record(index: int = 0, **encoded: bytes) -> bytes:
    """Return a record whose outer length is correct, with the given bytes in place of some valid fields."""
    fields = {
        "attributes": b"\0",
        "timestamp": b"\0",
        "offset": varint(index),
        "key": sized(b"k"),
        "value": sized(b"abc"),
        "headers": b"\0",
    }
    return sized(b"".join((fields | encoded).values()))


def sealed(frame: bytes, count: int, codec: int = NONE, timestamp: int = NOW) -> bytes:
    """Return a batch with a valid header and CRC around any bytes."""
    return seal_batch(frame, count, attributes=codec, base_timestamp=timestamp, max_timestamp=timestamp)


def with_odd_record(fields: dict[str, bytes], index: int, count: int, codec: int = NONE) -> bytes:
    """Return a batch of `count` records, in which the record at `index` has the given fields."""
    body = b"".join(raw_record(each, **(fields if each == index else {})) for each in range(count))
    return sealed(compress(codec, body), count, codec)


# Records that Kafka 4.4 rejects, and the field that our error names.
MALFORMED_RECORDS = {
    "value shorter than its length": ({"value": varint(5) + b"abc"}, "value length"),
    "value longer than its length": ({"value": varint(1) + bytes(4)}, "value length"),
    "key beyond the record": ({"key": varint(40) + b"k"}, "key length"),
    "no header count": ({"headers": b""}, "header count"),
    "missing header": ({"headers": varint(2) + sized(b"h") + sized(b"v")}, "key length of header 1"),
    "negative header count": ({"headers": varint(-1)}, "header count"),
    "null header key": ({"headers": varint(1) + varint(-1) + sized(b"v")}, "key length of header 0"),
    "header value beyond the record": ({"headers": b"\2\0" + varint(9)}, "value length of header 0"),
    "byte after the last header": ({"headers": empty_headers(1) + b"\0"}, "after its headers"),
    "offset delta of six bytes": ({"offset": padded(0, 6)}, "offset delta"),
    "value length of six bytes": ({"value": padded(0, 6)}, "value length"),
    "timestamp delta of eleven bytes": ({"timestamp": padded(0, 11)}, "timestamp delta"),
}

# Records that Kafka 4.4 accepts.
UNUSUAL_RECORDS = {
    "key length of -2": {"key": varint(-2)},
    "value length of -100": {"value": varint(-100)},
    "header value length of -2": {"headers": b"\2\0" + varint(-2)},
    "padded value length": {"value": padded(3, 5) + b"abc"},
    "padded header count": {"headers": padded(0, 2)},
    "padded timestamp delta": {"timestamp": padded(0, 10)},
    "header key that is not UTF-8": {"headers": varint(1) + sized(b"\xff") + sized(b"v")},
    "200 headers with empty keys": {"headers": empty_headers(200)},
    "timestamp 20 years earlier": {"timestamp": varint(-20 * 365 * 24 * HOUR)},
    "unknown attribute": {"attributes": b"\x80"},
}


def _gzip_with_distance_before_the_start(body: bytes) -> bytes:
    """Encode the zeros at positions 1 to 3 as a match that starts before the output. cramjam fills in zeros."""
    assert bytes(3) == body[1:4]
    codes = [f"{0x30 + byte:08b}" if byte < 144 else f"{0x100 + byte:09b}" for byte in body]
    codes[1:4] = ["0000001", "00011"]  # length 3, distance 4
    bits = "".join(["110", *codes, "0000000"])  # a final block with fixed Huffman codes
    deflated = int(bits[::-1], 2).to_bytes((len(bits) + 7) // 8, "little")
    return compress(GZIP, b"")[:10] + deflated + pack("<II", zlib.crc32(body), len(body))


def _zstd_0_7(body: bytes) -> bytes:
    return b"\x27\xb5\x2f\xfd\0\x50\x40" + pack(">H", len(body)) + body + b"\xc0\0\0"


def _snappy_with_length_of_six_bytes(body: bytes) -> bytes:
    return bytes([len(body) | 0x80]) + b"\x80\x80\x80\x80\0" + bytes(cramjam.snappy.compress_raw(body))[1:]


def _in_xerial_stream(block: bytes) -> bytes:
    return XERIAL_HEADER + pack(">i", len(block)) + block


def lz4_frame(*contents: bytes) -> bytes:
    """Return an lz4 frame with one compressed block for each content."""
    blocks = [bytes(cramjam.lz4.compress_block(content, store_size=False)) for content in contents]
    return (
        b"\x04\x22\x4d\x18\x60\x40\x82" + b"".join(pack("<I", len(each)) + each for each in blocks) + bytes(4)
    )


# A codec, and a function that compresses a body of less than 128 bytes.
Framing = tuple[int, Callable[[bytes], bytes]]

# Frames that Kafka 4.4 rejects, but that cramjam decodes.
LENIENT_FRAMES: dict[str, Framing] = {
    "gzip distance before the start": (GZIP, _gzip_with_distance_before_the_start),
    "gzip distance in a second member": (
        GZIP,
        lambda body: compress(GZIP, b"") + _gzip_with_distance_before_the_start(body),
    ),
    "zstd 0.7": (ZSTD, _zstd_0_7),
    "zstd 0.7 in a second frame": (ZSTD, lambda body: compress(ZSTD, body[:5]) + _zstd_0_7(body[5:])),
    "empty lz4 block": (LZ4, lambda body: lz4_frame(b"", body)),
}

# Frames that Kafka 4.4 rejects. cramjam decodes the additional ones only up to version 2.14.
INVALID_FRAMES: dict[str, Framing] = LENIENT_FRAMES | {
    "snappy length of six bytes": (SNAPPY, _snappy_with_length_of_six_bytes),
    "snappy length of six bytes in a stream": (
        SNAPPY,
        lambda body: _in_xerial_stream(_snappy_with_length_of_six_bytes(body)),
    ),
}

# Frames that Kafka 4.4 accepts.
UNUSUAL_FRAMES: dict[str, Framing] = {
    "two gzip members": (GZIP, lambda body: compress(GZIP, body[:5]) + compress(GZIP, body[5:])),
    "gzip with a file name": (
        GZIP,
        lambda body: b"\x1f\x8b\x08\x08" + bytes(6) + b"a\0" + gzip.compress(body)[10:],
    ),
    "two zstd frames": (ZSTD, lambda body: compress(ZSTD, body[:5]) + compress(ZSTD, body[5:])),
    "skippable zstd frame": (ZSTD, lambda body: b"\x53\x2a\x4d\x18\1\0\0\0x" + compress(ZSTD, body)),
    "snappy stream of version 0": (
        SNAPPY,
        lambda body: XERIAL_MAGIC + bytes(4) + compress(SNAPPY, body)[12:],
    ),
    "empty last lz4 block": (LZ4, lambda body: lz4_frame(body, b"")),
    "short lz4 blocks": (LZ4, lambda body: lz4_frame(body[:1], body[1:])),
}


def random_records(chance: Random) -> tuple[bytes, int]:
    """Return uncompressed records and their count. In about half of the results, a field is odd or damaged."""
    count = chance.choice([1, 2, 3, 5, 70])
    sizes = chance.choice(
        [[0, 1, 10], [50, 63, 64, 300], [3, 350, 8191, 8192, 17_000] if count < 70 else [400]]
    )

    def number(value: int) -> bytes:
        if chance.random() > 0.1 / count:
            return varint(value)
        wrong = chance.choice([value - 1, value + 1, -1, -2, 0, 2**31 - 1, -(2**31), value + 2**31])
        return chance.choice([varint(wrong), padded(value, chance.choice([2, 3, 4, 5, 6, 9, 10, 11]))])

    def field(null_share: float) -> bytes:
        size = chance.choice(sizes)
        return number(-1) if chance.random() < null_share else number(size) + chance.randbytes(1) * size

    body = b""
    for index in range(count):
        headers = chance.choice([0, 0, 1, 3])
        fields = b"\0" + number(chance.choice([0, 0, 1, -1, 64, 9000, -9000])) + number(index)
        fields += field(0.1 / count) + field(0.1) + number(headers)
        fields += b"".join(field(0) + field(0.2) for _ in range(headers))
        if chance.random() < 0.1 / count:
            fields = mutated(chance, fields)
        body += number(len(fields)) + fields
    return body, count
