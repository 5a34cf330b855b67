"""`MarkedLogs`: the logs of one cut at their leader, which compaction leaves alone until they are uploaded (rule B3)."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from kbroker.bucket.layout import Key
from kbroker.bucket.methods import Mark
from kbroker.replication.partition import Partition
from kbroker.seams import Clock, Timer


class MarkedLogs:
    """A log is marked from `add` until `release`, or until compaction has waited long enough."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._marked: dict[Key, tuple[Partition, Mark]] = {}
        self._waiting: dict[Key, tuple[Timer, Callable[[], None]]] = {}  # rounds of compaction

    def add(self, partition: Partition, mark: Mark) -> None:
        """Keep compaction from changing a log."""
        self._marked[mark.key] = partition, mark

    def get(self, key: Key) -> tuple[Partition, Mark] | None:
        """Return a partition with its mark; None if compaction may have changed it since the cut."""
        return self._marked.get(key)

    def when_free(self, partition: Partition, seconds: float, go_on: Callable[[], None]) -> None:
        """Call `go_on` once a log is not marked. Release it after `seconds`."""
        key = partition.topic_id, partition.tp.partition
        if key not in self._marked or self._marked[key][0] is not partition:
            return go_on()
        due = self._clock.monotonic() + seconds
        self._waiting[key] = self._clock.call_at(due, partial(self.release, key)), go_on

    def release(self, key: Key) -> None:
        """Let compaction change a log."""
        self._marked.pop(key, None)
        if (waiting := self._waiting.pop(key, None)) is not None:
            waiting[0].cancel()
            waiting[1]()

    def keep_only(self, keys: set[Key]) -> None:
        """Release all other logs."""
        for key in [each for each in self._marked if each not in keys]:
            self.release(key)
