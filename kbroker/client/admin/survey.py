"""`Survey` is a snapshot of what all brokers report about their cluster. `health` evaluates it.

Brokers that do not respond, and information that the user is not authorized to see, are omitted. Error codes are
not retried, because a survey must also be quick when the cluster has no controller.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from kbroker.client.admin.hidden_topics import can_hide_topics, undescribable
from kbroker.client.admin.log_dirs import DiskUse, disk_use
from kbroker.client.admin.tiers import tiers_of
from kbroker.client.admin.topics_and_configs import TOPIC, describe_configs_of
from kbroker.client.cluster import Cluster
from kbroker.client.connection import Address
from kbroker.client.errors import Silent
from kbroker.client.routing import ANY_BROKER, TRANSIENT
from kbroker.errors import ErrorCode, KafkaError
from kbroker.model import CLUSTER_METADATA_TOPIC, PartitionKey
from kbroker.protocol.messages.cluster import (
    DescribeClusterRequest,
    DescribeQuorumRequest,
    ListPartitionReassignmentsRequest,
    OngoingPartitionReassignment,
    PartitionData,
    TopicData,
)
from kbroker.protocol.messages.metadata import MetadataResponseTopic
from kbroker.protocol.messages.own import (
    DescribeBackupRequest,
    DescribeBackupResponse,
    DescribeHistoryRequest,
    DescribeHistoryResponse,
    DescribeLostPartitionsRequest,
    DescribeMovesRequest,
    DescribeMovesResponse,
    DescribeRefusalsRequest,
    DescribeRefusalsResponse,
    PartitionTiers,
    Refusal,
    Saturation,
    TopicLoss,
)
from kbroker.protocol.messages.trash import DescribeTrashRequest
from kbroker.protocol.wire import Message

# A broker that knows no controller is asked again after this time: an election may be under way.
ELECTION_SECONDS = 3.0
DEFAULT_CONFIG = 5  # the config source of a value that nobody has set
WITH_FENCED_BROKERS = 2  # the first DescribeCluster version that can list fenced brokers


class Member(NamedTuple):
    """A registered broker."""

    address: Address
    rack: str | None
    fenced: bool


class Quorum(NamedTuple):
    """The voters of the metadata quorum and their leader. Each is None if the cluster does not report it."""

    has_majority: bool = True
    leader: int | None = None
    voters: frozenset[int] | None = None
    # True for kbroker, where every voter is a broker. Apache Kafka's voters may be dedicated controllers.
    are_brokers: bool = False
    is_denied: bool = False  # the user may not describe the cluster


class MinInSync(NamedTuple):
    """A topic's `min.insync.replicas`."""

    value: int = 1
    is_set: bool = False
    is_denied: bool = False  # the user may not read it


@dataclass(frozen=True, slots=True)
class Survey:
    """A snapshot of the cluster's state, collected from all brokers."""

    members: Mapping[int, Member]
    topics: Sequence[MetadataResponseTopic]
    quorum: Quorum = field(default_factory=Quorum)
    controller: int | None = None  # None if the metadata quorum has no majority
    silent: frozenset[int] = frozenset()  # brokers that are not fenced, and do not answer
    stopping: frozenset[int] = frozenset()  # brokers that still respond, but will exit within seconds
    min_in_sync: Mapping[str, MinInSync] = field(default_factory=dict)
    refusals: Mapping[PartitionKey, Refusal] = field(default_factory=dict)
    # For each broker that was demoted because it is too slow to lead partitions, the reason.
    demotions: Mapping[int, str] = field(default_factory=dict)
    # For each broker whose disk stays above kbroker.retention.disk.percent, the reason.
    above_share: Mapping[int, str] = field(default_factory=dict)
    saturations: Mapping[int, Saturation] = field(default_factory=dict)
    disks: Mapping[int, DiskUse] = field(default_factory=dict)
    # Topics in `disks` that the user may not describe.
    hidden_topics: frozenset[str] = frozenset()
    # Brokers that are missing from `disks`, and so may hold hidden topics. Empty unless ACLs can hide topics from the user.
    unseen_brokers: frozenset[int] = frozenset()
    moves: Mapping[PartitionKey, OngoingPartitionReassignment] = field(default_factory=dict)
    # The controller's planned replica moves.
    plan: DescribeMovesResponse = field(default_factory=DescribeMovesResponse)
    # The backup status of each broker that has a bucket, as that broker reports it.
    backups: Sequence[DescribeBackupResponse] = ()
    # The URL of each broker that has a bucket.
    bucket_urls: Mapping[int, str] = field(default_factory=dict)
    # The brokers without a bucket, if any topic is tiered.
    lacking_bucket: Sequence[int] = ()
    # For each broker that is configured to encrypt the bucket's objects, the name of that option, which has no effect.
    ignored_encryption: Mapping[int, str] = field(default_factory=dict)
    histories: Mapping[int, DescribeHistoryResponse] = field(default_factory=dict)
    losses: Sequence[TopicLoss] = ()
    # For each existing topic of which the trash has records that a config has deleted: when the first ones expire.
    deleted_by_config: Mapping[str, int] = field(default_factory=dict)
    tiers: Mapping[PartitionKey, PartitionTiers] = field(default_factory=dict)


