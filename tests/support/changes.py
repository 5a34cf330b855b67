"""Short forms of the entries in a DescribeChanges response, and requests that make changes."""

from kbroker.config import ResourceType
from kbroker.protocol.messages import configs, offsets, quotas, security, topics


def row(entry):
    """Return an entry's resource type, name and action, followed by its values."""
    values = (
        (
            each.kind,
            *filter(None, [each.name]),
            *([each.partition] * (each.partition >= 0)),
            each.old,
            each.new,
        )
        for each in entry.values
    )
    return entry.resource_type, entry.resource_name, entry.action, *values


def setting(name, values, kind=ResourceType.TOPIC):
    """Return an IncrementalAlterConfigs request. The value None deletes a config."""
    listed = [
        configs.IncrementalAlterableConfig(name=option, config_operation=int(value is None), value=value)
        for option, value in values.items()
    ]
    resource = configs.IncrementalAlterConfigsResource(resource_type=kind, resource_name=name, configs=listed)
    return configs.IncrementalAlterConfigsRequest(resources=[resource])


def replacing(name, values, kind=ResourceType.TOPIC):
    listed = [configs.AlterableConfig(name=option, value=value) for option, value in values.items()]
    resource = configs.AlterConfigsResource(resource_type=kind, resource_name=name, configs=listed)
    return configs.AlterConfigsRequest(resources=[resource])


def limiting(user, rate):
    entry = quotas.AlterClientQuotasEntryData(
        entity=[quotas.EntityData(entity_type="user", entity_name=user)],
        ops=[quotas.OpData(key="producer_byte_rate", value=rate or 0.0, remove=rate is None)],
    )
    return quotas.AlterClientQuotasRequest(entries=[entry])


def adding_user(name, *mechanisms):
    new = [
        security.ScramCredentialUpsertion(
            name=name, mechanism=each, iterations=4096, salt=b"salt-secret", salted_password=b"x" * 32 * each
        )
        for each in mechanisms
    ]
    return security.AlterUserScramCredentialsRequest(upsertions=new)


def deleting_user(name, mechanism):
    gone = security.ScramCredentialDeletion(name=name, mechanism=mechanism)
    return security.AlterUserScramCredentialsRequest(deletions=[gone])


def cutting(topic, *offsets):
    """Return a DeleteRecords request with an offset for each partition."""
    cuts = [topics.DeleteRecordsPartition(partition_index=at, offset=each) for at, each in enumerate(offsets)]
    return topics.DeleteRecordsRequest(
        topics=[topics.DeleteRecordsTopic(name=topic, partitions=cuts)], timeout_ms=5000
    )


def committing(group, topic, *each_offset, **fields):
    """Return an OffsetCommit request with an offset for each partition."""
    listed = [
        offsets.OffsetCommitRequestPartition(partition_index=at, committed_offset=each)
        for at, each in enumerate(each_offset)
    ]
    return offsets.OffsetCommitRequest(
        group_id=group, topics=[offsets.OffsetCommitRequestTopic(name=topic, partitions=listed)], **fields
    )


def forgetting(group, topic, *partitions):
    listed = [offsets.OffsetDeleteRequestPartition(partition_index=at) for at in partitions]
    return offsets.OffsetDeleteRequest(
        group_id=group, topics=[offsets.OffsetDeleteRequestTopic(name=topic, partitions=listed)]
    )
