"""Build the responses to requests that are denied as a whole."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from kbroker.cooperative import Work
from kbroker.errors import KafkaError
from kbroker.protocol.messages import RESPONSES, cluster, offsets, quotas, security, transactions
from kbroker.protocol.wire import Message


def denied(request: Any, version: int, error: KafkaError) -> Work[Message]:
    """Return a response that has `error` wherever clients look for it."""
    response: Any = RESPONSES[request.API_KEY]()
    itemize = _ITEMIZED.get(type(request))
    if itemize is not None:
        yield from itemize(request, response, error.code)
    else:
        assert hasattr(response, "error_code"), (
            "a response without an error of its own needs a row in _ITEMIZED"
        )
    if hasattr(response, "error_code") and (version or type(request) is not cluster.ElectLeadersRequest):
        response.error_code = error.code
    if hasattr(response, "error_message"):
        response.error_message = error.message
    return response  # type: ignore[no-any-return]


def _offset_commit(
    request: offsets.OffsetCommitRequest, response: offsets.OffsetCommitResponse, code: int
) -> Work[None]:
    for asked in request.topics:
        response.topics.append(
            topic := offsets.OffsetCommitResponseTopic(name=asked.name, topic_id=asked.topic_id)
        )
        for each in asked.partitions:
            topic.partitions.append(
                offsets.OffsetCommitResponsePartition(partition_index=each.partition_index, error_code=code)
            )
            yield 1
        yield 1


def _elections(
    request: cluster.ElectLeadersRequest, response: cluster.ElectLeadersResponse, code: int
) -> Work[None]:
    for asked in request.topic_partitions or ():
        response.replica_election_results.append(topic := cluster.ReplicaElectionResult(topic=asked.topic))
        for index in asked.partitions:
            topic.partition_result.append(
                cluster.PartitionResult(partition_id=index, error_code=code, error_message=None)
            )
            yield 1
        yield 1


def _reassignments(
    request: cluster.AlterPartitionReassignmentsRequest,
    response: cluster.AlterPartitionReassignmentsResponse,
    code: int,
) -> Work[None]:
    for asked in request.topics:
        response.responses.append(topic := cluster.ReassignableTopicResponse(name=asked.name))
        for each in asked.partitions:
            topic.partitions.append(
                cluster.ReassignablePartitionResponse(
                    partition_index=each.partition_index, error_code=code, error_message=None
                )
            )
            yield 1
        yield 1


def _log_dirs(
    request: cluster.AlterReplicaLogDirsRequest, response: cluster.AlterReplicaLogDirsResponse, code: int
) -> Work[None]:
    for wanted in request.dirs:
        for asked in wanted.topics:
            response.results.append(topic := cluster.AlterReplicaLogDirTopicResult(topic_name=asked.name))
            for index in asked.partitions:
                topic.partitions.append(
                    cluster.AlterReplicaLogDirPartitionResult(partition_index=index, error_code=code)
                )
                yield 1
            yield 1
        yield 1


def _new_acls(
    request: security.CreateAclsRequest, response: security.CreateAclsResponse, code: int
) -> Work[None]:
    response.results = [security.AclCreationResult(error_code=code, error_message=None)] * len(
        request.creations
    )
    yield len(request.creations)


def _acl_filters(
    request: security.DeleteAclsRequest, response: security.DeleteAclsResponse, code: int
) -> Work[None]:
    result = security.DeleteAclsFilterResult(error_code=code, error_message=None)
    response.filter_results = [result] * len(request.filters)
    yield len(request.filters)


def _quotas(
    request: quotas.AlterClientQuotasRequest, response: quotas.AlterClientQuotasResponse, code: int
) -> Work[None]:
    for each in request.entries:
        response.entries.append(
            quotas.AlterClientQuotasResponseEntryData(error_code=code, error_message=None, entity=each.entity)
        )
        yield 1 + len(each.entity)


def _users(
    request: security.AlterUserScramCredentialsRequest,
    response: security.AlterUserScramCredentialsResponse,
    code: int,
) -> Work[None]:
    names = [each.name for each in request.deletions] + [each.name for each in request.upsertions]
    for name in dict.fromkeys(names):
        response.results.append(
            security.AlterUserScramCredentialsResult(user=name, error_code=code, error_message=None)
        )
        yield 1


def _markers(
    request: transactions.WriteTxnMarkersRequest, response: transactions.WriteTxnMarkersResponse, code: int
) -> Work[None]:
    for marker in request.markers:
        response.markers.append(
            result := transactions.WritableTxnMarkerResult(producer_id=marker.producer_id)
        )
        for asked in marker.topics:
            result.topics.append(topic := transactions.WritableTxnMarkerTopicResult(name=asked.name))
            for index in asked.partition_indexes:
                topic.partitions.append(
                    transactions.WritableTxnMarkerPartitionResult(partition_index=index, error_code=code)
                )
                yield 1
            yield 1
        yield 1


# Requests whose clients expect a result for each item. The functions yield how many they have added.
_ITEMIZED: dict[type, Callable[[Any, Any, int], Work[None]]] = {
    offsets.OffsetCommitRequest: _offset_commit,
    cluster.ElectLeadersRequest: _elections,
    cluster.AlterPartitionReassignmentsRequest: _reassignments,
    cluster.AlterReplicaLogDirsRequest: _log_dirs,
    security.CreateAclsRequest: _new_acls,
    security.DeleteAclsRequest: _acl_filters,
    quotas.AlterClientQuotasRequest: _quotas,
    security.AlterUserScramCredentialsRequest: _users,
    transactions.WriteTxnMarkersRequest: _markers,
}
