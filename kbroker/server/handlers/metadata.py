"""Metadata, DescribeCluster: brokers, topics and the leaders of partitions, from the cluster's state in memory.

Addresses are those of the listener that received the request.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable

from kbroker.cluster.features import CLASSIC_GROUPS
from kbroker.cluster.names import GROUPS_TOPIC, INTERNAL_TOPICS, check_topic_name
from kbroker.cluster.state import Topic
from kbroker.cooperative import ITEMS_PER_YIELD, Steps, Work, slices
from kbroker.errors import ErrorCode, KafkaError
from kbroker.model import CLUSTER_METADATA_TOPIC, NO_BROKER
from kbroker.protocol.messages.cluster import (
    DescribeClusterBroker,
    DescribeClusterRequest,
    DescribeClusterResponse,
)
from kbroker.protocol.messages.metadata import (
    MetadataRequest,
    MetadataRequestTopic,
    MetadataResponse,
    MetadataResponseBroker,
    MetadataResponseTopic,
)
from kbroker.protocol.wire import ZERO_UUID, compile_builder
from kbroker.security.acls import CLUSTER_NAME, Operation, Resource
from kbroker.server.call import Call
from kbroker.server.handlers.levels import required
from kbroker.server.handlers.shared import (
    OPERATIONS_NOT_ASKED,
    reachable,
)
from kbroker.server.handlers.topics import auto_create
from kbroker.server.needs import denial
from kbroker.server.services import Services

# kafka-python refreshes its metadata at a random listed broker, and a starting consumer crashes if that broker refuses
# the connection. So a stopping broker is not listed for this client. KafkaJS and @platformatic/kafka have the opposite
# problem, and crash if their former leader is missing.
_AVOIDS_STOPPING_BROKERS = "kafka-python"

_topic_of = compile_builder(
    MetadataResponseTopic, "name", "topic_id", "is_internal", "partitions", "topic_authorized_operations"
)


def handle_metadata(services: Services, call: Call, request: MetadataRequest) -> Steps[MetadataResponse]:
    """Metadata: v0-13.

    Returns each topic once, in request order. A missing topic is created first if the broker and the request allow that.
    Creation takes about one fsync, so the response includes the new topic, and clients need not retry after
    UNKNOWN_TOPIC_OR_PARTITION. The reported controller is the leader of the metadata log, but every broker accepts
    administrative requests. Fenced brokers are omitted, and their replicas are offline.
    Not supported: auto-creation of the internal topics for transactions and share groups.
    v1 null for all topics, controller, racks · v2 cluster id · v4 auto creation can be refused · v5 offline replicas
    (KIP-112) · v7 leader epochs (KIP-320) · v8 authorized operations (KIP-430) · v9 flexible · v10, v12 topic ids
    (KIP-516) · v11 no cluster operations (KIP-700) · v13 top-level error (KIP-1102)
    """
    asked = request.topics
    if asked is None or (call.version == 0 and not asked):
        return (yield from _describe_all(services, call, request))
    refusal = _refusal(call.version, asked)
    yield len(asked)
    topics: list[MetadataResponseTopic] = []
    if refusal is not None:
        for some in slices(asked):
            topics += _refused(call.version, some, refusal)
            yield len(some)
        return MetadataResponse(topics=topics, error_code=refusal)
    refused: dict[str, KafkaError] = {}
    missing: list[str] = []
    for name in _creatable(services, call, request, asked):
        if _is_missing(services, name) and call.shows(Resource.TOPIC, name):
            if _may_create(call, name):
                missing.append(name)
            else:
                refused[name] = denial(Resource.TOPIC)
        yield 1
    if missing:
        refused |= yield from _create(services, call, missing)
    builder = _ResponseBuilder(services, call, request)
    # Build the broker list before yielding, so that it matches the brokers that the partitions refer to.
    response = builder.of(topics)
    for topic in builder.each(asked, refused):
        topics.append(topic)
        yield 1 + len(topic.partitions)
    return response


def _describe_all(services: Services, call: Call, request: MetadataRequest) -> Work[MetadataResponse]:
    builder, topics = _ResponseBuilder(services, call, request), services.cluster.state.topics
    response, items = builder.of([]), 0
    for name in list(topics):
        if (topic := topics.get(name)) is not None and call.shows(Resource.TOPIC, name):
            response.topics.append(builder.topic(topic))
            items += len(topic.partitions)
        if (items := items + 1) >= ITEMS_PER_YIELD:
            yield items
            items = 0
    yield items
    return response


def _refusal(version: int, asked: list[MetadataRequestTopic]) -> ErrorCode | None:
    """Return the error that refuses the whole request; None if it is valid."""
    if version >= 12:
        nameless = any(topic.name is None and topic.topic_id == ZERO_UUID for topic in asked)
        return ErrorCode.INVALID_REQUEST if nameless else None
    if version >= 10 and any(topic.name is None or topic.topic_id != ZERO_UUID for topic in asked):
        # Topic ids are in the schema from v10 on, but are supported only from v12 on.
        return ErrorCode.INVALID_REQUEST
    return None


def _refused(version: int, asked: list[MetadataRequestTopic], code: ErrorCode) -> list[MetadataResponseTopic]:
    return [
        MetadataResponseTopic(
            error_code=code,
            name=topic.name if topic.name is not None or version >= 12 else "",
            topic_id=topic.topic_id,
        )
        for topic in asked
    ]


def _creatable(
    services: Services, call: Call, request: MetadataRequest, asked: list[MetadataRequestTopic]
) -> Iterable[str]:
    """Return the names of topics that this request may create."""
    allowed = request.allow_auto_topic_creation or call.version < 4
    if not allowed or not services.settings.auto_create_topics_enable or _by_id(asked):
        return []
    return dict.fromkeys([topic.name for topic in asked if topic.name is not None])


def _is_missing(services: Services, name: str) -> bool:
    """Tell whether a topic does not exist and can be created."""
    return (
        name not in services.cluster.state.topics
        # Other internal topics are created when their feature is first used.
        and (name == GROUPS_TOPIC or name not in INTERNAL_TOPICS)
        and name != CLUSTER_METADATA_TOPIC
        and _why_missing(name) is ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
    )


def _may_create(call: Call, name: str) -> bool:
    anything = call.holds(Operation.CREATE, Resource.CLUSTER, CLUSTER_NAME)
    return anything or call.holds(Operation.CREATE, Resource.TOPIC, name, report=True)


def _cluster_operations(call: Call) -> int:
    """Return the client's authorized operations on the cluster as a bit field, or 0 without DESCRIBE on the cluster."""
    operations = call.operations(Resource.CLUSTER, CLUSTER_NAME)
    return operations if operations >> Operation.DESCRIBE & 1 else 0


