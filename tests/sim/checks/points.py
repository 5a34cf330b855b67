"""Reads restore points from the simulated store, and checks each whole one against what the clients were told."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from typing import NamedTuple

from kbroker.bucket import layout
from kbroker.bucket.layout import PartitionEntry, Point
from kbroker.bucket.restore.reads import batches_of
from kbroker.cluster.names import GROUPS_TOPIC, TRANSACTIONS_TOPIC
from kbroker.cluster.state import ClusterState
from kbroker.groups.records import OffsetEntry, read_record
from kbroker.model import PartitionKey
from kbroker.protocol.markers import ABORT, marker_in
from kbroker.protocol.records import Record, RecordBatch, decode_records
from kbroker.transactions.machine import OPEN, Status
from kbroker.transactions.records import read_state
from tests.sim.checks.history import History
from tests.sim.world.scheduler import require


class SavedLog(NamedTuple):
    entry: PartitionEntry
    batches: list[RecordBatch]

    def records(self) -> list[Record]:
        """Return all records from the start on: aborted ones and markers too."""
        return [
            each
            for batch in self.batches
            for each in decode_records(batch)
            if each.offset >= self.entry.start
        ]


def point_numbers(names: Iterable[str]) -> list[int]:
    return sorted(filter(None, map(layout.point_number, names)))


def point_in(objects: Mapping[str, bytes], number: int | None = None) -> Point:
    """Return a point; by default the newest."""
    name = layout.point_name(number or point_numbers(objects)[-1])
    return layout.decode_point(name, objects[name])


def reach_of(objects: Mapping[str, bytes], point: Point) -> set[str]:
    """Return the names of all objects that a restore of a point reads."""
    parts = (
        each
        for entry in point.entries
        for each in (*entry.indexes, *layout.extents_of(entry, objects.__getitem__))
    )
    return {layout.point_name(point.summary.number), *(each.name for each in parts)}


def garbage_in(objects: Mapping[str, bytes]) -> set[str]:
    """Return the names of the objects that no point needs."""
    return set(objects).difference(
        *(reach_of(objects, point_in(objects, each)) for each in point_numbers(objects))
    )


class Saved:
    """The content of one point, as a restore shows it."""

    def __init__(self, objects: Mapping[str, bytes], number: int | None = None) -> None:
        self.point = point_in(objects, number)
        self.state = ClusterState.restore(self.point.state)
        entries = {entry.key: entry for entry in self.point.entries}
        self.logs: dict[PartitionKey, SavedLog] = {}
        for topic, index, _ in self.state.partitions():
            entry = entries.get((topic.id, index), PartitionEntry(topic.id, index))
            self.logs[topic.name, index] = SavedLog(entry, list(_batches(objects, entry)))
        states = dict(filter(None, (read_state(*each) for each in self._keyed(TRANSACTIONS_TOPIC, set()))))
        self.has_open_transactions = any(each and each.status in OPEN for each in states.values())
        self._committing = {
            each.producer_id for each in states.values() if each and each.status is Status.PREPARE_COMMIT
        }

    def committed(self, topic: str, partition: int = 0) -> list[Record]:
        """Return what a read_committed consumer gets once the open transactions have ended."""
        return _committed(self.logs[topic, partition], self._committing)

    def values(self, topic: str, partition: int = 0) -> list[bytes | None]:
        return [each.value for each in self.committed(topic, partition)]

    def offsets(self) -> dict[tuple[str, str, int], int]:
        """Return the committed offsets by group, topic and partition."""
        entries = (read_record(*each) for each in self._keyed(GROUPS_TOPIC, self._committing))
        last = {each[:3]: each.offset for each in entries if isinstance(each, OffsetEntry)}
        return {key: offset.offset for key, offset in last.items() if offset is not None}

    def _keyed(self, topic: str, committing: set[int]) -> Iterator[tuple[bytes, bytes | None]]:
        for (name, _), log in self.logs.items():
            if name == topic:
                yield from ((each.key, each.value) for each in _committed(log, committing))


def check_log(log: SavedLog, history: History, who: str, *, is_pruned: bool) -> None:
    """Check that an entry is the log as it was when it ended there. Its coordinator deletes from a log that `is_pruned`."""
    entry, records = log.entry, log.records()
    history.check_read(who, records, entry.start, entry.end)
    history.require(
        is_pruned or entry.start <= history.deleted_before, "record lost", f"{who} starts at {entry.start}"
    )
    if history.compacted:
        plain = [each for each in history.records[: entry.end] if not history.is_transactional(each.offset)]
        expected = _values(plain)
        found = _values([each for each in records if not history.is_transactional(each.offset)])
        history.require(expected == found, "a key has the wrong value", f"{who} has {found}, not {expected}")


def committed_ends(histories: Mapping[PartitionKey, History]) -> list[tuple[PartitionKey, History, int]]:
    """Return the present ends of the partitions that a run never deletes, and that have no markers of transactions."""
    return [(tp, each, each.end) for tp, each in histories.items() if tp[0] in ("events", "table")]


def check_holds(
    objects: Mapping[str, bytes], number: int, ends: list[tuple[PartitionKey, History, int]]
) -> None:
    """Check that a point is whole, and reaches the `committed_ends` of some moment."""
    point = point_in(objects, number)
    require(point.summary.is_whole, f"a partial point was called whole: {number}")
    topics, entries = (
        ClusterState.restore(point.state).topics,
        {entry.key: entry.end for entry in point.entries},
    )
    for (topic, partition), history, end in ends:
        found = entries.get((topics[topic].id, partition), 0) if topic in topics else 0
        history.require(
            found >= end, "record lost", f"the promised point {number} ends at {found}, not {end}"
        )


def _values(records: list[Record]) -> dict[bytes | None, bytes]:
    last = {each.key: each.value for each in records}
    return {key: value for key, value in last.items() if value is not None}


def _batches(objects: Mapping[str, bytes], entry: PartitionEntry) -> Iterator[RecordBatch]:
    end = 0
    for extent in layout.extents_of(entry, objects.__getitem__):
        require(extent.name in objects, f"a point lacks an object: {extent.name}")
        data = objects[extent.name][extent.at : extent.at + extent.size]
        layout.check(extent, data)
        for batch in batches_of(extent, memoryview(data)):
            require(batch.crc_ok and end <= batch.base_offset, f"a wrong batch was uploaded: in {extent}")
            end = batch.next_offset
            require(end <= entry.end, f"a batch lies beyond its entry's end: in {extent}")
            yield batch


def _committed(log: SavedLog, committing: set[int]) -> list[Record]:
    found: list[Record] = []
    undecided: dict[int, list[Record]] = defaultdict(list)
    for batch in log.batches:
        if not batch.is_control:
            (undecided[batch.producer_id] if batch.is_transactional else found).extend(decode_records(batch))
        elif (marker := marker_in(batch.view)) is not None:
            ended = undecided.pop(batch.producer_id, [])
            found += [] if marker.kind == ABORT else ended
    found += [each for id in committing for each in undecided[id]]
    return sorted((each for each in found if each.offset >= log.entry.start), key=lambda each: each.offset)
