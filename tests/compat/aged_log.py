"""A compacted log with a history, written by plain requests to any broker, and what its readers must get.

The log has several leader epochs that begin with records, markers and aborted records which compaction removes;
commits and aborts; expired producers and tombstones; a live producer whose last batches are superseded; a moved start.
"""

from __future__ import annotations

import itertools
import time
from typing import NamedTuple

from kbroker.errors import ErrorCode
from kbroker.protocol.messages import cluster, topics
from kbroker.protocol.messages.metadata import MetadataRequest, MetadataRequestTopic
from kbroker.protocol.messages.producers import InitProducerIdRequest
from kbroker.protocol.messages.transactions import EndTxnRequest
from kbroker.protocol.records import build_batch, decode_records, record, split_batches
from tests.compat.transaction_requests import TIMEOUT_MS, Producer, add_partitions
from tests.support.raw_client import (
    LIMIT_S,
    RawClient,
    address_of,
    error_codes,
    fetch_request,
    produce_request,
)
from tests.support.routing import coordinator_of, leader_of

TOPIC = "aged"
SETTINGS = {
    "log.cleaner.backoff.ms": "100",
    "producer.id.expiration.ms": "500",
    "producer.id.expiration.check.interval.ms": "100",
    "log.retention.check.interval.ms": "200",
    "group.share.min.heartbeat.interval.ms": "200",
    "group.share.heartbeat.interval.ms": "200",
    "group.share.assignment.interval.ms": "0",
    "share.coordinator.state.topic.num.partitions": "1",
    "offsets.topic.num.partitions": "1",
    "transaction.state.log.num.partitions": "1",
}
CONFIG = {
    "cleanup.policy": "compact,delete",
    "retention.ms": "-1",
    "segment.ms": "1000",
    "delete.retention.ms": "100",
    "min.cleanable.dirty.ratio": "0",
}
# A record with a later time than all others closes a segment. A producer of such records does not expire.
FUTURE_MS = 600_000
STEP_MS = 2000


class Written(NamedTuple):
    """A record in the log. One of a transaction has the producer's name."""

    offset: int
    key: bytes
    value: bytes | None
    writer: str | None


