"""Follows the reset of a running group, and decides what it has achieved, for the command line and the console.

A reset is *verified* if each new offset was written, was then fetched by the partition's consumer, and was not
contradicted by a commit. The last check is needed because an application can seek elsewhere after the fetch. Some
applications commit rarely, so the lack of a commit is not a failure.

The coordinator keeps the reset only in memory. If it has lost the reset, as after a failover, the committed offsets are
the only evidence left, and the outcome claims no more than they show.
"""

from __future__ import annotations

import time
from dataclasses import dataclass, field
from enum import StrEnum
from typing import NamedTuple, TypeGuard

from kbroker.client.admin.groups import committed, describe_group, pending_in_transactions
from kbroker.client.admin.partial_changes import listed_partitions
from kbroker.client.cluster import RETRY_SECONDS_MAX, Cluster
from kbroker.client.errors import ClientError, raise_error
from kbroker.client.progress.resets import effect_of_move
from kbroker.errors import KafkaError
from kbroker.model import PartitionKey
from kbroker.protocol.messages.own import (
    RESET_RESPONSE_SECONDS,
    ResetAction,
    ResetMember,
    ResetPartition,
    ResetRunningGroupRequest,
    ResetRunningGroupResponse,
    ResetState,
)
from kbroker.text.sizes import counted

# How long to wait for the fetch of a new offset. A rebalance may first have to remove a member that does not respond.
FETCH_SECONDS = RESET_RESPONSE_SECONDS + 10.0
# How long to watch for a commit after the last fetch. Clients commit automatically every five seconds by default.
COMMIT_SECONDS = 10.0


class Result(StrEnum):
    """The known result of the reset in one partition."""

    VERIFIED = "verified"
    UNWRITTEN = "unwritten"  # the new offset is not in effect
    UNFETCHED = "unfetched"  # the new offset was written, but no consumer is known to have fetched it
    OVERWRITTEN = "overwritten"  # a commit has contradicted the new offset
    UNKNOWN = "unknown"  # the new offset may or may not have been written


class PartitionOutcome(NamedTuple):
    """The reset of one partition. `old` is the offset that the write replaced, or else the previewed offset."""

    old: int | None
    new: int
    result: Result
    text: str


class Outcome(NamedTuple):
    """The progress of a reset, or its result if `is_final`."""

    is_final: bool
    summary: str
    partitions: dict[PartitionKey, PartitionOutcome]

    @property
    def is_verified(self) -> bool:
        """Whether the reset has ended, and is verified in every partition."""
        return self.is_final and all(each.result is Result.VERIFIED for each in self.partitions.values())

    @property
    def is_unwritten(self) -> bool:
        """Whether none of the new offsets is in effect."""
        return all(each.result is Result.UNWRITTEN for each in self.partitions.values())


class Move(NamedTuple):
    """The previewed move in one partition."""

    old: int | None
    new: int


@dataclass(slots=True)
class Started:
    """A reset that was sent to the coordinator, and what `outcome_of` has seen of it so far."""

    group: str
    id: str
    moves: dict[PartitionKey, Move]
    # The coordinator's last report after the write. A new coordinator knows nothing about the reset.
    written: list[ResetPartition] = field(default_factory=list)
    # The monotonic time at which the write, or the latest fetch of a new offset, was first seen.
    advanced_at: float = field(default_factory=time.monotonic)
    silent_since: float | None = None  # the monotonic time since which every poll has failed
    final: Outcome | None = None


async def outcome_of(cluster: Cluster, started: Started) -> Outcome:
    """Ask the coordinator once, without waiting for the reset. Call this function again until the outcome is final."""
    if started.final is not None:
        return started.final
    asked_at = time.monotonic()
    try:
        outcome = await _poll(cluster, started)
    except (KafkaError, ClientError) as error:
        if started.silent_since is None:
            started.silent_since = asked_at
        is_final = time.monotonic() - started.silent_since >= RETRY_SECONDS_MAX - 1
        summary = f"the result of the reset cannot be checked: {str(error).rstrip('.')}"
        text = (
            "the coordinator may have written the new offset, or may still do so. Check the group's offsets"
        )
        return Outcome(is_final, summary, _all(started, Result.UNKNOWN, text))
    started.silent_since = None
    if outcome.is_final:
        started.final = outcome
    return outcome


