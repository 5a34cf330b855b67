"""The properties that the model must keep: those that clients can see, and the lemma from which they follow."""

from __future__ import annotations

from dataclasses import dataclass

from tests.sim.spec.state import Entry, Log, PartitionState, Replica, Value, common


class Broken(Exception):
    """A property does not hold."""


def require(holds: bool, otherwise: str) -> None:
    if not holds:
        raise Broken(otherwise)


@dataclass
class Promise:
    """All that clients were told. All fields hold immutable values."""

    committed: Log = ()  # every entry that a high watermark has ever covered
    next_sequence: int = 0  # the idempotent producer's first one that is not acknowledged
    written: frozenset[tuple[int, int]] = frozenset()  # (epoch, offset) of all that leaders appended
    wiped_copies: tuple[tuple[int, Entry], ...] = ()
    consumer_epoch: int = 0
    latest_offset: int = 0  # the highest answer to ListOffsets

    def appends(self, leader: Replica) -> None:
        place = (leader.view.epoch, leader.end)
        require(place not in self.written, "two records have the same epoch and offset")
        self.written |= {place}

    def exposes(self, replica: Replica, watermark: int) -> None:
        """Check the records that consumers may read from now on."""
        known = min(watermark, len(self.committed))
        require(common(replica.log, self.committed) >= known, "two values are readable at one offset")
        for entry in replica.log[known:watermark]:
            require(entry.value is not None, "a record was compacted before it was committed")
            if entry.value.idempotent:
                expected = sum(each.value.idempotent for each in self.committed)
                require(entry.value.number == expected, "a sequence number is lost, doubled or reordered")
            self.committed += (entry,)

    def acknowledges(self, offset: int, value: Value, replicas: list[Replica]) -> None:
        there = self.committed[offset : offset + 1]
        require([value] == [entry.value for entry in there], "an acknowledged record is not committed")
        copies = sum(replica.disk[offset : offset + 1] == there for replica in replicas)
        copies += self.wiped_copies.count((offset, there[0]))
        require(copies > len(replicas) // 2, "an acknowledged record is not on a majority of the disks")
        self.next_sequence = max(self.next_sequence, value.number + 1)

    def lists_latest(self, offset: int) -> None:
        require(offset >= self.latest_offset, "the latest offset went back")
        self.latest_offset = offset

    def check_leader(self, state: PartitionState, replicas: list[Replica]) -> None:
        for replica in replicas:
            if replica.leads and replica.view.epoch == state.epoch:
                whole = replica.id not in state.damaged
                require(whole and self._is_in(replica.log), "the leader lacks a committed record")

    def check_lemma(self, state: PartitionState, replicas: list[Replica]) -> None:
        """Check that each member has all committed records on disk, and that no replica overrates its log."""
        for replica in replicas:
            if (replica.id, replica.directory) in state.isr and not replica.shortened:
                require(self._is_in(replica.disk), "lemma: a member lacks a committed record on disk")
            if replica.up:
                watermark = replica.high_watermark
                require(common(replica.disk, replica.log) >= replica.flushed, "lemma: a flush is false")
                require(common(replica.log, self.committed) >= watermark, "lemma: a log differs")
                require(watermark <= replica.flushed, "lemma: a watermark is beyond the flushed end")

    def _is_in(self, log: Log) -> bool:
        return common(log, self.committed) == len(self.committed)
