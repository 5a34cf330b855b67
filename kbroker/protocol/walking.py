"""The lenient walk over the records of a stored batch, which reads only each record's length and timestamp delta.

A stored batch may have gaps in its offsets after compaction. It may also have malformed fields, if an older release or
`kbroker.produce.validation=batch` accepted it. Such a batch must stay readable, so the strict walks of `validation` are
only for a producer's new batch.
"""

from __future__ import annotations

from typing import Final

from kbroker.protocol.records import RecordBatch, invalid, plain_body, read_varint

# The minimum record length: one byte each for the attributes, two deltas, key length, value length and header count.
RECORD_BYTES_MIN: Final = 6


def walk_records(data: bytes | memoryview, position: int, count: int, newest: int) -> tuple[int, int]:
    """Skip `count` records. Return the position after them, and the largest of their timestamp deltas and `newest`.

    Raises IndexError if the data ends before the last record's timestamp delta.
    """
    for _ in range(count):
        # Short varints are decoded inline, because calls would triple the time of the uncompiled build.
        zigzag, start = data[position], position + 1
        if zigzag >= 0x80:
            zigzag += (data[start] - 1) * 0x80
            start += 1
        length = zigzag >> 1
        if zigzag & 1 or zigzag >= 0x4000 or length < RECORD_BYTES_MIN:
            length, start = length_at(data, position)
        position = start + length
        zigzag = data[start + 1]
        if zigzag >= 0x80:
            zigzag += (data[start + 2] - 1) * 0x80
        time = _time(data, start + 1, position) if zigzag & 1 or zigzag >= 0x4000 else zigzag >> 1
        if time > newest:
            newest = time
    return position, newest


def skip_older(data: bytes | memoryview, position: int, count: int, time_min: int) -> tuple[int, int]:
    """Skip up to `count` records, as long as their timestamp deltas are below `time_min`.

    Return the position after them, and their number. Raises IndexError as `walk_records` does.
    """
    for skipped in range(count):
        after, newest = walk_records(data, position, 1, time_min - 1)
        if newest >= time_min:
            return position, skipped
        position = after
    return position, count


def check_lengths(batch: RecordBatch, decompressed_max: int) -> None:
    """Raise KafkaError unless the lengths and the count of a stored batch's records add up to its size."""
    body, count = plain_body(batch, decompressed_max), batch.count
    try:
        position, _ = walk_records(body, 0, count, 0)
    except IndexError:
        raise invalid(f"the batch ends before the last of its {count} records") from None
    if position > len(body):
        raise invalid(f"the last of {count} records extends {position - len(body)} bytes beyond the batch")
    if position < len(body):
        raise invalid(f"{len(body) - position} unexpected bytes after the last of {count} records")


def _time(data: bytes | memoryview, position: int, end: int) -> int:
    """Return the timestamp delta at `position`, in a record that ends at `end`."""
    time, after = varint64_at(data, position)
    if after > end:
        raise invalid("a record is truncated within its timestamp")
    return time


def length_at(data: bytes | memoryview, position: int) -> tuple[int, int]:
    """Return the length of the record at `position`, and the position of its first field."""
    length, start = varint32_at(data, position)
    if length < RECORD_BYTES_MIN:
        raise invalid(f"invalid record length of {length} bytes")
    return length, start


def varint32_at(data: bytes | memoryview, position: int) -> tuple[int, int]:
    """Return the 32-bit zigzag varint at `position`, and the position after it."""
    value, end = varint64_at(data, position)
    if end - position > 5 or not -0x80000000 <= value <= 0x7FFFFFFF:
        raise invalid(f"invalid 32-bit varint of {end - position} bytes")
    return value, end


def varint64_at(data: bytes | memoryview, position: int) -> tuple[int, int]:
    """Return the 64-bit zigzag varint at `position`, and the position after it."""
    try:
        return read_varint(data, position)
    except ValueError as error:
        raise invalid(str(error)) from None
