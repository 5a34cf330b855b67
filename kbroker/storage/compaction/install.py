"""Replaces a log's old segments with the compacted segment that was made from them.

The installation runs on the event loop, except for the folder syncs. It has three steps, and syncs the folder after
each. After a power cut, startup therefore finds either the old segments, the new segment, or a `.log.swap` file whose
installation it can complete (see `recovery`).

1. Rename `.log.cleaned` to `.log.swap`. From then on, recovery no longer needs the old segments.
2. Rename the old files to `.deleted`, and give the new indexes their final names. Readers now use the new segment.
3. Rename `.log.swap` to `.log`.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing, suppress
from typing import TYPE_CHECKING, Protocol

from kbroker.cooperative import Job, Steps, in_thread, sleep
from kbroker.errors import KafkaError
from kbroker.observe import logs
from kbroker.seams import NotOpened
from kbroker.storage.segments.segment import ABORTED, CLEANED, SWAP, Segment, segment_name

if TYPE_CHECKING:
    from kbroker.config import TopicConfig
    from kbroker.storage.compaction.cleaner import Cleaned
    from kbroker.storage.derived.state import DerivedState
    from kbroker.storage.log_folder import LogFolder
    from kbroker.storage.segment_list import Segments

logger = logs.get_logger("storage")

# The delay before a retry if the folder cannot be opened for a sync, such as when the process is out of descriptors.
AGAIN_SECONDS = 1.0


class CompactedLog(Protocol):
    """The part of a `PartitionLog` that an `Installation` uses."""

    broken: BaseException | None
    config: TopicConfig
    truncations: int

    @property
    def derived(self) -> DerivedState:
        """The epochs, producers and transactions."""

    def installation_ended(self) -> None:
        """Record that the installation has ended, whether or not it succeeded."""

    def release_segments(self) -> None:
        """Remove the segments below the log start offset, whose removal had to wait for the installation."""

    def stop(self, error: OSError) -> KafkaError:
        """Reject all further writes, because the log's state in memory no longer matches its files."""


