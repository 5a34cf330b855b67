"""`TieringContext`: the services of a broker that its tiered partitions share."""

from __future__ import annotations

from dataclasses import dataclass

from kbroker.bucket.archive.store import ArchiveStore
from kbroker.cluster.state import ClusterState
from kbroker.config import Settings
from kbroker.cooperative import Queue
from kbroker.seams import Clock, Threads
from kbroker.storage.expiry_delay import ExpiryDelay
from kbroker.tiering.evidence import Evidence
from kbroker.tiering.point_ends import PointEnds
from kbroker.tiering.reads import ArchiveReads
from kbroker.tiering.trims import Trims


@dataclass(frozen=True, slots=True)
class TieringContext:
    """The services that all tiered partitions of a broker share. The context has no state of its own."""

    store: ArchiveStore
    trims: Trims
    state: ClusterState
    settings: Settings
    clock: Clock
    threads: Threads  # the thread pool in which retention reads from the bucket
    queue: Queue
    reads: ArchiveReads
    evidence: Evidence
    point_ends: PointEnds
    expiry_delay: ExpiryDelay
