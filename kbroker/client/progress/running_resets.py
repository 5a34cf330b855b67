"""Plans and starts the reset of a group that has members. `reset_outcomes` reports how the reset ends.

The coordinator takes the partitions from their members, writes the offsets, and hands the partitions out again. It
needs no further request for that, so a client may exit at any time after the start.

The rebalances also interrupt the group's other partitions. A consumer restarts a partition that has no committed offset
at its `auto.offset.reset`, which by default skips the unread records. So each such partition needs an offset first:

- A partition that has never held a record gets offset 0, which neither skips nor repeats anything.
- For any other partition, only the consumer knows its position. The user chooses a position, and the partition becomes
  part of the reset.
"""

from __future__ import annotations

import uuid
from collections.abc import Mapping, Sequence

from kbroker.client.admin.partial_changes import listed_partitions
from kbroker.client.admin.positions import END, Position, offsets_of
from kbroker.client.cluster import Cluster
from kbroker.client.errors import ApiMissing, ClientError
from kbroker.client.progress.reset_outcomes import Move, Started, ask_coordinator
from kbroker.client.progress.resets import Reset, effect_of_move
from kbroker.errors import KafkaError
from kbroker.model import PartitionKey
from kbroker.protocol.messages.own import (
    RESET_PARTITIONS_MAX,
    RESET_RESPONSE_SECONDS,
    DescribeHistoryRequest,
    ResetAction,
    ResetOffset,
    ResetRunningGroupRequest,
    ResetRunningGroupResponse,
    ResetState,
    ResetTopicPartition,
)

REBALANCES = (
    "the reset rebalances the running group, and a member that does not respond within "
    f"{RESET_RESPONSE_SECONDS} seconds is removed"
)
_REFUSALS = (ResetState.UNSUPPORTED, ResetState.BUSY, ResetState.UNCOMMITTED, ResetState.PASSED)


class OutdatedPreview(ClientError):
    """The group has changed in a way that the preview did not show, so the reset was not started."""


async def can_reset_running(cluster: Cluster, group: str, plan: Reset) -> bool:
    """Return whether the group could be reset while it runs, at most after a choice for uncommitted partitions."""
    try:
        response = await _validate(cluster, group, plan.old, plan.new)
    except (KafkaError, ClientError):
        return False
    return response is not None and _obstacle_in(response, group) is None


async def plan_running_reset(
    cluster: Cluster, group: str, plan: Reset, *, is_shift: bool, uncommitted: Position | None = None
) -> Reset:
    """Turn the plan for a group that has members into a plan that does not need them to stop. Changes nothing.

    `uncommitted` is the position for the other assigned partitions that have records but no committed offset. Without
    it, such partitions are an obstacle. So is a coordinator that cannot reset a running group.
    """
    if len(plan.new) > RESET_PARTITIONS_MAX:
        return plan._replace(obstacle=_too_large(group))
    response = await _validate(cluster, group, plan.old, plan.new)
    if response is None:
        return plan._replace(obstacle=await _cannot_withhold(cluster, group))
    if obstacle := _obstacle_in(response, group):
        return plan._replace(obstacle=obstacle)
    if is_shift:
        return plan._replace(
            obstacle=f"the offsets of group {group} keep changing while it runs, so they cannot be shifted. "
            "Specify the new position instead"
        )
    never_written, with_records = await _split_uncommitted(cluster, response)
    if with_records and uncommitted is None:
        return plan._replace(obstacle=_may_skip(group, with_records), uncommitted=with_records)
    added = await offsets_of(cluster, with_records, uncommitted) if with_records and uncommitted else {}
    notices = [*plan.notices, REBALANCES]
    if never_written:
        notices.append(
            f"the reset also commits offset 0 in {listed_partitions(never_written)}, where nothing has been "
            "written or committed yet, so that the rebalances cannot skip a first record"
        )
    new = plan.new | added
    is_too_large = max(len(new), len(never_written)) > RESET_PARTITIONS_MAX
    return plan._replace(new=new, obstacle=_too_large(group) if is_too_large else None, notices=notices)


