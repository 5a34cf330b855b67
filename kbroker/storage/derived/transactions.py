"""The transactions of one log: the open ones, the aborted ones, and the offset below which all are decided.

A function of the log's batches, like the producers' state, of which the open transactions are a view in the order of
their offsets. A log without transactions has no such object. Knows batches and offsets; files are `transaction_files`'.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, NamedTuple

from kbroker.protocol.markers import ABORT, marker_in
from kbroker.protocol.records import CONTROL
from kbroker.storage.derived.aborted import AbortedIndex, AbortedTxn
from kbroker.storage.segments.segment import OFFSET_MAX

if TYPE_CHECKING:
    from kbroker.protocol.records import RecordBatch


class EndedTransaction(NamedTuple):
    """A transaction that ended, and whose end marker may still be truncated."""

    producer_id: int
    first: int
    marker: int


class Transactions:
    """The transactions of one log.

    Below `first_undecided` every transaction is decided for good, as far as the last watermark given to `note_watermark`
    reaches.
    """

    __slots__ = ("_ended", "aborted", "first_undecided", "names_new", "open", "saved_to", "unsaved")

    def __init__(self, begun: Mapping[int, int] | None = None, *, saved_to: int = 0) -> None:
        # producer -> offset of the first record; the oldest first, which is asked for again and again
        self.open = _in_order(begun or {})
        self._ended: list[
            EndedTransaction
        ] = []  # in the order of their markers, none of them below the watermark
        self.aborted = AbortedIndex()
        # The index files say the same of all markers below this offset. Beyond it they may lack some or, where `unsaved`,
        # have some that are gone.
        self.saved_to = saved_to
        self.unsaved = False
        self.names_new = False  # a file was made whose name may not be on the disk
        self.first_undecided = OFFSET_MAX
        self._look()

    def __bool__(self) -> bool:
        """Whether there are transactions to remember, or files to write."""
        return bool(self.open or self._ended or self.aborted or self.unsaved)

    # -- what the log takes

    def note_batch(self, batch: RecordBatch, base: int) -> None:
        """Take note of a transactional batch, of records or with an end marker, that was appended at offset `base`."""
        if not batch.attributes & CONTROL:
            self.began(batch.producer_id, base)
        else:
            marker = marker_in(batch.view)
            self.ended(batch.producer_id, base, aborted=marker is not None and marker.kind == ABORT)

    def began(self, producer_id: int, offset: int) -> None:
        """Take note of a producer's transactional records at `offset`: they open a transaction if none is open."""
        if producer_id not in self.open:
            self.open[producer_id] = offset

    def ended(self, producer_id: int, marker: int, *, aborted: bool) -> None:
        """End a producer's transaction by its end marker at offset `marker`. Does nothing when none is open."""
        first = self.open.pop(producer_id, None)
        if first is None:
            return
        self._ended.append(EndedTransaction(producer_id, first, marker))
        if aborted:
            stable = next(iter(self.open.values()), marker + 1)
            self.aborted.add(AbortedTxn(producer_id, first, marker, stable))
            self.unsaved = True

    # -- the index files

    def take_index(self, index: AbortedIndex, *, saved_to: int, unsaved: bool) -> None:
        """Take over the aborted transactions that the files and the batches say."""
        self.aborted = index
        self.saved_to, self.unsaved = saved_to, unsaved

    def index_saved(self, end: int, *, names_new: bool) -> None:
        """Take note that the files are written up to offset `end`. `names_new`: a file was made."""
        self.saved_to, self.unsaved = end, False
        self.names_new |= names_new

    def compacted(self, first: int, after: int, markers: frozenset[int]) -> None:
        """Keep only these markers from offset `first` to below `after`. Compaction has written their segment's file."""
        self.unsaved |= bool(self.aborted.between(first, after))  # its checksum
        self.aborted.keep(first, after, markers)

    def names_saved(self) -> bool:
        """Take note that the names of new files are about to be synced. False: there are none."""
        names_new, self.names_new = self.names_new, False
        return names_new

    # -- what is decided

    def note_watermark(self, watermark: int) -> None:
        """Take note of the high watermark: end markers below it cannot be truncated any more."""
        if self._ended:
            self._ended = [each for each in self._ended if each.marker >= watermark]
        self._look()

    def _look(self) -> None:
        first = next(iter(self.open.values()), OFFSET_MAX)
        for each in self._ended:
            if each.first < first:
                first = each.first
        self.first_undecided = first

    # -- what the log loses

    def cut(self, end: int) -> None:
        """Forget the records from offset `end` on; a transaction whose end marker was among them is open again."""
        begun = {producer_id: first for producer_id, first in self.open.items() if first < end}
        while self._ended and self._ended[-1].marker >= end:
            again = self._ended.pop()
            if again.first < end:
                begun[again.producer_id] = again.first
        self.reopen(begun)
        if self.aborted.truncate(end):
            self.unsaved = True
        self.saved_to = min(self.saved_to, end)

    def reopen(self, begun: Mapping[int, int]) -> None:
        """Replace the open transactions (producer id -> first offset)."""
        self.open = _in_order(begun)
        self._look()


def _in_order(begun: Mapping[int, int]) -> dict[int, int]:
    return dict(sorted(begun.items(), key=lambda item: item[1]))
