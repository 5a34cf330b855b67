"""Checks and arithmetic for resetting a group's offsets. `groups.commit` carries a reset out."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from kbroker.client.admin import Place
from kbroker.client.cluster import Cluster
from kbroker.client.errors import ClientError
from kbroker.client.groups import describe_group
from kbroker.errors import ErrorCode, KafkaError

IDLE_STATES = ("Empty", "Dead")


class NothingCommitted(ClientError):
    """A partition has no committed offset to shift."""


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
