"""`LostPartitions`: the partitions whose only replica came back empty."""

from __future__ import annotations

from uuid import UUID

from kbroker.cluster import commands as c
from kbroker.cluster.entities import Change, StateView
from kbroker.cluster.parts.backups import Backups
from kbroker.cluster.parts.part import Handlers
from kbroker.cluster.snapshot import Snapshot


class LostPartitions:
    """A `Part` of the cluster's state."""

    def __init__(self, state: StateView, backups: Backups) -> None:
        self._state = state
        self._backups = backups
        self._noted: dict[tuple[UUID, int], c.LostPartition] = {}
        self.handlers: Handlers = {c.NoteLostPartitions: self._note, c.AcceptLoss: self._accept}

    def listed(self) -> list[c.LostPartition]:
        """Return the lost partitions of the topics that still exist, sorted."""
        return sorted(each for each in self._noted.values() if each.topic_id in self._state.topics_by_id)

    def has(self, lost: c.LostPartition) -> bool:
        """Tell whether a loss is noted. Each start finds a folder missing until the partition gets a record."""
        noted = self._noted.get(lost[:2])
        return noted is not None and (noted.broker, noted.recovery_point) == (
            lost.broker,
            lost.recovery_point,
        )

    def write_to(self, saved: Snapshot) -> None:
        """Set the lost partitions of a new snapshot."""
        saved.lost_partitions = self.listed()

    def install(self, saved: Snapshot, change: Change) -> None:
        """Take the lost partitions of a snapshot."""
        self._noted = {each[:2]: each for each in saved.lost_partitions}

    def _note(self, command: c.NoteLostPartitions, change: Change) -> None:
        for lost in command.partitions:
            # A second start on an empty directory must not hide the point that has the records.
            earlier = self._noted.get(lost[:2])
            if (
                earlier is None
                or earlier.is_accepted
                or not self._backups.progress.may_have(earlier.url, earlier.point)
            ):
                self._noted[lost[:2]] = lost
            else:
                self._noted[lost[:2]] = earlier._replace(
                    broker=lost.broker, recovery_point=lost.recovery_point
                )

    def _accept(self, command: c.AcceptLoss, change: Change) -> None:
        accepted = set(command.topics)
        for each in self.listed():
            if each.topic_id in accepted:
                self._noted[each[:2]] = each._replace(is_accepted=True)
