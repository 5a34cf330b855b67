"""`GroupWriter`: writes and syncs the journal's groups, one at a time, by asynchronous I/O or in a thread.

A thread needs the interpreter's lock before and after each system call, and a busy event loop holds that lock. So where
the system has an `AsyncWriter`, the loop hands a group to the kernel and is told when it is durable. The thread writes:

- all groups where there is no such writer, or `kbroker.journal.async.io` is false;
- a group that makes its file grow, is too large for one write, or finds another thread at work on the file;
- a group that the kernel has refused, or that has lacked space or memory. The kernel does not say whether its write or
  its sync has failed. So the thread's attempt decides. Unlike a repeated fsync that is safe, as it writes all bytes again;
- all groups for a moment after a slow one. The kernel makes the loop wait if the device's queue is full, and beside a
  slow disk the thread's delay does not count. The same holds after several refusals in a row, each of which costs a copy.

An I/O error of a group's write ends the broker, and some systems report a write that they do not support in that way. So
the kernel's first write is a probe, a block of zeros. If that fails, the thread writes all groups, and its first one shows
whether the disk is broken. A probe that is only refused is repeated before a later group.

Invariants
----------
- `done` gets no error only if the group is durable, or void.
- The kernel gets no group before it has written a probe.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Final

from kbroker.observe import logs
from kbroker.storage.files.failures import SCARCE
from kbroker.storage.journal.files import UNSUPPORTED, GroupWrite, JournalFiles, is_repeatable

if TYPE_CHECKING:
    from kbroker.seams import Clock, OpenAsyncWriter, Threads

logger = logs.get_logger("storage")

# After a group that took so long, or after so many refusals in a row, the thread writes all groups for this time.
SLOW_SECONDS = 0.1
REFUSALS_MAX: Final = 8
THREAD_SECONDS: Final = 0.5

# Gets the times at which a write began and ended, or its error.
Written = Callable[[tuple[float, float] | None, BaseException | None], None]


class GroupWriter:
    """The choice between the kernel and the thread."""

    def __init__(self, clock: Clock, threads: Threads, open_async: OpenAsyncWriter | None) -> None:
        self._monotonic: Callable[[], float] = clock.monotonic
        self._threads = threads.pool("journal-sync", 1)
        self._open_async = open_async
        self._has_chosen = False
        self._needs_probe = True
        self._thread_until = 0.0
        self._refusals = 0  # in a row
        self.async_writes = 0  # that went well, since the start

    def write(self, files: JournalFiles, group: GroupWrite, done: Written) -> None:
        """Write and sync a group. `done` is called on the loop, after this call has returned."""
        now = self._monotonic()
        # Not at the start: an idle broker needs no ctypes.
        if not self._has_chosen and now >= self._thread_until:
            self._choose(files, now)
        if files.is_async and now >= self._thread_until:
            is_probe = self._needs_probe
            ended = self._probe_ended if is_probe else self._async_ended
            try:
                if files.begin_write(group, partial(ended, files, group, done, now), is_probe=is_probe):
                    return
            except OSError as error:
                self._note_refusal(files, error)
        self._write_in_thread(files, group, done)

    def _choose(self, files: JournalFiles, now: float) -> None:
        try:
            if self._open_async is None:
                _log_thread("kbroker.journal.async.io is false")
            else:
                files.open_async(self._open_async)
        except OSError as error:
            if error.errno in SCARCE:  # descriptors or memory may be free soon
                self._thread_until = now + THREAD_SECONDS
                return
            _log_thread(error.strerror)
        self._has_chosen = True

    def _probe_ended(
        self, files: JournalFiles, group: GroupWrite, done: Written, began: float, error: OSError | None
    ) -> None:
        if error is None:
            self._needs_probe = False
            self._note_duration(began, self._monotonic())
            self.write(files, group, done)
            return
        if is_repeatable(error):
            self._note_refusal(files, error)
        else:
            files.close_async()
            _log_thread(f"a test write has failed: {error.strerror}")
        self._write_in_thread(files, group, done)

    def _async_ended(
        self, files: JournalFiles, group: GroupWrite, done: Written, began: float, error: OSError | None
    ) -> None:
        if error is None:
            if not self.async_writes:
                logger.info("journal uses asynchronous I/O")
            self.async_writes += 1
            self._refusals = 0
            self._ended(done, (began, self._monotonic()), None)
        elif is_repeatable(error):
            self._note_refusal(files, error)
            self._write_in_thread(files, group, done)
        else:
            done(None, error)

    def _note_refusal(self, files: JournalFiles, error: OSError) -> None:
        self._refusals += 1
        if error.errno in UNSUPPORTED:
            files.close_async()
            _log_thread(f"the system refuses such writes: {error.strerror}")
        elif self._refusals >= REFUSALS_MAX:
            self._thread_until = self._monotonic() + THREAD_SECONDS

    def _write_in_thread(self, files: JournalFiles, group: GroupWrite, done: Written) -> None:
        self._threads.run(partial(self._write_timed, files, group), partial(self._ended, done))

    def _write_timed(self, files: JournalFiles, group: GroupWrite) -> tuple[float, float]:
        began = self._monotonic()
        files.write(group)
        return began, self._monotonic()

    def _ended(self, done: Written, times: tuple[float, float] | None, error: BaseException | None) -> None:
        if times is not None:
            self._note_duration(times[0], times[1])
        done(times, error)

    def _note_duration(self, began: float, ended: float) -> None:
        if ended - began >= SLOW_SECONDS:
            self._thread_until = ended + THREAD_SECONDS


def _log_thread(reason: str | None) -> None:
    logger.info("journal uses a thread, not asynchronous I/O", reason=reason)
