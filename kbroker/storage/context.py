"""The disk, the clock and the services that all logs of a directory share. No log gets the directory itself."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable

    from kbroker.seams import Clock, Disk, Random, Threads
    from kbroker.storage.compacted_offsets import CompactedOffsets
    from kbroker.storage.flusher import Flusher
    from kbroker.storage.health import DirectoryHealth
    from kbroker.storage.indexes import IndexCache
    from kbroker.storage.journal.journal import Journal
    from kbroker.storage.offset_checkpoints import OffsetCheckpoints
    from kbroker.storage.removal import Removals
    from kbroker.storage.roster import Roster
    from kbroker.storage.write_back import WriteBack
    from kbroker.storage.write_threads import WriteThreads
    from kbroker.turn import Turn

# A producer that sent nothing for this long is forgotten (producer.id.expiration.ms).
PRODUCER_EXPIRATION_MS = 24 * 3600 * 1000


@dataclass(slots=True, kw_only=True)
class LogContext:
    """The disk, the clock and the services of one log directory."""

    path: str
    disk: Disk
    clock: Clock
    turn: Turn
    threads: Threads
    random: Random
    fsync: bool  # False: files are synced by checkpoints only
    flusher: Flusher
    journal: Journal
    write_back: WriteBack
    write_threads: WriteThreads
    indexes: IndexCache
    removals: Removals
    health: DirectoryHealth
    checkpoints: OffsetCheckpoints
    compacted: CompactedOffsets
    producer_expiration_ms: Callable[[], int]  # idle producers are forgotten after this time; it may change
    roster: Roster | None = None  # of a broker in a cluster
