"""Sends Fetch requests, and reads one partition while waiting for throttling to end or for tiered records to load."""

from __future__ import annotations

import asyncio
import time

from kbroker.client.admin.isolation import READ_UNCOMMITTED
from kbroker.client.admin.tiers import may_be_remote
from kbroker.client.cluster import PAUSE_SECONDS, Cluster
from kbroker.client.connection import Connection
from kbroker.client.consuming.fetch_results import (
    FetchPosition,
    FetchResult,
    Outcome,
    fetch_request,
    results_of,
)
from kbroker.client.errors import NotArrived
from kbroker.client.memo import Memo
from kbroker.model import PartitionKey
from kbroker.protocol.messages.fetch import FetchRequest, FetchResponse
from kbroker.protocol.wire import ZERO_UUID

# The max_wait_ms of Fetch requests that wait for records.
WAIT_MS = 500
_BY_NAME, _BY_ID = 12, 13  # the last Fetch version with topic names, and the first with topic ids


async def fetch(connection: Connection, request: FetchRequest) -> dict[PartitionKey, FetchResult]:
    """Send one request. Topics are named by their ids if all have one."""
    return results_of(request, await connection.ask(request, newest=_newest_version(request)))


class RepeatedFetch:
    """A Fetch request that is sent repeatedly on one connection, and skips decoding when the response is unchanged."""

    def __init__(self, connection: Connection, request: FetchRequest) -> None:
        self.connection = connection
        self._request = request
        self._newest = _newest_version(request)
        self._memo = Memo()
        self._response: FetchResponse | None = None  # the response from which results were last returned

    async def send(self) -> dict[PartitionKey, FetchResult] | None:
        """Return the results as `fetch` does, or None if the response is identical to the previous response."""
        response = await self.connection.ask(self._request, newest=self._newest, memo=self._memo)
        if response is self._response:
            return None
        results = results_of(self._request, response)
        self._response = response
        return results


async def read_partition(
    cluster: Cluster,
    tp: PartitionKey,
    offset: int,
    max_bytes: int,
    *,
    remote_seconds_max: float,
    isolation: int = READ_UNCOMMITTED,
) -> FetchResult:
    """Fetch one partition from its leader, retrying while the client is throttled or tiered records are loading.

    The result is never THROTTLED, and is EMPTY only for a local offset. Raises NotArrived if tiered records do not
    arrive within `remote_seconds_max`. Throttling restarts that timer.
    """
    deadline, wait_ms = time.monotonic() + remote_seconds_max, 0
    while True:
        leader = await cluster.leader(*tp)
        request = fetch_request({tp: FetchPosition(offset)}, max_bytes, wait_ms=wait_ms, isolation=isolation)
        result = (await fetch(leader, request))[tp]
        is_empty = result.outcome is Outcome.EMPTY
        if result.outcome is Outcome.THROTTLED or (is_empty and result.throttle_ms):
            await asyncio.sleep(max(result.throttle_ms / 1000, PAUSE_SECONDS))
            deadline = time.monotonic() + remote_seconds_max
        elif not (is_empty and await may_be_remote(leader, tp, offset)):
            return result
        elif time.monotonic() < deadline:
            wait_ms = WAIT_MS
        else:
            raise NotArrived(
                f"offset {offset} of {tp[0]}-{tp[1]} is tiered, and has not arrived from the bucket "
                f"within {remote_seconds_max:g} s. Try again, or see the leader's log"
            )


def _newest_version(request: FetchRequest) -> int:
    return _BY_NAME if any(each.topic_id == ZERO_UUID for each in request.topics) else _BY_ID
