"""Finds out whether a new leader's log has lost records that a reader has passed, as after an unclean election.

The end offset does not show that, because new records soon take the offsets of the lost ones. The reader therefore keeps
the leader epoch of its position, and asks a later leader where that epoch ends (KIP-320).
"""

from __future__ import annotations

from collections.abc import Mapping

from kbroker.client.consuming.log_reader import LogReader
from kbroker.client.errors import raise_first
from kbroker.model import PartitionKey
from kbroker.protocol.messages.list_offsets import (
    OffsetForLeaderEpochRequest,
    OffsetForLeaderPartition,
    OffsetForLeaderTopic,
)


async def truncations(
    reader: LogReader, positions: Mapping[int, int], epochs: Mapping[int, int]
) -> dict[int, int]:
    """Return the offset to which each partition was truncated, if that is below its position.

    `epochs` has the values of `LogReader.epochs` from the time at which the positions were end offsets.
    """
    topic = reader.topic

    def request(tps: list[PartitionKey]) -> OffsetForLeaderEpochRequest:
        parts = [OffsetForLeaderPartition(partition=index, leader_epoch=epochs[index]) for _, index in tps]
        return OffsetForLeaderEpochRequest(
            replica_id=-1, topics=[OffsetForLeaderTopic(topic=topic, partitions=parts)]
        )

    results = await reader.cluster.send_each(
        [(topic, index) for index, epoch in epochs.items() if epoch < reader.epochs.get(index, -1)],
        request,
        lambda response, _: {(topic, part.partition): part for part in response.topics[0].partitions},
    )
    raise_first([each.error for each in results.values()])
    ends = {index: each.entry.end_offset for (_, index), each in sorted(results.items())}
    # A leader that does not know the epoch returns -1.
    return {index: end for index, end in ends.items() if 0 <= end < positions[index]}
