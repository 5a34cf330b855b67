"""Requests restore points from a kbroker controller, and warns about topics and brokers that the backup omits."""

from __future__ import annotations

import asyncio
import time
from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import NamedTuple

from kbroker.client.admin import topics_and_configs
from kbroker.client.cluster import Cluster
from kbroker.client.connection import Connection
from kbroker.client.errors import ClientError, Disconnected, TooOld, Unreachable, raise_error
from kbroker.client.tasks import each_result
from kbroker.config.tiering import COPY_DISABLE, DELETE_ON_DISABLE, REMOTE_STORAGE_ENABLE, is_left_out
from kbroker.errors import ErrorCode, KafkaError
from kbroker.protocol.messages.own import (
    CreateRestorePointRequest,
    DescribeBackupRequest,
    DescribeBackupResponse,
)

TIMEOUT_SECONDS = 60
# The delay before a request for a restore point is retried.
RETRY_SECONDS = 0.25
_TIMEOUT_MS_MAX = 2**31 - 1
_BACKUP_KEYS = (COPY_DISABLE, DELETE_ON_DISABLE, REMOTE_STORAGE_ENABLE)


class RestorePoint(NamedTuple):
    """A complete restore point of the cluster's backup."""

    url: str
    number: int
    time_ms: int
    left_out_topics: Sequence[str] = ()
    has_tiered_records: bool = False
    warnings: Sequence[str] = ()


async def create_point(cluster: Cluster, timeout_seconds: float = TIMEOUT_SECONDS) -> RestorePoint:
    """Create a complete restore point that contains everything acknowledged before this call.

    The request is retried if the controller changes. Raises KafkaError with INVALID_CONFIG if no bucket is configured,
    KAFKA_STORAGE_ERROR if the bucket rejects a request, or REQUEST_TIMED_OUT with the reason for the last failure.
    """
    deadline = time.monotonic() + timeout_seconds
    await cluster.any()  # connect before the retry loop, so that a wrong address fails immediately
    while True:
        try:
            return await _ask_controller(cluster, max(deadline - time.monotonic(), 0))
        except (Disconnected, Unreachable) as error:
            why = str(error)
        except KafkaError as error:
            if error.code == ErrorCode.NOT_CONTROLLER:
                status = cluster.commands.line("cluster status")
                why = f"no broker is the controller. To see which voters are missing, run `{status}`"
            elif error.code == ErrorCode.REQUEST_TIMED_OUT:
                why = error.message or error.code.name
            else:
                raise
        if time.monotonic() + RETRY_SECONDS >= deadline:
            raise KafkaError(
                ErrorCode.REQUEST_TIMED_OUT,
                f"no complete restore point was created within {timeout_seconds:g} s: {why}",
            )
        await asyncio.sleep(RETRY_SECONDS)


async def _ask_controller(cluster: Cluster, seconds: float) -> RestorePoint:
    await cluster.metadata([])
    if cluster.controller_id not in cluster.brokers:
        raise KafkaError(ErrorCode.NOT_CONTROLLER)
    controller = await cluster.broker(cluster.controller_id, patient=True)
    if not controller.offers(CreateRestorePointRequest):
        raise TooOld(
            f"the controller at {controller.address} cannot create restore points on request. This requires "
            "kbroker 0.11 or later on all brokers"
        )
    request = CreateRestorePointRequest(timeout_ms=min(int(seconds * 1000), _TIMEOUT_MS_MAX))
    response = await controller.ask(request, within=seconds + cluster.short_wait_seconds)
    raise_error(response)
    return RestorePoint(
        response.url,
        response.point,
        response.point_time_ms,
        response.left_out_topics,
        response.has_archives,
        response.warnings,
    )


async def _describe_backup(connection: Connection) -> DescribeBackupResponse | None:
    """Return a broker's backup status, or None if the broker does not support the request."""
    return await connection.ask(DescribeBackupRequest()) if connection.offers(DescribeBackupRequest) else None


async def lacks_bucket(cluster: Cluster) -> bool:
    """Return whether a broker reports that it has no bucket.

    Return False if the broker denies the request or does not support it, like Apache Kafka.
    """
    backup = await _describe_backup(await cluster.any())
    return backup is not None and not (backup.url or backup.error_code)


async def backup_url(cluster: Cluster) -> str | None:
    """Return the URL that the cluster backs up to, or None if it has no bucket or does not report one."""
    with suppress(KafkaError, ClientError):
        if (backup := await _describe_backup(await cluster.any())) is not None:
            return backup.url or None
    return None


async def missing_url_warnings(cluster: Cluster) -> list[str]:
    """Return a warning for each broker that has no backup bucket configured although another broker has one."""

    async def describe(node: int) -> DescribeBackupResponse | None:
        return await _describe_backup(await cluster.broker(node))

    await cluster.metadata([])
    responses = await cluster.ask_each(list(cluster.brokers), describe)
    backups = {node: each for node, each in responses.items() if each is not None and not each.error_code}
    urls = Counter(each.url for each in backups.values() if each.url)
    return [
        f"broker {node} has no bucket configured, so restore points will be incomplete as long as this broker "
        "leads a partition. Restart it "
        f"with kbroker.bucket.url={urls.most_common(1)[0][0]}"
        for node, each in backups.items()
        if urls and not each.url
    ]


async def left_out_warnings(cluster: Cluster, changes: Mapping[str, Mapping[str, str | None]]) -> list[str]:
    """Return a warning for each topic that a config change would exclude from the backup.

    `changes` has the new config values by topic. The value None unsets a config.
    """
    changes = {topic: values for topic, values in changes.items() if values.keys() & _BACKUP_KEYS}
    if not changes or (backup := await _describe_backup(await cluster.any())) is None:
        return []
    # If the user may not describe the backup, assume that there is one, so that the warning is not omitted.
    is_denied = bool(backup.error_code)
    if not (backup.url or is_denied):
        return []

    async def becomes_left_out(topic: str) -> bool:
        before: dict[str, str | None] = {}
        with suppress(KafkaError):  # the config change itself will report a missing topic or permission
            configs = await topics_and_configs.describe_configs(
                cluster, topics_and_configs.TOPIC, topic, list(_BACKUP_KEYS)
            )
            before = {each.name: each.value for each in configs}
        return is_left_out({**before, **changes[topic]}) and not is_left_out(before)

    return [
        f"topic {topic}: restore points will have none of its records until {COPY_DISABLE} is unset"
        async for topic, is_affected in each_result(becomes_left_out, list(changes))
        if is_affected
    ]


def left_out_text(topics: Sequence[str]) -> str:
    """Return the message that lists the topics which are excluded from a restore point."""
    return f"the restore point has no records from these topics, which have {COPY_DISABLE}=true: {', '.join(topics)}"