def _why_missing(name: str) -> ErrorCode:
    try:
        check_topic_name(name)
    except KafkaError as error:
        return error.code
    return ErrorCode.UNKNOWN_TOPIC_OR_PARTITION


def _create(services: Services, call: Call, missing: list[str]) -> Steps[dict[str, KafkaError]]:
    if GROUPS_TOPIC in missing:
        # Activating this feature level creates `__consumer_offsets` with its special configs.
        yield from required(services, CLASSIC_GROUPS)
    return (yield from auto_create(services, call, [name for name in missing if name != GROUPS_TOPIC]))


def _by_id(asked: list[MetadataRequestTopic]) -> bool:
    """Return whether the request has any topic id. If so, its topic names are ignored, as in Kafka."""
    return any(topic.topic_id != ZERO_UUID for topic in asked)


class _ResponseBuilder:
    """Builds one Metadata response."""

    __slots__ = ("_cache", "_call", "_reachable", "_request", "_services", "_state", "_view")

    def __init__(self, services: Services, call: Call, request: MetadataRequest) -> None:
        self._services = services
        self._request = request
        self._state = services.cluster.state
        self._cache = services.metadata_cache
        self._reachable = reachable(self._state, call.listener)
        self._view = self._cache.view(self._state, self._reachable, call.version)
        self._call = call

    def of(self, topics: list[MetadataResponseTopic]) -> MetadataResponse:
        """Return a response with the brokers, the controller and `topics`."""
        state, listed = self._state, self._reachable
        if self._call.software_name == _AVOIDS_STOPPING_BROKERS:
            stopping = self._services.drained.without_partitions()
            listed = {id: endpoint for id, endpoint in listed.items() if id not in stopping} or listed
        return MetadataResponse(
            brokers=[
                MetadataResponseBroker(
                    node_id=broker_id,
                    host=endpoint.host,
                    port=endpoint.port,
                    rack=state.brokers[broker_id].rack,
                )
                for broker_id, endpoint in listed.items()
            ],
            cluster_id=state.cluster_id,
            controller_id=_controller(self._services, listed),
            topics=topics,
            cluster_authorized_operations=(
                _cluster_operations(self._call)
                if self._request.include_cluster_authorized_operations
                else OPERATIONS_NOT_ASKED
            ),
        )

    def each(
        self, asked: list[MetadataRequestTopic], refused: dict[str, KafkaError]
    ) -> Iterable[MetadataResponseTopic]:
        """Return one response entry per distinct requested topic. `refused` has the errors of failed auto-creations."""
        if _by_id(asked):
            ids = dict.fromkeys([topic.topic_id for topic in asked if topic.topic_id != ZERO_UUID])
            return map(self._of_id, ids)
        names = dict.fromkeys([topic.name for topic in asked if topic.name is not None])
        return (self._of_name(name, refused) for name in names)

    def topic(self, topic: Topic) -> MetadataResponseTopic:
        """Return the response's entry for a topic that exists."""
        name, partitions = topic.name, self._cache.partitions(topic, self._state, self._view)
        return _topic_of(name, topic.wire_id, name in INTERNAL_TOPICS, partitions, self._operations(name))

    def _of_id(self, wire_id: bytes) -> MetadataResponseTopic:
        topic = self._state.topics_by_wire_id.get(wire_id)
        if topic is None:
            return MetadataResponseTopic(error_code=ErrorCode.UNKNOWN_TOPIC_ID, name=None, topic_id=wire_id)
        if not self._call.allows(Resource.TOPIC, topic.name):
            return MetadataResponseTopic(
                error_code=ErrorCode.TOPIC_AUTHORIZATION_FAILED, name=None, topic_id=wire_id
            )
        return self.topic(topic)

    def _operations(self, name: str) -> int:
        asked = self._request.include_topic_authorized_operations
        return self._call.operations(Resource.TOPIC, name) if asked else OPERATIONS_NOT_ASKED

    def _of_name(self, name: str, refused: dict[str, KafkaError]) -> MetadataResponseTopic:
        if not self._call.allows(Resource.TOPIC, name):
            return MetadataResponseTopic(error_code=ErrorCode.TOPIC_AUTHORIZATION_FAILED, name=name)
        topic = self._state.topics.get(name)
        if topic is not None:
            return self.topic(topic)
        return MetadataResponseTopic(
            error_code=refused[name].code if name in refused else _why_missing(name),
            name=name,
            is_internal=name in INTERNAL_TOPICS,
            topic_authorized_operations=self._operations(name),
        )


