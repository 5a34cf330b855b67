"""Requests of every API, each with the resources that it names. Whether allowed or not, they can be sent again."""

from collections.abc import Iterator
from types import SimpleNamespace
from typing import NamedTuple

from kbroker.config import ResourceType
from kbroker.protocol.messages import (
    cluster,
    configs,
    consumer_groups,
    groups,
    metadata,
    offsets,
    security,
    share_fetch,
    share_groups,
    streams_groups,
    topics,
    transactions,
)
from kbroker.protocol.wire import Message
from kbroker.security.acls import CLUSTER_NAME, Resource
from tests.compat import group_requests, transaction_requests
from tests.compat.smallest_requests import REQUESTS
from tests.support import raw_share, raw_streams
from tests.support.acls import allow, creating, deleting

NAME, MISSING = "shop.orders", "shop.missing"  # of a topic and of a group each
CONSUMERS = "shop.consumers"  # a consumer group whose member has the partitions of the topic
STREAMERS = "shop.streamers"  # a streams group that reads the topic
TOPIC, GROUP, CLUSTER = {Resource.TOPIC: NAME}, {Resource.GROUP: NAME}, {Resource.CLUSTER: CLUSTER_NAME}
SHARERS, IDLE_SHARERS, SHARER = "shop.sharers", "shop.idle", "AAAAAAAAAAAAAAAAAAAAAQ"
TRANSACTIONAL_ID = {Resource.TRANSACTIONAL_ID: NAME}
# No coordinator knows this producer, so its requests change no transaction.
STRANGER = transaction_requests.Producer(NAME, 1 << 40, 0)
# APIs whose usual request will do, with what it names.
USUAL = {
    **dict.fromkeys((0, 1, 2, 3, 21, 23, 61, 75), TOPIC),
    **dict.fromkeys((10, 12, 13, 14, 15), GROUP),
    **dict.fromkeys((29, 35, 46, 48, 55, 57, 64, 74, 80, 81), CLUSTER),
    **{key: {} for key in (18, 60)},
}
CONFIGS = [
    (ResourceType.TOPIC, NAME, TOPIC),
    (ResourceType.TOPIC, MISSING, {Resource.TOPIC: MISSING}),
    (ResourceType.GROUP, NAME, GROUP),
    (ResourceType.BROKER, "", CLUSTER),
    (ResourceType.BROKER_LOGGER, "1", CLUSTER),
    (ResourceType.CLIENT_METRICS, NAME, CLUSTER),
]


class Probe(NamedTuple):
    request: Message
    names: dict[Resource, str]  # in the order in which they are checked


def probes(key, version, topic_id):
    at = SimpleNamespace(name=NAME, id=topic_id, member=("nobody", 1))
    if key in USUAL:
        yield Probe(REQUESTS[key](version, at), USUAL[key])
    yield from _of_topics(key, version, at)
    yield from _of_groups(key, version, at)
    yield from _of_share_groups(key, at)
    yield from _of_transactions(key, version, topic_id)
    yield from _of_configs(key)
    yield from (Probe(request, CLUSTER) for request in _of_cluster(key, version, at))


def _of_topics(key, version, at):
    missing = SimpleNamespace(name=MISSING, id=bytes(16))
    if key in (0, 1, 2, 21, 23, 37, 61, 75) and version < 13:
        yield Probe(REQUESTS[key](version, missing), {Resource.TOPIC: MISSING})
    if key == 3 and version >= 12:
        yield Probe(
            metadata.MetadataRequest(topics=[metadata.MetadataRequestTopic(name=None, topic_id=at.id)]), TOPIC
        )
    if key == 19:
        again = topics.CreatableTopic(name=NAME, num_partitions=1, replication_factor=1)
        yield Probe(topics.CreateTopicsRequest(topics=[again]), TOPIC)


def _of_groups(key, version, at):
    if key == 8:
        yield Probe(group_requests._commit(version, at), GROUP | TOPIC)
    if key == 9:
        yield Probe(fetching_offsets(version, at), GROUP | TOPIC)
    if key == 10 and version:
        named = {"key": NAME} if version < 4 else {"coordinator_keys": [NAME]}
        yield Probe(groups.FindCoordinatorRequest(key_type=1, **named), TRANSACTIONAL_ID)
    if key == 11:
        yield Probe(group_requests._join(at, "nobody"), GROUP)
    if key == 42:
        yield Probe(groups.DeleteGroupsRequest(groups_names=[MISSING]), {Resource.GROUP: MISSING})
    if key == 47:
        topic = offsets.OffsetDeleteRequestTopic(
            name=NAME, partitions=[offsets.OffsetDeleteRequestPartition(partition_index=1)]
        )
        yield Probe(offsets.OffsetDeleteRequest(group_id=NAME, topics=[topic]), GROUP | TOPIC)
    if key == 68:
        yield Probe(joining_consumers(), {Resource.GROUP: CONSUMERS} | TOPIC)
    if key == 69:
        request = consumer_groups.ConsumerGroupDescribeRequest(group_ids=[CONSUMERS])
        yield Probe(request, {Resource.GROUP: CONSUMERS} | TOPIC)
    if key == 88:
        yield Probe(joining_streamers(), {Resource.GROUP: STREAMERS} | TOPIC)
    if key == 89:
        request = streams_groups.StreamsGroupDescribeRequest(group_ids=[STREAMERS])
        yield Probe(request, {Resource.GROUP: STREAMERS} | TOPIC)


