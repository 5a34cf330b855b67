"""The table that gives each request's destination, and the failures after which the request is sent again.

A request can fail in three ways:

- The broker *refuses* it for now, for example with NOT_CONTROLLER. Nothing has changed, so every request is retried.
- Its outcome is *unknown*, because it timed out or its connection broke. Only a *repeatable* request is retried. A
  request is repeatable if it only reads, or if making its change twice is harmless. A deletion by name is not
  repeatable, because the name may by then belong to something that another client has created. Only `apply` repeats the
  removal of an ACL or a quota, with the option `is_declared`.
- The error is permanent, or it is one of the API's normal results, such as ELECTION_NOT_NEEDED. The caller gets it.

`sending` applies these rules. `Cluster.send` fails for an API without a row, so that a new API needs a decision.
"""

from __future__ import annotations

from collections.abc import Callable
from enum import Enum, auto
from typing import Any, NamedTuple

from kbroker.client.changes import Effect, effect_of
from kbroker.client.errors import Disconnected, GivenUp, OtherCluster, OutcomeUnknown, Unreachable
from kbroker.errors import ErrorCode, KafkaError

ANY_BROKER = -1  # as a broker id, selects a broker that is already connected
BROKER_RESOURCE = 4  # the config resource type of a broker

# The errors that may be gone in a moment. An unknown topic is not among them, because a mistyped name is far more likely
# than a topic that is about to be created.
TRANSIENT = frozenset(code for code in ErrorCode if code.retriable) - {ErrorCode.UNKNOWN_TOPIC_OR_PARTITION}
# The transient errors with which a broker refuses a request. After any other one, the outcome of a change is unknown.
# A broker that loses its role during a write may report that in the same way, which no client can tell apart.
REFUSALS = frozenset(
    {
        ErrorCode.NOT_CONTROLLER,
        ErrorCode.THROTTLING_QUOTA_EXCEEDED,
        ErrorCode.NOT_COORDINATOR,
        ErrorCode.COORDINATOR_NOT_AVAILABLE,
        ErrorCode.COORDINATOR_LOAD_IN_PROGRESS,
        ErrorCode.CONCURRENT_TRANSACTIONS,
        ErrorCode.NOT_LEADER_OR_FOLLOWER,
        ErrorCode.LEADER_NOT_AVAILABLE,
        ErrorCode.NOT_ENOUGH_REPLICAS,
        ErrorCode.UNKNOWN_TOPIC_ID,
    }
)


class To(Enum):
    """The kinds of destination."""

    ANY = auto()
    CONTROLLER = auto()
    GROUP_COORDINATOR = auto()
    TRANSACTION_COORDINATOR = auto()
    LEADER = auto()
    BROKER = auto()  # one specific broker, which no other broker can replace


class Destination(NamedTuple):
    """The broker that a request is for."""

    to: To
    # The group id, transactional id, partition or broker id. For BROKER, None means that the caller chooses the broker.
    key: Any = None


class Route(NamedTuple):
    """The row of one API."""

    destination: Callable[[Any], Destination]
    # Whether making the request's change twice is harmless. It does not matter for a request that only reads.
    is_harmless_twice: Callable[[Any], bool] = lambda request: False
    # The transient error codes that are normal results of this API, and so are not retried.
    results: frozenset[ErrorCode] = frozenset()


def route_of(request: Any) -> Route:
    """Return the row of a request's API."""
    return ROUTES[type(request).__name__.removesuffix("Request")]


def destination_of(request: Any, node: int | None) -> Destination:
    """Return the broker `node` if it is given, and otherwise the request's destination in the table."""
    if node is None:
        return route_of(request).destination(request)
    return Destination(To.ANY) if node == ANY_BROKER else Destination(To.BROKER, node)


def is_repeatable(request: Any) -> bool:
    """Return whether a request may be sent again although an earlier attempt may have taken effect."""
    return effect_of(request) is Effect.READ or route_of(request).is_harmless_twice(request)


def retried_errors(request: Any, *, may_repeat: bool) -> frozenset[ErrorCode]:
    """Return the error codes after which a request is sent again."""
    return (TRANSIENT if may_repeat else REFUSALS) - route_of(request).results


