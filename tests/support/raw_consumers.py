"""Members of the consumer protocol on a raw connection: every request is sent by hand."""

from __future__ import annotations

from kbroker.errors import ErrorCode
from kbroker.protocol.messages import consumer_groups as cg
from kbroker.protocol.messages import metadata, offsets, producers, topics, transactions
from tests.support.raw_client import RawClient, address_of
from tests.support.routing import coordinator_of, until_coordinated

ENDING = (ErrorCode.CONCURRENT_TRANSACTIONS,)  # the previous transaction is not complete yet


class Scene:
    """A connection to the coordinator of the group `name`, and a topic of that name with six partitions."""

    def __init__(self, at, name):
        self.name = name
        self._at = at
        self._producer = None
        self._client = RawClient(address_of(coordinator_of(at, name).servers))
        self.ask = self._client.ask
        new = topics.CreatableTopic(name=name, num_partitions=6, replication_factor=-1)
        self.ask(topics.CreateTopicsRequest(topics=[new], timeout_ms=30_000), 7)
        asked = metadata.MetadataRequest(
            topics=[metadata.MetadataRequestTopic(name=name)], allow_auto_topic_creation=False
        )
        no_leader = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, ErrorCode.LEADER_NOT_AVAILABLE
        self.topic_id = bytes(
            until_coordinated(lambda: self.ask(asked, 12).topics[0], also=no_leader).topic_id
        )
        until_coordinated(self.describe)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self._client.close()

    def describe(self):
        return self.ask(cg.ConsumerGroupDescribeRequest(group_ids=[self.name]), 1).groups[0]

    def commit(self, member_id, epoch, partitions, version=9):
        """Commit offset 7, and return the errors."""
        some = [
            offsets.OffsetCommitRequestPartition(partition_index=at, committed_offset=7) for at in partitions
        ]
        request = offsets.OffsetCommitRequest(
            group_id=self.name,
            member_id=member_id,
            generation_id_or_member_epoch=epoch,
            topics=[offsets.OffsetCommitRequestTopic(name=self.name, partitions=some)],
        )
        return [each.error_code for each in self.ask(request, version).topics[0].partitions]

    def fetch(self, member_id, epoch, partition):
        """Return the group's error and the offsets."""
        topic = offsets.OffsetFetchRequestTopics(name=self.name, partition_indexes=[partition])
        asked = offsets.OffsetFetchRequestGroup(
            group_id=self.name, member_id=member_id, member_epoch=epoch, topics=[topic]
        )
        [group] = self.ask(offsets.OffsetFetchRequest(groups=[asked]), 9).groups
        return group.error_code, [
            each.committed_offset for topic in group.topics for each in topic.partitions
        ]

    def commit_in_transaction(self, member_id, epoch, partition, *, version=5, topic_id=None):
        """Commit offset 7 in a transaction that stays open, and return the error."""
        if self._producer is None:
            init = producers.InitProducerIdRequest(transactional_id=self.name, transaction_timeout_ms=60_000)
            with RawClient(address_of(coordinator_of(self._at, self.name, key_type=1).servers)) as client:
                self._producer = until_coordinated(lambda: client.ask(init, 5), also=ENDING)
        one = transactions.TxnOffsetCommitRequestPartition(partition_index=partition, committed_offset=7)
        topic = transactions.TxnOffsetCommitRequestTopic(
            name=self.name, topic_id=topic_id or self.topic_id, partitions=[one]
        )
        request = transactions.TxnOffsetCommitRequest(
            transactional_id=self.name,
            group_id=self.name,
            producer_id=self._producer.producer_id,
            producer_epoch=self._producer.producer_epoch,
            generation_id=epoch,
            member_id=member_id,
            topics=[topic],
        )
        return until_coordinated(
            lambda: self.ask(request, version).topics[0].partitions[0].error_code, also=ENDING
        )


class RawConsumer:
    """Remembers the epoch and the partitions of its last answer."""

    def __init__(self, scene, member_id, **joining):
        self.scene = scene
        self.id = member_id
        self.epoch = 0
        self.partitions = []
        self.joining = {
            "member_epoch": 0,
            "rebalance_timeout_ms": 60_000,
            "subscribed_topic_names": [scene.name],
            "topic_partitions": [],
            **joining,
        }

    def beat(self, version=1, *, owned=None, **fields):
        """Send a heartbeat, and return the response. `owned`: numbers of partitions."""
        if owned is not None:
            fields["topic_partitions"] = [
                cg.HeartbeatTopicPartitions(topic_id=self.scene.topic_id, partitions=owned)
            ]
        given = {"group_id": self.scene.name, "member_id": self.id, "member_epoch": self.epoch} | fields
        response = self.scene.ask(cg.ConsumerGroupHeartbeatRequest(**given), version)
        if not response.error_code:
            self.epoch = response.member_epoch
            if response.assignment is not None:
                self.partitions = sorted(
                    at for each in response.assignment.topic_partitions for at in each.partitions
                )
        return response

    def join(self):
        """Join, and return itself."""
        response = until_coordinated(lambda: self.beat(**self.joining))
        assert ErrorCode.NONE == response.error_code, response
        return self

    def acknowledge(self):
        """Say that it owns just its assignment."""
        return self.beat(owned=self.partitions)
