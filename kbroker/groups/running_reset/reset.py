"""`RunningReset`: one reset of the offsets of a group that has members.

1. Offset 0 is committed in the group's other partitions that never held a record. A rebalance would otherwise apply
   `auto.offset.reset` to them again, and skip the records that arrive meanwhile. The same goes for the reset's own
   partitions that have no offset and are moved to 0, because the reset may end before step 3.
2. Ordinary rebalances take the partitions from their members, who can commit as usual.
3. The offsets are written as an ordinary commit, which supersedes the pending offsets of transactions.
4. The partitions are handed out again, and their new holders fetch the offsets.

In the consumer protocol, step 3 waits until the release is in the log. Otherwise a failover could keep the offsets, but
bring back a member that was removed for holding on to a partition, and that member would overwrite them.

Steps 3 and 4 begin together. A member learns of a partition only after its new assignment is committed, and that record
follows the offsets in the same log, so the member cannot fetch the old offset.

A reset lives only in memory. If the coordinator moves before step 3, nothing but step 1 has happened.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from kbroker.cooperative import PAUSE, Awaited, Steps, Work, as_long_as, slices
from kbroker.errors import ErrorCode
from kbroker.groups.events import Commit, CommitResult, FetchedOffsets, Fetcher, Offset
from kbroker.groups.running_reset.checks import Verdict, latest_offsets
from kbroker.groups.running_reset.members import holdings
from kbroker.groups.running_reset.outcomes import Outcomes
from kbroker.groups.running_reset.revocation import CannotWithhold, Revocation
from kbroker.model import PartitionKey
from kbroker.observe import logs
from kbroker.protocol.messages.own import RESET_TIMEOUT_SECONDS, ResetState
from kbroker.seams import Timer

if TYPE_CHECKING:
    from kbroker.groups.group_shard import HostedGroup

logger = logs.get_logger("groups")

# How long a group remembers a reset that has ended, and follows its fetches and commits.
REMEMBERED_SECONDS = 600

# Writes an audit line with an outcome and details. REQUEST_TIMED_OUT stands for a change that may have been made.
Audit = Callable[[ErrorCode, object], None]
# Receives the topic, the partition, and the old and new offset of each partition in which the reset was written.
OnWritten = Callable[[list[tuple[str, int, int, int]]], None]


class RunningReset:
    """A group's latest reset. The `HostedGroup` calls `advance` after each event, and reports fetches and commits."""

    def __init__(
        self, hosted: HostedGroup, reset_id: bytes, verdict: Verdict, audit: Audit, on_written: OnWritten
    ) -> None:
        self.id = reset_id
        self.state = ResetState.REVOKING
        self.reason = ""
        self._hosted, self._audit, self._on_written = hosted, audit, on_written
        self._context = context = hosted.shard.context
        self._topics = topics = context.env.topics
        self.outcomes = Outcomes(verdict.partitions, lambda: holdings(hosted.group, topics))
        self._never_written, self._forward_only = verdict.uncommitted, verdict.forward_only
        names = {topic for topic, _ in (*self.outcomes.partitions, *verdict.uncommitted)}
        self._topic_ids = {name: shape.id for name in names if (shape := topics.get(name))}
        self._names_version = topics.names_version
        self._revocation: Revocation | None = None  # set only during step 2
        self._is_advancing = False
        self._awaits_save = False  # whether `_advance_once_saved` is running
        self._is_submitted = False  # whether the new offsets have been passed to the log
        self._timer = self._after(RESET_TIMEOUT_SECONDS, self._time_out)

    @property
    def is_in_progress(self) -> bool:
        """Whether the reset has no result yet."""
        return self.state is ResetState.REVOKING

    def start(self) -> None:
        """Become the group's reset, in place of one that has ended."""
        hosted = self._hosted
        if hosted.reset is not None:
            hosted.reset.forget()
        hosted.set_reset(self)
        logger.info(
            "offset reset started", group=hosted.group.group_id, partitions=len(self.outcomes.partitions)
        )
        self._context.queue.add(
            self._audit_lines(ErrorCode.NONE, "started", self._moves(self._never_written))
        )
        to_zero = [tp for tp, each in self.outcomes.partitions.items() if each.offset == 0]
        zeros = self._commit_zeros(self._never_written + to_zero)
        self._context.queue.add(as_long_as(lambda: self.is_in_progress, zeros))

    def forget(self) -> None:
        """Drop the reset, because it is old or replaced, or because the group is gone from this broker."""
        if self._is_submitted:
            self._end(ResetState.UNCONFIRMED, ErrorCode.REQUEST_TIMED_OUT, "the coordinator has moved")
        else:
            self._end(ResetState.CANCELLED, ErrorCode.NOT_COORDINATOR, "the coordinator has moved")
        self._timer.cancel()
        self._hosted.set_reset(None)

    # -- Carrying out the reset

    def _commit_zeros(self, tps: list[PartitionKey]) -> Steps[None]:
        """Commit 0 in those of the partitions that have no offset, and then begin the revocation."""
        for some in slices(tps):
            yield len(some)
            zeros, written = self._entries(dict.fromkeys(some, 0)), Awaited[CommitResult]()
            # A transaction's offset is not enough, because the transaction may abort during the rebalances.
            self._hosted.offsets.commit_where_missing(zeros, written, despite_transactions=True)
            if error := (yield from written).error:
                why = f"offset 0 could not be committed in the partitions that have no offset ({error.name})"
                return self._end(ResetState.CANCELLED, error, why)
        self._revocation = Revocation(self._hosted, frozenset(self.outcomes.partitions), self._topic_ids)
        self.advance()

    def advance(self) -> None:
        """Take the next step, if the group's latest event allows one."""
        # The revocation sends events to the group, and each of them leads back here.
        if (revocation := self._revocation) is None or self._is_advancing:
            return
        if deleted := self._deleted_topic():
            why = f"the topic {deleted} was deleted"
            return self._end(ResetState.CANCELLED, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, why)
        self._is_advancing = True
        try:
            has_released = revocation.advance()
        except CannotWithhold as error:
            return self._end(ResetState.CANCELLED, ErrorCode.INCONSISTENT_GROUP_PROTOCOL, str(error))
        finally:
            self._is_advancing = False
        if not has_released:
            return None
        if not revocation.has_unsaved_changes:
            self._write()
        elif not self._awaits_save:
            self._awaits_save = True
            self._context.queue.add(as_long_as(lambda: self.is_in_progress, self._advance_once_saved()))

    def _advance_once_saved(self) -> Steps[None]:
        """Continue once the release is in the log. After a failed write, the group's next event tries again."""
        yield PAUSE  # the group may still be performing the effects of its latest event
        self._hosted.when_saved(saved := Awaited[ErrorCode]())
        error = yield from saved
        self._awaits_save = False
        if not error:
            self.advance()

    def _deleted_topic(self) -> str | None:
        if self._names_version == self._topics.names_version:
            return None
        self._names_version = self._topics.names_version
        names = sorted({topic for topic, _ in self.outcomes.partitions})
        return next((name for name in names if self._context.id_of(name) != self._topic_ids[name]), None)

    def _write(self) -> None:
        partitions = self.outcomes.partitions
        self.outcomes.note_write(latest_offsets(self._hosted, list(partitions)))
        self.outcomes.keep_progress(self._forward_only)
        self._is_submitted = True
        writes = self._commit({tp: each.offset for tp, each in partitions.items()})
        self._hand_back()
        self._context.queue.add(self._await_write(writes))

    def _await_write(self, writes: list[Awaited[CommitResult]]) -> Steps[None]:
        if error := (yield from _first_error(writes)):
            why = f"the write of the offsets failed with {error.name}"
            self._end(ResetState.UNCONFIRMED, ErrorCode.REQUEST_TIMED_OUT, why)
        else:
            self._end(ResetState.WRITTEN, ErrorCode.NONE, "")

    def _commit(self, offsets: dict[PartitionKey, int]) -> list[Awaited[CommitResult]]:
        """Pass offsets to the log before returning. One large commit would be encoded in steps, and could be overtaken."""
        writes = []
        for some in slices(self._entries(offsets)):
            writes.append(written := Awaited[CommitResult]())
            self._hosted.offsets.commit(Commit(written, -1, "", None, tuple(some)), lambda _: ErrorCode.NONE)
        return writes

    def _entries(self, offsets: dict[PartitionKey, int]) -> list[tuple[str, int, Offset]]:
        now_ms = self._context.clock.wall_ms()
        return [
            (topic, at, Offset(offset, -1, "", now_ms, -1, self._topic_ids[topic]))
            for (topic, at), offset in offsets.items()
        ]

    def _time_out(self) -> None:
        if not self._is_submitted:
            why = f"the members did not give up the partitions within {RESET_TIMEOUT_SECONDS} seconds"
            self._end(ResetState.CANCELLED, ErrorCode.REBALANCE_IN_PROGRESS, why)

    def _hand_back(self) -> None:
        revocation, self._revocation = self._revocation, None
        if revocation is not None:
            revocation.end()

    def _end(self, state: ResetState, code: ErrorCode, reason: str) -> None:
        """Record the result, unless there is one already. `code` is the outcome for the audit log."""
        if self.state is not ResetState.REVOKING:
            return
        self.state, self.reason = state, reason
        self._timer.cancel()
        self._timer = self._after(REMEMBERED_SECONDS, self.forget)
        self._hand_back()
        logger.info(
            f"offset reset {state}", group=self._hosted.group.group_id, **({"why": reason} if reason else {})
        )
        if state is ResetState.CANCELLED:
            self._audit(code, None)
        else:
            self._context.queue.add(self._audit_lines(code, "written", self._moves([])))
            self._on_written([(*tp, old, new) for tp, old, new in self._moves([])])

    def _after(self, seconds: float, call: Callable[[], None]) -> Timer:
        clock = self._context.clock
        return clock.call_at(clock.monotonic() + seconds, call)

    # -- The audit log

    def _moves(self, zeros: list[PartitionKey]) -> list[tuple[PartitionKey, int, int]]:
        """Return each partition with its old and new offset."""
        moves = [(tp, each.old_offset, each.offset) for tp, each in self.outcomes.partitions.items()]
        return moves + [(tp, -1, 0) for tp in zeros]

    def _audit_lines(
        self, code: ErrorCode, stage: str, moves: list[tuple[PartitionKey, int, int]]
    ) -> Work[None]:
        for (topic, at), old, new in moves:
            self._audit(
                code, {"stage": stage, "topic": topic, "partition": at, "old_offset": old, "offset": new}
            )
            yield 1

    # -- Following the consumers

    def note_fetch(self, fetcher: Fetcher, fetched: FetchedOffsets) -> None:
        """Record the response to an OffsetFetch that names its partitions."""
        if self._is_submitted:
            self.outcomes.note_fetch(fetcher, fetched)

    def note_commit(self, commit: Commit) -> None:
        """Record a commit that the group has accepted."""
        if self._is_submitted:
            self.outcomes.note_commit(commit)

    def note_marker(self, producer_id: int, is_commit: bool) -> None:
        """Record the end of a producer's transaction."""
        self.outcomes.note_marker(producer_id, is_commit)


def _first_error(writes: list[Awaited[CommitResult]]) -> Steps[ErrorCode]:
    for write in writes:
        if error := (yield from write).error:
            return error
    return ErrorCode.NONE
