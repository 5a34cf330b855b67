"""The codec of record batches (magic 2), for the broker and the client alike. No I/O, no clock.

A batch is a header of 61 bytes and a *body*, which may be compressed. The body has the records one after another:

    length, attributes (a byte), timestamp delta, offset delta, key, value, number of headers, (name, value) of each

All numbers are zigzag varints. A key, name or value is its length and its bytes, and the length -1 means null.

To write, `encode_records` makes a body and `seal_batch` puts the header with the CRC before it; `build_batch` does both.
To read, `split_batches` finds the batches in a buffer, and `decode_body` returns their records; `decode_records`
decompresses first. `fast_records` has quicker variants for special cases, which must give the same results.

Releases before 0.22.0 did not check the fields inside a produced record, so any log may contain a record
whose fields do not fit its length. Invariant: a decoded record has only bytes from within its own length.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from struct import Struct
from typing import Final

from kbroker.errors import ErrorCode, KafkaError, ProtocolError
from kbroker.model import DECOMPRESSED_MAX_OPTION
from kbroker.protocol import compression
from kbroker.protocol.crc import crc32c
from kbroker.protocol.record import Record as Record
from kbroker.protocol.record import binary_name, name_bytes

# base offset i64, batch length i32, partition leader epoch i32, magic i8, CRC u32, attributes i16, last offset delta
# i32, base timestamp i64, max timestamp i64, producer id i64, producer epoch i16, base sequence i32, record count i32
HEADER: Final = Struct(">qiibIhiqqqhii")
HEADER_BYTES: Final = 61
# The base offset and length fields, which `batch_length` excludes.
LOG_OVERHEAD: Final = 12
# The CRC covers the bytes from here (the attributes) to the end, so it excludes the base offset and the leader epoch.
CRC_START: Final = 21

CODEC_MASK: Final = 0x07
LOG_APPEND_TIME: Final = 0x08
TRANSACTIONAL: Final = 0x10
CONTROL: Final = 0x20
# If this attribute is set, the base timestamp holds the time after which compaction may remove tombstones.
DELETE_HORIZON: Final = 0x40

NO_TIMESTAMP: Final = -1
NO_PRODUCER_ID: Final = -1
NO_PRODUCER_EPOCH: Final = -1
NO_SEQUENCE: Final = -1

NULL: Final = b"\x01"  # the length -1
NO_HEADERS: Final = b"\x00"

_LENGTH_AT: Final = Struct(">i")  # at byte 8
_CRC_AT: Final = Struct(">I")  # at byte 17
_ATTRIBUTES_AT: Final = Struct(">h")  # at byte 21
_MAX_TIMESTAMP_AT: Final = Struct(">q")  # at byte 35
_PRODUCER_ID_AT: Final = Struct(">q")  # at byte 43
_UNPACK_HEADER: Final = HEADER.unpack_from
# Writes the first three header fields: base offset, batch length and leader epoch.
_PACK_PLACE: Final = Struct(">qii").pack_into
_CRC_PART: Final = Struct(">hiqqqhii")
_BEFORE_CRC: Final = Struct(">qiibI")
_ONE_BYTE: Final = tuple([bytes([byte]) for byte in range(0x80)])
_TWO_BYTES: Final = Struct("BB").pack
_NEW_TUPLE: Final[Callable[..., Record]] = tuple.__new__  # quicker than `Record(...)`, which runs Python code

Headers = Sequence[tuple[str, bytes | None]]


class DamagedRecord(KafkaError):
    """The fields of the record at `offset` do not fit its length. The next readable record is at or after `next_offset`."""

    def __init__(self, offset: int, next_offset: int, reason: str) -> None:
        super().__init__(ErrorCode.INVALID_RECORD, f"the record at offset {offset} is damaged: {reason}")
        self.offset = offset
        self.next_offset = next_offset


class RecordBatch:
    """A view of one record batch, with its header parsed. `view` must span exactly the batch, and must stay valid.

    The header is not validated here. Use `crc_ok` or `validation` for that.
    """

    __slots__ = (
        "attributes",
        "base_offset",
        "base_sequence",
        "base_timestamp",
        "batch_length",
        "count",
        "crc",
        "epoch",
        "last_offset_delta",
        "magic",
        "max_timestamp",
        "producer_epoch",
        "producer_id",
        "size",
        "view",
    )

    view: memoryview
    size: int  # bytes, header included
    base_offset: int
    batch_length: int
    epoch: int
    magic: int
    crc: int
    attributes: int
    last_offset_delta: int
    base_timestamp: int
    max_timestamp: int
    producer_id: int
    producer_epoch: int
    base_sequence: int
    count: int

    def __init__(self, view: memoryview) -> None:
        (
            self.base_offset,
            self.batch_length,
            self.epoch,
            self.magic,
            self.crc,
            self.attributes,
            self.last_offset_delta,
            self.base_timestamp,
            self.max_timestamp,
            self.producer_id,
            self.producer_epoch,
            self.base_sequence,
            self.count,
        ) = _UNPACK_HEADER(view)
        self.view = view
        self.size = self.batch_length + 12

    @property
    def codec(self) -> int:
        return self.attributes & CODEC_MASK

    @property
    def is_transactional(self) -> bool:
        return bool(self.attributes & TRANSACTIONAL)

    @property
    def is_control(self) -> bool:
        return bool(self.attributes & CONTROL)

    @property
    def is_log_append_time(self) -> bool:
        return bool(self.attributes & LOG_APPEND_TIME)

    @property
    def has_delete_horizon(self) -> bool:
        return bool(self.attributes & DELETE_HORIZON)

    @property
    def is_emptied(self) -> bool:
        """Whether compaction removed all records, but kept the header to preserve its offsets and sequence numbers."""
        return self.count == 0 and self.size == HEADER_BYTES

    @property
    def last_offset(self) -> int:
        return self.base_offset + self.last_offset_delta

    @property
    def next_offset(self) -> int:
        """The offset after this batch."""
        return self.base_offset + self.last_offset_delta + 1

    @property
    def last_sequence(self) -> int:
        """The sequence number of the last record, wrapping from 2^31-1 to 0, or -1 if the batch has no sequence."""
        if self.base_sequence < 0:
            return NO_SEQUENCE
        return (self.base_sequence + self.last_offset_delta) & 0x7FFFFFFF

    @property
    def crc_ok(self) -> bool:
        return crc32c(self.view[CRC_START:]) == self.crc

    @property
    def records(self) -> memoryview:
        """The bytes of the records, compressed if the batch is."""
        return self.view[HEADER_BYTES:]

    def stamp(self, base_offset: int, epoch: int) -> None:
        """Write base offset and leader epoch into the buffer. The CRC does not cover them."""
        _PACK_PLACE(self.view, 0, base_offset, self.batch_length, epoch)
        self.base_offset = base_offset
        self.epoch = epoch

    def stamp_append_time(self, now_ms: int) -> None:
        """Replace the timestamps by the time of the append (LogAppendTime), and update the CRC."""
        view = self.view
        self.attributes |= LOG_APPEND_TIME
        self.max_timestamp = now_ms
        _ATTRIBUTES_AT.pack_into(view, 21, self.attributes)
        _MAX_TIMESTAMP_AT.pack_into(view, 35, now_ms)
        self._stamp_crc()

    def stamp_max_timestamp(self, timestamp: int) -> None:
        """Correct the header's maximum timestamp, and update the CRC."""
        self.max_timestamp = timestamp
        _MAX_TIMESTAMP_AT.pack_into(self.view, 35, timestamp)
        self._stamp_crc()

    def stamp_producer_id(self, producer_id: int) -> None:
        """Replace the batch's producer id, and update the CRC."""
        self.producer_id = producer_id
        _PRODUCER_ID_AT.pack_into(self.view, 43, producer_id)
        self._stamp_crc()

    def clear_append_time(self) -> None:
        """Mark the timestamps as the producer's (CreateTime), and update the CRC."""
        self.attributes &= ~LOG_APPEND_TIME
        _ATTRIBUTES_AT.pack_into(self.view, 21, self.attributes)
        self._stamp_crc()

    def _stamp_crc(self) -> None:
        self.crc = crc32c(self.view[CRC_START:])
        _CRC_AT.pack_into(self.view, 17, self.crc)

    def __repr__(self) -> str:
        return f"RecordBatch(offsets {self.base_offset}..{self.last_offset}, {self.count} records, {self.size} bytes)"


