"""`Scrubber`: reads all segments of a log directory again and again, so that damage is found while whole copies exist.

One thread reads past the page cache. The scrubber changes no log: it reports damage as a read does.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple

from kbroker.model import TopicPartition
from kbroker.observe import logs
from kbroker.storage.checkpoints import replace_file
from kbroker.storage.verification import (
    READ_BYTES,
    Verified,
    is_unchanged,
    number_after,
    report,
    stretch_at,
    verify,
)

if TYPE_CHECKING:
    from kbroker.config import Settings
    from kbroker.seams import Disk, Threads, Timer
    from kbroker.storage.directory import LogDirectory
    from kbroker.storage.log import PartitionLog
    from kbroker.storage.segment import Segment

logger = logs.get_logger("storage")

POSITION_FILE = "scrub-position"
# The first pass begins after this time at the latest: a start leaves the disk to recovery and to followers.
START_SECONDS = 60.0
# Between two writes of the position. A restart repeats so much of a pass.
SAVE_SECONDS = 30.0
# A step reads at least what the rate allows in this time, so that a high rate does not keep the loop busy...
STEP_SECONDS = 0.02
STEP_BYTES_MAX = 4 << 20  # ... and no more than this, for which a stop waits

# Yields work for the thread, and is sent its result.
_Steps = Generator[Callable[[], Any], Any, None]


class _Place(NamedTuple):
    """The next batch to check."""

    tp: TopicPartition
    base: int  # of its segment
    position: int
    offset: int


class Scrubber:
    """Goes through the logs by name, at `kbroker.scrub.bytes.per.second`, once in each `kbroker.scrub.interval.ms`."""

    def __init__(self, directory: LogDirectory, settings: Settings) -> None:
        self._directory = directory
        self._settings = settings
        self._clock = directory.clock
        self._path = f"{directory.path}/{POSITION_FILE}"
        self._threads: Threads | None = None
        self._timer: Timer | None = None
        self._running = self._busy = False
        self._pass: _Steps | None = None
        self._work: Callable[[], Any] | None = None  # the next step of the pass
        self._began = self._stepped = self._saved = (
            0.0  # times of the last pass, step and write of the position
        )
        self._step_bytes = 0  # that the last step counts for
        self.bytes = 0  # checked since the start
        self.passes = 0  # completed since the start

    def start(self) -> None:
        """Schedule the first pass, which goes on where the last process has stopped."""
        self._running, self._began = True, self._clock.monotonic()
        self._settings.on_change(self._schedule)
        self._schedule()

    def stop(self) -> None:
        """Begin no further step."""
        self._running = False
        self._schedule()

    # -- pacing

    def _schedule(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        rate = self._settings.kbroker_scrub_bytes_per_second
        if not self._running or self._busy or not rate:
            return
        when = self._stepped + self._step_bytes / rate
        if self._pass is None:
            pause = self._settings.kbroker_scrub_interval_ms / 1000
            when = max(when, self._began + (pause if self.passes else min(pause, START_SECONDS)))
        self._timer = self._clock.call_at(max(when, self._clock.monotonic()), self._step)

    def _step(self) -> None:
        self._timer = None
        self._stepped, self._step_bytes = self._clock.monotonic(), 0
        if self._work is None:
            self._began = self._saved = self._stepped
            self._pass = self._check_all()
            return self._step_done(None, None)
        if self._threads is None:
            self._threads = self._directory.threads.pool(
                "scrub", 1
            )  # a low priority would prolong its hold on the GIL
        self._busy = True
        self._threads.run(self._work, self._step_done)

    def _step_done(self, result: object, error: BaseException | None) -> None:
        self._busy = False
        if not self._running or self._pass is None or self._directory.health.failed is not None:
            return
        try:
            self._work = self._pass.send(result) if error is None else self._pass.throw(error)
        except StopIteration:
            self._pass = self._work = None
            self.passes += 1
        self._schedule()

    # -- a pass

    def _check_all(self) -> _Steps:
        directory = self._directory
        names = sorted(tp for tp, log in directory.logs.items() if log.size)
        if not names:
            return
        resumed: _Place | None = None
        if not self.passes:
            resumed = yield partial(_read_place, directory.disk, self._path)
        for tp in names:
            log = directory.logs.get(tp)
            if log is None or (resumed is not None and tp < resumed.tp):
                continue
            try:
                yield from self._check_log(log, resumed if resumed is not None and tp == resumed.tp else None)
            except OSError as error:
                logger.warning("log not scrubbed in this pass", partition=str(tp), error=str(error))
            except Exception as error:  # a door: the other logs are checked
                logger.exception("scrubbing broke", error, partition=str(tp))
        yield partial(_write_place, directory.disk, self._path, None)

    def _check_log(self, log: PartitionLog, resumed: _Place | None) -> _Steps:
        goal = log.end  # a log may grow faster than it is checked
        number = max(0, number_after(log, max(log.start, resumed.base if resumed else 0)) - 1)
        while number < len(log.segments) and (segment := log.segments[number]).base < goal:
            goes_on = (
                resumed is not None and resumed.base == segment.base and resumed.position <= segment.size
            )
            yield from self._check_segment(log, segment, goal, resumed if goes_on else None)
            number = number_after(log, segment.base)

    def _check_segment(
        self, log: PartitionLog, segment: Segment, goal: int, resumed: _Place | None
    ) -> _Steps:
        """Check a segment up to its first damage. One that is replaced or truncated meanwhile waits for the next pass."""
        disk, truncations = self._directory.disk, log.truncations
        first = _Place(log.tp, segment.base, 0, segment.base)
        place, suspected = resumed or first, None
        while place.offset < goal and is_unchanged(log, segment, truncations):
            stretch = stretch_at(log, segment, place.position, place.offset)
            size = min(STEP_BYTES_MAX, 1 + int(self._settings.kbroker_scrub_bytes_per_second * STEP_SECONDS))
            found: Verified = yield partial(verify, disk, stretch, size)
            self.bytes += found.position - place.position
            self._step_bytes = max(READ_BYTES, found.position - place.position)
            if found.damage is not None and place is resumed:  # the saved position may be wrong instead
                place = first
                continue
            place = place._replace(position=found.position, offset=found.offset)
            if self._clock.monotonic() >= self._saved + SAVE_SECONDS:
                self._saved = self._clock.monotonic()
                yield partial(_write_place, disk, self._path, place)
            if found.damage is None:
                if found.position >= stretch.size:
                    return
            elif suspected != place:  # one wrong read proves nothing of the disk
                suspected = place
            elif is_unchanged(log, segment, truncations):
                report(log, stretch, found)
                return


def _read_place(disk: Disk, path: str) -> _Place | None:
    try:
        topic, *numbers = disk.read(path).decode().split()
        index, base, position, offset = map(int, numbers)
    except (OSError, ValueError):
        return None
    return _Place(TopicPartition(topic, index), base, position, offset) if position >= 0 else None


def _write_place(disk: Disk, path: str, place: _Place | None) -> None:
    with suppress(OSError):  # the position is a hint: without it a pass begins at the first log
        if place is not None:
            replace_file(
                disk, path, " ".join(map(str, (*place.tp, *place[1:]))).encode() + b"\n", fsync=False
            )
        elif disk.exists(path):
            disk.remove(path)
