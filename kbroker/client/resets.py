"""Checks and arithmetic for resetting a group's offsets. `groups.commit` carries a reset out."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from kbroker.client.admin import Place
from kbroker.client.cluster import Cluster
from kbroker.client.errors import ClientError
from kbroker.client.groups import committed, describe_group
from kbroker.client.positions import Position, offsets_of, within_logs
from kbroker.errors import ErrorCode, KafkaError

IDLE_STATES = ("Empty", "Dead")


class NothingCommitted(ClientError):
    """A partition has no committed offset to shift, or a group has none at all."""


class Reset(NamedTuple):
    """The plan of a reset."""

    old: dict[Place, int]  # all committed offsets
    new: dict[Place, int]
    asked: dict[Place, int]  # where offsets were named: `new` has the nearest ones that the logs have
    obstacle: str | None


async def plan_reset(
    cluster: Cluster, group: str, wanted: Sequence[Place] | None, to: Position | int
) -> Reset:
    """Plan a move to a position, or by a number of offsets. Without `wanted`: in all committed partitions."""
    old = {place: each.offset for place, each in (await committed(cluster, group)).items()}
    wanted = sorted(old) if wanted is None else wanted
    if not wanted:
        raise NothingCommitted(f"group {group} has committed nothing")
    if isinstance(to, Position):
        asked = {} if to.offset is None else dict.fromkeys(wanted, to.offset)
        new = await offsets_of(cluster, wanted, to)
    else:
        asked = shifted(wanted, old, to)
        new = await within_logs(cluster, asked)
    return Reset(old, new, asked, await obstacle_to_reset(cluster, group))


def shifted(wanted: Sequence[Place], committed: Mapping[Place, int], shift: int) -> dict[Place, int]:
    """Return the committed offsets of the wanted partitions plus `shift`."""
    for topic, partition in wanted:
        if (topic, partition) not in committed:
            raise NothingCommitted(f"the group has committed nothing in {topic}-{partition}")
    return {place: committed[place] + shift for place in wanted}


async def obstacle_to_reset(cluster: Cluster, group: str) -> str | None:
    """Why offsets cannot be moved now. The broker would refuse them with a word that says little."""
    try:
        described = await describe_group(cluster, group)
    except KafkaError as error:
        if error.code != ErrorCode.GROUP_ID_NOT_FOUND:
            raise
        return None  # the commit makes it
    count = len(described.members)
    if count or described.group_state not in IDLE_STATES:
        who = "members" if count != 1 else "a member"
        return f"group {group} has {who} ({described.group_state}): stop what reads with it first"
    return None
