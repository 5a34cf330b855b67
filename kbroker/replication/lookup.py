"""`PartitionLookup`: finds the partition that a Produce or Fetch request names.

`Replicas` owns the partitions, but it is not compiled, and a call into it takes a noticeable part of a small request's
time. This class is compiled. It takes a partition that this broker leads directly from the table of `Replicas`, and
leaves all other cases to `Replicas.hosted`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from kbroker.replication.partition import Partition

if TYPE_CHECKING:
    from kbroker.replication.replicas import Replicas


class PartitionLookup:
    """Looks partitions up either by topic name or by topic id."""

    __slots__ = ("_open", "_replicas")

    def __init__(self, replicas: Replicas, *, by_id: bool) -> None:
        self._replicas = replicas
        self._open: dict[tuple[str | bytes, int], Partition] = replicas.open_partitions(by_id=by_id)

    def hosted(self, topic: str | bytes, index: int) -> Partition:
        """Return a partition, or raise KafkaError, as `Replicas.hosted` does."""
        partition = self._open.get((topic, index))
        if partition is not None and partition.is_leader and partition.gone is None:
            return partition
        return self._replicas.hosted(topic, index)
