"""The smallest request of each API, for the test of every version and for the probes of ACLs."""

from __future__ import annotations

from collections.abc import Callable

from kbroker.protocol.messages.api_versions import ApiVersionsRequest
from kbroker.protocol.messages.cluster import (
    AlterPartitionReassignmentsRequest,
    AlterReplicaLogDirsRequest,
    DescribeClusterRequest,
    DescribeLogDirsRequest,
    DescribeQuorumRequest,
    ElectLeadersRequest,
    FeatureUpdateKey,
    ListPartitionReassignmentsRequest,
    PartitionData,
    TopicData,
    UnregisterBrokerRequest,
    UpdateFeaturesRequest,
)
from kbroker.protocol.messages.configs import (
    AlterableConfig,
    AlterConfigsRequest,
    AlterConfigsResource,
    DescribeConfigsRequest,
    DescribeConfigsResource,
    IncrementalAlterableConfig,
    IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResource,
    ListConfigResourcesRequest,
)
from kbroker.protocol.messages.consumer_groups import (
    ConsumerGroupDescribeRequest,
    ConsumerGroupHeartbeatRequest,
)
from kbroker.protocol.messages.fetch import FetchPartition, FetchRequest, FetchTopic
from kbroker.protocol.messages.list_offsets import (
    ListOffsetsPartition,
    ListOffsetsRequest,
    ListOffsetsTopic,
    OffsetForLeaderEpochRequest,
    OffsetForLeaderPartition,
    OffsetForLeaderTopic,
)
from kbroker.protocol.messages.metadata import (
    DescribeTopicPartitionsRequest,
    MetadataRequest,
    MetadataRequestTopic,
    TopicRequest,
)
from kbroker.protocol.messages.producers import InitProducerIdRequest
from kbroker.protocol.messages.quotas import (
    AlterClientQuotasEntryData,
    AlterClientQuotasRequest,
    ComponentData,
    DescribeClientQuotasRequest,
    EntityData,
    OpData,
)
from kbroker.protocol.messages.security import (
    AclCreation,
    AlterUserScramCredentialsRequest,
    CreateAclsRequest,
    DeleteAclsFilter,
    DeleteAclsRequest,
    DescribeAclsRequest,
    DescribeUserScramCredentialsRequest,
    SaslAuthenticateRequest,
    SaslHandshakeRequest,
    ScramCredentialUpsertion,
)
from kbroker.protocol.messages.streams_groups import StreamsGroupDescribeRequest
from kbroker.protocol.messages.topics import (
    CreatableTopic,
    CreatePartitionsRequest,
    CreatePartitionsTopic,
    CreateTopicsRequest,
    DeleteRecordsPartition,
    DeleteRecordsRequest,
    DeleteRecordsTopic,
    DeleteTopicsRequest,
    DeleteTopicState,
)
from kbroker.protocol.messages.voters import AddRaftVoterRequest, RemoveRaftVoterRequest
from kbroker.protocol.records import Record, build_batch
from kbroker.protocol.wire import Message
from tests.compat import group_requests, share_requests, transaction_requests
from tests.support import raw_streams
from tests.support.raw_client import RawClient, produce_request

TOPIC = 2  # a type of resources, of configs and of ACLs
ANY, READ, ALLOW = 1, 3, 3  # in ACLs and filters of them
PRODUCE, FETCH, API_VERSIONS = 0, 1, 18


class TargetTopic:
    """Where a request points: a topic made for it, by name and by id."""

    def __init__(self, name: str, topic_id: bytes, raw: RawClient) -> None:
        self.name = name
        self.id = topic_id
        self.raw, self.ask = raw, raw.ask
        self.member: tuple[str, int] | None = None  # the only one of the group of this name


def batch() -> bytes:
    return build_batch([Record(-1, 1_700_000_000_000, b"key", b"value")])


