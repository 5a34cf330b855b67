"""Chooses the restore point for restoring one topic.

A point that is partial for the cluster may still be complete for the topic. The functions block, and may raise
BucketError.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import NamedTuple

from kbroker.bucket.layout import PartitionEntry, Point, Summary
from kbroker.bucket.points import read_point
from kbroker.bucket.restore import points, reads
from kbroker.bucket.restore.coordinators import group_entries
from kbroker.bucket.restore.points import Choice
from kbroker.bucket.restore.salvage import salvage
from kbroker.bucket.restore.topics import entries_of, topic_in
from kbroker.bucket.store import Bucket, BucketRefused, ObjectDamaged
from kbroker.cluster.names import GROUPS_TOPIC, SHARE_STATE_TOPIC, TRANSACTIONS_TOPIC
from kbroker.protocol.records import split_batches
from kbroker.text.times import time_text


class Wanted(NamedTuple):
    """The topic and the group offsets that the user wants to restore."""

    topic: str
    # The groups whose offsets are restored. None means no groups, and an empty collection means all groups.
    groups: Collection[str] | None


def read_chosen(
    bucket: Bucket, wanted: Wanted, numbers: list[int], at_ms: int | None, *, allow_partial: bool
) -> tuple[Choice, Point]:
    """Choose and read the newest restore point that is complete for the topic.

    Without `at_ms`, raises BucketRefused if a newer, partial point has more of the topic's records.
    """
    judge = _Judge(bucket, wanted)
    choice, point = points.read_chosen(
        bucket, at_ms, allow_partial=allow_partial, among=numbers, flaw_of=judge.flaw_of
    )
    if at_ms is None and judge.has_passed_records_beyond(point):
        raise BucketRefused(
            f"{choice.passed_over[0]}. The last complete restore point is missing newer records of "
            f"{wanted.topic}. Pass --allow-partial to restore them too, or --point {point.summary.number} "
            f"to use the complete point from {time_text(point.summary.time_ms)}"
        )
    return choice, point


class _Judge:
    """Decides whether restore points are complete for one topic, including the internal topics that its restore needs."""

    def __init__(self, bucket: Bucket, wanted: Wanted) -> None:
        self._bucket = bucket
        self._wanted = wanted
        # For each partition, the newest non-empty backup entry in the restore points that were rejected as partial.
        self._passed: dict[int, PartitionEntry] = {}
        self._has_met_transaction = False

    def flaw_of(self, summary: Summary) -> str:
        """Return why a restore point is partial for this restore, or "" if it is complete.

        Pass the newest point first.
        """
        if summary.is_whole:
            return ""
        try:
            point = read_point(self._bucket, summary.number)
        except ObjectDamaged:
            # Treat a damaged restore point as complete here, because the caller then reads it and reports the damage.
            return ""
        flaw = self._flaw_in(point)
        if flaw and (topic := topic_in(point, points.state_of(point), self._wanted.topic)):
            self._passed = {
                entry.partition: entry
                for entry in topic.entries
                if entry.data_bytes or entry.partition in topic.archives
            } | self._passed
        return flaw

    def has_passed_records_beyond(self, point: Point) -> bool:
        """Return whether the rejected partial points have records of the topic that the earlier `point` does not have."""
        taken = {entry.partition: entry for entry in self._entries(point)}
        return any(
            _has_more(entry, taken.get(at) or PartitionEntry(*entry.key))
            for at, entry in self._passed.items()
        )

    def _flaw_in(self, point: Point) -> str:
        (topic, groups), state = self._wanted, points.state_of(point)
        entries, transactions = entries_of(point, state, topic), entries_of(point, state, TRANSACTIONS_TOPIC)
        flaw = _lack(topic, entries)
        if groups is not None:
            flaw = (
                flaw
                or _lack(GROUPS_TOPIC, group_entries(point, state, groups))
                or _lack(SHARE_STATE_TOPIC, entries_of(point, state, SHARE_STATE_TOPIC))
            )
        if flaw or not transactions:
            return flaw
        torn = _lack(TRANSACTIONS_TOPIC, transactions) or (
            "" if point.summary.is_consistent else point.summary.flaw
        )
        # `torn` says why the restore point's transactions may be inconsistent. That matters if the topic has
        # transactional records, or if group offsets are restored, because a group may commit its offsets in a
        # transaction.
        if torn and (groups is not None or self._may_have_transactions(entries)):
            return f"{torn}, so transactions may be only partly restored"
        return ""

    def _entries(self, point: Point) -> list[PartitionEntry]:
        return entries_of(point, points.state_of(point), self._wanted.topic)

    def _may_have_transactions(self, entries: list[PartitionEntry]) -> bool:
        """Return whether `entries` contain a transactional batch, searching from the newest data.

        Once such a batch is found, later calls return True without reading. Archives are not searched, because all
        their transactions were committed or aborted before the restore point was created.
        """
        if not self._has_met_transaction:
            plan = reads.plan(self._bucket, [(entry, entry.start) for entry in entries], exact=True)
            views = (view for read in reversed(plan.reads) for view in salvage(self._bucket, read).views)
            self._has_met_transaction = any(
                batch.is_transactional for view in views for batch in split_batches(view)
            )
        return self._has_met_transaction


def _lack(topic: str, entries: list[PartitionEntry]) -> str:
    return next(
        (f"{topic}-{entry.partition} lacks records: {entry.lack}" for entry in entries if entry.lack), ""
    )


def _has_more(newer: PartitionEntry, older: PartitionEntry) -> bool:
    """Return whether `newer` has records that `older` does not. After an unclean election, even a shorter log may."""
    return newer.end > older.end or newer.last_epoch > older.last_epoch
