"""Starts the reassignments for a new replication factor, considering racks, cordoned brokers and free disk space."""

from __future__ import annotations

from collections.abc import Sequence

from kbroker.client.admin import replicas
from kbroker.client.admin.log_dirs import disk_use
from kbroker.client.admin.survey import rooms
from kbroker.client.cluster import Cluster
from kbroker.model import PartitionKey
from kbroker.protocol.messages.metadata import MetadataResponse, MetadataResponseTopic


async def begin_moves(
    cluster: Cluster, told: MetadataResponse, topics: Sequence[MetadataResponseTopic], factor: int
) -> None:
    """Start the reassignments that give each partition of `topics` a replication factor of `factor`.

    `told` supplies the live brokers and their racks. The brokers copy the new replicas in the background. The topics no
    longer follow the cluster's default afterwards, even if they already have this factor.
    """
    moving = await replicas.moves(cluster)
    targets = replicas.unchanged(topics, moving)
    if replicas.changing(topics, factor, moving):
        targets |= await _plan(cluster, told, topics, factor, moving)
    if targets:
        await replicas.reassign(cluster, targets)


async def _plan(
    cluster: Cluster,
    told: MetadataResponse,
    topics: Sequence[MetadataResponseTopic],
    factor: int,
    moving: replicas.Targets,
) -> replicas.Targets:
    racks = {each.node_id: each.rack for each in told.brokers}
    disks = await disk_use(cluster, or_nothing=True)
    cordoned = [node for node, disk in disks.items() if disk.cordoned]
    sizes: dict[PartitionKey, int] = {}  # the size of each partition's largest replica
    for disk in disks.values():
        for tp, size in disk.sizes.items():
            sizes[tp] = max(size, sizes.get(tp, 0))
    return replicas.plan(topics, racks, factor, moving, cordoned, rooms=await rooms(cluster), sizes=sizes)
