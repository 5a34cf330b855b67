"""The calls between brokers that transactions need, as MessagePack arrays. A new field goes to the end with a default."""

from __future__ import annotations

from enum import IntEnum

import msgspec

from kbroker.coordination.calls import Method
from kbroker.errors import ErrorCode
from kbroker.model import TopicPartition
from kbroker.replication.transaction_rules import EndMarker


class AskConsent(msgspec.Struct, array_like=True):
    """A leader's question to a coordinator: may these partitions take the producer's batches?"""

    transactional_id: str
    producer_id: int
    producer_epoch: int
    partitions: list[tuple[TopicPartition, bytes, int]]  # each with its topic's id and its leader epoch
    add: bool  # False: the producer must have added them


class Consent(msgspec.Struct, array_like=True):
    """The answer to `AskConsent`."""

    error: ErrorCode
    coordinator_epoch: int = -1
    missing: list[TopicPartition] = []  # not in the transaction


class WriteMarkers(msgspec.Struct, array_like=True):
    """A coordinator's marker for partitions, each with its leader epoch. The answer has an error for each."""

    marker: EndMarker
    partitions: list[tuple[TopicPartition, int]]


class AskFates(msgspec.Struct, array_like=True):
    """A leader's question to one shard: what do you know of these open transactions?"""

    shard: int
    leader_epoch: int  # of the shard's partition: an earlier coordinator may not know the newest transactions
    transactions: list[tuple[int, int, TopicPartition]]  # producer id and epoch, and where it is open


class Fate(IntEnum):
    """A shard's knowledge of a transaction that is open in a partition. The highest of all shards counts."""

    UNKNOWN = 0
    COMMITTED = 1  # the producer was told so, and no marker will follow
    LISTED = 2  # the coordinator will send its marker


class Fates(msgspec.Struct, array_like=True):
    """The answer to `AskFates`."""

    error: ErrorCode
    fates: list[Fate] = []


ASK_CONSENT = Method(1, AskConsent, Consent)
WRITE_MARKERS = Method(2, WriteMarkers, list[ErrorCode])
ASK_FATES = Method(3, AskFates, Fates)
