"""Decodes fetched batches and checks their CRCs. Corruption raises a ClientError that includes the offset.

The batches may come from any producer, so a header name that is not UTF-8 is read as a `BinaryName`, which keeps its
bytes. `protocol.records` implements the binary format.
"""

from __future__ import annotations

from kbroker.client.errors import ClientError
from kbroker.errors import KafkaError
from kbroker.protocol.fast_records import decode_values
from kbroker.protocol.records import DamagedRecord, Record, RecordBatch, decode_body, plain_body

# The largest decompressed size of a fetched batch. A larger batch is reported as unreadable.
DECOMPRESSED_BYTES_MAX = 256 << 20


class Damaged(ClientError):
    """The records at `offsets` cannot be read: one record, the rest of its batch, or a whole batch."""

    def __init__(self, message: str, offsets: range) -> None:
        super().__init__(message)
        self.offsets = offsets


def body_of(batch: RecordBatch, decompressed_max: int = DECOMPRESSED_BYTES_MAX) -> bytes:
    """Return a batch's decompressed records section. Raises Damaged if the CRC check or decompression fails."""
    if not batch.crc_ok:
        raise _whole_batch(batch, "is damaged: its checksum does not match")
    try:
        return plain_body(batch, decompressed_max)
    except KafkaError as error:
        raise _whole_batch(batch, f"cannot be read: {error.message}") from None


def values_of(batch: RecordBatch, body: bytes) -> list[bytes | None]:
    """Return the values of all records. Raises Damaged for the first corrupt record."""
    values = decode_values(body, batch.count)
    return [each.value for each in records_of(batch, body)] if values is None else values


def records_of(batch: RecordBatch, body: bytes) -> list[Record]:
    """Return all records. Raises Damaged for the first corrupt record."""
    records, damaged = records_and_damage(batch, body)
    if damaged:
        raise damaged[0]
    return records


def records_and_damage(batch: RecordBatch, body: bytes) -> tuple[list[Record], list[Damaged]]:
    """Return the readable records and the errors of the corrupt records. Raises Damaged if the entire batch is corrupt."""
    damaged: list[DamagedRecord] = []
    try:
        records = list(decode_body(batch, body, name_errors="replace", damaged=damaged))
    except KafkaError as error:
        raise _whole_batch(batch, f"is damaged: {error.message}") from None
    return records, [Damaged(str(each.message), range(each.offset, each.next_offset)) for each in damaged]


def _whole_batch(batch: RecordBatch, words: str) -> Damaged:
    offsets = range(batch.base_offset, batch.next_offset)
    return Damaged(f"the batch at offset {batch.base_offset} {words}", offsets)
