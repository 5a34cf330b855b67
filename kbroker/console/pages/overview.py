"""The overview: health, groups that need attention, brokers, unhealthy partitions, reassignments and throughput."""

from __future__ import annotations

import time
from collections import Counter

from starlette.responses import Response

from kbroker.client.admin.survey import survey
from kbroker.client.admin.topics_and_configs import LATEST, known_offsets
from kbroker.client.monitoring.health import Health, moves_under_way, some
from kbroker.client.monitoring.tier_health import borrowing, holds, stalls, tier_health
from kbroker.console.page import Page
from kbroker.console.pages.groups import failures_of
from kbroker.console.tables import Keys, Order

BROKER_KEYS: Keys = {
    "broker": lambda broker: broker.id,
    "state": lambda broker: broker.state,
    "leaders": lambda broker: broker.leaders,
    "replicas": lambda broker: broker.replicas,
    "logs": lambda broker: broker.log_bytes,
}


async def show(page: Page) -> Response:
    """Show the same information as `kbroker cluster status`, and record the end offsets for the throughput chart."""
    order = Order.of(page, BROKER_KEYS)
    found = await survey(page.cluster, with_plan=True)
    health = Health(found)
    topics = {topic.name for topic in found.topics if not topic.is_internal}
    readable = [
        (each.topic, each.partition)
        for each in health.partitions
        if each.topic in topics and not each.refuses
    ]
    ends = await known_offsets(page.cluster, readable, LATEST)
    page.observed.rate.add(time.monotonic(), ends)
    groups = await page.observed.attention.summary(page.cluster)
    return page.render(
        "overview.html",
        groups=groups,
        failures=await failures_of(page, groups.share_groups),
        checked_seconds_ago=time.monotonic() - groups.at,
        health=health,
        has_majority=found.quorum.has_majority,
        controller=found.controller,
        topic_count=len(topics),
        internal=sum(each.topic not in topics for each in health.partitions),
        order=order,
        unhealthy=page.rows(health.unhealthy),
        conditions=Counter(each.condition for each in health.unhealthy),
        fragile=some(health.fragile_topics),
        moves=page.rows(moves_under_way(found), "moves"),
        deleted_by_config=list(found.deleted_by_config),
        deleted_topics=some(list(found.deleted_by_config)),
        plan=found.plan,
        tiering=tier_health(found),
        stalls=stalls(found),
        holds=holds(found),
        borrowing=borrowing(found),
        chart=page.observed.rate.chart(),
    )