def record(
    value: bytes | None = None,
    *,
    key: bytes | None = None,
    timestamp: int = 0,
    headers: Iterable[tuple[str, bytes | None]] = (),
) -> Record:
    """Return a record without an offset, which `build_batch` places after the previous record."""
    return Record(-1, timestamp, key, value, tuple(headers))


def split_batches(view: memoryview, *, cut_tail: bool = False) -> list[RecordBatch]:
    """Split `view` into consecutive batches. Raises ProtocolError if it contains anything else.

    With `cut_tail`, an incomplete last batch is dropped instead, because a Fetch response may end with one.
    """
    batches = []
    position, end = 0, len(view)
    if end >= HEADER_BYTES:  # fast path for exactly one batch
        only = RecordBatch(view[:])  # slice a new view, because the caller may release `view`
        if only.size == end and only.magic == 2:
            return [only]
    while position < end:
        left = end - position
        if left >= 17 and view[position + 16] != 2:
            raise ProtocolError(
                f"batch with magic {view[position + 16]} at byte {position}. Only magic 2 is supported"
            )
        size = (
            _LENGTH_AT.unpack_from(view, position + 8)[0] + LOG_OVERHEAD
            if left >= LOG_OVERHEAD
            else HEADER_BYTES
        )
        if size < HEADER_BYTES:
            raise ProtocolError(
                f"batch of {size} bytes at byte {position} is shorter than the {HEADER_BYTES}-byte header"
            )
        if size > left:
            if cut_tail:
                break
            raise ProtocolError(f"batch of {size} bytes at byte {position} exceeds the {left} bytes left")
        batches.append(RecordBatch(view[position : position + size]))
        position += size
    return batches


