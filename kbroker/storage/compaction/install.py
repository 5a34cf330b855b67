"""Put a compacted segment in the place of those it was made of. On the loop; only syncs of the folder are in threads.

Three steps, the folder synced after each, so that whenever the power goes the next start finds the old segments, the
new one, or a `.log.swap` that says what to complete (`recovery`):

1. `.log.cleaned` becomes `.log.swap`: from here on the old segments are not needed
2. the old files become `.deleted`, the new indexes take their names; readers find the new segment
3. `.log.swap` becomes `.log`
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

# How long a step waits whose folder could not be opened to be synced: something of the process ran out.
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
        """Take note that the installation is over, well or not."""

    def release_segments(self) -> None:
        """Remove segments below the log's start, which the installation had kept."""

    def stop(self, error: OSError) -> KafkaError:
        """Take no more writes: memory and disk do not agree."""


class Installation:
    """Replaces segments of a log by the compacted segment that was made of them, in crash-safe steps."""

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
        self._truncations = truncations  # the log's, when the segments were read
        self._done = done
        self._job = Job(self._install(), folder.context.queue)
        self._fresh: Segment | None = None  # the new segment, once it is served
        self._old: list[Segment] = []  # those that it replaced...
        self._gone: list[str] = []  # ... and their files' last names

    def begin(self) -> bool:
        """Do step 1, the others follow. False: the segments are no longer what was compacted, nothing has changed."""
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
        """End now, on the disk: the log is about to be cut or closed. OSError; after NotOpened it goes on as before."""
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
        """Follow the log's folder to its new name: it is being deleted, and the installation ends where it is."""
        if self._fresh is not None:
            path = self._path
            self._fresh.renamed(path + SWAP if self._folder.context.disk.exists(path + SWAP) else path)

    @property
    def _path(self) -> str:
        return f"{self._folder.path}/{segment_name(self._cleaned.base)}.log"

    def _find(self) -> list[Segment]:
        """Return the segments to be replaced, if they still are what they were."""
        cleaned, log = self._cleaned, self._log
        if self._folder.deleted or log.broken is not None or self._folder.context.health.failed is not None:
            return []
        if log.truncations != self._truncations:
            return []
        # The new segment's aborted transactions become pages, and pages come before all entries in memory. So the
        # entries of earlier segments must become pages too, which only saved ones can.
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
        """Do steps 2 and 3. The next start completes an installation that ends half-way."""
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
        """Take step 1 back, as soon as the folder can be opened."""
        while not self._folder.deleted:
            try:
                return self.finish_now()
            except NotOpened:
                yield sleep(self._folder.context.clock, AGAIN_SECONDS)
        self._end(installed=False)

    def _sync(self) -> Steps[bool]:
        """Sync the folder. False: the installation cannot go on."""
        folder, context = self._folder, self._folder.context
        while True:
            try:
                yield in_thread(context.threads, context.disk.sync_dir, folder.path)
                return not folder.deleted
            except Exception as error:  # noqa: BLE001 - a door: the end of a thread's work
                if folder.deleted:
                    return False
                if not isinstance(error, NotOpened):
                    context.health.fsync_failed(error)
                    return False
            yield sleep(context.clock, AGAIN_SECONDS)

    def _replace(self, old: list[Segment]) -> Segment:
        """Do step 2, and return the new segment."""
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
        """Give the old `.txnindex` files their names again: their segments are still served, and pages are read by name."""
        for path in (each.paths[3] for each in self._old):
            for gone in self._gone:
                if gone.startswith(path):
                    with suppress(OSError):  # reads that need the file fail until the next start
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
