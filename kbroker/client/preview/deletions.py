"""Finds what deleting a topic, its records or a group would lose, and what would prevent the deletion.

The command line and the console call these functions before they ask for confirmation, so both state the same
consequences, and neither asks about a deletion that is known to fail. An obstacle is raised as the KafkaError that the
broker would return. `consequences.py` does the same for changes of configs.

Invariants
----------
- Nothing is changed here.
- A lookup of the losses that fails or times out raises no error, because a deletion may be the fix for a full disk. The
  warnings then say what could not be checked.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import NamedTuple

from kbroker.client.admin import topics_and_configs
from kbroker.client.admin.config_sources import OF_THE_TOPIC
from kbroker.client.admin.groups import committed, describe_group, list_groups
from kbroker.client.admin.topics_and_configs import is_denied
from kbroker.client.cluster import Cluster
from kbroker.client.errors import Denied
from kbroker.client.preview.consequences import try_lookup
from kbroker.client.progress.group_offsets import GroupOffsets, Readers, readers_of
from kbroker.client.progress.resets import obstacle_of_members
from kbroker.client.tasks import each_result
from kbroker.config.protected_topics import PROTECTION_OPTION, protected_error
from kbroker.config.topic_state import state_of
from kbroker.config.topics import TAKES_DEAD_LETTERS, takes_dead_letters
from kbroker.errors import ErrorCode, KafkaError
from kbroker.model import PartitionKey
from kbroker.protocol.messages.metadata import MetadataResponseTopic
from kbroker.security.acls import Operation
from kbroker.text.sizes import counted

# The time limit of each lookup of the losses. Reading the offsets of thousands of groups can take longer.
LOOKUP_SECONDS = 2.0
NAMED_MAX = 10  # a warning counts the groups or topics after this many, instead of naming them
_TOPIC_DENIED = ErrorCode.TOPIC_AUTHORIZATION_FAILED
_GROUPS_UNKNOWN = "some groups could not be checked, and may be affected too"


class GroupDeletion(NamedTuple):
    """The offsets that are deleted with a group, and the warnings that describe them."""

    offsets: dict[PartitionKey, int]
    warnings: list[str]


async def check_topic_deletion(cluster: Cluster, names: Sequence[str]) -> dict[str, KafkaError]:
    """Return the obstacle of each existing topic in `names` that is known not to be deletable."""
    options = await try_lookup(cluster, _deletion_options(cluster), LOOKUP_SECONDS) or {}
    found: dict[str, KafkaError] = {}
    internal = []
    for topic in (await cluster.metadata(list(names), operations=True)).topics:
        name = topic.name or ""
        if topic.error_code:
            continue
        if options.get("delete.topic.enable") == "false":
            words = "the brokers have delete.topic.enable=false, so topics cannot be deleted"
            found[name] = KafkaError(ErrorCode.TOPIC_DELETION_DISABLED, words)
        elif is_denied(topic, Operation.DELETE):
            found[name] = Denied(_TOPIC_DENIED, f"you are not authorized to delete the topic {name}", [name])
        elif topic.is_internal:
            internal.append(name)
    if internal and options.get(PROTECTION_OPTION) == "true":
        deleted = set(names) - found.keys()
        if any(
            not (each.is_internal or each.name in deleted) for each in (await cluster.metadata(None)).topics
        ):
            found |= {name: protected_error(name) for name in internal}
    return found


async def topic_deletion_warnings(cluster: Cluster, topics: Sequence[MetadataResponseTopic]) -> list[str]:
    """Return the records and offsets that are lost with these topics, and what else depends on the topics."""
    counts = await try_lookup(cluster, _record_counts(cluster, topics), LOOKUP_SECONDS) or {}
    readers, warnings = await _readers(cluster, [topic.name or "" for topic in topics]), []

    async def configs_of(topic: MetadataResponseTopic) -> dict[str, str | None]:
        lookup = topics_and_configs.describe_configs(
            cluster, topics_and_configs.TOPIC, topic.name or "", [TAKES_DEAD_LETTERS]
        )
        return {each.name: each.value for each in await try_lookup(cluster, lookup, LOOKUP_SECONDS) or ()}

    async for topic, configs in each_result(configs_of, topics):
        name = topic.name or ""
        if name not in counts:
            warnings.append(f"topic {name}: an unknown number of records will be deleted with it")
        elif counts[name]:
            warnings.append(f"topic {name}: about {counted(counts[name], 'record')} will be deleted with it")
        if losing := [
            each.described.group_id
            for each in readers.by_topic.get(name, ())
            if any(offset is not None for offset in each.in_topic(name).values())
        ]:
            warnings.append(f"the committed offsets of {named('group', losing)} in {name} will be deleted")
        if topic.is_internal:
            warnings.append(f"the brokers store group offsets or transaction state in {name}")
        if takes_dead_letters(configs):
            warnings.append(
                f"topic {name} accepts dead letters, so the failed jobs that are recorded in it cannot be resent"
            )
    return warnings + [_GROUPS_UNKNOWN] * (not readers.is_complete)


async def check_record_deletion(cluster: Cluster, name: str) -> None:
    """Raise KafkaError if the brokers are known to reject a deletion of the topic's records."""
    [topic] = (await cluster.metadata([name], operations=True)).topics
    if is_denied(topic, Operation.DELETE):
        raise Denied(_TOPIC_DENIED, f"you are not authorized to delete records from {name}", [name])
    if topic.is_internal:
        raise KafkaError(
            ErrorCode.INVALID_TOPIC_EXCEPTION,
            f"cannot delete records from {name}, because the brokers store group or transaction state in it",
        )
    configs = (
        await try_lookup(
            cluster,
            topics_and_configs.describe_configs(cluster, topics_and_configs.TOPIC, name),
            LOOKUP_SECONDS,
        )
        or []
    )
    state = state_of({each.name: each.value or "" for each in configs if each.config_source == OF_THE_TOPIC})
    policy = next((each.value or "" for each in configs if each.name == "cleanup.policy"), "")
    if state.is_mirrored:
        words = f"{name} is a mirror's read-only copy. Promote the topic before you delete its records"
    elif not state.is_writable:
        words = f"cannot delete records from {name} until its restore has finished"
    elif "compact" in policy and "delete" not in policy:
        words = (
            f"cannot delete records from {name}, because its cleanup.policy does not include delete. "
            "Add delete to its cleanup.policy first"
        )
    else:
        return
    raise KafkaError(ErrorCode.POLICY_VIOLATION, words)


