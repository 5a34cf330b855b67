"""`consequences_of`: decides the warnings for a change to a topic, a group or the brokers' configs.

Brokers accept many changes that a user may regret, such as a retention that empties a topic, or a dead-letter topic
that does not exist. The command line, the console and `kbroker apply` all pass their changes to this function and show
its result, so they cannot disagree. Each tool decides only whether to prompt, or to require a flag.

The result keeps losses apart from other warnings. A loss cannot be repaired by reverting the change: records are deleted
(`retention.py` counts them), restore points are deleted (`restore_points.py`), or a share group's failed records are
discarded without a dead letter.

Invariants
----------
- Nothing is changed here.
- A lookup in this module that fails, is denied or times out raises no error, because the change may be the fix for an
  unhealthy cluster. A warning that depends on the lookup is omitted, but losses and skipped records that cannot be ruled
  out are reported.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import TypeVar

from kbroker.client.admin import topics_and_configs
from kbroker.client.admin.backups import left_out_warnings
from kbroker.client.admin.config_sources import OF_THE_GROUP, OF_THE_TOPIC
from kbroker.client.cluster import Cluster
from kbroker.client.commands import ClusterCommands
from kbroker.client.errors import ClientError
from kbroker.client.preview.broker_layers import Values
from kbroker.client.preview.restore_points import restore_point_losses
from kbroker.client.preview.retention import find_losses
from kbroker.client.tasks import each_result, in_portions
from kbroker.config.options import DEAD_LETTER_TOPIC
from kbroker.config.tiering import DELETE_ON_DISABLE, is_tiered
from kbroker.config.topic_state import TopicState, follows_source, state_of
from kbroker.config.topics import TAKES_DEAD_LETTERS, takes_dead_letters
from kbroker.errors import ErrorCode, KafkaError
from kbroker.text.sizes import counted

T = TypeVar("T")

# The time limit of each lookup for a group. Without it, an unavailable coordinator would delay a change by 30 seconds.
GROUP_LOOKUP_SECONDS = 1.0
CLEANUP_POLICY = "cleanup.policy"
_GROUPS_UNCHECKED = (
    "Some groups could not be checked, and may skip the first records in the new partitions. Use "
    "auto.offset.reset=earliest, or make sure that the consumers read the new partitions before producers write to them."
)


@dataclass(frozen=True, slots=True)
class ProposedChange:
    """A change to one resource, whose `kind` is admin.TOPIC, admin.GROUP or admin.BROKER.

    `before` has the current configs for which `is_relevant` is true. If it is None, the configs are looked up.
    """

    kind: int
    name: str
    values: Values = field(default_factory=dict)
    adds_partitions: int = 0  # the number of new partitions
    before: Mapping[str, str] | None = None


@dataclass(frozen=True, slots=True)
class Consequences:
    """The warnings and losses that a set of proposed changes would cause."""

    warnings: list[str] = field(default_factory=list)
    record_losses: list[str] = field(default_factory=list)
    job_losses: list[str] = field(default_factory=list)
    # The resource type and name of each topic and group that would lose records.
    losing: set[tuple[int, str]] = field(default_factory=set)

    @property
    def losses(self) -> list[str]:
        """The messages about deleted records, and about a share group's failed records that would be discarded."""
        return [*self.record_losses, *self.job_losses]

    @property
    def messages(self) -> list[str]:
        """The warnings, followed by the losses."""
        return [*self.warnings, *self.losses]


def is_relevant(config: str, source: int) -> bool:
    """Return whether a config from DescribeConfigs can affect the warnings. `source` is its config source.

    The configs that are set on the topic or group can. Of the inherited configs, only cleanup.policy can.
    """
    return source in (OF_THE_TOPIC, OF_THE_GROUP) or config == CLEANUP_POLICY


