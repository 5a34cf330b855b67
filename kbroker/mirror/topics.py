"""Decides what happens to each topic, and which configs its copy gets. Pure."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto
from fnmatch import fnmatchcase
from typing import NamedTuple
from uuid import UUID

from kbroker.config.topic_state import ADOPTED, RESTORE_SOURCE, MirrorMark, TopicState, mirror_mark, state_of
from kbroker.config.topics import RETENTION_CONFIGS, TOPIC_OPTIONS
from kbroker.model import uuid_text

# The detail in the mark of a topic that `mirror copy` fills. That command opens no topic without it.
ONE_TIME = "once"
# The states of topics without a mark of this source.
NEW, LEFT_OUT = "new", "left-out"

# These are set on the copy even if the source inherits them: other defaults would delete or refuse records.
_PINNED = frozenset({*RETENTION_CONFIGS, "message.timestamp.type", "max.message.bytes"})
# These describe a cluster's brokers and disks, so each side keeps its own.
_LOCAL = (
    "min.insync.",
    "unclean.",
    "leader.replication.",
    "follower.replication.",
    "remote.",
    "local.",
    "kbroker.",
)


class Selection(NamedTuple):
    """The topics that a command means, as shell patterns. No pattern in `included` means all."""

    included: Sequence[str] = ()
    excluded: Sequence[str] = ()

    def has(self, name: str) -> bool:
        """Tell whether a topic is meant."""
        is_included = any(fnmatchcase(name, each) for each in self.included or ("*",))
        return is_included and not any(fnmatchcase(name, each) for each in self.excluded)

    def unmatched(self, names: Collection[str]) -> list[str]:
        """Return the patterns that match none of these names."""
        return [
            each for each in self.included or ("*",) if not any(fnmatchcase(name, each) for name in names)
        ]


@dataclass(frozen=True, slots=True)
class Topic:
    """A topic of either cluster."""

    name: str
    id: UUID  # zero before Kafka 2.8
    partitions: int
    configs: Mapping[str, str] = field(default_factory=dict)  # its own
    inherited: Mapping[str, str] = field(default_factory=dict)  # only those for which `is_pinned` holds
    problem: str = ""  # why the mirror cannot use it now

    @property
    def places(self) -> list[tuple[str, int]]:
        """The name with each partition's index."""
        return [(self.name, index) for index in range(self.partitions)]

    @property
    def mark(self) -> MirrorMark:
        """The mark of a topic that is known to have one."""
        mark = mirror_mark(self.configs)
        assert mark is not None, f"{self.name} is no copy"
        return mark

    def config(self, name: str) -> str:
        """Return a pinned config. A source that hides it is taken to have Kafka's default."""
        return self.configs.get(name, self.inherited.get(name, TOPIC_OPTIONS[name].default_text or ""))


class Action(Enum):
    """The mirror's next step for a topic."""

    CREATE = auto()
    ADOPT = auto()  # if it is empty
    FOLLOW = auto()
    STOP = auto()
    NONE = auto()


class Verdict(NamedTuple):
    """A topic's next step, and its state as users see it."""

    action: Action
    state: str
    reason: str = ""


HAS_RECORDS = Verdict(
    Action.NONE, LEFT_OUT, "the target's topic has records of its own: delete or exclude it"
)


def judge(original: Topic | None, copy: Topic | None, cluster_id: str, *, detail: str = "") -> Verdict | None:
    """Decide on the two topics of one name. None: the name has nothing to do with the source `cluster_id`."""
    mark = None if copy is None else mirror_mark(copy.configs)
    if copy is not None and mark is not None and mark.cluster_id == cluster_id:
        return _judge_copy(original, copy, detail)
    if original is None:
        return None
    if why := original.problem or (copy and _obstacle_to_adoption(original, copy)):
        return Verdict(Action.NONE, LEFT_OUT, why)
    return Verdict(Action.CREATE if copy is None else Action.ADOPT, NEW)


def _judge_copy(original: Topic | None, copy: Topic, detail: str) -> Verdict:
    mark = copy.mark
    state = mark.state.value
    if mark.state is not TopicState.FOLLOWING:
        return Verdict(Action.NONE, state, mark.detail if mark.state is TopicState.STOPPED else "")
    if mark.detail != detail:
        return Verdict(
            Action.NONE, state, f"it belongs to `kbroker mirror {'copy' if mark.detail else 'follow'}`"
        )
    if original is None:
        return Verdict(Action.NONE, state, "the source has deleted it, or hides it from this user")
    if why := original.problem or copy.problem:
        return Verdict(Action.NONE, state, why)
    if uuid_text(original.id) != mark.topic_id:
        return Verdict(
            Action.STOP, TopicState.STOPPED.value, "the source has deleted it, and created it again"
        )
    return Verdict(Action.FOLLOW, state)


def _obstacle_to_adoption(original: Topic, copy: Topic) -> str:
    if (mark := mirror_mark(copy.configs)) is not None:
        return f"the target's topic comes from another cluster, {mark.cluster_id}: delete or exclude it"
    if not state_of(copy.configs).is_writable and copy.configs[RESTORE_SOURCE] != ADOPTED:
        return "the target's topic is being restored"
    if copy.partitions > original.partitions:
        return "the target's topic has more partitions: delete or exclude it"
    return copy.problem


def is_pinned(config: str) -> bool:
    """Tell whether a copy gets a config also if its source only inherits it."""
    return config in _PINNED


def configs_for_copy(original: Topic) -> tuple[dict[str, str], list[str]]:
    """Return the configs of a topic's copy, and those as NAME=VALUE that kbroker does not take."""
    taken, refused = {}, []
    for name, value in {**original.inherited, **original.configs}.items():
        if name.startswith(_LOCAL):
            continue
        if name in TOPIC_OPTIONS and TOPIC_OPTIONS[name].refusal(value) is None:
            taken[name] = value
        else:
            refused.append(f"{name}={value}")
    return taken, refused


def config_changes(original: Topic, copy: Topic) -> dict[str, str | None]:
    """Return the configs to set on a copy. None deletes one."""
    wanted, _ = configs_for_copy(original)
    names = (each for each in (*wanted, *copy.configs) if not each.startswith(_LOCAL))
    return {
        name: wanted.get(name)
        for name in names
        if not _is_same(name, wanted.get(name), copy.configs.get(name))
    }


def _is_same(name: str, one: str | None, other: str | None) -> bool:
    """Compare two values of a config, which Java and Python may spell differently."""
    if one is None or other is None or one == other:
        return one == other
    return bool(TOPIC_OPTIONS[name].parse(one) == TOPIC_OPTIONS[name].parse(other))