async def start_running_reset(
    cluster: Cluster,
    group: str,
    old: Mapping[PartitionKey, int],
    new: Mapping[PartitionKey, int],
    *,
    keeps_progress: bool = False,
) -> Started:
    """Start to move a running group from the previewed offsets `old` to `new`, and return without waiting.

    With `keeps_progress`, a partition in which the group passes a forward move before the write keeps the group's offset.
    A coordinator of version 0.25 ignores that request.

    Raises OutdatedPreview, or another ClientError or a KafkaError, only if nothing was changed.
    """
    checked = await _validate(cluster, group, old, new)
    if checked is None:
        raise ClientError(await _cannot_withhold(cluster, group))
    never_written, _ = await _split_uncommitted(cluster, checked)
    started = Started(group, uuid.uuid4().hex, {tp: Move(old.get(tp), new[tp]) for tp in new})
    request = _request(ResetAction.START, group, old, new)
    request.reset_id, request.keeps_progress = bytes.fromhex(started.id), keeps_progress
    request.never_written = [
        ResetTopicPartition(topic=topic, partition=index) for topic, index in never_written
    ]
    try:
        response, error, may_have_started = await cluster.exchange(request)
    except ApiMissing:
        raise ClientError(await _cannot_withhold(cluster, group)) from None
    # After a lost response, a later refusal does not show that nothing was changed. The outcome will tell.
    if may_have_started:
        return started
    if error is not None:
        raise error
    if response.state in _REFUSALS:
        raise _refusal(response, started, never_written)
    return started


async def _validate(
    cluster: Cluster, group: str, old: Mapping[PartitionKey, int], new: Mapping[PartitionKey, int]
) -> ResetRunningGroupResponse | None:
    request = _request(ResetAction.VALIDATE, group, old, new)
    return await ask_coordinator(cluster, request)


def _request(
    action: ResetAction, group: str, old: Mapping[PartitionKey, int], new: Mapping[PartitionKey, int]
) -> ResetRunningGroupRequest:
    offsets = [
        ResetOffset(topic=tp[0], partition=tp[1], offset=offset, previewed_offset=old.get(tp, -1))
        for tp, offset in sorted(new.items())
    ]
    return ResetRunningGroupRequest(group_id=group, action=action, offsets=offsets)


async def _split_uncommitted(
    cluster: Cluster, response: ResetRunningGroupResponse
) -> tuple[list[PartitionKey], list[PartitionKey]]:
    """Return the uncommitted partitions that have never held a record, and those that have."""
    tps = sorted((each.topic, each.partition) for each in response.uncommitted)
    if not tps:
        return [], []
    await cluster.metadata(sorted({topic for topic, _ in tps}))  # all leaders with one request
    ends = await offsets_of(cluster, tps, END)
    return [tp for tp in tps if not ends[tp]], [tp for tp in tps if ends[tp]]


def _obstacle_in(response: ResetRunningGroupResponse, group: str) -> str | None:
    """Return the message for a refusal that a new preview would not resolve, or None."""
    if response.state == ResetState.UNSUPPORTED:
        return f"group {group} cannot be reset while it runs, because {response.reason}. Stop its consumers first"
    if response.state == ResetState.BUSY:
        return f"another reset of group {group} is in progress. Try again when that reset has ended"
    return None


def _refusal(
    response: ResetRunningGroupResponse, started: Started, never_written: Sequence[PartitionKey]
) -> ClientError:
    if obstacle := _obstacle_in(response, started.group):
        return ClientError(obstacle)
    if response.state == ResetState.UNCOMMITTED:
        tps = {(each.topic, each.partition) for each in response.uncommitted}.difference(never_written)
        return OutdatedPreview(_may_skip(started.group, sorted(tps)))
    passed = [
        f"in {each.topic}-{each.partition} it has committed {each.old_offset}, so the reset now "
        f"{effect_of_move(each.old_offset, each.offset)}"
        for each in response.partitions
        if (started.moves[each.topic, each.partition].old or 0) <= each.offset < each.old_offset
    ]
    return OutdatedPreview(f"group {started.group} has already passed the new offset: {'; '.join(passed)}")


def _may_skip(group: str, tps: Sequence[PartitionKey]) -> str:
    return (
        f"group {group} has no committed offset in {listed_partitions(tps)}, so the rebalances of the reset "
        "could make its consumers skip records there"
    )


def _too_large(group: str) -> str:
    return (
        f"a running group can be reset in at most {RESET_PARTITIONS_MAX:,} partitions at a time. Stop the "
        f"consumers of group {group} first"
    )


async def _cannot_withhold(cluster: Cluster, group: str) -> str:
    """Return the message for a coordinator that is Apache Kafka, or kbroker before 0.25."""
    if (await cluster.coordinator(group)).offers(DescribeHistoryRequest):
        return (
            f"the coordinator of group {group} runs a version of kbroker that cannot reset a running group. "
            "Finish the upgrade of the brokers, or stop the group's consumers first"
        )
    return f"the coordinator of group {group} cannot reset a running group. Stop its consumers first"