# The smallest request of each API that has something to answer.
REQUESTS: dict[int, Callable[[int, TargetTopic], Message]] = {
    PRODUCE: lambda version, at: produce_request(
        at.id if version >= 13 else at.name, batch(), timeout_ms=5000
    ),
    FETCH: lambda version, at: FetchRequest(
        max_wait_ms=0,
        min_bytes=0,
        max_bytes=1 << 20,
        topics=[
            FetchTopic(
                topic=at.name,
                topic_id=at.id,
                partitions=[FetchPartition(partition=0, fetch_offset=0, partition_max_bytes=1 << 20)],
            )
        ],
    ),
    2: lambda version, at: ListOffsetsRequest(
        replica_id=-1,
        topics=[
            ListOffsetsTopic(name=at.name, partitions=[ListOffsetsPartition(partition_index=0, timestamp=-1)])
        ],
    ),
    3: lambda version, at: MetadataRequest(topics=[MetadataRequestTopic(name=at.name)]),
    API_VERSIONS: lambda version, at: ApiVersionsRequest(
        client_software_name="raw", client_software_version="1"
    ),
    19: lambda version, at: CreateTopicsRequest(
        topics=[CreatableTopic(name=f"{at.name}-{version}-new", num_partitions=1, replication_factor=1)]
    ),
    20: lambda version, at: (
        DeleteTopicsRequest(topic_names=[at.name], timeout_ms=5000)
        if version < 6
        else DeleteTopicsRequest(topics=[DeleteTopicState(name=at.name)], timeout_ms=5000)
    ),
    21: lambda version, at: DeleteRecordsRequest(
        timeout_ms=5000,
        topics=[
            DeleteRecordsTopic(
                name=at.name, partitions=[DeleteRecordsPartition(partition_index=0, offset=-1)]
            )
        ],
    ),
    22: lambda version, at: InitProducerIdRequest(transactional_id=None, transaction_timeout_ms=60_000),
    23: lambda version, at: OffsetForLeaderEpochRequest(
        replica_id=-1,
        topics=[
            OffsetForLeaderTopic(
                topic=at.name, partitions=[OffsetForLeaderPartition(partition=0, leader_epoch=0)]
            )
        ],
    ),
    29: lambda version, at: DescribeAclsRequest(
        resource_type_filter=ANY, pattern_type_filter=ANY, operation=ANY, permission_type=ANY
    ),
    30: lambda version, at: CreateAclsRequest(
        creations=[
            AclCreation(
                resource_type=TOPIC,
                resource_name=at.name,
                principal="User:somebody",
                host="*",
                operation=READ,
                permission_type=ALLOW,
            )
        ]
    ),
    31: lambda version, at: DeleteAclsRequest(
        filters=[
            DeleteAclsFilter(
                resource_type_filter=ANY, pattern_type_filter=ANY, operation=ANY, permission_type=ANY
            )
        ]
    ),
    32: lambda version, at: DescribeConfigsRequest(
        resources=[
            DescribeConfigsResource(resource_type=TOPIC, resource_name=at.name, configuration_keys=None)
        ],
        include_synonyms=True,
        include_documentation=version >= 3,
    ),
    33: lambda version, at: AlterConfigsRequest(
        resources=[
            AlterConfigsResource(
                resource_type=TOPIC,
                resource_name=at.name,
                configs=[AlterableConfig(name="retention.ms", value="1000000")],
            )
        ]
    ),
    34: lambda version, at: AlterReplicaLogDirsRequest(),
    35: lambda version, at: DescribeLogDirsRequest(topics=None),
    37: lambda version, at: CreatePartitionsRequest(
        topics=[CreatePartitionsTopic(name=at.name, count=3, assignments=None)], timeout_ms=5000
    ),
    43: lambda version, at: ElectLeadersRequest(topic_partitions=None),
    44: lambda version, at: _incremental(at),
    45: lambda version, at: AlterPartitionReassignmentsRequest(topics=[]),
    46: lambda version, at: ListPartitionReassignmentsRequest(),
    48: lambda version, at: DescribeClientQuotasRequest(
        components=[ComponentData(entity_type="user", match_type=2, match=None)]
    ),
    49: lambda version, at: AlterClientQuotasRequest(
        entries=[
            AlterClientQuotasEntryData(
                entity=[EntityData(entity_type="user", entity_name="nobody")],
                ops=[OpData(key="producer_byte_rate", value=1e9)],
            )
        ]
    ),
    50: lambda version, at: DescribeUserScramCredentialsRequest(users=None),
    17: lambda version, at: SaslHandshakeRequest(mechanism="PLAIN"),
    36: lambda version, at: SaslAuthenticateRequest(),
    51: lambda version, at: AlterUserScramCredentialsRequest(
        upsertions=[
            ScramCredentialUpsertion(
                name=at.name, mechanism=1, iterations=4096, salt=b"s", salted_password=bytes(32)
            )
        ]
    ),
    55: lambda version, at: DescribeQuorumRequest(
        topics=[TopicData(topic_name="__cluster_metadata", partitions=[PartitionData(partition_index=0)])]
    ),
    57: lambda version, at: UpdateFeaturesRequest(
        feature_updates=[FeatureUpdateKey(feature="metadata.version", max_version_level=33)]
    ),
    60: lambda version, at: DescribeClusterRequest(),
    64: lambda version, at: UnregisterBrokerRequest(broker_id=99),
    80: lambda version, at: AddRaftVoterRequest(cluster_id="another", voter_id=99),
    81: lambda version, at: RemoveRaftVoterRequest(cluster_id="another", voter_id=99),
    68: lambda version, at: ConsumerGroupHeartbeatRequest(
        group_id=at.name,
        member_id="member",
        rebalance_timeout_ms=30_000,
        subscribed_topic_names=[at.name],
        topic_partitions=[],
    ),
    69: lambda version, at: ConsumerGroupDescribeRequest(group_ids=[at.name]),
    88: lambda version, at: raw_streams.join_request(at.name, "m", [raw_streams.subtopology("0", [at.name])]),
    89: lambda version, at: StreamsGroupDescribeRequest(group_ids=[at.name]),
    74: lambda version, at: ListConfigResourcesRequest(resource_types=[TOPIC] if version else []),
    75: lambda version, at: DescribeTopicPartitionsRequest(topics=[TopicRequest(name=at.name)]),
    **group_requests.REQUESTS,
    **transaction_requests.REQUESTS,
    **share_requests.REQUESTS,
}


def _incremental(at: TargetTopic) -> Message:
    change = IncrementalAlterableConfig(name="retention.ms", config_operation=0, value="1000000")
    resource = IncrementalAlterConfigsResource(resource_type=TOPIC, resource_name=at.name, configs=[change])
    return IncrementalAlterConfigsRequest(resources=[resource])
