"""The records of a share group that wait for their next delivery, and those whose locks have expired."""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from kbroker.client.cluster import Cluster
from kbroker.client.errors import raise_error
from kbroker.protocol.messages.own import (
    DescribeRetriesRequest,
    DescribeRetriesResponse,
    PartitionExpiredLocks,
    WaitingRetries,
)


class Retries(NamedTuple):
    """A share group's delayed redeliveries and expired locks, sorted by partition."""

    waiting: list[WaitingRetries]
    expired_locks: list[PartitionExpiredLocks]


async def retries_of(cluster: Cluster, group: str) -> Retries:
    """Collect a share group's retries and expired locks from all brokers. The result is empty for Apache Kafka."""

    async def ask(node: int) -> DescribeRetriesResponse:
        request = DescribeRetriesRequest(group_id=group)
        response = await cluster.send_if_offered(request, node) or DescribeRetriesResponse()
        raise_error(response)
        return response

    brokers = [each.node_id for each in (await cluster.metadata([])).brokers]
    responses = (await cluster.ask_each(brokers, ask)).values()
    waiting = {(each.topic, each.partition): each for response in responses for each in response.waiting}
    expired = summed(each for response in responses for each in response.expired_locks)
    return Retries([waiting[tp] for tp in sorted(waiting)], expired)


def summed(counts: Iterable[PartitionExpiredLocks]) -> list[PartitionExpiredLocks]:
    """Sum each partition's expired lock counts, which its current leader and its former leaders report separately."""
    totals: dict[tuple[str, int], PartitionExpiredLocks] = {}
    for each in counts:
        total = totals.setdefault((each.topic, each.partition), each)
        if total is not each:
            total.records += each.records
            total.last_ago_ms = min(total.last_ago_ms, each.last_ago_ms)
    return [totals[tp] for tp in sorted(totals)]
