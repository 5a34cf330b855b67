"""Turns input lines into record batches for `kbroker produce`. JSON input is handled in `json_lines`."""

from __future__ import annotations

import time
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from typing import Protocol

from kbroker.cli.records.key_checks import KeyChecks
from kbroker.client.errors import BadLine, NotEncodable
from kbroker.client.producing.bodies import RECORDS_MAX, Body, body_of
from kbroker.client.producing.producer import Producer
from kbroker.protocol.fast_records import encode_pairs, encode_values
from kbroker.protocol.records import Headers, Record

RECORD_OVERHEAD = 24  # the maximum encoded size of a record, excluding its key, value and headers


class Source(Protocol):
    """Turns lines into records and sends them."""

    notice: str  # a warning about the input, which is shown to the user

    async def send(self, lines: list[bytes], first: int) -> None:
        """Send the lines as records. `first` is the line number of `lines[0]`, for error messages."""


class Encoder(Protocol):
    """Turns the text of a key or value into its bytes."""

    @property
    def part(self) -> str:
        """The part of the record that this encoder handles: "key" or "value"."""

    def encoded(self, record: Record) -> Record:
        """Return the record with its key or value encoded. Raises NotEncodable if the text cannot be encoded."""


class ValueSource:
    """Sends each line as the value of a record without a key. `tail` is the encoded headers, which end every record."""

    notice = ""

    def __init__(self, producer: Producer, tail: bytes, partition: int | None) -> None:
        self._producer, self._tail, self._partition = producer, tail, partition

    async def send(self, lines: list[bytes], first: int) -> None:
        """Send the lines in batches. Unless a partition was specified, successive batches rotate through the partitions."""
        producer, now = self._producer, now_ms()
        numbers = range(first, first + len(lines))
        for some in cut(list(map(len, lines)), RECORD_OVERHEAD + len(self._tail), producer.batch_bytes):
            partition = producer.any_partition() if self._partition is None else self._partition
            values = lines[some]
            body = Body(encode_values(values, self._tail), len(values), (now, now), numbers[some])
            await producer.send(partition, body)


class PairSource:
    """Splits each line at the separator into a key and a value, and sends them as a record. Blank lines are skipped."""

    notice = ""

    def __init__(
        self, producer: Producer, checks: KeyChecks, tail: bytes, partition: int | None, separator: bytes
    ) -> None:
        self._producer, self._tail, self._partition = producer, tail, partition
        self._checks, self._separator = checks, separator

    async def send(self, lines: list[bytes], first: int) -> None:
        """Send each line to the specified partition, or else to the partition for its key."""
        producer, separator, fixed = self._producer, self._separator, self._partition
        if fixed is None and producer.partitioner is None:
            await self._checks.choose_partitioner()
            self._checks.announce()
        keys = producer.key_partitions() if fixed is None else None
        by_partition: dict[int, tuple[list[tuple[bytes, bytes]], list[int]]]
        by_partition = defaultdict(lambda: ([], []))
        for number, line in enumerate(lines, first):
            key, found, value = line.partition(separator)
            if not found:
                if not line.strip():
                    continue
                raise _without_separator(number, separator)
            pairs, numbers = by_partition[(fixed or 0) if keys is None else keys.of(key)]
            pairs.append((key, value))
            numbers.append(number)
        now = now_ms()
        overhead = RECORD_OVERHEAD + len(self._tail)
        for partition, (pairs, numbers) in by_partition.items():
            sizes = [len(key) + len(value) for key, value in pairs]
            for some in cut(sizes, overhead, producer.batch_bytes):
                body = Body(
                    encode_pairs(pairs[some], self._tail), len(pairs[some]), (now, now), numbers[some]
                )
                await producer.send(partition, body)


