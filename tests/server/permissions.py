"""A request of every API, with the permissions that it needs. `test_permissions.py` sends them.

The topic, the group and the transactional id of a request have different names, so that a check of the wrong name
fails. The permissions are stated here, except for an API that only needs one on the cluster. Such an API needs no row.
"""

from collections.abc import Callable
from typing import NamedTuple

from kbroker.config import ResourceType
from kbroker.config.topic_state import MIRROR_SOURCE, RESTORE_SOURCE
from kbroker.protocol.messages import REQUESTS as CLASSES
from kbroker.protocol.messages import (
    configs,
    consumer_groups,
    groups,
    metadata,
    offsets,
    own,
    producers,
    share_fetch,
    share_groups,
    streams_groups,
    topics,
    transactions,
    trash,
    trash_offsets,
)
from kbroker.protocol.wire import Message
from kbroker.security.acls import Operation, Resource
from kbroker.server.apis import APIS, OWN_APIS
from tests.compat import acl_probes, transaction_requests
from tests.compat.smallest_requests import REQUESTS
from tests.support import raw_groups, raw_share, raw_streams

ALL_APIS = APIS | OWN_APIS
MEMBER = "A" * 21 + "Q"
# The value of every record, and the metadata of every committed offset.
CONTENT = "classified"


class Names(NamedTuple):
    """The resources of a request. Each kind of group has a name that begins with `group`."""

    name: str
    id: bytes
    group: str
    producer: transaction_requests.Producer


class Row(NamedTuple):
    """A request, and the permissions that it needs, such as "READ GROUP, READ TOPIC"."""

    key: int
    rights: str
    build: Callable[[int, Names], Message]
    label: str = ""
    versions: range = range(100)
    or_cluster: str = ""  # an operation on the cluster that replaces the last permission
    before: Callable[[int, Names], Message] | None = None
    # Only for a listing: the name that the response omits, without an error, if the last permission is missing.
    lists: Callable[[Names], str] | None = None


def commit(version, at):
    partition = offsets.OffsetCommitRequestPartition(committed_offset=version + 1, committed_metadata=CONTENT)
    topic = offsets.OffsetCommitRequestTopic(name=at.name, topic_id=at.id, partitions=[partition])
    return offsets.OffsetCommitRequest(group_id=at.group, topics=[topic])


def fetch_offsets(version, at, *, of_all_topics=False):
    if version < 8:
        topic = offsets.OffsetFetchRequestTopic(name=at.name, partition_indexes=[0])
        return offsets.OffsetFetchRequest(group_id=at.group, topics=None if of_all_topics else [topic])
    topic = offsets.OffsetFetchRequestTopics(name=at.name, topic_id=at.id, partition_indexes=[0])
    group = offsets.OffsetFetchRequestGroup(group_id=at.group, topics=None if of_all_topics else [topic])
    return offsets.OffsetFetchRequest(groups=[group], require_stable=True)


def join_consumers(_, at):
    request = acl_probes.joining_consumers()
    request.group_id, request.subscribed_topic_names = f"{at.group}-consumers", [at.name]
    return request


def join_sharers(_, at):
    return raw_share.heartbeat_request(f"{at.group}-sharers", MEMBER, 0, [at.name])


def join_streamers(_, at):
    return raw_streams.join_request(
        f"{at.group}-streamers", MEMBER, [raw_streams.subtopology("0", [at.name])]
    )


def _delete_offset(_, at):
    topic = offsets.OffsetDeleteRequestTopic(
        name=at.name, partitions=[offsets.OffsetDeleteRequestPartition()]
    )
    return offsets.OffsetDeleteRequest(group_id=at.group, topics=[topic])


def _replace_offset(offset):
    return lambda _, at: own.ReplaceOffsetsRequest(
        group_id=at.group, offsets=[own.ReplacedOffset(topic=at.name, offset=offset)]
    )


