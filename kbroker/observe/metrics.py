"""Every metric that /metrics shows: its name, type, labels and help text.

`admin/` collects the values. docs/reference/metrics.md is generated from these declarations by `python -m tools.metrics
--write`."""

from __future__ import annotations

from typing import NamedTuple

from prometheus_client.core import CounterMetricFamily as Counter
from prometheus_client.core import GaugeMetricFamily as Gauge
from prometheus_client.core import HistogramMetricFamily as Histogram


class Metric(NamedTuple):
    """The declaration of a family of series with one name."""

    kind: type[Counter | Gauge | Histogram]
    name: str
    help: str
    labels: tuple[str, ...] = ()

    def family(self) -> Counter | Gauge | Histogram:
        """Return a new prometheus-client metric family that has no series yet."""
        return self.kind(self.name, self.help, labels=self.labels)


class Section:
    """The metrics under one heading of the docs."""

    def __init__(self, title: str) -> None:
        self.title = title
        self.metrics: list[Metric] = []

    def add(self, kind: type[Counter | Gauge | Histogram], name: str, *labels: str, help: str) -> Metric:
        """Declare a metric."""
        self.metrics.append(Metric(kind, name, help, labels))
        return self.metrics[-1]


# fmt: off
_requests = Section("Requests")
REQUESTS = _requests.add(
    Counter, "kbroker_requests_total", "api",
    help="Completed requests, including those that had no response.",
)
REQUEST_ERRORS = _requests.add(
    Counter, "kbroker_request_errors_total", "api", "error",
    help="Requests that returned this error code, for the whole request or for at least one of its items.",
)
REQUEST_DURATION = _requests.add(
    Histogram, "kbroker_request_duration_seconds", "api",
    help="Time from the decoding of a request until its response is ready to be sent. It includes the wait for fsync "
    "(Produce), for records (Fetch) and for other members (JoinGroup).",
)

_topics = Section("Topics and partitions")
TOPIC_BYTES_IN = _topics.add(
    Counter, "kbroker_topic_appended_bytes_total", "topic",
    help="Bytes appended to the topic, measured as the stored size of the batches.",
)
TOPIC_RECORDS_IN = _topics.add(
    Counter, "kbroker_topic_appended_records_total", "topic",
    help="Records that were appended.",
)
TOPIC_BYTES_OUT = _topics.add(
    Counter, "kbroker_topic_fetched_bytes_total", "topic",
    help="Bytes of record batches sent in Fetch responses.",
)
PARTITION_SIZE = _topics.add(
    Gauge, "kbroker_partition_size_bytes", "topic", "partition",
    help="Size of the log's segments on this disk, without indexes.",
)
PARTITION_START = _topics.add(
    Gauge, "kbroker_partition_log_start_offset", "topic", "partition",
    help="First offset that can be read. For a tiered partition, this offset may be in the bucket.",
)
PARTITION_END = _topics.add(
    Gauge, "kbroker_partition_log_end_offset", "topic", "partition",
    help="Offset that will be assigned to the next record.",
)
PARTITION_WATERMARK = _topics.add(
    Gauge, "kbroker_partition_high_watermark", "topic", "partition",
    help="Offset below which consumers can read.",
)