def _controller(services: Services, listed: Collection[int]) -> int:
    """Return the metadata log's leader if it is in `listed`, or else another broker. Admin clients need a controller."""
    choices = (services.cluster.leader, services.node_id, *listed)
    return next((each for each in choices if each in listed), NO_BROKER)


BROKERS, CONTROLLERS = 1, 2  # endpoint types


def handle_describe_cluster(
    services: Services, call: Call, request: DescribeClusterRequest
) -> DescribeClusterResponse:
    """DescribeCluster: v0-2.

    Returns the brokers' addresses on this listener, and the same controller as Metadata.
    Not supported: controller endpoints, which kbroker does not have. A request for them gets MISMATCHED_ENDPOINT_TYPE, as
    from a Kafka broker.
    v1 endpoint types (KIP-919) · v2 fenced brokers (KIP-1073)
    """
    if request.endpoint_type != BROKERS:
        return _no_such_endpoints(request.endpoint_type)
    state = services.cluster.state
    return DescribeClusterResponse(
        endpoint_type=BROKERS,
        cluster_id=state.cluster_id,
        controller_id=_controller(services, reachable(state, call.listener)),
        brokers=[
            DescribeClusterBroker(
                broker_id=broker_id,
                host=endpoint.host,
                port=endpoint.port,
                rack=broker.rack,
                is_fenced=broker.fenced,
            )
            for broker_id, broker in (
                state.brokers if request.include_fenced_brokers else state.unfenced
            ).items()
            if (endpoint := broker.endpoint(call.listener)) is not None
        ],
        cluster_authorized_operations=(
            _cluster_operations(call)
            if request.include_cluster_authorized_operations
            else OPERATIONS_NOT_ASKED
        ),
    )


def _no_such_endpoints(endpoint_type: int) -> DescribeClusterResponse:
    if endpoint_type == CONTROLLERS:
        return DescribeClusterResponse(
            error_code=ErrorCode.MISMATCHED_ENDPOINT_TYPE,
            error_message="The request asked for a controller endpoint, but was sent to a broker endpoint.",
        )
    return DescribeClusterResponse(
        error_code=ErrorCode.UNSUPPORTED_ENDPOINT_TYPE,
        error_message=f"There are no endpoints of type {endpoint_type}.",
    )
