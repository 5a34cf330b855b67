"""Everything that a broker stores, read over the wire as plain values: what `expected.json` holds of a data directory."""

from __future__ import annotations

import hashlib
import time
from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING, Any

from tests.released.wire import DefaultRecordBatch, MemoryRecords, Wire, records_in

if TYPE_CHECKING:
    from kbroker.model import PartitionKey


FETCH, LIST_OFFSETS, METADATA, OFFSET_FETCH = 1, 2, 3, 9
DESCRIBE_GROUPS, LIST_GROUPS, OFFSET_FOR_LEADER_EPOCH = 15, 16, 23
DESCRIBE_CONFIGS, DESCRIBE_CLIENT_QUOTAS, LIST_CONFIG_RESOURCES = 32, 48, 74

EARLIEST, LATEST = -2, -1
TOPIC, BROKER, CLIENT_METRICS, GROUP = 2, 4, 16, 32
# DescribeConfigs' sources of what somebody set while the broker ran: topic, broker, all brokers, client metrics, group
STORED_SOURCES = {1, 2, 3, 7, 8}
# The offset of the first record from then on is looked up by it.
LOOKED_UP_MS = 1_577_836_850_000
LONG_VALUE = 200  # bytes; longer ones are known by their hash
FETCH_BYTES = 1 << 20
LOADING_SECONDS_MAX = 30
# Brokers forget a producer a day after the time of its last record; those of a later time stay known.
PRODUCERS_STAY_KNOWN_MS = 4_000_000_000_000


def contents(wire: Wire) -> dict[str, Any]:
    """All of it, in the shape of `expected.json`."""
    metadata = wire.ask(METADATA, 12, topics=None)
    topics = {topic.name: len(topic.partitions) for topic in metadata.topics}
    # what is in __consumer_offsets are the groups, and it grows with each of their answers
    tps = [
        (name, index) for name, count in topics.items() if not name.startswith("__") for index in range(count)
    ]
    offsets = {tp: (offset_at(wire, tp, EARLIEST)[0], offset_at(wire, tp, LATEST)[0]) for tp in tps}
    stored = {tp: list(batches(wire, tp, *offsets[tp])) for tp in tps}
    return {
        "cluster": metadata.cluster_id,
        "topics": {
            topic.name: {"id": str(topic.topic_id), "partitions": len(topic.partitions)}
            for topic in metadata.topics
        },
        "configs": configs(wire, topics),
        "quotas": quotas(wire),
        "groups": groups(wire),
        "epochs": {name_of(tp): end_of_epoch(wire, tp, 0) for tp in tps},
        "offsets": {name_of(tp): list(offsets[tp]) for tp in tps},
        "records": {name_of(tp): records_of(stored[tp], offsets[tp][0]) for tp in tps},
        "times": {name_of(tp): found_by_time(wire, tp) for tp in tps},
        "producers": producers_of(stored),
    }


def name_of(tp: PartitionKey) -> str:
    return f"{tp[0]}:{tp[1]}"


def offset_at(wire: Wire, tp: PartitionKey, timestamp: int) -> tuple[int, int]:
    """Offset and timestamp that ListOffsets answers."""
    topic, partition = tp
    asked = [{"partition_index": partition, "timestamp": timestamp}]
    response = (
        wire.ask(LIST_OFFSETS, 7, topics=[{"name": topic, "partitions": asked}]).topics[0].partitions[0]
    )
    assert not response.error_code, (tp, response)
    return response.offset, response.timestamp


def found_by_time(wire: Wire, tp: PartitionKey) -> list[int] | None:
    offset, timestamp = offset_at(wire, tp, LOOKED_UP_MS)
    return None if offset < 0 else [offset, timestamp]


def end_of_epoch(wire: Wire, tp: PartitionKey, epoch: int) -> int:
    """Offset where a leader's epoch ended."""
    topic, partition = tp
    asked = [{"partition": partition, "leader_epoch": epoch}]
    response = wire.ask(OFFSET_FOR_LEADER_EPOCH, 4, topics=[{"topic": topic, "partitions": asked}])
    found = response.topics[0].partitions[0]
    assert not found.error_code, (tp, found)
    return found.end_offset


def batches(wire: Wire, tp: PartitionKey, start: int, end: int) -> Iterator[DefaultRecordBatch]:
    """The batches that hold records from `start` to `end`."""
    topic, partition = tp
    while start < end:
        asked = {"partition": partition, "fetch_offset": start, "partition_max_bytes": FETCH_BYTES}
        response = wire.ask(
            FETCH,
            11,
            max_bytes=FETCH_BYTES,
            min_bytes=1,
            max_wait=5000,  # tiered records are loaded first
            session_epoch=-1,
            rack_id="any",  # followers serve only clients with a rack
            topics=[{"topic": topic, "partitions": [asked]}],
        )
        found = response.responses[0].partitions[0]
        assert not found.error_code, (tp, start, found.error_code)
        fetched, before = MemoryRecords(bytes(found.records or b"")), start
        while (batch := fetched.next_batch()) is not None:
            assert batch.validate_crc(), (tp, batch.base_offset)
            yield batch
            start = batch.next_offset
        assert start > before, f"{name_of(tp)}: nothing at {start}, though the log ends at {end}"