class Installation:
    """Replaces old segments of a log with their compacted version, in crash-safe steps."""

    def __init__(
        self,
        log: CompactedLog,
        folder: LogFolder,
        segments: Segments,
        cleaned: Cleaned,
        truncations: int,
        done: Callable[[bool], None],
    ) -> None:
        self._log = log
        self._folder = folder
        self._segments = segments
        self._cleaned = cleaned
        self._truncations = truncations  # the log's truncation count when compaction read the segments
        self._done = done
        self._job = Job(self._install(), folder.context.queue)
        self._fresh: Segment | None = None  # the compacted segment, once readers use it
        self._old: list[Segment] = []  # the replaced segments
        self._gone: list[str] = []  # the paths of the replaced segments' files, renamed to `.deleted`

    def begin(self) -> bool:
        """Rename the compacted segment from `.cleaned` to `.swap`, and start the rest of the installation.

        Return False, with nothing changed, if the old segments can no longer be replaced or the rename fails.
        """
        if not self._find():
            return False
        path = self._path
        try:
            self._folder.context.disk.rename(path + CLEANED, path + SWAP)
        except OSError as error:
            logger.warning("compacted segment not taken", partition=str(self._folder.tp), error=str(error))
            return False
        self._job.start()
        return True

    def finish_now(self) -> None:
        """End the installation synchronously, for example because the log is about to be truncated or closed.

        If readers already use the compacted segment, the installation is completed. Otherwise it is undone. May raise
        OSError. If that error is NotOpened, nothing has changed and the installation continues in the background.
        """
        disk, path = self._folder.context.disk, self._path
        with closing(disk.hold(self._folder.path)) as folder:
            self._job.cancel()
            self._log.installation_ended()
            if self._fresh is None:
                disk.remove(path + SWAP)
            else:
                folder.sync()
                if self._fresh.file.path != path:
                    disk.rename(path + SWAP, path)
                    self._fresh.renamed(path)
            folder.sync()
        self._remove_old()
        self._done(self._fresh is not None)

    def moved(self) -> None:
        """Update the compacted segment's path after the log was deleted and its folder renamed."""
        if self._fresh is not None:
            path = self._path
            self._fresh.renamed(path + SWAP if self._folder.context.disk.exists(path + SWAP) else path)

    @property
    def _path(self) -> str:
        return f"{self._folder.path}/{segment_name(self._cleaned.base)}.log"

    def _find(self) -> list[Segment]:
        """Return the segments to replace, or an empty list if they have changed or cannot be replaced now."""
        cleaned, log = self._cleaned, self._log
        if self._folder.deleted or log.broken is not None or self._folder.context.health.failed is not None:
            return []
        if log.truncations != self._truncations:
            return []
        # Do not install the compacted segment while an earlier segment has aborted transactions that are only in memory.
        # The log keeps its older aborted transactions on disk and its newer ones in memory. The compacted segment's are
        # on disk, so installing it now would break that order.
        transactions = log.derived.transactions
        if transactions and not transactions.is_saved_below(cleaned.base):
            return []
        segments, count = self._segments.all, len(cleaned.replaced)
        for number, segment in enumerate(segments):
            if segment.base == cleaned.base:
                found = segments[number : number + count]
                same = [(each.base, each.size) for each in found] == cleaned.replaced
                return found if same and number + count < len(segments) else []
        return []

    def _install(self) -> Steps[None]:
        """Replace the old segments with the `.swap` segment, and rename that to `.log`.

        After a crash in between, the next startup completes the installation.
        """
        context = self._folder.context
        try:
            if not (yield from self._sync()) or context.health.failed is not None:
                return self._end(installed=False)
            if not (old := self._find()):
                return (yield from self._give_up())
            fresh = self._replace(old)
            if not (yield from self._sync()):
                return self._end(installed=False)
            context.disk.rename(self._path + SWAP, self._path)
            fresh.renamed(self._path)
            self._end(installed=(yield from self._sync()))
        except OSError as error:
            logger.error(
                "partition stopped in the middle of a swap", partition=str(self._folder.tp), error=repr(error)
            )
            self._log.stop(error)
            self._end(installed=False)

    def _give_up(self) -> Steps[None]:
        """Abandon the installation and remove the `.swap` file. Retry while the folder cannot be opened."""
        while not self._folder.deleted:
            try:
                return self.finish_now()
            except NotOpened:
                yield sleep(self._folder.context.clock, AGAIN_SECONDS)
        self._end(installed=False)

    def _sync(self) -> Steps[bool]:
        """Sync the folder in a thread. Return False if the folder was deleted or the fsync failed."""
        folder, context = self._folder, self._folder.context
        while True:
            try:
                yield in_thread(context.threads, context.disk.sync_dir, folder.path)
                return not folder.deleted
            except Exception as error:  # noqa: BLE001 - an error boundary for the thread's work
                if folder.deleted:
                    return False
                if not isinstance(error, NotOpened):
                    context.health.fsync_failed(error)
                    return False
            yield sleep(context.clock, AGAIN_SECONDS)

    def _replace(self, old: list[Segment]) -> Segment:
        """Rename the `old` segments' files to `.deleted`, and switch readers to the compacted segment. Return it."""
        context, cleaned = self._folder.context, self._cleaned
        disk, path = context.disk, self._path
        fresh = Segment(disk, self._folder.path, cleaned.base, cleaned.size, self._log.config)
        fresh.put_at(path + SWAP, old[-1].created_ms)
        self._fresh, self._old = fresh, old
        stem = path.removesuffix(".log")
        try:
            for segment in old:
                self._gone += segment.mark_deleted(self._folder.context.health.reserve)
            for suffix in (".index", ".timeindex", *([ABORTED] if cleaned.aborted else [])):
                disk.rename(f"{stem}{suffix}{CLEANED}", stem + suffix)
        except OSError:
            self._rename_aborted_back()
            raise
        self._segments.replace(old, fresh)
        self._log.derived.compacted(cleaned.base, self._segments.base_after(fresh), cleaned.aborted)
        return fresh

    def _rename_aborted_back(self) -> None:
        """Undo the rename of the old `.txnindex` files after a failed installation.

        The old segments stay in use, and their readers open these files by path.
        """
        for path in (each.paths[3] for each in self._old):
            for gone in self._gone:
                if gone.startswith(path):
                    # If the rename fails, reads that need this file fail until the next startup.
                    with suppress(OSError):
                        self._folder.context.disk.rename(gone, path)

    def _remove_old(self) -> None:
        if self._gone:
            self._folder.context.removals.add_files(
                self._gone, self._log.config.file_delete_delay_ms, self._old
            )

    def _end(self, *, installed: bool) -> None:
        self._log.installation_ended()
        if installed:
            self._remove_old()
            self._log.release_segments()
        self._done(installed)
