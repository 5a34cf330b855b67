"""`RecordCount`: decides when `wait_for_records` has enough records, without reading the topic at every check.

A check normally asks only for the end offsets. Each new offset holds at most one record, so nothing is read while there
are too few offsets. Markers and aborted records have offsets too, so new offsets are then read once, and their records
are counted. Compaction and retention can make that count too high, but never too low. Once it suffices, the whole topic
is read again, so that the result is exactly that of `records`.
"""

from __future__ import annotations

from collections.abc import Callable

from kbroker.errors import KafkaError
from kbroker.testing.isolation import Bookmark, first_offset
from kbroker.testing.record import Record

__tracebackhide__ = True


class RecordCount:
    """Counts the records after `since`, up to `wanted`. `read` returns all records after a bookmark."""

    def __init__(
        self, read: Callable[[Bookmark | None], list[Record]], since: Bookmark | None, wanted: int
    ) -> None:
        self._read, self._since, self._wanted = read, since, wanted
        self.found: list[Record] = []  # the result of the last complete read
        self.missing = ""  # the message of that read, if the topic or partition did not exist
        self._checks = 0
        # At most `_count` records come before `_position`, which is None until records have been counted.
        self._position: Bookmark | None = None
        self._count = 0

    def has_enough(self, read_ends: Callable[[], Bookmark]) -> bool:
        """Return whether there are enough records, which are then in `found`."""
        self._checks += 1
        if self._checks == 1:  # the records are often there already
            return self._read_all()
        try:
            return self._has_enough_before(read_ends())
        except KeyError:
            self._position, self._count = None, 0
            return False
        except (KafkaError, ConnectionError):  # a complete read waits for new leaders, or raises the error
            return self._read_all()

    def read_if_outdated(self) -> bool:
        """Update `found` after the last check has failed, and return whether it has enough records after all."""
        return self._checks > 1 and self._read_all()

    def _has_enough_before(self, bookmark: Bookmark) -> bool:
        topic_id, ends = bookmark
        if self._position and (
            self._position[0] != topic_id
            or any(end < old for end, old in zip(ends, self._position[1], strict=False))
        ):  # the topic was created again, or has lost its newest records
            self._position, self._count = None, 0
        firsts = [
            max(first_offset(each, topic_id, index) for each in (self._since, self._position))
            for index in range(len(ends))
        ]
        unread = sum(max(end - first, 0) for first, end in zip(firsts, ends, strict=True))
        if self._count + unread < self._wanted:
            return False
        if self._position is not None:
            self._count += _count_before(self._read((topic_id, firsts)), ends)
            self._position = bookmark
            if self._count < self._wanted:
                return False
        is_enough = self._read_all()
        self._position, self._count = None if self.missing else bookmark, _count_before(self.found, ends)
        return is_enough

    def _read_all(self) -> bool:
        try:
            self.found, self.missing = self._read(self._since), ""
        except KeyError as error:
            self.found, self.missing = [], error.args[0]
        return len(self.found) >= self._wanted


def _count_before(records: list[Record], ends: list[int]) -> int:
    """Count the records before `ends`. A read also returns later records, which the next count includes."""
    limits: dict[int | None, int] = dict(enumerate(ends))
    return sum(each.offset < limits.get(each.partition, 0) for each in records)
