"""`Survey`: what all brokers of a cluster say of it at one moment. Changes nothing, and judges nothing.

A broker that does not answer, and a fact that the user may not see, are left out.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from kbroker.client.admin import TOPIC, Place
from kbroker.client.cluster import Cluster
from kbroker.client.connection import Address
from kbroker.client.errors import Silent
from kbroker.client.hidden_topics import can_hide_topics, undescribable
from kbroker.client.log_dirs import DiskUse, disk_use
from kbroker.client.tiers import tiers_of
from kbroker.errors import ErrorCode
from kbroker.model import CLUSTER_METADATA_TOPIC
from kbroker.protocol.messages.cluster import (
    DescribeClusterRequest,
    DescribeQuorumRequest,
    ListPartitionReassignmentsRequest,
    OngoingPartitionReassignment,
    PartitionData,
    TopicData,
)
from kbroker.protocol.messages.configs import DescribeConfigsRequest, DescribeConfigsResource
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

# A broker that knows no controller is asked again after this time: an election may be under way.
ELECTION_SECONDS = 3.0
DEFAULT_CONFIG = 5  # a config's source: nobody has set it
WITH_FENCED_BROKERS = 2  # the first such version of DescribeCluster


class Member(NamedTuple):
    """A registered broker."""

    address: Address
    rack: str | None
    fenced: bool


class Quorum(NamedTuple):
    """The voters and their leader. Both are unknown where the cluster does not tell them."""

    has_majority: bool = True
    leader: int | None = None
    voters: frozenset[int] | None = None
    are_brokers: bool = False  # as in kbroker. Kafka's voters may be controllers without a broker.
    is_denied: bool = False  # the user may not describe the cluster


class MinInSync(NamedTuple):
    """A topic's `min.insync.replicas`."""

    value: int = 1
    is_set: bool = False
    is_denied: bool = False  # the user may not read it


@dataclass(frozen=True, slots=True)
class Survey:
    """The brokers' answers."""

    members: Mapping[int, Member]
    topics: Sequence[MetadataResponseTopic]
    quorum: Quorum = field(default_factory=Quorum)
    controller: int | None = None  # None without a majority
    silent: frozenset[int] = frozenset()  # brokers that are not fenced, and do not answer
    stopping: frozenset[int] = frozenset()  # brokers that still respond, but will exit within seconds
    min_in_sync: Mapping[str, MinInSync] = field(default_factory=dict)
    refusals: Mapping[Place, Refusal] = field(default_factory=dict)
    demotions: Mapping[int, str] = field(default_factory=dict)  # the reasons, by broker
    above_share: Mapping[int, str] = field(default_factory=dict)  # the reasons, by broker
    saturations: Mapping[int, Saturation] = field(default_factory=dict)  # by broker
    disks: Mapping[int, DiskUse] = field(default_factory=dict)
    hidden_topics: frozenset[str] = frozenset()  # on those disks; the user may not describe them
    unseen_brokers: frozenset[int] = frozenset()  # those without a disk here, if ACLs can hide topics on them
    moves: Mapping[Place, OngoingPartitionReassignment] = field(default_factory=dict)
    plan: DescribeMovesResponse = field(default_factory=DescribeMovesResponse)  # the controller's
    backups: Sequence[DescribeBackupResponse] = ()  # of the brokers that have a bucket
    bucket_urls: Mapping[int, str] = field(default_factory=dict)  # of those brokers
    lacking_bucket: Sequence[int] = ()  # the brokers without one, if a topic is tiered
    # The option that asks for encryption, by broker.
    ignored_encryption: Mapping[int, str] = field(default_factory=dict)
    histories: Mapping[int, DescribeHistoryResponse] = field(default_factory=dict)  # by broker
    losses: Sequence[TopicLoss] = ()
    tiers: Mapping[Place, PartitionTiers] = field(default_factory=dict)


