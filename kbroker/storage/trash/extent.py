"""`Extent`: the offsets and sizes of a deleted topic's replica, which its folder's name stores."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import pairwise
from typing import TYPE_CHECKING, NamedTuple, Protocol

if TYPE_CHECKING:
    from kbroker.storage.segments.segment import Segment


class DeletedLog(Protocol):
    """The part of a `PartitionLog` that an `Extent` describes."""

    @property
    def start(self) -> int: ...

    @property
    def flushed(self) -> int: ...

    @property
    def written(self) -> int: ...

    @property
    def size(self) -> int: ...

    @property
    def segments(self) -> Sequence[Segment]: ...


class Extent(NamedTuple):
    """The records of a kept replica."""

    start: int  # the log start offset
    first: int  # above `start` once a restore has dropped the segments that it copied
    synced: int  # a power cut just after the deletion may have lost the records from this offset on
    end: int
    closed_bytes: int  # the size of the segments with records from `first` on, except the last segment
    size_bytes: int

    @classmethod
    def of(cls, log: DeletedLog, limit: int) -> Extent:
        """Return the extent of a log's records below `limit`. It includes every record that was acknowledged."""
        start = log.start
        end = max(start, min(log.written, limit))
        closed_bytes = sum(each.size for each, after in pairwise(log.segments) if after.base > start)
        return cls(start, start, max(start, min(log.flushed, end)), end, closed_bytes, log.size)

    def __str__(self) -> str:
        return ".".join(map(str, self))
