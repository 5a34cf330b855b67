"""Decides the mirror's next action for each topic, and which configs its copy gets. Does no I/O."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto
from functools import cached_property
from typing import NamedTuple
from uuid import UUID

from kbroker.config.topic_state import (
    ADOPTED,
    RESTORE_SOURCE,
    MirrorMark,
    TopicState,
    follows_source,
    mirror_mark,
    state_of,
)
from kbroker.config.topics import RETENTION_CONFIGS, TOPIC_OPTIONS
from kbroker.model import PartitionKey, same_cluster_id, uuid_text

# The value of `MirrorMark.detail` for a topic that `mirror copy` fills. That command promotes only topics with this value.
ONE_TIME = "once"
# The reported states of topics that are not yet mirrored from this source cluster.
NEW, LEFT_OUT = "new", "left-out"
COPY_ANEW = "Delete the copy so that the topic is mirrored again, or skip the topic with --exclude"
# The replacement for Redpanda's delete.retention.ms=-1, which keeps tombstones forever. Kafka has no such value and adds
# the retention to a timestamp, so 100 years is used.
FOR_EVER_MS = 100 * 365 * 86_400_000

# These configs are set on the copy even if the source only inherits them, because the target's defaults could delete or
# reject records.
_PINNED = frozenset({*RETENTION_CONFIGS, "message.timestamp.type", "max.message.bytes"})


@dataclass(frozen=True)
class Topic:
    """A topic of either cluster."""

    name: str
    id: UUID  # zero before Kafka 2.8
    partitions: int
    # The configs that are set on the topic itself.
    configs: Mapping[str, str] = field(default_factory=dict)
    # The configs that the topic inherits from its brokers, limited to those in `_PINNED`.
    inherited: Mapping[str, str] = field(default_factory=dict)
    problem: str = ""  # why the mirror cannot use the topic now
    # Whether reading the configs has failed, although the topic exists and the user is allowed to describe it.
    is_unread: bool = False

    @cached_property
    def tps(self) -> Sequence[PartitionKey]:
        """The topic's partitions, as (topic name, index) pairs."""
        return [(self.name, index) for index in range(self.partitions)]

    @property
    def mark(self) -> MirrorMark:
        """The topic's mirror state. The topic must be a copy or a promoted copy."""
        mark = mirror_mark(self.configs)
        assert mark is not None, f"{self.name} is no copy"
        return mark

    @property
    def is_copy(self) -> bool:
        """Whether the topic is a mirror's read-only copy that is not promoted yet."""
        return state_of(self.configs).is_mirrored

    @property
    def is_promoted(self) -> bool:
        """Whether the topic was a copy, and has been promoted to accept writes."""
        mark = mirror_mark(self.configs)
        return mark is not None and mark.state is TopicState.PROMOTED

    def comes_from(self, source_id: UUID | None) -> bool:
        """Tell whether the topic is or was a copy of the source's topic with this id."""
        mark = mirror_mark(self.configs)
        return mark is not None and source_id is not None and mark.topic_id == uuid_text(source_id)

    def config(self, name: str) -> str:
        """Return the effective value of a config in `_PINNED`, or Kafka's default if the source does not report it."""
        value = self.configs.get(name, self.inherited.get(name))
        return (TOPIC_OPTIONS[name].default_text or "") if value is None else value


class Action(Enum):
    """The mirror's next step for a topic."""

    CREATE = auto()
    ADOPT = auto()  # use an existing target topic as the copy, if it is empty
    FOLLOW = auto()
    STOP = auto()
    NONE = auto()


class Verdict(NamedTuple):
    """A topic's next step, and its state as users see it."""

    action: Action
    state: str
    reason: str = ""
    advises_deletion: bool = False  # if true, the report adds the number of records that a deletion loses


RECREATED = "the source has deleted it, and created it again"
_GONE = "the source has deleted it, or hides it from this user. Delete or exclude the copy"


def has_records(count: int) -> Verdict:
    """Return the verdict for an existing target topic that cannot become a copy, because it has up to `count` records."""
    reason = f"the target's topic has records of its own (up to {count:,}). Exclude or delete it"
    return Verdict(Action.NONE, LEFT_OUT, reason)


def judge(original: Topic | None, copy: Topic | None, cluster_id: str, *, detail: str = "") -> Verdict | None:
    """Decide the next action for a source topic and the target topic of the same name.

    Return None if the source has no such topic and the target's topic was not copied from `cluster_id`.
    """
    mark = None if copy is None else mirror_mark(copy.configs)
    if copy is not None and mark is not None and same_cluster_id(mark.cluster_id, cluster_id):
        return _judge_copy(original, copy, detail)
    if original is None:
        return None
    if original.problem:
        return Verdict(Action.NONE, LEFT_OUT, original.problem)
    if copy and (refusal := _refusal_of_adoption(original, copy)):
        return refusal
    return Verdict(Action.CREATE if copy is None else Action.ADOPT, NEW)


