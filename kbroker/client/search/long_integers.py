"""Decides whether the keys or values that may be 64-bit integers are searched correctly as integers.

An integer above 16,777,215 has the same bytes as a schema id that is followed by three bytes of data. A search
evaluates such a key or value as an integer. That is certain if a schema registry has failed to decode it. Without a
registry it is a guess, which is confirmed if the same part of any record of the topic can only be an integer. The
evidence comes from the topic's first records and from the ambiguous records, and may arrive after the guess.

A part that has a schema id and another length needs no rule here, because it stops a search without a registry.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from kbroker.client.decoding.automatic import LONG_BYTES
from kbroker.client.decoding.frames import FRAME_BYTES
from kbroker.protocol.record import Record

# This many records of each topic are checked for evidence, even if the filter could skip their batches.
SAMPLED_RECORDS = 1000
# A batch that cannot have evidence is not decoded, and counts as one record for each of this many bytes.
SKIPPED_RECORD_BYTES = 1000
_TWO_BYTES_FOLLOW = 4  # the length prefix of an Avro string
# The length of eight bytes as a varint, and the two zero bytes with which all evidence begins.
_EVIDENCE_START = b"\x10\0\0"


class IntegerGuesses:
    """Counts the keys and values that a search without a registry has read as integers, and collects the evidence."""

    def __init__(self) -> None:
        self._sampled: Counter[str] = Counter()
        self._guesses: Counter[tuple[str, str]] = Counter()  # by topic and part
        self._confirmed: set[tuple[str, str]] = set()

    def needs_sample(self, topic: str, body: bytes) -> bool:
        """Return whether `sample` needs the records in a batch's `body`."""
        if self._sampled[topic] >= SAMPLED_RECORDS:
            return False
        if _EVIDENCE_START in body:
            return True
        self._sampled[topic] += 1 + len(body) // SKIPPED_RECORD_BYTES
        return False

    def sample(self, topic: str, records: Sequence[Record]) -> None:
        """Look for evidence in the first records of a topic."""
        for record in records[: max(SAMPLED_RECORDS - self._sampled[topic], 0)]:
            self._sampled[topic] += 1
            self._check(topic, "key", record.key)
            self._check(topic, "value", record.value)

    def add(self, topic: str, part: str, record: Record) -> None:
        """Count a record whose "key" or "value" (`part`) was read as an integer."""
        self._guesses[topic, part] += 1
        self._check(topic, part, getattr(record, part))

    def unconfirmed(self) -> dict[tuple[str, str], int]:
        """Return the number of guesses for each topic and part that has shown no evidence of integers."""
        return {each: count for each, count in self._guesses.items() if each not in self._confirmed}

    def _check(self, topic: str, part: str, data: bytes | None) -> None:
        if data is not None and len(data) == LONG_BYTES and _is_integer(data):
            self._confirmed.add((topic, part))


def _is_integer(data: bytes) -> bool:
    """Return whether eight bytes look like an integer, and not like a schema id with three bytes of data.

    No schema has id 0. The last byte of half of all integers is above 127, whereas three bytes of Avro, Protobuf or
    JSON end that way only if they are raw bytes or a string of one non-ASCII character.
    """
    if data.startswith(bytes(FRAME_BYTES)):
        return True
    return data.startswith(b"\0\0") and data[-1] > 127 and data[FRAME_BYTES] != _TWO_BYTES_FOLLOW
