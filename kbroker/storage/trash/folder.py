"""`TrashFolder`: the folder `trash`, and what all kinds of its content share."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import TYPE_CHECKING, NamedTuple, Protocol
from uuid import UUID

from kbroker.storage.files.saved_file import SavedFile
from kbroker.storage.files.text_files import replace_file

if TYPE_CHECKING:
    from kbroker.seams import Clock, Disk, Threads
    from kbroker.storage.expiry_delay import ExpiryDelay
    from kbroker.storage.removal import Removals

FOLDER = "trash"
# The suffix of a folder that is being removed.
GONE = ".gone"
# The file with the markers of deleted topics, and the suffix of their replicas' folders.
MARKERS_FILE = "deleted-topics"
OFFSETS_FILE = "group-offsets"
REPLICA = ".replica"
# The estimated disk space of a folder and its small files, so that many tiny topics count too.
FOLDER_BYTES = 24 << 10


class Item(NamedTuple):
    """A part of the trash that `TrashKeeper` keeps or drops as a whole."""

    # The keeper drops the item once this topic neither exists nor is in the trash. None if there is no such topic.
    topic_id: UUID | None
    since_ms: int  # the value of `TrashFolder.now_ms` when the item entered the trash
    size_bytes: int
    drop: Callable[[], None]  # removes the item, and raises no OSError


class Kind(Protocol):
    """One kind of content, such as deleted topics. It calls `TrashFolder.changed` whenever its items change."""

    def items(self) -> Iterable[Item]:
        """Return the current items, without using the disk."""


class TrashFolder:
    """Creates and removes the folders inside the trash."""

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
        self.path = f"{directory}/{FOLDER}"
        self.disk = disk
        self.clock = clock
        self.threads = threads
        self.removals = removals
        self.changes = 0
        self._delay = delay
        self._is_synced = False  # whether this process has made the trash folder durable
        # `connect_trash` in `retention/trash_keeper.py` replaces the following functions.
        self.keep_ms: Callable[[], int] = lambda: 0  # returns the broker's `kbroker.trash.keep.ms`
        # Returns how long the deletions of an existing topic are kept, which is 0 if they are final for any reason.
        self.keep_ms_of: Callable[[str], int] = lambda topic: 0
        # Returns whether files of this size, which are still in use, would fit into the trash.
        self.has_room: Callable[[int], bool] = lambda size_bytes: False

    def now_ms(self) -> int:
        """Return the time at which an item enters the trash."""
        return self.clock.wall_ms()

    def expired_to_ms(self, keep_ms: int) -> int:
        """Return the time up to which items with this keep time have expired. A jump of the clock counts only later."""
        return self.now_ms() - self._delay.lag_ms(keep_ms) - keep_ms

    def changed(self) -> None:
        """Make the keeper read the items again."""
        self.changes += 1

    def create(self, name: str = "") -> str:
        """Create the trash folder, and its subfolder `name` if one is given. Return the path. May raise OSError."""
        path = f"{self.path}/{name}" if name else self.path
        for each in dict.fromkeys((self.path, path)):
            with suppress(FileExistsError):
                self.disk.mkdir(each)
        return path

    def saved_file(self, name: str, content: Callable[[], object], subfolder: str = "") -> SavedFile:
        """Return a file of the trash that is saved durably. `subfolder` is created together with the file."""
        path = f"{self.path}/{name}"

        def replace(data: bytes) -> None:
            self.create(subfolder)
            if not self._is_synced:
                self.disk.sync_dir(self.path.rpartition("/")[0])
                self._is_synced = True
            replace_file(self.disk, path, data, fsync=True)

        return SavedFile(path, self.threads, content, replace)

    def discard(self, folder: str) -> None:
        """Remove a folder of files. It is renamed first, so that a crash cannot leave a part that looks complete."""
        with suppress(OSError):
            self.disk.rename(folder, folder + GONE)
            folder += GONE
        self.removals.add_folder(folder, None, lambda: None)
