"""A group's lag: its committed offsets beside the partitions' ends, and the member that reads each partition."""

from __future__ import annotations

from typing import NamedTuple

from kbroker.client.admin import LATEST, Place, known_offsets
from kbroker.client.cluster import Cluster
from kbroker.client.group_kinds import SHARE, Description
from kbroker.client.groups import committed
from kbroker.client.share_offsets import Start, start_offsets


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
    if described.kind == SHARE:
        return await _progress_of_share_group(cluster, described.group_id, owners)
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


async def _progress_of_share_group(
    cluster: Cluster, group: str, owners: dict[Place, tuple[str, str, str]]
) -> list[Progress]:
    """Return rows with the start offset as the committed one, and the lag that the broker counts."""
    starts = await start_offsets(cluster, group)
    wanted = sorted({*starts, *owners})
    ends = await known_offsets(cluster, wanted, LATEST)
    rows = []
    for place in wanted:
        offset, _, lag = starts.get(place, Start(None, -1, None))
        rows.append(Progress(*place, offset, ends.get(place), lag, *owners.get(place, (None, None, None))))
    return rows


def _owners(described: Description) -> dict[Place, tuple[str, str, str]]:
    """Return the id, client id and host of each partition's member. Commas part those of a share group's members."""
    owners: dict[Place, tuple[str, str, str]] = {}
    for member in described.members:
        for place in member.assigned:
            id, client, host = member.member_id, member.client_id, member.client_host
            if described.kind == SHARE and (others := owners.get(place)):
                id, client, host = f"{others[0]},{id}", f"{others[1]},{client}", f"{others[2]},{host}"
            owners[place] = id, client, host
    return owners
