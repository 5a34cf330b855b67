"""`DerivedState`: the leader epochs, producer state and transactions of one log.

The log reports each of its changes here, so this state always matches the log's batches. The log is also responsible
for syncing the files that this module writes.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from kbroker.cooperative import Work, run_now
from kbroker.protocol.records import TRANSACTIONAL
from kbroker.storage.checkpoints.expected_files import checksums_of
from kbroker.storage.derived.epochs import EpochCache, load_epochs, recover_epochs
from kbroker.storage.derived.producers import ProducerStates, SentBatch
from kbroker.storage.derived.snapshots import Snapshots, took_batch
from kbroker.storage.segments.segment import OFFSET_MAX

if TYPE_CHECKING:
    from kbroker.protocol.records import RecordBatch
    from kbroker.seams import File
    from kbroker.storage.derived.aborted_pages import Pages
    from kbroker.storage.derived.transaction_files import TransactionFiles
    from kbroker.storage.derived.transactions import Transactions
    from kbroker.storage.log_folder import LogFolder
    from kbroker.storage.recovery.listing import FoundLog
    from kbroker.storage.segment_list import Segments


class DerivedState:
    """Loads, updates, rolls back and saves a log's derived state. In all methods, `end` is the log's end offset."""

    __slots__ = (
        "_epochs",
        "_epochs_below",
        "_folder",
        "_producers",
        "_segments",
        "_snapshots",
        "_taken_back",
        "last_epoch",
        "transactions",
    )

    def __init__(self, folder: LogFolder, segments: Segments) -> None:
        self._folder = folder
        self._segments = segments
        self._epochs: EpochCache | None = None
        self._epochs_below = OFFSET_MAX  # only the epochs that begin below this offset are loaded
        self.last_epoch = -1  # leader epoch of the newest batch, valid once the epochs are loaded
        self._producers: ProducerStates | None = None
        self._snapshots: Snapshots | None = None
        self._taken_back: list[SentBatch] | None = None
        self.transactions: Transactions | None = None  # None while the log has no transactions to track

    # -- loading

    def open_at(self, start: int, end: int) -> None:
        """Record the log's offsets at startup, so that `epochs` ignores the epochs of batches that the log does not have.

        Without fsync, a power cut can keep a newer epoch file and an older clean shutdown marker, and lose the batches
        that were appended in between. Recovery then has no reason to check the log.
        """
        # A log whose records were all deleted keeps its last epoch, which then begins at `end`.
        self._epochs_below = end if start < end else end + 1

    def epochs(self) -> EpochCache:
        """Return the leader epochs and their start offsets, loaded on first use."""
        epochs = self._epochs
        if epochs is None and self._folder.absent:
            epochs = self._epochs = EpochCache([])
        elif epochs is None:
            loading = load_epochs(
                self._folder.context.disk, self._folder.path, self._segments.all, self._epochs_below
            )
            epochs = self._epochs = run_now(loading)
            self.last_epoch = epochs.last
        return epochs

    def producers(self, end: int) -> ProducerStates:
        """Return the state of the producers, loaded on first use."""
        producers = self._producers
        if producers is None:
            producers = self._producers = run_now(self.snapshots().load(self._segments.all, end))
        return producers

    @property
    def producers_in_memory(self) -> int:
        """The number of producers whose state is loaded."""
        return 0 if self._producers is None else len(self._producers.producers)

    def snapshots(self) -> Snapshots:
        """Return the producer snapshots in the folder."""
        snapshots = self._snapshots
        if snapshots is None:
            snapshots = self._snapshots = Snapshots(self._folder)
        return snapshots

    def recover(self, found: FoundLog, flushed: int) -> Work[list[File]]:
        """Load the epochs and producers after recovery has checked the end of the log. Return the files to sync.

        `flushed` is the offset up to which the log is synced. If old producer snapshots are removed, one below this
        offset is kept.
        """
        folder, segments, trusted = self._folder, self._segments.all, found.trusted
        self._epochs = yield from recover_epochs(
            folder.context.disk, folder.path, segments, trusted, found.epochs
        )
        self.last_epoch = self._epochs.last
        self._snapshots = Snapshots(folder, found.snapshots)
        # Load the producers now instead of during a client's request, because this may read much of the log.
        self._producers = yield from self.snapshots().load(segments, found.end)
        return self.snapshots().replace_lost(self._producers, segments[-1].base, found.end, flushed=flushed)

    def load_transactions(self, found: FoundLog, *, start: int, gaps: bool) -> Work[None]:
        """Load the transactions. For a log without any, this normally reads only the newest producer snapshot."""
        segments, end = self._segments.all, found.end
        noted = None
        if not found.checked and end in found.snapshots[-1:]:
            noted = self.snapshots().transactions_at(end)
        if noted is None:
            if self._producers is None and segments and end > segments[0].base:
                self._producers = yield from self.snapshots().load(segments, end)
            states = self._producers or ProducerStates()
            noted = states.begun(), states.have_ended
        begun, have_ended = noted
        folder = self._folder
        is_expected = (
            checksums_of(folder.topic_id, folder.tp.partition) in folder.context.checkpoints.expected
        )
        if begun or have_ended or found.aborted or found.had_aborted or found.markers or is_expected:
            loading = self._transaction_files(end).load(
                found.aborted,
                begun,
                start=start,
                trusted=found.trusted,
                compacted=gaps,
                damaged=found.damaged_at is not None,
                has_snapshots=bool(found.snapshots),
            )
            self.transactions = (yield from loading) or None

    def _transaction_files(self, end: int) -> TransactionFiles:
        from kbroker.storage.derived.transaction_files import TransactionFiles

        return TransactionFiles(self._folder, self._segments, self.snapshots(), end)

    # -- appends

    def begin_epoch(self, epoch: int, base: int) -> None:
        """Record that the batch at offset `base` has a leader epoch that differs from `last_epoch`."""
        epochs = self.epochs()
        if epoch != epochs.last:
            assert epoch > epochs.last, f"{self._folder.tp}: epoch {epoch} after epoch {epochs.last}"
            epochs.assign(epoch, base)
        self.last_epoch = epoch

    def note_batch(self, batch: RecordBatch, base: int) -> None:
        """Record a batch with a producer id that was appended at offset `base`. The producers must already be loaded."""
        assert self._producers is not None
        took_batch(self._producers, batch, base)
        if batch.attributes & TRANSACTIONAL:
            transactions = self.transactions
            if transactions is None:
                from kbroker.storage.derived.transactions import Transactions

                # This is the first transaction to track, so the index files are up to date below `base`.
                transactions = self.transactions = Transactions(saved_to=base)
            transactions.note_batch(batch, base)

    def write_begins(self) -> None:
        """Record that a thread has started to write all batches appended so far."""
        if self._producers is not None:
            self._producers.write_begins()

    def write_ended(self) -> None:
        """Record that the write started by `write_begins` has succeeded."""
        if self._producers is not None:
            self._producers.write_ended()

    def mark_written(self) -> None:
        """Record that all batches appended so far are written."""
        if self._producers is not None:
            self._producers.mark_written()

    # -- rollbacks and truncations

    def drop_unwritten(self, end: int) -> None:
        """Roll back the batches that were not written. Reads no file."""
        self._roll_back(end)
        if self._producers is not None:
            self._taken_back = self._producers.unwritten(end)
            self._producers.take_back()

    def pop_taken_back(self) -> list[SentBatch]:
        """Return and clear the list of producer batches that the last `drop_unwritten` rolled back."""
        taken_back, self._taken_back = self._taken_back, None
        return taken_back or []

    def drop_unflushed(self, end: int) -> None:
        """Roll back the batches that a failed fsync may have lost. Reads no file."""
        self._roll_back(end)
        self._producers = None

    def prepare_truncation(self, end: int, known: ProducerStates | None) -> ProducerStates:
        """Durably remove the snapshots beyond `end`, and read everything that `truncate_to` needs.

        Call this before the log is truncated. Return the producer state at offset `end`. A caller that already has this
        state passes it as `known`, so that it is not read from the log.
        """
        if self.transactions is not None:
            self.transactions.prepare_cut(self._folder, end)
        self.snapshots().truncate_to(end)
        # Load the epochs now, because their file may list epochs that the truncation removes.
        self.epochs()
        if known is not None:
            return known
        if self._producers is not None and not self._producers.producers:
            return self._producers
        return run_now(self.snapshots().load(self._segments.all, end))

    def truncate_to(self, end: int, producers: ProducerStates) -> None:
        """Roll back to the end of a truncated log, with the result of `prepare_truncation`. Reads no file."""
        self._roll_back(end)
        self._producers = producers  # the producer state is truncated with the log (rule 19a)
        if self.transactions is not None:
            self.transactions.reopen(producers.begun())

    def _roll_back(self, end: int) -> None:
        if self._epochs is not None:
            self._epochs.truncate_to(end)
            self.last_epoch = self._epochs.last
        if self.transactions is not None:
            self.transactions.cut(end)

    def reset(self) -> None:
        """Clear the epochs, producers and transactions after all segments were removed."""
        self._epochs = EpochCache([], unsaved=True)
        self.last_epoch = -1
        self._producers = ProducerStates()
        self.transactions = None

    def adopt_producers(self, states: ProducerStates, end: int) -> File:
        """Replace the producers of an empty log. Return their snapshot, which is not synced."""
        self.snapshots().remove_beyond(end - 1)
        file = self.snapshots().take(states, end, flushed=end)
        self._producers = states
        return file

    # -- deletion, compaction and expiration

    def delete_before(self, start: int) -> None:
        """Take note that the segments below the log start offset `start` were removed."""
        if self.transactions is not None:
            self.transactions.delete_before(self._segments.all[0].base)
        self.epochs().delete_before(start)

    def compacted(self, first: int, after: int, aborted: Pages) -> None:
        """Record that compaction replaced the segments from offset `first` to below `after`.

        `aborted` is the new segment's index of aborted transactions.
        """
        if self.transactions is not None:
            self.transactions.compacted(self._segments.all, first, after, aborted)

    def expire_producers(self, now_ms: int) -> None:
        """Forget the producers that have been idle for `producer.id.expiration.ms`."""
        if self._producers is not None:
            self._producers.expire(now_ms - self._folder.context.producer_expiration_ms())

    # -- saving (each `save_` method returns the files that it wrote, which the caller must sync)

    @property
    def unsaved(self) -> bool:
        """Whether the leader epoch file or the index of aborted transactions is out of date on disk."""
        return (self._epochs is not None and self._epochs.unsaved) or (
            self.transactions is not None and self.transactions.unsaved
        )

    def save_transactions(self, end: int, *, flushed: int) -> list[File]:
        """Update the `.txnindex` files, and free the memory of older aborted transactions that are now saved."""
        transactions = self.transactions
        if transactions is None:
            return []
        files = self._transaction_files(end).save(transactions) if transactions.unsaved else []
        transactions.free_saved(self._segments.all, flushed)
        return files

    def save_producers(self, end: int, *, flushed: int, closing: bool = False) -> list[File]:
        """Write a producer snapshot if the producers are loaded, unless the log is `closing` and has one at `end`."""
        if self._producers is None or (closing and self.snapshots().offsets[-1:] == [end]):
            return []
        return [self.snapshots().take(self._producers, end, flushed=flushed)]

    def save_epochs(self) -> list[File]:
        """Write changed epochs to a temporary file. The caller must then call `saved` or `not_saved`."""
        if self._epochs is None or not self._epochs.unsaved or not self._segments.all:
            return []
        return [self._epochs.write(self._folder.context.disk, self._folder.path)]

    def saved(self) -> bool:
        """Finish a save once its files are synced, by renaming the epoch file. Return whether the folder must be synced."""
        names_new = self.transactions is not None and self.transactions.names_saved()
        if self._epochs is not None:
            names_new |= self._epochs.saved(self._folder.context.disk, self._folder.path)
        return names_new

    def not_saved(self) -> None:
        """Abandon the file that `save_epochs` wrote, because it may be wrong or not durable."""
        if self._epochs is not None:
            self._epochs.not_saved()
