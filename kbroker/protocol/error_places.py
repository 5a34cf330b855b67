"""Describes where each API's response carries its error codes, and builds the response to a rejected request.

Many responses repeat the request's lists, such as topics and partitions, with an error code in each element. An API that is
not listed here has one top-level error code.
"""

from __future__ import annotations

from typing import Any, NamedTuple

from kbroker.cooperative import Work
from kbroker.errors import KafkaError
from kbroker.protocol.messages import APIS, RESPONSES
from kbroker.protocol.wire import Field, Struct

# The kinds of list elements. A KEY is a group id or a transactional id, depending on FindCoordinator's `key_type`.
GROUP, TRANSACTIONAL_ID, TOPIC, PARTITION = "group", "transactional_id", "topic", "partition"
KEY, RESOURCE, MARKER, USER, UNNAMED = "key", "resource", "marker", "user", "unnamed"

# The names that Kafka's schemas give to the field which identifies an element.
NAMING_FIELDS: dict[str, tuple[str, ...]] = {
    GROUP: ("group_id",),
    TRANSACTIONAL_ID: ("transactional_id",),
    TOPIC: ("name", "topic", "topic_name"),
    PARTITION: ("index", "partition", "partition_index", "partition_id"),
    KEY: ("key",),
    RESOURCE: ("resource_name",),
    MARKER: ("producer_id",),
    USER: ("name", "user"),
    UNNAMED: (),
}
# The fields that a response element copies from the request element, in addition to its name.
_REPEATED_FIELDS = ("topic_id", "resource_type", "entity")

# The cache of `fields_of`, by struct class and version.
_fields: dict[tuple[type[Struct], int], dict[str, Field]] = {}


class Level(NamedTuple):
    """One nesting level of a message: the kind of its list's elements, and the list's name in request and response."""

    kind: str
    request: str
    response: str  # empty if the response omits this level and has only the nested lists


Path = tuple[Level, ...]  # the nested lists of a message, from outermost to innermost

_TOPICS = Level(TOPIC, "topics", "topics")
_PARTITIONS = Level(PARTITION, "partitions", "partitions")
_INDEXES = Level(PARTITION, "partition_indexes", "partitions")
_ADDED = Level(PARTITION, "partitions", "results_by_partition")

# The nested lists of each API whose response has per-element errors. An API has several paths if its lists differ between
# versions.
PATHS: dict[str, list[Path]] = {
    "Produce": [
        (Level(TOPIC, "topic_data", "responses"), Level(PARTITION, "partition_data", "partition_responses"))
    ],
    "Fetch": [(Level(TOPIC, "topics", "responses"), _PARTITIONS)],
    "ListOffsets": [(_TOPICS, _PARTITIONS)],
    "OffsetForLeaderEpoch": [(_TOPICS, _PARTITIONS)],
    "DeleteRecords": [(_TOPICS, _PARTITIONS)],
    "OffsetCommit": [(_TOPICS, _PARTITIONS)],
    "TxnOffsetCommit": [(_TOPICS, _PARTITIONS)],
    "AddPartitionsToTxn": [
        (Level(TOPIC, "v3_and_below_topics", "results_by_topic_v3_and_below"), _ADDED),
        (
            Level(TRANSACTIONAL_ID, "transactions", "results_by_transaction"),
            Level(TOPIC, "topics", "topic_results"),
            _ADDED,
        ),
    ],
    "WriteTxnMarkers": [(Level(MARKER, "markers", "markers"), _TOPICS, _INDEXES)],
    "DescribeProducers": [(_TOPICS, _INDEXES)],
    "DescribeTransactions": [(Level(TRANSACTIONAL_ID, "transactional_ids", "transaction_states"),)],
    "OffsetDelete": [(_TOPICS, _PARTITIONS)],
    "OffsetFetch": [(_TOPICS, _INDEXES), (Level(GROUP, "groups", "groups"), _TOPICS, _INDEXES)],
    "Metadata": [(_TOPICS,)],
    "DescribeTopicPartitions": [(_TOPICS,)],
    "CreateTopics": [(_TOPICS,)],
    "CreatePartitions": [(Level(TOPIC, "topics", "results"),)],
    "DeleteTopics": [(Level(TOPIC, "topic_names", "responses"),), (Level(TOPIC, "topics", "responses"),)],
    "FindCoordinator": [(Level(KEY, "coordinator_keys", "coordinators"),)],
    "DescribeGroups": [(Level(GROUP, "groups", "groups"),)],
    "ConsumerGroupDescribe": [(Level(GROUP, "group_ids", "groups"),)],
    "ShareGroupDescribe": [(Level(GROUP, "group_ids", "groups"),)],
    "StreamsGroupDescribe": [(Level(GROUP, "group_ids", "groups"),)],
    # ShareFetch is omitted, because an injected fault removes the partition that it hits from the request. That partition
    # would never be added to the share session.
    "ShareAcknowledge": [(Level(TOPIC, "topics", "responses"), _PARTITIONS)],
    "DescribeShareGroupOffsets": [(Level(GROUP, "groups", "groups"), _TOPICS, _PARTITIONS)],
    "AlterShareGroupOffsets": [(Level(TOPIC, "topics", "responses"), _PARTITIONS)],
    "DeleteShareGroupOffsets": [(Level(TOPIC, "topics", "responses"),)],
    "DeleteGroups": [(Level(GROUP, "groups_names", "results"),)],
    "PurgeDeletedGroups": [(Level(GROUP, "groups", "results"),)],
    "DescribeConfigs": [(Level(RESOURCE, "resources", "results"),)],
    "AlterConfigs": [(Level(RESOURCE, "resources", "responses"),)],
    "IncrementalAlterConfigs": [(Level(RESOURCE, "resources", "responses"),)],
}
# Admin APIs whose clients read the per-element errors, even if the response also has a top-level error.
ADMIN_PATHS: dict[str, list[Path]] = {
    "ElectLeaders": [
        (
            Level(TOPIC, "topic_partitions", "replica_election_results"),
            Level(PARTITION, "partitions", "partition_result"),
        )
    ],
    "AlterPartitionReassignments": [(Level(TOPIC, "topics", "responses"), _PARTITIONS)],
    "AlterReplicaLogDirs": [(Level(UNNAMED, "dirs", ""), Level(TOPIC, "topics", "results"), _PARTITIONS)],
    "CreateAcls": [(Level(UNNAMED, "creations", "results"),)],
    "DeleteAcls": [(Level(UNNAMED, "filters", "filter_results"),)],
    "AlterClientQuotas": [(Level(UNNAMED, "entries", "entries"),)],
    "AlterUserScramCredentials": [
        (Level(USER, "deletions", "results"),),
        (Level(USER, "upsertions", "results"),),
    ],
}


