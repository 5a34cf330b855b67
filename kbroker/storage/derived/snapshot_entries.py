"""`SnapshotEntries`: the entries of a partition's next producer snapshot, encoded ahead of it.

A segment rolls in one step of the loop, which has no time to encode very many producers. Knows of an entry only its
size, and that it begins with its producer id.
"""

from __future__ import annotations

from typing import Final

ENTRY_BYTES: Final = 46
_ID_BYTES: Final = 8
# An entry is searched in its bucket, since an index would take more memory than the entries. A prime spreads the ids of
# producers that take partitions in turn. With a million producers, a bucket has 11 KB.
_BUCKETS: Final = 4093
_BUCKETS_PER_PART: Final = 128
PARTS: Final = 32


class SnapshotEntries:
    """A hash table of encoded entries, by producer id."""

    __slots__ = ("_buckets", "outdated")

    def __init__(self) -> None:
        self._buckets = [bytearray() for _ in range(_BUCKETS)]
        self.outdated: set[int] = (
            set()
        )  # producers that have come, changed or gone since their last `replace`

    def add(self, producer_id: int, entry: bytes) -> None:
        """Add the entry of a producer that has none."""
        self._buckets[producer_id % _BUCKETS].extend(entry)

    def replace(self, producer_id: int, entry: bytes) -> None:
        """Set a producer's entry. An empty one removes it."""
        bucket, key = (
            self._buckets[producer_id % _BUCKETS],
            producer_id.to_bytes(_ID_BYTES, "big", signed=True),
        )
        at = bucket.find(key)
        while at > 0 and at % ENTRY_BYTES:  # another field has the same bytes
            at = bucket.find(key, at + 1)
        if at < 0:
            bucket.extend(entry)
        else:
            bucket[at : at + ENTRY_BYTES] = entry

    def part(self, number: int) -> bytes:
        """Return one of the PARTS that make all entries."""
        first = number * _BUCKETS_PER_PART
        return b"".join(self._buckets[first : first + _BUCKETS_PER_PART])
