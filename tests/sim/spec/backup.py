"""The rules of the backup, which the broker's code names by number. Three models show that each is needed.

`backup_offsets.py`: a restore has each transaction whole or not at all, and no group ahead of its log.
`backup_log.py`: an entry that lacks nothing is the log at the snapshot, whatever compaction and unclean elections do.
`backup_points.py`: no kept point loses an object, whatever former controllers and a twin cluster do.
B1 needs bytes and B9 needs clocks, so only the simulation has them.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import TypeVar

S = TypeVar("S")

SNAPSHOT_RULES = {
    "B2a": "The watermarks of __transaction_state are read first, and may not advance until all others are read.",
    "B2b": "If they are released early, the point is partial.",
    "B2c": "The watermarks of group offsets are read before those of share states, and both before all others.",
    "B2d": "A new leader reports no watermark until its own has reached that of the earlier leaders.",
    "B2e": (
        "A watermark counts only if its leader epoch is still current once a Raft write made after its reading has "
        "committed."
    ),
}
LOG_RULES = {
    "B3": (
        "Compaction of a log pauses from the reading of its watermark until its upload ends. Otherwise a value at "
        "offset 90 could be dropped for one at 110, which a backup up to 100 lacks. If compaction cannot "
        "wait, the point is partial."
    ),
    "B4": (
        "The leader uploads a log again if compaction has removed records that are not in the backup, since "
        "one may have been the tombstone of an uploaded value. If compaction removed only uploaded records, "
        "the backup keeps them, even when it merges its small objects."
    ),
    "B5": (
        "The leader uploads a log again if the last uploaded offset now has a different leader epoch, as "
        "after an unclean election, because the backup then holds records that the log has replaced. "
        "It also does so if the log starts with records that neither the backup nor the archive has, as "
        "after a segment was put back."
    ),
}
POINT_RULES = {
    "B6a": (
        "Each point has a random token, which is first written to the metadata log. A cluster that does not "
        "know the newest point's token neither writes to the bucket nor deletes from it."
    ),
    "B6b": (
        "The newest point is looked up in the bucket before each backup attempt and each sweep. A backup's listing "
        "begins at the newest point that the cluster knows, and counts only if it has that point."
    ),
    "B7a": "A point is created only if its number is free.",
    "B7b": (
        "Point n uses only objects that point n-1 uses, and new objects, which carry the number n. After a "
        "return to a prefix the numbers have a gap, and the sweep also keeps what the first point after the "
        "gap uses."
    ),
    "B8a": (
        "Before a sweep deletes anything, the metadata log records its *cutoff*. All points with that number "
        "or a higher one are kept. The cutoff never decreases."
    ),
    "B8b": "A sweep deletes no object with a higher number than the cutoff.",
    "B8c": "The newest whole point at or below the cutoff stays too, however old.",
    "B8d": (
        "A sweep deletes nothing if the cutoff exceeds the newest point found, or changes while the sweep reads "
        "the bucket."
    ),
    "B8e": "An old point that the store refuses to delete keeps its objects.",
}
RULES = {
    "B1": "Objects hold only committed batches, whose CRCs, offsets and leader epochs were checked.",
    **SNAPSHOT_RULES,
    **LOG_RULES,
    **POINT_RULES,
    "B9": (
        "If no whole point can be made without a stopping broker, as when it has a partition's only "
        "replica, it disconnects its clients and stays until one more point is stored. That point then has "
        "all that the broker acknowledged."
    ),
}


def reachable(first: S, steps: Callable[[S], Iterable[S]]) -> set[S]:
    """Return all states that any order of steps leads to."""
    seen, waiting = {first}, [first]
    while waiting:
        for state in steps(waiting.pop()):
            if state not in seen:
                seen.add(state)
                waiting.append(state)
    return seen
