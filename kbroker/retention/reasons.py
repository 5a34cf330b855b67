"""The reasons why a broker above its share deletes nothing, each with its fix, for the log and `cluster status`. Pure."""

from __future__ import annotations

from kbroker.retention.feedback import LASTING_SECONDS, Feedback, Verdict
from kbroker.retention.survey import Deletable
from kbroker.sizes import size_text

OLD_BROKER = "a broker runs an earlier version: upgrade it"
COPIED_AGAIN = (
    "replicas that this broker had lost are being copied again, and no records go for those: enlarge the disk if they "
    "do not fit"
)
SILENT_BROKER = "a broker does not tell whether it keeps tiered records on this volume: see its log"
ABSENT_BROKER = (
    "broker {} is down, and the other files on this volume may be its tiered logs, which cost no records: start or "
    "remove that broker, or enlarge the disk"
)
NOT_SEALED = (
    "records of tiered topics stay until the bucket has them, and it is down or too slow, or a transaction is open: "
    "see kbroker cluster status and kbroker topic describe, or enlarge the disk"
)
_BY_VERDICT = {
    Verdict.NO_HELP: (
        "deletions free too little space, or none: remove the file system's snapshots, or stop the program that takes "
        "the space. A single segment is tried now and then"
    ),
    Verdict.OTHERS: (
        f"space that holds no records counts only after {LASTING_SECONDS:.0f} s, anew after a restart, since it may be "
        "temporary: other files, the journal, a smaller pool, or what xfs preallocates for segments. Records go then. "
        "If this repeats on xfs, mount it with allocsize=64k"
    ),
    Verdict.TOO_LARGE: (
        "the oldest segment holds far more than must go, and can only go whole. It stays until half of the space beyond "
        "the share is in use: enlarge the disk to keep it, or run kbroker topic delete-records to free it now"
    ),
    Verdict.AWAITS_SPACE: "the space of the last deletion has not returned yet",
}


def reason(verdict: Verdict, feedback: Feedback, found: Deletable, percent: float) -> str:
    """Return why a verdict deletes nothing."""
    if verdict in _BY_VERDICT:
        return _BY_VERDICT[verdict]
    reading = feedback.reading
    parts = {held.value: size for held, size in found.held_bytes.items()}
    parts["in other files"] = reading.other_bytes
    parts["in the journal, until a checkpoint"] = reading.journal_bytes
    largest = sorted(parts.items(), key=lambda each: -each[1])
    rest = "; ".join(f"{size_text(size)} {where}" for where, size in largest if size > 0)
    return (
        f"too few records may go, so none do: {size_text(feedback.missing_bytes(percent))} must, and "
        f"{size_text(found.size_bytes)} may. The rest: {rest}. Free that space, enlarge the disk, or raise the share"
    )
