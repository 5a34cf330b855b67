"""The folder of one partition: its path, its creation, its damage mark, and whether the partition was deleted."""

from __future__ import annotations

from typing import TYPE_CHECKING
from uuid import UUID

from kbroker.model import new_uuid
from kbroker.storage.damage_mark import DamageMark
from kbroker.storage.files.text_files import METADATA_FILE, partition_metadata, put_in_place, write_beside

if TYPE_CHECKING:
    from kbroker.model import TopicPartition
    from kbroker.seams import File, Random
    from kbroker.storage.context import LogContext

_NAME_MAX = 255  # the maximum length of a file name, in bytes


def name_beside(tp: TopicPartition, kind: str, random: Random) -> str:
    """Return a unique name for a partition folder that is taken out of use, such as `orders-0.ID-stray`.

    `kind` is the suffix, such as `-stray` or `-delete`.
    """
    suffix = f".{new_uuid(random).hex}{kind}"
    return f"{tp.topic[: _NAME_MAX - len(suffix) - len(str(tp.partition)) - 1]}-{tp.partition}{suffix}"


class LogFolder:
    """The path and identity of a partition's folder, shared by all objects that keep files in it."""

    __slots__ = ("absent", "context", "damage_mark", "deleted", "path", "topic_id", "tp")

    def __init__(
        self, context: LogContext, tp: TopicPartition, topic_id: UUID, *, absent: bool = False
    ) -> None:
        self.context = context
        self.tp = tp
        self.topic_id = topic_id
        self.path = f"{context.path}/{tp}"
        self.absent = absent  # the folder is known not to exist, so lookups in it can be skipped
        self.deleted = False  # the partition was deleted, but its folder may still exist
        self.damage_mark: DamageMark | None = None

    def make(self) -> File:
        """Create the folder if it is missing, and return its `partition.metadata` file.

        The caller must sync the file, the folder and the folder's parent.
        """
        disk, path = self.context.disk, f"{self.path}/{METADATA_FILE}"
        self.context.checkpoints.prepare_new(self.tp)
        # Invalidate any journal entries from an earlier replica of this partition on this broker, so that they are not
        # replayed into the new log.
        self.context.journal.void_entries_of(self.topic_id, self.tp.partition)
        self.absent = False
        try:
            disk.mkdir(self.path)
        except FileExistsError:
            if disk.exists(path):
                return disk.open(path)
        # Write under a temporary name and then rename, so that a partial file is never read as the metadata.
        file = write_beside(disk, path, partition_metadata(self.topic_id))
        put_in_place(disk, path)
        file.renamed(path)
        return file

    def report_damage(self, position: int, why: str) -> None:
        """Mark the log as damaged, and then report the damage, which requests a repair."""
        self.mark_damaged()
        self.context.health.damage_found(self.tp, position, why)

    def mark_damaged(self) -> None:
        """Durably turn on the checks of the batches that consumers read. This does not request a repair."""
        if self.damage_mark is None:
            self.damage_mark = DamageMark(is_saved=False)
        if not self.deleted:  # otherwise the path may belong to a new log
            context = self.context
            self.damage_mark.save(context.disk, context.health, self.path, fsync=context.fsync)

    def mark_found(self) -> None:
        """Turn on the checks of the batches that consumers read, because startup has found the mark's file."""
        self.damage_mark = DamageMark(is_saved=True)

    def unmark_damaged(self) -> None:
        """Turn off the checks of the batches that consumers read."""
        if self.damage_mark is not None and not self.deleted:
            self.damage_mark.remove(self.context.disk, self.path)
            self.damage_mark = None

    def delete(self) -> None:
        """Mark the partition as deleted. Its folder is renamed, and removed later."""
        self.deleted = True

    def moved(self, path: str) -> None:
        """Update the path after the folder was renamed."""
        self.path = path