class AgedLog:
    """Writes the log. `starts` are offsets from which it is worth reading."""

    def __init__(self, peer):
        self.at = peer.plain
        self.starts = []
        self._peer = peer
        self._written = []
        self._markers = {}  # by the producer's name
        self._aborted = set()
        self._start = self._end = 0
        self._young_from = None  # from here on the log is not compacted
        self._future_ms = itertools.count(int(time.time() * 1000) + FUTURE_MS, STEP_MS)

    def write(self):
        """Write the history, and wait until compaction has done all that it can."""
        self._create()
        self._plain(b"before the start", b"at the start")
        self._plain(b"a", b"b", b"deleted")
        for commit in True, False:  # a marker begins an epoch
            producer = self._begin(b"a", b"b")
            self._change_leader()
            self.starts.append(self._finish(producer, commit=commit))
            self._close_segment()
        self._change_leader()  # aborted records begin an epoch, and superseded ones follow
        aborted, superseded, kept = self._begin(b"never"), self._begin(b"b"), self._begin(b"a", b"committed")
        self._finish(aborted, commit=False)
        self._finish(kept, commit=True)
        self._finish(superseded, commit=True)
        self._plain(b"deleted", value=None)
        self._plain(b"a", b"b")
        self._write_as_a_live_producer()
        self._move_start(1)
        self._compact()
        self._young_from = self._end
        aborted, committed = self._begin(b"young abort"), self._begin(b"young commit")
        self.starts.append(self._end - 2)
        self._finish(aborted, commit=False)
        self._finish(committed, commit=True)
        self._plain(b"last")

    def records(self, start, *, committed):
        """Return the records that a consumer gets from an offset on."""
        return [
            each
            for each in self._left()
            if each.offset >= start and not (committed and each.writer in self._aborted)
        ]

    def markers(self, start):
        """Return the offsets of the markers that are left from an offset on."""
        writers = {each.writer for each in self._left()}
        return sorted(at for writer, at in self._markers.items() if writer in writers and at >= start)

    def sent(self):
        """Return the batches that a consumer is sent."""
        batches, offset = [], self._start
        while offset < self._end:
            response = self._ask(lambda: leader_of(self.at, TOPIC), fetch_request(TOPIC, offset), 12)
            batches += split_batches(
                memoryview(bytearray(response.responses[0].partitions[0].records or b""))
            )
            offset = batches[-1].next_offset if batches else offset
        return batches

    def _left(self):
        young_from = self._end if self._young_from is None else self._young_from
        old = [each for each in self._written if each.offset < young_from]
        last = {each.key: each for each in old if each.writer not in self._aborted}
        kept = [each for each in last.values() if each.value is not None and each.offset >= self._start]
        return sorted(kept) + self._written[len(old) :]

    # -- records

    def _plain(self, *keys, value=b"value", timestamp=None, **producer):
        return self._append(keys, value, timestamp or int(time.time() * 1000), None, producer)

    def _close_segment(self):
        self._plain(b"closes at %d" % self._end, timestamp=next(self._future_ms))

    def _write_as_a_live_producer(self):
        request = InitProducerIdRequest(transactional_id=None, transaction_timeout_ms=TIMEOUT_MS)
        given = self._ask(lambda: self.at, request, 4)
        now_ms = next(self._future_ms)
        self._plain(b"before the live producer", timestamp=now_ms)
        self.starts.append(self._end + 2)
        for sequence in range(6):
            producer = {"producer_id": given.producer_id, "producer_epoch": 0, "base_sequence": sequence}
            self._plain(b"live", timestamp=now_ms, **producer)

    def _begin(self, *keys):
        name = f"{TOPIC}-{self._end}"
        request = InitProducerIdRequest(transactional_id=name, transaction_timeout_ms=TIMEOUT_MS)
        given = self._ask_coordinator(name, request, 4)
        producer = Producer(name, given.producer_id, given.producer_epoch)
        self._ask_coordinator(name, add_partitions(producer, TOPIC, 3), 3)
        fields = {"producer_id": given.producer_id, "producer_epoch": given.producer_epoch}
        fields |= {"base_sequence": 0, "transactional": True}
        self._append(keys, name.encode(), int(time.time() * 1000), name, fields)
        return producer

    def _finish(self, producer, *, commit):
        """End a transaction, and return the offset of its marker once that is written."""
        name, marker = producer.transactional_id, self._end
        self._ask_coordinator(name, EndTxnRequest(**producer._asdict(), committed=commit), 3)
        self._ask(
            lambda: leader_of(self.at, TOPIC),
            fetch_request(TOPIC, marker, max_wait_ms=500),
            12,
            lambda response: response.responses[0].partitions[0].high_watermark > marker,
        )
        self._markers[name], self._end = marker, marker + 1
        if not commit:
            self._aborted.add(name)
        return marker

    def _append(self, keys, value, timestamp, writer, producer):
        batch = build_batch([record(value, key=key, timestamp=timestamp) for key in keys], **producer)
        request = produce_request(TOPIC, bytes(batch))
        request.transactional_id = writer
        response = self._ask(lambda: leader_of(self.at, TOPIC), request, 9)
        assert self._end == response.responses[0].partition_responses[0].base_offset
        self._written += [Written(self._end + at, key, value, writer) for at, key in enumerate(keys)]
        self._end += len(keys)

    # -- the partition

    def _create(self):
        configs = [topics.CreatableTopicConfig(name=name, value=value) for name, value in CONFIG.items()]
        wanted = topics.CreatableTopic(
            name=TOPIC, num_partitions=1, replication_factor=self.at.replicas, configs=configs
        )
        self._ask(lambda: self.at, topics.CreateTopicsRequest(topics=[wanted], timeout_ms=60_000), 7)

    def _change_leader(self):
        """Begin a leader epoch: by an election in a cluster, and by a restart of a single broker."""
        before = self._partition()
        if len(before.replica_nodes) == 1:
            self._peer.restart()
        else:
            replicas = [*before.replica_nodes[1:], before.replica_nodes[0]]
            order = cluster.ReassignableTopic(
                name=TOPIC, partitions=[cluster.ReassignablePartition(replicas=replicas)]
            )
            self._ask(lambda: self.at, cluster.AlterPartitionReassignmentsRequest(topics=[order]), 0)
            wanted = [cluster.TopicPartitions(topic=TOPIC, partitions=[0])]
            self._ask(lambda: self.at, cluster.ElectLeadersRequest(topic_partitions=wanted), 2)
        self._partition(lambda now: now.leader_epoch > before.leader_epoch)

    def _partition(self, is_wanted=lambda _: True):
        request = MetadataRequest(topics=[MetadataRequestTopic(name=TOPIC)], allow_auto_topic_creation=False)
        response = self._ask(
            lambda: self.at, request, 12, lambda told: is_wanted(told.topics[0].partitions[0])
        )
        return response.topics[0].partitions[0]

    def _move_start(self, offset):
        partitions = [topics.DeleteRecordsPartition(partition_index=0, offset=offset)]
        wanted = [topics.DeleteRecordsTopic(name=TOPIC, partitions=partitions)]
        request = topics.DeleteRecordsRequest(topics=wanted, timeout_ms=60_000)
        self._ask(lambda: leader_of(self.at, TOPIC), request, 2)
        self._start = offset

    def _compact(self):
        """Close segments until a consumer is sent only the records and the markers that must stay."""
        deadline = time.monotonic() + LIMIT_S
        while True:
            self._close_segment()
            time.sleep(0.4)
            found = [
                at
                for batch in self.sent()
                for at in (
                    [batch.base_offset] if batch.is_control else [r.offset for r in decode_records(batch)]
                )
                if at >= self._start
            ]
            expected = sorted([each.offset for each in self._left()] + self.markers(0))
            if expected == found:
                return
            assert time.monotonic() < deadline, f"expected {expected}, found {found}"

    # -- requests

    def _ask_coordinator(self, name, request, version):
        return self._ask(lambda: coordinator_of(self.at, name, key_type=1), request, version)

    def _ask(self, where, request, version, is_wanted=lambda _: True):
        """Ask until the answer has no error: leaders and coordinators move."""
        deadline = time.monotonic() + LIMIT_S
        while True:
            with RawClient(address_of(where().servers)) as client:
                response = client.ask(request, version)
            errors = [ErrorCode(code) for code in error_codes(response) if code]
            if not errors and is_wanted(response):
                return response
            assert time.monotonic() < deadline, (errors, response)
            time.sleep(0.02)