_cluster = Section("Cluster")
BROKERS = _cluster.add(
    Gauge, "kbroker_brokers",
    help="Brokers that are registered in the cluster.",
)
FENCED = _cluster.add(
    Gauge, "kbroker_fenced_brokers",
    help="Registered brokers that are not serving clients because they are stopped, unresponsive or still starting.",
)
DEMOTED = _cluster.add(
    Gauge, "kbroker_demoted", "reason",
    help="1 while this broker is too slow to lead partitions, otherwise absent. The reason label shows "
    "what was slow.",
)
CONTROLLER = _cluster.add(
    Gauge, "kbroker_controller_id",
    help="Node id of the controller, or -1 if this broker does not know the controller.",
)
CLUSTER_TERM = _cluster.add(
    Gauge, "kbroker_cluster_log_term",
    help="Raft term of the cluster metadata log. It increases with each controller election.",
)
ELECTIONS = _cluster.add(
    Counter, "kbroker_controller_elections_total",
    help="Controller elections that this broker has observed. The controller found at startup counts as "
    "one election.",
)
LEASES_LOST = _cluster.add(
    Counter, "kbroker_leases_lost_total",
    help="Number of times that this broker's lease from the controller expired, for example after missed "
    "heartbeats. Without a lease, the broker rejects group requests and reports that it is not ready.",
)
ISOLATIONS = _cluster.add(
    Counter, "kbroker_isolations_total",
    help="Number of times that this broker was cut off from the controller and disconnected all its clients.",
)
CLUSTER_INDEX = _cluster.add(
    Gauge, "kbroker_cluster_log_index",
    help="Index of the last cluster metadata log entry that this broker has applied.",
)
CLUSTER_REPAIRS = _cluster.add(
    Counter, "kbroker_cluster_log_repairs_total",
    help="Number of times that this broker repaired its damaged copy of the cluster metadata log, either by "
    "rewriting the log or by fetching it again.",
)
OTHER_HISTORY = _cluster.add(
    Gauge, "kbroker_other_history_brokers", "history",
    help="Brokers seen in the last 30 s whose cluster metadata has diverged from this broker's. The history "
    "label is `replaced` if their metadata was superseded when the cluster was recovered from quorum "
    "loss, or `rival` if neither version supersedes the other.",
)
LEADERLESS = _cluster.add(
    Gauge, "kbroker_leaderless_partitions",
    help="Partitions in the cluster that have no leader.",
)
RACK_AT_RISK = _cluster.add(
    Gauge, "kbroker_rack_at_risk", "rack", "cause",
    help="1 if losing this rack would make the controller or a partition unavailable. The cause label "
    "shows why. Reported only with at least two racks.",
)
TOPICS = _cluster.add(
    Gauge, "kbroker_topics",
    help="Number of topics in the cluster, including internal topics.",
)
REPLICAS = _cluster.add(
    Gauge, "kbroker_replicas",
    help="Partitions with a replica on this broker.",
)
PRODUCER_IDS = _cluster.add(
    Gauge, "kbroker_producer_ids",
    help="Idempotent producers tracked in memory. A producer is counted once for each local replica that "
    "it has written to.",
)
LEADERS = _cluster.add(
    Gauge, "kbroker_leaders",
    help="Partitions for which this broker is the active leader.",
)
UNDER_REPLICATED = _cluster.add(
    Gauge, "kbroker_under_replicated_partitions",
    help="Partitions led by this broker with a replica that is not in sync.",
)
UNDER_MIN_ISR = _cluster.add(
    Gauge, "kbroker_under_min_isr_partitions",
    help="Replicated partitions led by this broker with fewer in-sync replicas than min.insync.replicas.",
)
ISR_CHANGES = _cluster.add(
    Counter, "kbroker_isr_changes_total", "change",
    help="Number of times that the in-sync set of a partition led by this broker has shrunk or expanded.",
)
UNREACHED = _cluster.add(
    Gauge, "kbroker_unreached_brokers",
    help="Brokers that this broker cannot fetch from. Counts only unfenced brokers that have a partition in "
    "common with this broker.",
)
FOLLOWER_LAG = _cluster.add(
    Gauge, "kbroker_follower_lag_max",
    help="Largest number of committed records that a follower on this broker is known to be missing.",
)
REPLICATED_BYTES = _cluster.add(
    Counter, "kbroker_replicated_bytes_total", "direction",
    help="Bytes of batches received from leaders (in) and sent to followers (out).",
)
TRUNCATIONS = _cluster.add(
    Counter, "kbroker_follower_truncations_total",
    help="Number of times that a follower on this broker truncated its log to match the leader.",
)
REPAIRS = _cluster.add(
    Counter, "kbroker_replica_repairs_total",
    help="Damaged replicas on this broker that were replaced by a verified copy.",
)
SALVAGED = _cluster.add(
    Counter, "kbroker_committed_offsets_put_aside_total",
    help="Committed records, counted by offset, that a follower on this broker had but the leader did not. The "
    "follower saved these records in a directory whose name ends in -stray.",
)
PUT_ASIDE = _cluster.add(
    Gauge, "kbroker_put_aside_offsets",
    help="The value of kbroker_committed_offsets_put_aside_total as a gauge. Use this gauge for alerts, "
    "because some collectors treat a counter's first sample as zero and would miss an early increase.",
)
LOST = _cluster.add(
    Gauge, "kbroker_lost_partitions", "topic", "partitions", "restore_command",
    help="Partitions that lost their records because the broker with their only replica restarted without the "
    "data. Reported until the files return or you run `kbroker cluster "
    "accept-loss`. At most 100 series.",
)
OFFLINE = _cluster.add(
    Gauge, "kbroker_offline_partitions",
    help="Partitions on this broker that have no leader, cannot be opened, or were stopped after an error.",
)

