"""Keeps the log start offset of a log whose first segment was emptied by Kafka's compaction.

Recovery removes empty closed segments, and a log starts at its first segment at the earliest. A consumer below the next
segment would be out of range, and by default go on at the log's end.
"""

from __future__ import annotations

from contextlib import closing, suppress
from functools import partial

from kbroker.config import TopicConfig
from kbroker.observe import logs
from kbroker.protocol.records import build_batch
from kbroker.seams import Disk
from kbroker.storage.derived.epochs import EpochCache
from kbroker.storage.files.reserve import Reserve
from kbroker.storage.files.text_files import EPOCHS_FILE, read_epochs, replace_file
from kbroker.storage.recovery.listing import segment_bases, tidy_up
from kbroker.storage.segments import scan
from kbroker.storage.segments.segment import segment_name

logger = logs.get_logger("storage")


def fill_first_segment(disk: Disk, folder: str, config: TopicConfig, reserve: Reserve) -> None:
    """Put a batch without records into the first segment, if that is empty and closed.

    Our own compaction leaves such a batch. Kafka reads it too.
    """
    bases = segment_bases(tidy_up(disk, folder, config))
    if len(bases) < 2:
        return
    first, *later = (f"{folder}/{segment_name(base)}.log" for base in bases)
    if disk.size(first):
        return
    epoch = _epoch_before(disk, later, at_most=_listed_epoch(disk, folder, bases[0]))
    batch = build_batch([], base_offset=bases[0], epoch=epoch, last_offset_delta=0)
    try:
        reserve.spend(partial(replace_file, disk, first, batch, fsync=True))
    except OSError as error:  # a full disk must not keep the records from being read
        logger.warning(
            "log starts behind its empty first segment",
            file=first,
            error=str(error),
            cure="if a group's offset is below the new log start offset, reset the group to the earliest offset",
        )


def _listed_epoch(disk: Disk, folder: str, offset: int) -> int:
    with suppress(ValueError):  # a damaged checkpoint is made anew from the batches
        return max(0, EpochCache(read_epochs(disk, f"{folder}/{EPOCHS_FILE}")).epoch_at(offset))
    return 0


def _epoch_before(disk: Disk, paths: list[str], *, at_most: int) -> int:
    """Return a leader epoch that may precede these segments. Recovery cuts a log where its epoch goes back."""
    for path in paths:
        with suppress(scan.Damaged), closing(disk.open(path)) as file:
            for batch in scan.walk(file, 0, file.size):
                return min(batch.epoch, at_most)
    return at_most
