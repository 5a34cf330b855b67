"""The assignors `uniform` and `range`: pure functions from members and topics to assignments, as work in slices."""

from __future__ import annotations

import heapq
from collections.abc import Iterable, Mapping, Sequence

from kbroker.cooperative import Work
from kbroker.groups.target import Assignment, Assignor, Subscriber

# Passes over all topics that even out members with different subscriptions, as in Kafka. What is uneven then stays so.
BALANCE_ROUNDS_MAX = 16

_Draft = dict[bytes, list[int]]  # one member's partitions by topic id; the last of a list is moved first

# A count reads the clock, which takes as long as to place a partition.
_PARTITIONS_PER_COUNT = 20


def assign_range(members: Sequence[Subscriber], counts: Mapping[bytes, int]) -> Work[dict[str, Assignment]]:
    """Give each subscriber of a topic one range of it. Topics of equal size and subscribers get equal ranges."""
    ordered = sorted(members, key=lambda each: (each.instance_id is None, each.instance_id or each.member_id))
    drafts: list[_Draft] = [{} for _ in ordered]
    for topic_id, subscribers in (yield from _subscribers(ordered)).items():
        share, extra = divmod(counts[topic_id], len(subscribers))
        start = 0
        for place, number in enumerate(subscribers[: counts[topic_id]]):
            end = start + share + (place < extra)
            drafts[number][topic_id] = list(range(start, end))
            start = end
            yield 1
    return (yield from _finished(ordered, drafts))


def assign_uniform(members: Sequence[Subscriber], counts: Mapping[bytes, int]) -> Work[dict[str, Assignment]]:
    """Give all members equally many partitions, as far as their subscriptions allow, and move few."""
    ordered = sorted(members, key=lambda each: each.member_id)
    drafts, free = yield from _keep_previous(ordered, counts)
    if len({each.topics for each in ordered}) == 1:
        yield from _fill_quotas(drafts, free, sum(counts.values()))
    else:
        yield from _balance(drafts, free, counts, (yield from _subscribers(ordered)))
    return (yield from _finished(ordered, drafts))


ASSIGNORS: dict[str, Assignor] = {"uniform": assign_uniform, "range": assign_range}

_CLASS_NAMES = {
    f"org.apache.kafka.coordinator.group.assignor.{name.title()}Assignor": name for name in ASSIGNORS
}


def enabled(configured: Iterable[str]) -> list[str]:
    """Return the assignors that `group.consumer.assignors` names, the default first; all if it names none of ours."""
    names = [_CLASS_NAMES.get(name, name) for name in configured]
    return [name for name in names if name in ASSIGNORS] or list(ASSIGNORS)


def _subscribers(members: Sequence[Subscriber]) -> Work[dict[bytes, list[int]]]:
    """Return the numbers of each topic's subscribers, ascending."""
    found: dict[bytes, list[int]] = {}
    for number, member in enumerate(members):
        for topic_id in member.topics:
            found.setdefault(topic_id, []).append(number)
        yield 1 + len(member.topics) // 4
    return found


def _keep_previous(
    members: Sequence[Subscriber], counts: Mapping[bytes, int]
) -> Work[tuple[list[_Draft], dict[bytes, set[int]]]]:
    """Return the previous partitions that each member may keep, and the partitions that nobody keeps."""
    free: dict[bytes, set[int]] = {}
    for topic_id in sorted(counts):
        free[topic_id] = set(range(counts[topic_id]))
        yield 1 + counts[topic_id] // 20
    drafts: list[_Draft] = []
    for member in members:
        drafts.append(draft := {})
        for topic_id, partitions in member.previous.items():
            if topic_id in member.topics and (kept := free[topic_id] & partitions):
                free[topic_id] -= kept
                draft[topic_id] = sorted(kept)
            yield 1 + len(partitions) // 10
    return drafts, free


