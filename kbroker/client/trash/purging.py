"""Removes deleted topics and deleted records from the trash, and says where their bytes may remain.

A purge is stored in the cluster state, so one request reaches all brokers, also those that start later.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from uuid import UUID

from kbroker.client.admin.backups import backup_url, is_allowed, lacks_bucket
from kbroker.client.admin.topics_and_configs import NAMES_PER_REQUEST
from kbroker.client.cluster import Cluster
from kbroker.client.tasks import portions
from kbroker.errors import KafkaError
from kbroker.protocol.messages.own import DescribeBackupRequest
from kbroker.protocol.messages.trash import PurgedTopic, PurgeTrashRequest
from kbroker.security.acls import Operation


async def purge(cluster: Cluster, topics: Mapping[UUID, Sequence[int]]) -> dict[UUID, KafkaError | None]:
    """Purge topics by id, and return each topic's error. Purging an id that is not in the trash succeeds.

    The value is empty for a deleted topic. For an existing topic, it has the log start offset of each partition.
    """
    errors: dict[UUID, KafkaError | None] = {}
    for ids in portions(list(topics), NAMES_PER_REQUEST):
        results = await cluster.send_each(
            ids,
            lambda some: PurgeTrashRequest(
                topics=[PurgedTopic(topic_id=id.bytes, starts=list(topics[id])) for id in some]
            ),
            lambda response, _: {UUID(bytes=bytes(each.topic_id)): each for each in response.topics},
        )
        errors |= {id: each.error for id, each in results.items()}
    return errors


async def remains(cluster: Cluster, *, has_records: bool, absent: Sequence[int] = ()) -> list[str]:
    """Return a sentence for each place that may still have the bytes of a purge.

    `has_records` says whether records of an existing topic were purged. `absent` has the stopped brokers with replicas.
    """
    found = [f"broker {node} is not running, and removes its copy when it starts" for node in absent]
    if has_records:
        found.append(
            "deleted records that share a segment with remaining records stay on disk until that segment is "
            "deleted, but cannot be read or restored"
        )
    if not (await cluster.any()).offers(DescribeBackupRequest):
        return found
    may_ask = await is_allowed(cluster, Operation.DESCRIBE)
    if not (may_ask and await lacks_bucket(cluster)):
        url = await backup_url(cluster) if may_ask else None
        place = f"the restore points in {url}" if url else "if the cluster has a backup, its restore points"
        found.append(f"{place} keep the records until they expire (kbroker.bucket.keep.ms)")
        if has_records:
            found[-1] += (
                ". New restore points also contain deleted records that share a batch with remaining records"
            )
    return found
