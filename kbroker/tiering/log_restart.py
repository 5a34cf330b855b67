"""Restarts a new leader's log at the end of its archive, if the log does not continue that (rule T5).

That follows an unclean election, a lost disk or a recovery. The leader would otherwise give out sealed offsets again.
Records that the archive may lack are copied into a `-stray` folder first. The partition serves nobody meanwhile.

Within one history, an offset and a leader epoch identify a record. But an old copy of a disk gives out the same epochs
as its original did, and a recovery joins the log of one with the archive of the other. So then CRCs are compared too.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial

from kbroker.bucket.archive.manifest import crc_before
from kbroker.bucket.store import BucketError
from kbroker.cluster.archive import NO_CRC, Archive
from kbroker.cluster.raft.recovery import LEADER_EPOCHS_SKIPPED
from kbroker.cluster.state import ClusterState
from kbroker.cooperative import Resume, Steps, in_thread, sleep, wait
from kbroker.errors import KafkaError
from kbroker.observe import logs
from kbroker.protocol.crc import crc32c
from kbroker.protocol.records import CRC_START
from kbroker.replication.partition import Partition
from kbroker.storage.checks.spot_checks import check_epochs
from kbroker.storage.log import PartitionLog
from kbroker.storage.salvage import salvage
from kbroker.storage.segments.region import base_offset_at
from kbroker.storage.segments.scan import Damaged
from kbroker.tiering.context import TieringContext

logger = logs.get_logger("tiering")

# After an error of the disk, which is mostly full.
RETRY_SECONDS = 5.0


class StrayCopy:
    """The last copy of a log. It outlasts a restart that a new leader epoch ends, so the disk holds only one."""

    def __init__(self) -> None:
        self._records: tuple[int, int, int] | None = None  # the log's truncations, and the copy's offsets
        self._folder: str | None = None
        self._waiting: Resume | None = None

    def make(self, log: PartitionLog, first: int, done: Resume) -> None:
        """Call `done` with a folder that has the records from `first` on. It replaces an earlier caller."""
        records, self._waiting = (log.truncations, first, log.end), done
        if records != self._records:
            self._records, self._folder = records, None
            salvage(log, first, partial(self._ended, records))
        elif self._folder is not None:
            done(self._folder, None)

    def _ended(self, records: tuple[int, int, int], folder: str | None, error: BaseException | None) -> None:
        if records is self._records and self._waiting is not None:
            self._records, self._folder = (records, folder) if error is None else (None, None)
            self._waiting(folder, error)


def continues(log: PartitionLog, archive: Archive, state: ClusterState) -> bool:
    """Tell whether a log reaches an archive's end, and has the same record there. KafkaError, OSError, Damaged."""
    if log.end < archive.end:
        return False
    if archive.manifest is None or log.start >= archive.end:
        return True
    if (
        _may_be_foreign(archive, state)
        and archive.last_crc != NO_CRC
        and _crc_before(log, archive.end) not in (NO_CRC, archive.last_crc)
    ):
        return False
    last = archive.end - 1
    if log.epochs.epoch_at(last) == archive.last_epoch:
        return True
    check_epochs(log, last)  # a damaged file of epochs must not cost the log its records
    # Where compaction has once left a gap, replicas may disagree on the epoch.
    region = log.read(last, up_to=log.readable, max_bytes=0, min_one=True)
    return log.may_have_gaps and (region is None or base_offset_at(region.file, region.at) > last)


def restart_log(
    context: TieringContext, partition: Partition, archive: Archive, copy: StrayCopy
) -> Steps[None]:
    """Return once the log continues the archive, also on the disk."""
    log, is_salvaged, problem = partition.log, False, ""
    while True:
        try:
            if not continues(log, archive, context.state):
                if not is_salvaged:
                    yield from _salvage(context, log, archive, copy)
                    is_salvaged = True
                log.restart_at(archive.end)
                log.flush_cut()
                partition.truncated()
            # Records above an older start on the disk would look like a lost first segment.
            yield wait(log.delete_before, log.start)
            return
        except (KafkaError, OSError, Damaged) as error:
            if problem != (problem := str(error)):
                logger.error("log not restarted at its archive's end", partition=str(log.tp), why=problem)
        yield sleep(context.clock, RETRY_SECONDS)


def _may_be_foreign(archive: Archive, state: ClusterState) -> bool:
    """Tell whether there may have been a recovery since the archive's last record was written."""
    topic = state.topics_by_id.get(archive.topic_id)
    epoch = -1 if topic is None else topic.partitions[archive.partition].leader_epoch
    return epoch - archive.last_epoch >= LEADER_EPOCHS_SKIPPED


def _crc_before(log: PartitionLog, end: int) -> int:
    """Return the CRC of the batch before offset `end`. NO_CRC also for damage, which proves nothing. OSError."""
    try:
        region = log.find(end - 1, log.readable, 0, True, True) if end <= log.readable else None
    except Damaged:
        return NO_CRC
    if region is None:
        return NO_CRC
    batch = memoryview(bytearray(region.size))
    region.file.read_into(batch, region.at)
    crc = crc_before(batch, end)
    return crc if crc == crc32c(batch[CRC_START:]) else NO_CRC


def _first_unsealed(context: TieringContext, log: PartitionLog, archive: Archive) -> Steps[int]:
    """Return the offset from which the archive may lack the log's records. A needless copy may not fit."""
    first = max(log.start, archive.start)
    if not _may_be_foreign(archive, context.state):
        return log.end if log.end <= archive.end and log.epochs.last == archive.last_epoch else first
    if first < log.end <= archive.end and (own := _crc_before(log, log.end)) != NO_CRC:
        with suppress(BucketError):
            if own == (yield in_thread(context.threads, context.store.crc_before, archive, log.end, first)):
                return log.end
    return log.start  # the other history's trims have deleted other records


def _salvage(context: TieringContext, log: PartitionLog, archive: Archive, copy: StrayCopy) -> Steps[None]:
    logger.warning(
        "log restarted at its archive's end", partition=str(log.tp), offset=archive.end, end=log.end
    )
    first = yield from _first_unsealed(context, log, archive)
    if first < log.end:
        folder = yield partial(copy.make, log, first)
        logger.error(
            "records put aside: the archive may lack them",
            partition=str(log.tp),
            offsets=f"{first}-{log.end - 1}",
            folder=folder,
            cure="compare them with the topic by kbroker dump-log, then remove the folder",
        )
