"""`Report`: the outcomes of `group resend` or its preview, counted by topic, and the messages that explain them."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import NamedTuple

from kbroker.client.progress.dead_letters import Original
from kbroker.client.resending.jobs import Outcome
from kbroker.text.sizes import counted

# Dead letters can refer to any number of topics that the group does not read. Beyond this many rows, those topics share
# one row.
ROWS_MAX = 1000

_EXPLANATIONS = {
    Outcome.COPY: (
        "the original is gone, so the dead letter's copy is sent instead. The copy does not have the job's "
        "headers, and is sent even if the job's transaction was aborted"
    ),
    Outcome.GONE: (
        "the original is gone or damaged, and the dead letter has no copy. To include copies in future dead "
        "letters, set errors.deadletterqueue.copy.record.enable=true on the group"
    ),
    Outcome.ONLY_COPY: "the original record no longer exists, and you chose not to send the dead letter's copy",
    Outcome.NEWER: (
        "the record at this offset is newer than its dead letter, so the topic may have been recreated. If "
        "the cause is a producer clock that runs ahead, use --force to send the record"
    ),
    Outcome.UNCOMMITTED: (
        "the original's transaction was aborted, or its outcome is unknown because a transaction is still "
        "open. Use --force to send the job as a committed record"
    ),
    Outcome.IN_DOUBT: (
        "an interrupted run may already have sent this job, and the records that would confirm this were "
        "deleted. Use "
        "--force to send it, perhaps a second time"
    ),
    Outcome.COMPACTED: (
        "the topic is compacted, so the job would replace any newer record with the same key. Use --force to "
        "send it anyway"
    ),
    Outcome.NOT_READ: (
        "the group does not read this partition, or you are not authorized to describe its topic. If the topic "
        "was recreated, start a worker first"
    ),
    Outcome.MALFORMED: "the dead letter is damaged, or its headers do not identify a record",
}


class Row(NamedTuple):
    """The failed records of one topic that have the same outcome."""

    topic: str | None
    outcome: Outcome
    jobs: int
    # The location of the first failed record, or of the dead letter itself if it is malformed.
    first: Original
    refusal: str = ""  # the broker's error for the first record, if the broker rejected it

    @property
    def explanation(self) -> str:
        """The cause of the outcome and its fix, or an empty string for a normal outcome."""
        return _EXPLANATIONS.get(self.outcome, self.refusal)

    @property
    def notice(self) -> str:
        """The explanation, prefixed with the location of the first affected record and the number of other records."""
        jobs = str(self.first) + (f" and {counted(self.jobs - 1, 'other job')}" if self.jobs > 1 else "")
        return f"{jobs}{', left out' * self.outcome.is_left_out}: {self.explanation}"


@dataclass(slots=True)
class Report:
    """The outcomes so far of resending a share group's failed records, or of previewing the resend.

    Outside a preview, a record is counted as resent only after its transaction has committed.
    """

    letter_topic: str = ""
    # The end offsets of the dead-letter topic, by partition.
    ends: dict[int, int] = field(default_factory=dict)
    # In a preview, the other groups that read each topic.
    other_groups: dict[str, list[str]] = field(default_factory=dict)
    notices: list[str] = field(default_factory=list)  # messages in addition to each row's `notice`
    is_complete: bool = True  # False if resending stopped at its time limit
    committing: int = 0  # the number of resent records whose commit was requested but is not confirmed yet
    _rows: dict[tuple[str | None, Outcome], Row] = field(default_factory=dict)

    @property
    def rows(self) -> list[Row]:
        """The rows sorted by topic. Within a topic, the rows of resent records come first."""
        order = list(Outcome)
        return sorted(
            self._rows.values(), key=lambda row: (not row.topic, row.topic, order.index(row.outcome))
        )

    @property
    def sent(self) -> int:
        """The number of records that were resent, or that a preview would resend."""
        return sum(row.jobs for row in self._rows.values() if row.outcome.is_sent)

    @property
    def left_out(self) -> int:
        """The number of failed records that are skipped, not counting those that were resent earlier."""
        return sum(row.jobs for row in self._rows.values() if row.outcome.is_left_out)

    @property
    def topics(self) -> list[str]:
        """The topics to which records are resent."""
        return sorted({row.first.topic for row in self._rows.values() if row.outcome.is_sent})

    @property
    def copies(self) -> list[Row]:
        """The rows of the records that are resent from a dead letter's copy, and so without their headers."""
        return [row for row in self.rows if row.outcome is Outcome.COPY]

    def count(self, original: Original, outcome: Outcome, refusal: str = "") -> None:
        """Count the outcome of one failed record. `refusal` is the broker's error, if it rejected the record."""
        is_crowded = outcome is Outcome.NOT_READ and len(self._rows) >= ROWS_MAX
        topic = None if outcome is Outcome.MALFORMED or is_crowded else original.topic
        row = self._rows.get((topic, outcome)) or Row(topic, outcome, 0, original, refusal)
        self._rows[topic, outcome] = row._replace(jobs=row.jobs + 1)
