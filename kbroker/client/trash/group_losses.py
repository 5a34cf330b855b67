"""Describes the records that a group has lost, for `group describe` and the console.

`progress/group_status.py` decides what is lost. This module asks the trash which of those offsets it still has, and
words the advice. Apache Kafka has no trash, so the advice mentions the trash only if it has some of the records.
"""

from __future__ import annotations

from collections import defaultdict
from typing import NamedTuple

from kbroker.client.admin.group_kinds import SHARE
from kbroker.client.cluster import Cluster
from kbroker.client.progress.gaps import optional_requests
from kbroker.client.progress.group_status import EXPLAINED_MAX, GroupStatus
from kbroker.client.trash.entries import Entry, trash_of
from kbroker.text.sizes import counted

TRASH_SECONDS = 2.0


class Loss(NamedTuple):
    """The offsets of one topic that were deleted before a group read them."""

    topic: str
    gaps: dict[int, range]  # by partition
    records_max: int  # some of the offsets may not have been records
    in_trash: int  # the number of offsets in `gaps` that the trash is known to have

    @property
    def words(self) -> str:
        """The loss and its offsets, without a final period."""
        places = [
            f"{gap.start} to {gap.stop - 1} in partition {index}"
            for index, gap in sorted(self.gaps.items())[:EXPLAINED_MAX]
        ]
        if more := len(self.gaps) - len(places):
            places.append(f"and those in {counted(more, 'more partition')}")
        return (
            f"the group has lost up to {counted(self.records_max, 'record')} of {self.topic}. These offsets were "
            f"deleted before it read them: {', '.join(places)}"
        )

    @property
    def trash_words(self) -> str:
        """The offsets in the trash, and the step before a restore. Applies only if `in_trash` is not 0."""
        share = (
            "these" if self.in_trash == sum(map(len, self.gaps.values())) else f"{self.in_trash:,} of these"
        )
        return f"the trash still has {share} offsets. If the topic's retention is too short, correct it first"

    def reset_options(self, group: GroupStatus) -> list[str]:
        """Return the options of `group reset-offsets` that accept the loss and leave the other partitions alone."""
        if group.described.kind == SHARE:
            return []  # a reset would deliver finished records again
        partitions = f"{self.topic}:{','.join(map(str, sorted(self.gaps)))}"
        running = ["--running"] * bool(group.described.members)
        return ["--topic", partitions, "--to", "beginning", *running, "--execute"]


def resuming_words(group: GroupStatus) -> str:
    """Return what the group's consumers do at a deleted offset, without a final period."""
    if group.described.kind == SHARE:
        return "the group skips the deleted offsets when its consumers next fetch, which ends this report"
    return "a consumer with auto.offset.reset=latest, the usual default, also skips the remaining records"


async def losses_of(cluster: Cluster, group: GroupStatus) -> list[Loss]:
    """Return the group's loss in each topic, the largest first. Sends no request if the group has lost nothing."""
    gaps: dict[str, dict[int, range]] = defaultdict(dict)
    counts: dict[str, int] = defaultdict(int)
    for each in group.partitions:
        if each.lost:
            gaps[each.tp[0]][each.tp[1]] = each.gap
            counts[each.tp[0]] += each.lost
    entries: dict[str, list[Entry]] = {}
    if gaps:
        async with optional_requests(cluster, TRASH_SECONDS):
            entries = (await trash_of(cluster, list(gaps))).entries
    return [
        Loss(topic, gaps[topic], counts[topic], _count_kept(entries.get(topic, []), gaps[topic]))
        for topic in sorted(gaps, key=lambda topic: -counts[topic])
    ]


def _count_kept(entries: list[Entry], gaps: dict[int, range]) -> int:
    # A deleted topic of the same name had other records at these offsets.
    return sum(
        len(range(max(gap.start, part.first), min(gap.stop, part.log_start)))
        for entry in entries
        if not entry.is_deleted
        for index, part in enumerate(entry.parts)
        if (gap := gaps.get(index))
    )
