"""Ask a kbroker controller to balance replicas or to remove brokers, or for its plan of replica moves."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from kbroker.client.cluster import Cluster
from kbroker.client.errors import TooOld, raise_error
from kbroker.protocol.messages.own import AlterMovesRequest, DescribeMovesRequest, DescribeMovesResponse
from kbroker.protocol.wire import Message


async def describe_moves(
    cluster: Cluster, *, balance: bool = False, remove: Sequence[int] = (), include_moves: bool = False
) -> DescribeMovesResponse:
    """Return the controller's planned replica moves, optionally as if it balanced replicas or removed these brokers."""
    request = DescribeMovesRequest(balance=balance, remove=list(remove), include_moves=include_moves)
    response: DescribeMovesResponse = await _ask_controller(cluster, request)
    return response


async def alter_moves(
    cluster: Cluster, *, balance: bool = False, remove: Sequence[int] = (), cancel: bool = False
) -> None:
    """Start balancing replicas, or removing the brokers in `remove`. With `cancel`, cancel that operation instead."""
    await _ask_controller(cluster, AlterMovesRequest(balance=balance, remove=list(remove), cancel=cancel))


async def _ask_controller(cluster: Cluster, request: Message) -> Any:
    response = await cluster.send_if_offered(request)
    if response is None:
        raise TooOld(
            "the controller cannot move replicas automatically. This requires kbroker 0.4 or later on all brokers"
        )
    raise_error(response)
    return response
