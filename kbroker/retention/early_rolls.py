"""`EarlyRolls`: rolls the largest active segments when all active segments together use too much of the disk.

Space is freed only in complete segments, and an active segment is as young as its newest record. Each log limits its
segments to 1/256 of the volume. So a few hundred logs could fill the volume with active segments, none of which is
old enough to be deleted.

Together, the active segments have a *budget* of 1/`BUDGET_PARTS` of the space that is available to logs.

Invariant: a segment that rolls early is larger than the budget divided by the number of logs. So a full disk has at
most `BUDGET_PARTS` such segments for each log, on average.
"""

from __future__ import annotations

from math import inf

from kbroker.cluster.moves.room import Usage
from kbroker.cooperative import Work
from kbroker.replication.deletion_limits import may_lose_records
from kbroker.storage.directory import LogDirectory
from kbroker.storage.log import PartitionLog
from kbroker.storage.segment_size import largest_beyond

# The active segments together may use 1/BUDGET_PARTS of the space that is available to logs.
BUDGET_PARTS = 4


class EarlyRolls:
    """Keeps the total size of the active segments within a budget.

    It scans the logs only if they may have exceeded it.
    """

    def __init__(self, directory: LogDirectory) -> None:
        self._directory = directory
        # The logs are scanned again only once the disk's remaining room has fallen to this many bytes. Until then, too
        # little has been written for the active segments to exceed their budget.
        self._idle_above_bytes = inf

    def look(self, space: Usage) -> Work[None]:
        """If the active segments exceed their budget, make the largest ones roll at their next batch.

        A log with an explicit `segment.bytes` is exempt, unless retention by disk usage is enabled and applies to it.
        """
        room_bytes = max(0, space.room_bytes())
        if room_bytes > self._idle_above_bytes:
            return
        log_bytes, active = 0, dict[PartitionLog, int]()
        for log in list(self._directory.logs.values()):
            log_bytes += log.size
            if log.size and (
                not log.config.is_segment_size_set
                or (space.has_threshold and may_lose_records(log.tp.topic, log.config))
            ):
                active[log] = log.segments[-1].size
            yield 1
        budget = (log_bytes + room_bytes) // BUDGET_PARTS
        self._idle_above_bytes = room_bytes - (budget - log_bytes) if log_bytes < budget else inf
        for log in largest_beyond(active, budget):
            log.end_segment()
