"""`Reminders`: a share coordinator's calls to the leaders whose stored states have records that wait for their letters.

Without them a new leader would open the share partition only for the group's next fetch.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from kbroker.cluster import features
from kbroker.cluster.state import ClusterState
from kbroker.cooperative import Job, JobGroup, Queue, Work, slices
from kbroker.coordination.calls import Calls
from kbroker.model import NO_BROKER, BrokerId
from kbroker.replication.replicas import Replicas
from kbroker.share.methods import RESUME_LETTERS
from kbroker.share.stored import ShareKey

# The time between two rounds of calls.
INTERVAL_SECONDS = 2.0
# Items of work that a share partition counts for: its leader may have to open it.
KEY_ITEMS = 10


class Reminders:
    """Has a timer only while there are such states."""

    def __init__(
        self,
        archiving: Callable[[], Iterable[ShareKey]],
        *,
        cluster: ClusterState,
        partitions: Replicas,
        calls: Calls,
        queue: Queue,
    ) -> None:
        self._archiving = archiving
        self._cluster = cluster
        self._partitions = partitions
        self._calls = calls
        self._jobs = JobGroup(queue)
        self._rounds: Job[None] | None = None

    def begin(self) -> None:
        """Make rounds until no stored state has such a record."""
        if self._rounds is None or self._rounds.ended:
            self._rounds = self._jobs.every(INTERVAL_SECONDS, self._round)

    def stop(self) -> None:
        """Make no more rounds."""
        self._jobs.cancel()

    def _round(self) -> Work[None]:
        if not (keys := list(self._archiving())):
            assert self._rounds is not None
            self._rounds.cancel()
        # A directory of Kafka may have such states while an older broker is registered.
        elif self._cluster.feature_level >= features.DEAD_LETTERS:
            yield from self._remind(keys)

    def _remind(self, keys: list[ShareKey]) -> Work[None]:
        for some in slices(keys, KEY_ITEMS):
            by_leader: dict[BrokerId, list[ShareKey]] = {}
            for key in some:
                view = self._partitions.view_of(key.topic_id, key.partition)
                if view is not None and view.leader != NO_BROKER:
                    by_leader.setdefault(view.leader, []).append(key)
            for leader, led in by_leader.items():
                self._calls.call(leader, RESUME_LETTERS, led, lambda _: None)
            yield KEY_ITEMS * len(some)
