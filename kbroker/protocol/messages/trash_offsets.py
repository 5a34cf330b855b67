"""kbroker's own APIs for the group offsets in the trash."""

from __future__ import annotations

from kbroker.protocol.wire import (
    INT32,
    STRING,
    Message,
    Struct,
    array,
    boolean,
    int16,
    int32,
    int64,
    string,
    uuid,
)


class DeletedTopic(Struct):
    topic_id: bytes = uuid()


class DescribeSavedOffsetsRequest(Message, key=27553, valid="0", flexible=0):
    """Asks for this broker's copy of the offsets of deleted topics and deleted groups."""

    topics: list[DeletedTopic] = array(DeletedTopic)
    groups: list[str] = array(STRING)
    all_groups: bool = boolean()
    cursor: int = int64()  # 0, or `next_cursor` of the previous response


class SavedPartitionOffset(Struct):
    partition: int = int32()
    offset: int = int64()  # -1 if the group had only an undecided offset
    metadata: str = string()
    undecided_offset: int = int64()  # the offset in an open transaction, or -1


class SavedTopicOffsets(Struct):
    name: str = string()
    topic_id: bytes = uuid()
    partitions: list[SavedPartitionOffset] = array(SavedPartitionOffset)


class SavedGroupOffsets(Struct):
    group_id: str = string()
    deleted_topic_id: bytes = uuid()  # all zeros if the group itself was deleted
    version: int = int64()  # a higher version of the same group and topic is newer
    deleted_ms: int = int64()
    hides_topics: bool = boolean()  # the group also had offsets in topics that the client may not describe
    topics: list[SavedTopicOffsets] = array(SavedTopicOffsets)


class DeletedTopicStatus(Struct):
    topic_id: bytes = uuid()
    # The number of partitions of `__consumer_offsets` at the deletion, or 0 if no group existed.
    partition_count: int = int32()
    # The partitions of `__consumer_offsets` for which this broker vouches that all offsets of the topic were saved.
    accounted: list[int] = array(INT32)
    has_coordinators: bool = boolean()  # false if that `__consumer_offsets` has been deleted
    entry_count: int = int32()  # the entries that this broker has had, including dropped ones
    is_damaged: bool = boolean()  # this broker has lost an unknown number of entries
    hides_groups: bool = boolean()  # this response omits groups that the client may not describe


class DescribeSavedOffsetsResponse(Message, key=27553, valid="0", flexible=0):
    """One page of entries. Topics that are not in the trash, or that the client may not describe, are omitted."""

    throttle_time_ms: int = int32()
    error_code: int = int16()
    group_keep_ms: int = int64()  # how long a deleted group is kept, or 0 if its deletion is final
    next_cursor: int = int64()  # 0 after the last page
    topics: list[DeletedTopicStatus] = array(DeletedTopicStatus)
    entries: list[SavedGroupOffsets] = array(SavedGroupOffsets)


class PurgedGroup(Struct):
    group_id: str = string()
    until_ms: int = int64()  # purge the deletions up to this time, or all if it is 0


class PurgeDeletedGroupsRequest(Message, key=27554, valid="0", flexible=0):
    """Removes deleted groups from the trash of all brokers."""

    groups: list[PurgedGroup] = array(PurgedGroup)


class PurgedGroupResult(Struct):
    group_id: str = string()
    error_code: int = int16()


class PurgeDeletedGroupsResponse(Message, key=27554, valid="0", flexible=0):
    """The outcome for each group."""

    throttle_time_ms: int = int32()
    results: list[PurgedGroupResult] = array(PurgedGroupResult)
