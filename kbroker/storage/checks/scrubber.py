"""`Scrubber`: reads all segments of a log directory periodically, to find damage while intact copies still exist.

A single thread reads them, bypassing the page cache. The scrubber never changes a log, and reports damage as a failed
read does.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, TypeVar

from kbroker.cooperative import JobGroup, Steps, in_thread, sleep
from kbroker.model import TopicPartition
from kbroker.observe import logs
from kbroker.storage.files.text_files import replace_file
from kbroker.storage.job_failures import JobKind

if TYPE_CHECKING:
    from kbroker.config import Settings
    from kbroker.seams import Disk
    from kbroker.storage.checks.log_check import BatchLocation
    from kbroker.storage.directory import LogDirectory
    from kbroker.storage.log import PartitionLog

logger = logs.get_logger("storage")

POSITION_FILE = "scrub-position"
# The delay between startup and the first scrub pass, unless the scrub interval is shorter. It leaves the disk to
# recovery and replication at first.
START_SECONDS = 60.0
# The interval between saves of the scrub position. A restart repeats at most about this much of a pass.
SAVE_SECONDS = 30.0
# Each read covers as many bytes as the scrub rate allows in this time. A high rate therefore means larger reads, and
# not more wakeups of the event loop.
READ_SECONDS = 0.02

T = TypeVar("T")


class Scrubber:
    """Checks the logs in name order at `kbroker.scrub.bytes.per.second`, once per `kbroker.scrub.interval.ms`."""

    def __init__(self, directory: LogDirectory, settings: Settings) -> None:
        self._directory = directory
        self._settings = settings
        self._clock = directory.clock
        self._path = f"{directory.path}/{POSITION_FILE}"
        self._jobs = JobGroup(directory.queue)
        self._failures = directory.health.job_failures
        # When the last scrub pass began, when the last read began, and when the position was last saved.
        self._began = self._stepped = self._saved = 0.0
        self._step_bytes = 0  # the bytes of the last read, which determine the pause before the next
        self.bytes = 0  # bytes checked since startup
        self.passes = 0  # passes completed since startup

    def start(self) -> None:
        """Schedule the passes. The first one resumes at the position that the previous process saved."""
        self._began = self._clock.monotonic()
        self._settings.on_change(self._jobs.every(0, self._pass).wake)
        self._settings.on_change(self._clear_failures_if_disabled)

    def stop(self) -> None:
        """Cancel the scrubbing. A read that is already running in the thread still finishes."""
        self._jobs.cancel()

    def _clear_failures_if_disabled(self) -> None:
        if not self._settings.kbroker_scrub_bytes_per_second:
            self._failures.clear_all(JobKind.SCRUB)

    # -- pacing

    def _pause(self, *, before_pass: bool = False) -> Steps[None]:
        """Wait until the rate allows the next step and, with `before_pass`, until the next pass is due.

        A change of the settings interrupts the sleep, so that the wait is recomputed.
        """
        while (seconds := self._seconds_left(before_pass=before_pass)) > 0:
            yield sleep(self._clock, seconds)
        self._stepped, self._step_bytes = self._clock.monotonic(), 0

    def _seconds_left(self, *, before_pass: bool) -> float:
        rate = self._settings.kbroker_scrub_bytes_per_second
        if not rate or self._directory.health.failed is not None:
            return START_SECONDS  # scrubbing is off, so check again later
        when = self._stepped + self._step_bytes / rate
        if before_pass:
            pause = self._settings.kbroker_scrub_interval_ms / 1000
            when = max(when, self._began + (pause if self.passes else min(pause, START_SECONDS)))
        return when - self._clock.monotonic()

    def _step(self, work: Callable[[], T]) -> Steps[T]:
        yield from self._pause()
        # Do not lower the thread's priority. A low-priority thread would hold the GIL for longer, which delays the
        # event loop.
        result: T = yield in_thread(self._directory.threads.pool("scrub", 1), work)
        return result

    # -- a pass

    def _pass(self) -> Steps[None]:
        yield from self._pause(before_pass=True)
        self._began = self._saved = self._stepped
        try:
            yield from self._check_all()
        except Exception:
            self._failures.add(JobKind.SCRUB)
            raise
        self._failures.clear(JobKind.SCRUB)
        self.passes += 1

    def _check_all(self) -> Steps[None]:
        directory = self._directory
        names = sorted(tp for tp, log in directory.logs.items() if log.size)
        for emptied in self._failures.failing(JobKind.SCRUB).difference(names, [None]):
            self._failures.clear(JobKind.SCRUB, emptied)
        if not names:
            return
        first, location = names[0], None
        if not self.passes and (
            saved := (yield from self._step(partial(_read_location, directory.disk, self._path)))
        ):
            first, location = saved
        for tp in names:
            log = directory.logs.get(tp)
            if log is None or not log.size or tp < first:
                continue
            try:
                yield from self._check_log(log, location if tp == first else None)
            except OSError as error:
                logger.warning("log not scrubbed in this pass", partition=str(tp), error=str(error))
                self._note_failure(log)
            except Exception as error:  # error boundary: the other logs are still checked
                logger.exception("scrubbing broke", error, partition=str(tp))
                self._note_failure(log)
            else:
                self._failures.clear(JobKind.SCRUB, tp)
        yield from self._step(partial(_write_location, directory.disk, self._path, None))

    def _note_failure(self, log: PartitionLog) -> None:
        if not log.deleted:
            self._failures.add(JobKind.SCRUB, log.tp)

    def _check_log(self, log: PartitionLog, resumed: BatchLocation | None) -> Steps[None]:
        # Imported lazily, because short-lived brokers such as test fixtures never reach the first pass.
        from kbroker.storage.checks.log_check import BatchLocation, LogCheck, segment_number
        from kbroker.storage.checks.verification import READ_BYTES, verify

        disk, base = self._directory.disk, log.segments[segment_number(log, log.start)].base
        location = resumed or BatchLocation(base, 0, base)
        check = LogCheck(log, location.base, hint=location)
        while (stretch := check.stretch) is not None:
            size = 1 + int(self._settings.kbroker_scrub_bytes_per_second * READ_SECONDS)
            found = yield from self._step(partial(verify, disk, stretch, size))
            self.bytes += found.position - stretch.position
            self._step_bytes = max(READ_BYTES, found.position - stretch.position)
            check.go_on(found)
            if self._clock.monotonic() >= self._saved + SAVE_SECONDS:
                self._saved = self._clock.monotonic()
                yield from self._step(partial(_write_location, disk, self._path, (*log.tp, *check.location)))


def _read_location(disk: Disk, path: str) -> tuple[TopicPartition, BatchLocation] | None:
    from kbroker.storage.checks.log_check import BatchLocation

    try:
        topic, *numbers = disk.read(path).decode().split()
        index, base, position, offset = map(int, numbers)
    except (OSError, ValueError):
        return None
    return (TopicPartition(topic, index), BatchLocation(base, position, offset)) if position >= 0 else None


def _write_location(disk: Disk, path: str, fields: tuple[object, ...] | None) -> None:
    # Ignore errors, because the saved position is only a hint. Without it, scrubbing resumes at the first log.
    with suppress(OSError):
        if fields is not None:
            replace_file(disk, path, " ".join(map(str, fields)).encode() + b"\n", fsync=False)
        elif disk.exists(path):
            disk.remove(path)
