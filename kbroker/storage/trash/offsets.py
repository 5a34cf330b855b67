"""`KeptOffsets`: this broker's copy of the offsets of deleted topics and deleted groups.

The entries are kept in memory, and `offsets_file` makes them durable. Only one thread at a time uses the file. It first
reads the file, then appends all entries that have arrived since its last write, and rewrites the file after a removal.

Entries are numbered in the order of their arrival, so a reader or a sender needs to remember only one number.

Missing is not empty. If entries of a topic are dropped while the topic is still in the trash, their count is kept, so
that a restore can tell whether other brokers still have them all.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from itertools import takewhile
from typing import TYPE_CHECKING
from uuid import UUID

import msgspec

from kbroker.observe import logs
from kbroker.storage.trash import offsets_file
from kbroker.storage.trash.folder import OFFSETS_FILE, Item
from kbroker.storage.trash.offsets_file import Batch, Found, Saved

if TYPE_CHECKING:
    from kbroker.storage.trash.folder import TrashFolder

logger = logs.get_logger("storage")

# The memory for the offsets of deleted topics, and for deleted groups. Each has its own limit, so that throwaway groups
# cannot displace a topic's offsets. Above a limit, the oldest entries are dropped until a quarter of it is free, so that
# not every later deletion rewrites the file.
TOPIC_BYTES_MAX = 32 << 20
GROUP_BYTES_MAX = 8 << 20
ENTRY_BYTES = 400  # the memory of an entry, apart from its group id and content
# The groups that were deleted within such a period are one item, so that the keeper has few items to consider.
PERIOD_MS = 10_000
RETRY_SECONDS = 5.0


def size_of(entry: Saved) -> int:
    """Return the bytes of memory that an entry counts as."""
    return ENTRY_BYTES + len(entry.group or "") + len(entry.content)


class _Bundle:
    """The entries of one deleted topic, or of the groups that were deleted in one period."""

    __slots__ = ("closed", "numbers", "since_ms", "size_bytes")

    def __init__(self) -> None:
        self.numbers: dict[tuple[str | None, int], int] = {}  # by group and version
        self.closed: list[bytes] = []  # the content of the entries without a group
        self.since_ms = self.size_bytes = 0

    @property
    def count(self) -> int:
        return len(self.numbers) - len(self.closed)


class KeptOffsets:
    """The saved offsets. No method raises OSError, and entries that cannot be written are still served from memory."""

    def __init__(self, folder: TrashFolder) -> None:
        self._folder = folder
        self._path = f"{folder.path}/{OFFSETS_FILE}"
        self._entries: dict[int, Saved] = {}
        self._bundles: dict[bytes | int, _Bundle] = {}
        self._dropped: dict[bytes, tuple[int, int]] = {}  # see `Batch`
        self._topic_bytes = self._group_bytes = 0
        self.last_number = 0
        self.damaged_ms = 0  # entries of topics that were deleted before this time may have been lost
        self.has_file = False  # whether the file existed at startup
        self._is_listed: Callable[[bytes], bool] = lambda topic_id: False
        self._written_number = 0
        self._waiting: list[Callable[[], None]] = []
        self._is_read = self._is_busy = self._is_stopped = self._has_failed = False
        self._is_appendable = self._has_removals = False

    def follow(self, is_listed: Callable[[bytes], bool]) -> None:
        """Set the function that returns whether a topic id is in the cluster's list of deleted topics."""
        self._is_listed = is_listed

    # -- Reading entries

    def after(self, number: int) -> list[tuple[int, Saved]]:
        """Return the entries with a higher number, with their numbers, oldest first."""
        return list(takewhile(lambda each: each[0] > number, reversed(self._entries.items())))[::-1]

    def count_of(self, topic_id: bytes) -> int:
        """Return how many entries with offsets of a topic this broker has had, including those that it has dropped."""
        bundle = self._bundles.get(topic_id)
        return (bundle.count if bundle else 0) + self._dropped.get(topic_id, (0, 0))[1]

    def closed_partitions(self, topic_id: bytes) -> set[int]:
        """Return the partitions of a deleted `__consumer_offsets` whose offsets of this topic were saved in time."""
        bundle = self._bundles.get(topic_id) or _Bundle()
        return {index for each in bundle.closed for index in msgspec.msgpack.decode(each)}

    def __contains__(self, entry: Saved) -> bool:
        bundle = self._bundles.get(_bundle_key(entry))
        return bundle is not None and (entry.group, entry.version) in bundle.numbers

    def has_dropped(self, topic_id: bytes) -> bool:
        """Return whether entries of a topic that is still in the trash were dropped."""
        return topic_id in self._dropped

    # -- Adding and removing entries

    def add(self, entry: Saved) -> None:
        """Add an entry, unless it is already here. The next `flush` makes it durable."""
        if entry in self:
            return
        self.last_number += 1
        self._entries[self.last_number] = entry
        bundle = self._bundles.setdefault(_bundle_key(entry), _Bundle())
        bundle.numbers[entry.group, entry.version] = self.last_number
        bundle.since_ms = max(bundle.since_ms, entry.since_ms)
        if entry.group is None:
            bundle.closed.append(entry.content)
        self._count(bundle, entry, size_of(entry))
        if self._topic_bytes > TOPIC_BYTES_MAX:
            self._drop_oldest_topics(entry.topic_id)
        if self._group_bytes > GROUP_BYTES_MAX:
            self.remove_groups(lambda _: self._group_bytes > GROUP_BYTES_MAX * 3 // 4)

    def _count(self, bundle: _Bundle, entry: Saved, size_bytes: int) -> None:
        bundle.size_bytes += size_bytes
        if entry.topic_id:
            self._topic_bytes += size_bytes
        else:
            self._group_bytes += size_bytes
        self._folder.changed()

    def _drop_oldest_topics(self, growing: bytes) -> None:
        target = TOPIC_BYTES_MAX * 3 // 4
        # A topic that cannot fit must not displace the others.
        first = [growing] if self._bundles[growing].size_bytes > target else []
        for key in [*first, *self._bundles]:
            if isinstance(key, bytes) and self._topic_bytes > target:
                logger.warning(
                    "saved offsets removed from the trash for memory", topic_id=str(UUID(bytes=key))
                )
                self._drop(key)

    def remove_groups(self, is_unwanted: Callable[[Saved], bool]) -> None:
        """Remove the deleted groups that `is_unwanted` selects. It is called for the oldest group first."""
        for entry in [each for each in self._entries.values() if not each.topic_id]:
            if is_unwanted(entry):
                self._remove(entry)

    def _remove(self, entry: Saved) -> None:
        bundle = self._bundles[_bundle_key(entry)]
        del self._entries[bundle.numbers.pop((entry.group, entry.version))]
        if not bundle.numbers:
            del self._bundles[_bundle_key(entry)]
        self._count(bundle, entry, -size_of(entry))
        self._rewrite_soon()

    def _drop(self, key: bytes | int) -> None:
        bundle = self._bundles.get(key)
        if isinstance(key, bytes):
            if not self._is_listed(key):
                if self._dropped.pop(key, None):
                    self._rewrite_soon()
            elif bundle is not None:
                self._dropped[key] = bundle.since_ms, self.count_of(key)
        for number in list(bundle.numbers.values()) if bundle else ():
            self._remove(self._entries[number])

    def _rewrite_soon(self) -> None:
        self._folder.changed()
        if not self._has_removals:
            self._has_removals = True
            self._folder.clock.call_at(self._folder.clock.monotonic(), self._use_file)

    # -- The methods for `Trash`

    def load(self) -> None:
        """Note that the file exists. The first `flush` reads it, so that startup does not wait."""
        self.has_file = True

    def items(self) -> Iterator[Item]:
        """Yield an item for each topic, and for each period in which groups were deleted."""
        for key, bundle in list(self._bundles.items()):
            topic_id = UUID(bytes=key) if isinstance(key, bytes) else None
            yield Item(topic_id, bundle.since_ms, bundle.size_bytes, partial(self._drop, key))
        for key, (since_ms, _) in list(self._dropped.items()):
            yield Item(UUID(bytes=key), since_ms, 0, partial(self._drop, key))

    # -- Using the file

    def flush(self, done: Callable[[], None]) -> None:
        """Call `done` once the file has been read and all entries so far are durable, or the attempt has failed."""
        self._waiting.append(done)
        self._use_file()

    def stop(self) -> None:
        """Begin no further writes."""
        self._is_stopped = True

    def _use_file(self) -> None:
        if self._is_busy or self._is_stopped:
            return
        self._is_busy, disk, threads = True, self._folder.disk, self._folder.threads
        if not self._is_read:
            return threads.run(partial(offsets_file.read, disk, self._path), self._was_read)
        waiting, self._waiting = self._waiting, []
        new = [entry for _, entry in self.after(self._written_number)]
        self._written_number = self.last_number
        if self._has_removals or (new and not self._is_appendable):
            self._has_removals = False
            batch = Batch(list(self._entries.values()), dict(self._dropped), self.damaged_ms)
            work = partial(offsets_file.rewrite, disk, self._path, batch)
            self._is_appendable = bool(batch.entries)
        elif new:
            work = partial(offsets_file.append, disk, self._path, Batch(new))
        else:
            return self._finish(waiting)
        return threads.run(work, partial(self._was_written, waiting))

    def _was_read(self, found: Found | None, error: BaseException | None) -> None:
        found = found or Found(Batch([]), is_damaged=True, is_appendable=False)
        has_new = bool(self._entries)
        self._dropped |= found.batch.dropped
        self.damaged_ms = found.batch.damaged_ms
        for entry in found.batch.entries:
            self.add(entry)
        self._is_read, self._is_appendable = True, found.is_appendable and not has_new
        if not has_new:
            self._written_number = self.last_number
        if found.is_damaged:
            logger.warning(
                "saved offsets in the trash are damaged", file=self._path, error=str(error or "bad CRC")
            )
            self.damaged_ms, self._has_removals = self._folder.now_ms(), True
        self._is_busy = False
        self._use_file()

    def _was_written(self, waiting: list[Callable[[], None]], _: None, error: BaseException | None) -> None:
        if error is not None:
            self._is_appendable = False
            if not self._has_failed:
                logger.warning("offsets not saved in the trash", file=self._path, error=str(error))
                self._has_failed = True
                self._retry_later()
        else:
            self._has_failed = False
        self._finish(waiting)

    def _retry_later(self) -> None:
        clock = self._folder.clock

        def retry() -> None:
            if self._has_failed and not self._is_stopped:
                self._rewrite_soon()
                self._retry_later()

        clock.call_at(clock.monotonic() + RETRY_SECONDS, retry)

    def _finish(self, waiting: list[Callable[[], None]]) -> None:
        self._is_busy = False
        for done in waiting:
            done()
        if self._waiting or self._has_removals:
            self._use_file()


def _bundle_key(entry: Saved) -> bytes | int:
    return entry.topic_id or entry.deleted_ms // PERIOD_MS