async def ask_coordinator(
    cluster: Cluster, request: ResetRunningGroupRequest
) -> ResetRunningGroupResponse | None:
    """Return the coordinator's response, or None if the coordinator is Apache Kafka or an older version of kbroker."""
    response: ResetRunningGroupResponse | None = await cluster.send_if_offered(request)
    if response is not None:
        raise_error(response)
    return response


async def _poll(cluster: Cluster, started: Started) -> Outcome:
    request = ResetRunningGroupRequest(
        group_id=started.group, action=ResetAction.STATUS, reset_id=bytes.fromhex(started.id)
    )
    response = await ask_coordinator(cluster, request)
    if response is None or response.state == ResetState.UNKNOWN:
        return await _after_loss(cluster, started)
    if response.state == ResetState.WRITTEN:
        return await _after_write(cluster, started, response.partitions)
    if response.state == ResetState.REVOKING:
        summary = "waiting for the consumers to give up the partitions"
        return Outcome(False, summary, _all(started, Result.UNWRITTEN, "the new offset is not written yet"))
    if response.state == ResetState.CANCELLED:
        summary = f"the reset was cancelled: {response.reason}"
        return _cut_off(summary, started, _all(started, Result.UNWRITTEN, "the reset was not carried out"))
    summary = f"the coordinator could not confirm that it wrote the new offsets: {response.reason}"
    text = "the new offset may still take effect. Check the group's offsets before you repeat the reset"
    return _cut_off(summary, started, _all(started, Result.UNKNOWN, text))


def _cut_off(summary: str, started: Started, partitions: dict[PartitionKey, PartitionOutcome]) -> Outcome:
    """Return the outcome of a reset without a confirmed write, whose rebalances may have restarted its partitions."""
    for (topic, index), move in started.moves.items():
        if move.old is not None:
            continue
        text = f"{partitions[topic, index].text}. The partition had no committed offset, so "
        if move.new == 0:
            text += "the coordinator may have committed 0 first, to keep the rebalances from skipping records"
        else:
            text += (
                "the rebalances may have made its consumer skip records. To deliver them, reset "
                f"{topic}:{index} to {move.new}, even if the group has committed there since"
            )
        partitions[topic, index] = partitions[topic, index]._replace(text=text)
    return Outcome(True, summary, partitions)


def _all(started: Started, result: Result, text: str) -> dict[PartitionKey, PartitionOutcome]:
    return {tp: PartitionOutcome(*move, result, text) for tp, move in started.moves.items()}


async def _after_write(cluster: Cluster, started: Started, reported: list[ResetPartition]) -> Outcome:
    now = time.monotonic()
    if not started.written or _fetches(reported) > _fetches(started.written):
        started.advanced_at = now
    started.written = reported
    partitions = {_tp_of(each): _judge(each, started.moves[_tp_of(each)]) for each in reported}
    undecided = [each for each in reported if each.conflicting_commit < 0]
    waited = now - started.advanced_at
    unfetched = [each for each in undecided if not each.is_fetched]
    if unfetched and waited < FETCH_SECONDS and await _may_be_fetched(cluster, started.group, unfetched):
        return Outcome(False, "waiting for the consumers to fetch the new offsets", partitions)
    if waited < COMMIT_SECONDS and any(each.is_fetched and each.first_commit < 0 for each in undecided):
        return Outcome(False, "checking that the group's next commits agree with the reset", partitions)
    waits = await _waits_for_transactions(cluster, started.group, undecided)
    for each in undecided:
        if each.holder and (wait := waits.get(each.holder.member_id)) and each.first_commit < 0:
            partitions[_tp_of(each)] = _judge(each, started.moves[_tp_of(each)], wait)
    return Outcome(True, _verdict(started.group, partitions), partitions)


