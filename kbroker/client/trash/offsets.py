"""Reads the group offsets that the brokers have saved of deleted topics and deleted groups.

Every broker is asked, and the answers are merged, because a broker may have missed a copy. A topic's offsets are complete
if some broker vouches for each partition of `__consumer_offsets`, and no broker knows of entries that nobody has any more.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Any, NamedTuple
from uuid import UUID

from kbroker.client.cluster import Cluster
from kbroker.client.errors import raise_error
from kbroker.client.routing import ANY_BROKER
from kbroker.errors import KafkaError
from kbroker.protocol.messages.trash_offsets import (
    DeletedTopic,
    DeletedTopicStatus,
    DescribeSavedOffsetsRequest,
    DescribeSavedOffsetsResponse,
    PurgeDeletedGroupsRequest,
    PurgedGroup,
    SavedGroupOffsets,
    SavedTopicOffsets,
)

# The pauses between the attempts to find a coordinator for every partition. Their sum covers a failover and a load.
PAUSES_SECONDS = (0.05, 0.1, 0.2, 0.4, 0.8, *[1.5] * 20)


class SavedOffset(NamedTuple):
    """A group's committed offset in one partition."""

    offset: int
    metadata: str


class SavedOffsets(NamedTuple):
    """The offsets that groups had in a topic when it was deleted."""

    groups: dict[str, dict[int, SavedOffset]]  # by group and partition
    # The offsets that a transaction had sent but not yet committed, by group and partition. `groups` has the offsets
    # from before that transaction, so the group repeats the records in between if the transaction did commit.
    undecided: dict[str, dict[int, int]]
    # The reasons why offsets may be missing, as clauses without a full stop. Empty if `groups` is complete.
    missing: list[str]


class DeletedGroup(NamedTuple):
    """The offsets that a group had when it was deleted."""

    name: str
    deleted_ms: int  # also identifies the entry among those of the same name
    until_ms: int
    topics: list[SavedTopicOffsets]
    hides_topics: bool  # whether it also had offsets in topics that the user may not describe

    @property
    def id(self) -> UUID:
        """The entry's id, for --id."""
        return UUID(int=self.deleted_ms)


async def saved_offsets(cluster: Cluster, topic_ids: Sequence[UUID]) -> dict[UUID, SavedOffsets]:
    """Return the saved offsets of each deleted topic. Pass all topics at once, because each call asks every broker.

    Waits for coordinators that are loading or being replaced.
    """
    found: dict[UUID, SavedOffsets] = {}
    left = list(topic_ids)
    for pause in (0.0, *PAUSES_SECONDS):
        if not left:
            break
        await asyncio.sleep(pause)
        reports = {each.bytes: _Report() for each in left}
        topics = [DeletedTopic(topic_id=each) for each in reports]
        for pages in (await _ask_all(cluster, topics=topics)).values():
            _add_to_reports(pages, reports)
        found |= {each: reports[each.bytes].result() for each in left}
        left = [each for each in left if reports[each.bytes].may_improve]
    return found


