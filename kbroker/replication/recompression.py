"""Recompress a produced batch with the codec of its topic's `compression.type`. Knows no log and no partition."""

from __future__ import annotations

from typing import Final

from kbroker.config import TopicConfig
from kbroker.errors import ErrorCode, KafkaError
from kbroker.protocol import compression
from kbroker.protocol.records import CODEC_MASK, RecordBatch, recompress

# A batch up to this size is given another codec on the loop: gzip, the slowest, takes 7 ms for it.
RECOMPRESSED_ON_LOOP_BYTES_MAX: Final = 128 * 1024

# compression.type: what the topic's batches must be compressed with, whatever the producer chose
CODECS = {
    "uncompressed": compression.NONE,
    "gzip": compression.GZIP,
    "snappy": compression.SNAPPY,
    "lz4": compression.LZ4,
    "zstd": compression.ZSTD,
}


def recompressed(batch: RecordBatch, config: TopicConfig, decompressed_max: int) -> RecordBatch:
    """Return the batch in its topic's codec; the batch itself if it has that codec."""
    codec = CODECS[config.compression_type]
    if batch.attributes & CODEC_MASK == codec:
        return batch
    levels = {
        compression.GZIP: config.compression_gzip_level,
        compression.LZ4: config.compression_lz4_level,
        compression.ZSTD: config.compression_zstd_level,
    }
    again = recompress(batch, codec, level=levels.get(codec), decompressed_max=decompressed_max)
    return RecordBatch(memoryview(again))


def check_stored_size(batch: RecordBatch, config: TopicConfig) -> None:
    """Raise KafkaError if a producer's batch, as it will be stored, is larger than its topic allows.

    Another codec may have made it larger than it came.
    """
    size = batch.size
    if size > config.max_message_bytes:
        raise KafkaError(
            ErrorCode.MESSAGE_TOO_LARGE,
            f"batch of {size} bytes with the topic's compression.type={config.compression_type} exceeds "
            f"max.message.bytes, which is {config.max_message_bytes}",
        )
    if size > config.segment_bytes:
        raise KafkaError(
            ErrorCode.RECORD_LIST_TOO_LARGE,
            f"batch of {size} bytes exceeds the topic's segment.bytes, which is {config.segment_bytes}",
        )