def is_transient(error: Exception, also: frozenset[ErrorCode], *, awaits_restart: bool) -> bool:
    """Return whether an exception may be gone at the next attempt. The codes in `also` count as transient.

    An unreachable broker counts only with `awaits_restart`.
    """
    if isinstance(error, OutcomeUnknown | GivenUp | OtherCluster):
        return False
    if isinstance(error, KafkaError):
        return error.code in TRANSIENT or error.code in also
    return isinstance(error, Disconnected) or (awaits_restart and isinstance(error, Unreachable))


def _always(request: Any) -> bool:
    return True


def _any(request: Any) -> Destination:
    return Destination(To.ANY)


def _controller(request: Any) -> Destination:
    return Destination(To.CONTROLLER)


def _chosen_broker(request: Any) -> Destination:
    return Destination(To.BROKER)


def _group(group_of: Callable[[Any], str] = lambda request: request.group_id) -> Callable[[Any], Destination]:
    return lambda request: Destination(To.GROUP_COORDINATOR, group_of(request))


def _transaction(
    id_of: Callable[[Any], str | None] = lambda request: request.transactional_id,
) -> Callable[[Any], Destination]:
    return lambda request: Destination(
        To.TRANSACTION_COORDINATOR if id_of(request) else To.ANY, id_of(request)
    )


def _leader(partition_of: Callable[[Any], tuple[str, int]]) -> Callable[[Any], Destination]:
    return lambda request: Destination(To.LEADER, partition_of(request))


def _first_of_partitions(request: Any) -> tuple[str, int]:
    return request.topics[0].name, request.topics[0].partitions[0].partition_index


def _first_of_indexes(request: Any) -> tuple[str, int]:
    return request.topics[0].name, request.topics[0].partition_indexes[0]


def _configs(otherwise: To) -> Callable[[Any], Destination]:
    def destination(request: Any) -> Destination:
        # Only the broker itself knows its static configs.
        resource = request.resources[0]
        is_of_broker = resource.resource_type == BROKER_RESOURCE and resource.resource_name
        return Destination(To.BROKER, int(resource.resource_name)) if is_of_broker else Destination(otherwise)

    return destination


def _restore(request: Any) -> Destination:
    if request.partition >= 0:
        return Destination(To.LEADER, (request.topic, request.partition))
    return Destination(To.CONTROLLER if request.leader_epoch_min else To.ANY)


_ELECTION_RESULTS = frozenset(
    {
        ErrorCode.ELECTION_NOT_NEEDED,
        ErrorCode.PREFERRED_LEADER_NOT_AVAILABLE,
        ErrorCode.ELIGIBLE_LEADERS_NOT_AVAILABLE,
    }
)
_STORAGE_ERROR = frozenset({ErrorCode.KAFKA_STORAGE_ERROR})