def records_of(found: list[DefaultRecordBatch], start: int) -> list[list[Any]]:
    """Each record as [offset, timestamp, type of the timestamp, key, value, headers]; bytes as Latin-1."""
    return [
        [
            each.offset,
            each.timestamp,
            each.timestamp_type,
            text_of(each.key),
            text_of(each.value),
            _headers(each),
        ]
        for batch in found
        for each in records_in(batch)
        if each.offset >= start and not batch.is_control_batch
    ]


def _headers(record: Any) -> list[list[str | None]]:
    return [[name, text_of(value)] for name, value in record.headers]


def producers_of(found: dict[PartitionKey, list[DefaultRecordBatch]]) -> list[dict[str, Any]]:
    """The last batch of the producers that a broker still knows: what it must recognise when it comes again."""
    return [
        {
            "topic": tp[0],
            "partition": tp[1],
            "id": last.producer_id,
            "epoch": last.producer_epoch,
            "last": last.base_sequence,
            "count": last.last_offset_delta + 1,
            "base": last.base_offset,
        }
        for tp, stored in found.items()
        if stored and (last := stored[-1]).has_producer_id() and last.max_timestamp > PRODUCERS_STAY_KNOWN_MS
    ]


def text_of(value: bytes | None) -> str | None:
    if value is None:
        return None
    value = bytes(value)
    if len(value) > LONG_VALUE:
        return f"{len(value)} bytes, sha256 {hashlib.sha256(value).hexdigest()}"
    return value.decode("latin-1")


def configs(wire: Wire, topics: Iterable[str], broker: int = 0) -> dict[str, dict[str, str]]:
    listed = wire.ask(LIST_CONFIG_RESOURCES, 1, resource_types=[CLIENT_METRICS, GROUP]).config_resources
    resources = [(TOPIC, name) for name in topics] + [(BROKER, ""), (BROKER, str(broker))]
    resources += [(each.resource_type, each.resource_name) for each in listed]
    asked = [{"resource_type": kind, "resource_name": name} for kind, name in resources]
    return {
        f"{found.resource_type}:{found.resource_name}": {
            config.name: config.value for config in found.configs if config.config_source in STORED_SOURCES
        }
        for found in wire.ask(DESCRIBE_CONFIGS, 4, resources=asked).results
    }


def quotas(wire: Wire) -> dict[str, dict[str, float]]:
    return {
        ",".join(sorted(f"{part.entity_type}={part.entity_name}" for part in entry.entity)): {
            value.key: value.value for value in entry.values
        }
        for entry in wire.ask(DESCRIBE_CLIENT_QUOTAS, 1).entries or ()
    }


def _loaded_groups(wire: Wire) -> dict[str, Any]:
    """Describe all groups. A broker may serve before it has loaded them."""
    deadline = time.monotonic() + LOADING_SECONDS_MAX
    while True:
        listed = wire.ask(LIST_GROUPS, 4)
        found = wire.ask(DESCRIBE_GROUPS, 5, groups=[group.group_id for group in listed.groups]).groups
        errors = {each.error_code for each in (listed, *found)} - {0}
        if not errors:
            return {group.group_id: group for group in found}
        assert time.monotonic() < deadline, f"groups are answered with the errors {errors}"
        time.sleep(0.05)


def groups(wire: Wire) -> dict[str, Any]:
    found = _loaded_groups(wire)
    asked = [{"group_id": name, "topics": None} for name in found]
    committed = wire.ask(OFFSET_FETCH, 8, groups=asked).groups if asked else ()
    return {
        each.group_id: {
            "state": found[each.group_id].group_state,
            "type": found[each.group_id].protocol_type,
            "protocol": found[each.group_id].protocol_data,
            "members": sorted(
                [
                    str(member.group_instance_id),
                    member.client_id,
                    member.member_metadata.decode("latin-1"),
                    member.member_assignment.decode("latin-1"),
                ]
                for member in found[each.group_id].members
            ),
            "offsets": {
                f"{topic.name}:{part.partition_index}": [
                    part.committed_offset,
                    part.committed_leader_epoch,
                    part.metadata,
                ]
                for topic in each.topics
                for part in topic.partitions
            },
        }
        for each in committed
    }
