"""APIs that only kbroker has, for its command line."""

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
    float64,
    int8,
    int16,
    int32,
    int64,
    records,
    string,
    struct,
    uuid,
)


class DescribeRefusalsRequest(Message, key=27500, valid="0", flexible=0):
    """The partitions that this broker leads and cannot serve."""


class Refusal(Struct):
    topic: str = string()
    partition: int = int32()
    refuses_reads: bool = boolean()  # it refuses writes in any case
    reason: str = string()


class Demotion(Struct):
    broker_id: int = int32()
    reason: str = string()


class Saturation(Struct):
    seconds: int = int32()  # without a break
    bytes_per_second: int = int64()
    producers: int = int32()  # connections that have waited lately
    leaders: list[int] = array(INT32)  # brokers whose records have
    slowed_for: list[int] = array(INT32)  # followers that catch up


class DescribeRefusalsResponse(Message, key=27500, valid="0", flexible=0):
    """Each such partition with the reason, and the brokers of the cluster that are too slow to lead."""

    throttle_time_ms: int = int32()
    error_code: int = int16()
    refusals: list[Refusal] = array(Refusal)
    demotions: list[Demotion] = array(Demotion, tag=0)
    above_share: str = string(tag=1)  # why this broker's disk stays above kbroker.retention.disk.percent
    room_bytes: int = int64(tag=2, default=-1)  # for replicas that a user adds; -1: unknown
    saturation: Saturation | None = struct(Saturation, tag=3)  # of this broker's disk
    is_stopping: bool = boolean(tag=4)  # this broker is only waiting for its consumers before it exits


class DescribeMovesRequest(Message, key=27501, valid="0", flexible=0):
    """The controller's plan: the present one, or the one that it would have with a balance or these removals."""

    balance: bool = boolean()
    remove: list[int] = array(INT32)
    include_moves: bool = boolean()


class BrokerLoad(Struct):
    broker_id: int = int32()
    replicas: int = int32()
    replicas_after: int = int32()
    preferred_leaders: int = int32()
    preferred_leaders_after: int = int32()
    is_voter: bool = boolean(tag=0)
    deleted_bytes: int = int64(tag=1)  # of its oldest records, which make room for the moves


class Move(Struct):
    topic: str = string()
    partition: int = int32()
    replicas: list[int] = array(INT32)
    target: list[int] = array(INT32)
    bytes_left: int = int64()


class Obstacle(Struct):
    reason: str = string()
    partition_count: int = int32()
    partitions: list[str] = array(STRING)  # the first ones


class DescribeMovesResponse(Message, key=27501, valid="0", flexible=0):
    """The work that is asked for, what is left of it, and what holds it up."""

    throttle_time_ms: int = int32()
    error_code: int = int16()
    error_message: str | None = string(nullable="0+", default=None)
    balancing: bool = boolean()
    leaving: list[int] = array(INT32)
    partitions_left: int = int32()
    bytes_left: int = int64()
    brokers: list[BrokerLoad] = array(BrokerLoad)
    moves: list[Move] = array(Move)
    obstacles: list[Obstacle] = array(Obstacle)


class AlterMovesRequest(Message, key=27502, valid="0", flexible=0):
    """A balance and removals of brokers to begin, or to cancel."""

    balance: bool = boolean()
    remove: list[int] = array(INT32)
    cancel: bool = boolean()


class AlterMovesResponse(Message, key=27502, valid="0", flexible=0):
    """Whether the cluster has taken the request."""

    throttle_time_ms: int = int32()
    error_code: int = int16()
    error_message: str | None = string(nullable="0+", default=None)


class DescribeBackupRequest(Message, key=27503, valid="0", flexible=0):
    """The backup to a bucket, as this broker sees it."""


