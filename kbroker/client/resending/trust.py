"""The checks of a dead letter's headers, for `group resend` and for the console.

Any producer can forge the headers of a dead letter. The user who resends the failed record (the *job*) may have more
rights than that producer. So the brokers must confirm what the headers claim:

1. The record is committed, and in the topic to which the share group sends its letters now.
2. The group reads the partition of the job.

A forged dead letter can then cause writes only to topics that the group already reads.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from kbroker.client.admin.group_kinds import SHARE
from kbroker.client.admin.groups import describe_group
from kbroker.client.admin.share_offsets import start_offsets
from kbroker.client.cluster import Cluster
from kbroker.client.consuming.log_reader import Kind
from kbroker.client.errors import ClientError
from kbroker.client.progress.dead_letters import DeadLetters, Letter, Original, dead_letters_of
from kbroker.client.resending.receipts import count_partitions
from kbroker.client.search.browsing import Entry
from kbroker.client.tasks import each_result
from kbroker.model import PartitionKey
from kbroker.protocol.messages.own import DescribeDeadLettersRequest


class Targets(NamedTuple):
    """The partitions to which a share group's failed records may be resent."""

    read: frozenset[PartitionKey]  # the partitions in which the group has a start offset
    counts: Mapping[str, int]  # partition counts of the topics in `read` to which dead letters refer

    @classmethod
    async def of(cls, cluster: Cluster, group: str, originals: Iterable[Original]) -> Targets:
        """Look up the partitions that the group reads. Metadata is not requested for any other topic in `originals`."""
        starts = await start_offsets(cluster, group)
        read = frozenset(tp for tp, start in starts.items() if start.offset is not None)
        topics = {topic for topic, _ in read} & {original.topic for original in originals}
        counts = each_result(lambda topic: count_partitions(cluster, topic), sorted(topics))
        return cls(read, {topic: count async for topic, count in counts})

    def partition_for(self, original: Original) -> PartitionKey | None:
        """Return the partition to which a failed record is resent, or None if the group does not read that partition."""
        count = self.counts.get(original.topic, 0)
        # Wrap the partition number, because the topic may have been recreated with fewer partitions.
        tp = (original.topic, original.partition % count if count else -1)
        return tp if tp in self.read else None

    def confirms(self, letter: Letter) -> bool:
        """Return whether a dead letter is committed, and refers to a partition that the group reads."""
        return is_committed(letter.entry) and bool(letter.original and self.partition_for(letter.original))


def is_committed(entry: Entry) -> bool:
    """Return whether a record is committed data. Brokers never write a dead letter in an open or aborted transaction."""
    return entry.kind is Kind.DATA


async def required_dead_letters(cluster: Cluster, group: str) -> DeadLetters:
    """Return a share group's dead-letter topic and unwritten dead letters. Raises ClientError if there is no such topic."""
    kind = (await describe_group(cluster, group)).kind
    if kind != SHARE:
        resetting = cluster.commands.line("group reset-offsets", group, options=["--to", "TIME"])
        raise ClientError(
            f"{group} is a {kind} group, and only share groups have dead letters. To read records again, use "
            f"`{resetting}`"
        )
    told = await dead_letters_of(cluster, group)
    if told is None and not (await cluster.any()).offers(DescribeDeadLettersRequest):
        raise ClientError(
            "these brokers do not report a group's dead letters (only kbroker does). Read them from the topic "
            f"that is set in errors.deadletterqueue.topic.name for {group}"
        )
    if told is None or not told.topic:
        raise ClientError(
            f"{group} has no dead-letter topic that you are authorized to describe. Check its "
            "errors.deadletterqueue.topic.name"
        )
    return told