def _judge_copy(original: Topic | None, copy: Topic, detail: str) -> Verdict:
    mark = copy.mark
    state = mark.state.value
    if mark.state is TopicState.STOPPED:
        return stopped(mark.detail)
    if mark.state is TopicState.PROMOTED:
        return Verdict(Action.NONE, state, "" if original is None else original.problem or copy.problem)
    if mark.state is TopicState.FOLLOWING and mark.detail != detail:
        return Verdict(
            Action.NONE, state, f"it is managed by `kbroker mirror {'copy' if mark.detail else 'follow'}`"
        )
    if original is None:
        return Verdict(Action.NONE, state, _GONE, advises_deletion=True)
    if why := original.problem or copy.problem:
        return Verdict(Action.NONE, state, why)
    is_same_topic = uuid_text(original.id) == mark.topic_id
    if mark.state is TopicState.CLOSING:
        return Verdict(Action.NONE, state) if is_same_topic else stopped(RECREATED)._replace(state=state)
    if not is_same_topic:
        return stopped(RECREATED)._replace(action=Action.STOP)
    return Verdict(Action.FOLLOW, state)


def stopped(detail: str) -> Verdict:
    """Return the verdict for a copy that has permanently diverged from its source."""
    return Verdict(Action.NONE, TopicState.STOPPED.value, stop_reason(detail), advises_deletion=True)


def stop_reason(detail: str) -> str:
    """Return the message for a stopped copy, followed by the fix."""
    return f"{detail}. {COPY_ANEW}"


def _refusal_of_adoption(original: Topic, copy: Topic) -> Verdict | None:
    if (mark := mirror_mark(copy.configs)) is not None:
        reason = f"the target's topic comes from another cluster, {mark.cluster_id}. Delete or exclude it"
        return Verdict(Action.NONE, LEFT_OUT, reason, advises_deletion=True)
    if not state_of(copy.configs).is_writable and copy.configs[RESTORE_SOURCE] != ADOPTED:
        return Verdict(Action.NONE, LEFT_OUT, "the target's topic is being restored")
    if copy.partitions > original.partitions:
        reason = "the target's topic has more partitions than the source's. Delete or exclude it"
        return Verdict(Action.NONE, LEFT_OUT, reason, advises_deletion=True)
    return Verdict(Action.NONE, LEFT_OUT, copy.problem) if copy.problem else None


def is_pinned(config: str) -> bool:
    """Return whether a config is set on the copy even if the source topic only inherits it."""
    return config in _PINNED


def as_in_kafka(config: str, value: str) -> str:
    """Translate a source's config value into Kafka's equivalent. Only Redpanda's delete.retention.ms=-1 needs this."""
    return str(FOR_EVER_MS) if config == "delete.retention.ms" and not value.strip().isdecimal() else value


def configs_for_copy(original: Topic) -> tuple[dict[str, str], list[str]]:
    """Return the configs for a topic's copy, and a NAME=VALUE list of the configs that kbroker does not accept."""
    taken, refused = {}, []
    for name, value in {**original.inherited, **original.configs}.items():
        if not follows_source(name):
            continue
        if name in TOPIC_OPTIONS and TOPIC_OPTIONS[name].refusal(value) is None:
            taken[name] = value
        else:
            refused.append(f"{name}={value}")
    return taken, refused


def config_changes(original: Topic, copy: Topic) -> dict[str, str | None]:
    """Return the config changes that make a copy match its source. A value of None deletes the config."""
    wanted, _ = configs_for_copy(original)
    names = (each for each in (*wanted, *copy.configs) if follows_source(each))
    return {
        name: wanted.get(name)
        for name in names
        if not _is_same(name, wanted.get(name), copy.configs.get(name))
    }


def replaced_configs(original: Topic, copy: Topic) -> list[str]:
    """Describe each config value of the target topic that `config_changes` replaces, together with the new value."""
    present = {**copy.inherited, **copy.configs}
    return [
        f"{name}={present[name]} of {copy.name} with {'the default' if value is None else value}"
        for name, value in sorted(config_changes(original, copy).items())
        if name in present and not _is_same(name, value, present[name])
    ]


def _is_same(name: str, one: str | None, other: str | None) -> bool:
    """Compare two values of a config, which Java and Python may spell differently."""
    if one is None or other is None or one == other:
        return one == other
    return bool(TOPIC_OPTIONS[name].parse(one) == TOPIC_OPTIONS[name].parse(other))
