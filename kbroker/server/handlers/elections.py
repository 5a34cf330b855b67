"""ElectLeaders, ListPartitionReassignments: leaders and reassignments of partitions, from the cluster's state."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from kbroker.cluster.state import PartitionState
from kbroker.cooperative import Pace, breathe
from kbroker.errors import ErrorCode
from kbroker.model import NO_BROKER
from kbroker.protocol.messages.cluster import (
    ElectLeadersRequest,
    ElectLeadersResponse,
    ListPartitionReassignmentsRequest,
    ListPartitionReassignmentsResponse,
    PartitionResult,
    ReplicaElectionResult,
)
from kbroker.server.call import Call
from kbroker.server.services import Services

PREFERRED, UNCLEAN = range(2)  # types of election
# Results with a message: a response must not be many times larger than its request.
MESSAGES_MAX = 1000


# ElectLeaders --------------------------------------------------------------------------------------------------


async def handle_elect_leaders(
    services: Services, call: Call, request: ElectLeadersRequest
) -> ElectLeadersResponse:
    """ElectLeaders: v0-2.

    A partition that is led as it should be answers ELECTION_NOT_NEEDED; where all are asked for (null) only others are
    listed. One that nobody leads has no replica that could.
    v1 types of election (KIP-460) · v2 flexible
    """
    asked = request.topic_partitions
    response = ElectLeadersResponse(error_code=ErrorCode.NONE)
    if request.election_type not in (PREFERRED, UNCLEAN) and asked != []:
        response.error_code = ErrorCode.INVALID_REQUEST
        if asked is None:
            return response
    looked_at, pace = 0, Pace()
    for topic, indexes in _every_partition(services) if asked is None else _named(request):
        results = []
        for index in indexes:
            result = _elected(services, topic, index, request.election_type)
            looked_at += 1
            if looked_at > MESSAGES_MAX:
                result.error_message = None
            if pace.over():
                await breathe()
            if asked is not None or result.error_code != ErrorCode.ELECTION_NOT_NEEDED:
                results.append(result)
        response.replica_election_results.append(ReplicaElectionResult(topic=topic, partition_result=results))
    return response


def _named(request: ElectLeadersRequest) -> Iterator[tuple[str, Iterable[int]]]:
    return ((each.topic, each.partitions) for each in request.topic_partitions or ())


def _every_partition(services: Services) -> Iterator[tuple[str, Iterable[int]]]:
    # a list: topics come and go while the answer is made
    return (
        (topic.name, range(len(topic.partitions))) for topic in list(services.cluster.state.topics.values())
    )


def _elected(services: Services, name: str, index: int, election_type: int) -> PartitionResult:
    """Return the result of one partition's election."""
    topic = services.cluster.state.topics.get(name)
    if election_type not in (PREFERRED, UNCLEAN):
        code, why = ErrorCode.INVALID_REQUEST, f"Unknown election type {election_type}"
    elif topic is None:
        code, why = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"No such topic as {name}"
    elif not 0 <= index < len(topic.partitions):
        code, why = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"No such partition as {name}-{index}"
    else:
        code, why = _election_result(topic.partitions[index], election_type)
    return PartitionResult(partition_id=index, error_code=code, error_message=why)


def _election_result(partition: PartitionState, election_type: int) -> tuple[ErrorCode, str]:
    if election_type == UNCLEAN:
        if partition.leader != NO_BROKER:
            return ErrorCode.ELECTION_NOT_NEEDED, _NOT_NEEDED
        return ErrorCode.ELIGIBLE_LEADERS_NOT_AVAILABLE, "No replica is there that could lead the partition."
    if partition.leader == partition.replicas[0]:
        return ErrorCode.ELECTION_NOT_NEEDED, _NOT_NEEDED
    return ErrorCode.PREFERRED_LEADER_NOT_AVAILABLE, "The preferred leader is not there."


_NOT_NEEDED = "Leader election not needed for topic partition."


# ListPartitionReassignments ------------------------------------------------------------------------------------


def handle_list_partition_reassignments(
    services: Services, call: Call, request: ListPartitionReassignmentsRequest
) -> ListPartitionReassignmentsResponse:
    """ListPartitionReassignments: v0.

    Nothing is being moved: there is one broker. What is asked for and does not exist is left out, as Kafka does.
    """
    return ListPartitionReassignmentsResponse(error_message=None)
