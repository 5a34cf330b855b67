"""Commits the offsets of one group in a restored topic, while that topic is still locked."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence

from kbroker.cli.common import Failure
from kbroker.cli.terminal.output import printable
from kbroker.client.admin import groups, share_offsets
from kbroker.client.cluster import Cluster
from kbroker.client.errors import ClientError
from kbroker.client.progress.reset_outcomes import ask_coordinator
from kbroker.client.progress.resets import obstacle_to_reset
from kbroker.client.progress.running_resets import OutdatedPreview, start_running_reset
from kbroker.errors import ErrorCode, KafkaError
from kbroker.model import PartitionKey
from kbroker.protocol.messages.own import ResetAction, ResetRunningGroupRequest, ResetState

# The maximum number of attempts for a running group, whose members may join, leave or commit between two requests.
ATTEMPTS_MAX = 5
POLL_SECONDS = 0.1
# The errors for a commit from outside a group that has members.
_HAS_MEMBERS = (ErrorCode.UNKNOWN_MEMBER_ID, ErrorCode.ILLEGAL_GENERATION, ErrorCode.REBALANCE_IN_PROGRESS)


def capped(offsets: Mapping[int, int], ends: Sequence[int]) -> dict[int, int]:
    """Limit each partition's offset to its end offset. In a partial restore, a committed offset can be beyond it."""
    return {at: min(offset, ends[at]) for at, offset in offsets.items() if at < len(ends)}


async def commit(
    cluster: Cluster,
    group: str,
    topic: str,
    offsets: Mapping[int, int],
    metadata: Mapping[int, str],
    *,
    alternative: str,
    is_share_group: bool = False,
    starts: Sequence[int] | None = None,
) -> None:
    """Commit a group's offsets, or raise Failure with the sentence `alternative`.

    A group with members is reset only if `starts` has the topic's start offsets. Its members then lose the topic's
    partitions for a moment, and so forget their positions. In a partition without a saved offset, the group begins at the
    start, because `auto.offset.reset` could skip records there.
    """
    new = {(topic, at): offset for at, offset in offsets.items()}
    for _ in range(ATTEMPTS_MAX):
        if (obstacle := await obstacle_to_reset(cluster, group)) is not None:
            if starts is None:
                break
            try:
                if await _reset_running(
                    cluster, group, {(topic, at): each for at, each in enumerate(starts)} | new
                ):
                    return
            except OutdatedPreview as error:
                obstacle = f"{error}. Stop its consumers first"
            except ClientError as error:
                obstacle = str(error)
                break
        elif is_share_group:
            await share_offsets.set_start_offsets(cluster, group, new)
            return
        else:
            try:
                await groups.commit(
                    cluster, group, new, metadata={(topic, at): metadata[at] for at in offsets}
                )
                return
            except KafkaError as error:
                if error.code not in _HAS_MEMBERS:
                    raise
                obstacle = f"members keep joining group {group}. Stop its consumers first"
    raise Failure(printable(f"{obstacle}. {alternative}"))


async def _reset_running(cluster: Cluster, group: str, new: Mapping[PartitionKey, int]) -> bool:
    """Return whether the coordinator has written the offsets. No member can fetch from them while the topic is locked."""
    old = {tp: each.offset for tp, each in (await groups.committed(cluster, group)).items()}
    started = await start_running_reset(cluster, group, old, new)
    request = ResetRunningGroupRequest(
        group_id=group, action=ResetAction.STATUS, reset_id=bytes.fromhex(started.id)
    )
    # The coordinator cancels a reset that takes too long.
    while (told := await ask_coordinator(cluster, request)) is not None and told.state == ResetState.REVOKING:
        await asyncio.sleep(POLL_SECONDS)
    return told is not None and told.state == ResetState.WRITTEN
