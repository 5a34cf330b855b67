"""`ClusterState`: brokers, topics, partitions' leaders and in-sync sets, configs, quotas, producer-id blocks.

Changes only by `apply(command)`, in log order. The result depends on the state and the command alone, so that the copies of
all brokers are equal at an equal index. Knows no clock, no disk, and not who leads the log.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import Any
from uuid import UUID

from msgspec.structs import replace

from kbroker.cluster import commands as c
from kbroker.cluster import features, snapshot
from kbroker.cluster.backup import BackupProgress
from kbroker.cluster.entities import Broker, Change, Intents, PartitionState, Reassignment, Topic
from kbroker.cluster.leadership import Leadership
from kbroker.cluster.names import GROUPS_TOPIC, SHARE_STATE_TOPIC, TRANSACTIONS_TOPIC, collision_key
from kbroker.cluster.snapshot import Row, Snapshot
from kbroker.config.alter import altered
from kbroker.config.options import ResourceType
from kbroker.errors import ErrorCode, KafkaError
from kbroker.model import BrokerId, LeaderEpoch
from kbroker.security.acls import Acl
from kbroker.security.credentials import ScramCredential

__all__ = ["CORDON", "Broker", "Change", "ClusterState", "PartitionState", "Topic", "TopicResult"]

# Deleted topics that are remembered, so that the next start removes their folders after a crash. Folders of topics deleted
# earlier are renamed to -stray, as those of unknown topics.
DELETED_MAX = 10_000
CORDON = "cordoned.log.dirs"


TopicResult = Topic | KafkaError


class ClusterState:
    """The state that all brokers share. Read it freely; only `apply` and `install` change it."""

    def __init__(self) -> None:
        self.cluster_id = ""
        self.brokers: dict[int, Broker] = {}  # all that are registered, sorted by id
        self.unfenced: dict[int, Broker] = {}  # those of them that serve clients
        self.topics: dict[str, Topic] = {}
        self.topics_by_id: dict[UUID, Topic] = {}
        self.deleted: dict[
            UUID, None
        ] = {}  # the last DELETED_MAX deleted topics: their folders may be removed
        # (resource type, name) -> overrides, none empty
        self.configs: dict[tuple[int, str], dict[str, str]] = {}
        self.quotas: dict[c.QuotaEntity, dict[str, float]] = {}  # none empty
        self.scram_users: dict[str, dict[int, ScramCredential]] = {}  # by name and mechanism, none empty
        self.scram_salt_key = b""
        self.acls: dict[Acl, None] = {}  # in the order of their creation
        self.tombstone_bounds: dict[tuple[UUID, int], c.TombstoneBound] = {}  # by topic id and partition
        self.intents = Intents()
        self.backup = BackupProgress()
        self.restored: c.Restore | None = None  # the point of a backup that the cluster began with
        self.next_producer_id = 0
        self.next_broker_epoch = 1
        # The partitions that each coordinators' topic had at its first use. Keys would move if later ones counted.
        self.shard_counts: dict[str, int] = {}
        self.level_in_use = 0  # the highest feature level of any command so far
        # equal sets of replicas are one object: partitions are many, ways to place them few
        self._shared_tuples: dict[tuple[int, ...], tuple[int, ...]] = {}
        self._min_insync_of_brokers: int | None = None  # the highest that is set for one
        # collision key -> the topics that have it: one, or several adopted ones
        self._collisions: dict[str, list[str]] = {}

    @property
    def feature_level(self) -> int:
        """The highest feature level that all registered brokers know."""
        levels = (broker.feature_level for broker in self.brokers.values())
        return max(min(levels, default=features.LEVEL), features.CLUSTER)

    @property
    def is_used(self) -> bool:
        """Whether a broker serves, or the state holds anything that users have made."""
        return any((self.unfenced, self.topics, self.configs, self.quotas, self.scram_users, self.acls))

    @property
    def is_restoring(self) -> bool:
        """Whether brokers are filling their logs from a backup."""
        return self.restored is not None and bool(self.restored.awaited)

    def restore_awaits(self) -> list[int]:
        """Return the brokers whose present registration has not reported its restored replicas."""
        reported = {} if self.restored is None else self.restored.awaited
        epochs = {id: each.epoch for id, each in self.brokers.items()}
        return [id for id, epoch in reported.items() if epoch != epochs.get(id, 0)]

    def partitions(self) -> Iterator[tuple[Topic, int, PartitionState]]:
        """Iterate over all partitions, each with its topic and its number."""
        for topic in self.topics.values():
            for index, partition in enumerate(topic.partitions):
                yield topic, index, partition

    def config(self, type: int, name: str) -> dict[str, str]:
        """Return a resource's overrides, which the caller must not change."""
        return self.configs.get((type, name), _NO_CONFIG)

    def topic_config(self, name: str) -> dict[str, str]:
        """Return a topic's overrides, which the caller must not change."""
        return self.configs.get((ResourceType.TOPIC, name), _NO_CONFIG)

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
        return tuple(filter(self.unfenced.__contains__, partition.isr))

    def eligible(self, partition: PartitionState) -> tuple[int, ...]:
        """Return the other members, which may lead when they are back: Kafka's eligible leader replicas."""
        return tuple(member for member in partition.isr if member not in self.unfenced)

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
        if own := self.topic_config(topic).get(_MIN_INSYNC):
            return int(own)
        return self._min_insync_of_brokers

    def _derive_min_insync(self) -> None:
        shared = self.config(ResourceType.BROKER, "").get(_MIN_INSYNC)
        values = [
            self.config(ResourceType.BROKER, str(id)).get(_MIN_INSYNC) or shared or broker.min_insync_replicas
            for id, broker in self.brokers.items()
        ]
        self._min_insync_of_brokers = max((int(value) for value in values if value), default=None)

    def colliding(self, name: str) -> str | None:
        """Return another topic with which a topic of this name would collide in metrics; None without one."""
        key = collision_key(name)
        there = () if key is None else self._collisions.get(key, ())
        return next((other for other in there if other != name), None)

    def apply(self, command: c.Command) -> tuple[Any, Change]:
        """Apply a command and return its result, which the command's docstring describes, and what it changed."""
        change = Change()
        result = _APPLY[type(command)](self, command, change)
        if (level := features.level_of(command)) > self.level_in_use:
            change.level_changed = level > features.CLUSTER
            self.level_in_use = level
        return result, change

    # One function a command ------------------------------------------------------------------------------------

    def _form_cluster(self, command: c.FormCluster, change: Change) -> str:
        if not self.cluster_id:
            self.cluster_id = command.cluster_id
        return self.cluster_id

    def _register_broker(self, command: c.RegisterBroker, change: Change) -> int:
        before = self.brokers.get(command.broker)
        broker = Broker(
            command.broker,
            self.next_broker_epoch,
            command.directory,
            command.incarnation,
            list(command.endpoints),
            command.rack,
            feature_level=command.feature_level,
            fenced=command.fenced,
            min_insync_replicas=command.min_insync_replicas,
            cordoned=command.cordoned,
        )
        self.next_broker_epoch += 1
        self._set_brokers(self.brokers | {broker.id: broker}, change)
        new_directory = before is None or before.directory != broker.directory
        Leadership(self, change).registered(command, new_directory=new_directory)
        named = {(topic.id, index) for topic, index in change.partitions_changed}
        self._raise_to_floors(command.floors, change, named)
        if not command.feature_level and GROUPS_TOPIC in self.topics:  # that version counted at each start
            self.shard_counts[GROUPS_TOPIC] = len(self.topics[GROUPS_TOPIC].partitions)
        return broker.epoch

    def _fence_broker(self, command: c.FenceBroker, change: Change) -> None:
        broker = self.brokers.get(command.broker)
        if broker is not None and broker.epoch == command.epoch:
            fenced = replace(broker, fenced=True, stopping=broker.stopping or command.stopping)
            self._set_brokers(self.brokers | {broker.id: fenced}, change)
            Leadership(self, change).fenced(broker.id)

    def _unfence_broker(self, command: c.UnfenceBroker, change: Change) -> None:
        broker = self.brokers.get(command.broker)
        if (
            broker is not None
            and broker.epoch == command.epoch
            and not (broker.stopping or self.is_restoring)
        ):
            self._set_brokers(self.brokers | {broker.id: replace(broker, fenced=False)}, change)
            Leadership(self, change).unfenced(broker.id)

    def _unregister_broker(self, command: c.UnregisterBroker, change: Change) -> KafkaError | None:
        gone = command.broker
        if gone not in self.brokers:
            return KafkaError(
                ErrorCode.BROKER_ID_NOT_REGISTERED, f"Broker ID {gone} is not currently registered"
            )
        if gone in self.unfenced:
            return KafkaError(ErrorCode.INVALID_REQUEST, f"Broker {gone} is running: stop it first.")
        self._forget_broker(gone, change)
        return None

    def _finish_removal(self, command: c.FinishRemoval, change: Change) -> bool:
        gone = command.broker
        if (
            gone not in self.intents.leaving
            or gone in self.unfenced
            or self.brokers[gone].epoch != command.epoch
        ):
            return False
        if any(gone in each.replicas for _, _, each in self.partitions()):
            return False
        self._forget_broker(gone, change)
        return True

    def _forget_broker(self, gone: int, change: Change) -> None:
        self._set_leaving(c.SetLeaving([gone], leaving=False), change)
        self._set_intents(self.intents.with_wish(gone, None), change)
        self._set_brokers({id: broker for id, broker in self.brokers.items() if id != gone}, change)

    def _set_leaving(self, command: c.SetLeaving, change: Change) -> None:
        before, named = set(self.intents.leaving), self.brokers.keys() & command.brokers
        leaving = before | named if command.leaving else before - named
        self._set_intents(replace(self.intents, leaving=tuple(sorted(leaving))), change)

    def _remove_outdated(self, command: c.RemoveOutdated, change: Change) -> None:
        # From now on they can only return with a version that knows this command.
        gone = {
            id: replace(
                broker, stopping=True, feature_level=max(broker.feature_level, features.VOTER_CHANGES)
            )
            for id, broker in self.brokers.items()
            if broker.fenced and command.epochs.get(id) == broker.epoch
        }
        self._set_brokers(self.brokers | gone, change)
        self._set_leaving(c.SetLeaving(list(gone), leaving=True), change)

    def _keep_voters(self, command: c.KeepVoters, change: Change) -> None:
        self._set_intents(
            replace(self.intents, voter_count=self.intents.voter_count or command.count), change
        )

    def _wish_vote(self, command: c.WishVote, change: Change) -> None:
        self._set_intents(self.intents.with_wish(command.broker, command.votes), change)

    def _begin_balance(self, command: c.BeginBalance, change: Change) -> None:
        self._set_intents(replace(self.intents, balances_begun=self.intents.balances_begun + 1), change)

    def _end_balance(self, command: c.EndBalance, change: Change) -> None:
        ended = max(command.number, self.intents.balances_ended)
        self._set_intents(replace(self.intents, balances_ended=ended), change)

    def _set_intents(self, intents: Intents, change: Change) -> None:
        change.intents_changed |= intents != self.intents
        self.intents = intents

    def _set_brokers(self, brokers: dict[int, Broker], change: Change) -> None:
        change.brokers_changed += map(BrokerId, _differing(self.brokers, brokers))
        self.brokers = dict(sorted(brokers.items()))
        self.unfenced = {id: broker for id, broker in self.brokers.items() if not broker.fenced}
        self._derive_min_insync()

    def _alter_in_sync(self, command: c.AlterInSync, change: Change) -> list[KafkaError | None]:
        return _outcomes(partial(Leadership(self, change).alter_in_sync, command.leader), command.changes)

    def _elect_leaders(self, command: c.ElectLeaders, change: Change) -> list[KafkaError | None]:
        leadership = Leadership(self, change)
        elect = leadership.elect_unclean if command.unclean else leadership.elect_preferred
        return _outcomes(elect, command.partitions)

    def _elect_uncleanly(self, command: c.ElectUncleanly, change: Change) -> list[KafkaError | None]:
        elect = partial(Leadership(self, change).elect_behind_gap, automatic=command.automatic)
        return _outcomes(elect, command.partitions)

    def _move_leaders(self, command: c.MoveLeaders, change: Change) -> None:
        Leadership(self, change).move_leaders(command.brokers)

    def _hand_over(self, command: c.HandOver, change: Change) -> list[KafkaError | None]:
        return _outcomes(Leadership(self, change).hand_over, command.successors)

    def _report_replicas(self, command: c.ReportReplicas, change: Change) -> list[KafkaError | None]:
        return _outcomes(
            partial(Leadership(self, change).report, command.broker, command.epoch), command.reports
        )

    def _reassign(self, command: c.Reassign, change: Change) -> list[KafkaError | None]:
        return _outcomes(Leadership(self, change).reassign, command.moves)

    def _move_replicas(self, command: c.MoveReplicas, change: Change) -> list[KafkaError | None]:
        return _outcomes(Leadership(self, change).move_by_plan, command.moves)

    def _note_crowded(self, command: c.NoteCrowded, change: Change) -> list[KafkaError | None]:
        return _outcomes(Leadership(self, change).note_crowded, command.partitions)

    def _raise_epochs(self, command: c.RaiseEpochs, change: Change) -> None:
        self._raise_to_floors(command.floors, change, set())

    def _raise_to_floors(
        self, floors: Iterable[c.EpochFloor], change: Change, named: set[tuple[UUID, int]]
    ) -> None:
        """Raise leader epochs to `floors`; `named`: partitions that the change names already."""
        for floor in floors:
            topic = self.topics_by_id.get(floor.topic_id)
            if topic is None or not 0 <= floor.partition < len(topic.partitions):
                continue
            partition = topic.partitions[floor.partition]
            if partition.leader_epoch >= floor.epoch:
                continue
            partition.leader_epoch = LeaderEpoch(floor.epoch)
            if (topic.id, floor.partition) not in named:
                named.add((topic.id, floor.partition))
                partition.version += 1
                change.partitions_changed.append((topic, floor.partition))

    def _raise_tombstone_bounds(self, command: c.RaiseTombstoneBounds, change: Change) -> None:
        for bound in command.bounds:
            topic, key = self.topics_by_id.get(bound.topic_id), bound[:2]
            if topic is not None and topic.partitions[bound.partition].leader_epoch == bound.leader_epoch:
                self.tombstone_bounds[key] = max(bound, self.tombstone_bounds.get(key, bound))

    def _create_topics(self, command: c.CreateTopics, change: Change) -> list[TopicResult]:
        return [self._create(new, change) for new in command.topics]

    def _create(self, new: c.NewTopic, change: Change) -> TopicResult:
        refusal = self._name_refusal(new.name, new.id)
        if refusal is not None:
            return refusal
        topic = Topic(new.name, new.id, list(map(Leadership(self, change).new_partition, new.replicas)))
        self._add(topic, new.configs, change)
        return topic

    def _adopt_topics(self, command: c.AdoptTopics, change: Change) -> list[TopicResult]:
        return [self._adopt(found, command.broker, change) for found in command.topics]

    def _adopt(self, found: c.AdoptedTopic, broker: int, change: Change) -> TopicResult:
        if found.name in self.topics or found.id in self.topics_by_id:
            return KafkaError(ErrorCode.TOPIC_ALREADY_EXISTS, f"Topic '{found.name}' already exists.")
        alone = self.shared((broker,))
        topic = Topic(
            found.name,
            found.id,
            [PartitionState(BrokerId(broker), LeaderEpoch(epoch), alone, alone) for epoch in found.epochs],
        )
        self._add(topic, found.configs, change)
        return topic

    def _name_refusal(self, name: str, topic_id: UUID) -> KafkaError | None:
        if name in self.topics or topic_id in self.topics_by_id:
            return KafkaError(ErrorCode.TOPIC_ALREADY_EXISTS, f"Topic '{name}' already exists.")
        there = self.colliding(name)
        if there is not None:
            return KafkaError(
                ErrorCode.INVALID_TOPIC_EXCEPTION, f"Topic '{name}' collides with existing topic: {there}"
            )
        return None

    def _add(self, topic: Topic, configs: dict[str, str], change: Change) -> None:
        self.topics[topic.name] = topic
        self.topics_by_id[topic.id] = topic
        self._remember_collision(topic.name)
        if topic.name == GROUPS_TOPIC:
            self.shard_counts[GROUPS_TOPIC] = len(topic.partitions)
        if configs:
            self.configs[ResourceType.TOPIC, topic.name] = dict(configs)
        change.topics_created.append(topic)

    def _remember_collision(self, name: str) -> None:
        key = collision_key(name)
        if key is not None:
            self._collisions.setdefault(key, []).append(name)

    def _forget_collision(self, name: str) -> None:
        key = collision_key(name)
        if key is not None:
            self._collisions[key].remove(name)
            if not self._collisions[key]:
                del self._collisions[key]

    def shared(self, members: tuple[int, ...]) -> tuple[int, ...]:
        """Return one object for equal tuples, to save memory."""
        return self._shared_tuples.setdefault(members, members)

    def _delete_topics(self, command: c.DeleteTopics, change: Change) -> list[TopicResult]:
        return [self._delete(topic_id, change) for topic_id in command.topics]

    def _delete(self, topic_id: UUID, change: Change) -> TopicResult:
        topic = self.topics_by_id.pop(topic_id, None)
        if topic is None:
            return KafkaError(ErrorCode.UNKNOWN_TOPIC_ID)
        del self.topics[topic.name]
        self._forget_collision(topic.name)
        self.shard_counts.pop(topic.name, None)
        self.configs.pop((ResourceType.TOPIC, topic.name), None)
        for index in range(len(topic.partitions)):
            self.tombstone_bounds.pop((topic.id, index), None)
        self.deleted[topic.id] = None
        if len(self.deleted) > DELETED_MAX:
            del self.deleted[next(iter(self.deleted))]
        change.topics_deleted.append(topic)
        return topic

    def _create_partitions(self, command: c.CreatePartitions, change: Change) -> list[TopicResult]:
        return [self._grow(more, change) for more in command.topics]

    def _grow(self, more: c.MorePartitions, change: Change) -> TopicResult:
        topic = self.topics_by_id.get(more.topic)
        if topic is None:
            return KafkaError(ErrorCode.UNKNOWN_TOPIC_ID)
        if len(topic.partitions) != more.first:
            return KafkaError(
                ErrorCode.INVALID_PARTITIONS,
                f"The topic {topic.name} has {len(topic.partitions)} partitions by now.",
            )
        for replicas in more.replicas:
            change.partitions_changed.append((topic, len(topic.partitions)))
            topic.partitions.append(Leadership(self, change).new_partition(replicas))
        return topic

    def _alter_configs(self, command: c.AlterConfigs, change: Change) -> list[KafkaError | None]:
        return [self._alter(wanted, change) for wanted in command.changes]

    def _alter(self, wanted: c.ConfigChange, change: Change) -> KafkaError | None:
        if wanted.type == ResourceType.TOPIC and wanted.name not in self.topics:
            return KafkaError(
                ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"The topic '{wanted.name}' does not exist."
            )
        key = (wanted.type, wanted.name)
        before = self.configs.get(key, _NO_CONFIG)
        after = altered({} if wanted.replace else before, wanted.ops)
        # a broker's option set to its former value counts as a change: the file it names may be a new one
        if after == before and not (after and wanted.type == ResourceType.BROKER):
            return None
        if after:
            self.configs[key] = after
        else:
            del self.configs[key]
        if wanted.type == ResourceType.BROKER:
            self._derive_min_insync()
        change.configs_changed.append(key)
        return None

    def _alter_quotas(self, command: c.AlterQuotas, change: Change) -> None:
        for wanted in command.changes:
            before = self.quotas.get(wanted.entity, _NO_QUOTA)
            after = {key: value for key, value in (before | wanted.values).items() if value is not None}
            if after == before:
                continue
            if after:
                self.quotas[wanted.entity] = after
            else:
                del self.quotas[wanted.entity]
            change.quotas_changed = True

    def _alter_scram_users(self, command: c.AlterScramUsers, change: Change) -> list[KafkaError | None]:
        self.scram_salt_key = self.scram_salt_key or command.salt_key
        return [self._alter_scram_user(wanted) for wanted in command.changes]

    def _alter_scram_user(self, wanted: c.ScramChange) -> KafkaError | None:
        before = self.scram_users.get(wanted.user, {})
        if any(new is None and code not in before for code, new in wanted.credentials.items()):
            return KafkaError(
                ErrorCode.RESOURCE_NOT_FOUND, "Attempt to delete a user credential that does not exist"
            )
        if after := {code: each for code, each in sorted((before | wanted.credentials).items()) if each}:
            self.scram_users[wanted.user] = after
        else:
            self.scram_users.pop(wanted.user, None)
        return None

    def _alter_acls(self, command: c.AlterAcls, change: Change) -> None:
        change.acls_removed = [acl for acl in dict.fromkeys(command.removed) if acl in self.acls]
        for acl in change.acls_removed:
            del self.acls[acl]
        change.acls_added = [acl for acl in command.added if acl not in self.acls]
        self.acls |= dict.fromkeys(change.acls_added)

    def _allocate_producer_ids(self, command: c.AllocateProducerIds, change: Change) -> int:
        first = self.next_producer_id
        self.next_producer_id += command.count
        return first

    def _advance_backup(self, command: c.BeginPoint | c.AdoptPoint | c.SweepPoints, change: Change) -> bool:
        after = self.backup.after(command)
        self.backup = after or self.backup
        return after is not None

    def _begin_restore(self, command: c.BeginRestore, change: Change) -> None:
        if self.restored is None and not self.is_used:
            saved = snapshot.decode(command.state)
            own = replace(
                saved,
                cluster_id=self.cluster_id,
                brokers=list(self.brokers.values()),
                next_broker_epoch=self.next_broker_epoch,
                intents=self.intents,
                level_in_use=max(saved.level_in_use, self.level_in_use),
                restored=command.restore,
            )
            self._install(own, change)

    def _report_restored(self, command: c.ReportRestored, change: Change) -> None:
        if self.restored is None or command.broker not in self.restored.awaited:
            return
        epoch = max(command.epoch, self.restored.awaited[command.broker])
        self.restored = replace(self.restored, awaited=self.restored.awaited | {command.broker: epoch})
        if not self.restore_awaits():
            self.restored = replace(self.restored, awaited={})
            for topic, index, partition in self.partitions():
                if partition.isr != partition.replicas:  # a broker has begun again on a new disk
                    partition.isr = partition.replicas
                    partition.version += 1
                    change.partitions_changed.append((topic, index))

    def _use_level(self, command: c.UseLevel | c.EnableNetworkAcls, change: Change) -> None:
        """Do nothing more: `apply` notes the level of every command."""

    def _enable_transactions(self, command: c.EnableTransactions, change: Change) -> KafkaError | None:
        return self._begin_use(TRANSACTIONS_TOPIC, command, change)

    def _enable_share_groups(self, command: c.EnableShareGroups, change: Change) -> KafkaError | None:
        return self._begin_use(SHARE_STATE_TOPIC, command, change)

    def _begin_use(self, name: str, command: c.Command, change: Change) -> KafkaError | None:
        topic = self.topics.get(name)
        if topic is None:
            return KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)
        try:
            # an older broker may have registered since the proposal
            features.check(command, self.brokers.values())
        except KafkaError as refusal:
            return refusal.with_traceback(None)
        self.shard_counts.setdefault(name, len(topic.partitions))
        change.shards_changed = True
        return None

    # Snapshot --------------------------------------------------------------------------------------------------

    def snapshot(self, *, with_backup: bool = True) -> bytes:
        """Return the whole state as bytes; equal states give equal bytes. A restore point has it without `backup`."""
        return snapshot.encode(
            Snapshot(
                snapshot.version_for(self.level_in_use),
                self.cluster_id,
                sorted(self.brokers.values(), key=lambda broker: broker.id),
                [
                    (topic.name, topic.id, [snapshot.row_of(partition) for partition in topic.partitions])
                    for topic in self.topics.values()
                ],
                sorted((type, name, dict(sorted(of.items()))) for (type, name), of in self.configs.items()),
                self.next_producer_id,
                self.next_broker_epoch,
                sorted(
                    ((entity, dict(sorted(of.items()))) for entity, of in self.quotas.items()),
                    key=lambda item: [(type, name or "") for type, name in item[0]],  # no name is empty
                ),
                list(self.deleted),
                self.shard_counts.get(GROUPS_TOPIC, 0),
                self.level_in_use,
                [
                    (topic.id, index, each.reassignment[:2])
                    for topic, index, each in self.partitions()
                    if each.reassignment
                ],
                scram_users=sorted(self.scram_users.items()),
                scram_salt_key=self.scram_salt_key,
                acls=list(self.acls),
                conditions=[
                    (topic.id, index, each.condition)
                    for topic, index, each in self.partitions()
                    if each.condition
                ],
                tombstone_bounds=sorted(self.tombstone_bounds.values()),
                transaction_partitions=self.shard_counts.get(TRANSACTIONS_TOPIC, 0),
                share_partitions=self.shard_counts.get(SHARE_STATE_TOPIC, 0),
                crowded=[(topic.id, index) for topic, index, each in self.partitions() if each.is_crowded],
                intents=self.intents,
                backup=self.backup if with_backup else BackupProgress(),
                restored=self.restored,
                planned=[
                    (topic.id, index) for topic, index, each in self.partitions() if each.is_moved_by_plan
                ],
            )
        )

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
        self.cluster_id = saved.cluster_id
        self._set_brokers({broker.id: broker for broker in saved.brokers}, change)
        self._install_topics(saved, change)
        configs = {(type, name): of for type, name, of in saved.configs}
        change.configs_changed = _differing(self.configs, configs)
        self.configs = configs
        self._derive_min_insync()
        quotas = dict(saved.quotas)
        change.quotas_changed = quotas != self.quotas
        self.quotas = quotas
        self.scram_users, self.scram_salt_key = dict(saved.scram_users), saved.scram_salt_key
        former_acls, self.acls = self.acls, dict.fromkeys(saved.acls)
        change.acls_added = [acl for acl in self.acls if acl not in former_acls]
        change.acls_removed = [acl for acl in former_acls if acl not in self.acls]
        self.tombstone_bounds = {bound[:2]: bound for bound in saved.tombstone_bounds}
        self._set_intents(saved.intents, change)
        self.backup = saved.backup
        self.restored = saved.restored
        self.next_producer_id = saved.next_producer_id
        self.next_broker_epoch = saved.next_broker_epoch
        self.deleted = dict.fromkeys(saved.deleted)
        if saved.group_partitions:
            self.shard_counts[GROUPS_TOPIC] = saved.group_partitions
        enabled = {
            TRANSACTIONS_TOPIC: saved.transaction_partitions,
            SHARE_STATE_TOPIC: saved.share_partitions,
        }
        for name, count in enabled.items():
            if count:
                change.shards_changed |= name not in self.shard_counts
                self.shard_counts[name] = count
        change.level_changed = saved.level_in_use > max(self.level_in_use, features.CLUSTER)
        self.level_in_use = saved.level_in_use
        return change

    def _install_topics(self, saved: Snapshot, change: Change) -> None:
        """Take the topics of a snapshot. A topic that stays keeps its object."""
        kept = {topic_id for _, topic_id, _ in saved.topics}
        for topic_id in [each for each in self.topics_by_id if each not in kept]:
            self._delete(topic_id, change)
        for name, topic_id, rows in saved.topics:
            topic = self.topics_by_id.get(topic_id)
            if topic is None:
                self._add(Topic(name, topic_id, [self._partition(row) for row in rows]), {}, change)
                continue
            for index, row in enumerate(rows):
                if index == len(topic.partitions) or snapshot.row_of(topic.partitions[index]) != row:
                    topic.partitions[index : index + 1] = [self._partition(row)]
                    change.partitions_changed.append((topic, index))
                elif any(member in change.brokers_changed for member in topic.partitions[index].isr):
                    change.partitions_changed.append((topic, index))
        planned = set(saved.planned)
        for topic_id, index, (original, target) in saved.reassignments:
            move = Reassignment(original, target, planned=(topic_id, index) in planned)
            self.topics_by_id[topic_id].partitions[index].reassignment = move
        for topic_id, index in saved.crowded:
            self.topics_by_id[topic_id].partitions[index].is_crowded = True
        for topic_id, index, condition in saved.conditions:
            self.topics_by_id[topic_id].partitions[index].condition = condition

    def _partition(self, row: Row) -> PartitionState:
        leader, epoch, version, replicas, isr = row
        replicas = self.shared(replicas)
        members = replicas if isr is None else self.shared(isr)
        return PartitionState(BrokerId(leader), LeaderEpoch(epoch), replicas, members, version)


