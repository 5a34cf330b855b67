"""The rows of `kbroker trash list` and of the console's Trash page."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple
from uuid import UUID

from kbroker.client.cluster import Cluster
from kbroker.client.trash.entries import restorable
from kbroker.client.trash.offsets import deleted_groups


class TrashRow(NamedTuple):
    """A deleted topic, the deleted records of an existing topic, or a deleted group."""

    name: str
    kind: str  # "topic", "records" or "group"
    id: UUID
    deleted_ms: int
    until_ms: int  # 0 if no running broker has a copy
    offsets: int
    size_bytes: int | None = None
    incomplete: Sequence[int] = ()  # the partitions without a complete copy


async def trash_rows(cluster: Cluster) -> list[TrashRow]:
    """Return what can be restored: first the topics and then the groups, each newest first. Raises NoTrash."""
    rows = [
        TrashRow(
            each.name,
            "topic" if each.is_deleted else "records",
            each.id,
            each.deleted_ms,
            each.until_ms,
            each.offsets,
            each.size_bytes,
            each.incomplete,
        )
        for each in await restorable(cluster)
    ]
    for each in await deleted_groups(cluster):
        offsets = sum(len(topic.partitions) for topic in each.topics)
        rows.append(TrashRow(each.name, "group", each.id, each.deleted_ms, each.until_ms, offsets))
    return rows