class DescribeBackupResponse(Message, key=27503, valid="0", flexible=0):
    """The newest whole restore point, and how far it is behind. Only the controller knows of problems."""

    throttle_time_ms: int = int32()
    error_code: int = int16()
    url: str | None = string(nullable="0+", default=None)  # None: this broker has no bucket
    is_controller: bool = boolean()
    point: int = int64()  # 0: there is none
    point_time_ms: int = int64()
    unsaved_ms: int = int64()
    problem: str = string()
    sweep_problem: str = string()
    has_tiers: bool = boolean(tag=0)  # DescribeTiers may have something to tell
    lost_objects: int = int64(tag=1)  # of tiered partitions
    former_urls: list[str] = array(STRING, tag=2)  # that still hold objects of tiered partitions
    borrowed_bytes: int = int64(tag=3)  # that are left to copy from there
    borrow_problem: str = string(tag=4)
    cluster_url: str = string(tag=5)  # the prefix that the cluster has committed
    needs_bucket: bool = boolean(tag=6)  # this broker has none, and a topic is tiered
    left_out_topics: list[str] = array(STRING, tag=10)  # whose records no point has
    keeps_switched_off: bool = boolean(tag=11)  # as `config.tiering.is_left_out` takes it
    ignored_encryption: str = string(tag=12)  # this broker's option that asks to encrypt the bucket's objects


class DescribeHistoryRequest(Message, key=27504, valid="0", flexible=0):
    """The lineage of the cluster, and the other histories that this broker has met lately."""


class HistoryFork(Struct):
    kind: int = int8()  # 1: a recovery; 2: a restore
    history_id: int = int64()  # of the history that began there
    cluster_id: str = string()  # of the history that it follows
    time_ms: int = int64()


class OtherHistory(Struct):
    broker_id: int = int32()
    cluster_id: str = string()
    is_replaced: bool = boolean()  # by this cluster's history; else neither replaces the other


class DescribeHistoryResponse(Message, key=27504, valid="0", flexible=0):
    """The forks, of which the oldest comes first, and each broker of another history."""

    throttle_time_ms: int = int32()
    error_code: int = int16()
    forks: list[HistoryFork] = array(HistoryFork)
    other_histories: list[OtherHistory] = array(OtherHistory)


class CreateRestorePointRequest(Message, key=27505, valid="0", flexible=0):
    """A new whole restore point, with all that was acknowledged before this request."""

    timeout_ms: int = int32()


class CreateRestorePointResponse(Message, key=27505, valid="0", flexible=0):
    """The point, or why there is none."""

    throttle_time_ms: int = int32()
    error_code: int = int16()
    error_message: str | None = string(nullable="0+", default=None)
    url: str = string()
    point: int = int64()
    point_time_ms: int = int64()
    left_out_topics: list[str] = array(STRING, tag=10)  # whose records it lacks
    has_archives: bool = boolean(tag=11)  # of tiered records
    warnings: list[str] = array(STRING, tag=12)  # for the operator who deletes a former prefix next


# Set in the producer ids of restored batches. No cluster gives out such ids. With its old id, a producer that still runs
# would meet its sequence numbers of the point, and have new records refused or dropped as duplicates.
RESTORED_PRODUCER = 1 << 61


class LostOffsets(Struct):
    base: int = int64()
    end: int = int64()  # the offset after the last


class Right(Struct):
    operation: int = int8()
    resource_type: int = int8()
    name: str = string()


class RestoreRecordsRequest(Message, key=27506, valid="0", flexible=0):
    """Batches for a partition that is being restored or mirrored. Without any it asks how far the partition is."""

    topic: str = string()
    topic_id: bytes = uuid()
    partition: int = int32()  # -1: check the permissions and the feature level, and write no records
    source: str = string()  # the topic's kbroker.restore.source or kbroker.mirror.source
    start_offset: int = int64()  # of the log in the backup
    end_offset: int = int64()  # likewise
    reached_offset: int = int64()  # the log has all below it, by an earlier response
    lost: list[LostOffsets] = array(LostOffsets)
    records: Records | None = records(nullable="0+")
    is_last: bool = boolean()  # the log is to reach its end, and no transaction is to stay open
    committed_producer_ids: list[int] = array(INT64)  # the open transactions of others are aborted then
    rights: list[Right] = array(Right, tag=0)  # further ones that the client will need
    leader_epoch_min: int = int32(tag=1)  # with the partition -1: raise all the topic's epochs to this one


class RestoredGap(Struct):
    base: int = int64()
    end: int = int64()
    aborted_base: int = int64()  # transactions that may have ended in the gap are aborted in this stretch
    aborted_end: int = int64()


