"""`GroupOffsets`: one group's committed offsets, and the offset commits that are still being written.

An offset takes effect, and becomes visible to OffsetFetch, when its record is committed, in log order. Memory changes
only then, so a failed write needs no rollback. Transactional offsets take effect when their marker is committed.
Membership is left to the group, which validates requests through a `check` callback.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from typing import Any

from kbroker.cooperative import Queue, Work, is_large, items_per_step, run_now
from kbroker.coordination.failures import client_error_of
from kbroker.coordination.state_machine_log import StateMachineLog
from kbroker.errors import ErrorCode
from kbroker.groups.committed_offsets import (
    CommittedOffsets,
    GroupInUse,
    expired,
    is_subscribed,
    resume_offset,
)
from kbroker.groups.events import Commit, CommitResult, DeleteOffsets, DeleteOffsetsResult, Offset
from kbroker.groups.records import OffsetKeys, Record, offset_value
from kbroker.groups.responses import reply
from kbroker.groups.transactional_offsets import TransactionalOffsets
from kbroker.model import PartitionKey

_COMMITTED = CommitResult(ErrorCode.NONE)


class PendingCommit:
    """An OffsetCommit whose records are not committed yet, with the callback for its response."""

    __slots__ = ("_owner", "_result", "_to", "offsets", "permit")

    def __init__(self, owner: GroupOffsets, commit: Commit, result: CommitResult) -> None:
        self._result = result
        self._owner = owner
        self._to = commit.to
        self.offsets = commit.offsets
        self.permit = commit.permit

    def committed(self) -> None:
        """Store the offsets in memory, now that their records are committed."""
        if (replaced := self._result.replaced) is not None:
            before = self._owner.committed
            replaced += [
                resume_offset(before.get(topic, at), new.topic_id) for topic, at, new in self.offsets
            ]
        self._owner.store(self)

    def ended(self, error: ErrorCode) -> None:
        """Respond to the client, after `committed` or with the error of the write."""
        if not error:
            return reply(self._to, self._result)
        # After a timeout, the commit stays pending, because its records may still be committed.
        if error != ErrorCode.REQUEST_TIMED_OUT:
            self._owner.discard(self)
        if error == ErrorCode.MESSAGE_TOO_LARGE and self.permit is not None:
            error = ErrorCode.INVALID_COMMIT_OFFSET_SIZE
        reply(self._to, CommitResult(client_error_of(error)))


class _PendingDelete:
    """An OffsetDelete in progress. It is called with the result of each write, and responds after the last one."""

    __slots__ = ("_error", "_to", "errors", "slices_left")

    def __init__(self, to: Any) -> None:
        self._to = to
        self._error = ErrorCode.NONE
        # The result for each partition, in request order.
        self.errors: list[ErrorCode] = []
        # The number of unfinished writes, plus 1 until all writes have been started, so that the response is not sent
        # early.
        self.slices_left = 1

    def __call__(self, error: ErrorCode) -> None:
        self._error = self._error or error
        self.slices_left -= 1
        if not self.slices_left:
            errors = () if self._error else tuple(self.errors)
            reply(self._to, DeleteOffsetsResult(client_error_of(self._error), errors))


class GroupOffsets:
    """The offsets of one group: the committed ones, and commits and deletions whose records are being written."""

    __slots__ = ("_committed", "_group_id", "_log", "_pending", "_queue", "_storing", "_transactional")

    def __init__(
        self,
        group_id: str,
        committed: CommittedOffsets,
        *,
        log: StateMachineLog,
        queue: Queue,
        transactional: TransactionalOffsets | None = None,
    ) -> None:
        # The offsets of open transactions, or None if there are none.
        self._transactional = transactional or None
        self._group_id = group_id
        self._log = log
        self._queue = queue
        # The committed offsets, except those that `_storing` has yet to add.
        self._committed = committed
        # The background work that adds the offsets of a large commit to `_committed`.
        self._storing: Work[None] | None = None
        # The commits being written, in order. A dict makes removal fast when thousands of members commit at once.
        self._pending: dict[PendingCommit, None] | None = None

    # -- Reading offsets

    @property
    def committed(self) -> CommittedOffsets:
        """All committed offsets."""
        if self._storing is not None:
            run_now(self._storing)
        return self._committed

    @property
    def has_pending_commits(self) -> bool:
        """Whether any offset commits are still being written."""
        return self._pending is not None

    def is_changing(self, partitions: frozenset[PartitionKey]) -> bool:
        """Return whether any of these partitions has an offset that is being written or is in an open transaction."""
        return any((topic, at) in partitions for topic, at, _ in self._pending_offsets())

    def being_written(self) -> dict[PartitionKey, Offset]:
        """Return the latest offset of each partition among the commits that are being written outside a transaction."""
        commits = [each for each in self._pending or () if each.permit is None]
        return {(topic, at): offset for commit in commits for topic, at, offset in commit.offsets}

    def is_writing_for(self, producer_id: int) -> bool:
        """Return whether offsets of a producer's transaction are still being written."""
        return any(
            each.permit is not None and each.permit.producer_id == producer_id for each in self._pending or ()
        )

    def unstable(self) -> frozenset[PartitionKey]:
        """Return the partitions that have an offset in an open transaction, including offsets still being written."""
        found = [] if self._transactional is None else self._transactional.partitions()
        for commit in self._pending or ():
            if commit.permit is not None:
                found += [(topic, at) for topic, at, _ in commit.offsets]
        return frozenset(found)

    def undecided(self) -> list[tuple[str, int, Offset]]:
        """Return the offsets in open transactions, including those still being written."""
        found = [] if self._transactional is None else list(self._transactional.all())
        for commit in self._pending or ():
            if commit.permit is not None:
                found += commit.offsets
        return found

    def partitions(self, is_wanted: Callable[[str], bool]) -> list[PartitionKey]:
        """Return the partitions that have a committed or pending offset, for the topics that `is_wanted` accepts."""
        found = dict.fromkeys(each for each in self.committed.partitions() if is_wanted(each[0]))
        found.update(
            dict.fromkeys((topic, at) for topic, at, _ in self._pending_offsets() if is_wanted(topic))
        )
        return list(found)

    def may_include(self, names: frozenset[str]) -> bool:
        """Whether the log may hold an offset of one of these topics."""
        if self._pending is not None or self._transactional is not None:
            return True
        return self.committed.includes_any(names)

    def of_deleted_topics(
        self, partitions: list[PartitionKey], recreated: Mapping[str, bytes]
    ) -> list[PartitionKey]:
        """Return the `partitions` whose offsets still belong to a deleted topic, and not to a new topic with its name.

        `recreated` maps the names of recreated topics to their new topic ids.
        """
        if not recreated:
            return partitions
        pending = {
            (topic, at)
            for topic, at, offset in self._pending_offsets()
            if offset.topic_id == recreated.get(topic)
        }
        stored = ((each, self.committed.get(*each)) for each in partitions if each not in pending)
        return [
            each for each, offset in stored if offset is None or offset.topic_id != recreated.get(each[0])
        ]

    def expired(self, group: GroupInUse, now_ms: int, retention_ms: int) -> list[PartitionKey]:
        """Return the partitions whose offsets expire now.

        Partitions with an offset in an open transaction are skipped, because the tombstone would delete that offset
        too.
        """
        old, transactional = expired(self.committed, group, now_ms, retention_ms), self._transactional
        return old if transactional is None else [each for each in old if each not in transactional]

    @property
    def awaits_markers(self) -> bool:
        """Whether the group has offsets that wait for their transaction's commit or abort marker."""
        return self._transactional is not None

    def _pending_offsets(self) -> Iterator[tuple[str, int, Offset]]:
        for commit in self._pending or ():
            yield from commit.offsets
        if self._transactional is not None:
            yield from self._transactional.all()

    # -- Committing offsets

    def commit(
        self, commit: Commit, check: Callable[[Commit], ErrorCode], *, had_members: bool = False
    ) -> None:
        """Write offsets to the log, and respond once they are committed.

        A commit from outside the group looks the same whether it comes from an operator or from a consumer that assigns
        its partitions itself. It counts as a reset if the group `had_members`, or if one of kbroker's tools sends it.

        A very large commit is encoded in steps, during which the group may change. `check` therefore validates it again
        before the write, so that a member of an old generation cannot overwrite the next generation's offsets.
        """
        is_reset = had_members or commit.is_by_tool
        result = CommitResult(ErrorCode.NONE, [], had_members) if is_reset else _COMMITTED
        pending = PendingCommit(self, commit, result)
        if self._pending is None:
            self._pending = {}
        self._pending[pending] = None
        offsets = commit.offsets
        if is_large(len(offsets)):
            return self._queue.add(self._commit_in_slices(pending, commit, check))
        key = OffsetKeys(self._group_id).key
        self._write(
            [(key(topic, partition), offset_value(offset)) for topic, partition, offset in offsets], pending
        )

    def commit_where_missing(
        self, offsets: Sequence[tuple[str, int, Offset]], to: Any, *, despite_transactions: bool
    ) -> None:
        """Commit those of the offsets whose partition's offset is missing, and pass `to` the result.

        An offset that is being written counts as present. So does that of an open transaction, unless
        `despite_transactions` is set. The offsets must fit in one step of a job, so that no member's commit can come
        between the check and the write.
        """
        assert not is_large(len(offsets))
        committed, pending = self.committed, self.being_written()
        spared = frozenset() if despite_transactions else self.unstable()
        missing = [
            (topic, at, offset)
            for topic, at, offset in offsets
            if (topic, at) not in spared
            and resume_offset(pending.get((topic, at)) or committed.get(topic, at), offset.topic_id) < 0
        ]
        if not missing:
            return reply(to, _COMMITTED)
        self.commit(Commit(to, -1, "", None, tuple(missing)), lambda _: ErrorCode.NONE)

    def _write(self, records: list[Record], pending: PendingCommit) -> None:
        if pending.permit is None:
            self._log.append(records, pending.ended, pending.committed, divisible=True)
        else:
            self._log.append_in_transaction(records, pending.permit, pending.ended, pending.committed)

    def _commit_in_slices(
        self, pending: PendingCommit, commit: Commit, check: Callable[[Commit], ErrorCode]
    ) -> Work[None]:
        key = OffsetKeys(self._group_id).key
        records: list[Record] = []
        error = ErrorCode.UNKNOWN_SERVER_ERROR
        try:
            for topic, partition, offset in commit.offsets:
                records.append((key(topic, partition), offset_value(offset)))
                yield 1
            error = check(commit)
        finally:
            if error:
                self.discard(pending)
                reply(commit.to, CommitResult(error))
        if not error:
            self._write(records, pending)

    def store(self, commit: PendingCommit) -> None:
        """Apply the offsets of a commit whose records are committed. Transactional offsets still wait for their marker."""
        offsets = commit.offsets
        if commit.permit is not None:
            return self._hold(commit, commit.permit.producer_id)
        if self._transactional is not None:
            for topic, partition, _ in offsets:
                self._transactional.overwrite((topic, partition))
        # The `committed` property finishes storing any earlier large commit, so read it first to keep commits in order.
        committed = self.committed
        if is_large(len(offsets)):
            self._storing = self._store_in_slices(offsets)
            self._queue.add(self._storing)
        else:
            for topic, partition, offset in offsets:
                committed.put(topic, partition, offset)
        self.discard(commit)

    def _hold(self, commit: PendingCommit, producer_id: int) -> None:
        if self._transactional is None:
            self._transactional = TransactionalOffsets()
        for topic, partition, offset in commit.offsets:
            self._transactional.add(producer_id, (topic, partition), offset)
        self.discard(commit)

    def end_transaction(self, producer_id: int, commit: bool) -> None:
        """Store or drop the offsets of a transaction whose marker is committed."""
        if self._transactional is not None:
            self._transactional.end(producer_id, self.committed if commit else None)
            self._transactional = self._transactional or None

    def _store_in_slices(self, offsets: Sequence[tuple[str, int, Offset]]) -> Work[None]:
        put = self._committed.put
        for topic, partition, offset in offsets:
            put(topic, partition, offset)
            yield 1
        self._storing = None

    def discard(self, commit: PendingCommit) -> None:
        """Remove a commit from the pending commits, because it is stored or has failed."""
        if self._pending is not None:
            self._pending.pop(commit, None)
            self._pending = self._pending or None

    # -- Deleting offsets

    def delete(self, request: DeleteOffsets, group: GroupInUse, check: Callable[[], ErrorCode]) -> None:
        """Delete the offsets in an OffsetDelete request, except those of topics that the group subscribes to.

        The deletion runs in steps. Members may join, and the group may be deleted or move to another broker in between,
        so `check` validates the request before each step. If it fails, the offsets already deleted stay deleted.
        """
        self._queue.add(self._delete_in_slices(request, group, check))

    def _delete_in_slices(
        self, request: DeleteOffsets, group: GroupInUse, check: Callable[[], ErrorCode]
    ) -> Work[None]:
        pending, size = _PendingDelete(request.to), items_per_step(1)
        error = ErrorCode.UNKNOWN_SERVER_ERROR
        try:
            for at in range(0, len(request.partitions), size):
                if at:
                    yield size
                error = check()
                if error:
                    break
                self._delete_some(request.partitions[at : at + size], group, pending)
            else:
                error = ErrorCode.NONE
        finally:
            pending(error)

    def _delete_some(
        self, partitions: tuple[PartitionKey, ...], group: GroupInUse, pending: _PendingDelete
    ) -> None:
        subscribed = {topic: is_subscribed(group, topic) for topic in {topic for topic, _ in partitions}}
        pending.errors += [
            ErrorCode.GROUP_SUBSCRIBED_TO_TOPIC if subscribed[topic] else ErrorCode.NONE
            for topic, _ in partitions
        ]
        committed = self.committed
        under_way = {(topic, at) for topic, at, _ in self._pending_offsets()}
        to_delete = [
            each
            for each in partitions
            if not subscribed[each[0]] and (each in under_way or committed.get(*each) is not None)
        ]
        if to_delete:
            pending.slices_left += 1
            self.remove(to_delete, pending)

    def remove(self, partitions: Iterable[PartitionKey], done: Callable[[ErrorCode], None]) -> None:
        """Write tombstones for offsets. Once they are committed, remove the offsets from memory and call `done`."""
        partitions = list(partitions)
        self._log.append(
            self.tombstones(partitions), done, partial(self._removed, partitions), divisible=True
        )

    def _removed(self, partitions: list[PartitionKey]) -> None:
        committed = self.committed
        for topic, partition in partitions:
            committed.remove(topic, partition)
            if self._transactional is not None:
                self._transactional.remove((topic, partition))
        self._transactional = self._transactional or None

    def tombstones(self, partitions: Iterable[PartitionKey]) -> list[Record]:
        """Return the records that delete the offsets of these partitions."""
        key = OffsetKeys(self._group_id).key
        return [(key(topic, partition), None) for topic, partition in partitions]