async def _waits_for_transactions(
    cluster: Cluster, group: str, reported: list[ResetPartition]
) -> dict[str, str]:
    """Return an explanation, by member id, for each silent holder that an open transaction can hold back.

    A consumer repeats its whole OffsetFetch while any partition in it has a pending transactional offset. So the consumer
    can be waiting even though the coordinator has already returned the new offset to it.
    """
    silent = {each.holder.member_id for each in reported if _is_known(each.holder) and each.first_commit < 0}
    if not silent:
        return {}
    try:
        members = [
            each for each in (await describe_group(cluster, group)).members if each.member_id in silent
        ]
        assigned = [tp for member in members for tp in member.assigned]
        pending = await pending_in_transactions(cluster, group, assigned)
    except (KafkaError, ClientError):
        return {}  # the result is already known, and must not be lost for want of an explanation
    return {
        member.member_id: (
            f"An open transaction has sent offsets for this group in {listed_partitions(sorted(tps))}, and a "
            "consumer cannot fetch its offsets until that transaction ends or times out. The consumer then "
            "continues without a restart. The new offset is safe, because it supersedes the offsets that were "
            f"sent before the reset. To find the transaction, run `{cluster.commands.line('transaction list')}`. "
            f"To abort it, which discards its records, run `{cluster.commands.line('transaction abort', 'ID')}`"
        )
        for member in members
        if (tps := pending.intersection(member.assigned))
    }


async def _may_be_fetched(cluster: Cluster, group: str, unfetched: list[ResetPartition]) -> bool:
    """Return False if the group has settled without any of these partitions, as it does if nobody reads their topic."""
    if any(_is_known(each.holder) or _is_known(each.former_holder) for each in unfetched):
        return True
    described = await describe_group(cluster, group)
    assigned = {tp for member in described.members for tp in member.assigned}
    return described.group_state != "Stable" or not assigned.isdisjoint(map(_tp_of, unfetched))


def _judge(reported: ResetPartition, previewed: Move, wait: str = "") -> PartitionOutcome:
    """Return the outcome in a partition whose new offset is written. `wait` explains what holds its consumer back."""
    new, old = reported.offset, None if reported.old_offset < 0 else reported.old_offset
    if previewed.old is None and old == new == 0:
        old = None  # the reset itself has committed that offset, before its first rebalance
    if reported.conflicting_commit >= 0:
        result, text = Result.OVERWRITTEN, _overwritten(new, reported.conflicting_commit)
        text += _stop(reported.conflicting_member)
    elif not reported.is_fetched:
        result, text = Result.UNFETCHED, f"offset {new} was written, but "
        if _is_known(reported.holder):
            text += f"{_named(reported.holder)} has not fetched it. {wait or 'Restart that consumer'}"
        else:
            text += (
                "no member of the group has the partition. A consumer that starts will begin at that offset"
            )
    else:
        result, text = Result.VERIFIED, f"offset {new} was written and fetched, and the group has "
        text += (
            f"since committed {reported.first_commit}"
            if reported.first_commit >= 0
            else "not committed a later offset yet"
        )
        if wait:
            text += f". The consumer may still be waiting. {wait}"
    if old not in (None, previewed.old):
        text += f". The group had committed {old} before the write, so the reset {effect_of_move(old, new)}"
    if reported.is_former_holder_gone and _is_known(reported.former_holder):
        text += (
            f". The partition was assigned to {_named(reported.former_holder)}, which is no longer a member. "
            "Restart that consumer if it is blocked"
        )
    return PartitionOutcome(old, new, result, text)


