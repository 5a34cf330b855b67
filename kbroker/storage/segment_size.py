"""The size at which a log rolls. Space is freed by whole segments, so they must be small beside their volume. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, TypeVar

if TYPE_CHECKING:
    from kbroker.config import TopicConfig

K = TypeVar("K")

# The least size that is fitted to a volume, which is also the lowest `segment.bytes`.
SEGMENT_BYTES_MIN = 1 << 20
# So many segments of the fitted size fill a volume at most. Above 128 GiB that size is Kafka's default.
SEGMENTS_PER_VOLUME = 256
# A large log has segments of this part of its size: it rolls less often, and a deletion still leaves little behind.
PARTS_OF_LOG = 16
# No smaller segment ends for the sake of the disk: the blocks of its indexes would take as much as its records.
EARLY_BYTES_MIN = 32 << 10


def fitted_bytes(config: TopicConfig, *, volume_bytes: int, closed_bytes: int) -> int:
    """Return the size of the segment that follows closed ones of `closed_bytes`. A volume of 0 bytes has no known size."""
    if config.is_segment_size_set or not volume_bytes:
        return config.segment_bytes
    # A power of two, so that replicas on volumes of about the same size roll at the same offsets.
    by_volume = 1 << ((volume_bytes - 1) // SEGMENTS_PER_VOLUME).bit_length()
    return min(config.segment_bytes, max(SEGMENT_BYTES_MIN, by_volume, closed_bytes // PARTS_OF_LOG))


def largest_beyond(active_bytes: Mapping[K, int], budget_bytes: int) -> list[K]:
    """Return the logs with the largest active segments, without which the others are within a budget."""
    beyond_bytes, chosen = sum(active_bytes.values()) - budget_bytes, list[K]()
    for log in sorted(active_bytes, key=active_bytes.__getitem__, reverse=True) if beyond_bytes > 0 else ():
        if beyond_bytes <= 0 or active_bytes[log] < EARLY_BYTES_MIN:
            break
        chosen.append(log)
        beyond_bytes -= active_bytes[log]
    return chosen
