"""Faster variants of the codec in `records`, for the most common records of the command line and the coordinators.

The general codec makes several calls and one object for each record. The encoders here require all records to have the same
timestamp and headers, and look their varints up in a table. The decoder returns only the values, and decodes short varints
inline.

Invariant: each function returns exactly what the general codec would. `decode_values` returns None for anything unusual, so
that only `records.decode_body` decides what is damaged.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import cache
from itertools import chain, repeat
from typing import Final

from kbroker.protocol.records import NO_HEADERS, NULL, read_varint, varint

# The precomputed varint table has 2^11 entries. Lengths and offset deltas of 2,048 or more are rare.
_TABLE_BITS: Final = 11
_TABLE_SIZE: Final = 1 << _TABLE_BITS
_TABLE: Final = tuple([varint(value) for value in range(_TABLE_SIZE)])

# The ranges of offset deltas by varint size, as (first delta, end of the range, bytes).
_WIDTHS: Final = ((0, 64, 1), (64, 8_192, 2), (8_192, 1_048_576, 3))
_START: Final = b"\x00\x00"  # the start of each record: attributes 0 and timestamp delta 0

# Lookup tables that decode a varint length of up to two bytes as _LOW[first] + _HIGH[second], because Python adds faster
# than it shifts. A negative length (an odd first byte) maps to _BEYOND, which is past the end of any batch.
_BEYOND: Final = 1 << 40
_LOW: Final = [_BEYOND if byte & 1 else (byte & 0x7F) >> 1 for byte in range(0x100)]
_HIGH: Final = [byte << 6 for byte in range(0x80)]
# Maps the varint of a record's header count to `range(count)`. Records with more than 63 headers use the general decoder.
_HEADERS: Final = {count << 1: range(count) for count in range(64)}


def encode_values(values: Sequence[bytes], tail: bytes = NO_HEADERS) -> bytes:
    """Encode records with these values and no keys. `tail` is the `encode_headers` result that ends every record."""
    table, pieces = varints_below(len(values)), []
    limit = len(table)
    for first, last, width in _WIDTHS:
        some = values[first:last]
        if not some:
            break
        lengths = list(map(len, some))
        fixed = len(_START) + width + len(NULL) + len(tail)
        sizes = {length: table[length] if length < limit else varint(length) for length in set(lengths)}
        heads = {
            length: table[total] if (total := fixed + len(size) + length) < limit else varint(total)
            for length, size in sizes.items()
        }
        rows = zip(
            map(heads.__getitem__, lengths),
            repeat(_START),
            table[first:last],
            repeat(NULL),
            map(sizes.__getitem__, lengths),
            some,
            repeat(tail),
        )
        pieces.append(b"".join(chain.from_iterable(rows)))
    return b"".join(pieces)


def encode_pairs(pairs: Sequence[tuple[bytes, bytes | None]], tail: bytes = NO_HEADERS) -> bytes:
    """Encode records with these keys and values. `tail` is the `encode_headers` result that ends every record."""
    table = _TABLE if len(pairs) <= _TABLE_SIZE else varints_below(len(pairs))
    limit, fixed = len(table), len(tail)
    parts: list[bytes] = []
    for delta, (key, value) in enumerate(pairs):
        key_size = len(key)
        head = _START + table[delta] + (table[key_size] if key_size < limit else varint(key_size))
        if value is None:
            middle, value, value_size = NULL, b"", 0
        else:
            value_size = len(value)
            middle = table[value_size] if value_size < limit else varint(value_size)
        size = len(head) + key_size + len(middle) + value_size + fixed
        parts += (table[size] if size < limit else varint(size), head, key, middle, value, tail)
    return b"".join(parts)


def varints_below(limit: int) -> tuple[bytes, ...]:
    """Return a table of encoded varints, indexed by value, that covers at least the numbers below `limit`."""
    return _table(max(limit.bit_length(), _TABLE_BITS))


@cache
def _table(bits: int) -> tuple[bytes, ...]:
    if bits == _TABLE_BITS:
        return _TABLE
    half = _table(bits - 1)
    return half + tuple([varint(value) for value in range(len(half), 1 << bits)])


def decode_values(body: bytes, count: int) -> list[bytes | None] | None:
    """Return the values of the `count` uncompressed records in `body`, or None if `records.decode_body` must be used."""
    values: list[bytes | None] = []
    at = 0
    try:
        for _ in range(count):
            byte = body[at]  # the record's length
            if byte < 0x80:
                at += 1
                end = at + _LOW[byte]
            elif (second := body[at + 1]) < 0x80:
                at += 2
                end = at + _LOW[byte] + _HIGH[second]
            else:
                at, end = _span(body, at)
            if body[at + 1] < 0x80:  # the timestamp delta, after the attributes
                at += 2
            elif body[at + 2] < 0x80:
                at += 3
            else:
                at = read_varint(body, at + 1)[1]
            if body[at] < 0x80:  # the offset delta
                at += 1
            elif body[at + 1] < 0x80:
                at += 2
            elif body[at + 2] < 0x80:
                at += 3
            else:
                at = read_varint(body, at)[1]
            byte = body[at]  # the key's length
            if byte == 1:
                at += 1
            elif byte < 0x80:
                at += 1 + _LOW[byte]
            else:
                at = _span(body, at)[1]
            byte = body[at]  # the value's length
            if byte < 0x80:
                at += 1
                stop = at if byte == 1 else at + _LOW[byte]
            elif (second := body[at + 1]) < 0x80:
                at += 2
                stop = at + _LOW[byte] + _HIGH[second]
            else:
                at, stop = _span(body, at)
            values.append(None if byte == 1 else body[at:stop])
            at = stop + 1
            if body[stop]:
                for _ in _HEADERS[body[stop]]:
                    byte = body[at]  # the length of the header's key
                    at = at + 1 + _LOW[byte] if byte < 0x80 else _span(body, at)[1]
                    byte = body[at]  # the length of the header's value
                    if byte < 0x80:
                        at += 1 if byte == 1 else 1 + _LOW[byte]
                    else:
                        at = _span(body, at)[1]
            if at != end:
                return None
    except (LookupError, ValueError):
        return None
    return values if at == len(body) else None


def _span(body: bytes, at: int) -> tuple[int, int]:
    """Return the start and end of the length-prefixed bytes at `at`. Raises ValueError if the length is negative."""
    length, at = read_varint(body, at)
    if length < 0:
        raise ValueError("a negative length")
    return at, at + length


def has_two_zeros_in_a_part(body: bytes) -> bool:
    """Return whether any key, value or header in `body` may contain two consecutive zero bytes.

    Many records begin with two zero bytes (the attributes and the timestamp delta), and those pairs are not counted. The
    result is True if `body` has any other pair of zero bytes, or if a damaged record prevents the count.
    """
    pairs, at = body.count(b"\0\0"), 0
    try:
        while pairs:
            size = body[at]
            if size < 0x80:
                at += 1
            elif body[at + 1] < 0x80:
                size, at = size & 0x7F | body[at + 1] << 7, at + 2
            else:
                length, at = read_varint(body, at)
                size = max(length, 0) << 1
            if not (body[at] or body[at + 1]):  # this pair is the attributes and a timestamp delta of 0
                pairs -= 1
            at += size >> 1
    except (IndexError, ValueError):  # pairs are left after the last record, or a record is damaged
        return True
    return False


def has_schema_id(body: bytes, in_keys: bool, in_values: bool, except_size: int, header_mark: bytes) -> bool:
    """Return whether a key or value in `body` begins with a zero byte and a schema id from 1 to 16,777,215.

    Keys and values of `except_size` bytes are ignored. The result is also True if a record has headers and `body`
    contains `header_mark`, or if a damaged record prevents the check.
    """
    at, size, has_headers = 0, len(body), False
    try:
        while at < size:
            at, end = _short_span(body, at)
            at += 1  # the attributes
            while body[at] >= 0x80:  # the timestamp delta
                at += 1
            at += 1
            while body[at] >= 0x80:  # the offset delta
                at += 1
            at, stop = _short_span(body, at + 1)
            if in_keys and not body[at] and _is_framed(body, at, stop, except_size):
                return True
            at, stop = _short_span(body, stop)
            if in_values and not body[at] and _is_framed(body, at, stop, except_size):
                return True
            if body[stop]:
                has_headers = True
            at = end
    except (IndexError, ValueError):
        return True
    return at != size or (has_headers and header_mark in body)


def has_negative_timestamp_delta(body: bytes) -> bool:
    """Return whether a record in `body` is older than its batch's base timestamp, or is too damaged to tell."""
    at, size = 0, len(body)
    try:
        while at < size:
            byte = body[at]  # the record's length
            if byte < 0x80:
                at += 1
                end = at + _LOW[byte]
            elif (second := body[at + 1]) < 0x80:
                at += 2
                end = at + _LOW[byte] + _HIGH[second]
            else:
                at, end = _span(body, at)
            if body[at + 1] & 1:  # a varint's lowest bit is its sign
                return True
            at = end
    except (IndexError, ValueError):
        return True
    return at != size


def _short_span(body: bytes, at: int) -> tuple[int, int]:
    """Return what `_span` does, but faster for a short length. The span of a null is empty."""
    byte = body[at]
    if byte == 1:
        return at + 1, at + 1
    if byte < 0x80:
        return at + 1, at + 1 + _LOW[byte]
    if (second := body[at + 1]) < 0x80:
        return at + 2, at + 2 + _LOW[byte] + _HIGH[second]
    return _span(body, at)


def _is_framed(body: bytes, at: int, stop: int, except_size: int) -> bool:
    return (
        stop - at >= 5
        and stop - at != except_size
        and not body[at + 1]
        and (body[at + 2] | body[at + 3] | body[at + 4]) != 0
    )
