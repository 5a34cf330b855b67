"""The broker's options that do something here. Each field is an option; `Settings` fills the fields with values.

Options that Kafka knows and that do nothing here are in `known`, read only when somebody asks for them.
"""

from __future__ import annotations

from kbroker.config.addresses import check_per_ip
from kbroker.config.options import (
    BOOLEAN,
    CLUSTER_WIDE,
    DOUBLE,
    INT,
    INT_MAX,
    LIST,
    LONG,
    LONG_MAX,
    PASSWORD,
    PER_BROKER,
    SHORT,
    STRING,
    option,
    options_of,
)
from kbroker.config.topics import (
    CODECS,
    HOUR_MS,
    MINUTE_MS,
    RECORD_BYTES_MAX,
    TIMESTAMP_TYPES,
    check_retention,
)

PROTOCOLS = ("PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL")
VOTERS_MAX = 9  # each command waits for the disks of a majority, and every broker has a link to each voter


def check_folder(folders: tuple[str, ...]) -> str | None:
    """Why the folders of the data are refused: an empty text must not stand for the default one."""
    return None if folders else "it names no folder"


def check_cluster_id(cluster_id: str) -> str | None:
    """Return why a cluster id is refused: the next start must be able to read it from meta.properties."""
    return None if cluster_id.isprintable() else "it must be one line of printable characters"


