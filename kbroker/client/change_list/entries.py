"""Asks a broker for the change list. Every broker has the whole list, so one response is enough."""

from __future__ import annotations

from kbroker.client.admin.acls import principal_of
from kbroker.client.cluster import Cluster
from kbroker.client.errors import ClientError, TooOld, raise_error
from kbroker.client.routing import ANY_BROKER
from kbroker.protocol.messages import OWN_FEATURE
from kbroker.protocol.messages.changes import DescribeChangesRequest, DescribeChangesResponse


class NoChangeList(TooOld):
    """The cluster is Apache Kafka, or all of its running brokers are older than kbroker 0.26."""


def request_for(
    *,
    topic: str | None = None,
    group: str | None = None,
    user: str | None = None,
    broker: int | None = None,
    by: str | None = None,
    since_ms: int | None = None,
    until_ms: int | None = None,
    limit: int | None = None,
) -> DescribeChangesRequest:
    """Return the request for the entries that match all filters. `by` is the user who made the change."""
    if since_ms is not None and until_ms is not None and since_ms >= until_ms:
        raise ClientError("the period ends before it begins, so no change can match. Swap the two times")
    return DescribeChangesRequest(
        topic=topic,
        group=group,
        user=user,
        broker=-1 if broker is None else broker,
        principal=None if by is None else principal_of(by),
        since_ms=since_ms or 0,
        until_ms=0 if until_ms is None else max(until_ms, 1),  # 0 would mean no limit
        limit=limit or 0,
    )


async def describe_changes(cluster: Cluster, request: DescribeChangesRequest) -> DescribeChangesResponse:
    """Return the matching entries, from a broker that has the latest ones if there is any. Raises NoChangeList."""

    async def ask(node: int) -> DescribeChangesResponse | None:
        response: DescribeChangesResponse | None = await cluster.send_if_offered(request, node)
        if response is not None:
            raise_error(response)
        return response

    first = await ask(ANY_BROKER)
    if first is not None and not first.may_be_outdated:
        return first
    if OWN_FEATURE not in (await cluster.any()).features:
        raise NoChangeList(
            "this cluster does not record its changes, because its brokers are not kbroker. Look in the brokers' "
            "logs instead"
        )
    await cluster.metadata([])
    responses = [first, *(await cluster.ask_each(list(cluster.brokers), ask)).values()]
    if found := [each for each in responses if each is not None]:
        return min(found, key=lambda each: each.may_be_outdated)
    raise NoChangeList(
        "this cluster does not record its changes, because its brokers are older than kbroker 0.26. Upgrade them to "
        "record future changes. The brokers' audit logs may have earlier ones"
    )


def gaps_of(response: DescribeChangesResponse) -> list[str]:
    """Return the reasons why changes may be missing even after `complete_since_ms`."""
    gaps = []
    if old := response.old_brokers:
        which = f"broker{'s' * (len(old) > 1)} {', '.join(map(str, old))}"
        gaps.append(
            f"the list may be incomplete, because no change is recorded until you upgrade or remove {which}"
        )
    if response.may_be_outdated:
        gaps.append("the latest changes may be missing, because the brokers that responded have no quorum")
    return gaps
