"""`Deletions`: a broker that is short of space asks the leaders to move log starts, and does so as a leader.

Followers take a log start over as after DeleteRecords, so all replicas keep the same records.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from typing import NamedTuple
from uuid import UUID

from kbroker.config import TopicConfig
from kbroker.coordination.calls import Calls, Method
from kbroker.errors import KafkaError
from kbroker.model import BrokerId
from kbroker.observe import logs
from kbroker.replication.partition import Partition
from kbroker.replication.replicas import Replicas
from kbroker.storage.retention import Old

logger = logs.get_logger("replication")


class Deletion(NamedTuple):
    """The log start that a replica asks its leader for."""

    topic: str
    topic_id: UUID
    partition: int
    leader_epoch: int
    start: int
    due_ms: int  # the records have their minimum age from this time on; the leader's clock must agree


# The request has the broker that is short of space. The answer tells for each deletion whether it was accepted.
DELETE_OLDEST = Method(13, tuple[int, list[Deletion]], list[bool])

# A partition whose deletion was refused is left out for so long, so that it does not hold up the others.
REFUSED_SECONDS = 5.0
# The partitions of a leader are left out while its answer takes longer than this.
ANSWER_SECONDS = 2.0


def may_lose_records(topic: str, config: TopicConfig) -> bool:
    """Tell whether a topic's records may go before their time. Two underscores begin the names of internal topics."""
    return (
        config.cleanup_policy == {"delete"}
        and config.retention_ms >= 0
        and config.state.is_writable
        and not config.kbroker_retention_suspended
        and not topic.startswith("__")
        and topic != "_schemas"
    )


class Deletions:
    """Both ends of the call DELETE_OLDEST."""

    def __init__(self, node_id: int, partitions: Replicas, calls: Calls) -> None:
        self.deleted_records = 0  # as a leader
        self.is_serving = False
        self._node_id = node_id
        self._partitions = partitions
        self._clock = partitions.directory.clock
        self._calls = calls
        self._asked_at: dict[BrokerId, float] = {}  # leaders that have not answered yet
        self._refused_until: dict[tuple[UUID, int], float] = {}
        calls.serve(DELETE_OLDEST, self._serve)

    # -- the broker that is short of space

    def can_ask(self, partition: Partition) -> bool:
        """Tell whether a partition's leader answers, and has not refused a deletion in it lately."""
        now, key = self._clock.monotonic(), (partition.topic_id, partition.tp.partition)
        is_silent = now - self._asked_at.get(partition.leader, now) > ANSWER_SECONDS
        return not is_silent and self._refused_until.get(key, now) <= now

    def ask(self, chosen: Mapping[Partition, Old], *, now_ms: int, age_ms_min: int) -> None:
        """Ask the leaders to delete up to these segments."""
        now = self._clock.monotonic()
        self._refused_until = {key: until for key, until in self._refused_until.items() if until > now}
        by_leader: dict[BrokerId, list[Deletion]] = {}
        for partition, old in chosen.items():
            (topic, index), due_ms = partition.tp, now_ms - old.age_ms + age_ms_min
            deletion = Deletion(topic, partition.topic_id, index, partition.leader_epoch, old.end, due_ms)
            by_leader.setdefault(partition.leader, []).append(deletion)
        for leader, deletions in sorted(by_leader.items()):
            self._asked_at.setdefault(leader, now)
            answered = partial(self._answered, leader, deletions)
            self._calls.call(leader, DELETE_OLDEST, (self._node_id, deletions), answered)

    def _answered(self, leader: BrokerId, deletions: list[Deletion], accepted: list[bool] | None) -> None:
        self._asked_at.pop(leader, None)
        for each, is_accepted in zip(deletions, accepted or [False] * len(deletions), strict=False):
            if not is_accepted:
                self._refused_until[each.topic_id, each.partition] = self._clock.monotonic() + REFUSED_SECONDS

    def was_refused(self, partition: Partition) -> bool:
        """Tell whether the leader has refused the last deletion in a partition, or has not answered in time."""
        return (partition.topic_id, partition.tp.partition) in self._refused_until

    # -- the leader

    def _serve(self, request: tuple[int, list[Deletion]], answer: Callable[[list[bool]], None]) -> None:
        broker, deletions = request
        answer([self.is_serving and self._delete(each, broker) for each in deletions] or [True])

    def _delete(self, asked: Deletion, broker: int) -> bool:
        partition = self._partitions.if_open(asked.topic, asked.partition)
        if (
            partition is None
            or (partition.topic_id, partition.leader_epoch) != (asked.topic_id, asked.leader_epoch)
            or not may_lose_records(asked.topic, partition.config)
            or self._clock.wall_ms() < asked.due_ms
        ):
            return False
        records = asked.start - partition.log.start
        if records > 0:
            try:
                partition.delete_records(asked.start, lambda start, error: None)  # the log reports errors
            except KafkaError:
                return False
            self.deleted_records += records
            logger.info(
                "records deleted for disk space",
                partition=str(partition.tp),
                records=records,
                start=asked.start,
                for_broker=broker,
            )
        return True
