"""The groups, transactional ids, topics and partitions that a request names, and where its response repeats them.

Reads the declarations of messages. An API without a row in `_PATHS` names what its own fields name, and no more.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

from kbroker.protocol.messages import APIS, REQUESTS
from kbroker.protocol.wire import ZERO_UUID, Field, Struct

# The kinds of elements. A KEY is a group or a transactional id, by FindCoordinator's `key_type`.
GROUP, TRANSACTIONAL_ID, TOPIC, PARTITION = "group", "transactional_id", "topic", "partition"
KEY, RESOURCE, MARKER = "key", "resource", "marker"

# The names that Kafka's schemas give to the field which identifies an element.
NAMING_FIELDS = {
    GROUP: ("group_id",),
    TRANSACTIONAL_ID: ("transactional_id",),
    TOPIC: ("name", "topic", "topic_name"),
    PARTITION: ("index", "partition", "partition_index"),
    KEY: ("key",),
    RESOURCE: ("resource_name",),
    MARKER: ("producer_id",),
}
_OFFSET_FIELDS = ("committed_offset", "fetch_offset")
_KEY_TYPES = {0: GROUP, 1: TRANSACTIONAL_ID}
_RESOURCE_TYPES = {2: TOPIC, 32: GROUP}

TopicNames = Callable[[bytes], str | None]  # the name of the topic with an id


class Place(NamedTuple):
    """One thing that a request is about, with all that it belongs to. None: the request does not say."""

    group: str | None = None
    transactional_id: str | None = None
    topic: str | None = None
    partition: int | None = None
    offset: int | None = None  # that is committed, or fetched from


class Level(NamedTuple):
    """A list of elements of one kind: the name of its field in the request, and in the response."""

    kind: str
    request: str
    response: str


Path = tuple[Level, ...]  # from the message down to its smallest elements

_TOPICS = Level(TOPIC, "topics", "topics")
_PARTITIONS = Level(PARTITION, "partitions", "partitions")
_INDEXES = Level(PARTITION, "partition_indexes", "partitions")
_ADDED = Level(PARTITION, "partitions", "results_by_partition")

# An API with several paths has them in different versions.
_PATHS: dict[str, list[Path]] = {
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
    # ShareFetch has no row: a partition that is taken out of its request would never be added to its session.
    "ShareAcknowledge": [(Level(TOPIC, "topics", "responses"), _PARTITIONS)],
    "DescribeShareGroupOffsets": [(Level(GROUP, "groups", "groups"), _TOPICS, _PARTITIONS)],
    "AlterShareGroupOffsets": [(Level(TOPIC, "topics", "responses"), _PARTITIONS)],
    "DeleteShareGroupOffsets": [(Level(TOPIC, "topics", "responses"),)],
    "DeleteGroups": [(Level(GROUP, "groups_names", "results"),)],
    "DescribeConfigs": [(Level(RESOURCE, "resources", "results"),)],
    "AlterConfigs": [(Level(RESOURCE, "resources", "responses"),)],
    "IncrementalAlterConfigs": [(Level(RESOURCE, "resources", "responses"),)],
}
# The fields of a request itself that name something.
_OWN_FIELDS = {
    "group_id": GROUP,
    "transactional_id": TRANSACTIONAL_ID,
    "v3_and_below_transactional_id": TRANSACTIONAL_ID,
    "key": KEY,
}
_MEANINGS = {KEY: (*_KEY_TYPES.values(),), RESOURCE: (*_RESOURCE_TYPES.values(),), MARKER: ()}


def kinds_named_by(api_key: int) -> set[str]:
    """Return the fields of `Place` that requests of an API fill, in any version."""
    kinds = {level.kind for path in _PATHS.get(APIS[api_key][1], ()) for level in path}
    kinds.update(_OWN_FIELDS[field.name] for field in REQUESTS[api_key].FIELDS if field.name in _OWN_FIELDS)
    return {meaning for kind in kinds for meaning in _MEANINGS.get(kind, (kind,))}


def fields_of(struct: type[Struct], version: int) -> dict[str, Field]:
    """Return the fields that a struct has in a version, by name."""
    return {field.name: field for field in struct.FIELDS if field.is_in(version)}


def name_of(element: Any, kind: str, version: int) -> Any:
    """Return an element's name or index. None: a topic that is named by its id."""
    if not isinstance(element, Struct):
        return element
    fields = fields_of(type(element), version)
    return next((getattr(element, name) for name in NAMING_FIELDS[kind] if name in fields), None)


class Outline:
    """The places of one request, and the lists in which they stand."""

    def __init__(self, request: Any, version: int, topic_names: TopicNames) -> None:
        self.request = request
        self.version = version
        self._topic_names = topic_names
        fields = fields_of(type(request), version)
        paths = _PATHS.get(APIS[request.API_KEY][1], ())
        self.path: Path = next((path for path in paths if path[0].request in fields), ())
        self.top = Place()  # all places lie within this one
        for name in _OWN_FIELDS.keys() & fields.keys():
            self.top = self.within(self.top, _OWN_FIELDS[name], getattr(request, name))

    def places(self) -> list[Place]:
        """Return the places of the smallest elements; at least one."""
        return [place for place, _ in self.leaves()]

    def leaves(self) -> Iterator[tuple[Place, tuple[Any, ...]]]:
        """Yield the place of each element that has none below it, and the elements that lead there."""
        return self._leaves(self.top, (), self.request)

    def _leaves(
        self, place: Place, above: tuple[Any, ...], parent: Any
    ) -> Iterator[tuple[Place, tuple[Any, ...]]]:
        level = self.path[len(above)] if len(above) < len(self.path) else None
        elements = getattr(parent, level.request) if level else None
        if level is None or not elements:
            yield place, above
            return
        for element in elements:
            yield from self._leaves(self.within(place, level.kind, element), (*above, element), element)

    def within(self, place: Place, kind: str, element: Any) -> Place:
        """Return the place of an element of the request or its response, whose parent is at `place`."""
        name = name_of(element, kind, self.version)
        if kind == TOPIC and not name and getattr(element, "topic_id", ZERO_UUID) != ZERO_UUID:
            name = self._topic_names(element.topic_id)
        meaning: str | None = kind
        if kind == KEY:
            meaning = _KEY_TYPES.get(self.request.key_type)
        elif kind == RESOURCE:
            meaning = _RESOURCE_TYPES.get(element.resource_type)
        if meaning is None or kind == MARKER:
            return place
        offset = next((getattr(element, each) for each in _OFFSET_FIELDS if hasattr(element, each)), None)
        return place._replace(offset=offset, **{meaning: name})
