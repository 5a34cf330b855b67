"""Describe lost partitions for the log and for `kbroker cluster status`, with the way to get their records back. Pure."""

from __future__ import annotations

import shlex
from collections.abc import Iterable
from typing import NamedTuple
from uuid import UUID

from kbroker.cluster.commands import LostPartition
from kbroker.cluster.names import INTERNAL_TOPICS, restored_name
from kbroker.cluster.state import ClusterState


class LossReport(NamedTuple):
    """The partitions of one topic that one broker has lost at one start."""

    topic: str
    partitions: list[int]
    broker_id: int
    backup: str  # a sentence on the records in the backup
    restore_command: str  # empty if none can bring them back


def reports_of(lost: Iterable[LostPartition], state: ClusterState) -> list[LossReport]:
    """Return the reports, sorted by topic. Commands for different points restore to different topics."""
    together: dict[LostPartition, list[int]] = {}
    for each in lost:
        together.setdefault(each._replace(partition=0, recovery_point=0), []).append(each.partition)
    reports, first_points = [], _first_points([*state.lost_partitions(), *together], state)
    for each, partitions in together.items():
        topic = state.topics_by_id[each.topic_id].name
        copy = restored_name(topic, 0 if each.point == first_points.get(each.topic_id) else each.point)
        reports.append(LossReport(topic, partitions, each.broker, *_way_back(each, topic, copy, state)))
    return sorted(reports, key=lambda each: (each.topic, each.partitions))


def _first_points(lost: list[LostPartition], state: ClusterState) -> dict[UUID, int]:
    """Return the oldest point that each topic's losses can be restored from."""
    points: dict[UUID, int] = {}
    for each in lost:
        if state.backup.may_have(each.url, each.point):
            points[each.topic_id] = min(each.point, points.get(each.topic_id, each.point))
    return points


def _way_back(lost: LostPartition, topic: str, copy: str, state: ClusterState) -> tuple[str, str]:
    if not lost.point:
        return "the cluster had no restore point", ""
    if not state.backup.may_have(lost.url, lost.point):
        return (
            f"restore point {lost.point} was the last before the loss, but it has expired because it is "
            "older than kbroker.bucket.keep.ms",
            "",
        )
    last = f"point {lost.point} is the last before the loss"
    if topic in INTERNAL_TOPICS:
        return f"{last}, but an internal topic can only be restored with the entire cluster", ""
    options = ["--topic", topic, "--point", str(lost.point), "--as", copy]
    if not lost.is_whole:
        options.append("--allow-partial")
    return last, shlex.join(["kbroker", "backup", "restore", lost.url, *options])
