"""The values of the model: records, messages, the controller's state of the partition, and a replica."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

NO_LEADER = NO_EPOCH = -1


class Value(NamedTuple):
    idempotent: bool  # written with acks=all by the idempotent producer; otherwise with acks=1
    number: int  # the sequence number, or a serial number

    def __repr__(self) -> str:
        return f"{'sequence' if self.idempotent else 'value'} {self.number}"


class Entry(NamedTuple):
    """One offset of a log. Where compaction has left a gap, `epoch` is what the replica believes of it."""

    epoch: int
    value: Value | None  # None: a gap


Log = tuple[Entry, ...]


class Member(NamedTuple):
    id: int
    directory: int


Members = frozenset[Member]


class PartitionState(NamedTuple):
    version: int
    epoch: int
    leader: int
    isr: Members
    unproven: frozenset[tuple[Member, int]] = frozenset()  # with the ends of their logs
    damaged: frozenset[int] = frozenset()


class Fetch(NamedTuple):
    source: int
    target: int
    epoch: int
    directory: int
    offset: int
    last_epoch: int
    flushed: int


class Region(NamedTuple):
    """The records of a response while they are still in the leader's file."""

    end: int
    truncated: bool = False  # the log was truncated after the response was made


class Response(NamedTuple):
    source: int
    target: int
    request: Fetch
    high_watermark: int
    divergence: tuple[int, int] | None = None  # an epoch, and its end on the leader
    region: Region | None = None
    entries: Log = ()


class Proposal(NamedTuple):
    source: int
    epoch: int
    version: int
    isr: Members


@dataclass
class Replica:
    """One replica. All fields hold immutable values, so a shallow copy is a whole one."""

    id: int
    view: PartitionState  # the newest state that it has learned
    up: bool = True
    cut_from: str = ""  # "controller", "peers" or "both"
    directory: int = 0
    shortened: bool = False  # its log has lost its end since it crashed, and nothing shows that
    log: Log = ()  # as the process sees it
    disk: Log = ()  # sure to survive a power cut
    flushed: int = 0
    flushing: Log = ()  # the log when the fsync under way began
    high_watermark: int = 0
    saved_watermark: int = 0  # in its checkpoint file
    leaders_watermark: int = 0  # as last heard
    # As a leader:
    leased: bool = True
    epoch_start: int = 0
    positions: frozenset[tuple[Member, int]] = field(default_factory=frozenset)
    proposed: tuple[Members, ...] = ()
    waiters: tuple[tuple[int, Value], ...] = ()  # acks=all, by offset
    # Used only where a rule is switched off:
    remembered_sequence: int = -1  # 19a
    forgotten_epoch: int | None = None  # 16

    @property
    def leads(self) -> bool:
        return self.up and self.view.leader == self.id

    @property
    def end(self) -> int:
        return len(self.log)

    def epoch_before(self, offset: int) -> int:
        known = (entry.epoch for entry in reversed(self.log[:offset]) if entry.epoch != self.forgotten_epoch)
        return next(known, NO_EPOCH)

    def end_of(self, epoch: int) -> tuple[int, int]:
        """Answer OffsetForLeaderEpoch: the largest epoch up to `epoch`, and its end."""
        end = self.end
        while end and self.epoch_before(end) > epoch:
            end -= 1
        return self.epoch_before(end), end

    def reaches(self, whom: str) -> bool:
        return self.cut_from not in (whom, "both")


def common(one: Sequence[Entry], other: Sequence[Entry]) -> int:
    """Return the length of the prefix in which a reader sees no difference. A gap differs from nothing."""
    for offset, (a, b) in enumerate(zip(one, other, strict=False)):
        if a != b and a.value is not None and b.value is not None:
            return offset
    return min(len(one), len(other))


def without_last_gaps(log: Log) -> Log:
    """Return the log up to its last batch: no file and no response ends with a gap."""
    while log and log[-1].value is None:
        log = log[:-1]
    return log


def with_guessed_epochs(log: Log, before: int, known: Sequence[int] = ()) -> Log:
    """Return the log as a replica sees it that counts each gap to the epoch before, unless its own is `known`."""
    seen = []
    for entry in log:
        if entry.value is not None or entry.epoch in known:
            before = entry.epoch
        seen.append(Entry(before, entry.value))
    return tuple(seen)
