"""Fetches the members and committed offsets of many groups, and finds the groups that read certain topics.

Each coordinator is asked about many groups per request. A group that is missing from a batched result is requested
individually, which retries it or reports its error.

OffsetFetch cannot ask for a whole topic. A request either names partitions, and gets an entry for each of them even if the
group has no offset there, or gets all of the group's offsets. `readers_of` therefore names partitions only if they are few,
so that its cost never grows with the product of the groups and the partitions.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from typing import NamedTuple

from kbroker.client.admin.group_kinds import CLASSIC, KINDS, SHARE, Description, describe_all_as
from kbroker.client.admin.groups import committed, committed_of_all, describe_listed
from kbroker.client.admin.share_offsets import start_offsets
from kbroker.client.cluster import Cluster
from kbroker.client.errors import ClientError, GivenUp
from kbroker.client.tasks import all_of, portions
from kbroker.config.groups import SUBSCRIBING
from kbroker.errors import KafkaError
from kbroker.model import PartitionKey
from kbroker.protocol.messages.groups import ListedGroup

# The maximum number of groups in one request. A larger request would delay the broker's other clients.
GROUPS_AT_ONCE = 100
# The most partitions that `readers_of` names for each group. For more, it fetches all of the group's offsets.
NAMED_PARTITIONS_MAX = 8


class GroupOffsets(NamedTuple):
    """A group's description and offsets."""

    described: Description
    committed: Mapping[PartitionKey, int | None]  # includes assigned partitions without a commit, as None
    # A share group's lags, which the brokers compute.
    counted: Mapping[PartitionKey, int | None] | None = None

    @property
    def whole_topics(self) -> set[str]:
        """The topics of which the group reads every partition.

        A stopped or rebalancing group is assumed to read the topics in which it has offsets. A group that has never had
        members reads none, because its consumers choose their own partitions.
        """
        if self.described.protocol_type not in (*SUBSCRIBING, SHARE):
            return set()
        return {topic for topic, _ in assigned_partitions(self.described) or self.committed}

    def in_topic(self, topic: str) -> dict[int, int | None]:
        """Return the entries of `committed` for one topic, by partition."""
        return {index: offset for (name, index), offset in self.committed.items() if name == topic}


class Readers(NamedTuple):
    """The groups that have offsets or assigned partitions in each topic. Their offsets in other topics may be missing."""

    by_topic: dict[str, list[GroupOffsets]]
    is_complete: bool  # False if a group could not be checked


# A group's offsets, the error that prevented fetching them, or None if the group was deleted or has an unknown type.
Result = GroupOffsets | KafkaError | ClientError | None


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


async def offsets_of(
    cluster: Cluster, described: Description, tps: Sequence[PartitionKey] | None = None
) -> GroupOffsets:
    """Fetch a group's committed offsets in `tps`, or in all partitions. For a share group, fetch all start offsets."""
    if described.kind == SHARE:
        starts = (await start_offsets(cluster, described.group_id)).items()
        offsets = _with_assigned(described, {tp: start.offset for tp, start in starts})
        return offsets._replace(counted={tp: start.lag for tp, start in starts})
    found = await committed(cluster, described.group_id, tps)
    return _with_assigned(described, {tp: each.offset for tp, each in found.items()})


def _with_assigned(described: Description, offsets: Mapping[PartitionKey, int | None]) -> GroupOffsets:
    unset = {tp: None for member in described.members for tp in member.assigned}
    return GroupOffsets(described, {**unset, **offsets})


