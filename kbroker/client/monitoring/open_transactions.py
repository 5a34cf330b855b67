"""Finds the open transactions in partitions, detects hanging transactions, and aborts them by writing a marker."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Container, Mapping, Sequence
from enum import StrEnum
from typing import NamedTuple

from kbroker.client.admin.isolation import READ_COMMITTED
from kbroker.client.admin.topics_and_configs import LATEST, known_offsets
from kbroker.client.admin.transactions import describe_transaction, list_transactions
from kbroker.client.cluster import Cluster
from kbroker.client.errors import ClientError, error_about
from kbroker.client.routing import ANY_BROKER, TRANSIENT
from kbroker.client.tasks import all_of
from kbroker.errors import ErrorCode, KafkaError
from kbroker.model import PartitionKey
from kbroker.protocol.messages.transactions import (
    DescribeProducersRequest,
    DescribeTransactionsRequest,
    ProducerState,
    TopicRequest,
    WritableTxnMarker,
    WritableTxnMarkerTopic,
    WriteTxnMarkersRequest,
)

STATE_TOPIC = "__transaction_state"
# A transactional id that no ACL is expected to name. A user who may describe it therefore has the permission for all ids.
ANY_ID = "-any-transactional-id-"
# The time limit for identifying the transaction that blocks a reader. After it, only the offset is reported.
NAMING_SECONDS_MAX = 10.0


class Status(StrEnum):
    """Whether a coordinator will end a transaction that is open in a partition."""

    LIVE = "live"  # its coordinator will write the marker
    # No coordinator will write a marker.
    HANGING = "hanging"
    # No coordinator lists the transaction, but a coordinator is unavailable or may hide it from this user.
    UNKNOWN = "unknown"


class OpenTransaction(NamedTuple):
    """A transaction without a marker in one partition."""

    topic: str
    partition: int
    start_offset: int
    producer_id: int
    producer_epoch: int
    coordinator_epoch: int  # from the producer's last marker, or -1 if there is none
    last_timestamp: int
    transactional_id: str | None = None
    status: Status = Status.UNKNOWN

    @property
    def tp(self) -> PartitionKey:
        """The topic and partition."""
        return self.topic, self.partition


class Hold(NamedTuple):
    """The offset at which read_committed readers of a partition are blocked, and the blocking transaction if known."""

    offset: int
    transaction: OpenTransaction | None

    @property
    def name(self) -> str:
        """The words for the blocking transaction in a message."""
        found = self.transaction
        if found is None:
            return "an open transaction"
        state = "hanging" if found.status is Status.HANGING else "open"
        owner = (
            f"producer {found.producer_id}"
            if found.transactional_id is None
            else repr(found.transactional_id)
        )
        return f"the {state} transaction of {owner}"


async def producers_of(
    cluster: Cluster, tps: Sequence[PartitionKey], *, broker: int | None = None
) -> dict[PartitionKey, list[ProducerState]]:
    """Return the producers that each partition knows, at its leader or at the replica on `broker`."""

    def request(some: list[PartitionKey]) -> DescribeProducersRequest:
        topics: dict[str, list[int]] = defaultdict(list)
        for topic, partition in some:
            topics[topic].append(partition)
        return DescribeProducersRequest(
            topics=[TopicRequest(name=name, partition_indexes=indexes) for name, indexes in topics.items()]
        )

    no_replica = frozenset(() if broker is None else [ErrorCode.NOT_LEADER_OR_FOLLOWER])
    results = await cluster.send_each(
        tps,
        request,
        lambda response, _: {
            (topic.name, part.partition_index): part for topic in response.topics for part in topic.partitions
        },
        broker,
        final=no_replica,
    )
    for (topic, partition), (_, error, _) in results.items():
        subject = f"producers of {topic}-{partition}"
        if error is not None and error.code in no_replica:
            raise ClientError(f"{subject}: broker {broker} has no replica of the partition")
        if error is not None:
            raise error_about(subject, error.code)
    return {tp: each.entry.active_producers for tp, each in results.items()}


async def open_transactions(
    cluster: Cluster, tps: Sequence[PartitionKey], *, broker: int | None = None
) -> list[OpenTransaction]:
    """Return the transactions that are open in these partitions, sorted, each with its id and status.

    A transaction that ends during the lookup is also unknown to its coordinator. So a transaction is reported as
    hanging only if it is still open in a second check.
    """
    found = await _open_in(cluster, tps, broker)
    if not found:
        return []
    listed = await list_transactions(cluster, producer_ids={each.producer_id for each in found})
    described = await all_of(describe_transaction(cluster, each.transactional_id) for each in listed)
    known = {each.producer_id: transaction for each, transaction in zip(listed, described, strict=True)}
    complete = all(each.producer_id in known for each in found) or await _lists_are_complete(cluster)

    def judged(each: OpenTransaction) -> OpenTransaction:
        transaction = known.get(each.producer_id)
        if transaction is None:
            return each._replace(status=Status.HANGING if complete else Status.UNKNOWN)
        status = Status.LIVE if each.tp in transaction.partitions else Status.HANGING
        return each._replace(transactional_id=transaction.transactional_id, status=status)

    found = [judged(each) for each in found]
    doubtful = sorted({each.tp for each in found if each.status != Status.LIVE})
    still = {(each.tp, each.start_offset) for each in await _open_in(cluster, doubtful, broker)}
    return [each for each in found if each.status == Status.LIVE or (each.tp, each.start_offset) in still]


async def open_at(cluster: Cluster, tp: PartitionKey, start_offset: int) -> OpenTransaction:
    """Return the open transaction that begins at `start_offset`. Raises ClientError if there is none."""
    found = await open_transactions(cluster, [tp])
    for each in found:
        if each.start_offset == start_offset:
            return each
    others = (
        f"open transactions begin at {', '.join(str(each.start_offset) for each in found)}"
        if found
        else "none is open"
    )
    raise ClientError(f"no open transaction begins at offset {start_offset} of {tp[0]}-{tp[1]}: {others}")


async def write_abort_marker(
    cluster: Cluster, tp: PartitionKey, *, producer_id: int, producer_epoch: int, coordinator_epoch: int
) -> None:
    """Abort a transaction in one partition without its coordinator.

    This can break atomicity, because a transaction that is still running may commit in its other partitions.
    """
    marker = WritableTxnMarker(
        producer_id=producer_id,
        producer_epoch=producer_epoch,
        transaction_result=False,
        topics=[WritableTxnMarkerTopic(name=tp[0], partition_indexes=[tp[1]])],
        coordinator_epoch=max(coordinator_epoch, 0),
    )
    response = await cluster.send(WriteTxnMarkersRequest(markers=[marker]))
    if code := response.markers[0].topics[0].partitions[0].error_code:
        raise error_about(f"{tp[0]}-{tp[1]} rejected the abort marker", code)


async def holds(
    cluster: Cluster, ends: Mapping[PartitionKey, int], *, unreadable: Container[str] = ()
) -> dict[PartitionKey, Hold]:
    """Return the partitions in which read_committed readers cannot reach these end offsets.

    Identifying the blocking transaction needs READ, so it is not attempted in `unreadable` topics.
    """
    stable = await known_offsets(cluster, ends, LATEST, isolation=READ_COMMITTED)
    held = {tp: offset for tp, offset in stable.items() if offset < ends[tp]}
    unnamed = {tp: Hold(offset, None) for tp, offset in held.items() if tp[0] in unreadable}
    try:
        async with asyncio.timeout(NAMING_SECONDS_MAX):
            found = await open_transactions(cluster, sorted(held.keys() - unnamed.keys()))
    # The lookup needs additional permissions and brokers, and Kafka 3.0 or later.
    except (KafkaError, ClientError, TimeoutError):
        return {tp: Hold(offset, None) for tp, offset in held.items()}
    oldest = {each.tp: each for each in reversed(found) if each.start_offset < ends[each.tp]}
    return unnamed | {tp: Hold(max(held[tp], each.start_offset), each) for tp, each in oldest.items()}


async def _open_in(
    cluster: Cluster, tps: Sequence[PartitionKey], broker: int | None
) -> list[OpenTransaction]:
    return sorted(
        OpenTransaction(
            *tp,
            each.current_txn_start_offset,
            each.producer_id,
            each.producer_epoch,
            each.coordinator_epoch,
            each.last_timestamp,
        )
        for tp, producers in (await producers_of(cluster, tps, broker=broker)).items()
        for each in producers
        if each.current_txn_start_offset >= 0
    )


async def _lists_are_complete(cluster: Cluster) -> bool:
    """Return whether every transactional id has a coordinator now, and the user may describe all ids."""
    [topic] = (await cluster.metadata([STATE_TOPIC])).topics
    # Any broker checks the permission, before it says that it is not the coordinator.
    response = await cluster.send(
        DescribeTransactionsRequest(transactional_ids=[ANY_ID]), ANY_BROKER, final=TRANSIENT
    )
    hidden = response.transaction_states[0].error_code == ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED
    return not hidden and all(part.leader_id in cluster.brokers for part in topic.partitions)
