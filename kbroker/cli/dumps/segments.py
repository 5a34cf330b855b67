"""Dumps the batches and records of a .log file, and reports any damage."""

from __future__ import annotations

from collections.abc import Iterator
from typing import BinaryIO

from kbroker.cli.dumps.common import (
    Damage,
    Depth,
    base_offset_of,
    data_text,
    length_text,
    shown,
    size_of,
    time_text,
)
from kbroker.errors import KafkaError
from kbroker.protocol.compression import CODEC_NAMES
from kbroker.protocol.crc import crc32c
from kbroker.protocol.records import CRC_START, HEADER_BYTES, Record, RecordBatch, decode_records
from kbroker.protocol.walking import check_lengths

# Limits memory use, because a batch is read and decompressed in one piece. The limit is well above the default
# maximum request size of 100 MiB.
BATCH_BYTES_MAX = 256 * 1024 * 1024

CONTROL_TYPES = {0: "ABORT", 1: "COMMIT", 2: "LEADER_CHANGE", 3: "SNAPSHOT_HEADER", 4: "SNAPSHOT_FOOTER"}


def dump_segment(path: str, depth: Depth) -> Iterator[str]:
    """Yield the lines for each batch of a .log file, followed by a summary line."""
    batches = records = 0
    first = next_offset = base_offset_of(path)
    with open(path, "rb") as file:
        size = size_of(file)
        position = 0
        for position, batch in _batches(file, size):
            if isinstance(batch, Damage):
                yield batch
                yield Damage(f"position={position}: the last {size - position} bytes cannot be read")
                return
            yield f"position={position} {_describe(batch)}"
            yield from _with_position(position, _check_batch(batch, next_offset, depth))
            batches, records = batches + 1, records + max(batch.count, 0)
            next_offset = max(next_offset, batch.next_offset)
    yield f"{batches} batches, {records} records, offsets {first}..{next_offset} (exclusive), {size} bytes"


def dump_batches(file: BinaryIO, size: int, depth: Depth, *, at: int) -> Iterator[str]:
    """Yield the lines for the batches in `file`, with positions shown as if they started at byte `at` of a segment."""
    for position, batch in _batches(file, size):
        if isinstance(batch, Damage):
            yield batch
        else:
            yield f"position={at + position} {_describe(batch)}"
            yield from _with_position(at + position, _check_batch(batch, 0, depth))


def _batches(file: BinaryIO, size: int) -> Iterator[tuple[int, RecordBatch | Damage]]:
    """Yield each batch with its file position. At the first incomplete or invalid batch, yield a Damage and stop."""
    position = 0
    while position < size:
        head = file.read(HEADER_BYTES)
        why = why_no_batch(head, size - position)
        if why is not None:
            yield position, Damage(f"position={position}: {why}")
            return
        length = RecordBatch(memoryview(head)).size
        data = head + file.read(length - HEADER_BYTES)
        if len(data) < length:
            yield position, Damage(f"position={position}: the file became shorter while it was read")
            return
        yield position, RecordBatch(memoryview(data))
        position += length


def why_no_batch(head: bytes, left: int) -> str | None:
    """Return why `head` is not a valid header for a batch of at most `left` bytes, or None if it is valid."""
    if len(head) < HEADER_BYTES:
        return f"the batch header is incomplete ({left} of {HEADER_BYTES} bytes)"
    if not any(head):
        return (
            "found zeros instead of a batch. Either this space was preallocated and never written, "
            "or its data was lost in a crash"
        )
    batch = RecordBatch(memoryview(head))
    if batch.magic != 2:
        return f"magic {batch.magic} is not supported. Only record batches with magic 2 can be read"
    if batch.size < HEADER_BYTES:
        return f"the batch size is {batch.size} bytes, but the header alone needs {HEADER_BYTES} bytes"
    if batch.size > left:
        return f"the batch size is {batch.size} bytes, but only {left} bytes remain"
    if batch.size > BATCH_BYTES_MAX:
        return f"the batch size is {batch.size} bytes, which exceeds the limit of {BATCH_BYTES_MAX}"
    return None


def _check_batch(batch: RecordBatch, next_offset: int, depth: Depth) -> Iterator[str]:
    """Yield the batch's records in the detail that `depth` asks for, and a Damage for each fault of the batch."""
    if batch.base_offset < next_offset:
        yield Damage(f"offset {batch.base_offset} is out of order. Expected {next_offset} or higher")
    if batch.last_offset_delta < 0 or batch.count < 0 or batch.count > batch.last_offset_delta + 1:
        yield Damage(f"{batch.count} records in offsets {batch.base_offset}..{batch.last_offset}")
    if not batch.crc_ok:
        yield Damage(
            f"the computed CRC is {crc32c(batch.view[CRC_START:]):#010x}, "
            f"but the batch header has {batch.crc:#010x}"
        )
        return
    try:
        if depth.records:
            for record in decode_records(batch, decompressed_max=BATCH_BYTES_MAX):
                if not depth.verify:
                    yield "  " + _describe_record(record, batch, depth)
        elif depth.verify:
            check_lengths(batch, BATCH_BYTES_MAX)
    except KafkaError as error:
        yield Damage(error.message or str(error))


def _with_position(position: int, lines: Iterator[str]) -> Iterator[str]:
    for line in lines:
        yield Damage(f"position={position}: {line}") if isinstance(line, Damage) else line


def _describe(batch: RecordBatch) -> str:
    times = "LogAppendTime" if batch.is_log_append_time else "CreateTime"
    line = (
        f"offsets={batch.base_offset}..{batch.last_offset} count={batch.count} size={batch.size} epoch={batch.epoch}"
        f" codec={CODEC_NAMES.get(batch.codec, batch.codec)} {times}={time_text(batch.max_timestamp)}"
    )
    if batch.producer_id >= 0:
        line += (
            f" producer={batch.producer_id} producer_epoch={batch.producer_epoch}"
            f" sequences={batch.base_sequence}..{batch.last_sequence}"
        )
    flags = (
        ("transactional", batch.is_transactional),
        ("control", batch.is_control),
        (f"delete_horizon={time_text(batch.base_timestamp)}", batch.has_delete_horizon),
    )
    return line + "".join(f" {name}" for name, on in flags if on) + f" crc={batch.crc:#010x}"


def _describe_record(record: Record, batch: RecordBatch, depth: Depth) -> str:
    line = f"offset={record.offset} timestamp={time_text(record.timestamp)}"
    if batch.is_control and record.key is not None and len(record.key) >= 4:
        kind = int.from_bytes(record.key[2:4], "big", signed=True)
        line += f" control={CONTROL_TYPES.get(kind, kind)}"
        if kind in (0, 1) and record.value is not None and len(record.value) >= 6:
            line += f" coordinator_epoch={int.from_bytes(record.value[2:6], 'big', signed=True)}"
    elif not depth.data:
        line += (
            f" key={length_text(record.key)} value={length_text(record.value)} headers={len(record.headers)}"
        )
    else:
        line += f" key={data_text(record.key)} value={data_text(record.value)}"
        line += "".join(f" header {shown(name)}={data_text(value)}" for name, value in record.headers)
    return line
