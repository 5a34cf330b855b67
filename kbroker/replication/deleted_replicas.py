"""Decides which of this broker's replicas of a deleted topic go into the trash, and how much of each can be trusted.

A replica that was in sync at the deletion has every committed record, and could have been elected with its whole log. Any
other replica may end with records that a later leader has replaced, so it is kept only up to its high watermark.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING

from kbroker.model import TopicPartition
from kbroker.storage.trash.folder import FOLDER_BYTES
from kbroker.storage.trash.topics import NO_LIMIT, Expected

if TYPE_CHECKING:
    from kbroker.cluster.commands import TrashedTopic
    from kbroker.storage.directory import LogDirectory


def replicas_to_keep(
    directory: LogDirectory,
    topic: TrashedTopic,
    node_id: int,
    *,
    sizes: Mapping[int, int],
    is_empty: Callable[[TopicPartition], bool],
    watermark_of: Callable[[TopicPartition], int],
) -> Expected | None:
    """Return the logs of a topic that the trash keeps if it has room, or None if this broker has no part of the topic.

    `sizes` has the size of each log that has had records, by partition. `is_empty` is asked about the other partitions,
    and returns whether the replica is known never to have had any.
    """
    limits, empty = {}, []
    for index, partition in enumerate(topic.partitions):
        tp, is_in_sync = TopicPartition(topic.name, index), node_id in partition.in_sync
        if index in sizes:
            limits[index] = NO_LIMIT if is_in_sync else watermark_of(tp)
        elif is_in_sync and is_empty(tp):
            empty.append(index)
    if not (limits or empty):
        return None
    has_room = limits and directory.trash.folder.has_room(sum(sizes.values()) + FOLDER_BYTES * len(sizes))
    return Expected(topic.id, limits if has_room else {}, empty)