_MIN_INSYNC = "min.insync.replicas"
_NO_CONFIG: dict[str, str] = {}
_NO_QUOTA: dict[str, float] = {}

_APPLY: dict[type, Callable[[ClusterState, Any, Change], Any]] = {
    c.FormCluster: ClusterState._form_cluster,
    c.RegisterBroker: ClusterState._register_broker,
    c.CreateTopics: ClusterState._create_topics,
    c.DeleteTopics: ClusterState._delete_topics,
    c.CreatePartitions: ClusterState._create_partitions,
    c.AlterConfigs: ClusterState._alter_configs,
    c.AlterQuotas: ClusterState._alter_quotas,
    c.AlterScramUsers: ClusterState._alter_scram_users,
    c.AlterAcls: ClusterState._alter_acls,
    c.AllocateProducerIds: ClusterState._allocate_producer_ids,
    c.RaiseEpochs: ClusterState._raise_epochs,
    c.RaiseTombstoneBounds: ClusterState._raise_tombstone_bounds,
    c.UseLevel: ClusterState._use_level,
    **dict.fromkeys((c.BeginPoint, c.AdoptPoint, c.SweepPoints), ClusterState._advance_backup),
    c.BeginRestore: ClusterState._begin_restore,
    c.ReportRestored: ClusterState._report_restored,
    c.EnableNetworkAcls: ClusterState._use_level,
    c.EnableTransactions: ClusterState._enable_transactions,
    c.EnableShareGroups: ClusterState._enable_share_groups,
    c.AdoptTopics: ClusterState._adopt_topics,
    c.AlterInSync: ClusterState._alter_in_sync,
    c.ElectLeaders: ClusterState._elect_leaders,
    c.ElectUncleanly: ClusterState._elect_uncleanly,
    c.MoveLeaders: ClusterState._move_leaders,
    c.HandOver: ClusterState._hand_over,
    c.ReportReplicas: ClusterState._report_replicas,
    c.Reassign: ClusterState._reassign,
    c.MoveReplicas: ClusterState._move_replicas,
    c.NoteCrowded: ClusterState._note_crowded,
    c.SetLeaving: ClusterState._set_leaving,
    c.FinishRemoval: ClusterState._finish_removal,
    c.RemoveOutdated: ClusterState._remove_outdated,
    c.KeepVoters: ClusterState._keep_voters,
    c.WishVote: ClusterState._wish_vote,
    c.BeginBalance: ClusterState._begin_balance,
    c.EndBalance: ClusterState._end_balance,
    c.FenceBroker: ClusterState._fence_broker,
    c.UnfenceBroker: ClusterState._unfence_broker,
    c.UnregisterBroker: ClusterState._unregister_broker,
}


def _outcomes(apply: Callable[[Any], None], items: Iterable[Any]) -> list[KafkaError | None]:
    """Apply each item of a command, and return None or its refusal."""
    outcomes: list[KafkaError | None] = []
    for item in items:
        try:
            apply(item)
        except KafkaError as refusal:
            outcomes.append(refusal.with_traceback(None))
        else:
            outcomes.append(None)
    return outcomes


def _differing(before: dict[Any, Any], after: dict[Any, Any]) -> list[Any]:
    """Return the keys that were added, removed or given another value, sorted."""
    return sorted(key for key in before.keys() | after.keys() if before.get(key) != after.get(key))
