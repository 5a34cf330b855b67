"""Reading fetched batches as a client must: the CRC is checked, and damage is a ClientError that names its offset.

Other producers wrote these batches, so a header name that is not UTF-8 gets replacement characters, as in Java's
consumer. `protocol.records` knows the bytes.
"""

from __future__ import annotations

from kbroker.client.errors import ClientError
from kbroker.errors import KafkaError
from kbroker.protocol.fast_records import decode_values
from kbroker.protocol.records import DamagedRecord, Record, RecordBatch, decode_body, plain_body

# What a batch of somebody else's may decompress to before we refuse to look into it.
DECOMPRESSED_BYTES_MAX = 256 << 20


class Damaged(ClientError):
    """The records at `offsets` cannot be read: one record, the rest of its batch, or a whole batch."""

    def __init__(self, message: str, offsets: range) -> None:
        super().__init__(message)
        self.offsets = offsets


def body_of(batch: RecordBatch, decompressed_max: int = DECOMPRESSED_BYTES_MAX) -> bytes:
    """Return a batch's plain body. Raises Damaged."""
    if not batch.crc_ok:
        raise _whole_batch(batch, "is damaged: its checksum does not match")
    try:
        return plain_body(batch, decompressed_max)
    except KafkaError as error:
        raise _whole_batch(batch, f"cannot be read: {error.message}") from None


def values_of(batch: RecordBatch, body: bytes) -> list[bytes | None]:
    """Return the values of all records. Raises the first Damaged."""
    values = decode_values(body, batch.count)
    return [each.value for each in records_of(batch, body)] if values is None else values


def records_of(batch: RecordBatch, body: bytes) -> list[Record]:
    """Return all records. Raises the first Damaged."""
    records, damaged = records_and_damage(batch, body)
    if damaged:
        raise damaged[0]
    return records


def records_and_damage(batch: RecordBatch, body: bytes) -> tuple[list[Record], list[Damaged]]:
    """Return the readable records, and the damaged ones among them. Raises Damaged if the whole batch is."""
    damaged: list[DamagedRecord] = []
    try:
        records = list(decode_body(batch, body, name_errors="replace", damaged=damaged))
    except KafkaError as error:
        raise _whole_batch(batch, f"is damaged: {error.message}") from None
    return records, [Damaged(str(each.message), range(each.offset, each.next_offset)) for each in damaged]


def _whole_batch(batch: RecordBatch, words: str) -> Damaged:
    offsets = range(batch.base_offset, batch.next_offset)
    return Damaged(f"the batch at offset {batch.base_offset} {words}", offsets)
