"""`RemovedLog`: a placeholder that replaces a deleted log in its writer and its flush state.

Those two objects and the log refer to each other, and such a cycle would stay in memory until a full garbage
collection. They cannot simply drop the reference, because a flush may finish after the log's files were removed.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from uuid import UUID

from kbroker.errors import ErrorCode, KafkaError
from kbroker.model import TopicPartition
from kbroker.storage.segments.segment import Segment


@dataclass(frozen=True, slots=True, eq=False, repr=False)
class RemovedLog:
    """A `WrittenLog` without records, which ignores the outcome of writes and flushes."""

    tp: TopicPartition
    topic_id: UUID
    folder: str
    broken: BaseException | None
    segments: list[Segment] = field(default_factory=list)
    deleted = True
    flushed = readable = roll_bytes = 0

    def readable_moved(self) -> None:
        pass

    def flushed_to(self, end: int, cut_synced: bool) -> bool:
        return False

    def failed(self, error: BaseException) -> None:
        pass

    def unreadable(self, error: OSError) -> KafkaError:
        return KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)

    flush_failed = failed
    take_back = unreadable