class RestoreRecordsResponse(Message, key=27506, valid="0", flexible=0):
    """The partition's state, once the in-sync set has all of its log."""

    throttle_time_ms: int = int32()
    error_code: int = int16()
    error_message: str | None = string(nullable="0+", default=None)
    end_offset: int = int64()
    open_producer_ids: list[int] = array(INT64)  # as in the backup
    gaps: list[RestoredGap] = array(RestoredGap)  # only for the last request
    missing_rights: list[Right] = array(Right, tag=0)


# The partitions in one ReplaceOffsets, which the broker compares without a pause. Their records fit one batch.
REPLACED_OFFSETS_MAX = 1000


class ReplacedOffset(Struct):
    topic: str = string()
    partition: int = int32()
    expected_offset: int = int64()  # -1: none
    expected_leader_epoch: int = int32(default=-1)
    expected_metadata: str = string()
    offset: int = int64()  # -1: delete it
    metadata: str = string()


class ReplaceOffsetsRequest(Message, key=27507, valid="0", flexible=0):
    """New offsets of a group in a mirror's copies, each with the one that the group must still have."""

    group_id: str = string()
    is_share: bool = boolean()  # they are start offsets, without metadata
    offsets: list[ReplacedOffset] = array(ReplacedOffset)


class ReplaceOffsetsResponse(Message, key=27507, valid="0", flexible=0):
    """One outcome for all partitions."""

    throttle_time_ms: int = int32()
    error_code: int = int16()
    error_message: str | None = string(nullable="0+", default=None)


class DescribeDeadLettersRequest(Message, key=27510, valid="0", flexible=0):
    """A share group whose dead letters are asked for."""

    group_id: str = string()


class WaitingLetters(Struct):
    topic: str = string()  # of the records
    partition: int = int32()
    first_offset: int = int64()
    records: int = int64()
    reason: str = string()
    message: str = string()


class DescribeDeadLettersResponse(Message, key=27510, valid="0", flexible=0):
    """The group's dead-letter topic, empty without one, and the letters that this broker cannot write."""

    throttle_time_ms: int = int32()
    error_code: int = int16()
    topic: str = string()
    waiting: list[WaitingLetters] = array(WaitingLetters)


class DescribeRetriesRequest(Message, key=27511, valid="0", flexible=0):
    """A share group whose records in a pause are asked for."""

    group_id: str = string()


class WaitingRetries(Struct):
    topic: str = string()
    partition: int = int32()
    records: int = int64()
    next_due_ms: int = int64()  # from now on
    holds_back: bool = boolean()  # the window is full, and the partition has records behind it


class PartitionExpiredLocks(Struct):
    topic: str = string()
    partition: int = int32()
    records: int = int64()
    last_ago_ms: int = int64()


class DescribeRetriesResponse(Message, key=27511, valid="0", flexible=0):
    """The records that wait for their next delivery, in the partitions that this broker leads."""

    throttle_time_ms: int = int32()
    error_code: int = int16()
    waiting: list[WaitingRetries] = array(WaitingRetries)
    # also of partitions that this broker has led before
    expired_locks: list[PartitionExpiredLocks] = array(PartitionExpiredLocks, tag=0)


class DescribeLostPartitionsRequest(Message, key=27520, valid="0", flexible=0):
    """The partitions whose only replica came back empty."""


class TopicLoss(Struct):
    topic: str = string()
    partitions: list[int] = array(INT32)
    broker_id: int = int32()
    backup: str = string()  # a sentence on the records in the backup
    restore_command: str = string()  # empty if none can bring them back


class DescribeLostPartitionsResponse(Message, key=27520, valid="0", flexible=0):
    """The losses that no user has accepted."""

    throttle_time_ms: int = int32()
    error_code: int = int16()
    losses: list[TopicLoss] = array(TopicLoss)


class AcceptLossRequest(Message, key=27521, valid="0", flexible=0):
    """The topics whose lost partitions are to be reported no more. Without any, all are meant."""

    topics: list[str] = array(STRING)


class AcceptLossResponse(Message, key=27521, valid="0", flexible=0):
    """Those of the topics that had lost partitions."""

    throttle_time_ms: int = int32()
    error_code: int = int16()
    error_message: str | None = string(nullable="0+", default=None)
    topics: list[str] = array(STRING)


class DescribeSegmentsRequest(Message, key=27530, valid="0", flexible=0):
    """A topic whose segments are asked for."""

    topic: str = string()


class RemovableSegment(Struct):
    base_offset: int = int64()
    end_offset: int = int64()  # it is removed when the log starts here
    size_bytes: int = int64()


