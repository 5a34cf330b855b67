"""`Tiering`: creates and connects the components of one broker's tiered storage."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from kbroker.bucket.archive.store import ArchiveStore
from kbroker.bucket.layout import Key
from kbroker.cluster.log import ReplicatedLog
from kbroker.config import Settings
from kbroker.cooperative import JobGroup, Queue, Steps
from kbroker.replication.partition import Partition
from kbroker.seams import Clock, Threads
from kbroker.storage.expiry_delay import ExpiryDelay
from kbroker.tiering.context import TieringContext
from kbroker.tiering.evidence import Evidence
from kbroker.tiering.point_ends import MANIFESTS_AT_ONCE, PointEnds
from kbroker.tiering.reads import ArchiveReads
from kbroker.tiering.tier import PartitionTier
from kbroker.tiering.trims import Trims

# The size of the thread pool in which retention reads manifests, and of the pool that checks the bucket.
RETENTION_THREADS = 4


class Tiering:
    """Owns the caches, thread pools and background jobs of one broker's tiered storage, until `stop` is called."""

    def __init__(
        self,
        store: ArchiveStore,
        cluster: ReplicatedLog,
        *,
        ask_for_backup: Callable[[list[Key]], None],
        settings: Settings,
        clock: Clock,
        threads: Threads,
        queue: Queue,
        expiry_delay: ExpiryDelay,
    ) -> None:
        self._jobs = JobGroup(queue)
        pool = threads.pool("archive-expiry", RETENTION_THREADS, low_priority=True)
        trims = Trims(cluster, self._jobs, queue)
        reads = ArchiveReads(store, settings=settings, clock=clock, threads=threads, queue=queue)
        self.counters = reads.counters
        state = cluster.state
        evidence = Evidence(
            store,
            state,
            ask_for_backup=ask_for_backup,
            settings=settings,
            clock=clock,
            # The bucket checks get their own thread pool at normal priority. A check that queued behind other work
            # would be mistaken for a bucket that does not respond.
            threads=threads.pool("archive-checks", RETENTION_THREADS),
            jobs=self._jobs,
            queue=queue,
        )
        # Reads of restore points get their own thread pool, because all threads of the other pools may be blocked on an
        # unresponsive bucket that the cluster used earlier.
        ends = PointEnds(
            store,
            cluster,
            threads=threads.pool("archive-points", MANIFESTS_AT_ONCE),
            jobs=self._jobs,
            queue=queue,
        )
        self._context = TieringContext(
            store, trims, state, settings, clock, pool, queue, reads, evidence, ends, expiry_delay
        )

    def tier_of(self, partition: Partition) -> PartitionTier:
        """Create the object through which `partition` accesses its archive."""
        return PartitionTier(self._context, partition)

    def reuse_offsets(self, partitions: Sequence[Partition]) -> Steps[None]:
        """Let these partitions lead without reading the last restore point, at the risk of reusing offsets.

        Raises KafkaError if that decision cannot be committed.
        """
        return self._context.point_ends.give_up([(each.topic_id, each.tp.partition) for each in partitions])

    def stop(self) -> None:
        """Cancel the background jobs, and start no more reads from the bucket."""
        self._jobs.cancel()
        self._context.reads.stop()
