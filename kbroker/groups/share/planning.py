"""Compute the next target assignment of a share group, in slices, from a copy of its state."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from kbroker.cooperative import Pace, Work
from kbroker.coordination.record_building import Record
from kbroker.groups.share import assignor, records
from kbroker.groups.share.events import Member
from kbroker.groups.target import NOTHING, Assignment, Subscriber
from kbroker.groups.topic_catalog import TopicCatalog

# Items of a `Pace` that encoding a member's record counts for, beside its topics.
_RECORD_ITEMS = 4


class Planned(NamedTuple):
    """Event: a target is computed. Names the members whose part of it has changed."""

    epoch: int
    counts: dict[bytes, int]  # the partitions of each subscribed topic
    changed: dict[str, Assignment]
    records: dict[str, Record]


def compute(
    group_id: str,
    epoch: int,
    members: list[Member],
    previous: Mapping[str, Assignment],
    catalog: TopicCatalog,
) -> Work[Planned]:
    """Run the assignor, and encode what has changed."""
    pace, planned = Pace(), Planned(epoch, {}, {}, {})
    known: dict[frozenset[str], frozenset[bytes]] = {}  # most members subscribe alike
    subscribers = []
    for member in members:
        names = member.profile.topics
        if names not in known:
            counts = {shape.id: shape.partitions for shape in map(catalog.get, names) if shape is not None}
            known[names] = frozenset(counts)
            planned.counts.update(counts)
            if pace.over(len(names)):
                yield
        subscribers.append(Subscriber(member.id, None, known[names], previous.get(member.id, NOTHING)))
    for member_id, assignment in (yield from assignor.assign(subscribers, planned.counts)).items():
        if assignment != previous.get(member_id):
            planned.changed[member_id] = assignment
            planned.records[member_id] = records.target(group_id, member_id, assignment)
        if pace.over(_RECORD_ITEMS + len(assignment)):
            yield
    return planned