async def survey(cluster: Cluster, *, with_plan: bool = False) -> Survey:
    """Ask all brokers. `with_plan`: also for backup, tiers, history and losses, and the controller for its moves."""
    await cluster.metadata([])
    # at the same time, so that a silent broker and a missing controller cost one wait
    quorum, disks = await asyncio.gather(_quorum(cluster), disk_use(cluster, or_nothing=True))
    answer = await cluster.metadata(None)
    members = {
        each.node_id: Member(Address(each.host, each.port), each.rack, False) for each in answer.brokers
    }
    refusals = await cluster.ask_each(members, lambda node: _refusals(cluster, node))
    backups = await cluster.ask_each(refusals if with_plan else (), lambda node: _backup(cluster, node))
    histories = await cluster.ask_each(backups, lambda node: _history(cluster, node))
    tiers = await tiers_of(cluster, None, backups if any(each.has_tiers for each in backups.values()) else ())
    can_catch_up = quorum.has_majority and quorum.leader not in cluster.silent
    moves = await _moves(cluster) if can_catch_up else None
    plan = await _plan(cluster, quorum.leader) if with_plan and moves is not None else None
    registered = await fenced_brokers(cluster) | members
    # A disk lists the topics that Metadata hides, but also those that have just been created or deleted.
    unlisted = {topic for disk in disks.values() for topic, _ in disk.sizes}
    unlisted -= {each.name for each in answer.topics}
    unseen = frozenset(() if quorum.is_denied else registered.keys() - disks.keys())
    return Survey(
        members=dict(sorted(registered.items())),
        topics=sorted(answer.topics, key=lambda topic: topic.name or ""),
        quorum=quorum,
        controller=cluster.controller_id if quorum.leader is None and quorum.has_majority else quorum.leader,
        silent=frozenset(cluster.silent.keys() & members),
        stopping=frozenset(node for node, each in refusals.items() if each.is_stopping),
        min_in_sync=await _min_in_sync(cluster, answer.topics),
        refusals={(each.topic, each.partition): each for some in refusals.values() for each in some.refusals},
        demotions={each.broker_id: each.reason for some in refusals.values() for each in some.demotions},
        above_share={node: each.above_share for node, each in refusals.items() if each.above_share},
        saturations={node: each.saturation for node, each in refusals.items() if each.saturation},
        disks=disks,
        hidden_topics=frozenset(await undescribable(cluster, sorted(unlisted))),
        unseen_brokers=unseen if unseen and await can_hide_topics(cluster) else frozenset(),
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
        tiers=tiers,
    )


async def rooms(cluster: Cluster) -> dict[int, int]:
    """Return the bytes of new replicas that each broker can take. Only kbroker tells them, from 0.15 on."""
    answers = await cluster.ask_each(list(cluster.brokers), lambda node: _refusals(cluster, node))
    return {node: each.room_bytes for node, each in answers.items() if each.room_bytes >= 0}


async def _quorum(cluster: Cluster) -> Quorum:
    """Ask for the voters. Metadata names a controller even when they have no leader."""
    log = TopicData(topic_name=CLUSTER_METADATA_TOPIC, partitions=[PartitionData(partition_index=0)])
    for pause in (0.0, ELECTION_SECONDS):
        await asyncio.sleep(pause)
        connection = await cluster.any()
        if not connection.offers(DescribeQuorumRequest):
            return Quorum()
        answer = await connection.ask(DescribeQuorumRequest(topics=[log]))
        if answer.error_code == ErrorCode.CLUSTER_AUTHORIZATION_FAILED:
            return Quorum(is_denied=True)
        part = next((part for topic in answer.topics for part in topic.partitions), None)
        if part is None or part.error_code not in (ErrorCode.NONE, ErrorCode.NOT_LEADER_OR_FOLLOWER):
            return Quorum()
        if not part.error_code:
            voters = frozenset(each.replica_id for each in part.current_voters)
            return Quorum(
                True, part.leader_id, voters, are_brokers=connection.offers(DescribeRefusalsRequest)
            )
    return Quorum(False, None, frozenset(each.node_id for each in answer.nodes) or None)


