"""The folder of one partition: where it is, how it is made, whether it was deleted."""

from __future__ import annotations

from typing import TYPE_CHECKING
from uuid import UUID

from kbroker.model import new_uuid
from kbroker.storage.files.text_files import METADATA_FILE, partition_metadata, put_in_place, write_beside

if TYPE_CHECKING:
    from kbroker.model import TopicPartition
    from kbroker.seams import File, Random
    from kbroker.storage.context import LogContext

_NAME_MAX = 255  # bytes of a file's name


def name_beside(tp: TopicPartition, kind: str, random: Random) -> str:
    """Return a new name for a folder of a partition that is not served, such as `orders-0.ID-stray`."""
    suffix = f".{new_uuid(random).hex}{kind}"
    return f"{tp.topic[: _NAME_MAX - len(suffix) - len(str(tp.partition)) - 1]}-{tp.partition}{suffix}"


class LogFolder:
    """Path and identity of a partition's folder, shared by the owners of what lies in it."""

    __slots__ = ("absent", "context", "deleted", "path", "topic_id", "tp")

    def __init__(
        self, context: LogContext, tp: TopicPartition, topic_id: UUID, *, absent: bool = False
    ) -> None:
        self.context = context
        self.tp = tp
        self.topic_id = topic_id
        self.path = f"{context.path}/{tp}"
        self.absent = absent  # it is known not to exist, so nothing in it needs to be looked for
        self.deleted = False  # it is on its way out

    def make(self) -> File:
        """Make the folder where it is missing. Returns its `partition.metadata`, not synced, nor are the names."""
        disk, path = self.context.disk, f"{self.path}/{METADATA_FILE}"
        self.context.checkpoints.prepare_new(self.tp)
        # A replica that was here before may have entries.
        self.context.journal.void_entries_of(self.topic_id, self.tp.partition)
        self.absent = False
        try:
            disk.mkdir(self.path)
        except FileExistsError:
            if disk.exists(path):
                return disk.open(path)
        # under its name once it is whole: a part of it must not be taken for it
        file = write_beside(disk, path, partition_metadata(self.topic_id))
        put_in_place(disk, path)
        file.renamed(path)
        return file

    def delete(self) -> None:
        """Mark the partition as deleted. Its folder is renamed, and removed later."""
        self.deleted = True

    def moved(self, path: str) -> None:
        """Follow the folder to its new name."""
        self.path = path
