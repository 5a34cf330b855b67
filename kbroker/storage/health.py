"""Tracks whether a log directory is writable. It may be full, out of file descriptors or memory, or failed.

A full disk and a shortage of descriptors or memory are temporary, and are rechecked periodically. A failure lasts until
the broker restarts, because the kernel may have dropped the data that it could not write. This module knows logs only
by their partition names.
"""

from __future__ import annotations

import errno
from collections.abc import Callable
from contextlib import suppress

from kbroker.errors import DiskFailed, ErrorCode, KafkaError
from kbroker.model import TopicPartition
from kbroker.observe import logs
from kbroker.seams import Clock, Disk, FolderSyncFailed, NotOpened
from kbroker.storage.files.failures import OF_DAMAGE, SCARCE, NotWritten, cure_of, passes
from kbroker.storage.files.reserve import Reserve
from kbroker.storage.job_failures import JobFailures

logger = logs.get_logger("storage")

_MANUAL = "docs/bad-disk.md"

# A directory that was full accepts writes again once this many bytes are free. With less, the next batch might fill it
# again.
FREE_BYTES_AGAIN = 16 * 1024 * 1024
# A small disk need not reach FREE_BYTES_AGAIN. It accepts writes again once its free space has grown by 1/100 of its
# size since the failed write.
FREE_DIVISOR_AGAIN = 100
# A disk also accepts writes again whenever 1/8 of it is free.
FREE_DIVISOR_ENOUGH = 8
# The free inodes that are needed to accept writes again. A roll creates four files, and the disk space reserve
# recreates its SPARE_FILES.
FREE_INODES_AGAIN = 16
# The interval at which a directory that refuses writes is rechecked, and a postponed flush is retried.
CHECK_S = 1.0
# The minimum time between log lines about reads that failed for lack of descriptors or memory.
READ_SHORTAGE_LINE_S = 60.0

RESERVE_FILE = "disk.reserve"
# The number of files that are created in advance, so that checkpoint files can be rewritten on a full disk. Deleting a
# topic rewrites up to four of them.
SPARE_FILES = 8