async def survey(cluster: Cluster, *, with_plan: bool = False) -> Survey:
    """Collect the state of all brokers. `with_plan` adds the backup, tiers, history, losses, trash and planned moves."""
    await cluster.metadata([])
    # Run both concurrently, so that the waits for an unresponsive broker and a missing controller overlap.
    quorum, disks = await asyncio.gather(_quorum(cluster), disk_use(cluster, or_nothing=True))
    response = await cluster.metadata(None)
    members = {
        each.node_id: Member(Address(each.host, each.port), each.rack, False) for each in response.brokers
    }
    refusals = await cluster.ask_each(members, lambda node: _refusals(cluster, node))
    backups = await cluster.ask_each(refusals if with_plan else (), lambda node: _backup(cluster, node))
    histories = await cluster.ask_each(backups, lambda node: _history(cluster, node))
    tiers = await tiers_of(cluster, None, backups if any(each.has_tiers for each in backups.values()) else ())
    can_catch_up = quorum.has_majority and quorum.leader not in cluster.silent
    moves = await _moves(cluster) if can_catch_up else None
    plan = await _plan(cluster, quorum.leader) if with_plan and moves is not None else None
    registered = await fenced_brokers(cluster) | members
    # DescribeLogDirs lists the topics that ACLs hide from Metadata, but also topics that were just created or deleted.
    # `undescribable` below distinguishes the two cases.
    unlisted = {topic for disk in disks.values() for topic, _ in disk.sizes}
    unlisted -= {each.name for each in response.topics}
    # Before version 4.0, Kafka lists a stopped broker only as a replica.
    hosts = {id for topic in response.topics for each in topic.partitions for id in each.replica_nodes}
    unseen = frozenset({*registered, *hosts} - disks.keys())
    may_hide = bool(unseen) and await can_hide_topics(cluster, may_list_acls=not quorum.is_denied)
    return Survey(
        members=dict(sorted(registered.items())),
        topics=sorted(response.topics, key=lambda topic: topic.name or ""),
        quorum=quorum,
        controller=cluster.controller_id if quorum.leader is None and quorum.has_majority else quorum.leader,
        silent=frozenset(cluster.silent.keys() & members),
        stopping=frozenset(node for node, each in refusals.items() if each.is_stopping),
        min_in_sync=await _min_in_sync(cluster, response.topics),
        refusals={(each.topic, each.partition): each for some in refusals.values() for each in some.refusals},
        demotions={each.broker_id: each.reason for some in refusals.values() for each in some.demotions},
        above_share={node: each.above_share for node, each in refusals.items() if each.above_share},
        saturations={node: each.saturation for node, each in refusals.items() if each.saturation},
        disks=disks,
        hidden_topics=frozenset(await undescribable(cluster, sorted(unlisted))),
        unseen_brokers=unseen if may_hide else frozenset(),
        moves=moves or {},
        plan=plan or DescribeMovesResponse(),
        backups=[each for each in backups.values() if each.url],
        bucket_urls={node: each.url for node, each in backups.items() if each.url},
        ignored_encryption={
            node: each.ignored_encryption for node, each in backups.items() if each.ignored_encryption
        },
        lacking_bucket=sorted(node for node, each in backups.items() if each.needs_bucket),
        histories=histories,
        losses=await lost_partitions(cluster) if with_plan else (),
        deleted_by_config=await _deleted_by_config(cluster, list(histories)),
        tiers=tiers,
    )


async def rooms(cluster: Cluster) -> dict[int, int]:
    """Return the bytes of new replicas that each broker has room for. Only kbroker 0.15 or later reports this."""
    responses = await cluster.ask_each(list(cluster.brokers), lambda node: _refusals(cluster, node))
    return {node: each.room_bytes for node, each in responses.items() if each.room_bytes >= 0}