def decode_records(
    batch: RecordBatch,
    *,
    decompressed_max: int = compression.DECOMPRESSED_BYTES_MAX,
    name_errors: str = "strict",
) -> Iterator[Record]:
    """Decode the batch's records, and check every field.

    Raises KafkaError if the records are invalid, or if they decompress to more than `decompressed_max` bytes.
    """
    return decode_body(batch, plain_body(batch, decompressed_max), name_errors=name_errors)


def plain_body(batch: RecordBatch, decompressed_max: int = compression.DECOMPRESSED_BYTES_MAX) -> bytes:
    """Return the batch's body, decompressed."""
    if batch.codec == compression.NONE or batch.is_emptied:
        return bytes(batch.records)
    return compression.decompress(batch.codec, batch.records, decompressed_max)


def decode_body(
    batch: RecordBatch,
    body: bytes,
    *,
    name_errors: str = "strict",
    damaged: list[DamagedRecord] | None = None,
) -> Iterator[Record]:
    """Yield the records in a batch's decompressed `body`. Raises KafkaError if bytes are left after the last record.

    A malformed record raises DamagedRecord. If a `damaged` list is passed, the error is appended to it and the record is
    skipped instead. `name_errors` is the `bytes.decode` error handler for header names that are not UTF-8, which
    become a `BinaryName`.
    """
    base_offset, base_timestamp = batch.base_offset, batch.base_timestamp
    append_time = batch.max_timestamp if batch.is_log_append_time else None
    size, end, offset = len(body), 0, base_offset - 1
    for _ in range(batch.count):
        previous, offset, has_length = offset, offset + 1, False
        try:
            length, at = read_varint(body, end)
            end = at + length
            if length < 0 or end > size:
                raise ValueError(f"its length {length} is invalid, with {size - at} bytes left in its batch")
            has_length = True
            timestamp_delta, at = read_varint(body, at + 1)
            offset_delta, at = read_varint(body, at)
            offset = base_offset + offset_delta
            key, at = _nullable(body, at, end, "key")
            value, at = _nullable(body, at, end, "value")
            headers = () if at + 1 == end and not body[at] else _headers(body, at, end, name_errors)
        except (IndexError, ValueError) as error:
            if not previous < offset <= batch.last_offset:  # the record's offset delta is damaged too
                offset = previous + 1
            reason = "it is truncated" if isinstance(error, IndexError) else str(error)
            damage = DamagedRecord(offset, offset + 1 if has_length else batch.next_offset, reason)
            if damaged is None:
                raise damage from None
            damaged.append(damage)
            if has_length:
                continue
            return
        timestamp = base_timestamp + timestamp_delta if append_time is None else append_time
        yield _NEW_TUPLE(Record, (offset, timestamp, key, value, headers))
    if end != size:
        raise invalid(f"{size - end} unexpected bytes after the last of {batch.count} records")