def refusal_of(request: Any, version: int, error: KafkaError) -> Work[Any]:
    """Build the response that rejects the entire request with `error`. Yields 1 for each list element processed."""
    api, response = APIS[request.API_KEY][1], RESPONSES[request.API_KEY]()
    fields, paths = fields_of(type(response), version), ADMIN_PATHS.get(api, [])
    if "error_code" not in fields:
        paths = paths or PATHS.get(api, [])
    users: set[str] = set()
    for path in paths:
        if path[0].request in fields_of(type(request), version):
            yield from _refuse_each(request, response, path, version, error.code, users)
    set_fields(response, version, error_code=error.code, error_message=error.message)
    return response


def _refuse_each(
    asked: Struct, response: Struct, path: Path, version: int, code: int, users: set[str]
) -> Work[None]:
    level, below = path[0], path[1:]
    for element in getattr(asked, level.request) or ():
        yield 1
        if level.kind == USER:  # each user gets only one result
            if element.name in users:
                continue
            users.add(element.name)
        result = response
        if level.response:
            struct, naming = counterpart_of(element, response, level, version)
            getattr(response, level.response).append(result := struct(**naming))
        if below:
            yield from _refuse_each(element, result, below, version, code, users)
        else:
            set_fields(result, version, error_code=code, error_message=None)


def counterpart_of(
    element: Any, parent: Struct, level: Level, version: int
) -> tuple[type[Struct], dict[str, Any]]:
    """Return the struct class of the response element for a request's `element`, and its identifying field values."""
    struct = fields_of(type(parent), version)[level.response].of
    assert isinstance(struct, type)
    naming = dict.fromkeys(NAMING_FIELDS[level.kind], name_of(element, level.kind, version))
    naming.update({name: getattr(element, name) for name in _REPEATED_FIELDS if hasattr(element, name)})
    return struct, {name: naming[name] for name in naming.keys() & fields_of(struct, version).keys()}


def set_fields(struct: Struct, version: int, **values: Any) -> None:
    """Set the given fields on `struct`, skipping those that it does not have in `version`."""
    for name in values.keys() & fields_of(type(struct), version).keys():
        setattr(struct, name, values[name])


def fields_of(struct: type[Struct], version: int) -> dict[str, Field]:
    """Return the fields that a struct has in a version, by name."""
    fields = _fields.get((struct, version))
    if fields is None:
        fields = _fields[struct, version] = {
            field.name: field for field in struct.FIELDS if field.is_in(version)
        }
    return fields


def name_of(element: Any, kind: str, version: int) -> Any:
    """Return a list element's name or index, or None if it has neither, such as a topic identified only by its id."""
    if not isinstance(element, Struct):
        return element
    fields = fields_of(type(element), version)
    return next((getattr(element, name) for name in NAMING_FIELDS[kind] if name in fields), None)
