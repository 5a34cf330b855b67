"""`Deliveries`: checks the records that a group's application gets, while the group's offsets are reset.

The check follows the committed records of `__consumer_offsets`. Each offset that a reset writes begins a new *replay* of
its partition. A member learns its replay from the offset that it fetches, and marks its commits with it. A member that
never gave the partition up therefore commits the mark of an earlier replay, even if the offsets look plausible.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from kbroker.cluster.names import GROUPS_TOPIC
from kbroker.groups.events import Offset
from kbroker.groups.records import OffsetEntry, read_record
from kbroker.protocol.records import RecordBatch, decode_records
from kbroker.replication.partition import Partition
from tests.sim.checks.replicas import ReplicaCheck
from tests.sim.world.scheduler import require

_MARK = "replay "


@dataclass
class Move:
    """A partition's part in a requested reset."""

    partition: int
    offset: int
    may_be_written: bool = True  # false once the coordinator has reported that it never writes the offset
    replaced: int | None = None  # the committed offset before the write, or -1; None until the write


@dataclass
class Replay:
    start: int = 0
    delivered: set[int] = field(default_factory=set)


class Deliveries:
    def __init__(self, replicas: ReplicaCheck, group: str, topic: str, partitions: int) -> None:
        self.group, self.topic, self.partitions = group, topic, range(partitions)
        self.committed: dict[int, int] = {}  # by partition, as in the log
        self.moves: list[Move] = []
        self._replays = {partition: [Replay()] for partition in self.partitions}
        self._histories = replicas.histories
        replicas.on_commit.append(self._committed)

    @staticmethod
    def mark(replay: int) -> str:
        """Return the metadata of a member's commit."""
        return f"{_MARK}{replay}"

    def end(self, partition: int) -> int:
        history = self._histories.get((self.topic, partition))
        return history.end if history else 0

    def replay(self, partition: int) -> int:
        """Return the number of a partition's current replay."""
        return len(self._replays[partition]) - 1

    def start_at_end(self, partition: int, end: int, *, had_offset: bool) -> None:
        """Excuse the records that a member skips because the group has no offset, as with Kafka."""
        self._require(not had_offset, "commit lost", partition, "a member has fetched no offset")
        first = self._replays[partition][0]
        first.start = max(first.start, end)

    def resume(self, partition: int, offset: int, metadata: str) -> int:
        """Return the replay of an offset that a member has fetched."""
        if metadata.startswith(_MARK):
            return int(metadata.removeprefix(_MARK))
        replays = self._replays[partition]
        return max((number for number, each in enumerate(replays) if each.start == offset), default=0)

    def deliver(self, partition: int, offset: int, replay: int) -> None:
        self._replays[partition][replay].delivered.add(offset)

    def check_complete(self) -> None:
        """Check a group without lag. It has got each record since the last reset, and skipped none before that."""
        for partition, replays in self._replays.items():
            for each in replays:
                end = self.end(partition) if each is replays[-1] else max(each.delivered, default=0)
                skipped = sorted(set(range(each.start, end)) - each.delivered)
                self._require(not skipped, "record skipped by a group", partition, f"{skipped}")

    def _require(self, holds: object, harm: str, partition: int, details: str) -> None:
        require(holds, f"{harm}: {self.group} in {self.topic}-{partition}: {details}")

    def _committed(self, partition: Partition, batch: RecordBatch) -> None:
        if partition.tp.topic != GROUPS_TOPIC or batch.is_control:
            return
        replays = list(map(self.replay, self.partitions))
        for record in decode_records(batch):
            entry = read_record(bytes(record.key), record.value and bytes(record.value))
            if isinstance(entry, OffsetEntry) and entry.group_id == self.group and entry.offset is not None:
                self._apply(entry.partition, entry.offset)
        if replays != list(map(self.replay, self.partitions)):
            # With `latest`, the rebalances of a reset would skip records in a partition without an offset.
            for each in self.partitions:
                self._require(each in self.committed, "reset beside a partition without an offset", each, "")

    def _apply(self, partition: int, written: Offset) -> None:
        before = self.committed.get(partition, -1)
        self.committed[partition] = written.offset
        if written.metadata.startswith(_MARK):
            is_current = written.metadata == self.mark(self.replay(partition))
            details = f"a member has committed {written.offset} of {written.metadata} over {before}"
            return self._require(is_current, "reset overwritten", partition, details)
        if (before, written.offset) == (-1, 0):  # committed before the first rebalance
            return None
        for move in reversed(self.moves):
            is_open = move.may_be_written and move.replaced is None
            if is_open and (move.partition, move.offset) == (partition, written.offset):
                move.replaced = before
                return self._replays[partition].append(Replay(written.offset))
        self._require(False, "offset written without a reset", partition, f"{written.offset} over {before}")