_storage = Section("Storage")
FSYNC_DURATION = _storage.add(
    Histogram, "kbroker_fsync_duration_seconds",
    help="Time to sync one partition's new records to the disk before they are acknowledged.",
)
FSYNC_HANGING = _storage.add(
    Gauge, "kbroker_fsync_hanging",
    help="1 if an fsync of records has been blocked for at least 30 s, otherwise 0.",
)
UNSYNCED = _storage.add(
    Gauge, "kbroker_unsynced_bytes",
    help="Bytes of appended records that are waiting for an fsync.",
)
UNSYNCED_LIMIT = _storage.add(
    Gauge, "kbroker_unsynced_limit_bytes",
    help="Number of unsynced bytes at which the broker stops reading new records. The limit is the amount "
    "that the disk can sync in half a second, between 2 and 64 MiB.",
)
DISK_WAIT = _storage.add(
    Counter, "kbroker_disk_backpressure_seconds_total",
    help="Time that producers or leaders spent waiting because kbroker_unsynced_limit_bytes was reached. A "
    "rate near 1 means that the disk is saturated.",
)
JOURNAL_SYNCS = _storage.add(
    Counter, "kbroker_journal_syncs_total",
    help="Number of journal (write-ahead log) syncs. Each sync covers the pending small writes of all partitions.",
)
JOURNAL_ASYNC_SYNCS = _storage.add(
    Counter, "kbroker_journal_async_syncs_total",
    help="Number of journal syncs that used asynchronous I/O (kbroker.journal.async.io) instead of a thread.",
)
PARTITION_SYNCS = _storage.add(
    Counter, "kbroker_partition_syncs_total",
    help="Flushes that synced a partition's own files instead of the shared journal (write-ahead log). This "
    "happens for large writes, for new segments, and while the journal is full.",
)
JOURNAL_LIVE = _storage.add(
    Gauge, "kbroker_journal_live_bytes",
    help="Bytes in the journal (write-ahead log) that would be replayed after a crash. The journal is full "
    "when this value "
    "approaches kbroker.journal.bytes.",
)
WRITE_BUFFER_BYTES = _storage.add(
    Gauge, "kbroker_tail_bytes",
    help="Memory used by recent batches that have not been written to their segments yet, up to 16 MiB. "
    "The journal (write-ahead log) protects these batches against a crash.",
)
DISK_FREE = _storage.add(
    Gauge, "kbroker_log_dir_free_bytes",
    help="Free space in the file system of the log directory. The trash counts as free, because it is emptied "
    "when the disk needs room.",
)
TRASH_BYTES = _storage.add(
    Gauge, "kbroker_trash_bytes",
    help="Estimated disk space that the trash uses for deleted topics and records.",
)
TRASH_CONFIG_TOPICS = _storage.add(
    Gauge, "kbroker_trash_config_deletion_topics",
    help="Existing topics of which the trash has records that were deleted after a config change, such as a "
    "shorter retention.",
)
EXPIRED_ON_ARRIVAL = _storage.add(
    Gauge, "kbroker_expired_on_arrival_partitions", "topic",
    help="Partitions that this broker leads, and whose oldest records stay only because they had already expired "
    "when they arrived. Reported for at most 20 topics, and absent for other topics.",
)
CLOCK_GAP = _storage.add(
    Gauge, "kbroker_clock_gap_seconds",
    help="Time that does not count for expiry yet, after a clock jump, a long stop or a restore. Otherwise 0.",
)
DISK_SIZE = _storage.add(
    Gauge, "kbroker_log_dir_capacity_bytes",
    help="Size of the file system of the log directory.",
)
INODES_FREE = _storage.add(
    Gauge, "kbroker_log_dir_free_inodes",
    help="Free inodes in the file system of the log directory.",
)
INODES = _storage.add(
    Gauge, "kbroker_log_dir_capacity_inodes",
    help="Total inodes in the file system of the log directory, or 0 if there is no limit.",
)
DELETED_FOR_SPACE = _storage.add(
    Counter, "kbroker_disk_retention_deleted_records_total",
    help="Records that this leader has deleted because of kbroker.retention.disk.percent.",
)
WRITABLE = _storage.add(
    Gauge, "kbroker_log_dir_writable",
    help="0 while writes are refused for lack of disk space, file descriptors or memory, otherwise 1.",
)
DAMAGED = _storage.add(
    Gauge, "kbroker_damaged_partitions",
    help="Partitions in which damage or an I/O error has been found since startup, and whose repair has not started.",
)
UNCLEANABLE = _storage.add(
    Gauge, "kbroker_uncleanable_partitions",
    help="Partitions for which compaction has stopped until the next restart, or has failed three times in a row "
    "and is still being retried.",
)
JOB_FAILING = _storage.add(
    Gauge, "kbroker_background_job_failing", "kind",
    help="1 if a background job has failed three times in a row and has not succeeded since, otherwise 0. The kinds "
    "are retention, tiered_retention, file_removal, checkpoint and scrub. For compaction, see "
    "kbroker_uncleanable_partitions.",
)
TOMBSTONES_HELD = _storage.add(
    Gauge, "kbroker_tombstone_holding_partitions",
    help="Partitions led by this broker in which compaction is retaining tombstones for a lagging replica.",
)
SCRUBBED = _storage.add(
    Counter, "kbroker_scrubbed_bytes_total",
    help="Segment bytes that the background corruption scan (scrubber) has verified as intact.",
)
SCRUB_PASSES = _storage.add(
    Counter, "kbroker_scrub_passes_total",
    help="Number of times that the scrubber has finished scanning all logs for corruption.",
)

