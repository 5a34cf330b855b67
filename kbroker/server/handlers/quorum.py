"""DescribeQuorum, UnregisterBroker: the members of the cluster and their replicas of the metadata log."""

from __future__ import annotations

from kbroker.cluster import unregistering
from kbroker.cluster.commands import UnregisterBroker
from kbroker.cluster.log import MemberStatus
from kbroker.cooperative import Steps, Work
from kbroker.errors import ErrorCode, KafkaError
from kbroker.model import CLUSTER_METADATA_TOPIC, NO_BROKER
from kbroker.protocol.messages.cluster import (
    DescribeQuorumPartitionData,
    DescribeQuorumRequest,
    DescribeQuorumResponse,
    DescribeQuorumTopicData,
    Listener,
    Node,
    ReplicaState,
    UnregisterBrokerRequest,
    UnregisterBrokerResponse,
)
from kbroker.protocol.wire import ZERO_UUID
from kbroker.server.call import Call
from kbroker.server.handlers.proposals import catch_up, outcome_of
from kbroker.server.handlers.shared import MESSAGES_MAX, reason
from kbroker.server.handlers.voters import WAIT_SECONDS_MAX, await_voters
from kbroker.server.services import Services


def handle_describe_quorum(
    services: Services, call: Call, request: DescribeQuorumRequest
) -> Work[DescribeQuorumResponse]:
    """DescribeQuorum: v0-2.

    Describes the metadata log under Kafka's topic name, with its term and the offsets that its leader last saw. Returns
    NOT_LEADER_OR_FOLLOWER while this broker knows no leader. If the request lists any other partition, all partitions get
    UNKNOWN_TOPIC_OR_PARTITION.
    v1 times of fetching and catching up (KIP-836) · v2 directories, nodes with their listeners (KIP-853)
    """
    response = DescribeQuorumResponse(error_message="")
    asked: list[tuple[str, int]] = []
    for topic in request.topics:
        asked += [(topic.topic_name, each.partition_index) for each in topic.partitions[:2]]
        if len(asked) > 1:
            break
        yield 1
    if asked != [(CLUSTER_METADATA_TOPIC, 0)]:
        yield from _fill_not_hosted(response, request)
        return response
    response.topics = [
        DescribeQuorumTopicData(
            topic_name=CLUSTER_METADATA_TOPIC, partitions=[_quorum(services, call.version)]
        )
    ]
    if call.version >= 2:
        response.nodes = _nodes(services)
    return response


def _nodes(services: Services) -> list[Node]:
    return [
        Node(
            node_id=broker.id,
            listeners=[Listener(name=at.listener, host=at.host, port=at.port) for at in broker.endpoints],
        )
        for voter in services.cluster.status.voters
        if (broker := services.cluster.state.brokers.get(voter.id)) is not None
    ]


def _fill_not_hosted(response: DescribeQuorumResponse, request: DescribeQuorumRequest) -> Work[None]:
    messages_left = MESSAGES_MAX
    for topic in request.topics:
        partitions: list[DescribeQuorumPartitionData] = []
        response.topics.append(DescribeQuorumTopicData(topic_name=topic.topic_name, partitions=partitions))
        for each in topic.partitions:
            partitions.append(
                DescribeQuorumPartitionData(
                    partition_index=each.partition_index,
                    error_code=ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
                    error_message="This server does not host this topic-partition." if messages_left else "",
                )
            )
            messages_left = max(messages_left - 1, 0)
            yield 1
        yield 1


def _quorum(services: Services, version: int) -> DescribeQuorumPartitionData:
    status, leader = services.cluster.status, services.cluster.leader
    if leader == NO_BROKER:
        return DescribeQuorumPartitionData(
            error_code=ErrorCode.NOT_LEADER_OR_FOLLOWER,
            error_message="This broker does not know of a leader for the metadata log. A majority of the voters must "
            "be running.",
            leader_id=leader,
            leader_epoch=status.term,
        )
    return DescribeQuorumPartitionData(
        partition_index=0,
        error_message="",
        leader_id=leader,
        leader_epoch=status.term,
        high_watermark=status.index + 1,
        current_voters=[_replica(services, member, version) for member in status.voters],
        observers=[_replica(services, member, version) for member in status.observers],
    )


def _replica(services: Services, member: MemberStatus, version: int) -> ReplicaState:
    cluster, now = services.cluster, services.clock.wall_ms()
    broker, index = cluster.state.brokers.get(member.id), member.index
    if member.id in (
        cluster.leader,
        services.node_id,
    ):  # The leader's last report may predate the latest commit.
        index = max(index, cluster.status.index)
    return ReplicaState(
        replica_id=member.id,
        replica_directory_id=broker.directory.bytes if broker and version >= 2 else ZERO_UUID,
        log_end_offset=-1 if index < 0 else index + 1,
        last_fetch_timestamp=-1 if member.heard_ms_ago < 0 else now - member.heard_ms_ago,
        last_caught_up_timestamp=-1 if member.caught_up_ms_ago < 0 else now - member.caught_up_ms_ago,
    )


def handle_unregister_broker(
    services: Services, call: Call, request: UnregisterBrokerRequest
) -> Steps[UnregisterBrokerResponse]:
    """UnregisterBroker: v0.

    Removes the registration of a stopped broker, whose replicas stay assigned to its id. For a voter, responds once
    another broker has taken over the vote. If that wait times out, the broker is still unregistered, and a retry waits
    again. Returns INVALID_REQUEST for a running broker, and for a broker with a partition's only in-sync replica.
    """
    broker, until = request.broker_id, services.clock.monotonic() + WAIT_SECONDS_MAX
    error = (yield from catch_up(services)) or _why_needed(services, broker)
    voters = () if services.controller_host is None else services.controller_host.committed_voters
    loses_vote = broker in voters and services.settings.kbroker_cluster_voter_auto_enable
    if broker in services.cluster.state.brokers or not loses_vote:
        error = error or (yield from outcome_of(services, call, UnregisterBroker(broker)))
    if error is None and loses_vote:
        error = yield from _await_vote(services, broker, len(voters), until)
    if error is not None:
        return UnregisterBrokerResponse(error_code=error.code, error_message=reason(error))
    return UnregisterBrokerResponse(error_message=None)


def _await_vote(services: Services, broker: int, count: int, until: float) -> Steps[KafkaError | None]:
    """Wait until the unregistered `broker` is replaced as a voter or registers again. `count` is the former voter count."""
    state = services.cluster.state
    if not (
        yield from await_voters(services, lambda now: broker not in now or broker in state.brokers, until)
    ):
        return KafkaError(
            ErrorCode.REQUEST_TIMED_OUT,
            f"Broker {broker} is unregistered, but is still a voter. Do not stop another voter until "
            "`kbroker cluster status` shows that it is safe.",
        )
    yield from await_voters(
        services, lambda now: not unregistering.awaits_successor(state, now, count), until
    )
    return None


def _why_needed(services: Services, broker: int) -> KafkaError | None:
    state, is_automatic = services.cluster.state, services.settings.kbroker_cluster_voter_auto_enable
    if services.controller_host is None or broker not in state.brokers:
        return None
    try:
        unregistering.check_replicas(state, broker)
        if broker not in state.unfenced:
            voters = services.cluster.status.voter_ids
            unregistering.check_removal(state, voters, [broker], is_automatic=is_automatic)
    except KafkaError as error:
        return error
    return None