def _headers(body: bytes, at: int, end: int, name_errors: str) -> tuple[tuple[str, bytes | None], ...]:
    """Decode a record's headers, starting with their count at `at`. Raises ValueError unless they end at `end`."""
    if at >= end:
        raise ValueError("it ends before its header count")
    count, at = read_varint(body, at)
    if not 0 <= count <= end - at:
        raise ValueError(f"{count} headers do not fit in the {end - at} bytes left")
    headers = []
    for _ in range(count):
        name, at = _nullable(body, at, end, "header key")
        if name is None:
            raise ValueError("header without a key")
        value, at = _nullable(body, at, end, "header value")
        try:
            text = name.decode()
        except UnicodeDecodeError:
            text = binary_name(name, name_errors)
        headers.append((text, value))
    if at != end:
        raise ValueError(f"{end - at} unexpected bytes after its headers")
    return tuple(headers)


def _nullable(body: bytes, at: int, end: int, what: str) -> tuple[bytes | None, int]:
    byte = body[at]
    if byte == 1:
        length, at = -1, at + 1
    elif byte & 0x81:
        length, at = read_varint(body, at)
    else:
        length, at = byte >> 1, at + 1
    if length == -1 and at <= end:
        return None, at
    stop = at + length
    if at > end:
        raise ValueError(f"it ends before its {what}")
    if length < 0 or stop > end:
        raise ValueError(f"{what} of {length} bytes does not fit in the {end - at} bytes left")
    return body[at:stop], stop


def read_varint(data: bytes | memoryview, position: int) -> tuple[int, int]:
    """Return the zigzag varint (up to 64 bits) at `position`, and the position after it.

    Raises IndexError if the varint is truncated.
    """
    byte = data[position]
    position += 1
    if byte < 0x80:
        return (byte >> 1) ^ -(byte & 1), position
    raw, shift = byte & 0x7F, 7
    while True:
        byte = data[position]
        position += 1
        raw |= (byte & 0x7F) << shift
        if byte < 0x80:
            break
        shift += 7
        if shift > 63:
            raise ValueError("varint longer than 10 bytes")
    return ((raw & 0xFFFFFFFFFFFFFFFF) >> 1) ^ -(raw & 1), position


def append_varint(out: bytearray, value: int) -> None:
    """Append `value` (64 bits at most) as a zigzag varint."""
    raw = (value << 1) ^ (value >> 63)
    while raw > 0x7F:
        out.append(raw & 0x7F | 0x80)
        raw >>= 7
    out.append(raw)


def varint(value: int) -> bytes:
    """Return `value` (64 bits at most) as a zigzag varint."""
    if 0 <= value < 64:
        return _ONE_BYTE[value << 1]
    if 0 <= value < 8192:
        return _TWO_BYTES((value << 1) & 0x7F | 0x80, value >> 6)
    out = bytearray()
    append_varint(out, value)
    return bytes(out)


def build_batch(
    records: Iterable[Record],
    *,
    base_offset: int = 0,
    epoch: int = -1,
    codec: int = compression.NONE,
    producer_id: int = NO_PRODUCER_ID,
    producer_epoch: int = NO_PRODUCER_EPOCH,
    base_sequence: int = NO_SEQUENCE,
    transactional: bool = False,
    control: bool = False,
    append_time_ms: int | None = None,
    delete_horizon_ms: int | None = None,
    last_offset_delta: int | None = None,
) -> bytes:
    """Build a batch of `records`, with its CRC.

    `append_time_ms` makes it a LogAppendTime batch. `last_offset_delta` preserves the offset range of a batch whose last
    records were removed.
    """
    records = tuple(records)
    max_timestamp = max((r.timestamp for r in records), default=NO_TIMESTAMP)
    base_timestamp = records[0].timestamp if records else NO_TIMESTAMP
    attributes = codec | TRANSACTIONAL * transactional | CONTROL * control
    if append_time_ms is not None:
        attributes |= LOG_APPEND_TIME
        max_timestamp = append_time_ms
    if delete_horizon_ms is not None:
        attributes |= DELETE_HORIZON
        base_timestamp = delete_horizon_ms
    deltas, delta = [], -1
    for each in records:
        delta = delta + 1 if each.offset < 0 else each.offset - base_offset
        deltas.append(delta)
    return seal_batch(
        compression.compress(codec, encode_records(records, base_timestamp, deltas)) if records else b"",
        len(records),
        attributes=attributes,
        base_timestamp=base_timestamp,
        max_timestamp=max_timestamp,
        producer_id=producer_id,
        producer_epoch=producer_epoch,
        base_sequence=base_sequence,
        base_offset=base_offset,
        epoch=epoch,
        last_offset_delta=delta if last_offset_delta is None else last_offset_delta,
    )


