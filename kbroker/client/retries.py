"""The records of a share group that wait for their next delivery."""

from __future__ import annotations

from kbroker.client.cluster import Cluster
from kbroker.client.errors import raise_error
from kbroker.protocol.messages.own import DescribeRetriesRequest, DescribeRetriesResponse, WaitingRetries


async def retries_of(cluster: Cluster, group: str) -> list[WaitingRetries]:
    """Ask all brokers, and return the partitions with such records in order. Kafka tells none."""

    async def ask(node: int) -> list[WaitingRetries]:
        connection = await cluster.broker(node)
        if not connection.offers(DescribeRetriesRequest):
            return []
        answer: DescribeRetriesResponse = await connection.ask(DescribeRetriesRequest(group_id=group))
        raise_error(answer)
        return answer.waiting

    brokers = [each.node_id for each in (await cluster.metadata([])).brokers]
    answers = (await cluster.ask_each(brokers, ask)).values()
    waiting = {(each.topic, each.partition): each for answer in answers for each in answer}
    return [waiting[place] for place in sorted(waiting)]
