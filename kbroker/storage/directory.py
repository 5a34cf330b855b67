"""One log directory: identity, lock, the logs in it, their deletion, the clean-shutdown marker.

Knows folders and files by Kafka's names; knows nothing of leaders, replicas or topics beyond their ids.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from threading import Lock as Mutex
from typing import TYPE_CHECKING, NamedTuple
from uuid import UUID

from kbroker.cooperative import Work, run_now
from kbroker.errors import StartError
from kbroker.model import TopicPartition, new_uuid
from kbroker.observe import logs
from kbroker.seams import Clock, Disk, Lock, NotOpened, Random, Threads
from kbroker.storage import presence
from kbroker.storage.checkpointer import Checkpointer
from kbroker.storage.checkpoints import EPOCHS_FILE, read_epochs, read_partition_metadata
from kbroker.storage.context import PRODUCER_EXPIRATION_MS, LogContext
from kbroker.storage.failures import passes
from kbroker.storage.flusher import Flusher
from kbroker.storage.folder import name_beside
from kbroker.storage.health import DirectoryHealth
from kbroker.storage.identity import (
    CLEAN_FILE,
    LOCK_FILE,
    UNKNOWN_EPOCH,
    Identity,
    claim,
    mark_clean,
    write_identity,
)
from kbroker.storage.indexes import IndexCache
from kbroker.storage.journal.format import FILES as JOURNAL_FILES
from kbroker.storage.journal.journal import JOURNAL_BYTES, Journal
from kbroker.storage.last_run import LastRun
from kbroker.storage.locks import NO_LOCKS
from kbroker.storage.log import PartitionLog
from kbroker.storage.offset_checkpoints import OffsetCheckpoints
from kbroker.storage.recovery_progress import RecoveryProgress
from kbroker.storage.removal import Removals
from kbroker.storage.roster import Roster
from kbroker.storage.write_back import WriteBack
from kbroker.storage.write_threads import WriteThreads
from kbroker.turn import Turn

if TYPE_CHECKING:
    from kbroker.config import TopicConfig

logger = logs.get_logger("storage")

FOLDERS_PER_SLICE = 100  # looked at in one go when the directory is opened: some milliseconds

# Size of the reserve file. Half of it holds a second copy of the checkpoints, which have a line for each log.
RESERVE_BYTES = 512 << 10
RESERVE_BYTES_PER_LOG = 1 << 10

_STRAYS_NAMED_MAX = 10  # folders named in one log line
_FOLDER = re.compile(r"(.+)-(\d+)")
_DELETED = re.compile(r".+\.[0-9a-f]{32}-delete")
_DELETED_PARTITION = re.compile(r".+-(\d+)\.[0-9a-f]{32}-delete")
_REPLACED = re.compile(r".+-(\d+)\.[0-9a-f]{32}-damaged")
_NOT_OURS = frozenset({"__cluster_metadata"})  # Kafka's own Raft log: no topic


class Opened(NamedTuple):
    """The content of a log directory when it was opened."""

    identity: Identity
    clean: bool  # the last stop was: nothing has to be checked
    partitions: dict[TopicPartition, UUID]  # folders with data and their topic's id
    lost: frozenset[TopicPartition]  # once flushed, folder missing: this directory lost data
    clean_epoch: int  # the broker's epoch at the last stop; UNKNOWN_EPOCH unless that was clean
    # lost too, by topic id and number: in the roster, and without a folder
    missing: frozenset[tuple[UUID, int]]


class LogDirectory:
    """The partitions' folders under one path."""

    identity: Identity  # once it is open

    def __init__(
        self,
        path: str,
        *,
        disk: Disk,
        clock: Clock,
        turn: Turn,
        threads: Threads,
        random: Random,
        fsync: bool,
        journal_bytes: int = JOURNAL_BYTES,
        producer_expiration_ms: Callable[[], int] = lambda: PRODUCER_EXPIRATION_MS,
        alone: bool = True,  # False: of a broker in a cluster, which calls `join` and `begin_writing`
    ) -> None:
        self.path = path
        self.disk = disk
        self.clock = clock
        self.turn = turn
        self.threads = threads
        self.random = random
        self.fsync = fsync
        self.logs: dict[TopicPartition, PartitionLog] = {}
        # by topic id and number: the folders of damaged logs whose new copies are not verified yet
        self.replaced: dict[tuple[UUID, int], list[str]] = {}
        self.indexes = IndexCache()
        self.health = DirectoryHealth(path, disk=disk, clock=clock, fsync=fsync)
        self.removals = Removals(disk=disk, clock=clock, threads=threads, reserve=self.health.reserve)
        self.journal = Journal(
            path,
            disk=disk,
            threads=threads,
            random=random,
            health=self.health,
            size_bytes=journal_bytes,
            mark=lambda journal_id: self._identify(lambda old: old._replace(journal_id=journal_id)),
        )
        self.flusher = Flusher(
            turn, threads, clock, self.journal, self.health.fsync_failed, self.health.retry_flush
        )
        self.checkpoints = OffsetCheckpoints(
            path,
            disk=disk,
            clock=clock,
            threads=threads,
            health=self.health,
            fsync=fsync,
            checksums=not alone,
        )
        self._checkpointer = Checkpointer(
            self.logs,
            self.checkpoints,
            self.journal,
            disk=disk,
            threads=threads,
            health=self.health,
            fsync=fsync,
        )
        self.context = LogContext(
            path=path,
            disk=disk,
            clock=clock,
            turn=turn,
            threads=threads,
            random=random,
            fsync=fsync,
            flusher=self.flusher,
            journal=self.journal,
            write_back=WriteBack(disk, threads),
            write_threads=WriteThreads(threads),
            indexes=self.indexes,
            removals=self.removals,
            health=self.health,
            checkpoints=self.checkpoints,
            compacted=self.checkpoints.compacted,
            producer_expiration_ms=producer_expiration_ms,
            roster=None if alone else Roster(disk, path),
        )
        self._lock: Lock | None = None
        self._identity_mutex = Mutex()  # a thread writes the journal's mark
        self._alone = alone
        self._broker_epoch = UNKNOWN_EPOCH
        self._last_run = LastRun(self.context, alone=alone)
        self._marked = False  # the mark of the last clean stop is still there: nothing was written since
        self._unchecked = RecoveryProgress(path, clock)
        self._lost: set[TopicPartition] = set()  # they had records, their folders are gone
        self._nameless: list[TopicPartition] = []  # folders without a topic id, as a power cut may leave them
        self._doomed: set[TopicPartition] = set()  # deleted, and their folders could not be renamed
        # topic ids of the folders that were there when it was opened, until each is opened: not read again
        self._seen: dict[TopicPartition, UUID] = {}

    @property
    def producer_expiration_ms(self) -> int:
        """Time after which an idle producer is forgotten (producer.id.expiration.ms)."""
        return self.context.producer_expiration_ms()

    @property
    def taken(self) -> bool:
        """Whether this broker has the directory's lock."""
        return self._lock is not None

    @property
    def unchecked(self) -> bool:
        """Whether some partitions are still to be checked after an unclean stop."""
        return bool(self._unchecked)

    @property
    def gaps_are_checkpointed(self) -> bool:
        """Whether each log that may have gaps has a saved recovery point that covers its closed segments."""
        points = self.checkpoints.recovery
        return all(
            points.get(tp, 0) >= each.segments[-1].base and not self.checkpoints.recovery_behind
            for tp, each in self.logs.items()
            if each.may_have_gaps and len(each.segments) > 1
        )

    # -- opening and closing

    def open(self, node_id: int, cluster_id: str | None) -> Opened:
        """Lock the directory, check its identity, list its partitions. Raises StartError when it cannot be used."""
        return run_now(self.open_in_slices(node_id, cluster_id))

    def open_in_slices(self, node_id: int, cluster_id: str | None) -> Work[Opened]:
        """Open the directory as `open` does, in slices. An early end releases it."""
        disk, path = self.disk, self.path
        if not disk.exists(path):
            disk.mkdir(path)
        try:
            self._lock = disk.lock(f"{path}/{LOCK_FILE}")
        except BlockingIOError as error:
            raise StartError(
                f"{path} is in use by {error.strerror}: stop it, or use another data directory (--data-dir)"
            ) from error
        except OSError as error:
            if error.errno not in NO_LOCKS:
                raise
            raise StartError(
                f"{path} is on a file system without locks ({error.strerror}), where nothing keeps a second broker "
                "from writing: mount it with locks, or use a data directory on another one (--data-dir)"
            ) from error
        try:
            return (yield from self._open(node_id, cluster_id))
        except BaseException:
            self.abandon()
            raise

    def _open(self, node_id: int, cluster_id: str | None) -> Work[Opened]:
        disk, path = self.disk, self.path
        mark = yield from self._last_run.settle()
        self.identity = claim(
            disk,
            path,
            node_id=node_id,
            cluster_id=cluster_id,
            random=self.random,
            fsync=self.fsync,
            alone=self._alone,
        )
        clean = self._marked = self._last_run.clean
        try:
            self.checkpoints.read()
        except ValueError as error:
            raise StartError(
                f"{error}: restore it, or remove it (records deleted before may then be seen again)"
            ) from error
        names = disk.list(path)
        partitions = yield from self._partitions(names)
        if self.identity.journal_id or any(name in names for name in JOURNAL_FILES):
            try:
                to_remove = {key for key, _ in self._renamed_folders(_DELETED_PARTITION, names)}
                yield from self._last_run.replay(self.identity.journal_id, partitions, to_remove)
            except OSError as error:
                if not passes(error) and not isinstance(error, NotOpened | PermissionError):
                    self.health.fsync_failed(error)
                raise
        for key, name in self._renamed_folders(_REPLACED, names):
            self.replaced.setdefault(key, []).append(name)
        if mark is not None:
            self._broker_epoch = mark.broker_epoch
        if self._alone:
            self.begin_writing()
        self._seen = dict(partitions)
        if not clean:
            self._unchecked.begin(partitions)
        gone = [name for name in names if _DELETED.fullmatch(name)]
        deleted = {name.rpartition(".")[0] for name in gone}
        for tp in self.checkpoints.named() - partitions.keys():
            if str(tp) in deleted:
                self.checkpoints.remove(tp)
            else:
                self._lost.add(tp)
        for name in gone:
            self._remove_folder(name, None)
        _tell_of_strays(path, [name for name in names if name.endswith("-stray")])
        found = {(topic_id, tp.partition) for tp, topic_id in partitions.items()}
        missing = set() if self.context.roster is None else self.context.roster.open(found, fsync=self.fsync)
        return Opened(
            self.identity,
            clean,
            partitions,
            frozenset(self._lost),
            self._broker_epoch,
            frozenset(missing),
        )

    def _renamed_folders(
        self, pattern: re.Pattern[str], names: list[str]
    ) -> list[tuple[tuple[UUID, int], str]]:
        """Return the topic id and partition, and the name, of each folder that matches and has a topic id."""
        return [
            ((topic_id, int(match[1])), match[0])
            for match in filter(None, map(pattern.fullmatch, names))
            if (topic_id := read_partition_metadata(self.disk, f"{self.path}/{match[0]}"))
        ]

    def begin_writing(self) -> None:
        """Remove the mark of a clean stop, before anything is written that this stop did not see.

        A broker of a cluster keeps the mark until it has compared its epoch, however often it is killed before.
        """
        if self._marked:
            self.disk.remove(f"{self.path}/{CLEAN_FILE}")
            self._marked = False
            if self.fsync:
                self.disk.sync_dir(self.path)

    def adopt(self) -> None:
        """Take note that Apache Kafka wrote the logs. Call it before any of them is opened."""
        self._last_run.adopt()

    def join(self, cluster_id: str) -> None:
        """Write down the cluster that the broker has formed or joined."""
        if cluster_id != self.identity.cluster_id:
            self._identify(lambda old: old._replace(cluster_id=cluster_id))

    def renew_id(self) -> None:
        """Give the directory a new id: it may lack records that the cluster has seen in it."""
        self._identify(lambda old: old._replace(directory_id=new_uuid(self.random)))

    def _identify(self, change: Callable[[Identity], Identity]) -> None:
        with self._identity_mutex:
            if self._lock is not None:
                identity = change(self.identity)
                write_identity(self.disk, self.path, identity, fsync=True)
                self.identity = identity

    def registered(self, broker_epoch: int) -> None:
        """Take note of the epoch that the mark of a clean stop is to carry."""
        self._broker_epoch = broker_epoch

    def forget_lost(self, lost: Iterable[TopicPartition], missing: Iterable[tuple[UUID, int]]) -> None:
        """Forget lost partitions that the cluster knows of: their logs begin empty, and are fetched anew."""
        for tp in lost:
            self._lost.discard(tp)
            self.checkpoints.remove(tp)
        self.checkpoints.write_without_deleted()
        for topic_id, index in missing:
            self._strike(topic_id, index)

    def clear_nameless(self) -> None:
        """Put aside the folders that hold records and no topic id: their partitions may never be opened here again."""
        for tp in self._nameless:
            with suppress(FileNotFoundError, NotADirectoryError):  # only its name is like a partition's
                if self._has_bytes(tp):
                    self._clear(tp, None)

    def _strike(self, topic_id: UUID, index: int) -> None:
        if self.context.roster is not None:
            self.context.roster.remove(topic_id, index)

    def _partitions(self, names: list[str]) -> Work[dict[TopicPartition, UUID]]:
        found = {}
        for number, name in enumerate(names):
            if number % FOLDERS_PER_SLICE == FOLDERS_PER_SLICE - 1:
                yield 0
            match = _FOLDER.fullmatch(name)
            if match is None or match[1] in _NOT_OURS:
                continue
            topic_id = read_partition_metadata(self.disk, f"{self.path}/{name}")
            if topic_id is not None:
                found[TopicPartition(match[1], int(match[2]))] = topic_id
            else:
                self._nameless.append(TopicPartition(match[1], int(match[2])))
        return found

    def noted_epoch(self, tp: TopicPartition) -> int:
        """Return the newest leader epoch in a partition's `leader-epoch-checkpoint`.

        It may have no records yet: Kafka notes an epoch when it begins.
        """
        try:
            pairs = read_epochs(self.disk, f"{self.path}/{tp}/{EPOCHS_FILE}")
        except ValueError:
            return 0  # the log itself says which epochs its batches have
        return max((epoch for epoch, _ in pairs), default=0)

    def log(self, tp: TopicPartition, topic_id: UUID, config: TopicConfig) -> PartitionLog:
        """Return the log of a partition: opened, after recovery if needed, or new; its folder is made at the first write.

        A folder of another topic id is put aside, or removed if it should have been before; it is never served.
        """
        return run_now(self.opening(tp, topic_id, config))

    def opening(
        self, tp: TopicPartition, topic_id: UUID, config: TopicConfig, *, replaceable: bool = False
    ) -> Work[PartitionLog]:
        """Open the log as `log` does, in slices. Nothing else may open it meanwhile.

        `replaceable`: the caller reports the log if it `lacks_records`, so its checkpoints are not corrected.
        """
        known = self.logs.get(tp)
        if known is not None:
            assert known.topic_id == topic_id, f"{tp} is open with another topic id"
            return known
        disk, folder = self.disk, f"{self.path}/{tp}"
        opened = PartitionLog(self.context, tp, topic_id, config)
        seen = self._seen.pop(tp, None)
        if seen is not None or disk.exists(folder):
            found_id = read_partition_metadata(disk, folder) if seen is None else seen
            if found_id == topic_id:
                yield from self._last_run.open_log(opened, replaceable=replaceable)
            else:
                self._clear(tp, found_id)
        if tp in self._lost:
            # Offsets are not given to other records: a consumer's position stays what it was.
            self._lost.discard(tp)
            opened.begin_at(self.checkpoints.reached(tp))
        # what it says of more than there is, it says of a deleted log of this name, or of records that a power cut took
        self.checkpoints.compacted.lower(tp, opened.end)
        self.logs[tp] = opened
        self._unchecked.done(tp)
        return opened

    def lacks_records(self, tp: TopicPartition) -> bool:
        """Tell whether a recovered log lacks records that were once flushed."""
        log = self.logs[tp]
        return log.lost or log.end < self.checkpoints.recovery.get(tp, 0)

    def _clear(self, tp: TopicPartition, found_id: UUID | None) -> None:
        """Remove or put aside a folder that does not belong to this topic id."""
        if tp in self._doomed:
            logger.warning("folder of a deleted topic removed", partition=str(tp), topic_id=str(found_id))
            self.checkpoints.remove(tp)
            self._delete_folder(tp)
        elif found_id is None and not self._has_bytes(tp):
            self._delete_folder(tp)  # a crash just after it was made: nobody misses it
        elif found_id is None:  # its metadata was lost, or nothing in it was ever flushed
            self._rename_aside(tp, "it has no partition.metadata")
        else:
            self.put_aside(tp, f"its topic id is {found_id}")

    def _has_bytes(self, tp: TopicPartition) -> bool:
        folder = f"{self.path}/{tp}"
        return any(
            self.disk.size(f"{folder}/{name}") for name in self.disk.list(folder) if name.endswith(".log")
        )

    def put_aside(self, tp: TopicPartition, why: str) -> None:
        """Rename a partition's folder of unknown origin to `-stray`, as Kafka does: its data is kept, and not served."""
        self.release_log(tp)
        self._rename_aside(tp, why)
        self.health.forget(tp)
        self.checkpoints.remove(tp)
        self.checkpoints.write_without_deleted()  # who is named and has no folder is taken for lost
        self._unchecked.done(tp)

    def release_log(self, tp: TopicPartition) -> None:
        """Forget a log that is recovered and flushed, and not in use yet. Its files stay."""
        log = self.logs.pop(tp, None)
        if log is not None:
            log.release()

    def _rename_aside(self, tp: TopicPartition, why: str) -> None:
        self._seen.pop(tp, None)
        name = name_beside(tp, "-stray", self.random)
        logger.warning("folder put aside", partition=str(tp), why=why, folder=name)
        self.disk.rename(f"{self.path}/{tp}", f"{self.path}/{name}")

    def checkpoint(self, watermarks: Mapping[TopicPartition, int] | None = None) -> None:
        """Save how far each log is flushed (and the high watermarks, as hints), in threads. Call it now and then."""
        if watermarks is not None:
            self.checkpoints.set_watermarks(watermarks)
        self._checkpointer.begin()

    @property
    def all_flushed(self) -> bool:
        """Whether no records are being written or flushed."""
        return self.flusher.idle and self.context.write_threads.idle

    @property
    def idle(self) -> bool:
        """Whether nothing is being written, flushed or saved."""
        return self.all_flushed and self.journal.idle and self._checkpointer.idle and self.checkpoints.idle

    def save(self, done: Callable[[], None]) -> None:
        """Save all logs in threads, so that `close`, which follows `done`, hardly waits for the disk.

        Nothing may be appended any more.
        """
        if self.health.failed is None and self._lock is not None and self.idle and self.flusher.error is None:
            self._checkpointer.save_for_stop(done)
        else:
            done()

    def close(self, watermarks: Mapping[TopicPartition, int] | None = None) -> None:
        """A clean stop: everything flushed, indexes, epochs, snapshots and checkpoints saved, then the marker.

        Not clean, and no more than a release, while a flush or a checkpoint is going on or a flush failed: an fsync of
        the same files beside it might hide that it fails. Not clean either when a log was stopped, or not checked yet.
        Before `begin_writing` the files stay as they are: a checksum would vouch for gaps that no start has listed.
        """
        try:
            if self.health.failed is not None or self._lock is None or self._marked:
                return
            if not self.idle or self.flusher.error is not None:
                logger.warning("log directory let go of in the middle of a flush", path=self.path)
                return
            self._save_all(watermarks)
        except OSError as error:
            self.health.stop_failed(error)
        finally:
            self.abandon()

    def _save_all(self, watermarks: Mapping[TopicPartition, int] | None) -> None:
        self.journal.close()
        for each in self.logs.values():
            each.close()
        if self._unchecked:
            return
        if watermarks is not None:
            self.checkpoints.set_watermarks(watermarks)
        saved = {each.tp: each.end for each in self.logs.values() if each.segments and each.broken is None}
        self.checkpoints.write_all(saved)
        stopped = [str(each.tp) for each in self.logs.values() if each.broken is not None]
        if stopped:
            logger.warning(
                "not a clean stop: partitions were stopped before", path=self.path, partitions=stopped
            )
            return
        mark_clean(self.disk, self.path, self._broker_epoch, fsync=self.fsync)

    def abandon(self) -> None:
        """Release the directory and leave its files as they are, as a crash would."""
        self.journal.release()
        self.checkpoints.release()
        self.removals.release()
        self.health.reserve.resize(0)
        for each in self.logs.values():
            each.release()
        if self._lock is not None:
            self._lock.release()
            self._lock = None

    # -- repairs

    def replace(self, tp: TopicPartition) -> None:
        """Rename a damaged log's folder to `-damaged`: the partition begins empty. Durable when this returns. OSError."""
        if (old := self.logs.get(tp)) is not None:
            self.journal.void_entries_of(old.topic_id, tp.partition)
            if self.disk.exists(old.folder):
                name = name_beside(tp, "-damaged", self.random)
                self.disk.rename(old.folder, f"{self.path}/{name}")
                old.moved(f"{self.path}/{name}")
                self.replaced.setdefault((old.topic_id, tp.partition), []).append(name)
            self.delete(tp)
            self.clock.call_at(self.clock.monotonic() + old.config.file_delete_delay_ms / 1000, old.release)
        self.checkpoints.write_without_deleted()
        self.disk.sync_dir(self.path)

    def drop_replaced(self, key: tuple[UUID, int], *, keep: bool) -> None:
        """Remove the `-damaged` folders of a partition; with `keep`, rename them to `-stray`."""
        for old in self.replaced.pop(key, ()):
            name = old.removesuffix("-damaged") + ("-stray" if keep else "-delete")
            try:
                self.disk.rename(f"{self.path}/{old}", f"{self.path}/{name}")
                self.disk.sync_dir(self.path)  # without its files, no start could tell whose folder it is
            except OSError as error:
                logger.warning("not removed; the next start tries again", what=old, error=str(error))
                continue
            if keep:
                logger.warning("folder put aside", why="no verified copy has all its offsets", folder=name)
            else:
                self._remove_folder(name, None)

    # -- deleting

    def delete(self, tp: TopicPartition) -> None:
        """Delete a partition: gone at once under its name, its files after `file.delete.delay.ms`."""
        gone = self.logs.pop(tp, None)
        delay_ms = 0
        if gone is not None:
            gone.delete()
            self._strike(gone.topic_id, tp.partition)
            delay_ms = gone.config.file_delete_delay_ms
        self.checkpoints.remove(tp)
        self._unchecked.done(tp)
        self._lost.discard(tp)
        self.health.forget(tp)
        if self.disk.exists(f"{self.path}/{tp}"):
            self._doomed.add(tp)
            self._delete_folder(tp, delay_ms, gone)

    def _delete_folder(self, tp: TopicPartition, delay_ms: int = 0, gone: PartitionLog | None = None) -> None:
        self._seen.pop(tp, None)
        name = name_beside(tp, "-delete", self.random)
        self.health.reserve.spend(partial(self.disk.rename, f"{self.path}/{tp}", f"{self.path}/{name}"))
        self._doomed.discard(tp)
        if gone is None:
            return self._remove_folder(name, delay_ms)
        gone.moved(f"{self.path}/{name}")
        # Until its entries are void, the folder tells a replay that they are of a deleted log and not of a lost one.
        self.journal.retire_entries_of(
            gone.topic_id, tp.partition, lambda error: self._remove_folder(name, delay_ms, gone)
        )

    def _remove_folder(self, name: str, delay_ms: int | None, gone: PartitionLog | None = None) -> None:
        self.removals.add_folder(f"{self.path}/{name}", delay_ms, partial(self._prepare_removal, gone))

    def _prepare_removal(self, gone: PartitionLog | None) -> None:
        if gone is not None:
            gone.release()
        # a partition that is named, and has no folder of any kind, is taken for lost
        self.checkpoints.write_without_deleted()

    # -- state

    def keep_reserve(self) -> None:
        """Have a thread write what the reserve file lacks. Call it now and then."""
        reserve = self.health.reserve
        if self.health.failed is None and self._lock is not None:
            reserve.resize(RESERVE_BYTES + RESERVE_BYTES_PER_LOG * len(self.logs))
            if reserve.missing:
                self.threads.run(reserve.refill, lambda result, error: None)

    def unmap_idle_segments(self) -> None:
        """Give back the mapped pages of segments that were not read since the last call. They stay in the page cache."""
        unmap = self.disk.drop_idle_maps()
        if unmap is not None:
            self.threads.run(unmap, lambda result, error: None)

    def look_for_files(self) -> None:
        """Fail the directory if a file that is written to was removed. Call it now and then; a thread looks."""
        if self.health.failed is not None or self._lock is None:
            return
        if not self._lock.held:
            moved = presence.is_missing(self.disk, self.path)
            lock = f"{self.path}/{LOCK_FILE}, which keeps other processes from writing there,"
            self.health.file_removed("the directory" if moved else lock)
            return
        paths = self._written_files()
        if paths:
            self.threads.run(partial(presence.missing, self.disk, paths), self._looked)

    def _written_files(self) -> list[str]:
        """Return the journal, and the `.log`s that were written lately. Other logs notice at the next read or write."""
        active = [each._active.paths[0] for each in self.logs.values() if each._active is not None]
        return active + self.journal.paths

    def _looked(self, missing: list[str] | None, _: BaseException | None) -> None:
        if not missing or self._lock is None:
            return
        # a log may have gone on in another file meanwhile, or was deleted
        needed = set(self._written_files())
        gone = [path for path in missing if path in needed and presence.is_missing(self.disk, path)]
        if gone:
            self.health.file_removed(gone[0] if len(gone) == 1 else f"{gone[0]} (and {len(gone) - 1} more)")


def _tell_of_strays(path: str, names: Sequence[str]) -> None:
    """Log the folders that were put aside, at each start: they take room until somebody removes them."""
    if names:
        logger.warning(
            "folders that were put aside take room",
            path=path,
            folders=",".join(names[:_STRAYS_NAMED_MAX]),
            number=len(names),
            cure="look into them with kbroker dump-log, then remove them",
        )
