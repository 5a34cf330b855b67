"""A share group and its members as raw requests, against any broker or cluster."""

from __future__ import annotations

import itertools
import time
from contextlib import ExitStack

from kbroker.config import ResourceType
from kbroker.errors import ErrorCode
from kbroker.protocol.messages import configs, share_offsets
from kbroker.protocol.messages.groups import DeleteGroupsRequest
from kbroker.protocol.messages.metadata import MetadataRequest, MetadataRequestTopic
from kbroker.protocol.messages.share_fetch import (
    AcknowledgementBatch,
    AcknowledgePartition,
    AcknowledgeTopic,
    ShareAcknowledgeRequest,
    ShareFetchRequest,
)
from kbroker.protocol.messages.share_groups import ShareGroupDescribeRequest, ShareGroupHeartbeatRequest
from kbroker.protocol.messages.topics import (
    CreatePartitionsAssignment,
    CreatePartitionsRequest,
    CreatePartitionsTopic,
)
from kbroker.protocol.record import Record
from kbroker.protocol.records import build_batch
from tests.support.raw_client import RawClient, address_of, produce_request
from tests.support.routing import coordinator_of, leader_of, until_coordinated
from tests.support.waiting import eventually

GAP, ACCEPT, RELEASE, REJECT, RENEW = range(5)
TAKES_LETTERS = {"errors.deadletterqueue.group.enable": "true"}

_numbers = itertools.count(1)


def heartbeat_request(group, member_id, epoch=0, topics=None):
    return ShareGroupHeartbeatRequest(
        group_id=group, member_id=member_id, member_epoch=epoch, subscribed_topic_names=topics
    )


def acknowledging(topic_id, *acks, partition=0):
    """Return the topics of a request. Each acknowledgement is (first, last, type, ...)."""
    batches = [
        AcknowledgementBatch(first_offset=first, last_offset=last, acknowledge_types=types)
        for first, last, *types in acks
    ]
    named = AcknowledgePartition(partition_index=partition, acknowledgement_batches=batches)
    return [AcknowledgeTopic(topic_id=topic_id, partitions=[named])]


def fetch_request(group, member_id, epoch, topics, **fields):
    fields = {"max_wait_ms": 100, "min_bytes": 1, "max_records": 500, "batch_size": 500} | fields
    return ShareFetchRequest(
        group_id=group, member_id=member_id, share_session_epoch=epoch, topics=topics, **fields
    )


def describe_offsets_request(group, topic=None, partitions=(0,)):
    named = share_offsets.DescribeShareGroupOffsetsRequestTopic(topic_name=topic, partitions=list(partitions))
    asked = share_offsets.DescribeShareGroupOffsetsRequestGroup(group_id=group, topics=topic and [named])
    return share_offsets.DescribeShareGroupOffsetsRequest(groups=[asked])


def alter_offsets_request(group, topic, offset, partition=0):
    wanted = share_offsets.AlterShareGroupOffsetsRequestPartition(
        partition_index=partition, start_offset=offset
    )
    named = share_offsets.AlterShareGroupOffsetsRequestTopic(topic_name=topic, partitions=[wanted])
    return share_offsets.AlterShareGroupOffsetsRequest(group_id=group, topics=[named])


def delete_offsets_request(group, topic):
    named = share_offsets.DeleteShareGroupOffsetsRequestTopic(topic_name=topic)
    return share_offsets.DeleteShareGroupOffsetsRequest(group_id=group, topics=[named])


def _option(name):
    is_ours = name.startswith(("retry_", "record_limit_"))
    prefix = "" if name.startswith("errors_") else "kbroker.share." if is_ours else "share."
    return prefix + name.replace("_", ".")


def letters_to(topic, *, copy=True):
    """Return the options of a group with a dead-letter topic."""
    return {
        "errors_deadletterqueue_topic_name": topic,
        "errors_deadletterqueue_copy_record_enable": str(copy).lower(),
    }


def configure_request(group, **options):
    """Return the request that sets a group's options: names without "share." or "kbroker.share.", underscores for dots."""
    changes = [
        configs.IncrementalAlterableConfig(name=_option(name), value=str(value))
        for name, value in options.items()
    ]
    resource = configs.IncrementalAlterConfigsResource(
        resource_type=ResourceType.GROUP, resource_name=group, configs=changes
    )
    return configs.IncrementalAlterConfigsRequest(resources=[resource])


def configure(at, group, **options):
    """Set a group's options, and wait until its coordinator knows them."""
    with RawClient(address_of(coordinator_of(at, group).servers)) as client:
        [result] = client.ask(configure_request(group, **options), 1).responses
        assert 0 == result.error_code, result.error_message
        asked = configs.DescribeConfigsResource(
            resource_type=ResourceType.GROUP, resource_name=group, configuration_keys=None
        )
        wanted = {(_option(name), str(value)) for name, value in options.items()}
        eventually(
            lambda: client.ask(configs.DescribeConfigsRequest(resources=[asked]), 4).results[0].configs,
            such_that=lambda told: wanted <= {(each.name, each.value) for each in told},
        )


