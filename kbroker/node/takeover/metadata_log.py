"""Reads ACLs, group configs and tiered topics from Apache Kafka's metadata log: its newest snapshot, then the segments."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from contextlib import closing
from dataclasses import dataclass, field
from uuid import UUID

from kbroker.config import ResourceType
from kbroker.config.tiering import REMOTE_STORAGE_ENABLE
from kbroker.errors import KafkaError, ProtocolError
from kbroker.model import TopicPartition
from kbroker.protocol.codec import decode
from kbroker.protocol.messages.metadata_records import (
    AccessControlEntryRecord,
    ConfigRecord,
    FeatureLevelRecord,
    RemoveAccessControlEntryRecord,
    TopicRecord,
)
from kbroker.protocol.records import RecordBatch, decode_records
from kbroker.seams import Disk
from kbroker.security.acls import Acl, Operation, Pattern, Permission, Resource
from kbroker.storage.segments import scan

# A record's value begins with three varints: the frame version, the record type and the record version. In all Kafka
# versions so far, each takes one byte.
_FRAME = 1
_BODY_AT = 3
_TOPIC, _CONFIG, _FEATURE_LEVEL, _ACL, _REMOVE_ACL, _ABORT_TRANSACTION = 2, 4, 12, 18, 19, 25
_READ = (_TOPIC, _CONFIG, _FEATURE_LEVEL, _ACL, _REMOVE_ACL)
_SNAPSHOT_FOOTER = b"\x00\x00\x00\x04"  # the key of the control record that ends a snapshot

_SNAPSHOT = re.compile(r"\d{20}-\d{10}\.checkpoint")
SEGMENT = re.compile(r"\d{20}\.log")


@dataclass(slots=True)
class KafkaMetadata:
    """The ACLs, group configs and tiered topics read from Kafka's metadata log.

    If `fault` is set, the log could not be read completely or is outdated, so entries may be missing or stale.
    """

    acls_by_id: dict[bytes, Acl] = field(default_factory=dict)
    group_configs: dict[tuple[str, str], str] = field(default_factory=dict)  # by (group id, config name)
    # The topics whose remote.storage.enable is true.
    tiered_topics: set[str] = field(default_factory=set)
    metadata_version: int = 0
    fault: str | None = None

    @property
    def acls(self) -> list[Acl]:
        """The distinct ACLs, sorted."""
        return sorted(set(self.acls_by_id.values()))


def read_metadata(disk: Disk, folder: str, partitions: Mapping[TopicPartition, UUID]) -> KafkaMetadata:
    """Read Kafka's metadata log in `folder`. Errors are returned in the result's `fault`.

    A log that does not contain all topics of `partitions` is outdated, which also counts as a fault.
    """
    found = KafkaMetadata()
    unknown = {topic_id.bytes: tp.topic for tp, topic_id in partitions.items()}
    try:
        for batch in _log(disk, folder):
            for record in () if batch.is_control else decode_records(batch):
                _replay(record.value or b"", found, unknown)
    except OSError as error:
        found.fault = error.strerror or str(error)
    except (ValueError, ProtocolError, KafkaError) as error:
        found.fault = str(error)
    else:
        found.fault = f"it does not contain the topic {min(unknown.values())}" if unknown else None
    return found


def _replay(value: bytes, found: KafkaMetadata, unknown_topics: dict[bytes, str]) -> None:
    if len(value) < _BODY_AT or value[0] != _FRAME or (value[1] in _READ and value[2]):
        raise ValueError("it contains a record of an unknown version")
    kind = value[1]
    if kind == _TOPIC:
        topic = decode(TopicRecord, 0, value, _BODY_AT)
        unknown_topics.pop(topic.topic_id, None)
        found.tiered_topics.discard(
            topic.name
        )  # the configs of a deleted topic with this name no longer apply
    elif kind == _CONFIG:
        _replay_config(decode(ConfigRecord, 0, value, _BODY_AT), found)
    elif kind == _FEATURE_LEVEL:
        feature = decode(FeatureLevelRecord, 0, value, _BODY_AT)
        if feature.name == "metadata.version":
            found.metadata_version = feature.feature_level
    elif kind == _ACL:
        entry = decode(AccessControlEntryRecord, 0, value, _BODY_AT)
        resource = Resource(entry.resource_type), entry.resource_name, Pattern(entry.pattern_type)
        effect = Operation(entry.operation), Permission(entry.permission_type)
        found.acls_by_id[entry.id] = Acl(*resource, entry.principal, entry.host, *effect)
    elif kind == _REMOVE_ACL:
        found.acls_by_id.pop(decode(RemoveAccessControlEntryRecord, 0, value, _BODY_AT).id, None)
    elif kind == _ABORT_TRANSACTION:
        raise ValueError("it contains an aborted migration from ZooKeeper")


def _replay_config(config: ConfigRecord, found: KafkaMetadata) -> None:
    if (config.resource_type, config.name) == (ResourceType.TOPIC, REMOTE_STORAGE_ENABLE):
        is_tiered = (config.value or "").strip().lower() == "true"
        (found.tiered_topics.add if is_tiered else found.tiered_topics.discard)(config.resource_name)
    if config.resource_type != ResourceType.GROUP:
        return
    if config.value is None:
        found.group_configs.pop((config.resource_name, config.name), None)
    else:
        found.group_configs[config.resource_name, config.name] = config.value


def _log(disk: Disk, folder: str) -> Iterator[RecordBatch]:
    """Yield the batches of the newest snapshot, and then the later batches. Raises ValueError if any are missing."""
    names = disk.list(folder)
    segments = list(filter(SEGMENT.fullmatch, names))
    if not segments:
        raise ValueError("it contains no segments")
    offset = 0
    if snapshot := max(filter(_SNAPSHOT.fullmatch, names), default=None):
        offset = int(snapshot[:20])
        complete = False
        for batch in _batches(disk, folder, snapshot, 0):
            complete = batch.is_control and any(
                each.key == _SNAPSHOT_FOOTER for each in decode_records(batch)
            )
            yield batch
        if not complete:
            raise ValueError(f"{snapshot} is truncated")
    first = max((name for name in segments if int(name[:20]) <= offset), default=segments[0])
    for name in segments[segments.index(first) :]:
        _check_no_gap(offset, int(name[:20]))
        for batch in _batches(disk, folder, name, offset):
            _check_no_gap(offset, batch.base_offset)
            offset = batch.next_offset
            yield batch
    if not offset:
        raise ValueError("it is empty")


def _check_no_gap(expected_offset: int, found_offset: int) -> None:
    if found_offset > expected_offset:
        raise ValueError(f"it is missing offsets {expected_offset} to {found_offset - 1}")


def _batches(disk: Disk, folder: str, name: str, from_offset: int) -> Iterator[RecordBatch]:
    with closing(disk.open(f"{folder}/{name}")) as file:
        try:
            for header in scan.walk(file, 0, file.size):
                if header.base + header.last_offset_delta >= from_offset:
                    batch = RecordBatch(scan.read_batch(file, header))
                    if not batch.crc_ok:
                        raise scan.Damaged(header.position, "wrong CRC")
                    yield batch
        except scan.Damaged as damage:
            raise ValueError(f"{name} is damaged at byte {damage.position}") from None
