"""Computes the lag of groups from their committed offsets and the partitions' end offsets.

The coordinator is first asked for a group's members and offsets, and then the leaders are asked for the end offsets.
This order ensures that an end offset is never older than a committed offset.

The lag covers every partition of the topics that a group reads, including those that it has neither been assigned nor
committed in. Otherwise a group that has not noticed a new partition would seem to have caught up.

A list of groups must not cost the product of its groups and their topics' partitions. `lags_of` therefore *folds* the
partitions in which a group has neither an offset nor a member: one row stands for all of them that are `Alike`.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Container, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from kbroker.client.admin.group_kinds import SHARE, Description
from kbroker.client.admin.topics_and_configs import LATEST, known_offsets
from kbroker.client.cluster import Cluster
from kbroker.client.errors import ClientError
from kbroker.client.progress.group_offsets import GroupOffsets, offsets_of, offsets_of_all
from kbroker.errors import ErrorCode, KafkaError
from kbroker.model import PartitionKey
from kbroker.protocol.messages.groups import ListedGroup


@dataclass(frozen=True, slots=True, eq=False)
class Alike:
    """Partitions of one topic whose end offsets are all unknown, all 0, or all positive. All groups share the object."""

    topic: str
    ends: Mapping[int, int | None]  # by partition, in ascending order

    def fold(self, own: Collection[int]) -> list[Progress]:
        """Return one row for the partitions that are not in `own`, if there are any. Takes time only for `own`."""
        if not (count := len(self.ends) - sum(index in self.ends for index in own)):
            return []
        first = next(index for index in self.ends if index not in own)
        return [
            Progress(self.topic, first, None, self.ends[first], None, None, None, None, False, self, count)
        ]


class Progress(NamedTuple):
    """A group's committed offset and lag in one partition, and the member that reads it.

    For a member without assigned partitions, only `member`, `client` and `host` are set.
    """

    topic: str | None
    partition: int | None
    committed: int | None
    end: int | None
    lag: int | None
    member: str | None
    client: str | None
    host: str | None
    is_hidden: bool = False  # whether the user may not describe the topic, and so cannot see its offsets
    alike: Alike | None = None  # set in a folded row, which shows the first partition that it stands for
    partition_count: int = 1

    @property
    def tp(self) -> PartitionKey:
        """The topic and partition."""
        return self.topic or "", self.partition or 0

    @property
    def is_beyond_end(self) -> bool:
        """Whether the committed offset is above the end offset. The lag is then 0, but new records may be skipped."""
        return self.committed is not None and self.end is not None and self.committed > self.end


class Lags(NamedTuple):
    """The lags of several groups, and the errors of the groups that could not be read, both by group id."""

    found: dict[str, tuple[Description, list[Progress]]]
    errors: dict[str, KafkaError | ClientError]


def total_lag(rows: list[Progress]) -> int | None:
    """Return the group's total lag, or None if there are no rows or any partition's lag is unknown."""
    lags = [row.lag for row in rows]
    return None if not lags or None in lags else sum(lag for lag in lags if lag is not None)


def known_lag(lags: Iterable[int | None]) -> int | None:
    """Return the sum of the known lags, or None if no lag is known."""
    known = [lag for lag in lags if lag is not None]
    return sum(known) if known else None


def count_unknown(rows: Iterable[Progress]) -> int:
    """Return the number of partitions whose lag is unknown."""
    return sum(row.partition_count for row in rows if row.lag is None)


def own_partitions(rows: Iterable[Progress]) -> dict[str | None, set[int]]:
    """Return the partitions that have a row of their own, by topic."""
    found: dict[str | None, set[int]] = defaultdict(set)
    for row in rows:
        if row.alike is None:
            found[row.topic].add(row.tp[1])
    return found


async def progress_of(cluster: Cluster, described: Description) -> list[Progress]:
    """Return a row for each partition of the topics that the group reads, and for its other committed offsets."""
    name = described.group_id
    _, rows = (await _with_ends(cluster, {name: await offsets_of(cluster, described)}))[name]
    own = own_partitions(rows)
    unfolded = [
        Progress(row.topic, index, None, end, None, None, None, None)
        for row in rows
        if row.alike
        for index, end in row.alike.ends.items()
        if index not in own[row.topic]
    ]
    return sorted([row for row in rows if not row.alike] + unfolded, key=lambda row: row.tp)


async def own_progress_of(cluster: Cluster, described: Description) -> list[Progress]:
    """Return a row only for each partition that the group has committed in or is assigned. Uses the cached leaders."""
    offsets = await offsets_of(cluster, described)
    uncached = {tp[0] for tp in offsets.committed if cluster.known_leader(tp) is None}
    _, hidden = await _look_up_topics(cluster, uncached)
    ends = await known_offsets(cluster, (tp for tp in offsets.committed if tp[0] not in hidden), LATEST)
    return _rows(offsets, ends, {}, hidden)


async def lags_of(cluster: Cluster, groups: Sequence[ListedGroup], *, seconds: float | None = None) -> Lags:
    """Return the members and lags of groups, with folded rows. The groups are queried in order, for at most `seconds`.

    A group that was deleted, or was not reached in time, is omitted. A group whose request failed is in `Lags.errors`.
    """
    results = await offsets_of_all(cluster, groups, seconds)
    told = {group: each for group, each in results.items() if isinstance(each, GroupOffsets)}
    errors = {group: each for group, each in results.items() if isinstance(each, KafkaError | ClientError)}
    try:
        return Lags(await _with_ends(cluster, told), errors)
    except KafkaError as error:
        return Lags({}, errors | dict.fromkeys(told, error))


async def _with_ends(
    cluster: Cluster, groups: Mapping[str, GroupOffsets]
) -> dict[str, tuple[Description, list[Progress]]]:
    """Look up the partitions and end offsets of the groups' topics, and return each group's description and rows."""
    tps = {tp for each in groups.values() for tp in each.committed}
    counts, hidden = await _look_up_topics(cluster, {topic for topic, _ in tps})
    whole = {topic for each in groups.values() for topic in each.whole_topics}
    counts = {topic: count for topic, count in counts.items() if topic in whole}
    tps.update((topic, index) for topic, count in counts.items() for index in range(count))
    ends = await known_offsets(cluster, (tp for tp in tps if tp[0] not in hidden), LATEST)
    alike = {topic: _alike(topic, count, ends) for topic, count in counts.items()}
    return {group: (each.described, _rows(each, ends, alike, hidden)) for group, each in groups.items()}


async def _look_up_topics(cluster: Cluster, topics: set[str]) -> tuple[dict[str, int], set[str]]:
    """Return the number of partitions of each topic, and the topics that the user may not describe.

    A classic group's assignments also name such topics.
    """
    listed = (await cluster.metadata(sorted(topics))).topics if topics else []
    hidden = {each.name or "" for each in listed if each.error_code == ErrorCode.TOPIC_AUTHORIZATION_FAILED}
    return {each.name or "": len(each.partitions) for each in listed}, hidden


def _alike(topic: str, count: int, ends: Mapping[PartitionKey, int]) -> list[Alike]:
    found: dict[bool | None, dict[int, int | None]] = defaultdict(dict)
    for index in range(count):
        end = ends.get((topic, index))
        found[None if end is None else end > 0][index] = end
    return [Alike(topic, each) for each in found.values()]


def _rows(
    offsets: GroupOffsets,
    ends: Mapping[PartitionKey, int],
    alike: Mapping[str, Sequence[Alike]],
    hidden: Container[str],
) -> list[Progress]:
    owners, rows = _owners(offsets.described), []
    for tp, offset in sorted(offsets.committed.items()):
        end = ends.get(tp)
        if offsets.counted is not None:
            lag = offsets.counted.get(tp)
        else:
            lag = max(end - offset, 0) if end is not None and offset is not None else None
        member, client, host = owners.get(tp, (None, None, None))
        rows.append(Progress(*tp, offset, end, lag, member, client, host, tp[0] in hidden))
    own = own_partitions(rows)
    for topic in sorted(offsets.whole_topics):
        for each in alike.get(topic, ()):
            # A partition that never held a record must not make a stopped group's total lag unknown.
            rows += [row for row in each.fold(own[topic]) if row.end != 0 or offsets.described.members]
    return rows


def _owners(described: Description) -> dict[PartitionKey, tuple[str, str, str]]:
    """Return the member id, client id and host for each assigned partition.

    Several share group members are comma-separated.
    """
    owners: dict[PartitionKey, tuple[str, str, str]] = {}
    for member in described.members:
        for tp in member.assigned:
            id, client, host = member.member_id, member.client_id, member.client_host
            if described.kind == SHARE and (others := owners.get(tp)):
                id, client, host = f"{others[0]},{id}", f"{others[1]},{client}", f"{others[2]},{host}"
            owners[tp] = id, client, host
    return owners