class BrokerOptions:
    """The broker's options that have an effect, one field each, ordered by subject."""

    # Who and where
    node_id: int = option("node.id", INT, 0, at_least=0, doc="Number of this broker, unique in its cluster.")
    broker_id: int = option("broker.id", INT, -1, doc="Older name of node.id, used where that is not set.")
    broker_rack: str | None = option(
        "broker.rack", STRING, None, doc="Where this broker stands; replicas are spread over racks."
    )
    log_dir_option: tuple[str, ...] | None = option(
        "log.dir", LIST, None, check=check_folder, doc="The folder of the data, where log.dirs is not set."
    )
    log_dirs_option: tuple[str, ...] | None = option(
        "log.dirs", LIST, None, check=check_folder, doc="The folder of the data: one."
    )

    # Listeners
    listeners_option: tuple[str, ...] = option(
        "listeners", LIST, ("PLAINTEXT://localhost:9092",),
        doc="Addresses to listen on, NAME://host:port; no host: all. localhost is 127.0.0.1 and, where present, ::1.",
    )  # fmt: skip
    advertised_listeners_option: tuple[str, ...] | None = option(
        "advertised.listeners",
        LIST,
        None,
        doc="Addresses told to clients. Where not set, those listened on; for all addresses, the canonical host name.",
    )
    protocol_map_option: str = option(
        "listener.security.protocol.map", STRING,
        "SASL_SSL:SASL_SSL,PLAINTEXT:PLAINTEXT,SSL:SSL,SASL_PLAINTEXT:SASL_PLAINTEXT",
        doc="Security protocol of each listener, NAME:PROTOCOL.",
    )  # fmt: skip
    controller_listener_names: tuple[str, ...] | None = option(
        "controller.listener.names",
        LIST,
        None,
        doc="Listeners of Kafka's controllers: they are ignored here.",
    )
    inter_broker_listener_name: str | None = option(
        "inter.broker.listener.name", STRING, None, doc="Listener by which brokers reach each other."
    )
    security_inter_broker_protocol: str = option(
        "security.inter.broker.protocol", STRING, "PLAINTEXT", choices=PROTOCOLS,
        doc="Protocol between brokers, where inter.broker.listener.name is not set.",
    )  # fmt: skip

    # Cluster
    kbroker_cluster_voters: tuple[str, ...] = option(
        "kbroker.cluster.voters", LIST, (),
        doc="Initial voters of a new cluster, ID@HOST:PORT of each one's inter-broker listener. Once the cluster "
        "exists, these addresses serve as seeds.",
    )  # fmt: skip
    kbroker_cluster_seed: tuple[str, ...] = option(
        "kbroker.cluster.seed", LIST, (),
        doc="Addresses of members of the cluster to join, HOST:PORT of their inter-broker listeners, in place of "
        "kbroker.cluster.voters. One name may stand for several brokers.",
    )  # fmt: skip
    kbroker_cluster_open: bool = option(
        "kbroker.cluster.open", BOOLEAN, False,
        doc="Whether a broker that starts alone, or as the only voter, lets others join it. A cluster founded by "
        "several voters always does.",
    )  # fmt: skip
    kbroker_cluster_voter_count: int | None = option(
        "kbroker.cluster.voter.count", INT, None, at_least=1, at_most=VOTERS_MAX, dynamic=CLUSTER_WIDE,
        doc="Number of voters. With kbroker.cluster.seed, the brokers whose node.id is below this number form the new "
        "cluster. Set cluster-wide at run time, it resizes the quorum. Default: the initial number of voters, or "
        "3 if that was 1.",
    )  # fmt: skip
    kbroker_cluster_founding_brokers: int = option(
        "kbroker.cluster.founding.brokers", INT, 0, at_least=0, at_most=1000,
        doc="Number of brokers, by node.id from 0, that must answer before a new cluster is founded. This keeps the "
        "initial voters from forming a second cluster after losing their disks. A restore from a bucket also "
        "waits for this many brokers.",
    )  # fmt: skip
    kbroker_cluster_voter_auto_enable: bool = option(
        "kbroker.cluster.voter.auto.enable", BOOLEAN, True, dynamic=CLUSTER_WIDE,
        doc="Whether the controller keeps the number of voters, spreads them over racks, and replaces one that stays away.",
    )  # fmt: skip
    kbroker_cluster_listeners: tuple[str, ...] = option(
        "kbroker.cluster.listeners", LIST, (),
        doc="Listeners that accept other brokers beside the inter-broker listener, while a running cluster moves "
        "from one to another.",
    )  # fmt: skip
    kbroker_cluster_certificate_names: tuple[str, ...] = option(
        "kbroker.cluster.certificate.names", LIST, (),
        doc="DNS names or common names whose certificates count as brokers', for an authority that cannot put the URI "
        "urn:kbroker:broker into them. Compared literally.",
    )  # fmt: skip
    auto_leader_rebalance_enable: bool = option(
        "auto.leader.rebalance.enable", BOOLEAN, True,
        doc="Whether the controller gives partitions back to their first replica once that is in sync.",
    )  # fmt: skip
    leader_imbalance_check_interval_seconds: int = option(
        "leader.imbalance.check.interval.seconds", LONG, 300, at_least=1,
        doc="Time between two elections of auto.leader.rebalance.enable.",
    )  # fmt: skip
    broker_heartbeat_interval_ms: int = option(
        "broker.heartbeat.interval.ms", INT, 250,
        doc="Time between a broker's heartbeats to the controller; at most a quarter of the session is used.",
    )  # fmt: skip
    broker_session_timeout_ms: int = option(
        "broker.session.timeout.ms", INT, 3000,
        doc="Silence after which the controller fences a broker. One whose process has ended is fenced at once.",
    )  # fmt: skip
    kbroker_demotion_enable: bool = option(
        "kbroker.demotion.enable", BOOLEAN, True, dynamic=CLUSTER_WIDE,
        doc="Move leaders away from a broker that is much slower than its peers, and back once a slow or "
        "silent one is healthy.",
    )  # fmt: skip
    kbroker_stop_notice_ms: int = option(
        "kbroker.stop.notice.ms", LONG, 6000, at_least=0,
        doc="How long a stopping broker in a cluster keeps serving as a follower, so that its consumers can find the new "
        "leaders and coordinators. Limited to a quarter of `kbroker.stop.timeout.ms`. 0 turns the wait off.",
    )  # fmt: skip
    kbroker_stop_timeout_ms: int | None = option(
        "kbroker.stop.timeout.ms", LONG, None, at_least=1000,
        doc="Time after which a stopping process ends, also if its disk has not finished. The next start then checks "
        "its logs. Where not set: 50 s, or 30 s more than `kbroker.bucket.stop.timeout.ms` if that is longer.",
    )  # fmt: skip

    # Limits
    socket_request_max_bytes: int = option(
        "socket.request.max.bytes", INT, 100 << 20, at_least=1, doc="Largest request that is read."
    )
    socket_send_buffer_bytes: int = option(
        "socket.send.buffer.bytes", INT, -1, at_least=-1,
        doc="SO_SNDBUF of connections; -1: the system chooses, and lets it grow.",
    )  # fmt: skip
    socket_receive_buffer_bytes: int = option(
        "socket.receive.buffer.bytes", INT, -1, at_least=-1,
        doc="SO_RCVBUF of connections; -1: the system chooses, and lets it grow.",
    )  # fmt: skip
    max_connections: int = option(
        "max.connections", INT, INT_MAX, at_least=0, dynamic=CLUSTER_WIDE, doc="Connections to this broker."
    )
    max_connections_per_ip: int = option(
        "max.connections.per.ip", INT, INT_MAX, at_least=0, dynamic=CLUSTER_WIDE,
        doc="Connections from one address.",
    )  # fmt: skip
    max_connections_per_ip_overrides: str = option(
        "max.connections.per.ip.overrides", STRING, "", check=check_per_ip, dynamic=CLUSTER_WIDE,
        doc="Connections from certain addresses, in place of max.connections.per.ip: address:number, comma between.",
    )  # fmt: skip
    connections_max_idle_ms: int = option(
        "connections.max.idle.ms", LONG, 10 * MINUTE_MS, doc="A connection idle for longer is closed."
    )
    queued_max_request_bytes: int = option(
        "queued.max.request.bytes", LONG, -1,
        doc="Bytes of requests held in memory, over all connections. -1: a quarter of the machine's memory, at least "
        "128 MiB and at most 1 GiB; in an embedded broker 128 MiB.",
    )  # fmt: skip
    socket_listen_backlog_size: int = option(
        "socket.listen.backlog.size",
        INT,
        50,
        at_least=1,
        inert=True,
        doc="Connections that wait to be accepted. Has no effect here: 4096 may wait.",
    )
    quota_window_num: int = option(
        "quota.window.num", INT, 11, at_least=1,
        doc="Windows over which quota usage is measured.",
    )  # fmt: skip
    quota_window_size_seconds: int = option(
        "quota.window.size.seconds", INT, 1, at_least=1, doc="How long each of quota.window.num is."
    )
    controller_quota_window_num: int = option(
        "controller.quota.window.num", INT, 11, at_least=1,
        doc="Number of windows of its controller_mutation_rate quota that a client may spend in one burst.",
    )  # fmt: skip
    controller_quota_window_size_seconds: int = option(
        "controller.quota.window.size.seconds", INT, 1, at_least=1,
        doc="How long each of controller.quota.window.num is.",
    )  # fmt: skip
    fetch_max_bytes: int = option(
        "fetch.max.bytes", INT, 55 << 20, at_least=1024, doc="Most bytes in the answer to one fetch."
    )
    max_incremental_fetch_session_cache_slots: int = option(
        "max.incremental.fetch.session.cache.slots", INT, 1000, at_least=0, doc="Fetch sessions kept."
    )

    # Topics
    auto_create_topics_enable: bool = option(
        "auto.create.topics.enable", BOOLEAN, True,
        doc="Whether a topic that a client asks for is created when it does not exist.",
    )  # fmt: skip
    delete_topic_enable: bool = option(
        "delete.topic.enable", BOOLEAN, True, doc="Whether topics can be deleted."
    )
    num_partitions: int = option("num.partitions", INT, 1, at_least=1, doc="Partitions of a new topic.")
    default_replication_factor: int = option(
        "default.replication.factor", INT, 1, doc="Replicas of a new topic's partitions."
    )
    kbroker_default_replication_factor_max: int | None = option(
        "kbroker.default.replication.factor.max", INT, None, at_least=1,
        doc="In place of default.replication.factor: a new topic gets as many replicas as the cluster has brokers, up to "
        "this number.",
    )  # fmt: skip
    min_insync_replicas: int = option(
        "min.insync.replicas", INT, 1, at_least=1, dynamic=CLUSTER_WIDE,
        doc="In-sync replicas that a produce with acks=all needs. Where not set, a majority of the replicas.",
    )  # fmt: skip
    replica_lag_time_max_ms: int = option(
        "replica.lag.time.max.ms", LONG, 30_000,
        doc="A follower that is so long behind its leader leaves the in-sync set, if enough members stay.",
    )  # fmt: skip
    kbroker_replica_slow_ms: int = option(
        "kbroker.replica.slow.ms", LONG, 500, at_least=100, dynamic=CLUSTER_WIDE,
        doc="A follower leaves the in-sync set early if it lags this long behind records that a majority has flushed.",
    )  # fmt: skip
    kbroker_repair_bytes_per_second: int = option(
        "kbroker.repair.bytes.per.second", LONG, 50 * 1024 * 1024, at_least=1024, dynamic=CLUSTER_WIDE,
        doc="Rate at which a broker checks and sends logs to repair damaged replicas. A repair that blocks producers "
        "is not throttled.",
    )  # fmt: skip
    cordoned_log_dirs: tuple[str, ...] = option(
        "cordoned.log.dirs", LIST, (), dynamic=PER_BROKER,
        doc="* or the log directory: the broker keeps its replicas, and gets no new ones.",
    )  # fmt: skip
    kbroker_move_bytes_per_second: int = option(
        "kbroker.move.bytes.per.second", LONG, 20 * 1024 * 1024, at_least=1024, dynamic=CLUSTER_WIDE,
        doc="Rate at which a broker sends existing records when replicas move for balancing, broker removal or a "
        "rebuild. New writes are not throttled.",
    )  # fmt: skip
    kbroker_move_disk_percent_max: int = option(
        "kbroker.move.disk.percent.max", INT, 80, at_least=1, at_most=100, dynamic=CLUSTER_WIDE,
        doc="A balance, a removal or a rebuild fills no disk beyond this share, unless its broker "
        "deletes records to make room (kbroker.retention.disk.percent).",
    )  # fmt: skip
    kbroker_rebuild_after_ms: int = option(
        "kbroker.rebuild.after.ms", LONG, 15 * MINUTE_MS, at_least=10_000, also=-1, dynamic=CLUSTER_WIDE,
        doc="The replicas of a broker that has been down for so long are rebuilt on other brokers; -1: never.",
    )  # fmt: skip
    kbroker_balance_excluded_topics: tuple[str, ...] = option(
        "kbroker.balance.excluded.topics", LIST, (), dynamic=CLUSTER_WIDE,
        doc="Topics excluded from `kbroker cluster balance` and from automatic reassignments that spread replicas "
        "over racks.",
    )  # fmt: skip
    replica_selector_class: str | None = option(
        "replica.selector.class", STRING, None,
        doc="A name that ends in LeaderSelector keeps consumers with client.rack at the leader. No class is loaded.",
    )  # fmt: skip
    leader_replication_throttled_rate: int = option(
        "leader.replication.throttled.rate", LONG, 2**63 - 1, at_least=0, dynamic=CLUSTER_WIDE,
        doc="Bytes per second to followers that catch up, for a topic's leader.replication.throttled.replicas.",
    )  # fmt: skip
    follower_replication_throttled_rate: int = option(
        "follower.replication.throttled.rate", LONG, 2**63 - 1, at_least=0, dynamic=CLUSTER_WIDE,
        doc="Bytes per second from leaders while catching up, for a topic's follower.replication.throttled.replicas.",
    )  # fmt: skip
    unclean_leader_election_enable: bool = option(
        "unclean.leader.election.enable", BOOLEAN, False, dynamic=CLUSTER_WIDE,
        doc="Whether a replica outside the in-sync set leads when no member can. That may lose acknowledged records.",
    )  # fmt: skip
    message_max_bytes: int = option(
        "message.max.bytes", INT, (1 << 20) + 12, at_least=0, dynamic=CLUSTER_WIDE,
        doc="Largest record batch that is taken, after compression.",
    )  # fmt: skip
    max_decompressed_message_bytes: int = option(
        "max.decompressed.message.bytes", INT, RECORD_BYTES_MAX, at_least=1, at_most=RECORD_BYTES_MAX,
        dynamic=CLUSTER_WIDE, doc="Largest record that is taken in a compressed batch, after decompression.",
    )  # fmt: skip
    compression_type: str = option(
        "compression.type", STRING, "producer", choices=CODECS, dynamic=CLUSTER_WIDE,
        doc="Codec in which batches are stored; producer: as they come.",
    )  # fmt: skip
    compression_gzip_level: int = option(
        "compression.gzip.level", INT, -1, at_least=1, at_most=9, also=-1, dynamic=CLUSTER_WIDE,
        doc="Level of compression when compression.type is gzip.",
    )  # fmt: skip
    compression_lz4_level: int = option(
        "compression.lz4.level", INT, 9, at_least=1, at_most=17, dynamic=CLUSTER_WIDE,
        doc="Level of compression when compression.type is lz4.",
    )  # fmt: skip
    compression_zstd_level: int = option(
        "compression.zstd.level", INT, 3, at_least=-131072, at_most=22, dynamic=CLUSTER_WIDE,
        doc="Level of compression when compression.type is zstd.",
    )  # fmt: skip

    # Log: defaults of topics
    log_segment_bytes: int = option(
        "log.segment.bytes",
        INT,
        1 << 30,
        at_least=1 << 20,
        dynamic=CLUSTER_WIDE,
        doc="Size of a segment file.",
    )
    log_roll_ms: int | None = option(
        "log.roll.ms", LONG, None, at_least=1, dynamic=CLUSTER_WIDE,
        doc="Age at which a segment is closed; where not set, log.roll.hours.",
    )  # fmt: skip
    log_roll_hours: int = option(
        "log.roll.hours", INT, 168, at_least=1, doc="Age in hours at which a segment is closed."
    )
    log_roll_jitter_ms: int | None = option(
        "log.roll.jitter.ms", LONG, None, at_least=0, dynamic=CLUSTER_WIDE,
        doc="Most that is taken off the age at random; where not set, log.roll.jitter.hours.",
    )  # fmt: skip
    log_roll_jitter_hours: int = option(
        "log.roll.jitter.hours", INT, 0, at_least=0, doc="Most hours that are taken off the age at random."
    )
    log_retention_ms: int | None = option(
        "log.retention.ms", LONG, None, check=check_retention, dynamic=CLUSTER_WIDE,
        doc="Age at which records are deleted, -1: never; where not set, log.retention.minutes.",
    )  # fmt: skip
    log_retention_minutes: int | None = option(
        "log.retention.minutes", INT, None, check=check_retention,
        doc="Age in minutes at which records are deleted; where not set, log.retention.hours.",
    )  # fmt: skip
    log_retention_hours: int = option(
        "log.retention.hours",
        INT,
        168,
        check=check_retention,
        doc="Age in hours at which records are deleted.",
    )
    log_retention_bytes: int = option(
        "log.retention.bytes", LONG, -1, dynamic=CLUSTER_WIDE,
        doc="Size to which a partition may grow before its oldest segments are deleted; -1: any.",
    )  # fmt: skip
    log_cleanup_policy: tuple[str, ...] = option(
        "log.cleanup.policy", LIST, ("delete",), choices=("compact", "delete"), dynamic=CLUSTER_WIDE,
        doc="Delete old records by age and size, compact them to the last of each key, or both.",
    )  # fmt: skip
    log_index_size_max_bytes: int = option(
        "log.index.size.max.bytes", INT, 10 << 20, at_least=4, dynamic=CLUSTER_WIDE,
        doc="Size at which a segment's index is full.",
    )  # fmt: skip
    log_index_interval_bytes: int = option(
        "log.index.interval.bytes", INT, 4096, at_least=0, dynamic=CLUSTER_WIDE,
        doc="Bytes of log between two entries of an index.",
    )  # fmt: skip
    log_segment_delete_delay_ms: int = option(
        "log.segment.delete.delay.ms", LONG, MINUTE_MS, at_least=0, dynamic=CLUSTER_WIDE,
        doc="Time between renaming a deleted file and removing it.",
    )  # fmt: skip
    log_flush_interval_messages: int = option(
        "log.flush.interval.messages", LONG, LONG_MAX, at_least=1, dynamic=CLUSTER_WIDE,
        inert=True,
        doc="Records after which a log is synced. Has no effect here: every write is, unless kbroker.fsync.before.ack is "
        "false.",
    )  # fmt: skip
    log_flush_interval_ms: int | None = option(
        "log.flush.interval.ms", LONG, None, dynamic=CLUSTER_WIDE,
        inert=True,
        doc="Time after which a log is synced. Has no effect here: every write is, unless kbroker.fsync.before.ack is "
        "false.",
    )  # fmt: skip
    log_flush_scheduler_interval_ms: int = option(
        "log.flush.scheduler.interval.ms", LONG, LONG_MAX,
        inert=True, doc="Used where log.flush.interval.ms is not set. Has no effect here, as that.",
    )  # fmt: skip
    log_preallocate: bool = option(
        "log.preallocate", BOOLEAN, False, dynamic=CLUSTER_WIDE, inert=True,
        doc="Whether a new segment's space is taken from the disk at once. Has no effect here.",
    )  # fmt: skip
    log_message_timestamp_type: str = option(
        "log.message.timestamp.type", STRING, "CreateTime", choices=TIMESTAMP_TYPES, dynamic=CLUSTER_WIDE,
        doc="Whether records carry the producer's time or the time of their arrival.",
    )  # fmt: skip
    log_message_timestamp_before_max_ms: int = option(
        "log.message.timestamp.before.max.ms", LONG, LONG_MAX, at_least=0, dynamic=CLUSTER_WIDE,
        doc="How far a record's timestamp may lie before the broker's time.",
    )  # fmt: skip
    log_message_timestamp_after_max_ms: int = option(
        "log.message.timestamp.after.max.ms", LONG, HOUR_MS, at_least=0, dynamic=CLUSTER_WIDE,
        doc="How far a record's timestamp may lie after the broker's time.",
    )  # fmt: skip
    log_local_retention_ms: int = option(
        "log.local.retention.ms", LONG, -2, at_least=-2, dynamic=CLUSTER_WIDE,
        doc="Default of a tiered topic's local.retention.ms.",
    )  # fmt: skip
    log_local_retention_bytes: int = option(
        "log.local.retention.bytes", LONG, -2, at_least=-2, dynamic=CLUSTER_WIDE,
        doc="Default of a tiered topic's local.retention.bytes.",
    )  # fmt: skip
    log_remote_copy_lag_ms: int = option(
        "log.remote.copy.lag.ms", LONG, 0, at_least=-1, dynamic=CLUSTER_WIDE, inert=True,
        doc="Has no effect here: each backup adds the closed segments of tiered topics to their archives.",
    )  # fmt: skip
    log_remote_copy_lag_bytes: int = option(
        "log.remote.copy.lag.bytes", LONG, -1, at_least=-1, dynamic=CLUSTER_WIDE, inert=True,
        doc="Has no effect here: each backup adds the closed segments of tiered topics to their archives.",
    )  # fmt: skip
    remote_log_storage_system_enable: bool = option(
        "remote.log.storage.system.enable", BOOLEAN, False,
        doc="Set to false on any live broker, it forbids new tiered topics. Unlike in Kafka, leaving it unset allows "
        "them. Topics that are tiered stay so, and can be restored.",
    )  # fmt: skip
    remote_log_manager_fetch_max_bytes_per_second: int = option(
        "remote.log.manager.fetch.max.bytes.per.second", LONG, 2**63 - 1, at_least=1, dynamic=CLUSTER_WIDE,
        doc="Bytes of tiered records that one broker loads from the bucket in a second. Readers beyond that wait.",
    )  # fmt: skip
    log_cleaner_enable: bool = option(
        "log.cleaner.enable", BOOLEAN, True, doc="Whether logs are compacted at all."
    )
    log_cleaner_threads: int = option(
        "log.cleaner.threads", INT, 1, at_least=0, dynamic=CLUSTER_WIDE,
        doc="Logs compacted in parallel, each by its own process.",
    )  # fmt: skip
    log_cleaner_backoff_ms: int = option(
        "log.cleaner.backoff.ms", LONG, 15_000, at_least=0, dynamic=CLUSTER_WIDE,
        doc="Time between checks for logs to compact.",
    )  # fmt: skip
    kbroker_replica_absence_max_ms: int = option(
        "kbroker.replica.absence.max.ms", LONG, 86_400_000, at_least=0, dynamic=CLUSTER_WIDE,
        doc="Time for which compaction keeps tombstones for a replica that copies nothing. It is then copied anew.",
    )  # fmt: skip
    log_cleaner_dedupe_buffer_size: int = option(
        "log.cleaner.dedupe.buffer.size", LONG, 128 << 20, dynamic=CLUSTER_WIDE,
        doc="Memory for the keys of the logs that are being compacted; one with more of them takes several rounds.",
    )  # fmt: skip
    log_cleaner_io_max_bytes_per_second: float = option(
        "log.cleaner.io.max.bytes.per.second", DOUBLE, 1.7976931348623157e308, dynamic=CLUSTER_WIDE,
        doc="Bytes that compaction may read and write per second, over all its processes.",
    )  # fmt: skip
    log_cleaner_delete_retention_ms: int = option(
        "log.cleaner.delete.retention.ms", LONG, 24 * HOUR_MS, at_least=0, dynamic=CLUSTER_WIDE,
        doc="How long a compacted topic keeps the tombstone of a deleted key.",
    )  # fmt: skip
    log_cleaner_min_compaction_lag_ms: int = option(
        "log.cleaner.min.compaction.lag.ms", LONG, 0, at_least=0, dynamic=CLUSTER_WIDE,
        doc="How long a record stays uncompacted at least.",
    )  # fmt: skip
    log_cleaner_max_compaction_lag_ms: int = option(
        "log.cleaner.max.compaction.lag.ms", LONG, LONG_MAX, at_least=1, dynamic=CLUSTER_WIDE,
        doc="How long a record may stay uncompacted at most.",
    )  # fmt: skip
    log_cleaner_min_cleanable_ratio: float = option(
        "log.cleaner.min.cleanable.ratio", DOUBLE, 0.5, at_least=0, at_most=1, dynamic=CLUSTER_WIDE,
        doc="Share of a log that must be uncompacted before it is compacted again.",
    )  # fmt: skip

    # Log: maintenance
    kbroker_scrub_bytes_per_second: int = option(
        "kbroker.scrub.bytes.per.second", LONG, 512 << 10, at_least=0, dynamic=CLUSTER_WIDE,
        doc="Rate at which segments are read and checked for damage. 0 turns the scrubber off.",
    )  # fmt: skip
    kbroker_scrub_interval_ms: int = option(
        "kbroker.scrub.interval.ms", LONG, 600_000, at_least=100, dynamic=CLUSTER_WIDE,
        doc="Shortest time between the starts of two passes of the scrubber.",
    )  # fmt: skip
    log_retention_check_interval_ms: int = option(
        "log.retention.check.interval.ms", LONG, 5 * MINUTE_MS, at_least=1,
        doc="Time between checks for segments to delete.",
    )  # fmt: skip
    log_initial_task_delay_ms: int = option(
        "log.initial.task.delay.ms",
        LONG,
        30_000,
        at_least=0,
        internal=True,
        inert=True,
        doc="Time from the start to the first round. Has no effect here: it is that between two rounds.",
    )
    log_flush_offset_checkpoint_interval_ms: int = option(
        "log.flush.offset.checkpoint.interval.ms", INT, MINUTE_MS, at_least=0,
        doc="Time between two writings of recovery-point-offset-checkpoint.",
    )  # fmt: skip
    log_flush_start_offset_checkpoint_interval_ms: int = option(
        "log.flush.start.offset.checkpoint.interval.ms", INT, MINUTE_MS, at_least=0,
        inert=True,
        doc="Time between two writings of log-start-offset-checkpoint. Has no effect: all are written together.",
    )  # fmt: skip
    replica_high_watermark_checkpoint_interval_ms: int = option(
        "replica.high.watermark.checkpoint.interval.ms", LONG, 5000,
        inert=True,
        doc="Time between two writings of replication-offset-checkpoint. Has no effect: all are written together.",
    )  # fmt: skip
    num_recovery_threads_per_data_dir: int = option(
        "num.recovery.threads.per.data.dir", INT, 2, at_least=1, dynamic=CLUSTER_WIDE,
        inert=True, doc="Threads that recover logs at a start. Has no effect here: one does.",
    )  # fmt: skip
    producer_id_expiration_ms: int = option(
        "producer.id.expiration.ms", INT, 24 * HOUR_MS, at_least=1, dynamic=CLUSTER_WIDE,
        doc="How long a partition remembers an idle idempotent producer.",
    )  # fmt: skip
    producer_id_expiration_check_interval_ms: int = option(
        "producer.id.expiration.check.interval.ms", INT, 10 * MINUTE_MS, at_least=1, internal=True,
        inert=True, doc="Time between two rounds that forget idle producers. Has no effect here: retention's rounds do.",
    )  # fmt: skip

    # Groups
    group_min_session_timeout_ms: int = option(
        "group.min.session.timeout.ms", INT, 6000, doc="Shortest session timeout that a member may ask for."
    )
    group_max_session_timeout_ms: int = option(
        "group.max.session.timeout.ms", INT, 30 * MINUTE_MS,
        doc="Longest session timeout that a member may ask for.",
    )  # fmt: skip
    group_initial_rebalance_delay_ms: int = option(
        "group.initial.rebalance.delay.ms", INT, 3000, doc="How long a new group waits for more members."
    )
    group_max_size: int = option("group.max.size", INT, INT_MAX, at_least=1, doc="Most members of a group.")
    group_coordinator_rebalance_protocols: tuple[str, ...] = option(
        "group.coordinator.rebalance.protocols", LIST, ("classic", "consumer", "streams"),
        choices=("consumer", "classic", "share", "streams"),
        doc="Without `consumer` or `streams`, members of that protocol cannot join. Other entries are ignored.",
    )  # fmt: skip
    group_consumer_session_timeout_ms: int = option(
        "group.consumer.session.timeout.ms", INT, 45_000, at_least=1,
        doc="A member of a consumer group that is silent for longer is removed.",
    )  # fmt: skip
    group_consumer_min_session_timeout_ms: int = option(
        "group.consumer.min.session.timeout.ms", INT, 45_000, at_least=1,
        doc="Lowest `consumer.session.timeout.ms` of a group.",
    )  # fmt: skip
    group_consumer_max_session_timeout_ms: int = option(
        "group.consumer.max.session.timeout.ms", INT, 60_000, at_least=1,
        doc="Highest `consumer.session.timeout.ms` of a group.",
    )  # fmt: skip
    group_consumer_heartbeat_interval_ms: int = option(
        "group.consumer.heartbeat.interval.ms", INT, 5000, at_least=1,
        doc="Time between two heartbeats of a member of a consumer group.",
    )  # fmt: skip
    group_consumer_min_heartbeat_interval_ms: int = option(
        "group.consumer.min.heartbeat.interval.ms", INT, 5000, at_least=1,
        doc="Lowest `consumer.heartbeat.interval.ms` of a group.",
    )  # fmt: skip
    group_consumer_max_heartbeat_interval_ms: int = option(
        "group.consumer.max.heartbeat.interval.ms", INT, 15_000, at_least=1,
        doc="Highest `consumer.heartbeat.interval.ms` of a group.",
    )  # fmt: skip
    group_consumer_assignment_interval_ms: int = option(
        "group.consumer.assignment.interval.ms", INT, 1000, at_least=0, dynamic=CLUSTER_WIDE,
        doc="Least time between two target assignments of a consumer group.",
    )  # fmt: skip
    group_consumer_min_assignment_interval_ms: int = option(
        "group.consumer.min.assignment.interval.ms", INT, 0, at_least=0,
        doc="Lowest `consumer.assignment.interval.ms` of a group.",
    )  # fmt: skip
    group_consumer_max_assignment_interval_ms: int = option(
        "group.consumer.max.assignment.interval.ms", INT, 15_000, at_least=0,
        doc="Highest `consumer.assignment.interval.ms` of a group.",
    )  # fmt: skip
    group_consumer_max_size: int = option(
        "group.consumer.max.size", INT, INT_MAX, at_least=1,
        doc="Most members of a consumer group.",
    )  # fmt: skip
    group_consumer_assignors: tuple[str, ...] = option(
        "group.consumer.assignors", LIST, ("uniform", "range"),
        doc="Assignors that members may name; the first is the default. Other names than these two are left out.",
    )  # fmt: skip
    group_consumer_migration_policy: str = option(
        "group.consumer.migration.policy", STRING, "bidirectional",
        choices=("DISABLED", "DOWNGRADE", "UPGRADE", "BIDIRECTIONAL"), ignores_case=True,
        doc="Directions in which a group with members may change between the classic and the consumer protocol.",
    )  # fmt: skip
    group_consumer_regex_refresh_interval_ms: int = option(
        "group.consumer.regex.refresh.interval.ms", INT, 10 * MINUTE_MS, at_least=10_000, internal=True,
        doc="Time after which patterns are matched again although no topic was created or deleted.",
    )  # fmt: skip
    group_streams_session_timeout_ms: int = option(
        "group.streams.session.timeout.ms", INT, 45_000, at_least=1,
        doc="A member of a streams group that is silent for longer is removed.",
    )  # fmt: skip
    group_streams_min_session_timeout_ms: int = option(
        "group.streams.min.session.timeout.ms", INT, 45_000, at_least=1,
        doc="Lowest `streams.session.timeout.ms` of a group.",
    )  # fmt: skip
    group_streams_max_session_timeout_ms: int = option(
        "group.streams.max.session.timeout.ms", INT, 60_000, at_least=1,
        doc="Highest `streams.session.timeout.ms` of a group.",
    )  # fmt: skip
    group_streams_heartbeat_interval_ms: int = option(
        "group.streams.heartbeat.interval.ms", INT, 5000, at_least=1,
        doc="Time between two heartbeats of a member of a streams group.",
    )  # fmt: skip
    group_streams_min_heartbeat_interval_ms: int = option(
        "group.streams.min.heartbeat.interval.ms", INT, 5000, at_least=1,
        doc="Lowest `streams.heartbeat.interval.ms` of a group.",
    )  # fmt: skip
    group_streams_max_heartbeat_interval_ms: int = option(
        "group.streams.max.heartbeat.interval.ms", INT, 15_000, at_least=1,
        doc="Highest `streams.heartbeat.interval.ms` of a group.",
    )  # fmt: skip
    group_streams_assignment_interval_ms: int = option(
        "group.streams.assignment.interval.ms", INT, 1000, at_least=0, dynamic=CLUSTER_WIDE,
        doc="Least time between two target assignments of a streams group.",
    )  # fmt: skip
    group_streams_min_assignment_interval_ms: int = option(
        "group.streams.min.assignment.interval.ms", INT, 0, at_least=0,
        doc="Lowest `streams.assignment.interval.ms` of a group.",
    )  # fmt: skip
    group_streams_max_assignment_interval_ms: int = option(
        "group.streams.max.assignment.interval.ms", INT, 15_000, at_least=0,
        doc="Highest `streams.assignment.interval.ms` of a group.",
    )  # fmt: skip
    group_streams_initial_rebalance_delay_ms: int = option(
        "group.streams.initial.rebalance.delay.ms", INT, 3000, at_least=0,
        doc="How long an empty streams group waits for more members once the first has joined.",
    )  # fmt: skip
    group_streams_max_size: int = option(
        "group.streams.max.size", INT, INT_MAX, at_least=1,
        doc="Most members of a streams group.",
    )  # fmt: skip
    group_streams_num_standby_replicas: int = option(
        "group.streams.num.standby.replicas", INT, 0, at_least=0,
        doc="Standby tasks for each stateful task of a streams group.",
    )  # fmt: skip
    group_streams_max_standby_replicas: int = option(
        "group.streams.max.standby.replicas", INT, 2, at_least=0,
        doc="Highest `streams.num.standby.replicas` of a group.",
    )  # fmt: skip
    group_streams_rack_aware_assignment_tags: tuple[str, ...] = option(
        "group.streams.rack.aware.assignment.tags", LIST, (),
        doc="Client tags that members of a streams group are told to have. The assignor does not look at them.",
    )  # fmt: skip
    group_streams_task_offset_interval_ms: int = option(
        "group.streams.task.offset.interval.ms", INT, 60_000, at_least=1, internal=True,
        doc="Time between two reports of the offsets of a member's tasks.",
    )  # fmt: skip
    group_streams_min_task_offset_interval_ms: int = option(
        "group.streams.min.task.offset.interval.ms", INT, 15_000, at_least=1, internal=True,
        doc="Lowest `streams.task.offset.interval.ms` of a group.",
    )  # fmt: skip
    group_streams_acceptable_recovery_lag: int = option(
        "group.streams.acceptable.recovery.lag", LONG, 10_000, at_least=0, internal=True,
        doc="The lag up to which members are told to take the state of a task for current.",
    )  # fmt: skip
    offset_metadata_max_bytes: int = option(
        "offset.metadata.max.bytes", INT, 4096, doc="Longest metadata that is kept with a committed offset."
    )
    offsets_commit_timeout_ms: int = option(
        "offsets.commit.timeout.ms", INT, 5000, at_least=1,
        doc="How long a commit waits until it is on every in-sync replica.",
    )  # fmt: skip
    offsets_retention_minutes: int = option(
        "offsets.retention.minutes", INT, 7 * 24 * 60, at_least=1,
        doc="How long committed offsets are kept after a group has lost its members, or, of a group without members, "
        "after the commit.",
    )  # fmt: skip
    offsets_retention_check_interval_ms: int = option(
        "offsets.retention.check.interval.ms", LONG, 10 * MINUTE_MS, at_least=1,
        doc="Time between two rounds that forget old offsets and groups.",
    )  # fmt: skip
    offsets_topic_num_partitions: int = option(
        "offsets.topic.num.partitions", INT, 50, at_least=1, doc="Partitions of a new __consumer_offsets."
    )
    offsets_topic_replication_factor: int = option(
        "offsets.topic.replication.factor", SHORT, 3, at_least=1,
        doc="Replicas of a new __consumer_offsets; no more than there are brokers. 2 counts as 3.",
    )  # fmt: skip
    offsets_topic_segment_bytes: int = option(
        "offsets.topic.segment.bytes", INT, 100 << 20, at_least=1,
        doc="Segment size of a new __consumer_offsets.",
    )  # fmt: skip
    offsets_topic_compression_codec: int = option(
        "offsets.topic.compression.codec", INT, 0, at_least=0, at_most=4,
        doc="Codec in which offsets and groups are written: 0 none, 1 gzip, 2 snappy, 3 lz4, 4 zstd.",
    )  # fmt: skip

    # Transactions
    transaction_max_timeout_ms: int = option(
        "transaction.max.timeout.ms", INT, 900_000, at_least=1,
        doc="The longest transaction.timeout.ms that a producer may ask for.",
    )  # fmt: skip
    transactional_id_expiration_ms: int = option(
        "transactional.id.expiration.ms", INT, 7 * 24 * 3_600_000, at_least=1,
        doc="How long a transactional id without an open transaction is kept after its last use.",
    )  # fmt: skip
    transaction_remove_expired_transaction_cleanup_interval_ms: int = option(
        "transaction.remove.expired.transaction.cleanup.interval.ms", INT, 3_600_000, at_least=1,
        doc="How often transactional ids are checked for expiry.",
    )  # fmt: skip
    transaction_state_log_num_partitions: int = option(
        "transaction.state.log.num.partitions", INT, 50, at_least=1,
        doc="Partitions of a new __transaction_state.",
    )  # fmt: skip
    transaction_state_log_replication_factor: int = option(
        "transaction.state.log.replication.factor", SHORT, 3, at_least=1,
        doc="Replicas of __transaction_state; no more than there are brokers. 2 counts as 3.",
    )  # fmt: skip
    transaction_state_log_min_isr: int = option(
        "transaction.state.log.min.isr", INT, 2, at_least=1,
        doc="min.insync.replicas of a new __transaction_state; at least a majority of its replicas, and at most all.",
    )  # fmt: skip
    transaction_state_log_segment_bytes: int = option(
        "transaction.state.log.segment.bytes", INT, 100 << 20, at_least=1,
        doc="Segment size of a new __transaction_state.",
    )  # fmt: skip

    # Share groups
    group_share_session_timeout_ms: int = option(
        "group.share.session.timeout.ms", INT, 45_000, at_least=1,
        doc="A member of a share group that is silent for longer is removed.",
    )  # fmt: skip
    group_share_min_session_timeout_ms: int = option(
        "group.share.min.session.timeout.ms", INT, 45_000, at_least=1,
        doc="Lowest `share.session.timeout.ms` of a group.",
    )  # fmt: skip
    group_share_max_session_timeout_ms: int = option(
        "group.share.max.session.timeout.ms", INT, 60_000, at_least=1,
        doc="Highest `share.session.timeout.ms` of a group.",
    )  # fmt: skip
    group_share_heartbeat_interval_ms: int = option(
        "group.share.heartbeat.interval.ms", INT, 5000, at_least=1,
        doc="Time between two heartbeats of a member of a share group.",
    )  # fmt: skip
    group_share_min_heartbeat_interval_ms: int = option(
        "group.share.min.heartbeat.interval.ms", INT, 5000, at_least=1,
        doc="Lowest `share.heartbeat.interval.ms` of a group.",
    )  # fmt: skip
    group_share_max_heartbeat_interval_ms: int = option(
        "group.share.max.heartbeat.interval.ms", INT, 15_000, at_least=1,
        doc="Highest `share.heartbeat.interval.ms` of a group.",
    )  # fmt: skip
    group_share_max_size: int = option(
        "group.share.max.size", INT, 200, at_least=1, at_most=1000,
        doc="Most members of a share group.",
    )  # fmt: skip
    group_share_assignment_interval_ms: int = option(
        "group.share.assignment.interval.ms", INT, 1000, at_least=0, dynamic=CLUSTER_WIDE,
        doc="Least time between two assignments of a share group, and before its first.",
    )  # fmt: skip
    group_share_min_assignment_interval_ms: int = option(
        "group.share.min.assignment.interval.ms", INT, 0, at_least=0,
        doc="Lowest `share.assignment.interval.ms` of a group.",
    )  # fmt: skip
    group_share_max_assignment_interval_ms: int = option(
        "group.share.max.assignment.interval.ms", INT, 15_000, at_least=0,
        doc="Highest `share.assignment.interval.ms` of a group.",
    )  # fmt: skip
    group_share_delivery_count_limit: int = option(
        "group.share.delivery.count.limit", INT, 5, at_least=2, at_most=10,
        doc="Deliveries after which a record that is not accepted is archived.",
    )  # fmt: skip
    group_share_max_delivery_count_limit: int = option(
        "group.share.max.delivery.count.limit", INT, 10, at_least=5, at_most=25,
        doc="Highest `share.delivery.count.limit` of a group.",
    )  # fmt: skip
    group_share_min_delivery_count_limit: int = option(
        "group.share.min.delivery.count.limit", INT, 2, at_least=2, at_most=5,
        doc="Lowest `share.delivery.count.limit` of a group.",
    )  # fmt: skip
    group_share_record_lock_duration_ms: int = option(
        "group.share.record.lock.duration.ms", INT, 30_000, at_least=1000, at_most=3_600_000,
        doc="Time that a member has to acknowledge a record.",
    )  # fmt: skip
    group_share_min_record_lock_duration_ms: int = option(
        "group.share.min.record.lock.duration.ms", INT, 15_000, at_least=1000, at_most=30_000,
        doc="Lowest `share.record.lock.duration.ms` of a group.",
    )  # fmt: skip
    group_share_max_record_lock_duration_ms: int = option(
        "group.share.max.record.lock.duration.ms", INT, 60_000, at_least=30_000, at_most=3_600_000,
        doc="Highest `share.record.lock.duration.ms` of a group.",
    )  # fmt: skip
    group_share_partition_max_record_locks: int = option(
        "group.share.partition.max.record.locks", INT, 2000, at_least=100, at_most=10_000,
        doc="Offsets of a partition that a share group may have in flight.",
    )  # fmt: skip
    group_share_max_partition_max_record_locks: int = option(
        "group.share.max.partition.max.record.locks", INT, 4000, at_least=2000, at_most=10_000,
        doc="Highest `share.partition.max.record.locks` of a group.",
    )  # fmt: skip
    group_share_min_partition_max_record_locks: int = option(
        "group.share.min.partition.max.record.locks", INT, 100, at_least=100, at_most=2000,
        doc="Lowest `share.partition.max.record.locks` of a group.",
    )  # fmt: skip
    group_share_max_share_sessions: int = option(
        "group.share.max.share.sessions", INT, 2000, at_least=1,
        doc="Most share consumers that fetch from this broker.",
    )  # fmt: skip
    errors_deadletterqueue_auto_create_topics_enable: bool = option(
        "errors.deadletterqueue.auto.create.topics.enable", BOOLEAN, False, dynamic=CLUSTER_WIDE,
        doc="Whether a share group's missing dead-letter topic is created for its first letter.",
    )  # fmt: skip
    errors_deadletterqueue_topic_name_prefix: str = option(
        "errors.deadletterqueue.topic.name.prefix", STRING, "dlq.", dynamic=CLUSTER_WIDE,
        doc="Required prefix of dead-letter topic names; empty: any.",
    )  # fmt: skip
    share_coordinator_state_topic_num_partitions: int = option(
        "share.coordinator.state.topic.num.partitions", INT, 50, at_least=1,
        doc="Partitions of a new __share_group_state.",
    )  # fmt: skip
    share_coordinator_state_topic_replication_factor: int = option(
        "share.coordinator.state.topic.replication.factor", SHORT, 3, at_least=1,
        doc="Replicas of __share_group_state; no more than there are brokers. 2 counts as 3.",
    )  # fmt: skip
    share_coordinator_state_topic_min_isr: int = option(
        "share.coordinator.state.topic.min.isr", SHORT, 2, at_least=1,
        doc="min.insync.replicas of a new __share_group_state; at least a majority of its replicas, and at most all.",
    )  # fmt: skip
    share_coordinator_state_topic_segment_bytes: int = option(
        "share.coordinator.state.topic.segment.bytes", INT, 100 << 20, at_least=1,
        doc="Segment size of a new __share_group_state.",
    )  # fmt: skip

    # TLS; each also as listener.name.<listener>.<option>
    ssl_client_auth: str = option(
        "ssl.client.auth", STRING, "none", choices=("required", "requested", "none"), dynamic=PER_BROKER,
        doc="Whether clients must, may or do not show a certificate.",
    )  # fmt: skip
    ssl_enabled_protocols: tuple[str, ...] = option(
        "ssl.enabled.protocols", LIST, ("TLSv1.2", "TLSv1.3"), dynamic=PER_BROKER, doc="TLS versions spoken."
    )
    ssl_cipher_suites: tuple[str, ...] = option(
        "ssl.cipher.suites",
        LIST,
        (),
        dynamic=PER_BROKER,
        doc="Cipher suites offered; none: the library's choice.",
    )
    ssl_keystore_type: str = option(
        "ssl.keystore.type",
        STRING,
        "JKS",
        dynamic=PER_BROKER,
        doc="Format of the keystore: JKS, PKCS12 or PEM.",
    )
    ssl_keystore_location: str | None = option(
        "ssl.keystore.location", STRING, None, dynamic=PER_BROKER,
        doc="File with the broker's private key and certificate chain, or a folder with both as tls.key and tls.crt.",
    )  # fmt: skip
    ssl_keystore_password: str | None = option(
        "ssl.keystore.password", PASSWORD, None, dynamic=PER_BROKER, doc="Password of a JKS or PKCS12 store."
    )
    ssl_keystore_key: str | None = option(
        "ssl.keystore.key", PASSWORD, None, dynamic=PER_BROKER, doc="The broker's private key itself, PEM."
    )
    ssl_keystore_certificate_chain: str | None = option(
        "ssl.keystore.certificate.chain", PASSWORD, None, dynamic=PER_BROKER,
        doc="The broker's certificate chain itself, PEM.",
    )  # fmt: skip
    ssl_key_password: str | None = option(
        "ssl.key.password", PASSWORD, None, dynamic=PER_BROKER, doc="Password of an encrypted private key."
    )
    ssl_truststore_type: str = option(
        "ssl.truststore.type",
        STRING,
        "JKS",
        dynamic=PER_BROKER,
        doc="Format of the truststore: JKS, PKCS12 or PEM.",
    )
    ssl_truststore_location: str | None = option(
        "ssl.truststore.location", STRING, None, dynamic=PER_BROKER,
        doc="File with the CA certificates that verify clients.",
    )  # fmt: skip
    ssl_truststore_password: str | None = option(
        "ssl.truststore.password",
        PASSWORD,
        None,
        dynamic=PER_BROKER,
        doc="Password of a JKS or PKCS12 store.",
    )
    ssl_truststore_certificates: str | None = option(
        "ssl.truststore.certificates", PASSWORD, None, dynamic=PER_BROKER,
        doc="The authorities' certificates themselves, PEM.",
    )  # fmt: skip

    # Authorization
    authorizer_class_name: str = option(
        "authorizer.class.name", STRING, "",
        doc="`org.apache.kafka.metadata.authorizer.StandardAuthorizer` turns ACLs on. Empty: clients may do anything.",
    )  # fmt: skip
    super_users: str = option(
        "super.users", STRING, "", doc="Principals that no ACL restricts, with semicolons between: `User:anne;User:bob`.",
    )  # fmt: skip
    allow_everyone_if_no_acl_found: bool = option(
        "allow.everyone.if.no.acl.found", BOOLEAN, False, lenient=True,
        doc="Whether every client may use a resource that no ACL names.",
    )  # fmt: skip
    kbroker_adopt_without_acls: bool = option(
        "kbroker.adopt.without.acls", BOOLEAN, False,
        doc="Whether to take over Kafka's log directory even if this broker cannot enforce its ACLs, and may serve "
        "clients that Kafka denied.",
    )  # fmt: skip
    kbroker_audit_log: str | None = option(
        "kbroker.audit.log", STRING, None,
        doc="Destination of audit lines: `stderr`, `off` or a file's absolute path. Not set: stderr, with an authorizer.",
    )  # fmt: skip

    # Authentication. Kafka's options also as listener.name.<listener>.[<mechanism>.]<option>
    ssl_principal_mapping_rules: str = option(
        "ssl.principal.mapping.rules", STRING, "DEFAULT",
        doc="Rules that make a user name of a certificate's subject: `RULE:pattern/replacement/[LU]` or `DEFAULT`.",
    )  # fmt: skip
    sasl_enabled_mechanisms: tuple[str, ...] = option(
        "sasl.enabled.mechanisms", LIST, ("GSSAPI",), dynamic=PER_BROKER,
        doc="Mechanisms of SASL listeners: PLAIN, SCRAM-SHA-256, SCRAM-SHA-512, OAUTHBEARER. Kafka's default is not "
        "supported, so a SASL listener needs this option.",
    )  # fmt: skip
    sasl_jaas_config: str | None = option(
        "sasl.jaas.config", PASSWORD, None, dynamic=PER_BROKER,
        doc="A JAAS line, optional. Its `user_NAME` options are the users of PLAIN.",
    )  # fmt: skip
    sasl_server_max_receive_size: int = option(
        "sasl.server.max.receive.size", INT, 512 << 10, doc="Largest frame before a SASL login is complete."
    )
    connections_max_reauth_ms: int = option(
        "connections.max.reauth.ms", LONG, 0,
        doc="Time within which a SASL client must authenticate again; 0: only before its token expires.",
    )  # fmt: skip
    connection_failed_authentication_delay_ms: int = option(
        "connection.failed.authentication.delay.ms", INT, 100, at_least=0,
        doc="Time before a failed SASL login is answered.",
    )  # fmt: skip
    sasl_oauthbearer_jwks_url: str | None = option(
        "sasl.oauthbearer.jwks.endpoint.url", STRING, None,
        doc="Location of the identity provider's public keys: `https://HOST/PATH` or `file:/PATH`.",
    )  # fmt: skip
    sasl_oauthbearer_jwks_refresh_ms: int = option(
        "sasl.oauthbearer.jwks.endpoint.refresh.ms",
        LONG,
        HOUR_MS,
        doc="Time between two downloads of the keys.",
    )
    sasl_oauthbearer_jwks_backoff_ms: int = option(
        "sasl.oauthbearer.jwks.endpoint.retry.backoff.ms", LONG, 100,
        doc="Pause after a failed reading of the keys; it doubles with each failure.",
    )  # fmt: skip
    sasl_oauthbearer_jwks_backoff_max_ms: int = option(
        "sasl.oauthbearer.jwks.endpoint.retry.backoff.max.ms", LONG, 10_000,
        doc="Longest pause after a failed reading of the keys.",
    )  # fmt: skip
    sasl_oauthbearer_expected_audience: tuple[str, ...] = option(
        "sasl.oauthbearer.expected.audience", LIST, (),
        doc="Audiences of which a token must name one. Where not set, a token must name none.",
    )  # fmt: skip
    sasl_oauthbearer_expected_issuer: str | None = option(
        "sasl.oauthbearer.expected.issuer", STRING, None, doc="Issuer that a token must name."
    )
    sasl_oauthbearer_allow_unverified_audience: bool = option(
        "sasl.oauthbearer.allow.unverified.audience", BOOLEAN, False,
        doc="Whether a token may name any audience where none is expected.",
    )  # fmt: skip
    sasl_oauthbearer_allow_unverified_issuer: bool = option(
        "sasl.oauthbearer.allow.unverified.issuer", BOOLEAN, False,
        doc="Only silences the warning that any issuer is accepted while sasl.oauthbearer.expected.issuer is not set.",
    )  # fmt: skip
    sasl_oauthbearer_sub_claim_name: str = option(
        "sasl.oauthbearer.sub.claim.name", STRING, "sub", doc="Claim of a token that holds the user name."
    )
    sasl_oauthbearer_clock_skew_seconds: int = option(
        "sasl.oauthbearer.clock.skew.seconds", INT, 30,
        doc="Allowed clock skew between broker and identity provider.",
    )  # fmt: skip
    kbroker_sasl_users: str | None = option(
        "kbroker.sasl.users", PASSWORD, None,
        doc="Users of SCRAM and PLAIN that exist from the first start: name=password, comma between.",
    )  # fmt: skip
    kbroker_sasl_users_file: str | None = option(
        "kbroker.sasl.users.file", STRING, None,
        doc="File with a line name=password for each such user, or a folder with a password file named after each. "
        "Changes are followed.",
    )  # fmt: skip
    kbroker_sasl_jaas_file: str | None = option(
        "kbroker.sasl.jaas.file", STRING, None,
        doc="JAAS file with a section KafkaServer, which Kafka takes as `-Djava.security.auth.login.config`. "
        "Changes are followed.",
    )  # fmt: skip
    kbroker_authentication_timeout_ms: int = option(
        "kbroker.authentication.timeout.ms", INT, 30_000, at_least=1, dynamic=CLUSTER_WIDE,
        doc="Time that a connection has for its TLS handshake and its SASL login together.",
    )  # fmt: skip
    kbroker_max_unauthenticated: int = option(
        "kbroker.max.unauthenticated.connections", INT, 4096, at_least=1, dynamic=CLUSTER_WIDE,
        doc="Connections in a TLS handshake or a SASL login. A further one closes the oldest.",
    )  # fmt: skip
    kbroker_max_unauthenticated_per_ip: int = option(
        "kbroker.max.unauthenticated.connections.per.ip", INT, 1024, at_least=1, dynamic=CLUSTER_WIDE,
        doc="Connections of one address in a TLS handshake or a SASL login. Further ones are refused.",
    )  # fmt: skip

    # Our own
    kbroker_admin_port: int | None = option(
        "kbroker.admin.port", INT, None, at_least=0, at_most=65535,
        doc="Port of metrics and health checks over HTTP: /metrics, /livez, /readyz. Where not set there is none; 0: any "
        "free one. 9404 is usual for Kafka.",
    )  # fmt: skip
    kbroker_admin_host: str = option(
        "kbroker.admin.host", STRING, "localhost",
        doc="Address that kbroker.admin.port listens on, without TLS and authentication. `0.0.0.0` and `::` "
        "stand for all addresses.",
    )  # fmt: skip
    kbroker_metrics_series_max: int = option(
        "kbroker.metrics.series.max", INT, 20_000, at_least=0,
        doc="Most series of each metric with a topic or a group as label. Further ones are left out, and "
        "kbroker_metrics_truncated says so.",
    )  # fmt: skip
    kbroker_bucket_url: str | None = option(
        "kbroker.bucket.url", STRING, None,
        doc="Place of the continuous backup, the same on all brokers: gs://BUCKET/PREFIX, s3://BUCKET/PREFIX, "
        "az://CONTAINER/PREFIX or file:///FOLDER. The first three need the extra `bucket`. Not set: no backup.",
    )  # fmt: skip
    kbroker_bucket_interval_ms: int = option(
        "kbroker.bucket.interval.ms", LONG, MINUTE_MS, at_least=100, dynamic=CLUSTER_WIDE,
        doc="Time between two restore points, while anything changes.",
    )  # fmt: skip
    kbroker_bucket_keep_ms: int = option(
        "kbroker.bucket.keep.ms", LONG, 24 * HOUR_MS, at_least=0, dynamic=CLUSTER_WIDE,
        doc="How far a restore can go back at least. Older points are deleted, but never the newest whole one.",
    )  # fmt: skip
    kbroker_bucket_stop_timeout_ms: int = option(
        "kbroker.bucket.stop.timeout.ms", LONG, 20_000, at_least=0, dynamic=CLUSTER_WIDE,
        doc="Longest wait of a stopping broker for a last restore point. 0: a stop makes none.",
    )  # fmt: skip
    kbroker_bucket_sweep_interval_ms: int = option(
        "kbroker.bucket.sweep.interval.ms", LONG, 6 * HOUR_MS, at_least=1000, dynamic=CLUSTER_WIDE,
        doc="Time between two sweeps, which delete old points and the objects that no point needs.",
    )  # fmt: skip
    kbroker_tracing_endpoint: str | None = option(
        "kbroker.tracing.endpoint", STRING, None,
        doc="URL of an OpenTelemetry collector that takes spans by OTLP over HTTP, such as http://localhost:4318. Needs "
        "the extra `tracing`. Where not set, nothing is traced.",
    )  # fmt: skip
    kbroker_tracing_sample_ratio: float = option(
        "kbroker.tracing.sample.ratio", DOUBLE, 0.01, at_least=0, at_most=1,
        doc="Share of requests that are traced. A Produce whose records have a traceparent header follows that header.",
    )  # fmt: skip
    kbroker_cluster_id: str | None = option(
        "kbroker.cluster.id", STRING, None, check=check_cluster_id,
        doc="Id of the cluster, as `kafka-storage format` takes it. A new data directory gets it, and one of another "
        "cluster stops the start. Where not set, a new directory gets a random id.",
    )  # fmt: skip
    kbroker_restore_url: str | None = option(
        "kbroker.restore.url", STRING, None,
        doc="Backup that a new cluster is restored from before it admits clients (--restore). Later starts "
        "may keep it: a complete restore is not repeated, and none begins while kbroker.bucket.url holds points.",
    )  # fmt: skip
    kbroker_restore_at: str | None = option(
        "kbroker.restore.at", STRING, None,
        doc="Time of the restore point (--at): the newest whole one up to then is taken. Default: the newest of all.",
    )  # fmt: skip
    kbroker_restore_partial_enable: bool = option(
        "kbroker.restore.partial.enable", BOOLEAN, False,
        doc="Whether a restore may take a partial point, and leave out what a damaged backup lacks (--allow-partial). "
        "Transactions may be torn then.",
    )  # fmt: skip
    kbroker_retention_suspended: bool = option(
        "kbroker.retention.suspended", BOOLEAN, False,
        doc="Whether retention deletes nothing by age or size (--suspend-retention). Compaction goes on. "
        "A topic may have this config too.",
    )  # fmt: skip
    kbroker_retention_disk_percent: int = option(
        "kbroker.retention.disk.percent", INT, -1, at_least=10, at_most=99, also=-1, dynamic=CLUSTER_WIDE,
        doc="A disk that is fuller than this loses its oldest records before their time, on all replicas; -1: never.",
    )  # fmt: skip
    kbroker_retention_disk_min_age_ms: int = option(
        "kbroker.retention.disk.min.age.ms", LONG, HOUR_MS, at_least=0, dynamic=CLUSTER_WIDE,
        doc="Time after its arrival in which kbroker.retention.disk.percent deletes no record.",
    )  # fmt: skip
    kbroker_fsync_before_ack: bool = option(
        "kbroker.fsync.before.ack", BOOLEAN, True,
        doc="Whether records are synced to disk before they are acknowledged and read. Without, a power cut loses "
        "acknowledged records.",
    )  # fmt: skip
    kbroker_journal_bytes: int = option(
        "kbroker.journal.bytes", INT, 256 << 20, at_least=0,
        doc="Largest size of the journal, through which one fsync serves the small writes of all partitions. Only a "
        "heavy load uses more than a quarter of it. With 0, every write syncs its own segment.",
    )  # fmt: skip
    kbroker_journal_async_io: bool = option(
        "kbroker.journal.async.io", BOOLEAN, True,
        doc="Whether Linux writes and syncs the journal asynchronously, on ext4 and xfs. Otherwise a thread does, which "
        "is slower. Either way an acknowledgement waits for the sync.",
    )  # fmt: skip
    kbroker_batch_decompressed_bytes_max: int = option(
        "kbroker.batch.decompressed.bytes.max", INT, 16 << 20, at_least=1024,
        doc="Largest size of a produced batch's records after decompression. Unless it is set, it rises with the "
        "broker's message.max.bytes, up to 128 MiB.",
    )  # fmt: skip
    kbroker_produce_validation: str = option(
        "kbroker.produce.validation", STRING, "records", choices=("records", "batch"),
        doc="`records` checks every field of every produced record, as Kafka does. `batch` checks only the batch's "
        "header and checksum, so a faulty producer can store records that consumers cannot read. `batch` still checks "
        "the records if a rule of the topic, such as compaction, depends on them, or if the header's newest timestamp is "
        "more than a minute old, so that retention never deletes new records.",
    )  # fmt: skip


BROKER_OPTIONS = options_of(BrokerOptions)