async def fenced_brokers(cluster: Cluster) -> dict[int, Member]:
    """Return the registered brokers that Metadata leaves out."""
    connection = await cluster.any()
    if connection.versions.get(DescribeClusterRequest.API_KEY, (0, 0))[1] < WITH_FENCED_BROKERS:
        return {}
    answer = await connection.ask(DescribeClusterRequest(include_fenced_brokers=True))
    return {
        each.broker_id: Member(Address(each.host, each.port), each.rack, True)
        for each in answer.brokers
        if each.is_fenced
    }


async def _refusals(cluster: Cluster, node: int) -> DescribeRefusalsResponse:
    connection = await cluster.broker(node)
    if not connection.offers(DescribeRefusalsRequest):
        return DescribeRefusalsResponse()
    answer: DescribeRefusalsResponse = await connection.ask(DescribeRefusalsRequest())
    return answer


async def _backup(cluster: Cluster, node: int) -> DescribeBackupResponse:
    connection = await cluster.broker(node)
    if not connection.offers(DescribeBackupRequest):
        return DescribeBackupResponse()
    answer: DescribeBackupResponse = await connection.ask(DescribeBackupRequest())
    return answer


async def _history(cluster: Cluster, node: int) -> DescribeHistoryResponse:
    connection = await cluster.broker(node)
    if not connection.offers(DescribeHistoryRequest):
        return DescribeHistoryResponse()
    answer: DescribeHistoryResponse = await connection.ask(DescribeHistoryRequest())
    return answer


async def lost_partitions(cluster: Cluster) -> list[TopicLoss]:
    """Return the losses that are not accepted yet."""
    connection = await cluster.any()
    if not connection.offers(DescribeLostPartitionsRequest):
        return []
    return list((await connection.ask(DescribeLostPartitionsRequest())).losses)


async def _min_in_sync(cluster: Cluster, topics: Sequence[MetadataResponseTopic]) -> dict[str, MinInSync]:
    """Ask about the replicated topics. A single replica is the minimum whatever is configured."""
    names = [
        topic.name or "" for topic in topics if any(len(part.replica_nodes) > 1 for part in topic.partitions)
    ]
    if not names:
        return {}
    resources = [
        DescribeConfigsResource(
            resource_type=TOPIC, resource_name=name, configuration_keys=["min.insync.replicas"]
        )
        for name in names
    ]
    answer = await (await cluster.any()).ask(DescribeConfigsRequest(resources=resources), oldest=1)
    denied = {
        result.resource_name: MinInSync(is_denied=True)
        for result in answer.results
        if result.error_code == ErrorCode.TOPIC_AUTHORIZATION_FAILED
    }
    return denied | {
        result.resource_name: MinInSync(int(config.value or 1), config.config_source != DEFAULT_CONFIG)
        for result in answer.results
        for config in result.configs
    }


async def _moves(cluster: Cluster) -> dict[Place, OngoingPartitionReassignment] | None:
    connection = await cluster.any()
    if not connection.offers(ListPartitionReassignmentsRequest):
        return {}
    try:
        answer = await connection.ask(ListPartitionReassignmentsRequest(), within=cluster.short_wait_seconds)
    except Silent:  # the majority was lost a moment ago
        return None
    return {(topic.name, each.partition_index): each for topic in answer.topics for each in topic.partitions}


async def _plan(cluster: Cluster, controller: int | None) -> DescribeMovesResponse | None:
    async def ask(node: int) -> DescribeMovesResponse | None:
        connection = await cluster.broker(node)
        if not connection.offers(DescribeMovesRequest):
            return None
        answer: DescribeMovesResponse = await connection.ask(DescribeMovesRequest())
        return None if answer.error_code else answer

    answers = await cluster.ask_each([node for node in cluster.brokers if node == controller], ask)
    return next(iter(answers.values()), None)
