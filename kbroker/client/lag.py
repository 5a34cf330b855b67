"""A group's lag: its committed offsets beside the partitions' ends, and the member that reads each partition."""

from __future__ import annotations

from typing import NamedTuple

from kbroker.client.admin import LATEST, Place, known_offsets
from kbroker.client.cluster import Cluster
from kbroker.client.group_kinds import Description
from kbroker.client.groups import committed


class Progress(NamedTuple):
    """A group's committed offset and lag in one partition, and the member that reads it.

    For a member without partitions only the fields of the member are set.
    """

    topic: str | None
    partition: int | None
    committed: int | None
    end: int | None
    lag: int | None
    member: str | None
    client: str | None
    host: str | None


def total_lag(rows: list[Progress]) -> int | None:
    """Return the whole group's lag; None: nothing was committed, or not in all partitions."""
    lags = [row.lag for row in rows]
    return None if not lags or None in lags else sum(lag for lag in lags if lag is not None)


async def progress_of(cluster: Cluster, described: Description) -> list[Progress]:
    """Return a row for each partition that the group has committed in or is assigned."""
    owners = _owners(described)
    known = await committed(cluster, described.group_id)
    wanted = sorted({*known, *owners})
    ends = await known_offsets(cluster, wanted, LATEST)
    rows = []
    for place in wanted:
        offset = known[place].offset if place in known else None
        end = ends.get(place)
        lag = max(end - offset, 0) if end is not None and offset is not None else None
        rows.append(Progress(*place, offset, end, lag, *owners.get(place, (None, None, None))))
    return rows


def _owners(described: Description) -> dict[Place, tuple[str, str, str]]:
    """Return the member that each partition is assigned to: its id, client id and host."""
    return {
        place: (member.member_id, member.client_id, member.client_host)
        for member in described.members
        for place in member.assigned
    }
