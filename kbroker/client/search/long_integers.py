"""Decides whether the keys or values that may be 64-bit integers are searched correctly as integers.

An integer above 16,777,215 has the same bytes as a schema id that is followed by three bytes of data. A search
evaluates such a key or value as an integer. That is certain if a schema registry has failed to decode it. Without a
registry it is a guess, which is confirmed if the same part of any record of the topic can only be an integer. The
evidence comes from the topic's first records and from the ambiguous records, and may arrive after the guess.

`WithIntegers` evaluates the records. A consumer reads once, so `IntegerGuesses` lets it guess and reports the unconfirmed
guesses at the end. The console reads in separate requests, which must agree on each record, so `IntegerSample` looks for
the evidence before each guess.

A part that has a schema id and another length needs no rule here, because it stops a search without a registry.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import aclosing
from functools import partial

from kbroker.client.consuming.log_reader import LogReader
from kbroker.client.decoding.automatic import LONG_BYTES
from kbroker.client.decoding.frames import FRAME_BYTES, NotFetched
from kbroker.client.decoding.records import RecordDecoder
from kbroker.client.search.record_filters import Filter
from kbroker.client.search.verdicts import Obstacle, Unjudged, Verdict, may_be_long
from kbroker.protocol.record import Record

# This many records of each topic are checked for evidence, even if the filter could skip their batches.
SAMPLED_RECORDS = 1000
# A batch that cannot have evidence is not decoded, and counts as one record for each of this many bytes.
SKIPPED_RECORD_BYTES = 1000
# `IntegerSample` stops after this many bytes of keys and values, because each request of a search may read them again.
SAMPLED_BYTES_MAX = 8 << 20
_TWO_BYTES_FOLLOW = 4  # the length prefix of an Avro string
# The length of eight bytes as a varint, and the two zero bytes with which all evidence begins.
_EVIDENCE_START = b"\x10\0\0"


class WithIntegers:
    """A filter that reads an ambiguous key or value as an integer if the record cannot be judged otherwise.

    `filter_of` builds the `plain` filter for a decoder. Without a registry, `may_guess` is called with "key" or "value"
    and the record, and the record stays unjudged if it returns False.
    """

    def __init__(
        self,
        filter_of: Callable[[RecordDecoder], Filter],
        decoder: RecordDecoder,
        may_guess: Callable[[str, Record], bool],
    ) -> None:
        self._filter_of, self._decoder, self._may_guess = filter_of, decoder, may_guess
        self.plain = filter_of(decoder)
        self._integer_filters: dict[frozenset[str], Filter] = {}

    def may_match(self, body: bytes) -> bool:
        """Return False if a batch's decompressed records cannot contain a match."""
        return self.plain.may_match(body)

    def matches(self, partition: int, record: Record) -> Verdict:
        """Return whether a record matches, or why the filter cannot be evaluated on it."""
        verdict = self.plain.matches(partition, record)
        return verdict if verdict is False else self.reconsider(partition, record, verdict)

    def reconsider(self, partition: int, record: Record, plain_verdict: Verdict) -> Verdict:
        """Evaluate a record that the plain filter left unjudged again, with its ambiguous parts as integers."""
        verdict, parts = plain_verdict, frozenset[str]()
        while isinstance(verdict, Unjudged):
            if not self._is_ambiguous(record, verdict):
                return verdict
            parts |= {verdict.part}
            verdict = self._integer_filter(parts).matches(partition, record)
        if self._decoder.schemas is None and not all(self._may_guess(part, record) for part in parts):
            return plain_verdict
        return verdict

    def _is_ambiguous(self, record: Record, verdict: Unjudged) -> bool:
        if verdict.obstacle is not Obstacle.UNDECODABLE or verdict.part == "header":
            return False
        decoded = self._decoder.key(record) if verdict.part == "key" else self._decoder.value(record)
        return decoded is not None and may_be_long(decoded)

    def _integer_filter(self, parts: frozenset[str]) -> Filter:
        if parts not in self._integer_filters:
            key_as, value_as = (
                "int" if part in parts else self._decoder.format_of(part) for part in ("key", "value")
            )
            decoder = RecordDecoder(
                self._decoder.topic, key_as=key_as, value_as=value_as, schemas=self._decoder.schemas
            )
            self._integer_filters[parts] = self._filter_of(decoder)
        return self._integer_filters[parts]


class IntegerSample:
    """Looks for evidence of integers in the first records of a reader, which it reads only when a guess needs them."""

    def __init__(self, reader: LogReader) -> None:
        self._reader = reader
        self._has_evidence: dict[str, bool] = {}

    def confirms(self, part: str, record: Record) -> bool:
        """Return whether a record's "key" or "value" is an integer. Raises NotFetched if the sample must be read first."""
        if _is_integer(getattr(record, part)):
            return True
        if part not in self._has_evidence:
            raise NotFetched(partial(self._fetch, part))
        return self._has_evidence[part]

    async def _fetch(self, part: str) -> None:
        self._has_evidence[part] = await self._finds_evidence(part)

    async def _finds_evidence(self, part: str) -> bool:
        from kbroker.client.search.browsing import Browser  # a consumer does not need this module

        browser, count, size = Browser(self._reader), 0, 0
        for partition in self._reader.bounds:
            async with aclosing(browser.whole(partition, browser.ahead(partition, 0))) as entries:
                async for entry in entries:
                    if _is_integer(getattr(entry.record, part)):
                        return True
                    count, size = count + 1, size + entry.key_bytes + entry.value_bytes
                    if count >= SAMPLED_RECORDS or size >= SAMPLED_BYTES_MAX:
                        return False
        return False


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

    def add(self, topic: str, part: str, record: Record) -> bool:
        """Count a record whose "key" or "value" (`part`) is read as an integer, and return True to allow that."""
        self._guesses[topic, part] += 1
        self._check(topic, part, getattr(record, part))
        return True

    def unconfirmed(self) -> dict[tuple[str, str], int]:
        """Return the number of guesses for each topic and part that has shown no evidence of integers."""
        return {each: count for each, count in self._guesses.items() if each not in self._confirmed}

    def _check(self, topic: str, part: str, data: bytes | None) -> None:
        if _is_integer(data):
            self._confirmed.add((topic, part))


def _is_integer(data: bytes | None) -> bool:
    """Return whether bytes look like a 64-bit integer, and not like a schema id with three bytes of data.

    No schema has id 0. The last byte of half of all integers is above 127, whereas three bytes of Avro, Protobuf or
    JSON end that way only if they are raw bytes or a string of one non-ASCII character.
    """
    if data is None or len(data) != LONG_BYTES:
        return False
    if data.startswith(bytes(FRAME_BYTES)):
        return True
    return data.startswith(b"\0\0") and data[-1] > 127 and data[FRAME_BYTES] != _TWO_BYTES_FOLLOW
