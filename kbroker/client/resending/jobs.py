"""`Judge` decides for each dead letter which failed record (*job*) is resent, or why none is. Does no I/O.

A dead letter is untrusted input, and an offset may hold a different record after a topic is recreated. So the record at
a letter's offset counts as the original only if it is not newer than the letter, and equals the letter's copy if there
is one. Likewise, resending a newer record does not count as resending the job of an older letter.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Mapping
from enum import StrEnum
from typing import NamedTuple

from kbroker.client.consuming.log_reader import Kind
from kbroker.client.progress.dead_letters import Letter, Original
from kbroker.client.resending.receipts import Key, Sending, digest_of
from kbroker.client.search.browsing import Entry
from kbroker.protocol import dead_letter_headers as names

CAUSES = {"rejected": names.REJECTED.decode(), "exhausted": names.EXHAUSTED.decode()}


class Outcome(StrEnum):
    """Whether a failed record is resent, or why not. Scripts read these values."""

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
        """Whether the failed record is resent now, from its original offset or from the dead letter's copy."""
        return self in (Outcome.ORIGINAL, Outcome.COPY)

    @property
    def is_left_out(self) -> bool:
        """Whether the failed record is skipped, although it was not resent earlier either."""
        return not self.is_sent and self is not Outcome.SENT_BEFORE


class Choice(NamedTuple):
    """The options of `group resend`: which dead letters it selects, and which failed records it may resend for them."""

    from_ms: int | None = None
    until_ms: int | None = None
    cause: str | None = None  # a key of CAUSES
    records: frozenset[Original] = frozenset()  # the failed records to resend, or empty for all
    originals_only: bool = False
    # Also resend records that are newer than their dead letter, uncommitted, possibly resent already, or in a compacted
    # topic.
    force: bool = False
    ends: Mapping[int, int] | None = None  # the dead-letter topic's end offsets during the preview
    letter_topic: str | None = None  # the topic to which `ends` refers

    def takes(self, letter: Letter) -> bool:
        """Return whether a dead letter matches the selected time range, cause, records and end offsets."""
        record = letter.entry.record
        return (
            (self.from_ms is None or record.timestamp >= self.from_ms)
            and (self.until_ms is None or record.timestamp < self.until_ms)
            and (self.cause is None or letter.message == CAUSES[self.cause])
            and (not self.records or letter.original in self.records)
            and (self.ends is None or record.offset < self.ends.get(letter.entry.partition, 0))
        )


class Stub(NamedTuple):
    """A summary of a dead letter without its payload, so that all of a group's dead letters fit in memory."""

    timestamp: int
    partition: int  # in the dead-letter topic, like `offset`
    offset: int
    # The hash of the key and value that the dead letter copied from the failed record, or None if it has no copy.
    digest: str | None

    @classmethod
    def of(cls, letter: Letter) -> Stub:
        """Return the summary of a dead letter, whose record must not be truncated."""
        record = letter.entry.record
        digest = digest_of(record) if letter.has_copy else None
        return cls(record.timestamp, letter.entry.partition, record.offset, digest)


class Judge:
    """Decides which failed records to resend, and tracks those that this command and earlier ones have resent."""

    def __init__(
        self, choice: Choice, sent: Mapping[Key, Sending], compacted_topics: Collection[str]
    ) -> None:
        self._choice = choice
        self._compacted_topics = compacted_topics
        # The resent records by original location. Each has the timestamp of the dead letter for which it was resent.
        self._sent: dict[Original, list[tuple[Key, int]]] = defaultdict(list)
        self._in_doubt: dict[Original, list[tuple[Key, int]]] = defaultdict(list)
        for key, sending in sent.items():
            jobs = self._in_doubt if sending.is_in_doubt else self._sent
            jobs[key.original].append((key, sending.letter_timestamp))
        self._own_producers = {sending.producer_id for sending in sent.values()}

    def is_resent(self, original: Original, letter: Stub) -> bool:
        """Return whether the failed record was already resent for this dead letter or a later one.

        The check does not need to fetch the original record.
        """
        return any(
            letter.timestamp <= letter_ms
            and letter.digest in (None, key.digest)
            and not self._predates(letter, key, letter_ms)
            for key, letter_ms in self._sent.get(original, ())
        )

    def decide(self, original: Original, letter: Stub, found: Entry | None) -> tuple[Outcome, Key | None]:
        """Return a dead letter's outcome and, if its failed record is to be resent, the `Key` under which that is recorded.

        `found` is the record that is now at the original offset. A record that is to be resent counts as resent in later
        calls.
        """
        digest = found and digest_of(found.record)
        if found is not None and digest is not None and letter.digest in (None, digest):
            key, outcome = Key(*original, found.record.timestamp, digest), self._judge_record(letter, found)
        elif letter.digest is not None:
            key = Key(*original, None, letter.digest)
            outcome = Outcome.ONLY_COPY if self._choice.originals_only else Outcome.COPY
        else:
            return Outcome.GONE, None
        if self._is_among(self._sent, key, letter):  # a duplicate dead letter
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
        """Return whether a dead letter is older than an already resent record, and so must refer to a different record.

        Return False if the resent record is also newer than its own dead letter (`letter_ms`), because its producer's
        clock was then ahead.
        """
        if self._choice.force or sent.timestamp is None:
            return False
        return letter.timestamp < sent.timestamp <= letter_ms

    def _judge_record(self, letter: Stub, found: Entry) -> Outcome:
        if self._choice.force:
            return Outcome.ORIGINAL
        if found.record.timestamp > letter.timestamp:
            return Outcome.NEWER
        # Resending an aborted record would commit it for all consumers. The exception is a record that an interrupted
        # `group resend` wrote, because that was a copy of a real failed record.
        if found.kind is not Kind.DATA and found.batch.producer_id not in self._own_producers:
            return Outcome.UNCOMMITTED
        return Outcome.ORIGINAL