ROUTES: dict[str, Route] = {
    # Topics and configs
    "CreateTopics": Route(_controller, _always),
    "CreatePartitions": Route(_controller, _always),
    "DeleteTopics": Route(
        _controller, lambda request: not request.topic_names, frozenset({ErrorCode.UNKNOWN_TOPIC_ID})
    ),
    "DescribeConfigs": Route(_configs(To.ANY)),
    "IncrementalAlterConfigs": Route(_configs(To.CONTROLLER), _always),
    "ListConfigResources": Route(_any),
    "DescribeTopicPartitions": Route(_any, results=frozenset({ErrorCode.LEADER_NOT_AVAILABLE})),
    # Records
    # A second attempt could store the records twice. Idempotent producers, which may repeat a batch, use `Cluster.retry`.
    "Produce": Route(
        _leader(lambda request: (request.topic_data[0].name, request.topic_data[0].partition_data[0].index))
    ),
    "ListOffsets": Route(_leader(_first_of_partitions)),
    "OffsetForLeaderEpoch": Route(
        _leader(lambda request: (request.topics[0].topic, request.topics[0].partitions[0].partition))
    ),
    "DeleteRecords": Route(_leader(_first_of_partitions)),
    "RestoreRecords": Route(_restore, _always),
    # The trash
    "DescribeTrash": Route(_chosen_broker),
    "ReadTrash": Route(_chosen_broker),
    "DescribeSavedOffsets": Route(_chosen_broker),
    "PurgeDeletedGroups": Route(_any, _always),
    "PurgeTrash": Route(_any, _always),
    # Groups
    "FindCoordinator": Route(_any),
    "ListGroups": Route(_chosen_broker),
    "DescribeGroups": Route(_group(lambda request: request.groups[0])),
    "ConsumerGroupDescribe": Route(_group(lambda request: request.group_ids[0])),
    "ShareGroupDescribe": Route(_group(lambda request: request.group_ids[0])),
    "StreamsGroupDescribe": Route(_group(lambda request: request.group_ids[0])),
    "DeleteGroups": Route(_group(lambda request: request.groups_names[0])),
    "OffsetFetch": Route(_group(lambda request: (request.groups or [request])[0].group_id)),
    "OffsetCommit": Route(_group(), _always),
    "OffsetDelete": Route(_group()),
    "ReplaceOffsets": Route(_group(), _always),
    "ResetRunningGroup": Route(_group(), _always),  # the coordinator recognizes the reset by its id
    "DescribeReaders": Route(_chosen_broker),
    "DescribeShareGroupOffsets": Route(_group(lambda request: request.groups[0].group_id)),
    "AlterShareGroupOffsets": Route(_group(), _always),
    "DeleteShareGroupOffsets": Route(_group()),
    "DescribeDeadLetters": Route(_chosen_broker),
    "DescribeRetries": Route(_chosen_broker),
    # Transactions
    # A second attempt could fence the producer that has replaced the fenced one.
    "InitProducerId": Route(_transaction(), lambda request: not request.transactional_id),
    "AddPartitionsToTxn": Route(_transaction(lambda request: request.v3_and_below_transactional_id), _always),
    "EndTxn": Route(_transaction(), _always),
    "DescribeTransactions": Route(_transaction(lambda request: request.transactional_ids[0])),
    "ListTransactions": Route(_chosen_broker),
    "DescribeProducers": Route(_leader(_first_of_indexes)),
    # A second abort marker could end the producer's next transaction.
    "WriteTxnMarkers": Route(_leader(lambda request: _first_of_indexes(request.markers[0]))),
    # ACLs, quotas and users
    "DescribeAcls": Route(_any),
    "CreateAcls": Route(_controller, _always),
    "DeleteAcls": Route(_controller),
    "DescribeClientQuotas": Route(_any),
    "AlterClientQuotas": Route(
        _controller, lambda request: not any(op.remove for each in request.entries for op in each.ops)
    ),
    "DescribeUserScramCredentials": Route(_controller),
    "AlterUserScramCredentials": Route(_controller, lambda request: not request.deletions),
    # Brokers and replicas
    "DescribeCluster": Route(_any),
    "DescribeChanges": Route(_any),
    "DescribeQuorum": Route(_any, results=TRANSIENT),
    "DescribeLogDirs": Route(_chosen_broker, results=_STORAGE_ERROR),
    "DescribeRefusals": Route(_chosen_broker),
    "DescribeHistory": Route(_chosen_broker),
    "DescribeSegments": Route(_chosen_broker),
    "DescribeTiers": Route(_chosen_broker),
    "ListPartitionReassignments": Route(_controller),
    "AlterPartitionReassignments": Route(_controller, _always),
    "DescribeMoves": Route(_controller),
    "AlterMoves": Route(_controller, _always),
    "DescribeBackup": Route(_any),
    "CreateRestorePoint": Route(_controller, _always, _STORAGE_ERROR),
    "DescribeLostPartitions": Route(_any),
    # These three give up records, and a second attempt could include partitions that have failed since the first. Only
    # a preferred election, whose type is 0, loses nothing.
    "ElectLeaders": Route(_controller, lambda request: not request.election_type, _ELECTION_RESULTS),
    "AcceptLoss": Route(_controller),
    "ReuseOffsets": Route(_chosen_broker),
}