_backup = Section("Backup")
BACKUP_UNSAVED = _backup.add(
    Gauge, "kbroker_backup_unsaved_seconds",
    help="Age of the oldest change that may be missing from the latest consistent backup. Use max() "
    "across brokers, because only the controller knows the full age. Reported only if a bucket is configured.",
)
BACKUP_INTERVAL = _backup.add(
    Gauge, "kbroker_backup_interval_seconds",
    help="The configured interval between restore points. Reported only if a bucket is configured.",
)
BACKUP_SWEEP_FAILED = _backup.add(
    Gauge, "kbroker_backup_sweep_failed",
    help="1 on the controller if its last attempt to delete expired backups failed. Reported only if a "
    "bucket is configured.",
)

TIERING = Section("Tiered storage")
TIERED_ARCHIVED = TIERING.add(
    Gauge, "kbroker_tiered_archived_bytes", "topic",
    help="Bytes in remote storage for the partitions that this broker leads. Tiered storage metrics are "
    "reported only if a tiered topic exists.",
)
TIERED_UNSEALED = TIERING.add(
    Gauge, "kbroker_tiered_unsealed_bytes", "topic",
    help="Bytes in closed segments that are not tiered yet and so cannot be deleted locally, for the "
    "partitions that this broker leads.",
)
TIERED_UNSEALED_AGE = TIERING.add(
    Gauge, "kbroker_tiered_unsealed_seconds", "topic",
    help="Time since the oldest untiered segment was closed, or 0 if all closed segments are tiered. "
    "Normally at most one backup interval.",
)
TIERED_EVICTABLE = TIERING.add(
    Gauge, "kbroker_tiered_evictable_bytes",
    help="Bytes in local segments that are also in the bucket. These segments are deleted locally when "
    "disk space is needed.",
)
TIERED_BORROWED = TIERING.add(
    Gauge, "kbroker_tiered_borrowed_bytes",
    help="Bytes of tiered data that still have to be copied from a previous bucket location to the current "
    "one, for example after a "
    "restore. Reported by the controller.",
)
TIERED_LOST = TIERING.add(
    Gauge, "kbroker_tiered_lost_objects",
    help="Tiered storage objects that are missing from the bucket. They were detected during the last periodic "
    "cleanup of the bucket, or while data was copied from a previous bucket location. Reported by the "
    "controller.",
)
TIERED_READ_BYTES = TIERING.add(
    Counter, "kbroker_tiered_read_bytes_total",
    help="Bytes that were loaded from the bucket for consumers.",
)
TIERED_READ_ERRORS = TIERING.add(
    Counter, "kbroker_tiered_read_errors_total",
    help="Failed attempts to read tiered records for consumers. A read fails if the bucket rejects the request "
    "or does not respond, or if an object is missing or damaged.",
)