async def _after_loss(cluster: Cluster, started: Started) -> Outcome:
    """Judge a reset that the coordinator does not know, from its last report and from the committed offsets."""
    offsets = await committed(cluster, started.group, started.moves)
    reports = {_tp_of(each): each for each in started.written}
    partitions = {}
    for tp, move in started.moves.items():
        current = offsets[tp].offset if tp in offsets else None
        if tp in reports:
            partitions[tp] = _judge_written(_judge(reports[tp], move), current)
        else:
            partitions[tp] = PartitionOutcome(*move, *_judge_unreported(move, current))
    if reports:
        return Outcome(True, _verdict(started.group, partitions), partitions)
    summary = (
        f"the reset of group {started.group} could not be verified, because the coordinator has no record of "
        "it. This happens when the coordinator moves or restarts, and the group then continues with all of its "
        "partitions"
    )
    return _cut_off(summary, started, partitions)


def _judge_written(last: PartitionOutcome, current: int | None) -> PartitionOutcome:
    """Update the last outcome of a written offset with the offset that is committed now."""
    if last.result is Result.OVERWRITTEN:
        return last
    if current is None:
        text = f"offset {last.new} was written, but it has since been deleted"
        return last._replace(result=Result.OVERWRITTEN, text=text)
    if current < last.new:
        return last._replace(result=Result.OVERWRITTEN, text=_overwritten(last.new, current) + _stop(None))
    if last.result is Result.VERIFIED:
        return last
    text = (
        f"offset {last.new} was written, but the coordinator lost track of the reset before a consumer "
        f"fetched that offset. The committed offset is now {current}"
    )
    return last._replace(text=text)


def _judge_unreported(move: Move, current: int | None) -> tuple[Result, str]:
    """Judge a move whose write was never reported. The group may also have moved by itself in the meantime."""
    if current is None or current < move.new:
        state = "no offset is committed" if current is None else f"the committed offset is {current}"
        return Result.UNWRITTEN, f"offset {move.new} is not in effect, and {state}. Repeat the reset"
    if current == move.new:
        return (
            Result.UNKNOWN,
            f"the committed offset is {current}, as requested, but a consumer may not have fetched it. Repeat "
            "the reset if the group does not continue from there",
        )
    if move.old is not None and current < move.old:
        return (
            Result.UNKNOWN,
            f"the committed offset has moved back from {move.old} to {current}, so offset {move.new} was "
            "probably written",
        )
    return (
        Result.UNKNOWN,
        f"the committed offset is {current}, which does not show whether offset {move.new} was written. Check "
        "what the consumers have received before you repeat the reset",
    )


def _verdict(group: str, partitions: dict[PartitionKey, PartitionOutcome]) -> str:
    total = counted(len(partitions), "partition")
    if failed := sum(each.result is not Result.VERIFIED for each in partitions.values()):
        return f"the offsets of group {group} were written, but the reset is not verified in {failed:,} of {total}"
    return f"group {group} was reset in {total} while it was running"


def _overwritten(new: int, commit: int) -> str:
    how = "which is below the new offset" if commit < new else "without fetching the new offset"
    return f"offset {new} was written, but a consumer then committed {commit}, {how}"


def _stop(member: ResetMember | None) -> str:
    who = _named(member) if _is_known(member) else "the consumer that reads this partition"
    return f". Stop {who}, repeat the reset, and then restart that consumer"


def _is_known(member: ResetMember | None) -> TypeGuard[ResetMember]:
    return member is not None and bool(member.member_id)


def _named(member: ResetMember) -> str:
    identity = f"instance {member.instance_id}" if member.instance_id else f"member {member.member_id}"
    return f"client {member.client_id} on {member.client_host.removeprefix('/')} ({identity})"


def _fetches(reported: list[ResetPartition]) -> int:
    return sum(each.is_fetched for each in reported)


def _tp_of(reported: ResetPartition) -> PartitionKey:
    return reported.topic, reported.partition
