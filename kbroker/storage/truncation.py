"""`Truncation`: cuts a follower's log while the loop serves others. After a failover thousands may run at once.

What must be on the disk before the cut is synced by threads, with one retirement of the journal and one checkpoint
for all logs. None of it changes a record, so a truncation can be cancelled until the cut itself, which is one step.
The next flush syncs the cut.
"""

from __future__ import annotations

from contextlib import closing
from functools import partial

from kbroker.cooperative import Done, Job, Resume, RoundRobin, Steps, wait
from kbroker.errors import KafkaError
from kbroker.seams import NotOpened
from kbroker.storage.derived.producers import ProducerStates
from kbroker.storage.log import PartitionLog
from kbroker.storage.segments import scan


class Truncation:
    """Removes the records from `offset` on; with `restart` all records, and the log begins at `offset`.

    Nothing is appended to the log until `done` or `cancel` is called.
    """

    def __init__(
        self, log: PartitionLog, offset: int, *, restart: bool, steps: RoundRobin, done: Done
    ) -> None:
        self._log = log
        self._offset = offset
        self._turns = steps
        self._job = Job(
            self._cut(restart=restart or offset < log.start),
            done,
            expected=(KafkaError, OSError, scan.Damaged),
        )

    def begin(self) -> None:
        """Begin; call it once."""
        self._job.start()

    def cancel(self) -> None:
        """Leave the records as they are. `done` is not called."""
        self._job.cancel()

    def _cut(self, *, restart: bool) -> Steps[None]:
        log, offset, context = self._log, self._offset, self._log.context
        log.unsynced.skip_journal()
        yield wait(context.journal.retire_entries_of, log.topic_id, log.tp.partition)
        point = min(offset, log.saved_start) if restart else offset
        yield wait(context.checkpoints.lower_in_background, log.tp, point)
        if (
            not restart
        ):  # a restart that is cancelled needs the snapshots: they know the producers of deleted records
            log.derived.snapshots().remove_beyond(offset)
            if context.fsync:
                yield self._sync_folder
                log.derived.snapshots().removals_synced()
        yield self._turns.next_turn  # behind the cuts of other logs, one in each turn of the loop
        if restart:
            log.restart_at(offset)
        else:
            producers = yield from self._producers()
            log.truncate_to(offset, producers=producers, sync=False)
        log.flush_cut()

    def _sync_folder(self, resume: Resume) -> None:
        """Sync the log's folder in a thread. A failed fsync counts even if the truncation was cancelled meanwhile."""
        log = self._log

        def synced(_: None, error: BaseException | None) -> None:
            if error is not None and not isinstance(error, FileNotFoundError | NotOpened):
                log.health.fsync_failed(error)
            resume(None, error)

        log.context.threads.run(partial(log.context.disk.sync_dir, log.folder), synced)

    def _producers(self) -> Steps[ProducerStates | None]:
        """Return the producers' state at the new end (rule 19a). None: the log has to read it."""
        log = self._log
        if log.transactions is None and (known := log.producers.before(self._offset)) is not None:
            return known
        if log.written < self._offset:
            return None
        segments = list(log.segments)
        with closing(log.derived.snapshots().load(log.segments, self._offset)) as loading:
            while segments == log.segments:
                try:
                    next(loading)
                except StopIteration as end:
                    loaded: ProducerStates = end.value
                    return loaded
                yield self._turns.next_turn
        return None
