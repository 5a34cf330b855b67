"""kbroker's own APIs for the trash: DescribeTrash, ReadTrash and PurgeTrash."""

from __future__ import annotations

from kbroker.protocol.wire import (
    INT32,
    INT64,
    STRING,
    Message,
    Records,
    Struct,
    array,
    boolean,
    int16,
    int32,
    int64,
    records,
    string,
    uuid,
)


class DescribeTrashRequest(Message, key=27550, valid="0", flexible=0):
    """Asks for this broker's trash: for the named topics, or for all topics if the list is empty."""

    topics: list[str] = array(STRING)
    # Whether to describe the existing topics of these names too, even if the trash has none of their records.
    with_existing: bool = boolean()
    # Whether to list only the entries with `is_by_config`, without their partitions and configs.
    only_by_config: bool = boolean()


class TrashPartition(Struct):
    # The partition's state, as of the deletion if the topic was deleted.
    leader: int = int32()
    replicas: list[int] = array(INT32)
    in_sync: list[int] = array(INT32)
    # The other fields describe this broker's copy.
    has_copy: bool = boolean()
    start: int = int64()
    first: int = int64()  # the offsets from `start` to below this one are missing from the copy
    deleted_end: int = (
        int64()
    )  # the log start offset. The offsets from `start` to below this one were deleted early
    end: int = int64()
    size_bytes: int = int64()
    # Whether offsets below `start` may have been deleted early too, because the replica was copied only recently.
    is_unsure: bool = boolean()
    # Whether the copy may end early although the replica was in sync, because the broker found the deletion at startup.
    may_be_outdated: bool = boolean()


class TrashConfig(Struct):
    name: str = string()
    value: str = string()


class TrashEntry(Struct):
    topic: str = string()
    topic_id: bytes = uuid()
    is_deleted: bool = boolean()  # false if the topic exists, and only records were deleted
    deleted_ms: int = int64()
    until_ms: int = int64()  # the time at which this broker's copy expires, or 0 if it has none
    epoch: int = int32()  # the highest leader epoch of the deleted topic
    follows_cluster: bool = boolean()  # as in CreateTopics
    # Only for an existing topic: why its deletion would be final, or "" if the trash would keep the topic.
    final_reason: str = string()
    # Only for an existing topic: whether this broker's trash has room for the broker's replicas of the topic.
    has_room: bool = boolean()
    # Only for an existing topic: whether this broker has records that a config has deleted early.
    is_by_config: bool = boolean()
    partitions: list[TrashPartition] = array(TrashPartition)
    # The topic's own configs. They are returned only if the request names the topic.
    configs: list[TrashConfig] = array(TrashConfig)
    are_configs_hidden: bool = boolean()  # the topic has configs, but the client lacks DESCRIBE_CONFIGS


class DescribeTrashResponse(Message, key=27550, valid="0", flexible=0):
    """The topics that are in the trash, with this broker's copies."""

    throttle_time_ms: int = int32()
    error_code: int = int16()
    keep_ms: int = int64()  # this broker's `kbroker.trash.keep.ms`
    is_busy: bool = boolean()  # replicas are still arriving in the trash, so ask again
    # The bytes that a restore can write to this broker's disk while the trash keeps the restore's source.
    room_bytes: int = int64()
    entries: list[TrashEntry] = array(TrashEntry)
    is_disk_full: bool = boolean()


class ReadTrashRequest(Message, key=27551, valid="0", flexible=0):
    """Reads batches from this broker's trash."""

    topic_id: bytes = uuid()
    partition: int = int32()
    offset: int = int64()
    position: int = int64()  # 0, or `next_position` of this broker's previous response


class ReadTrashResponse(Message, key=27551, valid="0", flexible=0):
    """Whole batches with valid checksums, and where to continue.

    INVALID_RECORD means that the copy is damaged at this offset. `next_offset` is then the next offset that may be
    readable, or 0. INVALID_REQUEST means that this broker does not have the offset. KAFKA_STORAGE_ERROR may be temporary.
    """

    throttle_time_ms: int = int32()
    error_code: int = int16()
    error_message: str | None = string(nullable="0+", default=None)
    next_offset: int = int64()
    next_position: int = int64()
    records: Records | None = records(nullable="0+")


class PurgedTopic(Struct):
    topic_id: bytes = uuid()
    # Only for an existing topic: each partition's log start offset. No record below it can be restored afterwards.
    starts: list[int] = array(INT64)


class PurgeTrashRequest(Message, key=27552, valid="0", flexible=0):
    """Removes deleted topics, and the deleted records of existing topics, from the trash of all brokers."""

    topics: list[PurgedTopic] = array(PurgedTopic)


class PurgeResult(Struct):
    topic_id: bytes = uuid()
    error_code: int = int16()
    error_message: str | None = string(nullable="0+", default=None)


class PurgeTrashResponse(Message, key=27552, valid="0", flexible=0):
    """A result for each topic, in request order. Running brokers remove the files within seconds."""

    throttle_time_ms: int = int32()
    error_code: int = int16()
    topics: list[PurgeResult] = array(PurgeResult)
