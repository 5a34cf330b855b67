"""`PartitionQueue`: one partition's unacknowledged records in a `Producer`, and the `Batch` that it has in flight.

Invariants
----------
- A queue has at most one batch, which holds its first bodies. They stay in the queue until the batch is acknowledged.
- The sequence number advances only with an acknowledgement, so a rebuilt batch begins at the same number.
"""

from __future__ import annotations

from collections import deque
from itertools import islice
from typing import Final

from kbroker.client.producing.bodies import Body, halves, join_first
from kbroker.protocol.records import NO_PRODUCER_ID, NO_SEQUENCE

SEQUENCE_END: Final = 1 << 31
# The approximate memory overhead of each queued `Body`, and of each record's input line number.
BODY_OVERHEAD_BYTES: Final = 300
LINE_OVERHEAD_BYTES: Final = 40


class Batch:
    """A record batch in flight. `data` is what every attempt sends, and `joined` is the number of bodies in it."""

    __slots__ = ("body", "data", "joined", "may_be_stored", "partition")

    def __init__(self, partition: int, body: Body, joined: int, data: bytes) -> None:
        self.partition, self.body, self.joined, self.data = partition, body, joined, data
        self.may_be_stored = False  # an attempt was sent and not clearly rejected


class PartitionQueue:
    """One partition's unacknowledged records, in order."""

    def __init__(self, partition: int, *, joined_max: int | None) -> None:
        self.partition = partition
        self.joined_max = joined_max  # the maximum number of `Body` items per batch, or None for all that fit
        self.memory_bytes = 0  # the approximate memory that the queued records use
        self.sent = 0
        self.error: BaseException | None = None  # the failure after which nothing is sent to the partition
        self._bodies: deque[Body] = deque()
        self._batch: Batch | None = None
        self._sequence = 0
        self._first_dropped_line: int | None = None
        self._last_possibly_stored_line = 0  # among the earlier batches

    @property
    def first_unacknowledged_line(self) -> int | None:
        """The first input line that is queued or was dropped, or None."""
        return self._bodies[0].lines[0] if self._bodies else self._first_dropped_line

    @property
    def last_possibly_stored_line(self) -> int:
        """The last input line that was sent and not clearly rejected, or 0 if there is none."""
        batch = self._batch
        if batch is None or not batch.may_be_stored:
            return self._last_possibly_stored_line
        return max(self._last_possibly_stored_line, batch.body.lines[-1])

    def append(self, body: Body) -> None:
        """Queue encoded records."""
        self._bodies.append(body)
        self.memory_bytes += _memory_of(body)

    def next_batch(self, size_bytes_max: int, codec: int, producer: tuple[int, int]) -> Batch:
        """Return a batch of as many queued records as fit, which replaces a rejected batch."""
        body, joined = join_first(islice(self._bodies, self.joined_max), size_bytes_max)
        sequence = NO_SEQUENCE if producer[0] == NO_PRODUCER_ID else self._sequence
        self._last_possibly_stored_line = self.last_possibly_stored_line
        batch = self._batch = Batch(self.partition, body, joined, body.sealed(codec, producer, sequence))
        return batch

    def acknowledge(self, batch: Batch) -> None:
        """Remove the records of the batch in flight."""
        self._last_possibly_stored_line = self.last_possibly_stored_line
        self._batch = None
        self._sequence = (self._sequence + batch.body.records) % SEQUENCE_END
        self.sent += batch.body.records
        for _ in range(batch.joined):
            self.memory_bytes -= _memory_of(self._bodies.popleft())

    def split_first(self) -> None:
        """Replace the first body with its halves."""
        first, second = halves(self._bodies[0])
        self.memory_bytes += _memory_of(first) + _memory_of(second) - _memory_of(self._bodies.popleft())
        self._bodies.extendleft((second, first))

    def drop(self) -> None:
        """Discard the queued records, and remember the first of their lines."""
        self._first_dropped_line = self.first_unacknowledged_line
        self._bodies.clear()
        self.memory_bytes = 0


def _memory_of(body: Body) -> int:
    return len(body.encoded) + BODY_OVERHEAD_BYTES + LINE_OVERHEAD_BYTES * body.records
