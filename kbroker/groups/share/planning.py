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


class Plan(NamedTuple):
    """The input of one computation. The group goes on changing meanwhile."""

    group_id: str
    epoch: int
    members: list[Member]
    previous: Mapping[str, Assignment]
    partitions: Assignment  # that the group lists
    batch_bytes: int


class Planned(NamedTuple):
    """Event: a target is computed. Names the members whose part of it has changed.

    With `refused` members there is no target: the group's list has no room for their partitions.
    """

    plan: Plan
    changed: dict[str, Assignment]
    records: dict[str, Record]
    listed: tuple[Assignment, Record] | None = None  # the group's partitions, if the target adds some
    refused: tuple[Member, ...] = ()


class _Subscription(NamedTuple):
    """The topics that exist of one set of names."""

    ids: frozenset[bytes]
    growth: dict[bytes, int]  # the bytes by which each of them makes the group's list longer, if it does


def compute(plan: Plan, catalog: TopicCatalog) -> Work[Planned]:
    """Run the assignor, and encode what has changed."""
    pace, planned = Pace(), Planned(plan, {}, {})
    counts: dict[bytes, int] = {}
    known: dict[frozenset[str], _Subscription] = {}  # most members subscribe alike
    subscribers = []
    for member in plan.members:
        names = member.profile.topics
        if names not in known:
            known[names] = yield from _look_up(names, plan.partitions, catalog, counts, pace)
        subscribers.append(
            Subscriber(member.id, None, known[names].ids, plan.previous.get(member.id, NOTHING))
        )
    if any(each.growth for each in known.values()):
        listed = records.PartitionList(plan.group_id)
        yield from listed.add(plan.partitions, catalog)
        if too_large := (yield from _beyond(known, plan.batch_bytes - listed.size_bytes, pace)):
            return planned._replace(refused=tuple(m for m in plan.members if m.profile.topics in too_large))
        grown = {id: range(n) for id, n in sorted(counts.items()) if len(plan.partitions.get(id, ())) < n}
        yield from listed.add(grown, catalog)
        planned = planned._replace(listed=(listed.partitions, listed.record()))
    for member_id, assignment in (yield from assignor.assign(subscribers, counts)).items():
        if assignment != plan.previous.get(member_id):
            planned.changed[member_id] = assignment
            planned.records[member_id] = records.target(plan.group_id, member_id, assignment)
        if pace.over(_RECORD_ITEMS + len(assignment)):
            yield
    return planned


def _look_up(
    names: frozenset[str], listed: Assignment, catalog: TopicCatalog, counts: dict[bytes, int], pace: Pace
) -> Work[_Subscription]:
    """Return the topics of a subscription, and add their partition counts to `counts`."""
    ids, growth = [], {}
    for name in names:
        if (shape := catalog.get(name)) is not None:
            ids.append(shape.id)
            count, before = counts.setdefault(shape.id, shape.partitions), len(listed.get(shape.id, ()))
            if before < count:
                growth[shape.id] = records.listed_bytes(name, count) - records.listed_bytes(name, before)
        if pace.over():
            yield
    return _Subscription(frozenset(ids), growth)


def _beyond(known: dict[frozenset[str], _Subscription], room: int, pace: Pace) -> Work[set[frozenset[str]]]:
    """Return the subscriptions for which the list lacks room. Those that need less get it first."""
    needs = {}
    for names, each in known.items():
        needs[names] = sum(each.growth.values())
        if pace.over(len(each.growth) // 10):
            yield
    taken: set[bytes] = set()
    beyond = set()
    for names in sorted(known, key=needs.__getitem__):
        growth = known[names].growth
        need = sum(size for id, size in growth.items() if id not in taken)
        if need > max(room, 0):
            beyond.add(names)
        else:
            room -= need
            taken.update(growth)
        if pace.over(len(growth) // 10):
            yield
    return beyond
