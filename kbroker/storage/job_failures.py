"""`JobFailures`: counts consecutive failures of a log directory's background jobs, for the metrics.

Background jobs log a failure and try again later, because most failures are temporary. A failure that repeats at every
attempt would only show in the log. So each job reports the outcome of each attempt here, and counts as failing from its
third failure in a row until its next success. The counts never affect whether a job is retried.

Failures are counted separately for each subject of a job, such as a partition or a file. Otherwise, the successes of other
partitions would hide one that always fails.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Hashable
from enum import StrEnum

from kbroker.model import TopicPartition

# One or two failures can have a harmless cause, such as a file that was deleted while the job was running.
FAILURES_MIN = 3


class JobKind(StrEnum):
    """The background jobs. The values are metric labels."""

    COMPACTION = "compaction"
    RETENTION = "retention"
    TIERED_RETENTION = "tiered_retention"
    FILE_REMOVAL = "file_removal"
    CHECKPOINT = "checkpoint"
    SCRUB = "scrub"


class JobFailures:
    """Counts the consecutive failures of each background job.

    A job has a separate count for each `subject`, which is the partition or file that it works on. The `subject` is None
    for a failure of the job as a whole.
    """

    def __init__(self) -> None:
        self._counts: dict[JobKind, Counter[Hashable]] = {kind: Counter() for kind in JobKind}

    def add(self, kind: JobKind, subject: Hashable = None) -> None:
        """Count a failed attempt."""
        self._counts[kind][subject] += 1

    def clear(self, kind: JobKind, subject: Hashable = None) -> None:
        """Reset the count, because an attempt has succeeded or nothing is left to do."""
        self._counts[kind].pop(subject, None)

    def note_outcome(self, kind: JobKind, error: BaseException | None, subject: Hashable = None) -> None:
        """Count an attempt that ended with `error`, or reset the count if there was none."""
        (self.clear if error is None else self.add)(kind, subject)

    def clear_all(self, kind: JobKind) -> None:
        """Reset all counts of a job that was turned off."""
        self._counts[kind].clear()

    def forget(self, tp: TopicPartition) -> None:
        """Reset all counts of a partition whose log was deleted."""
        for counts in self._counts.values():
            counts.pop(tp, None)

    def failing(self, kind: JobKind) -> set[Hashable]:
        """Return the subjects for which a job keeps failing."""
        return {subject for subject, count in self._counts[kind].items() if count >= FAILURES_MIN}