def _fill_quotas(drafts: list[_Draft], free: dict[bytes, set[int]], total: int) -> Work[None]:
    """Even out members with equal subscriptions. Those that have most keep the odd partitions, so fewest move."""
    loads = yield from _loads(drafts)
    share, extra = divmod(total, len(drafts))
    quotas = [share] * len(drafts)
    for number in sorted(range(len(drafts)), key=lambda each: loads[each] <= share)[:extra]:
        quotas[number] += 1
    for draft, load, quota in zip(drafts, loads, quotas, strict=True):
        for _ in range(load - quota):
            topic_id = next(reversed(draft))
            free[topic_id].add(_take_last(draft, topic_id))
            yield 1
    left = ((topic_id, partition) for topic_id, some in free.items() for partition in sorted(some))
    for draft, load, quota in zip(drafts, loads, quotas, strict=True):
        for number in range(1, quota - load + 1):
            topic_id, partition = next(left)
            draft.setdefault(topic_id, []).append(partition)
            if not number % _PARTITIONS_PER_COUNT:
                yield _PARTITIONS_PER_COUNT
        yield max(quota - load, 0) % _PARTITIONS_PER_COUNT


def _balance(
    drafts: list[_Draft],
    free: dict[bytes, set[int]],
    counts: Mapping[bytes, int],
    subscribers: dict[bytes, list[int]],
) -> Work[None]:
    """Even out members with different subscriptions. Topics with most partitions for each subscriber go first."""
    loads = yield from _loads(drafts)
    topics = sorted(subscribers, key=lambda t: (-counts[t] / len(subscribers[t]), len(subscribers[t]), t))
    for topic_id in topics:
        emptiest = sorted((loads[number], number) for number in subscribers[topic_id])
        for partition in sorted(free[topic_id]):
            _give(emptiest, drafts, loads, topic_id, partition)
            yield 1
        yield len(emptiest) // 2 + 1
    for _ in range(BALANCE_ROUNDS_MAX):
        moves = 0
        for topic_id in topics:
            moves += yield from _balance_topic(drafts, loads, topic_id, subscribers[topic_id])
        if not moves:
            return


def _balance_topic(
    drafts: list[_Draft], loads: list[int], topic_id: bytes, subscribers: list[int]
) -> Work[int]:
    """Move partitions of a topic from its fullest holder to its emptiest subscriber. Return how many moved."""
    emptiest = sorted((loads[number], number) for number in subscribers)
    fullest = sorted((-loads[number], number) for number in subscribers if topic_id in drafts[number])
    moves = 0
    while fullest and -fullest[0][0] > emptiest[0][0] + 1:
        _, giver = heapq.heappop(fullest)
        _give(emptiest, drafts, loads, topic_id, _take_last(drafts[giver], topic_id))
        loads[giver] -= 1
        if topic_id in drafts[giver]:
            heapq.heappush(fullest, (-loads[giver], giver))
        moves += 1
        yield 2
    yield len(subscribers) // 2 + 1
    return moves


def _give(
    emptiest: list[tuple[int, int]], drafts: list[_Draft], loads: list[int], topic_id: bytes, partition: int
) -> None:
    """Give a partition to the first member of a heap of loads and members' numbers."""
    number = emptiest[0][1]
    drafts[number].setdefault(topic_id, []).append(partition)
    loads[number] += 1
    heapq.heapreplace(emptiest, (loads[number], number))


def _take_last(draft: _Draft, topic_id: bytes) -> int:
    partition = draft[topic_id].pop()
    if not draft[topic_id]:
        del draft[topic_id]
    return partition


def _loads(drafts: list[_Draft]) -> Work[list[int]]:
    loads = []
    for draft in drafts:
        loads.append(sum(map(len, draft.values())))
        yield 1 + len(draft) // 20
    return loads


def _finished(members: Sequence[Subscriber], drafts: list[_Draft]) -> Work[dict[str, Assignment]]:
    assignments: dict[str, Assignment] = {}
    # Equal sets are one object, so that garbage collections stay short.
    shared: dict[frozenset[int], frozenset[int]] = {}
    for member, draft in zip(members, drafts, strict=True):
        sets = [shared.setdefault(some, some) for some in map(frozenset, draft.values())]
        assignments[member.member_id] = dict(zip(draft, sets, strict=True))
        yield 1 + len(draft)
    return assignments
