"""Compute the next target assignment of a consumer group, in slices, from a copy of its state."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from kbroker.cooperative import Pace, Work
from kbroker.groups.consumer import records
from kbroker.groups.consumer.member import Member
from kbroker.groups.consumer.patterns import Matches
from kbroker.groups.records import Record
from kbroker.groups.target import NOTHING, Assignment, Assignor, Subscriber
from kbroker.groups.topic_catalog import TopicCatalog

# Items of a `Pace` that encoding a member's record counts for, beside its topics.
_RECORD_ITEMS = 4


class Plan(NamedTuple):
    """The input of one computation. The group goes on changing meanwhile."""

    group_id: str
    epoch: int
    members: Sequence[Member]
    matches: Mapping[str, Matches]
    previous: Mapping[str, Assignment]
    assignor: Assignor


class Planned(NamedTuple):
    """Event: a target is computed. Names the members whose part of it has changed."""

    plan: Plan
    changed: dict[str, Assignment]
    records: dict[str, Record]
    held_bytes: dict[str, int]  # of the member's record once it holds its part


def compute(plan: Plan, catalog: TopicCatalog) -> Work[Planned]:
    """Run the assignor, and encode what has changed."""
    pace = Pace()
    counts: dict[bytes, int] = {}
    known: dict[tuple[frozenset[str], str], frozenset[bytes]] = {}  # most members subscribe alike
    subscribers = []
    for member_id, profile, _ in plan.members:
        subscription = profile.topics, profile.pattern
        topics = known.get(subscription)
        if topics is None:
            matches = plan.matches.get(profile.pattern)
            names = profile.topics if matches is None else profile.topics | matches.topics
            topics = known[subscription] = yield from _ids(names, catalog, counts, pace)
        previous = plan.previous.get(member_id, NOTHING)
        subscribers.append(Subscriber(member_id, profile.instance_id, topics, previous))
        if pace.over(1 + len(profile.topics) // 20):
            yield
    planned = Planned(plan, {}, {}, {})
    for member_id, assignment in (yield from plan.assignor(subscribers, counts)).items():
        if assignment != plan.previous.get(member_id):
            planned.changed[member_id] = assignment
            record = planned.records[member_id] = records.target(plan.group_id, member_id, assignment)
            planned.held_bytes[member_id] = records.held_bytes(record, assignment)
        if pace.over(_RECORD_ITEMS + len(assignment)):
            yield
    return planned


def _ids(
    names: frozenset[str], catalog: TopicCatalog, counts: dict[bytes, int], pace: Pace
) -> Work[frozenset[bytes]]:
    """Return the ids of the topics that exist, and add their partition counts to `counts`."""
    ids = []
    for name in names:
        if (shape := catalog.get(name)) is not None:
            ids.append(shape.id)
            counts[shape.id] = shape.partitions
        if pace.over():
            yield
    return frozenset(ids)
