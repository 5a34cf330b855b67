"""`EarlyRecords`: the records that logs have deleted although the longest recent retention would have kept them.

For each replica, the trash has a list of *deletions* and a list of segments. A deletion reaches from its first offset to
the next deletion, or to the log start offset. Its records are in the kept segments, and in the log's own first segment.

    trash/deletions.json                    the deletions of all replicas
    trash/retentions.json                   see `retentions.py`
    trash/records/ID-P.B.E.S.G.log          a kept segment, with the fields of `KeptSegment`

Records get here in three steps, which follow those of `LogStart`:
1. When the log start offset rises, `expiry_check` decides which of the records were deleted early.
2. A thread saves a new deletion before the log saves its start offset.
3. The log renames its removed segments into the trash, and a thread syncs them.

Invariants
----------
- A deletion says what a complete copy must have, and stays until it expires or is purged, even without its segments. So
  whatever loses a segment, such as a crash or a lack of space, causes a gap that a restore reports.
- Only the segments that continue the log without a gap are offered.
- Once a record has expired or was deleted for good, all earlier records of the partition leave the trash.
- No failure reaches the log.
"""

from __future__ import annotations

import re
from bisect import bisect_right
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from enum import IntEnum
from functools import partial
from typing import TYPE_CHECKING, NamedTuple
from uuid import UUID

import msgspec

from kbroker.cooperative import Steps, wait
from kbroker.model import is_repartition_topic, uuid_text
from kbroker.observe import logs
from kbroker.storage.expiry import Cause, limits_of
from kbroker.storage.flushing.file_sync import sync_and_close
from kbroker.storage.trash import retentions
from kbroker.storage.trash.folder import Item

if TYPE_CHECKING:
    from kbroker.seams import File
    from kbroker.storage.trash.deleting_log import DeletingLog
    from kbroker.storage.trash.folder import TrashFolder

logger = logs.get_logger("storage")

SUBFOLDER = "records"
FILE = "deletions.json"
# Deletions within this part of the keep time are merged, and expire with the first one. That limits their number.
MERGE_PARTS = 24

Key = tuple[UUID, int]  # topic id and partition
_SEGMENT = r"([0-9a-f]{32})-(\d+)\.(\d+)\.(\d+)\.(\d+)\.([01])\.log"


class Why(IntEnum):
    """The reason for a deletion. The numbers are stored."""

    UNSEEN = 0  # this replica did not have the records, or could not check them
    OTHER = 1  # DeleteRecords, or the leader's clock
    CONFIG = 2


class Deletion(NamedTuple):
    start: int
    since_ms: int
    why: Why


_decoder = msgspec.json.Decoder(list[tuple[Key, list[Deletion]]])


class KeptSegment(NamedTuple):
    base: int
    end: int
    size: int
    may_have_gaps: int  # 1 if compaction can explain missing offsets


class Restorable(NamedTuple):
    """The early deletions of one replica. Without any, both offsets are the log start offset."""

    start: int  # the first offset that was deleted early
    first: (
        int  # the offset from which all records can be read. The offsets from `start` to `first` are missing
    )
    files: list[tuple[int, str]]  # the base offset and path of the kept segments
    files_end: int = 0  # the offset after the kept segments, where the log's first segment begins
    may_have_gaps: bool = False  # whether compaction can explain missing offsets in the kept segments
    size_bytes: int = 0
    since_ms: int = 0  # the time of the first deletion
    is_unsure: bool = False  # whether records below `start` may have been deleted early too
    is_by_config: bool = False  # whether a config has deleted some of the records that can be read


@dataclass(slots=True, eq=False, repr=False)
class _Replica:
    deletions: list[Deletion]  # in offset order, and never empty
    segments: list[KeptSegment] = field(default_factory=list)
    unsynced: int = 0  # the number of running syncs. Until they end, the files may be incomplete


@dataclass(slots=True, eq=False, repr=False)
class _Rises:
    """The rises of a log's start offset that are not recorded yet, and the saves of that offset which wait for them."""

    ranges: list[tuple[int, int, Cause]]
    waiting: list[Callable[[], None]] = field(default_factory=list)


