"""`DeletingLog`: what the trash needs of a `PartitionLog`, which imports the trash. Only type checkers need this module."""

from __future__ import annotations

from typing import Protocol
from uuid import UUID

from kbroker.config import TopicConfig
from kbroker.cooperative import Queue
from kbroker.model import TopicPartition
from kbroker.seams import Clock, Threads
from kbroker.storage.expiry_delay import ExpiryDelay
from kbroker.storage.health import DirectoryHealth
from kbroker.storage.segments.index_cache import IndexCache
from kbroker.storage.segments.lookup import SearchedLog


class _Context(Protocol):
    clock: Clock
    threads: Threads
    queue: Queue
    indexes: IndexCache
    expiry_delay: ExpiryDelay
    alone: bool


class _Segments(Protocol):
    def end_of(self, number: int, log_end: int) -> int: ...
    def age_ms(self, number: int, now_ms: int) -> int | None: ...


class DeletingLog(SearchedLog, Protocol):
    """A log whose start offset rises."""

    @property
    def tp(self) -> TopicPartition: ...
    @property
    def topic_id(self) -> UUID: ...
    @property
    def config(self) -> TopicConfig: ...
    @property
    def deleted(self) -> bool: ...
    @property
    def may_have_gaps(self) -> bool: ...
    @property
    def end(self) -> int: ...
    @property
    def size(self) -> int: ...
    @property
    def context(self) -> _Context: ...
    @property
    def health(self) -> DirectoryHealth: ...
    @property
    def segment_list(self) -> _Segments: ...
