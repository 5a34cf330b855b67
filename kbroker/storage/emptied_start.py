"""Keeps the log start offset of a log whose first segment Kafka's compaction has emptied.

Recovery removes empty closed segments, and a log starts at its first segment at the earliest. A consumer below the next
segment would be out of range, and by default go on at the log's end.
"""

from __future__ import annotations

from contextlib import suppress

from kbroker.protocol.records import build_batch
from kbroker.seams import Disk
from kbroker.storage.checkpoints import EPOCHS_FILE, read_epochs, replace_file
from kbroker.storage.recovery import offsets_in_names
from kbroker.storage.segment import segment_name


def fill_first_segment(disk: Disk, folder: str, *, compacted_to: int) -> None:
    """Put a batch without records into the first segment, if that is empty and lies below offset `compacted_to`.

    Our own compaction leaves such a batch. Kafka reads it too.
    """
    bases = offsets_in_names(disk.list(folder), ".log")
    if len(bases) < 2 or bases[1] > compacted_to:
        return
    path = f"{folder}/{segment_name(bases[0])}.log"
    if not disk.size(path):
        epoch = _epoch_at(disk, folder, bases[0])
        batch = build_batch([], base_offset=bases[0], epoch=epoch, last_offset_delta=0)
        replace_file(disk, path, batch, fsync=True)


def _epoch_at(disk: Disk, folder: str, offset: int) -> int:
    with suppress(ValueError):  # a damaged checkpoint is made anew from the batches
        pairs = read_epochs(disk, f"{folder}/{EPOCHS_FILE}")
        return max((epoch for epoch, start in pairs if start <= offset), default=0)
    return 0
