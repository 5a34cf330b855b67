"""Transactions as a test writes them into a log, and what of it a reader of committed records may see."""

from __future__ import annotations

import asyncio
from collections import Counter, deque
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from unittest.mock import patch

from kbroker.node.node import Node
from kbroker.protocol.markers import ABORT, COMMIT, Marker, build_marker, marker_in
from kbroker.protocol.records import RecordBatch, decode_records, split_batches
from kbroker.storage.derived import aborted_pages
from kbroker.storage.derived.aborted import AbortedTxn
from kbroker.storage.log import PartitionLog
from kbroker.storage.segments import index_cache
from kbroker.storage.segments.segment import OFFSET_MAX
from kbroker.testing import Broker
from tests.support.storage import batch, region_bytes


class Writer:
    """Appends to a log what producers and their coordinator would, one batch each."""

    def __init__(self, log: PartitionLog, epoch: int = 0) -> None:
        self.log = log
        self.epoch = epoch  # the leader's
        self._sequences: Counter[int] = Counter()

    def plain(self, *values: bytes) -> int:
        """Records outside any transaction."""
        return self.log.append(batch(*values or (b"plain",)), self.epoch)

    def send(self, producer_id: int, *values: bytes) -> int:
        """Records in the producer's transaction, which begins if it has none."""
        values = values or (b"%d" % producer_id,)
        return self.log.append(batch(*values, **self.transactional(producer_id, len(values))), self.epoch)

    def transactional(self, producer_id: int, count: int) -> dict[str, int]:
        """What the header of the producer's next batch, of `count` records, says of it."""
        sequence = self._sequences[producer_id]
        self._sequences[producer_id] += count
        return {
            "producer_id": producer_id,
            "producer_epoch": 0,
            "base_sequence": sequence,
            "transactional": True,
        }

    def commit(self, producer_id: int, coordinator_epoch: int = 0) -> int:
        return self._end(producer_id, Marker(COMMIT, coordinator_epoch))

    def abort(self, producer_id: int, coordinator_epoch: int = 0) -> int:
        return self._end(producer_id, Marker(ABORT, coordinator_epoch))

    def _end(self, producer_id: int, marker: Marker) -> int:
        raw = build_marker(marker, producer_id=producer_id, producer_epoch=0, now_ms=1000)
        return self.log.append(RecordBatch(memoryview(bytearray(raw))), self.epoch)


def leave_hanging(broker: Broker, topic: str, *, producer_id: int) -> None:
    """Write to partition 0, between "before" and "behind", a transaction that no coordinator knows.

    The broker would abort the transaction after a few seconds, so its inquiries are turned off.
    """

    def no_inquiry(suspects: object) -> Iterator[None]:
        yield from ()

    async def write(node: Node) -> None:
        node.services.transactions.left_open._inquire = no_inquiry
        partition = node.partitions.get(topic, 0)
        assert partition is not None
        writer = Writer(partition.log, partition.leader_epoch)
        writer.plain(b"before")
        writer.send(producer_id, b"hanging")
        writer.plain(b"behind")
        while partition.high_watermark < partition.log.end:  # `call` has a limit
            await asyncio.sleep(0)

    broker.call(write)


def committed(batches: Iterable[RecordBatch], aborted: Iterable[tuple[int, int]]) -> list[int]:
    """Offsets of the records that a client shows to a reader of committed ones, as Java's Fetcher finds them.

    `aborted`: producer and first offset, as a Fetch answers them.
    """
    waiting = sorted(aborted, key=lambda entry: entry[1])
    ignored: set[int] = set()
    shown = []
    for each in batches:
        while waiting and waiting[0][1] <= each.last_offset:
            ignored.add(waiting.pop(0)[0])
        if each.is_control:
            marker = marker_in(each.view)
            if marker is not None and marker.kind == ABORT:
                ignored.discard(each.producer_id)
        elif not (each.is_transactional and each.producer_id in ignored):
            shown += [record.offset for record in decode_records(each)]
    return shown


def all_aborted(log: PartitionLog) -> list[AbortedTxn]:
    return log.aborted_within(0, OFFSET_MAX)


@contextmanager
def tiny_pages(entries: int = 2, *, recent: int = 0) -> Iterator[None]:
    """Let logs keep almost no aborted transaction in memory, and the cache one page of so many `entries`.

    The system's page cache has only the four pages that were read last.
    """
    read, cached = aborted_pages.read_page, deque(maxlen=4)

    def read_page(disk, folder, page, *, wait=True):
        if not wait and page not in cached:
            raise BlockingIOError
        cached.append(page)
        return read(disk, folder, page)

    sizes = {"PAGE_ENTRIES": entries, "RECENT_ENTRIES": recent, "UNSAVED_ENTRIES_MAX": entries}
    with (
        patch.multiple(aborted_pages, read_page=read_page, **sizes),
        patch.object(index_cache, "PAGES_MAX", 1),
    ):
        yield


def stable_end(log: PartitionLog) -> int:
    """The last stable offset, the high watermark being all that is flushed."""
    if log.transactions is None:
        return log.flushed
    log.transactions.note_watermark(log.flushed)
    return max(min(log.transactions.first_undecided, log.flushed), log.start)


def shown(log: PartitionLog, offset: int, *, max_bytes: int = 1 << 20) -> list[int]:
    """Offsets that a reader of committed records is shown from `offset` on, one Fetch after another."""
    found: list[int] = []
    end = stable_end(log)
    while (region := log.read(offset, up_to=end, max_bytes=max_bytes)) is not None:
        batches = split_batches(memoryview(region_bytes(region)))
        entries = log.aborted_within(offset, log.end_of(region, offset))
        aborted = [(each.producer_id, each.first) for each in entries]
        found += [each for each in committed(batches, aborted) if each >= offset]
        offset = batches[-1].next_offset
    return found


def told_by(batches: Iterable[RecordBatch], end: int) -> tuple[list[int], dict[int, int]]:
    """The plainest reading of a whole log up to offset `end`: committed records below the first open transaction, and the
    open transactions, producer -> first offset."""
    waiting: dict[int, list[int]] = {}
    begun: dict[int, int] = {}
    true: list[int] = []
    for each in batches:
        if each.next_offset > end:
            break
        if each.is_control:
            marker = marker_in(each.view)
            records = waiting.pop(each.producer_id, [])
            begun.pop(each.producer_id, None)
            true += records if marker is not None and marker.kind == COMMIT else []
        else:
            offsets = [record.offset for record in decode_records(each)]
            if each.is_transactional:
                begun.setdefault(each.producer_id, each.base_offset)
                waiting.setdefault(each.producer_id, []).extend(offsets)
            else:
                true += offsets
    stable = min(begun.values(), default=end)
    return sorted(offset for offset in true if offset < stable), begun
