"""`TransactionalOffsets`: the offsets of one group that wait for the marker of their transaction.

Records and markers must be applied in log order, both during and after loading. If a partition has two offsets, the
later record wins regardless of marker order, because compaction also keeps the later record.
"""

from __future__ import annotations

from collections.abc import Iterator

from kbroker.groups.committed_offsets import CommittedOffsets
from kbroker.groups.events import Offset
from kbroker.model import PartitionKey


class TransactionalOffsets:
    """The pending offsets by partition and producer."""

    __slots__ = ("_by_partition", "_by_producer")

    def __init__(self) -> None:
        # Each partition's pending offsets by producer id, in log order. An offset is None once a later record has taken
        # effect.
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
        """Return the partitions that have an offset in an open transaction."""
        return list(self._by_partition)

    def producers(self) -> list[int]:
        """Return the ids of the producers whose transactions are open."""
        return list(self._by_producer)

    def add(self, producer_id: int, partition: PartitionKey, offset: Offset) -> None:
        """Add an offset that a producer committed in a transaction."""
        offsets = self._by_partition.setdefault(partition, {})
        offsets.pop(producer_id, None)
        offsets[producer_id] = offset
        self._by_producer.setdefault(producer_id, set()).add(partition)

    def overwrite(self, partition: PartitionKey) -> None:
        """Record a non-transactional commit, which supersedes the partition's pending transactional offsets."""
        if partition in self._by_partition:
            self._by_partition[partition] = dict.fromkeys(self._by_partition[partition])

    def remove(self, partition: PartitionKey) -> None:
        """Drop a partition's pending offsets because of a tombstone, so that no later marker restores them."""
        for producer_id in self._by_partition.pop(partition, ()):
            self._by_producer[producer_id].discard(partition)

    def end(self, producer_id: int, commit_to: CommittedOffsets | None) -> None:
        """Apply a transaction marker: store the producer's offsets in `commit_to`, or drop them if `commit_to` is None."""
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
