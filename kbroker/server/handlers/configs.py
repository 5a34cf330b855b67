"""DescribeConfigs, ListConfigResources, IncrementalAlterConfigs, AlterConfigs: show and change configs.

`config` knows the options and checks their values.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple, TypeVar

from kbroker.cluster import features
from kbroker.cluster.commands import AlterConfigs, ConfigChange
from kbroker.cluster.names import check_topic_name
from kbroker.config.alter import DELETE, SET, ConfigOp, altered
from kbroker.config.checks import check_alter
from kbroker.config.options import ResourceType
from kbroker.config.tiering import COPY_DISABLE, is_tiered
from kbroker.config.topic_state import MIRROR_MARKS, RESTORE_SOURCE, TopicState, state_of
from kbroker.cooperative import Steps, Work, counted
from kbroker.errors import ErrorCode, KafkaError, StartError
from kbroker.observe.logs import get_logger
from kbroker.protocol.messages.configs import (
    AlterConfigsRequest,
    AlterConfigsResource,
    AlterConfigsResourceResponse,
    AlterConfigsResponse,
    ConfigResource,
    DescribeConfigsRequest,
    DescribeConfigsResource,
    DescribeConfigsResourceResult,
    DescribeConfigsResponse,
    DescribeConfigsResult,
    DescribeConfigsSynonym,
    IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResource,
    IncrementalAlterConfigsResponse,
    ListConfigResourcesRequest,
    ListConfigResourcesResponse,
)
from kbroker.security.acls import CLUSTER_NAME, Resource
from kbroker.server.call import Call
from kbroker.server.handlers.loggers import LevelChange, checked_levels, logger_rows
from kbroker.server.handlers.proposals import catch_up_if_allowed, proposed_in_slices
from kbroker.server.handlers.shared import reason, topic_rows
from kbroker.server.handlers.topic_marks import TieringCheck, check_marks
from kbroker.server.needs import denial
from kbroker.server.services import Services

if TYPE_CHECKING:
    from kbroker.config import Settings
    from kbroker.config.describe import ConfigRow  # read when somebody asks for rows

# Times that a request may ask for one resource. A few broker resources more would be answered by a thousand times the
# bytes of the request; clients name each once, or once for each of some keys.
TIMES_MAX = 10
# Groups and subscriptions that a request may name, for they need not exist: each is answered by a hundred times the bytes
# of its name, and each change takes the loop some time. Tools name one, or those that something is set for.
UNSEEN_MAX = 1000
_UNSEEN = frozenset({ResourceType.GROUP, ResourceType.CLIENT_METRICS})
_WITH_ACLS: dict[int, Resource] = {ResourceType.TOPIC: Resource.TOPIC, ResourceType.GROUP: Resource.GROUP}
_BROKER_ID = re.compile(r"-?[0-9]+")
ALL_BROKERS = ""  # the resource that holds what every broker takes where it has no value of its own


# DescribeConfigs -----------------------------------------------------------------------------------------------


def handle_describe_configs(
    services: Services, call: Call, request: DescribeConfigsRequest
) -> Work[DescribeConfigsResponse]:
    """DescribeConfigs: v1-4.

    Topics, this broker, groups and client metrics: every option with its value and where that comes from; of all brokers
    ("") only what was set; of this broker's loggers their levels. Groups and client metrics need not exist. No keys, or
    none named, means all; else they are answered in that order, without those that do not exist. Secrets are sent as null.
    v1 sources and synonyms (KIP-226) · v3 types and documentation (KIP-569) · v4 flexible
    """
    rows = _Rows(services, request)
    named = yield from _count(request.resources)
    response = DescribeConfigsResponse()
    for each in request.resources:
        times = named.times[each.resource_type, each.resource_name]
        result = _described(call, rows, each, times, too_many=named.too_many)
        response.results.append(result)
        yield 1 + len(each.configuration_keys or ()) + len(result.configs)
    return response


class _ResourceCounts(NamedTuple):
    """The number of times that a request names each resource, and whether too many need not exist."""

    times: Mapping[tuple[int, str], int]
    too_many: bool


def _count(resources: Sequence[Any]) -> Work[_ResourceCounts]:
    times = yield from counted((each.resource_type, each.resource_name) for each in resources)
    kinds = yield from counted(each.resource_type for each in resources)
    return _ResourceCounts(times, sum(kinds[kind] for kind in _UNSEEN) > UNSEEN_MAX)


def _check_allowed(call: Call, kind: int, name: str) -> None:
    """Raise the denial. Topics and groups have ACLs of their own; all other configs are the cluster's."""
    resource = _WITH_ACLS.get(kind, Resource.CLUSTER)
    if not call.allows(resource, name if kind in _WITH_ACLS else CLUSTER_NAME):
        raise denial(resource)