class RecordSource:
    """Sends lines or whole files that need a fixed key, null keys or values, or an encoder.

    It builds a `Record` for each line, so it is slower than `ValueSource` and `PairSource`.
    """

    notice = ""

    def __init__(
        self,
        producer: Producer,
        checks: KeyChecks,
        headers: Headers,
        partition: int | None,
        *,
        key: bytes | None,
        separator: bytes | None,
        empty_as_null: bool,
        encoders: Sequence[Encoder] = (),
        skips_blank: bool = False,
        are_lines: bool = False,
    ) -> None:
        self._checks, self._are_lines = checks, are_lines
        self._encoders, self._skips_blank = encoders, skips_blank or separator is not None
        self._producer, self._headers, self._partition = producer, tuple(headers), partition
        self._key, self._separator, self._empty_as_null = key, separator, empty_as_null

    async def send(self, lines: list[bytes], first: int) -> None:
        """Send each line to the specified partition, or else to the partition for its key."""
        now = now_ms()
        await send_records(
            self._producer,
            (
                (number, self._encoded(self._record(line, number, now), number), self._partition)
                for number, line in enumerate(lines, first)
                if not self._skips_blank or line.strip() or (self._separator and self._separator in line)
            ),
            self._checks,
        )

    def _encoded(self, record: Record, number: int) -> Record:
        try:
            return encoded(record, number, self._encoders)
        except BadLine:
            value = (record.value or b"").strip()
            if (
                not self._are_lines
                or not value.startswith((b"{", b"["))
                or value.endswith((b"}", b"]", b"},"))
            ):
                raise
        cure = (
            "object on one line with `jq -c . FILE`"
            if value[:1] == b"{"
            else "item on one line with `jq -c '.[]' FILE`"
        )
        raise BadLine(
            number,
            "starts a multi-line JSON value, but each line is sent as a separate record. Pass --input "
            f"whole to send stdin as one record, or put each {cure}",
        )

    def _record(self, line: bytes, number: int, now: int) -> Record:
        key, value = self._key, line
        if self._separator is not None:
            key, found, value = line.partition(self._separator)
            if not found:
                raise _without_separator(number, self._separator)
        if self._empty_as_null:
            return Record(-1, now, key or None, value or None, self._headers)
        return Record(-1, now, key, value, self._headers)


def encoded(record: Record, line: int, encoders: Sequence[Encoder]) -> Record:
    """Apply the encoders to a record. Raises BadLine, with the line number `line`, if an encoder fails."""
    for encoder in encoders:
        try:
            record = encoder.encoded(record)
        except NotEncodable as error:
            raise BadLine(line, error.words) from None
    return record


def _without_separator(line: int, separator: bytes) -> BadLine:
    return BadLine(line, f"has no {separator.decode('utf-8', 'replace')!r} after its key")


async def send_records(
    producer: Producer, numbered: Iterable[tuple[int, Record, int | None]], checks: KeyChecks | None = None
) -> None:
    """Send (line number, record, partition) tuples in batches.

    If the partition is None, the record's key selects it. All such records without a key go to the same partition.
    Without `checks`, the producer must have a partitioner. If `checks` refuses a tombstone, none of the records is sent.
    """
    by_partition: dict[int, tuple[list[Record], list[int]]] = defaultdict(lambda: ([], []))
    turn = producer.any_partition()
    for number, record, named in numbered:
        partition = named
        if partition is None:
            if producer.partitioner is None and record.key is not None and checks is not None:
                await checks.choose_partitioner()
            partition = turn if record.key is None else producer.partition_of(record.key)
        if (
            record.value is None
            and record.key is not None
            and checks is not None
            and checks.doubts_tombstones
        ):
            await checks.check_tombstone(number, record.key, is_hashed=named is None)
        records, numbers = by_partition[partition]
        records.append(record)
        numbers.append(number)
    if checks is not None:
        checks.announce()
    for partition, (records, numbers) in by_partition.items():
        for some in cut(list(map(size_of, records)), RECORD_OVERHEAD, producer.batch_bytes):
            await producer.send(partition, body_of(records[some], numbers[some]))


def size_of(record: Record) -> int:
    """Estimate the size of a record's key, value and headers in bytes. Header sizes are rounded up generously."""
    headers = sum(len(name) * 4 + len(value or b"") + 8 for name, value in record.headers)
    return len(record.key or b"") + len(record.value or b"") + headers


def cut(sizes: Sequence[int], overhead: int, batch_bytes: int) -> Iterator[slice]:
    """Yield slices that divide records of these sizes into batches. `overhead` is added to each record's size."""
    if len(sizes) <= RECORDS_MAX and sum(sizes) + overhead * len(sizes) <= batch_bytes:
        yield slice(0, len(sizes))
        return
    start = total = 0
    for at, size in enumerate(sizes):
        if at > start and (total + size + overhead > batch_bytes or at - start >= RECORDS_MAX):
            yield slice(start, at)
            start, total = at, 0
        total += size + overhead
    yield slice(start, len(sizes))


def now_ms() -> int:
    """Return the current time in milliseconds, which is the default timestamp of a record."""
    return time.time_ns() // 1_000_000