def _find(key_type, name_of):
    return lambda version, at: groups.FindCoordinatorRequest(
        key_type=key_type, **({"key": name_of(at)} if version < 4 else {"coordinator_keys": [name_of(at)]})
    )


def _create(name, **options):
    listed = [topics.CreatableTopicConfig(name=option, value=value) for option, value in options.items()]
    topic = topics.CreatableTopic(name=name, num_partitions=1, replication_factor=1, configs=listed)
    return topics.CreateTopicsRequest(topics=[topic], timeout_ms=60_000)


def _share_fetch(_, at):
    return raw_share.fetch_request(
        f"{at.group}-sharers", MEMBER, 0, raw_share.acknowledging(at.id), max_wait_ms=0
    )


def _share_acknowledge(_, at):
    return share_fetch.ShareAcknowledgeRequest(
        group_id=f"{at.group}-sharers",
        member_id=MEMBER,
        share_session_epoch=1,
        topics=raw_share.acknowledging(at.id, (0, 0, raw_share.ACCEPT)),
    )


def _change_config(kind, name, option, value, **fields):
    """Return an IncrementalAlterConfigs request that sets an option, or deletes it if `value` is None."""
    change = configs.IncrementalAlterableConfig(name=option, config_operation=int(value is None), value=value)
    resource = configs.IncrementalAlterConfigsResource(
        resource_type=kind, resource_name=name, configs=[change]
    )
    return configs.IncrementalAlterConfigsRequest(resources=[resource], **fields)


def _config_rows(kind, resource, name_of, option, value):
    def describe(_, at):
        asked = configs.DescribeConfigsResource(
            resource_type=kind, resource_name=name_of(at), configuration_keys=[option]
        )
        return configs.DescribeConfigsRequest(resources=[asked])

    def replace(_, at):
        listed = [configs.AlterableConfig(name=option, value=value)]
        asked = configs.AlterConfigsResource(resource_type=kind, resource_name=name_of(at), configs=listed)
        return configs.AlterConfigsRequest(resources=[asked])

    yield Row(32, f"DESCRIBE_CONFIGS {resource}", describe, kind.name)
    if kind is not ResourceType.BROKER_LOGGER:
        yield Row(33, f"ALTER_CONFIGS {resource}", replace, kind.name)
    yield Row(
        44,
        f"ALTER_CONFIGS {resource}",
        lambda _, at: _change_config(kind, name_of(at), option, value),
        kind.name,
    )


def _mark_rows(mark, value):
    def change(to):
        return lambda _, at: _change_config(ResourceType.TOPIC, at.name, mark, to, validate_only=True)

    yield Row(44, "ALTER_CONFIGS TOPIC, ALTER CLUSTER", change(value), f"set {mark}")
    yield Row(44, "ALTER_CONFIGS TOPIC, ALTER CLUSTER", change(None), f"delete {mark}")
    yield Row(
        19,
        "ALTER CLUSTER, CREATE TOPIC",
        lambda version, at: _create(f"{at.name}-{mark}-{version}", **{mark: value}),
        mark,
        or_cluster="CREATE",
    )


def _restore(at, *rights):
    listed = [
        own.Right(operation=Operation[operation], resource_type=Resource[resource], name=name)
        for operation, resource, name in rights
    ]
    return own.RestoreRecordsRequest(topic=at.name, topic_id=at.id, partition=-1, rights=listed)


def _on_cluster(key):
    def build(version, at):
        probes = acl_probes.probes(key, version, at.id)
        return next((probe.request for probe in probes), CLASSES[key]())

    needs = ALL_APIS[key].needs
    rights = f"{needs.operations[Resource.CLUSTER].name} CLUSTER"
    return Row(key, rights, build, or_cluster=needs.or_cluster.name if needs.or_cluster else "")


def _topic(at):
    return at.name


def _group(at):
    return at.group


def _id(at):
    return at.producer.transactional_id


