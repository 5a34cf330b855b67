"""The format of a snapshot of `ClusterState`. A new field goes to the end with a default: older bytes then still decode."""

from __future__ import annotations

from uuid import UUID

import msgspec

from kbroker.cluster import commands as c
from kbroker.cluster.archive import Archive, PointEnd
from kbroker.cluster.backup import BackupProgress, RecoveredPoint
from kbroker.cluster.condition import Condition
from kbroker.cluster.entities import Broker, Intents, PartitionState
from kbroker.cluster.features import BUCKET_GUARDS, NETWORK_ACLS, TIERING
from kbroker.cluster.lineage import Lineage
from kbroker.security.acls import Acl
from kbroker.security.credentials import ScramCredential

VERSION = 1
# The same fields. Versions of kbroker that would ignore denials for networks, or archives, refuse these; alone they ignore
# `level_in_use`.
VERSION_WITH_NETWORK_ACLS = 2
VERSION_WITH_ARCHIVES = 3
VERSION_WITH_BUCKET_GUARDS = 4
_BY_LEVEL = {
    0: VERSION,
    NETWORK_ACLS: VERSION_WITH_NETWORK_ACLS,
    TIERING: VERSION_WITH_ARCHIVES,
    BUCKET_GUARDS: VERSION_WITH_BUCKET_GUARDS,
}

# leader, leader epoch, version, replicas; the in-sync set only where it is not all replicas
Row = tuple[int, int, int, tuple[int, ...], tuple[int, ...] | None]


class Snapshot(msgspec.Struct, array_like=True):
    """`ClusterState` as a snapshot file stores it."""

    version: int
    cluster_id: str
    brokers: list[Broker]
    topics: list[tuple[str, UUID, list[Row]]]
    configs: list[tuple[int, str, dict[str, str]]]
    next_producer_id: int
    next_broker_epoch: int
    quotas: list[tuple[c.QuotaEntity, dict[str, float]]] = []
    deleted: list[UUID] = []
    group_partitions: int = 0  # 0: all partitions of the topic
    level_in_use: int = 0
    reassignments: list[tuple[UUID, int, tuple[tuple[int, ...], tuple[int, ...]]]] = []  # from, to
    scram_users: list[tuple[str, dict[int, ScramCredential]]] = []
    scram_salt_key: bytes = b""
    acls: list[Acl] = []
    tombstone_bounds: list[c.TombstoneBound] = []
    conditions: list[tuple[UUID, int, Condition]] = []
    transaction_partitions: int = 0  # 0: transactions are not enabled
    intents: Intents = Intents()
    planned: list[tuple[UUID, int]] = []  # those of `reassignments` that the planner has begun
    share_partitions: int = 0  # 0: share groups are not enabled
    crowded: list[tuple[UUID, int]] = []
    backup: BackupProgress = BackupProgress()
    restored: c.Restore | None = None
    lineage: Lineage = ()
    # Only in a restore point, from 0.11 on: the retention and the cleanup policy of topics without their own.
    topic_defaults: dict[str, str] = {}
    losses: list[c.Loss] = []
    lost_partitions: list[c.LostPartition] = []
    archives: list[Archive] = []
    former_urls: tuple[str, ...] = ()
    point_ends: list[PointEnd] = []
    recovered_point: RecoveredPoint | None = None


_encoder = msgspec.msgpack.Encoder(uuid_format="bytes")
_decoder = msgspec.msgpack.Decoder(Snapshot)


def empty(level_in_use: int) -> Snapshot:
    """Return a new snapshot, for the parts of a state to fill."""
    version = max(each for level, each in _BY_LEVEL.items() if level <= level_in_use)
    return Snapshot(version, "", [], [], [], 0, 0, level_in_use=level_in_use)


def encode(saved: Snapshot) -> bytes:
    """Return a snapshot's bytes."""
    return _encoder.encode(saved)


def decode(data: bytes | memoryview) -> Snapshot:
    """Return the snapshot of `encode`; msgspec.ValidationError or DecodeError on other bytes."""
    saved = _decoder.decode(data)
    if saved.version not in _BY_LEVEL.values():
        raise msgspec.ValidationError(f"unsupported snapshot version {saved.version}")
    return saved


def row_of(partition: PartitionState) -> Row:
    """Return a partition as a snapshot stores it."""
    isr = None if partition.isr == partition.replicas else partition.isr
    return partition.leader, partition.leader_epoch, partition.version, partition.replicas, isr
