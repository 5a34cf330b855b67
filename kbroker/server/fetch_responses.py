"""`PartitionFetchResponse` is one partition's part of a Fetch response. There are two ways to encode it.

`PartitionFetchResponse.message` converts any part to a protocol message. `plain_frame` encodes the typical response to a
waiting consumer without creating messages, and produces the same bytes as the general encoder.
"""

from __future__ import annotations

from struct import Struct
from typing import Any, Final

from kbroker.net.responses import Encoded
from kbroker.protocol.encoder import uvarint
from kbroker.protocol.messages.fetch import AbortedTransaction, EpochEndOffset, PartitionData
from kbroker.protocol.wire import compile_builder
from kbroker.storage.segments.region import Region

TopicKey = str | bytes  # the name up to v12, the topic id from v13 on

FIRST_WITH_TOPIC_IDS: Final = 13
# Up to this many record bytes, records that are in memory are copied into the response, which is then sent with one
# system call. A larger response refers to file regions and is sent in pieces, so it holds no memory while its client is
# slow.
JOINED_BYTES_MAX: Final = 128 << 10

# The start of a response: size, correlation id, no tagged fields, no throttle time, no error, session id.
_pack_head: Final = Struct(">iix4x2xi").pack
# The length of `_pack_head`'s output, without the size field.
_HEAD_BYTES: Final = 15
# A partition's fields: index, no error, high watermark, last stable offset, log start offset, number of aborted
# transactions + 1, preferred read replica.
_pack_partition: Final = Struct(">i2xqqqBi").pack
# The fields of `_pack_partition`, followed by the size of the records + 1 as a two-byte varint.
_pack_partition_and_size: Final = Struct(">i2xqqqBiBB").pack
_NO_TAGS: Final = b"\0"

_data_of: Final = compile_builder(
    PartitionData,
    "partition_index",
    "error_code",
    "high_watermark",
    "last_stable_offset",
    "log_start_offset",
    "diverging_epoch",
    "aborted_transactions",
    "preferred_read_replica",
    "records",
)


class PartitionFetchResponse:
    """The offsets and records that were read from one partition, or the reason why there are none."""

    __slots__ = (
        "aborted",
        "diverging_epoch",
        "error_code",
        "high_watermark",
        "index",
        "last_stable_offset",
        "log_start_offset",
        "read_replica",
        "records",
        "size",
        "topic",
    )

    def __init__(
        self,
        topic: TopicKey,
        index: int,
        high_watermark: int,
        last_stable_offset: int,
        log_start_offset: int,
        *,
        records: Region | bytes = b"",
        # None unless the consumer uses read_committed
        aborted: list[AbortedTransaction] | None = None,
        error_code: int = 0,
        diverging_epoch: EpochEndOffset | None = None,
        read_replica: int = -1,
    ) -> None:
        self.topic = topic
        self.index = index
        self.high_watermark = high_watermark
        self.last_stable_offset = last_stable_offset
        self.log_start_offset = log_start_offset
        self.records = records
        self.size = records.size if isinstance(records, Region) else len(records)
        self.aborted = aborted
        self.error_code = error_code
        self.diverging_epoch = diverging_epoch
        self.read_replica = read_replica

    def is_refusal(self) -> bool:
        """Return whether the client must act first, because of an error, a diverging epoch or a preferred read replica."""
        return self.error_code != 0 or self.diverging_epoch is not None or self.read_replica >= 0

    def archived_region(self) -> Region | None:
        """Return the region of the records if they come from tiered storage, otherwise None."""
        records = self.records
        return records if isinstance(records, Region) and records.archived is not None else None

    def drop_records(self) -> None:
        """Remove the records and aborted transactions, and keep the offsets."""
        self.records, self.size = b"", 0
        if self.aborted:
            self.aborted = []

    def message(self) -> PartitionData:
        """Return the message for this part of a `FetchResponse`."""
        return _data_of(
            self.index,
            self.error_code,
            self.high_watermark,
            self.last_stable_offset,
            self.log_start_offset,
            self.diverging_epoch,
            self.aborted,
            self.read_replica,
            self.records,
        )


def plain_frame(
    responses: list[PartitionFetchResponse], session_id: int, correlation_id: int
) -> Encoded | None:
    """Encode a Fetch response with topic ids and no throttle time. The `responses` must have just been read.

    Return None if an answer has aborted transactions, or if its `is_refusal` is true.
    """
    topics: dict[TopicKey, list[PartitionFetchResponse]] = {}
    record_bytes = 0
    for response in responses:
        if response.is_refusal() or response.aborted:
            return None
        record_bytes += response.size
        of_topic = topics.get(response.topic)
        if of_topic is None:
            topics[response.topic] = [response]
        else:
            of_topic.append(response)
    pieces: list[Any] = [b"", uvarint(len(topics) + 1)]
    for topic_id, of_topic in topics.items():
        pieces.append(topic_id)
        pieces.append(uvarint(len(of_topic) + 1))
        for response in of_topic:
            _add_partition(pieces, response, from_memory=record_bytes <= JOINED_BYTES_MAX)
        pieces.append(_NO_TAGS)
    pieces.append(_NO_TAGS)
    size, has_regions = _HEAD_BYTES, False
    for piece in pieces:
        if isinstance(piece, Region):
            size += piece.size
            has_regions = True
        else:
            size += len(piece)
    pieces[0] = _pack_head(size, correlation_id, session_id)
    return _parts_of(pieces) if has_regions else b"".join(pieces)


def _add_partition(pieces: list[Any], response: PartitionFetchResponse, *, from_memory: bool) -> None:
    index, watermark, stable = response.index, response.high_watermark, response.last_stable_offset
    start, aborted, size = response.log_start_offset, 0 if response.aborted is None else 1, response.size + 1
    if 0x80 <= size < 0x4000:
        low, high = size & 0x7F | 0x80, size >> 7
        pieces.append(_pack_partition_and_size(index, watermark, stable, start, aborted, -1, low, high))
    else:
        pieces.append(_pack_partition(index, watermark, stable, start, aborted, -1))
        pieces.append(uvarint(size))
    records = response.records
    if from_memory and isinstance(records, Region):
        kept = records.file.from_memory(records.at, records.size)
        if kept is not None:
            records = kept
    pieces.append(records)
    pieces.append(_NO_TAGS)


def _parts_of(pieces: list[Any]) -> list[Any]:
    """Join each run of byte strings in `pieces`, and keep the file regions between them as separate parts."""
    parts: list[Any] = []
    first = 0
    for at, piece in enumerate(pieces):
        if isinstance(piece, Region):
            parts.append(b"".join(pieces[first:at]))
            parts.append(piece)
            first = at + 1
    parts.append(b"".join(pieces[first:]))
    return parts
