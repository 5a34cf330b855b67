"""Finds the oldest unread record of many groups within a `Budget`, without joining a group.

Each record costs a Fetch request, and a cluster may have thousands of committed offsets with some lag. The size of a lag
does not show which of them matter, because a healthy group on a busy topic lags more than a blocked group on a quiet one.
So each leader is asked in two stages:

1. One ListOffsets request finds the first recent record of every partition. A group whose offset has reached that record
   is *recent*: all that it has left to read was written later. This needs only DESCRIBE, and covers all groups at once.
2. The reads go to the other offsets first. Every group gets one read before any group gets a second, and assigned
   partitions come before the others. Recent offsets get the reads that are left.

A broker sends a batch whole, however large it is. So a response is dropped as soon as its first record is known, and the
reads stop once the budget's bytes have arrived. Each leader first gets one Fetch at a time. To save round trips, that
number doubles while the remaining budget has room for as many responses of the largest size so far.

One more ListOffsets request gets the log start offsets, from which the reads begin. It also covers the offsets that are
neither recent nor read, so that deleted records are noticed without the READ permission and beyond the budget's reads.

Leaders are independent, so one that hangs costs only its own partitions. Metadata reports which topics the user may
read, so the other topics cause no denials in the audit log. No failure is raised: the result just omits the offset.
"""

from __future__ import annotations

import asyncio
from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from contextlib import aclosing, suppress
from typing import NamedTuple

from kbroker.client.admin.isolation import READ_COMMITTED
from kbroker.client.admin.topics_and_configs import EARLIEST, LATEST, is_denied, known_offsets, offsets_at
from kbroker.client.cluster import Cluster
from kbroker.client.consuming.log_reader import Bounds, LogReader
from kbroker.client.decoding.records import RecordDecoder
from kbroker.client.errors import ClientError
from kbroker.client.search.browsing import Browser, Entry
from kbroker.client.tasks import all_of
from kbroker.errors import ErrorCode, KafkaError
from kbroker.model import PartitionKey
from kbroker.security.acls import Operation

# The maximum bytes per Fetch. The broker always returns the first batch in full, and that is usually all that is needed.
FETCH_BYTES = 4 << 10
# With at most this many offsets to read from a leader, the ListOffsets request that prioritizes the reads is
# skipped, because the order of so few reads rarely matters. It is still sent if the budget or a missing READ permission
# rules out some of the reads.
UNSORTED_READS_MAX = 8
# The default limit on the bytes fetched from one leader. The response that reaches the limit is still used.
BYTES_PER_BROKER = 16 << 20
# The maximum number of concurrent reads from one leader, and so of the responses by which it can exceed that limit.
READS_AT_ONCE_MAX = 16

Spot = tuple[PartitionKey, int]  # a partition and a committed offset in it


class Budget(NamedTuple):
    """The limits on the time, Fetch requests and bytes for finding the groups' oldest unread records."""

    seconds: float
    reads_per_broker: int
    reads_recent: bool = True  # if False, skip offsets whose unread records are known to be recent
    bytes_per_broker: int = BYTES_PER_BROKER


class Wanted(NamedTuple):
    """A group's committed offset in a partition in which the group has lag."""

    group: str
    has_member: bool  # whether the partition is assigned
    spot: Spot
    end: int


class Unread(NamedTuple):
    """The first record at or after a committed offset."""

    offset: int | None  # None if only transaction markers and aborted records follow
    timestamp: int = -1
    entry: Entry | None = None  # the record itself, only with `keep_records`


class Lookup(NamedTuple):
    """The groups' oldest unread records, as far as they were found within the `Budget`."""

    unread: dict[Spot, Unread]
    recent: set[Spot]
    unreadable: set[str]  # topics for which the user has no READ permission
    empty: set[PartitionKey]  # partitions without a committed offset whose records have all been deleted
    starts: dict[
        PartitionKey, int
    ]  # log start offsets. A partition may be missing if its groups are all recent