def encode_records(
    records: Sequence[Record], base_timestamp: int, offset_deltas: Sequence[int] | None = None
) -> bytes:
    """Encode records as an uncompressed batch body. By default, their offset deltas count up from 0."""
    parts: list[bytes] = []
    for index, (_, timestamp, key, value, headers) in enumerate(records):
        fields = b"".join(
            [
                b"\x00",
                varint(timestamp - base_timestamp),
                varint(index if offset_deltas is None else offset_deltas[index]),
                NULL if key is None else varint(len(key)) + key,
                NULL if value is None else varint(len(value)) + value,
                encode_headers(headers) if headers else NO_HEADERS,
            ]
        )
        parts.append(varint(len(fields)))
        parts.append(fields)
    return b"".join(parts)


def encode_headers(headers: Headers) -> bytes:
    """Encode a record's last fields: the header count and the headers."""
    parts = [varint(len(headers))]
    for name, value in headers:
        raw = name.encode() if type(name) is str else name_bytes(name)  # avoids a call for ordinary names
        parts.append(varint(len(raw)) + raw)
        parts.append(NULL if value is None else varint(len(value)) + value)
    return b"".join(parts)


def seal_batch(
    body: bytes,
    count: int,
    *,
    attributes: int,
    base_timestamp: int,
    max_timestamp: int,
    producer_id: int = NO_PRODUCER_ID,
    producer_epoch: int = NO_PRODUCER_EPOCH,
    base_sequence: int = NO_SEQUENCE,
    base_offset: int = 0,
    epoch: int = -1,
    last_offset_delta: int | None = None,
) -> bytes:
    """Prepend a batch header with the CRC to `body`, which must already be compressed with the codec in `attributes`."""
    covered = _CRC_PART.pack(
        attributes,
        count - 1 if last_offset_delta is None else last_offset_delta,
        base_timestamp,
        max_timestamp,
        producer_id,
        producer_epoch,
        base_sequence,
        count,
    )
    covered += body
    length = len(covered) + CRC_START - LOG_OVERHEAD
    return _BEFORE_CRC.pack(base_offset, length, epoch, 2, crc32c(covered)) + covered


def recompress(
    batch: RecordBatch,
    codec: int,
    *,
    level: int | None = None,
    decompressed_max: int = compression.DECOMPRESSED_BYTES_MAX,
) -> bytearray:
    """Return a batch compressed with another codec (the topic's `compression.type`), with its header and a new CRC."""
    again = bytearray(batch.view[:HEADER_BYTES])
    if batch.codec == compression.NONE:
        again += compression.compress(codec, batch.records, level)
    else:
        with compression.decompressed(
            batch.codec, batch.records, decompressed_max, DECOMPRESSED_MAX_OPTION
        ) as plain:
            again += plain if codec == compression.NONE else compression.compress(codec, plain, level)
    _LENGTH_AT.pack_into(again, 8, len(again) - LOG_OVERHEAD)
    _ATTRIBUTES_AT.pack_into(again, 21, batch.attributes & ~CODEC_MASK | codec)
    _CRC_AT.pack_into(again, 17, crc32c(memoryview(again)[CRC_START:]))
    return again


def with_records(
    batch: RecordBatch, body: bytes, *, count: int, attributes: int, base_timestamp: int, max_timestamp: int
) -> bytes:
    """Return a copy of `batch` with the records in `body`, keeping its offsets, leader epoch and producer fields.

    `body` must already be compressed with the codec in `attributes`.
    """
    return seal_batch(
        body,
        count,
        attributes=attributes,
        base_timestamp=base_timestamp,
        max_timestamp=max_timestamp,
        producer_id=batch.producer_id,
        producer_epoch=batch.producer_epoch,
        base_sequence=batch.base_sequence,
        base_offset=batch.base_offset,
        epoch=batch.epoch,
        last_offset_delta=batch.last_offset_delta,
    )


def bare_header(batch: RecordBatch) -> bytes:
    """Return an empty batch that keeps only the offsets, leader epoch, max timestamp and timestamp type of `batch`."""
    return seal_batch(
        b"",
        0,
        attributes=batch.attributes & LOG_APPEND_TIME,
        base_timestamp=NO_TIMESTAMP,
        max_timestamp=batch.max_timestamp,
        base_offset=batch.base_offset,
        epoch=batch.epoch,
        last_offset_delta=batch.last_offset_delta,
    )


def invalid(why: str) -> KafkaError:
    """Return the KafkaError for a batch whose content is invalid."""
    return KafkaError(ErrorCode.INVALID_RECORD, why)