_groups = Section("Consumer groups")
GROUPS = _groups.add(
    Gauge, "kbroker_groups", "state",
    help="Groups of all types that this broker coordinates.",
)
GROUP_MEMBERS = _groups.add(
    Gauge, "kbroker_group_members", "group",
    help="Members of the group.",
)
GROUP_REBALANCING = _groups.add(
    Gauge, "kbroker_group_rebalancing", "group",
    help="1 while the group is in a rebalance, otherwise 0.",
)
GROUP_SUBSCRIBED = _groups.add(
    Gauge, "kbroker_group_subscribed", "group", "topic",
    help="1 if a member subscribes to the topic, or 0 if the group only has offsets in it. Reported for consumer "
    "and streams groups that have members.",
)
GROUP_OFFSET = _groups.add(
    Gauge, "kbroker_group_committed_offset", "group", "topic", "partition",
    help="The group's last committed offset. For a share group, this is the start offset.",
)
GROUP_LAG = _groups.add(
    Gauge, "kbroker_group_lag", "group", "topic", "partition",
    help="High watermark minus committed offset, at least 0. For a share group, processed records are "
    "excluded. Reported only for partitions with a replica on the coordinator.",
)
GROUP_LOSS_EXEMPT = _groups.add(
    Gauge, "kbroker_group_loss_exempt", "group", "topic",
    help="1 if the group loses nothing when its committed offset is below the log start offset, otherwise absent. "
    "This applies to a Kafka Streams application's repartition topics, and to offsets that a mirror writes.",
)
EXPIRED_LOCKS = _groups.add(
    Counter, "kbroker_expired_locks_total", "group",
    help="Deliveries that a share group did not acknowledge in time. Resets after an hour with no expired locks.",
)
RETRIES_WAITING = _groups.add(
    Gauge, "kbroker_retries_waiting", "group",
    help="Records waiting for their retry backoff to expire, in partitions that this broker leads. "
    "Reported only when nonzero.",
)
RETRIES_NEXT_DUE = _groups.add(
    Gauge, "kbroker_retries_next_due_seconds", "group",
    help="Time until the share group's next record is due for redelivery, rounded up.",
)
DEAD_LETTERS = _groups.add(
    Counter, "kbroker_dead_letters_total",
    help="Dead letters that share groups have written for the partitions that this broker leads.",
)
GROUP_DEAD_LETTERS = _groups.add(
    Counter, "kbroker_group_dead_letters_total", "group",
    help="Dead letters written by each share group for the partitions that this broker leads. Resets after "
    "an hour with no dead letters.",
)
GROUP_DEAD_LETTER_AGE = _groups.add(
    Gauge, "kbroker_group_dead_letter_age_seconds", "group",
    help="Time since this broker wrote the group's last dead letter. Reported for one hour after the write.",
)
DEAD_LETTERS_WAITING = _groups.add(
    Gauge, "kbroker_dead_letters_waiting", "group", "reason",
    help="Records whose dead letters cannot be written, in partitions that this broker leads. Reported "
    "only when nonzero. docs/dead-letters.md explains each reason.",
)

_transactions = Section("Transactions")
TRANSACTIONS = _transactions.add(
    Counter, "kbroker_transactions_total", "outcome",
    help="Transactions that this coordinator has completed: committed, aborted or timed_out.",
)
TRANSACTIONAL_IDS = _transactions.add(
    Gauge, "kbroker_transactional_ids", "state",
    help="Transactional ids that this broker coordinates, by the state of their newest transaction.",
)
OLDEST_TRANSACTION = _transactions.add(
    Gauge, "kbroker_oldest_open_transaction_seconds",
    help="Age of the oldest open transaction in the partitions that this broker leads, accurate to 5 s. "
    "read_committed consumers cannot read past an open transaction. The age resets when the leader "
    "changes.",
)

