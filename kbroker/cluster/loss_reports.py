"""Describe lost partitions and how to restore their records, for the broker's log and `kbroker cluster status`."""

from __future__ import annotations

import shlex
from collections.abc import Iterable
from typing import NamedTuple
from uuid import UUID

from kbroker.cluster.commands import LostPartition
from kbroker.cluster.names import INTERNAL_TOPICS, restored_name
from kbroker.cluster.state import ClusterState

# The reason why a lost partition has no leader, and the two ways to bring it back online.
LOST_ADVICE = (
    "the only replica is lost, because its broker started without the files. Restart the broker with its volume "
    "mounted or the partition's folder put back, or continue without the records "
    "(`kbroker cluster accept-loss TOPIC`)"
)


class LossReport(NamedTuple):
    """The partitions of one topic that a broker found to be lost during one startup."""

    topic: str
    partitions: list[int]
    broker_id: int
    backup: str  # a sentence that says which restore point, if any, has the records
    restore_command: str  # the command that restores the records, or "" if none can
    is_offline: bool  # whether the partitions have no leader until their files return or the loss is accepted


def reports_of(lost: Iterable[LostPartition], state: ClusterState) -> list[LossReport]:
    """Group lost partitions into reports, sorted by topic.

    If a topic's losses need different restore points, each proposed command restores to a different topic name.
    """
    offline = {each.loss for each in state.parts.lost_partitions.offline()}
    together: dict[tuple[LostPartition, bool], list[int]] = {}
    for each in lost:
        alike = each._replace(partition=0, recovery_point=0), each in offline
        together.setdefault(alike, []).append(each.partition)
    known = [*state.lost_partitions(), *(each for each, _ in together)]
    kept = {(each.url, each.point) for each in known}
    kept = {each for each in kept if state.may_have_point(*each)}
    reports, first_points = [], _first_points(known, kept)
    for (each, is_offline), partitions in together.items():
        topic = state.topics_by_id[each.topic_id].name
        copy = restored_name(topic, 0 if each.point == first_points.get(each.topic_id) else each.point)
        way_back = _way_back(each, topic, copy, kept)
        reports.append(LossReport(topic, partitions, each.broker, *way_back, is_offline))
    return sorted(reports, key=lambda each: (each.topic, each.partitions))


def _first_points(lost: list[LostPartition], kept: set[tuple[str, int]]) -> dict[UUID, int]:
    """Return, for each topic, the oldest unexpired restore point among its losses."""
    points: dict[UUID, int] = {}
    for each in lost:
        if (each.url, each.point) in kept:
            points[each.topic_id] = min(each.point, points.get(each.topic_id, each.point))
    return points


def _way_back(lost: LostPartition, topic: str, copy: str, kept: set[tuple[str, int]]) -> tuple[str, str]:
    if not lost.point:
        return "the cluster had no restore point", ""
    if (lost.url, lost.point) not in kept:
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
