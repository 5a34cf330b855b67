"""Computes the lag of groups from their committed offsets and the partitions' end offsets.

The coordinator is first asked for a group's members and offsets, and then the leaders are asked for the end offsets.
This order ensures that an end offset is never older than a committed offset.

The lag covers every partition of the topics that a group reads, including those that it has neither been assigned nor
committed in. Otherwise a group that has not noticed a new partition would seem to have caught up.

For a list of groups, each coordinator is asked about many groups per request, and each leader is asked once. A group
that is missing from a batched result is requested individually, which retries it or reports its error.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Container, Iterable, Mapping, Sequence
from contextlib import suppress
from typing import NamedTuple

from kbroker.client.admin.group_kinds import (
    CLASSIC,
    CONSUMER,
    KINDS,
    SHARE,
    STREAMS,
    Description,
    describe_all_as,
)
from kbroker.client.admin.groups import committed, committed_of_all, describe_listed
from kbroker.client.admin.share_offsets import start_offsets
from kbroker.client.admin.topics_and_configs import LATEST, known_offsets
from kbroker.client.cluster import Cluster
from kbroker.client.errors import ClientError, GivenUp
from kbroker.client.tasks import all_of
from kbroker.errors import ErrorCode, KafkaError
from kbroker.model import PartitionKey
from kbroker.protocol.messages.groups import ListedGroup

# The maximum number of groups in one request. A larger request would delay the broker's other clients.
GROUPS_AT_ONCE = 100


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


class _Told(NamedTuple):
    """The results of batched describe and OffsetFetch requests, by group id."""

    described: dict[str, Description]
    committed: dict[str, dict[PartitionKey, int]]


class _Offsets(NamedTuple):
    """A group's description and offsets, before the end offsets are looked up."""

    described: Description
    committed: Mapping[PartitionKey, int | None]  # includes assigned partitions without a commit, as None
    counted: Mapping[PartitionKey, int | None] | None = (
        None  # a share group's lags, which the brokers compute
    )


def total_lag(rows: list[Progress]) -> int | None:
    """Return the group's total lag, or None if there are no rows or any partition's lag is unknown."""
    lags = [row.lag for row in rows]
    return None if not lags or None in lags else sum(lag for lag in lags if lag is not None)


def known_lag(lags: Iterable[int | None]) -> tuple[int | None, int]:
    """Return the sum of the known lags (None if no lag is known), and the number of unknown lags."""
    lags = list(lags)
    known = [lag for lag in lags if lag is not None]
    return sum(known) if known else None, len(lags) - len(known)


def assigned_partitions(described: Description) -> set[PartitionKey] | None:
    """Return the partitions that the group's members have or are about to get, or None if they are unknown.

    They are unknown while an assignment is being computed, and in a classic group whose assignments cannot be decoded.
    """
    if not described.members:
        return set()
    tps = {tp for member in described.members for tp in (*member.assigned, *(member.target or ()))}
    is_settled = described.group_state in ("Stable", "Reconciling")
    return tps if is_settled and (tps or described.kind != CLASSIC) else None


def has_member(tp: PartitionKey, assigned: set[PartitionKey] | None) -> bool:
    """Return whether a member may be reading a partition. `assigned` is the result of `assigned_partitions`."""
    return assigned is None or tp in assigned


async def progress_of(cluster: Cluster, described: Description) -> list[Progress]:
    """Return a row for each partition of the topics that the group reads, and for its other committed offsets."""
    name = described.group_id
    return (await _with_ends(cluster, {name: await _offsets_of(cluster, described)}))[name][1]


async def lags_of(cluster: Cluster, groups: Sequence[ListedGroup], *, seconds: float | None = None) -> Lags:
    """Return the members and lags of groups. The groups are queried in order, for at most `seconds`.

    A group that was deleted, or was not reached in time, is omitted. A group whose request failed is in `Lags.errors`.
    """
    by_coordinator: dict[int | None, list[ListedGroup]] = defaultdict(list)
    for group in groups:
        by_coordinator[cluster.known_coordinator(group.group_id)].append(group)
    results: dict[str, _Offsets | KafkaError | ClientError | None] = {}
    with suppress(TimeoutError):
        async with asyncio.timeout(seconds):
            await all_of(_ask_coordinator(cluster, some, results) for some in by_coordinator.values())
    told = {group: each for group, each in results.items() if isinstance(each, _Offsets)}
    errors = {group: each for group, each in results.items() if isinstance(each, KafkaError | ClientError)}
    try:
        return Lags(await _with_ends(cluster, told), errors)
    except KafkaError as error:
        return Lags({}, errors | dict.fromkeys(told, error))


