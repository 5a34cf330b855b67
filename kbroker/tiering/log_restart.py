"""Restarts a new leader's log at the end of its archive, if the log does not continue that (rule T5).

That follows an unclean election, a lost disk or a recovery. The leader would otherwise give out sealed offsets again.
Records that the archive may lack are copied into a `-stray` folder first. The partition serves nobody meanwhile.
"""

from __future__ import annotations

from functools import partial

from kbroker.cluster.archive import Archive
from kbroker.cooperative import Steps, sleep, wait
from kbroker.errors import KafkaError
from kbroker.observe import logs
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


def continues(log: PartitionLog, archive: Archive) -> bool:
    """Tell whether a log reaches an archive's end, and has the same record there. KafkaError, OSError, Damaged."""
    if log.end < archive.end:
        return False
    if archive.manifest is None or log.start >= archive.end:
        return True
    last = archive.end - 1
    if log.epochs.epoch_at(last) == archive.last_epoch:
        return True
    check_epochs(log, last)  # a damaged file of epochs must not cost the log its records
    # Where compaction has once left a gap, replicas may disagree on the epoch.
    region = log.read(last, up_to=log.readable, max_bytes=0, min_one=True)
    return log.may_have_gaps and (region is None or base_offset_at(region.file, region.at) > last)


def restart_log(context: TieringContext, partition: Partition, archive: Archive) -> Steps[None]:
    """Return once the log continues the archive, also on the disk."""
    log, is_salvaged, problem = partition.log, False, ""
    while True:
        try:
            if not continues(log, archive):
                if not is_salvaged:
                    yield from _salvage(log, archive)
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


def _salvage(log: PartitionLog, archive: Archive) -> Steps[None]:
    logger.warning(
        "log restarted at its archive's end", partition=str(log.tp), offset=archive.end, end=log.end
    )
    first = max(log.start, archive.start)
    is_sealed = log.end <= archive.end and log.epochs.last == archive.last_epoch
    if first < log.end and not is_sealed:
        folder = yield partial(salvage, log, first)
        logger.error(
            "records put aside: the archive may lack them",
            partition=str(log.tp),
            offsets=f"{first}-{log.end - 1}",
            folder=folder,
            cure="compare them with the topic by kbroker dump-log, then remove the folder",
        )
