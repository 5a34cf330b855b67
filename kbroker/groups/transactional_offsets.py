"""`TransactionalOffsets`: the offsets of one group that wait for the marker of their transaction. No clock, no log.

Takes records and markers in the order of the log, while a shard loads and while it serves. Of two offsets of a
partition the later record wins, whichever marker comes first: compaction keeps that one too.
"""

from __future__ import annotations

from collections.abc import Iterator

from kbroker.groups.committed_offsets import CommittedOffsets, PartitionKey
from kbroker.groups.events import Offset


class TransactionalOffsets:
    """The pending offsets by partition and producer."""

    __slots__ = ("_by_partition", "_by_producer")

    def __init__(self) -> None:
        # by producer id, in the order of their records. None: a later record counts already
        self._by_partition: dict[PartitionKey, dict[int, Offset | None]] = {}
        self._by_producer: dict[int, set[PartitionKey]] = {}

    def __bool__(self) -> bool:
        return bool(self._by_partition)

    def __contains__(self, partition: PartitionKey) -> bool:
        return partition in self._by_partition

    def all(self) -> Iterator[tuple[str, int, Offset]]:
        """Yield each offset that a commit of its transaction would store."""
        for (topic, partition), offsets in self._by_partition.items():
            for offset in offsets.values():
                if offset is not None:
                    yield topic, partition, offset

    def partitions(self) -> list[PartitionKey]:
        """Return the partitions that wait for a marker."""
        return list(self._by_partition)

    def producers(self) -> list[int]:
        """Return the producers whose marker is awaited."""
        return list(self._by_producer)

    def add(self, producer_id: int, partition: PartitionKey, offset: Offset) -> None:
        """Take the record of a transaction."""
        offsets = self._by_partition.setdefault(partition, {})
        offsets.pop(producer_id, None)
        offsets[producer_id] = offset
        self._by_producer.setdefault(producer_id, set()).add(partition)

    def overwrite(self, partition: PartitionKey) -> None:
        """Take the record of a plain commit."""
        if partition in self._by_partition:
            self._by_partition[partition] = dict.fromkeys(self._by_partition[partition])

    def remove(self, partition: PartitionKey) -> None:
        """Take a tombstone: no later marker brings the offset back."""
        for producer_id in self._by_partition.pop(partition, ()):
            self._by_producer[producer_id].discard(partition)

    def end(self, producer_id: int, commit_to: CommittedOffsets | None) -> None:
        """Take a marker: store the producer's offsets in `commit_to`, or drop them if that is None."""
        for partition in sorted(self._by_producer.pop(producer_id, ())):
            offsets = self._by_partition[partition]
            offset = offsets[producer_id]
            if commit_to is not None and offset is not None:
                commit_to.put(*partition, offset)
                for earlier in offsets:
                    if earlier == producer_id:
                        break
                    offsets[earlier] = None
            del offsets[producer_id]
            if not offsets:
                del self._by_partition[partition]
