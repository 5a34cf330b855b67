"""A plain request of every API in every version, and whether the broker answered it well.

The requests of one run build on each other: topics are made first and deleted last.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator
from enum import Enum
from typing import Any

from kio.schema.index import api_key_map
from kio.schema.index import schema_name_map as schemas

from tests.released.wire import Wire, batch_of

METADATA, OFFSET_FETCH, FIND_COORDINATOR, JOIN_GROUP, LEAVE_GROUP, API_VERSIONS = 3, 9, 10, 11, 13, 18
CREATE_TOPICS, DELETE_TOPICS, DELETE_GROUPS = 19, 20, 42
LAST = (LEAVE_GROUP, DELETE_GROUPS, DELETE_TOPICS)
TOPIC, GROUP = "answers", "answers"
TIMEOUT_MS = 30_000
MEMBER_ID_REQUIRED = 79

FETCHED = {"partition": 0, "partition_max_bytes": 1000}
ACL = {"resource_type": 2, "resource_pattern_type": 3, "principal": "User:a", "host": "*", "operation": 3}
ACL_FILTER = {"resource_type_filter": 1, "pattern_type_filter": 1, "operation": 1, "permission_type": 1}
CONFIG = {"name": "retention.ms", "value": "1000000000"}
QUOTA = {
    "entity": [{"entity_type": "client-id", "entity_name": "app"}],
    "ops": [{"key": "producer_byte_rate", "value": 1e9}],
}


def advertised(wire: Wire) -> dict[int, tuple[int, int]]:
    """First and last version of each API, as ApiVersions answers."""
    response = wire.ask(API_VERSIONS, 3, client_software_name="released", client_software_version="1")
    return {api.api_key: (api.min_version, api.max_version) for api in response.api_keys}


def name_of(key: int) -> str:
    """Such as offset_commit."""
    return api_key_map[key]


class Asker:
    """Sends the requests, and remembers what later ones need of the answers."""

    def __init__(self, wire: Wire) -> None:
        self._wire = wire
        self._members: dict[int, str] = {}  # by the version of JoinGroup that they spoke
        made = [{"name": TOPIC, "num_partitions": 1, "replication_factor": 1}]
        wire.ask(CREATE_TOPICS, 5, topics=made, timeout=TIMEOUT_MS)
        self._topic_id = wire.ask(METADATA, 12, topics=[{"name": TOPIC}]).topics[0].topic_id
        wire.ask(FIND_COORDINATOR, 3, key=GROUP)
        while wire.ask(OFFSET_FETCH, 7, group_id=GROUP, topics=None).error_code:
            pass  # the first request for a coordinator makes it; pytest's limit covers one that never comes

    def outcomes(self, ranges: dict[int, tuple[int, int]]) -> Iterator[tuple[int, int, str]]:
        """Key, version and outcome: "ok", or the errors that the answer names."""
        for key in sorted(ranges, key=lambda key: (LAST.index(key) + 1 if key in LAST else 0, key)):
            for version in range(ranges[key][0], ranges[key][1] + 1):
                if (
                    version in schemas[api_key_map[key]]
                ):  # Produce 0 to 2 are advertised, and served by nobody
                    yield key, version, self._outcome(key, version)

    def _outcome(self, key: int, version: int) -> str:
        fields = self._fields(key, version)
        response = self._wire.ask(key, version, **fields)
        if key == JOIN_GROUP:
            if response.error_code == MEMBER_ID_REQUIRED:
                response = self._wire.ask(key, version, **fields | {"member_id": response.member_id})
            self._members[version] = response.member_id
        return ", ".join(sorted({error.name for error in errors_of(response) if error})) or "ok"

    def _fields(self, key: int, version: int) -> dict[str, Any]:
        """The fields of a request; a version takes those that it has."""
        named = {"name": TOPIC, "topic": TOPIC, "topic_name": TOPIC, "topic_id": self._topic_id}
        member = {
            "group_id": f"{GROUP}-{version}",
            "member_id": self._members.get(version, ""),
            "generation_id": 1,
            "protocol_type": "consumer",
            "protocol_name": "range",
        }
        committed = {"partition_index": 0, "committed_offset": 1}
        match name_of(key):
            case "produce":
                part = {"index": 0, "records": batch_of((None, b"value", []), timestamp=1)}
                return {"acks": -1, "timeout": TIMEOUT_MS, "topic_data": [named | {"partition_data": [part]}]}
            case "fetch":
                return {"max_bytes": 1000, "session_epoch": -1, "topics": [named | {"partitions": [FETCHED]}]}
            case "list_offsets":
                return {"topics": [named | {"partitions": [{"partition_index": 0, "timestamp": -1}]}]}
            case "metadata" | "describe_topic_partitions":
                return {"topics": [{"name": TOPIC}], "response_partition_limit": 10}
            case "offset_commit":
                of_nobody = {"group_id": GROUP, "generation_id_or_member_epoch": -1, "retention_time": -1}
                return of_nobody | {"topics": [named | {"partitions": [committed]}]}
            case "offset_fetch":
                asked = {
                    "group_id": GROUP,
                    "member_epoch": -1,
                    "topics": [named | {"partition_indexes": [0]}],
                }
                return asked | {"groups": [asked]}
            case "find_coordinator":
                return {"key": GROUP, "coordinator_keys": [GROUP]}
            case "join_group":
                times = {"session_timeout": TIMEOUT_MS, "rebalance_timeout": TIMEOUT_MS}
                return member | times | {"protocols": [{"name": "range", "metadata": b"any"}]}
            case "sync_group":
                return member | {"assignments": [{"member_id": member["member_id"], "assignment": b"any"}]}
            case "heartbeat":
                return member
            case "leave_group":
                return member | {"members": [member]}
            case "describe_groups":
                return {"groups": [GROUP]}
            case "delete_groups":
                return {"groups_names": [f"{GROUP}-{version}"]}
            case "api_versions":
                return {"client_software_name": "released", "client_software_version": "1"}
            case "create_topics":
                made = {"name": f"{TOPIC}-{version}", "num_partitions": 1, "replication_factor": 1}
                return {"timeout": TIMEOUT_MS, "topics": [made | {"configs": [CONFIG]}]}
            case "delete_topics":
                # version 1 is the first, CreateTopics' is 2
                name = f"{TOPIC}-{version + 1}"
                return {"timeout": TIMEOUT_MS, "topic_names": [name], "topics": [{"name": name}]}
            case "delete_records":
                return {
                    "timeout": TIMEOUT_MS,
                    "topics": [named | {"partitions": [{"partition_index": 0, "offset": 1}]}],
                }
            case "init_producer_id":
                return {"transaction_timeout": TIMEOUT_MS, "producer_id": -1, "producer_epoch": -1}
            case "offset_for_leader_epoch":
                return {
                    "replica_id": -1,
                    "topics": [named | {"partitions": [{"partition": 0, "leader_epoch": 0}]}],
                }
            case "create_acls":
                return {"creations": [ACL | {"resource_name": TOPIC, "permission_type": 3}]}
            case "describe_acls":
                return ACL_FILTER
            case "delete_acls":
                return {"filters": [ACL_FILTER]}
            case "describe_configs":
                return {
                    "resources": [{"resource_type": 2, "resource_name": TOPIC, "configuration_keys": None}]
                }
            case "alter_configs" | "incremental_alter_configs":
                return {"resources": [{"resource_type": 2, "resource_name": TOPIC, "configs": [CONFIG]}]}
            case "create_partitions":
                return {
                    "timeout": TIMEOUT_MS,
                    "topics": [{"name": TOPIC, "count": version + 2, "assignments": None}],
                }
            case "elect_leaders":
                return {"timeout": TIMEOUT_MS, "topic_partitions": None}
            case "offset_delete":
                return {"group_id": GROUP, "topics": [named | {"partitions": [{"partition_index": 0}]}]}
            case "alter_client_quotas":
                return {"entries": [QUOTA]}
            case "describe_quorum":
                return {
                    "topics": [{"topic_name": "__cluster_metadata", "partitions": [{"partition_index": 0}]}]
                }
            case "describe_cluster":
                return {"endpoint_type": 1}
            case "consumer_group_heartbeat":
                return {
                    "group_id": f"new-{version}",
                    "member_id": "member",
                    "subscribed_topic_names": [TOPIC],
                }
            case "consumer_group_describe":
                return {"group_ids": [GROUP]}
            case _:
                return {}


def errors_of(response: Any) -> Iterator[Any]:
    """Every error code in it, also those that say that all is well."""
    if isinstance(response, tuple):
        for each in response:
            yield from errors_of(each)
    elif dataclasses.is_dataclass(response):
        for field in dataclasses.fields(response):
            value = getattr(response, field.name)
            if field.metadata.get("kafka_type") == "error_code" and isinstance(value, Enum):
                yield value
            else:
                yield from errors_of(value)