class PartitionSegments(Struct):
    partition: int = int32()
    segments: list[RemovableSegment] = array(RemovableSegment)


class DescribeSegmentsResponse(Message, key=27530, valid="0", flexible=0):
    """The segments that a deletion of records can remove from this broker's disk."""

    throttle_time_ms: int = int32()
    error_code: int = int16()
    partitions: list[PartitionSegments] = array(PartitionSegments)


class DescribeTiersRequest(Message, key=27531, valid="0", flexible=0):
    """The topics whose tiered storage is asked for. None stands for all."""

    topics: list[str] | None = array(STRING, nullable="0+")


class PartitionTiers(Struct):
    partition: int = int32()
    local_start: int = int64()
    local_bytes: int = int64()
    remote_bytes: int = int64()
    evictable_bytes: int = int64()  # both local and remote
    unsealed_bytes: int = int64()  # of closed segments
    unsealed_ms: int = int64()  # the longest wait among those
    is_stalled: bool = boolean()
    reason: str = string()  # for the stall, if the leader knows it
    hold: str = string(tag=0)  # why sealed records stay on the disk
    holder_id: int = int32(tag=1)  # this broker, if there is a hold


class TopicTiers(Struct):
    name: str = string()
    partitions: list[PartitionTiers] = array(PartitionTiers)


class DescribeTiersResponse(Message, key=27531, valid="0", flexible=0):
    """The tiered ones among the topics, each with the partitions that this broker leads."""

    throttle_time_ms: int = int32()
    error_code: int = int16()
    topics: list[TopicTiers] = array(TopicTiers)


class ReuseOffsetsRequest(Message, key=27532, valid="0", flexible=0):
    """The topics whose partitions at this leader are to stop waiting for the bucket. Without any, all are meant."""

    topics: list[str] = array(STRING)
    validate_only: bool = boolean()


class WaitingPartition(Struct):
    topic: str = string()
    partition: int = int32()
    next_offset: int = int64()  # at least, without the bucket


class ReuseOffsetsResponse(Message, key=27532, valid="0", flexible=0):
    """The partitions that were waiting."""

    throttle_time_ms: int = int32()
    error_code: int = int16()
    error_message: str | None = string(nullable="0+", default=None)
    partitions: list[WaitingPartition] = array(WaitingPartition)


class DescribeClientsRequest(Message, key=27540, valid="0-1", flexible=0):
    """The clients of this broker, and their load in the time that begins now."""

    interval_ms: int = int32()


class ClientLimit(Struct):
    key: str = string()  # of a quota that applies to the client
    value: float = float64()


class ConnectedClient(Struct):
    user: str | None = string(nullable="0+")  # None: it has yet to log in
    client_id: str = string()
    is_user_shortened: bool = boolean()
    is_client_id_shortened: bool = boolean()
    software: str = string()
    version: str = string()
    address: str = string()
    connections: int = int32()
    has_byte_limit: bool = boolean()  # a quota of its produced or fetched bytes applies
    throttled_share: float = float64()  # of the interval, for the connection with the most
    requests: float = float64()  # per second, like all that follow
    received_bytes: float = float64()
    sent_bytes: float = float64()
    # The usage as the quota of that name counts it, but no more than the client's present limit.
    producer_byte_rate: float = float64()
    consumer_byte_rate: float = float64()
    request_percentage: float = float64()
    limits: list[ClientLimit] = array(ClientLimit, "1+", ignorable=True)
    # The names that it has used within the window, and that the asking client may describe.
    written_topics: list[str] = array(STRING, "1+")
    read_topics: list[str] = array(STRING, "1+")
    groups: list[str] = array(STRING, "1+")
    has_unlisted_uses: bool = boolean("1+")  # a limit has truncated these lists


class DescribeClientsResponse(Message, key=27540, valid="0-1", flexible=0):
    """The clients that are connected at the interval's end."""

    throttle_time_ms: int = int32()
    error_code: int = int16()
    error_message: str | None = string(nullable="0+", default=None)
    clients: list[ConnectedClient] = array(ConnectedClient)
    left_out: int = int32()  # clients beyond the broker's limit, which have the least load
    window_ms: int = int32("1+", ignorable=True)  # a topic or group is listed for so long after its use
