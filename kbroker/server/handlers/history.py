"""DescribeHistory: the recoveries and restores that the cluster comes from, and the other histories that it meets."""

from __future__ import annotations

from kbroker.protocol.messages.own import (
    DescribeHistoryRequest,
    DescribeHistoryResponse,
    HistoryFork,
    OtherHistory,
)
from kbroker.server.call import Call
from kbroker.server.services import Services


def handle_describe_history(
    services: Services, call: Call, request: DescribeHistoryRequest
) -> DescribeHistoryResponse:
    """DescribeHistory: v0.

    All brokers name the same forks. Each names the other histories that it has met itself.
    """
    return DescribeHistoryResponse(
        forks=[
            HistoryFork(kind=each.kind, history_id=each.id, cluster_id=each.cluster_id, time_ms=each.time_ms)
            for each in services.cluster.state.parts.ids.lineage
        ],
        other_histories=[
            OtherHistory(broker_id=each.broker, cluster_id=each.cluster_id, is_replaced=each.is_replaced)
            for each in services.sightings()
        ],
    )
