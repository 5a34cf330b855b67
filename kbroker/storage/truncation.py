"""`Truncation`: cuts a follower's log while the loop serves others. After a failover thousands may run at once.

What must be on the disk before the cut is synced by threads, with one retirement of the journal and one checkpoint
for all logs. None of it changes a record, so a truncation can be cancelled until the cut itself, which is one step.
The next flush syncs the cut.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial

from kbroker.cooperative import RoundRobin, Work
from kbroker.errors import KafkaError
from kbroker.seams import NotOpened
from kbroker.storage import scan
from kbroker.storage.derived.producers import ProducerStates
from kbroker.storage.log import PartitionLog


class Truncation:
    """Removes the records from `offset` on; with `restart` all records, and the log begins at `offset`.

    Nothing is appended to the log until `done` or `cancel` is called.
    """

    def __init__(
        self,
        log: PartitionLog,
        offset: int,
        *,
        restart: bool,
        steps: RoundRobin,
        done: Callable[[BaseException | None], None],
    ) -> None:
        self._log = log
        self._offset = offset
        self._restart = restart or offset < log.start
        self._steps = steps
        self._done = done
        self._cancelled = False

    def begin(self) -> None:
        """Have the log's entries in the journal retired, then lower the recovery point."""
        log = self._log
        log.skip_journal()
        log.context.journal.retire_entries_of(log.topic_id, log.tp.partition, self._entries_retired)

    def _entries_retired(self, error: BaseException | None) -> None:
        if self._cancelled:
            return
        if error is not None:
            return self._done(error)
        log = self._log
        point = min(self._offset, log.saved_start) if self._restart else self._offset
        log.context.checkpoints.lower_in_background(log.tp, point, self._point_lowered)

    def cancel(self) -> None:
        """Leave the records as they are. `done` is not called."""
        self._cancelled = True

    def _point_lowered(self, error: BaseException | None) -> None:
        if self._cancelled:
            return
        if error is not None:
            return self._done(error)
        log = self._log
        # if it is cancelled, the snapshots are needed: they know the producers of deleted records
        if self._restart:
            return self._steps.add_last(self._cut())
        try:
            log.derived.snapshots().remove_beyond(self._offset)
        except OSError as failed:
            return self._done(failed)
        if log.context.fsync:
            log.context.threads.run(partial(log.context.disk.sync_dir, log.folder), self._snapshots_gone)
        else:
            self._steps.add_last(self._cut())

    def _snapshots_gone(self, _: None, error: BaseException | None) -> None:
        if error is not None and not isinstance(error, FileNotFoundError | NotOpened):
            self._log.health.fsync_failed(error)
        if self._cancelled:
            return
        if error is not None:
            return self._done(error)
        self._log.derived.snapshots().removals_synced()
        self._steps.add_last(self._cut())

    def _cut(self) -> Iterator[None]:
        yield  # behind the cuts of other logs, one in each turn of the loop
        log = self._log
        try:
            producers = None if self._restart or self._cancelled else (yield from self._producers())
            if self._cancelled:
                return
            if self._restart:
                log.restart_at(self._offset)
            else:
                log.truncate_to(self._offset, producers=producers, sync=False)
        except (KafkaError, OSError, scan.Damaged) as error:
            return self._done(error)
        log.flush_cut()
        self._done(None)

    def _producers(self) -> Work[ProducerStates | None]:
        """Return the producers' state at the new end (rule 19a). None: the log has to read it."""
        log = self._log
        if log.transactions is None and (known := log.producers.before(self._offset)) is not None:
            return known
        if log.written < self._offset:
            return None
        segments = list(log.segments)
        loading = log.derived.snapshots().load(log.segments, self._offset)
        try:
            while not self._cancelled and segments == log.segments:
                next(loading)
                yield None
        except StopIteration as end:
            loaded: ProducerStates = end.value
            return loaded
        loading.close()
        return None