def _check_count(kind: int, *, too_many: bool) -> None:
    if too_many and kind in _UNSEEN:
        raise KafkaError(
            ErrorCode.INVALID_REQUEST,
            f"A request can specify at most {UNSEEN_MAX} resources of type GROUP or CLIENT_METRICS.",
        )


def _described(
    call: Call, rows: _Rows, asked: DescribeConfigsResource, times: int, *, too_many: bool
) -> DescribeConfigsResult:
    result = DescribeConfigsResult(
        resource_type=asked.resource_type, resource_name=asked.resource_name, error_message=""
    )
    try:
        _check_allowed(call, asked.resource_type, asked.resource_name)
        if times > TIMES_MAX:
            raise KafkaError(
                ErrorCode.INVALID_REQUEST, f"A resource may appear at most {TIMES_MAX} times in a request."
            )
        _check_count(asked.resource_type, too_many=too_many)
        result.configs = rows.of(asked)
    except KafkaError as error:
        result.error_code, result.error_message = error.code, reason(error)
    return result


class _Rows:
    """Builds the rows of a DescribeConfigs response. Equal lists are built once: many topics have the same configs."""

    def __init__(self, services: Services, request: DescribeConfigsRequest) -> None:
        self._services = services
        self._request = request
        self._made: dict[tuple[object, ...], list[DescribeConfigsResourceResult]] = {}

    def of(self, asked: DescribeConfigsResource) -> list[DescribeConfigsResourceResult]:
        """Return the rows of a resource, which the caller must not change. KafkaError if it does not exist."""
        keys = tuple(dict.fromkeys(asked.configuration_keys or ()))
        kind, name = asked.resource_type, asked.resource_name
        if kind == ResourceType.TOPIC:
            overrides = self._overrides(name)
            if not keys and state_of(overrides) is TopicState.PROMOTED:
                # tools that manage or copy a topic's configs would try to delete the mark, or to set it elsewhere
                overrides = {key: value for key, value in overrides.items() if key not in MIRROR_MARKS}
            state = self._services.cluster.state
            min_insync = state.min_insync_replicas(name, state.topics[name].partitions[0])
            values = frozenset(overrides.items()), min_insync
            return self._rows(
                (kind, values, keys), keys, lambda: topic_rows(self._services.settings, overrides, min_insync)
            )
        if kind in (ResourceType.GROUP, ResourceType.CLIENT_METRICS):
            return self._of_group_or_subscription(kind, name, keys)
        if kind == ResourceType.BROKER_LOGGER:
            _check_broker(self._services, name, "Broker id must not be empty")
            return list(logger_rows(frozenset(keys)))
        if kind != ResourceType.BROKER:
            raise KafkaError(
                ErrorCode.INVALID_REQUEST, f"This broker has no configs for resources of type {kind}."
            )
        from kbroker.config.describe import describe_all_brokers, describe_broker

        settings = self._services.settings
        if name == ALL_BROKERS:
            return self._rows((kind, name, keys), keys, lambda: describe_all_brokers(settings))
        _check_broker(self._services, name)
        return self._rows((kind, name, keys), keys, lambda: describe_broker(settings))

    def _of_group_or_subscription(
        self, kind: int, name: str, keys: tuple[str, ...]
    ) -> list[DescribeConfigsResourceResult]:
        """Return the rows of a group or a client metrics subscription, which need not exist."""
        from kbroker.config.describe import describe_client_metrics, describe_group

        if not name:
            what = "Group" if kind == ResourceType.GROUP else "Client metrics subscription"
            raise KafkaError(ErrorCode.INVALID_REQUEST, f"{what} name must not be empty")
        settings, overrides = self._services.settings, self._services.cluster.state.config(kind, name)
        asked = (kind, frozenset(overrides.items()), keys)
        if kind == ResourceType.GROUP:
            return self._rows(asked, keys, lambda: describe_group(settings, overrides))
        return self._rows(asked, keys, lambda: describe_client_metrics(overrides))

    def _overrides(self, topic: str) -> Mapping[str, str]:
        state = self._services.cluster.state
        check_topic_name(topic)
        if topic not in state.topics:
            raise KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)
        return state.topic_config(topic)

    def _rows(
        self, made_of: tuple[object, ...], keys: tuple[str, ...], describe: Callable[[], list[ConfigRow]]
    ) -> list[DescribeConfigsResourceResult]:
        made = self._made.get(made_of)
        if made is None:
            synonyms, documentation = self._request.include_synonyms, self._request.include_documentation
            made = self._made[made_of] = [
                _result(row, synonyms=synonyms, documentation=documentation)
                for row in _select(describe(), keys)
            ]
        return made