class Queue(ExitStack):
    """A topic and a share group of the same name. One broker leads the topic and coordinates the group."""

    def __init__(self, at, name, *, partitions=1, topic_id=None, **options):
        super().__init__()
        self.at, self.name = at, name
        self.coordinator = self.connect(coordinator_of(at, name))
        self.topic_id = topic_id or self.coordinator.create_led_here(name, partitions, at.replicas)
        self.leader = leader_of(coordinator_of(at, name), name)
        self.producer = self.connect(self.leader)
        if topic_id is None:
            configure(at, name, **{"auto_offset_reset": "earliest"} | options)

    def connect(self, at):
        return self.enter_context(RawClient(address_of(at.servers)))

    def produce(self, *sizes, partition=0, timestamp_ms=None):
        """Append one batch of each size."""
        for size in sizes:
            records = bytes(
                build_batch([Record(-1, timestamp_ms or int(time.time() * 1000), None, b"job")] * size)
            )
            response = self.producer.ask(produce_request(self.name, records, partition=partition), 9)
            assert 0 == response.responses[0].partition_responses[0].error_code

    def grow(self, count):
        """Raise the number of partitions. The new ones have the replicas of the first."""
        [topic] = self.producer.ask(MetadataRequest(topics=[MetadataRequestTopic(name=self.name)]), 12).topics
        placed = [CreatePartitionsAssignment(broker_ids=topic.partitions[0].replica_nodes)]
        grown = CreatePartitionsTopic(
            name=self.name, count=count, assignments=placed * (count - len(topic.partitions))
        )
        [result] = self.producer.ask(CreatePartitionsRequest(topics=[grown], timeout_ms=60_000), 3).results
        assert 0 == result.error_code, result.error_message
        for partition in range(count):
            self.producer.await_leader(self.name, partition)

    def heartbeat(self, member_id, epoch=0, topics=None):
        request = heartbeat_request(self.name, member_id, epoch, topics)
        return until_coordinated(lambda: self.coordinator.ask(request, 1))

    def worker(self):
        """Return a member that has been assigned partitions."""
        worker = Worker(self)
        eventually(worker.heartbeat, such_that=lambda assigned: assigned)
        return worker

    def described(self):
        return self.coordinator.ask(ShareGroupDescribeRequest(group_ids=[self.name]), 1).groups[0]

    def progress(self, partition=0):
        """Return the start offset and the lag."""
        [group] = self.coordinator.ask(describe_offsets_request(self.name, self.name, [partition]), 1).groups
        [told] = group.topics[0].partitions
        assert (0, 0) == (group.error_code, told.error_code)
        return told.start_offset, told.lag

    def lag(self):
        """Return the lag. Kafka stores a start offset only with the write after the one that has moved it."""
        return self.progress()[1]

    def alter(self, offset):
        response = self.coordinator.ask(alter_offsets_request(self.name, self.name, offset), 0)
        return ErrorCode(response.error_code or response.responses[0].partitions[0].error_code)

    def delete_offsets(self):
        response = self.coordinator.ask(delete_offsets_request(self.name, self.name), 0)
        return ErrorCode(response.error_code or response.responses[0].error_code)

    def delete(self):
        response = self.coordinator.ask(DeleteGroupsRequest(groups_names=[self.name]), 2)
        return ErrorCode(response.results[0].error_code)


class Worker:
    """A member with a connection of its own to the leader. Acquired records are (first, last, delivery count)."""

    def __init__(self, queue):
        self.queue = queue
        self.id = f"{next(_numbers):021d}A"  # the text of a UUID
        self.client = queue.connect(queue.leader)
        self.epoch = self.session_epoch = 0
        self.assigned = []

    def heartbeat(self):
        """Send a heartbeat, and return the assigned partitions."""
        response = self.queue.heartbeat(self.id, self.epoch, None if self.epoch else [self.queue.name])
        assert 0 == response.error_code, response
        self.epoch = response.member_epoch
        if response.assignment is not None:
            self.assigned = sorted(
                at for each in response.assignment.topic_partitions for at in each.partitions
            )
        return self.assigned

    def leave(self):
        assert 0 == self.queue.heartbeat(self.id, -1).error_code

    def next_epoch(self):
        self.session_epoch += 1
        return self.session_epoch - 1

    def send_fetch(self, *acks, partition=0, **fields):
        topics = acknowledging(self.queue.topic_id, *acks, partition=partition)
        self.client.send(fetch_request(self.queue.name, self.id, self.next_epoch(), topics, **fields), 2)

    def fetched(self):
        """Return the records that the oldest unanswered ShareFetch has acquired."""
        response = self.client.receive()
        partitions = [each for topic in response.responses for each in topic.partitions]
        assert not response.error_code, response
        assert not any(each.error_code or each.acknowledge_error_code for each in partitions), response
        acquired = []
        for each in (each for partition in partitions for each in partition.acquired_records):
            first = each.first_offset
            if acquired and acquired[-1][1:] == (first - 1, each.delivery_count):
                first = acquired.pop()[0]
            acquired.append((first, each.last_offset, each.delivery_count))
        return acquired

    def fetch(self, *acks, **fields):
        self.send_fetch(*acks, **fields)
        return self.fetched()

    def take(self, **fields):
        """Fetch until records are acquired."""
        return eventually(lambda: self.fetch(**fields))

    def acknowledge(self, *acks, epoch=None, partition=0, **fields):
        """Return the error of the request, else that of the partition."""
        request = ShareAcknowledgeRequest(
            group_id=self.queue.name,
            member_id=self.id,
            share_session_epoch=self.next_epoch() if epoch is None else epoch,
            topics=acknowledging(self.queue.topic_id, *acks, partition=partition) if acks else [],
            **fields,
        )
        response = self.client.ask(request, 2)
        errors = [each.error_code for topic in response.responses for each in topic.partitions]
        return ErrorCode(response.error_code or max(errors, default=0))
