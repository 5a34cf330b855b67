"""`TrashReader` reads the partitions of an entry, and switches to another copy if one fails or is damaged.

All copies of a partition have the same records at the same offsets, so a read can continue anywhere. Each piece comes
from the best copy that has the next offset. The reader tells two kinds of failure apart:

- A copy that is damaged or has been dropped will not come back. Offsets that no copy can supply are reported as lost.
- A broker that fails may come back, so its offsets are never reported as lost. If no other copy has them, the read fails.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator
from typing import NamedTuple
from uuid import UUID

from kbroker.client.cluster import RETRY_SECONDS_MAX, Cluster
from kbroker.client.errors import ClientError, raise_error
from kbroker.client.trash.entries import Copy, Part
from kbroker.errors import ErrorCode, KafkaError
from kbroker.protocol.messages.trash import ReadTrashRequest, ReadTrashResponse

# The time limit for retrying a transient error while another copy could be read instead.
SWITCH_SECONDS = 2.0
_DAMAGED, _DROPPED = ErrorCode.INVALID_RECORD, ErrorCode.INVALID_REQUEST


class SourceFailed(ClientError):
    """The only brokers that have some records have failed."""


class Lost(NamedTuple):
    """The offsets from `base` to below `end`, which no running broker has."""

    base: int
    end: int
    why: str


class Piece(NamedTuple):
    """Whole batches, and the offset after them. The first batch may begin below the requested offset."""

    records: memoryview
    end: int


class TrashReader:
    """Reads one entry. A broker that has failed for one partition is not asked for the others."""

    def __init__(self, cluster: Cluster, topic_id: UUID) -> None:
        self._cluster = cluster
        self._topic_id = topic_id
        self._failed: dict[int, Exception] = {}

    async def pieces(self, partition: int, part: Part, offset: int) -> AsyncGenerator[Piece | Lost, None]:
        """Yield the partition's batches and lost ranges from `offset` on. Raises SourceFailed.

        They end below `part.end` if the longest copy fails, and another in-sync copy ends there. An election would drop
        the remaining records too, because they were not committed.
        """
        # Damage raises a copy's `first` to the offset at which that copy can be read again.
        copies, why = list(part.copies), "the brokers have removed them from the trash"
        last, position = None, 0
        while offset < part.end:
            having = [each for each in copies if each.first <= offset < each.end]
            usable = [each for each in having if each.broker not in self._failed]
            if not having:
                end = min((each.first for each in copies if offset < each.first < each.end), default=part.end)
                yield Lost(offset, min(end, part.end), why)
                offset = end
                continue
            if not usable:
                if any(each.is_in_sync and 0 < each.end <= offset for each in copies):
                    return
                node = having[0].broker
                raise SourceFailed(
                    f"offset {offset} of partition {partition} cannot be read from broker {node}, and no other "
                    f"running broker has it: {self._failed[node]}"
                )
            copy = usable[0]
            response = await self._read(
                copy, partition, offset, position if copy is last else 0, has_other=len(usable) > 1
            )
            if response is None:
                continue
            if response.error_code:
                is_damaged = response.error_code == _DAMAGED
                why = f"the copy on broker {copy.broker} is {'damaged' if is_damaged else 'no longer in its trash'}"
                first = response.next_offset if response.next_offset > offset else copy.end
                copies[copies.index(copy)] = copy._replace(first=first)
                continue
            last, offset, position = copy, response.next_offset, response.next_position
            records = response.records
            yield Piece(records if isinstance(records, memoryview) else memoryview(b""), offset)

    async def _read(
        self, copy: Copy, partition: int, offset: int, position: int, *, has_other: bool
    ) -> ReadTrashResponse | None:
        """Return the broker's response, which may say that its copy is unusable, or None if the broker has failed."""
        request = ReadTrashRequest(
            topic_id=self._topic_id.bytes, partition=partition, offset=offset, position=position
        )
        seconds = SWITCH_SECONDS if has_other else RETRY_SECONDS_MAX
        pause = self._cluster.backoff(seconds)
        try:
            while True:
                response: ReadTrashResponse = await self._cluster.send(
                    request, copy.broker, retry_seconds=seconds
                )
                if response.error_code in (_DAMAGED, _DROPPED):
                    return response
                raise_error(response)
                if response.next_offset > offset:
                    return response
                # The high watermark of an existing topic's replica falls behind when its broker restarts.
                if not await pause():
                    raise KafkaError(ErrorCode.OFFSET_NOT_AVAILABLE, "the replica has not caught up")
        except (KafkaError, ClientError) as error:
            if isinstance(error, KafkaError) and not error.code.retriable:
                raise
            self._failed[copy.broker] = error
            return None
