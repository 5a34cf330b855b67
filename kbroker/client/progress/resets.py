"""Plans and checks the reset of a group's offsets. `groups.commit` applies it, or else `running_resets`."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from kbroker.client.admin.group_kinds import CLASSIC, DEAD, SHARE, Description
from kbroker.client.admin.groups import committed, describe_group
from kbroker.client.admin.partial_changes import listed_partitions
from kbroker.client.admin.positions import BEGINNING, Position, offsets_of, within_logs
from kbroker.client.admin.topics_and_configs import is_denied
from kbroker.client.cluster import Cluster
from kbroker.client.errors import ClientError, Denied
from kbroker.errors import ErrorCode, KafkaError
from kbroker.model import PartitionKey
from kbroker.security.acls import Operation

Target = Position | Mapping[PartitionKey, int] | int

IDLE_STATES = ("Empty", "Dead")
SHARE_GROUP_REPEATS = (
    "a reset of a share group discards its acknowledgements, so all records from the new offset onward are "
    "delivered again, including those that were already accepted or rejected"
)


class NothingCommitted(ClientError):
    """A partition has no committed offset to shift, or a group has none at all."""


class NoSuchGroup(NothingCommitted):
    """The group does not exist, so it has no committed offsets from which to plan the reset."""


class Reset(NamedTuple):
    """The plan of a reset."""

    old: dict[PartitionKey, int]  # all of the group's committed offsets before the reset
    new: dict[PartitionKey, int]
    asked: dict[
        PartitionKey, int
    ]  # the explicitly requested offsets, which `new` clamps to each partition's log
    obstacle: str | None
    notices: list[str]  # messages about skipped topics, and what a share group loses
    creates_group: bool
    has_members: bool
    # The partitions for which the user must choose a position before a running group can be reset.
    uncommitted: Sequence[PartitionKey] = ()
    # The log start offsets of the partitions in which an existing group has no committed offset.
    starts: Mapping[PartitionKey, int] = {}

    def skipped(self, tp: PartitionKey) -> range:
        """Return the offsets of a partition that the reset skips. Without a committed offset, all may be unprocessed."""
        return range(self.old.get(tp, self.starts.get(tp, self.new[tp])), self.new[tp])

    def effect(self, tp: PartitionKey) -> str:
        """Describe which offsets of a partition the reset skips or repeats."""
        return effect_of_move(self.old.get(tp), self.new[tp])


def effect_of_move(old: int | None, new: int) -> str:
    """Describe a move from the committed offset `old`, such as "skips offsets 3 to 7"."""
    if old is None:
        return f"starts at offset {new}"
    if old == new:
        return f"resumes at offset {new}"
    first, last = min(old, new), max(old, new) - 1
    offsets = f"offset {first}" if first == last else f"offsets {first} to {last}"
    return f"{'skips' if old < new else 'repeats'} {offsets}"


async def plan_reset(
    cluster: Cluster, group: str, wanted: Sequence[PartitionKey] | None, to: Target
) -> Reset:
    """Plan a reset to a position, to an offset for each partition, or a shift by a number of offsets.

    If `wanted` is None, reset all committed partitions except a streams group's repartition topics. The application
    refills those topics from its input, so it would process their records twice.
    """
    old = {tp: each.offset for tp, each in (await committed(cluster, group)).items()}
    described = await _described(cluster, group)
    is_new, notices = described.group_state == DEAD, []
    if is_new and (wanted is None or isinstance(to, int)):
        raise NoSuchGroup(f"there is no group {group!r}")
    if wanted is None:
        spared = {topic for topic, _ in old}.intersection(described.repartition_topics or ())
        wanted = sorted(tp for tp in old if tp[0] not in spared)
        notices += [
            f"the repartition topic {topic} keeps its offsets unless you specify it explicitly"
            for topic in sorted(spared)
        ]
    if not wanted:
        raise NothingCommitted(
            f"group {group} has no committed offsets{' in its input topics' if old else ''}"
        )
    if isinstance(to, Position):
        asked = {} if to.offset is None else dict.fromkeys(wanted, to.offset)
        new = await offsets_of(cluster, wanted, to)
    else:
        asked = shifted(wanted, old, to) if isinstance(to, int) else dict(to)
        new = await within_logs(cluster, asked)
    if described.kind == SHARE:
        notices += [SHARE_GROUP_REPEATS, *await _notices_of_dropped_letters(cluster, group, new)]
    uncommitted = [] if is_new else [tp for tp, offset in new.items() if offset and tp not in old]
    starts = await offsets_of(cluster, uncommitted, BEGINNING) if uncommitted else {}
    if skipping := sorted(tp for tp, start in starts.items() if start < new[tp]):
        notices.append(
            f"the group has no committed offset in {listed_partitions(skipping)}, so the reset skips the earlier "
            "records there, which the group may not have processed"
        )
    obstacle = obstacle_of_members(described)
    return Reset(old, new, asked, obstacle, notices, is_new, has_members=obstacle is not None, starts=starts)


async def check_topics(cluster: Cluster, group: str, tps: Iterable[PartitionKey]) -> dict[str, str]:
    """Return the id of each topic of a reset, or raise Denied if the user may not read one of the topics.

    The coordinator would reject only the offsets of that topic, and would move the group in the other topics.
    """
    topics = (await cluster.metadata(sorted({topic for topic, _ in tps}), operations=True)).topics
    if denied := sorted(each.name or "" for each in topics if is_denied(each, Operation.READ)):
        raise Denied(
            ErrorCode.TOPIC_AUTHORIZATION_FAILED,
            f"no offset of group {group} can be changed by this reset, because you are not authorized to read "
            f"{', '.join(denied)}. Reset only the topics that you may read, or get the permission",
            denied,
        )
    return {each.name or "": each.topic_id.hex() for each in topics}


async def _notices_of_dropped_letters(
    cluster: Cluster, group: str, new: Mapping[PartitionKey, int]
) -> list[str]:
    from kbroker.client.progress.dead_letters import dead_letters_of

    letters = await dead_letters_of(cluster, group)
    return [
        f"{each.topic}-{each.partition}: the skipped records from offset {each.first_offset} onward will get "
        f"no dead letters. The reset discards their pending dead letters, which have not been written yet "
        f"because {each.message}"
        for tp, each in (letters.waiting.items() if letters else ())
        if new.get(tp, 0) > each.first_offset
    ]


def shifted(
    wanted: Sequence[PartitionKey], committed: Mapping[PartitionKey, int], shift: int
) -> dict[PartitionKey, int]:
    """Return the committed offsets of the wanted partitions plus `shift`."""
    for topic, partition in wanted:
        if (topic, partition) not in committed:
            raise NothingCommitted(f"the group has no committed offsets in {topic}-{partition}")
    return {tp: committed[tp] + shift for tp in wanted}


async def obstacle_to_reset(cluster: Cluster, group: str) -> str | None:
    """Return the reason why the group's offsets cannot be reset now, or None.

    The broker's own error is less informative.
    """
    return obstacle_of_members(await _described(cluster, group))


async def _described(cluster: Cluster, group: str) -> Description:
    try:
        return await describe_group(cluster, group)
    except KafkaError as error:
        if error.code != ErrorCode.GROUP_ID_NOT_FOUND:
            raise
        return Description(group, CLASSIC, DEAD, "")  # the reset's commit creates the group


def obstacle_of_members(group: Description) -> str | None:
    """Return a message if the group's members prevent a reset or a deletion, or None if the group is idle."""
    count = len(group.members)
    if count or group.group_state not in IDLE_STATES:
        who = "members" if count != 1 else "a member"
        return f"group {group.group_id} has {who} ({group.group_state}). Stop its consumers first"
    return None
