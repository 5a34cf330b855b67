"""`Outcomes`: what the consumers of a group have done with the offsets that a reset has written.

The coordinator cannot see a consumer's position. It can see that the member that got a partition has fetched the new
offset, and that a commit contradicts it: the commit is below the new offset, or it replaces an offset that no member
has fetched yet. Such a commit is reported, but never refused.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from typing import NamedTuple

from kbroker.groups.events import Commit, FetchedOffsets, Fetcher
from kbroker.groups.running_reset.members import Holding, holders
from kbroker.model import PartitionKey
from kbroker.protocol.messages.own import ResetMember, ResetPartition


@dataclass(slots=True)
class Outcome:
    """The progress of one partition. `ResetPartition` explains the fields."""

    offset: int
    old_offset: int
    former_holder: ResetMember | None
    is_fetched: bool = False
    first_commit: int = -1
    conflicting_commit: int = -1
    conflicting_member: ResetMember | None = None


class _Committed(NamedTuple):
    """An accepted commit in one partition of the reset."""

    partition: Outcome
    offset: int
    is_conflict: bool
    member: ResetMember | None  # set only for a conflict


class Outcomes:
    """The partitions of one reset. `members` lists the group's current members, which is costly in a large group."""

    def __init__(self, partitions: list[ResetPartition], members: Callable[[], list[Holding]]) -> None:
        self.partitions: Mapping[PartitionKey, Outcome] = {
            (each.topic, each.partition): Outcome(each.offset, each.old_offset, each.former_holder)
            for each in partitions
        }
        self._members = members
        # The latest commit of each open transaction, by producer id and partition.
        self._in_transaction: dict[int, dict[PartitionKey, _Committed]] = {}

    def report(self) -> list[ResetPartition]:
        """Return the partitions with their current holders."""
        members = self._members()
        holder_of, ids = holders(members), {each.member.member_id for each in members}
        return [
            ResetPartition(
                topic=topic,
                partition=at,
                offset=each.offset,
                old_offset=each.old_offset,
                is_fetched=each.is_fetched,
                first_commit=each.first_commit,
                conflicting_commit=each.conflicting_commit,
                conflicting_member=each.conflicting_member,
                former_holder=each.former_holder,
                is_former_holder_gone=each.former_holder is not None
                and each.former_holder.member_id not in ids,
                holder=holder_of.get((topic, at)),
            )
            for (topic, at), each in self.partitions.items()
        ]

    def note_write(self, replaced: list[int]) -> None:
        """Record the offsets that the write replaces, in the order of `partitions`."""
        for each, old in zip(self.partitions.values(), replaced, strict=True):
            each.old_offset = old

    def keep_progress(self, tps: Iterable[PartitionKey]) -> None:
        """Raise the new offset of these partitions to the offset that the write replaces, if that one is higher."""
        for tp in tps:
            each = self.partitions[tp]
            each.offset = max(each.offset, each.old_offset)

    def note_fetch(self, fetcher: Fetcher, fetched: FetchedOffsets) -> None:
        """Record the new offsets that an OffsetFetch returns to the member that holds their partitions."""
        hidden = fetched.unstable if fetcher.needs_stable else ()
        news = [
            tp
            for tp, offset in fetched.offsets.items()
            if (each := self.partitions.get(tp))
            and not each.is_fetched
            and each.offset == offset.offset
            and tp not in hidden
        ]
        if news:
            own = holders(each for each in self._members() if _has_sent(each.member, fetcher))
            for tp in own.keys() & news:
                self.partitions[tp].is_fetched = True

    def note_commit(self, commit: Commit) -> None:
        """Record a commit that follows the new offsets in the log. One in a transaction counts once that is committed."""
        senders: dict[str, ResetMember] | None = None
        for topic, at, (offset, *_) in commit.offsets:
            each = self.partitions.get((topic, at))
            if each is None or each.conflicting_commit >= 0:
                continue
            is_conflict = offset < each.offset or (offset > each.offset and not each.is_fetched)
            if is_conflict and senders is None:
                senders = {member.member_id: member for member, _ in self._members()}
            sender = senders.get(commit.member_id) if is_conflict and senders else None
            # A negative offset would read as "no commit" in the report.
            committed = _Committed(each, max(offset, 0), is_conflict, sender)
            if commit.permit is None:
                _apply(committed)
            else:
                self._in_transaction.setdefault(commit.permit.producer_id, {})[topic, at] = committed

    def note_marker(self, producer_id: int, is_commit: bool) -> None:
        """Record the end of a producer's transaction."""
        for committed in self._in_transaction.pop(producer_id, {}).values():
            if is_commit:
                _apply(committed)


def _has_sent(member: ResetMember, fetcher: Fetcher) -> bool:
    """Return whether an OffsetFetch comes from a member. Only the consumer protocol puts the member id into it."""
    if fetcher.member_id:
        return fetcher.member_id == member.member_id
    return (fetcher.client_id, fetcher.client_host) == (member.client_id, member.client_host)


def _apply(committed: _Committed) -> None:
    each, offset, is_conflict, member = committed
    if each.first_commit < 0 and offset != each.offset:
        each.first_commit = offset
    if is_conflict and each.conflicting_commit < 0:
        each.conflicting_commit, each.conflicting_member = offset, member