def joining_streamers():
    return raw_streams.join_request(STREAMERS, "member", [raw_streams.subtopology("0", [NAME])])


def joining_consumers():
    return consumer_groups.ConsumerGroupHeartbeatRequest(
        group_id=CONSUMERS,
        member_id="member",
        rebalance_timeout_ms=30_000,
        subscribed_topic_names=[NAME],
        topic_partitions=[],
    )


def _of_share_groups(key, at):
    busy, idle = {Resource.GROUP: SHARERS} | TOPIC, {Resource.GROUP: IDLE_SHARERS} | TOPIC
    if key == 76:
        yield Probe(joining_sharers(), busy)
    if key == 77:
        yield Probe(share_groups.ShareGroupDescribeRequest(group_ids=[SHARERS]), busy)
    if key in (78, 79):  # the fetch opens the session for the acknowledgement
        yield Probe(
            raw_share.fetch_request(SHARERS, SHARER, 0, raw_share.acknowledging(at.id), max_wait_ms=0), busy
        )
    if key == 79:
        acks = raw_share.acknowledging(at.id, (0, 0, raw_share.RELEASE))
        session = {"group_id": SHARERS, "member_id": SHARER, "share_session_epoch": -1}
        yield Probe(share_fetch.ShareAcknowledgeRequest(topics=acks, **session), busy)
    if key == 90:
        yield Probe(raw_share.describe_offsets_request(SHARERS, NAME), busy)
    if key == 91:
        yield Probe(resetting_idle_sharers(), idle)
    if key == 92:
        yield Probe(raw_share.delete_offsets_request(IDLE_SHARERS, NAME), idle)


def joining_sharers():
    return raw_share.heartbeat_request(SHARERS, SHARER, 0, [NAME])


def resetting_idle_sharers():
    return raw_share.alter_offsets_request(IDLE_SHARERS, NAME, 0)


def fetching_offsets(version, at):
    if version < 8:
        return offsets.OffsetFetchRequest(
            group_id=NAME, topics=[offsets.OffsetFetchRequestTopic(name=NAME, partition_indexes=[0])]
        )
    topic = offsets.OffsetFetchRequestTopics(name=NAME, topic_id=at.id, partition_indexes=[0])
    return offsets.OffsetFetchRequest(groups=[offsets.OffsetFetchRequestGroup(group_id=NAME, topics=[topic])])


def _of_transactions(key: int, version: int, topic_id: bytes) -> Iterator[Probe]:
    if key == 24:
        by_broker = version >= transaction_requests.MANY_TRANSACTIONS_FROM
        names = CLUSTER if by_broker else TRANSACTIONAL_ID | TOPIC
        yield Probe(transaction_requests.add_partitions(STRANGER, NAME, version), names)
    if key == 25:
        yield Probe(transaction_requests.add_offsets(STRANGER, NAME), TRANSACTIONAL_ID | GROUP)
    if key == 26:
        yield Probe(transaction_requests.end(STRANGER), TRANSACTIONAL_ID)
    if key == 27:
        yield Probe(transaction_requests.abort_marker(STRANGER, NAME), CLUSTER)
    if key == 28:
        yield Probe(
            transaction_requests.commit_offset(STRANGER, NAME, NAME, topic_id),
            TRANSACTIONAL_ID | GROUP | TOPIC,
        )
    if key == 65:
        yield Probe(transactions.DescribeTransactionsRequest(transactional_ids=[NAME]), TRANSACTIONAL_ID)


def _of_configs(key):
    for kind, name, names in CONFIGS:
        named = {"resource_type": kind, "resource_name": name}
        if key == 32:
            resource = configs.DescribeConfigsResource(**named, configuration_keys=["none"])
            yield Probe(configs.DescribeConfigsRequest(resources=[resource]), names)
        if key == 33 and kind != ResourceType.BROKER_LOGGER:
            yield Probe(configs.AlterConfigsRequest(resources=[configs.AlterConfigsResource(**named)]), names)
        if key == 44:
            resource = configs.IncrementalAlterConfigsResource(**named)
            yield Probe(configs.IncrementalAlterConfigsRequest(resources=[resource]), names)


def _of_cluster(key, version, at):
    if key == 30:
        yield creating(allow("READ", "TOPIC", ""))
    if key == 31:
        yield deleting(principal_filter="User:nobody")
    if key == 34:
        topic = cluster.AlterReplicaLogDirTopic(name=NAME, partitions=[0])
        yield cluster.AlterReplicaLogDirsRequest(
            dirs=[cluster.AlterReplicaLogDir(path="/elsewhere", topics=[topic])]
        )
    if key == 43:
        yield cluster.ElectLeadersRequest(
            topic_partitions=[cluster.TopicPartitions(topic=NAME, partitions=[0])]
        )
    if key == 45:
        topic = cluster.ReassignableTopic(name=NAME, partitions=[cluster.ReassignablePartition()])
        yield cluster.AlterPartitionReassignmentsRequest(topics=[topic])
    if key == 49:
        yield REQUESTS[key](version, at)
    if key == 50:  # Kafka 4.3 never answers a denied request whose users are null
        yield security.DescribeUserScramCredentialsRequest(users=[])
    if key == 51:
        yield security.AlterUserScramCredentialsRequest(
            deletions=[security.ScramCredentialDeletion(name="nobody", mechanism=1)]
        )
