"""`History`: all records of one partition that were ever readable. What brokers hold and clients get must agree with it."""

from __future__ import annotations

from collections.abc import Sequence

from kbroker.protocol.records import Record
from tests.sim.world.scheduler import require


class History:
    is_restored = False  # whether its batches are copies, whose markers no coordinator has written

    def __init__(self, name: str, *, compacted: bool) -> None:
        self.name = name
        self.records: list[Record] = []  # the index is the offset
        self.epochs: list[int] = []  # the leader epoch in the batch of each record
        self.undetectable_epochs: set[tuple[int, int]] = set()  # the offset and epoch of damaged headers
        self.deleted_before = 0  # a client has asked for that
        self.forfeited = False  # its only replica has lost its disk, so nothing is promised any more
        self.compacted = compacted
        self._last_offsets: dict[bytes | None, int] = {}  # by key
        # Offsets in transactional batches. Compaction drops aborted ones and markers: their workload checks the rest.
        self._transactional: set[int] = set()
        self._ends: dict[int, int] = {}  # the highest watermark of each leader epoch

    @property
    def end(self) -> int:
        return len(self.records)

    def end_before(self, epoch: int) -> int:
        """Return the end of what leaders of earlier epochs have committed."""
        return max((end for earlier, end in self._ends.items() if earlier < epoch), default=0)

    def require(self, holds: object, harm: str, details: str) -> None:
        require(holds or self.forfeited, f"{harm}: {self.name}: {details}")

    def commit(self, records: Sequence[Record], written_in: int, epoch: int, *, transactional: bool) -> None:
        """Add the records of a batch, which the leader of `epoch` has committed."""
        for record in records:
            if record.offset == self.end:
                self.records.append(record)
                self.epochs.append(written_in)
                if transactional:
                    self._transactional.add(record.offset)
                else:
                    self._last_offsets[record.key] = record.offset
                self._ends[epoch] = self.end

    def check_read(self, reader: object, records: Sequence[Record], start: int, end: int) -> None:
        """Check all that was read from `start` to `end`. Only deleted and superseded records may be missing."""
        found = {record.offset: record for record in records}
        self.require(sorted(found) == [each.offset for each in records], "offsets out of order", f"{reader}")
        self.require(end <= self.end, "not committed", f"{reader} has read up to {end} of {self.end}")
        for expected in self.records[start:end]:
            record = found.get(expected.offset)
            if record is None:
                self.require(self.may_be_gone(expected), "record lost", f"{reader} lacks {expected}")
            elif record != expected:
                self.require(False, "two values at one offset", f"{reader} has {record}, not {expected}")

    def check_values(self, reader: object, records: Sequence[Record]) -> None:
        """Check that a whole compacted log gives each key its last value, and none to a deleted key."""
        plain = {each.key: each.value for each in records if each.offset not in self._transactional}
        for key, value in plain.items():
            last = self.records[self._last_offsets[key]]
            self.require(value == last.value, "deleted key is back", f"{reader} has {value} and lacks {last}")

    def check_acknowledged(self, offset: int, values: Sequence[bytes]) -> None:
        there = [record.value for record in self.records[offset : offset + len(values)]]
        self.require(
            there == list(values), "acknowledged and not committed", f"{values} at {offset}, found {there}"
        )

    def is_transactional(self, offset: int) -> bool:
        return offset in self._transactional

    def may_be_gone(self, record: Record) -> bool:
        if record.offset < self.deleted_before:
            return True
        if record.offset in self._transactional:
            return self.compacted
        superseded = self._last_offsets[record.key] > record.offset or record.value is None
        return self.compacted and superseded
