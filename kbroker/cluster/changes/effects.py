"""Derive entries from an administrative command, by comparing the state before and after it is applied.

Each function reads the old values, calls `apply`, and returns an entry for each resource that has really changed. The
list of changes and the audit log both use these entries.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Protocol
from uuid import UUID

from kbroker.cluster import commands as c
from kbroker.cluster.changes.entries import NO_PARTITION, Entry, Setting, Value, differences, hidden
from kbroker.cluster.entities import PartitionState, StateView, Topic
from kbroker.config.options import ResourceType
from kbroker.config.topic_state import ADOPTED, MARKS, RESTORE_SOURCE
from kbroker.model import NO_BROKER
from kbroker.protocol.messages.changes import Action, Kind, Subject
from kbroker.security.acls import Acl
from kbroker.security.credentials import ScramCredential

Apply = Callable[[], Any]

MECHANISMS = {1: "SCRAM-SHA-256", 2: "SCRAM-SHA-512"}
_SUBJECTS: dict[int, str] = {
    ResourceType.TOPIC: Subject.TOPIC,
    ResourceType.BROKER: Subject.BROKER,
    ResourceType.CLIENT_METRICS: Subject.CLIENT_METRICS,
    ResourceType.GROUP: Subject.GROUP,
}
# Plain strings, because enums are slower to look up and to encode, and a request can create thousands of topics.
_TOPIC, _CREATE, _DELETE = Subject.TOPIC.value, Action.CREATE.value, Action.DELETE.value
_PARTITIONS, _FACTOR = Kind.PARTITIONS.value, Kind.REPLICATION_FACTOR.value


class Observed(StateView, Protocol):
    """The view of `ClusterState` from which the old and new values are read."""

    @property
    def quotas(self) -> Mapping[c.QuotaEntity, Mapping[str, float]]: ...

    @property
    def scram_users(self) -> Mapping[str, Mapping[int, ScramCredential]]: ...

    @property
    def acls(self) -> Mapping[Acl, None]: ...

    @property
    def trashed(self) -> Mapping[UUID, c.TrashedTopic]: ...

    def config(self, type: int, name: str) -> dict[str, str]: ...

    def lost_partitions(self) -> list[c.LostPartition]: ...


def applied(state: Observed, command: c.Command, apply: Apply) -> tuple[Any, list[Entry]]:
    """Call `apply`, which applies `command` to `state`. Return its result, and the entries for what has changed."""
    results = []

    def apply_and_keep() -> Any:
        results.append(apply())
        return results[0]

    entries = _EFFECTS[type(command)](state, command, apply_and_keep)
    return results[0], entries


def _topic_configs(before: Mapping[str, str], after: Mapping[str, str]) -> list[Value]:
    values = differences(Kind.CONFIG, before, after)
    return [(Kind.MARK, *each[1:]) if each[1] in MARKS else each for each in values]


def _is_restoring(configs: Mapping[str, str]) -> bool:
    return configs.get(RESTORE_SOURCE, ADOPTED) != ADOPTED


def _create_topics(state: Observed, command: c.CreateTopics, apply: Apply) -> list[Entry]:
    entries = []
    for new, topic in zip(command.topics, apply(), strict=True):
        if isinstance(topic, Topic):
            values: list[Value] = [
                (_PARTITIONS, "", NO_PARTITION, None, len(new.replicas)),
                (_FACTOR, "", NO_PARTITION, None, len(new.replicas[0])),
            ]
            entries.append(entry := Entry(_TOPIC, new.name, _CREATE, values, topic.wire_id))
            if new.configs:
                values += _topic_configs({}, new.configs)
                entry.action = Action.RESTORE if _is_restoring(new.configs) else _CREATE
    return entries


def _delete_topics(state: Observed, command: c.DeleteTopics, apply: Apply) -> list[Entry]:
    entries = _purges(state, command)
    for topic in filter(None, map(state.topics_by_id.get, dict.fromkeys(command.topics))):
        values: list[Value] = [
            (_PARTITIONS, "", NO_PARTITION, len(topic.partitions), None),
            (_FACTOR, "", NO_PARTITION, topic.partitions[0].replication_factor, None),
        ]
        if configs := state.topic_config(topic.name):
            values += _topic_configs(configs, {})
        entries.append(Entry(_TOPIC, topic.name, _DELETE, values, topic.wire_id))
    apply()
    return entries


def _purges(state: Observed, command: c.DeleteTopics) -> list[Entry]:
    """Return the entries for the topics and records that a command is about to purge from the trash."""
    purged = filter(None, map(state.trashed.get, dict.fromkeys(command.purged)))
    entries = [Entry(_TOPIC, each.name, Action.PURGE, [], each.id.bytes) for each in purged]
    for topic_id, starts in command.purged_records:
        topic = state.topics_by_id.get(topic_id) or state.trashed.get(topic_id)
        values: list[Value] = [
            (Kind.LOG_START, "", at, None, start) for at, start in enumerate(starts) if start > 0
        ]
        if topic is not None and values:
            entries.append(Entry(_TOPIC, topic.name, Action.PURGE, values, topic_id.bytes))
    return entries


def _create_partitions(state: Observed, command: c.CreatePartitions, apply: Apply) -> list[Entry]:
    entries = []
    for more, topic in zip(command.topics, apply(), strict=True):
        if isinstance(topic, Topic):
            count: Value = (_PARTITIONS, "", NO_PARTITION, more.first, more.first + len(more.replicas))
            entries.append(Entry(_TOPIC, topic.name, Action.ADD_PARTITIONS, [count]))
    return entries


def _alter_configs(state: Observed, command: c.AlterConfigs, apply: Apply) -> list[Entry]:
    olds = {(each.type, each.name): state.config(each.type, each.name) for each in command.changes}
    apply()
    entries = []
    for (kind, name), before in olds.items():
        after = state.config(kind, name)
        entry = Entry(_SUBJECTS[kind], name, Action.ALTER, differences(Kind.CONFIG, before, after))
        if kind == ResourceType.BROKER:
            entry.values = [each if each[1] in command.public else hidden(each) for each in entry.values]
        elif kind == ResourceType.TOPIC:
            entry.values = _topic_configs(before, after)
            if _is_restoring(before) != _is_restoring(after):
                entry.action = Action.RESTORE if _is_restoring(after) else Action.FINISH_RESTORE
                entry.topic_id = state.topics[name].wire_id
        if entry.values:
            entries.append(entry)
    return entries


def _alter_quotas(state: Observed, command: c.AlterQuotas, apply: Apply) -> list[Entry]:
    def quotas(entity: c.QuotaEntity) -> dict[str, str]:
        return {
            key: repr(float(each)).removesuffix(".0") for key, each in state.quotas.get(entity, {}).items()
        }

    olds = {each.entity: quotas(each.entity) for each in command.changes}
    apply()
    entries = []
    for entity, before in olds.items():
        if values := differences(Kind.QUOTA, before, quotas(entity)):
            name = ",".join(f"{kind}={'<default>' if name is None else name}" for kind, name in entity)
            entries.append(Entry(Subject.QUOTA, name, Action.ALTER, values, entity=entity))
    return entries


def _alter_users(state: Observed, command: c.AlterScramUsers, apply: Apply) -> list[Entry]:
    olds = {each.user: state.scram_users.get(each.user, {}) for each in command.changes}
    apply()
    entries = []
    for user, before in olds.items():
        after = state.scram_users.get(user, {})
        values: list[Value] = [
            (Kind.CREDENTIAL, name, NO_PARTITION, code in before or None, code in after or None)
            for code, name in MECHANISMS.items()
            if before.get(code) != after.get(code)
        ]
        if values:
            action = _CREATE if not before else Action.ALTER if after else _DELETE
            entries.append(Entry(Subject.USER, user, action, values))
    return entries


def _alter_acls(state: Observed, command: c.AlterAcls, apply: Apply) -> list[Entry]:
    existed = {acl: acl in state.acls for acl in (*command.removed, *command.added)}
    apply()
    by_pattern: defaultdict[tuple[bool, int, str, int], list[Acl]] = defaultdict(list)
    for acl, was_there in existed.items():
        if was_there != (acl in state.acls):
            by_pattern[was_there, *acl[:3]].append(acl)
    return [
        Entry(Subject.ACL, name, _DELETE if was_there else _CREATE, acls=acls)
        for (was_there, _, name, _), acls in by_pattern.items()
    ]


def _of_partitions(
    state: Observed,
    partitions: Iterable[tuple[UUID, int]],
    apply: Apply,
    action: Action,
    kind: Kind,
    read: Callable[[PartitionState], Setting],
) -> list[Entry]:
    """Return an entry for each topic in which `apply` changes the value that `read` returns for a partition."""
    olds = {
        (topic, at): read(topic.partitions[at])
        for topic_id, at in partitions
        if (topic := state.topics_by_id.get(topic_id)) and 0 <= at < len(topic.partitions)
    }
    apply()
    by_topic: defaultdict[str, list[Value]] = defaultdict(list)
    for (topic, at), old in olds.items():
        if (new := read(topic.partitions[at])) != old:
            by_topic[topic.name].append((kind, "", at, old, new))
    return [Entry(_TOPIC, name, action, values) for name, values in by_topic.items()]


def _reassign(state: Observed, command: c.Reassign, apply: Apply) -> list[Entry]:
    def target(each: PartitionState) -> str:
        return ",".join(map(str, each.reassignment.target if each.reassignment else each.replicas))

    partitions = ((each.topic_id, each.partition) for each in command.moves)
    return _of_partitions(state, partitions, apply, Action.MOVE_REPLICAS, Kind.REPLICAS, target)


def _elect(state: Observed, command: c.ElectLeaders | c.ElectUncleanly, apply: Apply) -> list[Entry]:
    def leader(each: PartitionState) -> int | None:
        return None if each.leader == NO_BROKER else each.leader

    action = Action.ELECT_UNCLEANLY if isinstance(command, c.ElectUncleanly) else Action.ELECT_LEADERS
    return _of_partitions(state, command.partitions, apply, action, Kind.LEADER, leader)


def _accept_loss(state: Observed, command: c.AcceptLoss, apply: Apply) -> list[Entry]:
    lost = {each.topic_id for each in state.lost_partitions()}
    apply()
    accepted = (state.topics_by_id[each] for each in dict.fromkeys(command.topics) if each in lost)
    return [Entry(_TOPIC, topic.name, Action.ACCEPT_LOSS) for topic in accepted]


def _set_leaving(state: Observed, command: c.SetLeaving, apply: Apply) -> list[Entry]:
    before = set(state.intents.leaving)
    apply()
    action = Action.REMOVE if command.leaving else Action.CANCEL_REMOVAL
    return [Entry(Subject.BROKER, str(each), action) for each in sorted(before ^ set(state.intents.leaving))]


def _unregister(state: Observed, command: c.UnregisterBroker, apply: Apply) -> list[Entry]:
    return [] if apply() else [Entry(Subject.BROKER, str(command.broker), Action.UNREGISTER)]


def _wish_vote(state: Observed, command: c.WishVote, apply: Apply) -> list[Entry]:
    before = state.intents.wish_for(command.broker)
    apply()
    action = Action.ADD_VOTER if command.votes else Action.REMOVE_VOTER
    return [] if before == command.votes else [Entry(Subject.BROKER, str(command.broker), action)]


def _balance(state: Observed, command: c.BeginBalance | c.EndBalance, apply: Apply) -> list[Entry]:
    before = state.intents
    apply()
    action = Action.BALANCE if isinstance(command, c.BeginBalance) else Action.CANCEL_BALANCE
    return [] if state.intents == before else [Entry(Subject.CLUSTER, "", action)]


# Every command that has the field `origin` needs a row.
_EFFECTS: dict[type, Callable[[Observed, Any, Apply], list[Entry]]] = {
    c.CreateTopics: _create_topics,
    c.DeleteTopics: _delete_topics,
    c.CreatePartitions: _create_partitions,
    c.AlterConfigs: _alter_configs,
    c.AlterQuotas: _alter_quotas,
    c.AlterScramUsers: _alter_users,
    c.AlterAcls: _alter_acls,
    c.Reassign: _reassign,
    c.ElectLeaders: _elect,
    c.ElectUncleanly: _elect,
    c.AcceptLoss: _accept_loss,
    c.SetLeaving: _set_leaving,
    c.UnregisterBroker: _unregister,
    c.WishVote: _wish_vote,
    c.BeginBalance: _balance,
    c.EndBalance: _balance,
}