def explained_refusal(name: str, error: KafkaError) -> KafkaError:
    """Return a DeleteRecords error with its possible causes, for a user who may not read the topic's configs."""
    if error.code is not ErrorCode.POLICY_VIOLATION:
        return error
    return KafkaError(
        error.code,
        f"cannot delete records from {name}. Either its cleanup.policy does not include delete, or a mirror or "
        "restore is still writing to it",
    )


async def record_deletion_warnings(cluster: Cluster, name: str, cuts: Mapping[int, range]) -> list[str]:
    """Return the groups that have not read all of the records in `cuts`, which has the offsets by partition."""
    if not (stops := {index: cut.stop for index, cut in cuts.items() if cut}):
        return []

    def is_behind(group: GroupOffsets) -> bool:
        offsets = {index: offset or 0 for index, offset in group.in_topic(name).items() if index in stops}
        has_gaps = len(offsets) < len(stops) and name in group.whole_topics
        return has_gaps or any(offset < stops[index] for index, offset in offsets.items())

    readers = await _readers(cluster, [name])
    behind = [each.described.group_id for each in readers.by_topic.get(name, ()) if is_behind(each)]
    warnings = [f"some of these records have not been read by {named('group', behind)}"] if behind else []
    return warnings + [_GROUPS_UNKNOWN] * (not readers.is_complete)


async def plan_group_deletion(cluster: Cluster, group: str) -> GroupDeletion:
    """Return what is lost with a group. Raises KafkaError if the group does not exist or has members."""
    if obstacle := obstacle_of_members(await describe_group(cluster, group)):
        raise KafkaError(ErrorCode.NON_EMPTY_GROUP, obstacle)
    offsets = {tp: each.offset for tp, each in (await committed(cluster, group)).items()}
    return GroupDeletion(offsets, list(_offset_warnings(group, offsets)))


def _offset_warnings(group: str, offsets: Collection[PartitionKey]) -> Iterator[str]:
    if offsets:
        topics = named("topic", {topic for topic, _ in offsets})
        yield (
            f"group {group} will lose its offsets in {counted(len(offsets), 'partition')} of {topics}, so a consumer "
            "that rejoins may skip records or read them again"
        )


async def _deletion_options(cluster: Cluster) -> dict[str, str | None]:
    """Return the broker options that can forbid a deletion. Apache Kafka has only `delete.topic.enable`."""
    await cluster.metadata([])
    node = str(cluster.controller_id)
    configs = await topics_and_configs.describe_configs(
        cluster, topics_and_configs.BROKER, node, ["delete.topic.enable", PROTECTION_OPTION]
    )
    return {each.name: each.value for each in configs}


async def _record_counts(cluster: Cluster, topics: Sequence[MetadataResponseTopic]) -> dict[str, int]:
    """Return the number of offsets in each topic whose partitions all have a leader."""
    tps = {
        topic.name or "": [(topic.name or "", part.partition_index) for part in topic.partitions]
        for topic in topics
        if all(part.leader_id >= 0 for part in topic.partitions)
    }
    ranges = await topics_and_configs.known_ranges(cluster, [at for some in tps.values() for at in some])
    return {
        name: sum(len(ranges[at]) for at in some)
        for name, some in tps.items()
        if all(at in ranges for at in some)
    }


async def _readers(cluster: Cluster, topics: Collection[str]) -> Readers:
    async def ask() -> Readers:
        return await readers_of(cluster, await list_groups(cluster), topics, LOOKUP_SECONDS / 2)

    return await try_lookup(cluster, ask(), LOOKUP_SECONDS) or Readers({}, is_complete=False)


def named(noun: str, names: Collection[str]) -> str:
    """Return words such as "group billing" or "groups audit, billing"."""
    more = f" and {len(names) - NAMED_MAX:,} more" if len(names) > NAMED_MAX else ""
    return f"{noun}{'s' * (len(names) > 1)} {', '.join(sorted(names)[:NAMED_MAX])}{more}"
