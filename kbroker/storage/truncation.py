"""`Truncation`: cuts a follower's log while the loop serves others. After a failover thousands may run at once.

What must be on the disk before the cut is synced by threads, with one retirement of the journal and one checkpoint
for all logs. None of it changes a record, so a truncation can be cancelled until the cut itself, which is one step.
The next flush syncs the cut.
"""

from __future__ import annotations

from functools import partial

from kbroker.cooperative import PAUSE, Done, Job, Places, Resume, Steps, as_long_as, wait
from kbroker.errors import KafkaError
from kbroker.seams import NotOpened
from kbroker.storage.derived.producers import ProducerStates
from kbroker.storage.log import PartitionLog
from kbroker.storage.segments import scan


class Truncation:
    """Removes the records from `offset` on; with `restart` all records, and the log begins at `offset`.

    Nothing is appended to the log until `done` or `cancel` is called.
    """

    def __init__(self, log: PartitionLog, offset: int, *, restart: bool, cuts: Places, done: Done) -> None:
        self._log = log
        self._offset = offset
        self._cuts = cuts
        self._job = Job(
            self._cut(restart=restart or offset < log.start),
            cuts.queue,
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
        yield from self._cuts.take()  # one cut in each iteration of the loop; the others do not fill the queue
        self._cuts.leave()
        yield PAUSE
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
        if log.readable < self._offset:
            return None
        segments = list(log.segments)
        loading = log.derived.snapshots().load(log.segments, self._offset)
        return (yield from as_long_as(lambda: segments == log.segments, loading))