async def _quorum(cluster: Cluster) -> Quorum:
    """Describe the metadata quorum.

    Metadata is not enough, because it reports a controller even without a quorum leader.
    """
    log = TopicData(topic_name=CLUSTER_METADATA_TOPIC, partitions=[PartitionData(partition_index=0)])
    for pause in (0.0, ELECTION_SECONDS):
        await asyncio.sleep(pause)
        response = await cluster.send_if_offered(DescribeQuorumRequest(topics=[log]))
        if response is None:
            return Quorum()
        if response.error_code == ErrorCode.CLUSTER_AUTHORIZATION_FAILED:
            return Quorum(is_denied=True)
        part = next((part for topic in response.topics for part in topic.partitions), None)
        if part is None or part.error_code not in (ErrorCode.NONE, ErrorCode.NOT_LEADER_OR_FOLLOWER):
            return Quorum()
        if not part.error_code:
            voters = frozenset(each.replica_id for each in part.current_voters)
            are_brokers = (await cluster.any()).offers(DescribeRefusalsRequest)
            return Quorum(True, part.leader_id, voters, are_brokers=are_brokers)
    return Quorum(False, None, frozenset(each.node_id for each in response.nodes) or None)


async def fenced_brokers(cluster: Cluster) -> dict[int, Member]:
    """Return the registered brokers that Metadata leaves out."""
    connection = await cluster.any()
    if connection.versions.get(DescribeClusterRequest.API_KEY, (0, 0))[1] < WITH_FENCED_BROKERS:
        return {}
    response = await cluster.send(DescribeClusterRequest(include_fenced_brokers=True), final=TRANSIENT)
    return {
        each.broker_id: Member(Address(each.host, each.port), each.rack, True)
        for each in response.brokers
        if each.is_fenced
    }


async def _refusals(cluster: Cluster, node: int) -> DescribeRefusalsResponse:
    return await _ask(cluster, DescribeRefusalsRequest(), node) or DescribeRefusalsResponse()


async def _backup(cluster: Cluster, node: int) -> DescribeBackupResponse:
    return await _ask(cluster, DescribeBackupRequest(), node) or DescribeBackupResponse()


async def _history(cluster: Cluster, node: int) -> DescribeHistoryResponse:
    return await _ask(cluster, DescribeHistoryRequest(), node) or DescribeHistoryResponse()


async def _deleted_by_config(cluster: Cluster, nodes: list[int]) -> dict[str, int]:
    request = DescribeTrashRequest(only_by_config=True)
    responses = await cluster.ask_each(nodes, lambda node: _ask(cluster, request, node))
    entries = [entry for each in responses.values() if each is not None for entry in each.entries]
    entries.sort(key=lambda each: (each.topic, -each.until_ms))
    return {each.topic: each.until_ms for each in entries}


async def _ask(cluster: Cluster, request: Message, node: int | None = None) -> Any:
    return await cluster.send_if_offered(request, node, final=TRANSIENT)


async def lost_partitions(cluster: Cluster) -> list[TopicLoss]:
    """Return the reported data losses that an operator has not accepted yet."""
    response = await _ask(cluster, DescribeLostPartitionsRequest())
    return [] if response is None else list(response.losses)


async def _min_in_sync(cluster: Cluster, topics: Sequence[MetadataResponseTopic]) -> dict[str, MinInSync]:
    """Return min.insync.replicas of the replicated topics. With a single replica, the effective value is always 1."""
    names = [
        topic.name or "" for topic in topics if any(len(part.replica_nodes) > 1 for part in topic.partitions)
    ]
    found = {}
    async for name, configs in describe_configs_of(
        cluster, TOPIC, names, ["min.insync.replicas"], per_request=len(names), final=TRANSIENT
    ):
        if not isinstance(configs, KafkaError):
            for each in configs:
                found[name] = MinInSync(int(each.value or 1), each.config_source != DEFAULT_CONFIG)
        elif configs.code is ErrorCode.TOPIC_AUTHORIZATION_FAILED:
            found[name] = MinInSync(is_denied=True)
    return found


async def _moves(cluster: Cluster) -> dict[PartitionKey, OngoingPartitionReassignment] | None:
    try:
        response = await cluster.send_if_offered(
            ListPartitionReassignmentsRequest(),
            ANY_BROKER,
            within=cluster.short_wait_seconds,
            final=TRANSIENT,
        )
    except Silent:  # the quorum has probably just lost its majority
        return None
    topics = () if response is None else response.topics
    return {(topic.name, each.partition_index): each for topic in topics for each in topic.partitions}


async def _plan(cluster: Cluster, controller: int | None) -> DescribeMovesResponse | None:
    nodes = [node for node in cluster.brokers if node == controller]
    responses = await cluster.ask_each(nodes, lambda node: _ask(cluster, DescribeMovesRequest(), node))
    return next((each for each in responses.values() if each is not None and not each.error_code), None)
