"""`Generation`: the segments that have live entries in one file of the journal. `NewGroup` adds to them. Pure."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final
from uuid import UUID

from kbroker.storage.journal.format import BLOCK_BYTES, ENTRY_HEAD_BYTES, ENTRY_PLACE, PLACED_ENTRY

if TYPE_CHECKING:
    from kbroker.storage.journal.segment_syncs import JournalledLog
    from kbroker.storage.segments.segment import Segment

# For each entry. A name of an uncompiled module is looked up at each use.
_pack_entry: Final = PLACED_ENTRY.pack
_ENTRY_HEAD_BYTES: Final[int] = ENTRY_HEAD_BYTES


class Generation:
    """The live groups of one file."""

    __slots__ = ("began", "end", "number", "offsets", "places", "segments")

    def __init__(self, number: int, began: float) -> None:
        self.number = number  # of the file
        self.began = began
        self.end = BLOCK_BYTES  # the position of the next group
        self.segments: dict[Segment, JournalledLog] = {}
        self.places: dict[Segment, bytes] = {}  # the beginning of a segment's entries
        # by topic id and partition: where a log's entries begin
        self.offsets: dict[tuple[UUID, int], int] = {}

    def extend_to(self, end: int) -> None:
        """Take note of a group that ends at this position."""
        self.end = end

    def forget_entries(self) -> None:
        """Forget the segments and logs, whose entries are void."""
        self.segments, self.offsets = {}, {}


class NewGroup:
    """Collects the entries that one sync is to make durable."""

    __slots__ = ("_generation", "parts", "room", "size")

    def __init__(self, generation: Generation, room: int) -> None:
        self._generation = generation
        self.room = room  # bytes for the batches of the next entry
        self.parts: list[bytes] = []
        self.size = 0

    def add(
        self, log: JournalledLog, segment: Segment, position: int, end: int, batches: list[bytes], size: int
    ) -> None:
        """Add `size` bytes of batches, which lie at `position` of a segment and end before offset `end`.

        All that the log has before `position` is durable (rule J1).
        """
        generation = self._generation
        place = generation.places.get(segment)
        if place is None:
            generation.segments[segment] = log
            generation.offsets.setdefault((log.topic_id, log.tp.partition), log.flushed)
            place = generation.places[segment] = ENTRY_PLACE.pack(
                log.topic_id.bytes, log.tp.partition, segment.base
            )
        self.parts.append(_pack_entry(place, position, end, size))
        self.parts += batches
        self.size += _ENTRY_HEAD_BYTES + size
        self.room -= _ENTRY_HEAD_BYTES + size
