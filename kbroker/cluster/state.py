"""`ClusterState`: what all brokers share. Composes the parts of `parts/`, and answers questions that span several.

Changes only by `apply(command)`, in log order. The result depends on the state and the command alone, so that the copies of
all brokers are equal at an equal index. Knows no clock, no disk, and not who leads the log.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import filterfalse
from typing import Any, NamedTuple
from uuid import UUID

from kbroker.cluster import commands as c
from kbroker.cluster import features, snapshot
from kbroker.cluster.archive import Archive, PointEnd
from kbroker.cluster.backup import BackupProgress, RecoveredPoint
from kbroker.cluster.entities import Broker, Change, Intents, PartitionState, Topic
from kbroker.cluster.names import INTERNAL_TOPICS
from kbroker.cluster.parts.archives import Archives
from kbroker.cluster.parts.backups import Backups
from kbroker.cluster.parts.brokers import Brokers
from kbroker.cluster.parts.configs import MIN_INSYNC, NO_CONFIG, Configs
from kbroker.cluster.parts.ids import Ids
from kbroker.cluster.parts.lost_partitions import LostPartitions
from kbroker.cluster.parts.part import Handlers, Part
from kbroker.cluster.parts.topics import Topics
from kbroker.cluster.parts.users import Users
from kbroker.cluster.snapshot import Snapshot
from kbroker.config import tiering
from kbroker.config.options import ResourceType
from kbroker.security.acls import Acl
from kbroker.security.credentials import ScramCredential

__all__ = ["CORDON", "Broker", "Change", "ClusterState", "PartitionState", "Topic"]

CORDON = "cordoned.log.dirs"


class Parts(NamedTuple):
    """The parts of a state, in the order in which they take a snapshot."""

    ids: Ids
    brokers: Brokers
    topics: Topics  # after the brokers: a changed broker changes its partitions
    configs: Configs  # after the topics: the configs of a deleted topic are no change
    users: Users
    backups: Backups
    lost_partitions: LostPartitions
    archives: Archives


class ClusterState:
    """The state that all brokers share. Read it and its `parts` freely; only `apply` and `install` change it."""

    def __init__(self) -> None:
        configs = Configs(self)
        topics = Topics(self, configs)
        archives = Archives(self, topics)
        brokers, backups = Brokers(self, topics, configs), Backups(self, topics, archives, self._adopt)
        self.parts = Parts(
            Ids(), brokers, topics, configs, Users(), backups, LostPartitions(self, backups), archives
        )
        # These are not properties, because every request reads them.
        self.topics = topics.by_name
        self.topics_by_id = topics.by_id
        self.topics_by_wire_id = topics.by_wire_id
        self.level_in_use = 0  # the highest feature level of any command so far
        self._parts: tuple[Part, ...] = self.parts
        self._handlers: Handlers = dict.fromkeys(
            (c.UseLevel, c.EnableNetworkAcls, c.EnableTiering), _use_level
        )
        for part in self._parts:
            self._handlers |= part.handlers

    # -- changes

    def apply(self, command: c.Command) -> tuple[Any, Change]:
        """Apply a command and return its result, which the command's docstring describes, and what it changed."""
        change = Change()
        result = self._handlers[type(command)](command, change)
        self.parts.archives.follow(change)
        if (level := features.level_of(command)) > self.level_in_use:
            change.level_changed = level > features.CLUSTER
            self.level_in_use = level
        return result, change

    def snapshot(self) -> bytes:
        """Return the whole state as bytes; equal states give equal bytes."""
        return snapshot.encode(self.saved())

    def saved(self) -> Snapshot:
        """Return the whole state as a snapshot stores it."""
        saved = snapshot.empty(self.level_in_use)
        for part in self._parts:
            part.write_to(saved)
        return saved

    @classmethod
    def restore(cls, data: bytes | memoryview) -> ClusterState:
        """Return the state of `snapshot`; msgspec.ValidationError or DecodeError on other bytes."""
        state = cls()
        state.install(data)
        return state

    def install(self, data: bytes | memoryview) -> Change:
        """Become the state of a later `snapshot`, in place, and return the difference. Errors as of `restore`."""
        return self._install(snapshot.decode(data), Change())

    def _install(self, saved: Snapshot, change: Change) -> Change:
        for part in self._parts:
            part.install(saved, change)
        change.may_have_new_leaders = True
        change.level_changed = saved.level_in_use > max(self.level_in_use, features.CLUSTER)
        self.level_in_use = saved.level_in_use
        return change

    def _adopt(self, saved: Snapshot, change: Change) -> None:
        """Become the state of a restore point, but keep this cluster's id and its brokers."""
        saved.cluster_id = self.cluster_id
        saved.level_in_use = max(saved.level_in_use, self.level_in_use)
        self.parts.brokers.write_to(saved)
        self._install(saved, change)

    # -- short names for fields of the parts

    @property
    def cluster_id(self) -> str:
        """The cluster's id; empty until it is formed."""
        return self.parts.ids.cluster_id

    @property
    def next_producer_id(self) -> int:
        """The first producer id that no broker has taken."""
        return self.parts.ids.next_producer_id

    @property
    def brokers(self) -> dict[int, Broker]:
        """All registered brokers, sorted by id."""
        return self.parts.brokers.registered

    @property
    def unfenced(self) -> dict[int, Broker]:
        """The brokers that serve clients."""
        return self.parts.brokers.unfenced

    @property
    def intents(self) -> Intents:
        """The moves of replicas and votes that users have asked for."""
        return self.parts.brokers.intents

    @property
    def deleted(self) -> dict[UUID, None]:
        """The last deleted topics, whose folders may be removed."""
        return self.parts.topics.deleted

    @property
    def tombstone_bounds(self) -> dict[tuple[UUID, int], c.TombstoneBound]:
        """The offsets below which tombstones may be dropped, by topic id and partition."""
        return self.parts.topics.tombstone_bounds

    @property
    def shard_counts(self) -> dict[str, int]:
        """The partitions that each coordinators' topic had at its first use."""
        return self.parts.topics.shard_counts

    @property
    def configs(self) -> dict[tuple[int, str], dict[str, str]]:
        """The dynamic configs, by resource type and name."""
        return self.parts.configs.overrides

    @property
    def quotas(self) -> dict[c.QuotaEntity, dict[str, float]]:
        """The quotas, by entity and key."""
        return self.parts.configs.quotas

    @property
    def scram_users(self) -> dict[str, dict[int, ScramCredential]]:
        """The SCRAM credentials, by user and mechanism."""
        return self.parts.users.scram_users

    @property
    def scram_salt_key(self) -> bytes:
        """The secret from which all brokers make the salts of unknown users."""
        return self.parts.users.scram_salt_key

    @property
    def acls(self) -> dict[Acl, None]:
        """The ACLs, in the order of their creation."""
        return self.parts.users.acls

    @property
    def backup(self) -> BackupProgress:
        """The restore points that are this cluster's own."""
        return self.parts.backups.progress

    @property
    def restored(self) -> c.Restore | None:
        """The point of a backup that the cluster began with."""
        return self.parts.backups.restored

    @property
    def archives(self) -> dict[tuple[UUID, int], Archive]:
        """The archives of tiered partitions, by topic id and partition."""
        return self.parts.archives.by_key

    @property
    def former_urls(self) -> tuple[str, ...]:
        """The prefixes from which the archives borrow objects."""
        return self.parts.archives.former_urls

    @property
    def point_ends(self) -> dict[tuple[UUID, int], PointEnd]:
        """The offsets below which tiered partitions take no new records, by topic id and partition."""
        return self.parts.archives.point_ends

    @property
    def recovered_point(self) -> RecoveredPoint | None:
        """The point whose ends a recovery with tiered topics has stored; None once a later one is whole."""
        return self.parts.backups.recovered_point

    # -- questions

    @property
    def feature_level(self) -> int:
        """The highest feature level that all registered brokers know."""
        levels = (broker.feature_level for broker in self.brokers.values())
        return max(min(levels, default=features.LEVEL), features.CLUSTER)

    @property
    def is_used(self) -> bool:
        """Whether a broker serves, or the state holds anything that users have made."""
        return bool(self.unfenced) or self.has_content

    @property
    def has_content(self) -> bool:
        """Whether the state holds anything that users have made."""
        return any((self.topics, self.configs, self.quotas, self.scram_users, self.acls))

    @property
    def is_restoring(self) -> bool:
        """Whether brokers are filling their logs from a backup."""
        return self.restored is not None and bool(self.restored.awaited)

    def restore_awaits(self) -> list[int]:
        """Return the brokers whose present registration has not reported its restored replicas."""
        return self.parts.backups.restore_awaits()

    def losses_of(self, topic_id: UUID, partition: int) -> tuple[c.Loss, ...]:
        """Return the offsets that a partition lacks since its restore from a damaged backup, sorted."""
        return self.parts.backups.losses.get((topic_id, partition), ())

    def lost_partitions(self) -> list[c.LostPartition]:
        """Return the partitions whose only replica came back empty, unless a user has accepted that."""
        return [each for each in self.parts.lost_partitions.listed() if not each.is_accepted]

    def partitions(self) -> Iterator[tuple[Topic, int, PartitionState]]:
        """Iterate over all partitions, each with its topic and its number."""
        for topic in self.topics.values():
            for index, partition in enumerate(topic.partitions):
                yield topic, index, partition

    def config(self, type: int, name: str) -> dict[str, str]:
        """Return a resource's overrides, which the caller must not change."""
        return self.parts.configs.overrides.get((type, name), NO_CONFIG)

    def topic_config(self, name: str) -> dict[str, str]:
        """Return a topic's overrides, which the caller must not change."""
        return self.parts.configs.overrides.get((ResourceType.TOPIC, name), NO_CONFIG)

    def is_left_out(self, topic: str) -> bool:
        """Tell whether a topic's records are left out of the backup."""
        configs = self.topic_config(topic)
        if tiering.COPY_DISABLE not in configs or topic in INTERNAL_TOPICS:
            return False
        return tiering.is_left_out(configs, keeps_switched_off=self.feature_level >= features.BUCKET_GUARDS)

    def is_cordoned(self, broker: int) -> bool:
        """Tell whether a broker's `cordoned.log.dirs` names its log directory (KIP-1066)."""
        dynamic = self.config(ResourceType.BROKER, str(broker)).get(CORDON)
        if dynamic is not None:  # the broker has refused any other directory
            return bool(dynamic.strip())
        return broker in self.brokers and self.brokers[broker].cordoned

    def takes_replicas(self, broker: int) -> bool:
        """Tell whether a broker is neither cordoned nor leaving."""
        return not (self.is_cordoned(broker) or broker in self.intents.leaving)

    def shown_isr(self, partition: PartitionState) -> tuple[int, ...]:
        """Return the unfenced members of a partition's in-sync set: Kafka's ISR."""
        return tuple(filter(self.parts.brokers.unfenced.__contains__, partition.isr))

    def eligible(self, partition: PartitionState) -> tuple[int, ...]:
        """Return the other members, which may lead when they are back: Kafka's eligible leader replicas."""
        return tuple(filterfalse(self.parts.brokers.unfenced.__contains__, partition.isr))

    def electable(self, partition: PartitionState) -> tuple[int, ...]:
        """Return the members that may lead: unfenced ones, and damaged ones only if no member is whole (rule 26a)."""
        shown, condition = self.shown_isr(partition), partition.condition
        return condition.whole(shown) if condition and condition.whole(partition.isr) else shown

    def min_insync_replicas(self, topic: str, partition: PartitionState) -> int:
        """Return a partition's `min.insync.replicas`: a majority of its replicas where it is not set."""
        return self.configured_min_insync(topic) or partition.majority

    def in_sync_floor(self, topic: str, partition: PartitionState) -> int:
        """Return the size below which an in-sync set is not shrunk, and commits nothing (rules 4a and 4b)."""
        return min(partition.majority, self.min_insync_replicas(topic, partition))

    def configured_min_insync(self, topic: str) -> int | None:
        """Return the `min.insync.replicas` of a topic, else the highest that is set for a broker, else None."""
        if own := self.topic_config(topic).get(MIN_INSYNC):
            return int(own)
        return self.parts.configs.min_insync_of_brokers

    def colliding(self, name: str) -> str | None:
        """Return another topic with which a topic of this name would collide in metrics; None without one."""
        return self.parts.topics.colliding(name)

    def shared(self, members: tuple[int, ...]) -> tuple[int, ...]:
        """Return one object for equal tuples, to save memory."""
        return self.parts.topics.shared(members)


def _use_level(command: c.UseLevel | c.EnableNetworkAcls | c.EnableTiering, change: Change) -> None:
    """Do nothing more: `apply` notes the level of every command."""