_READ_BOTH, _DESCRIBE_BOTH = "READ GROUP, READ TOPIC", "DESCRIBE GROUP, DESCRIBE TOPIC"
_OF_TOPICS = [
    Row(0, "WRITE TOPIC", REQUESTS[0]),
    Row(1, "READ TOPIC", REQUESTS[1]),
    Row(2, "DESCRIBE TOPIC", REQUESTS[2]),
    Row(3, "DESCRIBE TOPIC", REQUESTS[3]),
    Row(
        3,
        "DESCRIBE TOPIC",
        lambda _, at: metadata.MetadataRequest(
            topics=[metadata.MetadataRequestTopic(name=None, topic_id=at.id)]
        ),
        "by id",
        range(12, 100),
    ),
    Row(
        3,
        "DESCRIBE TOPIC",
        lambda version, _: metadata.MetadataRequest(topics=None if version else []),
        "all",
        lists=_topic,
    ),
    Row(19, "CREATE TOPIC", REQUESTS[19], or_cluster="CREATE"),
    Row(20, "DESCRIBE TOPIC, DELETE TOPIC", REQUESTS[20], or_cluster="DELETE"),
    Row(
        20,
        "DELETE TOPIC",
        lambda _, at: topics.DeleteTopicsRequest(
            topics=[topics.DeleteTopicState(topic_id=at.id)], timeout_ms=60_000
        ),
        "by id",
        range(6, 100),
        or_cluster="DELETE",
    ),
    Row(21, "DELETE TOPIC", REQUESTS[21]),
    Row(23, "DESCRIBE TOPIC", REQUESTS[23], or_cluster="CLUSTER_ACTION"),
    Row(37, "ALTER TOPIC", REQUESTS[37]),
    Row(61, "READ TOPIC", REQUESTS[61]),
    Row(75, "DESCRIBE TOPIC", REQUESTS[75]),
    Row(75, "DESCRIBE TOPIC", lambda *_: metadata.DescribeTopicPartitionsRequest(), "all", lists=_topic),
    Row(
        27503,
        "DESCRIBE CLUSTER, DESCRIBE TOPIC",
        lambda *_: own.DescribeBackupRequest(),
        "left out",
        lists=lambda at: f"{at.name}-unsaved",
    ),
    Row(27506, "ALTER CLUSTER, WRITE TOPIC", lambda _, at: _restore(at)),
    Row(
        27506,
        "ALTER CLUSTER, WRITE TOPIC, READ GROUP, DELETE TOPIC",
        lambda _, at: _restore(at, ("READ", "GROUP", at.group), ("DELETE", "TOPIC", at.name)),
        "further rights",
        or_cluster="DELETE",
    ),
    Row(
        27506,
        "ALTER CLUSTER, WRITE TOPIC, DELETE GROUP, ALTER TOPIC",
        lambda _, at: _restore(at, ("DELETE", "GROUP", at.group), ("ALTER", "TOPIC", at.name)),
        "rights that the cluster does not give",
    ),
    Row(
        27531,
        "DESCRIBE TOPIC",
        lambda *_: own.DescribeTiersRequest(topics=None),
        lists=lambda at: f"{at.name}-tiered",
    ),
    Row(
        27541,
        "DESCRIBE CLUSTER, DESCRIBE TOPIC",
        lambda _, at: own.DescribeReadersRequest(topic=at.name),
        "topic",
    ),
    Row(
        27541,
        "DESCRIBE CLUSTER, DESCRIBE TOPIC, DESCRIBE GROUP",
        lambda _, at: own.DescribeReadersRequest(topic=at.name, groups=["public-group", at.group]),
        "groups",
        lists=_group,
    ),
    Row(
        27550,
        "DESCRIBE TOPIC",
        lambda _, at: trash.DescribeTrashRequest(topics=[at.name], with_existing=True),
        lists=_topic,
    ),
    Row(27551, "ALTER CLUSTER, READ TOPIC", lambda _, at: trash.ReadTrashRequest(topic_id=at.id), "topic"),
    Row(27560, "DESCRIBE CLUSTER, DESCRIBE_CONFIGS CLUSTER", lambda *_: CLASSES[27560]()),
    Row(
        27552,
        "DELETE TOPIC",
        lambda _, at: trash.PurgeTrashRequest(topics=[trash.PurgedTopic(topic_id=at.id, starts=[0])]),
        or_cluster="DELETE",
    ),
]
_OF_CONFIGS = [
    *_config_rows(ResourceType.TOPIC, "TOPIC", _topic, "retention.ms", "100000000"),
    *_config_rows(ResourceType.GROUP, "GROUP", _group, "consumer.session.timeout.ms", "50000"),
    *_config_rows(ResourceType.BROKER, "CLUSTER", lambda _: "", "log.retention.ms", "invalid"),
    *_config_rows(ResourceType.BROKER_LOGGER, "CLUSTER", lambda _: "0", "unknown", "INFO"),
    *_config_rows(ResourceType.CLIENT_METRICS, "CLUSTER", _topic, "interval.ms", "invalid"),
    *_mark_rows(RESTORE_SOURCE, "1/a"),
    *_mark_rows(MIRROR_SOURCE, "following a b"),
]
_OF_GROUPS = [
    Row(
        27554,
        "DELETE GROUP",
        lambda _, at: trash_offsets.PurgeDeletedGroupsRequest(
            groups=[trash_offsets.PurgedGroup(group_id=at.group)]
        ),
    ),
    Row(8, _READ_BOTH, commit),
    Row(9, _DESCRIBE_BOTH, fetch_offsets),
    Row(
        9,
        _DESCRIBE_BOTH,
        lambda version, at: fetch_offsets(version, at, of_all_topics=True),
        "all",
        range(2, 100),
        lists=lambda _: CONTENT,
    ),
    Row(10, "DESCRIBE GROUP", _find(0, _group)),
    Row(11, "READ GROUP", lambda _, at: raw_groups.join_request(at.group, member_id=MEMBER)),
    Row(12, "READ GROUP", lambda _, at: groups.HeartbeatRequest(group_id=at.group)),
    Row(13, "READ GROUP", lambda _, at: groups.LeaveGroupRequest(group_id=at.group)),
    Row(14, "READ GROUP", lambda _, at: groups.SyncGroupRequest(group_id=at.group)),
    Row(15, "DESCRIBE GROUP", lambda _, at: groups.DescribeGroupsRequest(groups=[at.group])),
    Row(16, "DESCRIBE GROUP", lambda *_: groups.ListGroupsRequest(), or_cluster="DESCRIBE", lists=_group),
    Row(42, "DELETE GROUP", lambda _, at: groups.DeleteGroupsRequest(groups_names=[at.group])),
    Row(47, "DELETE GROUP, READ TOPIC", _delete_offset),
    Row(68, "READ GROUP, DESCRIBE TOPIC", join_consumers),
    Row(
        69,
        _DESCRIBE_BOTH,
        lambda _, at: consumer_groups.ConsumerGroupDescribeRequest(group_ids=[f"{at.group}-consumers"]),
    ),
    Row(76, "READ GROUP, DESCRIBE TOPIC", join_sharers),
    Row(
        77,
        _DESCRIBE_BOTH,
        lambda _, at: share_groups.ShareGroupDescribeRequest(group_ids=[f"{at.group}-sharers"]),
    ),
    Row(78, _READ_BOTH, _share_fetch),
    Row(79, _READ_BOTH, _share_acknowledge, before=_share_fetch),
    Row(88, "READ GROUP, DESCRIBE TOPIC", join_streamers),
    Row(
        89,
        _DESCRIBE_BOTH,
        lambda _, at: streams_groups.StreamsGroupDescribeRequest(group_ids=[f"{at.group}-streamers"]),
    ),
    Row(90, _DESCRIBE_BOTH, lambda _, at: raw_share.describe_offsets_request(f"{at.group}-idle", at.name)),
    Row(
        90,
        _DESCRIBE_BOTH,
        lambda _, at: raw_share.describe_offsets_request(f"{at.group}-idle"),
        "all",
        lists=_topic,
    ),
    Row(91, _READ_BOTH, lambda _, at: raw_share.alter_offsets_request(f"{at.group}-idle", at.name, 0)),
    Row(
        92,
        "DELETE GROUP, READ TOPIC",
        lambda _, at: raw_share.delete_offsets_request(f"{at.group}-idle", at.name),
    ),
    Row(27507, _READ_BOTH, _replace_offset(1)),
    Row(27507, "READ GROUP, DELETE GROUP, READ TOPIC", _replace_offset(-1), "deletion"),
    Row(
        27508,
        _READ_BOTH,
        lambda _, at: own.ResetRunningGroupRequest(
            group_id=f"{at.group}-consumers",
            action=own.ResetAction.VALIDATE.value,
            offsets=[own.ResetOffset(topic=at.name)],
        ),
    ),
    Row(
        27510,
        _DESCRIBE_BOTH,
        lambda _, at: own.DescribeDeadLettersRequest(group_id=f"{at.group}-sharers"),
        lists=lambda at: f"{at.name}-letters",
    ),
    Row(27511, "DESCRIBE GROUP", lambda _, at: own.DescribeRetriesRequest(group_id=at.group)),
]
_WRITE_ID = "WRITE TRANSACTIONAL_ID"
_OF_TRANSACTIONS = [
    Row(
        0,
        f"{_WRITE_ID}, WRITE TOPIC",
        lambda _, at: transaction_requests.produce(at.producer, at.name),
        "transactional",
        range(13),
    ),
    Row(10, "DESCRIBE TRANSACTIONAL_ID", _find(1, _id), "transactional", range(1, 100)),
    Row(
        22,
        _WRITE_ID,
        lambda _, at: producers.InitProducerIdRequest(
            transactional_id=_id(at), transaction_timeout_ms=60_000
        ),
    ),
    Row(
        24,
        f"{_WRITE_ID}, WRITE TOPIC",
        lambda version, at: transaction_requests.add_partitions(at.producer, at.name, version),
        versions=range(4),
    ),
    Row(
        24,
        "CLUSTER_ACTION CLUSTER",
        lambda version, at: transaction_requests.add_partitions(at.producer, at.name, version),
        "by a broker",
        range(4, 100),
    ),
    Row(
        25, f"{_WRITE_ID}, READ GROUP", lambda _, at: transaction_requests.add_offsets(at.producer, at.group)
    ),
    Row(26, _WRITE_ID, lambda _, at: transaction_requests.end(at.producer)),
    Row(
        28,
        f"{_WRITE_ID}, {_READ_BOTH}",
        lambda _, at: transaction_requests.commit_offset(at.producer, at.group, at.name, at.id),
    ),
    Row(
        65,
        "DESCRIBE TRANSACTIONAL_ID",
        lambda _, at: transactions.DescribeTransactionsRequest(transactional_ids=[_id(at)]),
    ),
    Row(
        65,
        "DESCRIBE TRANSACTIONAL_ID, DESCRIBE TOPIC",
        lambda _, at: transactions.DescribeTransactionsRequest(transactional_ids=[_id(at)]),
        "topics",
        lists=_topic,
    ),
    Row(66, "DESCRIBE TRANSACTIONAL_ID", lambda *_: transactions.ListTransactionsRequest(), lists=_id),
]
ROWS = _OF_TOPICS + _OF_CONFIGS + _OF_GROUPS + _OF_TRANSACTIONS
ROWS += [
    _on_cluster(key)
    for key in sorted(ALL_APIS.keys() - {row.key for row in ROWS})
    if ALL_APIS[key].needs.whole is Resource.CLUSTER
]
