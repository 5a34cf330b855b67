"""List what an administrative request has changed, from the request and its response, for the audit log.

Each function lists the logged fields explicitly. Credentials and the values of sensitive broker configs are never logged.
A line's old and new values come from the same entries as the list of changes, but without that list's limits.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from typing import Any
from uuid import UUID

from kbroker.cluster.changes.effects import MECHANISMS
from kbroker.cluster.changes.entries import NO_PARTITION, Entry, text_of
from kbroker.config import Settings
from kbroker.config.options import ResourceType
from kbroker.cooperative import Work
from kbroker.errors import ErrorCode
from kbroker.model import uuid_text
from kbroker.protocol.messages import (
    cluster,
    groups,
    offsets,
    own,
    quotas,
    security,
    topics,
    transactions,
    voters,
)
from kbroker.protocol.messages.changes import HIDDEN, Subject
from kbroker.security.acl_messages import acl_of, filter_of

# Each change is a tuple of resource type, resource name, error code and details.
Changes = Iterator[tuple[str, str | None, int, object]]

_CONFIG_OPERATIONS = {0: "set", 1: "delete", 2: "append", 3: "subtract"}
_CONFIG_RESOURCES: dict[int, str] = {each: each.name for each in ResourceType}
_CHECKED = (ErrorCode.NONE, ErrorCode.REQUEST_TIMED_OUT)


def lines_of(settings: Settings, request: Any, response: Any) -> Changes:
    """List the changes of a request."""
    list_changes = CHANGES[request.API_KEY]
    for kind, name, code, details in list_changes(request, response):
        is_broker_config = list_changes is _alter_configs and kind == ResourceType.BROKER.name
        yield kind, name, code, _without_secrets(settings, details) if is_broker_config else details


def _without_secrets(settings: Settings, by_operation: Any) -> object:
    return {
        operation: {name: value if settings.is_public(name) else HIDDEN for name, value in configs.items()}
        for operation, configs in by_operation.items()
    }


class ValueIndex:
    """The old and new values of a request's entries, by the audit line that shows them.

    A line is about a resource, and may be only about one of its topics, partitions or SCRAM mechanisms.
    """

    def __init__(self) -> None:
        self._by_line: defaultdict[tuple[object, ...], list[object]] = defaultdict(list)

    def add(self, entry: Entry) -> Work[None]:
        """Add the values of an entry."""
        resource_name = _entity_name(entry.entity) if entry.subject == Subject.QUOTA else entry.name
        resource = entry.subject.upper().replace("-", "_"), resource_name
        for kind, name, partition, old, new in entry.values:
            at = None if partition == NO_PARTITION else partition
            value = {"kind": kind, "name": name, "partition": at, "old": text_of(old), "new": text_of(new)}
            for part in {(None, None), (name or None, None), (name or None, at)}:
                self._by_line[*resource, *part].append(value)
            yield 1

    def of_line(self, kind: str, name: str | None, details: object) -> list[object] | None:
        """Return the values for the line with these fields, or None if there are none."""
        part = details if isinstance(details, dict) else {}
        inner = next(iter(part.values()), None) if kind == "USER" else part.get("topic")
        return self._by_line.get((kind, name, inner, part.get("partition")))


def _create_topics(request: topics.CreateTopicsRequest, response: topics.CreateTopicsResponse) -> Changes:
    asked = {topic.name: topic for topic in request.topics}
    for each in response.topics:
        topic = asked[each.name]
        partitions = max(each.num_partitions, len(topic.assignments) or topic.num_partitions)
        configs = {config.name: config.value for config in topic.configs}
        yield "TOPIC", each.name, each.error_code, {"partitions": partitions, "configs": configs}


def _delete_topics(request: object, response: topics.DeleteTopicsResponse) -> Changes:
    for each in response.responses:
        yield "TOPIC", each.name, each.error_code, {"id": uuid_text(UUID(bytes=each.topic_id))}


def _create_partitions(
    request: topics.CreatePartitionsRequest, response: topics.CreatePartitionsResponse
) -> Changes:
    counts = {topic.name: topic.count for topic in request.topics}
    for each in response.results:
        yield "TOPIC", each.name, each.error_code, {"partitions": counts[each.name]}


def _delete_records(request: object, response: topics.DeleteRecordsResponse) -> Changes:
    for topic in response.topics:
        for each in topic.partitions:
            details = {"partition": each.partition_index, "before_offset": each.low_watermark}
            yield "TOPIC", topic.name, each.error_code, details


def _alter_configs(request: Any, response: Any) -> Changes:
    for asked, result in zip(request.resources, response.responses, strict=True):
        details: dict[str, dict[str, str | None]] = defaultdict(dict)
        for each in asked.configs if result.error_code in _CHECKED else ():
            operation = _CONFIG_OPERATIONS.get(getattr(each, "config_operation", 0), "unknown")
            details[operation][each.name] = each.value
        yield (
            _CONFIG_RESOURCES.get(asked.resource_type, "UNKNOWN"),
            asked.resource_name,
            result.error_code,
            details,
        )


def _create_acls(request: security.CreateAclsRequest, response: security.CreateAclsResponse) -> Changes:
    for asked, result in zip(request.creations, response.results, strict=True):
        details = acl_of(asked).in_words() if result.error_code in _CHECKED else None
        yield "ACL", asked.resource_name, result.error_code, details


def _delete_acls(request: security.DeleteAclsRequest, response: security.DeleteAclsResponse) -> Changes:
    for asked, result in zip(request.filters, response.filter_results, strict=True):
        if result.error_code:
            yield "ACL", asked.resource_name_filter, result.error_code, filter_of(asked)._asdict()
        for each in result.matching_acls:
            yield "ACL", each.resource_name, each.error_code, acl_of(each).in_words()


def _delete_groups(request: object, response: groups.DeleteGroupsResponse) -> Changes:
    for each in response.results:
        yield "GROUP", each.group_id, each.error_code, None


def _delete_offsets(request: offsets.OffsetDeleteRequest, response: offsets.OffsetDeleteResponse) -> Changes:
    if response.error_code:
        yield "GROUP", request.group_id, response.error_code, None
    for topic in response.topics:
        for each in topic.partitions:
            details = {"topic": topic.name, "partition": each.partition_index}
            yield "GROUP", request.group_id, each.error_code, details


def _alter_share_offsets(request: Any, response: Any) -> Changes:
    if response.error_code:
        yield "GROUP", request.group_id, response.error_code, None
    for asked, topic in zip(request.topics, response.responses, strict=False):
        for wanted, each in zip(asked.partitions, topic.partitions, strict=True):
            details = {
                "topic": topic.topic_name,
                "partition": each.partition_index,
                "offset": wanted.start_offset,
            }
            yield "GROUP", request.group_id, each.error_code, details


def _delete_share_offsets(request: Any, response: Any) -> Changes:
    if response.error_code:
        yield "GROUP", request.group_id, response.error_code, None
    for topic in response.responses:
        yield "GROUP", request.group_id, topic.error_code, {"topic": topic.topic_name}


def _elect_leaders(request: cluster.ElectLeadersRequest, response: cluster.ElectLeadersResponse) -> Changes:
    for topic in response.replica_election_results:
        for each in topic.partition_result:
            details = {"partition": each.partition_id, "unclean": bool(request.election_type)}
            yield "TOPIC", topic.topic, each.error_code, details


def _reassign(
    request: cluster.AlterPartitionReassignmentsRequest, response: cluster.AlterPartitionReassignmentsResponse
) -> Changes:
    for topic, results in zip(request.topics, response.responses, strict=True):
        for asked, result in zip(topic.partitions, results.partitions, strict=True):
            yield (
                "TOPIC",
                topic.name,
                result.error_code,
                {"partition": asked.partition_index, "replicas": asked.replicas},
            )


def _alter_quotas(
    request: quotas.AlterClientQuotasRequest, response: quotas.AlterClientQuotasResponse
) -> Changes:
    codes = {}
    for result in response.entries:
        codes[_entity(result.entity)] = result.error_code
    for each in request.entries:
        name = _entity(each.entity)
        # The values are logged as strings, because JSON cannot represent infinity.
        yield "QUOTA", name, codes[name], {op.key: None if op.remove else str(op.value) for op in each.ops}


def _entity(parts: list[quotas.EntityData]) -> str:
    return _entity_name(sorted({each.entity_type: each.entity_name for each in parts}.items()))


def _entity_name(entity: Iterable[tuple[str, str | None]]) -> str:
    return ",".join(f"{kind}={'<default>' if name is None else repr(name)}" for kind, name in entity)


def _alter_users(
    request: security.AlterUserScramCredentialsRequest, response: security.AlterUserScramCredentialsResponse
) -> Changes:
    codes = {each.user: each.error_code for each in response.results}
    for removed in request.deletions:
        yield "USER", removed.name, codes[removed.name], {"delete": MECHANISMS.get(removed.mechanism)}
    for new in request.upsertions:
        yield "USER", new.name, codes[new.name], {"set": MECHANISMS.get(new.mechanism)}


def _update_features(
    request: cluster.UpdateFeaturesRequest, response: cluster.UpdateFeaturesResponse
) -> Changes:
    for each in request.feature_updates:
        yield "FEATURE", each.feature, response.error_code, {"level": each.max_version_level}


def _unregister_broker(
    request: cluster.UnregisterBrokerRequest, response: cluster.UnregisterBrokerResponse
) -> Changes:
    yield "BROKER", str(request.broker_id), response.error_code, None


def _change_voter(
    request: voters.AddRaftVoterRequest | voters.RemoveRaftVoterRequest,
    response: voters.AddRaftVoterResponse | voters.RemoveRaftVoterResponse,
) -> Changes:
    yield "BROKER", str(request.voter_id), response.error_code, None


def _write_markers(
    request: transactions.WriteTxnMarkersRequest, response: transactions.WriteTxnMarkersResponse
) -> Changes:
    for asked, marker in zip(request.markers, response.markers, strict=True):
        written = {
            "producer_id": asked.producer_id,
            "marker": "commit" if asked.transaction_result else "abort",
        }
        for topic in marker.topics:
            for each in topic.partitions:
                yield "TOPIC", topic.name, each.error_code, {"partition": each.partition_index, **written}


def _alter_moves(request: own.AlterMovesRequest, response: own.AlterMovesResponse) -> Changes:
    action = "cancel" if request.cancel else "begin"
    if request.balance:
        yield "CLUSTER", None, response.error_code, {"balance": action}
    for broker in request.remove:
        yield "BROKER", str(broker), response.error_code, {"removal": action}


def _create_restore_point(
    request: own.CreateRestorePointRequest, response: own.CreateRestorePointResponse
) -> Changes:
    yield "CLUSTER", None, response.error_code, {"point": response.point} if response.point else None


def _accept_loss(request: own.AcceptLossRequest, response: own.AcceptLossResponse) -> Changes:
    if response.error_code:
        yield "CLUSTER", None, response.error_code, None
    for topic in response.topics:
        yield "TOPIC", topic, response.error_code, None


def _reuse_offsets(request: own.ReuseOffsetsRequest, response: own.ReuseOffsetsResponse) -> Changes:
    if response.error_code:
        yield "CLUSTER", None, response.error_code, None
    for each in response.partitions:
        yield "TOPIC", each.topic, response.error_code, {"partition": each.partition}


# The function that lists a request's changes, by API key. Every API that is declared as `audited` needs one.
CHANGES: dict[int, Callable[[Any, Any], Changes]] = {
    19: _create_topics,
    20: _delete_topics,
    21: _delete_records,
    27: _write_markers,
    30: _create_acls,
    31: _delete_acls,
    33: _alter_configs,
    37: _create_partitions,
    42: _delete_groups,
    43: _elect_leaders,
    44: _alter_configs,
    45: _reassign,
    47: _delete_offsets,
    49: _alter_quotas,
    51: _alter_users,
    57: _update_features,
    64: _unregister_broker,
    80: _change_voter,
    81: _change_voter,
    91: _alter_share_offsets,
    92: _delete_share_offsets,
    27502: _alter_moves,
    27505: _create_restore_point,
    27521: _accept_loss,
    27532: _reuse_offsets,
}
