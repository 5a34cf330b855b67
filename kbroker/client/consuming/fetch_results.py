"""Builds a client's Fetch request, and gives each partition that it asks for one `Outcome`. Does no I/O.

A response without records does not mean the end of the log. A client above its quota gets one that leaves partitions
out (KIP-219), and a tiered partition is empty while its records load from the bucket. A reader that took either for the
end would skip records, so every reader gets its results from here, and `fetching.py` has the waits.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence
from enum import Enum, auto
from typing import TYPE_CHECKING, NamedTuple, cast

from kbroker.client.admin.isolation import READ_UNCOMMITTED, aborted_batches
from kbroker.client.errors import ClientError, error_about, raise_error
from kbroker.errors import ErrorCode, ProtocolError
from kbroker.protocol.messages import fetch
from kbroker.protocol.records import RecordBatch, split_batches
from kbroker.protocol.wire import ZERO_UUID

if TYPE_CHECKING:
    from kbroker.model import PartitionKey


class Outcome(Enum):
    """The meaning of a response for one partition."""

    RECORDS = auto()
    # No records, because the offset is at or beyond the high watermark.
    AT_END = auto()
    # No records although the offset is below the high watermark. The records are still loading from tiered storage, are
    # beyond the last stable offset, or did not fit in the response.
    EMPTY = auto()
    THROTTLED = auto()  # the response leaves the partition out, and says nothing about its log
    OUT_OF_RANGE = auto()
    ERROR = auto()


class FetchPosition(NamedTuple):
    """A partition's entry in a Fetch request."""

    offset: int
    topic_id: bytes = ZERO_UUID
    leader_epoch: int = -1


class FetchResult(NamedTuple):
    """One partition's part of a Fetch response."""

    tp: PartitionKey
    outcome: Outcome
    throttle_ms: int  # the throttle time of the entire response
    error_code: int = 0
    start: int = -1  # the log's first offset; -1 before version 5
    high_watermark: int = -1
    records: bytes | memoryview = b""  # a view keeps the whole response in memory
    aborted_transactions: Sequence[fetch.AbortedTransaction] = ()

    def split(self, subject: str = "") -> tuple[list[RecordBatch], set[int]]:
        """Return the complete batches, and the base offsets of the aborted batches.

        Raises KafkaError for the partition's error code, or ClientError for corrupt data. The message begins with
        `subject`, which defaults to the partition's name.
        """
        subject = subject or f"{self.tp[0]}-{self.tp[1]}"
        if self.error_code:
            raise error_about(f"{subject} cannot be read", self.error_code)
        try:
            batches = split_batches(memoryview(self.records), cut_tail=True)
        except ProtocolError as error:
            raise ClientError(f"{subject} contains data that this client cannot read: {error}") from None
        aborted = [(each.producer_id, each.first_offset) for each in self.aborted_transactions]
        return batches, aborted_batches(batches, aborted)


def fetch_request(
    positions: Mapping[PartitionKey, FetchPosition],
    max_bytes: int,
    *,
    partition_bytes: int | None = None,
    wait_ms: int = 0,
    isolation: int = READ_UNCOMMITTED,
) -> fetch.FetchRequest:
    """Return a request that waits at most `wait_ms` for any record. The broker serves the first partitions first."""
    topics: dict[tuple[str, bytes], list[fetch.FetchPartition]] = defaultdict(list)
    for (name, index), at in positions.items():
        topics[name, at.topic_id].append(
            fetch.FetchPartition(
                partition=index,
                current_leader_epoch=at.leader_epoch,
                fetch_offset=at.offset,
                partition_max_bytes=partition_bytes or max_bytes,
            )
        )
    return fetch.FetchRequest(
        max_wait_ms=wait_ms,
        min_bytes=min(wait_ms, 1),
        max_bytes=max_bytes,
        isolation_level=isolation,
        topics=[
            fetch.FetchTopic(topic=name, topic_id=id, partitions=of) for (name, id), of in topics.items()
        ],
    )


def results_of(request: fetch.FetchRequest, response: fetch.FetchResponse) -> dict[PartitionKey, FetchResult]:
    """Return a result for each partition of the request, in request order. Raises KafkaError for a top-level error."""
    raise_error(response)
    names = {topic.topic_id: topic.topic for topic in request.topics}
    parts = {
        (topic.topic or names[topic.topic_id], part.partition_index): part
        for topic in response.responses
        for part in topic.partitions
    }
    results = {}
    for topic in request.topics:
        for asked in topic.partitions:
            tp = topic.topic, asked.partition
            results[tp] = _result(tp, asked.fetch_offset, parts.get(tp), response.throttle_time_ms)
    return results


def _result(tp: PartitionKey, offset: int, part: fetch.PartitionData | None, throttle_ms: int) -> FetchResult:
    if part is None:
        return FetchResult(tp, Outcome.THROTTLED, throttle_ms)
    code, start, end = part.error_code, part.log_start_offset, part.high_watermark
    if code:
        outcome = Outcome.OUT_OF_RANGE if code == ErrorCode.OFFSET_OUT_OF_RANGE else Outcome.ERROR
    elif part.records:
        outcome = Outcome.RECORDS
    else:
        outcome = Outcome.EMPTY if offset < end else Outcome.AT_END
    records, aborted = cast("memoryview", part.records or b""), part.aborted_transactions or ()
    return FetchResult(tp, outcome, throttle_ms, code, start, end, records, aborted)