async def consequences_of(
    cluster: Cluster,
    changes: Sequence[ProposedChange],
    *,
    new_topics: Mapping[str, Values] | None = None,
    commands: ClusterCommands | None = None,
    search_tiered: bool = True,
    waits_for_groups: bool = False,
) -> Consequences:
    """Return the warnings and losses of changes that are made together, with one change for each resource.

    `new_topics` has the configs of the topics that are created at the same time. `commands` replaces
    `cluster.commands` in the advice, and `search_tiered` is passed to `find_losses`. A caller that refuses possible
    losses sets `waits_for_groups`, so that a slow coordinator does not cause a refusal.
    """
    found, commands = Consequences(), commands or cluster.commands
    for kind in (topics_and_configs.TOPIC, topics_and_configs.BROKER):
        values = {each.name: each.values for each in changes if each.kind == kind}
        losses = await find_losses(cluster, kind, values, search_tiered=search_tiered)
        found.record_losses.extend(losses.sentences)
        found.losing.update((topics_and_configs.TOPIC, name) for name in losses.topics)
    brokers = {each.name: each.values for each in changes if each.kind == topics_and_configs.BROKER}
    found.record_losses.extend(await restore_point_losses(cluster, brokers))

    topics = [each for each in changes if each.kind == topics_and_configs.TOPIC]
    found.warnings.extend(await left_out_warnings(cluster, {each.name: each.values for each in topics}))
    accepting: dict[str, bool | None] = {  # whether a topic will accept dead letters; None if unknown
        name: takes_dead_letters(configs) for name, configs in (new_topics or {}).items()
    }
    async for change, before in each_result(
        lambda each: _configs_before(cluster, each, cluster.short_wait_seconds), topics
    ):
        found.warnings.extend(_topic_warnings(change, before or {}, commands))
        if TAKES_DEAD_LETTERS in change.values:
            accepting[change.name] = takes_dead_letters(change.values)
    if added := {each.name: each.adds_partitions for each in topics if each.adds_partitions}:
        # Imported lazily, because the module loads the group protocols, which few changes need.
        from kbroker.client.preview.added_partitions import skipping_warnings

        lookup = skipping_warnings(cluster, added)
        skipping, is_complete = await try_lookup(cluster, lookup, cluster.short_wait_seconds) or ([], False)
        found.warnings.extend(skipping if is_complete else [*skipping, _GROUPS_UNCHECKED])

    seconds = None if waits_for_groups else GROUP_LOOKUP_SECONDS
    groups = [
        each for each in changes if each.kind == topics_and_configs.GROUP and DEAD_LETTER_TOPIC in each.values
    ]
    unknown = list({_dead_letter_topic(each) for each in groups} - {"", *accepting})
    lookups = await in_portions(
        lambda topic: try_lookup(cluster, _accepts_dead_letters(cluster, topic), seconds), unknown
    )
    accepting.update(zip(unknown, lookups, strict=True))

    async def check_group(change: ProposedChange) -> tuple[Iterable[str], str | None]:
        before = await _configs_before(cluster, change, seconds)
        former = (before or {}).get(DEAD_LETTER_TOPIC)
        if topic := _dead_letter_topic(change):
            if (
                former
                and former != topic
                and await try_lookup(cluster, _is_missing(cluster, former), seconds)
            ):
                former = None  # a topic that does not exist has no dead letters to resend
            return _group_warnings(change.name, former, topic, accepting[topic], commands), None
        if former or before is None:
            return (), await _job_loss(cluster, change.name, former, commands, seconds)
        return (), None

    async for change, (warnings, loss) in each_result(check_group, groups):
        found.warnings.extend(warnings)
        if loss:
            found.job_losses.append(loss)
            found.losing.add((topics_and_configs.GROUP, change.name))
    return found


def _dead_letter_topic(change: ProposedChange) -> str:
    return (change.values[DEAD_LETTER_TOPIC] or "").strip()


def _topic_warnings(
    change: ProposedChange, before: Mapping[str, str], commands: ClusterCommands
) -> Iterator[str]:
    topic, values = change.name, change.values
    if state_of(before) is TopicState.FOLLOWING:
        for name, value in values.items():
            if follows_source(name) and value != before.get(name):
                setting = f"the default of {name}" if value is None else f"{name}={value}"
                yield (
                    f"Topic {topic} is a mirror's copy, so the mirror will replace {setting} with the source's value "
                    f"(the copy had {before.get(name, 'the default')}). Change the config after the promotion."
                )
        if change.adds_partitions:
            yield (
                f"Topic {topic} is a mirror's copy, and its promotion will be refused if it has more partitions than "
                "its source. Add the partitions to the source topic, or add them after the promotion."
            )
    if change.adds_partitions and "compact" in (values.get(CLEANUP_POLICY) or before.get(CLEANUP_POLICY, "")):
        yield (
            f"Topic {topic} is compacted, so with more partitions a key's new records may not replace its old records. "
            "If consumers need one value for each key, copy the records to a new topic with more partitions instead."
        )
    if takes_dead_letters(before) and not takes_dead_letters({**before, **values}):
        yield (
            f"Topic {topic} will no longer accept dead letters, so share groups that send dead letters to it will "
            f"stall. Keep {TAKES_DEAD_LETTERS}=true on the topic, or give those groups another dead-letter topic."
        )
    if is_tiered(values) and DELETE_ON_DISABLE not in values and before.get(DELETE_ON_DISABLE) == "true":
        command = commands.line("config set topic", topic, f"{DELETE_ON_DISABLE}=false")
        yield (
            f"Topic {topic} still has {DELETE_ON_DISABLE}=true, so a tool that replaces the topic's configs can delete "
            f"its tiered records. To prevent this, run `{command}`."
        )


