"""Decides where a log starts and ends, from what a start has expected of it and what it has found. Pure.

| found | an only copy | a replica that others can repair |
|---|---|---|
| no segment | begins empty behind all offsets that it gave | the same, by the checkpoints |
| less than was flushed | goes on behind the flushed offsets | is reported, and claims no offset of its journal |
| damage among flushed batches | keeps the bytes, goes on in a new segment | the same below its recovery point |
| an end below its start | serves all; without records it restarts there | serves all, is reported |
| a hole between segments | serves the rest | is reported |
"""

from __future__ import annotations

from enum import Enum, auto
from typing import NamedTuple


class Role(Enum):
    """The other sources of a log's records."""

    ONLY_COPY = auto()
    REPLICA = auto()  # the cluster is told of a loss, and the checkpoints stay as its evidence
    REPORTED = auto()  # a replica that is opened again after that


class Expected(NamedTuple):
    """All that the files beside a log's segments say of it."""

    role: Role
    clean: bool  # the last run has ended with a clean stop
    point: int  # the recovery point
    start: int  # the saved log start offset
    reached: int  # the highest offset of any checkpoint
    journalled: int  # the journal has flushed batches up to here
    gaps: bool  # offsets may be missing between batches
    compacted_to: int  # none may be missing before a segment that begins above this offset
    adopted: bool = False  # Kafka wrote the log, so the saved start offset may be below its first segment

    @property
    def flushed(self) -> int:
        """The offset that the log must reach. A replica can fetch what only its journal has known."""
        return max(self.point, self.journalled) if self.role is Role.ONLY_COPY else self.point

    @property
    def kept_below(self) -> int:
        """The offset below which a fault is damage, and is never cut."""
        return max(self.flushed, self.start) if self.role is Role.ONLY_COPY else self.flushed


class Found(NamedTuple):
    """The state of a log's segments, after a torn tail was cut."""

    first: int | None = None  # the base offset of the first segment; None: there is none
    end: int = 0  # the offset behind the last whole batch
    has_bytes: bool = False
    checked: bool = False  # the batches from the recovery point on were read
    damaged_at: int | None = None  # the offset of the last damage that was kept
    ends_damaged: bool = False  # the last segment has damage
    stopped_at: int = 0  # a clean stop had flushed this far
    hole_at: int | None = None  # the first offset that is missing between segments, and not by compaction


class Action(Enum):
    """The way in which a log goes on."""

    SERVE = auto()
    ROLL = auto()  # in a new segment at its end
    RESTART = auto()  # in place of its empty segment, at its start
    BEGIN_EMPTY = auto()  # its first write makes the segment


class Loss(Enum):
    """A sign that a log lacks records which were flushed."""

    DAMAGE = auto()
    ENDS_EARLY = auto()
    ENDS_BEFORE_START = auto()
    HOLE = auto()


class Verdict(NamedTuple):
    """The action, the log's offsets after it, and its losses."""

    action: Action
    start: int
    end: int
    losses: tuple[Loss, ...] = ()
    # Only the journal has shown a loss: a checkpoint must follow before that is erased.
    needs_point: bool = False


def decide(expected: Expected, found: Found) -> Verdict:
    """Return the verdict on one log."""
    is_replica, end = expected.role is Role.REPLICA, found.end
    if found.checked or expected.role is Role.ONLY_COPY:
        end = max(end, expected.kept_below if found.ends_damaged else expected.flushed)
    flushed = max(expected.point, expected.journalled, found.stopped_at if is_replica else 0)
    losses = (Loss.DAMAGE,) * (found.damaged_at is not None) + (Loss.ENDS_EARLY,) * (found.end < flushed)
    last_fault = end - 1 if end > found.end else found.damaged_at
    needs_point = last_fault is not None and expected.point <= last_fault < expected.flushed
    if found.first is None:
        if reached := max(expected.reached, end):
            return Verdict(Action.BEGIN_EMPTY, reached, reached, (Loss.ENDS_EARLY,), needs_point)
        return Verdict(Action.SERVE, 0, 0, losses)
    if not found.has_bytes and _restarts(expected, found, end):
        return Verdict(Action.RESTART, expected.start, expected.start, losses if is_replica else ())
    start = found.first if found.has_bytes else end
    if expected.start > end:  # its end is lost, or the start is another log's
        losses += (Loss.ENDS_BEFORE_START,)
    else:
        start = max(start, expected.start)
        losses += (Loss.HOLE,) * (is_replica and found.hole_at is not None)
    action = Action.ROLL if end > found.end or found.ends_damaged else Action.SERVE
    return Verdict(action, start, end, losses, needs_point)


def _restarts(expected: Expected, found: Found, end: int) -> bool:
    """Tell whether the saved start counts, and not the name of a log's one empty segment."""
    if expected.role is Role.REPLICA:
        # A follower began anew and did not save its start, or the segments before this one are lost.
        return not expected.clean and expected.point <= expected.start < found.end
    return expected.start > end
