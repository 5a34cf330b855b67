"""`TimeSearches`: finds offsets by timestamp in leaders' logs, for ListOffsets and for share groups.

A search that does not finish in one step yields to other work, and its disk reads run in threads.

In a tiered partition, the local log is searched first, and then the archive below the local start at that moment. This
order misses no record that is offloaded during the search (rule T13). A search that waits for the bucket does not delay
searches of local logs.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, TypeVar

from kbroker.cooperative import Job, JobSemaphore, Queue, Resume, Steps, as_long_as, in_thread, sleep
from kbroker.errors import ErrorCode, KafkaError
from kbroker.net.regions import READ_THREADS_MAX, read_threads
from kbroker.replication.partition import Partition
from kbroker.seams import Threads
from kbroker.storage.segments import lookup
from kbroker.storage.segments.lookup import Search

if TYPE_CHECKING:
    from kbroker.replication.tier import Requester

T = TypeVar("T")

# The most searches that use threads at once, because each may hold a decompressed batch of 16 MiB. Other searches wait.
SEARCHES_MAX = READ_THREADS_MAX - 2
# A search of tiered records fails with REQUEST_TIMED_OUT after this long, before the clients' 30 s timeout.
ARCHIVE_SECONDS_MAX = 25.0
# The delay before a search is repeated because the record that it found has just been deleted.
REPEAT_SECONDS = 0.05


class TimeSearches:
    """Runs one broker's searches by timestamp, and limits how many of them use threads at once."""

    def __init__(self, queue: Queue, threads: Threads, *, decompressed_max: int) -> None:
        self._decompressed_max = decompressed_max
        self._queue = queue
        self._threads = threads
        self._unhurried = JobSemaphore(1, queue)
        self._places = JobSemaphore(SEARCHES_MAX, queue)

    def find(
        self,
        partition: Partition,
        timestamp: int | None,
        up_to: int,
        done: Resume,
        *,
        requester: Requester | None = None,
    ) -> None:
        """Begin a search for the first record below `up_to` whose timestamp is at or after `timestamp`.

        If `timestamp` is None, search for the largest timestamp. `done` gets the result or a KafkaError, at once or
        later.
        """
        self._start(self.search(partition, timestamp, up_to, requester), done)

    def find_in_turn(self, partition: Partition, timestamp: int, up_to: int, done: Resume) -> None:
        """Search as `find` does, but queue behind earlier calls of this method, because thousands may arrive at once."""
        self._start(self.search(partition, timestamp, up_to, None, in_turn=True), done)

    def _start(self, search: Search, done: Resume) -> None:
        job = Job(search, self._queue, expected=(KafkaError,))
        job.report_to(lambda error: done(job.result if error is None else None, error))
        job.start()

    def search(
        self,
        partition: Partition,
        timestamp: int | None,
        up_to: int,
        requester: Requester | None,
        *,
        in_turn: bool = False,
    ) -> Search:
        """Search as `find` does, but as part of the caller's job. Raises KafkaError."""
        clock = self._queue.scheduler.clock
        deadline = clock.monotonic() + ARCHIVE_SECONDS_MAX
        while True:
            local = self._search_log(partition, timestamp, up_to)
            found = yield from (self._unhurried.holding(local) if in_turn else local)
            if partition.tier is None:
                return found
            end = min(up_to, partition.log.start)
            older = partition.tier.search(timestamp, end, found, self._in_place, requester)
            found = yield from as_long_as(partial(_check_leader, partition, partition.leader_epoch), older)
            if found is None or found[0] >= partition.start:
                return found
            if clock.monotonic() >= deadline:
                raise KafkaError(ErrorCode.REQUEST_TIMED_OUT)
            yield sleep(clock, REPEAT_SECONDS)

    def _in_place(self, work: Callable[[], T]) -> Steps[T]:
        return self._places.holding(self._in_thread(work))

    def _in_thread(self, work: Callable[[], T]) -> Steps[T]:
        result: T = yield in_thread(read_threads(self._threads), work)
        return result

    def _search_log(self, partition: Partition, timestamp: int | None, up_to: int) -> Search:
        has_place = False

        def blocking(work: Callable[[], T]) -> Steps[T]:
            nonlocal has_place
            if not has_place:
                yield from self._places.take()
                has_place = True
            return (yield from self._in_thread(work))

        check = partial(_check_leader, partition, partition.leader_epoch)
        try:
            return (
                yield from lookup.find(
                    partition.log, timestamp, up_to, blocking, self._decompressed_max, check
                )
            )
        finally:
            if has_place:
                self._places.leave()


def _check_leader(partition: Partition, epoch: int) -> bool:
    partition.check_epoch(-1)
    # Fail after an epoch change, because another leader may have caused a truncation during the search.
    if partition.leader_epoch != epoch:
        raise KafkaError(ErrorCode.NOT_LEADER_OR_FOLLOWER)
    return True