def _select(rows: list[ConfigRow], keys: tuple[str, ...]) -> list[ConfigRow]:
    """Return the rows that are named, in that order: some clients find them by position."""
    if not keys:
        return rows
    named = {row.name: row for row in rows}
    return [named[key] for key in keys if key in named]


def _check_broker(services: Services, name: str, empty: str = "") -> None:
    if not name and empty:
        raise KafkaError(ErrorCode.INVALID_REQUEST, empty)
    if not _BROKER_ID.fullmatch(name):
        raise KafkaError(ErrorCode.INVALID_REQUEST, f"Broker id must be an integer, but it is: {name}")
    if name != str(services.node_id):
        raise KafkaError(
            ErrorCode.INVALID_REQUEST,
            f"This is broker {services.node_id}. Send the request to broker {name}, or omit the broker id "
            "to address all brokers.",
        )


def _result(row: ConfigRow, *, synonyms: bool, documentation: bool) -> DescribeConfigsResourceResult:
    return DescribeConfigsResourceResult(
        name=row.name,
        value=row.value,
        read_only=row.read_only,
        config_source=row.source,
        is_sensitive=row.sensitive,
        synonyms=[
            DescribeConfigsSynonym(name=name, value=value, source=source)
            for name, value, source in (row.synonyms if synonyms else ())
        ],
        config_type=row.type,
        documentation=row.doc if documentation else None,
    )


# ListConfigResources -------------------------------------------------------------------------------------------


def handle_list_config_resources(
    services: Services, call: Call, request: ListConfigResourcesRequest
) -> Work[ListConfigResourcesResponse]:
    """ListConfigResources: v0-1.

    Topics, brokers and their loggers as they are; groups and client metrics that something is set for. A type that nobody
    knows is UNSUPPORTED_VERSION, as in Kafka.
    v0 client metrics alone (KIP-714, under another name) · v1 any types, none named: all (KIP-1142)
    """
    types = set(request.resource_types) if call.version else {ResourceType.CLIENT_METRICS}
    if not types <= set(ResourceType):
        return ListConfigResourcesResponse(error_code=ErrorCode.UNSUPPORTED_VERSION)
    resources = []
    for kind in sorted(types or ResourceType, reverse=True):
        for name in _named(services, kind):
            resources.append(ConfigResource(resource_name=name, resource_type=kind))
            yield 1
    return ListConfigResourcesResponse(config_resources=resources)