async def _with_ends(
    cluster: Cluster, groups: Mapping[str, _Offsets]
) -> dict[str, tuple[Description, list[Progress]]]:
    """Look up the partitions and end offsets of the groups' topics, and return each group's description and rows."""
    topics = {topic for each in groups.values() for topic, _ in each.committed}
    listed = (await cluster.metadata(sorted(topics))).topics if topics else []
    counts = {topic.name or "": len(topic.partitions) for topic in listed}
    # A classic group's assignments also name topics that the user may not describe.
    hidden = {
        topic.name or "" for topic in listed if topic.error_code == ErrorCode.TOPIC_AUTHORIZATION_FAILED
    }
    tps = {
        group: {
            (topic, index) for topic in _topics_read(each) for index in range(counts.get(topic, 0))
        }.union(each.committed)
        for group, each in groups.items()
    }
    visible = {tp for own in tps.values() for tp in own if tp[0] not in hidden}
    ends = await known_offsets(cluster, visible, LATEST)
    return {group: (each.described, _rows(each, tps[group], ends, hidden)) for group, each in groups.items()}


def _topics_read(offsets: _Offsets) -> set[str]:
    """Return the topics of which a group reads every partition.

    A stopped or rebalancing group is assumed to read the topics in which it has offsets. A group that has never had
    members reads none, because its consumers choose their own partitions.
    """
    if offsets.described.protocol_type not in (CONSUMER, SHARE, STREAMS):
        return set()
    assigned = assigned_partitions(offsets.described) or ()
    return {topic for topic, _ in assigned or offsets.committed}


async def _ask_coordinator(
    cluster: Cluster,
    groups: Sequence[ListedGroup],
    results: dict[str, _Offsets | KafkaError | ClientError | None],
) -> None:
    """Add each group's result to `results` as it arrives. Give up if no result arrives for `short_wait_seconds`."""
    loop, patience = asyncio.get_running_loop(), cluster.short_wait_seconds

    async def settle(group: ListedGroup, told: _Told) -> None:
        name = group.group_id
        try:
            described = told.described.get(name) or await describe_listed(cluster, group)
            results[name] = described and await _offsets_of(cluster, described, told.committed.get(name))
        except (KafkaError, ClientError) as error:
            results[name] = error
        if not silence.expired():
            silence.reschedule(loop.time() + patience)

    try:
        async with asyncio.timeout(patience) as silence, asyncio.TaskGroup() as tasks:
            for start in range(0, len(groups), GROUPS_AT_ONCE):
                some = groups[start : start + GROUPS_AT_ONCE]
                told = await _ask_together(cluster, some)
                for group in some:
                    tasks.create_task(settle(group, told))
    except TimeoutError:
        for group in groups:
            results.setdefault(
                group.group_id, GivenUp(f"no response from the coordinator within {patience:g} s")
            )


async def _ask_together(cluster: Cluster, groups: Sequence[ListedGroup]) -> _Told:
    """Describe one coordinator's groups and fetch their offsets with batched requests.

    Errors leave the result incomplete.
    """
    by_kind: dict[str, list[str]] = defaultdict(list)
    for group in groups:
        by_kind[group.group_type.lower() or CLASSIC].append(group.group_id)
    told = _Told({}, {})
    with suppress(KafkaError, ClientError):
        coordinator = await cluster.coordinator(groups[0].group_id)
        for kind in by_kind.keys() & KINDS:
            told.described.update(await describe_all_as(kind, coordinator, by_kind[kind]))
        committing = [group for group, each in told.described.items() if each.kind != SHARE]
        told.committed.update(await committed_of_all(coordinator, committing))
    return told


async def _offsets_of(
    cluster: Cluster, described: Description, known: Mapping[PartitionKey, int] | None = None
) -> _Offsets:
    """Fetch a group's committed offsets, unless they are already `known`. For a share group, fetch its start offsets."""
    offsets: dict[PartitionKey, int | None] = {
        tp: None for member in described.members for tp in member.assigned
    }
    if described.kind == SHARE:
        starts = (await start_offsets(cluster, described.group_id)).items()
        offsets |= {tp: start.offset for tp, start in starts}
        return _Offsets(described, offsets, {tp: start.lag for tp, start in starts})
    if known is None:
        known = {tp: each.offset for tp, each in (await committed(cluster, described.group_id)).items()}
    return _Offsets(described, {**offsets, **known})


def _rows(
    offsets: _Offsets,
    tps: Iterable[PartitionKey],
    ends: Mapping[PartitionKey, int],
    hidden: Container[str],
) -> list[Progress]:
    owners, rows = _owners(offsets.described), []
    for tp in sorted(tps):
        offset, end = offsets.committed.get(tp), ends.get(tp)
        if end == 0 and not offsets.described.members and tp not in offsets.committed:
            continue  # a partition that never held a record must not make a stopped group's total lag unknown
        if offsets.counted is not None:
            lag = offsets.counted.get(tp)
        else:
            lag = max(end - offset, 0) if end is not None and offset is not None else None
        member, client, host = owners.get(tp, (None, None, None))
        rows.append(Progress(*tp, offset, end, lag, member, client, host, tp[0] in hidden))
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
