"""`ExpiryDelay`: delays a deletion by age if this broker has not seen the data grow old.

An age is the difference between the broker's clock and a timestamp, and either can be wrong. Two rules give an operator
time to notice that. Both delay a deletion by the *unexplained time*, but at most by the retention and by
`kbroker.retention.grace.ms`. Data is therefore never kept forever, and ordinary data is not delayed at all.

1. **A segment that had already expired when it was written is held** (`hold_ms`). The unexplained time is by how much it
   had expired, and the delay counts from its last write. The write time is not replicated, so a segment that is moved or
   copied gains only the time by which it had expired on arrival, which is usually none.
2. **Time that the broker did not see counts later** (`lag_ms`). The *trusted time* advances with the monotonic clock, and
   follows the wall clock unless that is suddenly far ahead. Such a *gap* comes from a clock jump, a stop, or the age of a
   restore point. During the delay, data ages by the trusted time.

The trusted time and the elapsed delay are saved in the file `expiry-clock`, so a restart neither ends nor renews a delay.
Without a readable file, the broker trusts its wall clock.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

import msgspec

from kbroker.observe import logs
from kbroker.storage.files.saved_file import SavedFile
from kbroker.storage.files.text_files import prepare_file, put_in_place

if TYPE_CHECKING:
    from kbroker.config import TopicConfig
    from kbroker.seams import Clock, Disk, Threads
    from kbroker.storage.segments.segment import Segment

logger = logs.get_logger("storage")

EXPIRY_CLOCK_FILE = "expiry-clock"
SAVE_INTERVAL_MS = 600_000
# A smaller gap counts at once. It must exceed SAVE_INTERVAL_MS, which is the gap that a crash can cause.
GAP_MS_MIN = 3_600_000
# The same limit for the stop of a broker that has peers. They kept writing, so a delay could double a topic's size.
PEER_STOP_MS_MIN = 86_400_000
# An earlier timestamp (before the year 2000) is in seconds, or is a counter. It says nothing about a record's age.
PLAUSIBLE_TIMESTAMP_MIN = 946_684_800_000


class _Saved(msgspec.Struct):
    trusted_ms: int
    waited_ms: int | None  # how long the current gap has lasted, or None without a gap


class ExpiryDelay:
    """The delays of one log directory. `grace_ms` returns the current `kbroker.retention.grace.ms`."""

    def __init__(
        self,
        directory: str,
        *,
        disk: Disk,
        clock: Clock,
        threads: Threads,
        fsync: bool,
        grace_ms: Callable[[], int],
    ) -> None:
        self._disk = disk
        self._clock = clock
        self._fsync = fsync
        self._grace_ms = grace_ms
        self._file = SavedFile(f"{directory}/{EXPIRY_CLOCK_FILE}", threads, self._content, self._write)
        self._offset_ms = clock.wall_ms() - self._monotonic_ms()  # the trusted time minus the monotonic time
        self._gap_since_ms: int | None = None  # the monotonic time at which the current gap appeared
        self._warned_ms = 0  # the size of the current gap when it was last logged
        # The monotonic time of the next save. It is None until `start` has read the time of the last run.
        self._save_at_ms: int | None = None
        self._had_gap = False  # whether there was a gap at the last save

    def _monotonic_ms(self) -> int:
        return int(self._clock.monotonic() * 1000)

    def _delay_ms(self, unexplained_ms: int, retention_ms: int) -> int:
        return min(unexplained_ms, retention_ms, self._grace_ms())

    def age_ms(
        self, age_ms: int | None, segment: Segment, config: TopicConfig, retention_ms: int
    ) -> int | None:
        """Return the age that counts against `retention_ms` for records of `segment` whose age is `age_ms`."""
        if age_ms is None or age_ms <= retention_ms:
            return age_ms
        return 0 if self.hold_ms(segment, config, retention_ms) else age_ms - self.lag_ms(retention_ms)

    # -- Rule 1: segments that had expired when they were written

    def hold_ms(self, segment: Segment, config: TopicConfig, retention_ms: int) -> int:
        """Return for how long after its last write an expired segment stays, or 0 if it need not stay any longer.

        `config` is the topic's config, and `retention_ms` may be an earlier retention of the topic.
        """
        wall_ms = self._clock.wall_ms()
        if not (segment.timestamps_known and 0 <= segment.max_timestamp < wall_ms - retention_ms):
            return 0
        # Compaction renews a segment's write time, and tiered records have none.
        if "compact" in config.cleanup_policy or config.remote_storage_enable:
            return 0
        if retention_ms < 0 or not self._grace_ms():
            return 0
        now_ms = wall_ms - self.lag_ms(retention_ms)
        if segment.max_timestamp >= now_ms - retention_ms:
            return 0
        try:
            written_ms = segment.written_ms()
        except OSError:
            return 0
        if written_ms is None:  # the last batch is still in the write buffer
            written_ms = wall_ms
        hold_ms = retention_ms
        if segment.max_timestamp >= PLAUSIBLE_TIMESTAMP_MIN:
            hold_ms = self._delay_ms(written_ms - segment.max_timestamp - retention_ms, retention_ms)
        # A write time far in the future comes from a clock that has been corrected since.
        return hold_ms if hold_ms > 0 and now_ms - hold_ms < written_ms < wall_ms + hold_ms else 0

    # -- Rule 2: time that the broker did not see

    def lag_ms(self, retention_ms: int) -> int:
        """Return how much of the wall clock's time does not count yet for data with this retention."""
        gap_ms = self.gap_ms()
        return gap_ms if gap_ms and self._waited_ms() < self._delay_ms(gap_ms, retention_ms) else 0

    def gap_ms(self) -> int:
        """Return how far the wall clock is ahead of the trusted time, or 0 if no retention is delayed."""
        gap_ms = self._update_gap()
        if gap_ms >= self._warned_ms + GAP_MS_MIN:
            self._warn(gap_ms, "the clock has jumped ahead")
        return gap_ms

    def _update_gap(self) -> int:
        monotonic_ms = self._monotonic_ms()
        gap_ms = self._clock.wall_ms() - monotonic_ms - self._offset_ms
        if gap_ms >= GAP_MS_MIN and self._waited_ms() < self._delay_ms(gap_ms, gap_ms):
            if self._gap_since_ms is None:
                self._gap_since_ms = monotonic_ms
            return gap_ms
        if self._gap_since_ms is not None:
            logger.info("expiry no longer delayed", gap_ms=max(gap_ms, 0))
        self._offset_ms, self._gap_since_ms, self._warned_ms = self._offset_ms + gap_ms, None, 0
        return 0

    def _warn(self, gap_ms: int, reason: str) -> None:
        self._warned_ms = gap_ms
        logger.warning(
            "expiry delayed",
            reason=reason,
            gap_ms=gap_ms,
            delay_ms=self._delay_ms(gap_ms, gap_ms) - self._waited_ms(),
            cure="if the clock is wrong, correct it before the delay ends",
        )

    def _waited_ms(self) -> int:
        return 0 if self._gap_since_ms is None else self._monotonic_ms() - self._gap_since_ms

    def start(self, *, has_peers: bool, restored_ms: int | None) -> None:
        """Continue from the last run's time. Without one, use `restored_ms`, the time of a point that was just restored."""
        self._save_at_ms = monotonic_ms = self._monotonic_ms()
        try:
            saved = msgspec.json.decode(self._disk.read(self._file.path), type=_Saved)
        except (OSError, ValueError):
            if restored_ms is not None:
                self._resume_at(restored_ms, "the cluster was restored from an old restore point")
            return
        if saved.waited_ms is not None:
            self._gap_since_ms = monotonic_ms - saved.waited_ms
        elif has_peers and self._clock.wall_ms() - saved.trusted_ms < PEER_STOP_MS_MIN:
            return
        self._resume_at(saved.trusted_ms, "the broker was stopped for a long time, or its clock is ahead")

    def _resume_at(self, trusted_ms: int, reason: str) -> None:
        self._offset_ms = trusted_ms - self._monotonic_ms()
        if gap_ms := self._update_gap():
            self._warn(gap_ms, reason)

    def check(self) -> None:
        """Look for a gap, and save the trusted time in a thread if that is due. Call this periodically."""
        has_gap, monotonic_ms = self.gap_ms() > 0, self._monotonic_ms()
        if self._save_at_ms is not None and (monotonic_ms >= self._save_at_ms or has_gap != self._had_gap):
            self._save_at_ms, self._had_gap = monotonic_ms + SAVE_INTERVAL_MS, has_gap
            self._file.changed()
            self._file.save()

    def close(self) -> None:
        """Save the trusted time at shutdown."""
        if self._save_at_ms is not None:
            self._file.changed()
            self._file.save_now()

    def _content(self) -> _Saved:
        waited_ms = self._waited_ms() if self.gap_ms() else None
        return _Saved(self._monotonic_ms() + self._offset_ms, waited_ms)

    def _write(self, data: bytes) -> None:
        # The directory is not synced, because an older time is good enough after a power cut.
        prepare_file(self._disk, self._file.path, data, fsync=self._fsync)
        put_in_place(self._disk, self._file.path)
