"""Ask a kbroker controller for a restore point of its backup."""

from __future__ import annotations

import asyncio
import time
from typing import NamedTuple

from kbroker.client.cluster import Cluster
from kbroker.client.errors import Disconnected, TooOld, Unreachable, raise_error
from kbroker.errors import ErrorCode, KafkaError
from kbroker.protocol.messages.own import CreateRestorePointRequest

TIMEOUT_SECONDS = 60
# The pause before a new controller is asked.
RETRY_SECONDS = 0.25
_TIMEOUT_MS_MAX = 2**31 - 1


class RestorePoint(NamedTuple):
    """A whole restore point."""

    url: str
    number: int
    time_ms: int


async def create_point(cluster: Cluster, timeout_seconds: float = TIMEOUT_SECONDS) -> RestorePoint:
    """Return a new whole point that holds all that was acknowledged before this call, also across a change of controllers.

    Raises INVALID_CONFIG without a bucket, KAFKA_STORAGE_ERROR if the bucket refuses, and REQUEST_TIMED_OUT with the
    last obstacle.
    """
    deadline = time.monotonic() + timeout_seconds
    await cluster.any()  # a wrong address is no reason to try again
    while True:
        try:
            return await _ask_controller(cluster, max(deadline - time.monotonic(), 0))
        except (Disconnected, Unreachable) as error:
            why = str(error)
        except KafkaError as error:
            if error.code == ErrorCode.NOT_CONTROLLER:
                why = "no broker is the controller; `kbroker cluster status` shows which voters are missing"
            elif error.code == ErrorCode.REQUEST_TIMED_OUT:
                why = error.message or error.code.name
            else:
                raise
        if time.monotonic() + RETRY_SECONDS >= deadline:
            raise KafkaError(
                ErrorCode.REQUEST_TIMED_OUT, f"no whole restore point within {timeout_seconds:g} s: {why}"
            )
        await asyncio.sleep(RETRY_SECONDS)


async def _ask_controller(cluster: Cluster, seconds: float) -> RestorePoint:
    await cluster.metadata([])
    if cluster.controller_id not in cluster.brokers:
        raise KafkaError(ErrorCode.NOT_CONTROLLER)
    controller = await cluster.broker(cluster.controller_id, patient=True)
    if not controller.offers(CreateRestorePointRequest):
        raise TooOld(
            f"the controller at {controller.address} makes no restore point on request: that needs kbroker 0.11 or "
            "later on all brokers"
        )
    request = CreateRestorePointRequest(timeout_ms=min(int(seconds * 1000), _TIMEOUT_MS_MAX))
    answer = await controller.ask(request, within=seconds + cluster.short_wait_seconds)
    raise_error(answer)
    return RestorePoint(answer.url, answer.point, answer.point_time_ms)
