"""The offsets that a send covers, as they are kept in its form and with its change.

A send takes several rounds, and its later records have not been read when its form is submitted. So two sends are
compared by their offset ranges, which cover the whole selection, instead of by their records.
"""

from __future__ import annotations

import re
from collections.abc import Iterable

_Range = tuple[int, int, int]  # a partition, its first offset, and the offset after its last
_RANGE = re.compile(r"([0-9]{1,10}):([0-9]{1,19})-([0-9]{1,19})")


class OffsetRanges:
    """A set of offsets in the partitions of one topic. As text, it looks like "0:5-12 2:0-3"."""

    def __init__(self, ranges: Iterable[_Range]) -> None:
        self._ranges: list[_Range] = []
        for partition, start, stop in sorted(each for each in ranges if each[1] < each[2]):
            if self._ranges and (last := self._ranges[-1])[0] == partition and start <= last[2]:
                self._ranges[-1] = partition, last[1], max(last[2], stop)
            else:
                self._ranges.append((partition, start, stop))

    @classmethod
    def parse(cls, text: str) -> OffsetRanges:
        """Return the ranges in a text. Words that are not ranges are ignored."""
        matches = map(_RANGE.fullmatch, text.split())
        return cls((int(each[1]), int(each[2]), int(each[3])) for each in matches if each)

    def __str__(self) -> str:
        return " ".join(f"{partition}:{start}-{stop}" for partition, start, stop in self._ranges)

    def __or__(self, other: OffsetRanges) -> OffsetRanges:
        return OffsetRanges(self._ranges + other._ranges)

    @property
    def count(self) -> int:
        """The number of offsets."""
        return sum(stop - start for _, start, stop in self._ranges)

    @property
    def ends(self) -> dict[int, int]:
        """The offset after the last range of each partition."""
        return {partition: stop for partition, _, stop in self._ranges}

    def count_shared(self, other: OffsetRanges) -> int:
        """Return the number of offsets that are in both sets."""
        return self.count + other.count - (self | other).count
