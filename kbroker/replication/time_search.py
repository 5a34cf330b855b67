"""`TimeSearches`: runs searches by time in the logs of leaders, for ListOffsets and for share groups.

A search that is not over after one step takes turns with the others, and threads do its reads from the disk.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from kbroker.cooperative import Job, Pace, Places, Resume, RoundRobin, Steps, in_thread
from kbroker.errors import ErrorCode, KafkaError
from kbroker.net.regions import READ_THREADS_MAX, read_threads
from kbroker.observe import logs
from kbroker.replication.partition import Partition
from kbroker.seams import Clock, Threads
from kbroker.storage.segments import lookup
from kbroker.storage.segments.lookup import OffsetAtTime, Search

logger = logs.get_logger("replication")

# Searches that use threads at a time. Each may hold a decompressed batch of 16 MiB. Further ones wait.
SEARCHES_MAX = READ_THREADS_MAX - 2


class TimeSearches:
    """The searches of one broker."""

    def __init__(self, clock: Clock, threads: Threads, *, decompressed_max: int) -> None:
        self._decompressed_max = decompressed_max
        self._threads = threads
        broken = partial(logger.exception, "search by time broke")
        self._turns = RoundRobin(clock, broken)
        self._unhurried = RoundRobin(clock, broken)
        self._places = Places(SEARCHES_MAX, self._turns)

    def find(self, partition: Partition, timestamp: int | None, up_to: int, done: Resume) -> None:
        """Begin the search that `lookup.find` describes. `done` gets the result or a KafkaError, at once or later."""
        found: list[OffsetAtTime | None] = []
        steps = self._steps(
            partition, lookup.find(partition.log, timestamp, up_to, self._decompressed_max), found.append
        )
        Job(steps, lambda error: done(found[0] if found else None, error), expected=(KafkaError,)).start()

    def find_in_turn(self, partition: Partition, timestamp: int, up_to: int, done: Resume) -> None:
        """Search as `find` does, after the earlier calls of this method: thousands may come in one turn."""

        def ended(found: OffsetAtTime | None, error: BaseException | None) -> None:
            self._turns.next_turn(lambda *_: self._unhurried.end_turn())
            done(found, error)

        self._unhurried.take_turn(partial(self.find, partition, timestamp, up_to, ended))

    def _steps(
        self, partition: Partition, search: Search, found: Callable[[OffsetAtTime | None], None]
    ) -> Steps[None]:
        epoch, pace, has_place = partition.leader_epoch, Pace(), False
        try:
            while True:
                _check_leader(partition, epoch)
                try:
                    step = next(search)
                except StopIteration as end:
                    return found(end.value)
                if isinstance(step, int):
                    if pace.over(step):
                        yield self._turns.next_turn
                    continue
                if not has_place:
                    yield self._places.take
                    has_place = True
                yield in_thread(read_threads(self._threads), step)
        finally:
            search.close()
            if has_place:
                self._places.leave()


def _check_leader(partition: Partition, epoch: int) -> None:
    partition.check_epoch(-1)
    if partition.leader_epoch != epoch:  # another leader may have cut the log meanwhile
        raise KafkaError(ErrorCode.NOT_LEADER_OR_FOLLOWER)
