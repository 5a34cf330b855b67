"""`TimeSearches`: finds the start offsets of `by_duration:`. One search reads and decodes a batch, so they take turns."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial

from kbroker.cooperative import RoundRobin
from kbroker.errors import KafkaError
from kbroker.net.regions import LOADS_MAX, read_threads
from kbroker.observe import logs
from kbroker.replication.partition import Partition
from kbroker.seams import Clock, Threads
from kbroker.storage.segments.scan import NotCached

logger = logs.get_logger("groups")

Found = Callable[[int | KafkaError], None]


class TimeSearches:
    """The searches of one broker: one in each iteration of the loop."""

    def __init__(self, clock: Clock, threads: Threads) -> None:
        self._threads = threads
        self._turns = RoundRobin(clock, partial(logger.exception, "search for a start offset broke"))

    def find(self, partition: Partition, since_ms: int, found: Found, loads: int = 0) -> None:
        """Call `found` with the first offset at or after a time, else the high watermark, or with the log's error."""
        self._turns.add_last(self._search(partition, since_ms, found, loads))

    def _search(self, partition: Partition, since_ms: int, found: Found, loads: int) -> Iterator[None]:
        yield
        try:
            partition.check_epoch(-1)
            first = partition.log.find_time(since_ms, up_to=partition.high_watermark, wait=loads >= LOADS_MAX)
        except NotCached as headers:
            threads = read_threads(self._threads)
            threads.run(headers.load, lambda *_: self.find(partition, since_ms, found, loads + 1))
        except KafkaError as error:
            found(error)
        else:
            found(partition.high_watermark if first is None else first[0])