def _group_warnings(
    group: str, former: str | None, topic: str, is_accepting: bool | None, commands: ClusterCommands
) -> Iterator[str]:
    if former and former != topic:
        yield (
            f"Once its dead-letter topic changes, group {group} cannot resend the failed jobs recorded in {former}. "
            f"If you need those jobs, run `{commands.line('group resend', group)}` while the group's dead-letter topic "
            f"is set to {former}."
        )
    if is_accepting is False:
        yield (
            f"Group {group} may stall after its first failed job, because topic {topic} does not exist or does not "
            f"accept dead letters. Correct the name, or make sure that the topic exists and has {TAKES_DEAD_LETTERS}=true."
        )


async def _job_loss(
    cluster: Cluster, group: str, topic: str | None, commands: ClusterCommands, seconds: float | None
) -> str | None:
    """Return the warning that a share group discards its failed records once its dead-letter topic is unset.

    Return None if the group is known not to exist.
    """
    exists, waiting = await try_lookup(cluster, _group_state(cluster, group), seconds) or (None, 0)
    if exists is False:
        return None
    if waiting:
        return (
            f"Group {group} will discard {counted(waiting, 'failed job')} for which no dead letter could be written. "
            f"Before you unset a dead-letter topic, run `{commands.line('group describe', group)}` and fix the cause "
            "that it shows."
        )
    return (
        f"Group {group} {'still exists' if exists else 'may still exist'}, and without a dead-letter topic its failed "
        f"jobs are discarded and cannot be resent. Keep {DEAD_LETTER_TOPIC}{f'={topic}' if topic else ' set'} while "
        "the group is in use."
    )


async def try_lookup(cluster: Cluster, lookup: Awaitable[T], seconds: float | None) -> T | None:
    """Return the result of a lookup, or None if the lookup fails or times out."""
    try:
        async with asyncio.timeout(seconds):
            return await lookup
    except TimeoutError:
        # Close the connection that still waits for the lookup. Responses arrive in order, so that connection would delay
        # the change.
        await cluster.refresh()
        return None
    except (KafkaError, ClientError):
        return None


async def _configs_before(
    cluster: Cluster, change: ProposedChange, seconds: float | None
) -> Mapping[str, str] | None:
    if change.before is not None:
        return change.before
    configs = await try_lookup(
        cluster, topics_and_configs.describe_configs(cluster, change.kind, change.name), seconds
    )
    if configs is None:
        return None
    return {each.name: each.value or "" for each in configs if is_relevant(each.name, each.config_source)}


async def _is_missing(cluster: Cluster, topic: str) -> bool:
    return await _dead_letter_config(cluster, topic) is None


async def _accepts_dead_letters(cluster: Cluster, topic: str) -> bool:
    return takes_dead_letters(await _dead_letter_config(cluster, topic) or {})


async def _dead_letter_config(cluster: Cluster, topic: str) -> Values | None:
    """Return the topic config that controls whether it accepts dead letters, or None if the topic does not exist."""
    try:
        configs = await topics_and_configs.describe_configs(
            cluster, topics_and_configs.TOPIC, topic, [TAKES_DEAD_LETTERS]
        )
    except KafkaError as error:
        if error.code in (ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, ErrorCode.INVALID_TOPIC_EXCEPTION):
            return None
        raise
    return {each.name: each.value for each in configs}


async def _group_state(cluster: Cluster, group: str) -> tuple[bool, int]:
    """Return whether a group exists, and the number of its failed records whose dead letters are not written yet."""
    # Imported lazily, because these modules load the record decoders and the group protocols, which no other config change
    # needs.
    from kbroker.client.admin.groups import describe_group
    from kbroker.client.progress.dead_letters import dead_letters_of

    try:
        await describe_group(cluster, group)
        letters = await dead_letters_of(cluster, group)
    except KafkaError as error:
        if error.code is ErrorCode.GROUP_ID_NOT_FOUND:
            return False, 0
        raise
    return True, 0 if letters is None else letters.waiting_count
