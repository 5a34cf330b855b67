"""Compute the next target assignment of a share group, in slices, from a copy of its state."""

from __future__ import annotations

from typing import NamedTuple

from kbroker.cooperative import Pace, Work
from kbroker.coordination.record_building import Record
from kbroker.groups.share import assignor, records
from kbroker.groups.share.events import Member
from kbroker.groups.target import NOTHING, Assignment, Plan, Planned, Subscriber
from kbroker.groups.topic_catalog import TopicCatalog


class Basis(NamedTuple):
    """The group at the beginning of a plan."""

    group_id: str
    members: list[Member]
    partitions: Assignment  # that the group lists
    batch_bytes: int


class SharePlanned(NamedTuple):
    """Event: a plan has ended. With `too_large` members there is no target: the list has no room for their partitions."""

    basis: Basis
    planned: Planned[Assignment]
    listed: tuple[Assignment, Record] | None = None  # the group's partitions, if the target adds some


class _Subscription(NamedTuple):
    """The topics that exist of one set of names."""

    ids: frozenset[bytes]
    growth: dict[bytes, int]  # the bytes by which each of them makes the group's list longer, if it does


def compute(plan: Plan[Assignment], basis: Basis, catalog: TopicCatalog) -> Work[SharePlanned]:
    """Add new partitions to the group's list, and run the assignor."""
    pace, grown_list = Pace(), None
    counts: dict[bytes, int] = {}
    known: dict[frozenset[str], _Subscription] = {}  # most members subscribe alike
    subscribers = []
    for member in basis.members:
        names = member.profile.topics
        if names not in known:
            known[names] = yield from _look_up(names, basis.partitions, catalog, counts, pace)
        subscribers.append(
            Subscriber(member.id, None, known[names].ids, plan.previous.get(member.id, NOTHING))
        )
    if any(each.growth for each in known.values()):
        listed = records.PartitionList(basis.group_id)
        yield from listed.add(basis.partitions, catalog)
        if too_large := (yield from _beyond(known, basis.batch_bytes - listed.size_bytes, pace)):
            refused = [each.id for each in basis.members if each.profile.topics in too_large]
            return SharePlanned(basis, Planned(plan, {}, {}, refused))
        grown = {id: range(n) for id, n in sorted(counts.items()) if len(basis.partitions.get(id, ())) < n}
        yield from listed.add(grown, catalog)
        grown_list = listed.partitions, listed.record()
    planned = yield from plan.outcome((yield from assignor.assign(subscribers, counts)))
    return SharePlanned(basis, planned, grown_list)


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
