"""`Judge`: decides for each dead letter which job is sent again, or why none is. Pure.

A letter is input, and a place is no identity. So the record at the place that a letter names counts as its original only
if it is not newer than the letter, and equals the letter's copy if there is one. Likewise, a job that was sent from a
newer record is not the job of an older letter.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Mapping
from enum import StrEnum
from typing import NamedTuple

from kbroker.client.browsing import Entry
from kbroker.client.dead_letters import Letter, Original
from kbroker.client.log_reader import Kind
from kbroker.client.resending.receipts import Key, Sending, digest_of
from kbroker.protocol import dead_letter_headers as names

CAUSES = {"rejected": names.REJECTED.decode(), "exhausted": names.EXHAUSTED.decode()}


class Outcome(StrEnum):
    """The fate of a failed job. Scripts read these values."""

    ORIGINAL = "original"
    COPY = "copy"
    SENT_BEFORE = "sent-before"
    GONE = "gone"
    ONLY_COPY = "only-copy"
    NEWER = "newer"
    UNCOMMITTED = "uncommitted"
    IN_DOUBT = "in-doubt"
    COMPACTED = "compacted"
    NOT_READ = "not-read"
    MALFORMED = "malformed"
    REFUSED = "refused"

    @property
    def is_sent(self) -> bool:
        """Whether this run sends the job."""
        return self in (Outcome.ORIGINAL, Outcome.COPY)

    @property
    def is_left_out(self) -> bool:
        """Whether the job remains failed."""
        return not self.is_sent and self is not Outcome.SENT_BEFORE


class Choice(NamedTuple):
    """The letters that a run is about, and the jobs that it may send for them."""

    from_ms: int | None = None
    until_ms: int | None = None
    cause: str | None = None  # a key of CAUSES
    records: frozenset[Original] = frozenset()  # empty: all
    originals_only: bool = False
    force: bool = False  # also send the jobs that are newer, uncommitted, in doubt or of compacted topics
    ends: Mapping[int, int] | None = None  # of the dead-letter topic's partitions, as a preview has seen them
    letter_topic: str | None = None  # that the ends are of

    def takes(self, letter: Letter) -> bool:
        """Tell whether a letter is chosen."""
        record = letter.entry.record
        return (
            (self.from_ms is None or record.timestamp >= self.from_ms)
            and (self.until_ms is None or record.timestamp < self.until_ms)
            and (self.cause is None or letter.message == CAUSES[self.cause])
            and (not self.records or letter.original in self.records)
            and (self.ends is None or record.offset < self.ends.get(letter.entry.partition, 0))
        )


class Stub(NamedTuple):
    """A letter without its bytes, so that all of a group's fit into memory."""

    timestamp: int
    partition: int  # in the dead-letter topic, like the offset
    offset: int
    digest: str | None  # of its copy; None: it has none

    @classmethod
    def of(cls, letter: Letter) -> Stub:
        """Return the stub of a whole letter."""
        record = letter.entry.record
        digest = digest_of(record) if letter.has_copy else None
        return cls(record.timestamp, letter.entry.partition, record.offset, digest)


class Judge:
    """Knows the jobs that were sent, by earlier runs and by this one."""

    def __init__(
        self, choice: Choice, sent: Mapping[Key, Sending], compacted_topics: Collection[str]
    ) -> None:
        self._choice = choice
        self._compacted_topics = compacted_topics
        # With each job, the time of the letter for which it was sent.
        self._sent: dict[Original, list[tuple[Key, int]]] = defaultdict(list)
        self._in_doubt: dict[Original, list[tuple[Key, int]]] = defaultdict(list)
        for key, sending in sent.items():
            jobs = self._in_doubt if sending.is_in_doubt else self._sent
            jobs[key.original].append((key, sending.letter_timestamp))
        self._own_producers = {sending.producer_id for sending in sent.values()}

    def is_answered(self, original: Original, letter: Stub) -> bool:
        """Tell whether a job was sent for this letter or a later one. The original need not be read for that."""
        return any(
            letter.timestamp <= letter_ms
            and letter.digest in (None, key.digest)
            and not self._predates(letter, key, letter_ms)
            for key, letter_ms in self._sent.get(original, ())
        )

    def decide(self, original: Original, letter: Stub, found: Entry | None) -> tuple[Outcome, Key | None]:
        """Judge a letter by the record that is at its place now. A job that is to be sent counts as sent from here on."""
        digest = found and digest_of(found.record)
        if found is not None and digest is not None and letter.digest in (None, digest):
            key, outcome = Key(*original, found.record.timestamp, digest), self._judge_record(letter, found)
        elif letter.digest is not None:
            key = Key(*original, None, letter.digest)
            outcome = Outcome.ONLY_COPY if self._choice.originals_only else Outcome.COPY
        else:
            return Outcome.GONE, None
        if self._is_among(self._sent, key, letter):  # a doubled letter
            return Outcome.SENT_BEFORE, None
        if not outcome.is_sent:
            return outcome, None
        if not self._choice.force and self._is_among(self._in_doubt, key, letter):
            return Outcome.IN_DOUBT, None
        if not self._choice.force and original.topic in self._compacted_topics:
            return Outcome.COMPACTED, None
        self._sent[original].append((key, letter.timestamp))
        return outcome, key

    def _is_among(self, jobs: Mapping[Original, list[tuple[Key, int]]], key: Key, letter: Stub) -> bool:
        return any(
            key.digest == earlier.digest
            and key.timestamp in (None, earlier.timestamp)
            and not self._predates(letter, earlier, letter_ms)
            for earlier, letter_ms in jobs.get(key.original, ())
        )

    def _predates(self, letter: Stub, sent: Key, letter_ms: int) -> bool:
        """Tell whether a letter is older than a sent record, whose own letter shows no sign of a clock that is ahead."""
        if self._choice.force or sent.timestamp is None:
            return False
        return letter.timestamp < sent.timestamp <= letter_ms

    def _judge_record(self, letter: Stub, found: Entry) -> Outcome:
        if self._choice.force:
            return Outcome.ORIGINAL
        if found.record.timestamp > letter.timestamp:
            return Outcome.NEWER
        # Sending an aborted record would commit it for all consumers. Those of an interrupted run were real jobs.
        if found.kind is not Kind.DATA and found.batch.producer_id not in self._own_producers:
            return Outcome.UNCOMMITTED
        return Outcome.ORIGINAL
