"""Records of share groups (KIP-932) in `__consumer_offsets`: the key types 10 to 15."""

from __future__ import annotations

from kbroker.protocol.messages.consumer_group_records import (
    MemberKey,
    TargetEpochValue,
    TargetPartitions,
    TargetValue,
)
from kbroker.protocol.messages.group_records import GroupMetadataKey, RecordType
from kbroker.protocol.wire import (
    INT32,
    OWN_TAG,
    STRING,
    Message,
    Struct,
    array,
    int8,
    int32,
    int64,
    string,
    uuid,
)


class ShareMemberValue(Message, valid="0", flexible=0):
    """A member's client and subscription."""

    rack_id: str | None = string(nullable="0+")
    client_id: str = string()
    client_host: str = string()
    subscribed_topic_names: list[str] = array(STRING)


class ShareEpochValue(Message, valid="0", flexible=0):
    """The group epoch, and a hash of the subscribed topics."""

    epoch: int = int32()
    metadata_hash: int = int64()


class ShareCurrentValue(Message, valid="0", flexible=0):
    """A member's epoch and its current assignment."""

    member_epoch: int = int32()
    previous_member_epoch: int = int32()
    state: int = int8()
    assigned_partitions: list[TargetPartitions] = array(TargetPartitions)


class TopicPartitionsInfo(Struct):
    topic_id: bytes = uuid()
    topic_name: str = string()
    partitions: list[int] = array(INT32)
    # The index of the first partition that was added after the group subscribed, or -1. That partition and all higher ones
    # are consumed from offset 0.
    added_from: int = int32(default=-1, tag=OWN_TAG)


class TopicInfo(Struct):
    topic_id: bytes = uuid()
    topic_name: str = string()


class SharePartitionsValue(Message, valid="0", flexible=0):
    """The partitions for which `__share_group_state` may hold a state of the group."""

    initializing_topics: list[TopicPartitionsInfo] = array(TopicPartitionsInfo)
    initialized_topics: list[TopicPartitionsInfo] = array(TopicPartitionsInfo)
    deleting_topics: list[TopicInfo] = array(TopicInfo)
    # The topic names that the group knows but that are not listed above, because the topics do not exist yet or were
    # deleted.
    awaited_topics: list[str] = array(STRING, tag=OWN_TAG)


MEMBER = 10
GROUP_EPOCH = 11
TARGET_EPOCH = 12
TARGET = 13
CURRENT = 14
PARTITIONS = 15

TYPES: dict[int, RecordType] = {
    MEMBER: RecordType(MemberKey, ShareMemberValue),
    GROUP_EPOCH: RecordType(GroupMetadataKey, ShareEpochValue),
    TARGET_EPOCH: RecordType(GroupMetadataKey, TargetEpochValue),
    TARGET: RecordType(MemberKey, TargetValue),
    CURRENT: RecordType(MemberKey, ShareCurrentValue),
    PARTITIONS: RecordType(GroupMetadataKey, SharePartitionsValue),
}
