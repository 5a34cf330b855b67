"""Records of streams groups (KIP-1071) in `__consumer_offsets`: the key types 17 and 19 to 23."""

from __future__ import annotations

from kbroker.protocol.messages.consumer_group_records import MemberKey, TargetEpochValue
from kbroker.protocol.messages.group_records import GroupMetadataKey, RecordType
from kbroker.protocol.messages.streams_groups import Endpoint, KeyValue, Subtopology, TaskIds
from kbroker.protocol.wire import INT32, Message, Struct, array, int8, int32, int64, string, struct


class GroupEpochValue(Message, valid="0", flexible=0):
    """The group epoch, a hash of the topology's topics, and the configs of the last assignment."""

    epoch: int = int32()
    metadata_hash: int = int64()
    validated_topology_epoch: int = int32(default=-1, tag=0)
    last_assignment_configs: list[KeyValue] | None = array(KeyValue, nullable="0+", default=None, tag=1)
    stored_description_topology_epoch: int = int32(default=-1, tag=2)
    failed_description_topology_epoch: int = int32(default=-1, tag=3)


class MemberValue(Message, valid="0", flexible=0):
    """A member's client, process and endpoint."""

    instance_id: str | None = string(nullable="0+")
    rack_id: str | None = string(nullable="0+")
    client_id: str = string()
    client_host: str = string()
    rebalance_timeout_ms: int = int32(default=-1)
    topology_epoch: int = int32()
    process_id: str = string()
    user_endpoint: Endpoint | None = struct(Endpoint, nullable="0+")
    client_tags: list[KeyValue] = array(KeyValue)


class TargetValue(Message, valid="0", flexible=0):
    """A member's part of the target assignment."""

    active_tasks: list[TaskIds] = array(TaskIds)
    standby_tasks: list[TaskIds] = array(TaskIds)
    warmup_tasks: list[TaskIds] = array(TaskIds)


class HeldTasks(Struct):
    subtopology_id: str = string()
    partitions: list[int] = array(INT32)
    assignment_epochs: list[int] | None = array(INT32, nullable="0+", default=None, tag=0)


class CurrentValue(Message, valid="0", flexible=0):
    """A member's epoch and the tasks that it holds."""

    member_epoch: int = int32()
    previous_member_epoch: int = int32()
    state: int = int8()
    active_tasks: list[HeldTasks] = array(HeldTasks)
    standby_tasks: list[HeldTasks] = array(HeldTasks)
    warmup_tasks: list[HeldTasks] = array(HeldTasks)
    active_tasks_pending_revocation: list[HeldTasks] = array(HeldTasks)
    standby_tasks_pending_revocation: list[HeldTasks] = array(HeldTasks)
    warmup_tasks_pending_revocation: list[HeldTasks] = array(HeldTasks)


class TopologyValue(Message, valid="0", flexible=0):
    """The group's topology, as its first member sent it."""

    epoch: int = int32()
    subtopologies: list[Subtopology] = array(Subtopology)


GROUP_EPOCH = 17
MEMBER = 19
TARGET_EPOCH = 20
TARGET = 21
CURRENT = 22
TOPOLOGY = 23

TYPES: dict[int, RecordType] = {
    GROUP_EPOCH: RecordType(GroupMetadataKey, GroupEpochValue),
    MEMBER: RecordType(MemberKey, MemberValue),
    TARGET_EPOCH: RecordType(GroupMetadataKey, TargetEpochValue),
    TARGET: RecordType(MemberKey, TargetValue),
    CURRENT: RecordType(MemberKey, CurrentValue),
    TOPOLOGY: RecordType(GroupMetadataKey, TopologyValue),
}
