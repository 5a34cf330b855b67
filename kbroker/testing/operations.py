"""`Operations`: what every kind of test broker does with topics, records and offsets, on top of `kbroker.client`.

The operations run in the broker process, where a test's patches cannot reach them, so their arguments and results are
JSON values or records. The client decides where each request goes and whether it is retried. `Runner` provides that
client, and converts its errors.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncGenerator, Collection, Mapping
from contextlib import aclosing
from functools import partial

from kbroker.client.admin import topic_changes, topics_and_configs
from kbroker.client.admin.isolation import READ_COMMITTED, READ_UNCOMMITTED, level_of
from kbroker.client.admin.topics_and_configs import EARLIEST, GROUP, LATEST, offsets_at
from kbroker.client.cluster import PAUSE_SECONDS
from kbroker.client.consuming.fetching import read_partition
from kbroker.client.errors import raise_error, raise_first
from kbroker.client.tasks import all_of
from kbroker.errors import ErrorCode
from kbroker.protocol.messages.metadata import MetadataRequest, MetadataResponseTopic
from kbroker.protocol.record import Record
from kbroker.protocol.records import RecordBatch, decode_records
from kbroker.testing.client import Client
from kbroker.testing.isolation import Bookmark, first_offset
from kbroker.testing.messages import CALL_SECONDS_MAX, NOW, Hidden, Page, Stored

FETCH_BYTES = 1 << 20
REMOTE_SECONDS_MAX = CALL_SECONDS_MAX  # the longest wait for tiered records
PEEK_BYTES = 16 << 10  # the fetch size of `has_records`, which runs at every check and needs only one record
HIDDEN_SHOWN_MAX = 3  # the number of partitions for which a message names the open transaction

Leaders = dict[int, int]  # the broker id of each partition's leader in one topic, or -1


class Operations:
    """The operations of one client. Those on a topic raise KeyError if the topic or the partition does not exist."""

    def __init__(self, client: Client) -> None:
        self.client = client

    # -- Topics

    async def topics(self, node: int | None = None) -> list[str]:
        """Return the sorted names of all topics but the internal ones, as the broker `node` or any broker knows them."""
        if node is None:
            response = await self.client.metadata(None)
        else:
            response = await (await self.client.broker(node)).ask(MetadataRequest(topics=None))
        return sorted(each.name or "" for each in response.topics if not each.is_internal)

    async def topic_ids(self, names: list[str]) -> dict[str, str]:
        """Return the id of each of these topics that exists, in hex. All ids are zero before Kafka 2.8."""
        return {name: _id_of(topic) for name, topic in (await self._existing(names)).items()}

    async def create_topic(self, name: str, partitions: int, config: Mapping[str, str], factor: int) -> None:
        """Create a topic with the replication factor `factor`."""
        configs = _without_units(config)
        await topic_changes.create_topic(
            self.client, name, partitions=partitions, replicas=factor, configs=configs, awaits_leaders=False
        )

    async def id_if_led(self, name: str) -> str | None:
        """Return a topic's id in hex, or None until the topic exists and each of its partitions has a leader."""
        [topic] = (await self.client.metadata([name])).topics
        if min((each.leader_id for each in topic.partitions), default=-1) < 0:
            return None
        # Apache Kafka lists a leader before it has opened the partition, so wait until each leader responds.
        await self.offsets(name, range(len(topic.partitions)), LATEST)
        return _id_of(topic)

    async def delete_topics(self, names: list[str]) -> None:
        """Delete topics, and raise the first error."""
        raise_first((await topic_changes.delete_topics(self.client, names)).values())

    async def locate(self, topic: str, only: int | None = None) -> tuple[str, Leaders]:
        """Return a topic's id, and the leaders of its partitions in order, or only of partition `only`."""
        if (found := (await self._existing([topic])).get(topic)) is None:
            raise KeyError(f"there is no topic {topic!r}")
        leaders = dict(sorted((each.partition_index, each.leader_id) for each in found.partitions))
        if only is not None and only not in leaders:
            raise KeyError(f"topic {topic!r} has no partition {only}")
        return _id_of(found), leaders if only is None else {only: leaders[only]}

    async def _existing(self, names: list[str]) -> dict[str, MetadataResponseTopic]:
        async def ask() -> dict[str, MetadataResponseTopic]:
            listed = (await self.client.metadata(names)).topics
            missing = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
            found = {each.name or "": each for each in listed if each.error_code != missing}
            for topic in found.values():
                raise_error(topic)
            return found

        return await self.client.retry(ask)

    # -- Records

    async def append(
        self, topic: str, partition: int | None, partitioner: str, records: list[Record]
    ) -> Stored:
        """Produce records that share one key."""
        from kbroker.client.producing.partitioners import partition_of
        from kbroker.testing import seeding

        _, leaders = await self.locate(topic, partition)
        if partition is None:
            key = records[0].key
            partition = 0 if key is None else partition_of(key, len(leaders), partitioner)
        if records[0].timestamp == NOW:
            now_ms = time.time_ns() // 1_000_000
            records = [Record(each.offset, now_ms, *each[2:]) for each in records]
        return partition, await seeding.append(self.client, topic, partition, records)

    async def records(
        self, topic: str, partition: int | None, isolation: str, since: Bookmark | None
    ) -> AsyncGenerator[Page]:
        """Yield the records that a consumer can read now, from the bookmark on."""
        level = level_of(isolation)
        topic_id, leaders = await self.locate(topic, partition)
        starts, ends = await self.ranges(topic, leaders, level)
        for index in leaders:
            first = max(starts[index], first_offset(since, topic_id, index))
            async for page in self._pages(topic, index, first, ends[index], level, FETCH_BYTES):
                yield index, page

    async def hidden(self, topic: str, partition: int | None, since: Bookmark | None) -> list[Hidden]:
        """Return the partitions in which an open transaction hides records after the bookmark."""
        topic_id, leaders = await self.locate(topic, partition)
        # The ends are read first, so that a record that arrives between the two requests does not seem hidden.
        ends = await self.offsets(topic, leaders, LATEST)
        stable = await self.offsets(topic, leaders, LATEST, READ_COMMITTED)
        return [
            (index, stable[index], ends[index])
            for index in leaders
            if max(first_offset(since, topic_id, index), stable[index]) < ends[index]
        ]

    async def describe_hidden(self, topic: str, hidden: list[Hidden]) -> str:
        """Return a sentence for each of the first partitions in `hidden`, which names the open transaction."""
        from kbroker.client.monitoring.open_transactions import Hold, holds

        shown = hidden[:HIDDEN_SHOWN_MAX]
        found = await holds(self.client, {(topic, index): end for index, _, end in shown})
        return " ".join(
            f"Partition {index} of {topic!r} has records from offset {stable} on that are hidden by "
            f"{found.get((topic, index), Hold(stable, None)).name}."
            for index, stable, _ in shown
        )

    async def has_records(self, topic: str, index: int, offset: int, end: int) -> bool:
        """Return whether a read_committed consumer gets a record from `offset` up to `end`."""
        async with aclosing(self._pages(topic, index, offset, end, READ_COMMITTED, PEEK_BYTES)) as pages:
            async for page in pages:
                if page:
                    return True
        return False

    async def _pages(
        self, topic: str, index: int, offset: int, end: int, level: int, size: int
    ) -> AsyncGenerator[list[Record]]:
        """Yield the records of each Fetch that makes progress. There are none if it has only markers or aborted records."""

        async def read() -> tuple[list[RecordBatch], set[int]]:
            result = await read_partition(
                self.client,
                (topic, index),
                offset,
                size,
                remote_seconds_max=REMOTE_SECONDS_MAX,
                isolation=level,
            )
            return result.split()

        while offset < end:
            batches, aborted = await self.client.once_known(partial(self.client.retry, read))
            if not batches:  # a new leader's high watermark has not reached `end` yet
                await asyncio.sleep(PAUSE_SECONDS)
                continue
            kept = (each for each in batches if not each.is_control and each.base_offset not in aborted)
            yield [each for batch in kept for each in decode_records(batch) if offset <= each.offset < end]
            offset = batches[-1].next_offset

    # -- The offsets of partitions

    async def ends(self, topic: str, partition: int | None, isolation: str) -> Bookmark:
        """Return the offsets at which `records` would stop now. They are 0 for the partitions that it would skip."""
        self.client.disable_retries()  # the wait that calls this has its own timeout
        topic_id, leaders = await self.locate(topic, partition)
        found = await self.offsets(topic, leaders, LATEST, level_of(isolation))
        return topic_id, [0] * (partition or 0) + [found[index] for index in leaders]

    async def bookmarks(self, names: list[str]) -> dict[str, Bookmark]:
        """Return the id and the end offsets of each of these topics that exists."""
        topics = await self._existing(names)
        tps = {name: [(name, at) for at in range(len(each.partitions))] for name, each in topics.items()}
        ends = await self._offsets_at({tp: LATEST for some in tps.values() for tp in some}, READ_UNCOMMITTED)
        return {name: (_id_of(each), [ends[tp] for tp in tps[name]]) for name, each in topics.items()}

    async def offsets(
        self, topic: str, indexes: Collection[int], when: int, level: int = READ_UNCOMMITTED
    ) -> dict[int, int]:
        """Return the EARLIEST or LATEST offset of each of these partitions."""
        found = await self._offsets_at({(topic, index): when for index in indexes}, level)
        return {index: offset for (_, index), offset in found.items()}

    async def ranges(
        self, topic: str, indexes: Collection[int], level: int = READ_UNCOMMITTED
    ) -> list[dict[int, int]]:
        """Return the start offsets and the end offsets of these partitions."""
        return await all_of(self.offsets(topic, indexes, when, level) for when in (EARLIEST, LATEST))

    async def _offsets_at(self, wanted: dict[tuple[str, int], int], level: int) -> dict[tuple[str, int], int]:
        found = await self.client.once_known(partial(offsets_at, self.client, wanted, isolation=level))
        return {tp: each.offset for tp, each in found.items()}

    # -- Groups. Their modules are imported on first use, because many test runs do not need them.

    async def committed(self, group: str) -> list[tuple[str, int, int]]:
        """Return a group's committed offsets, or a share group's start offsets, as (topic, partition, offset) tuples."""
        from kbroker.client.admin import groups

        return sorted((*tp, each.offset) for tp, each in (await groups.committed(self.client, group)).items())

    async def positions(
        self, group: str, topic: str, indexes: Collection[int]
    ) -> dict[int, tuple[int, int | None]]:
        """Return a group's offset in those of the partitions that have one, with the lag if the coordinator reports it.

        Only a share group has such a lag, which excludes the processed records after its start offset.
        """
        from kbroker.client.admin import groups, share_offsets

        committed = await groups.committed(self.client, group, [(topic, index) for index in indexes])
        if committed or not await share_offsets.is_share_group(self.client, group):
            return {index: (each.offset, None) for (_, index), each in committed.items()}
        return {
            index: (each.offset, each.lag)
            for (name, index), each in (await share_offsets.start_offsets(self.client, group)).items()
            if name == topic and index in indexes and each.offset is not None
        }

    async def lag(self, group: str, topic: str, partition: int | None) -> int:
        """Return a group's lag in a topic, or in one partition."""
        _, leaders = await self.locate(topic, partition)
        positions = await self.positions(group, topic, leaders)
        reported = {index: lag for index, (_, lag) in positions.items() if lag is not None}
        asked = {EARLIEST: leaders.keys() - positions.keys(), LATEST: leaders.keys() - reported.keys()}
        starts, ends = await all_of(self.offsets(topic, indexes, when) for when, indexes in asked.items())
        starts |= {index: offset for index, (offset, _) in positions.items()}
        return sum(reported.values()) + sum(max(end - starts[index], 0) for index, end in ends.items())

    async def configure_group(self, group: str, config: Mapping[str, str | None]) -> dict[str, str]:
        """Set or unset configs of a group. Return the values that were set, without units."""
        setting = _without_units({name: text for name, text in config.items() if text is not None})
        await topics_and_configs.alter_configs(
            self.client, GROUP, group, setting=setting, deleting=config.keys() - setting.keys()
        )
        return setting


def _without_units(config: Mapping[str, str]) -> dict[str, str]:
    if not config:  # most topics have none, and the import takes as long as two short tests
        return {}
    from kbroker.config.units import without_units

    return without_units(config)


def _id_of(topic: MetadataResponseTopic) -> str:
    return bytes(topic.topic_id).hex()