class DirectoryHealth:
    """Records the I/O errors of one log directory, and refuses writes while they would fail."""

    __slots__ = (
        "_checked",
        "_clock",
        "_damaged",
        "_disk",
        "_free_when_full",
        "_is_out_of_inodes",
        "_next_shortage_line",
        "_on_failure",
        "_path",
        "_repair",
        "_shortage",
        "_unreadable",
        "_volume_bytes",
        "failed",
        "job_failures",
        "refusing",
        "reserve",
    )

    def __init__(self, path: str, *, disk: Disk, clock: Clock, fsync: bool = True) -> None:
        self.reserve = Reserve(disk, f"{path}/{RESERVE_FILE}", fsync=fsync, spare_files=SPARE_FILES)
        self.job_failures = JobFailures()
        self._path = path
        self._disk = disk
        self._clock = clock
        # The error that has failed the directory, or None. After a failure, writes are refused until the broker
        # restarts.
        self.failed: DiskFailed | None = None
        # Whether writes are refused, for any reason. `check_writable` raises the specific error.
        self.refusing = False
        self._checked = 0.0  # the time of the last failed write or recheck

        # The free bytes when a write found the disk full. None if the disk is not full, or if the file system still
        # reports enough space, as with a user quota.
        self._free_when_full: int | None = None
        self._is_out_of_inodes = False  # whether the failed write ran out of inodes instead of bytes
        self._volume_bytes: int | None = None  # the file system's size at the last measurement

        # The error message while writes fail for lack of file descriptors or memory, and otherwise None.
        self._shortage: str | None = None
        self._damaged: set[TopicPartition] = set()  # partitions in which damage was found
        self._unreadable: set[TopicPartition] = set()  # partitions whose read error was already logged

        # The earliest time at which to log the next read that fails for lack of file descriptors or memory.
        self._next_shortage_line = 0.0
        self._on_failure: Callable[[DiskFailed], None] | None = None
        self._repair: Callable[[TopicPartition], bool] = lambda tp: False

    @property
    def damaged(self) -> set[TopicPartition]:
        """The partitions in which a read has found damage or failed with an I/O error."""
        return self._damaged | self._unreadable

    @property
    def volume_bytes(self) -> int:
        """The size of the file system in bytes, or 0 if it is unknown."""
        if self._volume_bytes is None:
            with suppress(OSError):
                self._volume_bytes = self._disk.total_bytes(self._path)
        return self._volume_bytes or 0

    def is_damaged(self, tp: TopicPartition) -> bool:
        """Return whether a log has damage that copying it from another replica would repair."""
        return tp in self._damaged

    def repair_with(self, repair: Callable[[TopicPartition], bool]) -> None:
        """Set the callback that requests the repair of a damaged log. It returns whether other replicas can repair it."""
        self._repair = repair

    def forget(self, tp: TopicPartition) -> None:
        """Forget the errors of a deleted log, because a new log may get the same name."""
        self._damaged.discard(tp)
        self._unreadable.discard(tp)
        self.job_failures.forget(tp)

    def when_failed(self, call: Callable[[DiskFailed], None]) -> None:
        """Call `call` once, as soon as the directory fails."""
        self._on_failure = call

    def check_writable(self) -> None:
        """Raise KafkaError (KAFKA_STORAGE_ERROR) if the directory refuses writes."""
        if self.failed is not None:
            raise KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, str(self.failed))
        if self.refusing and not self._has_recovered():
            raise self._refusal()

    def _has_recovered(self) -> bool:
        now = self._clock.monotonic()
        if now - self._checked < CHECK_S:
            return False
        self._checked = now
        if self._shortage is None and not self._has_space():
            return False
        if self._shortage is not None:
            logger.info("log directory is written again", path=self._path)
        elif self._free_when_full is None:
            logger.info("log directory is tried again: its file system shows space", path=self._path)
        else:
            logger.info("log directory has space again", path=self._path)
        self.refusing, self._shortage, self._free_when_full = False, None, None
        return True

    @property
    def lacks_space(self) -> bool:
        """Whether the disk is full or nearly so, even if no write has failed yet."""
        if self.failed is not None:
            return False
        try:
            return (
                self.refusing and self._shortage is None and not self._has_recovered()
            ) or not self._has_space()
        # The directory may have been removed, which `LogDirectory.look_for_files` will soon report.
        except OSError:
            return False

    def _has_space(self) -> bool:
        total = self._volume_bytes = self._disk.total_bytes(self._path)
        gained = (self._free_when_full or 0) + total // FREE_DIVISOR_AGAIN
        again = min(FREE_BYTES_AGAIN, gained, total // FREE_DIVISOR_ENOUGH)
        return self._disk.free_bytes(self._path) >= again and not self._lacks_inodes()

    def _lacks_inodes(self) -> bool:
        free, total = self._disk.inodes(self._path)
        return total > 0 and free < FREE_INODES_AGAIN

    def _note_full(self) -> None:
        """Record the free space after a write found the disk full, and whether inodes ran out.

        The free space is the baseline for deciding when space has been freed. It need not be 0, because rolling back a
        large failed write frees some bytes.
        """
        self._free_when_full, self._is_out_of_inodes = None, False
        # Ignore errors. If the directory was removed, `LogDirectory.look_for_files` will soon mark it as failed.
        with suppress(OSError):
            free = self._disk.free_bytes(self._path)
            # Blame the inodes only if bytes are still free, because XFS also reports no free inodes when it is merely
            # out of space.
            self._is_out_of_inodes = self._lacks_inodes() and free > self.volume_bytes // FREE_DIVISOR_AGAIN
            self._free_when_full = 0 if self._is_out_of_inodes else free
            if self._has_space():
                self._free_when_full = None

    def _refusal(self) -> KafkaError:
        if self._shortage is not None:
            why = f"log directory {self._path} cannot be written now: {self._shortage}"
        elif self._is_out_of_inodes:
            why = f"log directory {self._path} is on a disk without free inodes. Delete records or topics"
        else:
            why = f"log directory {self._path} is on a full disk. Free some space"
        return KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, why)

    # -- errors

    def write_failed(self, tp: TopicPartition, error: OSError) -> KafkaError:
        """Record a failed write to a log, and return the client's error. A permanent error fails the directory."""
        if not passes(error):
            self.check_sync(error)
            self.fail(f"a write to {tp} failed: {error}", error)
            return KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, str(self.failed))
        is_shortage = error.errno in SCARCE
        if not is_shortage and self._free_when_full is None:
            self._note_full()
        if not self.refusing:
            full = (
                "log directory full: no inodes are free" if self._is_out_of_inodes else "log directory full"
            )
            what = "log directory cannot be written now" if is_shortage else full
            logger.error(what, path=self._path, partition=str(tp), error=str(error), see=_MANUAL)
        self.refusing = True
        self._shortage = str(error) if is_shortage else None
        self._checked = self._clock.monotonic()
        return self._refusal()

    def read_failed(self, tp: TopicPartition, error: OSError, *, removed: bool) -> None:
        """Record that a segment cannot be read. `removed` means that its file no longer exists.

        Most errors are only logged or reported as damage, because other segments are usually still readable. But the
        directory fails if the file was removed and no other replica can repair the log. Recovery at the next startup
        then determines which records are left, and sets the log start offset accordingly.
        """
        if error.errno in SCARCE:  # a temporary shortage does not indicate damage
            if (now := self._clock.monotonic()) >= self._next_shortage_line:
                self._next_shortage_line = now + READ_SHORTAGE_LINE_S
                logger.error("log cannot be read now", partition=str(tp), error=str(error))
        elif (removed or error.errno in OF_DAMAGE) and self._repair(tp):
            self.damage_found(tp, 0, str(error))
        elif removed:
            self.file_removed(error.filename)
        elif tp not in self._unreadable:  # log the error once per partition
            self._unreadable.add(tp)
            logger.error("log cannot be read", partition=str(tp), error=str(error))

    def damage_found(self, tp: TopicPartition, position: int, why: str) -> None:
        """Record damage in the middle of a log. The first report for a partition is logged, and requests a repair.

        If the directory has already failed, nothing is logged or repaired. The apparent damage may then be only
        unsynced bytes, which recovery handles at the next startup.
        """
        is_new = tp not in self._damaged
        self._damaged.add(tp)
        if is_new and self.failed is None:
            logger.error("log damaged", partition=str(tp), position=position, why=why, see=_MANUAL)
            self._repair(tp)

    def file_removed(self, what: str) -> None:
        """Fail the directory, because a file was removed while the broker was using it."""
        self.fail(f"{what} was removed", FileNotFoundError(errno.ENOENT, "removed"))

    def not_written(self, what: str, error: BaseException) -> None:
        """Log a failed write of a file such as a checkpoint. Fail the directory if the error is permanent."""
        logger.warning(f"{what} not written", path=self._path, error=str(error))
        # A missing file does not fail the directory here, because it may belong to a deleted partition.
        # `LogDirectory.look_for_files` detects the removal of files that are still needed.
        if isinstance(error, OSError) and not isinstance(error, FileNotFoundError) and not passes(error):
            self.fail(f"{what} was not written: {error}", error)

    def stop_failed(self, error: OSError) -> None:
        """Fail the directory because the shutdown could not save everything.

        The `when_failed` callback is not called for a temporary error such as a full disk. Such an error only means
        that the next startup has to run recovery.
        """
        self.fail(f"it could not be closed cleanly: {error}", error, tell=not passes(error))

    def fsync_failed(self, error: BaseException) -> None:
        """Fail the directory because an fsync, or the write before it, has failed. A failed fsync is never retried."""
        self.fail(f"{'a write' if isinstance(error, NotWritten) else 'an fsync'} failed: {error}", error)

    def check_sync(self, error: BaseException | None) -> None:
        """Fail the directory if `error` came from a folder's fsync. The caller may retry or ignore other errors."""
        if isinstance(error, FolderSyncFailed):
            self.fsync_failed(error)

    def fail(self, why: str, error: BaseException | None = None, *, tell: bool = True) -> None:
        """Refuse all writes until the broker restarts. With `tell`, also call the `when_failed` callback."""
        if self.failed is not None:
            return
        self.failed = DiskFailed(
            f"log directory {self._path} failed: {why}. To fix this, {cure_of(error)}, then start the broker again"
        )
        self.refusing = True
        if tell and self._on_failure is not None:
            self._on_failure(self.failed)
        # Log after the callback, so that the broker stops even if logging fails for lack of memory.
        logger.error("log directory failed", path=self._path, why=why, see=_MANUAL)

    def retry_flush(self, flush: Callable[[], None], error: BaseException) -> bool:
        """Schedule another call of `flush` if `error` is temporary, and return whether it was scheduled.

        Temporary means a shortage of descriptors, or of space for writing out a write buffer (rule J14).
        """
        lacks_descriptor = isinstance(error, NotOpened) and error.errno in SCARCE
        if (
            not (lacks_descriptor or (isinstance(error, NotWritten) and passes(error)))
            or self.failed is not None
        ):
            return False
        self.try_again("flush put off", flush, error)
        return True

    def try_again(self, event: str, call: Callable[[], None], error: BaseException) -> None:
        """Log a temporary error, and schedule `call` to run after CHECK_S."""
        logger.error(event, path=self._path, error=str(error))
        self._clock.call_at(self._clock.monotonic() + CHECK_S, call)
