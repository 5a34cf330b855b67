"""`Trash`: the parts of one log directory's trash."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

from kbroker.cooperative import Work
from kbroker.observe import logs
from kbroker.storage.removal import remove_tree
from kbroker.storage.trash.folder import GONE, MARKERS_FILE, OFFSETS_FILE, REPLICA, Item, Kind, TrashFolder
from kbroker.storage.trash.records import EarlyRecords

if TYPE_CHECKING:
    from kbroker.seams import Clock, Disk, Threads
    from kbroker.storage.expiry_delay import ExpiryDelay
    from kbroker.storage.removal import Removals
    from kbroker.storage.trash.offsets import KeptOffsets
    from kbroker.storage.trash.topics import KeptTopics


logger = logs.get_logger("storage")


class Trash:
    """The trash of one log directory. No method raises OSError, because the broker must work without the trash."""

    def __init__(
        self,
        directory: str,
        *,
        disk: Disk,
        clock: Clock,
        threads: Threads,
        removals: Removals,
        delay: ExpiryDelay,
    ) -> None:
        self.folder = TrashFolder(
            directory, disk=disk, clock=clock, threads=threads, removals=removals, delay=delay
        )
        self._deleted: KeptTopics | None = None
        self._offsets: KeptOffsets | None = None
        self.early = EarlyRecords(self.folder)
        # `TrashKeeper` maintains the size of the items, and of the dropped items whose files are still being removed.
        self.kept_bytes = 0
        self.leaving_bytes = 0
        self.was_found = False  # whether the trash folder existed at startup

    @property
    def deleted(self) -> KeptTopics:
        """The deleted topics. Their code is loaded on first use, which saves memory in a broker that has none."""
        if self._deleted is None:
            from kbroker.storage.trash.topics import KeptTopics

            self._deleted = KeptTopics(self.folder)
        return self._deleted

    @property
    def has_deleted(self) -> bool:
        """Whether `deleted` is in use."""
        return self._deleted is not None

    @property
    def offsets(self) -> KeptOffsets:
        """The saved offsets of groups. Their code is loaded on first use too."""
        if self._offsets is None:
            from kbroker.storage.trash.offsets import KeptOffsets

            self._offsets = KeptOffsets(self.folder)
        return self._offsets

    @property
    def has_offsets(self) -> bool:
        """Whether `offsets` is in use."""
        return self._offsets is not None

    @property
    def size_bytes(self) -> int:
        """The disk space that the trash uses, and gives up whenever something else needs it."""
        return self.kept_bytes + self.leaving_bytes

    def items(self) -> list[Item]:
        """Return the items of all kinds."""
        kinds: list[Kind | None] = [self.early, self._offsets, self._deleted]
        return [item for kind in kinds if kind is not None for item in kind.items()]

    def load(self, *, is_disk_full: bool) -> Work[None]:
        """Read the trash's listing at startup. On a full disk, remove its folders at once, so that recovery has room."""
        disk, names = self.folder.disk, []
        with suppress(OSError):
            names, self.was_found = disk.list(self.folder.path), True
        for name in names:
            path = f"{self.folder.path}/{name}"
            yield 1
            if is_disk_full:
                with suppress(OSError):  # a file stays, because the files are small
                    remove_tree(disk, path)
                    continue
            try:
                if name.endswith(GONE):
                    self.folder.removals.add_folder(path, 0, lambda: None)
                elif name == MARKERS_FILE or name.endswith(REPLICA):
                    self.deleted.load(name, path)
                elif name.startswith(OFFSETS_FILE):
                    self.offsets.load()
                else:
                    self.early.load(name, path)
            except (OSError, ValueError) as error:
                logger.warning("part of the trash not used", what=name, error=str(error))
        self.kept_bytes = sum(each.size_bytes for each in self.items())
