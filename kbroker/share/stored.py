"""The stored state of a share partition, and the rule by which two versions of it are merged. Pure."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable
from operator import itemgetter
from typing import Final, NamedTuple

# The states of a record, with Kafka's numbers. ACQUIRED is never stored.
AVAILABLE: Final = 0
ACQUIRED: Final = 1
ACKNOWLEDGED: Final = 2
ARCHIVING: Final = 3  # never delivered again; its dead letter is not written yet
ARCHIVED: Final = 4
COMPLETE: Final = (ACKNOWLEDGED, ARCHIVED)

NO_START: Final = -1  # `share.auto.offset.reset` decides at the first fetch

_first_of = itemgetter(0)
_last_of = itemgetter(1)


class ShareKey(NamedTuple):
    """A share partition: one partition as one group reads it."""

    group_id: str
    topic_id: bytes
    partition: int


class Span(NamedTuple):
    """Neighbouring records with the same state and delivery count."""

    first: int
    last: int
    state: int
    deliveries: int


class StoredState(NamedTuple):
    """The state of a share partition that outlives its leader. A record in no span has never been acknowledged."""

    state_epoch: int  # rises when the start offset is reset
    leader_epoch: int  # of the leader that has opened it; -1 if none has
    start: int  # all records below it are acknowledged or archived
    spans: list[Span]  # in order, from `start` on
    snapshot_epoch: int = 0
    created_ms: int = 0

    @property
    def complete(self) -> int:
        """The records from `start` on that are acknowledged or archived."""
        return sum([span.last - span.first + 1 for span in self.spans if span.state in COMPLETE])

    @property
    def has_archiving(self) -> bool:
        """Whether a record waits for its dead letter."""
        return any(span.state == ARCHIVING for span in self.spans)

    def lag(self, end: int) -> int:
        """Return the records below `end` that the group has yet to process."""
        return max(0, end - self.start - self.complete)

    def updated(self, start: int, spans: Iterable[Span]) -> StoredState:
        """Return the state after a write. A write that comes twice, or late, takes nothing back."""
        start = max(start, self.start)
        return self._replace(start=start, spans=merged(self.spans, spans, start))


def merged(spans: list[Span], others: Iterable[Span], start: int) -> list[Span]:
    """Return the spans from `start` on, with the further state for each record that both have.

    `spans` are in order and do not overlap; `others` may.
    """
    spans = list(spans)
    for other in others:
        if other.last >= start:
            _overlay(spans, other)
    joined: list[Span] = []
    for span in spans:
        if span.last < start:
            continue
        if joined and joined[-1].last + 1 == span.first and joined[-1][2:] == span[2:]:
            joined[-1] = _part(span, joined[-1].first, span.last)
        else:
            joined.append(span if span.first >= start else _part(span, start, span.last))
    return joined


def _overlay(spans: list[Span], new: Span) -> None:
    begin = bisect_left(spans, new.first, key=_last_of)
    end = bisect_right(spans, new.last, key=_first_of)
    parts: list[Span] = []
    at = new.first
    for old in spans[begin:end]:
        first, last = max(old.first, at), min(old.last, new.last)
        parts += (
            _part(old, old.first, first - 1),
            _part(new, at, first - 1),
            _part(max(old, new, key=_progress), first, last),
            _part(old, last + 1, old.last),
        )
        at = last + 1
    parts.append(_part(new, at, new.last))
    spans[begin:end] = [part for part in parts if part.first <= part.last]


def _progress(span: Span) -> tuple[bool, int, int]:
    return span.state != AVAILABLE, span.deliveries, span.state


def _part(span: Span, first: int, last: int) -> Span:
    return Span(first, last, span.state, span.deliveries)
