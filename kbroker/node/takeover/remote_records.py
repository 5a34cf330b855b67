"""Refuses to take over a Kafka log directory if older records of its partitions are only in Kafka's tiered storage.

kbroker cannot read Kafka's remote segments, so each such log would silently begin at its first local segment. Kafka
checkpoints the start offset of every tiered partition, and a first segment above that offset shows offloaded records.
"""

from __future__ import annotations

from collections.abc import Collection

from kbroker.config import Settings
from kbroker.config.tiering import SYSTEM_ENABLE
from kbroker.errors import StartError
from kbroker.model import TopicPartition
from kbroker.node.takeover.metadata_log import SEGMENT, KafkaMetadata
from kbroker.seams import Disk
from kbroker.storage.checkpoints.offset_checkpoints import STARTS_FILE
from kbroker.storage.files.text_files import read_checked_offsets

# The topic in which Kafka lists its remote segments by default.
REMOTE_METADATA_TOPIC = "__remote_log_metadata"


def check_all_local(
    settings: Settings, disk: Disk, partitions: Collection[TopicPartition], found: KafkaMetadata
) -> None:
    """Raise StartError if a partition that Kafka has tiered begins below its first local segment."""
    suspects = sorted(tp for tp in partitions if tp.topic in found.tiered_topics)
    if found.fault and _has_tiered_storage(settings, partitions):
        # The topics' configs are unknown, so any topic may be tiered. Kafka does not tier its internal topics.
        suspects = sorted(tp for tp in partitions if not tp.topic.startswith("__"))
    if not suspects:
        return
    path = settings.log_dir
    starts, _ = read_checked_offsets(disk, f"{path}/{STARTS_FILE}")
    offloaded = [
        (tp, start, first)
        for tp in suspects
        if (start := starts.get(tp, 0)) < (first := _first_local_offset(disk, f"{path}/{tp}"))
    ]
    if offloaded:
        tp, start, first = offloaded[0]
        others = f", and so are older records of {len(offloaded) - 1} more partitions" * (len(offloaded) > 1)
        raise StartError(
            f"offsets {start}-{first - 1} of {tp} {'may be' if found.fault else 'are'} only in Apache Kafka's "
            f"tiered storage{others}. kbroker cannot read them there. Start Kafka again, and migrate with "
            "a mirror (docs/moving.md). To take over only the local records instead, set "
            "kbroker.adopt.without.remote.records=true"
        )


def _has_tiered_storage(settings: Settings, partitions: Collection[TopicPartition]) -> bool:
    is_enabled = settings.is_set(SYSTEM_ENABLE) and settings.remote_log_storage_system_enable
    return is_enabled or any(tp.topic == REMOTE_METADATA_TOPIC for tp in partitions)


def _first_local_offset(disk: Disk, folder: str) -> int:
    return min((int(name[:20]) for name in disk.list(folder) if SEGMENT.fullmatch(name)), default=0)
