"""`PartitionCopy` copies one partition and checks it against the source. The `Copier` decides when each step runs.

The copy's log end offset is its progress. The target appends only if a request specifies the current end offset, so two
mirrors can run without a lock.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from msgspec.structs import replace

from kbroker.client.admin import topics_and_configs
from kbroker.client.admin.isolation import READ_COMMITTED
from kbroker.client.connection import Connection
from kbroker.client.consuming.fetch_results import FetchPosition, FetchResult, Outcome
from kbroker.errors import ErrorCode
from kbroker.mirror import batches, marks, notes, reports, rereading
from kbroker.mirror.batches import Diverged, Fingerprint
from kbroker.mirror.notes import Note
from kbroker.mirror.reports import Extent
from kbroker.mirror.side import Side
from kbroker.mirror.topics import Topic
from kbroker.observe import logs
from kbroker.protocol.records import RecordBatch

logger = logs.get_logger("mirror")

# An idle partition's copy progress is stored again after this time, or after a tenth of delete.retention.ms if that is
# shorter.
NOTE_AGE_MS_MAX = 10_000


class PartitionCopy:
    """The copy of one partition. If `since_ms` is set, an empty copy of an uncompacted topic starts at that timestamp."""

    def __init__(
        self,
        source: Side,
        target: Side,
        original: Topic,
        copy: Topic,
        index: int,
        *,
        since_ms: int | None,
        wall_ms: Callable[[], int],
    ) -> None:
        self.tp = original.name, index
        self.copy = copy
        self.end = 0
        # Whether a Fetch response has passed the divergence checks.
        self.was_checked = False
        # Whether a fetch below the source's high watermark returned no records, which suggests that they are in tiered
        # storage.
        self.may_be_remote = False
        self.caught_up_ms = 0
        self.fetched_ms = 0
        self.extent: Extent | None = None  # the offsets in both clusters after the last fetch
        self._source = source
        self._target = target
        self._original = original
        self._writer = marks.writer_of(copy)
        self._since_ms = since_ms
        self._wall_ms = wall_ms
        # The copy's log start offset.
        self._start = 0
        # Copying skips to this offset, because the source has deleted the earlier records or `since_ms` excludes them.
        self._skip_to = 0
        # Identifies the copy's last batch.
        self._last: Fingerprint | None = None
        # The source connection and leader epoch of the last fetch.
        self._leader: tuple[Connection, int] | None = None
        # Whether the current source leader is known to have the copy's last batch.
        self._is_verified = False
        # The source high watermark that the copy is working towards, and the time at which it was seen.
        self._pursued = 0, 0
        self._epoch = -1
        # The records from `_reread_to` up to this offset must be checked against the source again.
        self._doubt_end = 0
        self._reread_to = 0
        self._saved: Note | None = None

    @property
    def lag(self) -> int | None:
        """The number of offsets by which the copy was behind at the last fetch, or None if unknown."""
        return None if self.extent is None else max(0, self.extent.source_end - self.end)

    @property
    def is_in_doubt(self) -> bool:
        """Whether the copy may have missed a tombstone or a transaction marker, and must be checked with `reread`."""
        return self._doubt_end > 0

    @property
    def note(self) -> Note:
        """The partition's current copy progress, in the form that is stored in the target cluster."""
        return Note(
            self.copy.id,
            self.end,
            self.caught_up_ms,
            self._epoch,
            self.fetched_ms,
            self._doubt_end,
            self._source.address,
        )

    def configure(self, original: Topic) -> None:
        """Use the source topic's current configs from now on."""
        self._original = original

    async def locate(self) -> bool:
        """Reload the copy's end offset, last batch and stored progress from the target cluster.

        Return whether the end offset, the caught-up time or the leader epoch changed.
        """
        target, tp, before = self._target, self.tp, (self.end, self.caught_up_ms, self._epoch)
        end = (await target.call(self._writer.send_once, tp[1])).end_offset
        start, last = await self._last_batch(end) if end else (0, None)
        note = (await notes.load(target, [self.copy], tp[1])).get(tp) if start < end else None
        if end < self.end:  # the target has lost records, so the caught-up time no longer applies
            self.caught_up_ms = 0
        self._saved = note
        if note is not None:
            self._epoch = max(self._epoch, note.epoch)
            if note.end <= end:
                self.caught_up_ms = max(self.caught_up_ms, note.caught_up_ms)
            if note.doubt_end > self._doubt_end:
                self._doubt_end, self._reread_to = note.doubt_end, 0
        self._start, self.end, self._last, self._leader, self.extent = start, end, last, None, None
        if not end and self._since_ms is not None and not self._is_compacted:
            latest = await self._source_offset(topics_and_configs.LATEST)
            first = await self._source_offset(self._since_ms)
            self._skip_to = latest if first < 0 else first
        return before != (self.end, self.caught_up_ms, self._epoch)

    def position(self, connection: Connection, epoch: int) -> FetchPosition:
        """Return the position for the next fetch.

        After a change of connection or leader epoch, fetch the last copied batch again, to verify that the source still
        has it.
        """
        if self._leader != (connection, epoch):
            self._leader, self._is_verified = (connection, epoch), False
        return FetchPosition(self._fetch_offset, self._original.id.bytes, epoch)

    def skip_if_crowded_out(self, fetched: FetchResult, asked_ms: int) -> bool:
        """Return whether other partitions filled the Fetch response, leaving no room for this partition's next batch.

        If so, still update the partition's lag and last fetch time. `asked_ms` is when the fetch was sent.
        """
        if (
            fetched.error_code
            or self._fetch_offset >= fetched.high_watermark
            or batches.has_batch(fetched.records)
        ):
            return False
        self._note_fetch(fetched, asked_ms)
        return True

    def take_if_idle(self, fetched: FetchResult, asked_ms: int) -> bool:
        """If the response shows that the copy is caught up and needs no write, record that and return True."""
        if fetched.error_code or fetched.records or max(fetched.start, self._skip_to) > self._start:
            return False
        if not self._fetch_offset == self.end == fetched.high_watermark:
            return False
        self._note_progress(fetched, asked_ms)
        return True

    async def take(self, fetched: FetchResult, asked_ms: int, goal: int | None) -> int:
        """Check a Fetch result for divergence, and write its batches up to offset `goal` to the target cluster.

        Return the bytes written. `asked_ms` is when the fetch was sent. Raises Diverged or SideError.
        """
        if fetched.outcome is Outcome.ERROR:
            self._is_verified = False
            raise self._source.error_at(self.tp, fetched.error_code)
        if fetched.outcome is Outcome.OUT_OF_RANGE or fetched.high_watermark < self.end:
            await self._find_range()
            return 0
        found = batches.batches_in(fetched.records)
        if not found and self._fetch_offset < fetched.high_watermark:
            self.may_be_remote = True
            raise self._source.no_records_at(self.tp, self._fetch_offset)
        if self._fetch_offset < self.end:
            await self._verify(found)
        self._is_verified = True
        taken, end = batches.following(found, self.end, goal)
        if not found:
            end = fetched.high_watermark
        start = min(max(fetched.start, self._skip_to, self._start), end)
        behind_ms = self._wall_ms() - self.caught_up_ms
        if start < self.end and batches.may_have_missed(
            taken, end - self.end, behind_ms=behind_ms, retention_ms=self._retention_ms
        ):
            await self._doubt()
        if (start, end) != (self._start, self.end):
            await self._write(taken, start, end, asked_ms)
        self._note_progress(fetched, asked_ms)
        return sum(each.size for each in taken)

    async def reread(self) -> int:
        """Check the next part of the copy for missed tombstones, and return the bytes fetched.

        Raises Diverged or SideError.
        """
        start, end, size = max(self._reread_to, self._start), min(self._doubt_end, self.end), 0
        if start < end:
            start, size = await self._check_again(start, end)
        self._reread_to = start
        if start >= end:
            self._doubt_end = 0
        return size

    def confirm(self, source_end: int, asked_ms: int) -> None:
        """Mark the copy as caught up at `asked_ms` if it ends at `source_end`.

        `source_end` comes from ListOffsets, or from an unchanged Fetch response.
        """
        if self.was_checked and source_end == self.end:
            self.caught_up_ms = self.fetched_ms = asked_ms

    def unsaved_note(self, *, is_last: bool) -> Note | None:
        """Return the copy progress to store in the target cluster, or None if the stored progress is recent enough.

        With `is_last`, any newer fetch time is stored, because there may be no further fetch.
        """
        saved, age_ms_max = self._saved, 0 if is_last else min(NOTE_AGE_MS_MAX, self._retention_ms // 10)
        if self.extent is None or (
            saved is not None
            and (saved.end, saved.doubt_end, saved.problem) == (self.end, self._doubt_end, "")
            and self.fetched_ms - saved.fetched_ms <= age_ms_max
        ):
            return None
        return self.note

    def note_saved(self, note: Note) -> None:
        """Record that `note` has been stored at the target."""
        self._saved = note

    @property
    def _fetch_offset(self) -> int:
        if self._is_verified or max(self._start, self._skip_to) >= self.end:
            return max(self.end, self._skip_to)
        return self.end - 1

    @property
    def _is_compacted(self) -> bool:
        return "compact" in self._original.config("cleanup.policy")

    @property
    def _retention_ms(self) -> int:
        return int(self._original.config("delete.retention.ms"))

    def _note_fetch(self, fetched: FetchResult, asked_ms: int) -> None:
        source_start = self._start if fetched.start < 0 else fetched.start
        self.extent = Extent(source_start, fetched.high_watermark, self._start, self.end)
        self.fetched_ms = asked_ms

    def _note_progress(self, fetched: FetchResult, asked_ms: int) -> None:
        self._note_fetch(fetched, asked_ms)
        self.was_checked = True
        self.may_be_remote &= self.end < fetched.high_watermark
        # Once the copy reaches a high watermark that was seen earlier, it counts as caught up at that earlier time.
        # Otherwise the reported age of a copy that always lags would grow forever.
        if self.end >= self._pursued[0]:
            reached_ms = asked_ms if self.end >= fetched.high_watermark else self._pursued[1]
            self.caught_up_ms = max(self.caught_up_ms, reached_ms)
        if self.end >= min(self._pursued[0], fetched.high_watermark):
            self._pursued = fetched.high_watermark, asked_ms

    async def _source_offset(self, when: int) -> int:
        return (await self._source.offsets([self.tp], when))[self.tp]

    async def _last_batch(self, end: int) -> tuple[int, Fingerprint | None]:
        """Return the copy's log start offset, and the fingerprint of its last batch."""
        fetched = await self._target.read(self.copy, self.tp[1], end - 1)
        if fetched.error_code:
            return end, None
        return fetched.start, batches.fingerprint_at(end - 1, batches.batches_in(fetched.records))

    async def _find_range(self) -> None:
        """Handle an out-of-range fetch by skipping to the source's log start offset, if that is ahead.

        Raises Diverged if the source ends before the copy, and a retriable SideError in other cases.
        """
        offset, self._is_verified = self._fetch_offset, False
        if (first := await self._source_offset(topics_and_configs.EARLIEST)) > offset:
            if first > self.end > 0:
                lost = f"{self.end}-{first - 1}"
                logger.warning(
                    "the source has deleted records before they were copied",
                    topic=self.tp[0],
                    partition=self.tp[1],
                    offsets=lost,
                )
            self._skip_to = first
        # Confirm the source's end offset with ListOffsets. A new leader's high watermark may lag in a Fetch response, but
        # not in ListOffsets (KIP-207).
        elif (latest := await self._source_offset(topics_and_configs.LATEST)) < self.end:
            raise Diverged(reports.lost_records(latest, self.end))
        else:
            raise self._source.error_at(self.tp, ErrorCode.OFFSET_NOT_AVAILABLE)

    async def _verify(self, found: Sequence[RecordBatch]) -> None:
        offset = self.end - 1
        is_same = batches.is_same(self._last, batches.fingerprint_at(offset, found))
        if is_same is False:
            raise Diverged(f"the source has other records at offset {offset}")
        if is_same:
            self._epoch = max(self._epoch, found[0].epoch)
            return
        assert self._leader is not None
        connection, current = self._leader
        if (
            await self._source.end_of_epoch(connection, self.tp, self._epoch, current_epoch=current)
            < self.end
        ):
            raise Diverged(
                f"the source may have other records at offset {offset}: they are compacted, and its leader epochs do not "
                "confirm the copy's"
            )

    async def _doubt(self) -> None:
        """Schedule a check of the copied records for missed tombstones and markers.

        Records of open transactions are checked at once, because the next copied marker may belong to a later
        transaction.
        """
        target, tp = self._target, self.tp
        response = await target.call(self._writer.send_once, tp[1])
        # If another mirror has appended to the copy, it may have missed no tombstone or marker. So fail this step, which
        # reloads the copy's state.
        if response.end_offset != self.end:
            raise target.error_at(tp, ErrorCode.OFFSET_OUT_OF_RANGE)
        if response.open_producer_ids:
            offset = (await target.offsets([tp], topics_and_configs.LATEST, isolation=READ_COMMITTED))[tp]
            while offset < self.end:
                offset, _ = await self._check_again(max(offset, self._start), self.end)
        self._doubt_end, self._reread_to = self.end, 0
        await self._save(self.note)

    async def _check_again(self, start: int, end: int) -> tuple[int, int]:
        return await rereading.check_some(
            self._source, self._original, self._target, self.copy, self.tp[1], start=start, end=end
        )

    async def _save(self, note: Note) -> None:
        await notes.save(self._target, {self.tp: note})
        self._saved = note

    async def _write(self, taken: Sequence[RecordBatch], start: int, end: int, asked_ms: int) -> None:
        begins_anew = start >= self.end  # all earlier records of the copy are deleted by this write
        caught_up_ms = asked_ms if begins_anew else self.caught_up_ms
        if taken:
            self._epoch = max(self._epoch, taken[-1].epoch)
            saved = self._saved
            # Store the copy progress before the records. After a crash, missing or outdated progress would make a valid
            # copy appear diverged.
            if saved is None or begins_anew or self._epoch > saved.epoch:
                await self._save(replace(self.note, caught_up_ms=caught_up_ms, fetched_ms=asked_ms))
        await self._target.call(
            self._writer.send_once,
            self.tp[1],
            start_offset=start,
            end_offset=end,
            reached_offset=self.end,
            records=b"".join([each.view for each in taken]) or None,
        )
        if end > self.end:
            self._last = batches.fingerprint_at(end - 1, taken[-1:])
        self._start, self.end, self.caught_up_ms = start, end, caught_up_ms
