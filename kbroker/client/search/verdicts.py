"""Explains why a filter could not be evaluated on a record, and finds the records that may need a schema.

A filter's `Verdict` is True, False or `Unjudged`. The `Obstacle` of an unjudged record tells the caller whether the
record may be a match that the search has missed, and whether another run could read it.

Format detection is a guess. Binary data that only resembles MessagePack or UTF-16 is searched as it is displayed, so it
is not a missed record. Neither is data that does not have the format that the user chose.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from enum import IntEnum

from kbroker import is_compiled
from kbroker.client.decoding import formats, frames
from kbroker.client.decoding.automatic import LONG_BYTES, begins_with_schema_id
from kbroker.client.decoding.decoded import Decoded, Form
from kbroker.client.decoding.names import AUTO
from kbroker.client.decoding.records import RecordDecoder
from kbroker.protocol.fast_records import has_schema_id, has_two_zeros_in_a_part
from kbroker.protocol.record import Record

_WRONG_GUESSES = (formats.NOT_MSGPACK, formats.NOT_UTF_16)
# Visiting each record of a batch is faster than searching its bytes only in the compiled build.
_WALK_IS_SLOW = not is_compiled()


class Obstacle(IntEnum):
    """The reason why a filter could not be evaluated, from the least to the most serious."""

    OTHER_FORMAT = 1  # the data is not in the format that the filter needs, so it is an ordinary non-match
    UNDECODABLE = 2  # the data may match, but the same search will never be able to decode it
    NO_REGISTRY = 3  # the data has a schema id, and no schema registry is configured


@dataclass(frozen=True, slots=True)
class Unjudged:
    """The verdict on a record whose "key", "value" or "header" (`part`) the filter could not read. It counts as false."""

    obstacle: Obstacle
    part: str
    reason: str

    def __bool__(self) -> bool:
        return False


Verdict = bool | Unjudged


def worse(first: Unjudged | None, second: Unjudged) -> Unjudged:
    """Return the verdict with the more serious obstacle, or `first` if they are equally serious."""
    return second if first is None or second.obstacle > first.obstacle else first


def unread(decoder: RecordDecoder, record: Record, part: str, decoded: Decoded) -> Unjudged | None:
    """Return the obstacle that kept the decoder from reading a part of a record, or None if there was none."""
    if decoded.form is Form.JSON and not (record.headers and decoded.steps):
        return None
    format = AUTO if part == "header" else decoder.format_of(part)
    if decoder.schemas is None and part != "header" and (id := _missing_id(record, part, format, decoded)):
        return Unjudged(Obstacle.NO_REGISTRY, part, f"it has schema id {id}")
    if decoded.form is Form.JSON or not decoded.reason:
        return None
    is_lost = decoded.is_framed or (format == AUTO and decoded.reason not in _WRONG_GUESSES)
    return Unjudged(Obstacle.UNDECODABLE if is_lost else Obstacle.OTHER_FORMAT, part, decoded.reason)


def _missing_id(record: Record, part: str, format: str, decoded: Decoded) -> str:
    if decoded.is_framed:
        return decoded.schema_id if decoded.form is Form.HEX else ""
    found = frames.in_header(record, part) if record.headers and format in (AUTO, "confluent") else None
    return str(found[0]) if found else ""


def may_be_long(decoded: Decoded) -> bool:
    """Return whether format detection could not tell a 64-bit integer from a schema id with three bytes of data."""
    data = decoded.data
    return len(data) == LONG_BYTES and not decoded.steps and begins_with_schema_id(data)


class SchemaMarks:
    """Tells from the stored bytes whether format detection may need a schema for the `parts` that a filter reads.

    Such records must be decoded even without a registry, or the search would miss them without noticing. Eight bytes
    that may be an integer count only with a registry, or with `with_longs`.
    """

    def __init__(self, decoder: RecordDecoder, parts: Iterable[str], *, with_longs: bool) -> None:
        detected = [part for part in parts if decoder.format_of(part) == AUTO]
        self._in_keys, self._in_values = "key" in detected, "value" in detected
        self._headers = [frames.HEADERS[part] for part in detected]
        self._header_mark = self._headers[0].encode() if len(detected) == 1 else frames.HEADER_MARK
        self._except_size = -1 if with_longs or decoder.schemas is not None else LONG_BYTES

    def may_be_in_batch(self, body: bytes) -> bool:
        """Return whether any record in a batch's body may need a schema."""
        if not self._headers:
            return False
        if _WALK_IS_SLOW and self._header_mark not in body and not has_two_zeros_in_a_part(body):
            return False
        return has_schema_id(body, self._in_keys, self._in_values, self._except_size, self._header_mark)

    def are_in(self, record: Record) -> bool:
        """Return whether this record may need a schema."""
        _, _, key, value, headers = record
        if value and not value[0] and self._in_values and self._is_framed(value):
            return True
        if key and not key[0] and self._in_keys and self._is_framed(key):
            return True
        for name, _ in headers:  # noqa: SIM110 (a generator is slower)
            if name in self._headers:
                return True
        return False

    def _is_framed(self, data: bytes) -> bool:
        return len(data) != self._except_size and begins_with_schema_id(data)
