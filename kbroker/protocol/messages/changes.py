"""kbroker's own API for the list of administrative changes: DescribeChanges."""

from __future__ import annotations

from enum import StrEnum

from kbroker.protocol.wire import (
    INT32,
    Message,
    Struct,
    array,
    boolean,
    int8,
    int16,
    int32,
    int64,
    string,
    uuid,
)

# Takes the place of a secret value, and of the value of a broker option that the broker does not know.
HIDDEN = "[hidden]"


class Subject(StrEnum):
    """The types of resource that an entry can be about. A later version may add more."""

    TOPIC = "topic"
    GROUP = "group"
    USER = "user"
    BROKER = "broker"  # the name is the broker id, or "" for the defaults of all brokers
    BROKER_LOGGER = "broker-logger"
    CLIENT_METRICS = "client-metrics"
    ACL = "acl"  # the name is the resource name that all ACLs of the entry share
    QUOTA = "quota"
    CLUSTER = "cluster"


class Action(StrEnum):
    """The actions that an entry can record. A later version may add more."""

    CREATE = "create"
    ALTER = "alter"
    DELETE = "delete"
    ADD_PARTITIONS = "add-partitions"
    MOVE_REPLICAS = "move-replicas"
    ELECT_LEADERS = "elect-leaders"
    ELECT_UNCLEANLY = "elect-uncleanly"
    DELETE_RECORDS = "delete-records"
    ABORT_TRANSACTION = "abort-transaction"
    COMMIT_TRANSACTION = "commit-transaction"
    RESET_OFFSETS = "reset-offsets"
    DELETE_OFFSETS = "delete-offsets"
    RESTORE = "restore"
    FINISH_RESTORE = "finish-restore"
    PURGE = "purge"
    ACCEPT_LOSS = "accept-loss"
    REUSE_OFFSETS = "reuse-offsets"
    REMOVE = "remove"
    CANCEL_REMOVAL = "cancel-removal"
    UNREGISTER = "unregister"
    ADD_VOTER = "add-voter"
    REMOVE_VOTER = "remove-voter"
    BALANCE = "balance"
    CANCEL_BALANCE = "cancel-balance"


class Kind(StrEnum):
    """The kinds of changed value. A later version may add more."""

    CONFIG = "config"
    MARK = "mark"  # a topic config that only a restore or a mirror may set
    QUOTA = "quota"
    CREDENTIAL = "credential"  # the name is the SCRAM mechanism
    PARTITIONS = "partitions"
    REPLICATION_FACTOR = "replication-factor"
    REPLICAS = "replicas"  # broker ids, separated by commas
    LEADER = "leader"
    LOG_START = "log-start"
    PRODUCER = "producer"  # the id of the producer whose transaction was ended
    OFFSET = "offset"  # a group's committed offset. The name is the topic
    SHARE_OFFSET = "share-offset"  # a share group's start offset. The name is the topic


class DescribeChangesRequest(Message, key=27560, valid="0", flexible=0):
    """Asks for the entries that match all filters. A null filter matches every entry."""

    # Also matches the ACLs that apply to the topic, and the changes of group offsets in the topic.
    topic: str | None = string(nullable="0+", default=None)
    group: str | None = string(nullable="0+", default=None)  # also matches the ACLs that apply to the group
    # The user whose credentials, ACLs or quotas were changed.
    user: str | None = string(nullable="0+", default=None)
    # Also matches the defaults of all brokers, and replicas or leaderships that moved from or to the broker.
    broker: int = int32(default=-1)
    # The principal that made the change, such as "User:anne".
    principal: str | None = string(nullable="0+", default=None)
    since_ms: int = int64()
    until_ms: int = int64()  # exclusive, or 0 for no limit
    limit: int = int32()  # the most entries to return, or 0 for all


class ChangedValue(Struct):
    kind: str = string()  # a `Kind`
    name: str = string()
    partition: int = int32(default=-1)
    # Null means that the value was not set before the change, or is not set after it.
    old: str | None = string(nullable="0+", default=None)
    new: str | None = string(nullable="0+", default=None)
    is_hidden: bool = boolean()  # `old` and `new` are HIDDEN or null


class ChangedAcl(Struct):
    """An ACL, with the field names of a DeleteAcls response."""

    resource_type: int = int8()
    resource_name: str = string()
    pattern_type: int = int8()
    principal: str = string()
    host: str = string()
    operation: int = int8()
    permission_type: int = int8()


class QuotaEntityPart(Struct):
    entity_type: str = string()
    entity_name: str | None = string(nullable="0+", default=None)  # null for the default entity


class ChangeEntry(Struct):
    number: int = int64()  # identifies the entry, until a later change is merged into it
    time_ms: int = int64()
    principal: str = string()
    host: str = string()
    client_id: str = string()
    resource_type: str = string()  # a `Subject`
    resource_name: str = string()
    action: str = string()  # an `Action`
    values: list[ChangedValue] = array(ChangedValue)
    acls: list[ChangedAcl] = array(ChangedAcl)  # only for `Subject.ACL`
    entity: list[QuotaEntityPart] = array(QuotaEntityPart)  # only for `Subject.QUOTA`
    omitted: int = int32()  # the number of values or ACLs that did not fit into the entry
    # Whether `resource_name` is only the beginning of a very long name. `entity` is then empty.
    is_name_cut: bool = boolean()
    # The number of requests that were merged into the entry, and the time of the first. `time_ms` is that of the last.
    requests: int = int32()
    first_ms: int = int64()
    topic_id: bytes = uuid()  # all zeros unless the entry creates, deletes, restores or purges a topic
    is_in_trash: bool = boolean()  # only for a deleted topic: whether the trash still lists it


class DescribeChangesResponse(Message, key=27560, valid="0", flexible=0):
    """The matching entries, newest first."""

    throttle_time_ms: int = int32()
    error_code: int = int16()
    # No entry after this time has been dropped or has expired. The list can also have older entries.
    complete_since_ms: int = int64()
    # The brokers whose version is too old. No change is recorded while there is such a broker.
    old_brokers: list[int] = array(INT32)
    # Whether this broker could not reach a majority of the voters, and so may be missing the latest entries.
    may_be_outdated: bool = boolean()
    has_more: bool = boolean()  # more entries match than `limit` allows
    entries: list[ChangeEntry] = array(ChangeEntry)