class _Report:
    """The brokers' answers about one topic."""

    def __init__(self) -> None:
        self.statuses: list[DeletedTopicStatus] = []  # one for each broker
        self.entries: dict[tuple[int, str], SavedGroupOffsets] = {}  # by version and group
        self.hides_groups = False

    @property
    def unaccounted(self) -> list[int]:
        accounted = {index for each in self.statuses for index in each.accounted}
        count = max((each.partition_count for each in self.statuses), default=0)
        return [index for index in range(count) if index not in accounted]

    @property
    def may_improve(self) -> bool:
        return bool(self.unaccounted) and any(each.has_coordinators for each in self.statuses)

    def result(self) -> SavedOffsets:
        found = SavedOffsets({}, {}, self._why_incomplete())
        for (_, group), entry in sorted(self.entries.items()):
            for row in (row for topic in entry.topics for row in topic.partitions):
                if row.offset >= 0:
                    found.groups.setdefault(group, {})[row.partition] = SavedOffset(row.offset, row.metadata)
                if row.undecided_offset >= 0:
                    found.undecided.setdefault(group, {})[row.partition] = row.undecided_offset
        return found

    def _why_incomplete(self) -> list[str]:
        if not self.statuses:
            return ["no running broker reports the topic's saved offsets"]
        reasons = []
        if unaccounted := self.unaccounted:
            others = f" and {len(unaccounted) - 1} more" if unaccounted[1:] else ""
            which = f"partition {unaccounted[0]}{others} of __consumer_offsets"
            reasons.append(
                f"no coordinator is available for the groups in {which}"
                if self.may_improve
                else f"__consumer_offsets was deleted, and no running broker has saved the groups in {which}"
            )
        if self.hides_groups:
            reasons.append("the topic had offsets of groups that you may not describe")
        elif any(each.entry_count > len(self.entries) for each in self.statuses):
            reasons.append("saved offsets were removed from the trash to free disk space or memory")
        if all(each.is_damaged for each in self.statuses):
            reasons.append("the file with the saved offsets was damaged")
        return reasons


def _add_to_reports(pages: list[DescribeSavedOffsetsResponse], reports: Mapping[bytes, _Report]) -> None:
    # Only the first page's statuses were taken before all entries were read.
    for status in pages[0].topics:
        reports[status.topic_id].statuses.append(status)
    for page in pages:
        for status in page.topics:
            reports[status.topic_id].hides_groups |= status.hides_groups
        for entry in page.entries:
            reports[entry.deleted_topic_id].entries[entry.version, entry.group_id] = entry


async def deleted_groups(cluster: Cluster, names: Collection[str] | None = None) -> list[DeletedGroup]:
    """Return the deleted groups with these names, or all, newest first. The list is empty if the cluster has no trash."""
    told = await _ask_all(cluster, groups=list(names or ()), all_groups=names is None)
    return _groups_in(page for pages in told.values() for page in pages)


async def kept_groups(cluster: Cluster, names: Collection[str]) -> list[DeletedGroup]:
    """Return one broker's deleted groups with these names, newest first. Every running broker has a copy."""
    return _groups_in(await _pages(cluster, ANY_BROKER, groups=list(names)))


def _groups_in(pages: Iterable[DescribeSavedOffsetsResponse]) -> list[DeletedGroup]:
    found = {
        (each.deleted_ms, each.group_id): DeletedGroup(
            each.group_id,
            each.deleted_ms,
            each.deleted_ms + page.group_keep_ms,
            each.topics,
            each.hides_topics,
        )
        for page in pages
        for each in page.entries
    }
    return [found[key] for key in sorted(found, reverse=True)]


async def purge_groups(cluster: Cluster, until_ms: Mapping[str, int]) -> dict[str, KafkaError]:
    """Purge each group's deletions up to a time, or all if the time is 0. Return the errors by group."""
    results = await cluster.send_each(
        until_ms,
        lambda names: PurgeDeletedGroupsRequest(
            groups=[PurgedGroup(group_id=name, until_ms=until_ms[name]) for name in names]
        ),
        lambda response, _: {each.group_id: each for each in response.results},
    )
    return {name: result.error for name, result in results.items() if result.error}


async def _ask_all(cluster: Cluster, **fields: object) -> dict[int, list[DescribeSavedOffsetsResponse]]:
    """Return the pages of each broker that responds and has a trash."""
    await cluster.metadata([])
    told = await cluster.ask_each(list(cluster.brokers), lambda node: _pages(cluster, node, **fields))
    return {node: pages for node, pages in told.items() if pages}


async def _pages(cluster: Cluster, node: int, **fields: Any) -> list[DescribeSavedOffsetsResponse]:
    pages: list[DescribeSavedOffsetsResponse] = []
    while not pages or pages[-1].next_cursor:
        request = DescribeSavedOffsetsRequest(cursor=pages[-1].next_cursor if pages else 0, **fields)
        if (response := await cluster.send_if_offered(request, node)) is None:
            return []
        raise_error(response)
        pages.append(response)
    return pages
