"""`Body` holds the encoded records of an unsent record batch. The functions here split and join such records."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import chain
from typing import NamedTuple

from kbroker.protocol import compression
from kbroker.protocol.fast_records import varints_below
from kbroker.protocol.records import (
    NO_PRODUCER_EPOCH,
    NO_PRODUCER_ID,
    NO_SEQUENCE,
    TRANSACTIONAL,
    Record,
    RecordBatch,
    decode_records,
    encode_records,
    read_varint,
    seal_batch,
    varint,
)

# The maximum number of records in a batch. The lookup table of encoded offset deltas takes 3 MB at this size.
RECORDS_MAX = 50_000


class Body(NamedTuple):
    """The encoded records of one batch. `times` has the first record's timestamp and the maximum timestamp."""

    encoded: bytes
    records: int
    times: tuple[int, int]
    lines: Sequence[int]  # the input line number of each record

    def sealed(
        self,
        codec: int = compression.NONE,
        producer: tuple[int, int] = (NO_PRODUCER_ID, NO_PRODUCER_EPOCH),
        sequence: int = NO_SEQUENCE,
        *,
        transactional: bool = False,
    ) -> bytes:
        """Return a complete record batch with these records. `producer` is a producer id and its epoch."""
        return seal_batch(
            compression.compress(codec, self.encoded),
            self.records,
            attributes=codec | TRANSACTIONAL * transactional,
            base_timestamp=self.times[0],
            max_timestamp=self.times[1],
            producer_id=producer[0],
            producer_epoch=producer[1],
            base_sequence=sequence,
        )


def body_of(records: Sequence[Record], lines: Sequence[int]) -> Body:
    """Encode records that have individual timestamps and headers into a `Body`."""
    first = records[0].timestamp
    times = (first, max(record.timestamp for record in records))
    return Body(encode_records(records, first), len(records), times, lines)


def halves(body: Body) -> tuple[Body, Body]:
    """Split the encoded records of one batch into two halves."""
    records = list(decode_records(RecordBatch(memoryview(body.sealed())), name_errors="replace"))
    middle = body.records // 2
    return body_of(records[:middle], body.lines[:middle]), body_of(records[middle:], body.lines[middle:])


def join_first(bodies: Iterable[Body], size_bytes_max: int) -> tuple[Body, int]:
    """Merge the leading items of `bodies` into the records of one batch, up to `size_bytes_max` and RECORDS_MAX.

    The first item is always included. Return the merged `Body`, and the number of items that it contains.
    """
    following = iter(bodies)
    first = next(following)
    pieces, lines = [first.encoded], [first.lines]
    room_bytes, records = size_bytes_max - len(first.encoded), first.records
    base_timestamp, max_timestamp = first.times
    for body in following:
        if len(body.encoded) > room_bytes or records + body.records > RECORDS_MAX:
            break
        piece = _rebased(body, base_timestamp=base_timestamp, first_offset_delta=records)
        if len(piece) > room_bytes:  # the new offset and timestamp deltas may have made the records longer
            break
        pieces.append(piece)
        lines.append(body.lines)
        room_bytes -= len(piece)
        records += body.records
        max_timestamp = max(max_timestamp, body.times[1])
    if len(pieces) == 1:
        return first, 1
    return Body(b"".join(pieces), records, (base_timestamp, max_timestamp), list(chain(*lines))), len(pieces)


def _rebased(body: Body, *, base_timestamp: int, first_offset_delta: int) -> bytes:
    """Re-encode the offset and timestamp deltas of records for another batch, without decoding their other fields."""
    data, shift_ms = body.encoded, body.times[0] - base_timestamp
    stop = first_offset_delta + body.records
    varints = varints_below(stop)
    # The encoded attributes and new timestamp delta of a record whose old timestamp delta is 0.
    usual_head = b"\0" + varint(shift_ms)
    parts: list[bytes] = []
    end = 0
    for offset_delta in varints[first_offset_delta:stop]:
        if data[end] < 0x80:
            length, at = data[end] >> 1, end + 1
        else:
            length, at = read_varint(data, end)
        end = at + length
        if data[at + 1]:
            timestamp_delta, at = read_varint(data, at + 1)
            head = b"\0" + varint(timestamp_delta + shift_ms)
        else:
            head, at = usual_head, at + 2
        while data[at] >= 0x80:  # skip the old offset delta
            at += 1
        fields = head + offset_delta + data[at + 1 : end]
        length = len(fields)
        parts.append(varints[length] if length < len(varints) else varint(length))
        parts.append(fields)
    return b"".join(parts)