_clients = Section("Connections, quotas and TLS")
CONNECTIONS = _clients.add(
    Gauge, "kbroker_connections", "listener",
    help="Open connections.",
)
CONNECTIONS_ACCEPTED = _clients.add(
    Counter, "kbroker_connections_accepted_total", "listener",
    help="Connections that were accepted.",
)
CONNECTIONS_REFUSED = _clients.add(
    Counter, "kbroker_connections_refused_total", "reason",
    help="Connections that were refused, by reason: max_connections, max_connections_per_ip, "
    "file_descriptors, quota or unauthenticated.",
)
CONNECTIONS_FAILED = _clients.add(
    Counter, "kbroker_connections_failed_total", "reason",
    help="Connections that were closed because of an error: tls (including rejected certificates), "
    "protocol or slow_request.",
)
LOGINS = _clients.add(
    Counter, "kbroker_authentications_total", "listener", "mechanism",
    help="Successful authentications. Client certificate authentication is reported as mechanism SSL.",
)
REAUTHENTICATIONS = _clients.add(
    Counter, "kbroker_reauthentications_total", "listener", "mechanism",
    help="SASL sessions that were renewed on an open connection.",
)
LOGIN_FAILURES = _clients.add(
    Counter, "kbroker_authentication_failures_total", "listener", "reason",
    help="Failed authentications, by reason: credentials, token, mechanism, protocol, limit (too slow, or "
    "too many) or expired (a request after the session expired).",
)
UNAUTHENTICATED = _clients.add(
    Gauge, "kbroker_unauthenticated_connections",
    help="Connections in a TLS handshake or a SASL login.",
)
DENIALS = _clients.add(
    Counter, "kbroker_authorization_denials_total", "resource_type",
    help="Operations denied by ACLs, by resource type: topic, group, cluster or transactional_id.",
)
ACLS = _clients.add(Gauge, "kbroker_acls", help="ACLs in the cluster.")
THROTTLED = _clients.add(
    Gauge, "kbroker_throttled_connections",
    help="Connections that are currently throttled by a quota.",
)
THROTTLE_TIME = _clients.add(
    Counter, "kbroker_throttle_seconds_total", "quota",
    help="Total throttle time imposed on clients, by quota name.",
)
CERTIFICATE_EXPIRY = _clients.add(
    Gauge, "kbroker_certificate_expiry_timestamp_seconds", "listener", "store",
    help="Earliest TLS expiry time, in seconds since the Unix epoch. The store label shows what expires: the "
    "broker's certificate (keystore), a CA certificate in its chain (chain), a trusted certificate "
    "(truststore) or a revocation list (crl).",
)

_process = Section("Process")
BUILD_INFO = _process.add(
    Gauge, "kbroker_build_info", "version", "compiled",
    help="Always 1. The version label shows the running version.",
)
READY = _process.add(
    Gauge, "kbroker_ready",
    help="1 if /readyz returns 200, otherwise 0.",
)
DROPPED_LINES = _process.add(
    Counter, "kbroker_stderr_dropped_lines_total",
    help="Log lines that were dropped because the process reading stderr stalled. Includes audit log lines for "
    "denied requests.",
)
LOOP_DELAY = _process.add(
    Histogram, "kbroker_event_loop_delay_seconds",
    help="Event loop timer delay, sampled ten times per second after the first scrape. Requests wait about "
    "this long before they are read.",
)
LOOP_SECONDS = _process.add(
    Counter, "kbroker_scheduler_seconds_total", "queue",
    help="Time that the event loop has spent on long-running tasks, by queue: requests, replication, "
    "shards (coordinators' loading and large writes), groups, transactions or background. Short "
    "requests and replicated records are not included.",
)
OWN_MEMORY = _process.add(
    Gauge, "kbroker_memory_anonymous_bytes",
    help="Resident memory without mapped files: the part that the system cannot reclaim (Linux).",
)
TRUNCATED = _process.add(
    Gauge, "kbroker_metrics_truncated", "kind",
    help="1 if topic, partition, group or offset series were omitted because of "
    "kbroker.metrics.series.max, otherwise 0.",
)
# fmt: on

SECTIONS = (
    _requests,
    _topics,
    _cluster,
    _storage,
    _backup,
    TIERING,
    _groups,
    _transactions,
    _clients,
    _process,
)
