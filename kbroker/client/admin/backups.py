"""Requests restore points from a kbroker controller, and warns about topics and brokers that the backup omits."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import NamedTuple

from kbroker.client.admin import topics_and_configs
from kbroker.client.cluster import Cluster
from kbroker.client.errors import ApiMissing, ClientError, OutcomeUnknown, TooOld, Unreachable
from kbroker.client.tasks import each_result
from kbroker.config.tiering import COPY_DISABLE, DELETE_ON_DISABLE, REMOTE_STORAGE_ENABLE, is_left_out
from kbroker.errors import ErrorCode, KafkaError
from kbroker.protocol.messages.cluster import DescribeClusterRequest
from kbroker.protocol.messages.own import (
    CreateRestorePointRequest,
    DescribeBackupRequest,
    DescribeBackupResponse,
)
from kbroker.security.acls import Operation

TIMEOUT_SECONDS = 60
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

    def request(_: list[int]) -> CreateRestorePointRequest:
        left_ms = max(int((deadline - time.monotonic()) * 1000), 0)
        return CreateRestorePointRequest(timeout_ms=min(left_ms, _TIMEOUT_MS_MAX))

    await cluster.any()  # connect first, so that a wrong address is not reported as a timeout
    try:
        [(response, error, _)] = (
            await cluster.send_each(
                [0],
                request,
                lambda response, _: {0: response},
                patient=True,
                within=timeout_seconds + cluster.short_wait_seconds,
                retry_seconds=timeout_seconds,
            )
        ).values()
    except ApiMissing:
        raise TooOld(
            "the controller cannot create restore points on request. This requires kbroker 0.11 or later on all "
            "brokers"
        ) from None
    except Unreachable as unreachable:
        response, error = None, KafkaError(ErrorCode.NETWORK_EXCEPTION, str(unreachable))
    if error is not None:
        raise _failure(cluster, error.error if isinstance(error, OutcomeUnknown) else error, timeout_seconds)
    return RestorePoint(
        response.url,
        response.point,
        response.point_time_ms,
        response.left_out_topics,
        response.has_archives,
        response.warnings,
    )


def _failure(cluster: Cluster, error: KafkaError, seconds: float) -> KafkaError:
    if error.code is ErrorCode.NOT_CONTROLLER:
        status = cluster.commands.line("cluster status")
        why = f"no broker is the controller. To see which voters are missing, run `{status}`"
    elif error.code in (ErrorCode.REQUEST_TIMED_OUT, ErrorCode.NETWORK_EXCEPTION):
        why = error.message or error.code.name
    else:
        return error
    return KafkaError(
        ErrorCode.REQUEST_TIMED_OUT, f"no complete restore point was created within {seconds:g} s: {why}"
    )


async def _describe_backup(cluster: Cluster, node: int | None = None) -> DescribeBackupResponse | None:
    """Return a broker's backup status, or None if the broker does not support the request."""
    response: DescribeBackupResponse | None = await cluster.send_if_offered(DescribeBackupRequest(), node)
    return response


async def is_allowed(cluster: Cluster, operation: Operation) -> bool:
    """Return whether the user has this permission on the cluster. Unlike a denied request, this is not audited."""
    request = DescribeClusterRequest(include_cluster_authorized_operations=True)
    operations = (await cluster.send(request, newest=0)).cluster_authorized_operations
    return bool(max(operations, 0) >> operation & 1)


async def may_create_point(cluster: Cluster) -> bool:
    """Return whether the cluster has a bucket and the user may create a restore point. Sends no request that is denied."""
    return (
        (await cluster.any()).offers(CreateRestorePointRequest)
        and await is_allowed(cluster, Operation.ALTER)
        and await backup_url(cluster) is not None
    )


async def lacks_bucket(cluster: Cluster) -> bool:
    """Return whether a broker reports that it has no bucket.

    Return False if the broker denies the request or does not support it, like Apache Kafka.
    """
    backup = await _describe_backup(cluster)
    return backup is not None and not (backup.url or backup.error_code)


async def backup_url(cluster: Cluster) -> str | None:
    """Return the URL that the cluster backs up to, or None if it has no bucket or does not report one."""
    with suppress(KafkaError, ClientError):
        if (backup := await _describe_backup(cluster)) is not None:
            return backup.url or None
    return None


async def missing_url_warnings(cluster: Cluster) -> list[str]:
    """Return a warning for each broker that has no backup bucket configured although another broker has one."""
    await cluster.metadata([])
    responses = await cluster.ask_each(list(cluster.brokers), lambda node: _describe_backup(cluster, node))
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
    if not changes or (backup := await _describe_backup(cluster)) is None:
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
