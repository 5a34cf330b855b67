"""The tables of `kbroker cluster status`. When the output is piped, each row begins with its table's label."""

from __future__ import annotations

from datetime import UTC, datetime

from kbroker.cli.terminal.output import (
    JSON,
    NUMBER,
    PIPE,
    PROSE,
    SECONDS,
    SIZE,
    TERMINAL,
    Column,
    Format,
    Table,
    json_field,
)

_TABLES = (TERMINAL, PIPE)
_TIME = Format(in_pipe=lambda time_ms: f"{datetime.fromtimestamp(time_ms // 1000, UTC):%Y-%m-%dT%H:%M:%SZ}")
_PARTITION = Column("partition", "partition", "The partition's number.", NUMBER)

CLUSTER = Table(
    "The cluster summary. In JSON, these are top-level fields.",
    Column("cluster_id", "cluster", "The cluster id."),
    Column("controller", "controller", "The active controller.", NUMBER),
    Column("voters", "voters", "The members of the controller quorum."),
    Column("partition_count", "partitions", "The number of partitions.", NUMBER),
    json_field("ok", "Whether the exit status is 0."),
    label="cluster",
)
BROKERS = Table(
    "One row for each broker.",
    Column("id", "broker", "The broker's id.", NUMBER),
    Column("address", "address", "The broker's advertised address."),
    Column("rack", "rack", "The broker's `broker.rack`."),
    Column("state", "state", "`serving`, `cordoned`, `leaving`, `silent` or `down`."),
    Column("voter", "voter", "Whether the broker is in the controller quorum."),
    Column("replicas", "replicas", "The number of replicas on the broker.", NUMBER),
    Column("leaders", "leaders", "The number of partitions that the broker leads.", NUMBER),
    Column("log_bytes", "logs", "The size of the broker's logs in bytes.", SIZE),
    Column("disk_used", "disk used", "The percentage of the broker's disk that is in use.", NUMBER, _TABLES),
    json_field("disk_bytes", "The size of the broker's disk in bytes."),
    json_field("disk_free_bytes", "The free space on the broker's disk in bytes."),
    Column(
        "may_stop",
        "may stop",
        "Whether the controller quorum and the broker's partitions stay available if the broker stops.",
    ),
    Column("reason", "reason", "Why the broker cannot be stopped safely.", PROSE),
    under="brokers",
    label="broker",
)
DEMOTED = Table(
    "One row for each broker that has been demoted from leading partitions because it is slow.",
    Column("broker", "demoted broker", "The broker's id.", NUMBER),
    Column("reason", "reason", "Why the broker was demoted.", PROSE),
    under="demoted_brokers",
    label="demoted",
)
ABOVE_SHARE = Table(
    "One row for each broker whose disk usage stays above kbroker.retention.disk.percent.",
    Column("broker", "broker above its share", "The broker's id.", NUMBER),
    Column("reason", "reason", "Why the broker is not deleting records, and how to fix that.", PROSE),
    under="above_share",
    label="above-share",
)
SATURATED = Table(
    "One row for each broker whose disk has delayed writes for 5 s or more. See docs/overload.md.",
    Column("broker", "saturated broker", "The broker's id.", NUMBER),
    Column("seconds", "for", "How long the disk has been saturated, in seconds.", SECONDS),
    Column("bytes_per_second", "bytes/s", "The bytes of records that the disk syncs per second.", SIZE),
    json_field(
        "waiting_producers", "The number of producer connections that had to wait in the last few seconds."
    ),
    json_field(
        "waiting_leaders", "The leaders whose records this broker was slow to replicate because of its disk."
    ),
    json_field("slowed_for", "The followers whose lag is causing the broker to throttle its producers."),
    Column("reason", "reason", "What is waiting for the disk, and how to fix that.", PROSE),
    under="saturated_disks",
    label="saturated",
)
UNHEALTHY = Table(
    "One row for each unhealthy partition. On a terminal, more than three partitions with the same cause "
    "are summarized in one line.",
    Column("topic", "topic", "The topic's name."),
    _PARTITION,
    Column("condition", "condition", "`offline`, `refuses-writes` or `under-replicated`."),
    Column("leader", "leader", "The partition's leader.", NUMBER),
    Column("replicas", "replicas", "The brokers that have a replica."),
    Column("in_sync", "in sync", "The in-sync replicas whose brokers respond."),
    Column("min_in_sync", "needed", "The topic's `min.insync.replicas`.", NUMBER),
    Column("reason", "reason", "The cause of the condition.", PROSE),
    under="partitions",
    label="partition",
)
FRAGILE = Table(
    "One row for each topic that rejects writes as soon as one broker stops. JSON lists them in `fragile_topics`.",
    Column("topic", "topics that can lose no broker", "The topic's name.", forms=_TABLES),
    label="fragile",
)
RACKS = Table(
    "One row, if the cluster has two racks or more. In JSON, this is a top-level field.",
    Column(
        "survives_rack_loss",
        "survives the loss of any one rack",
        "Whether the cluster survives the loss of any one rack.",
    ),
    label="racks",
)
RACK_RISKS = Table(
    "One row for each reason why the cluster would not survive the loss of a rack. See docs/resizing.md.",
    Column("rack", "rack at risk", "The rack."),
    Column("cause", "cause", "A code for the cause, such as `voters`."),
    Column("reason_and_fix", "reason", "An explanation with the fix.", PROSE, _TABLES),
    json_field(
        "partition_count", "The number of partitions at risk, or 0 if the risk is to the controller quorum."
    ),
    json_field("reason", "The explanation."),
    json_field("fix", "The fix."),
    under="rack_risks",
    label="rack",
)
REASSIGNMENTS = Table(
    "One row for each partition that is being reassigned.",
    Column("topic", "moving topic", "The topic's name."),
    _PARTITION,
    Column("adding", "adding", "The replicas being added."),
    Column("removing", "removing", "The replicas being removed."),
    Column("bytes_left", "left", "Bytes left to copy.", SIZE),
    under="moves",
    label="move",
)
PLAN = Table(
    "One row while the controller has partitions to move or brokers to remove.",
    Column("balancing", "balancing", "Whether `kbroker cluster balance` is running."),
    Column("leaving", "leaving", "The brokers being removed."),
    Column("partitions_left", "partitions to move", "The number of partitions left to move.", NUMBER),
    Column("bytes_left", "left", "Bytes left to move.", SIZE),
    under="plan",
    label="plan",
)
OBSTACLES = Table(
    "One row for each reason why moves are blocked.",
    Column("reason", "reason", "The reason.", PROSE),
    Column("partition_count", "partitions stuck", "The number of blocked partitions.", NUMBER),
    Column("partitions", "such as", "The first few blocked partitions.", PROSE),
    under="plan.obstacles",
    label="stuck",
)
BACKUP = Table(
    "The state of the backup. Shown only if the cluster has a backup.",
    Column("url", "backup", "The bucket's URL."),
    Column("point", "whole point", "The newest complete restore point.", NUMBER),
    json_field("point_time_ms", "The time of the restore point, in milliseconds since 1970."),
    Column(
        "unsaved_seconds",
        "unsaved for",
        "The age in seconds of the oldest change that may be missing from the backup.",
        SECONDS,
    ),
    Column("problem", "reason", "Why newer restore points are not being created.", PROSE),
    under="backup",
    label="backup",
)
LEFT_OUT = Table(
    "One row for each topic that `remote.log.copy.disable` excludes from the backup. JSON lists them in "
    "`left_out_topics`.",
    Column("topic", "topics left out of the backup", "The topic's name.", forms=_TABLES),
    label="left-out",
)
IGNORED_ENCRYPTION = Table(
    "One row for each broker that ignores an option for encrypting the bucket's objects.",
    Column("broker", "broker that does not encrypt", "The broker's id.", NUMBER),
    Column("reason", "reason", "The option, and the fix.", PROSE),
    under="ignored_encryption",
    label="unencrypted",
)
_UNSEALED = Column("unsealed_bytes", "waiting", "Bytes of closed segments that are not tiered yet.", SIZE)
TIERING = Table(
    "One row, if the cluster has tiered records. Lost objects and stalled uploads do not affect the exit status.",
    Column(
        "partition_count",
        "tiered partitions",
        "The number of tiered partitions, excluding any whose leader did not respond.",
        NUMBER,
    ),
    Column("local_bytes", "local", "The bytes of tiered partitions on the leaders' disks.", SIZE),
    Column("remote_bytes", "remote", "The bytes of tiered records in the bucket.", SIZE),
    _UNSEALED,
    Column(
        "lost_objects",
        "lost objects",
        "The number of objects found missing by the last bucket scan, or while copying from a "
        "previous bucket prefix.",
        NUMBER,
    ),
    Column("problem", "reason", "What to do if objects are lost.", PROSE),
    under="tiering",
    label="tiering",
)
TIERING_STALLS = Table(
    "One row for each partition with a closed segment that is not tiered after three backup intervals.",
    Column("topic", "stalled topic", "The topic's name."),
    _PARTITION,
    _UNSEALED,
    Column(
        "unsealed_seconds",
        "for",
        "How long the oldest closed segment has been waiting to be tiered, in seconds.",
        SECONDS,
    ),
    Column("reason", "reason", "The cause of the stall.", PROSE),
    under="tiering_stalls",
    label="tiering-stall",
)
TIERING_HOLDS = Table(
    "One row for each partition whose tiered records are kept on local disks because they could not be "
    "verified in the bucket.",
    Column("topic", "held topic", "The topic's name."),
    _PARTITION,
    Column("broker", "broker", "The leader, which checks the bucket.", NUMBER),
    Column("reason", "reason", "The result of the leader's check.", PROSE),
    under="tiering_holds",
    label="tiering-hold",
)
BORROWING = Table(
    "One row while tiered records are being copied from a previous bucket prefix, for example after a restore.",
    Column("urls", "still reads from", "The previous prefixes. They must not be deleted yet."),
    Column("bytes_left", "left", "Bytes left to copy.", SIZE),
    Column(
        "reason",
        "reason",
        "A warning not to delete the previous prefixes. If copying is failing, the error is included.",
        PROSE,
    ),
    under="borrowing",
    label="borrowing",
)
LINEAGE = Table(
    "One row for each recovery, drill and restore in the cluster's history. See docs/recovery.md.",
    Column("kind", "continued by", "The kind of event."),
    Column("time_ms", "time", "The time of the event. In JSON, milliseconds since 1970.", _TIME),
    Column("from_cluster", "from cluster", "The cluster id before the event."),
    under="lineage",
    label="lineage",
)
OTHER_HISTORIES = Table(
    "One row for each running broker whose metadata log has diverged. See docs/recovery.md.",
    Column("broker", "broker of another history", "The broker's id.", NUMBER),
    Column("cluster_id", "cluster", "The broker's cluster id."),
    Column("replaced", "replaced", "Whether `kbroker recover` has superseded the broker's metadata log."),
    Column("met_by", "met by", "The brokers that report the divergence."),
    Column("reason", "reason", "An explanation with the fix.", PROSE),
    under="other_histories",
    label="other-history",
)
LOSSES = Table(
    "One row for each topic with lost partitions. See docs/broker-down.md. A lost partition makes the "
    "exit status 1 while it is offline.",
    Column("topic", "topic", "The topic's name."),
    Column(
        "partitions",
        "lost partitions",
        "The partitions whose only replica was empty when its broker restarted.",
    ),
    Column("broker", "broker", "The broker that hosted the lost replica.", NUMBER),
    Column("backup", "backup", "The backup state of the lost partitions."),
    Column(
        "restore_command",
        "restore command",
        "The command that restores the lost partitions.",
        forms=(PIPE, JSON),
    ),
    Column(
        "offline",
        "offline",
        "Whether the partitions have no leader until their files return or the loss is accepted.",
        forms=(JSON,),
    ),
    under="lost_partitions",
    label="lost",
)
DELETED_BY_CONFIG = Table(
    "One row for each topic whose records a config change has deleted, while the trash has them. See docs/trash.md.",
    Column("topic", "records deleted by a config", "The topic's name."),
    Column(
        "until_ms",
        "in the trash until",
        "The time at which the first records leave the trash. In JSON, milliseconds since 1970.",
        _TIME,
    ),
    Column("restore_command", "restore command", "The command that copies the records.", forms=(PIPE, JSON)),
    Column("purge_command", "purge command", "The command that makes the deletion final.", forms=(JSON,)),
    under="deleted_by_config",
    label="deleted-by-config",
)

ALL = (
    CLUSTER,
    BROKERS,
    DEMOTED,
    ABOVE_SHARE,
    SATURATED,
    UNHEALTHY,
    FRAGILE,
    RACKS,
    RACK_RISKS,
    REASSIGNMENTS,
    PLAN,
    OBSTACLES,
    BACKUP,
    LEFT_OUT,
    IGNORED_ENCRYPTION,
    TIERING,
    TIERING_STALLS,
    TIERING_HOLDS,
    BORROWING,
    LINEAGE,
    OTHER_HISTORIES,
    DELETED_BY_CONFIG,
    LOSSES,
)
