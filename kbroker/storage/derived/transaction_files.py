"""Loads, rebuilds and saves the `.txnindex` files, which list a log's aborted transactions.

The `.log` files are the source of truth. Below the log's recovery point, the `.txnindex` files were synced together
with the log, and are trusted. Entries beyond that point, and those of a damaged file, are rebuilt from the batches.

Kafka's `.txnindex` format has no checksum, and a lost entry would expose aborted records to consumers. The file
`aborted-checksums` therefore stores the base offset and `Checksum.value` of each segment that has entries. If an index
does not match its checksum, it is rebuilt from the segment. If the checksums themselves were removed, all indexes of the
log are rebuilt. `ExpectedFiles` shows that, and so does the absence of all producer snapshots.

A rebuild checks the batches, and skips damaged ones up to the next entry of the offset index. Transactions that were
open at the damage have an unknown outcome, so a lookup of their offsets fails. An index that was rebuilt across or
after such damage deliberately gets a wrong checksum. Every startup then rebuilds that index and reports the damage,
until the damaged segment is restored or deleted.

Startup reads the files one page at a time. It holds all entries of a segment in memory only to rewrite its file.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import closing, suppress
from itertools import chain
from struct import Struct, error
from typing import TYPE_CHECKING, NamedTuple

from kbroker.cooperative import ITEM_BYTES, Work
from kbroker.observe import logs
from kbroker.protocol.markers import is_abort
from kbroker.protocol.records import CONTROL, TRANSACTIONAL
from kbroker.storage.checkpoints.expected_files import checksums_of
from kbroker.storage.derived import aborted_pages
from kbroker.storage.derived.aborted import ENTRY_SIZE, AbortedIndex, AbortedTxn, Checksum
from kbroker.storage.derived.aborted_pages import (
    Page,
    Pages,
    extended,
    index_path,
    pages_below,
    split,
)
from kbroker.storage.derived.transactions import Skipped, Transactions, unknown_outcome
from kbroker.storage.files.text_files import replace_file
from kbroker.storage.segments import damaged_ranges, scan
from kbroker.storage.segments.damaged_ranges import DamagedRange
from kbroker.storage.segments.scan import SLICE_BYTES
from kbroker.storage.segments.segment import ABORTED_CHECKSUMS, OFFSET_MAX, Segment

if TYPE_CHECKING:
    from kbroker.seams import File
    from kbroker.storage.derived.snapshots import Snapshots
    from kbroker.storage.log_folder import LogFolder
    from kbroker.storage.segment_list import Segments

logger = logs.get_logger("storage")

# If a log has transactions but no `.txnindex` files, and nothing shows that they were removed, at most this many bytes of
# its newest segments (a few thousand batches) are scanned for aborted transactions. Older segments are assumed to have
# none, as Kafka assumes for the whole log. A takeover or an upgrade would otherwise read every transactional log.
LOOKED_THROUGH_BYTES_MAX = 16 << 20

_CHECKSUM = Struct(">qI")


class _WalkState(NamedTuple):
    """An offset of the log, and the transactions that are open there (producer id -> first offset)."""

    begun: dict[int, int]
    offset: int
    is_exact: bool  # False if a skipped, damaged batch may have begun or ended a transaction


class TransactionFiles:
    """The `.txnindex` files of one log that ends at offset `end`."""

    __slots__ = (
        "_disk",
        "_end",
        "_expected",
        "_folder",
        "_listed_as",
        "_reached",
        "_segments",
        "_skipped",
        "_snapshots",
        "_start",
        "_unverified",
    )

    def __init__(self, folder: LogFolder, segments: Segments, snapshots: Snapshots, end: int) -> None:
        self._folder = folder
        self._disk = folder.context.disk
        self._expected = folder.context.checkpoints.expected
        self._listed_as = checksums_of(folder.topic_id, folder.tp.partition)
        self._segments = segments
        self._snapshots = snapshots
        self._end = end
        # The log start offset, set by `load`. Damage below it affects no reader.
        self._start = 0
        self._reached: _WalkState | None = (
            None  # where the last `_walk` ended, so that the next can resume there
        )
        self._skipped: dict[tuple[int, int], Skipped] = {}  # by base offset and file position
        self._unverified: set[int] = set()

    def load(
        self,
        bases: Sequence[int],
        begun: dict[int, int],
        *,
        start: int,
        trusted: int,
        compacted: bool,
        damaged: bool,
        has_snapshots: bool,
    ) -> Work[Transactions]:
        """Load the log's transactions, and repair its index files so that they are correct below offset `trusted`.

        `bases` are the base offsets in the names of the `.txnindex` files. `begun` has the open transactions according
        to the producer state, and `start` is the log start offset. Below `trusted`, the log and its index files were
        synced.

        Set `compacted` if the log is or once was compacted. Offset gaps are then accepted, and entries whose marker is
        gone are removed. Set `damaged` if recovery has kept a damaged batch. The scan then verifies CRCs, and skips
        damaged batches. `has_snapshots` is whether startup has found a producer snapshot.
        """
        self._start = start
        files: dict[int, Pages | None] = {}
        for base in bases:
            # Recovery may have removed the segment, together with this file.
            if self._disk.exists(self._path(base)):
                files[base] = yield from self._read(base)
        checksums = self._read_checksums()
        were_removed = checksums is None and self._listed_as in self._expected
        if checksums is not None:
            self._expected.add(self._listed_as)  # releases before 0.26 did not record this
            files |= dict.fromkeys(self._differing(files, checksums))
        elif were_removed or not has_snapshots:
            files |= dict.fromkeys(each.base for each in self._segments.all)
        elif not files:
            files = self._missing()
        stale = any(each[-1].last_marker >= trusted for each in files.values() if each)
        files = {base: own and self._truncated(own, trusted) for base, own in files.items()}
        moved = self._moved_entries(files)
        pages, corrected = yield from self._rewrite_wrong_files(files, moved, trusted, compacted=compacted)
        self._remove_files_without_segment(files)
        if trusted < self._end:
            # Begin the scan no lower than the log start offset. A crash may have brought back some deleted segments
            # below that offset, but their markers affect no reader.
            since = trusted if start > self._end else max(trusted, start)
            transactions = yield from self._walk_tail(since, gaps=compacted, damaged=damaged)
            transactions.reopen(begun)
        else:
            transactions = Transactions(begun)
        recent = transactions.recent
        unsaved = were_removed or stale or bool(recent) or (bool(pages) if checksums is None else corrected)
        while pages and len(recent) + pages[-1].entries <= 2 * aborted_pages.RECENT_ENTRIES:
            older = self._entries(pages.pop())
            older.merge(recent)
            recent = older
        transactions.take_index(tuple(pages), recent, saved_to=trusted, unsaved=unsaved)
        if self._skipped:
            transactions.note_damage(tuple(self._skipped.values()), tuple(self._unverified))
        return transactions

    def _read_checksums(self) -> dict[int, int] | None:
        """Return the checksums by base offset, or None if their file is missing or torn."""
        try:
            return dict(_CHECKSUM.iter_unpack(self._disk.read(f"{self._folder.path}/{ABORTED_CHECKSUMS}")))
        except (FileNotFoundError, error):
            return None

    def _differing(self, files: dict[int, Pages | None], checksums: dict[int, int]) -> list[int]:
        """Return the base offsets of the segments whose index does not match its saved checksum.

        The cause is damage, or a crash between saving the index and saving the checksums.
        """
        found = {base: pages[-1].checksum.value for base, pages in files.items() if pages}
        return [
            each.base for each in self._segments.all if found.get(each.base, 0) != checksums.get(each.base, 0)
        ]

    def _save_checksums(self, paged: dict[int, Checksum], transactions: Transactions) -> File:
        """Overwrite the checksum file in place, so that the checksums of unchanged segments survive a crash.

        A torn write, or leftover bytes at the end, only makes the next startup scan the segments whose checksums
        differ.
        """
        entries = []
        for at, segment in enumerate(self._segments.all):
            base, end = segment.base, self._end_of(at)
            checksum = paged.get(base, Checksum())
            if more := transactions.recent.between(base, end):
                checksum = checksum.plus(more)
            if transactions.skipped and base in transactions.unverified:
                # Store a wrong checksum on purpose, so that the next startup rebuilds this index.
                entries.append(_CHECKSUM.pack(base, checksum.value ^ 1))
            elif checksum.entries:
                entries.append(_CHECKSUM.pack(base, checksum.value))
        content = b"".join(entries)
        file = self._disk.open(f"{self._folder.path}/{ABORTED_CHECKSUMS}", create=True)
        try:
            if content:
                file.write_at([content], 0)
            if file.size > len(content):
                file.truncate(len(content))
        finally:
            file.close()
        return file

    def _missing(self) -> dict[int, Pages | None]:
        """Return the segments to scan for aborted transactions in a log that has transactions but no `.txnindex` files.

        Usually no transaction was aborted, but the files may also have been lost. The result maps the base offsets of
        the newest segments, up to LOOKED_THROUGH_BYTES_MAX, to None, which requests a rebuild of the index. The scan
        happens only once, because each scanned segment gets an index file.
        """
        files: dict[int, Pages | None] = {}
        left = LOOKED_THROUGH_BYTES_MAX
        for segment in reversed(self._segments.all):
            left -= segment.size
            if left < 0:
                break
            files[segment.base] = None
        return files

    def _truncated(self, pages: Pages, offset: int) -> Pages:
        """Return `pages` without the aborted transactions whose marker is at or beyond `offset`."""
        pages = split(pages, offset, self._entries)
        return pages[: pages_below(pages, offset)]

    def _moved_entries(self, files: dict[int, Pages | None]) -> AbortedIndex:
        """Return the entries that are in the wrong file, since compaction has moved their markers to another segment."""
        ends = {each.base: self._end_of(at) for at, each in enumerate(self._segments.all)}
        moved = AbortedIndex()
        for base, own in files.items():
            end = ends.get(base, 0)
            for page in own[pages_below(own, end) :] if own else ():
                moved.merge(self._entries(page).between(end, OFFSET_MAX))
        return moved

    def _rewrite_wrong_files(
        self, files: dict[int, Pages | None], moved: AbortedIndex, trusted: int, *, compacted: bool
    ) -> Work[tuple[list[Page], bool]]:
        """Rewrite each `.txnindex` file that does not list exactly its segment's abort markers below offset `trusted`.

        `files` maps base offsets to each file's content, or to None if the file must be rebuilt from the batches.
        `moved` has entries that were found in another segment's file. With `compacted`, entries whose marker no longer
        exists are removed.

        Return the `Page` objects that locate all entries below `trusted`, and whether any file was rewritten.
        """
        pages: list[Page] = []
        corrected = False
        for number, segment in enumerate(self._segments.all):
            own, end = files.get(segment.base, ()), min(self._end_of(number), trusted)
            right = moved.between(segment.base, end)
            lost = (yield from self._lost_markers(segment, own or (), right)) if compacted else set()
            if own is None or right or lost or pages_below(own, end) < len(own):
                for page in own or ():
                    right.merge(self._entries(page).between(0, end))
                right.remove(lost)
                if own is None:
                    right.merge(
                        (yield from self._walk(segment.base, end, gaps=compacted, checked=True)).recent
                    )
                # An empty index needs no fsync, because it is created again if a power cut loses it.
                fsync = self._folder.context.fsync and bool(right)
                replace_file(self._disk, segment.paths[3], right.encode(), fsync=fsync)
                own, corrected = extended((), segment.base, right), True
            pages += own
        return pages, corrected

    def _remove_files_without_segment(self, bases: Iterable[int]) -> None:
        for base in sorted(set(bases) - {each.base for each in self._segments.all}):
            self._disk.remove(self._path(base))

    def _path(self, base: int) -> str:
        return index_path(self._folder.path, base)

    def _entries(self, page: Page) -> AbortedIndex:
        return aborted_pages.read_page(self._disk, self._folder.path, page)

    def _end_of(self, number: int) -> int:
        return self._segments.all[number + 1].base if number + 1 < len(self._segments.all) else self._end

    def save(self, transactions: Transactions) -> list[File]:
        """Update the `.txnindex` files and their checksums. Return the written files, which are not synced."""
        written = []
        saved_to, index, disk = transactions.saved_to, transactions.recent, self._disk
        # For each segment, the checksum of the entries that are no longer in memory. A `Page`'s checksum includes all
        # earlier entries of its file, so the segment's last page overwrites the others here.
        paged = {page.base: page.checksum for page in transactions.pages}
        for number, segment in enumerate(self._segments.all):
            end = self._end_of(number)
            if end <= saved_to and segment is not self._segments.all[-1]:
                continue
            path = segment.paths[3]
            there = ENTRY_SIZE * len(index.between(segment.base, min(saved_to, end)))
            there += ENTRY_SIZE * paged.get(segment.base, Checksum()).entries
            more = index.between(max(segment.base, saved_to), end)
            exists = disk.exists(path)
            if more or exists:
                if not exists:
                    transactions.name_made()
                file = disk.open(path, create=True)
                try:
                    # Remove the entries of truncated markers, or a partly written entry.
                    if file.size > there:
                        file.truncate(there)
                    # If the file has lost earlier entries, pad it with zeros before appending. The new entries then get
                    # their correct file positions, and the loss stays detectable.
                    if more:
                        file.append([bytes(there - file.size) + more.encode()])
                finally:
                    file.close()
                written.append(file)
        had_checksums = disk.exists(f"{self._folder.path}/{ABORTED_CHECKSUMS}")
        if paged or index or had_checksums or transactions.skipped or self._listed_as in self._expected:
            if not had_checksums:
                transactions.name_made()
            written.append(self._save_checksums(paged, transactions))
            self._expected.add(self._listed_as)
        transactions.index_saved(self._end)
        return written

    def _read(self, base: int) -> Work[Pages | None]:
        """Read the index file of the segment at offset `base`. Return its pages, or None if the file is damaged."""
        pages: Pages = ()
        with closing(self._disk.open(self._path(base))) as file:
            view = memoryview(bytearray(min(file.size, aborted_pages.PAGE_ENTRIES * ENTRY_SIZE)))
            for at in range(0, file.size, len(view) or 1):
                least = pages[-1].last_marker + 1 if pages else base
                raw = bytes(view[: file.read_into(view, at)])
                try:
                    entries = AbortedIndex.decode(raw)
                    if entries.between(0, least):
                        raise ValueError(
                            f"the index has an unexpected transaction marker below offset {least}"
                        )
                except ValueError as error:
                    logger.warning("index of aborted transactions made anew", file=file.path, why=str(error))
                    return None
                pages = extended(pages, base, entries)
                yield len(entries) // 4
        return pages

    def _walk_tail(self, start: int, *, gaps: bool, damaged: bool) -> Work[Transactions]:
        """Scan the batches from offset `start` to the log's end for transactions.

        Recovery has already checked their CRCs, so they are checked again only if the log is `damaged` or the scan
        finds a broken header.
        """
        if not damaged:
            with suppress(scan.Damaged):
                return (yield from self._walk(start, self._end, gaps=gaps, checked=False))
        return (yield from self._walk(start, self._end, gaps=gaps, checked=True))

    def _walk(self, start: int, end: int, *, gaps: bool, checked: bool) -> Work[Transactions]:
        """Scan the batches from offset `start` to below `end`. Return the transactions aborted there or open at `end`.

        With `checked`, CRCs are verified, and damaged batches are skipped and reported. Otherwise a broken header
        raises Damaged.

        With `gaps`, missing offsets between batches do not count as damage.
        """
        state = _WalkState(*self._snapshots.begun_at(start), is_exact=True)
        if self._reached is not None and state.offset < self._reached.offset <= start:
            state = self._reached
        transactions, at, is_exact = Transactions(state.begun), state.offset, state.is_exact
        for number, segment in enumerate(self._segments.all):
            segment_end = self._end_of(number)
            if segment_end <= at or segment.base >= end:
                continue
            position, damaged = 0, []
            if checked:
                damaged = yield from damaged_ranges.find(self._disk, segment, segment_end, gaps=gaps)
            for damage in damaged:
                yield from _note_batches(transactions, segment.file, position, damage.position, at, end)
                position = damage.end_position
                if damage.end > max(at, self._start) and damage.offset < end:
                    self._note_skipped(segment, damage, transactions.open.values())
                    is_exact = False
            yield from _note_batches(transactions, segment.file, position, segment.file.size, at, end)
            if not is_exact and segment_end > start:
                self._unverified.add(segment.base)
        self._reached = _WalkState(dict(transactions.open), max(at, end), is_exact)
        transactions.recent.delete_before(start)
        return transactions

    def _note_skipped(self, segment: Segment, damage: DamagedRange, open_from: Iterable[int]) -> None:
        """Record and report a damaged range. `open_from` has the first offsets of the transactions that were open there."""
        skipped = Skipped(min([damage.offset, *open_from]), damage.offset, damage.end)
        self._skipped.setdefault((segment.base, damage.position), skipped)
        why = f"{segment.file.path}: {damage.why}; {unknown_outcome(skipped)}"
        self._folder.report_damage(damage.position, why)

    def _lost_markers(self, segment: Segment, pages: Pages, more: AbortedIndex) -> Work[set[int]]:
        """Return the offsets of the abort markers that are listed in `pages` or `more`, but are no longer in the segment.

        Compaction drops old markers, and their index entries must be removed too. Otherwise a consumer would never see
        the transaction end, and would skip the producer's later records as aborted. Such entries are left by older
        releases, and by a power cut while a compacted segment is being installed.
        """
        lost = set()
        for entry in chain(more, chain.from_iterable(map(self._entries, pages))):
            if not _has_marker(segment, entry):
                lost.add(entry.marker)
            yield 0
        if pages or more:
            segment.unload()
            segment.release()
        return lost


def _note_batches(
    transactions: Transactions, file: File, position: int, end_position: int, start: int, end: int
) -> Work[None]:
    """Update `transactions` with the transactional batches between two file positions. Raises Damaged.

    Batches outside the offsets from `start` to below `end` are ignored.
    """
    for batch in scan.walk_produced_in_slices(file, position, end_position, strict=True):
        if batch is None:
            yield SLICE_BYTES // ITEM_BYTES
        elif batch.attributes & TRANSACTIONAL and start <= batch.base < end:
            if batch.attributes & CONTROL:
                aborted = is_abort(scan.read_batch(file, batch))
                transactions.ended(batch.producer_id, batch.base, aborted=aborted)
            else:
                transactions.began(batch.producer_id, batch.base)


def _has_marker(segment: Segment, entry: AbortedTxn) -> bool:
    try:
        _, position = segment.boundary_of(entry.marker)
        for batch in scan.walk(segment.file, position, segment.size):
            if batch.base != entry.marker or not batch.attributes & CONTROL:
                return False
            return is_abort(scan.read_batch(segment.file, batch)) and batch.producer_id == entry.producer_id
    except scan.Damaged:
        # Keep the entry, because neither the damaged batch nor the batches after it can be read.
        return True
    return False