async def look_up(
    cluster: Cluster,
    wanted: Sequence[Wanted],
    budget: Budget,
    recent_ms: range,
    *,
    uncommitted: Mapping[PartitionKey, int],
    keep_records: bool = False,
) -> Lookup:
    """Fetch the first record at or after each committed offset in `wanted`.

    `recent_ms` is the range of timestamps that count as recent. `uncommitted` has the end offsets of partitions in which a
    group has no committed offset. Those partitions are only checked for being empty.
    """
    found = Lookup({}, set(), set(), set(), {})
    topics = {each.spot[0][0] for each in wanted} | {topic for topic, _ in uncommitted}
    if not topics:
        return found

    unfinished: dict[int, list[Wanted]] = {}  # by leader

    async def ask_leader(leader: int) -> None:
        own = unfinished[leader]
        readable = [each for each in own if each.spot[0][0] not in found.unreadable]
        if len(own) > min(UNSORTED_READS_MAX, budget.reads_per_broker, len(readable)):
            try:
                async with asyncio.timeout(budget.seconds / 2):
                    found.recent.update(await _recent(cluster, own, recent_ms))
            except TimeoutError:  # a timestamp lookup may be waiting for tiered storage
                await cluster.disconnect(leader)
        useful = (each for each in readable if budget.reads_recent or each.spot not in found.recent)
        chosen = _by_urgency(useful, found.recent)[: budget.reads_per_broker]
        with suppress(KafkaError, ClientError):
            tps = {tp for tp in uncommitted if cluster.known_leader(tp) == leader}
            tps.update(each.spot[0] for each in own if each.spot not in found.recent)
            ends = {each.spot[0]: each.end for each in chosen}
            starts, stables = await all_of(
                [
                    known_offsets(cluster, tps | ends.keys(), EARLIEST),
                    known_offsets(cluster, ends, LATEST, isolation=READ_COMMITTED),
                ]
            )
            found.starts.update(starts)
            found.empty.update(
                tp for tp in starts.keys() & uncommitted.keys() if starts[tp] >= uncommitted[tp]
            )
            readers = _readers(cluster, starts, stables, ends)
            await read_all(leader, readers, [each.spot for each in chosen])
        del unfinished[leader]

    async def read_all(leader: int, readers: Mapping[str, LogReader], spots: list[Spot]) -> None:
        bytes_left, at_once = budget.bytes_per_broker, 1
        sizes: dict[Spot, int] = {}

        async def read(spot: Spot, bytes_max: int) -> None:
            sizes[spot] = await _read(readers, spot, found, bytes_max, keep_records)

        while spots and bytes_left > 0:
            portion, spots = spots[:at_once], spots[at_once:]
            try:
                # Limit each read except the last to half of the budget, so that a read which waits for tiered storage
                # leaves time for the reads after it.
                async with asyncio.timeout(budget.seconds / 2 if spots or len(portion) > 1 else None):
                    await all_of(read(spot, bytes_left // len(portion)) for spot in portion)
            except TimeoutError:
                await cluster.disconnect(leader)
                # Responses arrive in order, so the first unfinished read may have delayed the others.
                spots[:0] = [spot for spot in portion if spot not in sizes][1:]
            bytes_left = budget.bytes_per_broker - sum(sizes.values())
            room = bytes_left // max([1, *sizes.values()])
            at_once = max(1, min(2 * at_once, READS_AT_ONCE_MAX, room))

    with suppress(TimeoutError, KafkaError, ClientError):
        async with asyncio.timeout(budget.seconds):
            found.unreadable.update(await _unreadable(cluster, topics))
            unfinished |= {node: [] for node in map(cluster.known_leader, uncommitted) if node is not None}
            for each in wanted:
                if (leader := cluster.known_leader(each.spot[0])) is not None:
                    unfinished.setdefault(leader, []).append(each)
            await all_of(map(ask_leader, list(unfinished)))
    await all_of(map(cluster.disconnect, unfinished))
    return found


async def _unreadable(cluster: Cluster, topics: set[str]) -> list[str]:
    """Return the topics that the user may not read."""
    return [
        topic.name or ""
        for topic in (await cluster.metadata(sorted(topics), operations=True)).topics
        if is_denied(topic, Operation.READ)
    ]


async def _recent(cluster: Cluster, wanted: Sequence[Wanted], recent_ms: range) -> list[Spot]:
    """Return the committed offsets that are at or after their partition's first recent record.

    A partition is omitted if that record's timestamp is too far in the future to say anything about its age.
    """
    try:
        firsts = await offsets_at(cluster, {each.spot[0]: recent_ms.start for each in wanted})
    except (KafkaError, ClientError):
        return []
    starts = {tp: first.offset for tp, first in firsts.items() if first.timestamp in recent_ms}
    spots = (each.spot for each in wanted)
    return [(tp, offset) for tp, offset in spots if tp in starts and offset >= starts[tp]]


def _by_urgency(wanted: Iterable[Wanted], recent: set[Spot]) -> list[Wanted]:
    """Return one entry for each distinct committed offset, in the order in which they should be read."""
    turns: Counter[str] = Counter()
    ranked = []
    for each in sorted(
        wanted, key=lambda each: (each.spot in recent, not each.has_member, each.spot[1] - each.end)
    ):
        turn = turns[each.group]
        turns[each.group] += 1
        ranked.append(((each.spot in recent, turn > 0, not each.has_member, turn), each))
    ranked.sort(key=lambda pair: pair[0])
    return list({each.spot: each for _, each in ranked}.values())


def _readers(
    cluster: Cluster,
    starts: Mapping[PartitionKey, int],
    stables: Mapping[PartitionKey, int],
    ends: Mapping[PartitionKey, int],
) -> dict[str, LogReader]:
    """Return a `LogReader` for each topic in `stables`. `LogReader.open` would send three requests per topic."""
    bounds: dict[str, dict[int, Bounds]] = defaultdict(dict)
    for tp in starts.keys() & stables.keys():
        bounds[tp[0]][tp[1]] = Bounds(starts[tp], min(stables[tp], ends[tp]), ends[tp])
    return {topic: LogReader(cluster, topic, own, fetch_bytes=FETCH_BYTES) for topic, own in bounds.items()}


async def _read(
    readers: Mapping[str, LogReader], spot: Spot, found: Lookup, bytes_max: int, keep_records: bool
) -> int:
    """Fetch the first record at or after a committed offset, store it in `found`, and return the bytes fetched.

    Gives up after fetching `bytes_max` without finding a record.
    """
    (topic, partition), offset = spot
    if topic not in readers or partition not in readers[topic].bounds or topic in found.unreadable:
        return 0
    reader, size = readers[topic], 0
    start, _, end = reader.bounds[partition]
    try:
        async with aclosing(reader.forwards(partition, range(max(offset, start), end))) as stretches:
            async for stretch in stretches:
                if stretch.damage is not None:  # the age of the first unread record is unknown
                    return size
                size += sum(batch.size for batch, _ in stretch.batches)
                if entry := next(Browser(reader).entries_of(partition, stretch), None):
                    kept = entry.cut(RecordDecoder(topic)) if keep_records else None
                    found.unread[spot] = Unread(entry.record.offset, entry.record.timestamp, kept)
                    return size
                if size >= bytes_max and stretch.offsets.stop < end:
                    return size
        found.unread[spot] = Unread(None)
    except (KafkaError, ClientError) as error:
        if isinstance(error, KafkaError) and error.code is ErrorCode.TOPIC_AUTHORIZATION_FAILED:
            found.unreadable.add(topic)
    return size
