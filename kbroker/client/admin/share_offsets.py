"""Reads, sets and deletes a share group's start offsets. `groups` uses these in place of committed offsets."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from kbroker.client.admin.group_kinds import SHARE, describe_as
from kbroker.client.admin.partial_changes import check_commits
from kbroker.client.cluster import Cluster
from kbroker.client.errors import error_about, error_of, raise_error
from kbroker.errors import KafkaError
from kbroker.model import PartitionKey
from kbroker.protocol.messages import share_offsets as m


class Start(NamedTuple):
    """A share group's start offset in one partition. All records below it are processed."""

    offset: int | None  # None if no consumer has fetched yet
    leader_epoch: int
    lag: int | None  # excludes records after the start offset that are already processed


async def is_share_group(cluster: Cluster, group: str) -> bool:
    """Tell whether a group exists and is a share group."""
    return await describe_as(cluster, SHARE, group) is not None


async def start_offsets(cluster: Cluster, group: str) -> dict[PartitionKey, Start]:
    """Return the start offset of each partition that the group was ever assigned."""
    asked = m.DescribeShareGroupOffsetsRequestGroup(group_id=group, topics=None)
    [response] = (await cluster.send(m.DescribeShareGroupOffsetsRequest(groups=[asked]))).groups
    raise_error(response)
    found = {}
    for topic in response.topics:
        for part in topic.partitions:
            if part.error_code:
                raise error_about(f"{topic.topic_name}-{part.partition_index}", part.error_code)
            offset, lag = (None if number < 0 else number for number in (part.start_offset, part.lag))
            found[topic.topic_name, part.partition_index] = Start(offset, part.leader_epoch, lag)
    return found


async def set_start_offsets(cluster: Cluster, group: str, offsets: Mapping[PartitionKey, int]) -> None:
    """Set start offsets of a group without members. A group that does not exist is created."""

    def request(tps: list[PartitionKey]) -> m.AlterShareGroupOffsetsRequest:
        topics: dict[str, list[m.AlterShareGroupOffsetsRequestPartition]] = {}
        for tp in tps:
            wanted = m.AlterShareGroupOffsetsRequestPartition(partition_index=tp[1], start_offset=offsets[tp])
            topics.setdefault(tp[0], []).append(wanted)
        return m.AlterShareGroupOffsetsRequest(
            group_id=group,
            topics=[
                m.AlterShareGroupOffsetsRequestTopic(topic_name=name, partitions=of)
                for name, of in topics.items()
            ],
        )

    results = await cluster.send_each(
        offsets,
        request,
        lambda response, _: {
            (topic.topic_name, part.partition_index): part
            for topic in response.responses
            for part in topic.partitions
        },
    )
    check_commits(group, results)


async def delete_start_offsets(
    cluster: Cluster, group: str, topics: Iterable[str]
) -> dict[str, KafkaError | None]:
    """Delete the start offsets of whole topics in a group without members, and return the error of each topic."""
    request = m.DeleteShareGroupOffsetsRequest(
        group_id=group, topics=[m.DeleteShareGroupOffsetsRequestTopic(topic_name=name) for name in topics]
    )
    response = await cluster.send(request)
    raise_error(response)
    return {topic.topic_name: error_of(topic) for topic in response.responses}