class EarlyRecords:
    """The early deletions of one log directory."""

    def __init__(self, folder: TrashFolder) -> None:
        self._folder = folder
        self._replicas: dict[Key, _Replica] = {}
        self._rises: dict[DeletingLog, _Rises] = {}
        self.file = folder.saved_file(FILE, self._content, SUBFOLDER)
        self.retentions = retentions.RecentRetentions(folder)
        # Returns the offset below which a partition was purged. `connect_trash` replaces this function.
        self.purged_below: Callable[[Key], int] = lambda key: 0
        # The start offsets after a leader's final deletions, which its followers cannot tell from DeleteRecords.
        # `EarlyRecordsKeeper` takes them, and stores them as purges.
        self.final_starts: dict[Key, int] = {}

    # -- the files

    def _content(self) -> list[tuple[Key, list[Deletion]]]:
        return [(key, each.deletions) for key, each in self._replicas.items()]

    def _path(self, key: Key, segment: KeptSegment) -> str:
        return f"{self._folder.path}/{SUBFOLDER}/{key[0].hex}-{key[1]}.{'.'.join(map(str, segment))}.log"

    def load(self, name: str, path: str) -> None:
        """Read an entry of the trash folder at startup. The entries come in sorted order."""
        if name == FILE:
            rows = _decoder.decode(self._folder.disk.read(path))
            self._replicas = {key: _Replica(deletions) for key, deletions in rows if deletions}
            if self._replicas:
                self.file.changed()  # saving also creates SUBFOLDER, which a start on a full disk removes
        elif name == SUBFOLDER:
            self._load_segments(path)
        elif name == retentions.FILE:
            self.retentions.load()

    def _load_segments(self, path: str) -> None:
        """Find the kept segments, and remove those that belong to no deletion or are incomplete."""
        disk = self._folder.disk
        unused = []
        for match in filter(None, map(re.compile(_SEGMENT).fullmatch, disk.list(path))):
            replica = self._replicas.get((UUID(match[1]), int(match[2])))
            segment = KeptSegment(*map(int, match.groups()[2:]))
            if (
                replica is not None
                and segment.end > replica.deletions[0].start
                and disk.size(f"{path}/{match[0]}") == segment.size
            ):
                replica.segments.append(segment)
            else:
                unused.append(f"{path}/{match[0]}")
        for replica in self._replicas.values():
            replica.segments.sort()
        if unused:
            self._folder.removals.add_files(unused, 0, ())

    # -- calls from the logs

    def _keep_ms(self, log: DeletingLog) -> int:
        return self._folder.keep_ms_of(log.tp.topic)

    def start_rose(self, log: DeletingLog, before: int, cause: Cause) -> None:
        """Record that a log's start offset has just risen from `before`."""
        if log.start <= before:
            return
        key = log.topic_id, log.tp.partition
        is_routine = cause is Cause.RETENTION and not self.retentions.longer(log)
        if is_routine or not self._keep_ms(log) or is_repartition_topic(log.tp.topic):
            cause = Cause.FINAL
        elif cause.is_final:
            cause = Cause.FINAL
            if not log.context.alone:
                self.final_starts[key] = log.start
        if (rises := self._rises.get(log)) is not None:
            rises.ranges.append((before, log.start, cause))
        elif cause is not Cause.FINAL or key in self._replicas:
            rises = self._rises[log] = _Rises([(before, log.start, cause)])
            log.context.queue.add(self._record(log, rises))

    def when_recorded(self, log: DeletingLog, save_start: Callable[[], None]) -> None:
        """Call `save_start` once the trash has recorded the log's deletions, or has failed to."""
        if (rises := self._rises.get(log)) is None:
            save_start()
        else:
            rises.waiting.append(save_start)

    def _record(self, log: DeletingLog, rises: _Rises) -> Steps[None]:
        key = log.topic_id, log.tp.partition
        try:
            while rises.ranges:
                start, end, cause = rises.ranges.pop(0)
                first, why = yield from self._check(log, start, end, cause)
                if self._rises.get(log) is not rises:  # the log has restarted
                    break
                self._add(key, start, max(first, self.purged_below(key)), end, why, log)
                # On a full disk, the deletion must not wait, and the next sweep saves the file.
                if self.file.is_behind and not log.health.lacks_space:
                    yield wait(self.file.save)
        finally:
            if self._rises.get(log) is rises:
                del self._rises[log]
            for save_start in rises.waiting:
                save_start()

    def _check(self, log: DeletingLog, start: int, end: int, cause: Cause) -> Steps[tuple[int, Why]]:
        """Return the first offset from `start` to `end` that was deleted early, and the reason."""
        from kbroker.storage.trash.expiry_check import check

        if cause is Cause.FINAL:
            return end, Why.OTHER
        if cause is Cause.COPYING:
            return start, Why.UNSEEN
        is_follower = cause in (Cause.FOLLOWING, Cause.CATCHING_UP)
        expired = yield from check(log, start, end, self.retentions.longer(log), is_follower=is_follower)
        if cause is Cause.RETENTION or (is_follower and expired.now > expired.always):
            return expired.always, Why.CONFIG
        # A follower that lags does not know the size of its leader's log.
        is_unknown = cause is Cause.CATCHING_UP and limits_of(log.config).size_bytes >= 0
        return expired.always, Why.UNSEEN if is_unknown else Why.OTHER

    def _add(self, key: Key, start: int, first: int, end: int, why: Why, log: DeletingLog) -> None:
        """Record that the log start offset has risen from `start` to `end`, and that `first` was deleted early."""
        # Forget deletions without records. A purge leaves one, and so does a crash before the start offset is saved.
        self._forget_from(key, start if first <= start else 0)
        if first >= end:
            return
        new, replica = Deletion(first, self._folder.now_ms(), why), self._replicas.get(key)
        last = replica.deletions[-1] if replica else None
        if replica is None or last is None:
            self._replicas[key] = _Replica([new])
        elif (last.why is Why.UNSEEN) != (why is Why.UNSEEN) or not (
            0 <= new.since_ms - last.since_ms <= self._keep_ms(log) // MERGE_PARTS
        ):
            replica.deletions.append(new)
        elif why > last.why:
            replica.deletions[-1] = last._replace(why=why)
        else:
            return
        if why is Why.CONFIG:
            logger.info("records kept in the trash after a config change", partition=str(log.tp), first=first)
        self._changed()

    def restarted(self, log: DeletingLog) -> None:
        """Record that a log has lost all its records. It cannot know why its leader no longer has the earlier ones."""
        key = log.topic_id, log.tp.partition
        self._rises.pop(log, None)
        self.forget(key)
        if log.start > self.purged_below(key) and self._keep_ms(log):
            self._replicas[key] = _Replica([Deletion(0, self._folder.now_ms(), Why.UNSEEN)])
            self._changed()

    def take_segments(self, log: DeletingLog, count: int) -> None:
        """Move the files of those of a log's first `count` segments into the trash that have early deletions."""
        key = log.topic_id, log.tp.partition
        if (replica := self._replicas.get(key)) is None:
            return
        start = next((each.start for each in replica.deletions if each.why is not Why.UNSEEN), log.start)
        # Take the newest segments that fit, because only segments that continue the log are of use.
        segments, first, size_bytes = log.segments, count, 0
        while first and segments[first].base > max(start, self.purged_below(key)):
            size_bytes += segments[first - 1].size
            if not self._folder.has_room(size_bytes):
                break
            first -= 1
        if first:
            self._drop_segments(key, segments[first].base)
        files: list[File] = []
        for segment, after in zip(segments[first:count], segments[first + 1 :], strict=False):
            # A power cut can return a segment to the log while its successor stays in the trash.
            later = bisect_right(replica.segments, segment.base, key=lambda each: each.base)
            end = min([after.base, *(each.base for each in replica.segments[later : later + 1])])
            kept = KeptSegment(segment.base, end, segment.size, int(log.may_have_gaps))
            try:
                file, path = segment.file, self._path(key, kept)
                if file.path != path:  # otherwise the log is retrying a removal
                    self._folder.disk.rename(segment.log_path, path)
                    segment.renamed(path)
            except OSError as error:
                self._lose(key, kept.end, error)
                files.clear()
            else:
                files.append(file)
                if kept not in replica.segments[max(later - 1, 0) : later]:
                    replica.segments.insert(later, kept)
        if files:
            self._folder.changed()
            replica.unsynced += 1
            self._folder.threads.run(
                partial(self._sync, files), partial(self._synced, key, replica, kept.end)
            )

    def _sync(self, files: list[File]) -> None:
        """Sync segments whose newest records may be only in a write buffer. The journal does not replay deleted records."""
        for file in files:
            sync_and_close(file)
        self._folder.disk.sync_dir(f"{self._folder.path}/{SUBFOLDER}")

    def _synced(self, key: Key, replica: _Replica, end: int, _: None, error: BaseException | None) -> None:
        replica.unsynced -= 1
        if error is not None and replica.segments and replica.segments[0].end <= end:
            self._lose(key, end, error)

    def _lose(self, key: Key, end: int, error: BaseException) -> None:
        logger.warning(
            "records not kept in the trash",
            topic_id=uuid_text(key[0]),
            index=key[1],
            below=end,
            error=str(error),
        )
        self._drop_segments(key, end)

    # -- reading

    @property
    def keys(self) -> list[Key]:
        """The replicas that have deletions."""
        return list(self._replicas)

    def has(self, key: Key) -> bool:
        """Return whether a replica has deletions."""
        return key in self._replicas

    def files_of(self, key: Key) -> list[tuple[int, str]]:
        """Return the base offset and path of all kept segments of a replica, even if they do not continue the log."""
        replica = self._replicas.get(key)
        return [(each.base, self._path(key, each)) for each in replica.segments] if replica else []

    def is_syncing(self, key: Key) -> bool:
        """Return whether a replica's kept segments are still being written."""
        return key in self._replicas and self._replicas[key].unsynced > 0

    def is_recording(self, log: DeletingLog) -> bool:
        """Return whether `restorable` may omit the log's latest deletion."""
        return log in self._rises

    def restorable(self, key: Key, *, first_base: int, log_start: int) -> Restorable:
        """Return the early deletions of a log that starts at `log_start`, and whose first segment at `first_base`."""
        floor = self.purged_below(key)
        unpurged = max(log_start, floor)  # a follower may learn of a purge before it learns of the deletion
        if (replica := self._replicas.get(key)) is None:
            return Restorable(unpurged, unpurged, [])
        ends = [*(min(each.start, log_start) for each in replica.deletions[1:]), log_start]
        left = [
            (each, end)
            for each, end in zip(replica.deletions, ends, strict=True)
            if end > max(each.start, floor)
        ]
        seen = [each for each, _ in left if each.why is not Why.UNSEEN]
        is_unsure = bool(left) and left[0][0].why is Why.UNSEEN
        if not seen:
            return Restorable(unpurged, unpurged, [], is_unsure=is_unsure)
        start, first, run = max(seen[0].start, floor), first_base, []
        for segment in reversed(replica.segments):
            if segment.end == first > start:
                first = segment.base
                run.append(segment)
        first = min(max(first, start), log_start)
        return Restorable(
            start,
            first,
            [(each.base, self._path(key, each)) for each in reversed(run)],
            first_base,
            any(each.may_have_gaps for each in run),
            sum(each.size for each in run),
            seen[0].since_ms,
            is_unsure,
            any(each.why is Why.CONFIG and end > first for each, end in left),
        )

    def of_log(self, log: DeletingLog) -> Restorable:
        """Return the early deletions of an open log."""
        first_base = log.segments[0].base if log.segments else log.start
        return self.restorable((log.topic_id, log.tp.partition), first_base=first_base, log_start=log.start)

    # -- dropping

    def items(self) -> Iterator[Item]:
        """Return an item for the segments of each deletion, and an item without size for the deletion itself."""
        for key, replica in list(self._replicas.items()):
            deletions, segments, found = replica.deletions, replica.segments[::-1], []
            for number, deletion in enumerate(deletions):
                after = deletions[number + 1].start if number + 1 < len(deletions) else None
                size_bytes = end = 0
                # A segment with the records of two deletions stays for the later one.
                while segments and (after is None or segments[-1].end <= after):
                    segment = segments.pop()
                    size_bytes, end = size_bytes + segment.size, segment.end
                if size_bytes:
                    found.append(
                        Item(key[0], deletion.since_ms, size_bytes, partial(self._drop_segments, key, end))
                    )
                found.append(Item(key[0], deletion.since_ms, 0, partial(self._expire, key, deletion)))
            yield from found

    def _expire(self, key: Key, deletion: Deletion) -> None:
        replica = self._replicas.get(key)
        if replica is not None and deletion in replica.deletions:
            if later := replica.deletions[replica.deletions.index(deletion) + 1 :]:
                self.forget_below(key, later[0].start)
            else:
                self.forget(key)

    def forget_below(self, key: Key, offset: int) -> None:
        """Remove a replica's deletions and segments below `offset`."""
        if (replica := self._replicas.get(key)) is None or offset <= replica.deletions[0].start:
            return
        count = sum(each.start <= offset for each in replica.deletions)
        replica.deletions[:count] = [replica.deletions[count - 1]._replace(start=offset)]
        self._drop_segments(key, offset)
        self._changed()

    def forget(self, key: Key) -> None:
        """Remove all deletions and segments of a replica."""
        self._forget_from(key, 0)

    def _forget_from(self, key: Key, offset: int) -> None:
        """Remove the deletions that begin at or above `offset`, and the segments if no deletion is left."""
        replica = self._replicas.get(key)
        if replica is None or replica.deletions[-1].start < offset:
            return
        replica.deletions = [each for each in replica.deletions if each.start < offset]
        if not replica.deletions:
            self._drop_segments(key, max((each.end for each in replica.segments), default=0))
            del self._replicas[key]
        self._changed()

    def _drop_segments(self, key: Key, end: int) -> None:
        """Remove a replica's segments that end at or below `end`."""
        replica = self._replicas.get(key)
        if replica is not None and (gone := [each for each in replica.segments if each.end <= end]):
            replica.segments = [each for each in replica.segments if each.end > end]
            self._folder.removals.add_files([self._path(key, each) for each in gone], 0, ())
            self._folder.changed()

    def _changed(self) -> None:
        self.file.changed()
        self._folder.changed()