async def readers_of(
    cluster: Cluster, groups: Sequence[ListedGroup], topics: Collection[str], seconds: float | None
) -> Readers:
    """Return those of `groups` that read each topic, as far as they can be checked within `seconds`."""
    by_topic: dict[str, list[GroupOffsets]] = {topic: [] for topic in topics}
    results: dict[str, Result] = {}
    if groups:
        listed = (await cluster.metadata(sorted(topics))).topics
        tps = [(topic.name or "", part.partition_index) for topic in listed for part in topic.partitions]
        are_known = not any(topic.error_code for topic in listed)
        named = tps if are_known and len(tps) <= NAMED_PARTITIONS_MAX else None
        results = await offsets_of_all(cluster, groups, seconds, named, describes_empty=False)
    if len(results) < len(groups) or any(isinstance(each, GivenUp) for each in results.values()):
        await cluster.refresh()  # requests that were abandoned would delay the caller's change
    for each in results.values():
        if isinstance(each, GroupOffsets):
            for topic in {topic for topic, _ in each.committed if topic in by_topic}:
                by_topic[topic].append(each)
    checked = sum(not isinstance(each, Exception) for each in results.values())
    return Readers(by_topic, checked == len(groups) and not cluster.silent)


async def offsets_of_all(
    cluster: Cluster,
    groups: Sequence[ListedGroup],
    seconds: float | None,
    tps: Sequence[PartitionKey] | None = None,
    *,
    describes_empty: bool = True,
) -> dict[str, Result]:
    """Return the result of each group that is reached within `seconds`. The groups are queried in order.

    `tps` is passed to `offsets_of`. Without `describes_empty`, an empty group's description has only the fields that
    ListGroups returned.
    """
    results: dict[str, Result] = {}
    loop, patience = asyncio.get_running_loop(), cluster.short_wait_seconds

    async def ask_alone(group: ListedGroup, described: Description | None, silence: asyncio.Timeout) -> None:
        try:
            described = described or await describe_listed(cluster, group)
            results[group.group_id] = described and await offsets_of(cluster, described, tps)
        except (KafkaError, ClientError) as error:
            results[group.group_id] = error
        extend(silence)

    def extend(silence: asyncio.Timeout) -> None:
        if not silence.expired():
            silence.reschedule(loop.time() + patience)

    async def ask_coordinator(own: Sequence[ListedGroup]) -> None:
        try:
            async with asyncio.timeout(patience) as silence, asyncio.TaskGroup() as tasks:
                for some in portions(own, GROUPS_AT_ONCE):
                    described, offsets = await _ask_together(cluster, some, tps, describes_empty)
                    for group in some:
                        if (name := group.group_id) in offsets:
                            results[name] = _with_assigned(described[name], offsets[name])
                        else:
                            tasks.create_task(ask_alone(group, described.get(name), silence))
                    if offsets:
                        extend(silence)
        except TimeoutError:
            for group in own:
                error = GivenUp(f"no response from the coordinator within {patience:g} s")
                results.setdefault(group.group_id, error)

    by_coordinator: dict[int | None, list[ListedGroup]] = defaultdict(list)
    for group in groups:
        by_coordinator[cluster.known_coordinator(group.group_id)].append(group)
    with suppress(TimeoutError):
        async with asyncio.timeout(seconds):
            await all_of(map(ask_coordinator, by_coordinator.values()))
    return results


async def _ask_together(
    cluster: Cluster, groups: Sequence[ListedGroup], tps: Sequence[PartitionKey] | None, describes_empty: bool
) -> tuple[dict[str, Description], dict[str, dict[PartitionKey, int]]]:
    """Return the descriptions and offsets of one coordinator's groups, from batched requests. Errors leave gaps."""
    by_kind: dict[str, list[str]] = defaultdict(list)
    described: dict[str, Description] = {}
    for group in groups:
        name, kind = group.group_id, group.group_type.lower() or CLASSIC
        if not describes_empty and group.group_state == "Empty" and kind in KINDS:
            described[name] = Description(name, kind, group.group_state, group.protocol_type)
        else:
            by_kind[kind].append(name)
    with suppress(KafkaError, ClientError):
        for kind in by_kind.keys() & KINDS:
            described.update(await describe_all_as(cluster, kind, by_kind[kind]))
        committing = [group for group, each in described.items() if each.kind != SHARE]
        return described, await committed_of_all(cluster, committing, tps)
    return described, {}