def _named(services: Services, kind: int) -> list[str]:
    """Return the names of all resources of a type."""
    state = services.cluster.state
    if kind == ResourceType.TOPIC:
        return list(state.topics)
    if kind in (ResourceType.BROKER, ResourceType.BROKER_LOGGER):
        return [str(broker) for broker in state.brokers]
    return [name for each, name in state.configs if each == kind]


# IncrementalAlterConfigs, AlterConfigs -------------------------------------------------------------------------


def handle_incremental_alter_configs(
    services: Services, call: Call, request: IncrementalAlterConfigsRequest
) -> Steps[IncrementalAlterConfigsResponse]:
    """IncrementalAlterConfigs: v0-1.

    Set, delete, append to or subtract from a list; all of one resource's changes or none. The next produce or fetch
    sees what was changed. Levels of this broker's loggers last until it stops. TLS options of this broker's listeners are
    tried, with the files that they name, before they are taken.
    v1 flexible
    """
    return _altering(services, call, request, _incremental_change, IncrementalAlterConfigsResponse())


def handle_alter_configs(
    services: Services, call: Call, request: AlterConfigsRequest
) -> Steps[AlterConfigsResponse]:
    """AlterConfigs: v0-2.

    What is given replaces all the resource had before: an option that is left out goes back to its default. Broker
    loggers are for IncrementalAlterConfigs alone, as in Kafka.
    v2 flexible
    """
    return _altering(services, call, request, _replacing_change, AlterConfigsResponse())


AlteredResource = IncrementalAlterConfigsResource | AlterConfigsResource


Altered = TypeVar("Altered", IncrementalAlterConfigsResponse, AlterConfigsResponse)


def _altering(
    services: Services,
    call: Call,
    request: IncrementalAlterConfigsRequest | AlterConfigsRequest,
    change_of: Callable[[Services, Any], ConfigChange | LevelChange],
    response: Altered,
) -> Steps[Altered]:
    """Check the changes of all resources, propose the valid ones, and fill `response`."""
    named = yield from _count(request.resources)
    # levels of loggers are not in the cluster's state, and are needed most while there is no majority
    shared = any(each.resource_type != ResourceType.BROKER_LOGGER for each in request.resources)
    behind = (
        (yield from catch_up_if_allowed(services, call, Resource.CLUSTER, *_WITH_ACLS.values()))
        if shared
        else None
    )
    tiering = TieringCheck(services, call)
    levels: list[LevelChange] = []
    changes: list[tuple[ConfigChange, AlterConfigsResourceResponse]] = []
    for each in request.resources:
        answer = AlterConfigsResourceResponse(
            resource_type=each.resource_type, resource_name=each.resource_name, error_message=None
        )
        response.responses.append(answer)
        try:
            _check_allowed(call, each.resource_type, each.resource_name)
            if behind is not None:
                raise KafkaError(behind.code, behind.message)
            _check_count(each.resource_type, too_many=named.too_many)
            if named.times[each.resource_type, each.resource_name] > 1:
                raise KafkaError(ErrorCode.INVALID_REQUEST, "A resource may appear only once in a request.")
            change = change_of(services, each)
            if isinstance(change, LevelChange):
                levels.append(change)
            else:
                _check_topic_state(services, call, change)
                yield from _check_tiering(services, tiering, change)
                changes.append((change, answer))
        except KafkaError as error:
            _refuse(answer, error)
        yield 1 + len(each.configs)
    if request.validate_only:
        return response
    for level in levels:
        level.apply()
    left_out = {change.name for change, _ in changes if _is_left_out(services, change)}
    results = yield from proposed_in_slices(services, AlterConfigs, [change for change, _ in changes])
    for (change, answer), result in zip(changes, results, strict=True):
        if isinstance(result, KafkaError):
            _refuse(answer, result)
        elif change.name not in left_out and _is_left_out(services, change):
            hint = f"unset {COPY_DISABLE} to include the topic in the backup"
            get_logger("backup").warning("topic left out of the backup", topic=change.name, cure=hint)
        yield 1
    return response


