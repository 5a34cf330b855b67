"""Lookups for `group resend`: the record at an offset, and the groups that read a topic."""

from __future__ import annotations

from collections.abc import Collection
from contextlib import aclosing

from kbroker.client.admin.groups import list_groups
from kbroker.client.cluster import Cluster
from kbroker.client.consuming.log_reader import Kind, LogReader
from kbroker.client.progress.group_offsets import readers_of
from kbroker.client.resending.receipts import open_reader
from kbroker.client.search.browsing import Browser, Entry

# The Fetch size is small, because the failed records may be far apart and then need one response each.
FETCH_BYTES = 64 << 10


class Records:
    """Reads single records by offset. The last Fetch response is cached, so reading ascending offsets is cheap."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._readers: dict[tuple[str, int], LogReader] = {}
        self._kept: tuple[str, int, range] = ("", 0, range(0))
        self._entries: dict[int, Entry] = {}

    async def at(self, topic: str, partition: int, offset: int) -> Entry | None:
        """Return the record at an offset, even if it is aborted.

        Return None if there is no readable record at that offset.
        """
        if (topic, partition) != self._kept[:2] or offset not in self._kept[2]:
            await self._fetch(topic, partition, offset)
        return self._entries.get(offset)

    async def _fetch(self, topic: str, partition: int, offset: int) -> None:
        reader = self._readers.get((topic, partition))
        if reader is None:
            reader = await open_reader(self._cluster, topic, [partition], fetch_bytes=FETCH_BYTES)
            self._readers[topic, partition] = reader
        self._kept, self._entries = (topic, partition, range(0)), {}
        start, _, end = reader.bounds[partition]
        if start <= offset < end:
            async with aclosing(reader.forwards(partition, range(offset, end))) as stretches:
                stretch = await anext(stretches)
            self._kept = topic, partition, stretch.offsets
            for entry in Browser(reader, as_stored=True).entries_of(partition, stretch):
                if entry.kind is not Kind.MARKER and not entry.note:
                    self._entries[entry.record.offset] = entry


async def groups_reading(
    cluster: Cluster, topics: Collection[str], seconds: float | None
) -> tuple[dict[str, set[str]], bool]:
    """Return the groups with offsets or assignments in each topic, and whether all groups were described in time."""
    readers, is_complete = await readers_of(cluster, await list_groups(cluster), topics, seconds)
    return {topic: {each.described.group_id for each in of} for topic, of in readers.items()}, is_complete