def _is_left_out(services: Services, change: ConfigChange) -> bool:
    """Tell whether a change is of a topic whose records the backup leaves out now."""
    has_backup = services.backup is not None
    return (
        has_backup and change.type == ResourceType.TOPIC and services.cluster.state.is_left_out(change.name)
    )


def _refuse(answer: AlterConfigsResourceResponse, error: KafkaError) -> None:
    answer.error_code, answer.error_message = error.code, reason(error)


def _incremental_change(
    services: Services, asked: IncrementalAlterConfigsResource
) -> ConfigChange | LevelChange:
    if asked.resource_type == ResourceType.BROKER_LOGGER:
        return checked_levels(services.node_id, asked.resource_name, asked.configs)
    ops = [ConfigOp(config.name, config.config_operation, config.value) for config in asked.configs]
    return _change(services, asked, ops, replace=False)


def _replacing_change(services: Services, asked: AlterConfigsResource) -> ConfigChange:
    ops = [ConfigOp(config.name, SET, config.value) for config in asked.configs]
    return _change(services, asked, ops, replace=True)


def _change(
    services: Services, asked: AlteredResource, ops: Sequence[ConfigOp], *, replace: bool
) -> ConfigChange:
    """Return the change to propose. KafkaError if it is refused."""
    kind, name, state = asked.resource_type, asked.resource_name, services.cluster.state
    if kind == ResourceType.TOPIC and name:  # none: there is no default topic resource, as the check says
        check_topic_name(name)
        if name not in state.topics:
            raise KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"The topic '{name}' does not exist.")
    current = state.config(kind, name)
    checked = check_alter(services.settings, kind, name, ops, current, replace=replace)
    if kind == ResourceType.BROKER and name != ALL_BROKERS:
        touched = {op.name for op in checked}
        if replace:
            touched.update(current)
        _check_tls(services.settings, touched, altered({} if replace else current, checked))
    change = ConfigChange(kind, name, checked, replace=replace)
    if (level := features.level_of_change(change)) > features.CLUSTER:
        services.gate.check(level)  # here, so that the request's other resources are changed
    return change


def _check_topic_state(services: Services, call: Call, change: ConfigChange) -> None:
    """Refuse marks that the client may not change, and a replacement that would open a half-restored topic."""
    if change.type != ResourceType.TOPIC:
        return
    topic, setting = change.name, altered({}, change.ops)
    check_marks(call, topic, setting=setting, deleting=[op.name for op in change.ops if op.op == DELETE])
    is_closed = not state_of(services.cluster.state.topic_config(topic)).is_readable
    if change.replace and is_closed and RESTORE_SOURCE not in setting:
        why = (
            f"The topic {topic} is being restored. Wait for the restore to finish before you "
            "replace all of its configs, or change individual configs with IncrementalAlterConfigs."
        )
        raise KafkaError(ErrorCode.INVALID_CONFIG, why)


def _check_tiering(services: Services, tiering: TieringCheck, change: ConfigChange) -> Steps[None]:
    """Refuse a change that switches tiering on where it cannot work, or is forbidden."""
    if (
        change.type == ResourceType.TOPIC
        and is_tiered(altered({}, change.ops))
        and not is_tiered(services.cluster.state.topic_config(change.name))
        and (refusal := (yield from tiering.refusal_of(change.name)))
    ):
        raise KafkaError(refusal.code, refusal.message)


def _check_tls(settings: Settings, touched: Iterable[str], after: Mapping[str, str]) -> None:
    """Raise INVALID_REQUEST, as Kafka, if a TLS listener could not use the options `touched` with their values `after`.

    Reads the files, a few KiB, on the loop, as the listener does when the change is made.
    """
    concerned = settings.tls_listeners(touched)
    if not concerned:
        return
    from kbroker.security.tls_trials import check_options  # loaded where a listener has TLS

    for listener in concerned:
        try:
            check_options(settings, listener, settings.tls(listener, after))
        except StartError as error:
            raise KafkaError(
                ErrorCode.INVALID_REQUEST,
                f"Validation of dynamic config update failed: listener {listener}: {error}",
            ) from None
